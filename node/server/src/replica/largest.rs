//! The largest records that this node has written, read or scrubbed since it started.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use kvasir_core::usage::RecordSummary;
use kvasir_core::version::Record;
use kvasir_storage::{Store, TableKey};

use super::cached::CachedKey;

const RECORDS_MAX: usize = 128;
const BYTES_MIN: usize = 4 << 10;

#[derive(Debug, Default)]
pub struct LargestRecords {
    records: Mutex<Records>,
    /// The smallest size in a full table, so that most records need no lock.
    floor: AtomicUsize,
}

type Records = BTreeMap<TableKey, Entry>;

#[derive(Debug)]
struct Entry {
    bytes: usize,
    summary: RecordSummary,
    /// False after a read, which a concurrent change may have outdated.
    is_confirmed: bool,
}

impl Entry {
    fn new(record: &[u8], is_confirmed: bool) -> Self {
        Self {
            bytes: Record::stored_bytes(record),
            summary: RecordSummary::from_record(record),
            is_confirmed,
        }
    }
}

impl LargestRecords {
    fn lock(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn floor(&self) -> usize {
        self.floor.load(Relaxed).max(BYTES_MIN)
    }

    /// Takes note of a record that was read.
    #[inline]
    pub fn seen(&self, key: &TableKey, record: &[u8]) {
        if Record::stored_bytes(record) > self.floor()
            && let Ok(mut records) = self.records.try_lock()
            && !records.contains_key(key)
        {
            records.insert(detached(key), Entry::new(record, false));
            self.trim(&mut records);
        }
    }

    pub(super) fn changed(&self, key: &TableKey, old: Option<&[u8]>, new: Option<&[u8]>) {
        if old.map(Record::stored_bytes).max(new.map(Record::stored_bytes)) >= Some(self.floor()) {
            self.set(&mut self.lock(), key, new);
        }
    }

    pub(super) fn dropped(&self, from: &TableKey, to: Option<&TableKey>) {
        let mut records = self.lock();
        records.retain(|key, _| key < from || to.is_some_and(|to| key >= to));
        self.trim(&mut records);
    }

    fn set(&self, records: &mut Records, key: &TableKey, record: Option<&[u8]>) {
        let bytes = record.map_or(0, Record::stored_bytes);
        match (records.get_mut(key), record.filter(|_| bytes >= BYTES_MIN)) {
            (Some(known), Some(new)) => {
                let old = std::mem::replace(known, Entry::new(new, true));
                if old.bytes.min(bytes) > self.floor() {
                    return;
                }
            }
            (Some(_), None) => _ = records.remove(key),
            (None, Some(new)) if bytes > self.floor.load(Relaxed) => {
                records.insert(detached(key), Entry::new(new, true));
            }
            (None, _) => return,
        }
        self.trim(records);
    }

    fn trim(&self, records: &mut Records) {
        if records.len() > RECORDS_MAX
            && let Some((smallest, _)) = records.iter().min_by_key(|(_, entry)| entry.bytes)
        {
            records.remove(&smallest.clone());
        }
        let sizes =
            (records.len() == RECORDS_MAX).then(|| records.values().map(|entry| entry.bytes));
        self.floor.store(sizes.and_then(Iterator::min).unwrap_or(0), Relaxed);
    }

    /// Looks up the records that were only read. A later call continues one that was cancelled.
    pub async fn confirm(&self, store: &Store) {
        let next = || {
            let records = self.lock();
            let unconfirmed = records.iter().filter(|(_, entry)| !entry.is_confirmed);
            unconfirmed.max_by_key(|(_, entry)| entry.bytes).map(|(key, _)| key.clone())
        };
        for key in std::iter::from_fn(next).take(RECORDS_MAX) {
            let stored = store.peek::<CachedKey>(&key).await.ok().flatten();
            let mut records = self.lock();
            if records.get(&key).is_some_and(|entry| !entry.is_confirmed) {
                self.set(&mut records, &key, stored.as_ref().map(|stored| &stored.bytes[..]));
            }
        }
    }

    /// Forgets the records that clients can no longer read.
    pub fn retain(&self, is_live: impl Fn(&TableKey, RecordSummary) -> bool) {
        let mut records = self.lock();
        records.retain(|key, entry| is_live(key, entry.summary));
        self.trim(&mut records);
    }

    pub fn list(&self) -> Vec<(TableKey, usize)> {
        let records = self.lock();
        let confirmed = records.iter().filter(|(_, entry)| entry.is_confirmed);
        confirmed.map(|(key, entry)| (key.clone(), entry.bytes)).collect()
    }
}

/// Copies a key, which may be a part of a much larger buffer.
fn detached(key: &TableKey) -> TableKey {
    TableKey::new(key.hash(), key.bucket(), key.key())
}
