//! A store of pages in memory, which checks every commit.

mod costs;
mod model;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::node::Node;
use crate::{
    Direction, PageChange, PageRef, Pages, ROOT, Splice, Tree, Unloaded, Version, is_valid_page,
    owner, root,
};

type Element = (Vec<u8>, Vec<u8>);
type OldValue = Result<Option<Bytes>, Unloaded>;

#[derive(Default)]
struct Store {
    page_bytes: usize,
    version: Version,
    pages: BTreeMap<u64, (Version, Bytes)>,
    /// The stored pages that are not loaded.
    cold: BTreeSet<u64>,
    /// The pages that the last request has asked for.
    asked: BTreeSet<u64>,
    deleted: BTreeSet<u64>,
    read_ahead: usize,
}

/// What a request has added to the journal.
#[derive(Debug, Default)]
struct Cost {
    pages: usize,
    bytes: usize,
}

impl Pages for Store {
    fn get(&mut self, PageRef { number, version }: PageRef) -> Option<Bytes> {
        let (stored, page) = &self.pages[&number];
        assert_eq!(*stored, version, "the version of page {number}");
        self.asked.insert(number);
        (!self.cold.contains(&number)).then(|| page.clone())
    }

    fn read_ahead(&mut self) -> usize {
        self.read_ahead
    }
}

/// Single elements, on top of the operations for many.
impl Tree {
    fn set(&mut self, store: &mut Store, key: &[u8], new: Option<&[u8]>) -> OldValue {
        let (mut old, new) = (None, new.map(Bytes::copy_from_slice));
        self.update(store, (0, &[key]), |_, value| old = std::mem::replace(value, new.clone()))?;
        Ok(old)
    }

    fn insert(&mut self, store: &mut Store, rank: u64, value: &[u8]) {
        self.insert_at(store, (0, Some(rank)), [value].into_iter()).unwrap();
    }
}

impl Store {
    fn new(indexes: usize, page_bytes: usize) -> Self {
        let mut store = Self { page_bytes, ..Self::default() };
        store.commit(Tree::new(indexes, 0, page_bytes));
        store
    }

    fn begin(&mut self, root: u64) -> Tree {
        self.version += 1;
        self.asked.clear();
        Tree::open((root, self.pages[&root].1.clone()), self.version, self.page_bytes)
    }

    fn commit(&mut self, tree: Tree) -> Cost {
        let mut cost = Cost::default();
        for (number, change) in tree.finish() {
            cost.pages += 1;
            assert!(!self.deleted.contains(&number), "number {number} is used again");
            let PageChange::Put { page, splice } = change else {
                assert!(self.pages.remove(&number).is_some(), "page {number} was never stored");
                self.deleted.insert(number);
                continue;
            };
            assert!(is_valid_page(&page));
            cost.bytes += splice.as_ref().map_or(page.len(), |splice| {
                let mut edited = self.pages[&number].1.to_vec();
                Splice::apply(splice.encoded(), &mut edited).unwrap();
                assert_eq!(edited, page);
                splice.bytes()
            });
            self.cold.remove(&number);
            self.pages.insert(number, (self.version, page));
        }
        cost
    }

    fn request(&mut self, run: impl FnOnce(&mut Tree, &mut Self)) -> Cost {
        let mut tree = self.begin(ROOT);
        run(&mut tree, self);
        self.commit(tree)
    }

    /// Loads what the last request has lacked, and returns whether there was anything.
    fn load(&mut self) -> bool {
        self.cold.extract_if(.., |number| self.asked.contains(number)).count() > 0
    }

    fn elements(&mut self, index: usize) -> Vec<Element> {
        let (tree, mut elements) = (self.begin(ROOT), Vec::new());
        let visit = |one: crate::Element<'_>| elements.push((one.key.to_vec(), one.value.to_vec()));
        let cold = std::mem::take(&mut self.cold);
        tree.read(self, index, (0..tree.len(index), Direction::Forward), visit).unwrap();
        self.cold = cold;
        elements
    }

    fn roots(&self) -> Vec<u64> {
        let roots = self.pages.iter().filter(|(_, (_, page))| owner(page).is_some());
        roots.map(|(number, _)| *number).collect()
    }

    /// Checks that the roots lead to each stored page exactly once, and in its version.
    fn check(&self) {
        let mut reached = BTreeSet::from_iter(self.roots());
        for number in self.roots() {
            for top in root::tops(number, &self.pages[&number].1) {
                self.check_below(&top, number == ROOT, &mut reached);
            }
        }
        assert!(reached.iter().eq(self.pages.keys()), "a page is left over");
    }

    fn check_below(&self, node: &Node, is_alive: bool, reached: &mut BTreeSet<u64>) {
        for child in node.entries().filter(|_| node.height > 0).map(|entry| entry.child()) {
            let (version, page) = &self.pages[&child.page.number];
            let below = Node::of_page(child.page.number, page.clone());
            assert!(reached.insert(below.number), "page {} has two parents", below.number);
            assert_eq!((*version, below.height + 1), (child.page.version, node.height));
            assert!(!is_alive || below.count() == child.count);
            let uncut_max = if below.height == 0 { 1 } else { 3 };
            assert!(below.bytes() <= self.page_bytes || below.entries().count() <= uncut_max);
            self.check_below(&below, is_alive, reached);
        }
    }

    fn height(&self) -> usize {
        root::tops(ROOT, &self.pages[&ROOT].1).map(|top| usize::from(top.height)).max().unwrap()
    }
}
