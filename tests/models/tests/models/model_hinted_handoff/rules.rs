//! The bounds and the mutation of one search.

/// Disables one rule, to confirm that the search finds the violation that the rule prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The production rules.
    None,
    /// A node acknowledges a write before it is synced.
    AcksBeforeSync,
    /// A hint at the coordinator counts as an acknowledgement of the owner that missed the write.
    CountsHints,
    /// One fallback node counts for every unreachable owner.
    CountsOneForAll,
    /// A fallback node that has reached `Bounds::cap` acknowledges the write but does not store it.
    DropsAtCap,
    /// A fallback replica is erased as soon as one owner has confirmed it.
    ErasesAfterOneOwner,
    /// An owner confirms a handoff before it is synced.
    ConfirmsBeforeSync,
    /// A fallback replica is erased although it has received writes since it was read for the
    /// handoff.
    ErasesDespiteGrowth,
    /// Confirmations of an earlier state of the fallback replica count for its current state.
    ConfirmationsOutliveGrowth,
    /// An owner overwrites its data with the handoff instead of merging.
    Overwrites,
}

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Writes of the key, 1 or 2.
    pub writes: u8,
    /// Crashes, each of which loses a node's unsynced data.
    pub crashes: u8,
    /// Bit set of the owners that all nodes consider down. Only hinted handoff reaches them.
    pub down: u8,
    /// Whether only the owners in `down` time out, and each write waits for the previous one.
    pub sequential: bool,
    /// The maximum number of writes in one fallback replica.
    pub cap: u64,
    pub mutation: Mutation,
}

impl Bounds {
    /// One write, no crash, no owner down, and a cap that is never reached.
    pub const FAULT_FREE: Bounds = Bounds {
        writes: 1,
        crashes: 0,
        down: 0,
        sequential: false,
        cap: 2,
        mutation: Mutation::None,
    };
}
