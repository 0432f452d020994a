//! A deliberate bug that simulations switch on through `kvasir::planted`.

use std::cell::Cell;

thread_local! {
    /// Whether a TTL change is taken to precede an expiry unless it ranks above it.
    pub static RANK_AS_TIME: Cell<bool> = const { Cell::new(false) };
}
