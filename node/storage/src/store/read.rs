//! The read path: memtables first, then tables if that does not block, or else a reader thread.

use super::engine::{Engine, ReadState};
use super::reserved::ReadCost;
use crate::error::ReadError;
use crate::key::{BucketHash, TableKey};
use crate::locks::exclusive;
use crate::maintenance::{Lane, Maintenance};
use crate::memtable::Memtable;
use crate::merge::{Merge, Run};
use crate::table::ReadMode;
use crate::ticket::Ticket;
use crate::version::Version;
use bytes::Bytes;
use std::sync::Arc;

/// A scan chunk of at most this many entries is first tried on the caller's thread.
const SHORT_SCAN_ENTRIES: usize = 128;
/// The size limit of a chunk read on the caller's thread.
const SHORT_SCAN_BYTES: usize = 64 << 10;

type VersionResult = Result<(TableKey, Version), ReadError>;

/// One chunk of a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Keys and values, ascending.
    pub entries: Vec<(TableKey, Bytes)>,
    /// Where to continue, or `None` at the end of the range.
    pub next: Option<TableKey>,
}

/// A point-in-time view of the store. It pins memtables and files, so drop it promptly.
#[derive(Clone)]
pub struct Snapshot {
    /// `None` only during drop.
    state: Option<Arc<ReadState>>,
    sequence: u64,
    /// If set, scans return only this bucket.
    bucket: Option<Bytes>,
    maintenance: Arc<dyn Maintenance>,
}

impl Drop for Snapshot {
    /// Frees the state on a reader thread, because dropping a memtable takes milliseconds.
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
        let key = key.clone();
        self.read_on_reader(ReadCost::LOOKUP, move |engine, mode| {
            Ok(engine.lookup_whole(&key, mode)?.value)
        })
    }

    /// Runs a lookup that returns `None` if it would have to wait.
    #[inline]
    pub(super) fn read_inline<T>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<Option<T>, ReadError>,
    ) -> Option<Result<T, ReadError>> {
        if self.health.is_closed() {
            return Some(Err(ReadError::Closed));
        }
        self.inspect_read_result(read(self)).transpose()
    }

    pub(crate) fn get_cached(
        self: &Arc<Self>,
        key: &TableKey,
    ) -> Option<Result<Option<Bytes>, ReadError>> {
        self.read_inline(|engine| {
            let whole = engine.lookup(key, ReadMode::CachedOnly)?.filter(|one| !one.is_fragment());
            Ok(whole.map(|version| version.value))
        })
    }

    pub(crate) fn is_observed(&self, key: &TableKey) -> bool {
        // Check the key lock before the health: an update that panicked halfway has failed the
        // store by the time the key is idle.
        if self.key_locks.try_lock_idle(key).is_none() || self.health.check().is_err() {
            return false;
        }
        let state = self.state.load();
        let lost = state.ranges.lost();
        lost.is_empty() || lost.sequence_at(key.as_bytes()) == 0
    }

    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a TableKey>) {
        let state = self.state.load();
        keys.for_each(|key| state.active.touch(key.hash()));
    }

    /// Returns the newest version of a key, or `None` if that needs a disk read. A key that was
    /// never stored has sequence 0 and no value.
    pub(super) fn lookup(
        &self,
        key: &TableKey,
        mode: ReadMode,
    ) -> Result<Option<Version>, ReadError> {
        let state = self.state.load();
        match lookup_in_memtables(&state, key) {
            Some(version) => {
                self.metrics.memtable_hits.add(1);
                state.ranges.resolve(key.as_bytes(), version).map(Some)
            }
            None => {
                let found = state.levels.get(key, mode)?;
                found.map(|version| state.ranges.resolve(key.as_bytes(), version)).transpose()
            }
        }
    }

    /// Returns the newest version of a key with all its fragments, blocking on the disk.
    pub(crate) fn lookup_whole(
        &self,
        key: &TableKey,
        mode: ReadMode,
    ) -> Result<Version, ReadError> {
        let state = self.state.load_full();
        let found = match lookup_in_memtables(&state, key) {
            Some(version) => version,
            None => state.levels.get(key, mode)?.ok_or(ReadError::Abandoned)?,
        };
        let found =
            state.with_predecessors(key, state.ranges.resolve(key.as_bytes(), found)?, mode)?;
        if found.is_fragment() { Err(ReadError::Lost) } else { Ok(found) }
    }

    /// Queues work for a reader thread. Returns the work if too many reads are waiting.
    pub(super) fn submit_read<W: Send + 'static>(
        self: &Arc<Self>,
        work: W,
        run: impl FnOnce(&Arc<Self>, W) + Send + 'static,
    ) -> Result<(), W> {
        let waiting = &self.metrics.waiting_reads;
        if waiting.get() >= self.options.waiting_reads_max as u64 {
            return Err(work);
        }
        waiting.add(1);
        self.metrics.pool_reads.add(1);
        let guard = WaitingReadGuard(self.clone());
        self.submit(Lane::Read, move |engine| {
            drop(guard);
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
        // Serve a short cached chunk inline, which is cheaper than handing it to a reader. On any
        // error, the reader repeats the scan and reports it.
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
        let (snapshot, from, to) = (snapshot.clone(), from.clone(), to.cloned());
        self.read_on_reader(ReadCost::SCAN, move |_, mode| {
            snapshot.chunk((&from, to.as_ref()), max_entries, max_bytes, mode)
        })
    }
}

/// Counts a waiting read until dropped, even if its job is discarded.
struct WaitingReadGuard(Arc<Engine>);

impl Drop for WaitingReadGuard {
    fn drop(&mut self) {
        self.0.metrics.waiting_reads.sub(1);
    }
}

/// Copies a key into its own allocation. A key read from a table would keep its block alive.
pub(super) fn copy_key(key: &TableKey) -> Result<TableKey, ReadError> {
    TableKey::from_encoded(Bytes::copy_from_slice(key.as_bytes())).map_err(|_| ReadError::Abandoned)
}

pub(super) fn lookup_in_memtables(state: &ReadState, key: &TableKey) -> Option<Version> {
    // Skip an empty memtable, or a read-only workload would pay a cache miss per lookup.
    if !state.active.is_empty()
        && let Some(version) = state.active.get(key)
    {
        return Some(version);
    }
    state.frozen.iter().rev().find_map(|frozen| frozen.memtable.get(key))
}

impl ReadState {
    /// Returns the newest version of `key` up to `sequence`, blocking on the disk.
    pub(super) fn get_up_to(
        &self,
        key: &TableKey,
        sequence: u64,
        mode: ReadMode,
    ) -> Result<Option<Version>, ReadError> {
        let frozen = self.frozen.iter().rev().map(|frozen| &frozen.memtable);
        match std::iter::once(&self.active)
            .chain(frozen)
            .find_map(|one| one.get_up_to(key, sequence))
        {
            None => self.levels.get_up_to(key, sequence, mode),
            found => Ok(found),
        }
    }

    /// The result is still a fragment if a predecessor was lost.
    pub(super) fn with_predecessors(
        &self,
        key: &TableKey,
        version: Version,
        mode: ReadMode,
    ) -> Result<Version, ReadError> {
        let mut failure = None;
        let joined = version.joined(|sequence| {
            self.get_up_to(key, sequence, mode).map_err(|error| failure = Some(error)).ok()?
        });
        failure.map_or(Ok(joined), Err)
    }
}

impl Snapshot {
    /// Restricts the view to one bucket. Its scans skip nearly all data of other buckets.
    #[must_use]
    pub fn of_bucket(mut self, bucket: Bytes) -> Self {
        self.bucket = Some(bucket);
        self
    }

    /// Returns the memtable that was active when the snapshot was taken.
    pub(super) fn active(&self) -> Option<&Arc<Memtable>> {
        self.state.as_ref().map(|state| &state.active)
    }

    /// Returns the value of one of [`Self::versions`], if it has one and the view includes its key.
    pub(super) fn value(
        &self,
        key: &TableKey,
        version: Version,
    ) -> Result<Option<Bytes>, ReadError> {
        match self.bucket.as_ref().is_none_or(|bucket| bucket == key.bucket()) {
            true if version.is_fragment() => Err(ReadError::Lost),
            is_included => Ok(version.value.filter(|_| is_included)),
        }
    }

    /// Iterates over the newest version of each key in a range, including erase markers. Stops at
    /// the first lost range, whose start is also returned.
    pub(super) fn versions<'a>(
        &'a self,
        (from, to): (&TableKey, Option<&'a TableKey>),
        mode: ReadMode,
    ) -> Result<(impl Iterator<Item = VersionResult> + use<'a>, Option<TableKey>), ReadError> {
        let state = self.state.as_ref().ok_or(ReadError::Abandoned)?;
        let frozen = state.frozen.iter().map(|frozen| &frozen.memtable);
        let memtables = std::iter::once(&state.active).chain(frozen);
        let (bucket, last) =
            (self.bucket.as_deref().map(BucketHash::new), to.map_or(u64::MAX, TableKey::hash));
        let mut runs: Vec<Run> = memtables
            .filter(|memtable| !memtable.is_empty())
            .map(|memtable| memtable.as_of(self.sequence, from.encoded().clone()))
            .map(|iter| Box::new(iter.narrowed(last, bucket).map(Ok)) as Run)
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
        let is_inside =
            move |item: &VersionResult| !item.as_ref().is_ok_and(|(key, _)| is_past(key));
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
                chunk.next = Some(copy_key(&key)?);
                return Ok(chunk);
            }
            bytes += key.as_bytes().len() + version.value.as_ref().map_or(0, Bytes::len);
            if let Some(value) = self.value(&key, version)? {
                chunk.entries.push((key, value));
            }
        }
        // The next chunk starts in the lost range and reports the error.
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

    /// Runs each job on another thread, and finishes it before `submit` returns.
    struct EagerMaintenance {
        memtable: Weak<Memtable>,
        freed_by_job: AtomicBool,
    }

    impl Maintenance for EagerMaintenance {
        fn submit(&self, _: Lane, job: Job) {
            std::thread::spawn(job).join().unwrap();
            self.freed_by_job.store(self.memtable.strong_count() == 0, Relaxed);
        }
    }

    #[test]
    fn snapshot_drop_frees_memtable_in_background() {
        let (options, disk) = (StoreOptions::new("/store"), Arc::new(MemoryDisk::default()));
        let store = Store::open(options, disk, Manual::new(), Arc::new(NoObserver)).unwrap();
        let memtable = Arc::downgrade(&store.engine.state.load().active);
        let eager = Arc::new(EagerMaintenance { memtable, freed_by_job: AtomicBool::new(false) });
        let mut snapshot = store.snapshot();
        snapshot.maintenance = eager.clone();
        store.engine.change_state(|state| state.active = Memtable::new(1));
        drop(snapshot);
        assert!(eager.freed_by_job.load(Relaxed));
    }
}
