//! The steps of one resize (`crate::ring::moves::resize`): which the driver takes, and what each
//! does to the partition's entry. Acceptors apply the same steps to check a document.
//!
//! A joint quorum tolerates fewer failures, so a resize begins only while all holders are intact,
//! and is reverted as soon as one is not. It is tried again later. The same holds while a node that
//! gains a slot has no room for it.
//!
//! The merge of a recovery cannot be reverted. If a holder turns out to be corrupted, the merge
//! starts over with that holder in a new tenure, in which it drops its lost ranges. A write may be on
//! only one survivor, so that is done unasked only if an intact holder has exactly the same data.

use std::collections::BTreeMap;

use super::reports::{MoveReport, ReplicaHealth};
use crate::id::NodeId;
use crate::planted::{Bug, is_planted};
use crate::ring::document::progress::{MoveRecord, MoveStage};
use crate::ring::document::recoveries::era_start;
use crate::ring::document::slot::Slot;
use crate::ring::document::{Document, PartitionEntry};
use crate::ring::moves::{Holder, Proof, Resize};

/// Returns the entry of `epoch` after the record of a resize has changed, unless that is illegal.
pub(super) fn entry_after(
    entry: &PartitionEntry,
    before: &MoveRecord,
    after: &MoveRecord,
    epoch: u64,
) -> Option<PartitionEntry> {
    let resize = before.resize?;
    let mut next = PartitionEntry { version: epoch, slots: entry.slots.clone(), resize: None };
    let leaves = match (before.stage, after.stage) {
        (MoveStage::Waiting, MoveStage::Moving)
            if !entry.is_changing() && resize.node().is_some() =>
        {
            if let Resize::Adding(node) = resize {
                next.slots
                    .entry(before.datacenter.clone())
                    .or_default()
                    .push(Slot::stable(node, epoch));
            }
            next.resize = Some(resize);
            false
        }
        (MoveStage::Moving, MoveStage::Moved) if is_proven(entry, &after.proofs) => {
            matches!(resize, Resize::Removing(_))
        }
        (MoveStage::Moving, MoveStage::Waiting | MoveStage::Dropped) if resize.node().is_some() => {
            matches!(resize, Resize::Adding(_))
        }
        _ => return None,
    };
    if leaves {
        next.slots
            .values_mut()
            .for_each(|slots| slots.retain(|slot| Some(slot.owner) != resize.node()));
        next.slots.retain(|_, slots| !slots.is_empty());
    }
    Some(next)
}

/// Returns the entry of `epoch` in which the merge of a recovery starts over, with a new tenure for
/// each holder that `is_renewed`. That is illegal unless another holder has had its data since before
/// the recovery, and can restore what they have lost.
pub(super) fn restarted(
    document: &Document,
    entry: &PartitionEntry,
    is_renewed: impl Fn(Holder<NodeId>) -> bool,
    epoch: u64,
) -> Option<PartitionEntry> {
    let holders = || entry.holders().map(|(_, holder)| holder);
    let is_legal = entry.resize == Some(Resize::Recovering)
        && document.feature_level.has_10()
        && holders().any(&is_renewed)
        && holders().any(|holder| !is_renewed(holder) && Some(holder.since) < era_start(epoch));
    is_legal.then(|| {
        let mut next = PartitionEntry { version: epoch, ..entry.clone() };
        for slot in next.slots.values_mut().flatten().filter(|slot| is_renewed(slot.last_holder()))
        {
            *slot = Slot::stable(slot.owner, epoch);
        }
        next
    })
}

fn is_proven(entry: &PartitionEntry, proofs: &[Proof<NodeId>]) -> bool {
    entry.resize.is_some_and(|resize| {
        resize.is_proven(entry.version, &Vec::from_iter(entry.holders()), proofs)
    })
}

/// Whether a new slot of `node` would share a machine with another.
pub(super) fn conflicts(document: &Document, entry: &PartitionEntry, node: NodeId) -> bool {
    let mut named = entry.slots.values().flatten().flat_map(Slot::named_nodes);
    named.any(|other| document.share_machine(other, node))
}

pub(super) struct Resizer<'a> {
    pub document: &'a Document,
    pub reports: &'a BTreeMap<NodeId, MoveReport>,
    pub replicas: &'a ReplicaHealth,
    pub cancelling: bool,
}

impl Resizer<'_> {
    /// Returns the entry of `epoch` if the merge of a recovery must start over, and loses nothing.
    pub fn restart(&self, record: &MoveRecord, epoch: u64) -> Option<PartitionEntry> {
        let (partition, entry) = (record.partition, self.document.entry(record.partition)?);
        let is_corrupted = |holder: Holder<_>| self.replicas.is_corrupted(partition, holder);
        let is_known = |(_, holder): (_, Holder<_>)| {
            self.reports.get(&holder.node).is_some_and(|report| report.fenced >= entry.version)
                && (self.replicas.is_intact(partition, holder)
                    || (is_corrupted(holder) && self.replicas.has_twin(partition, holder.node)))
        };
        let applies = record.stage == MoveStage::Moving
            && entry.holders().all(is_known)
            && !is_planted(Bug::MergeAwaitsCorrupted);
        restarted(self.document, entry, is_corrupted, epoch).filter(|_| applies)
    }

    /// Returns the record after its next step, if it can take one. `is_next` says that the earlier
    /// moves of its partition are over, and that the limits allow another.
    pub fn step(&self, record: &MoveRecord, is_next: bool) -> Option<MoveRecord> {
        let entry = self.document.entry(record.partition)?;
        let with_stage = |stage| MoveRecord { stage, ..record.clone() };
        let is_intact = |holder| self.replicas.is_intact(record.partition, holder);
        let mut holders = entry.holders().map(|(_, holder)| holder);
        let fits =
            !matches!(record.resize, Some(Resize::Adding(_))) || self.replicas.has_room(record.to);
        match record.stage {
            MoveStage::Moved | MoveStage::Dropped => None,
            _ if self.cancelling => Some(with_stage(MoveStage::Dropped)),
            MoveStage::Waiting if !is_next || entry.is_changing() => None,
            MoveStage::Waiting if !self.is_needed(entry, record) => {
                Some(with_stage(MoveStage::Dropped))
            }
            MoveStage::Waiting => {
                let mut involved =
                    holders.chain([Holder { node: record.to, since: self.document.epoch + 1 }]);
                let is_ready = |holder: Holder<_>| {
                    is_intact(holder) && self.reports.contains_key(&holder.node)
                };
                (fits && involved.all(is_ready)).then(|| with_stage(MoveStage::Moving))
            }
            MoveStage::Moving if !holders.all(is_intact) => {
                record.resize?.node().map(|_| record.reset())
            }
            MoveStage::Moving => Some(self.finished(entry, record))
                .filter(|finished| is_proven(entry, &finished.proofs))
                .or_else(|| (!fits).then(|| record.reset())),
        }
    }

    /// Whether a planned resize still leads to the target. No slot is removed while another data
    /// center lacks one, so a partition never has fewer replicas than both before and after.
    fn is_needed(&self, entry: &PartitionEntry, record: &MoveRecord) -> bool {
        let (target, node) = (self.document.target_replication(), record.to);
        let compare = |name: &String| {
            entry
                .slots
                .get(name)
                .map_or(0, |slots| slots.len() as u32)
                .cmp(target.get(name).unwrap_or(&0))
        };
        match record.resize {
            Some(Resize::Adding(_)) => {
                compare(&record.datacenter).is_lt()
                    && self.document.members.contains_key(&node)
                    && !conflicts(self.document, entry, node)
            }
            _ => {
                compare(&record.datacenter).is_gt()
                    && entry.contains_node(node)
                    && target.keys().all(|name| compare(name).is_ge())
            }
        }
    }

    /// Returns the record as finished, with the proofs that the holders have reported.
    fn finished(&self, entry: &PartitionEntry, record: &MoveRecord) -> MoveRecord {
        let (mut finished, version) =
            (MoveRecord { stage: MoveStage::Moved, ..record.clone() }, entry.version);
        for (_, to) in entry.holders() {
            let Some(report) = self.reports.get(&to.node) else { continue };
            if report.fenced >= version && record.resize == Some(Resize::Recovering) {
                finished.proofs.push(Proof::Fenced { node: to.node, version });
            }
            let copies = report.copied.iter();
            for copy in
                copies.filter(|copy| (copy.partition, copy.since) == (record.partition, version))
            {
                finished.proofs.push(Proof::Merged {
                    to,
                    source: copy.source,
                    fenced: copy.fenced,
                });
                finished.bytes += copy.bytes;
            }
        }
        finished
    }
}
