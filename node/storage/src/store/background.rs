//! Schedules background work: freezing memtables, flushes, compactions, ticks and closing.

use super::engine::Engine;
use super::flush::FlushWaiter;
use super::low_space;
use crate::error::{ReadError, WriteError};
use crate::locks::{exclusive, lock};
use crate::maintenance::Lane;
use crate::ticket::Ticket;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const COMPACTION_BACKOFF_MS: u64 = 10_000;

impl Engine {
    /// Freezes the memtable if it is due, and submits any pending background work.
    pub(crate) fn work_if_due(self: &Arc<Self>) {
        if self.health.failed().is_some() || self.hold_dir_lock().is_none() {
            return;
        }
        self.freeze_if_due();
        self.schedule_flush();
        self.schedule_compaction();
    }

    pub(crate) fn tick(self: &Arc<Self>, now_ms: u64) {
        self.now_ms.fetch_max(now_ms, Ordering::Relaxed);
        self.start_ms.fetch_min(now_ms, Ordering::Relaxed);
        self.log.set_time(self.now_ms.load(Ordering::Relaxed));
        self.propagate_failure();
        if self.health.failed().is_none() {
            let since = now_ms.saturating_sub(self.synced_ms.load(Ordering::Relaxed));
            let sync = since >= self.options.periodic_sync_ms;
            if sync {
                self.synced_ms.store(now_ms, Ordering::Relaxed);
            }
            let schedule = self.log.request_write(sync);
            self.schedule_log(schedule);
            self.work_if_due();
            self.retry_quarantines(now_ms);
            self.tick_scrub(now_ms);
        }
        if self.tables.obsolete_tables.claim_step(now_ms) {
            self.submit(Lane::Compact, |engine| {
                engine.tables.obsolete_tables.step(engine.now_ms.load(Ordering::Relaxed));
            });
        }
        self.admit_stalled();
    }

    fn is_compaction_backing_off(&self) -> bool {
        self.now_ms.load(Ordering::Relaxed) < self.compact_after_ms.load(Ordering::Relaxed)
    }

    fn schedule_compaction(self: &Arc<Self>) {
        if self.health.is_closed()
            || self.is_compaction_backing_off()
            || self.compacting.load(Ordering::Acquire)
            || !self.compaction_check_due.swap(false, Ordering::AcqRel)
            || !self.needs_compaction()
        {
            return;
        }
        if self.compacting.swap(true, Ordering::AcqRel) {
            // Another thread got there first, and will check again when its job ends.
            return;
        }
        self.submit_critical(Lane::Compact, |engine| {
            let outcome = engine.compact();
            engine.compacting.store(false, Ordering::Release);
            engine.compaction_check_due.store(true, Ordering::Release);
            engine.on_chunk_done();
            match outcome {
                Ok(()) => engine.compaction_error.store(None),
                // The inputs stay in place, and later compactions skip the corrupt table.
                Err(error @ ReadError::Damaged(_)) if engine.report_suspect_table(&error) => {
                    engine.metrics.background_errors.add(1);
                }
                Err(error) => {
                    // An input may have an unreadable region.
                    engine.report_suspect_table(&error);
                    engine.metrics.background_errors.add(1);
                    let now_ms = engine.now_ms.load(Ordering::Relaxed);
                    let backoff_ms = if engine.is_cramped() {
                        low_space::BACKOFF_MS
                    } else {
                        COMPACTION_BACKOFF_MS
                    };
                    engine.compact_after_ms.store(now_ms + backoff_ms, Ordering::Relaxed);
                    engine.compaction_error.store(Some(Arc::new(error)));
                }
            }
            engine.work_if_due();
            engine.admit_stalled();
        });
    }

    pub(crate) fn flush(self: &Arc<Self>) -> Ticket<Result<(), WriteError>> {
        let (ticket, completer) = Ticket::pair();
        if let Some(reason) = self.health.failed() {
            completer.complete(Err(WriteError::Failed(reason)));
            return ticket;
        }
        self.flush_then(Box::new(move |_, outcome| completer.complete(outcome)));
        ticket
    }

    pub(super) fn flush_then(self: &Arc<Self>, callback: FlushWaiter) {
        let target = {
            let _gate = exclusive(&self.gate);
            self.state.load().last_in_memory(self.log.last())
        };
        let ready = {
            let mut flushing = lock(&self.flushing);
            flushing.clear_backoff();
            flushing.wait_for(target, callback)
        };
        if let Some(callback) = ready {
            return callback(self, Ok(()));
        }
        self.work_if_due();
        self.propagate_failure();
    }

    pub(crate) fn close(self: &Arc<Self>) -> Ticket<Result<(), WriteError>> {
        let (ticket, completer) = Ticket::pair();
        let was_open = {
            // Taking the gate waits for updates being applied; later ones see the closed flag.
            let _gate = exclusive(&self.gate);
            self.health.close()
        };
        self.admit_stalled();
        if !was_open {
            completer.complete(Err(WriteError::Closed));
            return ticket;
        }
        let finish: FlushWaiter = Box::new(move |engine, outcome| {
            // Queue behind every compaction and removal submitted so far.
            engine.submit(Lane::Compact, move |engine| {
                engine.finish_close(outcome.is_ok());
                completer.complete(outcome);
            });
        });
        match self.health.failed() {
            Some(reason) => finish(self, Err(WriteError::Failed(reason))),
            None => self.flush_then(finish),
        }
        ticket
    }

    fn finish_close(&self, flushed: bool) {
        if !flushed {
            // Unflushed changes exist only in the log, so write out its buffer.
            self.log.write_out();
        }
        self.log.finish(lock(&self.manifest).floor);
        self.tables.obsolete_tables.free_all();
        let released = lock(&self.dir_lock).take();
        drop(released);
    }
}
