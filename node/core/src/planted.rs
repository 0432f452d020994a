//! Deliberate bugs that simulations switch on through `kvasir_server::planted`.

use std::cell::Cell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A TTL change is taken to precede an expiry unless it ranks above it.
    RankAsTime,
    /// The merge of a recovery waits for a corrupted holder, whose rebuild waits for the merge.
    MergeAwaitsCorrupted,
    /// The way back from a cancelled change of factors also evens out the table.
    UndoRebalances,
}

thread_local! {
    static CURRENT: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Plants a bug on this thread. Has no effect without the feature `planted-bugs`.
pub fn plant(bug: Option<Bug>) {
    CURRENT.set(bug);
}

#[inline(always)]
pub(crate) fn is_planted(bug: Bug) -> bool {
    cfg!(feature = "planted-bugs") && CURRENT.get() == Some(bug)
}
