//! Changes of one element. The descent edits nothing, so an unloaded page leaves the tree as it was.

use bytes::Bytes;

use crate::balance::{Changed, End};
use crate::node::{Node, Slot, Target, encode_entry};
use crate::source::{Pages, Unloaded};
use crate::tree::Tree;

/// A change on its way to its leaf.
#[derive(Clone, Copy)]
struct Write<'a> {
    target: Target<'a>,
    /// Absent for a removal.
    value: Option<&'a [u8]>,
    /// Whether the node is the first of its height, and the last.
    is_first: bool,
    is_last: bool,
}

impl Tree {
    /// Sets the value of a key in a sorted index, and returns the old one.
    pub fn put(
        &mut self,
        pages: &mut impl Pages,
        index: usize,
        (key, value): (&[u8], &[u8]),
    ) -> Result<Option<Bytes>, Unloaded> {
        self.write(pages, index, Target::Key(key), Some(value))
    }

    /// Removes a key from a sorted index, and returns its value.
    pub fn remove(
        &mut self,
        pages: &mut impl Pages,
        index: usize,
        key: &[u8],
    ) -> Result<Option<Bytes>, Unloaded> {
        self.write(pages, index, Target::Key(key), None)
    }

    /// Inserts a value into an index without keys, so that it has this rank.
    pub fn insert_at(
        &mut self,
        pages: &mut impl Pages,
        index: usize,
        (rank, value): (u64, &[u8]),
    ) -> Result<(), Unloaded> {
        assert!(rank <= self.len(index), "the rank is beyond the end");
        self.write(pages, index, Target::Gap(rank), Some(value)).map(drop)
    }

    /// Replaces a value in an index without keys.
    pub fn replace_at(
        &mut self,
        pages: &mut impl Pages,
        index: usize,
        (rank, value): (u64, &[u8]),
    ) -> Result<(), Unloaded> {
        assert!(rank < self.len(index), "the rank is beyond the end");
        self.write(pages, index, Target::Rank(rank), Some(value)).map(drop)
    }

    fn write(
        &mut self,
        pages: &mut impl Pages,
        index: usize,
        target: Target<'_>,
        value: Option<&[u8]>,
    ) -> Result<Option<Bytes>, Unloaded> {
        let write = Write { target, value, is_first: true, is_last: true };
        let (old, changed) = self.write_below(pages, &mut self.draft.top(index), write)?;
        if let Some(changed) = changed {
            self.balance_root(pages, index, changed);
        }
        Ok(old)
    }

    /// Returns the old value, and how the node has changed if it has.
    fn write_below(
        &mut self,
        pages: &mut impl Pages,
        node: &mut Node,
        write: Write<'_>,
    ) -> Result<(Option<Bytes>, Option<Changed>), Unloaded> {
        if node.height == 0 {
            return Ok(self.write_leaf(node, write));
        }
        let (entry, before) = node.step(write.target);
        let (at, mut child) = (entry.at.clone(), self.draft.node(pages, entry.child().page)?);
        let below = Write {
            target: write.target.after(before),
            is_first: write.is_first && at.start == 0,
            is_last: write.is_last && at.end == node.bytes(),
            ..write
        };
        let (old, changed) = self.write_below(pages, &mut child, below)?;
        if let Some(changed) = changed {
            self.balance(pages, (node, at), child, changed);
        }
        Ok((old, changed))
    }

    fn write_leaf(
        &mut self,
        leaf: &mut Node,
        write: Write<'_>,
    ) -> (Option<Bytes>, Option<Changed>) {
        let Slot { at, value: old, .. } = leaf.slot(write.target);
        if old.as_deref() == write.value {
            return (old, None);
        }
        let key = if let Target::Key(key) = write.target { key } else { b"" };
        let entry = write.value.map(|value| encode_entry(key, value)).unwrap_or_default();
        let changed = Changed {
            elements: i64::from(write.value.is_some()) - i64::from(old.is_some()),
            has_shrunk: entry.len() < at.len(),
            end: match () {
                () if write.is_last && at.start == leaf.bytes() => Some(End::Last),
                () if write.is_first && at.end == 0 => Some(End::First),
                () => None,
            },
        };
        self.draft.splice(leaf, at, &entry);
        (old, Some(changed))
    }
}
