//! Changes within one leaf at a time. The descent edits nothing, so an unloaded page leaves its part
//! of the tree as it was.

use std::ops::Range;

use bytes::Bytes;

use crate::balance::{Changed, End};
use crate::node::{Node, Step, Target, is_below, put_entry};
use crate::source::{Pages, Unloaded};
use crate::tree::Tree;

/// A change on its way to its leaf.
struct Descent<'a> {
    target: Target<'a>,
    /// Whether the node is the first of its height, and the last.
    is_first: bool,
    is_last: bool,
    /// The keys from this one on belong to later nodes.
    bound: Option<Bytes>,
}

/// The changes to one leaf.
#[derive(Default)]
struct LeafEdits {
    /// Ascending places in the leaf, each with the place of its replacement in `entries`.
    places: Vec<(Range<usize>, Range<usize>)>,
    entries: Vec<u8>,
    elements: i64,
}

impl LeafEdits {
    /// Replaces the entry `at` a place, which is empty if there is none.
    fn push(&mut self, at: Range<usize>, key: &[u8], value: Option<&[u8]>) {
        let start = self.entries.len();
        value.into_iter().for_each(|value| put_entry(&mut self.entries, key, value));
        self.elements += i64::from(value.is_some()) - i64::from(!at.is_empty());
        match self.places.last_mut().filter(|(last, _)| last.end == at.start) {
            Some((last, with)) => (last.end, with.end) = (at.end, self.entries.len()),
            None => self.places.push((at, start..self.entries.len())),
        }
    }
}

impl<'a> Descent<'a> {
    fn new(target: Target<'a>) -> Self {
        Self { target, is_first: true, is_last: true, bound: None }
    }

    /// Returns how many of these sorted keys belong to the node that it has reached.
    fn count_own(&self, keys: &[impl AsRef<[u8]>]) -> usize {
        let is_own = |key: &&[u8]| self.bound.as_ref().is_none_or(|bound| is_below(key, bound));
        1 + keys[1..].iter().map(AsRef::as_ref).take_while(is_own).count()
    }
}

impl Tree {
    /// Lets `change` read and replace the value of each key in a sorted index, given its position in
    /// `keys`. These must be sorted, and may repeat. It takes one descent for each leaf, and skips
    /// the keys of unloaded pages.
    pub fn update(
        &mut self,
        pages: &mut impl Pages,
        (index, keys): (usize, &[impl AsRef<[u8]>]),
        mut change: impl FnMut(usize, &mut Option<Bytes>),
    ) -> Result<(), Unloaded> {
        let (mut done, mut result) = (0, Ok(()));
        while let rest @ [first, ..] = &keys[done..] {
            let mut descent = Descent::new(Target::Key(first.as_ref()));
            let written = self.write(pages, (index, &mut descent), &mut |leaf, descent| {
                let own = &rest[..descent.count_own(rest)];
                edit_keys(leaf, own, |at, value| change(done + at, value))
            });
            (done, result) = (done + descent.count_own(rest), result.and(written));
        }
        result
    }

    /// Inserts values into an index without keys, so that the first has this rank, or else at its
    /// end.
    pub fn insert_at<'a>(
        &mut self,
        pages: &mut impl Pages,
        (index, rank): (usize, Option<u64>),
        mut values: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), Unloaded> {
        self.write(
            pages,
            (index, &mut Descent::new(rank.map_or(Target::End, Target::Gap))),
            &mut |leaf, descent| {
                let (at, mut edits) = (leaf.slot(descent.target).at, LeafEdits::default());
                values.by_ref().for_each(|value| edits.push(at.clone(), b"", Some(value)));
                edits
            },
        )
    }

    /// Replaces or removes a value in an index without keys, and returns the old one.
    pub fn replace_at(
        &mut self,
        pages: &mut impl Pages,
        (index, rank): (usize, u64),
        value: Option<&[u8]>,
    ) -> Result<Bytes, Unloaded> {
        let mut old = Bytes::new();
        self.write(pages, (index, &mut Descent::new(Target::Rank(rank))), &mut |leaf, descent| {
            let (slot, mut edits) = (leaf.slot(descent.target), LeafEdits::default());
            old = slot.value.expect("the rank is before the end");
            if value != Some(&old) {
                edits.push(slot.at, b"", value);
            }
            edits
        })?;
        Ok(old)
    }

    fn write(
        &mut self,
        pages: &mut impl Pages,
        (index, descent): (usize, &mut Descent<'_>),
        edit: &mut dyn FnMut(&Node, &Descent<'_>) -> LeafEdits,
    ) -> Result<(), Unloaded> {
        if let Some(changed) =
            self.write_below(pages, (&mut self.draft.top(index), descent), edit)?
        {
            self.balance_root(pages, index, changed);
        }
        Ok(())
    }

    /// Returns how the node has changed, if it has.
    fn write_below(
        &mut self,
        pages: &mut impl Pages,
        (node, descent): (&mut Node, &mut Descent<'_>),
        edit: &mut dyn FnMut(&Node, &Descent<'_>) -> LeafEdits,
    ) -> Result<Option<Changed>, Unloaded> {
        if node.height == 0 {
            let edits = edit(node, descent);
            return Ok(self.write_leaf(node, descent, &edits));
        }
        let Step { entry, before, next_key } = node.step(descent.target);
        descent.target = descent.target.after(before);
        descent.is_first &= entry.at.start == 0;
        descent.is_last &= next_key.is_none();
        descent.bound = next_key.map(|key| node.page.slice_ref(key)).or(descent.bound.take());
        let (at, mut child) = (entry.at.clone(), self.draft.child(pages, (node, &entry))?);
        let changed = self.write_below(pages, (&mut child, descent), edit)?;
        if let Some(changed) = changed {
            self.balance(pages, (node, at), child, changed);
        }
        Ok(changed)
    }

    fn write_leaf(
        &mut self,
        leaf: &mut Node,
        descent: &Descent<'_>,
        edits: &LeafEdits,
    ) -> Option<Changed> {
        let ((first, _), (last, _)) = edits.places.first().zip(edits.places.last())?;
        let end = match () {
            () if descent.is_last && first.start == leaf.bytes() => Some(End::Last),
            () if descent.is_first && last.end == 0 => Some(End::First),
            () => None,
        };
        let places =
            edits.places.iter().map(|(at, with)| (at.clone(), &edits.entries[with.clone()]));
        let old_bytes = leaf.bytes();
        self.draft.splice_all(leaf, &Vec::from_iter(places));
        Some(Changed { elements: edits.elements, has_shrunk: leaf.bytes() < old_bytes, end })
    }
}

/// Passes over a leaf and over sorted keys together.
fn edit_keys(
    leaf: &Node,
    keys: &[impl AsRef<[u8]>],
    mut change: impl FnMut(usize, &mut Option<Bytes>),
) -> LeafEdits {
    let (mut entries, mut edits, mut position) = (leaf.entries(), LeafEdits::default(), 0);
    let mut next = entries.next();
    for equal in keys.chunk_by(|one, other| one.as_ref() == other.as_ref()) {
        let key = equal[0].as_ref();
        if next.as_ref().is_some_and(|entry| is_below(entry.key, key)) {
            next = entries.find(|entry| !is_below(entry.key, key));
        }
        let start = next.as_ref().map_or(leaf.bytes(), |entry| entry.at.start);
        let found = next.as_ref().filter(|entry| entry.key == key);
        let mut value = found.map(|entry| leaf.page.slice_ref(entry.value));
        (position..position + equal.len()).for_each(|at| change(at, &mut value));
        position += equal.len();
        if value.as_deref() != found.map(|entry| entry.value) {
            edits.push(found.map_or(start..start, |entry| entry.at.clone()), key, value.as_deref());
        }
    }
    edits
}
