//! Chooses the next membership change. Changes run one at a time, each as an operation that the
//! nodes execute among themselves.
//!
//! A lost member is replaced first. Nodes that are added together join one by one, all but the last
//! without data, so that data moves only once. An operation's ID contains the epoch in which it
//! started. This makes IDs unique, and makes it safe to repeat a request after a crash.

use kvasir_admin_api::OperationKind;
use kvasir_core::id::NodeId;

use super::blocker::Blocker;
use super::journal::Progress;
use super::racks::{RackPlan, total_nodes, wants_pod};
use super::view::ClusterView;
use super::{displacement, doomed, leave, moves, rebalance, replace, shape};
use crate::crd::{Operation, OperationStep, OperationType};
use crate::snapshot::{ObservedPod, Snapshot};

/// Returns the most urgent membership change that is due, or the reason why it is blocked.
pub fn due(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
) -> Result<Option<Operation>, Blocker> {
    if let Some(replace) = replace::due(snapshot, view) {
        return Ok(Some(replace));
    }
    if let Some(relocation) = due_relocation(snapshot, view) {
        return moves::adopt_or_start(view, relocation).map(Some);
    }
    if let Some(change) = shape::running(snapshot, view)? {
        return Ok(Some(change));
    }
    if let Some(join) = running_join(snapshot, view) {
        return moves::adopt_or_start(view, join).map(Some);
    }
    if let Some(join) = next_join(snapshot, view, racks) {
        return moves::adopt_or_start(view, join).map(Some);
    }
    if let Some(pod) = doomed::next_to_leave(snapshot, view) {
        // More copies protect the data sooner than a handover, and a removed site needs none.
        let change = shape::pending(snapshot, view).and(shape::due(snapshot, view).ok());
        // The empty members of that site may occupy the Kubernetes node that the handover needs.
        let make_room = || leave::due(snapshot, view, racks).ok().filter(|it| it.without_data);
        let handover = || {
            leave::handover(snapshot, view, racks, pod).or_else(|waits| make_room().ok_or(waits))
        };
        return change.flatten().map_or_else(handover, Ok).map(Some);
    }
    if let Some(change) = shape::due(snapshot, view)? {
        return Ok(Some(change));
    }
    if total_nodes(racks) <= snapshot.cluster.spec.nodes {
        // Racks are still gaining nodes, so data that is moved now would move again.
        let is_growing = racks.iter().any(|plan| plan.nodes < plan.wanted);
        return if is_growing { Ok(None) } else { rebalance::due(snapshot, view) };
    }
    match leave::due(snapshot, view, racks) {
        Err(blocker @ Blocker::RackWaiting { .. }) => {
            rebalance::due(snapshot, view)?.map(Some).ok_or(blocker)
        }
        due => due.map(Some),
    }
}

pub fn has_excess_members(snapshot: &Snapshot, view: &ClusterView) -> bool {
    let wanted = usize::try_from(snapshot.cluster.spec.nodes).unwrap_or(0);
    view.members().count() > wanted
}

pub fn node_operation(
    snapshot: &Snapshot,
    view: &ClusterView,
    kind: OperationType,
    id: NodeId,
) -> Operation {
    let prefix = match kind {
        OperationType::Join => "join",
        OperationType::Leave => "leave",
        OperationType::Relocate => "relocate",
        OperationType::Replace => "replace",
        _ => "change",
    };
    let text = id.to_string();
    let epoch = view.epoch();
    Operation {
        id: format!("{prefix}-{epoch}-{}", text.get(..18).unwrap_or(&text)),
        node_id: text,
        base_epoch: epoch,
        ..super::journal::new_operation(snapshot, kind)
    }
}

/// Records the names and UIDs of the pod and its PVC in the operation.
pub fn with_pod(snapshot: &Snapshot, pod: &ObservedPod, operation: Operation) -> Operation {
    let volume = snapshot.volumes.get(&pod.volume);
    Operation {
        pod: pod.name.clone(),
        pod_uid: pod.uid.clone(),
        volume: pod.volume.clone(),
        volume_uid: volume.map(|volume| volume.uid.clone()).unwrap_or_default(),
        ..operation
    }
}

/// Returns a relocation for a member whose pod runs on a different Kubernetes node than the one
/// recorded in the cluster document.
fn due_relocation(snapshot: &Snapshot, view: &ClusterView) -> Option<Operation> {
    let (id, pod) =
        view.own.iter().map(|(id, response)| (*id, response.pod)).find(|(id, pod)| {
            let row = view.member(*id);
            !pod.deleting
                && !pod.kube_node.is_empty()
                && row.is_some_and(|row| row.machine != pod.kube_node)
        })?;
    let base = node_operation(snapshot, view, OperationType::Relocate, id);
    let id = format!("{}-{:08x}", base.id, short_hash(&pod.kube_node));
    Some(with_pod(snapshot, pod, Operation { id, machine: pod.kube_node.clone(), ..base }))
}

/// 32-bit FNV-1a, to shorten a Kubernetes node's name so that it fits in an operation ID.
fn short_hash(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Returns a join that the nodes are already running, although `status.operation` lacks it.
fn running_join(snapshot: &Snapshot, view: &ClusterView) -> Option<Operation> {
    let mut requests = moves::running_moves(view).map(|status| &status.request);
    let id = requests.find(|request| request.kind == OperationKind::Join)?.node?;
    Some(with_pod(
        snapshot,
        view.pod_of(id)?,
        node_operation(snapshot, view, OperationType::Join, id),
    ))
}

/// Returns a join for the first non-member, by pod name, whose pod the spec wants.
///
/// A node in the pod of a lost member is skipped, because it must replace that member. Otherwise
/// dead members would accumulate until no majority is left. The node joins without data if another
/// change follows, so that the last operation moves all data at once.
fn next_join(snapshot: &Snapshot, view: &ClusterView, racks: &[RackPlan]) -> Option<Operation> {
    let members = i32::try_from(view.members().count()).unwrap_or(i32::MAX);
    let missing = total_nodes(racks) - members;
    let leave_follows = total_nodes(racks) > snapshot.cluster.spec.nodes;
    let contact = view.contact_pod()?;
    let is_discovered = |id: NodeId| {
        contact.status().is_some_and(|status| status.nodes.iter().any(|row| row.id == id))
    };
    let lost = replace::lost_members(snapshot, view);
    let takes_over = |id: NodeId| lost.iter().any(|lost| lost.successor == id);
    let (id, pod) = view
        .blank
        .iter()
        .chain(&view.own)
        .map(|(id, response)| (*id, response.pod))
        .filter(|(id, pod)| !pod.deleting && view.is_newcomer(*id) && is_discovered(*id))
        .filter(|(id, pod)| missing > 0 && !takes_over(*id) && may_join(snapshot, view, racks, pod))
        .min_by(|a, b| a.1.name.cmp(&b.1.name))?;
    let base = node_operation(snapshot, view, OperationType::Join, id);
    let is_witness = racks.iter().any(|plan| plan.rack.name == pod.rack && plan.rack.witness);
    let without_data =
        missing > 1 || leave_follows || is_witness || shape::pending(snapshot, view).is_some();
    Some(with_pod(snapshot, pod, Operation { without_data, ..base }))
}

/// Whether the spec wants the pod, and a later scale-down could undo its join. That needs a rack's
/// members to have the lowest ordinals, and to have their Kubernetes nodes.
fn may_join(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    pod: &ObservedPod,
) -> bool {
    let mut lower = snapshot
        .pods
        .values()
        .filter(|other| other.rack == pod.rack && other.ordinal < pod.ordinal);
    let has_member = |other: &ObservedPod| {
        view.has_member(other) || snapshot.member_rows().any(|row| row.pod == other.name)
    };
    wants_pod(snapshot, racks, &pod.name)
        && !snapshot.holds_doomed_volume(pod)
        && lower.all(has_member)
        && !runs_ahead(view, racks, pod)
        && displacement::displaced_by(snapshot, view, pod).is_none()
}

/// Whether the pod's join would give its rack two members more than one that has yet to
/// grow. Evening that out takes a spare Kubernetes node, unless a member is to leave anyway.
fn runs_ahead(view: &ClusterView, racks: &[RackPlan], pod: &ObservedPod) -> bool {
    let members = |plan: &RackPlan| {
        let count = view.members().filter(|row| row.rack == plan.rack.name).count();
        i32::try_from(count).unwrap_or(i32::MAX)
    };
    let mut others = racks.iter().filter(|plan| plan.rack.name != pod.rack && !plan.rack.witness);
    others.any(|plan| members(plan) < pod.ordinal.min(plan.wanted))
        && racks.iter().all(|plan| members(plan) <= plan.wanted)
}

/// Advances a join, and cancels it if the spec stops wanting the node.
pub fn advance_join(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    operation: &Operation,
) -> Progress {
    let pod = snapshot.pods.get(&operation.pod);
    let displaces =
        pod.is_some_and(|pod| displacement::displaced_by(snapshot, view, pod).is_some());
    let should_cancel = !wants_pod(snapshot, racks, &operation.pod)
        || displaces
        || replace::due(snapshot, view).is_some();
    match moves::reported_status(view, operation) {
        Some(status) if moves::is_running(status) => {
            moves::advance(view, operation, status, should_cancel)
        }
        Some(status) => moves::finish(view, operation, status),
        None if view.member_by_id_str(&operation.node_id).is_some() => {
            if view.has_spread() {
                Progress::Finished
            } else {
                Progress::Wait
            }
        }
        None if should_cancel || operation.step == OperationStep::Cancelling => Progress::Finished,
        None if !view.has_running_node(&operation.node_id) && view.check_majority().is_ok() => {
            Progress::Finished
        }
        None => moves::post(view, operation),
    }
}

pub fn advance_relocate(
    snapshot: &Snapshot,
    view: &ClusterView,
    operation: &Operation,
) -> Progress {
    let Some(row) = view.member_by_id_str(&operation.node_id) else {
        return if view.check_majority().is_ok() { Progress::Finished } else { Progress::Wait };
    };
    if row.machine == operation.machine {
        return if view.has_spread() { Progress::Finished } else { Progress::Wait };
    }
    let moved_again =
        snapshot.pods.get(&operation.pod).is_some_and(|pod| pod.kube_node != operation.machine);
    if moved_again {
        return Progress::Finished;
    }
    moves::post(view, operation)
}
