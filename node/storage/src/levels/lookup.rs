//! Point lookups across all levels, from the newest table to the oldest.
//!
//! Filters rule out most tables, and a filter check mostly waits on a CPU cache miss. A lookup
//! therefore first touches all the cache lines that it will need, so that they load in parallel.

use super::{FilterGroup, Levels, TableFile};
use crate::error::ReadError;
use crate::key::TableKey;
use crate::options::LEVELS;
use crate::table::{Absence, Lookup, Probe, ReadMode};
use crate::version::{FRAGMENT_BIT, Version};
use std::hint::black_box;
use std::sync::Arc;

impl Levels {
    /// Returns the newest version of `key` in the tables, or `None` if that needs a disk read. If
    /// no table has the key, the version has sequence 0 and no value.
    pub(crate) fn get(&self, key: &TableKey, mode: ReadMode) -> Result<Option<Version>, ReadError> {
        let (probe, mut filtered) = (Probe::new(key.as_bytes()), 0);
        let found = self.find(key, &probe, mode, &mut filtered);
        if let Some(file) = self.all().next().filter(|_| filtered > 0) {
            // Update the counter once for all tables, since most lookups end at the filters.
            file.table.count_filtered(filtered);
        }
        found
    }

    /// Returns the newest version of `key` up to `sequence`, blocking on the disk.
    pub(crate) fn get_up_to(
        &self,
        key: &TableKey,
        sequence: u64,
        mode: ReadMode,
    ) -> Result<Option<Version>, ReadError> {
        let probe = Probe::new(key.as_bytes());
        for file in self.all().filter(|file| file.meta().min_seq <= sequence) {
            if file.table.excludes(&probe).is_none()
                && let Lookup::Found { seq, value } = file.table.find(&probe, u64::MAX, mode)?
                && seq & !FRAGMENT_BIT <= sequence
            {
                return Ok(Some(Version::from_table_entry(seq, value)));
            }
        }
        Ok(None)
    }

    /// Implements [`get`](Self::get). Adds the number of tables ruled out by in-memory filters to
    /// `filtered`.
    #[inline]
    fn find(
        &self,
        key: &TableKey,
        probe: &Probe<'_>,
        mode: ReadMode,
        filtered: &mut u64,
    ) -> Result<Option<Version>, ReadError> {
        let mut candidates: [&[Arc<TableFile>]; LEVELS] = [&[]; LEVELS];
        let candidates = &mut candidates[..self.sorted.len()];
        for (slot, (depth, last_prefixes)) in candidates.iter_mut().zip(&self.sorted) {
            *slot = candidate_table(&self.levels[*depth], last_prefixes, key);
        }
        // Keep these loads back to back, so that they overlap: the CPU runs only a limited number
        // of instructions ahead of a pending load.
        let touched = self.groups.iter().fold(0, |sum, group| sum ^ group.touch(probe));
        black_box(candidates.iter().fold(touched, |sum, files| sum ^ touch(files, probe)));
        let level0 =
            self.groups.iter().map(|group| (group.shared_filter.as_deref(), &group.files[..]));
        for (shared, files) in level0.chain(candidates.iter().map(|files| (None, *files))) {
            if let Some(shared) = shared {
                if shared.excludes(probe) {
                    *filtered += files.len() as u64;
                    continue;
                }
                black_box(touch(files, probe));
            }
            for file in files {
                if let Some(absence) = file.table.excludes(probe) {
                    *filtered += u64::from(absence == Absence::Filter);
                    continue;
                }
                match file.table.find(probe, u64::MAX, mode)? {
                    Lookup::Found { seq, value } => {
                        return Ok(Some(Version::from_table_entry(seq, value)));
                    }
                    Lookup::NeedsDisk => return Ok(None),
                    Lookup::Absent(_) => {}
                }
            }
        }
        Ok(Some(Version::ABSENT))
    }
}

impl FilterGroup {
    #[inline]
    fn touch(&self, probe: &Probe<'_>) -> u8 {
        self.shared_filter
            .as_ref()
            .map_or_else(|| touch(&self.files, probe), |shared| shared.prefetch(probe))
    }
}

#[inline]
fn touch(files: &[Arc<TableFile>], probe: &Probe<'_>) -> u8 {
    files.iter().fold(0, |sum, file| sum ^ file.table.prefetch(probe))
}

/// Returns the one table of a sorted level that may hold `key`, if any.
#[inline]
fn candidate_table<'a>(
    level: &'a [Arc<TableFile>],
    last_prefixes: &[u64],
    key: &TableKey,
) -> &'a [Arc<TableFile>] {
    let (prefix, key) = (key.hash(), key.as_bytes());
    let mut at = last_prefixes.partition_point(|last| *last < prefix);
    // Compare full keys when the prefixes are equal.
    while last_prefixes.get(at) == Some(&prefix) && level[at].meta().last.as_ref() < key {
        at += 1;
    }
    level.get(at..=at).unwrap_or_default()
}
