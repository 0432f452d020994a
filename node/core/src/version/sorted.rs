//! A map stored as a sorted vector.
//!
//! A key's siblings are decoded in order, changed once and encoded again. Most keys have one
//! sibling, for which a B-tree would allocate space for eleven. An insert shifts all later entries,
//! so use [`Extend`] to add many at once.

use std::fmt;
use std::ops::{Index, RangeInclusive};

use smallvec::SmallVec;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SortedMap<K, V>(Vec<(K, V)>);

type Iter<'a, K, V> = std::iter::Map<std::slice::Iter<'a, (K, V)>, fn(&(K, V)) -> (&K, &V)>;

impl<K: Ord, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.search(key).ok().map(|at| &self.0[at].1)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.search(key).is_ok()
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.0.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.0.iter().map(|(_, value)| value)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    pub(crate) fn range(&self, keys: RangeInclusive<K>) -> &[(K, V)] {
        let rest = &self.0[self.0.partition_point(|(key, _)| key < keys.start())..];
        &rest[..rest.partition_point(|(key, _)| key <= keys.end())]
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.search(key).ok().map(|at| &mut self.0[at].1)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        match self.search(&key) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => self.0.insert(at, (key, value)),
        }
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K) -> bool) {
        self.0.retain(|(key, _)| keep(key));
    }

    /// Adds the entries of another map. Where both have a key, `merge` combines the values.
    pub(crate) fn join(&mut self, other: &Self, merge: impl Fn(&mut V, &V))
    where
        K: Clone,
        V: Clone,
    {
        if self.is_empty() {
            return self.0.clone_from(&other.0);
        }
        let mut new = SmallVec::<[_; 2]>::new();
        for (key, value) in other {
            match self.get_mut(key) {
                Some(existing) => merge(existing, value),
                None => new.push((key.clone(), value.clone())),
            }
        }
        if !new.is_empty() {
            self.extend(new);
        }
    }

    fn search(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(existing, _)| existing.cmp(key))
    }

    /// Restores the order. Among entries with the same key, the last one wins.
    fn sort_and_dedup(&mut self) {
        if self.0.is_sorted_by(|a, b| a.0 < b.0) {
            return;
        }
        // The stable sort detects sorted runs and merges them.
        self.0.sort_by(|a, b| a.0.cmp(&b.0));
        self.0.dedup_by(|later, kept| {
            let same = later.0 == kept.0;
            if same {
                std::mem::swap(later, kept);
            }
            same
        });
    }
}

impl<K: Ord, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord, V> From<Vec<(K, V)>> for SortedMap<K, V> {
    fn from(entries: Vec<(K, V)>) -> Self {
        let mut map = Self(entries);
        map.sort_and_dedup();
        map
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Vec::from_iter(entries).into()
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        self.0.extend(entries);
        self.sort_and_dedup();
    }
}

impl<'a, K: Ord, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord, V> Index<&K> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("no entry has this key")
    }
}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sorted_map_matches_btree_map(
            rounds in prop::collection::vec(prop::collection::vec((0_u8..24, any::<u8>()), 1..12), 1..6),
        ) {
            let (mut map, mut tree) = (SortedMap::new(), BTreeMap::new());
            for entries in rounds {
                let (key, value) = entries[0];
                map.insert(key, value);
                map.extend(entries[1..].iter().copied());
                tree.extend(entries);
                map.retain(|existing| *existing != value % 24);
                tree.remove(&(value % 24));
                prop_assert!(map.iter().eq(&tree));
                prop_assert!((0..24).all(|key| map.get(&key) == tree.get(&key)));
                let within = map.range(key..=key + 5).iter().map(|(key, value)| (key, value));
                prop_assert!(within.eq(tree.range(key..=key + 5)));
            }
        }
    }
}
