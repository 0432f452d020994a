//! Rolling upgrades from 0.9 to this build, under HTTP and Redis load on old and new nodes alike.
//! Nothing acknowledged may be lost, and every node must serve in every mixed state.

mod atomic;
mod clients;
mod feature_level;
mod flush;
mod ordered_types;
mod probes;
mod ttls;

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::process::{Cluster, TIMEOUT, run};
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
            declare_bucket(&cluster, level.name(), &settings).await;
            settings["mode"] = "redis".into();
            declare_bucket(&cluster, &format!("redis-{}", level.database()), &settings).await;
        }
        FLUSHED_HALFWAY.fill(&cluster).await;
        FLUSHED_LAST.fill(&cluster).await;
        atomic::fill(&cluster).await;
        ttls::fill(&cluster).await;
        let clients = Clients::start(&cluster, sloppy).await;
        Self { cluster, clients, probes: Probes::default(), started: Instant::now() }
    }

    async fn run(mut self, counters: &[&str]) {
        self.probes.write_and_read(&self.cluster, Level::All).await;
        self.roll(counters).await;
        feature_level::wait_for(&self.cluster, 10, &[]).await;
        FLUSHED_LAST.count_and_flush(&self.cluster).await;
        ttls::check(&self.cluster).await;
        atomic::assert_works(&self.cluster).await;
        ordered_types::assert_work(&self.cluster, "upgraded").await;
        self.probes.read_all(&self.cluster).await;
        self.clients.finish(&self.cluster).await;
    }

    /// Upgrades one node after the other. Halfway, each metric in `counters` must be above zero on
    /// both old and new nodes.
    async fn roll(&mut self, counters: &[&str]) {
        let nodes = self.cluster.nodes.len();
        for node in 0..nodes {
            if node == nodes / 2 {
                self.restart(0, Restart::Crash).await;
                // Crash an old node too. Upgraded nodes return as new ones, so otherwise no old
                // node would ever receive a hinted handoff.
                self.restart(nodes - 1, Restart::Crash).await;
                for counter in counters {
                    self.assert_counted(counter, 0..node).await;
                    self.assert_counted(counter, node..nodes).await;
                }
                FLUSHED_HALFWAY.count_and_flush(&self.cluster).await;
                ttls::extend_in_mixed_cluster(&self.cluster).await;
                ordered_types::assert_work(&self.cluster, "mixed").await;
            }
            self.restart(node, Restart::Upgrade).await;
        }
    }

    async fn restart(&mut self, node: usize, kind: Restart) {
        let Self { cluster, clients, probes, started } = self;
        println!("{:.0?}: {kind:?} of node {node}", started.elapsed());
        assert_version(cluster, node).await;
        let id = cluster.id(node).await;
        match kind {
            Restart::Upgrade => {
                terminate(cluster, node).await;
                cluster.nodes[node].program = None;
            }
            Restart::Crash => cluster.kill(node),
        }
        cluster.wait_for_liveness(node, &id, &["down"]).await;
        clients.assert_served(cluster).await;
        probes.write_and_read(cluster, Level::Quorum).await;
        let mut missed = probes.write(cluster, Level::Quorum).await;
        missed.extend(probes.write(cluster, Level::Three).await);

        cluster.restart(node).await;
        println!("{:.0?}: node {node} is back", started.elapsed());
        assert_version(cluster, node).await;
        wait_until_safe(cluster).await;
        clients.assert_served(cluster).await;
        probes.write_and_read(cluster, Level::All).await;
        clients.assert_nothing_lost(cluster).await;
        for probe in missed {
            probe.wait_until_replicated(cluster).await;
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

/// Polls until `check` passes, and panics with its last error if it never does.
async fn eventually<T>(mut check: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match check().await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Declares a bucket through every node, so that all of them have its settings afterwards.
async fn declare_bucket(cluster: &Cluster, bucket: &str, settings: &Value) {
    for node in cluster.running() {
        eventually(async || {
            let mut request = HttpRequest::new(Method::PUT, format!("/v1/buckets/{bucket}"));
            request.body = settings.to_string().into();
            let response = cluster.request(node, request).await.expect("a response");
            (response.status == 200).then_some(()).ok_or_else(|| response.text().to_string())
        })
        .await;
    }
}

/// Stops a node with SIGTERM. Unlike `Cluster::wait`, this lets the clients on this thread run
/// while the node drains.
async fn terminate(cluster: &mut Cluster, node: usize) {
    cluster.signal(node, "TERM");
    let status =
        eventually(async || cluster.try_wait(node).ok_or(format!("node {node} does not stop")))
            .await;
    assert!(status.success(), "node {node}: {status}\n{}", cluster.log(node));
}

/// Waits until every node reports the verdict `safe`, as the upgrade guide requires between steps.
async fn wait_until_safe(cluster: &Cluster) {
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
fn upgrade_five_nodes_with_sloppy_quorums() {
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
fn upgrade_two_data_centers_with_strict_quorums() {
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
