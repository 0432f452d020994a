//! A simulated cluster whose nodes can be started, crashed, isolated and restarted.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::Method;
use kvasir::config::Config;
use kvasir::peer::memory_net::{DialFault, MemoryHost, MemoryNet};
use kvasir::planted::Planted;
use kvasir::serve::{admin, node};
use kvasir::shared::NodeContext;
use kvasir::world::{Clock, Net, World};
use kvasir_core::id::NodeId;
use kvasir_storage::MemoryDisk;
use kvasir_storage::disk::memory::Crash;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::{JoinHandle, LocalSet};
use tokio::time::Instant;

use super::gate::Gate;
use super::lanes::Lanes;
use super::large_collections;
use super::network_faults::NetworkFaults;
use super::processor::{CpuCosts, MeteredNet};
use crate::load::http::{HttpRequest, HttpResponse, LocalFuture, Stream};
use crate::load::{Dial, HttpClient, RedisClient};

/// The longest wait, in virtual time, for any expected event.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a simulation to completion in virtual time.
///
/// Set `KVASIR_SIM_LOG=FILTER` to send the nodes' logs to standard error.
pub fn run<T>(body: impl Future<Output = T>) -> T {
    if let Ok(filter) = std::env::var("KVASIR_SIM_LOG") {
        let log = kvasir::config::LogConfig { filter, format: kvasir::config::LogFormat::Text };
        kvasir::serve::logging::start(&log).expect("a good filter");
    }
    kvasir_core::invariants::check_on_this_thread();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        // With one thread, blocking work finishes in order, as `inline_blocking` requires.
        .max_blocking_threads(1)
        .build()
        .expect("a runtime without I/O always builds");
    // Boxed, since an unoptimized build copies a future onto the stack of each function that it passes.
    runtime.block_on(LocalSet::new().run_until(Box::pin(body)))
}

/// A host's wall clock: a fixed date, plus the elapsed virtual time, plus the host's skew.
struct SimClock {
    start: Instant,
    clock_skew_ms: Arc<AtomicI64>,
}

impl Clock for SimClock {
    fn wall_ms(&self) -> u64 {
        let true_ms = 1_800_000_000_000 + self.start.elapsed().as_millis() as u64;
        true_ms.saturating_add_signed(self.clock_skew_ms.load(Ordering::Relaxed))
    }
}

pub(super) struct Host {
    pub(super) disk: MemoryDisk,
    machine: String,
    datacenter: String,
    pub(super) task: Option<JoinHandle<()>>,
    drain: watch::Sender<bool>,
    /// Pauses and slows the node.
    pub(super) gate: Gate,
    pub(super) clock_skew_ms: Arc<AtomicI64>,
    /// The running node's shared state, for inspecting its local replica.
    pub(super) shared: Rc<RefCell<Weak<NodeContext>>>,
    /// The error of the last start, if it failed.
    pub(super) start_error: Rc<RefCell<Option<String>>>,
}

pub struct Sim {
    /// Decides what happens to each frame.
    pub network_faults: NetworkFaults,
    /// A deliberate bug in every node, to test that the checker finds it.
    pub planted: Planted,
    /// The default bucket settings passed to `init`. Null selects the built-in defaults.
    pub defaults: Value,
    /// Whether newly started nodes serve Redis clients, on port 6379.
    pub redis: bool,
    pub(super) net: MemoryNet,
    pub(super) hosts: Vec<Host>,
    costs: Rc<Cell<CpuCosts>>,
    rng: SmallRng,
    start: Instant,
    settings: Vec<String>,
}

/// Connects to nodes from outside the cluster's hosts.
struct ExternalDialer(Rc<MemoryHost>);

impl Dial for ExternalDialer {
    fn dial<'a>(&'a self, address: &'a str) -> LocalFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move { Ok(Box::new(self.0.dial(address).await?) as Box<dyn Stream>) })
    }
}

impl Sim {
    /// Creates hosts with empty disks without starting them. Each setting is `section.key=value`.
    pub fn new(seed: u64, hosts: usize, settings: &[&str]) -> Self {
        let net = MemoryNet::new();
        let network_faults = NetworkFaults::new(seed);
        let costs: Rc<Cell<CpuCosts>> = Rc::default();
        let gates: Vec<Gate> = (0..hosts).map(|_| Gate::default()).collect();
        let (link_faults, link_costs, link_gates) =
            (network_faults.clone(), costs.clone(), gates.clone());
        net.set_frame_filter(Some(Rc::new(move |from, to, bytes| {
            for host in [from, to].iter().filter_map(|node| link_faults.host_of(*node)) {
                link_gates[host].charge(link_costs.get().frame_us);
            }
            link_faults.frame_action(from, to, bytes)
        })));
        let host = |number: usize| Host {
            disk: MemoryDisk::new(),
            machine: format!("machine-{number}"),
            datacenter: "dc1".to_string(),
            task: None,
            drain: watch::channel(false).0,
            gate: gates[number].clone(),
            clock_skew_ms: Arc::default(),
            shared: Rc::default(),
            start_error: Rc::default(),
        };
        Self {
            network_faults,
            planted: Planted::default(),
            defaults: Value::Null,
            redis: false,
            net,
            hosts: (0..hosts).map(host).collect(),
            costs,
            rng: SmallRng::seed_from_u64(seed ^ 0x51),
            start: Instant::now(),
            settings: large_collections::default_setting()
                .iter()
                .chain(settings)
                .map(ToString::to_string)
                .collect(),
        }
    }

    /// Returns the time of a clock without skew, in Unix milliseconds.
    pub fn wall_ms(&self) -> u64 {
        SimClock { start: self.start, clock_skew_ms: Arc::default() }.wall_ms()
    }

    pub fn set_costs(&self, costs: CpuCosts) {
        self.costs.set(costs);
    }

    /// Starts all hosts and forms a cluster with replication factor `n`.
    pub async fn formed(seed: u64, hosts: usize, n: usize, settings: &[&str]) -> Self {
        let mut sim = Self::new(seed, hosts, settings);
        sim.form(n).await;
        sim
    }

    /// Starts all hosts and forms a cluster with replication factor `n` in each data center.
    pub async fn form(&mut self, n: usize) {
        self.form_first(self.hosts.len(), n).await;
    }

    /// Like [`Self::form`], but only the first `hosts` hosts become members.
    pub async fn form_first(&mut self, hosts: usize, n: usize) {
        self.init(hosts, n).await;
        for host in 0..hosts {
            self.wait_until_ready(host).await;
        }
    }

    /// Like [`Self::form_first`], but does not wait until the members are ready.
    pub async fn init(&mut self, hosts: usize, n: usize) {
        for host in 0..self.hosts.len() {
            self.start(host);
        }
        let nodes: Vec<String> = (0..hosts).map(|h| format!("n{h}:8099")).collect();
        let datacenters = self.hosts[..hosts].iter().map(|host| (host.datacenter.clone(), n));
        let replication: BTreeMap<String, usize> = datacenters.collect();
        let mut body = json!({ "clusterName": "sim", "replication": replication, "nodes": nodes });
        if !self.defaults.is_null() {
            body["defaults"] = self.defaults.clone();
        }
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let path = "/v1/cluster/init";
            let response = self.admin(0, Method::POST, path, Some(body.clone())).await;
            match response {
                Some(response) if response.status < 300 => break,
                other => assert!(Instant::now() < deadline, "init: {other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Makes `name` (`host:port`) resolve to the peer ports of all hosts. A host that dials it
    /// reaches itself.
    pub fn set_discovery_name(&self, name: &str) {
        let addresses: Vec<String> = (0..self.hosts.len()).map(|h| format!("n{h}:8099")).collect();
        self.net.set_name(name, &addresses);
    }

    pub fn disk(&self, host: usize) -> &MemoryDisk {
        &self.hosts[host].disk
    }

    /// Client addresses of all hosts.
    pub fn servers(&self) -> Vec<String> {
        (0..self.hosts.len()).map(|h| format!("n{h}:8098")).collect()
    }

    /// Creates an HTTP client that waits at most `timeout` for each response.
    pub fn client(&self, timeout: Duration) -> HttpClient {
        HttpClient::new(Rc::new(ExternalDialer(self.net.host("client"))), timeout)
    }

    /// A Redis client that waits at most `timeout` for each exchange.
    pub fn redis_client(&self, timeout: Duration) -> RedisClient {
        RedisClient::new(Rc::new(ExternalDialer(self.net.host("client"))), timeout)
    }

    fn config(&self, host: usize) -> Config {
        let seeds: Vec<String> = (0..self.hosts.len()).map(|h| format!("n{h}:8099")).collect();
        let mut all_settings = vec![
            "node.data_dir=data".to_string(),
            format!("node.seeds={}", serde_json::to_string(&seeds).expect("strings")),
            format!("node.machine={}", self.hosts[host].machine),
            format!("node.datacenter={}", self.hosts[host].datacenter),
            format!("http.listen=n{host}:8098"),
            format!("peer.listen=n{host}:8099"),
            format!("admin.listen=n{host}:9098"),
        ];
        all_settings.extend(self.settings.iter().cloned());
        let parsed = kvasir::config::parse("sim", "", &all_settings, std::iter::empty());
        let mut config = parsed.expect("a good configuration");
        // Bypass the parser, which requires a loopback address that simulated hosts lack.
        config.redis.listen = self.redis.then(|| format!("n{host}:6379"));
        config
    }

    /// Starts a host's node on the current contents of its disk.
    pub fn start(&mut self, host: usize) {
        assert!(self.hosts[host].task.is_none(), "host {host} runs");
        let config = Arc::new(self.config(host));
        let (drain, draining) = watch::channel(false);
        let disk = self.hosts[host].disk.clone();
        let net: Rc<dyn Net> = Rc::new(MeteredNet {
            net: self.net.host(&format!("n{host}")),
            gate: self.hosts[host].gate.clone(),
            costs: self.costs.clone(),
            client_address: config.http.listen.clone(),
        });
        let clock_skew_ms = self.hosts[host].clock_skew_ms.clone();
        let clock = Arc::new(SimClock { start: self.start, clock_skew_ms });
        let (seed, network_faults) = (self.rng.next_u64(), self.network_faults.clone());
        let (shared_slot, start_error) =
            (self.hosts[host].shared.clone(), self.hosts[host].start_error.clone());
        self.planted.install();
        let body = async move {
            let maintenance = Arc::new(Lanes::start(&disk));
            let (disk, tls) = (Arc::new(disk), None);
            let world = World { net, clock, seed, disk, maintenance, tls };
            let opened = node::open(config, &world, draining);
            *start_error.borrow_mut() = opened.as_ref().err().map(ToString::to_string);
            // Exit like a failed process. The test decides whether to restart the node.
            let Ok((shared, parts)) = opened else { return };
            network_faults.register_node(shared.identity.node, host);
            *shared_slot.borrow_mut() = Arc::downgrade(&shared);
            if shared.config.redis.large_collection_bytes.0 == 0 {
                tokio::task::spawn_local(large_collections::evict_at_random(
                    shared.replica.store().clone(),
                    seed,
                ));
            }
            let (control, inbox) = node::control(&shared, &world, parts).expect("gossip starts");
            let admin = admin::bind(&shared, &control, &world, shared.drain.clone())
                .expect("the admin port is free");
            let worker = node::Worker::bind(&shared, world.clone()).expect("the ports are free");
            tokio::task::spawn_local(node::send_heartbeats(shared.clone(), world.clone()));
            tokio::task::spawn_local(kvasir::cluster::run(control.clone(), inbox));
            tokio::task::spawn_local(admin);
            tokio::task::spawn_local(worker.run());
            node::maintain_stores(&shared, &control).await;
        };
        let gate = self.hosts[host].gate.clone();
        // Give each node its own `LocalSet`, so that dropping this task drops all its tasks.
        let task = tokio::task::spawn_local(
            gate.wrap(async move { LocalSet::new().run_until(body).await }),
        );
        self.hosts[host].task = Some(task);
        self.hosts[host].drain = drain;
    }

    /// Makes a node finish its requests and close its ports, as before it stops.
    pub fn drain(&self, host: usize) {
        self.hosts[host].drain.send_replace(true);
    }

    /// Crashes a host. `crash` determines how much unsynced data survives on its disk.
    pub async fn crash(&mut self, host: usize, crash: Crash) {
        let seed = self.rng.next_u64();
        let task = self.hosts[host].task.take().expect("the host runs");
        let disk = &mut self.hosts[host].disk;
        *disk = disk.crash(crash, seed);
        task.abort();
        // The aborted task returns an error.
        let _ = task.await;
    }

    /// Replaces the disk of a stopped host.
    pub fn replace_disk(&mut self, host: usize, disk: MemoryDisk) {
        assert!(self.hosts[host].task.is_none(), "host {host} runs");
        self.hosts[host].disk = disk;
    }

    /// Adds a `section.key=value` setting for all later starts. It overrides earlier settings.
    pub fn set(&mut self, setting: &str) {
        self.settings.push(setting.to_string());
    }

    /// Sets `node.machine` for a stopped host's next start.
    pub fn set_machine(&mut self, host: usize, machine: &str) {
        assert!(self.hosts[host].task.is_none(), "host {host} runs");
        self.hosts[host].machine = machine.to_string();
    }

    /// Sets `node.datacenter` for a stopped host's next start.
    pub fn set_datacenter(&mut self, host: usize, datacenter: &str) {
        assert!(self.hosts[host].task.is_none(), "host {host} runs");
        self.hosts[host].datacenter = datacenter.to_string();
    }

    /// Cuts all links to and from a host.
    pub fn isolate(&self, host: usize) {
        for other in (0..self.hosts.len()).filter(|o| *o != host) {
            for (from, to) in [(host, other), (other, host)] {
                self.network_faults.cut(from, to);
                self.net.set_cut(&format!("n{from}"), &format!("n{to}"), Some(DialFault::Silent));
            }
        }
    }

    /// Repairs every link.
    pub fn heal(&self) {
        self.network_faults.heal();
        for from in 0..self.hosts.len() {
            for to in 0..self.hosts.len() {
                self.net.set_cut(&format!("n{from}"), &format!("n{to}"), None);
            }
        }
    }

    /// Sends a request to a host's admin port. Returns `None` if there is no response.
    pub async fn admin(
        &self,
        host: usize,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Option<HttpResponse> {
        let mut request = HttpRequest::new(method, path);
        if let Some(body) = body {
            request.headers.push(("content-type", "application/json".to_string()));
            request.body = body.to_string().into();
        }
        self.client(Duration::from_secs(20)).send(&format!("n{host}:9098"), request).await.ok()
    }

    pub async fn metric(&self, host: usize, name: &str) -> f64 {
        let page = self.admin(host, Method::GET, "/metrics", None).await.expect("a page").text();
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("no {name}")).parse().expect("a number")
    }

    pub async fn wait_until_ready(&self, host: usize) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let response = self.admin(host, Method::GET, "/readyz", None).await;
            if response.as_ref().is_some_and(|a| a.status == 200) {
                return;
            }
            let start_error = self.hosts[host].start_error.borrow().clone();
            assert!(
                Instant::now() < deadline,
                "host {host} is not ready: {response:?}, {start_error:?}"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns the node ID that a host's admin port reports.
    pub async fn node_id(&self, host: usize) -> NodeId {
        let response = self.admin(host, Method::GET, "/v1/status", None).await.expect("status");
        let status: Value = serde_json::from_slice(&response.body).expect("JSON");
        status["answeredBy"].as_str().expect("an id").parse().expect("a node id")
    }
}
