//! Assembles one node on a [`World`]. Production and simulation both call [`open`] for the volume,
//! [`control`] for the control thread's state, and [`Worker::bind`] for each worker.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvasir_core::gossip::{Addresses, Gossip, GossipConfig, Labels, LocalNode};
use kvasir_core::hinted_handoff::{ByteCap, ByteRateLimiter};
use kvasir_core::id::NodeId;
use kvasir_core::ring::Handovers;
use kvasir_core::version::DotAllocator;
use kvasir_storage::{NoObserver, Store, Volume};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

pub use super::start_error::StartError;
use super::volume::{FAILURES_FILE, data_directory};
use super::{access_file, background, memory, packing, upgrade, volume};
use crate::background::{AntiEntropyState, streaming};
use crate::backpressure::{Pressure, PressureStats};
use crate::cluster::ControlInbox;
use crate::cluster::discovery::Discovery;
use crate::cluster::stale_data::{StaleData, StaleMarker};
use crate::cluster::tenures::Tenures;
use crate::cluster::{Control, ControlHandle, IdentityError, generations, identity, time};
use crate::config::{AccessConfig, Config};
use crate::coordinator;
use crate::diagnosis::hot_keys::KeySampler;
use crate::diagnosis::slow_log::SlowLog;
use crate::edge::accept::ListenerAdapter;
use crate::edge::access::Access;
use crate::edge::access::failures::Port as ClientPort;
use crate::edge::admin::node::{inspect, report, top};
use crate::edge::bounds;
use crate::edge::drain::Drain;
use crate::edge::http::api::Api;
use crate::edge::http::gateway::{self, Gateway};
use crate::edge::http::server::Server;
use crate::edge::http::stats::HttpStats;
use crate::edge::redis::stats::RedisStats;
use crate::edge::redis::{
    self, batching::CommandBatcher, info::ServerInfo, lua::LuaEngine, run::RedisPort,
};
use crate::edge::settings::ClusterBuckets;
use crate::edge::stats::RequestStats;
use crate::migrate;
use crate::peer::{Hello, LocalHello, PeerListener, Peers};
use crate::peer_service::{Inspector, PeerService};
use crate::planted::{Bug, is_planted};
use crate::pubsub::{Broker, Hub};
use crate::replica::disk_space::DiskReserve;
use crate::replica::{
    Acceptor, ClusterView, HintStore, MerkleIndex, MoveTracker, Observers, ReclaimOwner, Replica,
    SharedView, UsageTracker, Watches,
};
use crate::shard::{self, ShardHandle};
use crate::shared::NodeContext;
use crate::small_files::SmallFiles;
use crate::tls;
use crate::world::World;

/// State that only the control thread needs.
pub struct ControlParts {
    acceptor: kvasir_core::consensus::Acceptor,
    files: SmallFiles,
    inbox: ControlInbox,
    nonce: u64,
    finding: Option<StaleMarker>,
    tenures: Tenures,
    handovers: Handovers,
}

/// Opens the volume, blocking on the disk.
pub fn open(
    config: Arc<Config>,
    world: &World,
    drain: watch::Receiver<bool>,
) -> Result<(Arc<NodeContext>, ControlParts), StartError> {
    let access = access(&config.access)?;
    let (world, volume) = &volume::open(&config, world);
    let files = open_small_files(&config, world)?;
    let secret = identity::cluster_secret(&files)?;
    let (repair, datacenter) = (&config.repair, &config.node.datacenter);
    let merkle = Arc::new(MerkleIndex::new(repair.enabled, repair.tree_bits, secret));
    let (usage, watches) = (Arc::new(UsageTracker::default()), Arc::new(Watches::default()));
    let observers = Arc::new(Observers(merkle.clone(), usage.clone(), watches.clone()));
    let options = volume::fit(config.storage.options(config.node.data_dir.join("store")), world);
    // The store locks the directory, so no other process uses it from here on.
    let store = Store::open(options, world.disk.clone(), world.maintenance.clone(), observers)?;
    let hint_store = open_hint_store(&config, world)?;
    let mut rng = SmallRng::seed_from_u64(world.seed);
    let (identity, acceptor) = identity::establish(&files, &mut rng)?;
    let (finding, generation) = (identity::load_stale_marker(&files)?, generations::load(&files)?);
    let (tenures, handovers) = (identity::load_tenures(&files)?, identity::load_handovers(&files)?);
    let (dots, nonce) = (dot_allocator(rng.next_u64(), identity.node), rng.next_u64());
    let ((control, inbox), pressure) = (ControlHandle::new(), Arc::<PressureStats>::default());
    let repairs = Arc::new(AntiEntropyState::new(repair.interval.as_millis(), merkle.clone()));
    let replica = Replica::new((store, merkle), dots, world.clock.clone()).with_usage(usage);
    let replica = Arc::new(configure_replica(replica, &config, volume));
    replica.generation().restore(generation);
    replica.clock().raise_fences(time::load_fences(&files).map_err(IdentityError::from)?);
    let caps = [config.handoff.standins_max_bytes, config.handoff.hints_max_bytes];
    let [fallbacks, hints] = caps.map(|size| ByteCap { max_bytes: size.0 });
    let requests = Arc::new(RequestStats::new(SlowLog::new(config.slow_log.clone())));
    let redis_stats = Arc::new(RedisStats::new(requests.clone(), nonce));
    let hub = Hub::new(identity.boot, nonce, bounds::pubsub(&config), redis_stats.pubsub.clone());
    let shared = NodeContext {
        watches,
        pubsub: Arc::new(hub),
        shard: ShardHandle::new(shard::load_promise(&files).map_err(IdentityError::from)?),
        coordination: Arc::default(),
        serial: open_serial_state(&config, (&replica, &files), pressure.clone(), nonce)?,
        identity,
        me: LocalHello::new(Hello::blank(identity.node, nonce, identity.boot)),
        hint_store: Arc::new(HintStore::new(hint_store, replica.clone(), fallbacks, hints)),
        pace: Arc::new(std::sync::Mutex::new(ByteRateLimiter::new(config.handoff.rate.0))),
        reclaim_owner: Arc::new(ReclaimOwner::new(replica.clone(), identity.boot)),
        reclaim: Arc::default(),
        background_started: AtomicBool::new(false),
        repairs,
        peer_requests_served: Arc::default(),
        moves: move_tracker(&config, &files),
        replica,
        views: Arc::new(SharedView::new(ClusterView::blank(identity.node, datacenter))),
        control,
        http_stats: Arc::new(HttpStats::new(requests)),
        redis_stats,
        history: Default::default(),
        hot_keys: Arc::default(),
        gateway: Gateway::default(),
        peer_stats: Arc::default(),
        pressure,
        drain,
        leaving: AtomicBool::new(false),
        failures: AtomicU64::new(load_failure_count(&files)),
        access,
        tls: world.tls.clone(),
        config,
    };
    tracing::info!(node = %identity.node, boot = identity.boot, "the volume is open");
    let parts = ControlParts { acceptor, files, inbox, nonce, finding, tenures, handovers };
    Ok((Arc::new(shared), parts))
}

/// Opens the data directory, and does what must precede opening the store.
fn open_small_files(config: &Config, world: &World) -> Result<SmallFiles, StartError> {
    let dir = &config.node.data_dir;
    let files = data_directory(dir, world)?;
    identity::detect_lost_store(&files, &*world.disk, &dir.join("store"))?;
    migrate::shut_out_older_versions(&*world.disk, &dir.join(identity::FILE), &dir.join("store"))?;
    Ok(files)
}

fn configure_replica(replica: Replica, config: &Config, volume: &Volume) -> Replica {
    let redis = &config.redis;
    replica
        .with_collections(redis.large_collection_bytes.bytes(), redis.collection_cache_bytes())
        .with_expired_retention(config.reclaim.min_age.as_millis())
        .with_reserve(DiskReserve::new(config.storage.reserve.0).on(volume.clone()))
}

fn open_hint_store(config: &Config, world: &World) -> Result<Arc<Store>, StartError> {
    let options = config.handoff.options(config.node.data_dir.join("standins"), &config.storage);
    let options = volume::fit(options, world);
    Ok(Store::open(options, world.disk.clone(), world.maintenance.clone(), Arc::new(NoObserver))?)
}

fn dot_allocator(tag: u64, node: NodeId) -> Arc<DotAllocator> {
    let fixed_tag = || node.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes);
    Arc::new(DotAllocator::new(if is_planted(Bug::SameTag) { fixed_tag() } else { tag }))
}

fn open_serial_state(
    config: &Config,
    (replica, files): (&Arc<Replica>, &SmallFiles),
    pressure: Arc<PressureStats>,
    random: u64,
) -> Result<Arc<coordinator::SerialState>, StartError> {
    let acceptor = Acceptor::open(replica.clone(), files.clone()).map_err(IdentityError::from)?;
    let answers = config.http.answers_max_bytes;
    let is_backed_up = Arc::new(move || pressure.most_unread_responses() > 2 * answers.0);
    let memory = coordinator::MemoryPools::new(answers.bytes()).refusing_while(is_backed_up);
    Ok(Arc::new(coordinator::SerialState::new(acceptor, random, config.reclaim.min_age.0, memory)))
}

fn access(config: &AccessConfig) -> Result<Access, StartError> {
    let rules = config.file.as_deref().map(access_file::load_rules).transpose()?;
    Ok(Access::new(config.trust_loopback, rules, config.allow_plain))
}

/// Timeout for writing the count of failures to the failed disk.
const FAILURE_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

fn load_failure_count(files: &SmallFiles) -> u64 {
    // An unreadable count must not prevent startup.
    let stored = files.load(FAILURES_FILE).ok().flatten();
    stored.and_then(|bytes| Some(u64::from_be_bytes(bytes.try_into().ok()?))).unwrap_or(0)
}

/// Restores the previous boot's transfer cursors. If they are unreadable, transfers start over.
fn move_tracker(config: &Config, files: &SmallFiles) -> Arc<MoveTracker> {
    let cursors = files.load(streaming::FILE).ok().flatten();
    Arc::new(MoveTracker::new(config.moves.rate.0, cursors.as_deref()))
}

/// Builds the control thread's state, inside that thread's `LocalSet`. Fails on inconsistent gossip
/// settings.
pub fn control(
    shared: &Arc<NodeContext>,
    world: &World,
    parts: ControlParts,
) -> Result<(Rc<Control>, ControlInbox), StartError> {
    let (config, gossip) = (&shared.config, gossip(shared, &parts)?);
    let control = Control {
        identity: shared.identity,
        datacenter: config.node.datacenter.clone(),
        gossip: RefCell::new(gossip),
        acceptor: Mutex::new(parts.acceptor),
        files: parts.files,
        peers: Rc::new(peers(shared, world)),
        me: shared.me.clone(),
        views: shared.views.clone(),
        replica: shared.replica.clone(),
        hint_store: shared.hint_store.clone(),
        tenures: RefCell::new(parts.tenures),
        handovers: RefCell::new(parts.handovers),
        arrivals: RefCell::default(),
        driver_reports: RefCell::default(),
        moving: shared.moves.clone(),
        formed: RefCell::new(None),
        net: world.net.clone(),
        configured_seeds: config.node.seeds.clone(),
        seeds: RefCell::new(config.node.seeds.clone()),
        stored_addresses: RefCell::default(),
        not_serving: RefCell::new(None),
        starting: Cell::new(true),
        confirmed: Cell::new(false),
        relocation: RefCell::default(),
        discovery: Discovery::default(),
        isolation: Default::default(),
        timekeeping: Default::default(),
        stale_data: StaleData::new(parts.finding),
        closed: RefCell::default(),
        auto_rebuild: config.repair.rebuild,
        pending_documents: Default::default(),
        document_applied: tokio::sync::Notify::new(),
        generation_interval: config.reclaim.generation.0,
        generation_blockers: RefCell::default(),
        disk_free: Cell::new(None),
        boot_raised: Cell::new(false),
        failed: RefCell::new(None),
        pulling: Cell::new(false),
        fetching: RefCell::default(),
        found_members: RefCell::default(),
        skipped_document: Cell::new(None),
        awaits_era: Cell::new(false),
        level_support: upgrade::level_support(config),
        member_levels: RefCell::default(),
        reported_too_old: RefCell::default(),
        rng: RefCell::new(SmallRng::seed_from_u64(world.seed ^ 0xc0)),
        started: Instant::now(),
    };
    Ok((Rc::new(control), parts.inbox))
}

fn gossip(shared: &NodeContext, parts: &ControlParts) -> Result<Gossip, StartError> {
    let config = &shared.config;
    let mark = parts.acceptor.state().mark;
    let me = LocalNode {
        id: shared.identity.node,
        boot: shared.identity.boot,
        nonce: parts.nonce,
        mark,
        cluster: kvasir_core::id::ClusterId::nil(),
        addresses: addresses(config),
        labels: labels(config),
        version: env!("CARGO_PKG_VERSION").to_string(),
        document: None,
        generation: shared.replica.generation().current(),
    };
    let settings: GossipConfig = config.gossip.settings();
    Gossip::new(me, config.node.seeds.clone(), settings)
        .map_err(|e| StartError::Gossip(e.to_string()))
}

/// Interval between the stores' clock ticks and health checks.
const TICK: Duration = Duration::from_millis(100);
/// Ticks between checks for corrupt SSTables and expired large records.
const CHECK_TICKS: u64 = 10;

/// Ticks the stores and checks their health. Returns after a disk failure that must stop the node.
pub async fn maintain_stores(shared: &NodeContext, control: &Control) {
    let mut tick = tokio::time::interval(TICK);
    let mut reported = None;
    for number in 0_u64.. {
        tick.tick().await;
        let store = shared.replica.store();
        store.tick(control.now_ms());
        shared.hint_store.store().tick(control.now_ms());
        if number % CHECK_TICKS == 0 {
            report::log_damage(shared, &mut reported);
            top::prune_largest(shared);
        }
        let failed = shared.disk_failed().or_else(|| control.failed.borrow().clone());
        if let Some(reason) = failed {
            tracing::error!(reason, "the disk failed; stopping the node");
            let count = shared.failures.fetch_add(1, Ordering::Relaxed) + 1;
            let stored = control.files.replace(FAILURES_FILE, count.to_be_bytes().to_vec());
            // Best effort: if the disk rejects this write too, the next start will fail visibly.
            let _ = tokio::time::timeout(FAILURE_WRITE_TIMEOUT, stored).await;
            return;
        }
    }
}

/// Sends the heartbeats of the Redis journal whenever this node leads it. Never returns.
pub async fn send_heartbeats(shared: Arc<NodeContext>, world: World) {
    let (shard, views) = (shared.shard.clone(), shared.views.clone());
    crate::shard::signs_of_life::send_heartbeats(shard, views, peers(&shared, &world)).await;
}

fn peers(shared: &NodeContext, world: &World) -> Peers {
    let (net, me, limits) = (world.net.clone(), shared.me.clone(), bounds::pool(&shared.config));
    Peers::new(net, me, limits, shared.peer_stats.clone(), world.seed ^ 0x9ee5)
}

/// Returns this node's listen addresses, with the advertised host substituted if one is set.
pub fn addresses(config: &Config) -> Addresses {
    let advertised = |listen: &str| match &config.node.advertise {
        Some(host) => {
            let port = listen.rsplit(':').next().unwrap_or(listen);
            format!("{host}:{port}")
        }
        None => listen.to_string(),
    };
    Addresses {
        http: advertised(&config.http.listen),
        peer: advertised(&config.peer.listen),
        admin: advertised(&config.admin.listen),
    }
}

pub fn labels(config: &Config) -> Labels {
    Labels {
        machine: config.node.machine.clone(),
        rack: config.node.rack.clone(),
        zone: config.node.zone.clone(),
        datacenter: config.node.datacenter.clone(),
        weight: config.node.weight,
    }
}

/// One worker thread, with its own client and peer listeners, connections and coordinator.
pub struct Worker {
    http: Box<dyn crate::world::Listener>,
    redis: Option<Box<dyn crate::world::Listener>>,
    peer: Box<dyn crate::world::Listener>,
    migration: packing::Migrations,
    shared: Arc<NodeContext>,
    world: World,
}

impl Worker {
    /// Opens the ports, which all workers of a process share.
    pub fn bind(shared: &Arc<NodeContext>, world: World) -> Result<Self, StartError> {
        let listen = |address: &str, port| {
            world
                .net
                .listen(address, port)
                .map_err(|error| StartError::Listen { address: address.to_string(), error })
        };
        let http = listen(&shared.config.http.listen, tls::Port::Http)?;
        let peer = listen(&shared.config.peer.listen, tls::Port::Peers)?;
        let redis = shared.config.redis.listen.as_deref();
        let redis = redis.map(|address| listen(address, tls::Port::Redis)).transpose()?;
        Ok(Self { http, redis, peer, migration: Default::default(), shared: shared.clone(), world })
    }

    /// Enables connection migration between workers. The worker must then have its own thread.
    pub(super) fn with_migration(self, migration: packing::Migrations) -> Self {
        Self { migration, ..self }
    }

    /// Serves until the node drains, then finishes what is in flight. Must run inside a `LocalSet`.
    pub async fn run(self) {
        let Self { http, redis, peer, migration, shared, world } = self;
        let (clock, value_max) = (world.clock.clone(), shared.config.redis_value_max_bytes());
        let lua = LuaEngine::new(value_max.bytes(), shared.redis_stats.clone());
        let lua = Rc::new(lua.with_cpu_clock(move || clock.thread_cpu_time()));
        let (config, stats) = (shared.config.clone(), shared.peer_stats.clone());
        let late_max = config.workers.late_max.0;
        let pressure = Pressure::new(bounds::quotas(&config), late_max, shared.pressure.clone());
        let coordinator = Rc::new(new_coordinator(&shared, &world, lua.clone(), &pressure));
        let handler = Rc::new(peer_service(&shared, &coordinator));
        let broker = background::broker(&shared, &coordinator);
        let mut tasks = background::start(&shared, &world, &coordinator);
        // A request then reaches the member without waking another thread.
        if migration.is_first_host() {
            tasks.extend(background::start_shard(&shared, &world, &coordinator, &pressure));
        }
        let suspensions = pressure.suspensions.clone();
        tasks.push(tokio::task::spawn_local(async move { suspensions.run().await }));
        let (net, me, limits) = (world.net.clone(), shared.me.clone(), bounds::listener(&config));
        let listener = PeerListener::new(net, me, handler, limits, stats, pressure.clone());
        let accepting = listener.clone();
        let peers_task = tokio::task::spawn_local(async move { accepting.run(peer).await });
        let settings = Rc::new(cluster_buckets(&shared, &coordinator));
        let (limits, stats) = (bounds::http(&config), shared.http_stats.clone());
        let replica = shared.replica.clone();
        let wall_ms = Rc::new(move || replica.clock().settled_ms());
        let grace = shared.config.node.grace.0;
        let access = shared.access.for_listener(ClientPort::Http, &http.address());
        let (worker, load) = (coordinator.clone(), pressure.clone());
        let api = Rc::new(Api::new(worker, settings, access, limits.clone(), stats.clone(), load));
        let gateway_task =
            shared.gateway.take_inbox().map(|jobs| gateway::serve(jobs, api.clone()));
        tasks.extend(gateway_task.map(tokio::task::spawn_local));
        let drain = Drain::spawn(shared.drain.clone(), shared.views.clone());
        let report_load = migration.load_reporter();
        let redis = redis.map(|listener| {
            let access = shared.access.for_listener(ClientPort::Redis, &listener.address());
            let port =
                redis_port(&shared, (&api, lua, broker.clone()), access, &listener.address());
            broker.begin();
            let server = redis::server::Server::new(port, bounds::redis(&config));
            let listener = ListenerAdapter(listener);
            tokio::task::spawn_local(server.run(listener, migration.redis, drain.clone(), grace))
        });

        let lag_sampler = tokio::task::spawn_local(async move { pressure.run(report_load).await });
        let server = Rc::new(Server::new(api, limits, stats, wall_ms));
        // Spawn the server so that it is polled only when a client connects. Awaited inline, it
        // would be polled whenever any task of the worker has work.
        let serving =
            server.run_with_migration(ListenerAdapter(http), migration.http, drain, grace);
        let serving = tokio::task::spawn_local(serving);
        if let Err(ended) = serving.await
            && let Ok(panic) = ended.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
        if let Some(serving) = redis {
            // The Redis server stops within its own grace period, which began at the same moment.
            let _ = serving.await;
            broker.finish().await;
        }
        let deadline = Instant::now() + grace;
        coordinator.finish_pops(deadline).await;
        background::finish_serial_requests(&shared, deadline).await;
        listener.drain(deadline).await;
        peers_task.abort();
        lag_sampler.abort();
        tasks.iter().for_each(tokio::task::JoinHandle::abort);
    }
}

fn cluster_buckets(shared: &NodeContext, coordinator: &Rc<coordinator::Worker>) -> ClusterBuckets {
    ClusterBuckets {
        views: shared.views.clone(),
        control: shared.control.clone(),
        shard: shared.shard.clone(),
        coordinator: coordinator.clone(),
    }
}

fn peer_service(shared: &Arc<NodeContext>, coordinator: &Rc<coordinator::Worker>) -> PeerService {
    PeerService {
        worker: coordinator.clone(),
        control: shared.control.clone(),
        reclaim_owner: shared.reclaim_owner.clone(),
        pubsub: shared.pubsub.clone(),
        shard: shared.shard.clone(),
        redis: shared.redis_stats.clone(),
        moving: shared.moves.clone(),
        http: shared.http_stats.clone(),
        rate_limiter: shared.pace.clone(),
        started: Instant::now(),
        served: shared.peer_requests_served.clone(),
        inspector: inspector(shared.clone(), coordinator.peers.clone()),
    }
}

fn inspector(shared: Arc<NodeContext>, peers: Rc<Peers>) -> Inspector {
    Box::new(move |inspection| {
        let (shared, peers) = (shared.clone(), peers.clone());
        Box::pin(async move { inspect::serve(&shared, &peers, inspection).await })
    })
}

/// Builds a worker's Redis port. It shares the HTTP API's coordinator, settings and memory budget.
fn redis_port(
    shared: &NodeContext,
    (api, lua, pubsub): (&Api, Rc<LuaEngine>, Broker),
    access: Access,
    address: &str,
) -> RedisPort {
    let http = &shared.config.http;
    let (coordinator, buckets, gate, budget) = api.shared_parts();
    let replica = shared.replica.clone();
    RedisPort {
        pubsub,
        shard: shared.shard.clone(),
        new_databases_are_serial: shared.config.redis.serial_by_default,
        batcher: CommandBatcher::new(coordinator.clone(), gate.clone(), shared.redis_stats.clone()),
        coordinator,
        gate,
        access,
        buckets,
        created_databases: Cell::new(0),
        lua,
        scripts: shared.serial.scripts.clone(),
        create_lock: Mutex::default(),
        sparse_list_lock: Mutex::default(),
        long_pages: Default::default(),
        timeout: http.timeout.0,
        value_max_bytes: shared.config.redis_value_max_bytes().bytes(),
        budget,
        now_us: Rc::new(move || replica.key_now_us()),
        stats: shared.redis_stats.clone(),
        server_info: ServerInfo::new(shared.identity.node, address, memory::resident),
    }
}

fn new_coordinator(
    shared: &Arc<NodeContext>,
    world: &World,
    interpreter: Rc<LuaEngine>,
    pressure: &Pressure,
) -> coordinator::Worker {
    coordinator::Worker::from(coordinator::WorkerState {
        replica: shared.replica.clone(),
        hint_store: shared.hint_store.clone(),
        views: shared.views.clone(),
        peers: Rc::new(peers(shared, world)),
        metrics: shared.coordination.clone(),
        latencies: Rc::new(coordinator::Latencies::new(shared.serial.silent_peers.clone())),
        batcher: Rc::default(),
        placements: Rc::default(),
        shared_reads: Rc::default(),
        large_keys: Rc::default(),
        sampler: Rc::new(KeySampler::new(shared.hot_keys.clone(), world.seed)),
        serial: shared.serial.clone(),
        watches: shared.watches.clone(),
        interpreter,
        leader: Rc::new(shared.shard.clone()),
        suspensions: pressure.suspensions.clone(),
        peer_clocks: Rc::default(),
        value_max_bytes: shared.config.redis_value_max_bytes().bytes(),
        collection_max_bytes: shared.config.redis.collection_max_bytes.bytes(),
        fetch_document: {
            let control = shared.control.clone();
            Rc::new(move |peer, epoch| control.pull(peer, epoch))
        },
    })
}
