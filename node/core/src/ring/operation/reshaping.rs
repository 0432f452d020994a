//! The course of an operation that changes the number of slots: `replicas` or `recover`.
//!
//! Partitions differ in that number only while such an operation runs, so it cannot fail. If its
//! moves are over before its goal is reached, as after a replace, it plans again. If it is
//! cancelled, another one takes the partitions back to the old factors, and evens out nothing. The
//! document's factors change when a `replicas` finishes.

use std::collections::{BTreeMap, BTreeSet};

use super::refused::OperationRefused;
use super::resizing::conflicts;
use crate::id::NodeId;
use crate::planted::{Bug, is_planted};
use crate::quorum::ConsistencyLevel;
use crate::ring::document::check::validate_replication;
use crate::ring::document::progress::{MoveRecord, MoveStage, OperationProgress};
use crate::ring::document::record::{Operation, OperationKind, OperationRecord, OperationState};
use crate::ring::document::{BucketSettings, Document, PartitionEntry};
use crate::ring::moves::Resize;
use crate::ring::partition::Partition;
use crate::ring::planner::{Cluster, Goal, Plan, PlanRefused, plan};

/// Refuses factors that are invalid, or under which a bucket's levels would lose their meaning.
pub fn check_target(
    document: &Document,
    target: &BTreeMap<String, u32>,
) -> Result<(), OperationRefused> {
    validate_replication(target).map_err(|_| {
        OperationRefused::Malformed("1 to 16 data centers must keep replicas, each 1 to 16 of them")
    })?;
    let before: u32 = document.replication.values().sum();
    // Slots are added before others are removed.
    let added = target.iter().map(|(name, factor)| {
        factor.saturating_sub(document.replication.get(name).copied().unwrap_or(0))
    });
    let (most, after) = (before + added.sum::<u32>(), target.values().sum());
    let named =
        document.buckets.iter().map(|(name, settings)| (format!("bucket {name}"), settings));
    for (what, settings) in
        [("the default settings".to_owned(), &document.defaults)].into_iter().chain(named)
    {
        let (r, w) = (settings.r, settings.w);
        let is_counted = [r, w].iter().any(|level| matches!(level, ConsistencyLevel::Exactly(2..)));
        if settings.validate(target).is_err() {
            return Err(OperationRefused::LevelUnreachable { what, r, w, replicas: after });
        }
        if is_counted && overlaps(settings, before) && !overlaps(settings, most) {
            return Err(OperationRefused::LevelsApart { what, r, w, replicas: most });
        }
    }
    Ok(())
}

/// Whether every read at the bucket's level shares a replica with every write.
fn overlaps(settings: &BucketSettings, replicas: u32) -> bool {
    let count = |level| match level {
        ConsistencyLevel::Exactly(count) => count,
        ConsistencyLevel::One | ConsistencyLevel::LocalOne => 1,
        ConsistencyLevel::All => replicas,
        _ => ConsistencyLevel::majority(replicas),
    };
    count(settings.r) + count(settings.w) > replicas
}

/// Plans the moves that give all partitions the `target` factors.
pub(super) fn moves_to(
    document: &Document,
    target: &BTreeMap<String, u32>,
) -> Result<Vec<MoveRecord>, PlanRefused> {
    let planned = plan(&Cluster::from_document(document), &Goal::Replicas(target.clone()))?;
    let mut records = planned.records(document.partition_bits);
    let is_undo = document.reshaping().is_some_and(|(_, record)| {
        record.operation.kind == OperationKind::Replicas && *target == document.replication
    });
    if is_undo && !is_planted(Bug::UndoRebalances) {
        let entries = Partition::all(document.partition_bits).zip(&document.table);
        let removals = BTreeMap::from_iter(entries.filter_map(|(partition, entry)| {
            Some((partition, removal_of_added(document, &planned, partition, entry)?))
        }));
        records.retain(|record| !removals.contains_key(&record.partition));
        records.extend(removals.into_values().flatten());
        records.sort_by_key(|record| record.partition);
    }
    Ok(records)
}

/// Returns the removals of the slots beyond the document's factors. Added slots are the last of their
/// data center. Returns `None` if the partition needs the planner: it lacks a slot, or the others
/// would span fewer machines, racks or zones than the `planned` ones.
fn removal_of_added(
    document: &Document,
    planned: &Plan,
    partition: Partition,
    entry: &PartitionEntry,
) -> Option<Vec<MoveRecord>> {
    let spread = |owners: &[NodeId]| {
        let members = || owners.iter().filter_map(|node| document.members.get(node));
        [
            BTreeSet::from_iter(members().map(|member| &member.machine)).len(),
            BTreeSet::from_iter(members().map(|member| (&member.zone, &member.rack))).len(),
            BTreeSet::from_iter(members().map(|member| &member.zone)).len(),
        ]
    };
    let factor = |name| document.replication.get(name).map_or(0, |factor| *factor as usize);
    for name in document.replication.keys() {
        let kept = entry.slots.get(name)?.get(..factor(name))?;
        let kept = spread(&Vec::from_iter(kept.iter().map(|slot| slot.owner)));
        let best = spread(planned.target[partition.index as usize].get(name)?);
        if kept.iter().zip(best).any(|(kept, best)| *kept < best) {
            return None;
        }
    }
    let added = entry.slots.iter().flat_map(|(name, slots)| {
        slots.iter().skip(factor(name)).rev().map(move |slot| MoveRecord {
            resize: Some(Resize::Removing(slot.owner)),
            ..MoveRecord::waiting(partition, name, slot.owner, slot.owner)
        })
    });
    Some(added.collect())
}

/// Whether the operation has run out of moves short of its goal, and has the table to itself.
pub(super) fn needs_new_plan(document: &Document, record: &OperationRecord) -> bool {
    record.operation.reshapes()
        && record.is_ready_to_end()
        && !document.has_shape(&record.operation.replication)
        && document.operations.values().filter(|other| other.is_running()).count() == 1
}

/// Adds the moves that are still missing. Returns false if there is no plan at present.
pub(super) fn plan_again(document: &Document, progress: &mut OperationProgress) -> bool {
    let Ok(moves) = moves_to(document, document.target_replication()) else { return false };
    progress.moves.retain(|record| record.stage == MoveStage::Moved);
    progress.moves.extend(moves);
    true
}

/// Returns the operation that undoes a cancelled one, and its ID, if any partition needs that.
pub(super) fn undoing(child: &Document) -> Option<(String, Operation)> {
    (child.reshaping().is_none() && !child.has_shape(&child.replication)).then(|| {
        let replication = child.replication.clone();
        (
            format!("undo-{}", child.epoch),
            Operation { replication, ..Operation::new(OperationKind::Replicas) },
        )
    })
}

/// Returns the factors that follow from the operation that ends in `child`, if one does.
pub(super) fn replication_after<'a>(
    parent: &'a Document,
    child: &Document,
) -> &'a BTreeMap<String, u32> {
    let state = parent.reshaping().and_then(|(id, _)| Some(&child.operations.get(id)?.state));
    match state {
        Some(OperationState::Finished(_)) => parent.target_replication(),
        _ => &parent.replication,
    }
}

/// Refuses to cancel an operation that has no factors to go back to.
pub(super) fn check_cancel(document: &Document, id: &str) -> Result<(), OperationRefused> {
    match document.reshaping().filter(|(running, _)| *running == id) {
        Some((_, record)) if record.operation.replication == document.replication => {
            Err(OperationRefused::NotCancellable(id.to_owned()))
        }
        Some(_) => Ok(moves_to(document, &document.replication).map(drop)?),
        None => Ok(()),
    }
}

/// Drops the operation's waiting moves, so that `dead` is replaced first. Returns the owners after
/// that: each of its slots goes to `by`, or else to the least loaded member that is not `avoided`.
pub(super) fn interrupt(
    child: &mut Document,
    dead: NodeId,
    by: Option<NodeId>,
    avoided: &BTreeSet<NodeId>,
) -> Result<Vec<BTreeMap<String, Vec<NodeId>>>, OperationRefused> {
    let reshaping = child.operations.values_mut().filter(|record| record.operation.reshapes());
    for planned in reshaping.flat_map(OperationRecord::moves_mut) {
        if planned.stage == MoveStage::Waiting {
            planned.stage = MoveStage::Dropped;
        }
    }
    let (cluster, mut loads) = (Cluster::projected(child), BTreeMap::<NodeId, u32>::new());
    for slot in cluster.table.iter().flat_map(BTreeMap::values).flatten() {
        *loads.entry(slot.owner).or_default() += 1;
    }
    let mut table = Vec::new();
    for (row, entry) in cluster.table.iter().zip(&child.table) {
        let mut row = BTreeMap::from_iter(row.iter().map(|(name, slots)| {
            (name.clone(), Vec::from_iter(slots.iter().map(|slot| slot.owner)))
        }));
        for (datacenter, owners) in &mut row {
            let Some(at) = owners.iter().position(|owner| *owner == dead) else { continue };
            let is_free = |node: &NodeId| {
                *node != dead
                    && owners
                        .iter()
                        .all(|owner| *owner == dead || !child.share_machine(*owner, *node))
            };
            let local = cluster
                .members
                .iter()
                .filter(|(_, member)| member.datacenter == *datacenter && member.weight > 0);
            let best = local.map(|(node, _)| *node).filter(is_free).min_by_key(|node| {
                (
                    Some(*node) != by,
                    avoided.contains(node),
                    conflicts(child, entry, *node),
                    loads.get(node).copied(),
                )
            });
            let best = best.filter(|_| entry.resize != Some(Resize::Recovering));
            owners[at] = best.ok_or(OperationRefused::NeedsRecovery(dead))?;
            *loads.entry(owners[at]).or_default() += 1;
        }
        table.push(row);
    }
    Ok(table)
}
