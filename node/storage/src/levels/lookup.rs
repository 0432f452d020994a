//! Looking a key up in the tables of all levels, from the newest to the oldest.
//!
//! Most tables are ruled out by a filter, and most of that time is waiting for its line to come from memory. So the lines
//! that will be needed are touched first, and arrive together.

use super::{Group, Levels, TableFile};
use crate::error::ReadError;
use crate::key::TableKey;
use crate::memtable::Version;
use crate::options::LEVELS;
use crate::table::{Absence, Lookup, Probe, ReadMode};
use std::hint::black_box;
use std::sync::Arc;

impl Levels {
    /// The newest version of a key in tables, `None` if finding it needs the disk. Version 0
    /// without a value: no table has it.
    pub(crate) fn get(&self, key: &TableKey, mode: ReadMode) -> Result<Option<Version>, ReadError> {
        let (probe, mut filtered) = (Probe::new(key.as_bytes()), 0);
        let found = self.find(key, &probe, mode, &mut filtered);
        if let Some(file) = self.all().next().filter(|_| filtered > 0) {
            // One count for all of them: most lookups end at filters.
            file.table.count_filtered(filtered);
        }
        found
    }

    /// As [`get`](Self::get). `filtered` gets how many tables were ruled out by filters in memory.
    #[inline]
    fn find(
        &self,
        key: &TableKey,
        probe: &Probe<'_>,
        mode: ReadMode,
        filtered: &mut u64,
    ) -> Result<Option<Version>, ReadError> {
        let mut holders: [&[Arc<TableFile>]; LEVELS] = [&[]; LEVELS];
        let holders = &mut holders[..self.sorted.len()];
        for (slot, (depth, lasts)) in holders.iter_mut().zip(&self.sorted) {
            *slot = holder(&self.levels[*depth], lasts, key);
        }
        // Nothing may come between the touches: the processor looks only so far ahead of a read that it waits for.
        let touched = self.groups.iter().fold(0, |sum, group| sum ^ group.touch(probe));
        black_box(holders.iter().fold(touched, |sum, files| sum ^ touch(files, probe)));
        let level0 = self.groups.iter().map(|group| (group.shared.as_deref(), &group.files[..]));
        for (shared, files) in level0.chain(holders.iter().map(|files| (None, *files))) {
            if let Some(shared) = shared {
                if shared.excludes(probe) {
                    *filtered += files.len() as u64;
                    continue;
                }
                black_box(touch(files, probe));
            }
            for file in files {
                if let Some(why) = file.table.excludes(probe) {
                    *filtered += u64::from(why == Absence::Filter);
                    continue;
                }
                match file.table.find(probe, u64::MAX, mode)? {
                    Lookup::Found { seq, value } => {
                        return Ok(Some(Version { sequence: seq, value }));
                    }
                    Lookup::NeedsDisk => return Ok(None),
                    Lookup::Absent(_) => {}
                }
            }
        }
        Ok(Some(Version { sequence: 0, value: None }))
    }
}

impl Group {
    #[inline]
    fn touch(&self, probe: &Probe<'_>) -> u8 {
        self.shared.as_ref().map_or_else(|| touch(&self.files, probe), |shared| shared.touch(probe))
    }
}

#[inline]
fn touch(files: &[Arc<TableFile>], probe: &Probe<'_>) -> u8 {
    files.iter().fold(0, |sum, file| sum ^ file.table.touch(probe))
}

/// The one table of a sorted level that may hold a key.
#[inline]
fn holder<'a>(level: &'a [Arc<TableFile>], lasts: &[u64], key: &TableKey) -> &'a [Arc<TableFile>] {
    let (head, key) = (key.hash(), key.as_bytes());
    let mut at = lasts.partition_point(|last| *last < head);
    // Where heads are equal the keys decide.
    while lasts.get(at) == Some(&head) && level[at].meta().last.as_ref() < key {
        at += 1;
    }
    level.get(at..=at).unwrap_or_default()
}
