//! The cache as one request sees it. The request's changes stay apart, so they can be discarded.

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_commands::{Entry, Keyspace, Stamp};
use kvasir_core::version::{Version, Versioned};
use kvasir_journal::planted::{Bug, is_planted};
use smallvec::SmallVec;

use super::cache::Cache;
use crate::host::{Change, Host, Key};
use crate::message::Refusal;

/// What one request may add to the journal.
pub(super) const CHANGES_MAX_BYTES: usize = 32 << 20;
/// Until it is flushed, a change is in the log and in a table, both in the journal and by itself.
/// A rewrite of the journal adds another copy.
pub(super) const DISK_COPIES: u64 = 5;
pub(super) const SMALL_BYTES: usize = 16 << 10;
/// What a change takes there, apart from its key and value.
const CHANGE_BYTES: usize = 40;
/// More changes than this are found through an index.
const FEW_CHANGES: usize = 8;

pub(super) struct Draft<'a, H> {
    cache: &'a mut Cache,
    host: &'a H,
    /// That of the request, if it changes anything.
    version: Version,
    time_ms: u64,
    changes: SmallVec<(Key, Option<Entry>), 2>,
    index: Option<HashMap<Key, usize>>,
    bytes: usize,
    /// The last batch with a change that the request has seen.
    pub seen: u64,
}

fn size(key: &Key, entry: Option<&Entry>) -> usize {
    CHANGE_BYTES + key.name.len() + entry.map_or(0, |entry| entry.value.len())
}

impl<'a, H: Host> Draft<'a, H> {
    pub fn new(cache: &'a mut Cache, host: &'a H, version: Version, time_ms: u64) -> Self {
        let changes = SmallVec::new();
        Self { cache, host, version, time_ms, changes, index: None, bytes: 0, seen: 0 }
    }

    fn position(&self, key: &Key) -> Option<usize> {
        match &self.index {
            Some(index) => index.get(key).copied(),
            None => self.changes.iter().position(|(changed, _)| changed == key),
        }
    }

    /// Returns the key's record from before the request, unless a clear has removed it.
    fn committed(&mut self, key: &Key) -> Option<Versioned> {
        let cached = self.cache.get(key).expect("a request runs once its keys are loaded");
        self.seen = self.seen.max(cached.batch);
        let record = Some(&cached.record).filter(|record| !record.is_empty())?;
        let record = Versioned::decode_record(record).expect("the cache has valid records");
        (record.incarnation >= self.host.incarnation(key.database)).then_some(record)
    }

    fn change(&mut self, key: Key, entry: Option<Entry>) {
        // The request will be refused, so its further values need no memory.
        if self.bytes > CHANGES_MAX_BYTES {
            return;
        }
        self.bytes += size(&key, entry.as_ref());
        if let Some(at) = self.position(&key) {
            let old = std::mem::replace(&mut self.changes[at].1, entry);
            self.bytes -= size(&key, old.as_ref());
            return;
        }
        if self.changes.len() >= FEW_CHANGES {
            let known = || self.changes.iter().map(|(key, _)| key.clone()).zip(0..).collect();
            self.index.get_or_insert_with(known).insert(key.clone(), self.changes.len());
        }
        self.changes.push((key, entry));
    }

    /// Returns the records that the request has changed.
    pub fn finish(self, backlog_bytes: usize) -> Result<SmallVec<Change, 2>, Refusal> {
        if self.bytes > CHANGES_MAX_BYTES {
            return Err(Refusal::WritesTooMuch(CHANGES_MAX_BYTES));
        }
        // A small change may use up the room, or a disk would never count as full.
        let room_bytes = match self.bytes {
            ..SMALL_BYTES => 1,
            bytes => DISK_COPIES * (bytes + backlog_bytes) as u64,
        };
        let encode = |(key, entry): (Key, Option<Entry>)| {
            self.host.check_store(&key, if entry.is_some() { room_bytes } else { 0 })?;
            let record = Versioned {
                incarnation: self.host.incarnation(key.database),
                version: self.version,
                written_ms: self.time_ms,
                deadline_ms: entry.as_ref().and_then(|entry| entry.deadline_ms),
                value: entry.map(|entry| entry.value),
            };
            Ok(Change { key, record: record.encode_record() })
        };
        self.changes.into_iter().map(encode).collect()
    }
}

impl<H: Host> Keyspace for Draft<'_, H> {
    fn now_ms(&self) -> u64 {
        self.time_ms
    }

    /// Deletes an expired key, so that no later leader with an earlier time finds it again.
    fn get(&mut self, database: u8, key: &Bytes) -> Option<Entry> {
        let key = Key { database, name: key.clone() };
        let entry = match self.position(&key) {
            Some(at) => self.changes[at].1.clone()?,
            // A refused request may read a key whose change it has dropped.
            None if self.bytes > CHANGES_MAX_BYTES => return None,
            None => {
                let Versioned { value, deadline_ms, .. } = self.committed(&key)?;
                Entry { value: value?, deadline_ms }
            }
        };
        let is_expired = entry.deadline_ms.is_some_and(|deadline_ms| deadline_ms < self.time_ms);
        if is_expired && !is_planted(Bug::SilentExpiry) {
            self.change(key, None);
        }
        (!is_expired).then_some(entry)
    }

    fn put(&mut self, database: u8, key: &Bytes, entry: Option<Entry>) {
        self.change(Key { database, name: key.clone() }, entry);
    }

    /// Reclaim can erase all traces of a key that was set and deleted, but not within a generation.
    fn stamp(&mut self, database: u8, key: &Bytes) -> Stamp {
        self.get(database, key);
        let key = Key { database, name: key.clone() };
        let version = match self.position(&key).is_some() || self.bytes > CHANGES_MAX_BYTES {
            true => Some(self.version),
            false => self.committed(&key).map(|record| record.version),
        };
        let version = version.unwrap_or(Version { epoch: 0, counter: self.host.generation() });
        [self.host.incarnation(database), version.epoch, version.counter]
    }
}
