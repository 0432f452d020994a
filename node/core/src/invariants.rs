//! A switch for assertions that cost too much for production. Simulations turn it on.

use std::cell::Cell;

thread_local! {
    static ARE_CHECKED: Cell<bool> = const { Cell::new(false) };
}

/// Checks every later merge and tally on this thread. Has no effect without the feature `invariants`.
pub fn check_on_this_thread() {
    ARE_CHECKED.set(true);
}

#[inline(always)]
pub(crate) fn are_checked() -> bool {
    cfg!(test) || (cfg!(feature = "invariants") && ARE_CHECKED.get())
}
