//! The last steps of a leave: the StatefulSet is scaled down to remove the node's pod, then the PVC
//! is retained or deleted.
//!
//! Objects are identified by UID, so a newer pod or PVC with the same name is never touched.

use super::blocker::Blocker;
use super::bootstrap::pod_target;
use super::journal::Progress;
use super::leave;
use super::membership::with_pod;
use super::racks::{self, RackPlan, removal_candidates};
use super::step::{PodTarget, Step};
use super::view::{ClusterView, is_initialized};
use crate::crd::{Keep, Operation, OperationStep, OperationType};
use crate::render;
use crate::snapshot::Snapshot;

/// Scales the StatefulSet down after the node has left.
pub fn advance_shrink(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> Progress {
    if let Some(progress) = recheck_removed(snapshot, view, operation) {
        return progress;
    }
    let rack = racks::rack_of(snapshot, &operation.pod);
    let (Some(rack), Some(ordinal)) = (rack, racks::ordinal(&operation.pod)) else {
        return Progress::Finished;
    };
    let shrinking = Operation { step: OperationStep::Shrinking, ..operation.clone() };
    let is_scaled_down =
        snapshot.stateful_sets.get(&rack).is_none_or(|set| set.replicas <= ordinal);
    let pod = snapshot.pods.get(&operation.pod).filter(|pod| pod.uid == operation.pod_uid);
    if is_scaled_down {
        let next = Operation { step: OperationStep::Volume, ..operation.clone() };
        return if pod.is_none() { Progress::Advance(next) } else { Progress::Wait };
    }
    if operation.step == OperationStep::Verified {
        return Progress::Advance(shrinking);
    }
    let Some(set) = snapshot.stateful_sets.get(&rack) else { return Progress::Wait };
    if set.replicas > ordinal + 1 {
        // Someone else scaled the StatefulSet up, so shrinking would also remove other pods.
        return Progress::Finished;
    }
    if let Some(other) = snapshot.pods.get(&operation.pod).filter(|_| pod.is_none()) {
        // The pod was recreated and does not respond. Its volume tells whether the node is the same.
        let rebound = with_pod(snapshot, other, operation.clone());
        let is_same =
            !operation.volume_uid.is_empty() && rebound.volume_uid == operation.volume_uid;
        return if is_same { Progress::Advance(rebound) } else { Progress::Finished };
    }
    let Some(live) = snapshot.live_stateful_set(&rack) else { return Progress::Wait };
    let object = render::unchanged_but_for(live, ordinal, render::live_template(live));
    let deleted_pod = PodTarget::absent(&operation.pod, &operation.pod_uid);
    Progress::Step(Step::Shrink {
        object: Box::new(object),
        uid: set.uid.clone(),
        resource_version: set.resource_version.clone(),
        pod: pod.map_or(deleted_pod, pod_target),
    })
}

/// Checks again that the node has left, and returns `None` if the leave can proceed. The node may
/// be a member again if the recorded operation is stale, as after a rollback of the API server.
fn recheck_removed(
    snapshot: &Snapshot,
    view: &ClusterView,
    operation: &Operation,
) -> Option<Progress> {
    if operation.node_id.is_empty() {
        return None;
    }
    if view.member_by_id_str(&operation.node_id).is_some() {
        return Some(Progress::Finished);
    }
    if !leave::is_removed(view, operation) {
        return Some(Progress::Wait);
    }
    leave::rebind_pod(snapshot, view, operation).map(Progress::Advance)
}

/// Deletes the node's PVC if the spec requests that and the cluster document confirmed the leave.
pub fn advance_volume(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> Progress {
    if let Some(progress) = recheck_removed(snapshot, view, operation) {
        return progress;
    }
    let keep = snapshot.cluster.spec.storage.retention.when_scaled == Keep::Retain;
    let volume = snapshot.volumes.get(&operation.volume);
    let same_volume = volume.filter(|volume| volume.uid == operation.volume_uid);
    match same_volume {
        None => Progress::Finished,
        Some(_) if keep || operation.done_epoch.is_none() => Progress::Finished,
        Some(volume) if volume.deleting => Progress::Finished,
        Some(volume) => Progress::Step(Step::DeleteVolume {
            name: volume.name.clone(),
            uid: volume.uid.clone(),
        }),
    }
}

/// Removes an excess pod before the cluster is formed, when there is no ring to leave. Its volume
/// is kept regardless of the spec, because it is not known to be empty.
pub fn due_unformed(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
) -> Result<Option<Operation>, Blocker> {
    if is_initialized(snapshot) || racks::total_nodes(racks) <= snapshot.cluster.spec.nodes {
        return Ok(None);
    }
    if let Some((pod, found)) = view.foreign.first() {
        let (pod, claim) = (pod.name.clone(), pod.volume.clone());
        return Err(Blocker::ForeignVolume { pod, claim, found: found.clone() });
    }
    let candidates = removal_candidates(snapshot, racks);
    let Some((_, Some(pod))) = candidates.first() else {
        return Err(Blocker::UnidentifiedNode("the pod to be removed".to_owned()));
    };
    Ok(Some(Operation {
        id: format!("shrink-{}", pod.ordinal),
        pod: pod.name.clone(),
        pod_uid: pod.uid.clone(),
        volume: pod.volume.clone(),
        ..super::journal::new_operation(snapshot, OperationType::Leave)
    }))
}

/// Advances the scale-down of an unformed cluster, or drops it if the cluster has since formed.
pub fn advance_unformed(view: &ClusterView, operation: &Operation) -> Progress {
    if view.cluster_id.is_some() {
        return Progress::Finished;
    }
    Progress::Advance(Operation { step: OperationStep::Verified, ..operation.clone() })
}
