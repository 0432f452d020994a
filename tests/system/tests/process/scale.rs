//! Real nodes join, leave and are replaced under load: three nodes grow to five and shrink back,
//! and a permanently dead node is replaced. The history and the counts are checked, but transfer
//! rates and times are only printed.

use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::check::MinimumActivity;
use kvasir_tests::load::Plan;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::process::{Cluster, Load, TIMEOUT, run};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

const KEYS: u32 = 80;
/// The number of operations that must complete in each phase.
const OPERATIONS_PER_PHASE: usize = 300;

fn plan(seed: u64) -> Plan {
    Plan {
        seed,
        clients: 6,
        operations: u32::MAX,
        keys: KEYS,
        read_percent: 40,
        delete_percent: 4,
        token_percent: 60,
        padding: 1_000,
    }
}

async fn load(cluster: &Cluster, plan: Plan, nodes: &[usize]) -> Load {
    let servers = nodes.iter().map(|node| cluster.nodes[*node].http.clone()).collect();
    let (level, query) = ("quorum".to_string(), "timeout=10s&sloppy=false".to_string());
    Load::start(plan, LoadTarget { servers, level, query, think_ms: 20 }).await
}

/// Returns the number of replica slots that `node` owns, and the total number of slots.
fn owned_slots(document: &Value, node: &str) -> (usize, usize) {
    let entries = document["document"]["table"].as_array().expect("a table");
    let slots = entries.iter().flat_map(|e| e["slots"]["dc1"].as_array().expect("slots"));
    let owners: Vec<&Value> = slots.map(|slot| &slot["owner"]).collect();
    (owners.iter().filter(|owner| **owner == node).count(), owners.len())
}

/// Returns the size of the values that `node` owns, and the size of all values without replication.
async fn owned_bytes(
    cluster: &Cluster,
    node: usize,
    keys: usize,
    value_bytes: usize,
) -> (usize, usize) {
    let mut owned_keys = 0;
    for key in 0..keys {
        let read = cluster.replica(node, "b", format!("{key}").as_bytes()).await;
        owned_keys += usize::from(read["owner"].as_bool().expect("a boolean"));
    }
    (owned_keys * value_bytes, keys * value_bytes)
}

/// Writes `keys` values of `value_bytes` bytes to all their owners.
async fn put_all(cluster: &Cluster, keys: usize, value_bytes: usize) {
    for key in 0..keys {
        let mut put = HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}?w=all&sloppy=false"));
        put.body = vec![b'v'; value_bytes].into();
        let response = cluster.request(key % 3, put).await.expect("a response");
        assert_eq!(response.status, 204, "{}", response.text());
    }
}

/// Waits until `node` reports the node `id` as alive.
pub async fn wait_until_seen_alive(cluster: &Cluster, node: usize, id: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (_, status) = cluster.json(node, Method::GET, "/v1/status", None).await;
        let rows = status["nodes"].as_array().cloned().unwrap_or_default();
        if rows.iter().any(|row| row["id"] == id && row["liveness"] == "alive") {
            return;
        }
        assert!(Instant::now() < deadline, "node {node} does not discover {id}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Runs a cluster operation, prints its statistics and returns its final status.
async fn run_and_report(cluster: &Cluster, load: &Load, node: usize, body: Value) -> Value {
    let (start, from_ms) = (Instant::now(), load.recorder.now_ms());
    let operation = cluster.run_operation(node, body).await;
    let elapsed = start.elapsed();
    let bytes = operation["movedBytes"].as_u64().expect("a number");
    let rate = bytes as f64 / elapsed.as_secs_f64() / 1e6;
    println!(
        "{} {}: {} of {} replicas moved, {bytes} B in {elapsed:.1?} ({rate:.3} MB/s), p99 meanwhile {} ms",
        operation["request"]["kind"],
        operation["request"]["node"],
        operation["movesDone"],
        operation["movesTotal"],
        load.p99_ms(from_ms, load.recorder.now_ms()),
    );
    assert_eq!(operation["movesDone"], operation["movesTotal"], "{operation}");
    operation
}

fn moves_done(operation: &Value) -> usize {
    operation["movesDone"].as_u64().expect("a number") as usize
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn scaling_up_and_down_fails_no_requests() {
    run(async {
        let mut cluster = Cluster::start(5, &[]).await;
        cluster.form(3, 3).await;
        let mut ids = Vec::new();
        for node in 0..5 {
            ids.push(cluster.id(node).await);
        }
        // The clients use the two nodes that never leave.
        let mut load = load(&cluster, plan(1), &[0, 2]).await;
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        println!("p99 before {} ms", load.p99_ms(0, load.recorder.now_ms()));
        // The first node joins without rebalancing, so that data moves only once.
        let mut moved = 0;
        for (node, rebalance) in [(3, false), (4, true)] {
            wait_until_seen_alive(&cluster, 0, &ids[node]).await;
            let id = format!("join-{node}");
            let join =
                json!({ "id": id, "kind": "join", "node": ids[node], "rebalance": rebalance });
            moved += moves_done(&run_and_report(&cluster, &load, 0, join).await);
        }
        let mut shares = 0;
        for node in [3, 4] {
            let (share, slots) = owned_slots(&cluster.document(0).await, &ids[node]);
            assert!((slots / 5..=slots / 5 + 1).contains(&share), "{share} of {slots} slots");
            shares += share;
            cluster.wait_until_ready(node).await;
        }
        println!("{moved} replicas moved for {shares} that came to them");
        assert!(moved * 100 <= shares * 105, "slots moved unnecessarily");
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        // An original member leaves. The same operation (`also`) drains one of the new nodes, which
        // can then leave without moving data.
        let before = cluster.document(0).await;
        let previously_owned = owned_slots(&before, &ids[1]).0 + owned_slots(&before, &ids[3]).0;
        let both = json!({ "id": "leave-1", "kind": "leave", "node": ids[1], "also": [ids[3]] });
        let next = json!({ "id": "leave-3", "kind": "leave", "node": ids[3], "rebalance": false });
        let mut moved = 0;
        for (node, leave) in [(1, both), (3, next)] {
            moved += moves_done(&run_and_report(&cluster, &load, 2, leave).await);
            let now = cluster.document(2).await;
            assert!(now["document"]["members"].get(&ids[node]).is_none(), "it is a member still");
            assert_eq!(owned_slots(&now, &ids[node]).0, 0);
            cluster.signal(node, "TERM");
            assert_eq!(cluster.wait(node), Some(0));
        }
        println!("{moved} replicas moved for {previously_owned} that they had");
        assert!(
            (previously_owned..=previously_owned * 105 / 100).contains(&moved),
            "slots moved unnecessarily"
        );
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        load.stop().await;
        cluster.wait_for_hinted_handoff().await;
        let requirements = MinimumActivity {
            operations: 3 * OPERATIONS_PER_PHASE,
            ok_percent: 100,
            settled_keys: KEYS as usize,
        };
        load.finish_and_check(&cluster, requirements).await.assert_no_violations();
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn replace_removes_dead_node_and_rejects_its_old_disk() {
    run(async {
        let mut cluster = Cluster::start(4, &[]).await;
        cluster.form(3, 3).await;
        let (dead, new) = (cluster.id(1).await, cluster.id(3).await);
        let mut load = load(&cluster, plan(2), &[0, 2]).await;
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        cluster.kill(1);
        cluster.wait_for_liveness(1, &dead, &["down"]).await;
        wait_until_seen_alive(&cluster, 0, &new).await;
        let replace = json!({ "id": "r", "kind": "replace", "node": new, "replaces": dead });
        run_and_report(&cluster, &load, 0, replace).await;
        let now = cluster.document(0).await;
        assert!(now["document"]["members"].get(&dead).is_none(), "the dead is a member still");
        let (share, slots) = owned_slots(&now, &new);
        assert_eq!(
            (share * 3, owned_slots(&now, &dead).0),
            (slots, 0),
            "the new node owns all of the dead node's slots"
        );
        cluster.wait_until_ready(3).await;
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        // The old disk returns with its retired identity and must not serve.
        cluster.restart_until_live(1).await;
        wait_until_seen_alive(&cluster, 0, &dead).await;
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        // The node learns of its removal from its peers, which it contacts first.
        let learns_of_removal = async {
            loop {
                let ready =
                    cluster.admin(1, Method::GET, "/readyz", None).await.expect("a response");
                assert_eq!(ready.status, 503, "a retired node serves: {}", ready.text());
                if ready.text().contains("is not a member") {
                    return;
                }
                assert!(ready.text().contains("discovering the other members"), "{}", ready.text());
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(20), learns_of_removal)
            .await
            .expect("it does not learn that it is gone");
        let mut put = HttpRequest::new(Method::PUT, "/v1/kv/check/key-0");
        put.body = "late".into();
        let put = cluster.request(1, put).await.expect("a response");
        assert_eq!(put.status, 503, "{}", put.text());
        assert!(put.text().contains("\"may_be_stored\":false"), "{}", put.text());
        load.stop().await;
        cluster.kill(1);
        cluster.wait_for_hinted_handoff().await;
        let requirements = MinimumActivity {
            operations: 3 * OPERATIONS_PER_PHASE,
            ok_percent: 99,
            settled_keys: KEYS as usize,
        };
        load.finish_and_check(&cluster, requirements).await.assert_no_violations();
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn join_resumes_after_the_joining_node_is_killed() {
    run(async {
        let (keys, value_bytes) = (400, 8_000);
        let mut cluster = Cluster::start(4, &["moves.rate=256KiB"]).await;
        cluster.form(3, 3).await;
        put_all(&cluster, keys, value_bytes).await;
        let id = cluster.id(3).await;
        let mut load = load(&cluster, Plan { padding: 50, ..plan(3) }, &[0, 2]).await;
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        wait_until_seen_alive(&cluster, 0, &id).await;
        let join = json!({ "id": "j", "kind": "join", "node": id });
        let (status, operation) =
            cluster.json(0, Method::POST, "/v1/operations", Some(join.clone())).await;
        assert_eq!(status, 200, "{operation}");
        let (mut received, mut before) = (0.0, 0);
        for _ in 0..2 {
            let deadline = Instant::now() + TIMEOUT;
            let received_this_boot = loop {
                let received_this_boot = cluster.metric(3, "kvasir_moves_bytes_total").await;
                if received_this_boot >= 900_000.0 {
                    break received_this_boot;
                }
                assert!(Instant::now() < deadline, "no data arrives");
                tokio::time::sleep(Duration::from_millis(20)).await;
            };
            cluster.kill(3);
            received += received_this_boot;
            let (_, operation) = cluster.json(0, Method::GET, "/v1/operations/j", None).await;
            assert_eq!(operation["state"], "running", "it was killed in the middle: {operation}");
            let moves_so_far = operation["movesDone"].as_u64().expect("a number");
            assert!(moves_so_far >= before, "{operation}");
            before = moves_so_far;
            load.wait_for_operations(OPERATIONS_PER_PHASE).await;
            cluster.restart_until_live(3).await;
        }
        let operation = run_and_report(&cluster, &load, 0, join).await;
        cluster.wait_until_ready(3).await;
        received += cluster.metric(3, "kvasir_moves_bytes_total").await;
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        load.stop().await;
        let moved = operation["movedBytes"].as_u64().expect("a number") as usize;
        let (optimum, total) = owned_bytes(&cluster, 3, keys, value_bytes).await;
        println!(
            "{moved} B moved of {total} B, for values of {optimum} B; {received} B were taken"
        );
        assert!(moved >= optimum && moved * 100 <= optimum * 105, "more than 1.05 of the optimum");
        // After each of the two kills, the data since the last checkpoint is sent again: half a
        // second's worth plus the rate limiter's burst. Starting from scratch would resend 1.8 MB.
        assert!(received <= (moved + 2 * 600_000) as f64, "the transfer restarted from scratch");
        cluster.wait_for_hinted_handoff().await;
        // Not 100%, because a write forwarded to the killed node has an unknown outcome.
        let requirements = MinimumActivity {
            operations: 3 * OPERATIONS_PER_PHASE,
            ok_percent: 99,
            settled_keys: KEYS as usize,
        };
        load.finish_and_check(&cluster, requirements).await.assert_no_violations();
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn doubling_partitions_under_load_moves_no_data() {
    run(async {
        let cluster = Cluster::formed(3, 3, &[]).await;
        put_all(&cluster, 100, 1_000).await;
        let mut load = load(&cluster, plan(4), &[0, 1, 2]).await;
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        let table =
            |document: &Value| document["document"]["table"].as_array().expect("a table").len();
        for number in 1..=2 {
            let before = table(&cluster.document(0).await);
            let double = json!({ "id": format!("d{number}"), "kind": "double" });
            cluster.run_operation(number, double).await;
            load.wait_for_operations(OPERATIONS_PER_PHASE).await;
            assert_eq!(table(&cluster.document(0).await), 2 * before);
        }
        load.stop().await;
        for node in 0..3 {
            assert_eq!(cluster.metric(node, "kvasir_moves_bytes_total").await, 0.0, "node {node}");
            let (owned, total) = owned_bytes(&cluster, node, 100, 1_000).await;
            assert_eq!(owned, total, "every node has everything");
        }
        let requirements = MinimumActivity {
            operations: 3 * OPERATIONS_PER_PHASE,
            ok_percent: 100,
            settled_keys: KEYS as usize,
        };
        load.finish_and_check(&cluster, requirements).await.assert_no_violations();
    });
}
