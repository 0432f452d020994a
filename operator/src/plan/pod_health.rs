//! Judges whether a pod works. Its readiness is not enough: a node that has never reached its
//! peers, as with broken DNS, takes itself for the last survivor and reports that it is ready.

use std::time::Duration;

use super::view::{ClusterView, PodResponse};
use crate::snapshot::{ObservedPod, Snapshot};

/// A pod younger than this that reports no error is taken to be starting.
pub const START_GRACE: Duration = Duration::from_secs(30);

/// Returns how long the pod has been ready, unless its peers do not hear from it.
pub fn serving_for(view: &ClusterView, pod: &ObservedPod) -> Option<Duration> {
    pod.ready_for.filter(|_| !is_unheard(view, pod))
}

/// Whether the pod will not serve by itself, so that replacing it takes nothing away.
pub fn is_failing(snapshot: &Snapshot, view: &ClusterView, pod: &ObservedPod) -> bool {
    let is_stuck = pod.failure_reason.is_some() || (!pod.running && pod.age >= START_GRACE);
    !pod.deleting && ((is_stuck && pod.ready_for.is_none()) || is_isolated(snapshot, view, pod))
}

/// Whether the pod has had time to reach its peers, and has not. One that has merely lost its
/// network does not count, since it may still serve clients and a restart would not bring it back.
pub fn is_isolated(snapshot: &Snapshot, view: &ClusterView, pod: &ObservedPod) -> bool {
    let has_lost_network =
        || (pod.is_cut_off() || pod.node_ready) && has_proven_template(snapshot, view, pod);
    pod.ready_for.unwrap_or(pod.age) >= START_GRACE && is_unheard(view, pod) && !has_lost_network()
}

/// Whether the pod's template is a fallback, or works in another pod.
fn has_proven_template(snapshot: &Snapshot, view: &ClusterView, pod: &ObservedPod) -> bool {
    let rollout = snapshot.cluster.status.iter().filter_map(|status| status.rollout.as_ref());
    let mut fallbacks = rollout.flat_map(|rollout| &rollout.working);
    let mut alike = snapshot.pods.values().filter(|other| other.inputs_hash == pod.inputs_hash);
    fallbacks.any(|working| working.inputs == pod.inputs_hash)
        || alike.any(|other| serving_for(view, other).is_some())
}

/// Whether the pod's node responds, but no other node is in contact with it.
pub fn is_unheard(view: &ClusterView, pod: &ObservedPod) -> bool {
    let Some(id) = view.node_id_of(pod) else { return false };
    let others = || view.own.values().filter(|other| other.pod.uid != pod.uid);
    let hears = |other: &PodResponse| {
        other.status.nodes.iter().any(|row| row.id == id && row.liveness.is_up())
    };
    // Of two ready nodes without contact, the one that has a majority or came first is believed.
    let is_believed = |other: &PodResponse| {
        let came_first = pod.ready_for.is_some() && other.pod.ready_for > pod.ready_for;
        !pod.node_ready || !other.status.lacks_majority() || came_first
    };
    !others().any(hears) && others().any(is_believed)
}
