//! Picks file numbers that have never been used on this disk.
//!
//! A file's number is part of every checksum in it, so that an intact block from another file is
//! rejected. That works only if numbers are never reused. Continuing from the manifest's highest
//! number is not enough: a power loss may leave nothing of a file but its blocks, and a new store
//! may replace an older one. If the disk then returned an old block at the same offset under the
//! same number, reads would return stale values.
//!
//! A new store therefore starts at a random number. Each later startup skips more numbers than the
//! previous process can have used without listing them in the manifest, plus a random amount.

use std::hash::{BuildHasher, RandomState};

/// An upper bound on the files that a process creates before the manifest lists one of them.
const MAX_UNLISTED_FILES: u64 = 1 << 20;

pub(crate) fn random_bits() -> u64 {
    RandomState::new().hash_one(MAX_UNLISTED_FILES)
}

/// Returns the first file number for this startup. `last` is the highest known number, or 0 for a
/// new store. If `random` is 0, numbers are consecutive.
pub(crate) fn first_after(last: u64, random: u64) -> u64 {
    match (last, random) {
        (_, 0) => last + 1,
        // Start in the lowest quarter, which leaves numbers for four million startups.
        (0, _) => 1 + (random >> 2),
        _ => last + MAX_UNLISTED_FILES + (random >> 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_numbers_increase_and_skip_possibly_used_ones() {
        assert_eq!([first_after(0, 0), first_after(7, 0)], [1, 8]);
        assert_ne!(random_bits(), random_bits());
        let mut last = 0;
        for _ in 0..1_000 {
            let next = first_after(last, random_bits());
            assert!(last == 0 || next >= last + MAX_UNLISTED_FILES, "{last} {next}");
            last = next;
        }
        assert!(last < 1 << 63);
    }
}
