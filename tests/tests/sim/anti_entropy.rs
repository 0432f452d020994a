//! Anti-entropy in isolation, with hinted handoff, hints and read repair switched off. Replicas
//! converge after any fault, a Merkle tree that ignores tombstones is detected, and an idle cluster
//! exchanges only hashes.

use std::time::Duration;

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::Violation;
use kvasir_tests::check::replicas::{self, KeyRecord};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Scenario, Sim, campaign, has_fresh_seeds, run, seeds};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

/// Two scenarios for each kind of fault.
const SEEDS: u64 = 2 * Scenario::FAULT_KINDS.len() as u64;

#[test]
#[ignore = "long simulation: tests/run slow"]
fn replicas_converge_by_trees_alone_after_any_fault() {
    let summary = campaign::run_campaign(seeds(0..SEEDS), Scenario::anti_entropy);
    summary.assert_no_failures();
    for other in ["copies handed back", "hints handed back", "read repairs"] {
        assert_eq!(summary.work.count(other), 0, "{other}");
    }
    assert!(summary.work.count("keys repaired by trees") > 0);
    for kind in
        Scenario::FAULT_KINDS.iter().filter(|_| !has_fresh_seeds() && summary.scenarios >= SEEDS)
    {
        assert!(summary.fired.contains_key(kind), "no {kind} in {} scenarios", summary.scenarios);
    }
}

/// Returns the keys that still differ between replicas after anti-entropy has had time to run. One
/// host misses all writes, and the deletion of half of the keys. It must miss the writes too,
/// because a stale value would make the trees differ even if they ignored tombstones.
async fn diverged_after_deletes(planted: Planted) -> Vec<Violation> {
    let mut sim = Sim::new(7, 3, &["repair.interval=5s", "repair.tree_bits=16"]);
    sim.planted = planted.with_anti_entropy_only();
    sim.form(3).await;
    sim.isolate(2);
    sleep(Duration::from_secs(20)).await;
    let client = sim.client(Duration::from_secs(30));
    for key in 0..KEYS {
        assert_eq!(put(&sim, 0, key, "v", "w=2&sloppy=false").await, 204);
    }
    for key in (0..KEYS).step_by(2) {
        let request = HttpRequest::new(Method::DELETE, format!("/v1/kv/b/{key}?w=2&sloppy=false"));
        assert_eq!(client.send(&sim.servers()[0], request).await.expect("a response").status, 204);
    }
    sim.heal();
    sleep(Duration::from_secs(60)).await;
    let mut records = Vec::new();
    for key in (0..KEYS).map(|key| key.to_string()) {
        for host in 0..3 {
            let read = sim.replica(host, "b", &key).await.expect("it serves");
            records.push(KeyRecord { key: key.clone(), read });
        }
    }
    replicas::diverged_keys(&records)
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn planted_bug_that_ignores_tombstones_is_detected() {
    assert_eq!(run(diverged_after_deletes(Planted::default())), []);
    let found = run(diverged_after_deletes(Planted::bug(Bug::TombstonesUnseen)));
    println!("tombstones unseen: {} keys, the first: {}", found.len(), found[0]);
    assert_eq!(found.len(), KEYS / 2);
}

async fn status(sim: &Sim, host: usize) -> Value {
    let response = sim.admin(host, Method::GET, "/v1/repair", None).await.expect("a response");
    assert_eq!(response.status, 200, "{}", response.text());
    serde_json::from_slice(&response.body).expect("JSON")
}

async fn put(sim: &Sim, host: usize, key: usize, value: &str, query: &str) -> u16 {
    let mut request = HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}?{query}"));
    request.body = value.to_string().into();
    let client = sim.client(Duration::from_secs(30));
    client.send(&sim.servers()[host], request).await.expect("a response").status
}

async fn digest(sim: &Sim, host: usize, key: usize) -> Option<String> {
    sim.replica(host, "b", &key.to_string()).await.and_then(|read| read.digest)
}

const KEYS: usize = 60;
const FRAME_HEADER_BYTES: u64 = 60;

#[test]
fn repair_after_long_crash_needs_no_tree_rebuild() {
    run(async {
        let settings = ["repair.interval=1h", "repair.tree_bits=16", "handoff.hints_max_age=20s"];
        let mut sim = Sim::new(5, 3, &settings);
        sim.planted = Planted::default().with_anti_entropy_only();
        sim.form(3).await;
        for key in 0..KEYS {
            assert_eq!(put(&sim, 0, key, "before", "w=all").await, 204);
        }
        // Let every pair of nodes finish its first comparison.
        sleep(Duration::from_secs(10)).await;
        sim.crash(2, Crash::DropAll).await;
        sleep(Duration::from_secs(20)).await;
        for key in 0..KEYS {
            assert_eq!(put(&sim, 0, key, "meanwhile", "w=2&sloppy=false").await, 204);
        }
        sleep(Duration::from_secs(20)).await;
        sim.start(2);
        sim.wait_until_ready(2).await;
        let started = Instant::now();
        for key in 0..KEYS {
            while digest(&sim, 2, key).await != digest(&sim, 0, key).await {
                assert!(started.elapsed() < Duration::from_secs(30), "key {key} is not repaired");
                sleep(Duration::from_millis(200)).await;
            }
        }
        println!("{KEYS} keys repaired within {:?} of the return", started.elapsed());
        let tree = &status(&sim, 2).await["tree"];
        assert_eq!((&tree["rebuiltChunks"], &tree["doubtfulChunks"]), (&0.into(), &0.into()));
        assert!(tree["changes"].as_u64() > Some(0), "the log was replayed into it");
    });
}

#[test]
fn idle_pass_sends_one_request_per_neighbour() {
    run(async {
        let sim = Sim::formed(6, 3, 3, &["repair.interval=10s", "repair.tree_bits=16"]).await;
        for key in 0..KEYS {
            assert_eq!(put(&sim, 0, key, "v", "w=all").await, 204);
        }
        sleep(Duration::from_secs(30)).await;
        let before = status(&sim, 1).await;
        sleep(Duration::from_secs(100)).await;
        let after = status(&sim, 1).await;
        let grown = |field: &str| {
            after[field].as_u64().expect("a number") - before[field].as_u64().expect("a number")
        };
        let (passes, bytes) = (grown("comparisonsEver"), grown("bytesEver"));
        println!("{passes} comparisons, {bytes} bytes: {before} {after}");
        assert!((18..=22).contains(&passes), "two neighbours, every ten seconds");
        let partitions = 64;
        // The bound leaves no room for the frame headers of a second request and reply.
        assert!(
            bytes <= passes * (partitions * 10 + 2 * FRAME_HEADER_BYTES),
            "only hashes, sent once"
        );
        assert_eq!((grown("keysRepairedEver"), &after["differingPartitions"]), (0, &0.into()));
        assert!(after["oldestComparisonMs"].as_u64() < Some(15_000));
    });
}

async fn post(sim: &Sim, host: usize, path: &str, body: Value) -> (u16, Value) {
    let response = sim.admin(host, Method::POST, path, Some(body)).await.expect("a response");
    (response.status, serde_json::from_slice(&response.body).expect("JSON"))
}

/// Waits until the host's repair round ends, and returns its status.
async fn wait_for_round(sim: &Sim, host: usize) -> Value {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let status = status(sim, host).await;
        if status["running"] == false && status["comparisonsTotal"] != 0 {
            return status;
        }
        assert!(Instant::now() < deadline, "{status}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Returns three nodes, one of which missed writes to two buckets. No comparison is due.
async fn cluster_with_stale_node() -> Sim {
    let mut sim = Sim::new(8, 3, &["repair.interval=10h", "repair.tree_bits=16"]);
    sim.planted = Planted::default().with_anti_entropy_only();
    sim.form(3).await;
    sleep(Duration::from_secs(10)).await;
    // Gossip goes around one broken link. A node that was down would be compared on its return.
    sim.network_faults.cut(0, 2);
    let client = sim.client(Duration::from_secs(30));
    for key in 0..KEYS {
        for bucket in ["b", "c"] {
            let path = format!("/v1/kv/{bucket}/{key}?w=2&sloppy=false");
            let mut request = HttpRequest::new(Method::PUT, path);
            request.body = "v".into();
            assert_eq!(
                client.send(&sim.servers()[0], request).await.expect("a response").status,
                204
            );
        }
    }
    sim.heal();
    sleep(Duration::from_secs(20)).await;
    sim
}

async fn count_keys(sim: &Sim, host: usize, bucket: &str) -> usize {
    let mut count = 0;
    for key in 0..KEYS {
        let read = sim.replica(host, bucket, &key.to_string()).await;
        count += usize::from(read.is_some_and(|read| read.found));
    }
    count
}

#[test]
fn repair_round_can_be_scoped_and_paused() {
    run(async {
        let sim = cluster_with_stale_node().await;
        assert_eq!((count_keys(&sim, 2, "b").await, count_keys(&sim, 2, "c").await), (0, 0));
        let path = "/v1/repair";
        let bits = &status(&sim, 2).await["tree"]["bits"];
        assert_eq!(bits, 16);
        for (bad, code) in [
            (json!({"partitions": []}), "bad_request"),
            (json!({"partitions": [{"bits": 3, "index": 0}]}), "bad_request"),
            (json!({"bucket": ""}), "bad_request"),
            (json!({"action": "pause", "bucket": "b"}), "bad_request"),
            (json!({"action": "halt"}), "malformed_body"),
            (json!({"partition": 3}), "malformed_body"),
        ] {
            let (refused, problem) = post(&sim, 2, path, bad.clone()).await;
            assert_eq!((refused, &problem["code"]), (400, &json!(code)), "{bad}");
        }
        assert_eq!(status(&sim, 2).await["comparisonsTotal"], 0, "nothing began");
        assert_eq!(post(&sim, 2, path, json!({"bucket": "b"})).await.0, 202);
        let result = wait_for_round(&sim, 2).await;
        assert_eq!((&result["keysRepaired"], &result["bucket"]), (&json!(KEYS), &json!("b")));
        assert_eq!((count_keys(&sim, 2, "b").await, count_keys(&sim, 2, "c").await), (KEYS, 0));
        assert_eq!(post(&sim, 2, path, json!({"action": "pause"})).await.1["paused"], true);
        sleep(Duration::from_secs(30)).await;
        assert_eq!(count_keys(&sim, 2, "c").await, 0);
        let partition = json!({"partitions": [{"bits": 6, "index": 9}]});
        assert_eq!(post(&sim, 2, path, partition).await.1["paused"], false, "a start ends it");
        let result = wait_for_round(&sim, 2).await;
        assert_eq!(result["comparisonsTotal"], 2, "one partition, two neighbours");
        assert!(count_keys(&sim, 2, "c").await < KEYS);
        assert_eq!(post(&sim, 2, path, json!({})).await.0, 202);
        let result = wait_for_round(&sim, 2).await;
        assert_eq!(
            (&result["comparisonsDone"], &result["comparisonsSkipped"]),
            (&json!(128), &json!(0))
        );
        assert_eq!(count_keys(&sim, 2, "c").await, KEYS);
    });
}

#[test]
fn repair_operation_starts_once_on_every_node() {
    run(async {
        let sim = cluster_with_stale_node().await;
        let repair = json!({"id": "nightly-1", "kind": "repair"});
        let (status_code, result) = post(&sim, 0, "/v1/operations", repair.clone()).await;
        assert_eq!((status_code, &result["state"]), (200, &json!("done")), "{result}");
        for host in 0..3 {
            let result = wait_for_round(&sim, host).await;
            assert_eq!(result["operation"], "nightly-1");
        }
        assert_eq!((count_keys(&sim, 2, "b").await, count_keys(&sim, 2, "c").await), (KEYS, KEYS));
        let before = status(&sim, 1).await["comparisonsEver"].clone();
        assert_eq!(post(&sim, 1, "/v1/operations", repair).await.0, 200, "the same again");
        sleep(Duration::from_secs(10)).await;
        assert_eq!(status(&sim, 1).await["comparisonsEver"], before);
        let unknown_node =
            json!({"id": "x", "kind": "repair", "node": "00000000-0000-0000-0000-000000000001"});
        assert_eq!(post(&sim, 0, "/v1/operations", unknown_node).await.0, 404);
    });
}

/// Counts the partitions that both nodes own according to the cluster document.
fn shared_partitions(document: &Value, node_a: &str, node_b: &str) -> u64 {
    let entries = document["document"]["table"].as_array().expect("a table");
    let owned = |entry: &&Value| {
        let slots = entry["slots"]["dc1"].as_array().expect("slots");
        let has = |node: &str| slots.iter().any(|slot| slot["owner"] == node);
        has(node_a) && has(node_b)
    };
    entries.iter().filter(owned).count() as u64
}

/// Returns five nodes with no periodic comparison due for an hour. The last node was isolated, and
/// missed writes.
async fn cluster_with_returned_node() -> Sim {
    let settings = ["repair.interval=1h", "repair.tree_bits=16", "handoff.hints_max_age=30s"];
    let mut sim = Sim::new(9, 5, &settings);
    sim.planted = Planted::default().with_anti_entropy_only();
    sim.form(3).await;
    // Let every pair of nodes finish its first comparison.
    sleep(Duration::from_secs(30)).await;
    sim.isolate(4);
    sleep(Duration::from_secs(50)).await;
    for host in 0..5 {
        post(&sim, host, "/v1/repair", json!({"action": "pause"})).await;
    }
    for key in 0..KEYS {
        assert_eq!(put(&sim, 0, key, "meanwhile", "w=2&sloppy=false").await, 204);
    }
    sim.heal();
    sleep(Duration::from_secs(20)).await;
    sim
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn returned_node_is_compared_first_on_shared_partitions() {
    run(async {
        let sim = cluster_with_returned_node().await;
        let document = sim.admin(0, Method::GET, "/v1/cluster/document", None).await;
        let document: Value = serde_json::from_slice(&document.expect("one").body).expect("JSON");
        let returned = sim.node_id(4).await.to_string();
        for host in 0..4 {
            let me = sim.node_id(host).await.to_string();
            let partitions = shared_partitions(&document, &me, &returned);
            assert!((1..64).contains(&partitions), "{partitions} of 64 are shared");
            let first = json!([{ "node": returned, "partitions": partitions }]);
            assert_eq!(status(&sim, host).await["comparedFirst"], first, "host {host} waits");
            let before = status(&sim, host).await["comparisonsEver"].as_u64().expect("a number");
            // Requesting a full repair round also ends the pause. The round must run after the
            // pending comparison with the returned node.
            assert_eq!(post(&sim, host, "/v1/repair", json!({})).await.0, 202);
            let result = wait_for_round(&sim, host).await;
            let last = result["lastComparisons"].as_array().expect("comparisons");
            let made = result["comparisonsEver"].as_u64().expect("a number") - before;
            // The list is ordered newest first.
            let (first, requested) = last[..made as usize].split_last().expect("some");
            assert_eq!(
                (&first["node"], &first["cause"], &first["partitions"], &first["equal"]),
                (&json!(returned), &json!("returned"), &json!(partitions), &json!(partitions)),
                "host {host}: {last:?}"
            );
            assert!(
                requested.iter().all(|comparison| comparison["cause"] == "asked"),
                "host {host}: {last:?}"
            );
            assert_eq!(result["comparedFirst"], Value::Null, "{result}");
        }
        let mut missed = 0;
        for key in (0..KEYS).map(|key| key.to_string()) {
            let read = sim.replica(4, "b", &key).await.expect("it serves");
            assert_eq!(read.owner, read.found, "key {key}");
            missed += usize::from(read.owner);
        }
        println!("{missed} keys that it missed are there");
        assert!(missed > 0);
    });
}
