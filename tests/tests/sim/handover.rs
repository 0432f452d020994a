//! Cleanup after a node has handed a replica over to a new owner. The old replica's space is freed
//! and the Merkle tree is updated, even across crashes. A replica that was not handed over is never
//! removed.

use std::time::Duration;

use hyper::Method;
use kvasir_core::id::NodeId;
use kvasir_core::ring::Partition;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{PartitionStats, Sim, run};
use serde_json::json;
use tokio::time::{Instant, sleep};

/// Small files, so that compactions happen.
const SMALL_FILES: &[&str] = &[
    "storage.memtable_bytes=64KiB",
    "storage.log_segment_bytes=64KiB",
    "storage.compression=none",
];
const KEYS: usize = 240;
/// Maximum virtual time to wait for background work.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns four hosts, of which three form a cluster and store every key.
async fn filled_cluster(seed: u64) -> Sim {
    let sim = Sim::formed_with_spares(seed, (4, 3), Some(4), SMALL_FILES).await;
    write(&sim, 0..KEYS, "v").await;
    sim
}

async fn write(sim: &Sim, keys: std::ops::Range<usize>, value: &str) {
    let (http, servers) = (sim.client(Duration::from_secs(10)), sim.servers());
    for key in keys {
        let mut request = HttpRequest::new(Method::PUT, format!("/v1/kv/b/k{key}?w=all"));
        request.body = value.repeat(2_000).into_bytes().into();
        let response = http.send(&servers[key % 3], request).await.expect("a response");
        assert_eq!(response.status, 204, "{}", response.text());
    }
}

/// Waits until these hosts have removed all replicas that they handed over.
async fn wait_until_removed(sim: &Sim, hosts: &[usize]) {
    let deadline = Instant::now() + TIMEOUT;
    let is_pending = |host: &usize| sim.move_metrics(*host).is_none_or(|moves| moves.leaving > 0);
    while hosts.iter().any(is_pending) {
        assert!(Instant::now() < deadline, "replicas that were handed over are not removed");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Asserts that these hosts store exactly the partitions that the cluster document assigns to them.
/// The owners' data and Merkle trees must be equal. Returns the total number of keys on all owners.
async fn assert_stored_as_assigned(sim: &Sim, hosts: &[usize]) -> u64 {
    let document = sim.wait_for_same_document(hosts).await;
    let mut nodes: Vec<(usize, NodeId)> = Vec::new();
    for host in hosts {
        nodes.push((*host, sim.node_id(*host).await));
    }
    let mut keys = 0;
    for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
        let mut owners = Vec::new();
        for (host, node) in &nodes {
            let stored = sim.partition_stats(*host, partition).await;
            if entry.contains_node(*node) {
                owners.push(stored);
            } else {
                assert_eq!(
                    stored,
                    PartitionStats::default(),
                    "host {host} keeps data of {partition}"
                );
            }
        }
        assert_eq!(owners.len(), 3, "{partition}");
        assert!(owners.windows(2).all(|pair| pair[0] == pair[1]), "{partition}: {owners:?}");
        keys += owners.iter().map(|replica| replica.keys).sum::<u64>();
    }
    keys
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn handover_frees_disk_space() {
    run(async {
        let mut sim = filled_cluster(1).await;
        let all = (KEYS * 3) as u64;
        let joiner = sim.node_id(3).await;
        sim.run_operation(0, json!({ "id": "j", "kind": "join", "node": joiner })).await;
        wait_until_removed(&sim, &[0, 1, 2, 3]).await;
        assert_eq!(assert_stored_as_assigned(&sim, &[0, 1, 2, 3]).await, all);
        let removed_count: u64 =
            (0..3).map(|host| sim.move_metrics(host).expect("it runs").removed).sum();
        assert_eq!(
            removed_count,
            sim.move_metrics(3).expect("it runs").copied,
            "one for each replica that moved"
        );
        for host in 0..4 {
            sim.crash(host, Crash::DropAll).await;
            sim.start(host);
        }
        for host in 0..4 {
            sim.wait_until_ready(host).await;
        }
        assert_eq!(
            assert_stored_as_assigned(&sim, &[0, 1, 2, 3]).await,
            all,
            "a power cut brings nothing back"
        );
        // The joiner leaves and hands over all of its replicas.
        sleep(Duration::from_secs(10)).await;
        let before = sim.table_bytes(3);
        sim.run_operation(0, json!({ "id": "l", "kind": "leave", "node": joiner })).await;
        wait_until_removed(&sim, &[0, 1, 2, 3]).await;
        sleep(Duration::from_secs(10)).await;
        let after = sim.table_bytes(3);
        println!("tables of the node that left: {before} B before, {after} B after");
        assert!(before > 100_000 && after * 20 < before, "the disk space is not freed");
        assert_eq!(assert_stored_as_assigned(&sim, &[0, 1, 2]).await, all);
        // After rejoining, the node must not keep any of its old data.
        write(&sim, 0..KEYS / 2, "w").await;
        sim.run_operation(0, json!({ "id": "k", "kind": "join", "node": joiner })).await;
        wait_until_removed(&sim, &[0, 1, 2, 3]).await;
        assert_eq!(assert_stored_as_assigned(&sim, &[0, 1, 2, 3]).await, all);
    });
}

/// Joins a node, and crashes one source host when `after` has passed since its first handover.
async fn crash_during_handover(seed: u64, after: Duration, crash: Crash) {
    let mut sim = filled_cluster(seed).await;
    let joiner = sim.node_id(3).await;
    let (status, response) =
        sim.submit_operation(1, json!({ "id": "j", "kind": "join", "node": joiner })).await;
    assert_eq!(status, 200, "{response}");
    let deadline = Instant::now() + TIMEOUT;
    while sim.move_metrics(0).is_none_or(|moves| moves.leaving == 0) {
        assert!(Instant::now() < deadline, "nothing moves");
        sleep(Duration::from_millis(5)).await;
    }
    sleep(after).await;
    sim.crash(0, crash).await;
    sleep(Duration::from_secs(1)).await;
    sim.start(0);
    sim.wait_until_ready(0).await;
    let end = sim.wait_for_operation(1, "j").await;
    assert_eq!(end["state"], "done", "{end}");
    wait_until_removed(&sim, &[0, 1, 2, 3]).await;
    assert_eq!(assert_stored_as_assigned(&sim, &[0, 1, 2, 3]).await, (KEYS * 3) as u64);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn handover_cleanup_resumes_after_any_crash() {
    let moments = [0, 200, 400, 700, 1_000, 1_400];
    for (seed, after_ms) in (10..).zip(moments) {
        let crash = if seed % 2 == 0 { Crash::DropAll } else { Crash::Torn(512) };
        run(crash_during_handover(seed, Duration::from_millis(after_ms), crash));
    }
}

#[test]
fn replicas_are_kept_without_handover() {
    run(async {
        let mut sim = filled_cluster(20).await;
        let (lost, new) = (sim.node_id(2).await, sim.node_id(3).await);
        let bytes_before = sim.table_bytes(2);
        // The node is replaced while down, so no cluster document records a handover from it.
        sim.crash(2, Crash::Process).await;
        sleep(Duration::from_secs(20)).await;
        let body = json!({ "id": "r", "kind": "replace", "node": new, "replaces": lost });
        sim.run_operation(0, body).await;
        assert_eq!(assert_stored_as_assigned(&sim, &[0, 1, 3]).await, (KEYS * 3) as u64);
        sim.start(2);
        sleep(Duration::from_secs(30)).await;
        let document = sim.document(0).expect("it runs");
        let mut keys = 0;
        for partition in Partition::all(document.partition_bits) {
            keys += sim.partition_stats(2, partition).await.keys;
        }
        assert_eq!(keys, KEYS as u64, "a document alone removes nothing");
        println!("{bytes_before} B of tables before the crash, {} B after it", sim.table_bytes(2));
    });
}
