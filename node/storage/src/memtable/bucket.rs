//! A handful of keys whose hashes lie close together, and all their versions.
//!
//! A short chain of chunks, each with the hashes of its keys side by side. A place in a chunk is claimed
//! by counting up and never moves. Each has a lock of its own, held while one version is added or copied: nobody
//! waits for the sake of another key. (A pointer of `arc_swap` needs no lock, but each store and each drop of one
//! visits every thread of the process.) Chunks beyond the first few would make lookups
//! linear: what does not fit into them goes into a sorted list. That happens only when hashes are not
//! spread, as in a store that holds a small arc of the ring.

use super::Version;
use super::arena::Kept;
use crate::locks::lock;
use bytes::Bytes;
use crossbeam_skiplist::SkipMap;
use std::iter::successors;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// Keys in a chunk: their hashes fill a cache line.
const CHUNK_KEYS: usize = 8;
/// Chunks of a bucket.
const CHUNKS_MAX: usize = 6;

/// See the top of the file.
#[derive(Default)]
pub(super) struct Bucket {
    first: OnceLock<Box<Chunk>>,
    /// A Bloom filter of the bucket names in its keys.
    names: AtomicU64,
}

/// All that a lookup of a key needs which is not here stands at the beginning.
#[derive(Default)]
#[repr(C)]
struct Chunk {
    hashes: [AtomicU64; CHUNK_KEYS],
    next: OnceLock<Next>,
    /// Places claimed; may count beyond the end.
    claimed: AtomicUsize,
    keys: [Mutex<Option<Key>>; CHUNK_KEYS],
}

/// What stands behind a full chunk.
enum Next {
    Chunk(Box<Chunk>),
    Sorted(Box<SkipMap<Bytes, Mutex<Key>>>),
}

/// A key and its versions: the first one in place, as most keys have no other. There are as many of these as there are keys
/// in memory, so each byte here is one less for what people store.
#[derive(Clone)]
struct Key {
    /// The key, and behind it the value of the first version.
    entry: Bytes,
    key_bytes: u16,
    first: First,
    sequence: u64,
    newest: Option<Arc<Newer>>,
}

/// Where the value of the first version is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum First {
    /// Behind the key.
    Here,
    /// There is none: the key was erased.
    Erased,
    /// In memory of its own: the version stands among the newer ones.
    Apart,
}

/// A version behind the first, and the one before it unless that is the first.
struct Newer {
    version: Version,
    older: Option<Arc<Newer>>,
}

impl Drop for Newer {
    fn drop(&mut self) {
        // One behind the other, not one inside the other: the chain may be long.
        let mut next = self.older.take();
        while let Some(mut newer) = next.and_then(Arc::into_inner) {
            next = newer.older.take();
        }
    }
}

impl Key {
    fn new(Kept { entry, key_bytes, apart }: Kept, sequence: u64) -> Self {
        let first = match (&apart, entry.len() > usize::from(key_bytes)) {
            (Some(_), _) => First::Apart,
            (None, true) => First::Here,
            (None, false) => First::Erased,
        };
        let mut key = Self { entry, key_bytes, first, sequence, newest: None };
        if apart.is_some() {
            key.push(Version { sequence, value: apart });
        }
        key
    }

    fn key(&self) -> &[u8] {
        &self.entry[..usize::from(self.key_bytes)]
    }

    fn push(&mut self, version: Version) {
        self.newest = Some(Arc::new(Newer { version, older: self.newest.take() }));
    }

    fn first(&self) -> Version {
        let here = self.first == First::Here;
        let value = here.then(|| self.entry.slice(usize::from(self.key_bytes)..));
        Version { sequence: self.sequence, value }
    }

    fn newest(&self) -> Version {
        match &self.newest {
            Some(newer) => newer.version.clone(),
            None => self.first(),
        }
    }

    /// The key with its newest version up to a sequence number, if it had one by then. Asked of a copy: many
    /// versions may have come since, and are passed without the lock.
    fn into_version(mut self, sequence: u64) -> Option<(Bytes, Version)> {
        let mut newer = successors(self.newest.as_deref(), |newer| newer.older.as_deref());
        let version = match newer.find(|newer| newer.version.sequence <= sequence) {
            Some(newer) => newer.version.clone(),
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

    /// Adds a version of a key. No two threads insert the same key at the same time.
    pub(super) fn insert(&self, hash: u64, kept: Kept, sequence: u64) {
        let mut chunk = self.first.get_or_init(Box::default);
        for depth in 1.. {
            if let Some(Some(known)) = chunk.find(hash, kept.key()).as_deref_mut() {
                return known.push(kept.version(sequence));
            }
            if chunk.claimed.load(Ordering::Relaxed) < CHUNK_KEYS {
                let place = chunk.claimed.fetch_add(1, Ordering::AcqRel);
                if place < CHUNK_KEYS {
                    chunk.hashes[place].store(hash, Ordering::Release);
                    *lock(&chunk.keys[place]) = Some(Key::new(kept, sequence));
                    return;
                }
            }
            match chunk.next.get_or_init(|| Next::behind(depth)) {
                Next::Chunk(next) => chunk = next,
                Next::Sorted(list) => {
                    match list.get(kept.key()) {
                        Some(known) => lock(known.value()).push(kept.version(sequence)),
                        None => {
                            let key = Bytes::copy_from_slice(kept.key());
                            _ = list.insert(key, Mutex::new(Key::new(kept, sequence)));
                        }
                    }
                    return;
                }
            }
        }
    }

    /// Reads the hashes that a lookup begins with, and decides nothing by them.
    pub(super) fn touch(&self) -> u64 {
        self.first.get().map_or(0, |chunk| {
            let ends = [0, CHUNK_KEYS - 1].map(|place| chunk.hashes[place].load(Ordering::Relaxed));
            ends[0] ^ ends[1] ^ chunk.claimed.load(Ordering::Relaxed) as u64
        })
    }

    pub(super) fn newest(&self, hash: u64, key: &[u8]) -> Option<Version> {
        let mut chunk = self.first.get()?;
        loop {
            if let Some(known) = chunk.find(hash, key) {
                return known.as_ref().map(Key::newest);
            }
            match chunk.next.get()? {
                Next::Chunk(next) => chunk = next,
                Next::Sorted(list) => {
                    return list.get(key).map(|known| lock(known.value()).newest());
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
                Some(Next::Chunk(behind)) => next = Some(behind),
                Some(Next::Sorted(list)) => {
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
    /// The place that holds a key.
    fn find(&self, hash: u64, key: &[u8]) -> Option<MutexGuard<'_, Option<Key>>> {
        let places = self.hashes.iter().zip(&self.keys);
        places
            .filter(|(known, _)| known.load(Ordering::Acquire) == hash)
            .map(|(_, place)| lock(place))
            .find(|place| place.as_ref().is_some_and(|known| known.key() == key))
    }
}

impl Next {
    fn behind(depth: usize) -> Self {
        match depth < CHUNKS_MAX {
            true => Next::Chunk(Box::default()),
            false => Next::Sorted(Box::new(SkipMap::new())),
        }
    }
}
