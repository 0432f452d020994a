//! Lookups by key and by rank. Each takes one descent.

use std::ops::Range;

use bytes::Bytes;

use crate::node::{Entry, Node, Slot, Target};
use crate::source::{Pages, Unloaded};
use crate::tree::Tree;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Backward,
}

impl Tree {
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
            let (entry, before) = node.step(target.after(skipped));
            (node, skipped) = (self.draft.node(pages, entry.child().page)?, skipped + before);
        }
        let slot = node.slot(target.after(skipped));
        Ok(Slot { rank: skipped + slot.rank, ..slot })
    }

    /// Visits the key and the value of the elements with these ranks. It goes on after an unloaded
    /// page, so that one round of loads gets a whole level.
    pub fn read(
        &self,
        pages: &mut impl Pages,
        index: usize,
        (ranks, direction): (Range<u64>, Direction),
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), Unloaded> {
        self.read_below(pages, &self.draft.top(index), (ranks, direction), &mut visit)
    }

    fn read_below(
        &self,
        pages: &mut impl Pages,
        node: &Node,
        (ranks, direction): (Range<u64>, Direction),
        visit: &mut impl FnMut(&[u8], &[u8]),
    ) -> Result<(), Unloaded> {
        let mut parts = Vec::from_iter(overlapping(node, ranks));
        if direction == Direction::Backward {
            parts.reverse();
        }
        let mut result = Ok(());
        for (entry, ranks) in parts {
            if node.height == 0 {
                visit(entry.key, entry.value);
                continue;
            }
            let child = self.draft.node(pages, entry.child().page);
            let read =
                child.and_then(|one| self.read_below(pages, &one, (ranks, direction), visit));
            result = result.and(read);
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
