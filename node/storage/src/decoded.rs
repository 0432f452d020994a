//! A cache of large values in their decoded form, so that a small change of one costs little.
//!
//! The caller decides which values are decoded, and how ([`Decoded`]). It then changes such a value
//! by appending a fragment, and supplies the new decoded form along with it.
//!
//! Invariants: an entry is the key's newest version. It is added and replaced only under the key's
//! lock, and removed by every other change. Eviction therefore changes no result.

use crate::change::Change;
use crate::key::TableKey;
use crate::locks::lock;
use crate::version::Version;
use bytes::Bytes;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

const FILTER_SLOTS: usize = 1 << 16;

/// The decoded form of a value.
pub trait Decoded: Any + Send + Sync {
    /// Whether a value is worth keeping decoded.
    fn applies_to(value: &[u8]) -> bool
    where
        Self: Sized;

    /// Decodes a value with all its fragments, on a reader thread. `None` if it is invalid.
    fn decode(value: &Bytes) -> Option<Self>
    where
        Self: Sized;

    /// Returns the memory in use, including the value that was given to [`Self::decode`].
    fn memory_bytes(&self) -> usize;

    /// Whether the next change should run on a reader thread.
    fn is_costly_to_change(&self) -> bool;
}

/// A key's value.
pub struct Stored<D> {
    /// The value, or its end if it is `decoded` or was only [peeked at](crate::Store::peek).
    pub bytes: Bytes,
    pub decoded: Option<Arc<D>>,
}

/// The effect of [`crate::Store::edit`] on its key.
pub enum Edit<D: ?Sized> {
    /// A change without a decoded form.
    Plain(Change),
    Put(Bytes, Arc<D>),
    /// Appends a fragment to the value. The decoded form describes the whole result.
    Append(Bytes, Arc<D>),
    /// Like [`Change::Put`], but does not store again the [end](crate::shared_end_bytes) that the
    /// value shares with the old one. Reads then need both, so this suits a short-lived value.
    Splice(Bytes),
    /// Appends a fragment to a value without a decoded form.
    AppendPlain(Bytes),
}

/// The effect of [`crate::Store::extend`] on its key.
pub enum Extension {
    Plain(Change),
    /// Appends a fragment to the value.
    Append(Bytes),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DecodedStats {
    pub keys: u64,
    pub bytes: u64,
    pub max_bytes: u64,
    pub hits: u64,
    /// Values that were read and decoded.
    pub loads: u64,
    pub evictions: u64,
}

/// A key's newest version, with its decoded form if that was requested and applies.
#[derive(Clone)]
pub(crate) struct Found {
    pub version: Version,
    pub decoded: Option<Arc<dyn Decoded>>,
}

impl From<Version> for Found {
    fn from(version: Version) -> Self {
        Self { version, decoded: None }
    }
}

impl Found {
    pub fn into_stored<D: Decoded>(self) -> Option<Stored<D>> {
        let downcast = |decoded: Arc<dyn Any + Send + Sync>| {
            decoded.downcast().expect("a store has one type of decoded value")
        };
        Some(Stored { bytes: self.version.value?, decoded: self.decoded.map(|one| downcast(one)) })
    }
}

impl<D: Decoded> Edit<D> {
    pub(crate) fn into_dyn(self) -> Edit<dyn Decoded> {
        match self {
            Self::Plain(change) => Edit::Plain(change),
            Self::Splice(value) => Edit::Splice(value),
            Self::AppendPlain(fragment) => Edit::AppendPlain(fragment),
            Self::Put(value, decoded) => Edit::Put(value, decoded),
            Self::Append(fragment, decoded) => Edit::Append(fragment, decoded),
        }
    }
}

/// Evicts the least recently used entries. Methods return what they remove, because freeing a
/// large value takes too long to do under the lock.
#[derive(Default)]
pub(crate) struct DecodedCache {
    state: Mutex<CacheState>,
    /// Counts the entries by key hash, so that requests for small values need no lock.
    filter: OnceLock<Box<[AtomicU32]>>,
    range_drops: AtomicU64,
}

#[derive(Default)]
struct CacheState {
    entries: BTreeMap<TableKey, CacheEntry>,
    by_use: BTreeMap<u64, TableKey>,
    uses: u64,

    stats: DecodedStats,
}

struct CacheEntry {
    found: Found,
    bytes: u64,
    last_use: u64,
}

impl DecodedCache {
    fn slot(&self, key: &TableKey) -> &AtomicU32 {
        let filter = self.filter.get_or_init(|| (0..FILTER_SLOTS).map(|_| 0.into()).collect());
        &filter[key.hash() as usize % FILTER_SLOTS]
    }

    #[inline]
    fn may_hold(&self, key: &TableKey) -> bool {
        self.filter.get().is_some() && self.slot(key).load(Ordering::Acquire) > 0
    }

    #[inline]
    pub fn get(&self, key: &TableKey) -> Option<Found> {
        self.may_hold(key).then(|| lock(&self.state).touch(key))?
    }

    /// The new entry stays even if it alone exceeds the limit, since its key is in use.
    pub fn insert(&self, key: &TableKey, found: Found, bytes: usize) -> Vec<Found> {
        let key = TableKey::new(key.hash(), key.bucket(), key.key());
        self.slot(&key).fetch_add(1, Ordering::Release);
        let mut state = lock(&self.state);
        let replaced = self.take(&mut state, &key);
        let bytes = (bytes + key.as_bytes().len()) as u64;
        state.stats.bytes += bytes;
        let evicted = self.evict(&mut state);
        state.uses += 1;
        let last_use = state.uses;
        state.by_use.insert(last_use, key.clone());
        state.entries.insert(key, CacheEntry { found, bytes, last_use });
        drop((state, replaced));
        evicted
    }

    #[inline]
    pub fn remove(&self, key: &TableKey) -> Option<Found> {
        self.may_hold(key).then(|| self.take(&mut lock(&self.state), key))?
    }

    pub fn remove_range(&self, from: &TableKey, to: Option<&TableKey>) -> Vec<Found> {
        let mut state = lock(&self.state);
        self.range_drops.fetch_add(1, Ordering::AcqRel);
        let keys = state.entries.range(from..).map(|(key, _)| key.clone());
        let keys = Vec::from_iter(keys.take_while(|key| to.is_none_or(|to| key < to)));
        keys.iter().filter_map(|key| self.take(&mut state, key)).collect()
    }

    /// Returns how often [`Self::remove_range`] was called.
    pub fn range_drops(&self) -> u64 {
        self.range_drops.load(Ordering::Acquire)
    }

    pub fn count_load(&self) {
        lock(&self.state).stats.loads += 1;
    }

    pub fn set_max_bytes(&self, max_bytes: usize) -> Vec<Found> {
        let mut state = lock(&self.state);
        state.stats.max_bytes = max_bytes as u64;
        self.evict(&mut state)
    }

    pub fn stats(&self) -> DecodedStats {
        let state = lock(&self.state);
        DecodedStats { keys: state.entries.len() as u64, ..state.stats }
    }

    fn evict(&self, state: &mut CacheState) -> Vec<Found> {
        let mut evicted = Vec::new();
        while state.stats.bytes > state.stats.max_bytes
            && let Some((_, key)) = state.by_use.pop_first()
        {
            evicted.extend(self.take(state, &key));
            state.stats.evictions += 1;
        }
        evicted
    }

    fn take(&self, state: &mut CacheState, key: &TableKey) -> Option<Found> {
        let entry = state.entries.remove(key)?;
        state.by_use.remove(&entry.last_use);
        state.stats.bytes -= entry.bytes;
        self.slot(key).fetch_sub(1, Ordering::Release);
        Some(entry.found)
    }
}

impl CacheState {
    fn touch(&mut self, key: &TableKey) -> Option<Found> {
        let entry = self.entries.get_mut(key)?;
        self.uses += 1;
        self.stats.hits += 1;
        let key = self.by_use.remove(&std::mem::replace(&mut entry.last_use, self.uses))?;
        self.by_use.insert(self.uses, key);
        Some(entry.found.clone())
    }
}
