//! Requests, tracks and cancels the operations in which the nodes move data.
//!
//! The cluster document records each operation under its ID, so repeating a request is harmless.
//! The nodes run one such operation at a time. While one runs, the operator requests no other
//! except a replace or a relocation.
//!
//! The operator's own record (`status.operation`, the *journal*) can be lost or rolled back. If the
//! nodes are already running the change that it needs, it adopts that operation and its ID.

use std::collections::BTreeSet;

use kvasir_admin_api::{OperationKind, OperationRequest, OperationState, OperationStatus, Status};
use kvasir_core::id::NodeId;

use super::blocker::Blocker;
use super::bootstrap::pod_target;
use super::journal::Progress;
use super::step::Step;
use super::view::ClusterView;
use crate::crd::{Operation, OperationStep, OperationType};
use crate::snapshot::ObservedOperation;

/// Returns the most advanced status that any node reports for the operation, since some nodes may
/// lag behind. Looks in the responses to the query by ID, and in the list of running operations.
pub fn reported_status<'a>(
    view: &ClusterView<'a>,
    operation: &Operation,
) -> Option<&'a OperationStatus> {
    let known = view.own.values().filter_map(|response| {
        let pod = response.pod;
        match &pod.node_response()?.operation {
            ObservedOperation::Known(status) if status.request.id == operation.id => {
                Some(&**status)
            }
            _ => None,
        }
    });
    let listed = view.newest().into_iter().flat_map(|status| &status.operations);
    let listed = listed.filter(|status| status.request.id == operation.id);
    known
        .chain(listed)
        .max_by_key(|status| (!is_running(status), status.moves_done, status.moved_bytes))
}

pub fn is_running(status: &OperationStatus) -> bool {
    matches!(status.state, OperationState::Planned | OperationState::Running)
}

pub fn with_progress(operation: &Operation, status: &OperationStatus) -> Operation {
    let count = |n: u32| Some(i32::try_from(n).unwrap_or(i32::MAX));
    Operation {
        moves_total: count(status.moves_total),
        moves_done: count(status.moves_done),
        moved_bytes: Some(i64::try_from(status.moved_bytes).unwrap_or(i64::MAX)),
        ..operation.clone()
    }
}

/// Tracks an operation that the nodes are running, or cancels it if `should_cancel`.
pub fn advance(
    view: &ClusterView,
    operation: &Operation,
    status: &OperationStatus,
    should_cancel: bool,
) -> Progress {
    let current = with_progress(operation, status);
    let is_cancelling = operation.step == OperationStep::Cancelling;
    if !is_cancelling && !should_cancel {
        return Progress::Record(Operation { step: OperationStep::Posted, ..current });
    }
    if !is_cancelling {
        return Progress::Advance(Operation { step: OperationStep::Cancelling, ..current });
    }
    match view.contact_pod() {
        Some(contact) if !status.cancelling => {
            Progress::Step(Step::Cancel { pod: pod_target(contact), id: operation.id.clone() })
        }
        _ => Progress::Record(current),
    }
}

/// Finishes an operation that the nodes have ended. Waits until the members have the result,
/// records the final counters, and in the next reconcile pass removes the operation from the
/// journal.
pub fn finish(view: &ClusterView, operation: &Operation, status: &OperationStatus) -> Progress {
    if !view.has_spread() {
        return Progress::Wait;
    }
    let step = match status.state {
        OperationState::Done => OperationStep::Verified,
        _ => OperationStep::Cancelling,
    };
    let done_epoch = status.ended_epoch.and_then(|epoch| i64::try_from(epoch).ok());
    let last = Operation { step, done_epoch, ..with_progress(operation, status) };
    if *operation == last { Progress::Finished } else { Progress::Record(last) }
}

/// Whether the operation ended successfully and completed all its planned moves.
pub fn completed_all_moves(operation: &Operation) -> bool {
    let moves = match operation.kind {
        OperationType::Join | OperationType::Leave => !operation.without_data,
        OperationType::Replace => true,
        OperationType::Rebalance if changes_shape(operation) => false,
        // A rejected rebalance also counts, so that it is not retried until something changes.
        OperationType::Rebalance => return operation.step != OperationStep::Cancelling,
        _ => false,
    };
    let final_steps = [OperationStep::Verified, OperationStep::Shrinking, OperationStep::Volume];
    let all_moved = operation.moves_total == operation.moves_done;
    moves && all_moved && final_steps.contains(&operation.step)
}

pub fn changes_factors(operation: &Operation) -> bool {
    operation_kind(operation) == Some(OperationKind::Replicas)
}

/// Whether the operation belongs to `plan::shape`.
pub fn changes_shape(operation: &Operation) -> bool {
    matches!(operation_kind(operation), Some(OperationKind::Replicas | OperationKind::Update))
}

pub fn operation_kind(operation: &Operation) -> Option<OperationKind> {
    Some(match operation.kind {
        OperationType::Join => OperationKind::Join,
        OperationType::Leave => OperationKind::Leave,
        OperationType::Replace => OperationKind::Replace,
        OperationType::Rebalance => match operation.id.split_once('-') {
            Some(("replicas", _)) => OperationKind::Replicas,
            Some(("update", _)) => OperationKind::Update,
            _ => OperationKind::Rebalance,
        },
        OperationType::Relocate => OperationKind::Relocate,
        OperationType::Form | OperationType::Restart | OperationType::Repair => return None,
    })
}

/// Posts the operation to a node, or waits while another operation is moving data.
pub fn post(view: &ClusterView, operation: &Operation) -> Progress {
    let (Some(contact), Some(kind)) = (view.contact_pod(), operation_kind(operation)) else {
        return Progress::Wait;
    };
    if may_run_concurrently(operation).is_none() && conflicting_move(view, &operation.id).is_some()
    {
        return Progress::Wait;
    }
    let id = |text: &str| text.parse::<NodeId>().ok();
    let request = OperationRequest {
        id: operation.id.clone(),
        kind,
        node: id(&operation.node_id),
        replaces: id(&operation.replaces),
        machine: (kind == OperationKind::Relocate).then(|| operation.machine.clone()),
        rebalance: operation.without_data.then_some(false),
        also: BTreeSet::new(),
        accept_loss: Default::default(),
        replication: Default::default(),
    };
    Progress::Step(Step::Post { pod: pod_target(contact), request })
}

/// Returns `Some` if the operation need not wait for another one that moves data.
fn may_run_concurrently(operation: &Operation) -> Option<()> {
    matches!(operation.kind, OperationType::Replace | OperationType::Relocate).then_some(())
}

pub fn running_moves<'a>(
    view: &ClusterView<'a>,
) -> impl Iterator<Item = &'a OperationStatus> + use<'a> {
    let newest: Option<&'a Status> = view.newest();
    let all = newest.into_iter().flat_map(|status| &status.operations);
    all.filter(|status| is_running(status) && status.request.moves_data())
}

fn conflicting_move<'a>(view: &ClusterView<'a>, id: &str) -> Option<&'a OperationStatus> {
    running_moves(view).find(|status| status.request.id != id)
}

/// Adopts `operation` if the nodes already run it, and blocks it while they run a conflicting one.
pub fn adopt_or_start(view: &ClusterView, operation: Operation) -> Result<Operation, Blocker> {
    view.check_majority().map_err(Blocker::NoMajority)?;
    let is_same_change = |status: &&OperationStatus| {
        let request = &status.request;
        let id_string = |id: Option<NodeId>| id.map(|id| id.to_string()).unwrap_or_default();
        Some(request.kind) == operation_kind(&operation)
            && id_string(request.node) == operation.node_id
            && id_string(request.replaces) == operation.replaces
    };
    if let Some(status) = running_moves(view).find(is_same_change) {
        let id = status.request.id.clone();
        let (step, without_data) = (OperationStep::Posted, false);
        return Ok(Operation { id, step, without_data, ..operation });
    }
    match conflicting_move(view, &operation.id) {
        Some(other) if may_run_concurrently(&operation).is_none() => Err(Blocker::ChangeWaiting(
            format!("operation {} is still moving data", other.request.id),
        )),
        _ => Ok(operation),
    }
}
