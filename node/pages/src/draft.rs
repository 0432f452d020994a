//! The pages that a request has changed. Each edit copies its page, so the stored ones stay intact.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::node::Node;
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

    /// Replaces a range of a page, which must be current, and returns the result.
    fn edit(&mut self, number: u64, old: &Bytes, range: Range<usize>, with: &[u8]) -> Bytes {
        if old[range.clone()] == *with {
            return old.clone();
        }
        let page = Bytes::from([&old[..range.start], with, &old[range.end..]].concat());
        let mut splice = match self.changes.remove(&number) {
            Some(PageChange::Put { splice, .. }) => splice,
            _ => Some(Splice::default()),
        };
        splice.iter_mut().for_each(|splice| splice.push(range.clone(), with));
        splice.take_if(|splice| splice.bytes() >= page.len());
        self.changes.insert(number, PageChange::Put { page: page.clone(), splice });
        if number == self.root.0 {
            self.root.1 = page.clone();
        }
        page
    }

    pub fn edit_root(&mut self, range: Range<usize>, with: &[u8]) {
        let (number, root) = self.root.clone();
        self.edit(number, &root, range, with);
    }

    /// Replaces a range of a node's body.
    pub fn splice(&mut self, node: &mut Node, range: Range<usize>, with: &[u8]) {
        let start = node.span.start;
        node.span.end = node.span.end + with.len() - range.len();
        node.page =
            self.edit(node.number, &node.page, start + range.start..start + range.end, with);
        if node.number == self.root.0 {
            let length = root::encode_length(node.bytes());
            node.page = self.edit(node.number, &node.page, start - LENGTH_BYTES..start, &length);
        }
    }

    pub fn replace_top(&mut self, top: &mut Node, height: u8, body: &[u8]) {
        self.splice(top, 0..top.bytes(), body);
        let at = top.span.start - LENGTH_BYTES - 1;
        (top.height, top.page) = (height, self.edit(top.number, &top.page, at..at + 1, &[height]));
    }

    pub fn finish(mut self) -> BTreeMap<u64, PageChange> {
        if self.changes.get(&self.root.0) != Some(&PageChange::Delete) {
            self.edit_root(NEXT_NUMBER, &self.new.end.to_le_bytes());
        }
        self.changes
    }
}
