//! Point lookups in an open table.
//!
//! A lookup checks the key range, the Bloom filter, the index and one data block, and stops as soon
//! as one rules the key out. In [`ReadMode::CachedOnly`] it never blocks on the disk: it uses
//! resident data, the block cache or the page cache, or returns [`Lookup::NeedsDisk`]. A damaged
//! index partition or data block fails only the lookups that need it. A damaged filter page is
//! recorded as a fault and matches every key.

use super::block::{BadBlock, Block, BlockCursor, Hit, key_prefix};
use super::bloom_filter::ResidentFilter;
use super::fetch::FilterResult;
use super::footer::Properties;
use super::frame::{BlockHandle, BlockKind};
use super::index::{IndexPosition, ResidentIndex};
use super::lookup::{Absence, Lookup, Probe, ReadMode, TableContext};
use super::uncached_lookup::{BlockLookup, is_small};
use super::{TableError, TableId, TableMeta};
use crate::disk::RandomRead;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// An open table, shared by readers. The file stays readable after it is unlinked.
pub struct Table {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn RandomRead>,
    pub(super) context: TableContext,
    /// Prefixes of the smallest and the largest key.
    pub(super) prefix_range: (u64, u64),
    pub(super) properties: Properties,
    pub(super) properties_handle: BlockHandle,
    pub(super) top: Block,
    pub(super) index: Option<ResidentIndex>,
    pub(super) filter: Option<ResidentFilter>,
    pub(super) faults: Mutex<BTreeMap<u64, String>>,
    /// By offset, the prefix of the first key of each large data block that a cursor has read.
    pub(super) large_blocks: Mutex<BTreeMap<u64, u64>>,
}

enum BlockLocation {
    /// The key is greater than every separator (a block's upper bound in the index).
    Absent,
    NeedsDisk,
    /// The first block that may contain the key. If `exact`, the separator equals the key, so older
    /// versions may continue in the next block.
    Block {
        at: BlockHandle,
        exact: bool,
    },
}

impl Table {
    pub fn id(&self) -> TableId {
        self.properties.meta.id
    }

    pub fn meta(&self) -> &TableMeta {
        &self.properties.meta
    }

    /// Bytes of keys and values in the table, before encoding.
    pub fn raw_bytes(&self) -> u64 {
        self.properties.raw_bytes
    }

    /// Returns the filter pages found unusable so far. They cause extra reads, but never wrong
    /// results.
    #[cfg(test)]
    pub fn faults(&self) -> Vec<crate::error::Damage> {
        let faults = self.faults.lock().expect("no test has panicked");
        faults.iter().map(|(offset, reason)| self.damage(*offset, reason.clone())).collect()
    }

    /// Returns the newest entry for an encoded key.
    #[cfg(test)]
    pub fn get(&self, key: &[u8], mode: ReadMode) -> Result<Lookup, TableError> {
        self.find(&Probe::new(key), u64::MAX, mode)
    }

    /// Returns the newest entry for a key with a sequence number of at most `seq_limit`.
    pub fn find(
        &self,
        probe: &Probe<'_>,
        seq_limit: u64,
        mode: ReadMode,
    ) -> Result<Lookup, TableError> {
        let result = self.search(probe, seq_limit, mode)?;
        self.context.counters.count_lookup(&result);
        Ok(result)
    }

    /// Prefetches the filter cache line that a lookup will need. Doing this for several tables
    /// first overlaps their cache misses.
    #[inline]
    pub(crate) fn prefetch(&self, probe: &Probe<'_>) -> u8 {
        let (first, last) = self.prefix_range;
        match &self.filter {
            Some(filter) if first <= probe.prefix && probe.prefix <= last => {
                filter.prefetch(probe.hash)
            }
            _ => 0,
        }
    }

    /// Rules a key out using only memory, or returns `None` if a full lookup is needed. Updates no
    /// counters: the caller counts [`Absence::Filter`] results.
    #[inline]
    pub(crate) fn excludes(&self, probe: &Probe<'_>) -> Option<Absence> {
        let (first, last) = self.prefix_range;
        if probe.prefix < first || last < probe.prefix {
            return Some(Absence::Range);
        }
        let excluded = self.filter.as_ref().is_some_and(|filter| !filter.may_contain(probe.hash));
        // If the prefix equals that of the first or last key, only the full key shows whether the
        // range or the filter excludes it. Leave that case to the full lookup, so that it is
        // counted correctly.
        let inside = first < probe.prefix && probe.prefix < last;
        (excluded && inside).then_some(Absence::Filter)
    }

    /// Counts lookups that resident filters ruled out, in any table of the store.
    pub(crate) fn count_filtered(&self, lookups: u64) {
        self.context.counters.count_filtered(lookups);
    }

    fn search(&self, probe: &Probe<'_>, limit: u64, mode: ReadMode) -> Result<Lookup, TableError> {
        if !self.covers(probe) {
            return Ok(Lookup::Absent(Absence::Range));
        }
        match self.check_filter(probe.hash, mode) {
            FilterResult::No => return Ok(Lookup::Absent(Absence::Filter)),
            FilterResult::NeedsDisk => return Ok(Lookup::NeedsDisk),
            FilterResult::Maybe => {}
        }
        // Usually only the first candidate block needs to be searched.
        let (data_at, exact) = match self.locate(probe.key, probe.prefix, mode)? {
            BlockLocation::Absent => return Ok(Lookup::Absent(Absence::Index)),
            BlockLocation::NeedsDisk => return Ok(Lookup::NeedsDisk),
            BlockLocation::Block { at, exact } => (at, exact),
        };
        match self.search_block(data_at, probe.key, limit, mode)? {
            None => Ok(Lookup::NeedsDisk),
            Some(BlockLookup::Found { seq, value }) => Ok(Lookup::Found { seq, value }),
            Some(BlockLookup::PastEnd) if exact => {
                self.search_across_blocks(probe.key, limit, mode)
            }
            Some(_) => Ok(Lookup::Absent(Absence::Block)),
        }
    }

    /// Searches a data block. Returns `None` if that needs a disk read and `mode` forbids blocking.
    fn search_block(
        &self,
        at: BlockHandle,
        key: &[u8],
        limit: u64,
        mode: ReadMode,
    ) -> Result<Option<BlockLookup>, TableError> {
        let mut data = self.cached(at)?;
        if data.is_none() {
            // A block read with blocking I/O is always cached, since rereading it is expensive. A
            // small one from the page cache is cached only if the cache admits it.
            if mode == ReadMode::CachedOnly
                && is_small(at)
                && !self.context.cache.should_admit(self.id().0, at.offset)
            {
                return self.lookup_uncached(at, key, limit);
            }
            data = self.read_and_cache(at, BlockKind::Data, mode)?;
        }
        let Some(data) = data else { return Ok(None) };
        Ok(Some(match self.lower_bound_in(&data, at, key, limit)? {
            Some(hit) if hit.exact => {
                BlockLookup::Found { seq: hit.seq, value: data.into_value(&hit) }
            }
            Some(_) => BlockLookup::Absent,
            None => BlockLookup::PastEnd,
        }))
    }

    /// Whether a key is in the table's range. Compares full keys only if the prefix equals that of
    /// the first or last key.
    #[inline]
    fn covers(&self, probe: &Probe<'_>) -> bool {
        let (first, last) = self.prefix_range;
        (first < probe.prefix && probe.prefix < last)
            || (first <= probe.prefix
                && probe.prefix <= last
                && self.properties.meta.overlaps(probe.key, probe.key))
    }

    fn locate(&self, key: &[u8], prefix: u64, mode: ReadMode) -> Result<BlockLocation, TableError> {
        if let Some(index) = &self.index {
            match index.find(key, prefix) {
                IndexPosition::PastEnd => return Ok(BlockLocation::Absent),
                IndexPosition::Block(block) => {
                    if let Some(at) = index.handle(block) {
                        return Ok(BlockLocation::Block {
                            at,
                            exact: index.separator_equals(block, key, prefix),
                        });
                    }
                }
                IndexPosition::Ambiguous => {}
            }
        }
        let top_at = self.properties.top;
        let Some(upper) = self.lower_bound_in(&self.top, top_at, key, u64::MAX)? else {
            return Ok(BlockLocation::Absent);
        };
        let partition_at = self.decode_handle(self.top.value_of(&upper), top_at)?;
        let Some(partition) = self.block(partition_at, BlockKind::Index, mode)? else {
            return Ok(BlockLocation::NeedsDisk);
        };
        let Some(lower) = self.lower_bound_in(&partition, partition_at, key, u64::MAX)? else {
            return Ok(BlockLocation::Absent);
        };
        let at = self.decode_handle(partition.value_of(&lower), partition_at)?;
        Ok(BlockLocation::Block { at, exact: lower.exact })
    }

    /// Handles the rare case in which a key's versions span blocks, and all those in the first
    /// block have a sequence number above `limit`.
    fn search_across_blocks(
        &self,
        key: &[u8],
        limit: u64,
        mode: ReadMode,
    ) -> Result<Lookup, TableError> {
        let malformed = |at: BlockHandle| move |BadBlock| self.malformed(at);
        let top_at = self.properties.top;
        let mut upper =
            BlockCursor::seek(self.top.clone(), key, u64::MAX).map_err(malformed(top_at))?;
        while upper.valid() {
            let partition_at = self.decode_handle(upper.value_slice(), top_at)?;
            let Some(partition) = self.block(partition_at, BlockKind::Index, mode)? else {
                return Ok(Lookup::NeedsDisk);
            };
            let mut lower =
                BlockCursor::seek(partition, key, u64::MAX).map_err(malformed(partition_at))?;
            while lower.valid() {
                let data_at = self.decode_handle(lower.value_slice(), partition_at)?;
                let Some(data) = self.block(data_at, BlockKind::Data, mode)? else {
                    return Ok(Lookup::NeedsDisk);
                };
                match self.lower_bound_in(&data, data_at, key, limit)? {
                    Some(hit) if hit.exact => {
                        return Ok(Lookup::Found { seq: hit.seq, value: data.into_value(&hit) });
                    }
                    None if lower.key() == key => {}
                    _ => return Ok(Lookup::Absent(Absence::Block)),
                }
                lower.advance().map_err(malformed(partition_at))?;
            }
            upper.advance().map_err(malformed(top_at))?;
        }
        Ok(Lookup::Absent(Absence::Block))
    }

    fn lower_bound_in(
        &self,
        block: &Block,
        at: BlockHandle,
        key: &[u8],
        limit: u64,
    ) -> Result<Option<Hit>, TableError> {
        block.lower_bound(key, limit).map_err(|BadBlock| self.malformed(at))
    }

    /// Decodes the block handle in an entry of the index block at `at`.
    pub(super) fn decode_handle(
        &self,
        value: Option<&[u8]>,
        at: BlockHandle,
    ) -> Result<BlockHandle, TableError> {
        value.and_then(BlockHandle::decode).ok_or_else(|| self.malformed(at))
    }

    /// Returns the data block with the first entry at or after `key`, or `None` past the end.
    pub(super) fn block_handle_for(
        &self,
        key: &[u8],
        mode: ReadMode,
    ) -> Result<Option<BlockHandle>, TableError> {
        match self.locate(key, key_prefix(key), mode)? {
            BlockLocation::Block { at, .. } => Ok(Some(at)),
            BlockLocation::Absent => Ok(None),
            BlockLocation::NeedsDisk => Err(TableError::NeedsDisk),
        }
    }
}
