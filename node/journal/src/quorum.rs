//! The acceptors of a journal under one routing version, and their majorities.
//!
//! As in `docs/internals/moves.md`, promises count from the readers of the partition's slots, and
//! batches and confirmations from their writers.

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, Joint, LevelError, QuorumProgress, QuorumTally};
use kvasir_core::ring::ReplicaSlot;

#[derive(Clone, Debug)]
pub struct Acceptors {
    version: u64,
    readers: Side,
    writers: Side,
}

/// The majorities of up to this many nodes are counted in advance, since each message needs some.
const TABULATED_MAX: usize = 6;

#[derive(Clone, Debug)]
struct Side {
    nodes: Vec<NodeId>,
    /// Has no acknowledgement yet.
    tally: QuorumTally,
    /// Has a bit for each set of nodes, whose number in turn has a bit for each node.
    majorities: Option<u64>,
}

impl Side {
    fn new(slots: &[(Vec<NodeId>, &str)], joint: Option<Joint>) -> Result<Self, LevelError> {
        let tally = QuorumTally::joint(ConsistencyLevel::Quorum, slots, "", joint)?;
        let nodes = Vec::from_iter(slots.iter().flat_map(|(nodes, _)| nodes).copied());
        let side = Self { nodes, tally, majorities: None };
        let bit = |set: u32| u64::from(side.count(|at| set >> at & 1 == 1)) << set;
        let table = || (0..1 << side.nodes.len()).map(bit).sum();
        Ok(Self { majorities: (side.nodes.len() <= TABULATED_MAX).then(table), ..side })
    }

    /// Whether the nodes at the indexes that `counts` selects are a majority.
    fn count(&self, counts: impl Fn(usize) -> bool) -> bool {
        let mut tally = self.tally.clone();
        let mut counted = (0..self.nodes.len()).filter(|at| counts(*at));
        counted.any(|at| tally.ack(self.nodes[at]) == Ok(QuorumProgress::Done))
    }

    fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let counts = |at: usize| counts(self.nodes[at]);
        let Some(majorities) = self.majorities else { return self.count(counts) };
        let set: u32 = (0..self.nodes.len()).map(|at| u32::from(counts(at)) << at).sum();
        majorities >> set & 1 == 1
    }
}

impl Acceptors {
    pub fn new(
        version: u64,
        slots: &[ReplicaSlot],
        joint: Option<Joint>,
    ) -> Result<Self, LevelError> {
        let side = |nodes: fn(&ReplicaSlot) -> Vec<NodeId>| {
            let slots = slots.iter().map(|slot| (nodes(slot), &*slot.datacenter));
            Side::new(&Vec::from_iter(slots), joint)
        };
        let readers = side(|slot| Vec::from_iter(slot.reader))?;
        Ok(Self { version, readers, writers: side(|slot| slot.writers.clone())? })
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the nodes that promise, in the order of their slots.
    pub fn readers(&self) -> &[NodeId] {
        &self.readers.nodes
    }

    /// Returns the nodes that accept batches, in the order of their slots.
    pub fn writers(&self) -> &[NodeId] {
        &self.writers.nodes
    }

    pub fn is_read_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.readers.is_majority(counts)
    }

    pub fn is_write_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.writers.is_majority(counts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_counts_when_all_its_nodes_do() {
        let node = |number: usize| NodeId::from_bytes([number as u8; 16]);
        // The first slot is moving, so it has the nodes 0 and 1.
        for slots in 1..=TABULATED_MAX + 1 {
            let nodes = |slot| Vec::from_iter((if slot == 1 { 0 } else { slot }..=slot).map(node));
            let layout = Vec::from_iter((1..=slots).map(|slot| (nodes(slot), "dc")));
            let side = Side::new(&layout, None).unwrap();
            for set in 0..2_u32 << slots {
                let counted = (set >> 2).count_ones() + u32::from(set & 3 == 3);
                let counts = |one| (0..=slots).any(|at| node(at) == one && set >> at & 1 == 1);
                assert_eq!(side.is_majority(counts), 2 * counted > slots as u32, "{set:b}");
            }
        }
    }
}
