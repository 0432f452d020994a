//! Where in an SSTable a bucket has keys, so that a scan of one bucket can skip the others.
//!
//! The hashes are cut into cells of a few blocks, and these are grouped 64 at a time, level by level. The table's Bloom filter
//! gets one more entry for each bucket in each cell of each level. A search descends only into cells that the filter admits.
//! This needs no block of its own, and a damaged filter page costs reads but hides no key.

use super::block::head_of;
use super::fetch::Filtered;
use super::lookup::ReadMode;
use super::{Table, TableError};
use crate::key::{BucketHash, bucket_of};
use std::ops::RangeInclusive;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A cell consists of 2^this cells of the level below.
const FANOUT_BITS: u32 = 6;
/// The level whose only cell is the whole ring.
const ROOT: u32 = u64::BITS;

impl BucketHash {
    /// The filter entry for the cell of 2^`shift` hashes around `head`.
    fn entry(self, shift: u32, head: u64) -> u64 {
        let mut cell = [shift as u8; 9];
        cell[1..].copy_from_slice(&cell_end(shift, head).to_le_bytes());
        xxh3_64_with_seed(&cell, self.0)
    }
}

/// The last hash in the cell of `head`.
fn cell_end(shift: u32, head: u64) -> u64 {
    head | !u64::MAX.unbounded_shl(shift)
}

/// The shifts of a table's levels, widest first. `span` is the distance between its first and last hash.
fn shifts(finest: u32, span: u64) -> impl Iterator<Item = u32> {
    let widest = span.max(1).ilog2().max(finest);
    std::iter::once(ROOT).chain((finest..widest + 1).step_by(FANOUT_BITS as usize).rev())
}

/// Collects the keys of a table while it is written; the size of a cell is known only at the end.
#[derive(Default)]
pub(super) struct CellsBuilder {
    keys: Vec<(u64, BucketHash)>,
}

impl CellsBuilder {
    /// Keys come in order.
    pub(super) fn add(&mut self, key: &[u8]) {
        self.keys.push((head_of(key), BucketHash::of(bucket_of(key))));
    }

    /// Passes each filter entry to `add`, and returns the shift of the finest level.
    pub(super) fn finish(&self, blocks: u64, mut add: impl FnMut(u64)) -> u32 {
        let finest = self.finest_shift(blocks);
        let span =
            self.keys.last().zip(self.keys.first()).map_or(0, |(last, first)| last.0 - first.0);
        let mut buckets = Vec::new();
        for shift in shifts(finest, span) {
            for cell in self.keys.chunk_by(|a, b| b.0 <= cell_end(shift, a.0)) {
                buckets.extend(cell.chunk_by(|a, b| a.1 == b.1).map(|run| run[0].1));
                buckets.sort_unstable();
                buckets.dedup();
                buckets.drain(..).for_each(|bucket| add(bucket.entry(shift, cell[0].0)));
            }
        }
        finest
    }

    /// For cells of two to four blocks. The median ignores the gaps between the partitions of a node.
    fn finest_shift(&self, blocks: u64) -> u32 {
        let per_block = (self.keys.len() / blocks.max(1) as usize).max(1);
        let starts = self.keys.iter().step_by(per_block);
        let mut widths: Vec<u64> =
            starts.clone().zip(starts.skip(1)).map(|(a, b)| b.0 - a.0).collect();
        widths.sort_unstable();
        let median = widths.get(widths.len() / 2).copied().unwrap_or(u64::MAX);
        (median.max(1).ilog2() + 2).min(ROOT - 1)
    }
}

impl Table {
    /// False for a table of a version before 0.7.
    pub(crate) fn has_bucket_filter(&self) -> bool {
        self.properties.cell_shift.is_some()
    }

    /// The first stretch of `hashes` in which the bucket may have keys.
    pub(crate) fn find_bucket(
        &self,
        bucket: BucketHash,
        hashes: RangeInclusive<u64>,
        mode: ReadMode,
    ) -> Result<Option<RangeInclusive<u64>>, TableError> {
        let (first, last) = self.heads;
        let (mut from, to) = (first.max(*hashes.start()), last.min(*hashes.end()));
        let Some(finest) = self.properties.cell_shift else {
            return Ok((from <= to).then_some(from..=to));
        };
        'search: while from <= to {
            for shift in shifts(finest, last - first) {
                match self.filter_says(bucket.entry(shift, from), mode) {
                    Filtered::Maybe => {}
                    Filtered::NeedsDisk => return Err(TableError::NeedsDisk),
                    Filtered::No if cell_end(shift, from) >= to => return Ok(None),
                    Filtered::No => {
                        from = cell_end(shift, from) + 1;
                        continue 'search;
                    }
                }
            }
            return Ok(Some(from..=cell_end(finest, from)));
        }
        Ok(None)
    }
}
