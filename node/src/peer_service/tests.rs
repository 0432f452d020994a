//! A node that can reach nobody, and what it is asked. A write that comes from another data center, by its
//! stamp: it is the coordinator's, not the forwarder's, that says whether it is too old, here and at everybody to
//! whom it is passed on. A write that comes too late is not begun.

use futures_util::StreamExt;
use kvasir_core::hinted_handoff::Cap;
use kvasir_core::id::ClusterId;
use kvasir_core::quorum::Level;
use kvasir_core::ring::{
    BucketSettings, Document, Durability, Member, MemberState, NewCluster, Sealed, TokenSecret,
};
use kvasir_core::version::{Actor, Context, Minter, Sibling, Stamp};
use kvasir_storage::{MemoryDisk, NoObserver, Observer, Store, StoreOptions, TableKey, Threads};
use tokio::task::LocalSet;

use super::*;
use crate::coordinator::Serial;
use crate::coordinator::wire::Order;
use crate::coordinator::{Caller, Coordinator, DeleteRequest, GetRequest, KeyRequest, PutRequest};
use crate::peer::memory_net::MemoryNet;
use crate::peer::{Class, Delta, Me, Operation, PeerStats, Peers, PoolLimits, Relay, Told};
use crate::planted::Planted;
use crate::replica::Acceptor;
use crate::replica::{Formed, Replica, StandIns, Trees, Views};
use crate::small_files::SmallFiles;
use crate::world::Clock;

/// This node's generation.
pub(super) const NOW: u64 = 5;

struct Still;

impl Clock for Still {
    fn wall_ms(&self) -> u64 {
        1_800_000_000_000
    }
}

pub(super) fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

/// Nodes 1 and 2 hold the copies of `here`, node 3 that of `there`.
fn document() -> Document {
    document_of(&[("here", 2), ("there", 1)])
}

pub(super) fn document_of(replication: &[(&str, u32)]) -> Document {
    let place = |number: u8| Member {
        machine: format!("m{number}"),
        rack: String::new(),
        zone: String::new(),
        datacenter: if number == 3 { "there" } else { "here" }.into(),
        weight: 1,
        state: MemberState::Active,
    };
    let nodes = replication.iter().map(|(_, copies)| *copies as u8).sum();
    let new = NewCluster {
        cluster_id: ClusterId::from_bytes([1; 16]),
        cluster_name: "test".into(),
        seed: 1,
        token_secret: TokenSecret([1; 32]),
        partition_bits: 0,
        members: (1..=nodes).map(|number| (id(number), place(number))).collect(),
        replication: replication.iter().map(|&(name, copies)| (name.into(), copies)).collect(),
        defaults: BucketSettings::default(),
    };
    Document::first(new).expect("machines enough").0
}

fn store(dir: &str, observer: Arc<dyn Observer>) -> Arc<Store> {
    let threads = Arc::new(Threads::start(1).unwrap());
    let disk = Arc::new(MemoryDisk::new());
    Store::open(StoreOptions::new(dir), disk, threads, observer).unwrap()
}

fn serial(replica: &Arc<Replica>) -> Serial {
    let files = SmallFiles::new(
        Arc::new(MemoryDisk::new()),
        Arc::new(Threads::start(1).unwrap()),
        "".as_ref(),
    );
    Serial::new(Acceptor::open(replica.clone(), files).unwrap(), 1, Duration::from_secs(60))
}

/// Node 1 at generation [`NOW`], which can reach nobody.
fn forwarder() -> Handler {
    node(1, document(), &MemoryNet::new())
}

/// A node at generation [`NOW`] that has heard of no other.
pub(super) fn node(number: u8, document: Document, net: &MemoryNet) -> Handler {
    let trees = Arc::new(Trees::new(true, 16, Some([1; 32]), Planted::default()));
    let parts = (store("store", trees.clone()), trees);
    let minter = Arc::new(Minter::new(number.into()));
    let replica = Arc::new(Replica::new(parts, minter, Arc::new(Still), Planted::default()));
    replica.generation().reached(NOW);
    let formed = Some(Arc::new(Formed::new(Sealed::new(document))));
    let view = View { formed, generation: NOW, ..View::blank(id(number), "here") };
    let cap = Cap { max_bytes: 1_000 };
    let standins =
        StandIns::new(store("standins", Arc::new(NoObserver)), Arc::clone(&replica), cap, cap);
    let net = net.host(&format!("n{number}"));
    let me = Me::new(Hello::blank(id(number), 1, 1));
    let peers = Peers::new(net, me, PoolLimits::default(), Arc::new(PeerStats::default()), 1);
    let worker = Rc::new(Worker {
        replica: Arc::clone(&replica),
        views: Arc::new(Views::new(view)),
        standins: Arc::new(standins),
        peers: Rc::new(peers),
        metrics: Arc::default(),
        latencies: Rc::default(),
        batcher: Rc::default(),
        placements: Rc::default(),
        shared_reads: Rc::default(),
        fetch: Rc::new(|_, _| {}),
        serial: Arc::new(serial(&replica)),
        interpreter: Rc::new(crate::edge::redis::lua::Lua::new(1_000, Arc::default())),
        value_max_bytes: 1_000,
        watches: Arc::default(),
        planted: Planted::default(),
    });
    Handler {
        worker,
        pubsub: Arc::new(Hub::new(
            1,
            crate::pubsub::Limits { subscriber: 0, node: 0 },
            Arc::default(),
        )),
        control: ControlHandle::new().0,
        holder: Arc::new(Holder::new(replica, 1)),
        moving: Arc::new(Moving::new(1 << 20, None)),
        http: Arc::new(HttpStats::default()),
        pace: Arc::new(Mutex::new(Pace::new(1 << 20))),
        started: Instant::now(),
        served: Arc::default(),
        inspector: Box::new(|_| Box::pin(async { Ok(Bytes::new()) })),
    }
}

/// Has the forwarder store a write of node 3 under this stamp, and pass it on to node 2.
async fn relayed(handler: &Handler, key: &'static str, generation: u64) -> Reply {
    let (bucket, key) = (Bytes::from_static(b"b"), Bytes::from_static(key.as_bytes()));
    let dot = Actor { tag: 9, serial: 0 }.dot(1);
    let delta = SiblingSet::delta(Context::new(), dot, Sibling::value(Stamp(1), "v"));
    let relay = Relay {
        bucket,
        key,
        delta: delta.encode().into(),
        durability: Durability::Memory,
        others: vec![id(2)],
        soon: false,
    };
    let deadline = Instant::now() + Duration::from_secs(2);
    let head = Incoming { deadline, class: Class::Data, route: Some(route()), generation };
    handler.handle(id(3), Request::Relay(relay), head).await
}

fn route() -> Route {
    let document = document();
    let (version, entry_hash) = (document.table[0].version, document.table[0].entry_hash());
    Route { partition: Partition { k: 0, index: 0 }, version, entry_hash }
}

async fn held(handler: &Handler, key: &str) -> SiblingSet {
    let hash = document();
    let hash = kvasir_core::ring::key_hash(hash.seed, b"b", key.as_bytes());
    let key = TableKey::new(hash, b"b", key.as_bytes());
    handler.worker.replica.read(&key).await.expect("a sound disk")
}

#[tokio::test]
async fn a_relayed_write_of_an_old_generation_is_refused_and_passed_on_to_nobody() {
    let local = LocalSet::new();
    let story = async {
        let handler = forwarder();
        let reply = relayed(&handler, "old", NOW - 2).await;
        assert_eq!(reply, Reply::Refused(Refusal::OldGeneration { generation: NOW }));
        assert!(held(&handler, "old").await.is_empty(), "what is refused is not stored");
        // The one before is taken, and what is passed on keeps it, though this node is at a later one.
        let Reply::Relayed(told) = relayed(&handler, "late", NOW - 1).await else { panic!() };
        assert!(told.contains(&(id(1), Told::Stored)), "{told:?}");
        assert!(!held(&handler, "late").await.is_empty());
        let key = TableKey::new(0, b"b", b"late");
        let plan = handler.worker.plan_relay(&key, route(), NOW - 1, &[id(2)]).unwrap();
        assert_eq!((plan.generation, plan.view.generation), (NOW - 1, NOW));
    };
    local.run_until(story).await;
}

/// A put that one copy is enough for.
pub(super) fn put(bucket: &Bytes, key: &Bytes) -> PutRequest {
    PutRequest {
        caller: Caller::Nobody,
        bucket: bucket.clone(),
        key: key.clone(),
        value: Bytes::from_static(b"v"),
        content_type: None,
        token: None,
        w: Some(Level::One),
        life: None,
        sloppy: Some(false),
        durability: Some(Durability::Memory),
        return_set: false,
        repeats: false,
        conditions: Default::default(),
        deadline: soon(),
    }
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(2)
}

#[tokio::test]
async fn a_delete_whose_time_is_over_is_not_begun() {
    let local = LocalSet::new();
    let story = async {
        let handler = forwarder();
        let put = put(&Bytes::from_static(b"b"), &Bytes::from_static(b"k"));
        let PutRequest { caller, bucket, key, w, sloppy, durability, .. } = put.clone();
        let token = Some(handler.worker.put(put).await.expect("one copy is enough").token);
        let deadline = Instant::now();
        let delete = DeleteRequest {
            caller,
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
        assert_eq!(held(&handler, "k").await.view(0).groups.len(), 1, "the value is there");
    };
    local.run_until(story).await;
}

#[tokio::test]
async fn of_what_was_handed_over_the_answer_to_a_read_only_tells() {
    let local = LocalSet::new();
    let story = async {
        let handler = forwarder();
        let put = put(&Bytes::from_static(b"b"), &Bytes::from_static(b"k"));
        let PutRequest { caller, bucket, key, w: r, sloppy, deadline, .. } = put.clone();
        let get = GetRequest { caller, bucket, key, r, sloppy, deadline };
        for (request, only_tells) in [(KeyRequest::Put(put), false), (KeyRequest::Get(get), true)] {
            let order = postcard::to_allocvec(&Order::from(&request)).expect("it encodes");
            let (class, route) = (Class::Data, Some(route()));
            let head = Incoming { deadline, class, route, generation: NOW };
            let reply = handler.handle(id(3), Request::Coordinate(order.into()), head).await;
            assert_eq!(handler.only_tells(&reply), only_tells, "{reply:?}");
        }
    };
    local.run_until(story).await;
}

#[tokio::test]
async fn each_item_of_a_batch_is_checked_by_itself() {
    let scenario = async {
        let handler = forwarder();
        let set = SiblingSet::delta(
            Context::new(),
            Actor { tag: 9, serial: 0 }.dot(1),
            Sibling::value(Stamp(1), "v"),
        );
        let item = |key: &str| Item {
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
        let stale = Item { route: Route { entry_hash: 0, ..route() }, ..item("stale") };
        let misplaced = Item { key: TableKey::new(7, b"b", b"misplaced"), ..item("misplaced") };
        let head = Incoming { deadline: soon(), class: Class::Data, route: None, generation: NOW };
        let replies: Vec<_> =
            handler.handle_batch(id(3), vec![stale, item("good"), misplaced], head).collect().await;
        let refused = Reply::Refused(Refusal::stale(1));
        assert_eq!(replies, [(0, refused.clone()), (2, refused), (1, Reply::Applied)]);
        let replies: Vec<_> =
            handler.handle_batch(id(9), vec![item("stranger")], head).collect().await;
        assert_eq!(replies, [(0, Reply::Refused(Refusal::NotListed { epoch: 1 }))]);
        for key in ["stale", "good", "stranger"] {
            assert_eq!(held(&handler, key).await.is_empty(), key != "good", "{key}");
        }
    };
    LocalSet::new().run_until(scenario).await;
}
