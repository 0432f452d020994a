//! An owner erases only what it has confirmed and nobody has written since, and only spent rows of other starts go.

use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::reclaim::{Erasure, SpentRows, Watermark};
use kvasir_core::ring::{
    BucketSettings, Document, Member, MemberState, NewCluster, Sealed, TokenSecret,
};
use kvasir_core::version::{Actor, Context, Dot, Minter, Sibling, SiblingSet, Stamp};
use kvasir_storage::{Manual, MemoryDisk, Store, StoreOptions};

use super::*;
use crate::planted::Planted;
use crate::replica::Trees;
use crate::world::Clock;

/// The tag of the start that the tests run in.
const TAG: u64 = 77;
/// The only one.
const PARTITION: Partition = Partition { k: 0, index: 0 };

struct Fixed;

impl Clock for Fixed {
    fn wall_ms(&self) -> u64 {
        1_800_000_000_000
    }
}

struct Owner {
    holder: Holder,
    formed: Arc<Formed>,
    work: Arc<Manual>,
}

impl Owner {
    fn start() -> Self {
        let trees = Arc::new(Trees::new(true, 16, Some([7; 32]), Planted::default()));
        let work = Manual::new();
        let options = StoreOptions::new("db");
        let disk = Arc::new(MemoryDisk::new());
        let store = Store::open(options, disk, work.clone(), trees.clone()).unwrap();
        let minter = Arc::new(Minter::new(TAG));
        let parts = (store, trees);
        let replica = Replica::new(parts, minter, Arc::new(Fixed), Planted::default());
        replica.generation().reached(1);
        let formed = Arc::new(Formed::new(Sealed::new(document())));
        Self { holder: Holder::new(Arc::new(replica), 1), formed, work }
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
        panic!("it never ends");
    }

    fn replica(&self) -> &Replica {
        &self.holder.replica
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

    /// The ring hashes that it lists.
    fn sweep(&self, erase: Option<Erasure>, list: Watermark) -> Vec<u64> {
        let request = SweepRequest { range: (0, u64::MAX), erase, list };
        let scan = self.run(self.holder.sweep(&self.formed, PARTITION, request)).unwrap();
        scan.page.dead.iter().map(|(hash, _)| *hash).collect()
    }

    fn confirms(&self, number: u8, rows: &[Dot]) -> bool {
        self.run(self.holder.confirm_rows(&self.formed, PARTITION, spent(number, rows))) == [true]
    }

    fn prunes(&self, number: u8, rows: &[Dot]) -> bool {
        self.run(self.holder.prune_rows(&self.formed, PARTITION, spent(number, rows))) > 0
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

/// A write over all of `seen`.
fn over(seen: &Context, tag: u64, sibling: Sibling) -> SiblingSet {
    let actor = Actor { tag, serial: 0 };
    SiblingSet::delta(seen.clone(), actor.dot(seen.highest(&actor) + 1), sibling)
}

#[test]
fn sweep_erases_what_was_listed_unless_it_was_written_since_or_is_exempt() {
    let (owner, cutoff_ms) = (Owner::start(), 50);
    let deleted = |ms| over(&Context::new(), ms, Sibling::tombstone(Stamp::from_millis(ms)));
    (1..=3).for_each(|number| owner.merge(number, deleted(10)));
    owner.merge(4, deleted(cutoff_ms + 1));
    owner.merge(5, over(&Context::new(), 1, Sibling::value(Stamp(1), "live")));
    let watermark = Watermark { sequence: owner.replica().store().sync().0, cutoff_ms };
    owner.merge(6, deleted(10));
    let mut listed = [1, 2, 3].map(|number| owner.key(number).hash());
    listed.sort_unstable();
    assert_eq!(owner.sweep(None, watermark), listed);
    // An old delete arrives from a fallback replica: the record is as dead, but another.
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
fn step_of_another_term_or_document_is_not_taken() {
    let owner = Owner::start();
    let take = |round| owner.run(owner.holder.within(&owner.formed, round, async { Ok(()) }));
    let (epoch, term) = (owner.formed.ring.epoch(), Term { boot: 1, lost: 0 });
    assert_eq!(take((epoch, term)), Ok(()));
    assert_eq!(take((epoch + 1, term)), Err(RejectReason::OtherDocument));
    assert_eq!(take((epoch, Term { boot: 0, ..term })), Err(RejectReason::OtherTerm));
    owner.work.drop_all();
}

#[test]
fn rows_go_if_they_are_spent_and_of_another_start() {
    let owner = Owner::start();
    let mut set = over(&Context::new(), 1, Sibling::value(Stamp(1), "1"));
    for tag in [2, TAG, 3] {
        if tag == TAG {
            // A serial of this start has to be taken before its rows are believed.
            owner
                .holder
                .replica
                .minter()
                .mint(None, &Context::new(), Sibling::value(Stamp(1), "elsewhere"))
                .unwrap();
        }
        let value = Sibling::value(Stamp(tag), tag.to_string());
        set = set.merge(&over(&set.context().clone(), tag, value));
    }
    owner.merge(1, set.clone());
    let row = |tag| Actor { tag, serial: 0 }.dot(1);
    let spent: Vec<Dot> = set.spent_rows().flatten().collect();
    assert_eq!(spent, [row(1), row(2), row(TAG)]);
    let holds = |rows: Vec<Dot>| owner.confirms(1, &rows);
    assert!(holds(vec![row(1), row(2)]));
    assert!(!holds(vec![row(1), row(TAG)]), "its own");
    assert!(!holds(vec![row(3)]), "its sibling lives");
    assert!(!holds(vec![row(9)]), "it never heard of it");
    let rows = vec![row(1), row(2)];
    let fold = |rows: Vec<Dot>| owner.prunes(1, &rows);
    // A write in between does not matter: the rows are spent all the same.
    let value = Sibling::value(Stamp(9), "newer");
    owner.merge(1, over(set.context(), 4, value.clone()));
    assert!(fold(rows.clone()));
    let left = owner.read(1);
    assert!(left.siblings().values().eq([&value]));
    let left: Vec<u64> = left.context().vector().map(|(actor, _)| actor.tag).collect();
    assert_eq!(left, [3, 4, TAG]);
    assert!(!fold(rows), "they are gone");
    owner.work.drop_all();
}

/// A row of which a write never came to any owner goes as what it is; an owner that hears of that write in time
/// has another row, and keeps it.
#[test]
fn a_row_with_a_hole_goes_as_exactly_the_dots_that_it_has() {
    let owner = Owner::start();
    let ended = Actor { tag: 1, serial: 0 };
    let second = SiblingSet::delta(Context::new(), ended.dot(2), Sibling::value(Stamp(1), "2"));
    let set = over(second.context(), 2, Sibling::value(Stamp(2), "over it"));
    owner.merge(1, set.clone());
    owner.merge(2, set.clone());
    let rows: Vec<Dot> = set.spent_rows().flatten().collect();
    assert_eq!(rows, [ended.dot(0), ended.dot(2)]);
    let holds = |of: u8, rows: &[Dot]| owner.confirms(of, rows);
    assert!(holds(1, &rows) && holds(2, &rows));
    assert!(!holds(1, &rows[1..]), "all up to the second would be another row");
    // The first write comes to light: nothing superseded it, and it stays.
    let first = SiblingSet::delta(Context::new(), ended.dot(1), Sibling::value(Stamp(1), "1"));
    owner.merge(2, first);
    let fold = |of| owner.prunes(of, &rows);
    assert_eq!([fold(1), fold(2)], [true, false]);
    let left = |of| owner.read(of);
    assert_eq!((left(1).siblings().len(), left(2).siblings().len()), (1, 2));
    assert!(left(1).context().rows().all(|(actor, _)| actor != ended));
    assert_eq!(left(2).context().contiguous(&ended), 2);
    owner.work.drop_all();
}
