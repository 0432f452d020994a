//! Iteration over a block. Keys and values are slices of the block, and are never copied.

use super::{BadBlock, Block};
use bytes::Bytes;
use std::ops::Range;

#[derive(Clone, Debug)]
pub(crate) struct BlockCursor {
    block: Block,
    key: Range<usize>,
    seq: u64,
    value: Option<Range<usize>>,
    next: usize,
    valid: bool,
}

impl BlockCursor {
    pub(crate) fn first(block: Block) -> Result<Self, BadBlock> {
        Self::at_offset(block, 0)
    }

    /// Returns a cursor at the first entry at or after (`key`, `seq_limit`), like
    /// [`Block::lower_bound`]. The cursor is invalid if there is none.
    pub(crate) fn seek(block: Block, key: &[u8], seq_limit: u64) -> Result<Self, BadBlock> {
        let next = match block.search(key, seq_limit)? {
            (_, Some(raw)) => raw.start,
            (at, None) if at < block.count => block.entry_offset(at)?,
            _ => block.hints_start,
        };
        Self::at_offset(block, next)
    }

    fn at_offset(block: Block, next: usize) -> Result<Self, BadBlock> {
        let mut cursor = BlockCursor { block, key: 0..0, seq: 0, value: None, next, valid: false };
        cursor.advance()?;
        Ok(cursor)
    }

    /// Moves to the next entry. The cursor becomes invalid after the last one.
    #[inline]
    pub(crate) fn advance(&mut self) -> Result<(), BadBlock> {
        self.valid = false;
        if self.next >= self.block.hints_start {
            return Ok(());
        }
        let raw = self.block.entry_at(self.next)?;
        (self.key, self.seq, self.value, self.next) = (raw.key, raw.seq, raw.value, raw.end);
        self.valid = true;
        Ok(())
    }

    pub(crate) fn valid(&self) -> bool {
        self.valid
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.block.content[self.key.clone()]
    }

    /// Returns the key, sharing the block's memory.
    pub(crate) fn shared_key(&self) -> Bytes {
        self.block.content.slice(self.key.clone())
    }

    pub(crate) fn seq(&self) -> u64 {
        self.seq
    }

    /// Returns the value, sharing the block's memory, or `None` for an erase marker.
    pub(crate) fn value(&self) -> Option<Bytes> {
        self.value.clone().map(|range| self.block.content.slice(range))
    }

    /// Borrows the value without updating the block's reference count.
    pub(crate) fn value_slice(&self) -> Option<&[u8]> {
        self.value.clone().map(|range| &self.block.content[range])
    }
}
