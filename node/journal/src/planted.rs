//! Weakened rules that the model and the simulations switch on, and must then refute.

use std::cell::Cell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// An acceptor takes a batch below its promise.
    IgnorePromise,
    /// An acceptor serves a ballot of an older routing version.
    IgnoreVersion,
    /// An acceptor acknowledges a batch before its sync.
    AckUnsynced,
    /// A candidate keeps its own journal.
    OwnJournal,
    /// A write is answered before its batch is committed.
    ReplyEarly,
    /// A read does not wait for the commit of what it saw.
    DirtyRead,
    /// A read is answered without a confirmation of the ballot.
    NoConfirmation,
    /// A sender that counts as a vote does not check its promise.
    NoSenderVote,
    /// Receipts are not in the journal.
    NoReceipts,
    /// A leader runs a copy that was addressed to another ballot.
    AnyBallot,
    /// A leader runs a copy after it has seen a later one.
    OldCopy,
    /// A change goes to the owners before it is committed.
    StoreEarly,
    /// A change leaves the journal before it is stored.
    TrimEarly,
    /// A record leaves the cache before it is stored.
    EvictEarly,
    /// A load counts although its key was written meanwhile.
    LateLoad,
    /// A load counts although a tombstone may have been erased between two of its replies.
    LoadAcrossErasure,
    /// A request that finds a key expired does not delete it.
    SilentExpiry,
    /// A leader keeps its cache although another has led in between.
    KeepCache,
    /// A new leader continues the versions of its journal, whatever the epoch and the time.
    LowVersions,
    /// A splice lets the earlier ones of its record leave the journal.
    TrimSplices,
    /// A run counts although it has met something unloaded.
    CountIncomplete,
    /// What was loaded for a request may be evicted before that ends.
    EvictWanted,
    /// A request that has to wait again and again does not hold its keys.
    NoHolding,
    /// Scripts load only what their own last run has lacked.
    NoRehearsal,
    /// A report ends the receipts of the requests that are parked.
    ForgetParked,
    /// A withdrawn request is answered without a look at the receipts.
    WithdrawBlindly,
    /// A listing is not corrected by the changes since it began.
    StaleListing,
}

thread_local! {
    static CURRENT: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Plants a bug on this thread. Has no effect without the feature `planted-bugs`.
pub fn plant(bug: Option<Bug>) {
    CURRENT.set(bug);
}

#[inline(always)]
pub fn is_planted(bug: Bug) -> bool {
    cfg!(feature = "planted-bugs") && CURRENT.get() == Some(bug)
}
