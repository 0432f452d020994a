//! Replaces *doomed* volumes: those whose PVCs are being deleted, and last only as long as their
//! pods. That cannot be undone, so each counts as lost whenever a pod might stop.
//!
//! They are replaced one at a time, while the others still serve as sources. Where the other members
//! can rebuild a volume, its pod is deleted, and [`super::replace`] takes over. Otherwise its member
//! leaves first, and hands its data to the others or to a spare pod. The pod then joins again on a
//! new volume.

use std::collections::BTreeMap;

use k8s_openapi::jiff::SignedDuration;
use kvasir_admin_api::NodeStatus as Member;
use kvasir_core::id::NodeId;

use super::blocker::Blocker;
use super::bootstrap::{pod_target, recorded_factors};
use super::racks::RackPlan;
use super::step::Step;
use super::view::ClusterView;
use super::{displacement, moves, stopping};
use crate::crd::{NodeState, Operation, OperationType};
use crate::planted::{Bug, is_planted};
use crate::render::names;
use crate::snapshot::{ObservedPod, Snapshot};

/// A rebuild needs a majority of the members and of the copies, without the lost one.
const REBUILD_MIN: u32 = 3;
/// A member that is down may have writes that no other has, so it gets this long to come back.
const RETURN_GRACE: SignedDuration = SignedDuration::from_mins(5);

fn pods(snapshot: &Snapshot) -> impl Iterator<Item = &ObservedPod> {
    let is_doomed = |pod: &&ObservedPod| snapshot.holds_doomed_volume(pod) && !pod.deleting;
    snapshot.pods.values().filter(is_doomed).filter(|_| !is_planted(Bug::IgnoreDeletedClaims))
}

/// Returns the pods whose doomed volumes held a member as of the last status.
pub fn recorded(snapshot: &Snapshot) -> impl Iterator<Item = &ObservedPod> {
    pods(snapshot).filter(|pod| {
        let uid = snapshot.volumes.get(&pod.volume).map(|volume| &volume.uid);
        snapshot.member_rows().any(|row| Some(&row.volume_uid) == uid)
    })
}

/// Returns the pods whose doomed volumes may hold a member.
pub fn members<'a>(
    snapshot: &'a Snapshot,
    view: &'a ClusterView,
) -> impl Iterator<Item = &'a ObservedPod> {
    pods(snapshot).filter(|pod| !displacement::holds_no_member(snapshot, view, pod))
}

/// Whether the others are sure to have every write of the member in this pod, as of the last status.
fn can_be_rebuilt(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    allows_rebuild(&recorded_factors(&snapshot.cluster), snapshot.member_rows().count(), pod)
}

fn allows_rebuild(factors: &BTreeMap<String, u32>, members: usize, pod: &ObservedPod) -> bool {
    match factors.get(&pod.datacenter) {
        Some(own) => *own > 1 && factors.values().sum::<u32>() >= REBUILD_MIN,
        None => members >= REBUILD_MIN as usize,
    }
}

/// Gives a rack one more node, if a member of it must hand over its data and no other can take it.
pub fn add_spare(snapshot: &Snapshot, racks: &mut [RackPlan]) {
    let Some(pod) = recorded(snapshot).find(|pod| !can_be_rebuilt(snapshot, pod)) else { return };
    let in_datacenter = racks.iter().filter(|plan| plan.rack.datacenter == pod.datacenter);
    let nodes = in_datacenter.map(|plan| plan.wanted.unsigned_abs()).sum::<u32>();
    let is_needed = Some(&nodes) <= recorded_factors(&snapshot.cluster).get(&pod.datacenter);
    let own = racks.iter_mut().find(|plan| plan.rack.name == pod.rack && !plan.retired);
    if let Some(plan) = own.filter(|plan| is_needed && pod.ordinal < plan.wanted) {
        plan.wanted += 1;
    }
}

/// Starts the pods that a handover needs, also while removed racks keep the total above the spec's.
pub fn grow_rack(snapshot: &Snapshot, racks: &mut [RackPlan]) {
    let Some(pod) = recorded(snapshot).find(|pod| !can_be_rebuilt(snapshot, pod)) else { return };
    for plan in racks.iter_mut().filter(|plan| plan.rack.name == pod.rack) {
        plan.nodes = plan.nodes.max(plan.wanted);
    }
}

/// Returns the pod whose member is to hand over its data next.
pub fn next_to_leave<'a>(snapshot: &'a Snapshot, view: &ClusterView) -> Option<&'a ObservedPod> {
    let pod = pods(snapshot).find(|pod| view.has_member(pod) && !can_be_rebuilt(snapshot, pod))?;
    // The pod of a member that has left must join again first.
    pods(snapshot).all(|other| view.has_member(other)).then_some(pod)
}

/// Whether the operation empties a doomed volume.
pub fn is_handover(snapshot: &Snapshot, operation: &Operation) -> bool {
    let uid = snapshot.volumes.get(&operation.volume).map(|volume| &volume.uid);
    uid == Some(&operation.volume_uid) && pods(snapshot).any(|pod| pod.name == operation.pod)
}

/// Returns the step that gives up the next doomed volume. `operation` is the new journal.
pub fn step(
    snapshot: &Snapshot,
    view: &ClusterView,
    operation: Option<&Operation>,
) -> Option<Step> {
    let is_idle = operation
        .is_none_or(|it| matches!(it.kind, OperationType::Repair | OperationType::Restart));
    let is_empty = |pod: &&ObservedPod| {
        let mut own = pod.status().into_iter().flat_map(|status| &status.nodes);
        let keeps_copies = own.any(|row| Some(row.id) == view.node_id_of(pod) && row.keeps_copies);
        view.has_spread() && displacement::holds_no_member(snapshot, view, pod) && !keeps_copies
    };
    let is_dispensable = |pod: &&ObservedPod| {
        // The status lags behind a recovery, which lowers the factors at once.
        let members = view.members().count();
        view.cluster().is_some_and(|ring| allows_rebuild(&ring.replication, members, pod))
            && can_be_rebuilt(snapshot, pod)
            && match view.node_id_of(pod) {
                Some(_) => stopping::obstacle_among_members(snapshot, view, Some(pod)).is_none(),
                None => has_stayed_down(snapshot, pod) && is_the_only_one_down(snapshot, view, pod),
            }
    };
    let pod = pods(snapshot).find(is_empty).or_else(|| pods(snapshot).find(is_dispensable));
    pod.filter(|_| is_idle).map(|pod| Step::DiscardPod(pod_target(pod)))
}

fn has_stayed_down(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    let down =
        snapshot.member_rows().filter(|row| row.pod == pod.name && row.state == NodeState::Down);
    down.filter_map(|row| row.away_since.as_ref())
        .any(|since| snapshot.now.duration_since(since.0) >= RETURN_GRACE)
}

/// Whether every member but the one in this silent pod runs, and has all that it should.
fn is_the_only_one_down(snapshot: &Snapshot, view: &ClusterView, pod: &ObservedPod) -> bool {
    let is_in_pod = |id: NodeId| snapshot.last_pod_of(&id.to_string()) == Some(&pod.name);
    let is_sound = |row: &Member| {
        let runs = view.pod_of(row.id).is_some_and(|other| other.node_ready && !other.deleting);
        runs && row.liveness.is_up() && !row.disk_full
    };
    view.check_majority().is_ok()
        && moves::running_moves(view).next().is_none()
        && view.newest().is_some_and(|status| status.partitions.no_quorum == 0)
        && view
            .members()
            .all(|row| if is_in_pod(row.id) { !row.liveness.is_up() } else { is_sound(row) })
}

/// Whether a step would remove a pod, and so destroy a member's doomed volume.
pub fn is_destroyed_by(snapshot: &Snapshot, view: &ClusterView, step: &Step) -> bool {
    step.removed_pod()
        .is_some_and(|target| members(snapshot, view).any(|pod| pod.uid == target.uid))
}

pub fn blocker(snapshot: &Snapshot, view: &ClusterView) -> Option<Blocker> {
    let all = Vec::from_iter(members(snapshot, view));
    let then = match all.iter().all(|pod| can_be_rebuilt(snapshot, pod)) {
        true => "they are rebuilt one at a time, while all other members are up",
        false => {
            "no other member can rebuild them, so each hands over its data first, which may take a \
             spare Kubernetes node"
        }
    };
    let others = all.len().checked_sub(1)?;
    Some(Blocker::VolumesDeleting {
        claims: match (names::volume(&all[0].name), others) {
            (first, 0) => format!("PVC {first} is"),
            (first, _) => format!("PVC {first} and {others} more are"),
        },
        then,
    })
}
