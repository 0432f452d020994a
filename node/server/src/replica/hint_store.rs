//! The hint store, which holds two kinds of entry for hinted handoff:
//! - A *fallback replica* is data stored for an owner that is down, as part of a sloppy quorum.
//! - A *hint* notes that another owner missed a write. It holds no value, because this node is an
//!   owner too and sends its own record.
//!
//! It is a separate store (`standins/` next to `store/`), so partition scans and range drops never
//! touch its entries, and finding them does not require reading owned data. The layout is:
//!
//! ```text
//! fallback        table key of the client's key -> 0x80 | generation u64 | record (`version/record.rs`)
//! hint            hash | 0 | node id (16) | bucket length (1) | bucket | key -> first seen u64 | writes u64
//! ```
//!
//! A hint's table key has an empty bucket name, which no client key has, so the two cannot collide.
//!
//! A fallback replica's generation is the lowest reclaim generation of any write in it; reclaim
//! relies on this.
//!
//! Invariants: a fallback replica is removed only by [`HintStore::erase_fallback`], for exactly the
//! bytes that every owner stored, never by age or size. At the size limit a write is refused before
//! it is applied.

use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::hinted_handoff::ByteCap;
use kvasir_core::id::NodeId;
use kvasir_core::ring::Durability;
use kvasir_core::version::{Outranked, Record, SiblingSet};
use kvasir_storage::{Applied, Change, Snapshot, Store, TableKey};

use super::cached::OldRecord;
use super::disk_space::adds_data;
use super::error::LocalError;
use super::hint_usage::{HintRange, HintUsage};
use super::local::{Replica, engine_durability, merge_into};
use super::unhinted::UnhintedWrites;
use super::write_intent::{LocalWrite, WriteIntent, apply_intent};
use crate::migrate;
use crate::planted::{Bug, is_planted};

/// Bytes counted per entry in addition to its key and value.
const ENTRY_OVERHEAD_BYTES: u64 = 64;
/// Maximum keys and bytes per scan step.
const SCAN_CHUNK: (usize, usize) = (64, 1 << 20);

/// First byte of a fallback replica that has a generation. No record starts with this byte.
const GENERATION_TAG: u8 = 0x80;

/// Splits a stored fallback replica into its generation and its record.
pub fn decode_fallback(stored: &Bytes) -> (u64, Bytes) {
    let (generation, record) = split_generation(stored);
    (generation, stored.slice(stored.len() - record.len()..))
}

fn split_generation(stored: &[u8]) -> (u64, &[u8]) {
    match stored.split_first_chunk::<9>() {
        Some(([GENERATION_TAG, generation @ ..], record)) => {
            (u64::from_be_bytes(*generation), record)
        }
        _ => migrate::fallback_without_generation(stored),
    }
}

fn encode_fallback(generation: u64, record: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(9 + record.len());
    bytes.push(GENERATION_TAG);
    bytes.extend_from_slice(&generation.to_be_bytes());
    bytes.extend_from_slice(record);
    bytes.into()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HintStoreEntry {
    Fallback,
    /// A note that `target` missed writes to `data_key`.
    Hint {
        target: NodeId,
        /// The table key of the owned record.
        data_key: TableKey,
    },
}

impl HintStoreEntry {
    /// Parses a key of the hint store. Returns `None` for an unknown format.
    pub fn from_key(key: &TableKey) -> Option<Self> {
        if !key.bucket().is_empty() {
            return Some(Self::Fallback);
        }
        let (target, rest) = key.key().split_first_chunk::<16>()?;
        let (length, rest) = rest.split_first()?;
        let (bucket, name) = rest.split_at_checked(usize::from(*length))?;
        let owned_key = TableKey::new(key.hash(), bucket, name);
        Some(Self::Hint { target: NodeId::from_bytes(*target), data_key: owned_key })
    }

    fn hint_key(target: NodeId, owned_key: &TableKey) -> TableKey {
        let mut name = target.as_bytes().to_vec();
        name.push(owned_key.bucket().len() as u8);
        name.extend_from_slice(owned_key.bucket());
        name.extend_from_slice(owned_key.key());
        TableKey::new(owned_key.hash(), b"", &name)
    }
}

/// The value of a hint: the time of the first missed write, and the number of missed writes. The
/// count keeps a hint that is renewed during its delivery from being erased.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HintValue {
    /// Unix milliseconds.
    pub since_ms: u64,
    writes: u64,
}

impl HintValue {
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (since, rest) = bytes.split_first_chunk::<8>()?;
        let writes = rest.try_into().ok()?;
        Some(Self { since_ms: u64::from_be_bytes(*since), writes: u64::from_be_bytes(writes) })
    }

    fn encode(self) -> Bytes {
        [self.since_ms.to_be_bytes(), self.writes.to_be_bytes()].concat().into()
    }
}

/// Fallback replicas and hints kept for other nodes. One per process, shared by its workers.
pub struct HintStore {
    store: Arc<Store>,
    owned: Arc<Replica>,
    usage: Arc<HintUsage>,
    unhinted: Arc<UnhintedWrites>,
}

impl HintStore {
    /// Wraps a dedicated store; `owned` provides dots and the clock. No writes are accepted until
    /// [`Self::load_usage`] completes.
    pub fn new(store: Arc<Store>, owned: Arc<Replica>, fallbacks: ByteCap, hints: ByteCap) -> Self {
        let usage = HintUsage::new(fallbacks, hints, owned.generation().clone());
        Self { store, owned, usage: Arc::new(usage), unhinted: Arc::default() }
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub fn usage(&self) -> &Arc<HintUsage> {
        &self.usage
    }

    pub fn unhinted(&self) -> &UnhintedWrites {
        &self.unhinted
    }

    /// Counts the entries left by an earlier boot. On error nothing is counted, so a retry is safe.
    pub async fn load_usage(&self) -> Result<(), LocalError> {
        let snapshot = self.store.snapshot();
        let mut found = Vec::new();
        let mut from = Some(TableKey::first_of(0));
        while let Some(at) = from {
            let chunk = self.store.scan(&snapshot, &at, None, SCAN_CHUNK.0, SCAN_CHUNK.1).await?;
            for (key, value) in &chunk.entries {
                // An unknown entry may be from a later version, so count it as a fallback replica,
                // which is never dropped.
                let is_hint =
                    matches!(HintStoreEntry::from_key(key), Some(HintStoreEntry::Hint { .. }));
                let generation = (!is_hint).then(|| split_generation(value).0);
                found.push((HintRange::from_key(key), generation, entry_size(key, value.len())));
            }
            from = chunk.next;
        }
        self.usage.load(found);
        Ok(())
    }

    /// Returns the fallback replica of a key, or an empty record if there is none.
    pub async fn read(&self, key: &TableKey) -> Result<SiblingSet, LocalError> {
        match self.store.get(key).await?.map(|stored| decode_fallback(&stored).1) {
            Some(record) if !self.owned.is_cleared(key, &record) => {
                Ok(Record::decode_shared(&record)?.set)
            }
            _ => Ok(SiblingSet::new()),
        }
    }

    /// Assigns a dot to a client's write that this node coordinates as a fallback, and stores the
    /// write. On error it was not applied.
    pub async fn write_local(
        &self,
        key: &TableKey,
        intent: WriteIntent,
        durability: Durability,
    ) -> Result<Applied<LocalWrite>, LocalError> {
        let (timestamped, limit) =
            (self.owned.timestamp_write(intent)?, self.owned.size_limit(key.bucket()));
        let dots = self.owned.dot_allocator().clone();
        let write = move |old: OldRecord<'_>| {
            apply_intent(old, &dots, timestamped, (limit, None), |record| Some(record.encode()))
        };
        self.update_fallback(key, None, durability, write).await
    }

    /// Merges `delta` into a key's fallback replica, and returns the concurrent siblings that
    /// outrank it in last-write-wins order. `generation` is the sender's reclaim generation from
    /// when it read the data or assigned the dot. On error nothing was applied.
    pub async fn merge(
        &self,
        key: &TableKey,
        delta: SiblingSet,
        generation: u64,
        durability: Durability,
    ) -> Result<Applied<Option<Outranked>>, LocalError> {
        self.owned.disk_reserve().check_set(&delta)?;
        self.owned.disk_reserve().admit(delta.stored_bytes(), || adds_data(&delta))?;
        self.owned.observe(&delta);
        let dots = self.owned.dot_allocator().clone();
        let merge = move |old: OldRecord<'_>| {
            let (record, changed) = merge_into(old, &dots, (&delta, None))?;
            Ok((changed.then(|| record.encode()), record.set.outranks(&delta)))
        };
        self.update_fallback(key, Some(generation), durability, merge).await
    }

    /// Applies `change` to a fallback replica, if the result is within the size limit.
    async fn update_fallback<T: Send + 'static>(
        &self,
        key: &TableKey,
        generation: Option<u64>,
        durability: Durability,
        change: impl FnOnce(OldRecord<'_>) -> Result<(Option<Vec<u8>>, T), LocalError> + Send + 'static,
    ) -> Result<Applied<T>, LocalError> {
        if !self.usage.is_loaded() {
            return Err(LocalError::HintStoreLoading);
        }
        let (usage, entry_key) = (self.usage.clone(), key.clone());
        let drop_at_cap = is_planted(Bug::DropAtCap);
        let update = self.store.update(key, engine_durability(durability), move |old| {
            let (old_generation, old_record) = old.map(split_generation).unzip();
            let bytes = old_record.map(Bytes::copy_from_slice);
            let (record, out) = match change(OldRecord { bytes: bytes.as_ref(), cached: None }) {
                Ok(changed) => changed,
                Err(error) => return (Change::Keep, Err(error)),
            };
            let Some(record) = record.as_deref().or(old_record) else {
                return (Change::Keep, Ok(out));
            };
            let keeps_generation = old_generation
                .is_some_and(|old| generation.is_some_and(|generation| old <= generation));
            if old_record == Some(record) && keeps_generation {
                return (Change::Keep, Ok(out));
            }
            let before = old.map_or(0, |old| entry_size(&entry_key, old.len()));
            let after = entry_size(&entry_key, record.len() + 9);
            match usage.grow_fallback(
                HintRange::from_key(&entry_key),
                (before, after),
                (old_generation, generation),
            ) {
                Ok(generation) => (Change::Put(encode_fallback(generation, record)), Ok(out)),
                Err(LocalError::HintStoreFull) if drop_at_cap => (Change::Keep, Ok(out)),
                Err(error) => (Change::Keep, Err(error)),
            }
        });
        let applied = update.await?;
        Ok(Applied { out: applied.out?, durable: applied.durable })
    }

    /// Records that an owner missed a write to a key that this node also owns. At the size limit
    /// the hint is dropped and counted. The write is not awaited, so a crash may lose it.
    pub fn add_hint(&self, target: NodeId, owned_key: &TableKey) {
        // A store that refuses writes never runs the closure below.
        let pending = self.unhinted.expect_hint(target);
        if !self.usage.is_loaded() {
            self.usage.record_overflow();
            return;
        }
        let key = HintStoreEntry::hint_key(target, owned_key);
        let (usage, hint_key, now) = (self.usage.clone(), key.clone(), self.owned.now_ms());
        let ticket = self.store.update(&key, engine_durability(Durability::Periodic), move |old| {
            let existing = old.and_then(HintValue::decode);
            let next = match existing {
                Some(hint) => HintValue { writes: hint.writes.wrapping_add(1), ..hint },
                None => HintValue { since_ms: now, writes: 1 },
            };
            let bytes = next.encode();
            let before = old.map_or(0, |old| entry_size(&hint_key, old.len()));
            match usage.grow_hint(
                HintRange::from_key(&hint_key),
                before,
                entry_size(&hint_key, bytes.len()),
            ) {
                true => {
                    pending.mark_stored();
                    (Change::Put(bytes), ())
                }
                false => (Change::Keep, ()),
            }
        });
        drop(ticket);
    }

    /// Reads a chunk of the current entries in one hash range.
    pub async fn scan_chunk(
        &self,
        range: HintRange,
        from: Option<&TableKey>,
    ) -> Result<kvasir_storage::Chunk, LocalError> {
        let snapshot: Snapshot = self.store.snapshot();
        let (first, end) = range.bounds();
        let from = from.unwrap_or(&first);
        Ok(self.store.scan(&snapshot, from, end.as_ref(), SCAN_CHUNK.0, SCAN_CHUNK.1).await?)
    }

    /// Deletes a fallback replica that every owner has stored, if it still equals `stored`. Returns
    /// whether it was deleted. After an error it may still exist.
    pub async fn erase_fallback(&self, key: &TableKey, stored: Bytes) -> Result<bool, LocalError> {
        let (generation, _) = split_generation(&stored);
        self.erase(key, stored, move |usage, range, bytes| {
            usage.shrink_fallback(range, bytes, generation);
        })
        .await
    }

    /// Deletes a hint, if no write was missed since it was read as `stored`. Returns whether it was
    /// deleted. After an error it may still exist.
    pub async fn erase_hint(&self, key: &TableKey, stored: Bytes) -> Result<bool, LocalError> {
        self.erase(key, stored, HintUsage::shrink_hint).await
    }

    async fn erase(
        &self,
        key: &TableKey,
        stored: Bytes,
        shrink: impl FnOnce(&HintUsage, HintRange, u64) + Send + 'static,
    ) -> Result<bool, LocalError> {
        let (usage, entry_key) = (self.usage.clone(), key.clone());
        let update = self.store.update(key, engine_durability(Durability::Group), move |old| {
            if old != Some(&*stored) {
                return (Change::Keep, false);
            }
            shrink(&usage, HintRange::from_key(&entry_key), entry_size(&entry_key, stored.len()));
            (Change::Erase, true)
        });
        let applied = update.await?;
        applied.durable.await?;
        Ok(applied.out)
    }

    /// Drops all entries, for use when they may be outdated. After an error they may still exist.
    pub async fn drop_all(&self) -> Result<(), LocalError> {
        let first = TableKey::first_of(0);
        self.store.drop_range(&first, None, engine_durability(Durability::Group)).await?;
        self.usage.clear();
        Ok(())
    }

    /// Returns the reason if the store has permanently stopped accepting writes.
    pub fn failed(&self) -> Option<String> {
        self.store.failed()
    }
}

fn entry_size(key: &TableKey, value: usize) -> u64 {
    key.as_bytes().len() as u64 + value as u64 + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests;
