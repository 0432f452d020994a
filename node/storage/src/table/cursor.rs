//! Ordered iteration over a table, for scans, partition streams and compaction.
//!
//! A cursor buffers one window of the file at a time. Windows grow from 8 KiB to the given
//! read-ahead, and never extend past the end of the range. The cursor neither reads nor fills the
//! block cache, so a scan cannot evict hot blocks or skew the cache's counters.

use super::block::{BadBlock, Block, BlockCursor, key_prefix};
use super::fetch::{CACHED_READ_MAX_BYTES, check_limit};
use super::frame::{BlockHandle, BlockKind, content_bytes};
use super::index_cursor::IndexCursor;
use super::lookup::ReadMode;
use super::{Table, TableError};
use crate::locks::lock;
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

const FIRST_WINDOW_BYTES: usize = 8 << 10;
/// The index does not say where a block begins, so a cursor reads one block beyond its range. Above
/// this size, the table remembers the beginning, and the scans of other ranges skip the block.
const LARGE_BLOCK_BYTES: usize = 256 << 10;

/// An iterator over entries in table order: key ascending, newest version first.
///
/// After an error the cursor is unusable, but the entries that it yielded before are correct.
pub trait Cursor {
    /// Whether the cursor points at an entry.
    fn valid(&self) -> bool;
    /// Encoded key of the entry. Meaningful only while [`valid`](Cursor::valid).
    fn key(&self) -> &[u8];
    /// Returns the key, sharing a larger buffer.
    fn shared_key(&self) -> Bytes;
    fn seq(&self) -> u64;
    /// Returns the value, or `None` for an erase marker. May share a larger buffer.
    fn value(&self) -> Option<Bytes>;
    /// Moves to the next entry.
    fn advance(&mut self) -> Result<(), TableError>;
    /// Frees the block that was read last. A cursor that was at an entry must be reloaded.
    fn unload(&mut self);
    /// Returns to the entry at which the cursor was unloaded.
    fn reload(&mut self, key: &[u8], seq: u64) -> Result<(), TableError>;
}

impl<C: Cursor + ?Sized> Cursor for Box<C> {
    fn valid(&self) -> bool {
        (**self).valid()
    }

    fn key(&self) -> &[u8] {
        (**self).key()
    }

    fn shared_key(&self) -> Bytes {
        (**self).shared_key()
    }

    fn seq(&self) -> u64 {
        (**self).seq()
    }

    fn value(&self) -> Option<Bytes> {
        (**self).value()
    }

    fn advance(&mut self) -> Result<(), TableError> {
        (**self).advance()
    }

    fn unload(&mut self) {
        (**self).unload();
    }

    fn reload(&mut self, key: &[u8], seq: u64) -> Result<(), TableError> {
        (**self).reload(key, seq)
    }
}

struct ReadWindow {
    offset: u64,
    bytes: Bytes,
}

/// A [`Cursor`] over a range of one table. In [`ReadMode::CachedOnly`], it fails with
/// [`TableError::NeedsDisk`] instead of blocking on the disk.
pub struct TableCursor {
    table: Arc<Table>,
    mode: ReadMode,
    end: Bound<Bytes>,
    read_ahead: usize,
    next_window: usize,
    /// No window extends past this offset.
    limit: u64,
    window: ReadWindow,
    index_cursor: IndexCursor,
    entries: Option<BlockCursor>,
    data_handle: BlockHandle,
}

impl Table {
    /// Returns a cursor at the first entry of a range of encoded keys. Windows hold at most
    /// `read_ahead_bytes`, or one block if that is larger.
    pub fn scan(
        self: &Arc<Self>,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        read_ahead_bytes: usize,
    ) -> Result<TableCursor, TableError> {
        self.scan_as(start, end, read_ahead_bytes, ReadMode::Blocking)
    }

    /// Like [`scan`](Self::scan), with an explicit read mode.
    pub fn scan_as(
        self: &Arc<Self>,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        read_ahead_bytes: usize,
        mode: ReadMode,
    ) -> Result<TableCursor, TableError> {
        let mut limit = self.properties.data_end;
        if let Bound::Included(key) | Bound::Excluded(key) = end {
            // Versions of the last key may span blocks, so stop at the block of the next possible
            // key.
            let mut beyond = key.to_vec();
            beyond.push(0);
            limit =
                self.block_handle_for(&beyond, mode)?.and_then(BlockHandle::end).unwrap_or(limit);
        }
        let from: &[u8] = match start {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => &[],
        };
        let index_cursor = IndexCursor::seek(self, from, mode)?;
        let mut cursor = TableCursor {
            table: self.clone(),
            mode,
            end: end.map(Bytes::copy_from_slice),
            read_ahead: read_ahead_bytes,
            next_window: FIRST_WINDOW_BYTES.min(read_ahead_bytes),
            limit,
            window: ReadWindow { offset: 0, bytes: Bytes::new() },
            index_cursor,
            entries: None,
            data_handle: self.properties.top,
        };
        cursor.load_block(Some(from))?;
        while matches!(start, Bound::Excluded(key) if cursor.valid() && cursor.key() == key) {
            cursor.advance()?;
        }
        cursor.invalidate_past_end();
        Ok(cursor)
    }
}

impl TableCursor {
    fn malformed(&self, at: BlockHandle) -> TableError {
        self.table.malformed(at)
    }

    /// Loads data blocks from the current index position until one yields an entry.
    fn load_block(&mut self, from: Option<&[u8]>) -> Result<(), TableError> {
        self.entries = None;
        while let Some(at) = self.index_cursor.current()? {
            self.data_handle = at;
            if at.len as usize > FIRST_WINDOW_BYTES && self.begins_past_end(at) {
                break;
            }
            let block = self.data_block(at)?;
            let entries = match from {
                Some(key) => BlockCursor::seek(block, key, u64::MAX),
                None => BlockCursor::first(block),
            };
            let entries = entries.map_err(|BadBlock| self.malformed(at))?;
            if entries.valid() {
                self.entries = Some(entries);
                return Ok(());
            }
            self.index_cursor.advance()?;
        }
        Ok(())
    }

    fn begins_past_end(&self, at: BlockHandle) -> bool {
        let (Bound::Included(end) | Bound::Excluded(end)) = &self.end else { return false };
        lock(&self.table.large_blocks).get(&at.offset).is_some_and(|first| *first > key_prefix(end))
    }

    /// Fails if the read mode does not allow a block of this size.
    fn check_size(&self, bytes: usize) -> Result<(), TableError> {
        if self.mode == ReadMode::CachedOnly && bytes > CACHED_READ_MAX_BYTES as usize {
            return Err(TableError::NeedsDisk);
        }
        check_limit(self.mode, BlockKind::Data, bytes)
    }

    fn data_block(&mut self, at: BlockHandle) -> Result<Block, TableError> {
        self.table.check_bounds(at)?;
        self.check_size(at.len as usize)?;
        let inside = |window: &ReadWindow| {
            let start = usize::try_from(at.offset.checked_sub(window.offset)?).ok()?;
            let end = start.checked_add(at.len as usize)?;
            (end <= window.bytes.len()).then(|| window.bytes.slice(start..end))
        };
        let stored = match inside(&self.window) {
            Some(stored) => stored,
            None => {
                let remaining = self.limit.saturating_sub(at.offset);
                let bytes = self.next_window.min(usize::try_from(remaining).unwrap_or(usize::MAX));
                self.next_window = (self.next_window.saturating_mul(2)).min(self.read_ahead);
                // The old window may be as large as the new one.
                self.window.bytes = Bytes::new();
                let mut buffer = vec![0; bytes.max(at.len as usize)];
                match self.mode {
                    ReadMode::Blocking | ReadMode::UpTo(_) => {
                        self.table.read(at.offset, &mut buffer)?
                    }
                    ReadMode::CachedOnly => {
                        let is_cached = self.table.file.try_read_cached(at.offset, &mut buffer);
                        if !is_cached.unwrap_or(false) {
                            return Err(TableError::NeedsDisk);
                        }
                    }
                }
                self.window = ReadWindow { offset: at.offset, bytes: buffer.into() };
                self.window.bytes.slice(..at.len as usize)
            }
        };
        self.check_size(content_bytes(&stored))?;
        let content = self.table.open_block(&stored, at, BlockKind::Data)?;
        let is_large = content.len() > LARGE_BLOCK_BYTES;
        let block = Block::parse(content).map_err(|BadBlock| self.malformed(at))?;
        if is_large {
            let first = BlockCursor::first(block.clone()).map_err(|BadBlock| self.malformed(at))?;
            lock(&self.table.large_blocks).insert(at.offset, key_prefix(first.key()));
        }
        Ok(block)
    }

    fn invalidate_past_end(&mut self) {
        let inside = match (&self.end, &self.entries) {
            (_, None) | (Bound::Unbounded, _) => true,
            (Bound::Included(end), Some(entries)) => entries.key() <= end.as_ref(),
            (Bound::Excluded(end), Some(entries)) => entries.key() < end.as_ref(),
        };
        if !inside {
            self.entries = None;
        }
    }

    fn step(&mut self) -> Result<(), TableError> {
        let Some(entries) = &mut self.entries else { return Ok(()) };
        entries.advance().map_err(|BadBlock| self.table.malformed(self.data_handle))?;
        if !entries.valid() {
            self.index_cursor.advance()?;
            self.load_block(None)?;
        }
        Ok(())
    }
}

impl Cursor for TableCursor {
    fn valid(&self) -> bool {
        self.entries.is_some()
    }

    fn key(&self) -> &[u8] {
        self.entries.as_ref().map_or(&[], BlockCursor::key)
    }

    fn shared_key(&self) -> Bytes {
        self.entries.as_ref().map_or_else(Bytes::new, BlockCursor::shared_key)
    }

    fn seq(&self) -> u64 {
        self.entries.as_ref().map_or(0, BlockCursor::seq)
    }

    fn value(&self) -> Option<Bytes> {
        self.entries.as_ref().and_then(BlockCursor::value)
    }

    fn advance(&mut self) -> Result<(), TableError> {
        let result = self.step();
        if result.is_err() {
            self.entries = None;
        }
        self.invalidate_past_end();
        result
    }

    fn unload(&mut self) {
        (self.entries, self.window.bytes) = (None, Bytes::new());
    }

    fn reload(&mut self, key: &[u8], seq: u64) -> Result<(), TableError> {
        self.load_block(Some(key))?;
        while self.valid() && self.key() == key && self.seq() != seq {
            self.advance()?;
        }
        Ok(())
    }
}
