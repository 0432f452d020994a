//! Operations on Redis lists.
//!
//! Concurrent changes of a list cannot merge: two pops would return the same item. A list is
//! therefore one value, which only atomic operations change. It ranks and expires exactly like a
//! string, so a plain `SET` or `DEL` is ordered with those operations in the same way.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::execution::{ELEMENT_OVERHEAD_BYTES, Execution, element_size};
use super::index_range::IndexRange;
use super::result::{CommandError, Output};
use crate::version::list_items::{ItemTree, SPACING, evenly_spaced};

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
    /// Returns the positions of an item. It searches at most `depth` items, skips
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
    /// Replaces the item at an index, if there is one.
    Set(i64, Bytes),
    /// Inserts beside the first `pivot`, if there is one.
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

/// The working copy of a list.
#[derive(Debug, Clone, Default)]
pub(super) struct List {
    items: ItemTree,
    bytes: usize,
    /// Set by each operation that changes the list.
    pub is_changed: bool,
}

fn to_usize(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl List {
    pub fn new(items: ItemTree) -> Self {
        let bytes = items.summary().0 + items.len() * ELEMENT_OVERHEAD_BYTES;
        Self { items, bytes, is_changed: false }
    }

    pub fn tree(&self) -> &ItemTree {
        &self.items
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn items(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.items.values()
    }

    pub fn execute(&mut self, op: &ListOp, run: &mut Execution) -> Result<Output, CommandError> {
        Ok(match op {
            ListOp::Length => Output::Done,
            ListOp::Range(range) => {
                let items = self.items.slice(range.within(self.len()));
                Output::Items(items.map(|(_, item)| item.clone()).collect())
            }
            ListOp::Find { item, from, depth, skip, limit } => {
                let found = self.find(item, *from, *depth).skip(to_usize(*skip));
                let found = Vec::from_iter(found.take(to_usize(*limit)).map(|(at, _)| at as u64));
                run.scanned = found.is_empty() && to_usize(*depth) >= self.len();
                Output::Positions(found)
            }
            ListOp::Push(end, items) => {
                run.check_growth(self.bytes, items.iter().map(|item| element_size(item, 0)).sum())?;
                items.iter().for_each(|item| self.push(*end, item));
                Output::Done
            }
            ListOp::Pop(end, count) => {
                Output::Items((0..*count).map_while(|_| self.pop(*end)).collect())
            }
            ListOp::Rotate { from, to } => {
                Output::Item(self.pop(*from).inspect(|item| self.push(*to, item)))
            }
            ListOp::Set(index, item) => {
                let range = IndexRange { start: *index, stop: *index }.within(self.len());
                let Some((&key, old)) = self.items.slice(range).next() else {
                    return Ok(Output::Found(false));
                };
                run.check_growth(self.bytes, item.len().saturating_sub(old.len()))?;
                self.remove(key);
                self.store(key, item);
                Output::Found(true)
            }
            ListOp::Insert { item, pivot, side } => {
                let found = self.find(pivot, ListEnd::Head, u64::MAX).next();
                run.scanned = found.is_none();
                if let Some((index, _)) = found {
                    run.check_growth(self.bytes, element_size(item, 0))?;
                    self.insert(index + usize::from(*side == ListEnd::Tail), item);
                }
                Output::Found(found.is_some())
            }
            ListOp::Remove { item, from, limit } => {
                let found = Vec::from_iter(self.find(item, *from, u64::MAX).take(to_usize(*limit)));
                run.scanned = true;
                found.iter().for_each(|(_, key)| _ = self.remove(*key));
                Output::Count(found.len() as u64)
            }
            ListOp::Trim(range) => {
                let kept = range.within(self.len());
                (kept.end..self.len()).for_each(|_| _ = self.pop(ListEnd::Tail));
                (0..kept.start).for_each(|_| _ = self.pop(ListEnd::Head));
                Output::Done
            }
        })
    }

    /// Returns the index and key of each `item` among the `depth` nearest to one end, nearest
    /// first.
    fn find(&self, item: &Bytes, from: ListEnd, depth: u64) -> impl Iterator<Item = (usize, i64)> {
        let mut all = self.items.iter().enumerate();
        let nearest = (0..depth).map_while(move |_| match from {
            ListEnd::Head => all.next(),
            ListEnd::Tail => all.next_back(),
        });
        nearest.filter_map(move |(index, (key, other))| (other == item).then_some((index, *key)))
    }

    fn key_at(&self, index: usize) -> Option<i64> {
        self.items.at_rank(index).map(|(key, _)| *key)
    }

    fn push(&mut self, end: ListEnd, item: &Bytes) {
        self.insert(if end == ListEnd::Head { 0 } else { self.len() }, item);
    }

    fn pop(&mut self, end: ListEnd) -> Option<Bytes> {
        self.remove(self.key_at(if end == ListEnd::Head {
            0
        } else {
            self.len().checked_sub(1)?
        })?)
    }

    fn insert(&mut self, index: usize, item: &Bytes) {
        let key = match (index.checked_sub(1).and_then(|at| self.key_at(at)), self.key_at(index)) {
            (None, next) => next.map_or(0, |next| next - SPACING),
            (Some(previous), None) => previous + SPACING,
            (Some(previous), Some(next)) if next - previous > 1 => previous.midpoint(next),
            (Some(_), Some(_)) => {
                self.items = evenly_spaced(self.items().cloned());
                return self.insert(index, item);
            }
        };
        self.store(key, item);
    }

    fn store(&mut self, key: i64, item: &Bytes) {
        self.items.insert(key, item.clone());
        (self.bytes, self.is_changed) = (self.bytes + element_size(item, 0), true);
    }

    fn remove(&mut self, key: i64) -> Option<Bytes> {
        let item = self.items.remove(&key)?;
        (self.bytes, self.is_changed) = (self.bytes - element_size(&item, 0), true);
        Some(item)
    }
}
