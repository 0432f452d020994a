//! Scans one bucket. Each SSTable's bucket filter gives the hash ranges in which the bucket may
//! have keys, and the rest of the table is skipped.

use super::{Levels, run};
use crate::error::ReadError;
use crate::key::{BucketHash, TableKey};
use crate::merge::{Item, Run};
use crate::options::READ_AHEAD_BYTES;
use crate::table::{ReadMode, Table, key_prefix};
use std::ops::Bound;
use std::sync::Arc;

impl Levels {
    /// Like [`Self::runs`], but may skip keys outside `bucket`. Other buckets' keys in the ranges
    /// that are read are yielded too, so that the caller can count them and stop a long scan.
    pub(crate) fn bucket_runs(
        &self,
        bucket: BucketHash,
        (from, to): (&TableKey, Option<&TableKey>),
        mode: ReadMode,
    ) -> Vec<Run> {
        let (level0, sorted) = self.levels.split_at(self.levels.len().min(1));
        let disjoint =
            level0.iter().flat_map(|level| level.chunks(1)).chain(sorted.iter().map(Vec::as_slice));
        let held_max_bytes = self.held_max_bytes(|_| true);
        let runs = disjoint.map(|files| {
            let files =
                files[files.partition_point(|file| file.meta().last < from.encoded())..].iter();
            let files =
                files.take_while(|file| to.is_none_or(|to| file.meta().first < to.encoded()));
            let tables = Vec::from_iter(files.map(|file| file.table.clone()));
            let (from, to) = (from.clone(), to.cloned());
            let bucket_run = move |table| BucketRun {
                table,
                bucket,
                mode,
                held_max_bytes,
                seek: Some(from.clone()),
                to: to.clone(),
                current: None,
            };
            Box::new(tables.into_iter().flat_map(bucket_run)) as Run
        });
        runs.collect()
    }
}

struct BucketRun {
    table: Arc<Table>,
    bucket: BucketHash,
    mode: ReadMode,
    held_max_bytes: usize,
    /// The key from which to look for the bucket's next hash range, while `current` is `None`.
    seek: Option<TableKey>,
    to: Option<TableKey>,
    /// The iterator being read, and the last hash of the range in which the bucket may have keys.
    current: Option<(Run, u64)>,
}

impl BucketRun {
    fn step(&mut self) -> Result<Option<Item>, ReadError> {
        let last = self.to.as_ref().map_or(u64::MAX, TableKey::hash);
        let find = |from: u64| self.table.find_bucket(self.bucket, from..=last, self.mode);
        loop {
            if let Some(from) = self.seek.take() {
                let Some(hash_range) = find(from.hash())? else { return Ok(None) };
                let from = from.max(TableKey::first_of(*hash_range.start()));
                let end =
                    self.to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(to.as_bytes()));
                let cursor = self.table.scan_as(
                    Bound::Included(from.as_bytes()),
                    end,
                    READ_AHEAD_BYTES,
                    self.mode,
                )?;
                self.current = Some((run(cursor, self.held_max_bytes), *hash_range.end()));
            }
            let Some((entries, matched_until)) = &mut self.current else { return Ok(None) };
            let Some(item) = entries.next().transpose()? else { return Ok(None) };
            let hash = key_prefix(&item.0);
            if hash > *matched_until {
                match find(hash)? {
                    Some(hash_range) if hash_range.contains(&hash) => {
                        *matched_until = *hash_range.end()
                    }
                    later => {
                        (self.current, self.seek) =
                            (None, later.map(|hash_range| TableKey::first_of(*hash_range.start())));
                        continue;
                    }
                }
            }
            return Ok(Some(item));
        }
    }
}

impl Iterator for BucketRun {
    type Item = Result<Item, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}
