//! Chooses the endpoints of the client Service, and keeps it from losing the last ones.
//!
//! A node whose peers all fall silent at once assumes that they serve without it, and stops being
//! ready. Only the operator can see that they do not.

use kvasir_admin_api::Verdict::{Degraded, Safe};
use kvasir_core::quorum::ConsistencyLevel::{LocalOne, LocalQuorum};

use super::bootstrap::{pod_target, recorded_factors, replication_factors};
use super::step::Step;
use super::view::{ClusterView, PodResponse};
use crate::snapshot::{ObservedPod, Snapshot};

/// Returns the pods that the client Service can route to, which excludes witnesses.
pub fn client_pods(snapshot: &Snapshot) -> impl Iterator<Item = &ObservedPod> {
    let racks = &snapshot.cluster.spec.topology.racks;
    let is_witness =
        |pod: &ObservedPod| racks.iter().any(|rack| rack.witness && rack.name == pod.rack);
    snapshot.pods.values().filter(move |pod| !pod.deleting && !is_witness(pod))
}

/// Returns the data center to which the client Service is limited while another comes, goes or is
/// rebuilt, since local levels fail there.
pub fn only_datacenter<'a>(snapshot: &'a Snapshot, view: &ClusterView) -> Option<&'a str> {
    let spec = &snapshot.cluster.spec;
    let (current, wanted) = (recorded_factors(&snapshot.cluster), replication_factors(spec));
    let is_local = |level| matches!(level, Ok(LocalOne | LocalQuorum));
    let has_local_levels =
        is_local(spec.replication.read_level()) || is_local(spec.replication.write_level());
    // A verdict covers all data centers, while the counts are for the node's own but ignore fallbacks.
    let serves = |node: &PodResponse| {
        let counts = &node.status.partitions;
        matches!(node.status.safety.verdict, Safe | Degraded)
            || (counts.total > 0 && counts.unreadable + counts.unwritable == 0)
    };
    let fails = |name: &str| {
        let mut own = view.own.values().filter(|node| node.pod.datacenter == name);
        has_local_levels && !own.any(serves)
    };
    let ready = client_pods(snapshot).filter(|pod| pod.ready_for.is_some());
    let (whole, empty): (Vec<_>, Vec<_>) =
        ready.map(|pod| &*pod.datacenter).partition(|name| current.contains_key(*name));
    let is_changing = !current.keys().eq(wanted.keys()) || !empty.is_empty();
    let best = whole.into_iter().min_by_key(|name| (fails(name), !wanted.contains_key(*name)))?;
    (is_changing || (!fails(best) && current.keys().any(|name| fails(name)))).then_some(best)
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
