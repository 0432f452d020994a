//! The model's state: the nodes, one write, one read and one fallback node. It is kept small
//! because a search visits tens of millions of states.
//!
//! C is the old owner of the moving replica slot, and D the new one. A *version* numbers the
//! partition's owners, and a *tenure* is the version in which a node gained its replica.

use std::hash::{Hash, Hasher};

use super::scenario::NODES_MAX;
use kvasir_core::ring::moves::{Holder, LocalReplica, ReplicaCondition};

/// No tenure.
pub const NONE: u8 = u8::MAX;

/// The replica holds the write.
pub const HAS_WRITE: u16 = 1;
/// The write survives a restart.
pub const SYNCED: u16 = 1 << 1;
/// The reader has this node's reply, which lacks the write.
pub const REPLIED: u16 = 1 << 2;
/// D has confirmed its merge from this node.
pub const MERGED: u16 = 1 << 3;
/// This node has confirmed that it received the fallback replica.
pub const HANDED_OFF: u16 = 1 << 4;
/// The replica may lack data, or hold data that the other nodes have erased.
pub const INCOMPLETE: u16 = 1 << 5;
pub const VOLUME_ROLLED_BACK: u16 = 1 << 6;
/// The replica holds data that the other nodes have erased.
pub const HAS_ERASED_DATA: u16 = 1 << 7;

/// One node's state, and what the other participants have recorded about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node {
    /// The version that the node has persisted.
    pub version: u8,
    /// The highest version that the node has ever reported as persisted.
    pub reported: u8,
    /// The tenure of the node's replica.
    pub tenure: u8,
    /// The tenure in which the node acknowledged the write, as recorded by the writer.
    pub acked_tenure: u8,
    /// After a rollback, the node may have lost data of tenures up to this one.
    pub tenure_floor: u8,
    pub flags: u16,
}

impl Node {
    /// Returns a node at version 0, with an empty replica if `has_replica`.
    pub fn new(has_replica: bool) -> Self {
        let since = if has_replica { 0 } else { NONE };
        Self {
            version: 0,
            reported: 0,
            tenure: since,
            acked_tenure: NONE,
            tenure_floor: 0,
            flags: 0,
        }
    }

    pub fn has(&self, flag: u16) -> bool {
        self.flags & flag != 0
    }

    pub fn set(&mut self, flags: u16) {
        self.flags |= flags;
    }

    pub fn clear(&mut self, flags: u16) {
        self.flags &= !flags;
    }

    /// Returns the replica, if any, in the form that the rules take.
    pub fn replica(&self, node: usize) -> Option<LocalReplica<u8>> {
        let condition = match () {
            () if self.has(VOLUME_ROLLED_BACK) => ReplicaCondition::RolledBack,
            () if self.has(INCOMPLETE) => ReplicaCondition::Incomplete,
            () => ReplicaCondition::Intact,
        };
        (self.tenure != NONE).then_some(LocalReplica { holder: self.holder(node), condition })
    }

    /// Returns the node as a holder, in the tenure of its replica.
    pub fn holder(&self, node: usize) -> Holder<u8> {
        Holder { node: node as u8, since: u64::from(self.tenure) }
    }

    fn packed(&self) -> u64 {
        let bytes =
            [self.version, self.reported, self.tenure, self.acked_tenure, self.tenure_floor, 0];
        let [low, high] = self.flags.to_le_bytes();
        let [a, b, c, d, e, f] = bytes;
        u64::from_le_bytes([a, b, c, d, e, f, low, high])
    }
}

/// The progress of the writer, the reader or the fallback node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ClientState {
    pub phase: u8,
    /// The newest version that this participant has learned.
    pub version: u8,
}

/// Not started.
pub const IDLE: u8 = 0;
/// In progress. For the fallback node, it holds a replica that counted towards the write quorum.
pub const RUNNING: u8 = 1;
/// The write is acknowledged, or the fallback replica is deleted.
pub const DONE: u8 = 2;

/// A snapshot of C was taken.
pub const SNAPSHOT_TAKEN: u8 = 1;
/// The snapshot holds the write.
pub const WITH_WRITE: u8 = 1 << 1;
/// The snapshot holds data that the other nodes have erased.
pub const WITH_ERASED: u8 = 1 << 2;
/// D has installed the snapshot but not yet confirmed it.
pub const INSTALLED: u8 = 1 << 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct World {
    pub nodes: [Node; NODES_MAX],
    /// Bit set of the versions that were ever chosen. `current` is the newest.
    pub chosen: u16,
    pub current: u8,
    /// Flags for the copy from C to D under the current version.
    pub snapshot: u8,
    /// Bit set of the tenures for which D has confirmed a snapshot.
    pub streamed: u16,
    pub write: ClientState,
    pub read: ClientState,
    pub fallback: ClientState,
    pub restarts: u8,
    /// Bit set of the faults that have occurred: rollback, quarantine and missed erasure.
    pub past_faults: u8,
}

pub const ROLLED_BACK: u8 = 1;
pub const QUARANTINED: u8 = 1 << 1;
pub const MISSED_ERASURE: u8 = 1 << 2;

impl World {
    /// Returns the chosen versions above `above`, or all of them for `None`, oldest first.
    pub fn chosen_after(&self, above: Option<u8>) -> impl Iterator<Item = u8> + use<> {
        let (chosen, current) = (self.chosen, self.current);
        let first = above.map_or(0, |version| version + 1);
        (first..=current).filter(move |version| chosen >> version & 1 == 1)
    }

    /// Sorts symmetric nodes, so that states that differ only by a permutation of them are equal.
    pub fn sort(&mut self, symmetric: &[std::ops::Range<usize>]) {
        for range in symmetric {
            self.nodes[range.clone()].sort_unstable_by_key(Node::packed);
        }
    }
}

impl Hash for World {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for node in &self.nodes {
            state.write_u64(node.packed());
        }
        let Self { current, snapshot, restarts, past_faults, write, read, fallback, .. } = *self;
        state.write_u64(u64::from(self.chosen) << 32 | u64::from(self.streamed) << 16);
        state.write_u64(u64::from_le_bytes([
            write.phase | read.phase << 2 | fallback.phase << 4,
            write.version,
            read.version,
            fallback.version,
            current,
            snapshot,
            restarts,
            past_faults,
        ]));
    }
}
