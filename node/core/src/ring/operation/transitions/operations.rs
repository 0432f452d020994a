//! Legal changes to the operation records between a cluster document and the next (`child`).
//!
//! A finished record never changes. It is evicted only when the history is full, oldest first, in
//! the same order as `operation::plan` uses. A running record keeps its request and its list of
//! moves. It can be cancelled, irreversibly, and ends as `operation::ending` determines. `table`
//! checks the changes to its moves. Only a rebuild moves a replica from a node to itself.

use super::{IllegalChange, new_records};
use crate::ring::document::Document;
use crate::ring::document::progress::OperationProgress;
use crate::ring::document::record::{
    KEPT_OPERATIONS, Operation, OperationKind, OperationRecord, OperationState,
};
use crate::ring::operation::ending::final_state;

pub(super) fn check_operations(parent: &Document, child: &Document) -> Result<(), IllegalChange> {
    let mut kept_oldest = None;
    for (id, before) in &parent.operations {
        let Some(after) = child.operations.get(id) else {
            if before.is_running() {
                return Err(IllegalChange::OperationStep(id.clone()));
            }
            continue;
        };
        if before.is_running() {
            check_running(before, after, final_state(parent, id), child.epoch)
                .ok_or_else(|| IllegalChange::OperationStep(id.clone()))?;
        } else if after != before {
            return Err(IllegalChange::Operation(id.clone()));
        } else {
            let age = (before.finished, id);
            kept_oldest = kept_oldest.min(Some(age)).or(Some(age));
        }
    }
    for (id, record) in new_records(parent, child) {
        let finished = match &record.state {
            OperationState::Done => child.epoch,
            OperationState::Running(progress) if moves_match_kind(&record.operation, progress) => 0,
            // An operation that moves data must start as `Running`.
            _ => return Err(IllegalChange::Operation(id.clone())),
        };
        if (record.started, record.finished) != (child.epoch, finished) {
            return Err(IllegalChange::Operation(id.clone()));
        }
    }
    let full = child.operations.len() >= KEPT_OPERATIONS;
    for (id, before) in
        parent.operations.iter().filter(|(id, _)| !child.operations.contains_key(*id))
    {
        let older_was_kept = kept_oldest.is_some_and(|oldest| (before.finished, id) > oldest);
        if older_was_kept || !full {
            return Err(IllegalChange::Operation(id.clone()));
        }
    }
    Ok(())
}

/// Whether the moves fit the operation's kind. A rebuild has only moves from its node to itself,
/// and other operations have none of those.
fn moves_match_kind(operation: &Operation, progress: &OperationProgress) -> bool {
    let rebuilds = operation.kind == OperationKind::Rebuild;
    progress.moves.iter().all(|record| match rebuilds {
        _ if record.resize.is_some() => operation.reshapes(),
        true => record.from == record.to && operation.node == Some(record.to),
        false => record.from != record.to,
    })
}

/// Checks a record that was running in the parent. `ending` is the state that it may end in.
fn check_running(
    before: &OperationRecord,
    after: &OperationRecord,
    ending: Option<OperationState>,
    epoch: u64,
) -> Option<()> {
    let OperationState::Running(progress) = &before.state else { return None };
    let same = (&after.operation, after.started) == (&before.operation, before.started);
    let is_legal = match &after.state {
        OperationState::Running(later) => {
            later.replaces == progress.replaces
                && later.cancelling >= progress.cancelling
                && after.finished == 0
        }
        OperationState::Done => false,
        ended => after.finished == epoch && ending.as_ref() == Some(ended),
    };
    (same && is_legal).then_some(())
}
