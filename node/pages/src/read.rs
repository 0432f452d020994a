//! Lookups by key and by rank. Each takes one descent.

use std::ops::Range;

use bytes::Bytes;

use crate::node::{Entry, Node, Slot, Step, Target};
use crate::source::{Pages, Unloaded};
use crate::tree::Tree;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Backward,
}

/// An element while it is visited.
#[derive(Clone, Copy)]
pub struct Element<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    page: &'a Bytes,
}

impl Element<'_> {
    /// Returns its key or value, or a part of one, without copying that.
    pub fn share(&self, part: &[u8]) -> Bytes {
        self.page.slice_ref(part)
    }
}

impl Tree {
    pub fn is_empty(&self) -> bool {
        self.draft.tops().all(|top| top.bytes() == 0)
    }

    /// Returns the number of elements in an index. It needs no page.
    pub fn len(&self, index: usize) -> u64 {
        self.draft.top(index).count()
    }

    pub fn get(
        &self,
        pages: &mut impl Pages,
        index: usize,
        key: &[u8],
    ) -> Result<Option<Bytes>, Unloaded> {
        Ok(self.find(pages, index, Target::Key(key))?.value)
    }

    /// Returns the number of elements with a lower key.
    pub fn rank(&self, pages: &mut impl Pages, index: usize, key: &[u8]) -> Result<u64, Unloaded> {
        Ok(self.find(pages, index, Target::Key(key))?.rank)
    }

    /// Returns a slot whose rank counts from the start of the index.
    pub(crate) fn find(
        &self,
        pages: &mut impl Pages,
        index: usize,
        target: Target<'_>,
    ) -> Result<Slot, Unloaded> {
        let (mut node, mut skipped) = (self.draft.top(index), 0);
        while node.height > 0 {
            let Step { entry, before, .. } = node.step(target.after(skipped));
            (node, skipped) = (self.draft.child(pages, (&node, &entry))?, skipped + before);
        }
        let slot = node.slot(target.after(skipped));
        Ok(Slot { rank: skipped + slot.rank, ..slot })
    }

    /// Visits the elements with these ranks. It goes on after an unloaded page, so that one round of
    /// loads gets a whole level.
    pub fn read(
        &self,
        pages: &mut impl Pages,
        index: usize,
        (ranks, direction): (Range<u64>, Direction),
        mut visit: impl FnMut(Element<'_>),
    ) -> Result<(), Unloaded> {
        self.read_below(pages, &self.draft.top(index), (ranks, direction), &mut visit)
    }

    /// Returns the ranks of the leaf that holds this one.
    pub fn leaf_ranks(
        &self,
        pages: &mut impl Pages,
        index: usize,
        rank: u64,
    ) -> Result<Range<u64>, Unloaded> {
        let (mut node, mut skipped) = (self.draft.top(index), 0);
        while node.height > 0 {
            let Step { entry, before, .. } = node.step(Target::Rank(rank - skipped));
            skipped += before;
            if node.height == 1 {
                return Ok(skipped..skipped + entry.child().count);
            }
            node = self.draft.node(pages, entry.child().page)?;
        }
        Ok(0..node.count())
    }

    fn read_below(
        &self,
        pages: &mut impl Pages,
        node: &Node,
        (ranks, direction): (Range<u64>, Direction),
        visit: &mut impl FnMut(Element<'_>),
    ) -> Result<(), Unloaded> {
        let (parts, mut result) = (overlapping(node, ranks), Ok(()));
        let read_part = |(entry, ranks): (Entry<'_>, Range<u64>)| {
            if node.height == 0 {
                return visit(Element { key: entry.key, value: entry.value, page: &node.page });
            }
            let child = match result {
                Ok(()) => self.draft.child(pages, (node, &entry)),
                Err(Unloaded) => self.draft.node(pages, entry.child().page),
            };
            let read =
                child.and_then(|one| self.read_below(pages, &one, (ranks, direction), visit));
            result = result.and(read);
        };
        match direction {
            Direction::Forward => parts.for_each(read_part),
            Direction::Backward => Vec::from_iter(parts).into_iter().rev().for_each(read_part),
        }
        result
    }
}

/// Returns the entries that hold some of these ranks, each with its own ranks among them.
pub(crate) fn overlapping(
    node: &Node,
    ranks: Range<u64>,
) -> impl Iterator<Item = (Entry<'_>, Range<u64>)> {
    let mut next = 0;
    let parts = node.entries().map_while(move |entry| {
        let (before, count) = (next, entry.count(node.height));
        next += count;
        let end = ranks.end.checked_sub(before)?.min(count);
        Some((entry, ranks.start.saturating_sub(before)..end))
    });
    parts.filter(|(_, own)| !own.is_empty())
}
