//! Finds the replicas that cannot be recreated without risking acknowledged writes, and records an
//! administrator's decision to recreate them anyway.
//!
//! The decision *abandons* holders: nodes in one tenure of one partition. It thus covers neither a
//! replica that fails later, nor the one that replaces an abandoned one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::refused::OperationRefused;
use super::reports::ReplicaHealth;
use crate::id::NodeId;
use crate::ring::document::slot::{Slot, SlotState};
use crate::ring::document::{Document, PartitionEntry, outgoing};
use crate::ring::moves::{Holder, proof};
use crate::ring::partition::Partition;

/// What it would cost to recreate one node's replicas from those that are intact now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Loss {
    /// The nodes whose replicas of these partitions are down or damaged.
    pub nodes: BTreeSet<NodeId>,
    /// Partitions that keep all quorum writes, but may lose those at a local level.
    pub local_writes: Vec<u32>,
    /// Partitions that may lose quorum writes and atomic ones too.
    pub quorum_writes: Vec<u32>,
    /// Partitions without an intact replica. They are not recreated.
    pub no_replica: Vec<u32>,
}

impl Loss {
    /// Returns the partitions that can be recreated once the loss is accepted.
    pub fn acceptable(&self) -> impl Iterator<Item = u32> {
        self.local_writes.iter().chain(&self.quorum_writes).copied()
    }
}

/// Returns the loss of each node with a missing replica that has too few sources.
pub fn losses(document: &Document, replicas: &ReplicaHealth) -> BTreeMap<NodeId, Loss> {
    let mut losses = BTreeMap::new();
    for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
        let is_intact = |holder| replicas.is_intact(partition, holder);
        let is_missing = |holder| !is_intact(holder);
        let slots = || entry.slots.values().flatten();
        let needy = || slots().filter(|slot| needs_sources(slot, is_missing));
        let lacks_sources = |slot: &Slot| {
            outgoing::lacks_sources(entry, slot, document.abandoned_in(partition), is_intact)
        };
        // Only one slot moves at a time, so the others wait for that one.
        let is_held_up = needy().any(|slot| slot.state.is_moving() && lacks_sources(slot));
        for slot in needy().filter(|slot| is_held_up || lacks_sources(slot)) {
            let others = slots().filter(|other| *other != slot);
            let sources =
                others.filter_map(|other| other.stage().reader()).filter(|h| is_intact(*h));
            let sources = sources.count() as u32;
            let latest = Some(slot.last_holder()).filter(|holder| is_missing(*holder));
            for node in BTreeSet::from([slot.owner, latest.map_or(slot.owner, |h| h.node)]) {
                let loss: &mut Loss = losses.entry(node).or_default();
                loss.nodes.extend(holders(entry).filter(|h| !is_intact(*h)).map(|h| h.node));
                // From step 2 on, the old holder is no source even if it is back.
                let is_discarded = |slot: &&Slot| slot.reader().is_none();
                loss.nodes.extend(needy().filter(is_discarded).map(|slot| slot.owner));
                let partitions = match sources {
                    0 => &mut loss.no_replica,
                    _ if sources < proof::barrier(slots().count() as u32) => {
                        &mut loss.quorum_writes
                    }
                    _ => &mut loss.local_writes,
                };
                partitions.push(partition.index);
            }
        }
    }
    losses
}

/// Whether the slot depends on the other slots' holders to become whole.
fn needs_sources(slot: &Slot, is_missing: impl Fn(Holder<NodeId>) -> bool) -> bool {
    match slot.state {
        SlotState::FencingOnly(_) | SlotState::Merging(_) => true,
        _ => {
            is_missing(slot.last_holder())
                || is_missing(Holder { node: slot.owner, since: slot.since })
        }
    }
}

fn holders(entry: &PartitionEntry) -> impl Iterator<Item = Holder<NodeId>> {
    entry.slots.values().flatten().map(Slot::last_holder)
}

/// Abandons the replicas of the `accepted` nodes that keep those of `node` from being recreated.
/// `child` is the next document, in which the operation runs.
pub fn accept(
    child: &mut Document,
    node: NodeId,
    accepted: &BTreeSet<NodeId>,
    replicas: &ReplicaHealth,
) -> Result<(), OperationRefused> {
    let loss = losses(child, replicas).remove(&node).unwrap_or_default();
    let mut abandoned = BTreeMap::from_iter(std::mem::take(&mut child.abandoned));
    let mut is_new = false;
    for index in loss.acceptable() {
        let partition = Partition { k: child.partition_bits, index };
        let all = child.entry(partition).into_iter().flat_map(holders);
        for holder in
            all.filter(|h| accepted.contains(&h.node) && !replicas.is_intact(partition, *h))
        {
            let known = abandoned.entry(index).or_default();
            if !known.contains(&holder) {
                known.push(holder);
                is_new = true;
            }
        }
    }
    child.abandoned = Vec::from_iter(abandoned);
    if is_new && child.feature_level.has_10() {
        child.abandoned_epoch = Some(child.epoch);
    }
    Ok(())
}
