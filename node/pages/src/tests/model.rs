//! Random requests on a sorted index and a list under one root, beside two vectors.

use std::ops::Range;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::{Element, Store};
use crate::{Direction, ROOT, Tree, Unloaded, is_valid_page, owner};

const SORTED: usize = 0;
const LIST: usize = 1;

#[derive(Clone, Debug)]
enum Operation {
    Put(Element),
    Remove(Index),
    Get(Vec<u8>),
    /// Sets or removes many keys at once.
    Update(Vec<(Vec<u8>, Option<Vec<u8>>)>),
    Insert(StartRank, Vec<Vec<u8>>),
    Replace(Index, Option<Vec<u8>>),
    /// The index, a place in it, and the largest number of elements from there.
    RemoveRange(usize, StartRank, u64),
    Read(usize, StartRank, u64, Direction),
    SetOwner(Vec<u8>),
}

#[derive(Clone, Debug)]
enum StartRank {
    First,
    Last,
    Any(Index),
}

impl StartRank {
    fn ranks(&self, length: usize, count: u64) -> Range<u64> {
        let start = match self {
            Self::First => 0,
            Self::Last => (length as u64).saturating_sub(count),
            Self::Any(index) => index.index(length + 1) as u64,
        };
        start..(start + count).min(length as u64)
    }
}

#[derive(Clone, Debug)]
enum Step {
    Request(Vec<Operation>),
    Evict(Vec<Index>),
    /// Deletes some leaves under one of the further roots.
    Sweep(Index, usize),
}

/// Keys have long common starts, and some keys and values exceed a page.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let start = prop_oneof![30 => 0..3_usize, 4 => 20..40_usize, 1 => 300..302_usize];
    (start, vec(0..4_u8, 0..5)).prop_map(|(start, end)| [vec![1; start], end].concat())
}

fn operation() -> impl Strategy<Value = Operation> {
    let place = || {
        prop_oneof![
            Just(StartRank::First),
            Just(StartRank::Last),
            any::<Index>().prop_map(StartRank::Any)
        ]
    };
    let count = || prop_oneof![8 => 0..4_u64, 1 => 0..200_u64];
    let direction = prop_oneof![Just(Direction::Forward), Just(Direction::Backward)];
    prop_oneof![
        20 => (bytes(), bytes()).prop_map(Operation::Put),
        4 => any::<Index>().prop_map(Operation::Remove),
        3 => bytes().prop_map(Operation::Get),
        3 => vec((bytes(), proptest::option::of(bytes())), 0..40).prop_map(Operation::Update),
        20 => (place(), prop_oneof![10 => vec(bytes(), 1), 1 => vec(bytes(), 0..40)])
            .prop_map(|(place, values)| Operation::Insert(place, values)),
        3 => (any::<Index>(), proptest::option::of(bytes())).prop_map(|(at, value)| Operation::Replace(at, value)),
        3 => (0..2_usize, place(), count()).prop_map(|(a, b, c)| Operation::RemoveRange(a, b, c)),
        3 => (0..2_usize, place(), count(), direction)
            .prop_map(|(a, b, c, d)| Operation::Read(a, b, c, d)),
        1 => bytes().prop_map(Operation::SetOwner),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => vec(operation(), 1..3).prop_map(Step::Request),
        3 => vec(operation(), 1..60).prop_map(Step::Request),
        2 => vec(any::<Index>(), 0..40).prop_map(Step::Evict),
        1 => (any::<Index>(), 1..6_usize).prop_map(|(root, leaves)| Step::Sweep(root, leaves)),
    ]
}

#[derive(Clone, Default)]
struct Model {
    indexes: [Vec<Element>; 2],
    owner: Vec<u8>,
}

impl Model {
    /// Runs an operation on the tree, and here unless a page was unloaded.
    fn run(&mut self, one: &Operation, tree: &mut Tree, store: &mut Store) -> Result<(), Unloaded> {
        let [sorted, list] = &mut self.indexes;
        let search = |key: &[u8]| sorted.binary_search_by(|(other, _)| other[..].cmp(key));
        let span = |ranks: Range<u64>| ranks.start as usize..ranks.end as usize;
        match one {
            Operation::Put((key, value)) => {
                let old = tree.set(store, key, Some(value))?.map(Vec::from);
                let at = search(key).map_or_else(|at| at..at, |at| at..at + 1);
                let replaced = sorted.splice(at, [(key.clone(), value.clone())]).next();
                assert_eq!(old, replaced.map(|(_, value)| value));
            }
            Operation::Remove(at) => {
                let at = at.index(sorted.len() + 1);
                let key = sorted.get(at).map_or(&b"absent"[..], |(key, _)| key);
                let old = tree.set(store, key, None)?.map(Vec::from);
                assert_eq!(old, (at < sorted.len()).then(|| sorted.remove(at).1));
            }
            Operation::Get(key) => {
                let value = tree.get(store, SORTED, key)?.map(Vec::from);
                assert_eq!(value.as_ref(), search(key).ok().map(|at| &sorted[at].1));
                assert_eq!(
                    tree.rank(store, SORTED, key)?,
                    search(key).unwrap_or_else(|at| at) as u64
                );
            }
            Operation::Update(changes) => return update(sorted, changes.clone(), tree, store),
            Operation::Insert(place, values) => {
                let rank = place.ranks(list.len(), 0).start;
                tree.insert_at(
                    store,
                    (LIST, (!matches!(place, StartRank::Last)).then_some(rank)),
                    values.iter().map(Vec::as_slice),
                )?;
                list.splice(span(rank..rank), values.iter().map(|one| (Vec::new(), one.clone())));
            }
            Operation::Replace(_, _) if list.is_empty() => {}
            Operation::Replace(at, value) => {
                let at = at.index(list.len());
                assert_eq!(
                    tree.replace_at(store, (LIST, at as u64), value.as_deref())?,
                    list[at].1
                );
                list.splice(at..=at, value.iter().map(|one| (Vec::new(), one.clone())));
            }
            Operation::RemoveRange(index, place, count) => {
                let ranks = place.ranks(self.indexes[*index].len(), *count);
                tree.remove_range(store, *index, ranks.clone())?;
                self.indexes[*index].drain(span(ranks));
            }
            Operation::Read(index, place, count, direction) => {
                let (ranks, mut seen) =
                    (place.ranks(self.indexes[*index].len(), *count), Vec::new());
                let visit =
                    |one: crate::Element<'_>| seen.push((one.key.to_vec(), one.value.to_vec()));
                tree.read(store, *index, (ranks.clone(), *direction), visit)?;
                if *direction == Direction::Backward {
                    seen.reverse();
                }
                assert_eq!(seen, self.indexes[*index][span(ranks)]);
            }
            Operation::SetOwner(owner) => {
                tree.set_owner(owner);
                self.owner = owner.clone();
            }
        }
        Ok(())
    }
}

/// Changes the model for each key that the tree reaches.
fn update(
    sorted: &mut Vec<Element>,
    mut changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    tree: &mut Tree,
    store: &mut Store,
) -> Result<(), Unloaded> {
    changes.sort_by(|one, other| one.0.cmp(&other.0));
    let (keys, mut reached) = (Vec::from_iter(changes.iter().map(|(key, _)| key)), 0);
    let result = tree.update(store, (SORTED, &keys), |position, value| {
        let (key, new) = changes[position].clone();
        let found = sorted.binary_search_by(|(other, _)| other.cmp(&key));
        let at = found.map_or_else(|at| at..at, |at| at..at + 1);
        let old = sorted.splice(at, new.clone().map(|new| (key, new))).next();
        assert_eq!(std::mem::replace(value, new.map(Into::into)), old.map(|(_, old)| old.into()));
        reached += 1;
    });
    assert_eq!(result.is_ok(), reached == keys.len());
    result
}

/// Takes a step, and repeats it after the loads that it has asked for. Returns whether it has ended.
fn sweep(store: &mut Store, root: u64, leaves: usize) -> bool {
    let mut tree = store.begin(root);
    let is_done = tree.dismantle(store, leaves);
    let has_loaded = store.load();
    assert!(store.commit(tree).pages > 0 || has_loaded, "no progress");
    store.check();
    is_done
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..Default::default() })]

    /// Requests go on after an unloaded page, as a rehearsal does, and are even committed.
    #[test]
    fn tree_equals_its_model_and_leaves_no_page_behind(
        page_bytes in prop_oneof![3 => Just(128), 1 => 32..1_024_usize],
        steps in vec(step(), 0..120),
    ) {
        let (mut store, mut model) = (Store::new(2, page_bytes), Model::default());
        for step in steps {
            match step {
                Step::Request(operations) => {
                    store.request(|tree, store| {
                        for operation in &operations {
                            if model.run(operation, tree, store).is_err() {
                                assert!(!store.asked.is_disjoint(&store.cold));
                            }
                        }
                    });
                    store.load();
                }
                Step::Evict(picks) => {
                    let numbers = Vec::from_iter(store.pages.keys().copied());
                    store.cold.extend(picks.iter().map(|pick| *pick.get(&numbers)));
                }
                Step::Sweep(pick, leaves) => match *pick.get(&store.roots()) {
                    ROOT => {}
                    root => drop(sweep(&mut store, root, leaves)),
                },
            }
            store.check();
            assert_eq!([SORTED, LIST].map(|index| store.elements(index)), model.indexes);
            assert_eq!(owner(&store.pages[&ROOT].1), Some(&model.owner[..]));
        }
        // Only a live tree has exact counts, so the check must take this one for a dead one.
        let root = store.pages.remove(&ROOT).unwrap();
        store.pages.insert(u64::MAX, root);
        for root in store.roots() {
            while !sweep(&mut store, root, 20) {}
        }
        assert!(store.pages.is_empty());
    }

    #[test]
    fn damaged_page_is_invalid_or_can_be_read(
        elements in vec((bytes(), bytes()), 1..30),
        (pick, at, byte, is_cut) in any::<(Index, Index, u8, bool)>(),
    ) {
        let mut store = Store::new(2, 128);
        store.request(|tree, store| {
            for (key, value) in &elements {
                tree.set(store, key, Some(value)).unwrap();
            }
        });
        let mut page = pick.get(&Vec::from_iter(store.pages.values())).1.to_vec();
        let at = at.index(page.len());
        if is_cut { page.truncate(at) } else { page[at] = byte }
        if is_valid_page(&page) {
            let page = bytes::Bytes::from(page);
            let nodes = match owner(&page) {
                Some(_) => Vec::from_iter(crate::root::tops(ROOT, &page)),
                None => vec![crate::node::Node::of_page(1, page.clone())],
            };
            assert_eq!(nodes.last().unwrap().span.end, page.len());
            for node in nodes {
                let sizes = node.entries().inspect(|one| _ = one.count(node.height));
                assert_eq!(sizes.map(|one| one.at.len()).sum::<usize>(), node.bytes());
            }
        }
    }
}

/// A branch that loses its first child keeps the next one's key, although lower ones then go there.
#[test]
fn keys_that_refill_a_gap_are_found_after_merges() {
    let put = |tree: &mut Tree, store: &mut Store, keys: Range<u8>| {
        keys.for_each(|key| drop(tree.set(store, &[key], Some(&[key; 100]))));
    };
    for start in 0..60 {
        Store::new(1, 256).request(|tree, store| {
            put(tree, store, 0..100);
            tree.remove_range(store, SORTED, start.into()..u64::from(start) + 4).unwrap();
            put(tree, store, start..start + 4);
            let kept = start - start.min(1)..start + 2;
            tree.remove_range(store, SORTED, kept.end.into()..100).unwrap();
            tree.remove_range(store, SORTED, 0..kept.start.into()).unwrap();
            kept.for_each(|key| assert!(tree.get(store, SORTED, &[key]).unwrap().is_some()));
        });
    }
}
