//! Tests the Merkle tree's subtree sums against a plain map of keys.

use crate::merkle::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
enum Op {
    Put(u16, u64),
    Erase(u16),
    /// Drops the range between two positions, given in sixteenths of the ring.
    Drop(u8, u8),
    /// A drop that begins in the middle of a leaf.
    DropMidLeaf(u16),
    Checkpoint,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (any::<u16>(), 1..u64::MAX).prop_map(|(k, v)| Op::Put(k, v)),
        2 => any::<u16>().prop_map(Op::Erase),
        1 => (0..16_u8, 0..=16_u8).prop_map(|(a, b)| Op::Drop(a, b)),
        1 => any::<u16>().prop_map(Op::DropMidLeaf),
        1 => Just(Op::Checkpoint),
    ]
}

/// Spreads keys over the ring, sometimes several per leaf.
fn hash(key: u16) -> u64 {
    (u64::from(key % 1_024) << 54) | u64::from(key)
}

fn model(keys: &BTreeMap<u64, u64>, node: Subtree) -> u64 {
    let (first, last) = node.range();
    keys.range(first..=last).fold(0, |sum, (_, value)| sum ^ value)
}

fn rebuild_unverified(tree: &MerkleTree, keys: &BTreeMap<u64, u64>) -> usize {
    let (mut wrong, mut next) = (0, tree.unverified_chunks(0).1);
    while let Some(chunk) = next {
        let (snapshot, mut found) = (tree.snapshot_chunk(chunk), [0; CHUNK_LEAVES]);
        let (first, last) = tree.chunk_node(chunk).range();
        for (hash, value) in keys.range(first..=last) {
            found[snapshot.leaf_of(tree, *hash)] ^= value;
        }
        wrong += tree.reconcile(&snapshot, &found).unwrap().len();
        next = tree.unverified_chunks(chunk).1;
    }
    wrong
}

proptest! {
    /// After any history, verified subtrees match the model, and all subtrees do once the
    /// unverified chunks are rebuilt.
    #[test]
    #[ignore = "takes long: tests/run slow"]
    fn tree_sums_match_model(ops in prop::collection::vec(op(), 0..200), deeper in 0..3_u8) {
        let (mut tree, mut keys) = (MerkleTree::new(BITS_MIN + deeper), BTreeMap::new());
        for op in ops {
            match op {
                Op::Put(key, value) => {
                    let old = keys.insert(hash(key), value).unwrap_or(0);
                    tree.toggle(hash(key), old ^ value);
                }
                Op::Erase(key) => tree.toggle(hash(key), keys.remove(&hash(key)).unwrap_or(0)),
                Op::Drop(from, to) => {
                    let edge = |sixteenth: u8| RangeEdge { hash: u64::from(sixteenth) << 60, before_all: true };
                    let (from, to) = (edge(from), (to < 16).then(|| edge(to)));
                    keys.retain(|hash, _| *hash < from.hash || to.is_some_and(|to| *hash >= to.hash));
                    tree.drop_range(from, to);
                }
                Op::DropMidLeaf(key) => {
                    keys.retain(|other, _| *other < hash(key));
                    tree.drop_range(RangeEdge { hash: hash(key), before_all: true }, None);
                }
                Op::Checkpoint => {
                    let next = MerkleTree::new(BITS_MIN + deeper);
                    let mut stored = Vec::new();
                    tree.encode(7, &mut stored);
                    prop_assert_eq!(next.restore(Some(&stored), 7), RestoreOutcome::Complete);
                    tree = next;
                }
            }
        }
        let subtrees: Vec<Subtree> = (0..16).map(|index| Subtree { depth: 4, index }).collect();
        for node in subtrees.iter().filter(|node| tree.is_verified(**node)) {
            prop_assert_eq!(tree.sum(*node), model(&keys, *node));
        }
        rebuild_unverified(&tree, &keys);
        for node in subtrees.iter().flat_map(|node| node.descendants(2)) {
            prop_assert!(tree.is_verified(node));
            prop_assert_eq!(tree.sum(node), model(&keys, node));
        }
        for hash in keys.keys() {
            let index = (hash >> (64 - u32::from(tree.bits()))) as u32;
            let leaf = Subtree { depth: tree.bits(), index };
            prop_assert_eq!(tree.sum(leaf), model(&keys, leaf));
        }
        prop_assert!(tree.memory_bytes() <= MerkleTree::memory_limit(tree.bits()));
    }

    /// A deeper checkpoint folds into a shallower tree. A checkpoint that is truncated, too
    /// shallow or hashed with another secret restores as unverified.
    #[test]
    #[ignore = "takes long: tests/run slow"]
    fn checkpoint_folds_or_restores_as_unverified(
        values in prop::collection::btree_map(any::<u64>(), 1..u64::MAX, 0..600), at in any::<prop::sample::Index>(),
    ) {
        let deep = MerkleTree::new(BITS_MIN + 2);
        values.iter().for_each(|(hash, value)| deep.toggle(*hash, *value));
        deep.mark_unverified(Subtree { depth: 4, index: 3 });
        let mut stored = Vec::new();
        deep.encode(1, &mut stored);
        let shallow = MerkleTree::new(BITS_MIN);
        prop_assert_eq!(shallow.restore(Some(&stored), 1), RestoreOutcome::Complete);
        for node in (Subtree { depth: 0, index: 0 }).descendants(4) {
            prop_assert_eq!(shallow.sum(node), model(&values, node));
            prop_assert_eq!(shallow.is_verified(node), node.index != 3);
        }
        let all = Subtree { depth: 0, index: 0 };
        let truncated = &stored[..at.index(stored.len())];
        for (bytes, key, bits) in [(truncated, 1, BITS_MIN), (&stored[..], 2, BITS_MIN), (&stored[..], 1, BITS_MIN + 3)] {
            let tree = MerkleTree::new(bits);
            prop_assert_eq!(tree.restore(Some(bytes), key), RestoreOutcome::Unknown);
            prop_assert!(!tree.is_verified(all));
            rebuild_unverified(&tree, &values);
            prop_assert!(tree.is_verified(all));
            prop_assert_eq!(tree.sum(all), model(&values, all));
        }
    }

    #[test]
    fn checkpoint_restore_accepts_arbitrary_bytes(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let tree = MerkleTree::new(BITS_MIN);
        let restored = tree.restore(Some(&bytes), 1);
        prop_assert_eq!(restored == RestoreOutcome::Complete, tree.unverified_chunks(0).0 < tree.chunk_count() as usize);
    }
}

#[test]
fn reconcile_repairs_wrong_leaves_despite_concurrent_writes() {
    let (tree, mut keys) = (MerkleTree::new(BITS_MIN), BTreeMap::new());
    for key in 0..2_000_u16 {
        keys.insert(hash(key), u64::from(key) + 1);
        tree.toggle(hash(key), u64::from(key) + 1);
    }
    tree.toggle(hash(5), 99);
    let chunk = (hash(5) >> 56) as u32;
    let (snapshot, before) = (tree.snapshot_chunk(chunk), keys.clone());
    // A write lands after the snapshot.
    tree.toggle(hash(5), 6 ^ 1_000);
    keys.insert(hash(5), 1_000);
    let mut found = [0; CHUNK_LEAVES];
    let (first, last) = tree.chunk_node(chunk).range();
    for (hash, value) in before.range(first..=last) {
        found[snapshot.leaf_of(&tree, *hash)] ^= value;
    }
    let wrong = tree.reconcile(&snapshot, &found).unwrap();
    assert_eq!(wrong, [Subtree { depth: BITS_MIN, index: (hash(5) >> 48) as u32 }]);
    assert_eq!(
        tree.sum(Subtree { depth: 0, index: 0 }),
        model(&keys, Subtree { depth: 0, index: 0 })
    );
    let snapshot = tree.snapshot_chunk(chunk);
    tree.drop_range(RangeEdge { hash: 1 << 63, before_all: true }, None);
    assert_eq!(tree.reconcile(&snapshot, &found), Err(StaleSnapshot));
}

#[test]
fn tree_memory_is_proportional_to_owned_share() {
    let (tree, limit) = (MerkleTree::new(20), MerkleTree::memory_limit(20));
    assert!(tree.memory_bytes() < limit / 50, "{} of {limit}", tree.memory_bytes());
    for hash in 0..1 << 16 {
        tree.toggle(hash << 45, 1);
    }
    println!("an eighth of the ring: {} of at most {limit} bytes", tree.memory_bytes());
    assert!(tree.memory_bytes() < limit / 6);
}
