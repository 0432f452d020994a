//! The limits on concurrent moves, and the moves that count toward them.

use std::collections::BTreeMap;

use super::reports::ReplicaHealth;
use crate::id::NodeId;
use crate::ring::document::slot::SlotState;
use crate::ring::document::{Document, outgoing};
use crate::ring::moves::Resize;
use crate::ring::partition::Partition;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveLimits {
    /// The most concurrent moves into one node.
    pub incoming: u32,
    /// The most concurrent moves out of one node.
    pub outgoing: u32,
    pub total: u32,
}

impl Default for MoveLimits {
    fn default() -> Self {
        Self { incoming: 8, outgoing: 8, total: 256 }
    }
}

#[derive(Debug, Default)]
pub(super) struct ActiveMoves {
    incoming: BTreeMap<NodeId, u32>,
    outgoing: BTreeMap<NodeId, u32>,
    total: u32,
}

impl ActiveMoves {
    pub fn new(document: &Document, replicas: &ReplicaHealth) -> Self {
        let mut running = Self::default();
        for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
            if let Some(node) = entry.resize.and_then(Resize::node) {
                running.start(node, node);
            }
            let Some((_, slot)) = entry.moving() else { continue };
            let is_intact = |holder| replicas.is_intact(partition, holder);
            let is_stuck = match slot.state {
                SlotState::Copying(_) => !is_intact(slot.last_holder()),
                SlotState::Switched(_) => false,
                _ => outgoing::lacks_sources(
                    entry,
                    slot,
                    document.abandoned_in(partition),
                    is_intact,
                ),
            };
            if let Some(next) = slot.state.successor().filter(|_| !is_stuck) {
                running.start(slot.owner, next.node);
            }
        }
        running
    }

    pub fn start(&mut self, from: NodeId, to: NodeId) {
        *self.outgoing.entry(from).or_default() += 1;
        *self.incoming.entry(to).or_default() += 1;
        self.total += 1;
    }

    pub fn can_receive(&self, node: NodeId, limits: &MoveLimits) -> bool {
        let incoming = self.incoming.get(&node).copied().unwrap_or(0);
        incoming < limits.incoming && self.total < limits.total
    }

    pub fn can_send(&self, node: NodeId, limits: &MoveLimits) -> bool {
        self.outgoing.get(&node).copied().unwrap_or(0) < limits.outgoing
    }
}
