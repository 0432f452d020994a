//! A large collection in the store's cache, with the index that Redis commands need.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvasir_core::collection::{self, Collection, NextVersion};
use kvasir_core::redis::IndexCache;
use kvasir_core::version::{CodecError, Record, SiblingSet};
use kvasir_storage::{Change, Decoded, Edit, Store};

/// A pass over more than this runs on a reader thread, so that it does not stall a worker.
pub(super) const INLINE_MAX_BYTES: usize = 32 << 10;

/// One version of the key.
pub struct CachedKey {
    pub collection: Collection,
    /// Shared by all versions. Only a node that coordinates commands builds it.
    index: Arc<SharedIndex>,
}

#[derive(Default)]
struct SharedIndex {
    latest: Mutex<IndexedVersion>,
    building: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct IndexedVersion {
    /// [`Collection::patched_bytes`] of the version that is indexed.
    patched_bytes: usize,
    index: IndexCache,
}

impl Decoded for CachedKey {
    fn applies_to(value: &[u8]) -> bool {
        Collection::memory_needed(value).is_some()
    }

    fn decode(value: &Bytes) -> Option<Self> {
        Some(Self { collection: Collection::decode(value).ok()?, index: Arc::default() })
    }

    fn memory_bytes(&self) -> usize {
        self.collection.memory_bytes()
    }

    fn is_costly_to_change(&self) -> bool {
        self.collection.is_due_for_rewrite() && self.set().stored_bytes() > INLINE_MAX_BYTES
    }
}

impl CachedKey {
    pub fn set(&self) -> &SiblingSet {
        &self.collection.record.set
    }

    fn latest(&self) -> MutexGuard<'_, IndexedVersion> {
        self.index.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lag_bytes(&self, latest: &IndexedVersion) -> usize {
        self.collection.patched_bytes.saturating_sub(latest.patched_bytes)
    }

    /// Whether [`Self::index`] is quick, and its result has the order that `scans` need.
    pub fn is_indexed(&self, now_ms: u64, scans: bool) -> bool {
        let latest = self.latest();
        self.lag_bytes(&latest) <= INLINE_MAX_BYTES
            && latest.index.is_complete(self.set(), now_ms, scans)
    }

    /// Returns the index of this version or a later one.
    pub fn index(&self, now_ms: u64) -> IndexCache {
        let (mut latest, patched_bytes) = (self.latest(), self.collection.patched_bytes);
        if patched_bytes >= latest.patched_bytes {
            let index = std::mem::take(&mut latest.index).completed(self.set(), now_ms, false);
            *latest = IndexedVersion { patched_bytes, index };
        }
        latest.index.clone()
    }

    /// Makes the key [indexed](Self::is_indexed), once for all requests that wait for that.
    pub async fn build_index(self: &Arc<Self>, store: &Store, now_ms: u64, scans: bool) {
        if self.is_indexed(now_ms, scans) {
            return;
        }
        let (_building, key) = (self.index.building.lock().await, self.clone());
        if !self.is_indexed(now_ms, scans) {
            let build = move || {
                let (index, patched_bytes) =
                    (key.latest().index.clone(), key.collection.patched_bytes);
                let index = index.completed(key.set(), now_ms, scans);
                let _outdated =
                    std::mem::replace(&mut *key.latest(), IndexedVersion { patched_bytes, index });
            };
            // If the readers are overloaded, the command builds the index itself.
            _ = store.compute(build).await;
        }
    }

    fn edit(&self, next: NextVersion) -> Edit<Self> {
        let cached = |collection| Arc::new(Self { collection, index: self.index.clone() });
        match next {
            NextVersion::Append(fragment, next) => Edit::Append(fragment, cached(next)),
            NextVersion::Rewrite(value, next) => {
                // An index that is not in use would keep a whole old version in memory.
                let mut latest = self.latest();
                let unused = (self.lag_bytes(&latest) > INLINE_MAX_BYTES)
                    .then(|| std::mem::take(&mut *latest));
                drop((latest, unused));
                Edit::Put(value, cached(next))
            }
            NextVersion::Replace(value) => Edit::Plain(Change::Put(value)),
        }
    }
}

/// The stored state of a key, as an update sees it under the key's lock.
#[derive(Clone, Copy)]
pub(super) struct OldRecord<'a> {
    pub bytes: Option<&'a Bytes>,
    pub cached: Option<&'a CachedKey>,
}

impl OldRecord<'_> {
    /// Returns a copy to change. A record from before `incarnation` counts as absent.
    pub fn decode(self, incarnation: u64) -> Result<Record, CodecError> {
        let stored = match self.cached {
            Some(cached) => Some(cached.collection.record.clone()),
            None => self.bytes.map(Record::decode_shared).transpose()?,
        };
        let absent = || Record::from_set(SiblingSet::new().in_incarnation(incarnation));
        Ok(stored.filter(|record| record.set.incarnation() >= incarnation).unwrap_or_else(absent))
    }

    /// Whether this record has seen all values and increments of `set`. A change of the TTL and an
    /// atomic removal carry those that stay, but need no space for them.
    pub fn has_values_of(self, set: &SiblingSet) -> bool {
        let values = set.siblings().iter().filter(|(_, sibling)| sibling.has_value());
        let increments = set.increments().runs().map(|run| run.first.actor.dot(run.last));
        let mut dots = values.map(|(dot, _)| *dot).chain(increments);
        self.decode(set.incarnation())
            .is_ok_and(|old| dots.all(|dot| old.set.context().covers(&dot)))
    }

    /// Returns the fragment that stores a collection's vote for a delete, if it takes fragments.
    pub fn append_delete_vote(self, record: &Record) -> Option<Edit<CachedKey>> {
        let old = self.cached?;
        Some(old.edit(old.collection.next_before_delete(record)?))
    }

    /// Returns the edit that stores a changed copy.
    pub fn replace_with(self, record: &Record) -> Edit<CachedKey> {
        let Some(old) = self.cached else { return Edit::Plain(put(record)) };
        old.edit(old.collection.next(record))
    }
}

pub fn put(record: &Record) -> Change {
    Change::Put(collection::encode(record))
}
