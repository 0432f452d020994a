//! Runs the store's compactions: picks the inputs, merges them and installs the outputs.
//!
//! Inputs are deleted once the manifest lists the outputs and no reader holds them. Tables that
//! overlap nothing and have no erase markers are moved to the next level without being rewritten.

use super::engine::Engine;
use crate::compaction::choose::{Choice, Limits, Reason, choose, push_down};
use crate::compaction::pace::{StoreLoad, pause_ms};
use crate::compaction::run::{MergeError, TableOutput, merge};
use crate::error::{IoFailure, ReadError};
use crate::levels::{Levels, TableFile};
use crate::locks::lock;
use crate::maintenance::Lane;
use crate::migrate;
use crate::spans::Spans;
use crate::table::{TableError, TableId, TableMeta};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

fn rewrite_in_place((level, id): (usize, TableId)) -> Choice {
    Choice {
        level,
        output_level: level,
        inputs: vec![id],
        moves: false,
        bytes: 0,
        reason: Reason::Dropped,
    }
}

impl Engine {
    pub(super) fn needs_compaction(&self) -> bool {
        let state = self.state.load();
        let drops = state.ranges.persisted();
        self.pick_compaction(&state.levels).is_some()
            || self.has_round_work()
            || !state.levels.hidden_by(drops).is_empty()
            || state.levels.find_partly_dropped(drops, &lock(&self.damaged)).is_some()
    }

    fn pick_drop_rewrite(&self, levels: &Levels, drops: &Spans) -> Option<Choice> {
        levels.find_partly_dropped(drops, &lock(&self.damaged)).map(rewrite_in_place)
    }

    fn pick_compaction(&self, levels: &Levels) -> Option<Choice> {
        // Only one compaction runs at a time, so only corrupt tables count as busy.
        let (metas, limits, damaged) =
            (levels.metas(), Limits::from(&self.options), lock(&self.damaged).clone());
        let due = choose(&metas, &limits, &damaged)
            .or_else(|| {
                push_down(&metas, &limits, &damaged).filter(|_| self.is_mostly_garbage(levels))
            })
            .or_else(|| migrate::outdated_table(levels, &damaged).map(rewrite_in_place));
        self.fit_compaction(levels, due)
    }

    /// Whether the tables hold more garbage than live data. While writes are arriving, up to a
    /// level 0's worth of garbage is tolerated, because regular compactions soon remove it.
    fn is_mostly_garbage(&self, levels: &Levels) -> bool {
        let tolerated = match self.state.load().active.is_empty() {
            true => 0,
            false => self.options.memtable_bytes as u64 * self.options.level0_tables as u64,
        };
        self.observer
            .live_bytes()
            .is_some_and(|live| levels.raw_bytes().saturating_sub(live) > live.max(tolerated))
    }

    /// Returns the destination for new tables of `level`. Level 0 gets one table per memtable.
    pub(super) fn table_output<'a>(
        &'a self,
        level: usize,
        throttle: &'a dyn Fn() -> StoreLoad,
    ) -> TableOutput<'a> {
        TableOutput {
            disk: &*self.disk,
            dir: &self.tables_dir,
            tables: &self.tables,
            next_file: &self.next_file,
            level,
            table_bytes: if level == 0 { u64::MAX } else { self.options.table_bytes },
            throttle,
        }
    }

    /// Pauses briefly if foreground work is waiting and background work is not urgent.
    pub(super) fn throttle(self: &Arc<Self>, lane: Lane) -> StoreLoad {
        self.on_chunk_done();
        let state = self.state.load();
        let load = StoreLoad {
            waiting_reads: self.metrics.waiting_reads.get(),
            log_busy: self.log.is_busy(),
            stalled: lock(&self.stalled).len() as u64,
            level0: state.levels.level0_count(),
            level0_stop: self.options.level0_stop,
            frozen: state.frozen.len(),
            frozen_max: self.options.immutable_memtables_max,
        };
        let pause = pause_ms(&load);
        if pause > 0 {
            self.metrics.background_pauses.add(1);
            self.maintenance.hold_back(lane, Duration::from_millis(pause));
        }
        load
    }

    /// Runs one compaction, if any is due. On error, the inputs remain in use.
    pub(super) fn compact(self: &Arc<Self>) -> Result<(), ReadError> {
        let (levels, ranges) = {
            let state = self.state.load();
            (state.levels.clone(), state.ranges.clone())
        };
        let hidden = levels.hidden_by(ranges.persisted());
        if !hidden.is_empty() {
            // Entirely dropped tables are removed without being read.
            let removed = self.install(&hidden, Vec::new(), 0, |_| ());
            return removed
                .map_err(|failure| self.abort_compaction(&[], MergeError::Write(failure.into())));
        }
        let regular = self.pick_compaction(&levels);
        // A round also removes dropped entries, and is not held up by a table that does not fit.
        if regular.is_none() && self.has_round_work() {
            return self.continue_round(&levels, ranges.persisted());
        }
        let choice = self.pick_drop_rewrite(&levels, ranges.persisted()).or(regular);
        let Some(choice) = choice else { return Ok(()) };
        let mut written = Vec::new();
        self.compaction_input.store(choice.bytes, Ordering::Relaxed);
        let done = self.execute_compaction(&levels, &choice, ranges.persisted(), &mut written);
        self.compaction_input.store(0, Ordering::Relaxed);
        done.map_err(|error| self.abort_compaction(&written, error))?;
        self.metrics.compactions.add(1);
        Ok(())
    }

    fn execute_compaction(
        self: &Arc<Self>,
        levels: &Levels,
        choice: &Choice,
        drops: &Spans,
        written: &mut Vec<u64>,
    ) -> Result<(), MergeError> {
        let inputs: Vec<u64> = choice.inputs.iter().map(|id| id.0).collect();
        let level = choice.output_level;
        let install_failed = |failure: IoFailure| MergeError::Write(failure.into());
        let files = levels.files(&inputs);
        if choice.moves && files.iter().all(|file| file.meta().erasures == 0) {
            self.metrics.table_moves.add(1);
            return self.install(&inputs, files, level, |_| ()).map_err(install_failed);
        }
        let throttle = || self.throttle(Lane::Compact);
        let metas = merge(levels, choice, drops, &self.table_output(level, &throttle), written)?;
        self.metrics.compaction_bytes.add(metas.iter().map(|meta| meta.bytes).sum());
        let outputs = self.open_written(&metas, drops.highest())?;
        self.install(&inputs, outputs, level, |_| ()).map_err(install_failed)
    }

    /// Opens a compaction's outputs. A failure loses nothing, because they are not installed yet.
    pub(super) fn open_written(
        &self,
        metas: &[TableMeta],
        swept: u64,
    ) -> Result<Vec<Arc<TableFile>>, MergeError> {
        self.tables.open_all(metas, swept).map_err(|error| MergeError::Read(error.into()))
    }

    /// Cleans up after a failed compaction, removing its outputs if no manifest can list them. A
    /// write or sync error other than a full disk fails the store; a read error can be retried.
    pub(super) fn abort_compaction(&self, written: &[u64], error: MergeError) -> ReadError {
        match error {
            MergeError::Write(TableError::Io(failure)) => {
                self.discard_outputs(written, &failure);
                if !failure.is_full() {
                    self.health.fail(format!("a compaction failed: {failure}"));
                }
                failure.into()
            }
            // These errors precede the manifest update, so no manifest lists the outputs.
            MergeError::Write(error) => {
                self.remove_tables(written);
                error.into()
            }
            MergeError::Read(error) => {
                self.remove_tables(written);
                error
            }
        }
    }
}
