//! Tests of the peer service on a node that cannot reach any other.

use futures_util::StreamExt;
use kvasir_core::hinted_handoff::ByteCap;
use kvasir_core::id::ClusterId;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::{
    BucketSettings, Document, Durability, Member, MemberState, NewCluster, SealedDocument,
    TokenSecret,
};
use kvasir_core::version::{Actor, Context, DotAllocator, Sibling, SiblingSet, Timestamp};
use kvasir_storage::{MemoryDisk, NoObserver, Observer, Store, StoreOptions, TableKey, Threads};
use tokio::task::LocalSet;

use super::*;
use crate::coordinator::route::wire::ForwardedRequest;
use crate::coordinator::{Coordinator, DeleteRequest, GetRequest, KeyRequest, PutRequest};
use crate::coordinator::{SerialState, WorkerState};
use crate::diagnosis::hot_keys::KeySampler;
use crate::peer::memory_net::MemoryNet;
use crate::peer::{Class, Delta, LocalHello, Operation, PeerStats, Peers, PoolLimits, WriteAck};
use crate::replica::Acceptor;
use crate::replica::{FormedCluster, HintStore, MerkleIndex, Replica, SharedView};
use crate::small_files::SmallFiles;
use crate::world::Clock;

/// This node's reclaim generation.
pub(super) const GENERATION: u64 = 5;

struct FrozenClock;

impl Clock for FrozenClock {
    fn wall_ms(&self) -> u64 {
        1_800_000_000_000
    }
}

pub(super) fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

/// Nodes 1 and 2 are the owners in data center `here`, and node 3 in `there`.
fn document() -> Document {
    document_of(&[("here", 2), ("there", 1)])
}

pub(super) fn document_of(replication: &[(&str, u32)]) -> Document {
    let member = |number: u8| Member {
        machine: format!("m{number}"),
        rack: String::new(),
        zone: String::new(),
        datacenter: if number == 3 { "there" } else { "here" }.into(),
        weight: 1,
        state: MemberState::Active,
    };
    let nodes = replication.iter().map(|(_, replicas)| *replicas as u8).sum();
    let new = NewCluster {
        cluster_id: ClusterId::from_bytes([1; 16]),
        cluster_name: "test".into(),
        seed: 1,
        token_secret: TokenSecret([1; 32]),
        partition_bits: 0,
        members: (1..=nodes).map(|number| (id(number), member(number))).collect(),
        replication: replication.iter().map(|&(name, replicas)| (name.into(), replicas)).collect(),
        defaults: BucketSettings::default(),
    };
    Document::first(new).expect("there are enough machines").0
}

fn store(dir: &str, observer: Arc<dyn Observer>) -> Arc<Store> {
    let threads = Arc::new(Threads::start(1).unwrap());
    let disk = Arc::new(MemoryDisk::new());
    Store::open(StoreOptions::new(dir), disk, threads, observer).unwrap()
}

fn serial(replica: &Arc<Replica>) -> SerialState {
    let files = SmallFiles::new(
        Arc::new(MemoryDisk::new()),
        Arc::new(Threads::start(1).unwrap()),
        "".as_ref(),
    );
    SerialState::new(
        Acceptor::open(replica.clone(), files).unwrap(),
        1,
        Duration::from_secs(60),
        crate::coordinator::MemoryPools::new(0),
    )
}

/// Node 1 at [`GENERATION`], unable to reach any peer.
fn forwarder() -> PeerService {
    node(1, document(), &MemoryNet::new())
}

/// A node at [`GENERATION`] whose view lists no other members.
pub(super) fn node(number: u8, document: Document, net: &MemoryNet) -> PeerService {
    let trees = Arc::new(MerkleIndex::new(true, 16, Some([1; 32])));
    let parts = (store("store", trees.clone()), trees);
    let dots = Arc::new(DotAllocator::new(number.into()));
    let replica = Arc::new(Replica::new(parts, dots, Arc::new(FrozenClock)));
    replica.generation().advance_to(GENERATION);
    let formed = Some(Arc::new(FormedCluster::new(SealedDocument::new(document))));
    let view =
        ClusterView { formed, generation: GENERATION, ..ClusterView::blank(id(number), "here") };
    let cap = ByteCap { max_bytes: 1_000 };
    let hint_store =
        HintStore::new(store("standins", Arc::new(NoObserver)), Arc::clone(&replica), cap, cap);
    let net = net.host(&format!("n{number}"));
    let me = LocalHello::new(Hello::blank(id(number), 1, 1));
    let peers = Peers::new(net, me, PoolLimits::default(), Arc::new(PeerStats::default()), 1);
    let worker = Rc::new(Worker::from(WorkerState {
        replica: Arc::clone(&replica),
        views: Arc::new(SharedView::new(view)),
        hint_store: Arc::new(hint_store),
        peers: Rc::new(peers),
        metrics: Arc::default(),
        latencies: Rc::new(crate::coordinator::Latencies::new(Arc::default())),
        suspensions: Rc::default(),
        peer_clocks: Rc::default(),
        sampler: Rc::new(KeySampler::new(Arc::default(), 0)),
        batcher: Rc::default(),
        placements: Rc::default(),
        shared_reads: Rc::default(),
        large_keys: Rc::default(),
        fetch_document: Rc::new(|_, _| {}),
        serial: Arc::new(serial(&replica)),
        interpreter: Rc::new(crate::edge::redis::lua::LuaEngine::new(1_000, Arc::default())),
        leader: Rc::new(ShardHandle::new(Default::default())),
        value_max_bytes: 1_000,
        collection_max_bytes: 1_000,
        watches: Arc::default(),
    }));
    PeerService {
        worker,
        pubsub: Arc::new(Hub::new(
            1,
            1,
            crate::pubsub::MailboxLimits { subscriber: 0, node: 0 },
            Arc::default(),
        )),
        control: ControlHandle::new().0,
        reclaim_owner: Arc::new(ReclaimOwner::new(replica, 1)),
        shard: ShardHandle::new(Default::default()),
        redis: Arc::default(),
        moving: Arc::new(MoveTracker::new(1 << 20, None)),
        http: Arc::new(HttpStats::default()),
        rate_limiter: Arc::new(Mutex::new(ByteRateLimiter::new(1 << 20))),
        started: Instant::now(),
        served: Arc::default(),
        inspector: Box::new(|_| Box::pin(async { Ok(Bytes::new()) })),
    }
}

/// Sends a write from node 3 with this generation, to be stored and relayed to node 2.
async fn send_relay(handler: &PeerService, key: &'static str, generation: u64) -> Reply {
    let dot = Actor { tag: 9, serial: 0 }.dot(1);
    let delta = SiblingSet::delta(Context::new(), dot, Sibling::value(Timestamp(1), "v"));
    let delta = Delta { set: delta.encode().into(), durability: Durability::Memory };
    let relay = Operation::Relay { delta, others: vec![id(2)], ack_at_majority: false };
    let deadline = Instant::now() + Duration::from_secs(60);
    let head = RequestHead {
        arrived: Instant::now(),
        deadline,
        class: Class::Data,
        route: Some(route()),
        generation,
    };
    handler.serve_one(id(3), (b"b", key.as_bytes()), relay, head).await.unwrap()
}

fn route() -> Route {
    let document = document();
    let (version, entry_hash) = (document.table[0].version, document.table[0].entry_hash());
    Route { partition: Partition { k: 0, index: 0 }, version, entry_hash }
}

async fn stored_set(handler: &PeerService, key: &str) -> SiblingSet {
    let hash = document();
    let hash = kvasir_core::ring::key_hash(hash.seed, b"b", key.as_bytes());
    let key = TableKey::new(hash, b"b", key.as_bytes());
    handler.worker.replica.read(&key).await.expect("the read succeeds")
}

#[tokio::test]
async fn relay_refuses_old_generation_and_forwards_original_one() {
    let local = LocalSet::new();
    let scenario = async {
        let handler = forwarder();
        let reply = send_relay(&handler, "old", GENERATION - 2).await;
        assert_eq!(reply, Reply::Refused(Refusal::OldGeneration { generation: GENERATION }));
        assert!(stored_set(&handler, "old").await.is_empty(), "a refused write is not stored");
        // The previous generation is accepted, and the write is relayed with that generation rather
        // than this node's, so that every owner judges its age alike.
        let Reply::Relayed(acks) = send_relay(&handler, "late", GENERATION - 1).await else {
            panic!()
        };
        assert!(acks.contains(&(id(1), WriteAck::Stored)), "{acks:?}");
        assert!(!stored_set(&handler, "late").await.is_empty());
        let key = TableKey::new(0, b"b", b"late");
        let plan = handler.worker.plan_relay(&key, route(), GENERATION - 1, &[id(2)]).unwrap();
        assert_eq!((plan.generation, plan.view.generation), (GENERATION - 1, GENERATION));
    };
    local.run_until(scenario).await;
}

/// A put with W = 1.
pub(super) fn put(bucket: &Bytes, key: &Bytes) -> PutRequest {
    PutRequest {
        bucket: bucket.clone(),
        key: key.clone(),
        value: Bytes::from_static(b"v"),
        content_type: None,
        token: None,
        w: Some(ConsistencyLevel::One),
        ttl: None,
        sloppy: Some(false),
        durability: Some(Durability::Memory),
        return_set: false,
        is_retry: false,
        conditions: Default::default(),
        deadline: distant_deadline(),
    }
}

fn distant_deadline() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

#[tokio::test]
async fn delete_past_its_deadline_is_not_started() {
    let local = LocalSet::new();
    let scenario = async {
        let handler = forwarder();
        let put = put(&Bytes::from_static(b"b"), &Bytes::from_static(b"k"));
        let PutRequest { bucket, key, w, sloppy, durability, .. } = put.clone();
        let token = Some(handler.worker.put(put).await.expect("one replica is enough").token);
        let deadline = Instant::now();
        let delete = DeleteRequest {
            bucket,
            key,
            token,
            w,
            sloppy,
            durability,
            conditions: Default::default(),
            deadline,
        };
        let late = handler.worker.delete(delete).await;
        assert!(late.as_ref().is_err_and(|error| !error.may_be_stored()), "{late:?}");
        assert_eq!(stored_set(&handler, "k").await.view(0).groups.len(), 1, "the value is there");
    };
    local.run_until(scenario).await;
}

#[tokio::test]
async fn forwarded_reply_is_read_only_only_for_reads() {
    let local = LocalSet::new();
    let scenario = async {
        let handler = forwarder();
        let put = put(&Bytes::from_static(b"b"), &Bytes::from_static(b"k"));
        let PutRequest { bucket, key, w: r, sloppy, deadline, .. } = put.clone();
        let get = GetRequest { bucket, key, r, sloppy, deadline };
        for (request, read_only) in [(KeyRequest::Put(put), false), (KeyRequest::Get(get), true)] {
            let forwarded =
                postcard::to_vec(&ForwardedRequest::from(&request)).expect("it encodes");
            let (class, route) = (Class::Data, Some(route()));
            let head = RequestHead {
                arrived: Instant::now(),
                deadline,
                class,
                route,
                generation: GENERATION,
            };
            let coordinate = Operation::Coordinate {
                request: forwarded.into(),
                as_fallback: false,
                early_ms: 0,
            };
            let reply = handler.serve_one(id(3), (b"b", b"k"), coordinate, head).await.unwrap();
            assert_eq!(handler.is_read_only_reply(&reply), read_only, "{reply:?}");
        }
    };
    local.run_until(scenario).await;
}

#[tokio::test]
async fn batch_items_are_checked_independently() {
    let scenario = async {
        let handler = forwarder();
        let set = SiblingSet::delta(
            Context::new(),
            Actor { tag: 9, serial: 0 }.dot(1),
            Sibling::value(Timestamp(1), "v"),
        );
        let item = |key: &str| BatchItem {
            key: TableKey::new(
                kvasir_core::ring::key_hash(1, b"b", key.as_bytes()),
                b"b",
                key.as_bytes(),
            ),
            route: route(),
            operation: Operation::Write(Delta {
                set: set.encode().into(),
                durability: Durability::Group,
            }),
        };
        let stale = BatchItem { route: Route { entry_hash: 0, ..route() }, ..item("stale") };
        let misplaced =
            BatchItem { key: TableKey::new(7, b"b", b"misplaced"), ..item("misplaced") };
        let head = RequestHead {
            arrived: Instant::now(),
            deadline: distant_deadline(),
            class: Class::Data,
            route: None,
            generation: GENERATION,
        };
        let replies: Vec<_> =
            handler.handle_batch(id(3), vec![stale, item("good"), misplaced], head).collect().await;
        let refused = Reply::Refused(Refusal::stale(1));
        assert_eq!(replies, [(0, refused.clone()), (2, refused), (1, Reply::Applied)]);
        let replies: Vec<_> =
            handler.handle_batch(id(9), vec![item("stranger")], head).collect().await;
        assert_eq!(replies, [(0, Reply::Refused(Refusal::NotListed { epoch: 1 }))]);
        for key in ["stale", "good", "stranger"] {
            assert_eq!(stored_set(&handler, key).await.is_empty(), key != "good", "{key}");
        }
    };
    LocalSet::new().run_until(scenario).await;
}
