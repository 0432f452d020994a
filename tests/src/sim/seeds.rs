//! The seeds of random simulations. They are fixed unless `KVASIR_FIRST_SEED` or `KVASIR_SEEDS`,
//! their number, is set. `tests/run seeds` lists the tests that it runs with fresh ones.

use std::ops::Range;

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not `{text}`")))
}

pub fn seeds(default: Range<u64>) -> Range<u64> {
    let first = variable("KVASIR_FIRST_SEED").unwrap_or(default.start);
    first..first + variable("KVASIR_SEEDS").unwrap_or(default.end - default.start)
}

/// Whether a test may miss a fault or code path. Only its own seeds are known to cover them all.
pub fn has_fresh_seeds() -> bool {
    variable("KVASIR_FIRST_SEED").is_some()
}
