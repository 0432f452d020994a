//! Families of histories (command mix and faults), and the mutations that disable one rule each.
//!
//! A proposal is *open* from its accept until its commit, and is stored in the record's *register*.
//! A *receipt* is a ballot kept in the register, by which a retrying proposer recognizes that its
//! commands have already been applied. *Plain* commands do not use Paxos.

use kvasir_core::atomic::WINDOW_MAX_MS;

use super::commands::Verb::{self, *};

/// Disables one rule, to confirm that the search finds the violation that the rule prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The production rules.
    None,
    /// An acceptor accepts a ballot below the one that it has promised.
    AcceptBelowPromise,
    /// Like `AcceptBelowPromise`, but only if repair has already delivered the proposal.
    RepairedProposalVotes,
    /// A fallback node votes while the network is partitioned.
    FallbackVotes,
    /// A proposer does not adopt an open proposal that it finds.
    IgnoreOpenProposal,
    /// A round that changes nothing does not propose the value that it read.
    ProposeChangeOnly,
    /// An acceptor makes a proposal visible when it accepts it, without waiting for the commit.
    VisibleAtAccept,
    /// Clients get their response as soon as the proposal is chosen.
    RespondBeforeCommit,
    /// Every attempt runs the commands again, even if it finds the receipt of an earlier one.
    NoReceipts,
    /// Only the responses of the last attempt are kept.
    LastAttemptOnly,
    /// A receipt that may have been evicted counts as absent.
    ForgottenIsAbsent,
    /// A node runs several batches for a key at a time.
    ConcurrentBatches,
    /// A round that changes nothing skips the accept once a majority agrees, instead of all owners.
    ShortcutAtMajority,
    /// A proposer continues from its last proposal without a prepare.
    SkipPrepare,
    /// After a promise is evicted, the acceptor accepts ballots that the promise would have
    /// rejected.
    NoFloor,
    /// After a restart, an acceptor ignores its persisted upper bound on promised rounds.
    NoCeiling,
    /// An accept is acknowledged before it is synced.
    AcceptUnsynced,
    /// A commit is acknowledged before it is synced.
    CommitUnsynced,
    /// Ballots are ordered by round alone, without the version of the partition's entry.
    BallotWithoutVersion,
    /// After the partition's owners change, a proposer resends its accept without a new prepare.
    AcceptUnderNewerVersion,
    /// A partition move copies the record without its register.
    CopyWithoutRegister,
    /// A resize counts plain majorities of all its slots, instead of joint quorums.
    ResizeWithoutJointQuorum,
    /// A moving replica slot counts an accept by its old owner without one by its new owner.
    AcceptAtOldOwnerOnly,
    /// A node with a wiped or rolled-back volume keeps voting without being rebuilt.
    LostDiskVotes,
    /// Reclaim erases a record with an open proposal.
    EraseOpenProposal,
    /// Reclaim prunes the causal context of a record with an open proposal.
    PruneOpenProposal,
    /// Writes carry no expiry timeline, so an expired record that one owner has not yet erased
    /// affects later writes.
    NoTimeline,
    /// Each attempt takes the current reclaim generation instead of keeping the batch's first one.
    RetryInFreshGeneration,
    /// An atomic write takes its timestamp from the clock.
    RankByClock,
    /// An atomic write takes the timestamp after the one that it read.
    RankByNextTimestamp,
    /// An atomic write takes the timestamp that it read, under an unrelated actor.
    RankWithoutOrigin,
    /// An atomic write's timestamp follows that of a TTL write that it read, not only that of the
    /// value.
    RankAfterTtl,
    /// The timestamp of an atomic write may lag the clock by more than [`WINDOW_MAX_MS`].
    RankWithoutWindow,
    /// A round that finds the key expired does not write the expiry.
    ExpiryNotWritten,
    /// A replica reports no newer siblings to a plain SET that it has already seen superseded.
    SilentWhenCovered,
    /// A plain SET waits only for a write quorum, and not also for a read quorum.
    SetSkipsReadQuorum,
}

/// The guarantee that a history is checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// Values and TTLs are linearizable.
    Linearizable,
    /// Only values are linearizable. TTLs are set by plain commands, and never expire.
    Values,
    /// Each increment, field, member or sibling is visible from its acknowledgement until its
    /// removal, and is removed only once.
    Elements,
}

#[derive(Clone, Copy, Debug)]
pub struct Family {
    pub name: &'static str,
    pub guarantee: Guarantee,
    pub atomic: &'static [Verb],
    pub plain: &'static [Verb],
    pub owners: usize,
    pub commands: usize,
    pub keeps_siblings: bool,
    /// The TTL that two in three writes carry, or 0 for none.
    pub ttl_ms: u64,
    /// The maximum clock skew.
    pub skew_ms: u64,
    /// Whether partitions move and disks are lost.
    pub moves: bool,
    /// Whether slots are also added, removed and given up, so that there are one to five.
    pub resizes: bool,
    /// Whether tombstones are erased and causal contexts pruned.
    pub reclaim: bool,
    /// Whether each batch has a new proposer ID, as after a restart. Some proposers then stall
    /// until their receipts are evicted.
    pub many_proposers: bool,
    /// Whether half of the proposers give up just before the commit, leaving proposals open.
    pub abandons: bool,
}

impl Family {
    pub fn has_plain_writes(&self) -> bool {
        self.plain.iter().any(|verb| *verb != Get)
    }
}

const BASE: Family = Family {
    name: "",
    guarantee: Guarantee::Linearizable,
    atomic: &[SetNx, CompareAndSet, GetDel, Append, Append, Get],
    plain: &[Get],
    owners: 3,
    commands: 20,
    keeps_siblings: false,
    ttl_ms: 0,
    skew_ms: 40,
    moves: false,
    resizes: false,
    reclaim: false,
    many_proposers: false,
    abandons: false,
};
const MERGING: Family = Family { guarantee: Guarantee::Elements, ..BASE };
const EVERY_TYPE: &[Verb] = &[
    Get,
    Set,
    SetNx,
    SetKeepTtl,
    Append,
    IncrBy,
    Del,
    Del,
    GetDel,
    Expire,
    Persist,
    HSet,
    HSetNx,
    HIncrBy,
    HDel,
    SAdd,
    SRem,
    SPop,
    Release,
    RenameField,
    Recreate,
];
const CONDITIONS: &[Verb] = &[PutIfMatch, PutIfMatch, PutIfNoneMatch, DeleteIfMatch, Get];

pub const STRINGS: Family = Family { name: "strings", skew_ms: 5 * WINDOW_MAX_MS, ..BASE };
pub const HASHES: Family = Family {
    name: "hashes",
    atomic: &[HSet, HSetNx, HSetNx, HIncrBy, HDel, HDel, RenameField, Release, Get],
    reclaim: true,
    ..BASE
};
pub const SETS: Family =
    Family { name: "sets", atomic: &[SAdd, SAdd, SPop, SPop, SRem, Get], moves: true, ..BASE };
pub const SORTED_SETS: Family = Family {
    name: "sorted sets",
    atomic: &[ZAdd, ZAddNx, ZIncrBy, ZIncrBy, ZRem, ZPop, LPush, Del, Expire, Get],
    ttl_ms: 150,
    reclaim: true,
    ..BASE
};
pub const LISTS: Family = Family {
    name: "lists",
    atomic: &[LPush, LPush, LPush, RPop, RPop, LTrim, Expire, Persist, Get],
    ttl_ms: 150,
    moves: true,
    reclaim: true,
    ..BASE
};
pub const TYPES: Family =
    Family { name: "types", atomic: EVERY_TYPE, ttl_ms: 150, reclaim: true, ..BASE };
pub const LOCKS: Family = Family {
    name: "locks",
    atomic: &[SetNx, SetNx, CompareAndSet, Release, Expire, Persist, SetKeepTtl, Get, Get],
    ttl_ms: 60,
    ..BASE
};
pub const WATCHES: Family = Family {
    name: "watches",
    atomic: &[Watch, Watch, Exec, Exec, Exec, SetNx, GetDel],
    ttl_ms: 200,
    ..BASE
};
pub const SIBLINGS: Family = Family {
    name: "siblings",
    atomic: CONDITIONS,
    keeps_siblings: true,
    ttl_ms: 100,
    reclaim: true,
    ..BASE
};
pub const MOVES: Family = Family { name: "moves", moves: true, ..BASE };
pub const RECLAIM: Family =
    Family { name: "reclaim", atomic: &[SetNx, GetDel, GetDel, Get], reclaim: true, ..BASE };
pub const ABANDONED: Family = Family {
    name: "abandoned",
    atomic: &[SetNx, GetDel, Get, Get, Get],
    plain: &[],
    abandons: true,
    ..RECLAIM
};
pub const RECEIPTS: Family =
    Family { name: "receipts", commands: 30, many_proposers: true, ..BASE };

pub const MIXED: Family = Family { name: "mixed", plain: &[Get, Get, Set, Set, Del], ..BASE };
pub const MIXED_LOCKS: Family = Family { name: "mixed locks", plain: MIXED.plain, ..LOCKS };
pub const MIXED_WATCHES: Family =
    Family { name: "mixed watches", plain: &[Get, Set, Del], ttl_ms: 0, ..WATCHES };
pub const MIXED_TYPES: Family = Family {
    name: "mixed types",
    atomic: &[HSetNx, HIncrBy, HDel, SAdd, SPop, Del, Del, Append, Get],
    plain: &[Get, Get, Set, Set],
    ..BASE
};
pub const PLAIN_EXPIRE: Family = Family {
    name: "plain EXPIRE",
    guarantee: Guarantee::Values,
    atomic: &[CompareAndSet, Append, SetKeepTtl, Persist, Get],
    plain: &[Get, Set, Set, Expire, Expire],
    ttl_ms: 1 << 40,
    ..BASE
};
/// Unlike a hash, a list is linearizable with a plain DEL.
pub const MIXED_LISTS: Family =
    Family { name: "mixed lists", atomic: &[LPush, LPush, LPush, RPop, LTrim, Get], ..MIXED };
pub const LISTS_WITH_PLAIN_EXPIRE: Family = Family {
    name: "lists with plain EXPIRE",
    atomic: MIXED_LISTS.atomic,
    plain: &[Get, Del, Expire, Expire],
    ..PLAIN_EXPIRE
};
pub const PLAIN: Family = Family { name: "plain", atomic: &[], moves: true, skew_ms: 400, ..MIXED };
pub const ALL: Family = Family { name: "all", moves: true, reclaim: true, ..MIXED };
pub const FIVE: Family = Family { name: "five", owners: 5, ..ALL };

pub const COUNTERS: Family = Family {
    name: "counters",
    atomic: &[GetDel, IncrBy, Get],
    plain: &[IncrBy, IncrBy, Get],
    moves: true,
    ..MERGING
};
pub const FIELDS: Family = Family {
    name: "fields",
    atomic: &[HSetNx, HIncrBy, HDel, Del, Get],
    plain: &[HSet, HSet, HIncrBy, HIncrBy, HDel, Get],
    reclaim: true,
    ..MERGING
};
pub const MEMBERS: Family = Family {
    name: "members",
    atomic: &[SPop, SPop, SAdd, Get],
    plain: &[SAdd, SAdd, SRem, SRem, Del, Get],
    reclaim: true,
    ..MERGING
};
pub const SCORES: Family = Family {
    name: "scores",
    atomic: &[ZAddNx, ZIncrBy, ZRem, Del, Get],
    plain: &[ZAdd, ZAdd, ZIncrBy, ZIncrBy, ZRem, Get],
    ..FIELDS
};
pub const POPS: Family = Family {
    name: "pops",
    atomic: &[ZPop, ZPop, ZAdd, Get],
    plain: &[ZAdd, ZAdd, ZRem, Del, Get],
    ..MEMBERS
};
pub const PLAIN_SIBLINGS: Family = Family {
    name: "plain siblings",
    atomic: CONDITIONS,
    plain: &[Put, Put, Get],
    keeps_siblings: true,
    moves: true,
    reclaim: true,
    ..MERGING
};
pub const RESETS: Family = Family {
    name: "resets",
    atomic: &[IncrBy, IncrBy, Get],
    plain: &[IncrBy, IncrBy, Del],
    ..MERGING
};

/// Checked against a stronger guarantee than Kvasir gives, so it is expected to fail.
pub const PLAIN_DEL_OF_HASHES: Family = Family { name: "plain DEL", plain: &[Del, Get], ..HASHES };

pub const ATOMIC_ONLY: &[Family] = &[
    STRINGS,
    HASHES,
    SETS,
    SORTED_SETS,
    LISTS,
    TYPES,
    LOCKS,
    WATCHES,
    SIBLINGS,
    MOVES,
    RECLAIM,
    ABANDONED,
    RECEIPTS,
];
pub const WITH_OVERWRITES: &[Family] = &[
    MIXED,
    MIXED_LOCKS,
    MIXED_WATCHES,
    MIXED_TYPES,
    PLAIN_EXPIRE,
    MIXED_LISTS,
    LISTS_WITH_PLAIN_EXPIRE,
    PLAIN,
    ALL,
    FIVE,
];
pub const WITH_MERGES: &[Family] =
    &[COUNTERS, FIELDS, RESETS, MEMBERS, SCORES, POPS, PLAIN_SIBLINGS];

pub const RESIZES: Family = Family { name: "resizes", resizes: true, ..MOVES };
pub const WITH_RESIZES: &[Family] = &[
    RESIZES,
    Family { name: "resized locks", moves: true, resizes: true, ..RECLAIM },
    Family { name: "resized counters", resizes: true, ..COUNTERS },
    Family { name: "resized all", resizes: true, ..ALL },
];
