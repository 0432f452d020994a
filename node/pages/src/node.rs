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
    pub fn count(&self, height: u8) -> u64 {
        if height == 0 { 1 } else { self.child().count }
    }
}

pub(crate) fn encode_entry(key: &[u8], value: &[u8]) -> Vec<u8> {
    let empty = Vec::with_capacity(key.len() + value.len() + 8);
    [key, value].into_iter().fold(empty, |encoded, bytes| {
        let with_length = postcard::serialize_with_flavor(&bytes.len(), encoded);
        let mut encoded = with_length.expect("a vector takes any number");
        encoded.extend_from_slice(bytes);
        encoded
    })
}

/// Ends early if the bytes are invalid.
pub(crate) fn entries(body: &[u8]) -> impl Iterator<Item = Entry<'_>> + Clone {
    let mut rest = body;
    std::iter::from_fn(move || {
        let start = body.len() - rest.len();
        let (key, value);
        ((key, value), rest) = postcard::take_from_bytes(rest).ok()?;
        Some(Entry { at: start..body.len() - rest.len(), key, value })
    })
}

/// What a descent looks for, relative to the node that it has reached.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    Key(&'a [u8]),
    Rank(u64),
    /// The place before this rank.
    Gap(u64),
}

impl Target<'_> {
    /// Returns the target within a child that has this many elements before it.
    pub fn after(self, before: u64) -> Self {
        match self {
            Self::Key(_) => self,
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

    /// Returns the branch's entry that leads to the target, and the number of elements before it.
    pub fn step(&self, target: Target<'_>) -> (Entry<'_>, u64) {
        let mut rest = self.entries();
        let (mut found, mut before) = (rest.next().expect("a branch has a child"), 0);
        for next in rest {
            let before_next = before + found.child().count;
            match target {
                Target::Key(key) if key < next.key => break,
                Target::Rank(rank) | Target::Gap(rank) if rank < before_next => break,
                _ => (found, before) = (next, before_next),
            }
        }
        (found, before)
    }

    pub fn slot(&self, target: Target<'_>) -> Slot {
        let mut rank = 0;
        for Entry { at, key, value } in self.entries() {
            let is_match = match target {
                Target::Key(wanted) if key >= wanted => key == wanted,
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
