//! Digest reads with two owners: the first coordinates, and queries the second.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use futures_util::stream::{self, StreamExt};
use kvasir_core::gossip::MemberStatus;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::reclaim::{FallbackReport, MemberReport};
use kvasir_core::ring::Durability;
use kvasir_core::version::{Actor, Context, Record, Sibling, SiblingSet, Timestamp};
use kvasir_storage::TableKey;
use tokio::task::LocalSet;

use super::tests::{GENERATION, document_of, id, node, put};
use super::*;
use crate::backpressure::{Pressure, Quota, Quotas};
use crate::coordinator::{Coordinator, GetOutcome, GetRequest, PutRequest, RequestError};
use crate::peer::memory_net::MemoryNet;
use crate::peer::{ListenerLimits, LocalHello, Operation, PeerListener};
use crate::tls::Port;
use crate::world::Net;

const ADDRESS: &str = "n2:8099";

/// The second owner: its handler, the requests it received, and whether it refuses all batches.
struct RecordingOwner(PeerService, RefCell<Vec<Request>>, Cell<bool>);

impl RecordingOwner {
    fn request_names(&self) -> Vec<&'static str> {
        self.1.borrow().iter().map(Request::name).collect()
    }

    fn lookups_avoided(&self) -> u64 {
        self.0.worker.replica.merkle().lookups_avoided.load(Ordering::Relaxed)
    }
}

const VALUE: Bytes = Bytes::from_static(b"v");

impl PeerHandler for RecordingOwner {
    fn handle(
        &self,
        from: NodeId,
        request: Request,
        head: RequestHead,
    ) -> LocalBoxFuture<'_, Reply> {
        self.1.borrow_mut().push(request.clone());
        self.0.handle(from, request, head)
    }

    fn handle_batch(&self, from: NodeId, items: Vec<BatchItem>, head: RequestHead) -> Replies<'_> {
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

fn owners() -> (PeerService, Rc<RecordingOwner>) {
    let net = MemoryNet::new();
    let [first, second] = [1, 2].map(|number| node(number, document_of(&[("here", 2)]), &net));
    let member = crate::replica::MemberInfo {
        peer_address: ADDRESS.into(),
        status: MemberStatus::Alive,
        serves: true,
        report: MemberReport {
            generation: GENERATION,
            document: 1,
            fallbacks: FallbackReport::default(),
        },
        process: (1, 1),
    };
    let views = &first.worker.views;
    views.store(ClusterView {
        members: BTreeMap::from([(id(2), member)]),
        ..ClusterView::clone(&views.load())
    });
    let (host, other) =
        (net.host("n2"), Rc::new(RecordingOwner(second, RefCell::default(), Cell::new(false))));
    let accepting = host.listen(ADDRESS, Port::Peers).unwrap();
    let quota = Quota { count: 16, bytes: 1 << 30 };
    let pressure =
        Pressure::new(Quotas::new(quota, quota), Duration::from_secs(60), Arc::default());
    let (me, limits) = (LocalHello::new(Hello::blank(id(2), 1, 1)), ListenerLimits::default());
    let listener = PeerListener::new(host, me, other.clone(), limits, Arc::default(), pressure);
    tokio::task::spawn_local(async move { listener.run(accepting).await });
    (first, other)
}

fn key() -> TableKey {
    TableKey::new(kvasir_core::ring::key_hash(1, b"b", b"k"), b"b", b"k")
}

fn set_by(writer: u64, value: &Bytes) -> SiblingSet {
    let dot = Actor { tag: writer, serial: 0 }.dot(1);
    SiblingSet::delta(Context::new(), dot, Sibling::value(Timestamp(1), value.clone()))
}

/// Stores a value from `writer` on one node only.
async fn store_on(handler: &PeerService, writer: u64, value: &Bytes) {
    store_under(handler, &key(), set_by(writer, value)).await;
}

async fn store_under(handler: &PeerService, key: &TableKey, set: SiblingSet) {
    handler.worker.replica.apply(key, set, GENERATION, Durability::Memory).await.unwrap();
}

/// Starts two owners with equal replicas.
async fn equal_owners() -> (PeerService, Rc<RecordingOwner>) {
    let (first, other) = owners();
    store_on(&first, 9, &VALUE).await;
    store_on(&other.0, 9, &VALUE).await;
    (first, other)
}

/// Returns the number of siblings in a read of both replicas.
async fn siblings(handler: &PeerService) -> usize {
    read(handler).await.expect("both owners respond").set.siblings().len()
}

async fn read(handler: &PeerService) -> Result<GetOutcome, RequestError> {
    let put = put(&Bytes::from_static(b"b"), &Bytes::from_static(b"k"));
    let PutRequest { bucket, key, sloppy, .. } = put;
    let (r, deadline) = (Some(ConsistencyLevel::All), Instant::now() + Duration::from_secs(60));
    let get = GetRequest { bucket, key, r, sloppy, deadline };
    handler.worker.get(get).await
}

#[tokio::test]
async fn digest_read_of_equal_replicas_takes_one_request() {
    for bytes in [1, 100_000] {
        let scenario = async {
            let ((first, other), value) = (owners(), vec![7; bytes].into());
            store_on(&first, 9, &value).await;
            store_on(&other.0, 9, &value).await;
            assert_eq!(siblings(&first).await, 1);
            assert_eq!(other.request_names(), ["batch"]);
        };
        LocalSet::new().run_until(scenario).await;
    }
}

#[tokio::test]
async fn digest_mismatch_merges_replicas() {
    let scenario = async {
        let ((first, other), value) = (owners(), Bytes::from_static(b"v"));
        store_on(&first, 8, &value).await;
        store_on(&other.0, 9, &value).await;
        assert_eq!(siblings(&first).await, 2);
    };
    LocalSet::new().run_until(scenario).await;
}

#[tokio::test]
async fn digest_read_skips_lookup_when_leaves_match() {
    let scenario = async {
        let (first, other) = equal_owners().await;
        let lookups = || other.0.worker.replica.store().stats().memtable_hits;
        let before = lookups();
        assert_eq!(siblings(&first).await, 1);
        assert_eq!((lookups() - before, other.lookups_avoided()), (0, 1));

        let neighbour = TableKey::new(key().hash(), b"b", b"neighbour");
        store_under(&other.0, &neighbour, set_by(7, &VALUE)).await;
        assert_eq!(siblings(&first).await, 1);
        assert_eq!((lookups() - before, other.lookups_avoided()), (1, 1));
        assert_eq!(other.request_names(), ["batch"; 2]);
    };
    LocalSet::new().run_until(scenario).await;
}

#[tokio::test]
async fn digest_read_ignores_unverified_leaf_on_either_side() {
    for on_coordinator in [true, false] {
        let scenario = async {
            let (first, other) = equal_owners().await;
            let unverified = if on_coordinator { &first } else { &other.0 };
            let replica = &unverified.worker.replica;
            let leaf = || replica.tree_leaf(&key()).expect("the leaf is still verified");
            // Make the leaf equal the other owner's, although this replica has one more value.
            let before = leaf();
            store_on(unverified, 8, &VALUE).await;
            replica.merkle().tree().toggle(key().hash(), before ^ leaf());
            replica.merkle().tree().mark_unverified(Subtree { depth: 0, index: 0 });
            assert_eq!(siblings(&first).await, 2);
            assert_eq!(other.request_names()[0], "batch");
            assert_eq!(other.lookups_avoided(), 0);
        };
        LocalSet::new().run_until(scenario).await;
    }
}

/// The offered digest and Merkle leaf must describe the same version of the record. Otherwise an
/// owner with an earlier or later version would count as matching.
#[tokio::test]
async fn digest_offer_matches_its_leaf_under_concurrent_writes() {
    let record = |writer| Record { set: set_by(writer, &VALUE), current_actor: None }.encode();
    let scenario = async {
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
        // The last read runs after the writer has finished, so it is certain to make an offer.
        let mut is_writing = true;
        while is_writing {
            is_writing = !writer.is_finished();
            assert!(read(&first).await.is_err());
        }
        writer.join().unwrap();

        let formed = first.worker.views.load().formed.clone().unwrap();
        let pair = |record: &Bytes| {
            let leaf = replica.merkle().digest(key().as_bytes(), record).unwrap().leaf();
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
    LocalSet::new().run_until(scenario).await;
}

#[tokio::test]
async fn corrupt_record_fails_only_reads_that_need_its_replica() {
    let scenario = async {
        let (first, _other) = equal_owners().await;
        let mut record = Record::from_set(set_by(9, &VALUE)).encode();
        record.pop();
        first
            .worker
            .replica
            .store()
            .put(&key(), record.into(), kvasir_storage::Durability::Memory)
            .await
            .unwrap();
        assert!(matches!(read(&first).await, Err(RequestError::QuorumNotReached { .. })));
        let PutRequest { bucket, key, w: r, sloppy, deadline, .. } = put(&"b".into(), &"k".into());
        let one = first.worker.get(GetRequest { bucket, key, r, sloppy, deadline }).await;
        assert_eq!(one.unwrap().set, set_by(9, &VALUE));
    };
    LocalSet::new().run_until(scenario).await;
}
