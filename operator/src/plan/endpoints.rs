//! Keeps the client Service from losing its last endpoints.
//!
//! A node whose peers all fall silent at once assumes that they serve without it, and stops being
//! ready. Only the operator can see that they do not.

use super::bootstrap::pod_target;
use super::step::Step;
use crate::snapshot::{ObservedPod, Snapshot};

/// Returns the pods that the client Service can route to, which excludes witnesses.
pub fn client_pods(snapshot: &Snapshot) -> impl Iterator<Item = &ObservedPod> {
    let racks = &snapshot.cluster.spec.topology.racks;
    let is_witness =
        |pod: &ObservedPod| racks.iter().any(|rack| rack.witness && rack.name == pod.rack);
    snapshot.pods.values().filter(move |pod| !pod.deleting && !is_witness(pod))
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
