//! Fetches one block of a table from memory, the block cache, the page cache or the disk.
//!
//! Every returned block was verified against its checksum and location.

use super::block::{BadBlock, Block};
use super::bloom_filter::{self, PAGE_BLOCKS, PAGE_BYTES};
use super::frame::{BlockHandle, BlockKind, SEAL_BYTES, UnsealError, content_bytes, unseal};
use super::lookup::ReadMode;
use super::{Table, TableError};
use crate::error::{Damage, IoFailure};
use bytes::Bytes;
use std::sync::PoisonError;

/// Larger blocks go to a reader thread, because verifying them would hold up the caller too long.
pub(super) const CACHED_READ_MAX_BYTES: u32 = 256 << 10;

pub(super) enum FilterResult {
    No,
    Maybe,
    /// The page is not in memory.
    NeedsDisk,
}

pub(super) fn check_limit(mode: ReadMode, kind: BlockKind, bytes: usize) -> Result<(), TableError> {
    match kind == BlockKind::Data && mode.forbids(bytes) {
        true => Err(TableError::OverLimit(bytes)),
        false => Ok(()),
    }
}

impl Table {
    /// Checks a hash against the filter. A page that is unavailable or damaged never yields `No`.
    pub(super) fn check_filter(&self, hash: u64, mode: ReadMode) -> FilterResult {
        if let Some(resident) = &self.filter {
            return if resident.may_contain(hash) { FilterResult::Maybe } else { FilterResult::No };
        }
        let block = bloom_filter::block_index(hash, self.properties.filter_blocks);
        let (page, within) = (block / PAGE_BLOCKS, (block % PAGE_BLOCKS) as usize);
        let check_page = |content: &Bytes| {
            let start = (within * bloom_filter::BLOCK_BYTES).min(content.len());
            if bloom_filter::may_contain(&content[start..], hash) {
                FilterResult::Maybe
            } else {
                FilterResult::No
            }
        };
        let handle = self.page_handle(page);
        if let Some(content) = self.context.cache.get(self.id().0, handle.offset) {
            return check_page(&content);
        }
        let is_known_bad = || {
            self.faults.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&handle.offset)
        };
        if is_known_bad() {
            return FilterResult::Maybe;
        }
        match self.fetch(handle, BlockKind::Filter, mode) {
            Ok(Some(content)) => {
                self.context.cache.insert(self.id().0, handle.offset, content.clone());
                check_page(&content)
            }
            Ok(None) => FilterResult::NeedsDisk,
            Err(error) => {
                self.record_fault(handle.offset, error.to_string());
                FilterResult::Maybe
            }
        }
    }

    pub(super) fn page_count(&self) -> u64 {
        self.properties.filter_blocks.div_ceil(PAGE_BLOCKS)
    }

    /// Returns the location of a filter page. All pages but the last are full.
    pub(super) fn page_handle(&self, page: u64) -> BlockHandle {
        let blocks = self.properties.filter_blocks.saturating_sub(page.saturating_mul(PAGE_BLOCKS));
        let content = blocks.min(PAGE_BLOCKS) as usize * bloom_filter::BLOCK_BYTES;
        let stride = (PAGE_BYTES + SEAL_BYTES) as u64;
        let offset = self.properties.filter_offset.saturating_add(page.saturating_mul(stride));
        BlockHandle { offset, len: (content + SEAL_BYTES) as u32 }
    }

    pub(super) fn record_fault(&self, offset: u64, reason: String) {
        self.context.counters.count_filter_fault();
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).insert(offset, reason);
    }

    /// Returns a data block or index partition from the cache, or reads it and offers it to the
    /// cache. Returns `None` if that needs a disk read and `mode` forbids blocking.
    pub(super) fn block(
        &self,
        handle: BlockHandle,
        kind: BlockKind,
        mode: ReadMode,
    ) -> Result<Option<Block>, TableError> {
        match self.cached(handle)? {
            Some(block) => Ok(Some(block)),
            None => self.read_and_cache(handle, kind, mode),
        }
    }

    pub(super) fn cached(&self, handle: BlockHandle) -> Result<Option<Block>, TableError> {
        let content = self.context.cache.get(self.id().0, handle.offset);
        content.map(Block::parse).transpose().map_err(|BadBlock| self.malformed(handle))
    }

    /// The cache-miss path of [`Table::block`].
    pub(super) fn read_and_cache(
        &self,
        handle: BlockHandle,
        kind: BlockKind,
        mode: ReadMode,
    ) -> Result<Option<Block>, TableError> {
        let Some(content) = self.fetch(handle, kind, mode)? else { return Ok(None) };
        let block = Block::parse(content.clone()).map_err(|BadBlock| self.malformed(handle))?;
        self.context.cache.insert(self.id().0, handle.offset, content);
        Ok(Some(block))
    }

    pub(super) fn fetch(
        &self,
        handle: BlockHandle,
        kind: BlockKind,
        mode: ReadMode,
    ) -> Result<Option<Bytes>, TableError> {
        self.check_bounds(handle)?;
        if mode == ReadMode::CachedOnly && handle.len > CACHED_READ_MAX_BYTES {
            return Ok(None);
        }
        check_limit(mode, kind, handle.len as usize)?;
        let mut stored = vec![0; handle.len as usize];
        match mode {
            ReadMode::Blocking | ReadMode::UpTo(_) => self.read(handle.offset, &mut stored)?,
            // An error here is left to the blocking read, which reports it.
            ReadMode::CachedOnly => match self.file.try_read_cached(handle.offset, &mut stored) {
                Ok(true) => {}
                Ok(false) | Err(_) => return Ok(None),
            },
        }
        self.context.counters.count_read(stored.len());
        if mode == ReadMode::CachedOnly && content_bytes(&stored) > CACHED_READ_MAX_BYTES as usize {
            return Ok(None);
        }
        check_limit(mode, kind, content_bytes(&stored))?;
        self.open_block(&stored.into(), handle, kind).map(Some)
    }

    /// Verifies stored bytes that were read at `handle`.
    pub(super) fn open_block(
        &self,
        stored: &Bytes,
        handle: BlockHandle,
        kind: BlockKind,
    ) -> Result<Bytes, TableError> {
        unseal(stored, kind, self.id(), handle.offset)
            .map_err(|error| self.corruption_error(handle, kind, error))
    }

    pub(super) fn corruption_error(
        &self,
        at: BlockHandle,
        kind: BlockKind,
        error: UnsealError,
    ) -> TableError {
        self.context.counters.count_damage();
        self.damage(at.offset, format!("{}: {}", kind.name(), error.reason())).into()
    }

    /// Rejects a handle that points outside the file, before memory is allocated for it.
    pub(super) fn check_bounds(&self, handle: BlockHandle) -> Result<(), TableError> {
        if handle.end().is_some_and(|end| end <= self.properties_handle.offset) {
            return Ok(());
        }
        Err(self.damage(handle.offset, "the index points outside the file".into()).into())
    }

    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), TableError> {
        self.file.read_at(offset, buffer).map_err(|error| {
            IoFailure::new(&self.path, &format!("read at {offset}"), &error).into()
        })
    }

    pub(super) fn malformed(&self, at: BlockHandle) -> TableError {
        self.context.counters.count_damage();
        self.damage(at.offset, "malformed block".into()).into()
    }

    pub(super) fn damage(&self, offset: u64, detail: String) -> Damage {
        Damage { path: self.path.clone(), offset, detail }
    }
}
