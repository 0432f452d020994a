//! The acceptor's disk. Batches are fragments of the journal's record, and the promise is a file.

use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::version::{Ballot, BatchInfo};
use kvasir_journal::{Journal, Write};
use kvasir_storage::{Change, Durability, Extension, OpenError};

use super::host::JournalPlace;
use crate::replica::{Replica, SharedView};
use crate::small_files::SmallFiles;

const PROMISE_FILE: &str = "promise";

/// Reads the stored promise, blocking on the disk. Fails if its file is corrupt or unreadable.
pub fn load_promise(files: &SmallFiles) -> Result<Ballot, OpenError> {
    let stored = files.load(PROMISE_FILE)?.unwrap_or_default();
    let mut numbers = stored.as_chunks().0.iter().copied().map(u64::from_be_bytes);
    let [version, round, proposer] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
    Ok(Ballot { version, round, proposer })
}

pub(super) struct JournalDisk {
    pub replica: Arc<Replica>,
    pub views: Arc<SharedView>,
    pub files: SmallFiles,
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

impl JournalDisk {
    /// Returns the synced journal, and the size of its record.
    pub async fn load(&self, place: &JournalPlace) -> Result<(Journal, usize), String> {
        let store = self.replica.store();
        let record = store.get(&place.key).await.map_err(text)?.unwrap_or_default();
        store.sync().1.await.map_err(text)?;
        let bytes = record.len();
        Ok((Journal::decode(record).map_err(text)?, bytes))
    }

    /// Applies writes in order, and syncs them. After an error, any number of them may be applied.
    pub async fn write(&self, place: &JournalPlace, writes: Vec<Write>) -> Result<(), String> {
        let mut last = None;
        for write in writes {
            if let Write::Promise(Ballot { version, round, proposer }) = write {
                let content = [version, round, proposer].map(u64::to_be_bytes).concat();
                self.files.replace(PROMISE_FILE, content).await.map_err(text)?;
                continue;
            }
            if let Write::Append { batches: bytes, .. } | Write::Replace(bytes) = &write {
                self.replica.disk_reserve().count(bytes.len());
            }
            let route = place.route;
            let _guard = (self.views.enter(route.partition, route.version, route.entry_hash))
                .map_err(|_| "the partition's entry has changed")?;
            let extend = move |end: Option<&Bytes>| {
                let stored = end.and_then(|end| BatchInfo::of(end)).unwrap_or_default().position;
                match (write.applies_to(stored), write) {
                    (true, Write::Append { batches, .. }) => (Extension::Append(batches), true),
                    (true, Write::Replace(all)) => (Extension::Plain(Change::Put(all)), true),
                    _ => (Extension::Plain(Change::Keep), false),
                }
            };
            let extended = self.replica.store().extend(&place.key, Durability::Group, extend);
            let applied = extended.await.map_err(text)?;
            if !applied.out {
                return Err("a repair or a move has changed the record".to_string());
            }
            last = Some(applied.durable);
        }
        match last {
            Some(durable) => durable.await.map_err(text),
            None => Ok(()),
        }
    }
}
