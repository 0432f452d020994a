//! What operations read and journal, and how full they leave the pages.

use super::Store;
use crate::{Direction, ROOT};

const VALUE: &[u8] = &[7; 40];

/// Returns keys in no order.
fn scattered(number: u64) -> [u8; 8] {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()
}

fn sorted(page_bytes: usize, keys: impl Iterator<Item = [u8; 8]>) -> Store {
    let mut store = Store::new(1, page_bytes);
    store.request(|tree, store| keys.for_each(|key| drop(tree.set(store, &key, Some(VALUE)))));
    store.check();
    store
}

fn list(page_bytes: usize, length: u64) -> Store {
    let mut store = Store::new(1, page_bytes);
    store.request(|tree, store| {
        (0..length).for_each(|rank| tree.insert(store, rank, VALUE));
    });
    store
}

/// Returns how much of the pages' room is used, in percent.
fn fill(store: &Store) -> usize {
    let bytes: usize = store.pages.values().map(|(_, page)| page.len()).sum();
    100 * bytes / (store.pages.len() * store.page_bytes)
}

#[test]
fn tree_is_inline_up_to_a_page_and_never_again() {
    let mut store = list(8 << 10, 195);
    assert!(store.begin(ROOT).is_inline());
    let push = store.request(|tree, store| tree.insert(store, 195, VALUE));
    assert!(!store.begin(ROOT).is_inline());
    assert_eq!(push.pages, 3, "the root, the full leaf and the new one");
    store.request(|tree, store| tree.remove_range(store, 0, 0..190).unwrap());
    assert_eq!((store.pages.len(), store.begin(ROOT).is_inline()), (1, false));
}

#[test]
fn lookup_reads_one_page_of_each_level_and_a_write_journals_little_for_each() {
    let mut store = sorted(1_024, (0..5_000).map(scattered));
    let (height, mut bytes) = (store.height(), 0);
    assert_eq!(height, 2);
    for number in 5_000..5_500 {
        let key = scattered(number);
        store.request(|tree, store| assert_eq!(tree.get(store, 0, &key), Ok(None)));
        assert_eq!(store.asked.len(), height);
        bytes += store.request(|tree, store| drop(tree.set(store, &key, Some(VALUE)))).bytes;
        let repeated = store.request(|tree, store| drop(tree.set(store, &key, Some(VALUE))));
        assert_eq!(repeated.pages, 0);
    }
    // Splits journal an element again, up to twice on average.
    assert!(bytes / 500 < 3 * 50 + 50 * height, "{bytes} bytes");
}

#[test]
fn cold_range_takes_one_round_of_loads_for_each_level() {
    let mut store = list(1_024, 5_000);
    store.cold = store.pages.keys().copied().collect();
    let rounds = std::iter::repeat_with(|| {
        store
            .request(|tree, store| _ = tree.read(store, 0, (9..4_000, Direction::Forward), |_| {}));
        store.load()
    });
    assert_eq!(rounds.take_while(|has_loaded| *has_loaded).count(), store.height());
}

#[test]
fn unloaded_leaf_brings_as_many_neighbours_as_the_source_wants() {
    let mut store = list(1_024, 400);
    store.cold = store.pages.keys().copied().collect();
    for (read_ahead, rank, asked) in [(0, 200, 1), (3, 200, 7), (3, 0, 4)] {
        store.read_ahead = read_ahead;
        store.request(|tree, store| assert!(tree.replace_at(store, (0, rank), None).is_err()));
        assert_eq!(store.asked.len(), asked);
    }
}

#[test]
fn many_elements_at_once_fill_their_pages() {
    for rank in [Some(0), Some(100), None] {
        let mut store = list(1_024, 100);
        let values = std::iter::repeat_n(VALUE, 5_000);
        store.request(|tree, store| tree.insert_at(store, (0, rank), values).unwrap());
        store.check();
        assert!(fill(&store) > 90, "{}", fill(&store));
    }
}

#[test]
fn pages_are_full_after_appends_and_at_least_half_full_after_other_orders() {
    let keys = |key: fn(u64) -> u64| sorted(1_024, (0..3_000).map(|at| key(at).to_be_bytes()));
    assert!(fill(&keys(|at| at)) > 90);
    assert!(fill(&keys(|at| 3_000 - at)) > 90);
    assert!(fill(&sorted(1_024, (0..3_000).map(scattered))) > 55);
    // Each of these keys goes to the end of a leaf in the middle.
    assert!(fill(&keys(|at| if at < 100 { at << 32 } else { (20 << 32) - at })) > 45);
}

#[test]
fn removals_give_pages_and_levels_back() {
    let mut store = sorted(1_024, (0..5_000).map(scattered));
    let mut remove = |numbers: std::ops::Range<u64>| {
        store.request(|tree, store| {
            numbers.for_each(|at| drop(tree.set(store, &scattered(at), None)))
        });
        store.check();
        (fill(&store), store.pages.len())
    };
    assert!(remove(0..4_500).0 > 25);
    assert_eq!(remove(4_500..4_997).1, 1);
}

#[test]
fn queue_journals_little_more_than_its_elements_and_does_not_grow() {
    let mut store = list(1_024, 1_000);
    let (pages, height, mut bytes) = (store.pages.len(), store.height(), 0);
    for _ in 0..3_000 {
        bytes += store.request(|tree, store| tree.insert(store, 1_000, VALUE)).bytes;
        bytes += store.request(|tree, store| tree.remove_range(store, 0, 0..1).unwrap()).bytes;
    }
    assert!(bytes / 3_000 < 50 + 2 * 50 * height, "{bytes} bytes");
    assert!(store.pages.len() <= pages + 3, "{} pages after {pages}", store.pages.len());
    assert_eq!(store.height(), height);
}

#[test]
fn trimming_touches_few_pages_and_leaves_the_rest_to_a_further_root() {
    let mut store = list(256, 10_000);
    let (pages, height) = (store.pages.len(), store.height());
    let cost = store.request(|tree, store| tree.remove_range(store, 0, 3..9_990).unwrap());
    assert!(pages > 1_500 && store.asked.len() <= 4 * height && cost.pages < 30, "{cost:?}");
    let [ROOT, further] = store.roots()[..] else { panic!("{:?}", store.roots()) };
    while store.pages.contains_key(&further) {
        let mut tree = store.begin(further);
        tree.dismantle(&mut store, 100);
        assert!(store.asked.len() < 40, "it reads no leaf");
        assert!(store.commit(tree).pages < 140);
    }
    store.check();
    assert!(store.elements(0).len() == 13 && store.pages.len() <= 2 * height + 2);
}

#[test]
fn oversized_element_is_not_journaled_again_for_its_neighbours() {
    let (mut store, large) = (list(1_024, 100), vec![1; 100_000]);
    store.request(|tree, store| tree.insert(store, 50, &large));
    for rank in [50, 52, 51, 53] {
        let cost = store.request(|tree, store| tree.insert(store, rank, VALUE));
        assert!(cost.bytes < 1_024, "{cost:?}");
    }
    store.check();
}
