//! An in-memory Bloom filter shared by several level 0 SSTables.
//!
//! Level 0 tables overlap, so a lookup checks each table's filter and waits for the slowest of
//! those cache misses. Consecutively flushed tables therefore also add their keys to a shared
//! filter, in which one cache line can rule them all out. The block layout is that of
//! [`filter`](super::bloom_filter).
//!
//! Invariant: bits are never cleared, and a table's bits are set before readers can see the table.
//! Bits left by a failed flush or a deleted table cause a check of the tables' own filters, but
//! never hide a key.

use super::bloom_filter::{BLOCK_BYTES, bit_masks, block_index};
use super::index::{Reservation, ResidentBudget};
use super::lookup::Probe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

/// Gives 0.6 % false positives at capacity, which the tables' own filters then check.
const BITS_PER_KEY: usize = 12;

/// A filter block, aligned so that it lies in one cache line.
#[derive(Default)]
#[repr(align(32))]
struct AlignedBlock([AtomicU32; 8]);

/// A filter with a single writer and concurrent readers.
pub(crate) struct SharedFilter {
    lines: Box<[AlignedBlock]>,
    remaining_keys: AtomicUsize,
    _reservation: Reservation,
}

impl SharedFilter {
    /// Creates an empty filter for `keys` keys, or returns `None` if it does not fit in the budget.
    pub(crate) fn new(keys: usize, budget: &Arc<ResidentBudget>) -> Option<Self> {
        let blocks = keys.checked_mul(BITS_PER_KEY)?.div_ceil(8 * BLOCK_BYTES).max(1);
        // The upper half of a hash must be able to address every block.
        let reservation =
            budget.reserve(u64::from(u32::try_from(blocks).ok()?) * BLOCK_BYTES as u64)?;
        let lines = (0..blocks).map(|_| AlignedBlock::default()).collect();
        Some(Self { lines, remaining_keys: AtomicUsize::new(keys), _reservation: reservation })
    }

    /// Adds keys by their [`filter_hash`](super::filter_hash), or returns false if not all fit.
    pub(crate) fn add(&self, hashes: &[u64]) -> bool {
        let subtract = |remaining_keys: usize| remaining_keys.checked_sub(hashes.len());
        if self.remaining_keys.try_update(Relaxed, Relaxed, subtract).is_err() {
            return false;
        }
        for hash in hashes {
            for (word, bit) in self.line(*hash).0.iter().zip(bit_masks(*hash)) {
                // A plain load and store suffice, because a store runs one flush at a time.
                word.store(word.load(Relaxed) | bit, Relaxed);
            }
        }
        true
    }

    /// Like [`Table::prefetch`](super::Table::prefetch).
    #[inline]
    pub(crate) fn prefetch(&self, probe: &Probe<'_>) -> u8 {
        self.line(probe.hash).0[0].load(Relaxed) as u8
    }

    #[inline]
    pub(crate) fn excludes(&self, probe: &Probe<'_>) -> bool {
        let words = self.line(probe.hash).0.iter().zip(bit_masks(probe.hash));
        words.fold(0, |missing, (word, bit)| missing | (!word.load(Relaxed) & bit)) != 0
    }

    #[inline]
    fn line(&self, hash: u64) -> &AlignedBlock {
        &self.lines[block_index(hash, self.lines.len() as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::super::filter_hash;
    use super::*;

    fn hashes(keys: std::ops::Range<u64>) -> Vec<u64> {
        keys.map(|key| filter_hash(&key.to_be_bytes())).collect()
    }

    #[test]
    fn shared_filter_at_capacity_has_few_false_positives() {
        let filter = SharedFilter::new(50_000, &ResidentBudget::new(1 << 20)).unwrap();
        assert!(filter.add(&hashes(0..30_000)));
        assert!(!filter.add(&hashes(50_000..70_001)));
        assert!(filter.add(&hashes(30_000..50_000)));
        let passes = |key: &u64| !filter.excludes(&Probe::new(&key.to_be_bytes()));
        assert_eq!((0..50_000).filter(passes).count(), 50_000);
        assert!((50_000..150_000).filter(passes).count() < 750);
    }

    #[test]
    fn shared_filter_is_charged_to_resident_budget() {
        let budget = ResidentBudget::new(2_000);
        let filter = SharedFilter::new(1_024, &budget).unwrap();
        assert_eq!(budget.used(), 1_536);
        assert!(SharedFilter::new(1_024, &budget).is_none());
        assert!(SharedFilter::new(usize::MAX, &budget).is_none());
        drop(filter);
        assert_eq!(budget.used(), 0);
    }
}
