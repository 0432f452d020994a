//! Kills one of three, or one of five, nodes with SIGKILL under quorum load. Clients of the
//! surviving nodes see no failures, except that with five nodes, in-flight writes forwarded to the
//! killed node have an unknown outcome. The killed node's clients fail over.
//!
//! Counts are asserted, but times are only printed because the machine may be busy.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_tests::check::MinimumActivity;
use kvasir_tests::check::node_kill::{self, NodeKill};
use kvasir_tests::load::Plan;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::process::{Cluster, Load, run};

const KEYS: u32 = 60;
const CLIENTS_PER_NODE: u32 = 8;
/// The operations that must complete before the kill, and again after all nodes have detected it.
const OPERATIONS_PER_PHASE: usize = 800;

/// Returns the client addresses of each key's owners.
async fn owners(cluster: &Cluster) -> BTreeMap<String, BTreeSet<String>> {
    let mut owners: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for key in (0..KEYS).map(|number| format!("key-{number}")) {
        for (number, node) in cluster.nodes.iter().enumerate() {
            if cluster.replica(number, "check", key.as_bytes()).await["owner"] == true {
                owners.entry(key.clone()).or_default().insert(node.http.clone());
            }
        }
    }
    owners
}

async fn kill_one_under_load(nodes: usize, query: &str) {
    let mut cluster = Cluster::formed(nodes, 3, &[]).await;
    let (victim, owners) = (nodes - 1, owners(&cluster).await);
    let id = cluster.id(victim).await;
    let plan = Plan {
        seed: nodes as u64,
        clients: nodes as u32 * CLIENTS_PER_NODE,
        operations: u32::MAX,
        keys: KEYS,
        read_percent: 40,
        delete_percent: 4,
        token_percent: 60,
        padding: 100,
    };
    let (servers, level) = (cluster.servers(), "quorum".to_string());
    let target = LoadTarget { servers, level, query: query.to_string(), think_ms: 10 };
    let mut load = Load::start(plan, target).await;
    load.wait_for_operations(OPERATIONS_PER_PHASE).await;
    // No client runs between these two timestamps, because the clients share this thread.
    let at_ms = load.recorder.now_ms();
    cluster.kill(victim);
    let gone_ms = load.recorder.now_ms();
    let death = NodeKill { at_ms, gone_ms, server: cluster.nodes[victim].http.clone(), owners };
    cluster.wait_for_liveness(victim, &id, &["suspect", "down"]).await;
    let suspected_ms = load.recorder.now_ms() - gone_ms;
    cluster.wait_for_liveness(victim, &id, &["down"]).await;
    println!(
        "suspected by all after {suspected_ms} ms, down after {} ms",
        load.recorder.now_ms() - gone_ms
    );
    load.wait_for_operations(OPERATIONS_PER_PHASE).await;
    load.stop().await;
    let (observed, violations) = node_kill::check_impact(&load.recorder.history(), &death);
    println!("{observed}");
    assert_eq!(violations, vec![]);
    assert!(
        observed.after_kill >= OPERATIONS_PER_PHASE
            && observed.unknown <= observed.in_flight
            && observed.moved_clients > 0,
        "{observed}"
    );
    assert!(
        nodes > 3 || observed.in_flight == 0,
        "with three nodes no write is forwarded: {observed}"
    );

    cluster.restart(victim).await;
    cluster.wait_for_hinted_handoff().await;
    let requirements = MinimumActivity {
        operations: 2 * OPERATIONS_PER_PHASE,
        ok_percent: 95,
        settled_keys: KEYS as usize,
    };
    load.finish_and_check(&cluster, requirements).await.assert_no_violations();
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn crash_of_one_in_three_spares_other_clients() {
    run(kill_one_under_load(3, "timeout=10s&sloppy=false"));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn strict_quorum_crash_leaves_only_in_flight_writes_unknown() {
    run(kill_one_under_load(5, "timeout=10s&sloppy=false"));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn sloppy_quorum_crash_leaves_only_in_flight_writes_unknown() {
    run(kill_one_under_load(5, "timeout=10s"));
}
