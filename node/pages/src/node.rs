//! Leaves and branches, which are both a sequence of entries with a key and a value.
//!
//! A branch's key is the lower bound of a child, and is ignored in its first entry. Entries have no
//! table of offsets, since an insertion would change all of it and make its splice large.

use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::source::PageRef;

pub(crate) const CHILD_BYTES: usize = 32;

/// The value of a branch's entry.
#[derive(Clone, Copy)]
pub(crate) struct Child {
    pub page: PageRef,
    /// The elements below it.
    pub count: u64,
}

impl Child {
    pub fn encode(self) -> [u8; CHILD_BYTES] {
        let mut bytes = [0; CHILD_BYTES];
        bytes[..8].copy_from_slice(&self.page.number.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.count.to_le_bytes());
        bytes[16..].copy_from_slice(&self.page.version.to_le_bytes());
        bytes
    }
}

#[derive(Clone)]
pub(crate) struct Entry<'a> {
    /// Its place among the node's bytes.
    pub at: Range<usize>,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

impl Entry<'_> {
    pub fn child(&self) -> Child {
        let mut value = self.value;
        let (number, count) = (value.get_u64_le(), value.get_u64_le());
        Child { page: PageRef { number, version: value.get_u128_le() }, count }
    }

    /// Returns the number of elements that it stands for in a node of this height.
    #[inline(always)]
    pub fn count(&self, height: u8) -> u64 {
        if height == 0 { 1 } else { (&self.value[8..16]).get_u64_le() }
    }
}

/// Appends an entry.
pub(crate) fn put_entry(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    out.reserve(key.len() + value.len() + 8);
    for bytes in [key, value] {
        let with_length = postcard::serialize_with_flavor(&bytes.len(), std::mem::take(out));
        *out = with_length.expect("a vector takes any number");
        out.extend_from_slice(bytes);
    }
}

pub(crate) fn encode_entry(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    put_entry(&mut encoded, key, value);
    encoded
}

/// Splits off a key or a value. Every descent passes over hundreds, and most are short.
#[inline(always)]
fn take_part(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes.split_first()? {
        (length @ ..0x80, rest) => rest.split_at_checked(usize::from(*length)),
        _ => postcard::take_from_bytes(bytes).ok(),
    }
}

/// Ends early if the bytes are invalid.
#[inline(always)]
pub(crate) fn entries(body: &[u8]) -> impl Iterator<Item = Entry<'_>> + Clone {
    let mut rest = body;
    std::iter::from_fn(
        #[inline(always)]
        move || {
            let (start, (key, after)) = (body.len() - rest.len(), take_part(rest)?);
            let value;
            (value, rest) = take_part(after)?;
            Some(Entry { at: start..body.len() - rest.len(), key, value })
        },
    )
}

/// Compares two keys. Their first bytes mostly decide, which saves a call.
#[inline(always)]
pub(crate) fn is_below(key: &[u8], other: &[u8]) -> bool {
    match (key.first_chunk(), other.first_chunk()) {
        (Some(start), Some(other)) if start != other => {
            u32::from_be_bytes(*start) < u32::from_be_bytes(*other)
        }
        _ => key < other,
    }
}

/// What a descent looks for, relative to the node that it has reached.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    Key(&'a [u8]),
    Rank(u64),
    /// The place before this rank.
    Gap(u64),
    /// The place after the last element.
    End,
}

impl Target<'_> {
    /// Returns the target within a child that has this many elements before it.
    pub fn after(self, before: u64) -> Self {
        match self {
            Self::Key(_) | Self::End => self,
            Self::Rank(rank) => Self::Rank(rank - before),
            Self::Gap(rank) => Self::Gap(rank - before),
        }
    }
}

/// Where a target is in a leaf, or would be.
pub(crate) struct Slot {
    /// Empty if there is no element.
    pub at: Range<usize>,
    pub rank: u64,
    pub value: Option<Bytes>,
}

/// The way from a branch towards a target.
pub(crate) struct Step<'a> {
    pub entry: Entry<'a>,
    /// The elements below the earlier entries.
    pub before: u64,
    pub next_key: Option<&'a [u8]>,
}

/// All of a page but its first byte, or one index's part of a root.
#[derive(Clone)]
pub(crate) struct Node {
    pub number: u64,
    pub page: Bytes,
    pub span: Range<usize>,
    /// 0 for a leaf.
    pub height: u8,
}

impl Node {
    pub fn of_page(number: u64, page: Bytes) -> Self {
        Self { number, span: 1..page.len(), height: page[0], page }
    }

    pub fn body(&self) -> &[u8] {
        &self.page[self.span.clone()]
    }

    pub fn bytes(&self) -> usize {
        self.span.len()
    }

    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> + Clone {
        entries(self.body())
    }

    pub fn count(&self) -> u64 {
        self.entries().map(|entry| entry.count(self.height)).sum()
    }

    /// Finds the branch's entry that leads to the target.
    pub fn step(&self, target: Target<'_>) -> Step<'_> {
        let mut rest = self.entries();
        let (mut entry, mut before) = (rest.next().expect("a branch has a child"), 0);
        for next in rest {
            let before_next = before + entry.count(1);
            let is_found = match target {
                Target::Key(key) => is_below(key, next.key),
                Target::Rank(rank) | Target::Gap(rank) => rank < before_next,
                Target::End => false,
            };
            if is_found {
                return Step { entry, before, next_key: Some(next.key) };
            }
            (entry, before) = (next, before_next);
        }
        Step { entry, before, next_key: None }
    }

    pub fn slot(&self, target: Target<'_>) -> Slot {
        let mut rank = 0;
        for Entry { at, key, value } in
            self.entries().take_while(|_| !matches!(target, Target::End))
        {
            let is_match = match target {
                Target::Key(wanted) if !is_below(key, wanted) => key == wanted,
                Target::Rank(wanted) if rank == wanted => true,
                Target::Gap(wanted) if rank == wanted => false,
                _ => {
                    rank += 1;
                    continue;
                }
            };
            let value = is_match.then(|| self.page.slice_ref(value));
            return Slot { at: if is_match { at } else { at.start..at.start }, rank, value };
        }
        Slot { at: self.bytes()..self.bytes(), rank, value: None }
    }
}
