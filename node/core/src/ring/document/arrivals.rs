//! Decides when a node may remove what it copied for a move that was then reverted.
//!
//! As in [`super::handover`], absence from a document proves nothing: the move may have finished,
//! and the node may have been replaced since. But a finished move ends the tenure of its source,
//! and a finished resize leaves one more slot. So the move was reverted if the holders from before
//! it are all still there, with no slot more. Every write that counted during it is on them.

use std::collections::BTreeMap;

use super::{Document, PartitionEntry};
use crate::id::NodeId;
use crate::ring::moves::{Holder, Resize, SlotStage};
use crate::ring::partition::Partition;

/// The entry to which a revert leads back.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Before {
    holders: Vec<Holder<NodeId>>,
    slots: usize,
}

/// A node's incoming moves that may be reverted, and those that were and await removal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Arrivals(BTreeMap<Partition, Before>);

impl Arrivals {
    /// Notes the moves to `me` in this document, and forgets those that went further.
    pub fn update(&mut self, document: &Document, me: NodeId) {
        self.0.retain(|partition, _| {
            partition.k == document.partition_bits
                && document.entry(*partition).is_some_and(|entry| !entry.contains_node(me))
        });
        for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
            self.0.extend(before(entry, me).map(|before| (partition, before)));
        }
    }

    /// Returns the partitions whose move this document proves reverted.
    pub fn reverted(&self, document: &Document, me: NodeId) -> Vec<Partition> {
        let is_reverted = |(partition, before): &(&Partition, &Before)| {
            document.entry(**partition).is_some_and(|entry| {
                !entry.contains_node(me)
                    && entry.holders().count() <= before.slots
                    && before.holders.iter().all(|old| entry.tenure(old.node) == Some(old.since))
            })
        };
        self.0.iter().filter(is_reverted).map(|(partition, _)| *partition).collect()
    }

    pub fn forget(&mut self, partition: Partition) {
        self.0.remove(&partition);
    }
}

fn before(entry: &PartitionEntry, me: NodeId) -> Option<Before> {
    if entry.resize == Some(Resize::Adding(me)) {
        let holders = entry.holders().map(|(_, holder)| holder);
        let holders = Vec::from_iter(holders.filter(|holder| holder.node != me));
        return Some(Before { slots: holders.len(), holders });
    }
    match entry.moving()?.1.stage() {
        SlotStage::Copying { from, to } | SlotStage::Fencing { back: Some(from), to }
            if to.node == me =>
        {
            Some(Before { holders: vec![from], slots: entry.holders().count() })
        }
        _ => None,
    }
}
