//! Frees space on a volume that has no room for regular compactions.
//!
//! A compaction writes its outputs before it removes its inputs, which on a small volume may be the
//! whole store. So one that does not fit is not started. Instead, a *round* visits the tables one
//! by one, and rewrites each without the entries that a newer table or a range drop has replaced.
//! That needs room for one table. Only what the manifest lists counts as a replacement, so a crash
//! cannot undo it.
//!
//! Level 0 has no limit meanwhile, because the deletes that free space must go on. Its small tables
//! are merged with each other to keep their number low.

use super::engine::Engine;
use crate::compaction::choose::{Choice, Limits, Reason, push_down};
use crate::compaction::run::MergeError;
use crate::disk::PIECE_BYTES;
use crate::error::ReadError;
use crate::levels::{Levels, TableFile};
use crate::locks::lock;
use crate::maintenance::Lane;
use crate::merge::{Item, Merge};
use crate::spans::Spans;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::Release};
use std::sync::{Arc, Mutex};

/// While only deletes arrive, a memtable is flushed at this age, so that they soon free space.
pub(super) const FLUSH_AGE_MS: u64 = 1_000;
/// The pause after a failed step, which a flush may have left without space.
pub(super) const BACKOFF_MS: u64 = 1_000;
/// A table is rewritten if at least one of this many bytes is garbage.
const GARBAGE_DIVISOR: u64 = 64;

/// What the store's owner knows about the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The space that a compaction may take.
    pub bytes: u64,
    /// Whether the volume is full, and the owner writes only what removes data. The store accepts
    /// that even after a flush has failed, for as long as its memtables have room.
    pub only_deletes: bool,
}

pub(crate) struct LowSpace {
    room: AtomicU64,
    /// Whether the compaction that is due does not fit.
    is_starved: AtomicBool,
    /// The numbers of the tables that the current round has yet to visit.
    round: Mutex<Range<u64>>,
    /// Whether a flush may have added garbage since the current round began.
    pub(super) is_round_due: AtomicBool,
}

impl Default for LowSpace {
    fn default() -> Self {
        let (is_starved, round) = Default::default();
        Self { room: u64::MAX.into(), is_starved, round, is_round_due: true.into() }
    }
}

impl Engine {
    pub(super) fn set_room(&self, room: Room) {
        let was_cramped = self.is_cramped();
        self.low_space.room.store(room.bytes, Relaxed);
        self.health.set_only_deletes(room.only_deletes);
        if !was_cramped && self.is_cramped() {
            // A compaction that has failed for lack of space is no reason to delay a round.
            self.compact_after_ms.store(0, Relaxed);
        }
        if was_cramped || self.is_cramped() {
            self.compaction_check_due.store(true, Release);
        }
    }

    /// Whether regular compactions cannot be relied on to free space.
    pub(super) fn is_cramped(&self) -> bool {
        self.health.has_only_deletes() || self.is_starved()
    }

    pub(super) fn is_starved(&self) -> bool {
        self.low_space.is_starved.load(Relaxed)
    }

    /// Returns the compaction that is `due` if it fits, and otherwise a smaller one, if any.
    pub(super) fn fit_compaction(&self, levels: &Levels, due: Option<Choice>) -> Option<Choice> {
        let room = self.low_space.room.load(Relaxed);
        let fits = |choice: &Choice| choice.moves || choice.bytes <= room;
        let is_starved = due.as_ref().is_some_and(|choice| !fits(choice));
        self.low_space.is_starved.store(is_starved, Relaxed);
        if !is_starved {
            return due;
        }
        let (mut metas, damaged) = (levels.metas(), lock(&self.damaged).clone());
        let level0 =
            metas.first_mut().filter(|tables| tables.len() > self.options.level0_tables)?;
        let pairs = level0.windows(2).filter(|pair| pair.iter().all(|t| !damaged.contains(&t.id)));
        let pairs = pairs.map(|pair| Choice {
            level: 0,
            output_level: 0,
            inputs: pair.iter().map(|table| table.id).collect(),
            moves: false,
            bytes: pair.iter().map(|table| table.bytes).sum(),
            reason: Reason::Level0Count,
        });
        let smallest = pairs.min_by_key(|pair| pair.bytes);
        // Level 0 is listed newest first, and its oldest tables can go down without the others.
        level0.drain(..level0.len() - self.options.level0_tables);
        smallest
            .filter(|pair| pair.bytes <= self.options.memtable_bytes as u64)
            .or_else(|| push_down(&metas, &Limits::from(&self.options), &damaged).filter(fits))
    }

    pub(super) fn has_round_work(&self) -> bool {
        self.is_cramped()
            && (self.low_space.is_round_due.load(Relaxed)
                || !lock(&self.low_space.round).is_empty())
    }

    /// Visits the next table of the round. On error, the table stays as it is until the next round.
    pub(super) fn continue_round(
        self: &Arc<Self>,
        levels: &Levels,
        drops: &Spans,
    ) -> Result<(), ReadError> {
        let file = {
            let mut round = lock(&self.low_space.round);
            if round.is_empty() && self.low_space.is_round_due.swap(false, Relaxed) {
                // The flush that asked for this round may be newer than `levels`.
                *round = 0..self.next_file.load(Relaxed);
                return Ok(());
            }
            let file = levels.first_from(round.start).filter(|file| file.meta().id.0 < round.end);
            round.start = file.as_ref().map_or(round.end, |file| file.meta().id.0 + 1);
            file
        };
        let Some(file) = file.filter(|file| !lock(&self.damaged).contains(&file.meta().id)) else {
            return Ok(());
        };
        if !self.has_garbage(levels, &file, drops)? {
            return Ok(());
        }
        let mut written = Vec::new();
        let done = self.rewrite_without_garbage(levels, &file, drops, &mut written);
        done.map_err(|error| self.abort_compaction(&written, error))?;
        self.metrics.compactions.add(1);
        Ok(())
    }

    fn has_garbage(
        self: &Arc<Self>,
        levels: &Levels,
        file: &TableFile,
        drops: &Spans,
    ) -> Result<bool, ReadError> {
        let (mut read, mut garbage) = (0, 0);
        for entry in self.entries(levels, file, drops)? {
            let ((key, version), is_live) = entry?;
            let bytes = (key.len() + version.value.map_or(0, |value| value.len())) as u64;
            garbage += if is_live { 0 } else { bytes };
            if garbage * GARBAGE_DIVISOR >= file.table().raw_bytes().max(1) {
                return Ok(true);
            }
            read += bytes;
            if read >= PIECE_BYTES {
                read = 0;
                self.throttle(Lane::Compact);
            }
        }
        Ok(false)
    }

    fn rewrite_without_garbage(
        self: &Arc<Self>,
        levels: &Levels,
        file: &TableFile,
        drops: &Spans,
        written: &mut Vec<u64>,
    ) -> Result<(), MergeError> {
        let id = file.meta().id.0;
        let Some((level, _)) = levels.find_table(id) else { return Ok(()) };
        let (mut failure, throttle) = (None, || self.throttle(Lane::Compact));
        let metas = {
            let entries = self.entries(levels, file, drops).map_err(MergeError::Read)?;
            let read = entries.map_while(|entry| entry.map_err(|error| failure = Some(error)).ok());
            let live = read.filter_map(|(item, is_live)| is_live.then_some(item));
            self.table_output(level, &throttle).write(&mut live.peekable(), written)
        };
        if let Some(error) = failure {
            return Err(MergeError::Read(error));
        }
        let metas = metas.map_err(MergeError::Write)?;
        self.metrics.compaction_bytes.add(metas.iter().map(|meta| meta.bytes).sum());
        let outputs = self.open_written(&metas, drops.highest())?;
        self.install(&[id], outputs, level, |_| ()).map_err(|error| MergeError::Write(error.into()))
    }

    /// Yields the entries of `file`, each with whether a read can still need it. A newer fragment
    /// replaces nothing, because it extends the older version.
    fn entries<'a>(
        &self,
        levels: &Levels,
        file: &TableFile,
        drops: &'a Spans,
    ) -> Result<impl Iterator<Item = Result<(Item, bool), ReadError>> + use<'a>, ReadError> {
        let damaged = lock(&self.damaged).clone();
        let mut newer = Merge::new(levels.runs_above(file, &damaged)?).peekable();
        let own = Merge::new(vec![file.run_from(&[])?]).newest(u64::MAX);
        Ok(own.map(move |item| {
            let (key, version) = item?;
            let mut is_live = drops.sequence_at(&key) <= version.sequence;
            while let Some(item) =
                newer.next_if(|item| !item.as_ref().is_ok_and(|(next, _)| *next > key))
            {
                let (other, replacement) = item?;
                is_live &= other != key
                    || replacement.is_fragment()
                    || replacement.sequence <= version.sequence;
            }
            Ok(((key, version), is_live))
        }))
    }
}
