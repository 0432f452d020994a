//! A memtable bucket: a few keys with nearby hashes, and all their versions.
//!
//! A bucket is a short chain of chunks, each storing its keys' hashes contiguously. A slot in a
//! chunk is claimed by incrementing a counter, and never moves. Each slot has its own lock, held
//! only to add or copy one version, so different keys do not block each other. (`arc_swap` would
//! need no lock, but each store and drop visits every thread of the process.)
//!
//! A long chain would make lookups linear, so keys beyond the first few chunks go into a skip list.
//! That happens only with skewed hashes, as in a store that holds a small arc of the ring.

use super::arena::ArenaEntry;
use crate::locks::lock;
use crate::version::Version;
use bytes::Bytes;
use crossbeam_skiplist::SkipMap;
use std::iter::successors;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// Keys per chunk. Their hashes fill one cache line.
const CHUNK_KEYS: usize = 8;
const MAX_CHUNKS: usize = 6;

#[derive(Default)]
pub(super) struct Bucket {
    first: OnceLock<Box<Chunk>>,
    /// A Bloom filter over the names of the client buckets that the keys belong to.
    names: AtomicU64,
}

/// Up to [`CHUNK_KEYS`] keys. `repr(C)` keeps the fields that a miss reads together at the front.
#[derive(Default)]
#[repr(C)]
struct Chunk {
    hashes: [AtomicU64; CHUNK_KEYS],
    next: OnceLock<Overflow>,
    /// Number of slots claimed. May exceed [`CHUNK_KEYS`].
    claimed: AtomicUsize,
    keys: [Mutex<Option<VersionedKey>>; CHUNK_KEYS],
}

/// The continuation of a full chunk.
enum Overflow {
    Chunk(Box<Chunk>),
    Sorted(Box<SkipMap<Bytes, Mutex<VersionedKey>>>),
}

/// A key and its versions. The first version is inline, since most keys have only one. Keep this
/// struct small, because the memtable has one per key.
#[derive(Clone)]
struct VersionedKey {
    /// The key, followed by the value of the first version.
    entry: Bytes,
    key_bytes: u16,
    first: FirstValue,
    sequence: u64,
    newest: Option<Arc<VersionNode>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstValue {
    /// After the key in `entry`.
    Inline,
    /// The first version is an erase marker.
    Erased,
    /// In a separate allocation, or a fragment. The version is in the `newest` chain.
    External,
}

/// A node in the chain of versions after the inline one, newest first.
struct VersionNode {
    version: Version,
    older: Option<Arc<VersionNode>>,
}

impl Drop for VersionNode {
    fn drop(&mut self) {
        // Drop iteratively, because the chain may be too long for recursion.
        let mut next = self.older.take();
        while let Some(mut newer) = next.and_then(Arc::into_inner) {
            next = newer.older.take();
        }
    }
}

impl VersionedKey {
    fn new(new: ArenaEntry, sequence: u64) -> Self {
        let key_bytes = new.key_bytes;
        if new.external.is_some() || new.predecessor != 0 {
            let (entry, first) = (new.entry.clone(), FirstValue::External);
            let mut key = Self { entry, key_bytes, first, sequence, newest: None };
            key.push(new.version(sequence));
            return key;
        }
        let has_value = new.entry.len() > usize::from(key_bytes);
        let first = if has_value { FirstValue::Inline } else { FirstValue::Erased };
        Self { entry: new.entry, key_bytes, first, sequence, newest: None }
    }

    fn key(&self) -> &[u8] {
        &self.entry[..usize::from(self.key_bytes)]
    }

    fn push(&mut self, version: Version) {
        self.newest = Some(Arc::new(VersionNode { version, older: self.newest.take() }));
    }

    fn first(&self) -> Version {
        let is_inline = self.first == FirstValue::Inline;
        let value = is_inline.then(|| self.entry.slice(usize::from(self.key_bytes)..));
        Version::whole(self.sequence, value)
    }

    fn newest(&self) -> Version {
        match &self.newest {
            Some(newer) => newer.version.clone(),
            None => self.first(),
        }
    }

    /// Returns the key with its newest version up to `sequence`, if any. Called on a clone, so that
    /// a long chain of newer versions is traversed without the lock.
    fn into_version(mut self, sequence: u64) -> Option<(Bytes, Version)> {
        let mut newer = successors(self.newest.as_deref(), |newer| newer.older.as_deref());
        let version = match newer.find(|newer| newer.version.sequence <= sequence) {
            Some(found) => found.version.clone().joined(|_| {
                Some(newer.next().map_or_else(|| self.first(), |older| older.version.clone()))
            }),
            None if self.sequence <= sequence => self.first(),
            None => return None,
        };
        self.entry.truncate(self.key_bytes.into());
        Some((self.entry, version))
    }
}

impl Bucket {
    pub(super) fn add_name(&self, bits: u64) {
        if !self.may_have_name(bits) {
            self.names.fetch_or(bits, Ordering::Release);
        }
    }

    pub(super) fn may_have_name(&self, bits: u64) -> bool {
        self.names.load(Ordering::Acquire) & bits == bits
    }

    /// Adds a version of a key. Two threads must not insert the same key concurrently.
    pub(super) fn insert(&self, hash: u64, entry: ArenaEntry, sequence: u64) {
        let mut chunk = self.first.get_or_init(Box::default);
        for depth in 1.. {
            if let Some(Some(existing)) = chunk.find(hash, entry.key()).as_deref_mut() {
                return existing.push(entry.version(sequence));
            }
            if chunk.claimed.load(Ordering::Relaxed) < CHUNK_KEYS {
                let slot = chunk.claimed.fetch_add(1, Ordering::AcqRel);
                if slot < CHUNK_KEYS {
                    chunk.hashes[slot].store(hash, Ordering::Release);
                    *lock(&chunk.keys[slot]) = Some(VersionedKey::new(entry, sequence));
                    return;
                }
            }
            match chunk.next.get_or_init(|| Overflow::at_depth(depth)) {
                Overflow::Chunk(next) => chunk = next,
                Overflow::Sorted(list) => {
                    match list.get(entry.key()) {
                        Some(existing) => lock(existing.value()).push(entry.version(sequence)),
                        None => {
                            let key = Bytes::copy_from_slice(entry.key());
                            _ = list.insert(key, Mutex::new(VersionedKey::new(entry, sequence)));
                        }
                    }
                    return;
                }
            }
        }
    }

    /// Prefetches the hashes that a lookup reads first. The result has no meaning.
    pub(super) fn touch(&self) -> u64 {
        self.first.get().map_or(0, |chunk| {
            let ends = [0, CHUNK_KEYS - 1].map(|slot| chunk.hashes[slot].load(Ordering::Relaxed));
            ends[0] ^ ends[1] ^ chunk.claimed.load(Ordering::Relaxed) as u64
        })
    }

    pub(super) fn newest(&self, hash: u64, key: &[u8]) -> Option<Version> {
        let mut chunk = self.first.get()?;
        loop {
            if let Some(existing) = chunk.find(hash, key) {
                return existing.as_ref().map(VersionedKey::newest);
            }
            match chunk.next.get()? {
                Overflow::Chunk(next) => chunk = next,
                Overflow::Sorted(list) => {
                    return list.get(key).map(|existing| lock(existing.value()).newest());
                }
            }
        }
    }

    /// The keys from `from` on, in order, each with its newest version up to a sequence number.
    pub(super) fn as_of(&self, sequence: u64, from: &[u8]) -> Vec<(Bytes, Version)> {
        let mut out = Vec::new();
        let mut next = self.first.get();
        while let Some(chunk) = next.take() {
            for key in chunk.keys.iter().filter_map(|key| lock(key).clone()) {
                if key.key() >= from {
                    out.extend(key.into_version(sequence));
                }
            }
            match chunk.next.get() {
                Some(Overflow::Chunk(following)) => next = Some(following),
                Some(Overflow::Sorted(list)) => {
                    list.range(Bytes::copy_from_slice(from)..)
                        .map(|key| lock(key.value()).clone())
                        .for_each(|key| out.extend(key.into_version(sequence)));
                }
                None => {}
            }
        }
        out.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        out
    }
}

impl Chunk {
    fn find(&self, hash: u64, key: &[u8]) -> Option<MutexGuard<'_, Option<VersionedKey>>> {
        let slots = self.hashes.iter().zip(&self.keys);
        slots
            .filter(|(existing, _)| existing.load(Ordering::Acquire) == hash)
            .map(|(_, slot)| lock(slot))
            .find(|slot| slot.as_ref().is_some_and(|existing| existing.key() == key))
    }
}

impl Overflow {
    fn at_depth(depth: usize) -> Self {
        match depth < MAX_CHUNKS {
            true => Overflow::Chunk(Box::default()),
            false => Overflow::Sorted(Box::new(SkipMap::new())),
        }
    }
}
