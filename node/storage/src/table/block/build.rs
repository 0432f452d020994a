//! Encodes a block: the entries in order, then hints and offsets.

use super::{HintScale, TAIL_BYTES, key_prefix};
use crate::table::varint;

/// The next block gets as much room as the last one had, unless that held a large value.
const RESERVED_MAX_BYTES: usize = 64 << 10;
/// Room for all that follows a block's only entry, which would otherwise make the block move.
const TRAILER_MAX_BYTES: usize = 64;

#[derive(Default)]
pub(crate) struct BlockBuilder {
    content: Vec<u8>,
    offsets: Vec<u32>,
    prefixes: Vec<u64>,
    last_key: Vec<u8>,
}

impl BlockBuilder {
    /// Appends an entry. The caller must add entries in order and limit the block's size.
    pub(crate) fn add(&mut self, key: &[u8], seq: u64, value: Option<&[u8]>) {
        self.add_head(key, seq, value);
        let value = value.unwrap_or_default();
        if value.len() > RESERVED_MAX_BYTES {
            self.content.reserve(value.len() + TRAILER_MAX_BYTES);
        }
        self.content.extend_from_slice(value);
    }

    /// Returns what precedes and what follows the value in a block of this one entry. The builder
    /// must be empty.
    pub(crate) fn around(&mut self, key: &[u8], seq: u64, value: &[u8]) -> (Vec<u8>, Vec<u8>) {
        self.add_head(key, seq, Some(value));
        let head_bytes = self.content.len();
        let mut head = self.finish();
        let tail = head.split_off(head_bytes);
        (head, tail)
    }

    /// Appends an entry up to its value.
    #[inline]
    fn add_head(&mut self, key: &[u8], seq: u64, value: Option<&[u8]>) {
        self.offsets.push(self.content.len() as u32);
        self.prefixes.push(key_prefix(key));
        varint::put(&mut self.content, key.len() as u64);
        varint::put(&mut self.content, seq);
        varint::put(&mut self.content, value.map_or(0, |v| v.len() as u64 + 1));
        self.content.extend_from_slice(key);
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
    }

    /// Bytes per offset: two if all offsets fit, otherwise four.
    fn offset_width(&self) -> usize {
        if self.offsets.last().is_none_or(|offset| *offset <= u32::from(u16::MAX)) { 2 } else { 4 }
    }

    /// The encoded size of the block so far.
    pub(crate) fn len(&self) -> usize {
        self.content.len() + self.offsets.len() * (2 + self.offset_width()) + TAIL_BYTES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Key of the last entry; empty before the first.
    pub(crate) fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// Returns the encoded block and resets the builder.
    pub(crate) fn finish(&mut self) -> Vec<u8> {
        let (width, bytes) = (self.offset_width(), self.len());
        let mut out = std::mem::take(&mut self.content);
        self.content.reserve(out.capacity().min(RESERVED_MAX_BYTES));
        out.reserve_exact(bytes - out.len());
        let scale = HintScale::between(
            self.prefixes.first().copied().unwrap_or_default(),
            self.prefixes.last().copied().unwrap_or_default(),
        );
        for prefix in self.prefixes.drain(..) {
            out.extend_from_slice(&scale.hint(prefix).unwrap_or(u16::MAX).to_le_bytes());
        }
        let count = self.offsets.len() as u32;
        for offset in self.offsets.drain(..) {
            out.extend_from_slice(&offset.to_le_bytes()[..width]);
        }
        out.extend_from_slice(&scale.base.to_le_bytes());
        out.extend_from_slice(&[scale.shift, width as u8]);
        out.extend_from_slice(&count.to_le_bytes());
        self.last_key.clear();
        out
    }
}
