//! The state shared by all parts of an open store.
//!
//! `gate` is a read-write lock. Applying a change (log append, memtable insert, observer call)
//! holds it shared. Freezing a memtable and taking a snapshot hold it exclusively, so they see the
//! log, the memtable and the observer at the same position.
//!
//! Lock order, outermost first:
//!
//! 1. `manifest`: held across disk calls, so only background lanes take it.
//! 2. A stripe of `key_locks`: held during an update that is served from memory.
//! 3. `gate`.
//! 4. `state_lock`.
//! 5. The short locks inside `log`, `decoded`, `stalled` and `flushing`.

use super::flush::FlushState;
use super::key_locks::KeyLocks;
use super::low_space::LowSpace;
use super::quarantine::QuarantineRetries;
use super::ranges::Ranges;
use super::recovery::Recovery;
use super::scrub::ScrubState;
use super::update::PendingUpdate;
use crate::compaction::choose::{Limits, debt};
use crate::decoded::DecodedCache;
use crate::disk::{DirLock, Disk};
use crate::error::{ReadError, WriteError};
use crate::health::Health;
use crate::key::TableKey;
use crate::levels::{Levels, TableFactory};
use crate::locks::lock;
use crate::log::Log;
use crate::maintenance::{Lane, Maintenance};
use crate::manifest::Manifest;
use crate::memtable::{FrozenMemtable, Memtable};
use crate::observer::Observer;
use crate::options::StoreOptions;
use crate::read_memory::ReadMemory;
use crate::stats::{Counter, StoreStats};
use crate::table::TableId;
use arc_swap::{ArcSwap, ArcSwapOption};
use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, RwLock};

/// A consistent view of everything that a read consults.
#[derive(Clone)]
pub(crate) struct ReadState {
    pub(crate) active: Arc<Memtable>,
    /// Oldest first.
    pub(crate) frozen: Vec<Arc<FrozenMemtable>>,
    pub(crate) levels: Arc<Levels>,
    pub(crate) ranges: Arc<Ranges>,
}

pub(crate) struct Engine {
    pub(crate) options: StoreOptions,
    pub(crate) tables_dir: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) maintenance: Arc<dyn Maintenance>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) health: Arc<Health>,
    pub(crate) tables: TableFactory,
    pub(crate) log: Arc<Log>,
    pub(crate) decoded: DecodedCache,
    pub(crate) read_memory: Arc<ReadMemory>,
    pub(crate) key_locks: Arc<KeyLocks<PendingUpdate>>,
    pub(crate) stalled: Mutex<VecDeque<(TableKey, PendingUpdate)>>,
    /// The length of `stalled`, readable without its lock.
    pub(crate) stalled_count: AtomicUsize,
    /// Whether updates are throttled to the pace of background work (see `write_throttle`).
    pub(crate) throttled: AtomicBool,
    /// Bytes that may still be admitted while throttled.
    pub(crate) credit: AtomicI64,
    pub(crate) gate: RwLock<()>,
    pub(crate) state: ArcSwap<ReadState>,
    pub(crate) state_lock: Mutex<()>,
    pub(crate) manifest: Mutex<Manifest>,
    pub(crate) next_file: AtomicU64,
    pub(crate) flushing: Mutex<FlushState>,
    pub(crate) compacting: AtomicBool,
    /// Input bytes of the running compaction, for the write throttle.
    pub(crate) compaction_input: AtomicU64,
    /// Whether the levels changed since the last check for a compaction.
    pub(crate) compaction_check_due: AtomicBool,
    /// Tables with corrupt or unreadable regions. Compactions skip them until they are quarantined
    /// or verified as intact.
    pub(crate) damaged: Mutex<BTreeSet<TableId>>,
    pub(crate) quarantines: Mutex<QuarantineRetries>,
    pub(crate) low_space: LowSpace,
    pub(crate) scrubbing: Mutex<ScrubState>,
    /// The earliest time to retry after a failed compaction.
    pub(crate) compact_after_ms: AtomicU64,
    /// The error of the last failed compaction, until one succeeds.
    pub(crate) compaction_error: ArcSwapOption<ReadError>,
    pub(crate) now_ms: AtomicU64,
    /// Time of the first tick, `u64::MAX` before it.
    pub(crate) start_ms: AtomicU64,
    pub(crate) synced_ms: AtomicU64,
    pub(crate) dir_lock: Mutex<Option<Arc<dyn DirLock>>>,
    pub(crate) recovery: Recovery,
    pub(crate) metrics: Metrics,
}

/// Counters for the components that have none of their own.
#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) memtable_hits: Counter,
    pub(crate) pool_reads: Counter,
    pub(crate) waiting_reads: Counter,
    pub(crate) flushes: Counter,
    pub(crate) compactions: Counter,
    pub(crate) table_moves: Counter,
    pub(crate) background_pauses: Counter,
    pub(crate) flush_bytes: Counter,
    pub(crate) compaction_bytes: Counter,
    pub(crate) stalls: Counter,
    pub(crate) refused: Counter,
    pub(crate) background_errors: Counter,
    pub(crate) quarantined: Counter,
    pub(crate) scrub_rounds: Counter,
    pub(crate) scrub_bytes: Counter,
    pub(crate) scrub_damages: Counter,
}

impl Engine {
    /// Publishes a modified copy of the read state.
    pub(crate) fn change_state(&self, change: impl FnOnce(&mut ReadState)) {
        let _guard = lock(&self.state_lock);
        let mut next = ReadState::clone(&self.state.load());
        change(&mut next);
        self.state.store(Arc::new(next));
    }

    /// Keeps the directory locked while the returned value lives. Returns `None` once the store is
    /// closed; another store may then own the directory, so nothing may be written to it.
    pub(super) fn hold_dir_lock(&self) -> Option<Arc<dyn DirLock>> {
        lock(&self.dir_lock).clone()
    }

    pub(crate) fn submit(
        self: &Arc<Self>,
        lane: Lane,
        job: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        let engine = self.clone();
        self.maintenance.submit(lane, Box::new(move || job(&engine)));
    }

    /// Queues a job that the store depends on. If the job panics, the store fails.
    pub(crate) fn submit_critical(
        self: &Arc<Self>,
        lane: Lane,
        job: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        self.submit(lane, move |engine| {
            let guard = FailOnPanic { health: &engine.health, operation: "a background job" };
            job(engine);
            drop(guard);
            engine.propagate_failure();
        });
    }

    /// If the store has failed permanently, fails everything that is waiting on it.
    pub(crate) fn propagate_failure(self: &Arc<Self>) {
        let Some(reason) = self.health.failed() else { return };
        self.log.abandon(Some(reason.clone()));
        let waiters = lock(&self.flushing).take_waiters();
        for waiter in waiters {
            waiter(self, Err(WriteError::Failed(reason.clone())));
        }
        self.admit_stalled();
    }

    pub(crate) fn stats(&self) -> StoreStats {
        let state = self.state.load();
        let (read_bytes, reads_without_memory) = self.read_memory.usage();
        let memory = |frozen: &Arc<FrozenMemtable>| frozen.memtable.bytes();
        let (cache, tables) =
            (self.tables.context().cache.stats(), self.tables.context().counters.stats());
        let waiting = self.key_locks.waiting() + lock(&self.stalled).len() as u64;
        StoreStats {
            memtable_bytes: (state.active.bytes() + state.frozen.iter().map(memory).sum::<usize>())
                as u64,
            immutable_memtables: state.frozen.len() as u64,
            tables_by_level: state.levels.counts(),
            table_bytes: state.levels.bytes(),
            bytes_by_level: state.levels.sizes(),
            compaction_debt_bytes: debt(&state.levels.metas(), &Limits::from(&self.options)),
            obsolete_bytes: self.tables.obsolete_tables.bytes(),
            cache_bytes: cache.bytes,
            log_bytes: self.log.metrics.bytes_on_disk.get(),
            waiting_updates: waiting,
            waiting_reads: self.metrics.waiting_reads.get() + reads_without_memory as u64,
            read_bytes: read_bytes as u64,
            memtable_hits: self.metrics.memtable_hits.get(),
            table_reads: tables.found + tables.filter_false_positives,
            filter_negatives: tables.filter_negatives,
            filter_false_positives: tables.filter_false_positives,
            blocks_read: tables.blocks_read,
            filter_faults: tables.filter_faults,
            resident_bytes: self.tables.context().resident.used(),
            cache_hits: cache.hits,
            cache_misses: cache.misses,
            pool_reads: self.metrics.pool_reads.get(),
            log_syncs: self.log.metrics.syncs.get(),
            log_batches: self.log.metrics.batches.get(),
            log_bytes_written: self.log.metrics.bytes_written.get(),
            flushes: self.metrics.flushes.get(),
            compactions: self.metrics.compactions.get(),
            table_moves: self.metrics.table_moves.get(),
            background_pauses: self.metrics.background_pauses.get(),
            flush_bytes_written: self.metrics.flush_bytes.get(),
            compaction_bytes_written: self.metrics.compaction_bytes.get(),
            stalls: self.metrics.stalls.get(),
            refused: self.metrics.refused.get(),
            background_errors: self.metrics.background_errors.get(),
            damaged_tables: lock(&self.damaged).len() as u64,
            quarantined_tables: self.metrics.quarantined.get(),
            lost_ranges: state.ranges.lost().len() as u64,
            scrub_rounds: self.metrics.scrub_rounds.get(),
            scrub_bytes: self.metrics.scrub_bytes.get(),
            scrub_damages: self.metrics.scrub_damages.get(),
            scrub_tables_left: self.scrub_tables_left(),
            log_job_ms: self.log.job_ms(),
            replayed_records: self.recovery.replayed_records,
            torn_bytes_dropped: self.recovery.torn_bytes,
        }
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        // Log tickets may outlive the engine, and nothing will write their records.
        self.log.abandon(None);
    }
}

/// Fails the store if dropped during a panic, because the guarded operation is half done.
pub(crate) struct FailOnPanic<'a> {
    pub(crate) health: &'a Health,
    pub(crate) operation: &'static str,
}

impl Drop for FailOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.health.fail(format!("{} panicked", self.operation));
        }
    }
}
