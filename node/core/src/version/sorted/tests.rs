//! Compares the map with the standard library's.

use std::cell::Cell;
use std::collections::BTreeMap;

use proptest::prelude::*;

use super::node::{WIDTH_MAX, WIDTH_MIN};
use super::*;

#[derive(Clone, Copy, Default)]
struct Largest(u8);

impl Summary<u8, u8> for Largest {
    fn of(_: &u8, value: &u8) -> Self {
        Self(*value)
    }

    fn join(self, other: Self) -> Self {
        Self(self.0.max(other.0))
    }
}

fn assert_balanced(node: &Node<u8, u8, Largest>) {
    for child in node.children() {
        assert!((WIDTH_MIN..=WIDTH_MAX).contains(&child.node().width()));
        assert_eq!((child.len, child.node().height() + 1), (child.node().len(), node.height()));
        assert_eq!(child.first, child.node().leaf_at(0).0[0].0);
        assert_balanced(child.node());
    }
}

fn assert_same(map: &SortedMap<u8, u8, Largest>, plain: &BTreeMap<u8, u8>, key: u8) {
    assert_balanced(&map.0);
    assert!(map.iter().eq(plain) && map.iter().rev().eq(plain.iter().rev()));
    assert_eq!(map.floor(&key), plain.range(..=key).next_back());
    assert_eq!(map.at_rank(key.into()), plain.iter().nth(key.into()));
    assert_eq!(map.summary().0, plain.values().copied().max().unwrap_or(0));
    assert!(map.search(|largest| largest.0 > 220).eq(plain.iter().filter(|entry| *entry.1 > 220)));
    let (mut got, mut expected) = (map.range(key / 2..key), plain.range(key / 2..key));
    for _ in 0..=key {
        assert_eq!(got.len(), expected.clone().count());
        assert_eq!((got.next(), got.next_back()), (expected.next(), expected.next_back()));
    }
}

proptest! {
    #[test]
    fn map_and_its_clones_match_btree_maps(
        initial in prop::collection::vec((0..100_u8, any::<u8>()), 0..120),
        rounds in prop::collection::vec((0..100_u8, 1..40_u8, any::<Option<u8>>()), 1..20),
    ) {
        let (mut map, mut plain) = (SortedMap::from(initial.clone()), BTreeMap::from_iter(initial));
        for (first, count, value) in rounds {
            let (old_map, old_plain) = (map.clone(), plain.clone());
            for key in first..first + count {
                match value {
                    Some(value) => prop_assert_eq!(map.insert(key, value), plain.insert(key, value)),
                    None => prop_assert_eq!(map.remove(&key), plain.remove(&key)),
                }
            }
            assert_same(&map, &plain, first);
            assert_same(&old_map, &old_plain, count);
            let both = (0..=u8::MAX).map(|key| (key, old_plain.get(&key), plain.get(&key)));
            let changes = old_map.diff(&map).map(|(key, old, new)| (*key, old, new));
            prop_assert!(changes.eq(both.filter(|(_, old, new)| old != new)));
            prop_assert_eq!(map == old_map, plain == old_plain);
        }
    }
}

#[test]
fn built_map_is_balanced_at_every_length() {
    for length in 0..100 {
        let mut builder = MapBuilder::new(length.into());
        (0..length).for_each(|key| builder.push(key, key));
        assert_same(&builder.finish(), &(0..length).zip(0..).collect(), length);
    }
}

#[test]
fn diff_with_a_clone_compares_only_the_changed_leaves() {
    #[derive(Clone)]
    struct Counted<'a>(&'a Cell<usize>);

    impl PartialEq for Counted<'_> {
        fn eq(&self, _: &Self) -> bool {
            self.0.update(|comparisons| comparisons + 1);
            true
        }
    }

    let comparisons = Cell::new(0);
    // A full tree, to which the insert adds a level.
    let length = WIDTH_MAX.pow(8);
    let old: SortedMap<_, _> = (0..length).map(|key| (key, Counted(&comparisons))).collect();
    let mut new = old.clone();
    new.remove(&777);
    new.insert(length, Counted(&comparisons));
    assert_eq!(new.0.height(), old.0.height() + 1);
    assert_eq!(Vec::from_iter(old.diff(&new).map(|(key, ..)| *key)), [777, length]);
    assert!(comparisons.get() <= 2 * WIDTH_MAX, "{comparisons:?}");
}
