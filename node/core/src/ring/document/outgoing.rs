//! Finds the members that running operations drain or replace.
//!
//! A running replace declares a node permanently lost. Every planned move from that node, in any
//! operation, then rebuilds the replica from the other owners, and nothing waits for the node.
//! Cancelling the replace withdraws this declaration.

use std::collections::BTreeSet;

use crate::id::NodeId;
use crate::ring::document::progress::{MoveRecord, MoveStage, OperationProgress};
use crate::ring::document::record::{OperationRecord, OperationState};
use crate::ring::document::slot::Slot;
use crate::ring::document::{Document, PartitionEntry};
use crate::ring::moves::{Holder, PartitionSlots, SlotStage};

/// Returns the running operations that are not being cancelled.
pub(crate) fn active_operations(
    document: &Document,
) -> impl Iterator<Item = (&OperationRecord, &OperationProgress)> {
    document.operations.values().filter_map(|record| match &record.state {
        OperationState::Running(progress) if !progress.cancelling => Some((record, progress)),
        _ => None,
    })
}

/// Returns the moves that revert to their old owner because their operation is being cancelled.
pub(crate) fn reverting_moves(document: &Document) -> impl Iterator<Item = &MoveRecord> {
    let cancelling = document.operations.values().filter_map(|record| match &record.state {
        OperationState::Running(progress) if progress.cancelling => Some(progress),
        _ => None,
    });
    cancelling.flat_map(|progress| &progress.moves).filter(|record| {
        let slot = document.entry(record.partition).and_then(|entry| entry.moving());
        record.stage == MoveStage::Moving && slot.is_some_and(|(_, s)| s.stage().cancel().is_some())
    })
}

pub fn replaced_members(document: &Document) -> BTreeSet<NodeId> {
    active_operations(document).filter_map(|(_, progress)| progress.replaces).collect()
}

/// Returns the members that will own nothing once all running operations finish.
pub fn departing_members(document: &Document) -> BTreeSet<NodeId> {
    let departing = |(record, progress): (&OperationRecord, &OperationProgress)| {
        record.operation.drained_members().chain(progress.replaces).collect::<Vec<_>>()
    };
    active_operations(document).flat_map(departing).collect()
}

/// Whether the `usable` holders of the other slots are too few to recreate the replica in `slot`.
/// Acknowledged writes may then be on none of them.
pub(crate) fn lacks_sources(
    entry: &PartitionEntry,
    slot: &Slot,
    abandoned: &[Holder<NodeId>],
    usable: impl Fn(Holder<NodeId>) -> bool,
) -> bool {
    let slots = || entry.slots.iter().flat_map(|(dc, slots)| slots.iter().map(move |s| (dc, s)));
    let stages: Vec<(&str, SlotStage<NodeId>)> =
        slots().map(|(dc, slot)| (dc.as_str(), SlotStage::Stable(slot.last_holder()))).collect();
    let Some(moving) = slots().position(|(_, other)| other == slot) else { return false };
    let slots = PartitionSlots { version: entry.version, slots: &stages, moving, abandoned };
    slots.barrier_shortfall(usable).is_some()
}
