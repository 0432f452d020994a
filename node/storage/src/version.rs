//! One change of a key, as memtables and tables hold it.
//!
//! A change is a whole value, an erase marker, or a *fragment* that was appended to the value. A
//! fragment names its predecessor by sequence number, so a missing one is always noticed.
//!
//! A *splice* is a fragment that also replaces the beginning of the value. Its bytes are `cut u32 |
//! head length u32 | head | tail`, little endian: it appends the tail, and then replaces the first
//! `cut` bytes with the head.

use bytes::{Buf, Bytes};
use std::collections::VecDeque;

/// Marks a fragment in the sequence number of a table's entry.
pub(crate) const FRAGMENT_BIT: u64 = 1 << 63;
/// Marks a splice in [`Version::predecessor`].
pub(crate) const SPLICE_BIT: u64 = 1 << 63;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) sequence: u64,
    /// `None` is an erase marker.
    pub(crate) value: Option<Bytes>,
    /// For a fragment, the sequence number of the version that it extends, with [`SPLICE_BIT`]
    /// for a splice. Otherwise 0.
    pub(crate) predecessor: u64,
}

impl Version {
    /// The version of a key that was never stored.
    pub(crate) const ABSENT: Self = Self::whole(0, None);

    pub(crate) const fn whole(sequence: u64, value: Option<Bytes>) -> Self {
        Self { sequence, value, predecessor: 0 }
    }

    /// Stands in a [`Merge`](crate::merge::Merge) for a version whose value is too large to be held
    /// until its turn. The next item of its run is that version.
    pub(crate) const fn deferred(sequence: u64) -> Self {
        Self { sequence, value: None, predecessor: u64::MAX }
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.is_fragment() && self.value.is_none()
    }

    /// Reads the output of [`encode_fragment`]. A truncated one extends nothing that exists.
    pub(crate) fn fragment(sequence: u64, encoded: &Bytes) -> Self {
        let predecessor =
            encoded.first_chunk().map_or(u64::MAX, |first| u64::from_le_bytes(*first));
        Self { sequence, value: Some(encoded.slice(encoded.len().min(8)..)), predecessor }
    }

    #[inline]
    pub(crate) fn from_table_entry(seq: u64, value: Option<Bytes>) -> Self {
        match seq & FRAGMENT_BIT {
            0 => Self::whole(seq, value),
            _ => Self::fragment(seq & !FRAGMENT_BIT, &value.unwrap_or_default()),
        }
    }

    pub(crate) fn is_fragment(&self) -> bool {
        self.predecessor != 0
    }

    pub(crate) fn is_splice(&self) -> bool {
        self.predecessor & SPLICE_BIT != 0
    }

    /// Returns the sequence number of the version that a fragment extends.
    pub(crate) fn extends(&self) -> u64 {
        self.predecessor & !SPLICE_BIT
    }

    /// Joins predecessors for as long as `older` returns the version with the sequence number
    /// that it is given. The result is still a fragment unless that reaches a whole value.
    pub(crate) fn joined(self, mut older: impl FnMut(u64) -> Option<Self>) -> Self {
        let (mut extends, mut chain) = (self.extends(), Vec::new());
        while extends != 0
            && let Some(version) = older(extends)
            && version.sequence == extends
            && version.extends() < extends
            && let Some(splice) = Splice::of(&version)
        {
            chain.push(splice);
            extends = version.extends();
        }
        if chain.is_empty() {
            return self;
        }
        let Some(own) = Splice::of(&self) else { return self };
        let (mut cut, mut head, mut tail) = (0, VecDeque::new(), VecDeque::new());
        for splice in chain.into_iter().rev().chain([own]) {
            cut += cut_front(&mut head, splice.cut);
            if !splice.head.is_empty() {
                head.push_front(splice.head);
            }
            tail.push_back(splice.tail);
        }
        if extends == 0 {
            cut_front(&mut tail, cut);
        } else if cut > 0 || !head.is_empty() {
            head.push_front(splice_header(cut, head.iter().map(Bytes::len).sum()));
            extends |= SPLICE_BIT;
        }
        let value = Vec::from_iter(head.into_iter().chain(tail)).concat();
        Self { sequence: self.sequence, value: Some(value.into()), predecessor: extends }
    }
}

/// Any version as a splice. A whole value is the tail of an empty one.
struct Splice {
    cut: usize,
    head: Bytes,
    tail: Bytes,
}

impl Splice {
    /// Returns `None` for an erase marker or a malformed splice.
    fn of(version: &Version) -> Option<Self> {
        let mut tail = version.value.clone()?;
        if !version.is_splice() {
            return Some(Self { cut: 0, head: Bytes::new(), tail });
        }
        let cut = tail.try_get_u32_le().ok()? as usize;
        let length = tail.try_get_u32_le().ok()? as usize;
        let head = (length <= tail.len()).then(|| tail.split_to(length))?;
        Some(Self { cut, head, tail })
    }
}

/// Removes the first `bytes` of `pieces`, and returns by how many they fell short.
fn cut_front(pieces: &mut VecDeque<Bytes>, mut bytes: usize) -> usize {
    while let Some(piece) = pieces.pop_front_if(|piece| piece.len() <= bytes) {
        bytes -= piece.len();
    }
    if let Some(piece) = pieces.front_mut() {
        piece.advance(std::mem::take(&mut bytes));
    }
    bytes
}

fn splice_header(cut: usize, head_bytes: usize) -> Bytes {
    [cut as u32, head_bytes as u32].map(u32::to_le_bytes).concat().into()
}

/// Returns the length of the end that two values have in common.
pub fn shared_end_bytes(old: &[u8], new: &[u8]) -> usize {
    const BLOCK: usize = 128;
    let blocks = old.rchunks_exact(BLOCK).zip(new.rchunks_exact(BLOCK));
    let matched = BLOCK * blocks.take_while(|(old, new)| old == new).count();
    let bytes = old.iter().rev().zip(new.iter().rev()).skip(matched);
    matched + bytes.take_while(|(old, new)| old == new).count()
}

/// Returns the splice that turns `old` into `new`.
pub(crate) fn encode_splice(old: &[u8], new: &[u8]) -> Bytes {
    let shared = shared_end_bytes(old, new);
    let head = &new[..new.len() - shared];
    [&splice_header(old.len() - shared, head.len()), head].concat().into()
}

/// Returns a fragment as the log and tables store it.
pub(crate) fn encode_fragment(predecessor: u64, bytes: &[u8]) -> Vec<u8> {
    [&predecessor.to_le_bytes(), bytes].concat()
}
