//! A handful of keys whose hashes lie close together, and all their versions.
//!
//! A short chain of chunks, each with the hashes of its keys side by side. A place in a chunk is claimed
//! by counting up and written once; it never moves, so readers follow what is there without a lock and
//! writers of different keys never wait for each other. Chunks beyond the first few would make lookups
//! linear: what does not fit into them goes into a sorted list. That happens only when hashes are not
//! spread, as in a store that holds a small arc of the ring.

use super::Version;
use super::arena::Kept;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use crossbeam_skiplist::SkipMap;
use std::iter::successors;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// Keys in a chunk: their hashes fill a cache line.
const CHUNK_KEYS: usize = 8;
/// Chunks of a bucket.
const CHUNKS_MAX: usize = 6;

/// See the top of the file.
#[derive(Default)]
pub(super) struct Bucket {
    first: OnceLock<Box<Chunk>>,
}

/// All that a lookup of a key needs which is not here stands at the beginning.
#[derive(Default)]
#[repr(C)]
struct Chunk {
    hashes: [AtomicU64; CHUNK_KEYS],
    next: OnceLock<Next>,
    /// Places claimed; may count beyond the end.
    claimed: AtomicUsize,
    keys: [OnceLock<Key>; CHUNK_KEYS],
}

/// What stands behind a full chunk.
enum Next {
    Chunk(Box<Chunk>),
    Sorted(Box<SkipMap<Bytes, Key>>),
}

/// A key and its versions: the first one in place, as most keys have no other. There are as many of these as there are keys
/// in memory, so each byte here is one less for what people store.
struct Key {
    /// The key, and behind it the value of the first version.
    entry: Bytes,
    key_bytes: u16,
    first: First,
    sequence: u64,
    newest: ArcSwapOption<Newer>,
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
        let key = Self { entry, key_bytes, first, sequence, newest: ArcSwapOption::empty() };
        if apart.is_some() {
            key.push(Version { sequence, value: apart });
        }
        key
    }

    fn key(&self) -> &[u8] {
        &self.entry[..usize::from(self.key_bytes)]
    }

    fn push(&self, version: Version) {
        let older = self.newest.load_full();
        self.newest.store(Some(Arc::new(Newer { version, older })));
    }

    fn first(&self) -> Version {
        let here = self.first == First::Here;
        let value = here.then(|| self.entry.slice(usize::from(self.key_bytes)..));
        Version { sequence: self.sequence, value }
    }

    fn newest(&self) -> Version {
        match &*self.newest.load() {
            Some(newer) => newer.version.clone(),
            None => self.first(),
        }
    }

    /// The key with its newest version up to a sequence number, if it had one by then.
    fn as_of(&self, sequence: u64) -> Option<(Bytes, Version)> {
        let newest = self.newest.load();
        let mut newer = successors(newest.as_deref(), |newer| newer.older.as_deref());
        let version = match newer.find(|newer| newer.version.sequence <= sequence) {
            Some(newer) => newer.version.clone(),
            None if self.sequence <= sequence => self.first(),
            None => return None,
        };
        Some((self.entry.slice(..usize::from(self.key_bytes)), version))
    }
}

impl Bucket {
    /// Adds a version of a key. No two threads insert the same key at the same time.
    pub(super) fn insert(&self, hash: u64, kept: Kept, sequence: u64) {
        let mut chunk = self.first.get_or_init(Box::default);
        for depth in 1.. {
            if let Some(known) = chunk.find(hash, kept.key()) {
                return known.push(kept.version(sequence));
            }
            if chunk.claimed.load(Ordering::Relaxed) < CHUNK_KEYS {
                let place = chunk.claimed.fetch_add(1, Ordering::AcqRel);
                if place < CHUNK_KEYS {
                    chunk.hashes[place].store(hash, Ordering::Release);
                    // Claimed once, so written once.
                    let _ = chunk.keys[place].set(Key::new(kept, sequence));
                    return;
                }
            }
            match chunk.next.get_or_init(|| Next::behind(depth)) {
                Next::Chunk(next) => chunk = next,
                Next::Sorted(list) => {
                    match list.get(kept.key()) {
                        Some(known) => known.value().push(kept.version(sequence)),
                        None => {
                            let key = Bytes::copy_from_slice(kept.key());
                            _ = list.insert(key, Key::new(kept, sequence));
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
                return Some(known.newest());
            }
            match chunk.next.get()? {
                Next::Chunk(next) => chunk = next,
                Next::Sorted(list) => return list.get(key).map(|known| known.value().newest()),
            }
        }
    }

    /// The keys from `from` on, in order, each with its newest version up to a sequence number.
    pub(super) fn as_of(&self, sequence: u64, from: &[u8]) -> Vec<(Bytes, Version)> {
        let mut out = Vec::new();
        let mut next = self.first.get();
        while let Some(chunk) = next.take() {
            for key in chunk.keys.iter().filter_map(OnceLock::get) {
                if key.key() >= from {
                    out.extend(key.as_of(sequence));
                }
            }
            match chunk.next.get() {
                Some(Next::Chunk(behind)) => next = Some(behind),
                Some(Next::Sorted(list)) => {
                    list.range(Bytes::copy_from_slice(from)..)
                        .for_each(|key| out.extend(key.value().as_of(sequence)));
                }
                None => {}
            }
        }
        out.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        out
    }
}

impl Chunk {
    fn find(&self, hash: u64, key: &[u8]) -> Option<&Key> {
        for (place, known) in self.hashes.iter().enumerate() {
            if known.load(Ordering::Acquire) == hash
                && let Some(found) = self.keys[place].get()
                && found.key() == key
            {
                return Some(found);
            }
        }
        None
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
