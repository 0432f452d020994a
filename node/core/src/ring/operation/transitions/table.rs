//! Legal changes to the partition table between a cluster document and the next (`child`).
//!
//! In each partition that changes, exactly one replica slot makes one transition (`ring::moves`). A
//! running operation must have planned the move, and its record must contain the proofs.
//! A resize likewise takes one step. Or all partitions are split in two while nothing moves.

use std::collections::BTreeMap;

use super::{IllegalChange, new_records};
use crate::ring::document::progress::{MoveRecord, MoveStage};
use crate::ring::document::record::OperationState;
use crate::ring::document::slot::Slot;
use crate::ring::document::{Document, PartitionEntry};
use crate::ring::moves::{self, Holder, Resize, Transition};
use crate::ring::operation::{reshaping, resizing};
use crate::ring::partition::{MAX_PARTITION_BITS, Partition};

/// A move's record before and after.
type MoveChange<'a> = (MoveRecord, &'a MoveRecord);
/// The changed moves of running operations, by partition and data center.
type MoveChanges<'a> = BTreeMap<(Partition, String), Vec<MoveChange<'a>>>;

/// Both documents must already be valid by themselves.
pub(super) fn check_table(parent: &Document, child: &Document) -> Result<(), IllegalChange> {
    let mut changes = changes(parent, child)?;
    if parent.partition_bits != child.partition_bits {
        check_doubling(parent, child)?;
    } else {
        for (index, (before, after)) in parent.table.iter().zip(&child.table).enumerate() {
            if before != after && before.resize.or(after.resize).is_some() {
                check_resize(child, index, (before, after), &mut changes)?;
            } else if before != after {
                check_entry(child, index, (before, after), &mut changes)?;
            }
        }
    }
    // Any remaining record change has no matching slot transition.
    match changes.into_keys().next() {
        Some((partition, _)) => Err(IllegalChange::MoveRecord { index: partition.index as usize }),
        None => Ok(()),
    }
}

/// Collects the moves of running operations whose records differ from the parent's. Dropping a move
/// that never started is always legal, and is left out. A new operation's moves must start as
/// waiting. Waiting moves may be retargeted in an epoch that declares a node dead.
fn changes<'a>(parent: &Document, child: &'a Document) -> Result<MoveChanges<'a>, IllegalChange> {
    let mut changes: MoveChanges<'_> = BTreeMap::new();
    let may_retarget = new_records(parent, child)
        .any(|(_, record)| record.replaces().is_some() && record.is_running());
    for (id, record) in &child.operations {
        let OperationState::Running(after) = &record.state else { continue };
        let illegal = || IllegalChange::OperationStep(id.clone());
        let before: Vec<MoveRecord> = match parent.operations.get(id).map(|r| &r.state) {
            Some(OperationState::Running(before))
                if !after.is_over()
                    && reshaping::needs_new_plan(parent, &parent.operations[id]) =>
            {
                let kept = before.moves.iter().filter(|planned| planned.stage == MoveStage::Moved);
                let added = after.moves.iter().skip(kept.clone().count());
                kept.cloned().chain(added.map(MoveRecord::reset)).collect()
            }
            Some(OperationState::Running(before)) => before.moves.clone(),
            Some(_) => return Err(illegal()),
            None => after.moves.iter().map(MoveRecord::reset).collect(),
        };
        if before.len() != after.moves.len() {
            return Err(illegal());
        }
        for (mut before, after) in before.into_iter().zip(&after.moves) {
            if before.resize.is_some() && after.proofs.is_empty() {
                before.proofs.clear();
            }
            if before.reset() != after.reset() {
                if !(may_retarget && is_retargeted(&before, after)) {
                    return Err(illegal());
                }
                if before.stage == MoveStage::Waiting {
                    continue;
                }
            }
            let dropped = MoveRecord { stage: MoveStage::Dropped, ..before.clone() };
            if before != *after && (before.stage != MoveStage::Waiting || dropped != *after) {
                let slot = (after.partition, after.datacenter.clone());
                changes.entry(slot).or_default().push((before, after));
            }
        }
    }
    Ok(changes)
}

/// Whether `after` is `before` reset to waiting, except for its target. Neither may be a rebuild.
fn is_retargeted(before: &MoveRecord, after: &MoveRecord) -> bool {
    let other = MoveRecord { to: after.to, ..before.reset() };
    before.from != before.to && after.from != after.to && *after == other
}

/// Checks that both halves keep the partition's slots, and that no move or operation is running.
fn check_doubling(parent: &Document, child: &Document) -> Result<(), IllegalChange> {
    let running = |document: &Document| document.operations.values().any(|r| r.is_running());
    let bits = parent.partition_bits + 1;
    let halves = child.table.iter().enumerate().all(|(index, half)| {
        let original = parent.table.get(index / 2);
        original.is_some_and(|original| half.slots == original.slots) && half.version == child.epoch
    });
    let none_moving = parent.table.iter().all(|entry| entry.moving().is_none());
    let legal = bits == child.partition_bits && bits <= MAX_PARTITION_BITS && halves && none_moving;
    if legal && !running(parent) && !running(child) {
        Ok(())
    } else {
        Err(IllegalChange::PartitionBits)
    }
}

/// Checks an entry in which a resize begins, starts over or ends, and removes its record from `changes`.
fn check_resize(
    child: &Document,
    index: usize,
    (before, after): (&PartitionEntry, &PartitionEntry),
    changes: &mut MoveChanges<'_>,
) -> Result<(), IllegalChange> {
    let is_renewed = |holder: Holder<_>| after.tenure(holder.node) != Some(holder.since);
    if resizing::restarted(child, before, is_renewed, child.epoch).as_ref() == Some(after) {
        return Ok(());
    }
    let partition = Partition { k: child.partition_bits, index: index as u32 };
    let datacenters = before.slots.keys().chain(after.slots.keys());
    let records = datacenters.filter_map(|name| changes.remove(&(partition, name.clone())));
    let [(old, new)] = &Vec::from_iter(records.flatten())[..] else {
        return Err(IllegalChange::MoveRecord { index });
    };
    if resizing::entry_after(before, old, new, child.epoch).as_ref() != Some(after) {
        let missing = "no such step of a resize, or too few merges for it".to_owned();
        return Err(IllegalChange::SlotTransition { index, missing });
    }
    match after.resize {
        Some(Resize::Adding(node)) if resizing::conflicts(child, before, node) => {
            Err(IllegalChange::MachineShared { index })
        }
        _ => Ok(()),
    }
}

/// Checks one changed entry, and removes the matching move records from `changes`.
fn check_entry(
    child: &Document,
    index: usize,
    (before, after): (&PartitionEntry, &PartitionEntry),
    changes: &mut MoveChanges<'_>,
) -> Result<(), IllegalChange> {
    let table = || IllegalChange::Table { index };
    let (moving, old, new) = changed_slot(before, after).ok_or_else(table)?;
    if after.version != child.epoch || *new != old.with_stage(new.stage()) {
        return Err(table());
    }
    let slots = before.slot_states();
    let datacenter = slots[moving].0;
    let partition = Partition { k: child.partition_bits, index: index as u32 };
    let move_changes = changes.remove(&(partition, datacenter.to_owned())).unwrap_or_default();
    let proofs = move_changes.iter().find(|(before, _)| before.stage == MoveStage::Moving);
    let proofs = proofs.map_or(&[][..], |(_, after)| &after.proofs);
    let abandoned = child.abandoned_in(partition);
    let slots = moves::PartitionSlots { version: before.version, slots: &slots, moving, abandoned };
    let transition = moves::check_transition(&slots, &new.stage(), child.epoch, proofs)
        .map_err(|missing| IllegalChange::SlotTransition { index, missing: missing.to_string() })?;
    if !records_agree(transition, (old, new), &move_changes) {
        return Err(IllegalChange::MoveRecord { index });
    }
    let adds_holder = matches!(transition, Transition::Begin | Transition::Replace);
    // A rebuild adds no new node, so it cannot cause a shared machine.
    let is_rebuild = new.state.successor().is_some_and(|next| next.node == new.owner);
    if adds_holder && !is_rebuild && shares_machine(child, after, new) {
        return Err(IllegalChange::MachineShared { index });
    }
    Ok(())
}

/// Returns the changed slot and its index across all data centers, if exactly one slot changed.
fn changed_slot<'a>(
    before: &'a PartitionEntry,
    after: &'a PartitionEntry,
) -> Option<(usize, &'a Slot, &'a Slot)> {
    let shape =
        |entry: &'a PartitionEntry| entry.slots.iter().map(|(name, slots)| (name, slots.len()));
    if !shape(before).eq(shape(after)) {
        return None;
    }
    let slots = before.slots.values().flatten().zip(after.slots.values().flatten());
    let mut changed = slots.enumerate().filter(|(_, (old, new))| old != new);
    let (number, (old, new)) = changed.next()?;
    changed.next().is_none().then_some((number, old, new))
}

/// Whether the changes to the move records match the slot's transition exactly.
fn records_agree(
    transition: Transition,
    (old, new): (&Slot, &Slot),
    move_changes: &[MoveChange<'_>],
) -> bool {
    let pair = |slot: &Slot| slot.state.successor().map(|next| (slot.owner, next.node));
    let matches_slot =
        |record: &MoveRecord, slot: &Slot| pair(slot) == Some((record.from, record.to));
    let began = |(before, after): &MoveChange<'_>| {
        let begun = MoveRecord { stage: MoveStage::Moving, ..before.reset() };
        before.stage == MoveStage::Waiting && **after == begun && matches_slot(after, new)
    };
    let advanced = |(before, after): &MoveChange<'_>, to: MoveStage| {
        let added = after.proofs.starts_with(&before.proofs) && after.bytes >= before.bytes;
        (before.stage, after.stage) == (MoveStage::Moving, to) && matches_slot(after, old) && added
    };
    let ended = |(before, after): &MoveChange<'_>| {
        let dropped = MoveRecord { stage: MoveStage::Dropped, ..before.clone() };
        before.stage == MoveStage::Moving && **after == dropped && matches_slot(after, old)
    };
    // The move waits to restart, possibly with another target.
    let was_reset = |(before, after): &MoveChange<'_>| {
        let is_waiting = **after == before.reset() || is_retargeted(before, after);
        before.stage == MoveStage::Moving && is_waiting && matches_slot(before, old)
    };
    match (transition, move_changes) {
        (Transition::Begin, [first]) => began(first),
        (Transition::Switch | Transition::Admit, [first]) => advanced(first, MoveStage::Moving),
        (Transition::Finish, [first]) => advanced(first, MoveStage::Moved),
        // The move is dropped, or reset without its proofs because a retry needs new ones.
        (Transition::Cancel, [first]) => ended(first) || was_reset(first),
        // The same move restarts, and its record is unchanged. Its earlier proofs no longer count,
        // because they name the epoch of the previous attempt.
        (Transition::Replace, []) => pair(old).is_some() && pair(old) == pair(new),
        (Transition::Replace, [first]) => !old.state.is_moving() && began(first),
        (Transition::Replace, [first, second]) => {
            (began(first) && ended(second)) || (began(second) && ended(first))
        }
        _ => false,
    }
}

/// Whether the slot's new owner would share a machine with another replica.
fn shares_machine(document: &Document, entry: &PartitionEntry, slot: &Slot) -> bool {
    let others = entry.slots.values().flatten().filter(|other| *other != slot);
    let mut others = others.flat_map(Slot::named_nodes);
    let next = slot.state.successor();
    next.is_some_and(|next| others.any(|other| document.share_machine(other, next.node)))
}
