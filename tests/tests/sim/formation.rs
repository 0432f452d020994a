//! The first moments of a new cluster.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_admin_api::{Status, Verdict};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::sim::cluster_time::OWN_CLOCKS;

/// Three hosts, with a slow link between the last two.
fn with_slow_link(lag_ms: u64, settings: &[&str]) -> Sim {
    let sim = Sim::new(1, 3, settings);
    for (from, to) in [(1, 2), (2, 1)] {
        sim.network_faults.set_lag(from, to, Duration::from_millis(lag_ms));
    }
    sim
}

/// Returns the status of an atomic write that is sent as soon as all nodes are ready.
async fn first_atomic_write(planted: Planted, lag_ms: u64, settings: &[&str]) -> u16 {
    let mut sim = with_slow_link(lag_ms, settings);
    sim.planted = planted;
    sim.form(3).await;
    let mut request = HttpRequest::new(Method::PUT, "/v1/kv/default/lock");
    request.headers.push(("if-none-match", "*".to_string()));
    let client = sim.client(Duration::from_secs(20));
    client.send(&sim.servers()[0], request).await.expect("a response").status
}

#[test]
fn new_cluster_takes_atomic_writes_once_its_nodes_are_ready() {
    for lag_ms in [0, 200, 800] {
        for settings in [&[], OWN_CLOCKS] {
            let status = run(first_atomic_write(Planted::default(), lag_ms, settings));
            assert_eq!(status, 204, "{lag_ms} ms");
        }
    }
    // The wait for the cluster time would hide this bug.
    assert_eq!(run(first_atomic_write(Planted::bug(Bug::ReadyBeforeVoting), 800, OWN_CLOCKS)), 503);
}

/// `kvasir init` returns on these conditions: if it formed the cluster, and if it found it formed.
#[test]
#[ignore = "takes long: tests/run slow"]
fn status_says_started_only_once_all_members_are_ready() {
    run(async {
        let mut sim = with_slow_link(1_500, &[]);
        sim.init(3, 3).await;
        let mut was_safe_before = false;
        for _ in 0..1_000 {
            let response = sim.admin(0, Method::GET, "/v1/status", None).await.expect("a response");
            let status: Status = serde_json::from_slice(&response.body).expect("a status");
            if status.has_started() || !status.has_starting_member() {
                for host in 0..3 {
                    let probe = sim.admin(host, Method::GET, "/readyz", None).await;
                    assert_eq!(probe.expect("a response").status, 200, "host {host}");
                }
            }
            if status.has_started() {
                assert!(was_safe_before, "the verdict would have done: this test cannot fail");
                return;
            }
            was_safe_before |= status.safety.verdict == Verdict::Safe
                && status.cluster.is_some_and(|cluster| cluster.settled);
            sleep(Duration::from_millis(10)).await;
        }
        panic!("the cluster did not start");
    });
}

/// Three empty nodes that have discovered each other.
async fn unformed(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 3, &[]);
    (0..3).for_each(|host| sim.start(host));
    sleep(Duration::from_secs(5)).await;
    sim
}

/// Asks `host` to form a cluster of the hosts in `members`, and returns the status and the body.
async fn init(sim: &Sim, host: usize, members: &[usize]) -> (u16, Value) {
    let nodes = Vec::from_iter(members.iter().map(|member| format!("n{member}:8099")));
    let body = json!({ "clusterName": "sim", "replication": { "dc1": 2 }, "nodes": nodes });
    let response = sim.admin(host, Method::POST, "/v1/cluster/init", Some(body)).await;
    let response = response.expect("a response");
    (response.status, serde_json::from_slice(&response.body).expect("JSON"))
}

#[test]
fn simultaneous_init_requests_form_one_cluster() {
    for seed in 1..=4 {
        run(async {
            let sim = unformed(seed).await;
            let replies = join_all((0..3).map(|host| init(&sim, host, &[0, 1, 2]))).await;
            let formed = Vec::from_iter(replies.iter().filter(|(status, _)| *status == 200));
            let id = &formed.first().unwrap_or_else(|| panic!("{replies:?}")).1["hash"];
            assert!(id.is_string() && formed.iter().all(|(_, body)| body["hash"] == *id));
            for host in 0..3 {
                sim.wait_until_ready(host).await;
            }
        });
    }
}

#[test]
fn init_with_a_silent_node_names_it_and_does_not_block_the_others() {
    for silent in 0..3 {
        run(async {
            let sim = unformed(1).await;
            let others = [(silent + 1) % 3, (silent + 2) % 3];
            let id = sim.node_id(silent).await.to_string();
            sim.isolate(silent);
            let (status, refusal) = init(&sim, others[0], &[0, 1, 2]).await;
            assert_eq!((status, &refusal["nodes"]), (503, &json!([id])), "{refusal}");
            assert_eq!(refusal["detail"], format!("node {id:.8} did not respond"));
            let (status, body) = init(&sim, others[0], &others).await;
            assert_eq!(status, 200, "{body}");
        });
    }
}

#[test]
fn node_that_voted_for_a_losing_first_document_can_join() {
    run(async {
        let sim = unformed(1).await;
        let mut hosts = Vec::new();
        for host in 0..3 {
            hosts.push((sim.node_id(host).await, host));
        }
        hosts.sort();
        let [(id, loser), (_, first), (_, second)] = hosts[..] else { unreachable!() };
        assert_eq!(init(&sim, first, &[first, second]).await.0, 200);
        // The lowest node votes first, and gossip has not told it of the cluster yet.
        let (_, refusal) = init(&sim, loser, &[0, 1, 2]).await;
        assert!(refusal["detail"].to_string().contains("belongs to another cluster"), "{refusal}");
        assert!(refusal["hint"].to_string().contains("ring apply join"), "{refusal}");
        sim.wait_until_ready(first).await;
        let join = json!({ "id": "join", "kind": "join", "node": id });
        let response = sim.admin(first, Method::POST, "/v1/operations", Some(join)).await;
        assert_eq!(response.expect("a response").status / 100, 2);
        sim.wait_until_ready(loser).await;
    });
}
