//! Keeps the client Service from losing its last endpoints.
//!
//! A node whose peers all fall silent at once assumes that they serve without it, and stops being
//! ready. Only the operator can see that they do not.

use super::bootstrap::pod_target;
use super::step::Step;
use crate::snapshot::{ObservedPod, Snapshot};

pub fn steps(snapshot: &Snapshot) -> Vec<Step> {
    let pods = || snapshot.pods.values().filter(|pod| !pod.deleting);
    // The pod of a lost machine counts as ready for most of a minute, but does not respond.
    let serves =
        |pod: &ObservedPod| pod.ready_for.is_some() && pod.status().is_some() && !pod.is_cut_off();
    if pods().any(serves) {
        return Vec::new();
    }
    pods().filter(|pod| pod.is_cut_off()).map(|pod| Step::StayReady(pod_target(pod))).collect()
}
