//! Runs real nodes as child processes, on loopback or in network namespaces, and kills, pauses and
//! restarts them.
//!
//! Each cluster has its own directory and ports. Dropping a cluster kills its remaining processes.
//! All waits are bounded by [`TIMEOUT`].
//!
//! [`netns`], [`cgroup`], [`strace`] and [`clock`] inject network, disk and clock faults.
//! [`testbed`] and [`faults`] combine them, [`trial`] runs one fault under load, and [`watch`]
//! monitors the nodes meanwhile.

pub mod cgroup;
pub mod clock;
pub mod faults;
mod load;
pub mod netns;
pub mod secured;
pub mod strace;
pub mod testbed;
pub mod trial;
pub mod watch;

use std::ffi::OsString;
use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_client::SendError;
use serde_json::{Value, json};

pub use load::Load;

use crate::check::replicas::KeyRecord;
use crate::load::http::{HttpRequest, HttpResponse};
use crate::load::{HttpClient, TcpDial};

/// The longest wait for any expected event.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of trailing log lines shown on failure.
const LOG_LINES: usize = 40;

/// Returns the path of the binary under test, built with the same profile as this test.
///
/// # Panics
/// If the binary has not been built. `tests/run` builds the workspace first.
pub fn binary() -> PathBuf {
    let test_exe = std::env::current_exe().expect("a test has a path");
    let dir = test_exe.ancestors().find(|d| d.join("kvasir").is_file());
    dir.expect("kvasir is not built. try: cargo build -p kvasir").join("kvasir")
}

/// Runs a test on a single-threaded runtime, with local tasks and the real clock.
pub fn run<F: Future>(test: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    tokio::task::LocalSet::new().block_on(&runtime.expect("a runtime"), test)
}

/// Returns a base port such that `base + i`, and the ports 100, 200 and 300 above it, are free on
/// loopback for each node `i`. Clusters in one process get different blocks, all below the
/// ephemeral port range.
fn free_base_port(nodes: usize) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    for _ in 0..200 {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let base = first_port() + step % 10 * 10;
        let free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
        let mut all =
            (0..nodes as u16).flat_map(|i| [0, 100, 200, 300].map(|role| base + role + i));
        if all.all(free) {
            return base;
        }
    }
    panic!("no free ports on loopback");
}

/// Returns the first of the 400 ports reserved for this process. Each concurrent test gets its own
/// range from its cargo-nextest slot number, so a restarted node finds its ports still free.
fn first_port() -> u16 {
    let slot = std::env::var("NEXTEST_TEST_GLOBAL_SLOT").ok().and_then(|slot| slot.parse().ok());
    20_000 + (slot.unwrap_or_else(std::process::id) % 30) as u16 * 400
}

/// A node's addresses, data directory and data center.
#[derive(Clone, Debug, Default)]
pub struct NodeSpec {
    /// `host:port` of the client API.
    pub http: String,
    /// `host:port` for peers.
    pub peer: String,
    /// `host:port` of the admin API.
    pub admin: String,
    /// Defaults to a directory under the cluster's directory.
    pub data: Option<PathBuf>,
    /// Defaults to `dc1`.
    pub datacenter: Option<String>,
}

/// A node's configuration and, while it runs, its process.
pub struct Node {
    /// `host:port` of the client API.
    pub http: String,
    /// `host:port` of the admin API.
    pub admin: String,
    /// `host:port` for peers.
    pub peer: String,
    /// Holds the log and, by default, the data directory.
    pub dir: PathBuf,
    /// A wrapper command, such as `nsenter`, to prepend on the next start.
    pub command_prefix: Vec<String>,
    /// The binary for the next start. Defaults to the binary under test.
    pub program: Option<PathBuf>,
    /// Environment variables for the next start.
    pub env_vars: Vec<(String, String)>,
    data: PathBuf,
    datacenter: String,
    child: Option<Child>,
}

pub struct Cluster {
    /// All nodes, including stopped ones.
    pub nodes: Vec<Node>,
    dir: tempfile::TempDir,
    settings: Vec<String>,
    token: Option<String>,
    http: Rc<HttpClient>,
}

impl Cluster {
    /// Starts `count` nodes without forming a cluster. Each setting is `section.key=value`.
    pub async fn start(count: usize, settings: &[&str]) -> Self {
        Self::start_in(&vec!["dc1"; count], settings).await
    }

    /// Like [`Self::start`], with one node per entry of `datacenters`.
    pub async fn start_in(datacenters: &[&str], settings: &[&str]) -> Self {
        let mut cluster = Self::on_loopback(datacenters, settings);
        cluster.start_all().await;
        cluster
    }

    /// Configures three nodes on loopback without starting them.
    pub fn three_on_loopback() -> Self {
        Self::on_loopback(&["dc1"; 3], &[])
    }

    /// Configures one loopback node per entry of `datacenters` without starting them.
    pub fn on_loopback(datacenters: &[&str], settings: &[&str]) -> Self {
        let base = free_base_port(datacenters.len());
        let address = |port: u16| format!("127.0.0.1:{port}");
        let make_spec = |(i, datacenter): (u16, &&str)| NodeSpec {
            http: address(base + i),
            peer: address(base + 100 + i),
            admin: address(base + 200 + i),
            data: None,
            datacenter: Some((*datacenter).to_string()),
        };
        Self::from_specs((0..).zip(datacenters).map(make_spec).collect(), None, settings)
    }

    /// Configures nodes without starting them. Nodes that do not listen on loopback need a `token`
    /// for the admin API.
    pub fn from_specs(specs: Vec<NodeSpec>, token: Option<&str>, settings: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut settings: Vec<String> = settings.iter().map(ToString::to_string).collect();
        if let Some(token) = token {
            let file = dir.path().join("token");
            std::fs::write(&file, token).expect("a token file");
            settings.push(format!("admin.token_file={}", file.display()));
        }
        let node = |(i, spec): (usize, NodeSpec)| {
            let dir = dir.path().join(format!("node-{i}"));
            Node {
                http: spec.http,
                peer: spec.peer,
                admin: spec.admin,
                data: spec.data.unwrap_or_else(|| dir.join("data")),
                datacenter: spec.datacenter.unwrap_or_else(|| "dc1".to_string()),
                dir,
                command_prefix: Vec::new(),
                program: None,
                env_vars: Vec::new(),
                child: None,
            }
        };
        let nodes = specs.into_iter().enumerate().map(node).collect();
        let http = Rc::new(Self::new_client());
        Self { nodes, dir, settings, token: token.map(str::to_string), http }
    }

    pub async fn start_all(&mut self) {
        for node in 0..self.nodes.len() {
            self.spawn(node);
        }
        for node in 0..self.nodes.len() {
            self.wait_until_live(node).await;
        }
    }

    /// Starts `count` nodes and forms a cluster with replication factor `n` in one data center.
    pub async fn formed(count: usize, n: usize, settings: &[&str]) -> Self {
        let cluster = Self::start(count, settings).await;
        cluster.form(count, n).await;
        cluster
    }

    /// Like [`Self::formed`], with the Redis port enabled on every node. Database 0 uses strict
    /// quorums.
    pub async fn formed_for_redis(count: usize, n: usize, settings: &[&str]) -> Self {
        let mut cluster = Self::on_loopback(&vec!["dc1"; count], settings);
        cluster.enable_redis();
        cluster.start_all().await;
        cluster.form(count, n).await;
        let mut request = HttpRequest::new(Method::PUT, "/v1/buckets/redis-0");
        request.body = json!({ "mode": "redis", "sloppy": false }).to_string().into();
        let created = cluster.request(0, request).await.expect("a response");
        assert_eq!(created.status, 200, "{}", created.text());
        cluster
    }

    /// Enables the Redis port of every node, effective on its next start.
    pub fn enable_redis(&mut self) {
        for (node, address) in self.redis_servers().into_iter().enumerate() {
            self.nodes[node].env_vars.push(("KVASIR_REDIS__LISTEN".to_string(), address));
        }
    }

    /// Returns each node's Redis address. The port is 300 above the HTTP port.
    pub fn redis_servers(&self) -> Vec<String> {
        let redis = |node: &Node| {
            let (host, port) = node.http.rsplit_once(':').expect("host:port");
            format!("{host}:{}", port.parse::<u16>().expect("a port") + 300)
        };
        self.nodes.iter().map(redis).collect()
    }

    /// Forms a cluster of the first `count` nodes with replication factor `n`. Waits until each is
    /// ready and sees all members up, because a node becomes ready before gossip has delivered
    /// every member's address.
    pub async fn form(&self, count: usize, n: usize) {
        self.form_with(count, json!({ "dc1": n })).await;
    }

    /// Like [`Self::form`], with a replication factor per data center.
    pub async fn form_with(&self, count: usize, replication: Value) {
        let nodes: Vec<&str> = self.nodes[..count].iter().map(|n| n.peer.as_str()).collect();
        let body = json!({ "clusterName": "test", "replication": replication, "nodes": nodes });
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let response =
                self.admin(0, Method::POST, "/v1/cluster/init", Some(body.clone())).await;
            match response {
                Ok(response) if response.status == 200 || response.status == 201 => break,
                other if Instant::now() > deadline => panic!("init: {other:?}"),
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
        for node in 0..count {
            self.wait_until_ready(node).await;
            self.wait_for_members_up(node, count).await;
        }
    }

    async fn wait_for_members_up(&self, node: usize, count: usize) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (_, status) = self.json(node, Method::GET, "/v1/status", None).await;
            if status["cluster"]["membersUp"] == count {
                return;
            }
            assert!(Instant::now() < deadline, "node {node} does not see all members up: {status}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Starts a node without waiting for it.
    pub fn spawn(&mut self, index: usize) {
        let seeds: Vec<&str> = self.nodes.iter().map(|n| n.peer.as_str()).collect();
        let seeds = serde_json::to_string(&seeds).expect("strings");
        let node = &mut self.nodes[index];
        std::fs::create_dir_all(&node.dir).expect("a data directory");
        let log = File::options()
            .create(true)
            .append(true)
            .open(node.dir.join("log"))
            .expect("a log file");
        let program = node.program.clone().unwrap_or_else(binary).into_os_string();
        let mut args =
            node.command_prefix.iter().map(OsString::from).chain([program, "serve".into()]);
        let mut command = Command::new(args.next().unwrap_or_default());
        command.args(args).envs(node.env_vars.iter().cloned());
        let fixed = [
            format!("node.data_dir={}", node.data.display()),
            format!("node.seeds={seeds}"),
            format!("node.machine=machine-{index}"),
            format!("node.datacenter={}", node.datacenter),
            format!("http.listen={}", node.http),
            format!("peer.listen={}", node.peer),
            format!("admin.listen={}", node.admin),
        ];
        for setting in fixed.iter().chain(&self.settings) {
            command.arg("--set").arg(setting);
        }
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a handle")).stderr(log);
        node.child = Some(command.spawn().expect("kvasir serve starts"));
    }

    /// Adds a `section.key=value` setting for all later starts. It overrides earlier settings.
    pub fn set(&mut self, setting: &str) {
        self.settings.push(setting.to_string());
    }

    /// Restarts a killed node on its existing data and waits until it is ready.
    pub async fn restart(&mut self, index: usize) {
        self.spawn(index);
        self.wait_until_ready(index).await;
    }

    /// Starts a node and waits until it is live, but not necessarily ready.
    pub async fn restart_until_live(&mut self, index: usize) {
        self.spawn(index);
        self.wait_until_live(index).await;
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        if let Some(mut child) = self.nodes[index].child.take() {
            // An error means that the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends a signal by name, such as `STOP`, `CONT` or `TERM`.
    pub fn signal(&self, index: usize, name: &str) {
        let pid = self.nodes[index].child.as_ref().expect("the node runs").id();
        let status = Command::new("kill").arg(format!("-{name}")).arg(pid.to_string()).status();
        assert!(status.expect("kill runs").success(), "kill -{name} {pid}");
    }

    /// Waits for a node's process to exit and returns its exit code.
    pub fn wait(&mut self, index: usize) -> Option<i32> {
        let deadline = Instant::now() + TIMEOUT;
        let child = self.nodes[index].child.as_mut().expect("the node runs");
        loop {
            if let Some(status) = child.try_wait().expect("a child of this process") {
                self.nodes[index].child = None;
                return status.code();
            }
            assert!(Instant::now() < deadline, "node {index} does not stop");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Returns the exit status if the node's process has exited on its own. Does not block.
    pub fn try_wait(&mut self, index: usize) -> Option<ExitStatus> {
        let child = self.nodes[index].child.as_mut()?;
        let status = child.try_wait().expect("a child of this process")?;
        self.nodes[index].child = None;
        Some(status)
    }

    pub fn pid(&self, index: usize) -> u32 {
        self.nodes[index].child.as_ref().expect("the node runs").id()
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn log(&self, index: usize) -> String {
        std::fs::read_to_string(self.nodes[index].dir.join("log")).unwrap_or_default()
    }

    pub async fn request(
        &self,
        index: usize,
        request: HttpRequest,
    ) -> Result<HttpResponse, SendError> {
        self.http.send(&self.nodes[index].http, request).await
    }

    pub async fn admin(
        &self,
        index: usize,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<HttpResponse, SendError> {
        let mut request = HttpRequest::new(method, path);
        if let Some(token) = &self.token {
            request.headers.push(("authorization", format!("Bearer {token}")));
        }
        if let Some(body) = body {
            request.headers.push(("content-type", "application/json".to_string()));
            request.body = body.to_string().into();
        }
        self.http.send(&self.nodes[index].admin, request).await
    }

    /// Creates a client with its own connections.
    pub fn new_client() -> HttpClient {
        HttpClient::new(Rc::new(TcpDial), Duration::from_secs(20))
    }

    /// Returns the client shared by the tasks of this thread.
    pub fn client(&self) -> Rc<HttpClient> {
        self.http.clone()
    }

    /// Returns the client API address of every node.
    pub fn servers(&self) -> Vec<String> {
        self.nodes.iter().map(|n| n.http.clone()).collect()
    }

    /// Returns all nodes' client URLs as a `KVASIR_URL` value, starting with node `first`.
    pub fn urls(&self, first: usize) -> String {
        let count = self.nodes.len();
        let url = |i: usize| format!("http://{}", self.nodes[(first + i) % count].http);
        (0..count).map(url).collect::<Vec<_>>().join(",")
    }

    /// Sends an admin request and returns the status and JSON body. Panics without a JSON response.
    pub async fn json(
        &self,
        index: usize,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> (u16, Value) {
        let response = self.admin(index, method, path, body).await.expect("a response");
        let value = serde_json::from_slice(&response.body);
        (response.status, value.unwrap_or_else(|e| panic!("{path}: {e}: {}", response.text())))
    }

    pub async fn id(&self, index: usize) -> String {
        let (_, status) = self.json(index, Method::GET, "/v1/status", None).await;
        status["answeredBy"].as_str().expect("a node id").to_string()
    }

    /// Returns the cluster document that a node currently uses.
    pub async fn document(&self, index: usize) -> Value {
        let (status, response) = self.json(index, Method::GET, "/v1/cluster/document", None).await;
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Reads a key from one node's local replica.
    pub async fn replica(&self, index: usize, bucket: &str, key: &[u8]) -> Value {
        let path = format!("/v1/replica/{bucket}/{}", encode_path_segment(key));
        let (status, response) = self.json(index, Method::GET, &path, None).await;
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Reads the load generator's keys from the local replica of every running node.
    pub async fn read_replicas(&self, bucket: &str, keys: u32) -> Vec<KeyRecord> {
        let mut snapshots = Vec::new();
        for key in (0..keys).map(|number| format!("key-{number}")) {
            for node in self.running() {
                let read = self.replica(node, bucket, key.as_bytes()).await;
                let read = serde_json::from_value(read).expect("a replica read");
                snapshots.push(KeyRecord { key: key.clone(), read });
            }
        }
        snapshots
    }

    /// Returns a node's metric, summed over its labels.
    pub async fn metric(&self, index: usize, name: &str) -> f64 {
        let page = self.admin(index, Method::GET, "/metrics", None).await.expect("a response");
        assert_eq!(page.status, 200, "{}", page.text());
        let mut found = None;
        for line in page.text().lines() {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            if series.split('{').next() == Some(name) {
                *found.get_or_insert(0.0) += value.parse::<f64>().expect("a number");
            }
        }
        found.unwrap_or_else(|| panic!("node {index} has no metric {name}"))
    }

    /// Resident memory of a running node in bytes.
    pub fn resident_bytes(&self, index: usize) -> u64 {
        let path = format!("/proc/{}/status", self.pid(index));
        let text = std::fs::read_to_string(path).expect("the process runs");
        let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
        kib.expect("VmRSS in kB") * 1024
    }

    /// Waits until no running node has fallback replicas or hints left.
    pub async fn wait_for_hinted_handoff(&self) {
        let deadline = Instant::now() + TIMEOUT;
        for node in self.running() {
            loop {
                let copies = self.metric(node, "kvasir_handoff_copies").await;
                let hints = self.metric(node, "kvasir_handoff_hints").await;
                if copies + hints == 0.0 {
                    break;
                }
                if Instant::now() >= deadline {
                    let log = self.log(node);
                    let lines: Vec<&str> = log.lines().collect();
                    let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
                    panic!("node {node}: {copies} copies, {hints} hints; its log ends:\n{last}");
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
    }

    /// Waits until all other running nodes report the liveness of `target` as one of `states`.
    pub async fn wait_for_liveness(&self, target: usize, id: &str, states: &[&str]) {
        let deadline = Instant::now() + TIMEOUT;
        for node in self.running().into_iter().filter(|node| *node != target) {
            loop {
                let (_, status) = self.json(node, Method::GET, "/v1/status", None).await;
                let rows = status["nodes"].as_array().cloned().unwrap_or_default();
                let row = rows.iter().find(|row| row["id"] == id);
                let liveness = row.and_then(|row| row["liveness"].as_str()).unwrap_or("nothing");
                if states.contains(&liveness) {
                    break;
                }
                assert!(Instant::now() < deadline, "node {node} says {liveness} of {id}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Submits a cluster operation, waits until it is done and returns its final status. Panics if
    /// it is rejected or fails.
    pub async fn run_operation(&self, index: usize, body: Value) -> Value {
        let id = body["id"].as_str().expect("an id").to_string();
        let (status, mut operation) =
            self.json(index, Method::POST, "/v1/operations", Some(body)).await;
        assert_eq!(status, 200, "{operation}");
        let deadline = Instant::now() + TIMEOUT;
        while operation["state"] == "running" {
            assert!(Instant::now() < deadline, "{id} has not finished: {operation}");
            tokio::time::sleep(Duration::from_millis(100)).await;
            operation =
                self.json(index, Method::GET, &format!("/v1/operations/{id}"), None).await.1;
        }
        assert_eq!(operation["state"], "done", "{operation}");
        operation
    }

    /// Returns the nodes that were started and not killed.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].child.is_some()).collect()
    }

    pub async fn wait_until_live(&self, index: usize) {
        self.wait_for_probe(index, "/livez").await;
    }

    pub async fn wait_until_ready(&self, index: usize) {
        self.wait_for_probe(index, "/readyz").await;
    }

    async fn wait_for_probe(&self, index: usize, path: &str) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let response = self.admin(index, Method::GET, path, None).await;
            if response.as_ref().is_ok_and(|a| a.status == 200) {
                return;
            }
            let log = self.log(index);
            assert!(Instant::now() < deadline, "node {index} {path}: {response:?}\n{log}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

pub fn encode_path_segment(bytes: &[u8]) -> String {
    percent_encoding::percent_encode(bytes, percent_encoding::NON_ALPHANUMERIC).to_string()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for index in 0..self.nodes.len() {
            self.kill(index);
        }
    }
}
