//! The scrub: slowly rereads all data, to find corruption while other replicas are still intact.
//!
//! A *round* reads every table in id order, then every closed log segment, the manifest and the
//! observer's state. Each tick adds bytes to a budget at the configured rate. A job on the idle
//! lane reads one file and may overdraw the budget; the next job waits until the budget is repaid.
//! Progress is saved in the file `SCRUB`, so a node that restarts often still completes its rounds.
//! Downtime does not count toward the interval between rounds.
//!
//! All corruption is counted, and handled by file type:
//!
//! - A table is quarantined.
//! - A log segment is made obsolete by a flush, while its records are still in memory.
//! - The manifest is rewritten from memory.
//! - The observer's state is replaced by the next flush.

use super::engine::Engine;
use crate::envelope::u64_at;
use crate::error::{IoFailure, OpenError, ReadError};
use crate::locks::lock;
use crate::log::replay;
use crate::maintenance::Lane;
use crate::manifest::{self, Manifest};
use crate::meta;
use crate::table::TableError;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Progress is saved at least this often, as measured by ticks.
const SAVE_INTERVAL_MS: u64 = 600_000;

#[derive(Debug, Default)]
pub(crate) struct ScrubState {
    /// Uptime since the last round began.
    elapsed_ms: u64,
    /// The current round has read every table below this id. `None` between rounds.
    next_table: Option<u64>,
    ticked_ms: Option<u64>,
    saved_ms: u64,
    /// Bytes that may be read. Negative after a large file.
    budget: i64,
    scheduled: bool,
}

impl ScrubState {
    /// Loads the saved progress. If the file is unreadable, the scrub simply starts over.
    pub(crate) fn load(disk: &dyn crate::disk::Disk, dir: &Path) -> Self {
        let saved = meta::load(disk, &path(dir)).ok().flatten();
        match saved.filter(|saved| saved.len() == 16) {
            Some(saved) => Self {
                elapsed_ms: u64_at(&saved, 0),
                next_table: Some(u64_at(&saved, 8)).filter(|next| *next > 0),
                ..Self::default()
            },
            None => Self::default(),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let (elapsed, next) =
            (self.elapsed_ms.to_le_bytes(), self.next_table.unwrap_or(0).to_le_bytes());
        [elapsed, next].concat()
    }

    /// Advances the clock and the budget. Returns whether to read a file, and whether to save
    /// progress.
    fn tick(&mut self, now_ms: u64, interval_ms: u64, rate: u64) -> (bool, bool) {
        let before = self.ticked_ms.replace(now_ms).unwrap_or(now_ms);
        let delta_ms = now_ms.saturating_sub(before);
        self.elapsed_ms = self.elapsed_ms.saturating_add(delta_ms);
        if self.next_table.is_none() && self.elapsed_ms >= interval_ms {
            (self.next_table, self.elapsed_ms, self.budget) = (Some(1), 0, 0);
        }
        let granted = i64::try_from(rate.saturating_mul(delta_ms) / 1000).unwrap_or(i64::MAX);
        let max_budget = i64::try_from(rate).unwrap_or(i64::MAX);
        self.budget = self.budget.saturating_add(granted).min(max_budget);
        let run = self.next_table.is_some() && self.budget >= 0 && !self.scheduled;
        self.scheduled |= run;
        let save = now_ms.saturating_sub(self.saved_ms) >= SAVE_INTERVAL_MS;
        if save {
            self.saved_ms = now_ms;
        }
        (run, save)
    }
}

fn path(dir: &Path) -> PathBuf {
    dir.join("SCRUB")
}

impl Engine {
    pub(super) fn tick_scrub(self: &Arc<Self>, now_ms: u64) {
        let (interval_ms, rate) = (self.options.scrub_interval_ms, self.options.scrub_bytes_per_s);
        if interval_ms == 0 || self.health.is_closed() {
            return;
        }
        let (run, save) = lock(&self.scrubbing).tick(now_ms, interval_ms, rate);
        if run {
            self.submit(Lane::Idle, |engine| {
                engine.scrub_next();
                lock(&engine.scrubbing).scheduled = false;
            });
        } else if save {
            self.submit(Lane::Idle, |engine| engine.save_scrub_progress());
        }
    }

    fn save_scrub_progress(&self) {
        let Some(_dir_lock) = self.hold_dir_lock().filter(|_| self.health.check().is_ok()) else {
            return;
        };
        let saved = lock(&self.scrubbing).encode();
        // A failure only means that part of a round is repeated.
        let _ = meta::replace(&*self.disk, &path(&self.options.dir), &saved);
    }

    fn scrub_next(self: &Arc<Self>) {
        let Some(next) = lock(&self.scrubbing).next_table else { return };
        let levels = self.state.load().levels.clone();
        let Some(file) = levels.first_from(next) else {
            let bytes = self.scrub_log_and_metadata();
            self.metrics.scrub_bytes.add(bytes);
            self.metrics.scrub_rounds.add(1);
            lock(&self.scrubbing).next_table = None;
            return self.save_scrub_progress();
        };
        let verified = file.table().verify(&mut |_| {
            self.throttle(Lane::Idle);
            // Stop early so that closing the store does not wait for the scrub.
            !self.health.is_closed()
        });
        let read = match verified {
            Ok(report) => {
                self.metrics.scrub_damages.add(report.damages.len() as u64);
                if let Some(damage) = report.damages.first() {
                    self.report_read_error(&damage.clone().into());
                }
                report.bytes
            }
            Err(TableError::Stopped) => return,
            Err(error) => {
                // An I/O error does not show that the data is corrupt.
                self.report_read_error(&error.into());
                self.metrics.background_errors.add(1);
                file.meta().bytes
            }
        };
        self.metrics.scrub_bytes.add(read);
        {
            let mut scrubbing = lock(&self.scrubbing);
            scrubbing.next_table = Some(file.meta().id.0 + 1);
            scrubbing.budget -= i64::try_from(read).unwrap_or(i64::MAX);
        }
        self.save_scrub_progress();
    }

    /// Verifies the log segments, the manifest and the observer's state. Returns the bytes read.
    fn scrub_log_and_metadata(self: &Arc<Self>) -> u64 {
        let mut bytes = 0;
        let mut bad_log = false;
        for (id, length) in self.log.closed_segments() {
            bytes += length;
            match replay::verify(&*self.disk, &self.options.dir.join("log"), id, length) {
                Ok(()) => {}
                Err(OpenError::Damaged(_)) if self.log.is_closed_segment(id) => bad_log = true,
                Err(_) => {}
            }
        }
        if bad_log {
            self.metrics.scrub_damages.add(1);
            drop(self.flush());
        }
        // After close, another store may own the directory and have a different, valid manifest.
        let Some(_dir_lock) = self.hold_dir_lock() else { return bytes };
        let manifest = lock(&self.manifest);
        match Manifest::load(&*self.disk, &self.options.dir) {
            Ok(Some(stored)) if stored == *manifest => {}
            Err(OpenError::Io(_)) => self.metrics.background_errors.add(1),
            _ => {
                self.metrics.scrub_damages.add(1);
                let written = manifest.store(&*self.disk, &self.options.dir);
                self.check_manifest_rewrite(written);
            }
        }
        if let Some(id) = manifest.sidecar
            && let Err(OpenError::Damaged(_)) =
                manifest::read_sidecar(&*self.disk, &self.tables_dir, id)
        {
            self.metrics.scrub_damages.add(1);
        }
        bytes
    }

    fn check_manifest_rewrite(&self, written: Result<(), IoFailure>) {
        if let Err(failure) = written
            && !failure.is_full()
        {
            self.health
                .fail(format!("the manifest is corrupted and could not be rewritten: {failure}"));
        }
    }

    pub(crate) fn scrub_tables_left(&self) -> u64 {
        let next = lock(&self.scrubbing).next_table;
        next.map_or(0, |next| self.state.load().levels.count_from(next))
    }

    /// Schedules verification of the table in which a read failed. After an I/O error, as opposed
    /// to corruption, only one table is verified at a time, so that a brief disk outage does not
    /// cause every table to be read.
    fn report_read_error(self: &Arc<Self>, error: &ReadError) {
        if matches!(error, ReadError::Damaged(_)) || lock(&self.damaged).is_empty() {
            self.report_suspect_table(error);
        }
    }

    pub(crate) fn inspect_read_result<T>(
        self: &Arc<Self>,
        outcome: Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        if let Err(error) = &outcome {
            self.report_read_error(error);
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrub_starts_after_interval_and_repays_its_budget() {
        let mut scrubbing = ScrubState::default();
        assert_eq!(scrubbing.tick(0, 1_000, 100), (false, false));
        assert_eq!(scrubbing.tick(999, 1_000, 100), (false, false));
        assert_eq!(scrubbing.tick(1_000, 1_000, 100), (true, false));
        scrubbing.scheduled = false;
        scrubbing.budget -= 450;
        for (now, due) in [(2_000, false), (5_000, false), (5_500, true), (5_600, false)] {
            assert_eq!(scrubbing.tick(now, 1_000, 100).0, due, "{now}");
        }
        scrubbing.scheduled = false;
        scrubbing.next_table = None;
        assert_eq!(scrubbing.tick(5_700, 10_000, 100), (false, false), "the round is over");
        assert!(scrubbing.budget <= 100, "no more than a second is saved up");
    }
}
