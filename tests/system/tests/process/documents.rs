//! Cluster document changes on real nodes. Concurrent proposals have one winner, illegal changes
//! are rejected, and the document never goes back to an older version.

use std::path::Path;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::process::{Cluster, TIMEOUT, run};
use serde_json::{Value, json};

/// Returns a legal successor of `parent`, with `ttl` as the default TTL to tell proposals apart.
fn child_document(parent: &Value, ttl: u64) -> Value {
    let mut document = parent["document"].clone();
    document["epoch"] = json!(parent["epoch"].as_u64().expect("an epoch") + 1);
    document["parentHash"] = parent["hash"].clone();
    document["defaults"]["ttl"] = json!(ttl);
    document
}

async fn propose(cluster: &Cluster, node: usize, parent: &Value, document: Value) -> (u16, Value) {
    let body = json!({ "parentHash": parent["hash"], "document": document });
    cluster.json(node, Method::PUT, "/v1/cluster/document", Some(body)).await
}

async fn submit_operation(cluster: &Cluster, node: usize, body: Value) -> (u16, Value) {
    cluster.json(node, Method::POST, "/v1/operations", Some(body)).await
}

/// Waits until a node's cluster document has at least `epoch`. Error responses are ignored, because
/// a node that has no document yet responds with 409.
async fn wait_for_epoch(cluster: &Cluster, node: usize, epoch: u64) -> Value {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (_, response) = cluster.json(node, Method::GET, "/v1/cluster/document", None).await;
        if response["epoch"].as_u64() >= Some(epoch) {
            return response;
        }
        assert!(Instant::now() < deadline, "node {node} stays at {response}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn document_race_has_one_winner_and_illegal_changes_fail() {
    run(async {
        let cluster = Cluster::formed(3, 3, &[]).await;
        let mut rounds = 0;
        for round in 0..8_u64 {
            let parent = cluster.document(0).await;
            let epoch = parent["epoch"].as_u64().expect("an epoch");
            for node in 1..3 {
                wait_for_epoch(&cluster, node, epoch).await;
            }
            let (ttl_a, ttl_b) = (1_000 + round, 2_000 + round);
            let (a, b) = tokio::join!(
                propose(&cluster, 0, &parent, child_document(&parent, ttl_a)),
                propose(&cluster, 1, &parent, child_document(&parent, ttl_b)),
            );
            let mut statuses = [a.0, b.0];
            statuses.sort_unstable();
            assert_eq!(statuses, [200, 409], "{} / {}", a.1, b.1);
            let (won, lost, ttl) = if a.0 == 200 { (a.1, b.1, ttl_a) } else { (b.1, a.1, ttl_b) };
            assert_eq!(lost["code"], "stale_parent", "{lost}");
            assert_eq!(lost["newest"]["hash"], won["hash"], "{lost}");
            rounds += 1;
            for node in 0..3 {
                let now = wait_for_epoch(&cluster, node, epoch + 1).await;
                assert_eq!((&now["hash"], &now["epoch"]), (&won["hash"], &json!(epoch + 1)));
                assert_eq!(now["document"]["defaults"]["ttl"], ttl);
            }
        }
        println!("two documents at once, {rounds} rounds: one 200 and one 409 each time");
        check_illegal_changes(&cluster).await;
    });
}

async fn check_illegal_changes(cluster: &Cluster) {
    let parent = cluster.document(0).await;
    let case = |rule: &'static str, change: fn(&mut Value)| {
        let mut document = child_document(&parent, 5);
        change(&mut document);
        (rule, document)
    };
    let first = |document: &Value| {
        let members = document["members"].as_object().expect("members");
        members.keys().next().expect("a member").clone()
    };
    let mut without = child_document(&parent, 5);
    let removed = first(&without);
    without["members"].as_object_mut().expect("members").remove(&removed);
    let cases = [
        case("invalid_document or table_changed", |d| {
            d["table"][0]["slots"]["dc1"].as_array_mut().expect("slots").pop();
        }),
        case("table_changed", |d| {
            d["table"][0]["slots"]["dc1"].as_array_mut().expect("slots").swap(0, 1);
        }),
        case("replication_changed", |d| d["replication"]["dc1"] = json!(2)),
        case("partition_bits_changed or invalid_document", |d| {
            d["partitionBits"] = json!(d["partitionBits"].as_u64().expect("a number") + 1);
        }),
        case("identity_changed", |d| d["clusterName"] = json!("another")),
        case("wrong_epoch", |d| d["epoch"] = json!(99)),
        ("member_owns_partitions", without),
    ];
    for node in 0..3 {
        for (rule, document) in &cases {
            let (status, problem) = propose(cluster, node, &parent, document.clone()).await;
            assert_eq!((status, &problem["code"]), (422, &json!("illegal_change")), "{problem}");
            let found = problem["rule"].as_str().expect("a rule");
            assert!(rule.split(" or ").any(|r| r == found), "{rule}: {problem}");
        }
        assert_eq!(cluster.document(node).await["hash"], parent["hash"], "something changed");
    }
    println!("{} illegal children refused with 422 on each node", cases.len());
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn join_and_leave_without_rebalance_are_idempotent() {
    run(async {
        let cluster = Cluster::start(4, &[]).await;
        cluster.form(3, 3).await;
        let new_node = cluster.id(3).await;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (_, status) = cluster.json(0, Method::GET, "/v1/status", None).await;
            let rows = status["nodes"].as_array().expect("nodes");
            if rows.iter().any(|row| row["id"] == new_node.as_str()) {
                break;
            }
            assert!(Instant::now() < deadline, "node 0 does not discover the fourth node");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let join = json!({ "id": "join-1", "kind": "join", "node": new_node, "rebalance": false });
        let (status, first) = submit_operation(&cluster, 0, join.clone()).await;
        assert_eq!((status, &first["state"]), (200, &json!("done")), "{first}");
        wait_for_epoch(&cluster, 3, 2).await;
        cluster.wait_until_ready(3).await;
        for node in [0, 1, 2, 3] {
            wait_for_epoch(&cluster, node, 2).await;
            let (status, repeated) = submit_operation(&cluster, node, join.clone()).await;
            assert_eq!((status, &repeated), (200, &first), "node {node}");
        }
        assert_eq!(cluster.document(1).await["epoch"], 2, "posting again made a document");
        let owner_id = cluster.id(0).await;
        let reused =
            json!({ "id": "join-1", "kind": "leave", "node": new_node, "rebalance": false });
        let (status, problem) = submit_operation(&cluster, 1, reused).await;
        assert_eq!((status, &problem["code"]), (409, &json!("operation_conflict")), "{problem}");
        let owner =
            json!({ "id": "leave-0", "kind": "leave", "node": owner_id, "rebalance": false });
        let (status, problem) = submit_operation(&cluster, 1, owner).await;
        assert_eq!((status, &problem["code"]), (422, &json!("illegal_change")), "{problem}");
        check_invalid_rebuilds(&cluster, &owner_id).await;
        let leave =
            json!({ "id": "leave-1", "kind": "leave", "node": new_node, "rebalance": false });
        let (status, left) = submit_operation(&cluster, 2, leave.clone()).await;
        assert_eq!((status, &left["state"]), (200, &json!("done")), "{left}");
        wait_for_epoch(&cluster, 0, 3).await;
        let (status, repeated) = submit_operation(&cluster, 0, leave).await;
        assert_eq!((status, &repeated), (200, &left));
        let now = cluster.document(0).await;
        assert_eq!(now["epoch"], 3);
        assert_eq!(now["document"]["members"].as_object().map(|m| m.len()), Some(3));
        println!("join and leave: epochs 2 and 3, each once for all posts of its id");
    });
}

async fn check_invalid_rebuilds(cluster: &Cluster, owner: &str) {
    let epoch = cluster.document(0).await["epoch"].clone();
    let unknown_id = "00000000-0000-4000-8000-000000000009";
    let cases = [
        (json!({ "id": "m6", "kind": "rebuild", "node": owner }), 409, "nothing_to_rebuild"),
        (json!({ "id": "m7", "kind": "rebuild", "node": unknown_id }), 404, "unknown_node"),
        (json!({ "id": "m8", "kind": "rebuild" }), 400, "bad_request"),
    ];
    for (body, expected, code) in &cases {
        let (status, problem) = submit_operation(cluster, 0, body.clone()).await;
        assert_eq!((status, &problem["code"]), (*expected, &json!(code)), "{body}: {problem}");
    }
    assert_eq!(cluster.document(0).await["epoch"], epoch, "something changed");
    println!("{} rebuilds of intact or unknown nodes: rejected", cases.len());
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        match entry.file_type().expect("a type").is_dir() {
            true => copy_dir(&entry.path(), &target),
            false => drop(std::fs::copy(entry.path(), target).expect("a copy")),
        }
    }
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn rolled_back_node_learns_the_newest_document() {
    run(async {
        let mut cluster = Cluster::formed(3, 3, &["repair.rebuild=false"]).await;
        let first = cluster.document(2).await;
        cluster.signal(2, "TERM");
        assert_eq!(cluster.wait(2), Some(0), "{}", cluster.log(2));
        let data = cluster.nodes[2].dir.join("data");
        let backup = cluster.dir().join("backup");
        copy_dir(&data, &backup);
        cluster.restart(2).await;
        let mut newest = first.clone();
        for ttl in [71, 72, 73] {
            let epoch = newest["epoch"].as_u64().expect("an epoch");
            wait_for_epoch(&cluster, 2, epoch).await;
            let (status, response) =
                propose(&cluster, 2, &newest, child_document(&newest, ttl)).await;
            assert_eq!(status, 200, "{response}");
            newest = response;
        }
        for node in 0..3 {
            wait_for_epoch(&cluster, node, 4).await;
        }
        cluster.kill(2);
        std::fs::remove_dir_all(&data).expect("removed");
        copy_dir(&backup, &data);
        let start = Instant::now();
        cluster.restart_until_live(2).await;
        let learned = wait_for_epoch(&cluster, 2, 4).await;
        assert_eq!(learned["hash"], newest["hash"]);
        println!(
            "rolled back from epoch 4 to 1: epoch 4 again {:?} after the start",
            start.elapsed()
        );
        // Both the rolled-back node and its peers reject the old parent.
        for node in 0..3 {
            let (status, problem) =
                propose(&cluster, node, &first, child_document(&first, 99)).await;
            assert_eq!((status, &problem["code"]), (409, &json!("stale_parent")), "{problem}");
            assert_eq!(problem["newest"]["hash"], newest["hash"]);
        }
        // The node first recovers its consensus votes, which needs both peers. Killing another
        // member then proves that it votes again, because it is needed for a majority.
        let deadline = Instant::now() + TIMEOUT;
        while !cluster.log(2).contains("consensus votes recovered") {
            assert!(Instant::now() < deadline, "votes are not recovered:\n{}", cluster.log(2));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        cluster.kill(0);
        loop {
            let (status, response) =
                propose(&cluster, 1, &newest, child_document(&newest, 74)).await;
            if status == 200 {
                break;
            }
            assert!(Instant::now() < deadline, "no majority with the rolled-back node: {response}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        wait_for_epoch(&cluster, 2, 5).await;
    });
}
