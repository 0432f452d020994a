//! SSTable blocks: sorted entries that can be searched without decoding the block. `build` writes a
//! block, and `cursor` iterates over one.
//!
//! An entry is (key, sequence number, value or erase marker), sorted by key, then newest first.
//! Keys are not prefix-compressed, because they begin with a ring hash and neighbours share almost
//! nothing. The entries are followed by an array of *search hints* and an array of offsets. A hint
//! is the key's first eight bytes, read as a number and scaled to 16 bits between the block's first
//! and last key. Hints are ordered like their keys, so a search scans one or two cache lines of
//! hints and compares keys only where the hint matches. Comparing entries would cost a cache line
//! each.
//!
//! Both arrays of a [`Block`] lie inside its content. Decoding arbitrary bytes may fail but never
//! panics. Layout: `docs/internals/storage-format.md`, "Entries".

mod build;
mod cursor;
#[cfg(test)]
mod tests;

pub(crate) use build::BlockBuilder;
pub(crate) use cursor::BlockCursor;

use super::varint;
use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::{Deref, Range};

/// Size of the trailer after the arrays: hint base, shift, offset width and entry count.
const TAIL_BYTES: usize = 14;
/// Up to this many entries, hints are scanned linearly, which vectorises well.
const LINEAR_SCAN_MAX_ENTRIES: usize = 64;

/// A block is malformed although its checksum matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadBlock;

/// Returns a key's first eight bytes as a number, zero-padded. Prefixes are ordered like their
/// keys, but different keys can have equal prefixes.
#[inline]
pub(crate) fn key_prefix(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    match key.first_chunk() {
        Some(first) => bytes = *first,
        None => bytes[..key.len()].copy_from_slice(key),
    }
    u64::from_be_bytes(bytes)
}

/// Maps key prefixes to hints: hint = (prefix - base) >> shift.
#[derive(Clone, Copy, Debug)]
struct HintScale {
    base: u64,
    shift: u8,
}

impl HintScale {
    /// Returns the finest scale on which all prefixes from `first` to `last` fit in 16 bits.
    fn between(first: u64, last: u64) -> Self {
        let bits = 64 - last.saturating_sub(first).leading_zeros();
        HintScale { base: first, shift: bits.saturating_sub(16) as u8 }
    }

    /// Returns the hint for a prefix at or above the base, or `None` if it exceeds 16 bits.
    #[inline]
    fn hint(self, prefix: u64) -> Option<u16> {
        u16::try_from(prefix.wrapping_sub(self.base).checked_shr(u32::from(self.shift))?).ok()
    }
}

#[derive(Clone, Debug)]
struct RawEntry {
    start: usize,
    key: Range<usize>,
    seq: u64,
    value: Option<Range<usize>>,
    end: usize,
}

/// A search result: the first entry at or after the requested key.
#[derive(Clone, Debug)]
pub(crate) struct Hit {
    /// Whether the entry has the requested key.
    pub exact: bool,
    pub seq: u64,
    /// The byte range of the value, or `None` for an erase marker.
    value: Option<Range<usize>>,
}

/// A verified block, cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Block<C = Bytes> {
    content: C,
    hints_start: usize,
    offsets_start: usize,
    count: usize,
    scale: HintScale,
    wide_offsets: bool,
}

impl Block {
    /// The value of a hit in this block, sharing the block's memory.
    #[inline]
    pub(crate) fn into_value(mut self, hit: &Hit) -> Option<Bytes> {
        let Range { start, end } = hit.value.clone()?;
        // Narrowing in place saves the reference count update that slicing would cost.
        self.content.truncate(end);
        bytes::Buf::advance(&mut self.content, start);
        Some(self.content)
    }
}

impl<C: Deref<Target = [u8]>> Block<C> {
    /// Parses checksummed content, and checks that the hint and offset arrays lie inside it.
    #[inline]
    pub(crate) fn parse(content: C) -> Result<Self, BadBlock> {
        let tail = content.len().checked_sub(TAIL_BYTES).ok_or(BadBlock)?;
        let (base, rest) = content[tail..].split_first_chunk().ok_or(BadBlock)?;
        let (layout, count) = rest.split_first_chunk::<2>().ok_or(BadBlock)?;
        let count = u32::from_le_bytes(count.try_into().map_err(|_| BadBlock)?) as usize;
        let scale = HintScale { base: u64::from_le_bytes(*base), shift: layout[0] };
        let width = usize::from(layout[1]);
        if count == 0 || scale.shift > 48 || !(width == 2 || width == 4) {
            return Err(BadBlock);
        }
        let offsets_start = count.checked_mul(width).and_then(|bytes| tail.checked_sub(bytes));
        let offsets_start = offsets_start.ok_or(BadBlock)?;
        let hints_start =
            offsets_start.checked_sub(2 * count).filter(|end| *end > 0).ok_or(BadBlock)?;
        Ok(Block { content, hints_start, offsets_start, count, scale, wide_offsets: width == 4 })
    }

    /// Returns the offset of entry `i`, which must be below the entry count.
    #[inline]
    fn entry_offset(&self, i: usize) -> Result<usize, BadBlock> {
        let list = &self.content[self.offsets_start..];
        if self.wide_offsets {
            let at = list.get(4 * i..).and_then(|rest| rest.first_chunk()).ok_or(BadBlock)?;
            return Ok(u32::from_le_bytes(*at) as usize);
        }
        let at = list.get(2 * i..).and_then(|rest| rest.first_chunk()).ok_or(BadBlock)?;
        Ok(usize::from(u16::from_le_bytes(*at)))
    }

    #[inline]
    fn entry(&self, i: usize) -> Result<RawEntry, BadBlock> {
        self.entry_at(self.entry_offset(i)?)
    }

    #[inline]
    fn entry_at(&self, start: usize) -> Result<RawEntry, BadBlock> {
        Self::decode(&self.content[..self.hints_start], start).ok_or(BadBlock)
    }

    #[inline]
    fn decode(data: &[u8], start: usize) -> Option<RawEntry> {
        let mut at = start;
        let key_len = varint::get_len(data, &mut at)?;
        let seq = varint::get(data, &mut at)?;
        let tag = varint::get_len(data, &mut at)?;
        let key_end = at.checked_add(key_len)?;
        let end = key_end.checked_add(tag.saturating_sub(1))?;
        if end > data.len() {
            return None;
        }
        let value = (tag > 0).then_some(key_end..end);
        Some(RawEntry { start, key: at..key_end, seq, value, end })
    }

    /// Returns the indexes of the entries with the same hint as `prefix`. Earlier entries are
    /// smaller, and later ones are greater.
    #[inline]
    fn hint_range(&self, prefix: u64) -> Range<usize> {
        if prefix < self.scale.base {
            return 0..0;
        }
        let Some(wanted) = self.scale.hint(prefix) else { return self.count..self.count };
        let (hints, _) = self.content[self.hints_start..self.offsets_start].as_chunks::<2>();
        let hint = |bytes: &[u8; 2]| u16::from_le_bytes(*bytes);
        if self.count <= LINEAR_SCAN_MAX_ENTRIES {
            let below = hints.iter().map(|bytes| u16::from(hint(bytes) < wanted)).sum::<u16>();
            let equal = hints.iter().map(|bytes| u16::from(hint(bytes) == wanted)).sum::<u16>();
            return usize::from(below)..usize::from(below + equal);
        }
        let below = hints.partition_point(|bytes| hint(bytes) < wanted);
        let equal = hints[below..].partition_point(|bytes| hint(bytes) == wanted);
        below..below + equal
    }

    /// Finds the first entry with a greater key, or with `key` and a sequence number of at most
    /// `seq_limit`. Returns its index, and the entry itself if the search decoded it.
    fn search(&self, key: &[u8], seq_limit: u64) -> Result<(usize, Option<RawEntry>), BadBlock> {
        let Range { start: mut low, end: mut high } = self.hint_range(key_prefix(key));
        let mut found = None;
        while low < high {
            let middle = low + (high - low) / 2;
            let raw = self.entry(middle)?;
            let order = self.content[raw.key.clone()].cmp(key);
            if order == Ordering::Less || (order == Ordering::Equal && raw.seq > seq_limit) {
                low = middle + 1;
            } else {
                high = middle;
                found = Some(raw);
            }
        }
        Ok((low, found))
    }

    /// Returns the first entry at or after (`key`, `seq_limit`), if any.
    #[inline]
    pub(crate) fn lower_bound(&self, key: &[u8], seq_limit: u64) -> Result<Option<Hit>, BadBlock> {
        let raw = match self.search(key, seq_limit)? {
            (_, Some(raw)) => raw,
            (at, None) if at < self.count => self.entry(at)?,
            _ => return Ok(None),
        };
        let exact = self.content[raw.key.clone()] == *key;
        Ok(Some(Hit { exact, seq: raw.seq, value: raw.value }))
    }

    pub(crate) fn value_of(&self, hit: &Hit) -> Option<&[u8]> {
        hit.value.clone().map(|range| &self.content[range])
    }

    /// Whether the offsets and hints match the entries. Searches rely on them, but iteration never
    /// reads them, so a scrub must check them explicitly.
    pub(crate) fn is_valid(&self) -> bool {
        let mut at = 0;
        let all = (0..self.count).all(|i| {
            let (Ok(raw), Ok(listed)) = (self.entry_at(at), self.entry(i)) else { return false };
            let hint = &self.content[self.hints_start + 2 * i..][..2];
            let prefix = key_prefix(&self.content[raw.key.clone()]);
            at = raw.end;
            listed.key == raw.key
                && prefix >= self.scale.base
                && self.scale.hint(prefix).is_some_and(|wanted| wanted.to_le_bytes() == *hint)
        });
        all && at == self.hints_start
    }
}
