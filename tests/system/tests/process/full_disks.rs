//! Real nodes on full file systems. A node with a full disk has other replicas store its writes,
//! all nodes keep accepting deletes, and missed writes are repaired automatically.
//!
//! Needs root on Linux, like `faults.rs`.

use std::io::Write;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::process::netns::Network;
use kvasir_tests::process::testbed::{NODES, Testbed};
use kvasir_tests::process::{Cluster, run};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

const TEST_NAME: &str = "process::full_disks::full_disk_leaves_writes_to_other_nodes";
const TIMEOUT: Duration = Duration::from_secs(180);
/// Below the reserve at which a node rejects everything but deletes, yet enough to store some.
const LOW_FREE_BYTES: u64 = 8 << 20;

async fn send(testbed: &Testbed, node: usize, method: Method, key: &str) -> HttpResponse {
    let level = if method == Method::GET { "r" } else { "w" };
    let path = format!("/v1/kv/full/{key}?{level}=quorum&sloppy=false&timeout=5s");
    let mut request = HttpRequest::new(method, path);
    if request.method == Method::PUT {
        request.body = format!("value of {key}").into();
    }
    testbed.cluster.request(node, request).await.expect("a response")
}

async fn wait_for_disk_full(testbed: &Testbed, node: usize, full: f64) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while testbed.cluster.metric(node, "kvasir_disk_full").await != full {
        assert!(Instant::now() < deadline, "node {node} never reports kvasir_disk_full = {full}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until a node learns through gossip that a peer's disk is full.
async fn wait_until_degraded(testbed: &Testbed, node: usize) {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let (_, status) = testbed.cluster.json(node, Method::GET, "/v1/status", None).await;
        if status["safety"]["verdict"] == "degraded" {
            break;
        }
        assert!(Instant::now() < deadline, "node {node} never learns of the full disk: {status}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn run_scenario() {
    let network =
        Rc::new(Network::new(NODES).unwrap_or_else(|error| panic!("no network: {error:?}")));
    let testbed =
        Testbed::new(network).await.unwrap_or_else(|error| panic!("no testbed: {error:?}"));
    for number in 0..NODES {
        assert_eq!(send(&testbed, number, Method::PUT, &format!("old-{number}")).await.status, 204);
    }
    testbed.fill_disk(0).unwrap_or_else(|error| panic!("{error:?}"));
    // Write immediately, before the node can detect that its disk is full.
    let keys: Vec<String> = (0..30).map(|number| format!("new-{number}")).collect();
    for key in &keys {
        let stored = send(&testbed, 0, Method::PUT, key).await;
        assert_eq!(stored.status, 204, "{key}: {}", stored.text());
    }
    wait_for_disk_full(&testbed, 0, 1.0).await;
    let ready = testbed.cluster.admin(0, Method::GET, "/readyz", None).await.expect("a response");
    assert!(ready.status == 200 && ready.text().contains("the disk is full"), "{}", ready.text());
    wait_until_degraded(&testbed, 1).await;
    assert_eq!(send(&testbed, 0, Method::DELETE, "old-0").await.status, 204);
    assert_eq!(send(&testbed, 1, Method::GET, "old-0").await.status, 404);

    testbed.free_disk(0);
    (0..NODES).for_each(|node| {
        testbed.fill_disk_leaving(node, LOW_FREE_BYTES).unwrap_or_else(|error| panic!("{error:?}"))
    });
    for node in 0..NODES {
        wait_for_disk_full(&testbed, node, 1.0).await;
    }
    for (node, key) in (1..NODES).map(|node| (node, format!("old-{node}"))) {
        let refused = send(&testbed, node, Method::PUT, "more").await;
        assert_eq!(refused.status, 507, "{}", refused.text());
        assert_eq!(send(&testbed, node, Method::DELETE, &key).await.status, 204, "{key}");
        assert_eq!(send(&testbed, 0, Method::GET, &key).await.status, 404, "{key}");
        let read = send(&testbed, node, Method::GET, &keys[node]).await;
        assert_eq!((read.status, read.text()), (200, format!("value of {}", keys[node])));
    }

    (0..NODES).for_each(|node| testbed.free_disk(node));
    wait_for_disk_full(&testbed, 0, 0.0).await;
    let deadline = Instant::now() + Duration::from_secs(60);
    for key in &keys {
        loop {
            let replica = testbed.cluster.replica(0, "full", key.as_bytes()).await;
            if replica["owner"] == false || replica["found"] == true {
                break;
            }
            assert!(Instant::now() < deadline, "node 0 still lacks {key}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

#[test]
#[ignore = "needs root on Linux: tests/run root"]
fn full_disk_leaves_writes_to_other_nodes() {
    super::sandbox::in_sandbox(TEST_NAME, TIMEOUT, || run(run_scenario()));
}

/// Starts one node on 24 MiB, which only it has mounted. Returns a path there for other programs.
async fn node_on_small_volume() -> (Cluster, String) {
    let mut cluster = Cluster::on_loopback(&["dc1"], &["storage.flush_age=1s", "workers.count=1"]);
    let data = cluster.nodes[0].dir.join("data").display().to_string();
    let mount = r#"mkdir -p "$0" && mount -t tmpfs -o size=24m tmpfs "$0" && exec "$@""#;
    cluster.nodes[0].command_prefix =
        ["unshare", "--mount", "sh", "-c", mount, &data].map(str::to_string).into();
    cluster.start_all().await;
    cluster.form(1, 1).await;
    let path = format!("/proc/{}/root{data}/other", cluster.pid(0));
    (cluster, path)
}

#[test]
#[ignore = "needs root on Linux: tests/run root"]
fn all_keys_can_be_deleted_while_another_program_keeps_writing() {
    const KEYS: usize = 2_400;
    const ROUNDS: usize = 12;
    run(async {
        let ((cluster, path), mut rng) = (node_on_small_volume().await, SmallRng::seed_from_u64(1));
        let send = async |method, key: usize, body: Vec<u8>| {
            let request = HttpRequest::new(method, format!("/v1/kv/b/{key}"));
            let request = HttpRequest { body: body.into(), ..request };
            cluster.request(0, request).await.expect("a response").status
        };
        for key in 0..KEYS {
            let mut value = vec![0; 5_000];
            rng.fill_bytes(&mut value);
            assert_eq!(send(Method::PUT, key, value).await, 204);
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        let (mut file, test) = (std::fs::File::create(path).expect("a file"), Arc::new(()));
        let running = Arc::downgrade(&test);
        std::thread::spawn(move || {
            while running.strong_count() > 0 {
                if file.write_all(&[1; 64 << 10]).is_err() {
                    std::thread::sleep(Duration::from_millis(2));
                }
            }
        });
        // Each round takes a few keys from every SSTable, which must then be rewritten.
        for round in 0..ROUNDS {
            tokio::time::sleep(Duration::from_millis(1_500)).await;
            for key in (round..KEYS).step_by(ROUNDS) {
                let deadline = Instant::now() + Duration::from_secs(20);
                while send(Method::DELETE, key, Vec::new()).await != 204 {
                    assert!(Instant::now() < deadline, "deletes are refused from round {round}");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        assert_eq!(cluster.metric(0, "kvasir_disk_full").await, 1.0);
    });
}
