//! Executes a compaction picked by `choose`, and writes any sorted run as tables.
//!
//! Only the newest version of each key is kept, and only if no range drop hides it. An erase marker
//! is kept while an older version may exist below the output level. A table that is rewritten
//! within its level keeps all its erase markers, because older tables may be in the same level.
//!
//! A corrupt input aborts the compaction, so its bytes are never copied. The caller installs the
//! outputs and deletes the inputs.

use super::choose::{Below, Choice};
use super::pace::StoreLoad;
use crate::disk::{Disk, PIECE_BYTES};
use crate::error::{IoFailure, ReadError};
use crate::levels::{Levels, TableFactory};
use crate::manifest;
use crate::merge::{Item, Merge};
use crate::spans::Spans;
use crate::table::{TableError, TableId, TableMeta, TableWriter};
use std::iter::Peekable;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) struct TableOutput<'a> {
    pub(crate) disk: &'a dyn Disk,
    pub(crate) dir: &'a Path,
    pub(crate) tables: &'a TableFactory,
    pub(crate) next_file: &'a AtomicU64,
    pub(crate) level: usize,
    /// Approximate maximum size of a table.
    pub(crate) table_bytes: u64,
    /// Called after each chunk (see `pace`). May pause the thread briefly. Returns the store's
    /// load.
    pub(crate) throttle: &'a dyn Fn() -> StoreLoad,
}

/// Why a merge failed. Its inputs are unchanged.
pub(crate) enum MergeError {
    Read(ReadError),
    Write(TableError),
}

impl TableOutput<'_> {
    /// Writes a sorted run as tables and syncs them, but not their directory. The number of every
    /// file that it starts is added to `written`, even on error.
    pub(crate) fn write(
        &self,
        items: &mut Peekable<impl Iterator<Item = Item>>,
        written: &mut Vec<u64>,
    ) -> Result<Vec<TableMeta>, TableError> {
        let mut metas = Vec::new();
        while items.peek().is_some() {
            let id = self.next_file.fetch_add(1, Ordering::Relaxed);
            written.push(id);
            let path = manifest::table_path(self.dir, id);
            let created = self.disk.create(&path);
            let file = created.map_err(|error| IoFailure::new(&path, "create", &error))?;
            let options = self.tables.writer_options(self.level);
            let mut writer = TableWriter::new(TableId(id), &path, file, options)?;
            let mut next_sync_at = PIECE_BYTES;
            while writer.entries() == 0 || writer.estimated_bytes() < self.table_bytes {
                let Some((key, version)) = items.next() else { break };
                writer.add_version(&key, &version)?;
                if writer.estimated_bytes() >= next_sync_at {
                    next_sync_at = writer.estimated_bytes() + PIECE_BYTES;
                    if !(self.throttle)().is_urgent() {
                        writer.sync()?;
                        self.tables.obsolete_tables.free_chunk();
                    }
                }
            }
            metas.push(writer.finish()?);
        }
        Ok(metas)
    }
}

/// Merges the inputs of `choice` into new tables. See [`TableOutput::write`] for `written`.
pub(crate) fn merge(
    levels: &Levels,
    choice: &Choice,
    drops: &Spans,
    output: &TableOutput<'_>,
    written: &mut Vec<u64>,
) -> Result<Vec<TableMeta>, MergeError> {
    let inputs: Vec<u64> = choice.inputs.iter().map(|id| id.0).collect();
    let below = Below::new(&levels.metas(), choice);
    let runs = levels.runs_of(&inputs).map_err(|error| MergeError::Read(error.into()))?;
    let mut failure = None;
    let metas = {
        let readable = Merge::new(runs).newest(u64::MAX).map_while(|item| match item {
            Ok(item) => Some(item),
            Err(error) => {
                failure = Some(error);
                None
            }
        });
        let in_place = choice.level == choice.output_level;
        let kept = readable.filter(|(key, version)| {
            drops.sequence_at(key) <= version.sequence
                && (version.value.is_some() || in_place || below.may_hold(key))
        });
        output.write(&mut kept.peekable(), written)
    };
    match failure {
        Some(error) => Err(MergeError::Read(error)),
        None => metas.map_err(MergeError::Write),
    }
}
