//! What a series of histories is about: which commands meet, what else happens, and which rule is left out.

use kvasir_core::atomic::WINDOW_MAX_MS;

use super::commands::Verb::{self, *};

/// A rule left out, to see the search find what it prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weakness {
    /// The rules of the product.
    None,
    /// An accept needs no vote.
    AcceptBelowPromise,
    /// An accept counts without a vote if repair has brought its proposal.
    CarriedCopyVotes,
    /// A fallback node votes while the network is partitioned.
    FallbackVotes,
    /// An open proposal is not adopted.
    IgnoreOpenProposal,
    /// A round that changes nothing does not propose what it read.
    ProposeChangeOnly,
    /// An acceptor merges the proposed set at once.
    ShowAtAccept,
    /// Clients are answered when the proposal is chosen.
    AnswerBeforeCommit,
    /// Every attempt runs the commands.
    NoReceipts,
    /// Only the answers of the last attempt are kept.
    LastAttemptOnly,
    /// A receipt that may have been evicted counts as absent.
    ForgottenIsAbsent,
    /// A node runs several batches for a key at a time.
    ConcurrentBatches,
    /// A majority suffices for the shortcut.
    ShortcutAtMajority,
    /// A proposer goes on from its last proposal without a prepare.
    SkipPrepare,
    /// An evicted promise leaves no floor.
    NoFloor,
    /// A node restarts with a ceiling of 0.
    NoCeiling,
    /// An accept is acknowledged before it is synced.
    AcceptUnsynced,
    /// A commit is.
    CommitUnsynced,
    /// Ballots are ordered by their rounds alone.
    BallotWithoutVersion,
    /// An accept is sent again under a newer version of the entry.
    AcceptUnderNewerVersion,
    /// A move copies the set without its register.
    CopyWithoutRegister,
    /// A moving slot accepts on its old holder alone.
    AcceptAtOldHolderAlone,
    /// A wiped or rolled-back volume votes in its old tenure.
    LostDiskVotes,
    /// Reclaim erases a record with an open proposal.
    EraseOpenProposal,
    /// Reclaim folds rows of such a record.
    FoldOpenProposal,
    /// Writes carry no timeline, so an expired record that one owner has not erased affects them.
    NoTimeline,
    /// Each attempt takes the current generation.
    RetryInFreshGeneration,
    /// An atomic write takes its timestamp from the clock.
    RankByClock,
    /// It takes the timestamp after the one it read.
    RankByNextStamp,
    /// It takes the timestamp that it read, under an unrelated actor.
    RankWithoutOrigin,
    /// It also ranks after a TTL that it read.
    RankAfterTtl,
    /// Its timestamp may lag without limit.
    RankWithoutWindow,
    /// A round that finds the key expired writes nothing for that.
    ExpiryNotWritten,
    /// A replica reports nothing above a plain SET that is covered already.
    SilentWhenCovered,
    /// A plain SET does not wait for a majority of readers.
    SetHearsNoReaders,
}

/// What a history is held to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// One order of all commands explains the values and TTLs.
    Linearizable,
    /// One order explains the values. TTLs are set by plain commands, and never end.
    Values,
    /// Each increment, field, member or sibling is seen from its acknowledgement until it is removed, and removed once.
    Elements,
}

#[derive(Clone, Copy, Debug)]
pub struct Family {
    pub name: &'static str,
    pub promise: Promise,
    pub atomic: &'static [Verb],
    pub plain: &'static [Verb],
    pub owners: usize,
    pub commands: usize,
    pub keeps_siblings: bool,
    /// Of two in three writes; 0 for none.
    pub ttl_ms: u64,
    /// The most that clocks differ.
    pub skew_ms: u64,
    /// Slots move, and disks are lost.
    pub moves: bool,
    /// Tombstones are erased and rows folded.
    pub reclaim: bool,
    /// Each batch has a new proposer, as after a restart, and some stall: their receipts are evicted.
    pub many_proposers: bool,
    /// Half of the proposers give up just before the commit, so proposals stay open.
    pub abandons: bool,
}

impl Family {
    pub fn has_plain_writes(&self) -> bool {
        self.plain.iter().any(|verb| *verb != Get)
    }
}

const BASE: Family = Family {
    name: "",
    promise: Promise::Linearizable,
    atomic: &[SetNx, CompareAndSet, GetDel, Append, Append, Get],
    plain: &[Get],
    owners: 3,
    commands: 20,
    keeps_siblings: false,
    ttl_ms: 0,
    skew_ms: 40,
    moves: false,
    reclaim: false,
    many_proposers: false,
    abandons: false,
};
const MERGING: Family = Family { promise: Promise::Elements, ..BASE };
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
    promise: Promise::Values,
    atomic: &[CompareAndSet, Append, SetKeepTtl, Persist, Get],
    plain: &[Get, Set, Set, Expire, Expire],
    ttl_ms: 1 << 40,
    ..BASE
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

/// Held to more than is promised.
pub const PLAIN_DEL_OF_HASHES: Family = Family { name: "plain DEL", plain: &[Del, Get], ..HASHES };

pub const ATOMIC_ONLY: &[Family] =
    &[STRINGS, HASHES, SETS, TYPES, LOCKS, WATCHES, SIBLINGS, MOVES, RECLAIM, ABANDONED, RECEIPTS];
pub const WITH_OVERWRITES: &[Family] =
    &[MIXED, MIXED_LOCKS, MIXED_WATCHES, MIXED_TYPES, PLAIN_EXPIRE, PLAIN, ALL, FIVE];
pub const WITH_MERGES: &[Family] = &[COUNTERS, FIELDS, RESETS, MEMBERS, PLAIN_SIBLINGS];
