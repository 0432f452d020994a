//! Removes a member. Its pod may be deleted only after it has verifiably handed over all its data.
//!
//! Verification needs two explicit reports, matched by node ID:
//! - The members that are up ([`ClusterView::has_spread`]) have a cluster document that does not
//!   list the node, so it owns no replicas.
//! - The node itself reports that it is not a member, owns no partitions and stores no fallback
//!   replicas. If it is not running, its last gossip state counts.
//!
//! A member that is down cannot leave, because data that only it stores could not be handed over.
//!
//! If several members are to leave, the first leave moves the data of all of them. No data then
//! moves twice, and the later leaves complete immediately.

use std::collections::BTreeSet;

use kvasir_admin_api::{NodeLoad, NodeStatus, OperationRequest, Status};
use kvasir_core::id::NodeId;

use super::blocker::Blocker;
use super::journal::{Progress, new_operation};
use super::membership::{has_excess_members, node_operation, with_pod};
use super::racks::{RackPlan, rack_of, removal_candidates, wants_pod, without_one};
use super::step::Step;
use super::view::ClusterView;
use super::{displacement, doomed, moves, replace};
use crate::crd::{Operation, OperationStep, OperationType};
use crate::snapshot::{ObservedPod, Snapshot};

/// Chooses the node that leaves next: the highest ordinal of a rack, preferring one that owns no
/// data. A member leaves only if there are more members than `spec.nodes`, so that in a move
/// between racks the new node joins first.
pub fn due(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
) -> Result<Operation, Blocker> {
    let mut candidates = removal_candidates(snapshot, racks);
    if !has_excess_members(snapshot, view) {
        let rack = candidates.first().map(|(plan, _)| plan.rack.name.clone());
        candidates.retain(|(_, pod)| pod.is_some_and(|pod| !view.has_member(pod)));
        if let (Some(rack), true) = (rack, candidates.is_empty()) {
            return Err(Blocker::RackWaiting {
                rack,
                why: describe_pending_pod(snapshot, view, racks),
            });
        }
    }
    let leave = |pod: &ObservedPod| {
        let id = view.node_id_of(pod)?;
        let base = node_operation(snapshot, view, OperationType::Leave, id);
        let without_data = data_owner(view, pod).is_none();
        Some(moves::adopt_or_start(
            view,
            with_pod(snapshot, pod, Operation { without_data, ..base }),
        ))
    };
    // The pod of a lost member must stay until that member is replaced.
    let lost = replace::lost_members(snapshot, view);
    let is_known = |pod: &ObservedPod| {
        view.node_id_of(pod).is_some() && lost.iter().all(|lost| lost.pod.uid != pod.uid)
    };
    let known = || candidates.iter().filter_map(|(_, pod)| pod.filter(|pod| is_known(pod)));
    if let Some(result) = known().find(|pod| data_owner(view, pod).is_none()).and_then(leave) {
        return result;
    }
    if let Some((pod, row)) = known().find_map(|pod| data_owner(view, pod).map(|row| (pod, row))) {
        check_can_leave(view, pod, &[row])?;
        if let Some(result) = leave(pod) {
            return result;
        }
    }
    if let Some(pod) = never_joined(snapshot, view, &candidates) {
        return Ok(Operation {
            id: format!("leave-{}-{}", view.epoch(), pod.ordinal),
            step: OperationStep::Verified,
            ..with_pod(snapshot, pod, new_operation(snapshot, OperationType::Leave))
        });
    }
    let description = candidates.first().map_or_else(
        || "any rack whose data center has more nodes than its replication factor".to_owned(),
        |(plan, _)| format!("pod {} of rack {}", plan.nodes - 1, plan.rack.name),
    );
    Err(Blocker::UnidentifiedNode(description))
}

/// Returns the leave of a member whose volume is being deleted, once the other pods have joined.
pub fn handover(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    pod: &ObservedPod,
) -> Result<Operation, Blocker> {
    let waiting = || Blocker::RackWaiting {
        rack: pod.rack.clone(),
        why: describe_pending_pod(snapshot, view, racks),
    };
    let row = view.node_id_of(pod).and_then(|id| view.member(id)).ok_or_else(waiting)?;
    check_can_leave(view, pod, &[row]).map_err(|blocker| match blocker {
        Blocker::TooFewMachines { .. } => waiting(),
        other => other,
    })?;
    let base = node_operation(snapshot, view, OperationType::Leave, row.id);
    moves::adopt_or_start(view, with_pod(snapshot, pod, base))
}

/// Describes the pod that must join before the node that it replaces can leave.
fn describe_pending_pod(snapshot: &Snapshot, view: &ClusterView, racks: &[RackPlan]) -> String {
    let mut pods = snapshot.pods.values().filter(|pod| wants_pod(snapshot, racks, &pod.name));
    match pods.find(|pod| !view.has_member(pod)) {
        Some(pod) => {
            let reason = pod.failure_reason.as_deref().unwrap_or("its node has not joined yet");
            format!("pod {}: {reason}", pod.name)
        }
        None => "a pod is being created".to_owned(),
    }
}

/// Returns the member in a pod, if it owns partitions.
fn data_owner<'a>(view: &ClusterView<'a>, pod: &ObservedPod) -> Option<&'a NodeStatus> {
    let row = view.node_id_of(pod).and_then(|id| view.member(id));
    row.filter(|row| row.partitions > 0)
}

/// Returns the members that will leave after `first`, as many as can safely leave together. Returns
/// none during a move between racks, because only one member is then in excess.
fn following_leavers(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    first: &Operation,
) -> BTreeSet<NodeId> {
    let wanted = usize::try_from(snapshot.cluster.spec.nodes).unwrap_or(usize::MAX);
    let members = view.members().count();
    let mut leaving: Vec<&NodeStatus> = view.member_by_id_str(&first.node_id).into_iter().collect();
    let (mut racks, mut leaving_rack) =
        (racks.to_vec(), rack_of(snapshot, &first.pod).unwrap_or_default());
    while !first.without_data && members > wanted.saturating_add(leaving.len()) {
        racks = without_one(snapshot, racks, &leaving_rack);
        let mut pods = removal_candidates(snapshot, &racks).into_iter().filter_map(|(_, pod)| pod);
        let Some((pod, row)) = pods.find_map(|pod| Some((pod, data_owner(view, pod)?))) else {
            break;
        };
        leaving.push(row);
        if check_can_leave(view, pod, &leaving).is_err() {
            leaving.pop();
            break;
        }
        leaving_rack.clone_from(&pod.rack);
    }
    leaving.into_iter().skip(1).map(|row| row.id).collect()
}

/// Checks that the `leaving` members, which own data, can leave now. `pod` runs the last of them.
fn check_can_leave(
    view: &ClusterView,
    pod: &ObservedPod,
    leaving: &[&NodeStatus],
) -> Result<(), Blocker> {
    let Some(row) = leaving.last() else { return Ok(()) };
    let in_same_datacenter = |other: &&NodeStatus| other.datacenter == row.datacenter;
    let stays = |other: &&NodeStatus| {
        in_same_datacenter(other)
            && other.weight > 0
            && leaving.iter().all(|leaves| leaves.id != other.id)
    };
    let machines: BTreeSet<&str> =
        view.members().filter(stays).map(|other| other.machine.as_str()).collect();
    // The ring's factor, since a handover does not wait for that of the spec.
    let factor = view.cluster().and_then(|cluster| cluster.replication.get(&row.datacenter));
    let replication_factor = factor.map_or(0, |factor| factor.cast_signed());
    if (machines.len() as i64) < i64::from(replication_factor) {
        return Err(Blocker::TooFewMachines {
            pod: pod.name.clone(),
            datacenter: row.datacenter.clone(),
            machines: machines.len(),
            copies: replication_factor,
        });
    }
    view.check_healthy().map_err(Blocker::ChangeWaiting)?;
    let load = |row: &NodeStatus| own_load(view.own.get(&row.id)?.status);
    let stored = |row: &NodeStatus| load(row).map_or(0, |load| load.disk_bytes + load.memory_bytes);
    let bytes: u64 = leaving.iter().copied().filter(in_same_datacenter).map(stored).sum();
    let free_by_node: Option<Vec<u64>> =
        view.members().filter(stays).map(|other| load(other)?.free_bytes).collect();
    let free = free_by_node.map(|all| all.into_iter().fold(0, u64::saturating_add));
    match free.filter(|free| *free < bytes.saturating_add(bytes / 5)) {
        Some(free) => Err(Blocker::TooLittleSpace { pod: pod.name.clone(), bytes, free }),
        None => Ok(()),
    }
}

fn own_row(status: &Status) -> Option<&NodeStatus> {
    status.nodes.iter().find(|row| row.id == status.answered_by)
}

fn own_load(status: &Status) -> Option<&NodeLoad> {
    own_row(status)?.load.as_ref()
}

/// Finds a pod that does not respond but cannot be a member, because every member of the newest,
/// majority-confirmed cluster document is on another volume. Its own volume's contents are
/// unknown, so its leave must record no `done_epoch`; that makes the operator keep the volume.
fn never_joined<'a>(
    snapshot: &Snapshot,
    view: &ClusterView,
    candidates: &[(RackPlan, Option<&'a ObservedPod>)],
) -> Option<&'a ObservedPod> {
    view.check_majority().ok()?;
    let mut pods = candidates.iter().filter_map(|(_, pod)| *pod);
    pods.find(|pod| {
        view.node_id_of(pod).is_none()
            && displacement::holds_no_member(snapshot, view, pod)
            && snapshot.member_rows().all(|row| row.pod != pod.name)
    })
}

/// Advances the part of a leave that changes the ring.
pub fn advance(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    operation: &Operation,
) -> Progress {
    if view.check_majority().is_err() {
        return Progress::Wait;
    }
    let is_pod_wanted = wants_pod(snapshot, racks, &operation.pod);
    let keeps_pod = is_pod_wanted && doomed::is_handover(snapshot, operation);
    let Some(member) = view.member_by_id_str(&operation.node_id) else {
        return match verify_removed(snapshot, view, operation) {
            Progress::Advance(_) if keeps_pod => Progress::Finished,
            progress => progress,
        };
    };
    let reported = moves::reported_status(view, operation);
    let also = reported.into_iter().flat_map(|status| &status.request.also);
    let mut pods = also.filter_map(|id| view.pod_of(*id)).map(|pod| &pod.name);
    let pod_wanted =
        (is_pod_wanted && !keeps_pod) || pods.any(|pod| wants_pod(snapshot, racks, pod));
    let should_cancel = pod_wanted || replace::due(snapshot, view).is_some();
    match reported {
        Some(status) if moves::is_running(status) => {
            moves::advance(view, operation, status, should_cancel)
        }
        // The operation ended or was cancelled, but the node is still a member.
        Some(_) => Progress::Finished,
        None if should_cancel || operation.step == OperationStep::Cancelling => Progress::Finished,
        // The node has received data since the leave was planned, so plan a new one that moves it.
        None if operation.without_data && member.partitions > 0 => Progress::Finished,
        None => match moves::post(view, operation) {
            Progress::Step(Step::Post { pod, request }) if !keeps_pod => {
                let also = following_leavers(snapshot, view, racks, operation);
                Progress::Step(Step::Post { pod, request: OperationRequest { also, ..request } })
            }
            progress => progress,
        },
    }
}

/// Marks the leave as verified once the members agree that the node is gone and it stores no data.
fn verify_removed(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> Progress {
    let is_in_gossip = |status: &Status| {
        status.nodes.iter().any(|row| row.id.to_string() == operation.node_id && row.boot.is_some())
    };
    if !view.has_running_node(&operation.node_id) && !view.newest().is_some_and(is_in_gossip) {
        // Nobody can tell any more. Its pod is removed as one that never joined.
        return Progress::Finished;
    }
    if !view.has_spread() || !holds_no_data(view, operation) {
        return Progress::Wait;
    }
    if let Some(rebound) = rebind_pod(snapshot, view, operation) {
        return Progress::Advance(rebound);
    }
    let reported = moves::reported_status(view, operation);
    let recorded = reported.and_then(|status| status.ended_epoch);
    let epoch = recorded.and_then(|epoch| i64::try_from(epoch).ok()).unwrap_or(view.epoch());
    let last = reported.map_or(operation.clone(), |status| moves::with_progress(operation, status));
    Progress::Advance(Operation { step: OperationStep::Verified, done_epoch: Some(epoch), ..last })
}

/// Points the operation at the node's new pod, if the pod has been recreated.
pub fn rebind_pod(
    snapshot: &Snapshot,
    view: &ClusterView,
    operation: &Operation,
) -> Option<Operation> {
    let id = operation.node_id.parse().ok()?;
    let pod = view.pod_of(id)?;
    let was_recreated = pod.name == operation.pod && pod.uid != operation.pod_uid && !pod.deleting;
    was_recreated.then(|| with_pod(snapshot, pod, operation.clone()))
}

/// Whether the node stores no data, by its own response or else by its last gossip state.
fn holds_no_data(view: &ClusterView, operation: &Operation) -> bool {
    let Ok(id) = operation.node_id.parse() else { return false };
    let is_empty =
        |row: &NodeStatus| row.member.is_none() && row.partitions == 0 && !row.keeps_copies;
    match view.own.get(&id).or_else(|| view.blank.get(&id)) {
        Some(response) => own_row(response.status).is_some_and(|row| {
            let handoff = row.load.as_ref().and_then(|load| load.handoff.as_ref());
            is_empty(row) && handoff.is_none_or(|handoff| handoff.fallback_replicas == 0)
        }),
        None => view.newest().is_some_and(|status| {
            status.nodes.iter().any(|row| row.id == id && is_empty(row) && row.boot.is_some())
        }),
    }
}

/// Whether a majority confirms that the node is not a member.
pub fn is_removed(view: &ClusterView, operation: &Operation) -> bool {
    view.check_majority().is_ok() && view.member_by_id_str(&operation.node_id).is_none()
}
