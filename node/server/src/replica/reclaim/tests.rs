//! An owner erases only records that it confirmed and that were not written since. It prunes a row
//! (one actor's dots in a causal context) only if it has no sibling and is from another boot.

use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::reclaim::{Erasure, SpentRows, Watermark};
use kvasir_core::ring::{
    BucketSettings, Document, Member, MemberState, NewCluster, SealedDocument, TokenSecret,
};
use kvasir_core::version::{Actor, Context, Dot, DotAllocator, Sibling, SiblingSet, Timestamp};
use kvasir_storage::{Manual, MemoryDisk, Store, StoreOptions};

use super::*;
use crate::replica::MerkleIndex;
use crate::world::Clock;

/// The actor tag of the current boot.
const TAG: u64 = 77;
/// The only partition.
const PARTITION: Partition = Partition { k: 0, index: 0 };

struct FrozenClock;

impl Clock for FrozenClock {
    fn wall_ms(&self) -> u64 {
        1_800_000_000_000
    }
}

struct TestOwner {
    reclaim: ReclaimOwner,
    formed: Arc<FormedCluster>,
    work: Arc<Manual>,
}

impl TestOwner {
    fn start() -> Self {
        let merkle = Arc::new(MerkleIndex::new(true, 16, Some([7; 32])));
        let work = Manual::new();
        let options = StoreOptions::new("db");
        let disk = Arc::new(MemoryDisk::new());
        let store = Store::open(options, disk, work.clone(), merkle.clone()).unwrap();
        let dots = Arc::new(DotAllocator::new(TAG));
        let parts = (store, merkle);
        let replica = Replica::new(parts, dots, Arc::new(FrozenClock));
        replica.generation().advance_to(1);
        let formed = Arc::new(FormedCluster::new(SealedDocument::new(document())));
        Self { reclaim: ReclaimOwner::new(Arc::new(replica), 1), formed, work }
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

    fn replica(&self) -> &Replica {
        &self.reclaim.replica
    }

    fn merge(&self, number: u8, set: SiblingSet) {
        let durability = kvasir_core::ring::Durability::Memory;
        self.run(self.replica().merge(&self.key(number), set, 1, durability)).unwrap();
    }

    fn key(&self, number: u8) -> TableKey {
        TableKey::new(self.formed.ring.locate(b"b", &[number]).0, b"b", &[number])
    }

    fn read(&self, number: u8) -> SiblingSet {
        self.run(self.replica().read(&self.key(number))).unwrap()
    }

    /// Runs a sweep, and returns the ring hashes that it lists.
    fn sweep(&self, erase: Option<Erasure>, list: Watermark) -> Vec<u64> {
        let request = SweepRequest { range: (0, u64::MAX), erase, list };
        let scan = self.run(self.reclaim.sweep(&self.formed, PARTITION, request, None)).unwrap();
        scan.page.dead.iter().map(|(hash, _)| *hash).collect()
    }

    fn confirms(&self, number: u8, rows: &[Dot]) -> bool {
        self.run(self.reclaim.confirm_rows(&self.formed, PARTITION, spent(number, rows))) == [true]
    }

    fn prunes(&self, number: u8, rows: &[Dot]) -> bool {
        self.run(self.reclaim.prune_rows(&self.formed, PARTITION, spent(number, rows))) > 0
    }
}

fn document() -> Document {
    let member = Member {
        machine: "m".into(),
        rack: String::new(),
        zone: String::new(),
        datacenter: "dc1".into(),
        weight: 1,
        state: MemberState::Active,
    };
    let new = NewCluster {
        cluster_id: ClusterId::from_bytes([1; 16]),
        cluster_name: "test".into(),
        seed: 1,
        token_secret: TokenSecret([1; 32]),
        partition_bits: 0,
        members: [(NodeId::from_bytes([1; 16]), member)].into(),
        replication: [("dc1".into(), 1)].into(),
        defaults: BucketSettings::default(),
    };
    Document::first(new).unwrap().0
}

fn spent(number: u8, rows: &[Dot]) -> Vec<SpentRows> {
    vec![SpentRows { bucket: "b".into(), key: vec![number].into(), rows: rows.to_vec() }]
}

/// Returns a write that supersedes all of `seen`.
fn delta_covering(seen: &Context, tag: u64, sibling: Sibling) -> SiblingSet {
    let actor = Actor { tag, serial: 0 };
    SiblingSet::delta(seen.clone(), actor.dot(seen.highest(&actor) + 1), sibling)
}

#[test]
fn sweep_erases_listed_records_unless_rewritten_or_exempt() {
    let (owner, cutoff_ms) = (TestOwner::start(), 50);
    let deleted =
        |ms| delta_covering(&Context::new(), ms, Sibling::tombstone(Timestamp::from_millis(ms)));
    (1..=3).for_each(|number| owner.merge(number, deleted(10)));
    owner.merge(4, deleted(cutoff_ms + 1));
    owner.merge(5, delta_covering(&Context::new(), 1, Sibling::value(Timestamp(1), "live")));
    let watermark = Watermark { sequence: owner.replica().store().sync().0, cutoff_ms };
    owner.merge(6, deleted(10));
    let mut listed = [1, 2, 3].map(|number| owner.key(number).hash());
    listed.sort_unstable();
    assert_eq!(owner.sweep(None, watermark), listed);
    // An old delete arrives from a fallback replica, so the record is still dead but has changed.
    owner.merge(2, deleted(20));
    let erase = |last_hash| Erasure { watermark, last_hash, exempt: vec![owner.key(3).hash()] };
    let left = || Vec::from_iter((1..=6).filter(|number| !owner.read(*number).is_empty()));
    owner.sweep(Some(erase(owner.key(1).hash() - 1)), Watermark::default());
    assert_eq!(left(), [1, 2, 3, 4, 5, 6]);
    owner.sweep(Some(erase(u64::MAX)), Watermark::default());
    assert_eq!(left(), [2, 3, 4, 5, 6]);
    owner.work.drop_all();
}

#[test]
fn reclaim_step_is_rejected_in_another_term_or_document() {
    let owner = TestOwner::start();
    let run_step =
        |round| owner.run(owner.reclaim.run_step(&owner.formed, round, async { Ok(()) }));
    let (epoch, term) = (owner.formed.ring.epoch(), OwnerTerm { boot: 1, lost_tables: 0 });
    assert_eq!(run_step((epoch, term)), Ok(()));
    assert_eq!(run_step((epoch + 1, term)), Err(RejectReason::OtherDocument));
    assert_eq!(run_step((epoch, OwnerTerm { boot: 0, ..term })), Err(RejectReason::OtherTerm));
    owner.work.drop_all();
}

#[test]
fn prune_removes_only_spent_rows_of_other_boots() {
    let owner = TestOwner::start();
    let mut set = delta_covering(&Context::new(), 1, Sibling::value(Timestamp(1), "1"));
    for tag in [2, TAG, 3] {
        if tag == TAG {
            // This boot must have allocated a serial before rows with its tag are accepted.
            owner
                .reclaim
                .replica
                .dot_allocator()
                .write(None, &Context::new(), Sibling::value(Timestamp(1), "elsewhere"))
                .unwrap();
        }
        let value = Sibling::value(Timestamp(tag), tag.to_string());
        set = set.merge(&delta_covering(&set.context().clone(), tag, value));
    }
    owner.merge(1, set.clone());
    let row = |tag| Actor { tag, serial: 0 }.dot(1);
    let spent: Vec<Dot> = set.obsolete_rows().flatten().collect();
    assert_eq!(spent, [row(1), row(2), row(TAG)]);
    let confirms = |rows: Vec<Dot>| owner.confirms(1, &rows);
    assert!(confirms(vec![row(1), row(2)]));
    assert!(!confirms(vec![row(1), row(TAG)]), "a row of the current boot");
    assert!(!confirms(vec![row(3)]), "a row with a live sibling");
    assert!(!confirms(vec![row(9)]), "an unknown row");
    let rows = vec![row(1), row(2)];
    let prunes = |rows: Vec<Dot>| owner.prunes(1, &rows);
    // An intervening write does not matter, because the rows stay spent.
    let value = Sibling::value(Timestamp(9), "newer");
    owner.merge(1, delta_covering(set.context(), 4, value.clone()));
    assert!(prunes(rows.clone()));
    let left = owner.read(1);
    assert!(left.siblings().values().eq([&value]));
    let left: Vec<u64> = left.context().vector().map(|(actor, _)| actor.tag).collect();
    assert_eq!(left, [3, 4, TAG]);
    assert!(!prunes(rows), "the rows are already pruned");
    owner.work.drop_all();
}

/// If a write never reached any owner, its actor's row has a gap, and the prune request names
/// exactly the dots around the gap. An owner that receives the missing write before the prune no
/// longer matches the request, and keeps the row.
#[test]
fn prune_matches_exact_dots_of_a_row_with_a_gap() {
    let owner = TestOwner::start();
    let old_actor = Actor { tag: 1, serial: 0 };
    let second =
        SiblingSet::delta(Context::new(), old_actor.dot(2), Sibling::value(Timestamp(1), "2"));
    let set = delta_covering(second.context(), 2, Sibling::value(Timestamp(2), "over it"));
    owner.merge(1, set.clone());
    owner.merge(2, set.clone());
    let rows: Vec<Dot> = set.obsolete_rows().flatten().collect();
    assert_eq!(rows, [old_actor.dot(0), old_actor.dot(2)]);
    let confirms = |number: u8, rows: &[Dot]| owner.confirms(number, rows);
    assert!(confirms(1, &rows) && confirms(2, &rows));
    assert!(!confirms(1, &rows[1..]), "a row without the gap is a different row");
    // The missing first write arrives. Nothing superseded it, so it stays.
    let first =
        SiblingSet::delta(Context::new(), old_actor.dot(1), Sibling::value(Timestamp(1), "1"));
    owner.merge(2, first);
    let prunes = |number| owner.prunes(number, &rows);
    assert_eq!([prunes(1), prunes(2)], [true, false]);
    let left = |number| owner.read(number);
    assert_eq!((left(1).siblings().len(), left(2).siblings().len()), (1, 2));
    assert!(left(1).context().rows().all(|(actor, _)| actor != old_actor));
    assert_eq!(left(2).context().contiguous(&old_actor), 2);
    owner.work.drop_all();
}
