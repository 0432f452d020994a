//! Point lookups that bypass the block cache.
//!
//! Most blocks that miss in a full cache would be evicted before their next use. Caching one writes
//! to cold memory and evicts another block, which costs about as much as the read. Such a block is
//! therefore read into thread-local buffers, and only the value is copied out.

use super::block::{BadBlock, Block};
use super::fetch::CACHED_READ_MAX_BYTES;
use super::frame::{BlockContent, BlockHandle, BlockKind, UnsealError, content_bytes, verify};
use super::{Table, TableError, codec};
use bytes::Bytes;
use std::cell::RefCell;

/// A block larger than this is mostly a single value, which is cheaper to share than to copy.
const BUFFER_BYTES: usize = 16 << 10;

struct Buffers {
    stored: Vec<u8>,
    content: Vec<u8>,
}

thread_local! {
    static BUFFERS: RefCell<Buffers> =
        RefCell::new(Buffers { stored: vec![0; BUFFER_BYTES], content: vec![0; BUFFER_BYTES] });
}

pub(super) enum BlockLookup {
    /// The key's newest entry up to the sequence limit. `value` is `None` for an erase marker.
    Found { seq: u64, value: Option<Bytes> },
    /// The key is absent, and the block has a greater entry.
    Absent,
    /// All entries sort before the key.
    PastEnd,
}

pub(super) fn is_small(handle: BlockHandle) -> bool {
    handle.len as usize <= BUFFER_BYTES
}

impl Table {
    /// Searches a small data block without blocking. Returns `None` if a blocking read is needed.
    pub(super) fn lookup_uncached(
        &self,
        handle: BlockHandle,
        key: &[u8],
        limit: u64,
    ) -> Result<Option<BlockLookup>, TableError> {
        self.check_bounds(handle)?;
        BUFFERS.with_borrow_mut(|Buffers { stored, content }| {
            let stored = &mut stored[..handle.len as usize];
            // An error here is left to the blocking read, which reports it.
            if !self.file.try_read_cached(handle.offset, stored).unwrap_or(false) {
                return Ok(None);
            }
            self.context.counters.count_read(stored.len());
            let (bytes, mut large_buffer) = (content_bytes(stored), Vec::new());
            if bytes > CACHED_READ_MAX_BYTES as usize {
                return Ok(None);
            }
            let buffer = content.get_mut(..bytes).unwrap_or_else(|| {
                large_buffer.resize(bytes, 0);
                &mut large_buffer
            });
            let corrupt = |error| self.corruption_error(handle, BlockKind::Data, error);
            let content =
                match verify(stored, BlockKind::Data, self.id(), handle.offset).map_err(corrupt)? {
                    BlockContent::Plain(content) => content,
                    BlockContent::Compressed(compressed)
                        if codec::decompress_to(compressed, buffer) =>
                    {
                        buffer
                    }
                    BlockContent::Compressed(_) => return Err(corrupt(UnsealError::Decompression)),
                };
            let malformed = |BadBlock| self.malformed(handle);
            let block = Block::parse(content).map_err(malformed)?;
            Ok(Some(match block.lower_bound(key, limit).map_err(malformed)? {
                Some(hit) if hit.exact => {
                    let value = block.value_of(&hit).map(Bytes::copy_from_slice);
                    BlockLookup::Found { seq: hit.seq, value }
                }
                Some(_) => BlockLookup::Absent,
                None => BlockLookup::PastEnd,
            }))
        })
    }
}
