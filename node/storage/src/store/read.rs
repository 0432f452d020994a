//! The read path: memory first, then tables as far as nothing has to wait, then a reader.

use super::engine::{Engine, State};
use crate::error::ReadError;
use crate::key::{BucketHash, TableKey};
use crate::locks::exclusive;
use crate::maintenance::{Lane, Maintenance};
use crate::memtable::{Memtable, Version};
use crate::merge::{Merge, Run};
use crate::table::ReadMode;
use crate::ticket::Ticket;
use bytes::Bytes;
use std::sync::Arc;

/// Pieces of a scan of at most so many entries are tried on the caller's thread, and end after so many
/// bytes there.
const SHORT_SCAN_ENTRIES: usize = 128;
/// See [`SHORT_SCAN_ENTRIES`].
const SHORT_SCAN_BYTES: usize = 64 << 10;

type Versioned = Result<(TableKey, Version), ReadError>;

/// A piece of a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Keys and values, ascending.
    pub entries: Vec<(TableKey, Bytes)>,
    /// Where to go on; `None` at the end of the range.
    pub next: Option<TableKey>,
}

/// A frozen view of the whole store. Keeps memory and files alive: drop it soon.
#[derive(Clone)]
pub struct Snapshot {
    /// There until it is dropped.
    state: Option<Arc<State>>,
    sequence: u64,
    /// The only bucket that it shows.
    bucket: Option<Bytes>,
    maintenance: Arc<dyn Maintenance>,
}

impl Drop for Snapshot {
    /// The last who looks at a memtable gives its memory back, which takes milliseconds: not on a thread that serves.
    fn drop(&mut self) {
        if let Some(state) = self.state.take().and_then(Arc::into_inner) {
            self.maintenance.submit(Lane::Read, Box::new(move || drop(state)));
        }
    }
}

impl Engine {
    pub(crate) fn get(
        self: &Arc<Self>,
        key: &TableKey,
    ) -> Ticket<Result<Option<Bytes>, ReadError>> {
        if let Some(found) = self.get_cached(key) {
            return Ticket::ready(found);
        }
        let (ticket, owed) = Ticket::pair();
        let refused = self.submit_read((key.clone(), owed), |engine, (key, owed)| {
            let found = engine.note_damage(engine.look(&key));
            owed.complete(found.map(|version| version.value));
        });
        if let Err((_, owed)) = refused {
            owed.complete(Err(ReadError::Overloaded));
        }
        ticket
    }

    pub(crate) fn get_cached(
        self: &Arc<Self>,
        key: &TableKey,
    ) -> Option<Result<Option<Bytes>, ReadError>> {
        if self.health.is_closed() {
            return Some(Err(ReadError::Closed));
        }
        let found = self.note_damage(self.look_now(key)).transpose()?;
        Some(found.map(|version| version.value))
    }

    pub(crate) fn is_observed(&self, key: &TableKey) -> bool {
        // The turn first: a change that broke off halfway has failed the store by the time that its key is idle.
        if self.turns.pass(key).is_none() || self.health.check().is_err() {
            return false;
        }
        let state = self.state.load();
        let lost = state.ranges.lost();
        lost.is_empty() || lost.at(key.as_bytes()) == 0
    }

    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a TableKey>) {
        let state = self.state.load();
        keys.for_each(|key| state.active.touch(key.hash()));
    }

    /// The newest version of a key, `None` if finding it needs the disk. A key that was never
    /// stored has version 0 without a value.
    pub(super) fn look_now(&self, key: &TableKey) -> Result<Option<Version>, ReadError> {
        let state = self.state.load();
        match in_memory(&state, key) {
            Some(version) => {
                self.figures.memtable_hits.add(1);
                state.ranges.judge(key.as_bytes(), version).map(Some)
            }
            None => {
                let found = state.levels.get(key, ReadMode::CachedOnly)?;
                found.map(|version| state.ranges.judge(key.as_bytes(), version)).transpose()
            }
        }
    }

    /// The newest version of a key, waiting for the disk.
    pub(crate) fn look(&self, key: &TableKey) -> Result<Version, ReadError> {
        let state = self.state.load_full();
        let found = match in_memory(&state, key) {
            Some(version) => version,
            None => state.levels.get(key, ReadMode::Blocking)?.ok_or(ReadError::Abandoned)?,
        };
        state.ranges.judge(key.as_bytes(), found)
    }

    /// Queues work for a reader; given back if too much waits.
    pub(super) fn submit_read<W: Send + 'static>(
        self: &Arc<Self>,
        work: W,
        run: impl FnOnce(&Arc<Self>, W) + Send + 'static,
    ) -> Result<(), W> {
        let waiting = &self.figures.waiting_reads;
        if waiting.get() >= self.options.waiting_reads_max as u64 {
            return Err(work);
        }
        waiting.add(1);
        self.figures.pool_reads.add(1);
        let place = Place(self.clone());
        self.submit(Lane::Read, move |engine| {
            drop(place);
            run(engine, work);
        });
        Ok(())
    }

    pub(crate) fn snapshot_with<T>(&self, at_cut: impl FnOnce() -> T) -> (Snapshot, T) {
        let _gate = exclusive(&self.gate);
        let (state, maintenance) = (Some(self.state.load_full()), self.maintenance.clone());
        (Snapshot { state, sequence: self.log.last(), bucket: None, maintenance }, at_cut())
    }

    pub(crate) fn scan(
        self: &Arc<Self>,
        snapshot: &Snapshot,
        from: &TableKey,
        to: Option<&TableKey>,
        max_entries: usize,
        max_bytes: usize,
    ) -> Ticket<Result<Chunk, ReadError>> {
        if self.health.is_closed() {
            return Ticket::ready(Err(ReadError::Closed));
        }
        let max_entries = max_entries.max(1);
        // A short piece that lies in memory is answered here: handing it over costs more than it. Any
        // error is left to the reader, who meets it again and reports it.
        if max_entries <= SHORT_SCAN_ENTRIES
            && let Ok(chunk) = snapshot.chunk(
                (from, to),
                max_entries,
                max_bytes.min(SHORT_SCAN_BYTES),
                ReadMode::CachedOnly,
            )
        {
            return Ticket::ready(Ok(chunk));
        }
        let (ticket, owed) = Ticket::pair();
        let work = (snapshot.clone(), from.clone(), to.cloned(), owed);
        let refused = self.submit_read(work, move |engine, (snapshot, from, to, owed)| {
            let range = (&from, to.as_ref());
            let chunk = snapshot.chunk(range, max_entries, max_bytes, ReadMode::Blocking);
            owed.complete(engine.note_damage(chunk));
        });
        if let Err((.., owed)) = refused {
            owed.complete(Err(ReadError::Overloaded));
        }
        ticket
    }
}

/// A place among the waiting reads; given back even if the job is thrown away.
struct Place(Arc<Engine>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.figures.waiting_reads.sub(1);
    }
}

/// A key with memory of its own: one from a table shares the block that it was read from.
pub(super) fn copied(key: &TableKey) -> Result<TableKey, ReadError> {
    TableKey::from_encoded(Bytes::copy_from_slice(key.as_bytes())).map_err(|_| ReadError::Abandoned)
}

pub(super) fn in_memory(state: &State, key: &TableKey) -> Option<Version> {
    // In a store that is only read the memtable is empty, and its buckets would cost a cache miss each time.
    if !state.active.is_empty()
        && let Some(version) = state.active.get(key)
    {
        return Some(version);
    }
    state.frozen.iter().rev().find_map(|frozen| frozen.memtable.get(key))
}

impl Snapshot {
    /// The same view of one bucket alone. Its scans skip nearly all data of the others.
    #[must_use]
    pub fn of_bucket(mut self, bucket: Bytes) -> Self {
        self.bucket = Some(bucket);
        self
    }

    /// The memtable that took the writes at the time.
    pub(super) fn active(&self) -> Option<&Arc<Memtable>> {
        self.state.as_ref().map(|state| &state.active)
    }

    /// Whether it shows this key's bucket.
    pub(super) fn shows(&self, key: &TableKey) -> bool {
        self.bucket.as_ref().is_none_or(|bucket| bucket == key.bucket())
    }

    /// The newest version of each key in a range, erased ones included. They end early at a lost
    /// range, whose beginning is returned too.
    pub(super) fn versions<'a>(
        &'a self,
        (from, to): (&TableKey, Option<&'a TableKey>),
        mode: ReadMode,
    ) -> Result<(impl Iterator<Item = Versioned> + use<'a>, Option<TableKey>), ReadError> {
        let state = self.state.as_ref().ok_or(ReadError::Abandoned)?;
        let frozen = state.frozen.iter().map(|frozen| &frozen.memtable);
        let memtables = std::iter::once(&state.active).chain(frozen);
        let (bucket, last) =
            (self.bucket.as_deref().map(BucketHash::of), to.map_or(u64::MAX, TableKey::hash));
        let mut runs: Vec<Run> = memtables
            .filter(|memtable| !memtable.is_empty())
            .map(|memtable| memtable.as_of(self.sequence, from.encoded().clone()))
            .map(|walk| Box::new(walk.narrowed(last, bucket).map(Ok)) as Run)
            .collect();
        runs.extend(match bucket {
            Some(bucket) => state.levels.bucket_runs(bucket, (from, to), mode),
            None => state.levels.runs(from.as_bytes(), to.map(TableKey::as_bytes), mode)?,
        });
        let ranges = &state.ranges;
        let lost = ranges.lost().iter().find(|span| {
            let before = to.is_none_or(|to| span.from < to.encoded());
            before && span.to.as_ref().is_none_or(|to| to > from.encoded())
        });
        if lost.is_some_and(|span| span.from <= from.encoded()) {
            return Err(ReadError::Lost);
        }
        let lost = lost.map(|span| TableKey::first_from(&span.from));
        let end = lost.iter().chain(to).min().cloned();
        let versions = Merge::new(runs).newest(self.sequence).map(|item| {
            let (key, version) = item?;
            let key = TableKey::from_encoded(key).map_err(|_| ReadError::Abandoned)?;
            let version = ranges.after_drops(key.as_bytes(), version);
            Ok((key, version))
        });
        let is_past = move |key: &TableKey| end.as_ref().is_some_and(|end| key >= end);
        let is_inside = move |item: &Versioned| !item.as_ref().is_ok_and(|(key, _)| is_past(key));
        Ok((versions.take_while(is_inside), lost))
    }

    fn chunk(
        &self,
        range: (&TableKey, Option<&TableKey>),
        max_entries: usize,
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<Chunk, ReadError> {
        let (versions, lost) = self.versions(range, mode)?;
        let (mut chunk, mut bytes) = (Chunk { entries: Vec::new(), next: None }, 0);
        for item in versions {
            let (key, version) = item?;
            if chunk.entries.len() >= max_entries || (bytes >= max_bytes && bytes > 0) {
                chunk.next = Some(copied(&key)?);
                return Ok(chunk);
            }
            bytes += key.as_bytes().len();
            if let Some(value) = version.value {
                bytes += value.len();
                if self.shows(&key) {
                    chunk.entries.push((key, value));
                }
            }
        }
        // The next piece begins in the lost range and says so.
        chunk.next = lost;
        Ok(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::{Job, Manual};
    use crate::{MemoryDisk, NoObserver, Store, StoreOptions};
    use std::sync::Weak;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    /// A thread that is done with a job before whoever submitted it goes on.
    struct Quick {
        memtable: Weak<Memtable>,
        freed_it: AtomicBool,
    }

    impl Maintenance for Quick {
        fn submit(&self, _: Lane, job: Job) {
            std::thread::spawn(job).join().unwrap();
            self.freed_it.store(self.memtable.strong_count() == 0, Relaxed);
        }
    }

    #[test]
    fn who_drops_the_last_snapshot_of_a_memtable_does_not_free_it() {
        let (options, disk) = (StoreOptions::new("/store"), Arc::new(MemoryDisk::default()));
        let store = Store::open(options, disk, Manual::new(), Arc::new(NoObserver)).unwrap();
        let memtable = Arc::downgrade(&store.engine.state.load().active);
        let quick = Arc::new(Quick { memtable, freed_it: AtomicBool::new(false) });
        let mut snapshot = store.snapshot();
        snapshot.maintenance = quick.clone();
        store.engine.change_state(|state| state.active = Memtable::new(1));
        drop(snapshot);
        assert!(quick.freed_it.load(Relaxed));
    }
}
