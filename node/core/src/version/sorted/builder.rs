//! Builds a map leaf by leaf, so that a large one is not first collected into a vector.

use super::SortedMap;
use super::node::{Child, Node, WIDTH_MAX};

pub(crate) struct MapBuilder<K, V, S> {
    full: Vec<Child<K, V, S>>,
    leaf: Vec<(K, V)>,
}

impl<K: Ord + Clone, V: Clone, S: Clone> MapBuilder<K, V, S> {
    pub fn new(expected_len: usize) -> Self {
        Self { full: Vec::new(), leaf: Vec::with_capacity(expected_len.min(WIDTH_MAX)) }
    }

    pub fn last_key(&self) -> Option<&K> {
        self.leaf.last().map(|(key, _)| key)
    }

    /// The key must be above the last one.
    #[inline(always)]
    pub fn push(&mut self, key: K, value: V) {
        if self.leaf.len() == WIDTH_MAX {
            let leaf = std::mem::replace(&mut self.leaf, Vec::with_capacity(WIDTH_MAX));
            self.full.push(Child::new(Node::Leaf(leaf)));
        }
        self.leaf.push((key, value));
    }

    pub fn finish(self) -> SortedMap<K, V, S> {
        let (last, mut leaves, mut root) = (self.full.len(), self.full, Node::Leaf(self.leaf));
        if last > 0 {
            leaves.push(Child::new(root));
            let mut leaves = leaves.into();
            Node::rebalance(&mut leaves, last);
            root = Node::Branch(leaves);
            root.fix_root();
        }
        SortedMap(root)
    }
}
