//! The nodes of the tree.
//!
//! Invariants: all leaves have the same depth, and every node but the root has from `WIDTH_MIN` to
//! `WIDTH_MAX` entries or children.

use std::sync::{Arc, OnceLock};

/// Copying nodes is the main cost of a change, so they are narrow.
/// Unit tests use narrower ones, so that their small maps are trees of several levels.
pub(super) const WIDTH_MAX: usize = if cfg!(test) { 4 } else { 16 };
pub(super) const WIDTH_MIN: usize = if cfg!(test) { 2 } else { 5 };

/// Facts about a run of entries that can be combined from those about its parts. The default
/// describes no entries.
pub trait Summary<K, V>: Copy + Default {
    fn of(key: &K, value: &V) -> Self;

    #[must_use]
    fn join(self, other: Self) -> Self;
}

#[derive(Clone)]
pub(super) enum Node<K, V, S> {
    Leaf(Vec<(K, V)>),
    /// Not a vector, so that the node is no larger than one.
    Branch(Box<[Child<K, V, S>]>),
}

#[derive(Clone)]
pub(super) struct Child<K, V, S> {
    pub first: K,
    pub len: usize,
    subtree: Arc<Subtree<K, V, S>>,
}

#[derive(Clone)]
struct Subtree<K, V, S> {
    node: Node<K, V, S>,
    /// Computed on demand, so that a series of changes pays for it once.
    summary: OnceLock<S>,
    hash_sum: OnceLock<u128>,
}

impl<K, V, S> Child<K, V, S> {
    pub fn node(&self) -> &Node<K, V, S> {
        &self.subtree.node
    }

    pub fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.subtree, &other.subtree)
    }

    fn summary(&self) -> S
    where
        S: Summary<K, V>,
    {
        *self.subtree.summary.get_or_init(|| self.node().summary())
    }
}

impl<K: Ord + Clone, V: Clone, S: Clone> Child<K, V, S> {
    pub fn new(node: Node<K, V, S>) -> Self {
        let (first, len) = (node.first_key().clone(), node.len());
        Self {
            first,
            len,
            subtree: Arc::new(Subtree {
                node,
                summary: OnceLock::new(),
                hash_sum: OnceLock::new(),
            }),
        }
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Node<K, V, S>) -> T) -> T {
        let Subtree { node, summary, hash_sum } = Arc::make_mut(&mut self.subtree);
        summary.take();
        hash_sum.take();
        let out = change(node);
        self.len = node.len();
        if self.first != *node.first_key() {
            self.first = node.first_key().clone();
        }
        out
    }

    fn into_node(self) -> Node<K, V, S> {
        Arc::unwrap_or_clone(self.subtree).node
    }
}

impl<K, V, S> Node<K, V, S> {
    #[inline]
    pub fn entries(&self) -> &[(K, V)] {
        match self {
            Self::Leaf(entries) => entries,
            Self::Branch(_) => &[],
        }
    }

    #[inline]
    pub fn children(&self) -> &[Child<K, V, S>] {
        match self {
            Self::Leaf(_) => &[],
            Self::Branch(children) => children,
        }
    }

    #[inline]
    pub fn width(&self) -> usize {
        self.entries().len() + self.children().len()
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Branch(children) => total_len(children),
        }
    }

    pub fn hash_sum(&self, hash: &mut impl FnMut(&K, &V) -> u128) -> u128 {
        match self {
            Self::Leaf(entries) => {
                entries.iter().map(|(key, value)| hash(key, value)).fold(0, u128::wrapping_add)
            }
            Self::Branch(children) => children.iter().fold(0, |sum, child| {
                sum.wrapping_add(
                    *child.subtree.hash_sum.get_or_init(|| child.node().hash_sum(hash)),
                )
            }),
        }
    }

    /// Returns the number of levels below this node.
    pub fn height(&self) -> usize {
        self.children().first().map_or(0, |child| 1 + child.node().height())
    }

    fn first_key(&self) -> &K {
        match self {
            Self::Leaf(entries) => &entries[0].0,
            Self::Branch(children) => &children[0].first,
        }
    }

    /// Returns the leaf with the entry at `rank`, and that entry's index, which may be past the
    /// end.
    pub fn leaf_at(&self, mut rank: usize) -> (&[(K, V)], usize) {
        for child in self.children() {
            if rank < child.len {
                return child.node().leaf_at(rank);
            }
            rank -= child.len;
        }
        (self.entries(), rank)
    }

    pub fn partition_point(&self, is_before: &impl Fn(&K) -> bool) -> usize {
        let (mut node, mut rank) = (self, 0);
        while let Self::Branch(children) = node {
            let at = count_leading(children, |child| is_before(&child.first)).saturating_sub(1);
            (node, rank) = (children[at].node(), rank + total_len(&children[..at]));
        }
        rank + count_leading(node.entries(), |(key, _)| is_before(key))
    }

    #[inline]
    pub fn floor(&self, key: &K) -> Option<&(K, V)>
    where
        K: Ord,
    {
        let mut node = self;
        while let Self::Branch(children) = node {
            node = children[child_for(children, key)].node();
        }
        let entries = node.entries();
        entries[..count_leading(entries, |(other, _)| other <= key)].last()
    }
}

impl<K, V, S: Summary<K, V>> Node<K, V, S> {
    #[inline(always)]
    pub fn summary(&self) -> S {
        let Self::Leaf(entries) = self else { return Self::summary_of(self.children()) };
        let mut summary = S::default();
        for (key, value) in entries {
            summary = summary.join(S::of(key, value));
        }
        summary
    }

    #[inline(never)]
    fn summary_of(children: &[Child<K, V, S>]) -> S {
        children.iter().map(Child::summary).fold(S::default(), S::join)
    }

    /// Returns the first leaf from rank `from` on that may have wanted entries, and the rank after it.
    pub fn next_leaf(
        &self,
        from: usize,
        is_wanted: impl Fn(&S) -> bool + Copy,
    ) -> Option<(&[(K, V)], usize)> {
        let mut start = 0;
        for child in self.children() {
            if from < start + child.len
                && is_wanted(&child.summary())
                && let Some((leaf, end)) =
                    child.node().next_leaf(from.saturating_sub(start), is_wanted)
            {
                return Some((leaf, start + end));
            }
            start += child.len;
        }
        Some((self.entries(), self.entries().len())).filter(|(_, end)| from < *end)
    }
}

impl<K: Ord + Clone, V: Clone, S: Clone> Node<K, V, S> {
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self {
            Self::Leaf(entries) => match position(entries, &key) {
                Ok(at) => Some(std::mem::replace(&mut entries[at].1, value)),
                Err(at) => {
                    // Doubling would leave a large map half empty.
                    if entries.len() == entries.capacity() {
                        entries.reserve_exact(entries.len().clamp(1, 4));
                    }
                    entries.insert(at, (key, value));
                    None
                }
            },
            Self::Branch(children) => {
                let at = child_for(children, &key);
                let old = children[at].change(|node| node.insert(key, value));
                Self::rebalance(children, at);
                old
            }
        }
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        match self {
            Self::Leaf(entries) => {
                let at = position(entries, key).ok()?;
                Some(entries.remove(at).1)
            }
            Self::Branch(children) => {
                let at = child_for(children, key);
                let old = children[at].change(|node| node.remove(key));
                Self::rebalance(children, at);
                old
            }
        }
    }

    /// Adds levels while the root is too wide, and removes one that has a single child.
    #[inline(always)]
    pub fn fix_root(&mut self) {
        if self.width() > WIDTH_MAX || self.children().len() == 1 {
            self.change_height();
        }
    }

    #[cold]
    fn change_height(&mut self) {
        while self.width() > WIDTH_MAX {
            *self = Self::Branch(std::mem::replace(self, Self::Leaf(Vec::new())).split().into());
        }
        if let Self::Branch(children) = self
            && children.len() == 1
        {
            *self = std::mem::take(children).into_vec().remove(0).into_node();
        }
    }

    /// Splits a child that is too wide, or joins one that is too narrow with its neighbour.
    pub fn rebalance(children: &mut Box<[Child<K, V, S>]>, at: usize) {
        let replaced = match children[at].node().width() {
            WIDTH_MIN..=WIDTH_MAX => return,
            ..WIDTH_MIN => at.max(1) - 1..at.max(1) + 1,
            _ => at..at + 1,
        };
        let (start, mut all) = (replaced.start, std::mem::take(children).into_vec());
        let joined = all.drain(replaced).map(Child::into_node).reduce(Self::append);
        all.splice(start..start, joined.map(Self::split).unwrap_or_default());
        *children = all.into();
    }

    fn append(mut self, next: Self) -> Self {
        match (&mut self, next) {
            (Self::Leaf(entries), Self::Leaf(more)) => entries.extend(more),
            (Self::Branch(children), Self::Branch(more)) => {
                *children = std::mem::take(children).into_iter().chain(more).collect()
            }
            _ => unreachable!("all leaves have the same depth"),
        }
        self
    }

    /// Divides the node evenly into as few as are allowed.
    fn split(self) -> Vec<Child<K, V, S>> {
        fn parts<T>(items: Vec<T>) -> impl Iterator<Item = Vec<T>> {
            let mut items = items.into_iter();
            (1..=items.len().div_ceil(WIDTH_MAX)).rev().map(move |parts_left| {
                let width = items.len() / parts_left;
                items.by_ref().take(width).collect()
            })
        }
        match self {
            Self::Leaf(entries) => parts(entries).map(Self::Leaf).map(Child::new).collect(),
            Self::Branch(children) => parts(children.into_vec())
                .map(|part| Self::Branch(part.into()))
                .map(Child::new)
                .collect(),
        }
    }
}

fn total_len<K, V, S>(children: &[Child<K, V, S>]) -> usize {
    children.iter().map(|child| child.len).sum()
}

fn child_for<K: Ord, V, S>(children: &[Child<K, V, S>], key: &K) -> usize {
    count_leading(children, |child| child.first <= *key).saturating_sub(1)
}

fn position<K: Ord, V>(entries: &[(K, V)], key: &K) -> Result<usize, usize> {
    let at = count_leading(entries, |(other, _)| other < key);
    if entries.get(at).is_some_and(|(other, _)| other == key) { Ok(at) } else { Err(at) }
}

/// Like `partition_point`, whose every step would wait for the cache miss of the one before. Here
/// the processor loads several items at once.
#[inline]
fn count_leading<T>(items: &[T], is_before: impl Fn(&T) -> bool) -> usize {
    const STRIDE: usize = if cfg!(test) { 2 } else { 4 };
    let mut count = 0;
    for step in [STRIDE, 1] {
        while items.get(count + step - 1).is_some_and(&is_before) {
            count += step;
        }
    }
    count
}
