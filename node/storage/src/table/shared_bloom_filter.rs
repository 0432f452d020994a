//! An in-memory Bloom filter shared by several level 0 SSTables.
//!
//! The tables of level 0 overlap, so a lookup asks the filter of each, and waits for the slowest of as many cache lines.
//! Tables that are flushed one after the other therefore also put their keys into a filter that they share: one line
//! rules all of them out. Its blocks are those of [`filter`](super::bloom_filter).
//!
//! Invariant: bits are only ever set, and a table's are set before any reader gets to see the table. So what a failed
//! flush or a table that is gone left in it costs a look at the tables' own filters, and never hides a key.

use super::bloom_filter::{BLOCK_BYTES, bits_of, block_of};
use super::index::{Reservation, ResidentBudget};
use super::lookup::Probe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

/// Once it is full 0.6 % of absent keys pass, which the tables' own filters then meet.
const BITS_PER_KEY: usize = 12;

/// A block, so placed that it lies in one cache line.
#[derive(Default)]
#[repr(align(32))]
struct Line([AtomicU32; 8]);

/// A filter that one thread adds to while others ask it.
pub(crate) struct SharedFilter {
    row: Box<[Line]>,
    /// How many more keys it takes.
    room: AtomicUsize,
    _held: Reservation,
}

impl SharedFilter {
    /// An empty one for so many keys; `None` if the budget has no room for it.
    pub(crate) fn new(keys: usize, budget: &Arc<ResidentBudget>) -> Option<Self> {
        let blocks = keys.checked_mul(BITS_PER_KEY)?.div_ceil(8 * BLOCK_BYTES).max(1);
        // The upper half of a hash must be able to name every block.
        let held = budget.reserve(u64::from(u32::try_from(blocks).ok()?) * BLOCK_BYTES as u64)?;
        let row = (0..blocks).map(|_| Line::default()).collect();
        Some(Self { row, room: AtomicUsize::new(keys), _held: held })
    }

    /// Adds keys by their [`filter_hash`](super::filter_hash); none, and `false`, if not all have room.
    pub(crate) fn add(&self, hashes: &[u64]) -> bool {
        let less = |room: usize| room.checked_sub(hashes.len());
        if self.room.fetch_update(Relaxed, Relaxed, less).is_err() {
            return false;
        }
        for hash in hashes {
            for (word, bit) in self.line(*hash).0.iter().zip(bits_of(*hash)) {
                // A store runs one flush at a time: no other bit can come between, and no locked instruction is needed.
                word.store(word.load(Relaxed) | bit, Relaxed);
            }
        }
        true
    }

    /// As [`Table::touch`](super::Table::touch).
    #[inline]
    pub(crate) fn touch(&self, probe: &Probe<'_>) -> u8 {
        self.line(probe.hash).0[0].load(Relaxed) as u8
    }

    /// Whether the key was surely never added.
    #[inline]
    pub(crate) fn excludes(&self, probe: &Probe<'_>) -> bool {
        let words = self.line(probe.hash).0.iter().zip(bits_of(probe.hash));
        words.fold(0, |missing, (word, bit)| missing | (!word.load(Relaxed) & bit)) != 0
    }

    #[inline]
    fn line(&self, hash: u64) -> &Line {
        &self.row[block_of(hash, self.row.len() as u64) as usize]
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
    fn no_key_is_missed_and_few_strangers_pass_when_it_is_full() {
        let filter = SharedFilter::new(50_000, &ResidentBudget::new(1 << 20)).unwrap();
        assert!(filter.add(&hashes(0..30_000)));
        assert!(!filter.add(&hashes(50_000..70_001)));
        assert!(filter.add(&hashes(30_000..50_000)));
        let passes = |key: &u64| !filter.excludes(&Probe::new(&key.to_be_bytes()));
        assert_eq!((0..50_000).filter(passes).count(), 50_000);
        assert!((50_000..150_000).filter(passes).count() < 750);
    }

    #[test]
    fn its_memory_comes_out_of_the_budget() {
        let budget = ResidentBudget::new(2_000);
        let filter = SharedFilter::new(1_024, &budget).unwrap();
        assert_eq!(budget.used(), 1_536);
        assert!(SharedFilter::new(1_024, &budget).is_none());
        assert!(SharedFilter::new(usize::MAX, &budget).is_none());
        drop(filter);
        assert_eq!(budget.used(), 0);
    }
}
