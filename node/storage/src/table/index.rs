//! The in-memory (resident) parts of a table's index and filter.
//!
//! The index maps each data block's *separator*, a key at or above all keys in the block, to the
//! block's location. The top index, with one entry per 8 KiB or so of separators, is always
//! resident. The rest is resident if it fits in a budget shared by all tables of a store, and is
//! otherwise read through the block cache. Memory use is thus bounded by configuration, and small
//! stores never read an index or filter from disk twice.
//!
//! A resident index takes 17 bytes per data block, and keeps only the 8-byte prefix of each
//! separator. Keys begin with a hash, so prefixes are evenly distributed, and an interpolation
//! search touches two or three cache lines where a binary search of the stored index would touch
//! ten. If a key has the same prefix as a longer separator, the lookup falls back to the stored
//! index.

use super::frame::BlockHandle;
use std::cmp::Ordering::{Equal, Greater, Less};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Resident bytes for each data block.
pub(crate) const BYTES_PER_BLOCK: u64 = 17;
/// The length recorded for any separator longer than its prefix.
const LONG_SEPARATOR: u8 = 9;

/// Bytes that all tables of a store together may keep resident.
#[derive(Debug)]
pub struct ResidentBudget {
    limit: u64,
    used: AtomicU64,
}

impl ResidentBudget {
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(ResidentBudget { limit, used: AtomicU64::new(0) })
    }

    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Reserves `bytes`, or returns `None` if that would exceed the limit.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: u64) -> Option<Reservation> {
        let try_add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= self.limit);
        self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, try_add).ok()?;
        Some(Reservation { budget: self.clone(), bytes })
    }
}

/// Bytes reserved from a budget, and released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<ResidentBudget>,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexPosition {
    /// The key is greater than the last separator.
    PastEnd,
    /// The only data block that can contain the key.
    Block(usize),
    /// The prefix is not enough to decide. Use the stored index.
    Ambiguous,
}

/// A table's in-memory index: the separator prefix and the location of each data block.
#[derive(Debug)]
pub(crate) struct ResidentIndex {
    prefixes: Vec<u64>,
    lengths: Vec<u8>,
    /// Start offset of each block. A block ends where the next begins.
    starts: Vec<u64>,
    end: u64,
    _reservation: Reservation,
}

impl ResidentIndex {
    /// Creates an empty index whose first block begins at `start`.
    pub(crate) fn new(start: u64, blocks: usize, reservation: Reservation) -> Self {
        let (prefixes, lengths) = (Vec::with_capacity(blocks), Vec::with_capacity(blocks));
        ResidentIndex {
            prefixes,
            lengths,
            starts: Vec::with_capacity(blocks),
            end: start,
            _reservation: reservation,
        }
    }

    /// Appends a block. Returns false if this index cannot represent it, because it is not adjacent
    /// to the previous block or its separator is out of order.
    pub(crate) fn push(&mut self, separator: &[u8], handle: BlockHandle) -> bool {
        let prefix = super::block::key_prefix(separator);
        let Some(end) = handle.end() else { return false };
        if handle.offset != self.end || self.prefixes.last().is_some_and(|last| *last > prefix) {
            return false;
        }
        self.prefixes.push(prefix);
        self.lengths.push(separator.len().min(usize::from(LONG_SEPARATOR)) as u8);
        self.starts.push(handle.offset);
        self.end = end;
        true
    }

    pub(crate) fn len(&self) -> usize {
        self.prefixes.len()
    }

    /// The exclusive end offset of the last block.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    pub(crate) fn handle(&self, block: usize) -> Option<BlockHandle> {
        let offset = *self.starts.get(block)?;
        let end = self.starts.get(block + 1).copied().unwrap_or(self.end);
        Some(BlockHandle { offset, len: u32::try_from(end - offset).ok()? })
    }

    /// Whether a block's separator equals `key`. `prefix` must be the prefix of `key`.
    pub(crate) fn separator_equals(&self, block: usize, key: &[u8], prefix: u64) -> bool {
        let length = self.lengths.get(block).copied().unwrap_or(LONG_SEPARATOR);
        // Only the prefix of a long separator is resident, so it cannot be compared. That is
        // harmless, because `find` returns `Ambiguous` for any key with that prefix.
        self.prefixes.get(block) == Some(&prefix)
            && length != LONG_SEPARATOR
            && usize::from(length) == key.len()
    }

    /// Finds the first block whose separator is at or above `key`, which has this `prefix`.
    #[inline]
    pub(crate) fn find(&self, key: &[u8], prefix: u64) -> IndexPosition {
        let mut at = self.first_at_or_above(prefix);
        loop {
            match self.prefixes.get(at) {
                None => return IndexPosition::PastEnd,
                Some(separator) if *separator > prefix => return IndexPosition::Block(at),
                Some(_) => {}
            }
            let length = self.lengths[at];
            if length == LONG_SEPARATOR {
                return IndexPosition::Ambiguous;
            }
            // With equal prefixes, the shorter of separator and key is a prefix of the other.
            match usize::from(length).cmp(&key.len()) {
                Less => at += 1,
                Equal | Greater => return IndexPosition::Block(at),
            }
        }
    }

    /// Returns the first block whose separator prefix is at or above `prefix`.
    #[inline]
    fn first_at_or_above(&self, prefix: u64) -> usize {
        let (Some(first), Some(last)) = (self.prefixes.first(), self.prefixes.last()) else {
            return 0;
        };
        if prefix <= *first {
            return 0;
        }
        if prefix > *last {
            return self.prefixes.len();
        }
        // Here first < prefix <= last. Invariant: prefixes[low] < prefix <= prefixes[high].
        let (mut low, mut high) = (0, self.prefixes.len() - 1);
        let span = u128::from(last - first);
        let guess = (u128::from(prefix - first) * high as u128 / span) as usize;
        let (mut at, mut step) = (guess.clamp(1, high), 4);
        // Gallop from the interpolated guess to bracket the position.
        if self.prefixes[at] < prefix {
            while self.prefixes[at] < prefix {
                low = at;
                at = (at + step).min(high);
                step *= 2;
            }
            high = at;
        } else {
            while at > 0 && self.prefixes[at] >= prefix {
                high = at;
                at = at.saturating_sub(step);
                step *= 2;
            }
            low = at;
        }
        low + 1 + self.prefixes[low + 1..high].partition_point(|separator| *separator < prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::block::key_prefix;
    use proptest::prelude::*;

    #[test]
    fn resident_budget_enforces_limit_and_releases_on_drop() {
        let budget = ResidentBudget::new(100);
        let first = budget.reserve(60);
        assert!(first.is_some());
        assert!(budget.reserve(41).is_none());
        assert!(budget.reserve(u64::MAX).is_none());
        drop(first);
        assert_eq!(budget.used(), 0);
        assert!(budget.reserve(100).is_some());
    }

    fn index(separators: &[Vec<u8>]) -> ResidentIndex {
        let reservation = ResidentBudget::new(0).reserve(0).unwrap();
        let mut index = ResidentIndex::new(24, separators.len(), reservation);
        for (i, separator) in separators.iter().enumerate() {
            assert!(index.push(separator, BlockHandle { offset: 24 + i as u64 * 10, len: 10 }));
        }
        index
    }

    proptest! {
        #[test]
        fn resident_index_search_matches_sorted_list(
            mut separators in prop::collection::vec(
                prop_oneof![
                    prop::collection::vec(0u8..3, 0..11),
                    any::<u64>().prop_map(|hash| hash.to_be_bytes()[..5].to_vec()),
                ],
                0..60,
            ),
            probes in prop::collection::vec(
                prop_oneof![
                    prop::collection::vec(0u8..3, 0..12),
                    any::<[u8; 9]>().prop_map(|key| key.to_vec()),
                ],
                1..30,
            ),
        ) {
            separators.sort();
            let index = index(&separators);
            for key in probes.iter().chain(&separators) {
                let wanted = separators.partition_point(|separator| separator < key);
                match index.find(key, key_prefix(key)) {
                    IndexPosition::Block(at) => prop_assert_eq!(at, wanted),
                    IndexPosition::PastEnd => prop_assert_eq!(wanted, separators.len()),
                    IndexPosition::Ambiguous => {
                        let mut same_prefix = separators.iter().filter(|s| key_prefix(s) == key_prefix(key));
                        prop_assert!(same_prefix.any(|separator| separator.len() > 8));
                    }
                }
            }
        }
    }

    #[test]
    fn resident_index_rejects_gaps_and_unsorted_separators() {
        let mut index = index(&[b"b".to_vec(), b"d".to_vec()]);
        assert!(!index.push(b"e", BlockHandle { offset: 45, len: 10 }));
        assert!(!index.push(b"c", BlockHandle { offset: 44, len: 10 }));
        assert!(index.push(b"e", BlockHandle { offset: 44, len: 7 }));
        assert_eq!(index.handle(1), Some(BlockHandle { offset: 34, len: 10 }));
        assert_eq!(index.handle(2), Some(BlockHandle { offset: 44, len: 7 }));
        assert_eq!((index.handle(3), index.end(), index.len()), (None, 51, 3));
    }
}
