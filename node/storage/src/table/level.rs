//! Iterates over a sorted level as if it were one table.
//!
//! The tables of level 1 and deeper are disjoint and sorted, so only one needs to be open at a
//! time. A scan or compaction thus buffers one window per level, not per table.

use super::cursor::{Cursor, TableCursor};
use super::lookup::ReadMode;
use super::{Table, TableError};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

/// A [`Cursor`] over a range of several disjoint tables, sorted by key. Blocks on the disk like a
/// [`TableCursor`].
pub struct LevelCursor {
    /// The tables after the current one.
    remaining: VecDeque<Arc<Table>>,
    current: Option<TableCursor>,
    end: Bound<Bytes>,
    read_ahead: usize,
    mode: ReadMode,
}

impl LevelCursor {
    /// Returns a cursor at the first entry of a range of encoded keys. See [`Table::scan_as`] for
    /// the last two arguments. Tables entirely before the range are not opened.
    pub fn new(
        tables: impl IntoIterator<Item = Arc<Table>>,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        read_ahead_bytes: usize,
        mode: ReadMode,
    ) -> Result<LevelCursor, TableError> {
        let before = |table: &Arc<Table>| match start {
            Bound::Included(key) => table.meta().last.as_ref() < key,
            Bound::Excluded(key) => table.meta().last.as_ref() <= key,
            Bound::Unbounded => false,
        };
        let remaining: VecDeque<_> = tables.into_iter().skip_while(before).collect();
        // Linear in the number of tables, so checked only in tests.
        assert!(
            !cfg!(test)
                || remaining
                    .iter()
                    .zip(remaining.iter().skip(1))
                    .all(|(a, b)| a.meta().last < b.meta().first),
            "the tables of a level are disjoint and sorted"
        );
        let end = end.map(Bytes::copy_from_slice);
        let mut cursor =
            LevelCursor { remaining, current: None, end, read_ahead: read_ahead_bytes, mode };
        cursor.open_next(start)?;
        Ok(cursor)
    }

    /// Opens tables until one has an entry in the range.
    fn open_next(&mut self, start: Bound<&[u8]>) -> Result<(), TableError> {
        self.current = None;
        while let Some(table) = self.remaining.pop_front() {
            let past_end = match &self.end {
                Bound::Included(end) => table.meta().first > *end,
                Bound::Excluded(end) => table.meta().first >= *end,
                Bound::Unbounded => false,
            };
            if past_end {
                self.remaining.clear();
                return Ok(());
            }
            let cursor = table.scan_as(
                start,
                self.end.as_ref().map(Bytes::as_ref),
                self.read_ahead,
                self.mode,
            )?;
            if cursor.valid() {
                self.current = Some(cursor);
                return Ok(());
            }
        }
        Ok(())
    }
}

impl Cursor for LevelCursor {
    fn valid(&self) -> bool {
        self.current.is_some()
    }

    fn key(&self) -> &[u8] {
        self.current.as_ref().map_or(&[], Cursor::key)
    }

    fn shared_key(&self) -> Bytes {
        self.current.as_ref().map_or_else(Bytes::new, Cursor::shared_key)
    }

    fn seq(&self) -> u64 {
        self.current.as_ref().map_or(0, Cursor::seq)
    }

    fn value(&self) -> Option<Bytes> {
        self.current.as_ref().and_then(Cursor::value)
    }

    fn advance(&mut self) -> Result<(), TableError> {
        let Some(current) = &mut self.current else { return Ok(()) };
        let mut result = current.advance();
        if result.is_ok() && !current.valid() {
            result = self.open_next(Bound::Unbounded);
        }
        if result.is_err() {
            self.current = None;
            self.remaining.clear();
        }
        result
    }

    fn unload(&mut self) {
        self.current.iter_mut().for_each(Cursor::unload);
    }

    fn reload(&mut self, key: &[u8], seq: u64) -> Result<(), TableError> {
        self.current.as_mut().map_or(Ok(()), |current| current.reload(key, seq))
    }
}
