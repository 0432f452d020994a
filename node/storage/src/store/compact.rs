//! Compaction within a store: choose, merge, install. Inputs are deleted after the manifest names
//! the outputs, when no reader holds them. Tables that overlap nothing and hold no erase
//! mark only change their level.

use super::engine::Engine;
use crate::compaction::choose::{Choice, Limits, Reason, choose, push_down};
use crate::compaction::pace::{Scene, pause_ms};
use crate::compaction::run::{MergeError, Output, merge};
use crate::error::{IoFailure, ReadError};
use crate::levels::{Levels, TableFile};
use crate::locks::lock;
use crate::maintenance::Lane;
use crate::spans::Spans;
use crate::table::{TableError, TableId, TableMeta};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

fn rewrite((level, id): (usize, TableId)) -> Choice {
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
    /// Whether there is anything to merge.
    pub(super) fn needs_compaction(&self) -> bool {
        let state = self.state.load();
        let drops = state.ranges.settled();
        self.choice(&state.levels).is_some()
            || !state.levels.hidden_by(drops).is_empty()
            || state.levels.cut_by(drops, &lock(&self.damaged)).is_some()
    }

    /// The next rewrite of a table that a range drop cuts.
    fn sweep(&self, levels: &Levels, drops: &Spans) -> Option<Choice> {
        levels.cut_by(drops, &lock(&self.damaged)).map(rewrite)
    }

    fn choice(&self, levels: &Levels) -> Option<Choice> {
        // One compaction at a time: only what is damaged is not to be touched.
        let (metas, limits, damaged) =
            (levels.metas(), Limits::from(&self.options), lock(&self.damaged).clone());
        choose(&metas, &limits, &damaged)
            .or_else(|| {
                push_down(&metas, &limits, &damaged).filter(|_| self.is_mostly_garbage(levels))
            })
            .or_else(|| levels.outdated(&damaged).map(rewrite))
    }

    /// While writes come, the usual merges soon remove as much garbage as level 0 can hold.
    fn is_mostly_garbage(&self, levels: &Levels) -> bool {
        let tolerated = match self.state.load().active.is_empty() {
            true => 0,
            false => self.options.memtable_bytes as u64 * self.options.level0_tables as u64,
        };
        self.observer
            .live_bytes()
            .is_some_and(|live| levels.raw_bytes().saturating_sub(live) > live.max(tolerated))
    }

    /// Where tables of a level are written: level 0 gets one for each memtable.
    pub(super) fn output<'a>(&'a self, level: usize, breathe: &'a dyn Fn() -> Scene) -> Output<'a> {
        Output {
            disk: &*self.disk,
            dir: &self.tables_dir,
            tables: &self.tables,
            next_file: &self.next_file,
            level,
            table_bytes: if level == 0 { u64::MAX } else { self.options.table_bytes },
            breathe,
        }
    }

    /// Lets foreground work go first for a moment, if any waits and nothing speaks against it.
    pub(super) fn breathe(self: &Arc<Self>, lane: Lane) -> Scene {
        self.piece_done();
        let state = self.state.load();
        let scene = Scene {
            waiting_reads: self.figures.waiting_reads.get(),
            log_busy: self.log.is_busy(),
            stalled: lock(&self.stalled).len() as u64,
            level0: state.levels.level0(),
            level0_stop: self.options.level0_stop,
            frozen: state.frozen.len(),
            frozen_max: self.options.immutable_memtables_max,
        };
        let pause = pause_ms(&scene);
        if pause > 0 {
            self.figures.background_pauses.add(1);
            self.maintenance.hold_back(lane, Duration::from_millis(pause));
        }
        scene
    }

    /// Merges once, if there is anything to merge. Error: the inputs are still in use.
    pub(super) fn compact(self: &Arc<Self>) -> Result<(), ReadError> {
        let (levels, ranges) = {
            let state = self.state.load();
            (state.levels.clone(), state.ranges.clone())
        };
        let hidden = levels.hidden_by(ranges.settled());
        if !hidden.is_empty() {
            // Whole tables go without being read.
            let gone = self.install(&hidden, Vec::new(), 0, |_| ());
            return gone.map_err(|failure| self.give_up(&[], MergeError::Write(failure.into())));
        }
        let choice = self.sweep(&levels, ranges.settled()).or_else(|| self.choice(&levels));
        let Some(choice) = choice else { return Ok(()) };
        let mut written = Vec::new();
        self.compaction_input.store(choice.bytes, Ordering::Relaxed);
        let done = self.carry_out(&levels, &choice, ranges.settled(), &mut written);
        self.compaction_input.store(0, Ordering::Relaxed);
        done.map_err(|error| self.give_up(&written, error))?;
        self.figures.compactions.add(1);
        Ok(())
    }

    fn carry_out(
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
            self.figures.table_moves.add(1);
            return self.install(&inputs, files, level, |_| ()).map_err(install_failed);
        }
        let breathe = || self.breathe(Lane::Compact);
        let metas = merge(levels, choice, drops, &self.output(level, &breathe), written)?;
        self.figures.compaction_bytes.add(metas.iter().map(|meta| meta.bytes).sum());
        let outputs = self.open_written(&metas, drops.highest())?;
        self.install(&inputs, outputs, level, |_| ()).map_err(install_failed)
    }

    /// Opens what a merge has written. If it cannot be read nothing depends on it yet.
    pub(super) fn open_written(
        &self,
        metas: &[TableMeta],
        swept: u64,
    ) -> Result<Vec<Arc<TableFile>>, MergeError> {
        self.tables.open_all(metas, swept).map_err(|error| MergeError::Read(error.into()))
    }

    /// Ends a merge that failed: what it wrote goes where surely no manifest names it. A write or sync that the
    /// disk refused for another reason than space ends the store; a read that failed can be tried again.
    pub(super) fn give_up(&self, written: &[u64], error: MergeError) -> ReadError {
        match error {
            MergeError::Write(TableError::Io(failure)) => {
                self.discard(written, &failure);
                if !failure.is_full() {
                    self.health.fail(format!("a compaction failed: {failure}"));
                }
                failure.into()
            }
            // Nothing came as far as the manifest.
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
