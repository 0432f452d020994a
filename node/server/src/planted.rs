//! Deliberately planted bugs, which prove that the simulation's checker detects them.
//!
//! Each bug is one `if` next to the line that it breaks. Without the feature `planted-bugs`, which
//! only tests enable, every such condition is a constant `false`. With it, a bug holds for all
//! nodes on the current thread, since a simulation has only one.

use kvasir_core::version::SiblingSet;

/// A plausible programming mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// One replica's acknowledgement is counted twice.
    CountTwice,
    /// A write's returned causal context also covers siblings that the client has not seen.
    CoordinatorToken,
    /// A merge drops one of several siblings.
    DropSibling,
    /// A merge keeps only the sibling with the highest timestamp.
    WallClockMerge,
    /// A node reuses its actor tag at every boot, so dots may repeat.
    SameTag,
    /// A last-write-wins write is not repeated when a replica reports siblings that outrank it.
    OneRound,
    /// A fallback replica is deleted whether its owners stored it or not.
    EraseBeforeAck,
    /// A full hint store acknowledges writes that it drops.
    DropAtCap,
    /// A key that fallback replicas lack is reported as missing.
    TrustFallbacks,
    /// The Merkle tree treats a key with only tombstones as absent.
    TombstonesUnseen,
    /// Data from outdated reclaim generations is still accepted.
    TakeLate,
    /// A tombstone is erased as soon as all owners hold it.
    EraseEarly,
    /// A rolled-back volume treats its old replicas as complete once it may vote again.
    FloorUnseen,
    /// A starting node trusts its volume as soon as half of the members have confirmed it.
    ConfirmEarly,
    /// A new member reports ready before its peers have confirmed that it may vote.
    ReadyBeforeVoting,
    /// A duplicate request is processed again.
    TakeRepeats,
    /// A record that has replaced an agreed tombstone is erased as if it were that tombstone.
    EraseUnequal,
    /// A new TTL is replicated without the value.
    TtlAlone,
    /// Records from before a clear stay visible until they are erased.
    ShowCleared,
    /// A clear is acknowledged regardless of how many members have not confirmed it.
    ClearUnconfirmed,
    /// An operation that overlaps a bucket clear continues with its data from before the clear.
    OutliveClear,
    /// An announced clear is never resolved after its proposer is gone.
    LeaveAnnounced,
    /// An acceptor votes for every ballot.
    IgnorePromises,
    /// A batch of atomic requests is run again although an earlier attempt was chosen.
    IgnoreReceipts,
    /// The read that came with a lease is also used for requests that arrived after it.
    KeepEarlyRead,
    /// A batch that is preempted again and again does not ask for the lease.
    RetryWithoutLease,
    /// Plain writes carry no expiry timeline, as before 0.8.
    NoTimeline,
    /// A TTL change forgets the earlier ones that do not rank above the last expiry.
    RankAsTime,
    /// A relative TTL counts from when its command was received.
    TtlFromReceipt,
    /// Each node goes by its own wall clock instead of the cluster time.
    OwnClock,
    /// A timeout counts from when a request is read, however long it has waited.
    RunLate,
    /// A transaction that reads a key and then deletes it merges, instead of being atomic.
    MergeAfterRead,
    /// A Redis database counts fallback replicas, like other buckets.
    SloppyRedis,
    /// Commands such as `INCR` merge under a lease, although their database is not at local levels.
    MergeUnderLease,
    /// No space is set aside for the cluster document, and a node that cannot store it stays ready.
    DocumentNeedsFreeSpace,
    /// The merge of a recovery waits for a corrupted holder, whose rebuild waits for the merge.
    MergeAwaitsCorrupted,
    /// A node receives replicas until its disk is full, and tells nobody.
    FillTarget,
    /// The way back from a cancelled change of factors also evens out the table.
    UndoRebalances,
}

/// The planted bug and disabled repair mechanisms of a test, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Planted {
    bug: Option<Bug>,
    anti_entropy_only: bool,
}

impl Planted {
    pub const fn bug(bug: Bug) -> Self {
        Self { bug: Some(bug), anti_entropy_only: false }
    }

    /// Disables hinted handoff, hints and read repair, leaving all repair to anti-entropy.
    pub const fn with_anti_entropy_only(self) -> Self {
        Self { anti_entropy_only: true, ..self }
    }

    /// Activates this configuration on the current thread. Panics if it is not the default and the
    /// feature is off.
    pub fn install(self) {
        #[cfg(feature = "planted-bugs")]
        {
            CURRENT.set(self);
            use kvasir_core::planted::{Bug as CoreBug, plant};
            plant(match self.bug {
                Some(Bug::RankAsTime) => Some(CoreBug::RankAsTime),
                Some(Bug::MergeAwaitsCorrupted) => Some(CoreBug::MergeAwaitsCorrupted),
                Some(Bug::UndoRebalances) => Some(CoreBug::UndoRebalances),
                _ => None,
            });
        }
        assert_eq!(current(), self, "this needs `--features planted-bugs`");
    }
}

#[cfg(feature = "planted-bugs")]
thread_local!(static CURRENT: std::cell::Cell<Planted> = std::cell::Cell::default());

#[inline]
fn current() -> Planted {
    #[cfg(feature = "planted-bugs")]
    return CURRENT.get();
    #[cfg(not(feature = "planted-bugs"))]
    Planted::default()
}

#[inline]
pub(crate) fn is_planted(bug: Bug) -> bool {
    current().bug == Some(bug)
}

#[inline]
pub(crate) fn is_anti_entropy_only() -> bool {
    current().anti_entropy_only
}

/// Drops siblings if a merge bug is planted. Otherwise returns `set` unchanged.
#[inline]
pub(crate) fn break_merge(set: SiblingSet) -> SiblingSet {
    let siblings = set.siblings();
    let kept = if is_planted(Bug::DropSibling) && siblings.len() > 1 {
        siblings.iter().skip(1).map(|(dot, sibling)| (*dot, sibling.clone())).collect()
    } else if is_planted(Bug::WallClockMerge) {
        let newest = siblings.iter().max_by_key(|(dot, sibling)| (sibling.timestamp, **dot));
        newest.map(|(dot, sibling)| (*dot, sibling.clone())).into_iter().collect()
    } else {
        return set;
    };
    SiblingSet::from_parts(set.context().clone(), kept).unwrap_or(set)
}
