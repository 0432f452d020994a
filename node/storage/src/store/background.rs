//! What happens by itself: freezing, flushing, compacting, ticking, closing.

use super::engine::Engine;
use super::flush::Waiter;
use crate::error::{ReadError, WriteError};
use crate::locks::{exclusive, lock};
use crate::maintenance::Lane;
use crate::ticket::Ticket;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// After a compaction that failed, the next one waits this long.
const COMPACTION_PAUSE_MS: u64 = 10_000;

impl Engine {
    /// Freezes the memtable if it is due, and submits whatever background work there is.
    pub(crate) fn work_if_due(self: &Arc<Self>) {
        if self.health.failed().is_some() || self.owned().is_none() {
            return;
        }
        self.freeze_if_due();
        self.schedule_flush();
        self.schedule_compaction();
    }

    pub(crate) fn tick(self: &Arc<Self>, now_ms: u64) {
        self.now_ms.fetch_max(now_ms, Ordering::Relaxed);
        self.start_ms.fetch_min(now_ms, Ordering::Relaxed);
        self.log.tell_time(self.now_ms.load(Ordering::Relaxed));
        self.settle_failure();
        if self.health.failed().is_none() {
            let since = now_ms.saturating_sub(self.synced_ms.load(Ordering::Relaxed));
            let sync = since >= self.options.periodic_sync_ms;
            if sync {
                self.synced_ms.store(now_ms, Ordering::Relaxed);
            }
            let schedule = self.log.nudge(sync);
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

    /// The last compaction failed, and the next one is not due yet.
    fn merges_pause(&self) -> bool {
        self.now_ms.load(Ordering::Relaxed) < self.compact_after_ms.load(Ordering::Relaxed)
    }

    fn schedule_compaction(self: &Arc<Self>) {
        if self.health.is_closed()
            || self.merges_pause()
            || self.compacting.load(Ordering::Acquire)
            || !self.merge_check_due.swap(false, Ordering::AcqRel)
            || !self.needs_compaction()
        {
            return;
        }
        if self.compacting.swap(true, Ordering::AcqRel) {
            // Another thread was faster; when its job ends it looks again.
            return;
        }
        self.submit_vital(Lane::Compact, |engine| {
            let outcome = engine.compact();
            engine.compacting.store(false, Ordering::Release);
            engine.merge_check_due.store(true, Ordering::Release);
            engine.piece_done();
            match outcome {
                Ok(()) => engine.merges_fail.store(None),
                // Nothing was lost, the inputs are still there: leave the damaged one alone.
                Err(error @ ReadError::Damaged(_)) if engine.suspect(&error) => {
                    engine.figures.background_errors.add(1);
                }
                Err(error) => {
                    // An input may lie where the disk gives nothing any more.
                    engine.suspect(&error);
                    engine.figures.background_errors.add(1);
                    let now_ms = engine.now_ms.load(Ordering::Relaxed);
                    engine.compact_after_ms.store(now_ms + COMPACTION_PAUSE_MS, Ordering::Relaxed);
                    engine.merges_fail.store(Some(Arc::new(error)));
                }
            }
            engine.work_if_due();
            engine.admit_stalled();
        });
    }

    pub(crate) fn flush(self: &Arc<Self>) -> Ticket<Result<(), WriteError>> {
        let (ticket, owed) = Ticket::pair();
        if let Some(reason) = self.health.failed() {
            owed.complete(Err(WriteError::Failed(reason)));
            return ticket;
        }
        self.flush_then(Box::new(move |_, outcome| owed.complete(outcome)));
        ticket
    }

    /// Flushes everything applied so far, then calls `then`.
    pub(super) fn flush_then(self: &Arc<Self>, then: Waiter) {
        let target = {
            let _gate = exclusive(&self.gate);
            self.state.load().last_in_memory(self.log.last())
        };
        let now = {
            let mut flushing = lock(&self.flushing);
            flushing.retry();
            flushing.wait_for(target, then)
        };
        if let Some(then) = now {
            return then(self, Ok(()));
        }
        self.work_if_due();
        self.settle_failure();
    }

    pub(crate) fn close(self: &Arc<Self>) -> Ticket<Result<(), WriteError>> {
        let (ticket, owed) = Ticket::pair();
        let first = {
            // No apply is under way once the gate is held, and none starts afterwards.
            let _gate = exclusive(&self.gate);
            self.health.close()
        };
        self.admit_stalled();
        if !first {
            owed.complete(Err(WriteError::Closed));
            return ticket;
        }
        let finish: Waiter = Box::new(move |engine, outcome| {
            // Behind every compaction and removal that was submitted before.
            engine.submit(Lane::Compact, move |engine| {
                engine.end(outcome.is_ok());
                owed.complete(outcome);
            });
        });
        match self.health.failed() {
            Some(reason) => finish(self, Err(WriteError::Failed(reason))),
            None => self.flush_then(finish),
        }
        ticket
    }

    fn end(&self, flushed: bool) {
        if !flushed {
            // The log still has what the tables lack; write out what is only buffered.
            self.log.write_out();
        }
        self.log.finish(lock(&self.edit).floor);
        self.tables.obsolete_tables.free_all();
        let released = lock(&self.dir_lock).take();
        drop(released);
    }
}
