//! Rolling upgrades from 0.6 or 0.7 to this build, under HTTP and Redis load on old and new nodes alike.
//! Nothing acknowledged may be lost, and every node must serve in every mixed state.

mod atomic;
mod clients;
mod flush;
mod probes;
mod ttls;

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::load::http::Ask;
use kvasir_tests::process::{Cluster, PATIENCE, run};
use serde_json::{Value, json};

use clients::Clients;
use flush::Database;
use probes::{Level, Probes};

static OLD_KVASIR: LazyLock<PathBuf> = LazyLock::new(|| {
    std::env::var_os("OLD_KVASIR").expect("OLD_KVASIR is not set. try: tests/run upgrade").into()
});
static OLD_VERSION: LazyLock<String> = LazyLock::new(|| {
    let printed = Command::new(&*OLD_KVASIR).arg("--version").output().expect("it runs").stdout;
    String::from_utf8_lossy(&printed).split_whitespace().nth(1).expect("a version").to_string()
});
const FLUSHED_HALFWAY: Database = Database(8);
const FLUSHED_LAST: Database = Database(9);

#[derive(Clone, Copy, Debug)]
enum Restart {
    /// SIGTERM, then the new binary.
    Upgrade,
    /// SIGKILL, then the same binary.
    Crash,
}

struct Rollout {
    cluster: Cluster,
    clients: Clients,
    probes: Probes,
    started: Instant,
}

impl Rollout {
    /// Forms a cluster of old nodes and starts the load.
    async fn start(mut cluster: Cluster, replication: Value, sloppy: bool) -> Self {
        cluster.nodes.iter_mut().for_each(|node| node.program = Some(OLD_KVASIR.clone()));
        // Unoptimized nodes that share a few cores must not shed the probes as overload.
        cluster.set("workers.late_max=5s");
        cluster.enable_redis();
        cluster.start_all().await;
        cluster.form_with(cluster.nodes.len(), replication).await;
        for (level, sloppy) in
            [(Level::Quorum, sloppy), (Level::All, false), (Level::Three, sloppy)]
        {
            let mut settings = json!({ "r": level.name(), "w": level.name(), "sloppy": sloppy });
            declare(&cluster, level.name(), &settings).await;
            settings["mode"] = "redis".into();
            declare(&cluster, &format!("redis-{}", level.database()), &settings).await;
        }
        FLUSHED_HALFWAY.fill(&cluster).await;
        FLUSHED_LAST.fill(&cluster).await;
        atomic::fill(&cluster).await;
        ttls::fill(&cluster).await;
        let clients = Clients::start(&cluster, sloppy).await;
        Self { cluster, clients, probes: Probes::default(), started: Instant::now() }
    }

    /// Upgrades every node. Halfway, the counters in `traffic` must show that both versions sent it.
    async fn run(mut self, traffic: &[&str]) {
        let nodes = self.cluster.nodes.len();
        self.probes.write_and_read(&self.cluster, Level::All).await;
        for node in 0..nodes {
            if node == nodes / 2 {
                self.restart(0, Restart::Crash).await;
                // Upgrades alone never hand anything off to an old node.
                self.restart(nodes - 1, Restart::Crash).await;
                for counter in traffic {
                    self.assert_counted(counter, 0..node).await;
                    self.assert_counted(counter, node..nodes).await;
                }
                FLUSHED_HALFWAY.count_and_flush(&self.cluster).await;
                ttls::extend_beside_old_nodes(&self.cluster).await;
                if predates_atomic() {
                    atomic::assert_refused(&self.cluster).await;
                }
            }
            self.restart(node, Restart::Upgrade).await;
        }
        FLUSHED_LAST.count_and_flush(&self.cluster).await;
        ttls::check(&self.cluster).await;
        if predates_atomic() {
            atomic::turn_on(&self.cluster).await;
        }
        atomic::assert_works(&self.cluster).await;
        self.probes.read_all(&self.cluster).await;
        self.clients.finish(&self.cluster).await;
    }

    async fn restart(&mut self, node: usize, how: Restart) {
        let Self { cluster, clients, probes, started } = self;
        println!("{:.0?}: {how:?} of node {node}", started.elapsed());
        assert_version(cluster, node).await;
        let id = cluster.id(node).await;
        match how {
            Restart::Upgrade => {
                terminate(cluster, node).await;
                cluster.nodes[node].program = None;
            }
            Restart::Crash => cluster.kill(node),
        }
        cluster.until_all_say(node, &id, &["down"]).await;
        clients.assert_served(cluster).await;
        probes.write_and_read(cluster, Level::Quorum).await;
        let mut missed = probes.write(cluster, Level::Quorum).await;
        missed.extend(probes.write(cluster, Level::Three).await);

        cluster.restart(node).await;
        println!("{:.0?}: node {node} is back", started.elapsed());
        assert_version(cluster, node).await;
        until_safe(cluster).await;
        clients.assert_served(cluster).await;
        probes.write_and_read(cluster, Level::All).await;
        clients.assert_nothing_lost(cluster).await;
        for probe in missed {
            probe.until_replicated(cluster).await;
        }
    }

    async fn assert_counted(&self, counter: &str, nodes: std::ops::Range<usize>) {
        let mut sum = 0.0;
        for node in nodes.clone() {
            sum += self.cluster.metric(node, counter).await;
        }
        assert!(sum > 0.0, "{counter} is 0 on nodes {nodes:?}");
    }
}

fn predates_atomic() -> bool {
    OLD_VERSION.starts_with("0.6.")
}

/// Polls until `check` passes, and panics with its last error if it never does.
async fn eventually<T>(mut check: impl AsyncFnMut() -> Result<T, String>) -> T {
    let until = Instant::now() + PATIENCE;
    loop {
        match check().await {
            Ok(value) => return value,
            Err(why) => assert!(Instant::now() < until, "{why}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Declares a bucket through every node, so that all know its settings afterwards.
async fn declare(cluster: &Cluster, bucket: &str, settings: &Value) {
    for node in cluster.running() {
        eventually(async || {
            let mut ask = Ask::new(Method::PUT, format!("/v1/buckets/{bucket}"));
            ask.body = settings.to_string().into();
            let answer = cluster.ask(node, ask).await.expect("a response");
            (answer.status == 200).then_some(()).ok_or_else(|| answer.text().to_string())
        })
        .await;
    }
}

/// Unlike `Cluster::wait`, this lets the clients on this thread run while the node drains.
async fn terminate(cluster: &mut Cluster, node: usize) {
    cluster.signal(node, "TERM");
    let status =
        eventually(async || cluster.ended(node).ok_or(format!("node {node} does not stop"))).await;
    assert!(status.success(), "node {node}: {status}\n{}", cluster.log(node));
}

/// What the upgrade guide tells operators to wait for.
async fn until_safe(cluster: &Cluster) {
    for node in cluster.running() {
        eventually(async || {
            let (_, status) = cluster.json(node, Method::GET, "/v1/status", None).await;
            let safe = status["safety"]["verdict"] == "safe";
            safe.then_some(()).ok_or_else(|| format!("node {node} reports {status}"))
        })
        .await;
    }
}

async fn assert_version(cluster: &Cluster, node: usize) {
    let is_old = cluster.nodes[node].program.is_some();
    let version = if is_old { OLD_VERSION.as_str() } else { env!("CARGO_PKG_VERSION") };
    let page = cluster.admin(node, Method::GET, "/metrics", None).await.expect("a response");
    assert!(
        page.text().contains(&format!("version=\"{version}\"")),
        "node {node} is not {version}"
    );
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn five_nodes_with_sloppy_quorums() {
    run(async {
        let cluster = Cluster::on_loopback(&["dc1"; 5], &["workers.count=1"]);
        let rollout = Rollout::start(cluster, json!({ "dc1": 3 }), true).await;
        rollout
            .run(&["kvasir_coordinator_forwards_total", "kvasir_handoff_copies_returned_total"])
            .await;
    });
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn two_data_centers_with_strict_quorums() {
    run(async {
        // Alternating, so that writes are relayed by and to both versions in each data center.
        let centers = ["dc1", "dc2"].repeat(3);
        let cluster = Cluster::on_loopback(&centers, &["workers.count=1", "repair.interval=20s"]);
        let rollout = Rollout::start(cluster, json!({ "dc1": 2, "dc2": 3 }), false).await;
        rollout
            .run(&[
                "kvasir_coordinator_cross_center_writes_total",
                "kvasir_handoff_hints_returned_total",
            ])
            .await;
    });
}
