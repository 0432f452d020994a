//! Reads only those parts of SSTables in which one bucket may have keys.

use super::{Levels, run};
use crate::error::ReadError;
use crate::key::{BucketHash, TableKey};
use crate::merge::{Item, Run};
use crate::options::READ_AHEAD_BYTES;
use crate::table::{ReadMode, Table, head_of};
use std::ops::Bound;
use std::sync::Arc;

impl Levels {
    /// As [`Self::runs`], but complete only for one bucket. The keys of others that are read on the way are passed on, so that
    /// the caller can bound its work.
    pub(crate) fn bucket_runs(
        &self,
        bucket: BucketHash,
        (from, to): (&TableKey, Option<&TableKey>),
        mode: ReadMode,
    ) -> Vec<Run> {
        let (level0, sorted) = self.levels.split_at(self.levels.len().min(1));
        let disjoint =
            level0.iter().flat_map(|level| level.chunks(1)).chain(sorted.iter().map(Vec::as_slice));
        let runs = disjoint.map(|files| {
            let files =
                files[files.partition_point(|file| file.meta().last < from.encoded())..].iter();
            let files =
                files.take_while(|file| to.is_none_or(|to| file.meta().first < to.encoded()));
            let tables = Vec::from_iter(files.map(|file| file.table.clone()));
            let (from, to) = (from.clone(), to.cloned());
            let each = move |table| BucketRun {
                table,
                bucket,
                mode,
                seek: Some(from.clone()),
                to: to.clone(),
                open: None,
            };
            Box::new(tables.into_iter().flat_map(each)) as Run
        });
        runs.collect()
    }
}

struct BucketRun {
    table: Arc<Table>,
    bucket: BucketHash,
    mode: ReadMode,
    /// Where to look for the bucket next, while nothing is open.
    seek: Option<TableKey>,
    to: Option<TableKey>,
    /// With the hash up to which the filter has admitted the bucket.
    open: Option<(Run, u64)>,
}

impl BucketRun {
    fn step(&mut self) -> Result<Option<Item>, ReadError> {
        let last = self.to.as_ref().map_or(u64::MAX, TableKey::hash);
        let find = |from: u64| self.table.find_bucket(self.bucket, from..=last, self.mode);
        loop {
            if let Some(from) = self.seek.take() {
                let Some(cell) = find(from.hash())? else { return Ok(None) };
                let from = from.max(TableKey::first_of(*cell.start()));
                let end =
                    self.to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(to.as_bytes()));
                let cursor = self.table.scan_as(
                    Bound::Included(from.as_bytes()),
                    end,
                    READ_AHEAD_BYTES,
                    self.mode,
                )?;
                self.open = Some((run(cursor), *cell.end()));
            }
            let Some((entries, admitted)) = &mut self.open else { return Ok(None) };
            let Some(item) = entries.next().transpose()? else { return Ok(None) };
            let hash = head_of(&item.0);
            if hash > *admitted {
                match find(hash)? {
                    Some(cell) if cell.contains(&hash) => *admitted = *cell.end(),
                    later => {
                        (self.open, self.seek) =
                            (None, later.map(|cell| TableKey::first_of(*cell.start())));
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
