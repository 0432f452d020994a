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

#[derive(Clone, Debug)]
struct Side {
    nodes: Vec<NodeId>,
    /// Has no acknowledgement yet.
    tally: QuorumTally,
}

impl Side {
    fn new(slots: &[(Vec<NodeId>, &str)], joint: Option<Joint>) -> Result<Self, LevelError> {
        let tally = QuorumTally::joint(ConsistencyLevel::Quorum, slots, "", joint)?;
        Ok(Self { nodes: slots.iter().flat_map(|(nodes, _)| nodes).copied().collect(), tally })
    }

    fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let mut tally = self.tally.clone();
        let mut counted = self.nodes.iter().filter(|node| counts(**node));
        counted.any(|node| tally.ack(*node) == Ok(QuorumProgress::Done))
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
