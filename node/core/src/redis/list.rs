//! Operations and the stored form of Redis lists.
//!
//! Concurrent changes of a list cannot merge: two pops would return the same item. A list is
//! therefore one value, which only atomic operations change. It ranks and expires exactly like a
//! string, so a plain `SET` or `DEL` is ordered with those operations in the same way.
//!
//! ```text
//! list = (length item)*        length in LEB128
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::sorted_set::IndexRange;
use crate::version::reader::{Reader, put_number};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListEnd {
    Head,
    Tail,
}

/// An operation on a list. The order of the variants is the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListOp {
    /// Changes nothing. Every result has the length.
    Length,
    Range(IndexRange),
    /// Returns the positions of an item as decimal text. It searches at most `depth` items, skips
    /// `skip` matches, and returns at most `limit`.
    Find {
        item: Bytes,
        from: ListEnd,
        depth: u64,
        skip: u64,
        limit: u64,
    },
    Push(ListEnd, Vec<Bytes>),
    Pop(ListEnd, u64),
    /// Pops an item, returns it, and pushes it again.
    Rotate {
        from: ListEnd,
        to: ListEnd,
    },
    /// Replaces the item at an index. The count is 0 if there is none.
    Set(i64, Bytes),
    /// Inserts beside the first `pivot`. The count is 0 if there is none.
    Insert {
        item: Bytes,
        pivot: Bytes,
        side: ListEnd,
    },
    /// Removes and counts at most `limit` occurrences.
    Remove {
        item: Bytes,
        from: ListEnd,
        limit: u64,
    },
    Trim(IndexRange),
}

impl ListOp {
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Length | Self::Range(_) | Self::Find { .. })
    }

    /// Returns the items that the operation stores.
    pub fn new_items(&self) -> &[Bytes] {
        match self {
            Self::Push(_, items) => items,
            Self::Set(_, item) | Self::Insert { item, .. } => std::slice::from_ref(item),
            _ => &[],
        }
    }
}

pub(crate) fn encode<'a>(items: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
    let mut out = Vec::with_capacity(items.clone().map(|item| item.len() + 2).sum());
    for item in items {
        put_number(&mut out, item.len() as u64);
        out.extend_from_slice(item);
    }
    out.into()
}

/// Returns the items of a stored list, which share its memory.
pub fn decode(list: &Bytes) -> impl Iterator<Item = Bytes> + '_ {
    let mut reader = Reader::shared(list);
    std::iter::from_fn(move || reader.value("a list").ok())
}
