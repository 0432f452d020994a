//! A sorted map that is cheap to clone, to compare with its clones, and to index by rank.
//!
//! It is a copy-on-write B+ tree whose branches count their entries. The root is stored inline, so
//! a small map, like the one sibling of most keys, is a plain vector. A clone shares all other
//! nodes, and a change copies only the path to its entry.

mod builder;
mod diff;
mod iter;
mod node;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Bound, Index, Range, RangeBounds};

use smallvec::SmallVec;

pub(crate) use builder::MapBuilder;
pub use iter::Iter;
use node::Node;
pub use node::Summary;

/// `S` is a [`Summary`] that each subtree keeps of its entries.
#[derive(Clone)]
pub struct SortedMap<K, V, S = ()>(Node<K, V, S>);

impl<K, V, S> SortedMap<K, V, S> {
    pub const fn new() -> Self {
        Self(Node::Leaf(Vec::new()))
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.width() == 0
    }

    /// Whether the map is a single vector, so that a scan costs less than an index.
    #[inline]
    pub fn is_small(&self) -> bool {
        matches!(self.0, Node::Leaf(_))
    }

    #[inline]
    pub fn iter(&self) -> Iter<'_, K, V, S> {
        self.slice(0..self.len())
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the entries at `ranks`, which must exist.
    #[inline]
    pub fn slice(&self, ranks: Range<usize>) -> Iter<'_, K, V, S> {
        Iter::new(&self.0, ranks)
    }

    pub fn at_rank(&self, rank: usize) -> Option<(&K, &V)> {
        let (leaf, index) = self.0.leaf_at(rank);
        leaf.get(index).map(|(key, value)| (key, value))
    }

    /// Returns the wrapping sum of the entries' hashes. Subtrees remember theirs, so all callers
    /// must pass the same function.
    pub(super) fn hash_sum(&self, mut hash: impl FnMut(&K, &V) -> u128) -> u128 {
        self.0.hash_sum(&mut hash)
    }

    /// Whether both are trees of a similar size, as two versions of one large map are.
    #[inline]
    pub(super) fn resembles(&self, other: &Self) -> bool {
        !self.is_small()
            && !other.is_small()
            && self.len().abs_diff(other.len()) <= self.len().min(other.len())
    }

    /// Counts the keys that meet `is_before`. They must precede all that do not.
    pub fn partition_point(&self, is_before: impl Fn(&K) -> bool) -> usize {
        self.0.partition_point(&is_before)
    }
}

impl<K, V, S: Summary<K, V>> SortedMap<K, V, S> {
    #[inline(always)]
    pub fn summary(&self) -> S {
        self.0.summary()
    }

    /// Returns the entries whose summary meets `is_wanted`, skipping subtrees whose summary does
    /// not.
    #[inline]
    pub fn search(&self, is_wanted: impl Fn(&S) -> bool + Copy) -> impl Iterator<Item = (&K, &V)> {
        let (mut leaf, mut next_rank) = (self.0.entries().iter(), 0);
        std::iter::from_fn(move || {
            loop {
                match leaf.next() {
                    Some((key, value)) if is_wanted(&S::of(key, value)) => {
                        return Some((key, value));
                    }
                    Some(_) => {}
                    None if self.is_small() => return None,
                    None => {
                        let (entries, end) = self.0.next_leaf(next_rank, is_wanted)?;
                        (leaf, next_rank) = (entries.iter(), end);
                    }
                }
            }
        })
    }
}

impl<K: Ord, V, S> SortedMap<K, V, S> {
    #[inline]
    pub fn get(&self, key: &K) -> Option<&V> {
        match &self.0 {
            // Most maps have an entry for each replica at most, and equality is cheaper than order.
            Node::Leaf(entries) if entries.len() <= 4 => {
                entries.iter().find(|(found, _)| found == key).map(|(_, value)| value)
            }
            _ => self.floor(key).filter(|(found, _)| *found == key).map(|(_, value)| value),
        }
    }

    #[inline]
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Returns the last entry at or before `key`.
    #[inline]
    pub fn floor(&self, key: &K) -> Option<(&K, &V)> {
        self.0.floor(key).map(|(key, value)| (key, value))
    }

    pub fn range(&self, keys: impl RangeBounds<K>) -> Iter<'_, K, V, S> {
        self.slice(self.ranks_by(keys, |key| key))
    }

    /// Returns the ranks of the keys whose `part` is within `bounds`. Parts must ascend with keys.
    pub fn ranks_by<P: Ord>(
        &self,
        bounds: impl RangeBounds<P>,
        part: impl Fn(&K) -> &P,
    ) -> Range<usize> {
        let start = match bounds.start_bound() {
            Bound::Included(min) => self.partition_point(|key| part(key) < min),
            Bound::Excluded(min) => self.partition_point(|key| part(key) <= min),
            Bound::Unbounded => 0,
        };
        let end = match bounds.end_bound() {
            Bound::Included(max) => self.partition_point(|key| part(key) <= max),
            Bound::Excluded(max) => self.partition_point(|key| part(key) < max),
            Bound::Unbounded => self.len(),
        };
        start..end.max(start)
    }
}

impl<K: Ord, V: PartialEq, S> SortedMap<K, V, S> {
    /// Returns each key at which the maps differ, with its value here and in `other`. Shared
    /// subtrees are skipped, so comparing a map with an earlier clone costs as much as its changes.
    pub fn diff<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
        diff::diff(&self.0, &other.0)
    }

    /// Returns at least the entries that `other` does not have too. Between versions of one large
    /// map it returns only those, which lets whole records merge at the cost of their differences.
    #[inline]
    pub(crate) fn beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a K, &'a V)> {
        let mut found = (!self.is_small()).then(|| self.tree_beyond(other));
        let mut leaf = self.0.entries().iter().map(|(key, value)| (key, value));
        std::iter::from_fn(move || leaf.next().or_else(|| found.as_mut()?.next()))
    }

    #[inline(never)]
    fn tree_beyond<'a>(&'a self, other: &'a Self) -> Box<dyn Iterator<Item = (&'a K, &'a V)> + 'a> {
        match self.resembles(other) {
            true => Box::new(self.diff(other).filter_map(|(key, own, _)| Some((key, own?)))),
            false => Box::new(self.iter()),
        }
    }
}

impl<K: Ord + Clone, V: Clone, S: Clone> SortedMap<K, V, S> {
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = self.0.insert(key, value);
        self.0.fix_root();
        old
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        // Look first, since the way down copies shared nodes.
        if !self.is_small() {
            self.get(key)?;
        }
        let old = self.0.remove(key);
        self.0.fix_root();
        old
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K) -> bool) {
        if let Node::Leaf(entries) = &mut self.0 {
            return entries.retain(|(key, _)| keep(key));
        }
        let removed: Vec<K> = self.keys().filter(|key| !keep(key)).cloned().collect();
        self.remove_all(&removed);
    }

    /// The keys must all be present, and distinct.
    pub(crate) fn remove_all(&mut self, keys: &[K]) {
        if keys.len() == self.len() {
            *self = Self::new();
        } else if keys.len() > self.len() / 2 && keys.is_sorted() {
            let mut keys = keys.iter().peekable();
            let kept = self.iter().filter(|(key, _)| keys.next_if_eq(key).is_none());
            *self = kept.map(|(key, value)| (key.clone(), value.clone())).collect();
        } else {
            keys.iter().for_each(|key| _ = self.remove(key));
        }
    }

    /// Adds the entries of another map. Where both have a key, `merge` combines the values. Returns
    /// whether anything changed.
    pub(crate) fn join(&mut self, other: &Self, merge: impl Fn(&mut V, &V)) -> bool
    where
        V: PartialEq,
    {
        if self.is_empty() {
            self.clone_from(other);
            return !other.is_empty();
        }
        let mut changes = SmallVec::<_, 2>::new();
        for (key, value) in other.beyond(self) {
            let existing = self.get(key);
            let mut merged = existing.unwrap_or(value).clone();
            merge(&mut merged, value);
            if existing != Some(&merged) {
                changes.push((key.clone(), merged));
            }
        }
        let changed = !changes.is_empty();
        changes.into_iter().for_each(|(key, value)| _ = self.insert(key, value));
        changed
    }
}

impl<K, V, S> Default for SortedMap<K, V, S> {
    fn default() -> Self {
        Self::new()
    }
}

/// Among entries with the same key, the last one wins.
impl<K: Ord + Clone, V: Clone, S: Clone> From<Vec<(K, V)>> for SortedMap<K, V, S> {
    #[inline]
    fn from(entries: Vec<(K, V)>) -> Self {
        if entries.len() <= 1 { Self(Node::Leaf(entries)) } else { Self::sort(entries) }
    }
}

impl<K: Ord + Clone, V: Clone, S: Clone> SortedMap<K, V, S> {
    #[inline(never)]
    fn sort(mut entries: Vec<(K, V)>) -> Self {
        if !entries.is_sorted_by(|a, b| a.0 < b.0) {
            entries.sort_by(|a, b| a.0.cmp(&b.0));
            entries.dedup_by(|later, kept| {
                let same = later.0 == kept.0;
                if same {
                    std::mem::swap(later, kept);
                }
                same
            });
        }
        let mut root = Node::Leaf(entries);
        root.fix_root();
        Self(root)
    }
}

impl<K: Ord + Clone, V: Clone, S: Clone> FromIterator<(K, V)> for SortedMap<K, V, S> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Vec::from_iter(entries).into()
    }
}

impl<'a, K, V, S> IntoIterator for &'a SortedMap<K, V, S> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V, S>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord, V, S> Index<&K> for SortedMap<K, V, S> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("no entry has this key")
    }
}

impl<K: Ord, V: PartialEq, S> PartialEq for SortedMap<K, V, S> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Node::Leaf(left), Node::Leaf(right)) => left == right,
            (left, right) => diff::are_equal(left, right),
        }
    }
}

impl<K: Ord, V: Eq, S> Eq for SortedMap<K, V, S> {}

impl<K: Ord, V: Ord, S> PartialOrd for SortedMap<K, V, S> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<K: Ord, V: Ord, S> Ord for SortedMap<K, V, S> {
    fn cmp(&self, other: &Self) -> Ordering {
        if self.resembles(other) && self == other {
            Ordering::Equal
        } else {
            self.iter().cmp(other)
        }
    }
}

impl<K: Hash, V: Hash, S> Hash for SortedMap<K, V, S> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|entry| entry.hash(state));
    }
}

impl<K: fmt::Debug, V: fmt::Debug, S> fmt::Debug for SortedMap<K, V, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}
