//! Rewrites running operations when a replace is submitted, so that no remaining move involves the
//! lost node. `crate::ring::moves` defines replica *slots* and the steps of a move.
//!
//! The replace is planned on the partition table as it will be after all running operations
//! (`planner::Cluster::projected`). Then, for each slot:
//!
//! - If the lost node holds the slot or is giving it away, the replace handles it. Another
//!   operation's waiting move is dropped, and a move in step 1 is superseded when the replace's own
//!   move begins.
//! - If the slot was to move to the lost node, it moves to the new target instead, as part of the
//!   operation that planned it. A move in step 1 is cancelled first, in the same epoch. An earlier
//!   replace in step 1 continues to step 2, where the new replace takes over.
//! - If the new plan has another target for a waiting move, the move is retargeted. If the replica
//!   can stay where it is, the move is dropped.
//!
//! Slots make only the transitions that `crate::ring::moves` allows, so safety depends on that
//! module alone. This module only ensures that every operation can finish.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::ring::document::Document;
use crate::ring::document::outgoing;
use crate::ring::document::progress::{MoveRecord, MoveStage};
use crate::ring::document::record::OperationState;
use crate::ring::document::slot::{Slot, SlotState};
use crate::ring::partition::Partition;

/// The target owners per partition and data center, in slot order.
pub type TargetOwners = [BTreeMap<String, Vec<NodeId>>];

/// Returns the moves that would belong to the replace itself, without changing the document.
pub fn replace_moves(document: &Document, targets: &TargetOwners, dead: NodeId) -> Vec<MoveRecord> {
    take_over(&mut document.clone(), targets, dead)
}

/// Rewrites the plans of running operations to reach `targets`, and returns the moves that remain
/// for the replace. `child` is the document that records the replace.
pub(crate) fn take_over(
    child: &mut Document,
    targets: &TargetOwners,
    dead: NodeId,
) -> Vec<MoveRecord> {
    let reverting = outgoing::reverting_moves(child)
        .map(|record| (record.partition, record.datacenter.clone()));
    let reverting: BTreeSet<(Partition, String)> = reverting.collect();
    let mut moves = Vec::new();
    for (partition, row) in Partition::all(child.partition_bits).zip(targets) {
        for (datacenter, targets) in row {
            let entry = child.entry(partition).and_then(|entry| entry.slots.get(datacenter));
            let Some(slots) = entry.cloned() else { continue };
            let is_reverting = reverting.contains(&(partition, datacenter.clone()));
            let sources: Vec<NodeId> =
                slots.iter().map(|slot| source_node(slot, dead, is_reverting)).collect();
            let targets = align_targets(&sources, targets);
            for ((slot, from), target) in slots.iter().zip(sources).zip(targets) {
                let source = MoveSource { partition, datacenter, from };
                let targets_dead_node =
                    matches!(slot.state, SlotState::Copying(next) if next.node == dead);
                if targets_dead_node {
                    cancel_and_retarget(child, &source, slot, target);
                } else if source.from == dead {
                    waiting_moves(child, &source)
                        .for_each(|record| record.stage = MoveStage::Dropped);
                    moves.push(source.move_to(target));
                } else if !retarget_waiting(child, &source, target) && target != source.from {
                    moves.push(source.move_to(target));
                }
            }
        }
    }
    moves
}

struct MoveSource<'a> {
    partition: Partition,
    datacenter: &'a str,
    from: NodeId,
}

impl MoveSource<'_> {
    fn move_to(&self, target: NodeId) -> MoveRecord {
        MoveRecord::waiting(self.partition, self.datacenter, self.from, target)
    }
}

/// Returns the node from which the slot's next move starts. For a moving slot this is its new
/// owner, unless the move is being reverted or one of its nodes is lost in step 1.
fn source_node(slot: &Slot, dead: NodeId, is_reverting: bool) -> NodeId {
    match slot.state {
        _ if is_reverting => slot.owner,
        SlotState::Copying(next) if next.node == dead || slot.owner == dead => slot.owner,
        state => state.successor().map_or(slot.owner, |next| next.node),
    }
}

/// Reorders `targets` so that a node which already holds a slot keeps it. This avoids needless
/// moves, and moves of one partition that wait for each other.
fn align_targets(sources: &[NodeId], targets: &[NodeId]) -> Vec<NodeId> {
    let mut targets = targets.to_vec();
    for (number, holder) in sources.iter().enumerate() {
        if let Some(other) = targets.iter().position(|target| target == holder) {
            targets.swap(number, other);
        }
    }
    targets
}

/// Returns the slot's waiting moves, except those of cancelled operations.
fn waiting_moves<'a>(
    child: &'a mut Document,
    source: &'a MoveSource<'_>,
) -> impl Iterator<Item = &'a mut MoveRecord> {
    let progress = child.operations.values_mut().filter_map(|record| match &mut record.state {
        OperationState::Running(progress) if !progress.cancelling => Some(progress),
        _ => None,
    });
    progress.flat_map(|progress| &mut progress.moves).filter(move |record| {
        let key = (record.partition, &*record.datacenter, record.from);
        record.stage == MoveStage::Waiting
            && key == (source.partition, source.datacenter, source.from)
    })
}

/// Points the slot's waiting move at `target`. Returns false if there is no such move.
fn retarget_waiting(child: &mut Document, source: &MoveSource<'_>, target: NodeId) -> bool {
    let mut found = false;
    // A rebuild in place keeps its target.
    for record in waiting_moves(child, source).filter(|record| record.from != record.to) {
        found = true;
        match target == source.from {
            true => record.stage = MoveStage::Dropped,
            false => record.to = target,
        }
    }
    found
}

/// Cancels a move whose target was lost in step 1, and restarts it toward the new `target`.
fn cancel_and_retarget(child: &mut Document, source: &MoveSource<'_>, slot: &Slot, target: NodeId) {
    let epoch = child.epoch;
    let Some(reverted) = slot.stage().cancel() else { return };
    let entry = child.table.get_mut(source.partition.index as usize);
    let slots = entry.and_then(|entry| {
        entry.version = epoch;
        entry.slots.get_mut(source.datacenter)
    });
    let stored = slots.and_then(|slots| slots.iter_mut().find(|other| *other == slot));
    stored.into_iter().for_each(|stored| *stored = slot.with_stage(reverted));
    let moves = child.operations.values_mut().flat_map(|record| record.moves_mut());
    let in_progress = |record: &&mut MoveRecord| {
        let key = (record.partition, &*record.datacenter, record.from);
        record.stage == MoveStage::Moving
            && key == (source.partition, source.datacenter, source.from)
    };
    for record in moves.filter(in_progress) {
        match target == source.from {
            true => record.stage = MoveStage::Dropped,
            false => *record = source.move_to(target),
        }
    }
}
