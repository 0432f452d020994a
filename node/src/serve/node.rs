//! Puts one node together over a [`World`]: opens the volume, and runs the control side and the
//! workers. Production and simulation call the same three functions.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvasir_core::gossip::{Addresses, Gossip, GossipConfig, Labels, Me as GossipMe};
use kvasir_core::hinted_handoff::{Cap, Pace};
use kvasir_core::id::NodeId;
use kvasir_core::merkle::Schedule;
use kvasir_core::ring::Handovers;
use kvasir_core::version::Minter;
use kvasir_storage::meta::TEMPORARY_SUFFIX;
use kvasir_storage::{Disk, NoObserver, OpenError, Store};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::{access_file, background, memory, packing};
use crate::background::{Repairs, streaming};
use crate::backpressure::Pressure;
use crate::cluster::Inbox;
use crate::cluster::discovery::Gathering;
use crate::cluster::stale_data::{Finding, SetAside};
use crate::cluster::tenures::Tenures;
use crate::cluster::{Control, ControlHandle, IdentityError, generations, identity};
use crate::config::{AccessConfig, Config, ConfigError};
use crate::coordinator;
use crate::edge::accept::Accepting;
use crate::edge::access::Access;
use crate::edge::access::failures::Port as Of;
use crate::edge::admin::node::{inspect, report};
use crate::edge::bounds::{self, TooFewFiles};
use crate::edge::http::api::Api;
use crate::edge::http::connection_migration::ConnectionMigration;
use crate::edge::http::gateway::{self, Gateway};
use crate::edge::http::server::Server;
use crate::edge::http::stats::HttpStats;
use crate::edge::redis::stats::RedisStats;
use crate::edge::redis::{self, batching::Gather, info::About, lua::Lua, run::Port};
use crate::edge::settings::Settings;
use crate::edge::stats::RequestStats;
use crate::peer::{Hello, Me, PeerListener, Peers};
use crate::peer_service::{Handler, Inspector};
use crate::planted::Bug;
use crate::pubsub::{Broker, Hub};
use crate::replica::{
    Acceptor, Holder, Moving, Observers, Replica, StandIns, Trees, Usage, View, Views, Watches,
    acceptor,
};
use crate::shared::Shared;
use crate::small_files::SmallFiles;
use crate::tls::{self, TlsError};
use crate::world::{BoxedStream, World};

/// What only the control thread needs.
pub struct ControlParts {
    acceptor: kvasir_core::consensus::Acceptor,
    files: SmallFiles,
    inbox: Inbox,
    nonce: u64,
    finding: Option<Finding>,
    tenures: Tenures,
    handovers: Handovers,
}

/// Why a node did not start. The volume is as it was, but for a higher boot number.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store did not open.
    #[error("{0}")]
    Store(#[from] OpenError),
    /// The identity could not be established.
    #[error("{0}")]
    Identity(#[from] IdentityError),
    /// The data directory could not be made.
    #[error(
        "cannot create {path}: {error}. try: --set node.data_dir=DIR, with a directory that this \
         user can write to"
    )]
    Directory {
        path: String,
        /// Why.
        error: std::io::Error,
    },
    /// The data directory is somebody else's.
    #[error(
        "{0} was not written by this node, which needs that path. try: an empty directory as \
         node.data_dir"
    )]
    Foreign(String),
    /// Certificates cannot be used.
    #[error("{0}")]
    Tls(#[from] TlsError),
    /// A port could not be opened.
    #[error(
        "cannot listen on {address}: {error}. try: another port, or stop the process that uses it"
    )]
    Listen {
        address: String,
        /// Why.
        error: std::io::Error,
    },
    /// A single node could not form its cluster.
    #[error("--single-node: {0}")]
    SingleNode(String),
    /// The gossip settings contradict each other.
    #[error("gossip: {0}")]
    Gossip(String),
    /// The bearer token of the admin port could not be read.
    #[error("admin.token_file {path}: {why}")]
    Token {
        /// Which file.
        path: String,
        why: String,
    },
    /// The access file cannot be used.
    #[error("access.file {0}")]
    Access(#[from] ConfigError),
    /// The process may open too few files.
    #[error("{0}")]
    Descriptors(#[from] TooFewFiles),
    /// The machine gives no randomness.
    #[error("cannot get random bytes: {0}")]
    Randomness(String),
    /// The machine takes no signal handlers.
    #[error("cannot install signal handlers: {0}")]
    Signals(String),
    /// The machine refused a thread.
    #[error("cannot start a thread: {0}")]
    Thread(String),
}

/// Opens the volume. Blocks on the disk.
///
/// # Errors
/// See [`StartError`].
pub fn open(
    config: Arc<Config>,
    world: &World,
    drain: watch::Receiver<bool>,
) -> Result<(Arc<Shared>, ControlParts), StartError> {
    let (dir, access) = (&config.node.data_dir, access(&config.access)?);
    let files = data_directory(dir, world)?;
    identity::look_for_loss(&files, &*world.disk, &dir.join("store"))?;
    let secret = identity::cluster_secret(&files)?;
    let (repair, datacenter) = (&config.repair, &config.node.datacenter);
    let trees = Arc::new(Trees::new(repair.enabled, repair.tree_bits, secret, world.planted));
    let (usage, watches) = (Arc::new(Usage::default()), Arc::new(Watches::default()));
    let observers = Arc::new(Observers(trees.clone(), usage.clone(), watches.clone()));
    let options = config.storage.options(dir.join("store"));
    // The store takes the lock of the directory: from here on this process is alone with it.
    let store = Store::open(options, world.disk.clone(), world.maintenance.clone(), observers)?;
    let kept = config.handoff.options(dir.join("standins"), &config.storage);
    let kept =
        Store::open(kept, world.disk.clone(), world.maintenance.clone(), Arc::new(NoObserver))?;
    let mut rng = SmallRng::seed_from_u64(world.seed);
    let (identity, acceptor) = identity::establish(&files, &mut rng)?;
    let (finding, generation) = (identity::found(&files)?, generations::load(&files)?);
    let (tenures, handovers) = (identity::tenures(&files)?, identity::handovers(&files)?);
    let (minter, nonce) = (minter(rng.next_u64(), identity.node, world), rng.next_u64());
    let (control, inbox) = ControlHandle::new();
    let repairs = Arc::new(Repairs::new(repair_schedule(&config), trees.clone()));
    let replica = Replica::new((store, trees), minter, world.clock.clone(), world.planted);
    let replica = replica.with_usage(usage).freeing_after(config.reclaim.min_age.as_millis());
    let replica = Arc::new(replica.with_reserve(config.storage.reserve.0));
    replica.generation().start(generation);
    let cap = |size: crate::config::Size| Cap { max_bytes: size.0 };
    let (copies, hints) =
        (cap(config.handoff.standins_max_bytes), cap(config.handoff.hints_max_bytes));
    let requests = Arc::new(RequestStats::default());
    let redis_stats = Arc::new(RedisStats::new(requests.clone()));
    let shared = Shared {
        watches,
        pubsub: Arc::new(Hub::new(nonce, bounds::pubsub(&config), redis_stats.pubsub.clone())),
        coordination: Arc::default(),
        serial: serial(&config, &replica, &files, nonce)?,
        identity,
        me: Me::new(Hello::blank(identity.node, nonce, identity.boot)),
        standins: Arc::new(StandIns::new(kept, replica.clone(), copies, hints)),
        pace: Arc::new(std::sync::Mutex::new(Pace::new(config.handoff.rate.0))),
        holder: Arc::new(Holder::new(replica.clone(), identity.boot)),
        reclaim: Arc::default(),
        repairing: AtomicBool::new(false),
        repairs,
        served: Arc::default(),
        moving: moving(&config, &files),
        replica,
        views: Arc::new(Views::new(View::blank(identity.node, datacenter))),
        control,
        http_stats: Arc::new(HttpStats::new(requests)),
        redis_stats,
        history: Default::default(),
        gateway: Gateway::default(),
        peer_stats: Arc::default(),
        pressure: Arc::default(),
        drain,
        leaving: AtomicBool::new(false),
        failures: AtomicU64::new(failures(&files)),
        access,
        tls: world.tls.clone(),
        config,
    };
    tracing::info!(node = %identity.node, boot = identity.boot, "the volume is open");
    let parts = ControlParts { acceptor, files, inbox, nonce, finding, tenures, handovers };
    Ok((Arc::new(shared), parts))
}

fn minter(tag: u64, node: NodeId, world: &World) -> Arc<Minter> {
    let same = || node.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes);
    Arc::new(Minter::new(if world.planted.is(Bug::SameTag) { same() } else { tag }))
}

fn repair_schedule(config: &Config) -> Schedule {
    Schedule::new(config.repair.interval.as_millis(), config.handoff.hints_max_age.as_millis())
}

fn serial(
    config: &Config,
    replica: &Arc<Replica>,
    files: &SmallFiles,
    random: u64,
) -> Result<Arc<coordinator::Serial>, StartError> {
    let acceptor = Acceptor::open(replica.clone(), files.clone())?;
    Ok(Arc::new(coordinator::Serial::new(acceptor, random, config.reclaim.min_age.0)))
}

/// Creates the data directory, or checks the one that is there.
fn data_directory(dir: &Path, world: &World) -> Result<SmallFiles, StartError> {
    // The name of the directory must survive too: an identity that vanishes with its directory is a
    // node that never was.
    let parent = dir.parent().unwrap_or(Path::new(""));
    let made = world.disk.create_dir(dir).and_then(|()| world.disk.sync_dir(parent));
    made.map_err(|error| StartError::Directory { path: dir.display().to_string(), error })?;
    let files = SmallFiles::new(world.disk.clone(), world.maintenance.clone(), dir);
    refuse_foreign_files(&files, &*world.disk, dir)?;
    Ok(files)
}

/// A first start must not take over a directory in which it would overwrite somebody's file.
fn refuse_foreign_files(files: &SmallFiles, disk: &dyn Disk, dir: &Path) -> Result<(), StartError> {
    let names = |dir: &Path| disk.list(dir).unwrap_or_default();
    // The store is created before any of these files.
    if names(&dir.join("store")).iter().any(|name| name == "LOCK")
        || files.load(identity::FILE).is_ok_and(|member| member.is_some())
    {
        return Ok(());
    }
    let is_needed = |name: &str| {
        [FAILURES, streaming::FILE, acceptor::FILE].contains(&name)
            || identity::FILES.contains(&name)
    };
    match names(dir).iter().find(|name| is_needed(name.trim_end_matches(TEMPORARY_SUFFIX))) {
        Some(name) => Err(StartError::Foreign(dir.join(name).display().to_string())),
        None => Ok(()),
    }
}

/// Who may do what, as the access file says at the start.
fn access(config: &AccessConfig) -> Result<Access, StartError> {
    let rules = config.file.as_deref().map(access_file::rules).transpose()?;
    Ok(Access::new(config.trust_loopback, rules, config.allow_plain))
}

/// Where it is counted how often the disk failed: a node that stops for it is not there to be asked.
const FAILURES: &str = "failures";
/// Longest wait for the failed disk to take that count.
const LAST_WORDS: Duration = Duration::from_secs(1);

fn failures(files: &SmallFiles) -> u64 {
    // A count that cannot be read is no reason not to start.
    let stored = files.load(FAILURES).ok().flatten();
    stored.and_then(|bytes| Some(u64::from_be_bytes(bytes.try_into().ok()?))).unwrap_or(0)
}

/// What an earlier start stored of copies on their way; where it cannot be read, they begin anew.
fn moving(config: &Config, files: &SmallFiles) -> Arc<Moving> {
    let cursors = files.load(streaming::FILE).ok().flatten();
    Arc::new(Moving::new(config.moves.rate.0, cursors.as_deref()))
}

/// Builds the control side on the thread that will run it.
///
/// # Errors
/// The gossip settings contradict each other.
pub fn control(
    shared: &Arc<Shared>,
    world: &World,
    parts: ControlParts,
) -> Result<(Rc<Control>, Inbox), StartError> {
    let config = &shared.config;
    let mark = parts.acceptor.state().mark;
    let me = GossipMe {
        id: shared.identity.node,
        boot: shared.identity.boot,
        nonce: parts.nonce,
        mark,
        cluster: kvasir_core::id::ClusterId::nil(),
        addresses: addresses(config),
        labels: labels(config),
        version: env!("CARGO_PKG_VERSION").to_string(),
        document: None,
        generation: shared.replica.generation().now(),
    };
    let settings: GossipConfig = config.gossip.settings();
    let gossip = Gossip::new(me, config.node.seeds.clone(), settings)
        .map_err(|e| StartError::Gossip(e.to_string()))?;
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
        standins: shared.standins.clone(),
        tenures: RefCell::new(parts.tenures),
        handovers: RefCell::new(parts.handovers),
        moving: shared.moving.clone(),
        formed: RefCell::new(None),
        net: world.net.clone(),
        configured_seeds: config.node.seeds.clone(),
        seeds: RefCell::new(config.node.seeds.clone()),
        unfit: RefCell::new(None),
        starting: Cell::new(true),
        confirmed: Cell::new(false),
        gathering: Gathering::default(),
        set_aside: SetAside::new(parts.finding),
        closed: RefCell::default(),
        rebuilds: config.repair.rebuild,
        enforced: tokio::sync::Notify::new(),
        generation_interval: config.reclaim.generation.0,
        held_up_by: RefCell::default(),
        disk_free: Cell::new(None),
        boot_raised: Cell::new(false),
        failed: RefCell::new(None),
        pulling: Cell::new(false),
        fetching: RefCell::default(),
        passed_over: Cell::new(None),
        rng: RefCell::new(SmallRng::seed_from_u64(world.seed ^ 0xc0)),
        started: Instant::now(),
    };
    Ok((Rc::new(control), parts.inbox))
}

/// How often the store is told the time and its health is looked at.
const TICK: Duration = Duration::from_millis(100);
/// Ticks from one look for damaged tables to the next.
const DAMAGE_EVERY: u64 = 10;

/// Tells the store the time until the disk fails in a way that the node must not survive.
pub async fn tend(shared: &Shared, control: &Control) {
    let mut tick = tokio::time::interval(TICK);
    let mut told = None;
    for number in 0_u64.. {
        tick.tick().await;
        let store = shared.replica.store();
        store.tick(control.now_ms());
        shared.standins.store().tick(control.now_ms());
        if number % DAMAGE_EVERY == 0 {
            report::tell_damage(shared, &mut told);
        }
        let failed = shared.disk_failed().or_else(|| control.failed.borrow().clone());
        if let Some(reason) = failed {
            tracing::error!(reason, "the disk failed; stopping the node");
            let count = shared.failures.fetch_add(1, Ordering::Relaxed) + 1;
            let stored = control.files.replace(FAILURES, count.to_be_bytes().to_vec());
            // A disk that takes nothing any more fails at the next start as well, where everybody sees it.
            let _ = tokio::time::timeout(LAST_WORDS, stored).await;
            return;
        }
    }
}

fn peers(shared: &Shared, world: &World) -> Peers {
    let (net, me, limits) = (world.net.clone(), shared.me.clone(), bounds::pool(&shared.config));
    Peers::new(net, me, limits, shared.peer_stats.clone(), world.seed ^ 0x9ee5)
}

/// Where others reach this node: what is advertised, else where it listens.
pub fn addresses(config: &Config) -> Addresses {
    let at = |listen: &str| match &config.node.advertise {
        Some(host) => {
            let port = listen.rsplit(':').next().unwrap_or(listen);
            format!("{host}:{port}")
        }
        None => listen.to_string(),
    };
    Addresses {
        http: at(&config.http.listen),
        peer: at(&config.peer.listen),
        admin: at(&config.admin.listen),
    }
}

/// What this node runs on, as its configuration says.
pub fn labels(config: &Config) -> Labels {
    Labels {
        machine: config.node.machine.clone(),
        rack: config.node.rack.clone(),
        zone: config.node.zone.clone(),
        datacenter: config.node.datacenter.clone(),
        weight: config.node.weight,
    }
}

/// One worker: its client and peer listeners, its connections, its coordinator.
pub struct Worker {
    http: Box<dyn crate::world::Listener>,
    redis: Option<Box<dyn crate::world::Listener>>,
    peer: Box<dyn crate::world::Listener>,
    lending: Option<ConnectionMigration<BoxedStream>>,
    shared: Arc<Shared>,
    world: World,
}

impl Worker {
    /// Opens the ports. Workers of one process share them.
    ///
    /// # Errors
    /// [`StartError::Listen`].
    pub fn bind(shared: &Arc<Shared>, world: World) -> Result<Self, StartError> {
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
        Ok(Self { http, redis, peer, lending: None, shared: shared.clone(), world })
    }

    /// Has it lend connections to other workers, and take theirs. It must then run on a thread of its own.
    pub(super) fn with(self, lending: Option<ConnectionMigration<BoxedStream>>) -> Self {
        Self { lending, ..self }
    }

    /// Serves until the node drains, then finishes what is in flight. Must run inside a `LocalSet`.
    pub async fn run(self) {
        let Self { http, redis, peer, lending, shared, world } = self;
        let lua = Rc::new(Lua::new(
            shared.config.redis_value_max_bytes().bytes(),
            shared.redis_stats.clone(),
        ));
        let coordinator = Rc::new(new_coordinator(&shared, &world, lua.clone()));
        let handler = Rc::new(Handler {
            worker: coordinator.clone(),
            control: shared.control.clone(),
            holder: shared.holder.clone(),
            pubsub: shared.pubsub.clone(),
            moving: shared.moving.clone(),
            http: shared.http_stats.clone(),
            pace: shared.pace.clone(),
            started: Instant::now(),
            served: shared.served.clone(),
            inspector: inspector(shared.clone()),
        });
        let mut tasks = background::start(&shared, &world, &coordinator);
        let (config, stats) = (shared.config.clone(), shared.peer_stats.clone());
        let late_max = config.workers.late_max.0;
        let pressure = Pressure::new(bounds::shares(&config), late_max, shared.pressure.clone());
        let (net, me, limits) = (world.net.clone(), shared.me.clone(), bounds::listener(&config));
        let listener = PeerListener::new(net, me, handler, limits, stats, pressure.clone());
        let accepting = listener.clone();
        let peers_task = tokio::task::spawn_local(async move { accepting.run(peer).await });
        let settings = Rc::new(Settings {
            views: shared.views.clone(),
            control: shared.control.clone(),
            coordinator: coordinator.clone(),
        });
        let (limits, stats) = (bounds::http(&config), shared.http_stats.clone());
        let clock = world.clock.clone();
        let wall_ms: Rc<dyn Fn() -> u64> = Rc::new(move || clock.wall_ms());
        let grace = shared.config.node.grace.0;
        let access = shared.access.on(Of::Http, &http.address());
        let (bounds, counts, felt) = (limits.clone(), stats.clone(), pressure.clone());
        let api = Rc::new(Api::new(coordinator, settings, access, bounds, counts, felt));
        let from_admin = shared.gateway.take_inbox().map(|jobs| gateway::serve(jobs, api.clone()));
        tasks.extend(from_admin.map(tokio::task::spawn_local));
        let redis = redis.map(|listener| {
            let access = shared.access.on(Of::Redis, &listener.address());
            let port = redis_port(&shared, (&api, lua), access, &listener.address());
            let server = redis::server::Server::new(port, bounds::redis(&config));
            tokio::task::spawn_local(server.run(Accepting(listener), shared.drain.clone(), grace))
        });
        let lender = lending.as_ref().map(|lending| lending.lender.clone());
        let tell =
            move |late| lender.iter().for_each(|to| to.report(packing::processor_time(), late));
        let feeling = tokio::task::spawn_local(async move { pressure.run(tell).await });
        let server = Rc::new(Server::new(api, limits, stats, wall_ms));
        // As a task it is polled when a client connects; this future is, whenever any task of the worker has work.
        let serving = server.run_with(Accepting(http), lending, shared.drain.clone(), grace);
        let serving = tokio::task::spawn_local(serving);
        if let Err(ended) = serving.await
            && let Ok(panic) = ended.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
        if let Some(serving) = redis {
            // It ends within its own grace, which began at the same moment.
            let _ = serving.await;
        }
        listener.drain(Instant::now() + grace).await;
        peers_task.abort();
        feeling.abort();
        tasks.iter().for_each(tokio::task::JoinHandle::abort);
    }
}

fn inspector(shared: Arc<Shared>) -> Inspector {
    Box::new(move |inspection| {
        let shared = shared.clone();
        Box::pin(async move { inspect::answer(&shared, inspection).await })
    })
}

/// What Redis clients of a worker meet: the coordinator, settings and memory of its client API.
fn redis_port(
    shared: &Shared,
    (api, lua): (&Api<coordinator::Worker>, Rc<Lua>),
    access: Access,
    address: &str,
) -> Port<coordinator::Worker> {
    let http = &shared.config.http;
    let (coordinator, buckets, gate, budget) = api.parts();
    let replica = shared.replica.clone();
    let (views, peers) = (shared.views.clone(), coordinator.peers.clone());
    Port {
        pubsub: Broker { hub: shared.pubsub.clone(), views, peers },
        gather: Gather::new(coordinator.clone(), gate.clone(), shared.redis_stats.clone()),
        coordinator,
        gate,
        access,
        buckets,
        known: Cell::new(0),
        lua,
        scripts: shared.serial.scripts.clone(),
        making: Mutex::default(),
        timeout: http.timeout.0,
        value_max_bytes: shared.config.redis_value_max_bytes().bytes(),
        budget,
        // A life that is counted from now is judged by the same clock, which may be ahead of this machine's.
        wall_ms: Rc::new(move || replica.key_now_ms()),
        stats: shared.redis_stats.clone(),
        about: About::new(shared.identity.node, address, memory::resident),
    }
}

fn new_coordinator(
    shared: &Arc<Shared>,
    world: &World,
    interpreter: Rc<Lua>,
) -> coordinator::Worker {
    coordinator::Worker {
        replica: shared.replica.clone(),
        standins: shared.standins.clone(),
        views: shared.views.clone(),
        peers: Rc::new(peers(shared, world)),
        metrics: shared.coordination.clone(),
        latencies: Rc::default(),
        batcher: Rc::default(),
        placements: Rc::default(),
        shared_reads: Rc::default(),
        serial: shared.serial.clone(),
        watches: shared.watches.clone(),
        interpreter,
        value_max_bytes: shared.config.redis_value_max_bytes().bytes(),
        fetch: {
            let control = shared.control.clone();
            Rc::new(move |holder, epoch| control.pull(holder, epoch))
        },
        planted: world.planted,
    }
}
