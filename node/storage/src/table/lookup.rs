//! Lookup arguments and results, and the state that all tables of a store share.

use super::block::key_prefix;
use super::bloom_filter;
use super::index::ResidentBudget;
use crate::cache::BlockCache;
use crate::striped::Striped;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Whether a lookup may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// Use only memory and the page cache, and report if a disk read is needed.
    CachedOnly,
    /// Read from disk if necessary.
    Blocking,
    /// Like `Blocking`, but fail instead of loading a data block of more than this many bytes.
    UpTo(usize),
}

impl ReadMode {
    /// Returns whether loading `bytes` would exceed the limit of [`Self::UpTo`].
    pub(crate) fn forbids(self, bytes: usize) -> bool {
        matches!(self, Self::UpTo(limit) if bytes > limit)
    }
}

/// The stage of a lookup that found the key absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// The key lies outside the table's key range.
    Range,
    /// The Bloom filter excludes it.
    Filter,
    /// The index has no block that could contain the key.
    Index,
    /// The candidate block does not contain the key, so the filter gave a false positive.
    Block,
}

/// The result of a lookup in one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The table holds no entry under this key.
    Absent(Absence),
    /// The newest entry under this key.
    Found {
        seq: u64,
        /// The value, sharing its block's memory, or `None` for an erase marker.
        value: Option<Bytes>,
    },
    /// A disk read is needed. Retry with [`ReadMode::Blocking`] on a thread that may block.
    NeedsDisk,
}

/// An encoded key with its filter hash, which is computed once for lookups in several tables.
#[derive(Clone, Copy, Debug)]
pub struct Probe<'a> {
    pub(super) key: &'a [u8],
    pub(super) hash: u64,
    pub(super) prefix: u64,
}

impl<'a> Probe<'a> {
    pub fn new(key: &'a [u8]) -> Self {
        Probe { key, hash: bloom_filter::filter_hash(key), prefix: key_prefix(key) }
    }
}

/// Counters for all tables of a store. Striped, so that threads do not share a cache line.
#[derive(Debug, Default)]
pub struct TableCounters {
    stripes: Striped<StripeCounters>,
}

#[derive(Debug, Default)]
struct StripeCounters {
    found: AtomicU64,
    filter_negatives: AtomicU64,
    filter_false_positives: AtomicU64,
    needs_disk: AtomicU64,
    blocks_read: AtomicU64,
    bytes_read: AtomicU64,
    filter_faults: AtomicU64,
    damaged_blocks: AtomicU64,
}

/// A snapshot of [`TableCounters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableStats {
    /// Lookups within a table's key range, excluding those counted in `needs_disk`.
    pub lookups: u64,
    /// Lookups that found an entry.
    pub found: u64,
    /// Lookups that the Bloom filter ruled out.
    pub filter_negatives: u64,
    /// Lookups that passed the filter and found nothing.
    pub filter_false_positives: u64,
    /// Lookups that needed a disk read but could not block.
    pub needs_disk: u64,
    /// Blocks of any kind read from a file by lookups and at open (page cache or device).
    pub blocks_read: u64,
    /// Bytes of those blocks.
    pub bytes_read: u64,
    /// Filter pages that could not be used.
    pub filter_faults: u64,
    /// Data or index blocks that failed verification.
    pub damaged_blocks: u64,
}

impl TableCounters {
    pub fn stats(&self) -> TableStats {
        let sum = |pick: fn(&StripeCounters) -> &AtomicU64| self.stripes.sum(pick);
        let found = sum(|counts| &counts.found);
        let filter_negatives = sum(|counts| &counts.filter_negatives);
        let filter_false_positives = sum(|counts| &counts.filter_false_positives);
        TableStats {
            lookups: found + filter_negatives + filter_false_positives,
            found,
            filter_negatives,
            filter_false_positives,
            needs_disk: sum(|counts| &counts.needs_disk),
            blocks_read: sum(|counts| &counts.blocks_read),
            bytes_read: sum(|counts| &counts.bytes_read),
            filter_faults: sum(|counts| &counts.filter_faults),
            damaged_blocks: sum(|counts| &counts.damaged_blocks),
        }
    }

    pub(super) fn count_read(&self, bytes: usize) {
        let counts = self.stripes.local();
        counts.blocks_read.fetch_add(1, Relaxed);
        counts.bytes_read.fetch_add(bytes as u64, Relaxed);
    }

    pub(super) fn count_filter_fault(&self) {
        self.stripes.local().filter_faults.fetch_add(1, Relaxed);
    }

    pub(super) fn count_damage(&self) {
        self.stripes.local().damaged_blocks.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_filtered(&self, lookups: u64) {
        self.stripes.local().filter_negatives.fetch_add(lookups, Relaxed);
    }

    pub(super) fn count_lookup(&self, result: &Lookup) {
        let counts = self.stripes.local();
        let counter = match result {
            Lookup::Absent(Absence::Range) => return,
            Lookup::Absent(Absence::Filter) => &counts.filter_negatives,
            Lookup::Absent(_) => &counts.filter_false_positives,
            Lookup::Found { .. } => &counts.found,
            Lookup::NeedsDisk => &counts.needs_disk,
        };
        counter.fetch_add(1, Relaxed);
    }
}

/// State shared by all tables of a store.
#[derive(Clone)]
pub struct TableContext {
    pub cache: Arc<BlockCache>,
    /// Memory for resident indexes and filters.
    pub resident: Arc<ResidentBudget>,
    pub counters: Arc<TableCounters>,
}

impl TableContext {
    /// Creates a block cache of `cache_bytes`, and a budget for in-memory indexes and filters.
    pub fn new(cache_bytes: u64, resident_bytes: u64) -> Self {
        TableContext {
            cache: BlockCache::new(cache_bytes),
            resident: ResidentBudget::new(resident_bytes),
            counters: Arc::default(),
        }
    }
}
