//! Decides when a node may remove a replica that it transferred to another node, its *successor*.
//!
//! A move has three steps: copy the data, switch reads to the successor, and finish
//! (`docs/internals/moves.md`). Removal is safe only after step 3. A cluster document that merely
//! omits the node is not enough: the document may be older, the node may have been replaced because
//! it seemed dead, or the change may be manual. Either of two facts proves step 3:
//!
//! - A replica slot has the successor as its stable owner, or as the owner that a later move starts
//!   from. The successor's *tenure*, the epoch in which it gained the slot, must match this move.
//! - An operation's record names the successor as the source of a later transfer.
//!
//! A slot that is *removed* has no successor. Its removal is proven if the entry omits the node,
//! and the document's operations show that the node has not been declared dead since it began.
//!
//! A node records a handover as soon as its document shows the move, and so before it confirms
//! (*fences*) that document. Step 3 waits for that confirmation unless the node is dead. The node
//! therefore always has the successor on record, however many documents it misses later. If neither
//! fact is visible any more, the replica stays. It only costs space, until the node gains the
//! partition again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Document;
use super::record::KEPT_OPERATIONS;
use crate::id::NodeId;
use crate::ring::moves::{Holder, Proof, Resize, SlotStage};
use crate::ring::partition::Partition;

/// The transfer of a replica from this node to a successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The epoch in which this node gained the replica.
    pub since: u64,
    /// For a removal, this node itself, with the epoch in which the removal began.
    pub to: Holder<NodeId>,
}

/// A node's recorded handovers by partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handovers(BTreeMap<Partition, Handover>);

impl Handovers {
    /// Returns the handovers of node `me` once this document is in effect: its outgoing moves, and
    /// earlier handovers of partitions that it does not hold. Cancelled moves and regained
    /// partitions are forgotten.
    #[must_use]
    pub fn updated_for(&self, document: &Document, me: NodeId) -> Self {
        let bits = document.partition_bits;
        let split = self.0.iter().flat_map(|(partition, handover)| {
            split_partition(*partition, bits).map(move |subpartition| (subpartition, *handover))
        });
        let mut tracked: BTreeMap<_, _> =
            split.filter(|(subpartition, _)| !is_in_entry(document, *subpartition, me)).collect();
        for (index, entry) in (0..).zip(&document.table) {
            if entry.resize == Some(Resize::Removing(me))
                && let Some(since) = entry.tenure(me)
            {
                let to = Holder { node: me, since: entry.version };
                tracked.insert(Partition { k: bits, index }, Handover { since, to });
            }
            let Some((_, slot)) = entry.moving() else { continue };
            if let SlotStage::Copying { from, to } | SlotStage::Switched { from, to } = slot.stage()
                && from.node == me
            {
                let handover = Handover { since: from.since, to };
                tracked.insert(Partition { k: bits, index }, handover);
            }
        }
        Self(tracked)
    }

    /// Returns the handovers that this document proves complete. Their replicas may be removed.
    pub fn completed(&self, document: &Document, me: NodeId) -> Vec<(Partition, Handover)> {
        let sources = sources(document);
        let completed = |(partition, handover): &(&Partition, &Handover)| {
            let transfer = (**partition, handover.to);
            !is_in_entry(document, **partition, me)
                && (has_become_owner(document, **partition, handover.to)
                    || sources.contains(&transfer)
                    || (handover.to.node == me
                        && was_never_replaced(document, me, handover.to.since)))
        };
        self.0
            .iter()
            .filter(completed)
            .map(|(partition, handover)| (*partition, *handover))
            .collect()
    }

    /// Forgets a handover after its replica was durably removed.
    pub fn mark_removed(&mut self, partition: Partition, handover: Handover) {
        if self.0.get(&partition) == Some(&handover) {
            self.0.remove(&partition);
        }
    }

    pub fn partitions(&self) -> impl Iterator<Item = Partition> {
        self.0.keys().copied()
    }

    /// Returns the number of replicas that are being transferred or await removal.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Splits a partition into those of a ring with 2^`bits` partitions, unless it is already finer.
pub fn split_partition(partition: Partition, bits: u8) -> impl Iterator<Item = Partition> {
    let extra_bits = u32::from(bits.saturating_sub(partition.k));
    let (first, k) = (partition.index << extra_bits, partition.k.max(bits));
    (first..first + (1 << extra_bits)).map(move |index| Partition { k, index })
}

/// Whether the node is in the partition's entry. Conservatively true for an unknown partition.
fn is_in_entry(document: &Document, partition: Partition, node: NodeId) -> bool {
    document.entry(partition).is_none_or(|entry| entry.contains_node(node))
}

/// Returns whether a slot shows that `holder` became its sole owner.
fn has_become_owner(document: &Document, partition: Partition, holder: Holder<NodeId>) -> bool {
    let slots = document.entry(partition).into_iter().flat_map(|entry| entry.slots.values());
    slots.flatten().any(|slot| match slot.stage() {
        SlotStage::Stable(owner) => owner == holder,
        SlotStage::Copying { from, .. } | SlotStage::Switched { from, .. } => from == holder,
        SlotStage::Fencing { back, .. } => back == Some(holder),
        SlotStage::Merging { .. } => false,
    })
}

/// Whether the document shows that no slot was taken from `node` without its data since `epoch`.
fn was_never_replaced(document: &Document, node: NodeId, epoch: u64) -> bool {
    let records = document.operations.values();
    let mut recent = records.filter(|record| record.is_running() || record.finished >= epoch);
    // The oldest records are evicted first.
    recent.clone().count() < KEPT_OPERATIONS
        && recent.all(|record| record.replaces() != Some(node))
        && !document.recoveries.given_up.contains(&node)
}

/// Returns the nodes that operations record as the source of a transfer, with the partition.
fn sources(document: &Document) -> Vec<(Partition, Holder<NodeId>)> {
    let moves = document.operations.values().flat_map(|record| record.moves());
    let proofs = moves.flat_map(|move_record| {
        move_record.proofs.iter().map(|proof| (move_record.partition, proof))
    });
    let source = |(partition, proof): (Partition, &Proof<NodeId>)| match *proof {
        Proof::Streamed { source, .. } | Proof::Merged { source, .. } => Some((partition, source)),
        Proof::Fenced { .. } => None,
    };
    proofs.filter_map(source).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::document::slot::Slot;
    use crate::ring::fixtures::{cluster, node};

    fn at(index: u32) -> Partition {
        Partition { k: 3, index }
    }

    /// Returns a document of 8 partitions, in which `slot` produces the first slot of partition 2.
    fn document_with(epoch: u64, slot: impl Fn(&Slot) -> Slot) -> Document {
        let mut document = cluster(4, 3);
        assert!(document.partition_bits >= 3);
        document.partition_bits = 3;
        document.table.truncate(8);
        document.epoch = epoch;
        let entry = &mut document.table[2];
        let first = entry.slots.get_mut("dc1").unwrap();
        first[0] = slot(&Slot::stable(node(0), 1));
        first[1] = Slot::stable(node(1), 1);
        first[2] = Slot::stable(node(2), 1);
        document
    }

    fn copying(slot: &Slot) -> Slot {
        slot.with_stage(slot.stage().begin(node(7), 5).unwrap())
    }

    fn forward(slot: &Slot) -> Slot {
        slot.with_stage(slot.stage().forward().unwrap().1)
    }

    fn tracked_handovers() -> Handovers {
        Handovers::default().updated_for(&document_with(5, copying), node(0))
    }

    #[test]
    fn handover_completes_only_at_step_three_of_its_move() {
        let (tracked, handover) =
            (tracked_handovers(), Handover { since: 1, to: Holder { node: node(7), since: 5 } });
        assert_eq!(tracked.len(), 1);
        let completed = |document: &Document| {
            let later = tracked.updated_for(document, node(0));
            later.completed(document, node(0))
        };
        assert_eq!(completed(&document_with(5, copying)), []);
        let switched = |slot: &Slot| forward(&copying(slot));
        assert_eq!(completed(&document_with(6, switched)), []);
        let finished = |slot: &Slot| forward(&switched(slot));
        assert_eq!(completed(&document_with(7, finished)), [(at(2), handover)]);
        // The successor has begun to move the slot on, which also implies step 3.
        let moved_on = |slot: &Slot| {
            let current = finished(slot);
            current.with_stage(current.stage().begin(node(3), 9).unwrap())
        };
        assert_eq!(completed(&document_with(9, moved_on)), [(at(2), handover)]);
        // An owner from another move or tenure proves nothing about this handover.
        assert_eq!(completed(&document_with(9, |_| Slot::stable(node(3), 9))), []);
        assert_eq!(completed(&document_with(9, |_| Slot::stable(node(7), 8))), []);
        // The successor died in step 2. The slot lists it as the last owner of an unfinished move.
        let lost = |slot: &Slot| {
            let current = switched(slot);
            current.with_stage(current.stage().replace(node(3), 8))
        };
        assert_eq!(completed(&document_with(8, lost)), []);
    }

    #[test]
    fn handover_is_forgotten_when_cancelled_or_regained() {
        let back = document_with(6, Slot::clone);
        assert!(tracked_handovers().updated_for(&back, node(0)).is_empty());
        assert_eq!(tracked_handovers().completed(&back, node(0)), []);
        // A cancel may still return the slot to this node.
        let fencing = document_with(6, |slot| {
            let moving = copying(slot);
            moving.with_stage(moving.stage().replace(node(3), 6))
        });
        assert_eq!(tracked_handovers().completed(&fencing, node(0)), []);
    }

    #[test]
    fn handover_completes_when_successor_is_a_recorded_source() {
        use crate::ring::document::progress::{MoveRecord, OperationProgress};
        use crate::ring::document::record::{
            Operation, OperationKind, OperationRecord, OperationState,
        };
        use std::collections::BTreeSet;
        let mut document = document_with(20, |_| Slot::stable(node(3), 12));
        assert_eq!(
            tracked_handovers().updated_for(&document, node(0)).completed(&document, node(0)),
            []
        );
        let mut move_record = MoveRecord::waiting(at(2), "dc1", node(7), node(3));
        move_record.proofs = vec![Proof::Streamed {
            to: Holder { node: node(3), since: 12 },
            source: Holder { node: node(7), since: 5 },
            fenced: 12,
        }];
        let progress =
            OperationProgress { replaces: None, cancelling: false, moves: vec![move_record] };
        let (kind, also) = (OperationKind::Rebalance, BTreeSet::new());
        let operation = Operation { also, ..Operation::new(kind) };
        let state = OperationState::Running(progress);
        let record = OperationRecord { operation, state, started: 11, finished: 0 };
        document.operations.insert("r".into(), record);
        assert_eq!(
            tracked_handovers().updated_for(&document, node(0)).completed(&document, node(0)).len(),
            1
        );
    }

    #[test]
    fn handover_halves_complete_separately_after_doubling() {
        let finished = |slot: &Slot| forward(&forward(&copying(slot)));
        let mut document = document_with(30, finished);
        let halves: Vec<_> = document.table.iter().flat_map(|e| [e.clone(), e.clone()]).collect();
        (document.table, document.partition_bits) = (halves, 4);
        let mut later = tracked_handovers().updated_for(&document, node(0));
        let completed = later.completed(&document, node(0));
        let partitions: Vec<Partition> =
            completed.iter().map(|(partition, _)| *partition).collect();
        assert_eq!(partitions, [Partition { k: 4, index: 4 }, Partition { k: 4, index: 5 }]);
        later.mark_removed(completed[0].0, completed[0].1);
        assert_eq!(later.len(), 1);
        let other = Handover { since: 9, ..completed[1].1 };
        later.mark_removed(completed[1].0, other);
        assert_eq!(later.len(), 1, "another handover of the same partition");
    }
}
