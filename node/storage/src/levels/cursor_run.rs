//! Turns a table's cursor into an input of a merge, which holds one entry of each input.

use super::{Levels, TableFile};
use crate::error::ReadError;
use crate::merge::{Item, Run};
use crate::options::READ_AHEAD_BYTES;
use crate::table::{Cursor, TableError};
use crate::version::Version;
use bytes::Bytes;

/// The values that wait for their turn in a merge may take this much memory together.
const WAITING_VALUES_MAX_BYTES: usize = 40 << 20;

/// Advances only when the next item is needed, or each run would hold two blocks of up to 16 MiB.
struct CursorRun<C> {
    cursor: C,
    /// A larger value is preceded by a [`Version::deferred`], and read again after that.
    held_max_bytes: usize,
    position: Position,
}

enum Position {
    Start,
    Yielded,
    /// At the entry with this key and stored sequence number, which was yielded as deferred.
    Unloaded(Bytes, u64),
}

impl<C: Cursor> CursorRun<C> {
    fn step(&mut self) -> Result<Option<Item>, TableError> {
        let mut held_max_bytes = self.held_max_bytes;
        match std::mem::replace(&mut self.position, Position::Yielded) {
            Position::Yielded if self.cursor.valid() => self.cursor.advance()?,
            Position::Start | Position::Yielded => {}
            Position::Unloaded(key, seq) => {
                self.cursor.reload(&key, seq)?;
                held_max_bytes = usize::MAX;
            }
        }
        if !self.cursor.valid() {
            // The merge keeps this run, and with it the last block that was read.
            self.cursor.unload();
            return Ok(None);
        }
        let version = Version::from_table_entry(self.cursor.seq(), self.cursor.value());
        let bytes = version.value.as_ref().map_or(0, Bytes::len);
        // A merge keeps a key for longer than its value, and a shared one would keep the block.
        let key = match bytes > READ_AHEAD_BYTES {
            true => Bytes::copy_from_slice(self.cursor.key()),
            false => self.cursor.shared_key(),
        };
        if bytes <= held_max_bytes {
            return Ok(Some((key, version)));
        }
        self.position = Position::Unloaded(key.clone(), self.cursor.seq());
        self.cursor.unload();
        Ok(Some((key, Version::deferred(version.sequence))))
    }
}

impl<C: Cursor> Iterator for CursorRun<C> {
    type Item = Result<Item, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().map_err(ReadError::from).transpose()
    }
}

/// Only a [`Merge`](crate::merge::Merge) may read the run, unless `held_max_bytes` is `usize::MAX`.
pub(super) fn run(cursor: impl Cursor + Send + 'static, held_max_bytes: usize) -> Run {
    Box::new(CursorRun { cursor, held_max_bytes, position: Position::Start })
}

impl Levels {
    /// Returns each run's share of the memory, in a merge of the tables that are inputs.
    pub(super) fn held_max_bytes(&self, is_input: impl Fn(&TableFile) -> bool) -> usize {
        let runs = self.levels.iter().enumerate().map(|(depth, level)| {
            let inputs = level.iter().filter(|file| is_input(file));
            if depth == 0 { inputs.count() } else { inputs.take(1).count() }
        });
        WAITING_VALUES_MAX_BYTES / runs.sum::<usize>().max(1)
    }
}
