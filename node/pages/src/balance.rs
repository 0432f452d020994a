//! Splits and merges nodes after a change, and brings their parents up to date.
//!
//! A merge is left out if its neighbour is unloaded, so nothing here can fail. The larger part of a
//! split or merge keeps its page, which keeps the splices small.

use std::ops::Range;

use crate::node::{CHILD_BYTES, Child, Entry, Node, encode_entry, entries};
use crate::source::{PageRef, Pages};
use crate::tree::Tree;

/// An end of a whole index.
#[derive(Clone, Copy)]
pub(crate) enum End {
    First,
    Last,
}

/// What has happened below a node.
#[derive(Clone, Copy)]
pub(crate) struct Changed {
    /// How many more it has.
    pub elements: i64,
    pub has_shrunk: bool,
    /// Where an element was added, if at an end. More will follow there, so the rest stays full.
    pub end: Option<End>,
}

impl Tree {
    /// Returns the value of the entry for a page that this request has changed.
    pub(crate) fn child(&self, number: u64, count: u64) -> [u8; CHILD_BYTES] {
        Child { page: PageRef { number, version: self.version }, count }.encode()
    }

    /// Takes a changed child, whose entry is `at` in its parent.
    pub(crate) fn balance(
        &mut self,
        pages: &mut impl Pages,
        (parent, at): (&mut Node, Range<usize>),
        child: Node,
        changed: Changed,
    ) {
        if child.bytes() == 0 {
            self.draft.delete(child.number);
            return self.draft.splice(parent, at, b"");
        }
        let entry = entries(&parent.body()[at.clone()]).next().expect("the child has an entry");
        if child.bytes() > self.page_bytes {
            let parts = self.split(entry.key, child, changed.end);
            return self.draft.splice(parent, at, &parts);
        }
        let count = entry.child().count.strict_add_signed(changed.elements);
        let value = self.child(child.number, count);
        self.draft.splice(parent, at.end - CHILD_BYTES..at.end, &value);
        if changed.has_shrunk && child.bytes() < self.page_bytes / 4 {
            self.merge(pages, parent, at);
        }
    }

    /// Returns the entries that replace the one with `key` in the node's parent.
    fn split(&mut self, key: &[u8], mut node: Node, end: Option<End>) -> Vec<u8> {
        let whole = node.clone();
        let (all, mut parts) = (Vec::from_iter(whole.entries()), Vec::new());
        // A branch with long keys may be oversized, or the tree could grow without branching.
        let least = if whole.height == 0 { 1 } else { 2 };
        cut(&all, (least, self.page_bytes), end, &mut parts);
        let kept = parts.iter().map(|part| span(part)).max_by_key(Range::len).expect("a part");
        let (mut replacement, mut last_key) = (Vec::new(), None);
        for part in parts {
            let number = match span(part) {
                at if at == kept => whole.number,
                at => self.draft.add_node(whole.height, &whole.body()[at]).number,
            };
            let key = match last_key.replace(part[part.len() - 1].key) {
                None => key,
                Some(below) if whole.height == 0 => separator(below, part[0].key),
                Some(_) => part[0].key,
            };
            let count = part.iter().map(|entry| entry.count(whole.height)).sum();
            replacement.extend(encode_entry(key, &self.child(number, count)));
        }
        self.draft.splice_all(&mut node, &[(0..kept.start, b""), (kept.end..whole.bytes(), b"")]);
        replacement
    }

    /// Merges a child with the one before it, or else the one after it, if they fit a page.
    fn merge(&mut self, pages: &mut impl Pages, parent: &mut Node, at: Range<usize>) {
        let whole = parent.clone();
        let mut pairs = whole.entries().zip(whole.entries().skip(1));
        let Some((first, second)) = pairs.find(|(_, second)| second.at.end >= at.end) else {
            return;
        };
        let nodes = [&first, &second].map(|entry| self.draft.node(pages, entry.child().page));
        let [Ok(mut left), Ok(mut right)] = nodes else { return };
        // The first key of a branch means nothing, so the one from its parent takes its place.
        let (seam, replaced) = match right.entries().next().filter(|_| right.height > 0) {
            Some(entry) => (encode_entry(second.key, entry.value), entry.at.end),
            None => (Vec::new(), 0),
        };
        if left.bytes() + seam.len() + right.bytes() - replaced > self.page_bytes {
            return;
        }
        let (kept, deleted) = if left.bytes() >= right.bytes() {
            let (end, rest) = (left.bytes(), [&seam, &right.body()[replaced..]].concat());
            self.draft.splice(&mut left, end..end, &rest);
            (left, right)
        } else {
            self.draft.splice(&mut right, 0..replaced, &[left.body(), &seam].concat());
            (right, left)
        };
        self.draft.delete(deleted.number);
        let value = self.child(kept.number, first.child().count + second.child().count);
        self.draft.splice(parent, first.at.end - CHILD_BYTES..second.at.end, &value);
    }

    fn tops_bytes(&self) -> usize {
        self.draft.tops().map(|top| top.bytes()).sum()
    }

    /// Moves tops out of a full root, or the only child of the changed one into a half-empty root.
    pub(crate) fn balance_root(&mut self, pages: &mut impl Pages, index: usize, changed: Changed) {
        let can_move = |top: &Node| top.entries().nth(usize::from(top.height > 0)).is_some();
        while self.tops_bytes() > self.page_bytes
            && let Some(mut top) = self.draft.tops().filter(can_move).max_by_key(Node::bytes)
        {
            let end = changed.end.filter(|_| top.span == self.draft.top(index).span);
            let child = self.draft.add_node(top.height, top.body());
            let (height, body) = (top.height + 1, self.split(b"", child, end));
            self.draft.replace_top(&mut top, height, &body);
        }
        let mut top = self.draft.top(index);
        if top.bytes() == 0 {
            self.draft.replace_top(&mut top, 0, b"");
        }
        while changed.has_shrunk
            && let Some(only) = only_child(&top)
            && let Ok(child) = self.draft.node(pages, only)
            && (child.bytes() <= top.bytes()
                || self.tops_bytes() - top.bytes() + child.bytes() <= self.page_bytes / 2)
        {
            self.draft.replace_top(&mut top, child.height, child.body());
            self.draft.delete(child.number);
        }
    }
}

fn only_child(node: &Node) -> Option<PageRef> {
    let first = node.entries().next()?;
    (node.height > 0 && first.at.end == node.bytes()).then(|| first.child().page)
}

fn span(part: &[Entry<'_>]) -> Range<usize> {
    part[0].at.start..part[part.len() - 1].at.end
}

/// Cuts entries into parts of at most `max_bytes`, unless one would have fewer than `least`. After
/// additions at an end, all but the part at that end are full.
fn cut<'a>(
    all: &'a [Entry<'a>],
    (least, max_bytes): (usize, usize),
    end: Option<End>,
    parts: &mut Vec<&'a [Entry<'a>]>,
) {
    let whole = span(all);
    if whole.len() <= max_bytes || all.len() < 2 * least {
        return parts.push(all);
    }
    let fits = |part: &[Entry<'_>]| part.len() <= least || span(part).len() <= max_bytes;
    let mut rest = all;
    match end {
        Some(End::Last) => {
            while let Some(count) =
                (1..=rest.len()).take_while(|count| fits(&rest[..*count])).last()
            {
                parts.extend(rest.split_off(..count));
            }
        }
        Some(End::First) => {
            while let Some(at) = (0..rest.len()).rev().take_while(|at| fits(&rest[*at..])).last() {
                parts.extend(rest.split_off(at..));
            }
            parts.reverse();
        }
        None => {
            let is_left = |one: &Entry<'_>| one.at.start + one.at.end < whole.start + whole.end;
            let (left, right) =
                all.split_at(all.partition_point(is_left).clamp(least, all.len() - least));
            cut(left, (least, max_bytes), None, parts);
            cut(right, (least, max_bytes), None, parts);
        }
    }
}

/// Returns the shortest start of `above` that is above `below`, or nothing if both are empty.
fn separator<'a>(below: &[u8], above: &'a [u8]) -> &'a [u8] {
    let shared = below.iter().zip(above).take_while(|(one, other)| one == other).count();
    &above[..above.len().min(shared + 1)]
}
