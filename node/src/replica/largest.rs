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

/// Each size with its summary. A read can be outdated, so it adds none until it is confirmed.
type Records = BTreeMap<TableKey, (usize, Option<RecordSummary>)>;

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
        let bytes = Record::stored_bytes(record);
        if bytes > self.floor()
            && let Ok(mut records) = self.records.try_lock()
            && !records.contains_key(key)
        {
            records.insert(detached(key), (bytes, None));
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
        let new = record.map(|one| (Record::stored_bytes(one), one));
        let new = new.filter(|(bytes, _)| *bytes >= BYTES_MIN);
        let entry = |(bytes, record)| (bytes, Some(RecordSummary::from_record(record)));
        match (records.get_mut(key), new) {
            (Some(known), Some(new)) => {
                let old_bytes = std::mem::replace(known, entry(new)).0;
                if old_bytes.min(new.0) > self.floor() {
                    return;
                }
            }
            (Some(_), None) => _ = records.remove(key),
            (None, Some(new)) if new.0 > self.floor.load(Relaxed) => {
                records.insert(detached(key), entry(new));
            }
            (None, _) => return,
        }
        self.trim(records);
    }

    fn trim(&self, records: &mut Records) {
        if records.len() > RECORDS_MAX
            && let Some((smallest, _)) = records.iter().min_by_key(|(_, (bytes, _))| *bytes)
        {
            records.remove(&smallest.clone());
        }
        let sizes =
            (records.len() == RECORDS_MAX).then(|| records.values().map(|(bytes, _)| *bytes));
        self.floor.store(sizes.and_then(Iterator::min).unwrap_or(0), Relaxed);
    }

    /// Looks up the records that were only read. A later call continues one that was cancelled.
    pub async fn confirm(&self, store: &Store) {
        let next = || {
            let records = self.lock();
            let unconfirmed = records.iter().filter(|(_, (_, summary))| summary.is_none());
            unconfirmed.max_by_key(|(_, (bytes, _))| *bytes).map(|(key, _)| key.clone())
        };
        for key in std::iter::from_fn(next).take(RECORDS_MAX) {
            let stored = store.peek::<CachedKey>(&key).await.ok().flatten();
            let mut records = self.lock();
            if matches!(records.get(&key), Some((_, None))) {
                self.set(&mut records, &key, stored.as_ref().map(|stored| &stored.bytes[..]));
            }
        }
    }

    /// Returns the sizes of the records that clients can still read, and forgets the others.
    pub fn list(
        &self,
        is_live: impl Fn(&TableKey, RecordSummary) -> bool,
    ) -> Vec<(TableKey, usize)> {
        let mut records = self.lock();
        records.retain(|key, (_, summary)| summary.is_none_or(|summary| is_live(key, summary)));
        self.trim(&mut records);
        let confirmed = records.iter().filter(|(_, (_, summary))| summary.is_some());
        confirmed.map(|(key, (bytes, _))| (key.clone(), *bytes)).collect()
    }
}

/// Copies a key, which may be a part of a much larger buffer.
fn detached(key: &TableKey) -> TableKey {
    TableKey::new(key.hash(), key.bucket(), key.key())
}
