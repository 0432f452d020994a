//! Iterates over a range of ranks, from either end.

use std::ops::Range;
use std::slice;

use super::node::Node;

/// Finds each leaf from the root, which costs little per entry and needs no stack.
pub struct Iter<'a, K, V, S> {
    root: &'a Node<K, V, S>,
    front: slice::Iter<'a, (K, V)>,
    /// The ranks between `front` and `back`.
    middle: Range<usize>,
    back: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V, S> Iter<'a, K, V, S> {
    #[inline]
    pub(super) fn new(root: &'a Node<K, V, S>, ranks: Range<usize>) -> Self {
        let (front, middle) = match root {
            Node::Leaf(entries) => (entries[ranks].iter(), 0..0),
            Node::Branch(_) => ([].iter(), ranks),
        };
        Self { root, front, middle, back: [].iter() }
    }

    #[inline(never)]
    fn enter_next_leaf(&mut self) {
        let (leaf, first) = self.root.leaf_at(self.middle.start);
        self.front = leaf[first..leaf.len().min(first + self.middle.len())].iter();
        self.middle.start += self.front.len();
    }
}

impl<'a, K, V, S> Iterator for Iter<'a, K, V, S> {
    type Item = (&'a K, &'a V);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.front.len() == 0 && !self.middle.is_empty() {
            self.enter_next_leaf();
        }
        self.front.next().or_else(|| self.back.next()).map(|(key, value)| (key, value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.front.len() + self.middle.len() + self.back.len();
        (len, Some(len))
    }
}

impl<K, V, S> DoubleEndedIterator for Iter<'_, K, V, S> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.back.len() == 0 && !self.middle.is_empty() {
            let (leaf, last) = self.root.leaf_at(self.middle.end - 1);
            self.back = leaf[(last + 1).saturating_sub(self.middle.len())..=last].iter();
            self.middle.end -= self.back.len();
        }
        self.back.next_back().or_else(|| self.front.next_back()).map(|(key, value)| (key, value))
    }
}

impl<K, V, S> ExactSizeIterator for Iter<'_, K, V, S> {}

impl<K, V, S> Clone for Iter<'_, K, V, S> {
    fn clone(&self) -> Self {
        let Self { root, front, middle, back } = self;
        Self { root, front: front.clone(), middle: middle.clone(), back: back.clone() }
    }
}
