//! Tests of the Merkle tree on a store whose disk crashes, loses state and is salvaged.

use std::path::Path;
use std::sync::Arc;

use kvasir_core::version::{Actor, Context, Sibling, SiblingSet, Timestamp};
use kvasir_storage::disk::memory::Crash;
use kvasir_storage::{Change, Durability, Manual, MemoryDisk, StoreOptions, salvage};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

const SECRET: [u8; 32] = [7; 32];
const ROOT: Subtree = Subtree { depth: 0, index: 0 };

struct TestStore {
    merkle: Arc<MerkleIndex>,
    store: Arc<Store>,
    work: Arc<Manual>,
}

impl TestStore {
    fn open(disk: &MemoryDisk, secret: Option<[u8; 32]>) -> Self {
        let merkle = Arc::new(MerkleIndex::new(true, 16, secret));
        let options = StoreOptions { memtable_bytes: 16 << 10, ..StoreOptions::new("db") };
        let work = Manual::new();
        let store =
            Store::open(options, Arc::new(disk.clone()), work.clone(), merkle.clone()).unwrap();
        while work.run_all() > 0 {}
        Self { merkle, store, work }
    }

    fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        for _ in 0..10_000 {
            if let std::task::Poll::Ready(out) = work.as_mut().poll(&mut context) {
                return out;
            }
            self.work.run_all();
        }
        panic!("the future never completes");
    }

    fn put(&self, number: u64, record: Option<Vec<u8>>) {
        let change = match record {
            Some(record) => Change::Put(record.into()),
            None => Change::Erase,
        };
        let update = self.store.update(&key(number), Durability::Group, move |_| (change, ()));
        let applied = self.run(update).unwrap();
        self.run(applied.durable).unwrap();
        while self.work.run_all() > 0 {}
    }

    fn sum_from_data(&self) -> u64 {
        let snapshot = self.store.snapshot();
        let all =
            self.run(scan(&self.store, &snapshot, ROOT, (None, None), (usize::MAX, usize::MAX)));
        let sum = |sum, (key, record): &(TableKey, bytes::Bytes)| {
            sum ^ self.merkle.leaf_contribution(key, record)
        };
        all.unwrap().entries.iter().fold(0, sum)
    }

    fn rebuild_unverified(&self) -> usize {
        let mut rebuilt = 0;
        while let Some(chunk) = self.merkle.tree().unverified_chunks(0).1 {
            assert!(
                self.run(self.merkle.verify_chunk(&self.store, chunk, |_, _| ())).unwrap().rebuilt
            );
            rebuilt += 1;
        }
        rebuilt
    }
}

fn key(number: u64) -> TableKey {
    TableKey::new(number.wrapping_mul(0x9e37_79b9_7f4a_7c15), b"b", &number.to_be_bytes())
}

fn record(count: u64, padding: usize, with_actor: bool) -> Vec<u8> {
    let payload = Payload::Value { bytes: vec![b'v'; padding].into(), content_type: None };
    let actor = Actor { tag: 3, serial: 200 };
    let sibling = Sibling { timestamp: Timestamp(count), payload, expires_ms: None };
    let set = SiblingSet::delta(Context::new(), actor.dot(count), sibling);
    Record { set, current_actor: with_actor.then_some(actor) }.encode()
}

#[test]
fn merkle_tree_needs_no_rebuild_after_any_crash() {
    for seed in 0..24 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut disk = MemoryDisk::new();
        for crash in [Crash::DropAll, Crash::KeepAll, Crash::Subset(512), Crash::Torn(512)] {
            let open = TestStore::open(&disk, Some(SECRET));
            assert_eq!(open.merkle.tree().unverified_chunks(0).0, 0, "seed {seed}: a rebuild");
            assert_eq!(
                open.merkle.tree().sum(ROOT),
                open.sum_from_data(),
                "seed {seed} after a start"
            );
            for count in 1..rng.random_range(1..120) {
                let erase = rng.random_range(0..8) == 0;
                let record = (!erase).then(|| record(count, rng.random_range(0..900), true));
                open.put(rng.random_range(0..60), record);
                if rng.random_range(0..60) == 0 {
                    let to = TableKey::first_of(1 << 62);
                    let dropped =
                        open.store.drop_range(&TableKey::first_of(0), Some(&to), Durability::Group);
                    open.run(dropped).unwrap();
                }
            }
            assert_eq!(open.merkle.tree().sum(ROOT), open.sum_from_data(), "seed {seed}");
            assert_eq!(open.merkle.checked.load(Relaxed), 0);
            disk = disk.crash(crash, seed);
            open.work.drop_all();
        }
    }
}

#[test]
fn merkle_tree_ignores_replica_local_metadata() {
    let (first, second) = (MemoryDisk::new(), MemoryDisk::new());
    let (first, second) =
        (TestStore::open(&first, Some(SECRET)), TestStore::open(&second, Some(SECRET)));
    first.put(1, Some(record(1, 10, true)));
    second.put(1, Some(record(1, 10, false)));
    assert_eq!(first.merkle.tree().sum(ROOT), second.merkle.tree().sum(ROOT));
    second.put(1, Some(record(2, 10, false)));
    assert_ne!(first.merkle.tree().sum(ROOT), second.merkle.tree().sum(ROOT));
}

#[test]
fn merkle_tree_is_rebuilt_after_salvage_or_secret_mismatch() {
    let disk = MemoryDisk::new();
    let open = TestStore::open(&disk, Some(SECRET));
    (0..200).for_each(|number| open.put(number, Some(record(1, 200, true))));
    let before = open.merkle.tree().sum(ROOT);
    open.run(open.store.close()).unwrap();
    while open.work.run_all() > 0 {}
    drop(open);
    salvage(Path::new("db"), Arc::new(disk.clone()), false).unwrap();
    let open = TestStore::open(&disk, Some(SECRET));
    assert!(!open.merkle.tree().is_verified(ROOT), "the tree is unverified after a salvage");
    assert_eq!(open.rebuild_unverified(), 256);
    assert_eq!((open.merkle.tree().sum(ROOT), open.sum_from_data()), (before, before));
    assert_eq!(open.merkle.rebuilt.load(Relaxed), 256);
    open.work.drop_all();
    drop(open);
    // Open with another cluster's secret, or before the secret is known.
    for secret in [Some([8; 32]), None] {
        let open = TestStore::open(&disk, secret);
        assert!(!open.merkle.tree().is_verified(ROOT));
        open.merkle.set_secret(&SECRET);
        open.put(1, Some(record(2, 20, true)));
        open.rebuild_unverified();
        assert_eq!(open.merkle.tree().sum(ROOT), open.sum_from_data());
        open.work.drop_all();
    }
}

#[test]
fn merkle_verification_reports_and_repairs_wrong_leaf() {
    let disk = MemoryDisk::new();
    let open = TestStore::open(&disk, Some(SECRET));
    (0..200).for_each(|number| open.put(number, Some(record(1, 20, true))));
    let hash = key(5).hash();
    open.merkle.tree().toggle(hash, 0xbad);
    let (mut wrong, mut keys) = (Vec::new(), 0);
    for chunk in 0..open.merkle.tree().chunk_count() {
        let check = open.run(open.merkle.verify_chunk(&open.store, chunk, |_, _| ())).unwrap();
        assert!(!check.rebuilt);
        wrong.extend(check.wrong_leaves);
        keys += check.keys;
    }
    assert_eq!(wrong, [Subtree { depth: 16, index: (hash >> 48) as u32 }]);
    assert_eq!((open.merkle.leaves_repaired.load(Relaxed), keys), (1, 200));
    assert_eq!(open.merkle.tree().sum(ROOT), open.sum_from_data());
    open.work.drop_all();
}

#[test]
fn disabled_merkle_tree_is_unverified_and_stores_nothing() {
    let disabled = MerkleIndex::disabled();
    disabled.changed(&key(1), None, Some(&record(1, 1, false)));
    let mut stored = Vec::new();
    disabled.checkpoint(&mut stored);
    assert!(!disabled.looks() && !disabled.tree().is_verified(ROOT) && stored.is_empty());
    assert_eq!(disabled.tree().sum(ROOT), 0);
}
