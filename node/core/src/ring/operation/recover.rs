//! Builds the document with which the survivors of a lost majority go on, and says what it loses.
//! `crate::consensus::era` has them agree on it.
//!
//! The lost members and their slots are removed, and running operations are cancelled. Both nodes
//! of a moving slot keep what they have, each as a slot of its own. Every partition that this
//! affects is `Recovering`. The operation that is recorded for those then goes on to give all
//! partitions as many of their former replicas as the remaining machines can hold.

use std::collections::{BTreeMap, BTreeSet};

use super::loss::Loss;
use super::reports::ReplicaHealth;
use super::resizing::{conflicts, restarted};
use crate::id::NodeId;
use crate::quorum::{ConsistencyLevel, QuorumProgress, QuorumTally};
use crate::ring::document::progress::{MoveRecord, MoveStage, OperationProgress};
use crate::ring::document::record::{Operation, OperationKind, OperationState};
use crate::ring::document::slot::Slot;
use crate::ring::document::{Document, Mode, PartitionEntry};
use crate::ring::moves::{Resize, SlotStage};
use crate::ring::partition::Partition;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Casualties {
    /// The members to give up.
    pub lost: BTreeSet<NodeId>,
    /// The survivors' replicas that have lost key ranges.
    pub corrupted: BTreeSet<(NodeId, Partition)>,
    /// Whether the survivors' volumes are used even if they were rolled back.
    pub trusts_volumes: bool,
    /// The replicas on those volumes. Their later owners may be from before they got the data.
    pub restored: BTreeSet<(NodeId, Partition)>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unrecoverable {
    #[error("no member that holds data would be left")]
    NoData,
    #[error(
        "the replica of partition {1} on node {0} is corrupted, and no intact one would be left"
    )]
    Corrupted(NodeId, Partition),
}

impl Casualties {
    fn has_lost(&self, partition: Partition, node: NodeId) -> bool {
        self.lost.contains(&node) || self.corrupted.contains(&(node, partition))
    }

    /// Returns the owners for which lost members may have acknowledged as fallback nodes.
    fn substituted(&self, document: &Document, entry: &PartitionEntry) -> Vec<NodeId> {
        let spares = self.lost.iter().filter(|node| !conflicts(document, entry, **node));
        let spares = Vec::from_iter(spares.filter_map(|node| document.members.get(node)));
        let owners = entry.slots.iter().flat_map(|(datacenter, slots)| {
            let count = spares.iter().filter(|spare| spare.datacenter == *datacenter).count();
            slots
                .iter()
                .map(|slot| slot.owner)
                .filter(|owner| !self.lost.contains(owner))
                .take(count)
        });
        owners.collect()
    }

    /// Whether a write at `level` may have been acknowledged by lost replicas alone.
    fn may_lose(
        &self,
        document: &Document,
        partition: Partition,
        (level, is_sloppy): (ConsistencyLevel, bool),
    ) -> bool {
        let entry = &document.table[partition.index as usize];
        let is_lost = |slot: &Slot| match slot.stage() {
            SlotStage::Fencing { back, .. } => {
                back.is_none_or(|holder| self.has_lost(partition, holder.node))
            }
            _ => slot.reader().is_none_or(|node| self.has_lost(partition, node)),
        };
        let mut lost = Vec::from_iter(
            entry.slots.values().flatten().filter(|slot| is_lost(slot)).map(|slot| slot.owner),
        );
        if is_sloppy {
            lost.extend(self.substituted(document, entry));
        }
        if lost.is_empty() || entry.resize == Some(Resize::Recovering) {
            return !lost.is_empty();
        }
        // The lost members may have finished a resize that the survivors know only as begun.
        [None, entry.resize.and_then(Resize::node)].into_iter().any(|without| {
            let slots = entry
                .slots
                .iter()
                .flat_map(|(dc, slots)| slots.iter().map(move |slot| (slot.owner, dc)));
            let slots = Vec::from_iter(slots.filter(|(node, _)| Some(*node) != without));
            let mut tallies =
                entry.slots.keys().filter_map(|local| QuorumTally::new(level, &slots, local).ok());
            tallies.any(|mut tally| {
                lost.iter().any(|node| tally.ack(*node) == Ok(QuorumProgress::Done))
            })
        })
    }

    pub fn loss(&self, document: &Document) -> Loss {
        let corrupted = self.corrupted.iter().map(|(node, _)| node);
        let mut loss =
            Loss { nodes: self.lost.iter().chain(corrupted).copied().collect(), ..Loss::default() };
        for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
            let partitions = match () {
                () if !self.keeps_replica(entry) => &mut loss.no_replica,
                () if self.may_lose(document, partition, (ConsistencyLevel::Quorum, false)) => {
                    &mut loss.quorum_writes
                }
                () if self.may_lose(document, partition, (ConsistencyLevel::One, true)) => {
                    &mut loss.local_writes
                }
                () => continue,
            };
            partitions.push(partition.index);
        }
        loss
    }

    /// Whether writes may be missing that were acknowledged at `quorum`, or at a bucket's level.
    pub fn loses_writes(&self, document: &Document) -> bool {
        let levels = document
            .buckets
            .values()
            .filter(|settings| settings.mode != Mode::Serial)
            .chain([&document.defaults])
            .map(|settings| (settings.w, settings.sloppy));
        let levels = BTreeSet::from_iter(levels.chain([(ConsistencyLevel::Quorum, false)]));
        Partition::all(document.partition_bits)
            .any(|partition| levels.iter().any(|level| self.may_lose(document, partition, *level)))
    }

    /// Whether a replica survives that was not still being filled.
    fn keeps_replica(&self, entry: &PartitionEntry) -> bool {
        let whole = entry.slot_states().into_iter().flat_map(|(_, stage)| match stage {
            SlotStage::Switched { from, to } => [Some(from), Some(to)],
            SlotStage::Fencing { back, .. } => [back, None],
            _ => [stage.reader(), None],
        });
        whole.flatten().any(|holder| {
            !self.lost.contains(&holder.node) && entry.resize != Some(Resize::Adding(holder.node))
        })
    }

    fn surviving_slots(&self, entry: &PartitionEntry) -> BTreeMap<String, Vec<Slot>> {
        let mut surviving = BTreeMap::<String, Vec<Slot>>::new();
        for (datacenter, stage) in entry.slot_states() {
            for holder in stage.holders().filter(|holder| !self.lost.contains(&holder.node)) {
                surviving
                    .entry(datacenter.to_owned())
                    .or_default()
                    .push(Slot::stable(holder.node, holder.since));
            }
        }
        surviving
    }

    /// Returns the factors that the surviving machines can hold. Of a change that was running, the
    /// higher factor counts, so that no surviving replica is given away.
    fn replication(&self, base: &Document) -> BTreeMap<String, u32> {
        let mut replication = BTreeMap::<String, u32>::new();
        for (name, factor) in base.replication.iter().chain(base.target_replication()) {
            let left = base.members.iter().filter(|(node, member)| {
                !self.lost.contains(node) && member.datacenter == *name && member.weight > 0
            });
            let machines =
                BTreeSet::from_iter(left.map(|(_, member)| &member.machine)).len() as u32;
            let kept = replication.entry(name.clone()).or_default();
            *kept = machines.min(*factor).max(*kept);
        }
        replication.retain(|_, factor| *factor > 0);
        replication
    }

    /// Returns the first document of the era that begins at `epoch`. `ids` extend its history.
    pub fn recover(
        &self,
        base: &Document,
        epoch: u64,
        ids: &[u32],
    ) -> Result<Document, Unrecoverable> {
        let mut next = Document {
            epoch,
            replication: self.replication(base),
            abandoned: Vec::new(),
            ..base.child()
        };
        if next.replication.is_empty() || base.table.iter().all(|entry| !self.keeps_replica(entry))
        {
            return Err(Unrecoverable::NoData);
        }
        next.members.retain(|node, _| !self.lost.contains(node));
        next.recoveries.given_up.extend(&self.lost);
        next.recoveries.ids.extend(ids);
        lower_levels(&mut next, base.replication.values().sum());
        for record in next.operations.values_mut() {
            if let OperationState::Running(progress) = &record.state {
                (record.state, record.finished) =
                    (OperationState::Cancelled(progress.summary()), epoch);
            }
        }
        let state = OperationState::Running(OperationProgress::new(self.recover_table(&mut next)?));
        let operation = Operation {
            replication: next.replication.clone(),
            ..Operation::new(OperationKind::Recover)
        };
        next.add_operation(&format!("recover-{epoch}"), operation, state);
        Ok(next)
    }

    fn recover_table(&self, next: &mut Document) -> Result<Vec<MoveRecord>, Unrecoverable> {
        let (members, epoch, mut moves) = (&next.members, next.epoch, Vec::new());
        let mut spares = BTreeMap::from_iter(next.replication.keys().map(|name| {
            let local = members
                .iter()
                .filter(move |(_, member)| member.weight > 0 && member.datacenter == *name);
            (name, local.map(move |(node, _)| Slot::stable(*node, epoch)).cycle())
        }));
        for (partition, entry) in Partition::all(next.partition_bits).zip(&mut next.table) {
            entry.version = next.epoch;
            let is_hit = entry.holders().any(|(_, holder)| self.has_lost(partition, holder.node));
            if !(is_hit || entry.is_changing() || self.trusts_volumes) {
                continue;
            }
            (entry.slots, entry.resize) = (self.surviving_slots(entry), Some(Resize::Recovering));
            for (node, member) in members {
                if self.restored.contains(&(*node, partition)) && !entry.contains_node(*node) {
                    entry
                        .slots
                        .entry(member.datacenter.clone())
                        .or_default()
                        .push(Slot::stable(*node, epoch));
                }
            }
            if let Some((_, first)) = entry.holders().next()
                && entry.holders().all(|(_, holder)| self.has_lost(partition, holder.node))
            {
                return Err(Unrecoverable::Corrupted(first.node, partition));
            }
            // Local levels need a slot in their data center.
            for (name, spares) in &mut spares {
                entry
                    .slots
                    .entry(name.to_string())
                    .or_insert_with(|| Vec::from_iter(spares.next()));
            }
            let (datacenter, first) = entry.holders().next().ok_or(Unrecoverable::NoData)?;
            let waiting = MoveRecord::waiting(partition, datacenter, first.node, first.node);
            moves.push(MoveRecord { resize: entry.resize, stage: MoveStage::Moving, ..waiting });
        }
        Ok(moves)
    }
}

/// Whether the merge of a recovery can go on only after another recovery. That is no help to a
/// partition without an intact replica, and not needed if the driver can start the merge over.
pub fn is_merge_stuck(document: &Document, replicas: &ReplicaHealth) -> bool {
    let entries = Partition::all(document.partition_bits).zip(&document.table);
    let mut merging = entries.filter(|(_, entry)| entry.resize == Some(Resize::Recovering));
    merging.any(|(partition, entry)| {
        let holders = || entry.holders().map(|(_, holder)| holder);
        let is_corrupted = |holder| replicas.is_corrupted(partition, holder);
        let is_away = |holder| !replicas.is_intact(partition, holder) && !is_corrupted(holder);
        let mut corrupted = holders().filter(|holder| is_corrupted(*holder));
        let can_restart = corrupted.all(|holder| replicas.has_twin(partition, holder.node))
            && restarted(document, entry, is_corrupted, document.epoch + 1).is_some();
        holders().any(is_away)
            || (holders().any(is_corrupted) && !holders().all(is_corrupted) && !can_restart)
    })
}

/// Replaces counts that are out of reach by levels that rise again when the cluster grows back.
fn lower_levels(next: &mut Document, before: u32) {
    let after: u32 = next.replication.values().sum();
    let all = next.buckets.values_mut().chain([&mut next.defaults]);
    for level in all.flat_map(|settings| [&mut settings.r, &mut settings.w]) {
        if let ConsistencyLevel::Exactly(count) = *level
            && count > after
        {
            let is_quorum = count <= ConsistencyLevel::majority(before);
            *level = if is_quorum { ConsistencyLevel::Quorum } else { ConsistencyLevel::All };
        }
    }
}
