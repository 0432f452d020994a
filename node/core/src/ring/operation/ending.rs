//! Decides how an operation that moves data ends: finished, cancelled or failed.
//!
//! An operation ends when none of its moves is waiting or active. If its goal is not reached by
//! then, it has *failed*: nothing in the document can achieve it, even if nodes come back. Failure
//! is final and has a reason. Submitting the operation again plans it on the current state. While
//! the return of a node could still help, the operation keeps running and reports the nodes that it
//! waits for (`super::waiting`).
//!
//! An operation fails because moves were dropped: the target is no longer a member, or it
//! conflicts with another replica.

use std::fmt;

use crate::id::NodeId;
use crate::ring::document::Document;
use crate::ring::document::progress::{MoveRecord, MoveStage};
use crate::ring::document::record::{OperationKind, OperationRecord, OperationState};

/// Returns the state in which a running operation ends in the next epoch, if it does. It waits
/// instead of failing while another operation has an unfinished move from or to the drained node.
pub fn final_state(document: &Document, id: &str) -> Option<OperationState> {
    let record = document.operations.get(id)?;
    let OperationState::Running(progress) = &record.state else { return None };
    if !progress.is_over() {
        return None;
    }
    let summary = progress.summary();
    match () {
        () if record.operation.reshapes() && has_moves_elsewhere(document) => None,
        () if progress.cancelling => Some(OperationState::Cancelled(summary)),
        () if is_goal_reached(document, record) => Some(OperationState::Finished(summary)),
        () if record.operation.reshapes() => None,
        () if has_other_unfinished_move(document, id, drained_node(record)) => None,
        () => Some(OperationState::Failed(summary)),
    }
}

pub fn is_goal_reached(document: &Document, record: &OperationRecord) -> bool {
    let is_member = |node| document.members.contains_key(&node);
    match record.operation.kind {
        OperationKind::Leave | OperationKind::Drain | OperationKind::Replace => {
            drained_node(record).is_none_or(|node| !document.owns_anything(node))
        }
        OperationKind::Join => {
            record.operation.node.is_none_or(is_member) || all_moves_completed(record)
        }
        OperationKind::Replicas | OperationKind::Recover => {
            document.has_shape(&record.operation.replication)
        }
        _ => true,
    }
}

/// Whether a move is left in a data center that will have no replicas.
fn has_moves_elsewhere(document: &Document) -> bool {
    let (target, mut moves) = (
        document.target_replication(),
        document.operations.values().flat_map(OperationRecord::moves),
    );
    moves.any(|planned| !planned.is_over() && !target.contains_key(&planned.datacenter))
}

/// Returns the node that must own nothing after the operation.
fn drained_node(record: &OperationRecord) -> Option<NodeId> {
    match record.operation.kind {
        OperationKind::Leave | OperationKind::Drain => record.operation.node,
        _ => record.replaces(),
    }
}

fn all_moves_completed(record: &OperationRecord) -> bool {
    record.moves().iter().all(|move_record| move_record.stage == MoveStage::Moved)
}

fn has_other_unfinished_move(document: &Document, id: &str, node: Option<NodeId>) -> bool {
    let others = document.operations.iter().filter(|(other, _)| *other != id);
    let involves =
        |move_record: &&MoveRecord| Some(move_record.from) == node || Some(move_record.to) == node;
    others
        .flat_map(|(_, record)| record.moves())
        .filter(involves)
        .any(|move_record| !move_record.is_over())
}

/// Returns whether an operation failed, its goal is still not reached, and it was not resubmitted.
pub fn is_unresolved_failure(document: &Document, failed: &OperationRecord) -> bool {
    let is_retry = |record: &OperationRecord| {
        let identity = |record: &OperationRecord| {
            (record.operation.kind, record.operation.node, record.replaces())
        };
        record.started > failed.started && identity(record) == identity(failed)
    };
    matches!(failed.state, OperationState::Failed(_))
        && !is_goal_reached(document, failed)
        && !document.operations.values().any(is_retry)
}

pub fn failure_reason(record: &OperationRecord) -> Option<String> {
    let OperationState::Failed(summary) = &record.state else { return None };
    if record.operation.kind == OperationKind::Join {
        let node = NodeLabel(record.operation.node);
        return Some(format!(
            "{node} is no longer a member; submit the join again with a new operation id"
        ));
    }
    let failed_moves = summary.moves.saturating_sub(summary.moved);
    Some(format!(
        "{} still holds replicas: {failed_moves} of {} moves failed because the target is no longer a \
         member, or shares a machine with another replica; \
         submit the operation with a new id to plan it again",
        NodeLabel(drained_node(record)),
        summary.moves
    ))
}

struct NodeLabel(Option<NodeId>);

impl fmt::Display for NodeLabel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(node) => write!(out, "node {node}"),
            None => out.write_str("a node"),
        }
    }
}
