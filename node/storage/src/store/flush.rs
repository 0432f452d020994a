//! Freezes a memtable at a consistent log position, and flushes it to a level 0 table.
//!
//! The table and the [`crate::Observer`]'s checkpoint are written and synced, then their directory,
//! and then the manifest is replaced. Only after that are the memtable and its log segments released.
//!
//! A memtable that does not fit on the disk would block all later ones, and so the deletes of its
//! own values. Every second attempt therefore flushes all frozen memtables together, which leaves
//! those values out.

use super::engine::{Engine, ReadState};
use super::low_space;
use super::ranges::{FLUSH_DROP_AFTER_MS, Ranges};
use crate::error::{IoFailure, WriteError};
use crate::key::TableKey;
use crate::levels::TableFile;
use crate::locks::{exclusive, lock};
use crate::maintenance::Lane;
use crate::manifest::{self, Manifest};
use crate::memtable::{FrozenMemtable, Memtable};
use crate::merge::{Item, Merge, Run};
use crate::table::{TableError, filter_hash};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

/// The delay before retrying a flush on a full disk. Each attempt uses up the remaining space,
/// which the log also needs.
const DISK_FULL_BACKOFF_MS: u64 = 1_000;
/// After a failed flush, the active memtable is frozen beyond the limit if it replaces at least one
/// of this many frozen bytes.
const REPLACED_DIVISOR: usize = 8;

/// Called when everything up to a sequence number is in tables, or when the flush fails.
pub(crate) type FlushWaiter = Box<dyn FnOnce(&Arc<Engine>, Result<(), WriteError>) + Send>;

#[derive(Default)]
pub(crate) struct FlushState {
    waiters: Vec<(u64, FlushWaiter)>,
    floor: u64,
    scheduled: bool,
    /// The earliest time of the next attempt, unless a flush is explicitly requested.
    retry_at_ms: u64,
    /// Whether the next attempt takes all frozen memtables.
    takes_all: bool,
    /// Whether the active memtable is needed to make a flush fit.
    needs_active: bool,
    /// A reusable buffer for the observer's next checkpoint.
    checkpoint_buffer: Vec<u8>,
}

impl FlushState {
    pub(crate) fn starting_at(floor: u64) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Registers a waiter, or returns it if `target` is already flushed.
    pub(crate) fn wait_for(&mut self, target: u64, waiter: FlushWaiter) -> Option<FlushWaiter> {
        if target <= self.floor {
            return Some(waiter);
        }
        self.waiters.push((target, waiter));
        None
    }

    pub(crate) fn take_waiters(&mut self) -> Vec<FlushWaiter> {
        std::mem::take(&mut self.waiters).into_iter().map(|(_, waiter)| waiter).collect()
    }

    pub(crate) fn is_scheduled(&self) -> bool {
        self.scheduled
    }

    pub(crate) fn clear_backoff(&mut self) {
        self.retry_at_ms = 0;
    }

    fn advance_floor(&mut self, floor: u64) -> Vec<FlushWaiter> {
        self.floor = self.floor.max(floor);
        (self.takes_all, self.needs_active) = (false, false);
        self.waiters
            .extract_if(.., |(target, _)| *target <= floor)
            .map(|(_, waiter)| waiter)
            .collect()
    }
}

impl ReadState {
    /// Returns the last sequence number that needs flushing, or 0 if memory holds no changes.
    /// `last`, the log's last sequence number, can be higher after a salvage: the records lost from
    /// a corrupt log are in no memtable, so waiting for their flush would never end.
    pub(super) fn last_in_memory(&self, last: u64) -> u64 {
        match self.active.is_empty() && !self.has_unfrozen_drop() {
            true => self.frozen.last().map_or(0, |frozen| frozen.last),
            false => last,
        }
    }

    /// Whether the active memtable replaces a good part of what the frozen ones would flush.
    fn active_shrinks_flush(&self) -> bool {
        let (mut all, mut replaced) = (0, 0);
        for (key, version) in newest_versions(&self.frozen) {
            let bytes = key.len() + version.value.map_or(0, |value| value.len());
            let newer = TableKey::from_encoded(key).ok().and_then(|key| self.active.get(&key));
            all += bytes;
            replaced += if newer.is_some_and(|newer| !newer.is_fragment()) { bytes } else { 0 };
        }
        replaced.saturating_sub(self.active.bytes()) > all / REPLACED_DIVISOR
    }
}

/// Returns the newest version of each key in these memtables.
fn newest_versions(frozen: &[Arc<FrozenMemtable>]) -> Box<dyn Iterator<Item = Item>> {
    let items = |one: &Arc<FrozenMemtable>| one.memtable.as_of(u64::MAX, bytes::Bytes::new());
    if let [only] = frozen {
        return Box::new(items(only));
    }
    let runs = frozen.iter().map(|one| Box::new(items(one).map(Ok)) as Run).collect();
    Box::new(Merge::new(runs).newest(u64::MAX).map(|item| item.expect("memtables are readable")))
}

impl Engine {
    /// Freezes the active memtable if it is full, old or waited for, unless too many are frozen.
    pub(super) fn freeze_if_due(&self) {
        if !self.is_freeze_due() {
            return;
        }
        let fresh = Memtable::new(self.options.memtable_bytes);
        let _gate = exclusive(&self.gate);
        // Another thread may have frozen it meanwhile.
        if !self.is_freeze_due() {
            return;
        }
        let memtable = self.state.load().active.clone();
        let (last, mut flushing) = (self.log.last(), lock(&self.flushing));
        let mut checkpoint = std::mem::take(&mut flushing.checkpoint_buffer);
        flushing.needs_active = false;
        drop(flushing);
        self.observer.checkpoint(&mut checkpoint);
        let frozen =
            Arc::new(FrozenMemtable { memtable, last, checkpoint: Mutex::new(checkpoint) });
        self.change_state(|state| {
            state.active = fresh;
            state.frozen.push(frozen);
        });
        self.log.request_new_segment();
    }

    fn is_freeze_due(&self) -> bool {
        let state = self.state.load();
        if state.active.is_empty() && !state.has_unfrozen_drop() {
            return false;
        }
        if self.health.flush_failure().is_some() && lock(&self.flushing).needs_active {
            return true;
        }
        if state.frozen.len() >= self.options.immutable_memtables_max {
            return false;
        }
        let now_ms = self.now_ms.load(Ordering::Relaxed);
        let start_ms = self.start_ms.load(Ordering::Relaxed);
        let last_frozen = state.frozen.last().map_or(0, |frozen| frozen.last);
        let age_max_ms = match self.health.has_only_deletes() && state.frozen.is_empty() {
            true => self.options.flush_age_ms.min(low_space::FLUSH_AGE_MS),
            false => self.options.flush_age_ms,
        };
        state.active.bytes() >= self.options.memtable_bytes
            || state.active.age_ms(now_ms, start_ms) >= age_max_ms
            || state.unfrozen_drop_age_ms(now_ms) >= FLUSH_DROP_AFTER_MS
            || lock(&self.flushing).waiters.iter().any(|(target, _)| *target > last_frozen)
    }

    pub(super) fn schedule_flush(self: &Arc<Self>) {
        if self.state.load().frozen.is_empty() {
            return;
        }
        {
            let mut flushing = lock(&self.flushing);
            let backing_off = self.now_ms.load(Ordering::Relaxed) < flushing.retry_at_ms;
            if backing_off || std::mem::replace(&mut flushing.scheduled, true) {
                return;
            }
        }
        self.submit_critical(Lane::Flush, |engine| {
            let outcome = engine.flush_oldest();
            lock(&engine.flushing).scheduled = false;
            engine.on_chunk_done();
            if let Err(failure) = outcome {
                engine.flush_failed(failure);
            }
            engine.work_if_due();
            engine.admit_stalled();
        });
    }

    fn flush_failed(self: &Arc<Self>, failure: IoFailure) {
        self.metrics.background_errors.add(1);
        let error = if failure.is_full() {
            self.health.set_flush_failure(Some(failure.clone()));
            WriteError::Full(failure)
        } else {
            return self.health.fail(format!("a flush failed: {failure}"));
        };
        let needs_active = self.state.load_full().active_shrinks_flush();
        let waiters = {
            let mut flushing = lock(&self.flushing);
            flushing.takes_all = needs_active || !flushing.takes_all;
            flushing.needs_active = needs_active;
            flushing.retry_at_ms = self.now_ms.load(Ordering::Relaxed) + DISK_FULL_BACKOFF_MS;
            flushing.take_waiters()
        };
        for waiter in waiters {
            waiter(self, Err(error.clone()));
        }
    }

    /// Flushes the oldest frozen memtable, or all of them. A disk-full error changes nothing; after
    /// any other error the store must stop.
    pub(crate) fn flush_oldest(self: &Arc<Self>) -> Result<(), IoFailure> {
        let mut memtables = self.state.load().frozen.clone();
        if !lock(&self.flushing).takes_all {
            memtables.truncate(1);
        }
        let Some(frozen) = memtables.last() else { return Ok(()) };
        let Some(dir_lock) = self.hold_dir_lock() else { return Ok(()) };
        let sidecar = self.next_file.fetch_add(1, Ordering::Relaxed);
        let mut written = Vec::new();
        let installed = self.write_frozen((&memtables, frozen), sidecar, &mut written);
        if let Err(failure) = installed {
            if failure.is_full() {
                let _ = self.disk.remove(&manifest::sidecar_path(&self.tables_dir, sidecar));
            }
            self.discard_outputs(&written, &failure);
            return Err(failure);
        }
        let mut checkpoint_buffer = std::mem::take(&mut *lock(&frozen.checkpoint));
        checkpoint_buffer.clear();
        lock(&self.flushing).checkpoint_buffer = checkpoint_buffer;
        self.metrics.flushes.add(1);
        self.health.set_flush_failure(None);
        self.log.mark_flushed(frozen.last);
        self.log.release_gradually(frozen.last);
        drop(dir_lock);
        let waiters = lock(&self.flushing).advance_floor(frozen.last);
        for waiter in waiters {
            waiter(self, Ok(()));
        }
        Ok(())
    }

    /// Removes the outputs of a flush or compaction that failed on a full disk. After other
    /// failures they stay, because the manifest that lists them may have been persisted. If it was
    /// not, the next startup removes them as orphans.
    pub(super) fn discard_outputs(&self, written: &[u64], failure: &IoFailure) {
        if failure.is_full() {
            self.remove_tables(written);
        }
    }

    /// Removes tables that no manifest can list. Any that cannot be removed become orphans.
    pub(super) fn remove_tables(&self, ids: &[u64]) {
        for id in ids {
            let _ = self.disk.remove(&manifest::table_path(&self.tables_dir, *id));
        }
    }

    /// `frozen` is the last of `memtables`.
    fn write_frozen(
        self: &Arc<Self>,
        (memtables, frozen): (&[Arc<FrozenMemtable>], &FrozenMemtable),
        sidecar: u64,
        written: &mut Vec<u64>,
    ) -> Result<(), IoFailure> {
        // The table may omit entries hidden by these range drops, because the drops become durable
        // in the same manifest update.
        let drops = {
            let ranges = self.state.load().ranges.clone();
            ranges.persisted_up_to(ranges.persisted(), frozen.last)
        };
        let newest = newest_versions(memtables);
        let newest = newest.filter(|(key, version)| drops.sequence_at(key) <= version.sequence);
        let mut hashes = Vec::new();
        let newest = newest.inspect(|(key, _)| hashes.push(filter_hash(key)));
        let throttle = || self.throttle(Lane::Flush);
        let metas = self
            .table_output(0, &throttle)
            .write(&mut newest.peekable(), written)
            .map_err(into_io_failure)?;
        self.metrics.flush_bytes.add(metas.iter().map(|meta| meta.bytes).sum());
        let files = {
            let levels = self.state.load().levels.clone();
            self.tables
                .open_flushed(&metas, drops.highest(), &hashes, &levels)
                .map_err(into_io_failure)?
        };
        let checkpoint = lock(&frozen.checkpoint);
        manifest::write_sidecar(&*self.disk, &self.tables_dir, sidecar, &checkpoint)?;
        drop(checkpoint);
        let old = self.install(&[], files, 0, |manifest| {
            manifest.floor = manifest.floor.max(frozen.last);
            let ranges = self.state.load().ranges.clone();
            manifest.drops = ranges.persisted_up_to(&manifest.drops, frozen.last);
            manifest.sidecar.replace(sidecar)
        })?;
        if let Some(old) = old {
            // If this fails, the next startup removes the orphaned file.
            let _ = self.disk.remove_gradually(&manifest::sidecar_path(&self.tables_dir, old));
        }
        Ok(())
    }

    /// Replaces `inputs` with `outputs`, first in the manifest and then in memory. The output files
    /// must be synced; this syncs their directory. On error, memory is unchanged.
    pub(crate) fn install<T>(
        self: &Arc<Self>,
        inputs: &[u64],
        outputs: Vec<Arc<TableFile>>,
        level: usize,
        edit: impl FnOnce(&mut Manifest) -> T,
    ) -> Result<T, IoFailure> {
        let dir_synced = self.disk.sync_dir(&self.tables_dir);
        dir_synced.map_err(|error| IoFailure {
            kind: std::io::ErrorKind::Other,
            ..IoFailure::new(&self.tables_dir, "sync the directory", &error)
        })?;
        let mut manifest = lock(&self.manifest);
        let mut next = manifest.clone();
        let out = edit(&mut next);
        next.next_file = self.next_file.load(Ordering::Relaxed);
        let before = self.state.load().levels.clone();
        let levels = Arc::new(before.with_changes(inputs, outputs, level));
        next.levels = levels.manifest_entries();
        next.lost = next.lost.without_older_than(&next.drops);
        next.drops = next.drops.retained(|drop| levels.may_hold_dropped(drop));
        next.store(&*self.disk, &self.options.dir)?;
        let floor = next.floor;
        let is_flush = floor > manifest.floor;
        self.change_state(|state| {
            let recent = state.ranges.recent().iter().filter(|drop| drop.sequence > floor);
            let recent = recent.cloned().collect();
            state.ranges = Arc::new(Ranges::new(next.drops.clone(), &next.lost, recent));
            state.levels = levels.clone();
            state.frozen.retain(|frozen| frozen.last > floor);
        });
        *manifest = next;
        self.low_space.is_round_due.fetch_or(is_flush, Ordering::Relaxed);
        before.retire_all_but(&levels);
        self.compaction_check_due.store(true, Ordering::Release);
        Ok(out)
    }
}

fn into_io_failure(error: TableError) -> IoFailure {
    match error {
        TableError::Io(failure) => failure,
        other => IoFailure {
            path: std::path::PathBuf::new(),
            kind: std::io::ErrorKind::Other,
            detail: other.to_string(),
        },
    }
}
