//! The write path: lock the key, read the old value, run the closure, append to the log, update the
//! memtable and notify the observer.

use super::engine::{Engine, FailOnPanic};
use super::key_locks::{EnterResult, KeyGuard};
use super::load::Access;
use super::reserved::ReadJob;
use super::write_throttle::{Admission, Backlog, admission};
use crate::change::Change;
use crate::decoded::{Decoded, Edit, Found, Stored};
use crate::durability::Durability;
use crate::error::{ReadError, WriteError};
use crate::key::TableKey;
use crate::locks::{lock, shared};
use crate::log::{LogJobRunner, patch, record};
use crate::maintenance::Lane;
use crate::read_memory::{READ_MEMORY_BYTES, ReadPermit};
use crate::table::ReadMode;
use crate::ticket::Ticket;
use crate::version::{SPLICE_BIT, Version, encode_fragment, encode_splice};
use bytes::Bytes;
use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLockReadGuard, Weak};
use std::time::Duration;

const RECORD_MAX_BYTES: usize = 256 << 20;

/// Before a sync, wait up to this many times for the tasks that the previous sync woke to join it.
/// The total wait is far less than a sync costs on most disks. On faster disks, sharing a sync
/// still saves more than the wait costs.
const GROUP_COMMIT_WAITS: u32 = 3;
const GROUP_COMMIT_WAIT: Duration = Duration::from_micros(100);

/// A large throttled write delays later ones by at most this many chunks of background work.
const MAX_DEBT_CHUNKS: i64 = 16;

/// While compactions fail for a reason other than a full disk, level 0 may grow to this multiple of
/// `level0_stop`.
const LEVEL0_STUCK_FACTOR: usize = 8;

/// An update that was applied: visible to every later read and update of the key.
pub struct Applied<T> {
    /// What the closure returned besides the change.
    pub out: T,
    /// Ready once the state that the closure read and wrote is stored at the requested durability.
    /// For [`Change::Keep`], this waits for the earlier write that the closure read.
    pub durable: Ticket<Result<(), WriteError>>,
}

/// An operation that waits for its key's lock.
pub(crate) struct PendingUpdate {
    access: Access,
    run: Box<PendingWork>,
}

/// Called with the key's newest version and the memory that was reserved to read it, or with the
/// error that prevents the operation.
type PendingWork =
    dyn FnOnce(&Arc<Engine>, &TableKey, Result<(Found, Option<ReadPermit>), WriteError>) + Send;

/// The first operation in a key's queue, when it needs a reader thread.
struct QueueHead(KeyGuard<PendingUpdate>, PendingUpdate);

impl ReadJob for QueueHead {
    type Found = Found;

    fn read(&self, engine: &Engine, mode: ReadMode) -> Result<Found, ReadError> {
        engine.find_blocking(self.0.key(), self.1.access, mode)
    }

    fn finish(
        self,
        engine: &Arc<Engine>,
        found: Result<Found, ReadError>,
        permit: Option<ReadPermit>,
    ) {
        let Self(mut key_guard, work) = self;
        let found = found.map(|found| (found, permit)).map_err(|error| match error {
            ReadError::Overloaded => WriteError::Overloaded,
            error => WriteError::Read(error),
        });
        engine.run_or_stall(key_guard.key(), work, found);
        if let Some(next) = key_guard.next() {
            engine.run_key_queue(key_guard, next);
        }
    }
}

/// What an update writes, with the decoded form of the result if that is to be cached.
#[derive(Default)]
struct Written {
    value: Option<Bytes>,
    /// See [`Version::predecessor`].
    predecessor: u64,
    decoded: Option<Arc<dyn Decoded>>,
    /// The result of a splice, for the observer.
    spliced: Option<Bytes>,
}

fn box_update<T, F>(
    access: Access,
    durability: Durability,
    f: F,
) -> (Ticket<Result<Applied<T>, WriteError>>, PendingUpdate)
where
    T: Send + 'static,
    F: FnOnce(&Found) -> (Edit<dyn Decoded>, T) + Send + 'static,
{
    let (ticket, completer) = Ticket::pair();
    let run: Box<PendingWork> = Box::new(move |engine, key, found| {
        completer.complete(found.and_then(|(old, _permit)| engine.apply(key, old, durability, f)));
        engine.freeze_if_full();
    });
    (ticket, PendingUpdate { access, run })
}

impl Engine {
    pub(crate) fn update<T, F>(
        self: &Arc<Self>,
        key: &TableKey,
        durability: Durability,
        f: F,
    ) -> Ticket<Result<Applied<T>, WriteError>>
    where
        T: Send + 'static,
        F: FnOnce(Option<&[u8]>) -> (Change, T) + Send + 'static,
    {
        self.edit(key, Access::default(), durability, |old| {
            let (change, out) = f(old.version.value.as_deref());
            (Edit::Plain(change), out)
        })
    }

    /// Loads a value under its key's lock, so that concurrent reads decode it only once.
    pub(crate) fn load<D: Decoded>(
        self: &Arc<Self>,
        key: &TableKey,
    ) -> Ticket<Result<Option<Stored<D>>, ReadError>> {
        let access = Access::read::<D>();
        if let Some(found) = self.read_inline(|engine| engine.find_cached(key, access)) {
            return Ticket::ready(found.map(Found::into_stored));
        }
        let (ticket, completer) = Ticket::pair();
        let run: Box<PendingWork> = Box::new(move |_, _, found| match found {
            Ok((found, permit)) => completer.complete_holding(Ok(found.into_stored()), permit),
            Err(WriteError::Read(error)) => completer.complete(Err(error)),
            Err(_) => completer.complete(Err(ReadError::Overloaded)),
        });
        self.enqueue(key, PendingUpdate { access, run });
        ticket
    }

    pub(crate) fn edit<T, F>(
        self: &Arc<Self>,
        key: &TableKey,
        access: Access,
        durability: Durability,
        f: F,
    ) -> Ticket<Result<Applied<T>, WriteError>>
    where
        T: Send + 'static,
        F: FnOnce(&Found) -> (Edit<dyn Decoded>, T) + Send + 'static,
    {
        if let Err(error) = self.health.check() {
            return Ticket::ready(Err(error));
        }
        if self.must_stall() {
            let (ticket, work) = box_update(access, durability, f);
            self.admit(key, work);
            return ticket;
        }
        let Some(guard) = self.key_locks.try_lock_idle(key) else {
            let (ticket, work) = box_update(access, durability, f);
            self.enqueue(key, work);
            return ticket;
        };
        let outcome = match self.find_cached(key, access) {
            Ok(Some(old)) => self.apply(key, old, durability, f),
            Ok(None) => {
                let key_guard = guard.into_key_guard(key);
                let (ticket, work) = box_update(access, durability, f);
                self.run_key_queue_on_reader(key_guard, work);
                return ticket;
            }
            Err(error) => self.inspect_read_result(Err(error)).map_err(WriteError::Read),
        };
        drop(guard);
        self.freeze_if_full();
        Ticket::ready(outcome)
    }

    fn must_stall(&self) -> bool {
        self.stalled_count.load(Ordering::Acquire) > 0 || self.is_full()
    }

    /// Runs, stalls or rejects an update. It stalls while the memtables, the log buffer or level 0
    /// are full or nearly full.
    fn admit(self: &Arc<Self>, key: &TableKey, work: PendingUpdate) {
        if self.must_stall() {
            let stuck_error = self.stuck_error();
            let mut stalled = lock(&self.stalled);
            if stuck_error.is_none() && stalled.len() < self.options.waiting_updates_max {
                self.metrics.stalls.add(1);
                stalled.push_back((key.clone(), work));
                self.stalled_count.store(stalled.len(), Ordering::Release);
                drop(stalled);
                // The stall may have ended just before the update was queued.
                self.work_if_due();
                return self.admit_stalled();
            }
            drop(stalled);
            self.metrics.refused.add(1);
            return (work.run)(self, key, Err(stuck_error.unwrap_or(WriteError::Overloaded)));
        }
        self.enqueue(key, work);
    }

    /// Admits stalled updates while there is capacity, or fails them if the store rejects writes.
    pub(crate) fn admit_stalled(self: &Arc<Self>) {
        loop {
            let verdict = self.health.check().and_then(|()| self.stuck_error().map_or(Ok(()), Err));
            let (key, work) = {
                let mut stalled = lock(&self.stalled);
                if verdict.is_ok() && self.is_full() {
                    return;
                }
                let Some(next) = stalled.pop_front() else { return };
                self.stalled_count.store(stalled.len(), Ordering::Release);
                next
            };
            match verdict {
                Ok(()) => self.enqueue(&key, work),
                Err(error) => (work.run)(self, &key, Err(error)),
            }
        }
    }

    fn is_full(&self) -> bool {
        if self.log.buffered_bytes() >= self.options.log_buffer_bytes {
            return true;
        }
        let admission = self.admission();
        let slowed = matches!(admission, Admission::PerChunk(_));
        if slowed != self.throttled.load(Ordering::Relaxed) {
            self.throttled.store(slowed, Ordering::Relaxed);
        }
        match admission {
            Admission::Free => false,
            Admission::PerChunk(_) => {
                self.credit.load(Ordering::Relaxed) <= 0 && self.has_background_work()
            }
            Admission::Stop => true,
        }
    }

    /// Whether a failing disk or a corrupt table prevents the compaction of level 0. A corrupt
    /// table does not count while a compaction runs.
    fn is_level0_stuck(&self, level0: usize) -> bool {
        level0 > self.options.level0_tables
            && (self.compaction_error.load().is_some()
                || (!self.compacting.load(Ordering::Acquire) && !lock(&self.damaged).is_empty()))
    }

    pub(super) fn lacks_room(&self) -> bool {
        let level0 = self.state.load().levels.level0_count();
        self.is_starved() && level0 >= LEVEL0_STUCK_FACTOR * self.options.level0_stop
    }

    /// Returns the error for updates if the memtables cannot be flushed, or level 0 cannot be
    /// compacted, and they are at their limit. A stall could then last indefinitely.
    pub(super) fn stuck_error(&self) -> Option<WriteError> {
        let failure = self.health.flush_failure().filter(|_| self.admission() == Admission::Stop);
        failure.map(WriteError::Full).or_else(|| self.stuck_level0_error())
    }

    fn stuck_level0_error(&self) -> Option<WriteError> {
        let (level0, stop) = (self.state.load().levels.level0_count(), self.options.level0_stop);
        if level0 < stop || self.is_cramped() || !self.is_level0_stuck(level0) {
            return None;
        }
        match self.compaction_error.load().as_deref() {
            // Leave the remaining space to compactions, since nothing else frees any.
            Some(ReadError::Io(failure)) if failure.is_full() => {
                Some(WriteError::Full(failure.clone()))
            }
            _ => (level0 >= LEVEL0_STUCK_FACTOR * stop).then_some(WriteError::Overloaded),
        }
    }

    pub(super) fn admission(&self) -> Admission {
        let state = self.state.load();
        let level0 = state.levels.level0_count();
        // Ignore level 0 while it cannot be compacted, or the store would stall forever. Admitted
        // updates write to the log, which reveals whether the disk still works.
        let stuck = self.is_cramped()
            || (self.is_level0_stuck(level0) && self.stuck_level0_error().is_none());
        admission(&Backlog {
            frozen: state.frozen.len(),
            frozen_max: self.options.immutable_memtables_max,
            frozen_bytes: state.frozen.iter().map(|frozen| frozen.memtable.bytes()).sum(),
            active: state.active.bytes(),
            active_max: self.options.memtable_bytes,
            level0: if stuck { 0 } else { level0 },
            level0_tables: self.options.level0_tables,
            level0_stop: self.options.level0_stop,
            compaction_bytes: self.compaction_input.load(Ordering::Relaxed),
        })
    }

    fn has_background_work(&self) -> bool {
        self.compacting.load(Ordering::Acquire) || lock(&self.flushing).is_scheduled()
    }

    /// Lets throttled updates write more bytes, because a chunk of background work has completed.
    pub(super) fn on_chunk_done(self: &Arc<Self>) {
        if let Admission::PerChunk(bytes) = self.admission() {
            let bytes = bytes as i64;
            let left = self.credit.load(Ordering::Relaxed);
            // A value larger than the allowance is paid off over several chunks.
            self.credit.store(
                (left + bytes).clamp(-MAX_DEBT_CHUNKS * bytes, 2 * bytes),
                Ordering::Relaxed,
            );
        }
        if self.stalled_count.load(Ordering::Acquire) > 0 {
            self.admit_stalled();
        }
    }

    fn enqueue(self: &Arc<Self>, key: &TableKey, work: PendingUpdate) {
        match self.key_locks.enter(key, work) {
            EnterResult::Run(key_guard, work) => self.run_key_queue(key_guard, work),
            EnterResult::Queued => {}
            EnterResult::Refused(work) => {
                self.metrics.refused.add(1);
                (work.run)(self, key, Err(WriteError::Overloaded));
            }
        }
    }

    /// Runs a key's queued updates. Continues on a reader thread if one needs a disk read.
    fn run_key_queue(
        self: &Arc<Self>,
        mut key_guard: KeyGuard<PendingUpdate>,
        mut work: PendingUpdate,
    ) {
        loop {
            let health = if work.access.is_read { Ok(()) } else { self.health.check() };
            let found = match health {
                Ok(()) => self
                    .inspect_read_result(self.find_cached(key_guard.key(), work.access))
                    .map_err(WriteError::Read),
                Err(error) => Err(error),
            };
            match found {
                Ok(Some(version)) => self.run_or_stall(key_guard.key(), work, Ok((version, None))),
                Ok(None) => return self.run_key_queue_on_reader(key_guard, work),
                Err(error) => (work.run)(self, key_guard.key(), Err(error)),
            }
            match key_guard.next() {
                Some(next) => work = next,
                None => return,
            }
        }
    }

    /// Runs an operation that was admitted before it waited. A small update of a large value writes
    /// all of it, so an update stalls again if others have overfilled the memtable meanwhile.
    fn run_or_stall(
        self: &Arc<Self>,
        key: &TableKey,
        work: PendingUpdate,
        found: Result<(Found, Option<ReadPermit>), WriteError>,
    ) {
        let limit = self.options.memtable_bytes.saturating_add(READ_MEMORY_BYTES);
        if !work.access.is_read && self.state.load().active.bytes() >= limit && self.is_full() {
            drop(found);
            return self.admit(key, work);
        }
        (work.run)(self, key, found);
    }

    fn run_key_queue_on_reader(
        self: &Arc<Self>,
        key_guard: KeyGuard<PendingUpdate>,
        work: PendingUpdate,
    ) {
        let refused = self.submit_read(QueueHead(key_guard, work), Self::run_lookup);
        if let Err(QueueHead(mut key_guard, mut work)) = refused {
            // Every update queued for this key would need the same read.
            loop {
                self.metrics.refused.add(1);
                (work.run)(self, key_guard.key(), Err(WriteError::Overloaded));
                match key_guard.next() {
                    Some(next) => work = next,
                    None => return,
                }
            }
        }
    }

    /// Writes a value without reading the old one. Falls back to a normal update if the key is
    /// locked, writes are stalled or the observer needs the old value.
    pub(crate) fn put(
        self: &Arc<Self>,
        key: &TableKey,
        value: Bytes,
        durability: Durability,
    ) -> Ticket<Result<Applied<()>, WriteError>> {
        let fast_path = !self.observer.looks() && self.health.check().is_ok() && !self.must_stall();
        if fast_path && let Some(guard) = self.key_locks.try_lock_idle(key) {
            let gate = shared(&self.gate);
            let new = Written { value: Some(value), ..Written::default() };
            let applied = self
                .health
                .check()
                .and_then(|()| self.apply_value(gate, key, None, new, durability));
            drop(guard);
            self.freeze_if_full();
            return Ticket::ready(applied.map(|durable| Applied { out: (), durable }));
        }
        self.update(key, durability, |_| (Change::Put(value), ()))
    }

    /// Runs an update's closure and applies its change. The caller holds the key's lock, and `old`
    /// was the newest version at lookup time.
    ///
    /// A range drop takes `gate` exclusively, and this function holds it shared across both steps.
    /// So a drop since the lookup hides the old value, and none can come between the closure and
    /// the change.
    pub(super) fn apply<T>(
        self: &Arc<Self>,
        key: &TableKey,
        old: Found,
        durability: Durability,
        f: impl FnOnce(&Found) -> (Edit<dyn Decoded>, T),
    ) -> Result<Applied<T>, WriteError> {
        let gate = shared(&self.gate);
        // Check health first, so that a closure that updates counters does not count a rejected
        // write. A closing store is exempt: its counters are not read again, and updates that
        // change nothing may still succeed.
        self.health.check().or_else(|error| match error {
            WriteError::Closed => Ok(()),
            error => Err(error),
        })?;
        let old = Found {
            version: self.state.load().ranges.after_drops(key.as_bytes(), old.version),
            ..old
        };
        let (edit, out) = f(&old);
        drop(old.decoded);
        let old = old.version;
        let mut spliced = None;
        let (value, predecessor, decoded) = match edit {
            Edit::Splice(new) => match old.value.as_ref().filter(|_| !old.is_fragment()) {
                Some(whole) => {
                    let splice = encode_splice(whole, spliced.insert(new));
                    (Some(splice), old.sequence | SPLICE_BIT, None)
                }
                None => (Some(new), 0, None),
            },
            Edit::Append(fragment, decoded) if old.value.is_some() => {
                (Some(fragment), old.sequence, Some(decoded))
            }
            Edit::Put(value, decoded) | Edit::Append(value, decoded) => {
                (Some(value), 0, Some(decoded))
            }
            Edit::AppendPlain(fragment) if old.value.is_some() => {
                (Some(fragment), old.sequence, None)
            }
            Edit::Plain(Change::Put(value)) | Edit::AppendPlain(value) => (Some(value), 0, None),
            Edit::Plain(Change::Erase) if old.value.is_some() => (None, 0, None),
            Edit::Plain(Change::Keep | Change::Erase) => {
                let durable = self.log.ticket(old.sequence, durability);
                return Ok(Applied { out, durable });
            }
        };
        let new = Written { value, predecessor, decoded, spliced };
        let durable = self.apply_value(gate, key, old.value.as_deref(), new, durability)?;
        Ok(Applied { out, durable })
    }

    /// Applies a value to the log, the memtable and the observer. The caller holds the key's lock,
    /// and has checked the store's health under `gate`.
    fn apply_value(
        self: &Arc<Self>,
        gate: RwLockReadGuard<'_, ()>,
        key: &TableKey,
        old: Option<&[u8]>,
        Written { value, predecessor, decoded, spliced }: Written,
        durability: Durability,
    ) -> Result<Ticket<Result<(), WriteError>>, WriteError> {
        let bytes = record::stored_bytes(key, value.as_ref());
        if bytes > RECORD_MAX_BYTES || key.as_bytes().len() > usize::from(u16::MAX) {
            return Err(WriteError::TooLarge { bytes, limit: RECORD_MAX_BYTES });
        }
        if self.health.is_closed() {
            return Err(WriteError::Closed);
        }
        let appended = {
            // A panic in this block would leave the log, memtable and observer inconsistent.
            let _panic_guard = FailOnPanic { health: &self.health, operation: "applying a change" };
            let log =
                |change: record::ChangeRef<'_>| self.log.append_record(key, change, durability);
            let appended = if let Some(fragment) = value.as_ref().filter(|_| predecessor != 0) {
                log(record::ChangeRef::Fragment(&encode_fragment(predecessor, fragment)))
            } else if let Some(patch) = old.and(value.as_ref()).and_then(|new| self.patch(key, new))
            {
                log(record::ChangeRef::Patch(&patch))
            } else {
                self.log.append(key, value.as_ref(), durability)
            };
            let sequence = appended.sequence;
            let now_ms = self.now_ms.load(Ordering::Relaxed);
            let state = self.state.load();
            state.active.insert(key, (predecessor, sequence), value.as_ref(), now_ms);
            self.discard(match decoded.as_ref().map(|decoded| decoded.memory_bytes() + bytes) {
                Some(bytes) => {
                    let version = Version { sequence, value: value.clone(), predecessor };
                    self.decoded.insert(key, Found { version, decoded }, bytes)
                }
                None => Vec::from_iter(self.decoded.remove(key)),
            });
            self.observer.changed(key, old, spliced.as_deref().or(value.as_deref()));
            appended
        };
        drop(gate);
        if self.throttled.load(Ordering::Relaxed) {
            self.credit.fetch_sub(bytes as i64, Ordering::Relaxed);
        }
        self.schedule_log(appended.schedule);
        Ok(appended.durable)
    }

    /// Encodes `new` as a patch against the version in the active memtable, if any. That version is
    /// also in the log, so replay does not depend on a table.
    fn patch(&self, key: &TableKey, new: &[u8]) -> Option<Vec<u8>> {
        let base =
            (new.len() >= patch::VALUE_MIN_BYTES).then(|| self.state.load().active.get(key))??;
        let value = base.value.as_ref().filter(|_| !base.is_fragment())?;
        patch::diff((base.sequence, value), new)
    }

    pub(super) fn freeze_if_full(self: &Arc<Self>) {
        if self.state.load().active.bytes() >= self.options.memtable_bytes {
            self.work_if_due();
        }
    }

    pub(crate) fn schedule_log(self: &Arc<Self>, schedule: bool) {
        if schedule {
            self.log.mark_job_started();
            self.submit_critical(Lane::Sync, |engine| {
                for _ in 0..GROUP_COMMIT_WAITS {
                    if engine.log.expects_tasks() {
                        engine.maintenance.hold_back(Lane::Sync, GROUP_COMMIT_WAIT);
                    }
                }
                let again = engine.log.run();
                engine.schedule_log(again);
                engine.admit_stalled();
            });
        }
    }
}

/// Forwards the log's callbacks to the engine, unless the engine was dropped.
pub(crate) struct LogOwner(pub(crate) Weak<Engine>);

impl LogJobRunner for LogOwner {
    fn submit(&self) {
        if let Some(engine) = self.0.upgrade() {
            engine.schedule_log(true);
        }
    }

    fn on_write_done(&self) {
        let Some(engine) = self.0.upgrade() else { return };
        engine.propagate_failure();
        if engine.stalled_count.load(Ordering::Acquire) > 0 {
            engine.admit_stalled();
        }
    }
}
