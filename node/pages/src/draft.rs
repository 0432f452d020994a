//! The pages that a request has changed. Each edit copies its page, so the stored ones stay intact.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::node::{Entry, Node};
use crate::root::{self, LENGTH_BYTES, NEXT_NUMBER};
use crate::source::{PageRef, Pages, Unloaded};
use crate::splice::Splice;

/// The first number after that of the tree's own root.
pub(crate) const FIRST_NUMBER: u64 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PageChange {
    Put {
        page: Bytes,
        /// Leads from the stored page to this one. Absent if that would save nothing.
        splice: Option<Splice>,
    },
    Delete,
}

#[derive(Clone, Debug)]
pub(crate) struct Draft {
    root: (u64, Bytes),
    changes: BTreeMap<u64, PageChange>,
    /// The numbers that this request has given out.
    new: Range<u64>,
}

impl Draft {
    pub fn new(number: u64, root: Bytes) -> Self {
        let next = (&root[NEXT_NUMBER]).get_u64_le();
        Self { root: (number, root), changes: BTreeMap::new(), new: next..next }
    }

    pub fn root(&self) -> (u64, &Bytes) {
        (self.root.0, &self.root.1)
    }

    pub fn next_number(&self) -> u64 {
        self.new.end
    }

    pub fn tops(&self) -> impl Iterator<Item = Node> {
        root::tops(self.root.0, &self.root.1)
    }

    pub fn top(&self, index: usize) -> Node {
        self.tops().nth(index).expect("the tree has this index")
    }

    pub fn node(&self, pages: &mut impl Pages, page: PageRef) -> Result<Node, Unloaded> {
        let bytes = match self.changes.get(&page.number) {
            Some(PageChange::Put { page, .. }) => page.clone(),
            Some(PageChange::Delete) => unreachable!("no branch names a deleted page"),
            None => pages.get(page).ok_or(Unloaded)?,
        };
        Ok(Node::of_page(page.number, bytes))
    }

    /// Like [`Self::node`], and reads ahead if the child is an unloaded leaf.
    pub fn child(
        &self,
        pages: &mut impl Pages,
        (parent, entry): (&Node, &Entry<'_>),
    ) -> Result<Node, Unloaded> {
        let child = self.node(pages, entry.child().page);
        if child.is_err() && parent.height == 1 {
            let (count, all) = (pages.read_ahead(), Vec::from_iter(parent.entries()));
            let at = all.partition_point(|other| other.at.start < entry.at.start);
            for other in &all[at.saturating_sub(count)..all.len().min(at + count + 1)] {
                _ = self.node(pages, other.child().page);
            }
        }
        child
    }

    /// Stores a page whole.
    pub fn put(&mut self, number: u64, page: Bytes) {
        self.changes.insert(number, PageChange::Put { page, splice: None });
    }

    /// Returns the number of a new page.
    pub fn add(&mut self, page: Bytes) -> u64 {
        // An inline root is not stored as a page, so a splice would have no base.
        if self.new.end == FIRST_NUMBER {
            self.put(self.root.0, self.root.1.clone());
        }
        self.put(self.new.end, page);
        self.new.end += 1;
        self.new.end - 1
    }

    pub fn add_node(&mut self, height: u8, body: &[u8]) -> Node {
        let page = Bytes::from([&[height], body].concat());
        Node::of_page(self.add(page.clone()), page)
    }

    pub fn delete(&mut self, number: u64) {
        match self.new.contains(&number) {
            true => self.changes.remove(&number),
            false => self.changes.insert(number, PageChange::Delete),
        };
    }

    /// Replaces ascending ranges of a page, which must be current, and returns the result.
    fn edit<'a>(
        &mut self,
        (number, old): (u64, &Bytes),
        edits: impl DoubleEndedIterator<Item = (Range<usize>, &'a [u8])> + Clone,
    ) -> Bytes {
        let edits = edits.filter(|(range, with)| old[range.clone()] != **with);
        let Some(added) = edits.clone().map(|(_, with)| with.len()).reduce(|a, b| a + b) else {
            return old.clone();
        };
        let removed: usize = edits.clone().map(|(range, _)| range.len()).sum();
        let (mut page, mut done) = (Vec::with_capacity(old.len() + added - removed), 0);
        for (range, with) in edits.clone() {
            page.extend_from_slice(&old[done..range.start]);
            page.extend_from_slice(with);
            done = range.end;
        }
        page.extend_from_slice(&old[done..]);
        let page = Bytes::from(page);
        let mut splice = match self.changes.remove(&number) {
            Some(PageChange::Put { splice, .. }) => splice,
            _ => Some(Splice::default()),
        };
        splice.take_if(|splice| splice.bytes() + added >= page.len());
        if let Some(splice) = &mut splice {
            edits.rev().for_each(|(range, with)| splice.push(range, with));
        }
        self.changes.insert(number, PageChange::Put { page: page.clone(), splice });
        if number == self.root.0 {
            self.root.1 = page.clone();
        }
        page
    }

    pub fn edit_root(&mut self, range: Range<usize>, with: &[u8]) {
        let (number, root) = self.root.clone();
        self.edit((number, &root), [(range, with)].into_iter());
    }

    /// Replaces a range of a node's body.
    pub fn splice(&mut self, node: &mut Node, range: Range<usize>, with: &[u8]) {
        self.splice_all(node, &[(range, with)]);
    }

    /// Replaces ascending ranges of a node's body.
    pub fn splice_all(&mut self, node: &mut Node, edits: &[(Range<usize>, &[u8])]) {
        let start = node.span.start;
        for (range, with) in edits {
            node.span.end = node.span.end + with.len() - range.len();
        }
        let length = root::encode_length(node.bytes());
        let of_top =
            (node.number == self.root.0).then(|| (start - LENGTH_BYTES..start, &length[..]));
        let edits = edits.iter().map(|(at, with)| (start + at.start..start + at.end, *with));
        node.page = self.edit((node.number, &node.page), of_top.into_iter().chain(edits));
    }

    pub fn replace_top(&mut self, top: &mut Node, height: u8, body: &[u8]) {
        self.splice(top, 0..top.bytes(), body);
        let at = top.span.start - LENGTH_BYTES - 1;
        top.page = self.edit((top.number, &top.page), [(at..at + 1, &[height][..])].into_iter());
        top.height = height;
    }

    pub fn finish(mut self) -> BTreeMap<u64, PageChange> {
        if self.changes.get(&self.root.0) != Some(&PageChange::Delete) {
            self.edit_root(NEXT_NUMBER, &self.new.end.to_le_bytes());
        }
        self.changes
    }
}
