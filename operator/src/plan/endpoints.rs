//! Chooses the endpoints of the client Service, and keeps it from losing the last ones.
//!
//! A node whose peers all fall silent at once assumes that they serve without it, and stops being
//! ready. Only the operator can see that they do not.

use super::bootstrap::{pod_target, recorded_factors, replication_factors};
use super::step::Step;
use crate::snapshot::{ObservedPod, Snapshot};

/// Returns the pods that the client Service can route to, which excludes witnesses.
pub fn client_pods(snapshot: &Snapshot) -> impl Iterator<Item = &ObservedPod> {
    let racks = &snapshot.cluster.spec.topology.racks;
    let is_witness =
        |pod: &ObservedPod| racks.iter().any(|rack| rack.witness && rack.name == pod.rack);
    snapshot.pods.values().filter(move |pod| !pod.deleting && !is_witness(pod))
}

/// Returns the data center to which the client Service is limited while another comes or goes,
/// since local levels fail there.
pub fn only_datacenter(snapshot: &Snapshot) -> Option<&str> {
    let (current, wanted) =
        (recorded_factors(&snapshot.cluster), replication_factors(&snapshot.cluster.spec));
    let ready = client_pods(snapshot).filter(|pod| pod.ready_for.is_some());
    let (whole, empty): (Vec<_>, Vec<_>) =
        ready.map(|pod| &*pod.datacenter).partition(|name| current.contains_key(*name));
    let is_changing = !current.keys().eq(wanted.keys()) || !empty.is_empty();
    whole.into_iter().min_by_key(|name| !wanted.contains_key(*name)).filter(|_| is_changing)
}

pub fn steps(snapshot: &Snapshot) -> Vec<Step> {
    // The pod of a lost machine counts as ready for most of a minute, but does not respond.
    let serves =
        |pod: &ObservedPod| pod.ready_for.is_some() && pod.status().is_some() && !pod.is_cut_off();
    if client_pods(snapshot).any(serves) {
        return Vec::new();
    }
    let cut_off = client_pods(snapshot).filter(|pod| pod.is_cut_off());
    cut_off.map(|pod| Step::StayReady(pod_target(pod))).collect()
}
