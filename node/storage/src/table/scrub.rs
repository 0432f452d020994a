//! Scrubbing: rereads a whole table to find bit rot while other replicas are still intact.
//!
//! A scrub reads the file sequentially and checks:
//!
//! - each block's checksum and structure, and that blocks are contiguous;
//! - the order of entries, and that the filter contains every key;
//! - that counts, ranges and the whole-file checksum match the properties;
//! - the header and trailer, which an open table never reads but a restart needs.
//!
//! It continues after damage, and reports each damaged location and the keys that may be lost.

use super::block::{BadBlock, Block, BlockCursor};
use super::bloom_filter::{self, PAGE_BLOCKS};
use super::footer::{self, HEADER_BYTES, TRAILER_BYTES};
use super::frame::{BlockHandle, BlockKind};
use super::lookup::ReadMode;
use super::{Table, TableError};
use crate::error::Damage;
use crate::version::FRAGMENT_BIT;
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};

/// The result of a scrub.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// Bytes read.
    pub bytes: u64,
    /// Number of intact data blocks.
    pub blocks: u64,
    /// Number of entries read from them.
    pub entries: u64,
    /// All damage found. Empty if the table is intact.
    pub damages: Vec<Damage>,
    /// Inclusive ranges of encoded keys whose entries may be lost.
    pub lost: Vec<(Bytes, Bytes)>,
}

impl ScrubReport {
    /// Whether no damage was found.
    pub fn is_sound(&self) -> bool {
        self.damages.is_empty()
    }
}

fn parse_validated(content: Bytes) -> Result<Block, BadBlock> {
    Block::parse(content).and_then(|block| if block.is_valid() { Ok(block) } else { Err(BadBlock) })
}

struct Scrubber<'a> {
    table: &'a Table,
    pace: &'a mut dyn FnMut(u64) -> bool,
    report: ScrubReport,
    digest: Digest,
    offset: u64,
    pages: Vec<Option<Bytes>>,
    last: Option<(Vec<u8>, u64)>,
    erasures: u64,
    /// The index key of the previous block, which is a lower bound on the current block's keys.
    previous_separator: Bytes,
}

impl Table {
    /// Reads and checks the whole table. `pace` is called with the size of each block read. It may
    /// sleep, or return false to end the scrub with [`TableError::Stopped`]. Any other error is a
    /// disk failure.
    pub fn verify(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<ScrubReport, TableError> {
        let mut scrub = Scrubber {
            table: self,
            pace,
            report: ScrubReport::default(),
            digest: Digest::new(CrcAlgorithm::Crc32Iscsi),
            offset: 0,
            pages: Vec::new(),
            last: None,
            erasures: 0,
            previous_separator: self.properties.meta.first.clone(),
        };
        for page in 0..self.page_count() {
            // Damaged pages are reported later, when the sequential pass reaches them.
            let content = self.fetch(self.page_handle(page), BlockKind::Filter, ReadMode::Blocking);
            scrub.pages.push(content.ok().flatten());
        }
        scrub.read_raw(BlockHandle { offset: 0, len: HEADER_BYTES as u32 })?;
        let partitions = scrub.check_data()?;
        for page in 0..self.page_count() {
            scrub.read_block(self.page_handle(page), BlockKind::Filter)?;
        }
        for partition in partitions {
            scrub.read_block(partition, BlockKind::Index)?;
        }
        scrub.read_block(self.properties.top, BlockKind::Top)?;
        scrub.check_totals();
        scrub.check_footer()?;
        Ok(scrub.report)
    }
}

impl Scrubber<'_> {
    fn report_damage(&mut self, offset: u64, detail: &str) {
        self.report.damages.push(self.table.damage(offset, detail.into()));
    }

    /// Reads the next range of the file, and reports a gap or overlap.
    fn read_raw(&mut self, handle: BlockHandle) -> Result<Bytes, TableError> {
        if handle.offset != self.offset {
            self.report_damage(handle.offset, "block is not contiguous with the previous one");
        }
        let mut stored = vec![0; handle.len as usize];
        self.table.read(handle.offset, &mut stored)?;
        self.digest.update(&stored);
        self.offset = handle.offset + u64::from(handle.len);
        self.report.bytes += u64::from(handle.len);
        if !(self.pace)(u64::from(handle.len)) {
            return Err(TableError::Stopped);
        }
        Ok(stored.into())
    }

    /// Reads and verifies the next block. Reports damage and returns `None` if it is corrupt.
    fn read_block(
        &mut self,
        handle: BlockHandle,
        kind: BlockKind,
    ) -> Result<Option<Bytes>, TableError> {
        let opened = match self.table.check_bounds(handle) {
            Ok(()) => {
                let stored = self.read_raw(handle)?;
                self.table.open_block(&stored, handle, kind)
            }
            Err(error) => Err(error),
        };
        match opened {
            Ok(content) => Ok(Some(content)),
            Err(TableError::Damaged(damage)) => {
                self.report.damages.push(damage);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Checks the top index, index partitions and data blocks. Returns the partitions' handles.
    fn check_data(&mut self) -> Result<Vec<BlockHandle>, TableError> {
        let table = self.table;
        let top_at = table.properties.top;
        let mut partitions = Vec::new();
        if !table.top.is_valid() {
            self.report_damage(top_at.offset, "malformed block");
        }
        let Ok(mut upper) = BlockCursor::first(table.top.clone()) else {
            self.report_malformed(top_at, table.properties.meta.last.clone());
            return Ok(partitions);
        };
        while upper.valid() {
            let end = Bytes::copy_from_slice(upper.key());
            match table.decode_handle(upper.value_slice(), top_at) {
                Ok(at) => {
                    partitions.push(at);
                    self.check_partition(at, end)?;
                }
                Err(_) => self.report_malformed(top_at, end),
            }
            if upper.advance().is_err() {
                self.report_malformed(top_at, table.properties.meta.last.clone());
                break;
            }
        }
        Ok(partitions)
    }

    fn check_partition(&mut self, at: BlockHandle, end: Bytes) -> Result<(), TableError> {
        // Damage to the partition itself is reported when the sequential pass reaches it.
        let content = match self.table.fetch(at, BlockKind::Index, ReadMode::Blocking) {
            Ok(Some(content)) => content,
            Err(error @ TableError::Io(_)) => return Err(error),
            Ok(None) | Err(_) => {
                self.mark_lost_up_to(end);
                return Ok(());
            }
        };
        let Ok(mut lower) = parse_validated(content).and_then(BlockCursor::first) else {
            self.report_malformed(at, end);
            return Ok(());
        };
        while lower.valid() {
            let separator = Bytes::copy_from_slice(lower.key());
            match self.table.decode_handle(lower.value_slice(), at) {
                Ok(handle) => self.check_block(handle, separator)?,
                Err(_) => self.report_malformed(at, separator),
            }
            if lower.advance().is_err() {
                self.report_malformed(at, end);
                return Ok(());
            }
        }
        Ok(())
    }

    fn check_block(&mut self, at: BlockHandle, separator: Bytes) -> Result<(), TableError> {
        let Some(content) = self.read_block(at, BlockKind::Data)? else {
            self.mark_lost_up_to(separator);
            return Ok(());
        };
        let cursor = parse_validated(content).and_then(BlockCursor::first);
        let Ok(mut cursor) = cursor else {
            self.report_malformed(at, separator);
            return Ok(());
        };
        while cursor.valid() {
            self.check_entry(&cursor, at, &separator);
            if cursor.advance().is_err() {
                self.report_malformed(at, separator);
                return Ok(());
            }
        }
        self.report.blocks += 1;
        self.previous_separator = separator;
        Ok(())
    }

    fn check_entry(&mut self, cursor: &BlockCursor, at: BlockHandle, separator: &[u8]) {
        let key = cursor.key();
        if let Some((last, seq)) = &self.last
            && (key < last.as_slice() || (key == last.as_slice() && cursor.seq() >= *seq))
        {
            self.report_damage(at.offset, "entries are out of order");
        }
        let meta = &self.table.properties.meta;
        if key > separator || !meta.overlaps(key, key) {
            self.report_damage(at.offset, "an entry lies outside the range of its block");
        }
        let mark = if self.table.properties.has_fragments { FRAGMENT_BIT } else { 0 };
        if !(meta.min_seq..=meta.max_seq).contains(&(cursor.seq() & !mark)) {
            self.report_damage(
                at.offset,
                "a sequence number lies outside the range of the SSTable",
            );
        }
        let hash = bloom_filter::filter_hash(key);
        let block = bloom_filter::block_index(hash, self.table.properties.filter_blocks);
        if let Some(Some(page)) = self.pages.get((block / PAGE_BLOCKS) as usize) {
            let start = (block % PAGE_BLOCKS) as usize * bloom_filter::BLOCK_BYTES;
            if !page.get(start..).is_some_and(|rest| bloom_filter::may_contain(rest, hash)) {
                self.report_damage(at.offset, "the Bloom filter excludes a stored key");
            }
        }
        self.report.entries += 1;
        self.erasures += u64::from(cursor.value_slice().is_none());
        self.last = Some((key.to_vec(), cursor.seq()));
    }

    fn report_malformed(&mut self, at: BlockHandle, end: Bytes) {
        self.report_damage(at.offset, "malformed block");
        self.mark_lost_up_to(end);
    }

    fn mark_lost_up_to(&mut self, end: Bytes) {
        self.report.lost.push((std::mem::replace(&mut self.previous_separator, end.clone()), end));
    }

    /// Checks the properties block and the trailer.
    fn check_footer(&mut self) -> Result<(), TableError> {
        let (table, at) = (self.table, self.table.properties_handle);
        let mut properties = vec![0; at.len as usize];
        table.read(at.offset, &mut properties)?;
        if let Err(TableError::Damaged(damage)) =
            table.open_block(&properties.into(), at, BlockKind::Properties)
        {
            self.report.damages.push(damage);
        }
        let trailer_at = at.offset + u64::from(at.len);
        let mut trailer = [0; TRAILER_BYTES];
        table.read(trailer_at, &mut trailer)?;
        if footer::check_trailer(&trailer, table.id(), trailer_at) != Ok(at) {
            self.report_damage(trailer_at, "the trailer changed after the file was opened");
        }
        self.report.bytes += u64::from(at.len) + TRAILER_BYTES as u64;
        Ok(())
    }

    /// Compares counts and the file checksum with the properties, unless other damage was found.
    fn check_totals(&mut self) {
        if !self.report.is_sound() {
            return;
        }
        let properties = &self.table.properties;
        let counted = (self.report.entries, self.erasures, self.report.blocks);
        let end = self.table.properties_handle.offset;
        if counted != (properties.meta.entries, properties.meta.erasures, properties.blocks) {
            self.report_damage(end, "counts differ from the properties");
        }
        if self.offset != end || self.digest.finalize() as u32 != properties.file_crc {
            self.report_damage(0, "checksum of the whole file does not match");
        }
    }
}
