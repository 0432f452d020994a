//! Real nodes come, go and are replaced under a checking load: three become five and three again, and one that
//! was killed for good is replaced. Correctness and counts are asserted; bytes and times are printed.

use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::check::Demand;
use kvasir_tests::load::Plan;
use kvasir_tests::load::http::Ask;
use kvasir_tests::load::run::Aim;
use kvasir_tests::process::{Cluster, Load, PATIENCE, run};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

const KEYS: u32 = 80;
/// Operations of the load that must end in every part of a story.
const ENOUGH: usize = 300;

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

/// The load at these nodes.
async fn load(cluster: &Cluster, plan: Plan, nodes: &[usize]) -> Load {
    let servers = nodes.iter().map(|node| cluster.nodes[*node].http.clone()).collect();
    let (level, query) = ("quorum".to_string(), "timeout=10s&sloppy=false".to_string());
    Load::start(plan, Aim { servers, level, query, think_ms: 20 }).await
}

/// How many slots of the table name a node, and all slots.
fn owned(document: &Value, node: &str) -> (usize, usize) {
    let entries = document["document"]["table"].as_array().expect("a table");
    let slots = entries.iter().flat_map(|e| e["slots"]["dc1"].as_array().expect("slots"));
    let owners: Vec<&Value> = slots.map(|slot| &slot["owner"]).collect();
    (owners.iter().filter(|owner| **owner == node).count(), owners.len())
}

/// Bytes of the values of keys of which a node is an owner, and of all, each once.
async fn owned_bytes(cluster: &Cluster, node: usize, keys: usize, each: usize) -> (usize, usize) {
    let mut owned = 0;
    for key in 0..keys {
        let read = cluster.replica(node, "b", format!("{key}").as_bytes()).await;
        owned += usize::from(read["owner"].as_bool().expect("it says whether"));
    }
    (owned * each, keys * each)
}

/// Stores so many values of so many bytes at every owner.
async fn put_all(cluster: &Cluster, keys: usize, each: usize) {
    for key in 0..keys {
        let mut put = Ask::new(Method::PUT, format!("/v1/kv/b/{key}?w=all&sloppy=false"));
        put.body = vec![b'v'; each].into();
        let answer = cluster.ask(key % 3, put).await.expect("an answer");
        assert_eq!(answer.status, 204, "{}", answer.text());
    }
}

/// Waits until a node has heard that this one is alive.
pub async fn until_heard(cluster: &Cluster, node: usize, id: &str) {
    let until = Instant::now() + PATIENCE;
    loop {
        let (_, status) = cluster.json(node, Method::GET, "/v1/status", None).await;
        let rows = status["nodes"].as_array().cloned().unwrap_or_default();
        if rows.iter().any(|row| row["id"] == id && row["liveness"] == "alive") {
            return;
        }
        assert!(Instant::now() < until, "node {node} does not hear of {id}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Carries a change out, prints what it took, and gives what it says in the end.
async fn change(cluster: &Cluster, load: &Load, by: usize, body: Value) -> Value {
    let (begun, from_ms) = (Instant::now(), load.recorder.now_ms());
    let said = cluster.operate(by, body).await;
    let took = begun.elapsed();
    let bytes = said["movedBytes"].as_u64().expect("a number");
    let rate = bytes as f64 / took.as_secs_f64() / 1e6;
    println!(
        "{} {}: {} of {} replicas moved, {bytes} B in {took:.1?} ({rate:.3} MB/s), p99 meanwhile {} ms",
        said["request"]["kind"],
        said["request"]["node"],
        said["movesDone"],
        said["movesTotal"],
        load.p99_ms(from_ms, load.recorder.now_ms()),
    );
    assert_eq!(said["movesDone"], said["movesTotal"], "{said}");
    said
}

/// Slots that an operation moved.
fn done(said: &Value) -> usize {
    said["movesDone"].as_u64().expect("a number") as usize
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn three_become_five_and_three_again_and_nobody_notices() {
    run(async {
        let mut cluster = Cluster::start(5, &[]).await;
        cluster.form(3, 3).await;
        let mut ids = Vec::new();
        for node in 0..5 {
            ids.push(cluster.id(node).await);
        }
        // Clients speak to the two nodes that stay all the time.
        let mut load = load(&cluster, plan(1), &[0, 2]).await;
        load.goes_on(ENOUGH).await;
        println!("p99 before {} ms", load.p99_ms(0, load.recorder.now_ms()));
        // The first joins without data, so that everything moves once.
        let mut moved = 0;
        for (node, moves) in [(3, false), (4, true)] {
            until_heard(&cluster, 0, &ids[node]).await;
            let id = format!("join-{node}");
            let join = json!({ "id": id, "kind": "join", "node": ids[node], "rebalance": moves });
            moved += done(&change(&cluster, &load, 0, join).await);
        }
        let mut shares = 0;
        for node in [3, 4] {
            let (share, slots) = owned(&cluster.document(0).await, &ids[node]);
            assert!((slots / 5..=slots / 5 + 1).contains(&share), "{share} of {slots} slots");
            shares += share;
            cluster.until_ready(node).await;
        }
        println!("{moved} replicas moved for {shares} that came to them");
        assert!(moved * 100 <= shares * 105, "slots moved that need not");
        load.goes_on(ENOUGH).await;
        // One that was there from the start takes along what one has that came.
        let before = cluster.document(0).await;
        let had = owned(&before, &ids[1]).0 + owned(&before, &ids[3]).0;
        let both = json!({ "id": "leave-1", "kind": "leave", "node": ids[1], "also": [ids[3]] });
        let next = json!({ "id": "leave-3", "kind": "leave", "node": ids[3], "rebalance": false });
        let mut moved = 0;
        for (node, leave) in [(1, both), (3, next)] {
            moved += done(&change(&cluster, &load, 2, leave).await);
            let now = cluster.document(2).await;
            assert!(now["document"]["members"].get(&ids[node]).is_none(), "it is a member still");
            assert_eq!(owned(&now, &ids[node]).0, 0);
            cluster.signal(node, "TERM");
            assert_eq!(cluster.wait(node), Some(0));
        }
        println!("{moved} replicas moved for {had} that they had");
        assert!((had..=had * 105 / 100).contains(&moved), "slots moved that need not");
        load.goes_on(ENOUGH).await;
        load.stop().await;
        cluster.until_handed_back().await;
        let demand =
            Demand { operations: 3 * ENOUGH, ok_percent: 100, settled_keys: KEYS as usize };
        load.judged(&cluster, demand).await.assert_good();
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn a_node_killed_for_good_is_replaced_and_its_disk_is_refused_later() {
    run(async {
        let mut cluster = Cluster::start(4, &[]).await;
        cluster.form(3, 3).await;
        let (dead, new) = (cluster.id(1).await, cluster.id(3).await);
        let mut load = load(&cluster, plan(2), &[0, 2]).await;
        load.goes_on(ENOUGH).await;
        cluster.kill(1);
        cluster.until_all_say(1, &dead, &["down"]).await;
        until_heard(&cluster, 0, &new).await;
        let replace = json!({ "id": "r", "kind": "replace", "node": new, "replaces": dead });
        change(&cluster, &load, 0, replace).await;
        let now = cluster.document(0).await;
        assert!(now["document"]["members"].get(&dead).is_none(), "the dead is a member still");
        let (share, slots) = owned(&now, &new);
        assert_eq!((share * 3, owned(&now, &dead).0), (slots, 0), "it has all that the dead had");
        cluster.until_ready(3).await;
        load.goes_on(ENOUGH).await;
        // The old disk comes back, with the identity that was retired: it must not serve.
        cluster.restart_alone(1).await;
        until_heard(&cluster, 0, &dead).await;
        load.goes_on(ENOUGH).await;
        // It learns so from the others, whom it asks first.
        let learnt = async {
            loop {
                let ready =
                    cluster.admin(1, Method::GET, "/readyz", None).await.expect("an answer");
                assert_eq!(ready.status, 503, "a retired node serves: {}", ready.text());
                if ready.text().contains("is not a member") {
                    return;
                }
                assert!(ready.text().contains("discovering the other members"), "{}", ready.text());
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(20), learnt).await.expect("it does not learn that it is gone");
        let mut put = Ask::new(Method::PUT, "/v1/kv/check/key-0");
        put.body = "late".into();
        let put = cluster.ask(1, put).await.expect("an answer");
        assert_eq!(put.status, 503, "{}", put.text());
        assert!(put.text().contains("\"may_be_stored\":false"), "{}", put.text());
        load.stop().await;
        cluster.kill(1);
        cluster.until_handed_back().await;
        let demand = Demand { operations: 3 * ENOUGH, ok_percent: 99, settled_keys: KEYS as usize };
        load.judged(&cluster, demand).await.assert_good();
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn a_joiner_that_is_killed_in_the_middle_goes_on_where_it_was() {
    run(async {
        let (keys, each) = (400, 8_000);
        let mut cluster = Cluster::start(4, &["moves.rate=256KiB"]).await;
        cluster.form(3, 3).await;
        put_all(&cluster, keys, each).await;
        let id = cluster.id(3).await;
        let mut load = load(&cluster, Plan { padding: 50, ..plan(3) }, &[0, 2]).await;
        load.goes_on(ENOUGH).await;
        until_heard(&cluster, 0, &id).await;
        let join = json!({ "id": "j", "kind": "join", "node": id });
        let (status, said) =
            cluster.json(0, Method::POST, "/v1/operations", Some(join.clone())).await;
        assert_eq!(status, 200, "{said}");
        let (mut taken, mut before) = (0.0, 0);
        for _ in 0..2 {
            let until = Instant::now() + PATIENCE;
            let here = loop {
                let here = cluster.metric(3, "kvasir_moves_bytes_total").await;
                if here >= 900_000.0 {
                    break here;
                }
                assert!(Instant::now() < until, "nothing comes");
                tokio::time::sleep(Duration::from_millis(20)).await;
            };
            cluster.kill(3);
            taken += here;
            let (_, said) = cluster.json(0, Method::GET, "/v1/operations/j", None).await;
            assert_eq!(said["state"], "running", "it was killed in the middle: {said}");
            let done = said["movesDone"].as_u64().expect("a number");
            assert!(done >= before, "{said}");
            before = done;
            load.goes_on(ENOUGH).await;
            cluster.restart_alone(3).await;
        }
        let said = change(&cluster, &load, 0, join).await;
        cluster.until_ready(3).await;
        taken += cluster.metric(3, "kvasir_moves_bytes_total").await;
        load.goes_on(ENOUGH).await;
        load.stop().await;
        let moved = said["movedBytes"].as_u64().expect("a number") as usize;
        let (optimum, all) = owned_bytes(&cluster, 3, keys, each).await;
        println!("{moved} B moved of {all} B, for values of {optimum} B; {taken} B were taken");
        assert!(moved >= optimum && moved * 100 <= optimum * 105, "more than 1.05 of the optimum");
        // Twice, what came since the last note of how far it was: half a second and a burst. Anew would be 1.8 MB.
        assert!(taken <= (moved + 2 * 600_000) as f64, "it began anew");
        cluster.until_handed_back().await;
        // A write that the joiner had been handed when it was killed is unknown.
        let demand = Demand { operations: 3 * ENOUGH, ok_percent: 99, settled_keys: KEYS as usize };
        load.judged(&cluster, demand).await.assert_good();
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn partitions_are_doubled_under_a_load_and_no_value_moves() {
    run(async {
        let cluster = Cluster::formed(3, 3, &[]).await;
        put_all(&cluster, 100, 1_000).await;
        let mut load = load(&cluster, plan(4), &[0, 1, 2]).await;
        load.goes_on(ENOUGH).await;
        let table =
            |document: &Value| document["document"]["table"].as_array().expect("a table").len();
        for number in 1..=2 {
            let before = table(&cluster.document(0).await);
            let double = json!({ "id": format!("d{number}"), "kind": "double" });
            cluster.operate(number, double).await;
            load.goes_on(ENOUGH).await;
            assert_eq!(table(&cluster.document(0).await), 2 * before);
        }
        load.stop().await;
        for node in 0..3 {
            assert_eq!(cluster.metric(node, "kvasir_moves_bytes_total").await, 0.0, "node {node}");
            let (owned, all) = owned_bytes(&cluster, node, 100, 1_000).await;
            assert_eq!(owned, all, "every node has everything");
        }
        let demand =
            Demand { operations: 3 * ENOUGH, ok_percent: 100, settled_keys: KEYS as usize };
        load.judged(&cluster, demand).await.assert_good();
    });
}
