//! Two owners, of which one reads and asks the other what it holds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use futures_util::stream::{self, StreamExt};
use kvasir_core::gossip::Status;
use kvasir_core::quorum::Level;
use kvasir_core::reclaim::{Held, Report};
use kvasir_core::ring::Durability;
use kvasir_core::version::{Actor, Context, Record, Sibling, Stamp};
use kvasir_storage::TableKey;
use tokio::task::LocalSet;

use super::tests::{NOW, document_of, id, node, put};
use super::*;
use crate::backpressure::{Pressure, Share, Shares};
use crate::coordinator::{Coordinator, GetOutcome, GetRequest, PutRequest, RequestError};
use crate::peer::memory_net::MemoryNet;
use crate::peer::{ListenerLimits, Me, Operation, PeerListener};
use crate::tls::Port;
use crate::world::Net;

const ADDRESS: &str = "n2:8099";

/// The second owner, what it was asked, and whether it refuses everything.
struct Other(Handler, RefCell<Vec<Request>>, Cell<bool>);

impl Other {
    fn questions(&self) -> Vec<&'static str> {
        self.1.borrow().iter().map(Request::name).collect()
    }

    fn spared(&self) -> u64 {
        self.0.worker.replica.trees().spared.load(Ordering::Relaxed)
    }
}

/// Peer protocols, and what an owner that speaks each is asked.
const PROTOCOLS: [(u8, &str); 2] = [(1, "read_by_leaves"), (2, "batch")];
const VALUE: Bytes = Bytes::from_static(b"v");

impl PeerHandler for Other {
    fn handle(&self, from: NodeId, request: Request, head: Incoming) -> LocalBoxFuture<'_, Reply> {
        self.1.borrow_mut().push(request.clone());
        self.0.handle(from, request, head)
    }

    fn handle_batch(&self, from: NodeId, items: Vec<Item>, head: Incoming) -> Replies<'_> {
        self.1.borrow_mut().push(Request::Batch(items.clone()));
        if self.2.get() {
            return stream::iter([(0, Reply::Refused(Refusal::Unknown("a test says so".into())))])
                .boxed_local();
        }
        self.0.handle_batch(from, items, head)
    }

    fn generation(&self) -> u64 {
        self.0.generation()
    }
}

/// Both owners. The second speaks this peer protocol.
fn owners(protocol: u8) -> (Handler, Rc<Other>) {
    let net = MemoryNet::new();
    let [first, second] = [1, 2].map(|number| node(number, document_of(&[("here", 2)]), &net));
    let member = crate::replica::Member {
        outdated: false,
        peer_address: ADDRESS.into(),
        status: Status::Alive,
        serves: true,
        report: Report { generation: NOW, document: 1, held: Held::default() },
        process: (1, 1),
    };
    let views = &first.worker.views;
    views.store(View { members: BTreeMap::from([(id(2), member)]), ..View::clone(&views.load()) });
    let (host, other) =
        (net.host("n2"), Rc::new(Other(second, RefCell::default(), Cell::new(false))));
    let accepting = host.listen(ADDRESS, Port::Peers).unwrap();
    let share = Share { count: 16, bytes: 1 << 30 };
    let pressure =
        Pressure::new(Shares::new(share, share), Duration::from_secs(60), Arc::default());
    let (me, limits) = (
        Me::new(Hello { protocol_max: protocol, ..Hello::blank(id(2), 1, 1) }),
        ListenerLimits::default(),
    );
    let listener = PeerListener::new(host, me, other.clone(), limits, Arc::default(), pressure);
    tokio::task::spawn_local(async move { listener.run(accepting).await });
    (first, other)
}

/// The key that is read.
fn key() -> TableKey {
    TableKey::new(kvasir_core::ring::key_hash(1, b"b", b"k"), b"b", b"k")
}

fn set_by(writer: u64, value: &Bytes) -> SiblingSet {
    let dot = Actor { tag: writer, serial: 0 }.dot(1);
    SiblingSet::delta(Context::new(), dot, Sibling::value(Stamp(1), value.clone()))
}

/// Stores a value of this writer on one node alone.
async fn store_on(handler: &Handler, writer: u64, value: &Bytes) {
    store_under(handler, &key(), set_by(writer, value)).await;
}

async fn store_under(handler: &Handler, key: &TableKey, set: SiblingSet) {
    handler.worker.replica.apply(key, set, NOW, Durability::Memory).await.unwrap();
}

/// Owners of today that hold the same.
async fn equal_owners() -> (Handler, Rc<Other>) {
    let (first, other) = owners(2);
    store_on(&first, 9, &VALUE).await;
    store_on(&other.0, 9, &VALUE).await;
    (first, other)
}

/// How many siblings a read of both copies shows.
async fn siblings(handler: &Handler) -> usize {
    read(handler).await.expect("both answer").set.siblings().len()
}

async fn read(handler: &Handler) -> Result<GetOutcome, RequestError> {
    let put = put(&Bytes::from_static(b"b"), &Bytes::from_static(b"k"));
    let PutRequest { caller, bucket, key, sloppy, .. } = put;
    let (r, deadline) = (Some(Level::All), Instant::now() + Duration::from_secs(60));
    let get = GetRequest { caller, bucket, key, r, sloppy, deadline };
    handler.worker.get(get).await
}

#[tokio::test]
async fn equal_copies_take_one_question_in_either_protocol() {
    for (protocol, question) in PROTOCOLS {
        for bytes in [1, 100_000] {
            let story = async {
                let ((first, other), value) = (owners(protocol), vec![7; bytes].into());
                store_on(&first, 9, &value).await;
                store_on(&other.0, 9, &value).await;
                assert_eq!(siblings(&first).await, 1);
                assert_eq!(other.questions(), [question]);
            };
            LocalSet::new().run_until(story).await;
        }
    }
}

#[tokio::test]
async fn copies_that_differ_are_merged_whatever_the_question() {
    for (protocol, _) in PROTOCOLS {
        let story = async {
            let ((first, other), value) = (owners(protocol), Bytes::from_static(b"v"));
            store_on(&first, 8, &value).await;
            store_on(&other.0, 9, &value).await;
            assert_eq!(siblings(&first).await, 2);
        };
        LocalSet::new().run_until(story).await;
    }
}

#[tokio::test]
async fn an_owner_with_the_same_leaf_looks_nothing_up() {
    let story = async {
        let (first, other) = equal_owners().await;
        let lookups = || other.0.worker.replica.store().stats().memtable_hits;
        let before = lookups();
        assert_eq!(siblings(&first).await, 1);
        assert_eq!((lookups() - before, other.spared()), (0, 1));

        let neighbour = TableKey::new(key().hash(), b"b", b"neighbour");
        store_under(&other.0, &neighbour, set_by(7, &VALUE)).await;
        assert_eq!(siblings(&first).await, 1);
        assert_eq!((lookups() - before, other.spared()), (1, 1));
        assert_eq!(other.questions(), ["batch"; 2]);
    };
    LocalSet::new().run_until(story).await;
}

#[tokio::test]
async fn a_leaf_in_doubt_counts_on_neither_side() {
    for asking in [true, false] {
        let story = async {
            let (first, other) = equal_owners().await;
            let doubting = if asking { &first } else { &other.0 };
            let replica = &doubting.worker.replica;
            let leaf = || replica.tree_leaf(&key()).expect("it is not in doubt yet");
            // Its leaf is that of the other owner, though it holds one more value.
            let before = leaf();
            store_on(doubting, 8, &VALUE).await;
            replica.trees().tree().toggle(key().hash(), before ^ leaf());
            replica.trees().tree().doubt(Node { depth: 0, index: 0 });
            assert_eq!(siblings(&first).await, 2);
            assert_eq!(other.questions()[0], "batch");
            assert_eq!(other.spared(), 0);
        };
        LocalSet::new().run_until(story).await;
    }
}

/// Else an owner that holds the value before or after it would be counted for this one.
#[tokio::test]
async fn beside_a_writer_a_digest_is_offered_only_with_its_own_leaf() {
    let record = |writer| Record { set: set_by(writer, &VALUE), counting: None }.encode();
    let story = async {
        let (first, other) = equal_owners().await;
        other.2.set(true);
        let replica = &first.worker.replica;
        let (store, writers) = (replica.store().clone(), 9..50_000);
        let records: Vec<Bytes> = writers.map(|writer| record(writer).into()).collect();
        let written = records.clone();
        let writer = std::thread::spawn(move || {
            for record in written {
                store.put(&key(), record, kvasir_storage::Durability::Memory).wait().unwrap();
            }
        });
        // The last read meets no writer, and so makes an offer for sure.
        let mut writes = true;
        while writes {
            writes = !writer.is_finished();
            assert!(read(&first).await.is_err());
        }
        writer.join().unwrap();

        let formed = first.worker.views.load().formed.clone().unwrap();
        let pair = |record: &Bytes| {
            let leaf = replica.trees().digest(key().as_bytes(), record).unwrap().leaf();
            (formed.digest(Record::set_bytes(record).unwrap()).unwrap(), leaf)
        };
        let leaves: BTreeMap<_, _> = records.iter().map(pair).collect();
        let offer = |request| match request {
            Request::Batch(items) => match items[0].operation {
                Operation::ReadDigest(offer) => offer,
                _ => None,
            },
            _ => None,
        };
        let offers: Vec<_> = other.1.take().into_iter().filter_map(offer).collect();
        assert!(!offers.is_empty());
        assert_eq!(offers.iter().filter(|offer| leaves[&offer.digest] != offer.leaf).count(), 0);
    };
    LocalSet::new().run_until(story).await;
}

#[tokio::test]
async fn a_record_that_does_not_decode_never_counts_but_fails_no_read_that_can_do_without_it() {
    let scenario = async {
        let (first, _other) = equal_owners().await;
        let mut record = Record::merged(set_by(9, &VALUE)).encode();
        record.pop();
        first
            .worker
            .replica
            .store()
            .put(&key(), record.into(), kvasir_storage::Durability::Memory)
            .await
            .unwrap();
        assert!(matches!(read(&first).await, Err(RequestError::QuorumNotReached { .. })));
        let PutRequest { caller, bucket, key, w: r, sloppy, deadline, .. } =
            put(&"b".into(), &"k".into());
        let one = first.worker.get(GetRequest { caller, bucket, key, r, sloppy, deadline }).await;
        assert_eq!(one.unwrap().set, set_by(9, &VALUE));
    };
    LocalSet::new().run_until(scenario).await;
}
