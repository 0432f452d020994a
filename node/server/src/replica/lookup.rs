//! Reads a key's local record. An ordinary one stays encoded, and a large one comes from the cache.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use kvasir_core::collection::Collection;
use kvasir_core::redis::{IndexCache, RedisKey};
use kvasir_core::version::{CodecError, Record, SiblingSet, Versioned};
use kvasir_storage::{ReadError, Stored, TableKey};

use super::cached::CachedKey;
use super::collections::LoadPermit;
use super::error::LocalError;
use super::held_memory::HeldMemory;
use super::local::Replica;

/// A record up to this size is read before memory is reserved for it, and dropped if there is none.
pub const PROBE_BYTES: usize = 256 << 10;

/// The result of a lookup. A record from before the bucket's last clear counts as absent.
pub struct LocalRecord {
    stored: Option<Stored<CachedKey>>,
    permit: Option<Arc<LoadPermit>>,
}

/// One replica's sibling set.
#[derive(Clone)]
pub enum ReplicaSet {
    Encoded(Bytes),
    Decoded(Box<KeyState>),
}

/// A sibling set, and the cached version of its key that it was derived from, if any.
#[derive(Clone, Default)]
pub struct KeyState {
    pub set: SiblingSet,
    pub cached: Option<Arc<CachedKey>>,
    /// What the read of the set has reserved.
    pub memory: HeldMemory,
    _permit: Option<Arc<LoadPermit>>,
}

impl LocalRecord {
    pub fn cached(&self) -> Option<&Arc<CachedKey>> {
        self.stored.as_ref()?.decoded.as_ref()
    }

    /// Returns the memory that loading the record takes, if it was only peeked at and is large.
    fn memory_needed(&self) -> Option<usize> {
        Collection::memory_needed(&self.stored.as_ref().filter(|one| one.decoded.is_none())?.bytes)
    }

    /// Returns the size of the record, or 0 if it is a collection in the cache.
    #[inline]
    pub fn uncached_bytes(&self) -> usize {
        self.stored.as_ref().filter(|one| one.decoded.is_none()).map_or(0, |one| one.bytes.len())
    }

    /// Returns what replicas hash to compare their records, which is nothing for an absent key.
    pub fn compared_bytes(&self) -> Result<&[u8], CodecError> {
        let Some(Stored { bytes, .. }) = &self.stored else { return Ok(&[]) };
        Record::compared_bytes(bytes).map_or_else(|| Record::decode(bytes).map(|_| &bytes[..]), Ok)
    }

    /// Returns the record if a leader has written it, or nothing if there is none.
    pub fn into_versioned(self) -> Option<Bytes> {
        let Some(Stored { bytes, decoded }) = self.stored else { return Some(Bytes::new()) };
        (decoded.is_none() && Versioned::rank(&bytes).is_some()).then_some(bytes)
    }

    /// Of an ordinary record, only the header is checked.
    pub fn into_encoded(self) -> Result<Bytes, CodecError> {
        let Some(Stored { mut bytes, .. }) = self.stored else {
            return Ok(SiblingSet::new().encode().into());
        };
        let Some(set) = Record::set_bytes(&bytes) else {
            return Ok(Record::decode(&bytes)?.set.encode().into());
        };
        bytes.advance(bytes.len() - set.len());
        Ok(bytes)
    }

    pub fn into_set(self) -> Result<ReplicaSet, CodecError> {
        match self.cached() {
            Some(_) => self.into_state().map(ReplicaSet::from),
            None => self.into_encoded().map(ReplicaSet::Encoded),
        }
    }

    #[inline]
    pub fn into_state(self) -> Result<KeyState, CodecError> {
        Ok(match self.stored {
            None => KeyState::default(),
            Some(Stored { bytes, decoded: None }) => Record::decode_shared(&bytes)?.set.into(),
            Some(Stored { decoded: Some(cached), .. }) => {
                let (set, memory) = (cached.set().clone(), HeldMemory::default());
                KeyState { set, cached: Some(cached), memory, _permit: self.permit }
            }
        })
    }
}

impl ReplicaSet {
    #[inline]
    pub fn decode(&self) -> Result<KeyState, CodecError> {
        match self {
            Self::Encoded(bytes) => SiblingSet::decode_shared(bytes).map(KeyState::from),
            Self::Decoded(state) => Ok(KeyState::clone(state)),
        }
    }

    pub fn cached(&self) -> Option<&Arc<CachedKey>> {
        if let Self::Decoded(state) = self { state.cached.as_ref() } else { None }
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Encoded(bytes) => bytes.len(),
            Self::Decoded(state) => state.set.stored_bytes(),
        }
    }
}

impl Default for ReplicaSet {
    fn default() -> Self {
        Self::Encoded(Bytes::new())
    }
}

impl From<KeyState> for ReplicaSet {
    fn from(state: KeyState) -> Self {
        Self::Decoded(state.into())
    }
}

impl PartialEq for ReplicaSet {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Encoded(own), Self::Encoded(other)) => own == other,
            (Self::Decoded(own), Self::Decoded(other)) => own.set == other.set,
            (Self::Encoded(bytes), Self::Decoded(state))
            | (Self::Decoded(state), Self::Encoded(bytes)) => {
                !state.set.is_large() && state.set.encode() == *bytes
            }
        }
    }
}

impl From<SiblingSet> for KeyState {
    fn from(set: SiblingSet) -> Self {
        Self { set, cached: None, memory: HeldMemory::default(), _permit: None }
    }
}

impl KeyState {
    pub fn merge_in(&mut self, mut other: Self) {
        // The result should share its trees with the cached version.
        if other.cached.is_some() {
            std::mem::swap(self, &mut other);
        }
        self.set.merge_in(&other.set);
    }

    pub fn index(&self, now_ms: u64) -> IndexCache {
        self.cached.as_ref().map(|cached| cached.index(now_ms)).unwrap_or_default()
    }

    /// Returns a working copy for Redis commands.
    pub fn key(&self, now_ms: u64) -> RedisKey {
        RedisKey::with_index(&self.set, now_ms, self.index(now_ms))
    }
}

impl Replica {
    /// Wraps the result of the store's `load` or `peek`.
    #[inline]
    pub fn local_record(
        &self,
        key: &TableKey,
        found: Result<Option<Stored<CachedKey>>, ReadError>,
    ) -> Result<LocalRecord, LocalError> {
        let stored = found?.filter(|stored| !self.is_cleared(key, &stored.bytes));
        if let Some(stored) = &stored {
            self.usage().largest.seen(key, &stored.bytes);
        }
        Ok(LocalRecord { stored, permit: None })
    }

    /// Like [`Self::lookup`], but returns `None` instead of waiting.
    #[inline]
    pub fn lookup_cached(&self, key: &TableKey) -> Option<Result<LocalRecord, LocalError>> {
        let found = self.local_record(key, self.store().peek_cached(key)?);
        Some(found)
            .filter(|found| !found.as_ref().is_ok_and(|record| record.memory_needed().is_some()))
    }

    /// Reads a record that the caller holds while it waits for peers. A load first waits for memory.
    pub async fn lookup(&self, key: &TableKey) -> Result<LocalRecord, LocalError> {
        self.lookup_up_to(key, usize::MAX).await
    }

    /// Like [`Self::lookup`], but fails with [`ReadError::OverLimit`] instead of reading more than
    /// `max_bytes` from the disk.
    pub async fn lookup_up_to(
        &self,
        key: &TableKey,
        max_bytes: usize,
    ) -> Result<LocalRecord, LocalError> {
        let peeked = self.local_record(key, self.store().peek_up_to(key, max_bytes).await)?;
        let Some(bytes) = peeked.memory_needed() else { return Ok(peeked) };
        drop(peeked);
        let permit = Some(self.collections.admit_load(key, bytes).await);
        Ok(LocalRecord { permit, ..self.load(key).await? })
    }

    /// Returns about how large a record is, without loading a large one. It is 0 for a collection
    /// in the cache, and after an error.
    pub async fn size_of(&self, key: &TableKey) -> usize {
        match self.local_record(key, self.store().peek_up_to(key, PROBE_BYTES).await) {
            Ok(record) => record.uncached_bytes(),
            Err(LocalError::Read(ReadError::OverLimit { bytes })) => bytes,
            Err(_) => 0,
        }
    }

    /// Reads a record, and waits only for the store's memory. A peer's request must not wait for
    /// that of this node's requests, since those may be waiting for that peer.
    pub async fn load(&self, key: &TableKey) -> Result<LocalRecord, LocalError> {
        self.local_record(key, self.store().load(key).await)
    }

    /// Like [`Self::load`], with the limit of [`Self::lookup_up_to`].
    pub async fn load_up_to(
        &self,
        key: &TableKey,
        max_bytes: usize,
    ) -> Result<LocalRecord, LocalError> {
        let peeked = self.local_record(key, self.store().peek_up_to(key, max_bytes).await)?;
        if peeked.memory_needed().is_none() {
            return Ok(peeked);
        }
        drop(peeked);
        self.load(key).await
    }

    /// Returns a key's siblings. Empty if nothing was stored since the bucket's last clear.
    pub async fn read(&self, key: &TableKey) -> Result<SiblingSet, LocalError> {
        Ok(self.load(key).await?.into_state()?.set)
    }
}
