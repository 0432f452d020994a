//! The memtable: recent changes in memory, with hash lookup, ordered iteration and a lock per key.
//!
//! Keys begin with a uniformly distributed hash. The memtable splits the hash space into equal
//! ranges, each a hash-table *bucket* of a few keys. (A client's bucket, which is part of the key,
//! is called a *name* here.) A lookup goes straight to its bucket and compares hashes within one
//! cache line, whereas a skip list would take a cache miss per level. The buckets are in key order,
//! and an iterator sorts each one as it reaches it. Skewed hashes cost speed but do not affect
//! ordering (see [`bucket`]).
//!
//! Every version is kept until the memtable is flushed, so that snapshots stay readable. Changes to
//! one key are serialized, with increasing sequence numbers. A frozen memtable never changes.

mod arena;
mod bucket;

use crate::key::{BucketHash, TableKey};
use crate::version::Version;
use arena::{Arena, ArenaEntry};
use bucket::Bucket;
use bytes::Bytes;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// Memory overhead per entry, in addition to its key and value.
const ENTRY_BYTES: usize = 110;
/// Memtable capacity per bucket: about eight keys with small values.
const BUCKET_BYTES: usize = 2_000;
/// More buckets than this would make an empty memtable costly.
const MAX_BUCKETS: usize = 1 << 16;

pub(crate) struct Memtable {
    buckets: Box<[Bucket]>,
    arena: Arena,
    bytes: AtomicUsize,
    /// Time of the first change, or `u64::MAX` if there is none.
    first_ms: AtomicU64,
}

/// An immutable memtable, and the log position at which it ends.
pub(crate) struct FrozenMemtable {
    pub(crate) memtable: Arc<Memtable>,
    /// Every change up to this sequence number is in this memtable, an older one or a table.
    pub(crate) last: u64,
    /// The observer's state at `last`. Taken out once the flush has stored it.
    pub(crate) checkpoint: Mutex<Vec<u8>>,
}

/// Returns the bytes that a version adds to [`Memtable::bytes`].
pub(crate) fn entry_bytes(key: &TableKey, value: Option<&Bytes>) -> usize {
    key.as_bytes().len() + value.map_or(0, Bytes::len) + ENTRY_BYTES
}

/// Returns the bits that a client bucket's name sets in a one-word Bloom filter.
fn name_bits(BucketHash(hash): BucketHash) -> u64 {
    (0..4).fold(0, |bits, i| bits | 1 << (hash >> (6 * i) & 63))
}

impl Memtable {
    /// Creates an empty memtable sized for about `bytes_max` bytes.
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        let buckets = (bytes_max / BUCKET_BYTES).clamp(1, MAX_BUCKETS);
        Arc::new(Self {
            buckets: (0..buckets).map(|_| Bucket::default()).collect(),
            arena: Arena::new(bytes_max),
            bytes: AtomicUsize::new(0),
            first_ms: AtomicU64::new(u64::MAX),
        })
    }

    fn bucket_of(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.buckets.len() as u128) >> 64) as usize
    }

    /// Adds a version, which is a fragment unless `predecessor` is 0. The caller must not change
    /// the same key concurrently.
    pub(crate) fn insert(
        &self,
        key: &TableKey,
        (predecessor, sequence): (u64, u64),
        value: Option<&Bytes>,
        now_ms: u64,
    ) {
        let added = entry_bytes(key, value);
        let (hash, bucket) = (key.hash(), self.bucket_of(key.hash()));
        let entry = self.arena.store(bucket, key.as_bytes(), value);
        self.buckets[bucket].add_name(name_bits(BucketHash::new(key.bucket())));
        self.buckets[bucket].insert(hash, ArenaEntry { predecessor, ..entry }, sequence);
        self.bytes.fetch_add(added, Ordering::Relaxed);
        if now_ms < self.first_ms.load(Ordering::Relaxed) {
            self.first_ms.fetch_min(now_ms, Ordering::Relaxed);
        }
    }

    pub(crate) fn get(&self, key: &TableKey) -> Option<Version> {
        let hash = key.hash();
        self.buckets[self.bucket_of(hash)].newest(hash, key.as_bytes())
    }

    /// Returns the newest version up to `sequence`, joined with its predecessors in this memtable.
    pub(crate) fn get_up_to(self: &Arc<Self>, key: &TableKey, sequence: u64) -> Option<Version> {
        let first = self.as_of(sequence, key.encoded().clone()).narrowed(key.hash(), None).next();
        first.filter(|(found, _)| found == key.encoded()).map(|(_, version)| version)
    }

    /// Prefetches the bucket of `hash` into the CPU cache.
    pub(crate) fn touch(&self, hash: u64) {
        std::hint::black_box(self.buckets[self.bucket_of(hash)].touch());
    }

    /// Iterates over the keys from `from` on in ascending order, each with its newest version up to
    /// `sequence`. Older versions are visited only to join fragments, since a hot key may have a
    /// hundred thousand.
    pub(crate) fn as_of(self: &Arc<Self>, sequence: u64, from: Bytes) -> MemtableIter {
        let mut prefix = [0; 8];
        let prefix_len = from.len().min(8);
        prefix[..prefix_len].copy_from_slice(&from[..prefix_len]);
        let first_bucket = self.bucket_of(u64::from_be_bytes(prefix));
        MemtableIter {
            memtable: self.clone(),
            remaining: first_bucket..self.buckets.len(),
            name_bits: 0,
            sequence,
            from,
            current: Vec::new().into_iter(),
        }
    }

    /// Returns the approximate memory usage.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    /// Returns the age of the first change, or 0 if there is none. A change made before the store's
    /// first tick, `start_ms`, had no clock, and counts from then.
    pub(crate) fn age_ms(&self, now_ms: u64, start_ms: u64) -> u64 {
        match self.first_ms.load(Ordering::Relaxed) {
            u64::MAX => 0,
            first => now_ms.saturating_sub(first.max(start_ms)),
        }
    }
}

/// Iterates over a memtable in key order, copying one bucket at a time.
pub(crate) struct MemtableIter {
    memtable: Arc<Memtable>,
    remaining: std::ops::Range<usize>,
    /// Buckets whose filter lacks these bits are skipped.
    name_bits: u64,
    sequence: u64,
    from: Bytes,
    current: std::vec::IntoIter<(Bytes, Version)>,
}

impl MemtableIter {
    /// Allows the iterator to skip keys with a hash above `last`, or outside the client bucket
    /// `name`.
    pub(crate) fn narrowed(mut self, last: u64, name: Option<BucketHash>) -> Self {
        (self.remaining.end, self.name_bits) =
            (self.memtable.bucket_of(last) + 1, name.map_or(0, name_bits));
        self
    }
}

impl Iterator for MemtableIter {
    type Item = (Bytes, Version);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(item) = self.current.next() {
                return Some(item);
            }
            let mut remaining = self.remaining.by_ref().map(|at| &self.memtable.buckets[at]);
            let bucket = remaining.find(|bucket| bucket.may_have_name(self.name_bits))?;
            self.current = bucket.as_of(self.sequence, &self.from).into_iter();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Empty and large values are stored separately from their keys.
    const LENGTHS: [usize; 4] = [0, 1, 2, 1_000];

    fn key(number: u8) -> TableKey {
        // Hashes across the entire range, with some collisions.
        TableKey::new(u64::from(number / 2) << 61, b"b", &[number])
    }

    proptest! {
        #[test]
        fn memtable_matches_a_versioned_map(
            ops in prop::collection::vec((0..8u8, prop::option::of(any::<u8>())), 0..400), buckets in 0..9usize,
        ) {
            let (memtable, mut model) = (Memtable::new(buckets * BUCKET_BYTES), BTreeMap::new());
            let mut history = vec![model.clone()];
            for (at, (number, value)) in ops.iter().enumerate() {
                let value = value.map(|byte| Bytes::from(vec![byte; LENGTHS[usize::from(byte) % LENGTHS.len()]]));
                memtable.insert(&key(*number), (0, at as u64 + 1), value.as_ref(), 5);
                model.insert(*number, Version::whole(at as u64 + 1, value));
                history.push(model.clone());
            }
            for number in 0..8 {
                prop_assert_eq!(memtable.get(&key(number)), model.get(&number).cloned());
            }
            for (sequence, then) in history.iter().enumerate() {
                let from = (sequence % 8) as u8;
                let expected = then.range(from..).map(|(number, version)| (key(*number).encoded().clone(), version.clone()));
                prop_assert!(memtable.as_of(sequence as u64, key(from).encoded().clone()).eq(expected));
            }
            prop_assert_eq!(memtable.age_ms(9, 0), if ops.is_empty() { 0 } else { 4 });
            prop_assert_eq!(memtable.age_ms(9, 7), if ops.is_empty() { 0 } else { 2 });
        }
    }

    #[test]
    fn memtable_finds_and_sorts_colliding_keys() {
        let memtable = Memtable::new(1 << 20);
        let key = |number: u32| TableKey::new(7, b"b", &number.wrapping_mul(77_777).to_be_bytes());
        for round in 0..3 {
            for number in 0..2_000 {
                memtable.insert(&key(number), (0, u64::from(round * 2_000 + number + 1)), None, 0);
            }
        }
        for number in 0..2_000 {
            let newest = memtable.get(&key(number)).map(|version| version.sequence);
            assert_eq!(newest, Some(u64::from(4_000 + number + 1)));
        }
        assert_eq!(memtable.get(&key(2_000)), None);
        let all: Vec<_> = memtable.as_of(4_000, Bytes::new()).collect();
        assert!(all.len() == 2_000 && all.is_sorted_by(|a, b| a.0 < b.0));
        assert!(all.iter().all(|(_, version)| (2_001..=4_000).contains(&version.sequence)));
    }

    #[test]
    fn long_version_chain_drops_without_recursion() {
        let memtable = Memtable::new(1 << 20);
        for sequence in 1..300_000 {
            memtable.insert(&key(1), (0, sequence), None, 0);
        }
        assert_eq!(memtable.get(&key(1)).map(|version| version.sequence), Some(299_999));
    }

    #[test]
    fn concurrent_reads_are_monotonic() {
        let memtable = Memtable::new(1 << 20);
        std::thread::scope(|scope| {
            for writer in 0..2u64 {
                let memtable = &memtable;
                scope.spawn(move || {
                    for round in 0..2_000 {
                        memtable.insert(&key(writer as u8), (0, round * 2 + writer), None, 0);
                    }
                });
            }
            let mut last = 0;
            while last < 3_000 {
                let now = memtable.get(&key(0)).map_or(0, |version| version.sequence);
                assert!(now >= last);
                last = now;
            }
        });
        for sequence in 0..4_000 {
            let mut then = memtable.as_of(sequence, Bytes::new());
            assert!(then.any(|(_, version)| version.sequence == sequence));
        }
    }
}
