//! The block cache: verified blocks in memory, with a hard limit in bytes.
//!
//! With a plain LRU, one scan over cold data would evict every hot block. Three measures prevent
//! that:
//!
//! - `quick_cache` evicts like S3-FIFO (Yang et al. 2023): a new entry must be hit again before it
//!   can displace a hot one.
//! - Scans and compactions bypass the cache.
//! - Once the cache is full, a data block that is in the page cache is admitted only on its second
//!   miss within a short time. This is the doorkeeper of TinyLFU (Einziger et al. 2017).
//!
//! Keys are (table id, offset). Table ids are never reused, so entries cannot be stale, and blocks
//! of removed tables age out. The hash is fixed, so two runs with the same seed evict the same
//! blocks.
//!
//! Invariant: the total weight (content plus a fixed overhead per entry) never exceeds the
//! capacity. A block larger than a shard is not cached.

use crate::striped::Striped;
use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

/// Overhead charged per entry for the key, the handle and the cache's bookkeeping.
const ENTRY_BYTES: u64 = 128;
/// Minimum size of a shard. A smaller one would reject ordinary large values.
const SHARD_MIN_BYTES: u64 = 8 << 20;
/// More shards give no benefit on the machines we run on.
const SHARDS_MAX: u64 = 32;
/// The doorkeeper has one slot per this many blocks of capacity. With more slots, it would remember
/// misses for so long that randomly scattered lookups would be admitted.
const BLOCKS_PER_MISS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct BlockKey {
    table: u64,
    offset: u64,
}

#[derive(Clone)]
struct ByteWeighter;

impl Weighter<BlockKey, Bytes> for ByteWeighter {
    fn weight(&self, _: &BlockKey, content: &Bytes) -> u64 {
        ENTRY_BYTES + content.len() as u64
    }
}

/// A fixed 64-bit mixer over the two words of a [`BlockKey`].
#[derive(Clone, Copy, Default)]
struct MixHasher(u64);

impl Hasher for MixHasher {
    fn finish(&self) -> u64 {
        let mut x = self.0;
        x = (x ^ (x >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        x ^ (x >> 29)
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(0xff51_afd7_ed55_8ccd);
    }
}

#[derive(Clone, Copy, Default)]
struct FixedState;

impl BuildHasher for FixedState {
    type Hasher = MixHasher;

    fn build_hasher(&self) -> MixHasher {
        MixHasher::default()
    }
}

/// Block cache metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Lookups served from the cache.
    pub hits: u64,
    /// Lookups that found nothing.
    pub misses: u64,
    /// Blocks offered to the cache after a read.
    pub inserts: u64,
    /// Blocks currently cached.
    pub entries: u64,
    /// Total weight of the cached blocks.
    pub bytes: u64,
    /// The bound on `bytes`.
    pub capacity_bytes: u64,
}

/// Verified blocks by table and offset, shared by all tables of a store.
pub struct BlockCache {
    cache: Option<Cache<BlockKey, Bytes, ByteWeighter, FixedState>>,
    capacity: u64,
    /// Whether the cache has ever been full.
    full: AtomicBool,
    /// The doorkeeper: a hash tag for each recently missed block. A later miss may overwrite a tag.
    recent_misses: Box<[AtomicU16]>,
    counts: Striped<Counts>,
}

#[derive(Default)]
struct Counts {
    hits: AtomicU64,
    misses: AtomicU64,
    inserts: AtomicU64,
}

impl BlockCache {
    /// Creates a cache of at most `capacity_bytes`. Zero disables caching.
    pub fn new(capacity_bytes: u64) -> Arc<Self> {
        let shards = (capacity_bytes / SHARD_MIN_BYTES).clamp(1, SHARDS_MAX);
        // Rounded down to a power of two: the cache would round up and make the shards too small.
        let shards = 1usize << shards.ilog2();
        let items = (capacity_bytes / 4096).max(16) as usize;
        let options = OptionsBuilder::new()
            .shards(shards)
            .estimated_items_capacity(items)
            .weight_capacity(capacity_bytes)
            .build();
        let cache = options.ok().filter(|_| capacity_bytes > 0).map(|options| {
            Cache::with_options(options, ByteWeighter, FixedState, DefaultLifecycle::default())
        });
        Arc::new(BlockCache {
            cache,
            capacity: capacity_bytes,
            full: AtomicBool::new(false),
            recent_misses: (0..items / BLOCKS_PER_MISS).map(|_| AtomicU16::new(0)).collect(),
            counts: Striped::default(),
        })
    }

    pub fn stats(&self) -> CacheStats {
        CacheStats {
            hits: self.counts.sum(|counts| &counts.hits),
            misses: self.counts.sum(|counts| &counts.misses),
            inserts: self.counts.sum(|counts| &counts.inserts),
            entries: self.cache.as_ref().map_or(0, |cache| cache.len() as u64),
            bytes: self.cache.as_ref().map_or(0, |cache| cache.weight()),
            capacity_bytes: self.capacity,
        }
    }

    pub(crate) fn get(&self, table: u64, offset: u64) -> Option<Bytes> {
        let found = self.cache.as_ref().and_then(|cache| cache.get(&BlockKey { table, offset }));
        let counts = self.counts.local();
        let counter = if found.is_some() { &counts.hits } else { &counts.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        found
    }

    /// Whether to cache a block that just missed and is cheap to read again.
    pub(crate) fn should_admit(&self, table: u64, offset: u64) -> bool {
        let Some(cache) = &self.cache else { return false };
        if !self.full.load(Ordering::Relaxed) {
            // Count 15/16 as full, because shards fill unevenly and never completely.
            if cache.weight() < self.capacity - self.capacity / 16 {
                return true;
            }
            self.full.store(true, Ordering::Relaxed);
        }
        let hash = FixedState.hash_one(BlockKey { table, offset });
        let (slot, tag) =
            (&self.recent_misses[(hash >> 16) as usize % self.recent_misses.len()], hash as u16);
        let missed_before = slot.load(Ordering::Relaxed) == tag;
        slot.store(tag, Ordering::Relaxed);
        missed_before
    }

    /// Offers a verified block to the cache. `content` must own its memory, because a slice would
    /// keep more bytes alive than are charged.
    pub(crate) fn insert(&self, table: u64, offset: u64, content: Bytes) {
        if let Some(cache) = &self.cache {
            cache.insert(BlockKey { table, offset }, content);
            self.counts.local().inserts.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(bytes: usize) -> Bytes {
        Bytes::from(vec![1; bytes])
    }

    #[test]
    fn cache_never_exceeds_its_capacity() {
        let cache = BlockCache::new(1 << 20);
        for i in 0..5000u64 {
            cache.insert(i % 7, i, page((i as usize * 37) % 9000));
            assert!(cache.stats().bytes <= 1 << 20);
        }
        cache.insert(1, 1, page(2 << 20));
        assert!(cache.get(1, 1).is_none());
        assert!(cache.stats().bytes <= 1 << 20);
        assert!(cache.stats().entries > 100);
    }

    #[test]
    fn hot_blocks_survive_a_flood_of_cold_ones() {
        let cache = BlockCache::new(1 << 20);
        let hot = |cache: &BlockCache| (0..50u64).filter(|i| cache.get(1, *i).is_some()).count();
        for i in 0..50 {
            cache.insert(1, i, page(4096));
        }
        for _ in 0..3 {
            assert_eq!(hot(&cache), 50);
        }
        for i in 0..10_000u64 {
            cache.insert(2, i, page(4096));
        }
        assert!(hot(&cache) >= 45, "{} of 50 left", hot(&cache));
    }

    #[test]
    fn cache_with_zero_capacity_stores_nothing() {
        let cache = BlockCache::new(0);
        cache.insert(1, 0, page(10));
        assert!(cache.get(1, 0).is_none());
        assert_eq!(cache.stats().entries, 0);
    }

    #[test]
    fn cache_eviction_is_deterministic() {
        let (a, b) = (BlockCache::new(200_000), BlockCache::new(200_000));
        for i in 0..3000u64 {
            for cache in [&a, &b] {
                if cache.get(i % 3, i * 7 % 100).is_none() {
                    cache.insert(i % 3, i * 7 % 100, page(3000));
                }
            }
        }
        assert_eq!(a.stats(), b.stats());
    }
}
