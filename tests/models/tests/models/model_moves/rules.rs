//! The parameters of one search: the mutation, the faults and the consistency level.
//!
//! C is the old owner of the moving replica slot, and D the new one. The parent module defines
//! steps 1 and 2, fences, the barrier and tenures.

/// Disables one rule, to confirm that the search finds the violation that the rule prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The production rules.
    None,
    /// C's data is copied before C is fenced.
    SnapshotBeforeFence,
    /// Step 2 of a move begins although D has not copied C's data.
    NoSnapshot,
    /// A copy from any tenure of D counts, so a retry can rely on the copy of a cancelled move.
    ProofOfAnyTenure,
    /// In a move, D's acknowledgement alone counts for the slot.
    NewHolderAlone,
    /// In a move, C's acknowledgement alone counts for the slot.
    OldHolderAlone,
    /// A move finishes without fencing C at step 2.
    FinishUnfenced,
    /// Nodes serve requests under older versions than their own.
    ServesOlder,
    /// Nodes serve requests with a newer version than their own without adopting it.
    ServesNewer,
    /// In a replace, D already counts for writes in step 1.
    CountsInStepOne,
    /// In a replace, D already serves reads in step 2.
    ReadsInStepTwo,
    /// Any transition may proceed with one fenced node fewer than the barrier.
    OneFenceLess,
    /// A replace may finish after merging from one node fewer than the barrier.
    OneMergeLess,
    /// D merges from nodes that are not fenced yet.
    MergesUnfenced,
    /// The barrier is counted only in the slot's data center.
    BarrierLocalOnly,
    /// The barrier is counted only over all data centers together.
    BarrierAllOnly,
    /// An acknowledgement counts even if the node's tenure has changed since.
    AcksAcrossTenures,
    /// Data of an earlier tenure stays in the new one.
    KeepsOldTenure,
    /// C drops its data when a replace begins, although a cancel may return the slot to C.
    DropsDataAtFencing,
    /// A replica that lost an SSTable or missed an erasure is still read and copied.
    UsesIncomplete,
    /// A rolled-back node accepts writes and serves its remaining data.
    RolledBackServes,
    /// A rolled-back node accepts writes, but serves no data.
    RolledBackAcceptsWrites,
    /// A rolled-back node restarts a tenure that it may have had before.
    RestartsTenure,
    /// A fence is reported before it is fsynced.
    FenceNotSynced,
    /// D confirms a stream or merge before flushing it.
    ProofNotSynced,
    /// An owner acknowledges before the write is fsynced.
    AckNotSynced,
    /// An owner acknowledges a handoff before it is fsynced.
    HandoffNotSynced,
    /// A fallback node deletes its replica once only D has it for the moving slot.
    HandoffToNewHolderOnly,
    /// A fallback node deletes its replica once only C has it for the moving slot.
    HandoffToOldHolderOnly,
    /// A fallback node adds up confirmations from different versions of the partition's owners.
    HandoffAcrossVersions,
    /// A reader keeps the replies that it got under an older version.
    KeepsReplies,
    /// Where holders are abandoned, one survivor suffices instead of all.
    AnySurvivor,
}

/// The consistency level, which selects the slots in which writes and reads need a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Quorum,
    /// The slots of one data center.
    Local(u8),
}

/// The faults that may occur on one path through the model.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub level: Level,
    /// Restarts of any node, each of which loses unsynced data.
    pub restarts: u8,
    /// Bit mask of nodes, one of which is rolled back and detects it immediately.
    pub rolled_back: u8,
    /// Bit mask of nodes, one of which loses an SSTable and detects the loss.
    pub quarantined: u8,
    /// A node that keeps data which reclaim erases on the other nodes.
    pub misses_erasure: Option<u8>,
    /// Whether a fallback replica may acknowledge the write. Reads then begin after its handoff.
    pub fallback: bool,
    /// Bit mask of nodes whose first tenure is abandoned. They keep responding.
    pub abandoned: u8,
    /// Instead of reads, checks that D ends up with a write of version 0 that any survivor holds.
    pub checks_survivors: bool,
    pub mutation: Mutation,
}

impl Bounds {
    /// No faults except delays.
    pub const FAULT_FREE: Self = Self {
        level: Level::Quorum,
        restarts: 0,
        rolled_back: 0,
        quarantined: 0,
        misses_erasure: None,
        fallback: false,
        abandoned: 0,
        checks_survivors: false,
        mutation: Mutation::None,
    };
}
