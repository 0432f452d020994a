//! Point lookups that bypass the block cache.
//!
//! Most blocks that a lookup misses in a full cache are not asked for again before they would be evicted. Keeping one
//! means writing it to memory that the processor has not seen for long, and evicting another: that costs about as much
//! as reading it. So such a block passes through buffers of the thread, and the value alone is copied out.

use super::block::{BadBlock, Block};
use super::fetch::CACHED_READ_MAX_BYTES;
use super::frame::{Content, Handle, Kind, Unsealed, content_bytes, verify};
use super::{Table, TableError, codec};
use bytes::Bytes;
use std::cell::RefCell;

/// Of each buffer. A larger block is mostly one value, which is better shared than copied.
const BUFFER_BYTES: usize = 16 << 10;

struct Buffers {
    stored: Vec<u8>,
    content: Vec<u8>,
}

thread_local! {
    static BUFFERS: RefCell<Buffers> =
        RefCell::new(Buffers { stored: vec![0; BUFFER_BYTES], content: vec![0; BUFFER_BYTES] });
}

/// What a data block says of a key.
pub(super) enum Within {
    /// Its newest entry up to the limit; no value is an erase mark.
    Found { seq: u64, value: Option<Bytes> },
    /// An entry behind it, and none of its own.
    Absent,
    /// All entries lie before it.
    Behind,
}

/// Whether a block may be given to [`Table::glance`].
pub(super) fn is_small(at: Handle) -> bool {
    at.len as usize <= BUFFER_BYTES
}

impl Table {
    /// Searches a small data block without waiting. `None`: only the device has it.
    pub(super) fn glance(
        &self,
        at: Handle,
        key: &[u8],
        limit: u64,
    ) -> Result<Option<Within>, TableError> {
        self.check_place(at)?;
        BUFFERS.with_borrow_mut(|Buffers { stored, content }| {
            let stored = &mut stored[..at.len as usize];
            // An error here is left to the blocking read, which reports it.
            if !self.file.try_read_cached(at.offset, stored).unwrap_or(false) {
                return Ok(None);
            }
            self.context.counters.count_read(stored.len());
            let (bytes, mut spacious) = (content_bytes(stored), Vec::new());
            if bytes > CACHED_READ_MAX_BYTES as usize {
                return Ok(None);
            }
            let room = content.get_mut(..bytes).unwrap_or_else(|| {
                spacious.resize(bytes, 0);
                &mut spacious
            });
            let refused = |why| self.refused(at, Kind::Data, why);
            let content = match verify(stored, Kind::Data, self.id(), at.offset).map_err(refused)? {
                Content::Plain(content) => content,
                Content::Packed(packed) if codec::decompress_to(packed, room) => room,
                Content::Packed(_) => return Err(refused(Unsealed::Packed)),
            };
            let malformed = |BadBlock| self.malformed(at);
            let block = Block::parse(content).map_err(malformed)?;
            Ok(Some(match block.lower_bound(key, limit).map_err(malformed)? {
                Some(hit) if hit.exact => {
                    let value = block.value_of(&hit).map(Bytes::copy_from_slice);
                    Within::Found { seq: hit.seq, value }
                }
                Some(_) => Within::Absent,
                None => Within::Behind,
            }))
        })
    }
}
