//! The engine's public API: open, get, update, scan, flush, close.
//!
//! An update takes its key's lock (`key_locks`), gets the old value from memory or a reader thread
//! (`read`), and runs the caller's closure. The change then goes to the log buffer, the memtable
//! and the observer (`update`). The sync (`log`), flush (`flush`) and compaction (`compact`) follow
//! later.
//!
//! The caller's thread never blocks on the disk, unless it blocks on a log ticket: it then writes
//! the log itself.

mod background;
mod checkpoint;
mod compact;
mod engine;
mod flush;
mod key_locks;
mod load;
mod low_space;
mod quarantine;
mod ranges;
mod read;
pub(crate) mod recovery;
mod reserved;
mod salvage;
mod scrub;
mod sweep;
mod update;
mod write_throttle;

#[cfg(test)]
mod tests;

pub use crate::change::Change;
pub use crate::durability::Durability;
pub use checkpoint::Checkpoint;
use engine::Engine;
use load::Access;
pub use low_space::Room;
pub use quarantine::LostRange;
pub use read::{Chunk, Snapshot};
pub use recovery::Recovery;
use reserved::ReadCost;
pub use salvage::{Salvaged, salvage};
pub use sweep::{Interrupted, SweepEntry, Sweeper, Swept};
pub use update::Applied;

use crate::decoded::{Decoded, DecodedStats, Edit, Extension, Found, Stored};
use crate::disk::Disk;
use crate::error::{IoFailure, OpenError, ReadError, WriteError};
use crate::key::TableKey;
use crate::maintenance::Maintenance;
use crate::observer::Observer;
use crate::options::StoreOptions;
use crate::stats::StoreStats;
use crate::table::ReadMode;
use crate::ticket::Ticket;
use bytes::Bytes;
use std::path::Path;
use std::sync::Arc;

/// An open store. Dropping it without [`Store::close`] is safe: the next open replays the log.
pub struct Store {
    engine: Arc<Engine>,
}

impl Store {
    /// Opens or creates the store in a directory: takes its lock, removes the leftovers of
    /// unfinished work, loads the manifest and replays the log. Blocks on disk I/O. Safe to repeat.
    pub fn open(
        options: StoreOptions,
        disk: Arc<dyn Disk>,
        maintenance: Arc<dyn Maintenance>,
        observer: Arc<dyn Observer>,
    ) -> Result<Arc<Store>, OpenError> {
        let engine = recovery::open(options, disk, maintenance, observer, None)?;
        engine.work_if_due();
        Ok(Arc::new(Store { engine }))
    }

    /// Returns a report of the recovery performed at open.
    pub fn recovery(&self) -> &Recovery {
        &self.engine.recovery
    }

    /// Returns a key's value. The ticket is ready immediately if the memtables, block cache or page
    /// cache suffice; otherwise a reader thread completes it.
    pub fn get(&self, key: &TableKey) -> Ticket<Result<Option<Bytes>, ReadError>> {
        self.engine.get(key)
    }

    /// Like [`Self::get`], but returns `None` instead of using a reader thread.
    pub fn get_cached(&self, key: &TableKey) -> Option<Result<Option<Bytes>, ReadError>> {
        self.engine.get_cached(key)
    }

    /// Returns a key's value, decoded if [`Decoded::applies_to`] it. All calls on one store must
    /// use the same `D`.
    pub fn load<D: Decoded>(&self, key: &TableKey) -> Ticket<Result<Option<Stored<D>>, ReadError>> {
        self.engine.load(key)
    }

    /// Like [`Self::load`], but decodes nothing, and returns only the end of a value with fragments.
    pub fn peek<D: Decoded>(&self, key: &TableKey) -> Ticket<Result<Option<Stored<D>>, ReadError>> {
        self.peek_up_to(key, usize::MAX)
    }

    /// Like [`Self::peek`], but fails with [`ReadError::OverLimit`] instead of bringing more than
    /// `max_bytes` into memory on a reader thread.
    pub fn peek_up_to<D: Decoded>(
        &self,
        key: &TableKey,
        max_bytes: usize,
    ) -> Ticket<Result<Option<Stored<D>>, ReadError>> {
        self.peek_cached(key).map(Ticket::ready).unwrap_or_else(|| {
            let key = key.clone();
            self.engine.read_on_reader(ReadCost::lookup_up_to(max_bytes), move |engine, mode| {
                Ok(engine.peek(&key, mode)?.ok_or(ReadError::Abandoned)?.into_stored())
            })
        })
    }

    /// Like [`Self::peek`], but returns `None` instead of using a reader thread.
    pub fn peek_cached<D: Decoded>(
        &self,
        key: &TableKey,
    ) -> Option<Result<Option<Stored<D>>, ReadError>> {
        let found = self.engine.read_inline(|engine| engine.peek(key, ReadMode::CachedOnly))?;
        Some(found.map(Found::into_stored))
    }

    /// Returns what the cache has decoded for a key, without a lookup or a check for lost data.
    pub fn decoded<D: Decoded>(&self, key: &TableKey) -> Option<Arc<D>> {
        self.engine.decoded.get(key)?.into_stored()?.decoded
    }

    /// Like [`Self::update`], on the value as [`Self::load`] returns it. If `is_costly`, `f` runs
    /// on a reader thread.
    pub fn edit<D: Decoded, T: Send + 'static>(
        &self,
        key: &TableKey,
        durability: Durability,
        is_costly: bool,
        f: impl FnOnce(Option<&Bytes>, Option<Arc<D>>) -> (Edit<D>, T) + Send + 'static,
    ) -> Ticket<Result<Applied<T>, WriteError>> {
        self.engine.edit(key, Access::edit::<D>(is_costly), durability, |old| {
            let decoded = old.decoded.as_ref().and_then(|_| old.clone().into_stored()?.decoded);
            let (edit, out) = f(old.version.value.as_ref(), decoded);
            (edit.into_dyn(), out)
        })
    }

    /// Like [`Self::update`], but `f` sees only the end of a value with fragments, and may append
    /// another. Nothing is cached.
    pub fn extend<T: Send + 'static>(
        &self,
        key: &TableKey,
        durability: Durability,
        f: impl FnOnce(Option<&Bytes>) -> (Extension, T) + Send + 'static,
    ) -> Ticket<Result<Applied<T>, WriteError>> {
        self.engine.edit(key, Access::extend(), durability, |old| {
            match f(old.version.value.as_ref()) {
                (Extension::Plain(change), out) => (Edit::Plain(change), out),
                (Extension::Append(fragment), out) => (Edit::AppendPlain(fragment), out),
            }
        })
    }

    /// Limits the memory of decoded values, which is 0 at first. The newest one is kept regardless.
    pub fn limit_decoded(&self, max_bytes: usize) {
        self.engine.discard(self.engine.decoded.set_max_bytes(max_bytes));
    }

    pub fn decoded_stats(&self) -> DecodedStats {
        self.engine.decoded.stats()
    }

    /// Runs a long computation on a reader thread.
    pub fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Ticket<Result<T, ReadError>> {
        self.compute_on(0, work)
    }

    /// Like [`Self::compute`], for work whose memory grows with the `bytes` of its input. They are
    /// reserved like those of a read.
    pub fn compute_on<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Ticket<Result<T, ReadError>> {
        self.engine.compute(bytes, work)
    }

    /// Whether the observer is up to date for `key`: it has seen every change that was visible
    /// before this call, and the key is not in a lost range. Also `false` while an update of the
    /// key is waiting, or while the store rejects writes.
    pub fn is_observed(&self, key: &TableKey) -> bool {
        self.engine.is_observed(key)
    }

    /// Hints that these keys are about to be read or updated, so that the CPU cache misses of their
    /// lookups overlap. Does no disk I/O.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a TableKey>) {
        self.engine.prefetch(keys);
    }

    /// Reads the key, calls `f` with the stored value, and applies the change that it returns.
    /// Updates of one key run serially, each seeing the result of the previous one.
    ///
    /// `f` runs on the calling thread or on one of the store's. It must not block or call the
    /// store.
    ///
    /// The bytes of a small [`Change::Put`] are copied. Those of a large one are retained until the
    /// flush, so they should not be a slice of a larger buffer.
    pub fn update<T, F>(
        &self,
        key: &TableKey,
        durability: Durability,
        f: F,
    ) -> Ticket<Result<Applied<T>, WriteError>>
    where
        T: Send + 'static,
        F: FnOnce(Option<&[u8]>) -> (Change, T) + Send + 'static,
    {
        self.engine.update(key, durability, f)
    }

    /// Stores a value unconditionally, with the same ordering and durability as any update.
    ///
    /// Unless the observer needs old values, this skips the lookup, which is most of the cost of
    /// updating a stored key. It can therefore also write a key in a lost range.
    pub fn put(
        &self,
        key: &TableKey,
        value: Bytes,
        durability: Durability,
    ) -> Ticket<Result<Applied<()>, WriteError>> {
        self.engine.put(key, value, durability)
    }

    /// Erases the key if its value equals `expected`, checked under the key's lock.
    /// [`Applied::out`] reports whether it did.
    ///
    /// The erasure is logged like any update, so it survives a crash once its ticket completes. Its
    /// erase marker is dropped when no older version can exist below it. If nothing is erased, the
    /// ticket waits for the durability of the state that was found.
    pub fn erase_if_equal(
        &self,
        key: &TableKey,
        expected: Bytes,
        durability: Durability,
    ) -> Ticket<Result<Applied<bool>, WriteError>> {
        self.engine.update(key, durability, move |stored| match stored == Some(&*expected) {
            true => (Change::Erase, true),
            false => (Change::Keep, false),
        })
    }

    /// Drops all keys in `[from, to)`; a `to` of `None` is unbounded. Later changes are unaffected.
    ///
    /// This logs a single record, regardless of the size of the range. The observer is notified in
    /// order with all other changes, and table space is reclaimed gradually. The drop is applied
    /// when this returns, even on a full disk, and the ticket completes when it reaches
    /// `durability`.
    pub fn drop_range(
        &self,
        from: &TableKey,
        to: Option<&TableKey>,
        durability: Durability,
    ) -> Ticket<Result<(), WriteError>> {
        self.engine.drop_range(from, to, durability)
    }

    /// Advances the store's clock to `now_ms`, from any monotonic clock. Triggers age-based
    /// flushes, periodic syncs and retries. Call it a few times per second.
    pub fn tick(&self, now_ms: u64) {
        self.engine.tick(now_ms);
    }

    /// Flushes everything that is currently in memory. The ticket completes when the data is in
    /// tables, or when an attempt fails; later ticks then retry it.
    pub fn flush(&self) -> Ticket<Result<(), WriteError>> {
        self.engine.flush()
    }

    /// Returns a consistent view of exactly the changes applied so far.
    pub fn snapshot(&self) -> Snapshot {
        self.engine.snapshot_with(|| ()).0
    }

    /// Like [`Self::snapshot`], but also runs `at_cut` at the same instant, when the observer has
    /// seen exactly the changes in the view. `at_cut` blocks writers and must not call the store.
    pub fn snapshot_with<T>(&self, at_cut: impl FnOnce() -> T) -> (Snapshot, T) {
        self.engine.snapshot_with(at_cut)
    }

    /// Returns one chunk of a scan of `[from, to)` in a snapshot; a `to` of `None` is unbounded.
    /// Continue from [`Chunk::next`].
    ///
    /// A chunk covers at most `max_entries` entries and about `max_bytes` bytes. Erased keys count,
    /// so an empty chunk need not be the last. A short chunk that is in memory or the page cache is
    /// ready immediately; others are read by a reader thread.
    pub fn scan(
        &self,
        snapshot: &Snapshot,
        from: &TableKey,
        to: Option<&TableKey>,
        max_entries: usize,
        max_bytes: usize,
    ) -> Ticket<Result<Chunk, ReadError>> {
        self.engine.scan(snapshot, from, to, max_entries, max_bytes)
    }

    /// Runs one chunk of a scan that may modify the entries that it visits, without a lookup per
    /// key. The sweeper runs on a reader thread. The chunk ends after about `max_entries` or
    /// `max_bytes`, but always includes all keys with its first hash. It also ends early if writes
    /// are stalled.
    pub fn sweep<S: Sweeper>(
        &self,
        snapshot: Snapshot,
        range: (TableKey, Option<TableKey>),
        (max_entries, max_bytes): (usize, usize),
        sweeper: S,
    ) -> Ticket<Result<Swept<S>, WriteError>> {
        self.engine.sweep_chunk(snapshot, range, (max_entries, max_bytes), sweeper)
    }

    /// Returns the sequence number of the latest change, and a ticket that completes when all
    /// changes up to it are synced. Later changes have higher numbers until the store is reopened.
    pub fn sync(&self) -> (u64, Ticket<Result<(), WriteError>>) {
        self.engine.sync()
    }

    /// Flushes everything applied so far and hard-links the store into `dir`, which can then be
    /// opened as a store. `dir` must be missing or empty, and on the same file system.
    pub fn checkpoint(&self, dir: &Path) -> Ticket<Result<Checkpoint, WriteError>> {
        self.engine.checkpoint(dir)
    }

    /// Returns the key ranges whose data was lost with corrupt files. If there are any, this
    /// replica needs repair. They persist until they are dropped, which is the first step of a
    /// rebuild.
    pub fn lost_ranges(&self) -> Vec<LostRange> {
        self.engine.lost_ranges()
    }

    /// Returns the report of each quarantined table, by table number. A report lists every corrupt
    /// region and the key ranges that it may have held. Blocks on disk I/O.
    pub fn quarantine_reports(&self) -> Vec<(u64, Result<String, OpenError>)> {
        quarantine::reports(&*self.engine.disk, &self.engine.options.dir)
    }

    pub fn stats(&self) -> StoreStats {
        self.engine.stats()
    }

    /// Returns the reason if the store has failed permanently, as after a failed sync. It then
    /// accepts and acknowledges no writes.
    pub fn failed(&self) -> Option<String> {
        self.engine.health.failed()
    }

    /// Returns the reason if writes are temporarily rejected (disk full or read-only). The store
    /// resumes automatically.
    pub fn refusing(&self) -> Option<IoFailure> {
        self.engine.health.refusing().or_else(|| match self.engine.stuck_error() {
            Some(WriteError::Full(failure)) => Some(failure),
            _ => None,
        })
    }

    /// Tells the store how much room its volume has, which is unlimited at first. It then starts no
    /// compaction that needs more, and frees space one table at a time instead.
    pub fn set_room(&self, room: Room) {
        self.engine.set_room(room);
    }

    /// Whether compactions have lacked room for so long that the owner should write only deletes.
    pub fn lacks_room(&self) -> bool {
        self.engine.lacks_room()
    }

    /// Rejects new work, flushes everything, and releases the directory. The directory is released
    /// even on error, and writes acknowledged as durable are then still in the log.
    pub fn close(&self) -> Ticket<Result<(), WriteError>> {
        self.engine.close()
    }
}
