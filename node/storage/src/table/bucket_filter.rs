//! Locates a bucket's keys in an SSTable, so that a scan of one bucket can skip the others.
//!
//! The range of key hashes is divided into *cells*, which form a tree with a fanout of 64. A cell
//! spans 2^`shift` hashes, and the finest cover a few data blocks each. For each cell, at every
//! level, the table's Bloom filter gets one extra entry per bucket that has keys in the cell. A
//! search descends only into cells that match the filter. This needs no separate block, and a
//! damaged filter page costs reads but hides no key.

use super::block::key_prefix;
use super::fetch::FilterResult;
use super::lookup::ReadMode;
use super::{Table, TableError};
use crate::key::{BucketHash, bucket_of};
use std::ops::RangeInclusive;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Base-2 logarithm of the number of child cells per cell.
const FANOUT_BITS: u32 = 6;
/// The shift of the root, whose only cell is the whole ring.
const ROOT_SHIFT: u32 = u64::BITS;

impl BucketHash {
    /// Returns the filter entry for the cell of 2^`shift` hashes that contains `prefix`.
    fn filter_entry(self, shift: u32, prefix: u64) -> u64 {
        let mut cell = [shift as u8; 9];
        cell[1..].copy_from_slice(&cell_end(shift, prefix).to_le_bytes());
        xxh3_64_with_seed(&cell, self.0)
    }
}

/// Returns the last hash of the cell that contains `prefix`.
fn cell_end(shift: u32, prefix: u64) -> u64 {
    prefix | !u64::MAX.unbounded_shl(shift)
}

/// Returns the shift of each tree level, widest first. `span` is the table's range of hashes.
fn shifts(finest: u32, span: u64) -> impl Iterator<Item = u32> {
    let widest = span.max(1).ilog2().max(finest);
    std::iter::once(ROOT_SHIFT).chain((finest..widest + 1).step_by(FANOUT_BITS as usize).rev())
}

/// Collects the keys of a table while it is written; the size of a cell is known only at the end.
#[derive(Default)]
pub(super) struct BucketFilterBuilder {
    keys: Vec<(u64, BucketHash)>,
}

impl BucketFilterBuilder {
    /// Keys must be added in order.
    pub(super) fn add(&mut self, key: &[u8]) {
        self.keys.push((key_prefix(key), BucketHash::new(bucket_of(key))));
    }

    /// Passes each filter entry to `add`, and returns the shift of the finest level.
    ///
    /// Large values make the blocks `oversize` times as long as usual. Cells are that much narrower,
    /// or the scan of each partition between two such values would read one of them.
    pub(super) fn finish(&self, blocks: u64, oversize: u64, mut add: impl FnMut(u64)) -> u32 {
        let finest = self.finest_shift(blocks).saturating_sub(oversize.max(1).ilog2());
        let span =
            self.keys.last().zip(self.keys.first()).map_or(0, |(last, first)| last.0 - first.0);
        let mut buckets = Vec::new();
        for shift in shifts(finest, span) {
            for cell in self.keys.chunk_by(|a, b| b.0 <= cell_end(shift, a.0)) {
                buckets.extend(cell.chunk_by(|a, b| a.1 == b.1).map(|run| run[0].1));
                buckets.sort_unstable();
                buckets.dedup();
                buckets.drain(..).for_each(|bucket| add(bucket.filter_entry(shift, cell[0].0)));
            }
        }
        finest
    }

    /// Picks a shift that gives cells of two to four blocks. Uses the median range of hashes per
    /// block, because the mean would include the gaps between the partitions that this node owns.
    fn finest_shift(&self, blocks: u64) -> u32 {
        let per_block = (self.keys.len() / blocks.max(1) as usize).max(1);
        let starts = self.keys.iter().step_by(per_block);
        let mut widths: Vec<u64> =
            starts.clone().zip(starts.skip(1)).map(|(a, b)| b.0 - a.0).collect();
        widths.sort_unstable();
        let median = widths.get(widths.len() / 2).copied().unwrap_or(u64::MAX);
        (median.max(1).ilog2() + 2).min(ROOT_SHIFT - 1)
    }
}

impl Table {
    pub(crate) fn has_bucket_filter(&self) -> bool {
        self.properties.cell_shift.is_some()
    }

    /// Returns the first subrange of `hashes` in which the bucket may have keys.
    pub(crate) fn find_bucket(
        &self,
        bucket: BucketHash,
        hashes: RangeInclusive<u64>,
        mode: ReadMode,
    ) -> Result<Option<RangeInclusive<u64>>, TableError> {
        let (first, last) = self.prefix_range;
        let (mut from, to) = (first.max(*hashes.start()), last.min(*hashes.end()));
        let Some(finest) = self.properties.cell_shift else {
            return Ok((from <= to).then_some(from..=to));
        };
        'search: while from <= to {
            for shift in shifts(finest, last - first) {
                match self.check_filter(bucket.filter_entry(shift, from), mode) {
                    FilterResult::Maybe => {}
                    FilterResult::NeedsDisk => return Err(TableError::NeedsDisk),
                    FilterResult::No if cell_end(shift, from) >= to => return Ok(None),
                    FilterResult::No => {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TableKey;

    #[test]
    fn cells_leave_out_the_hashes_between_large_values() {
        let (mut builder, mut entries) = (BucketFilterBuilder::default(), Vec::new());
        let hashes = [0, 1 << 62, 1 << 63];
        hashes.iter().for_each(|hash| builder.add(TableKey::new(*hash, b"b", b"k").as_bytes()));
        let shift = builder.finish(3, 1_000, |entry| entries.push(entry));
        let is_admitted =
            |hash: &u64| entries.contains(&BucketHash::new(b"b").filter_entry(shift, *hash));
        assert!((0..256).map(|partition| partition << 56).filter(is_admitted).eq(hashes));
    }
}
