//! One node of three, and one of five, is killed with SIGKILL under load at r = w = quorum. Clients of living
//! nodes lose nothing but, with five, writes that had been handed to the dead node and were not answered; those
//! of the dead node go on elsewhere. Counts are asserted, times printed: the machine has other work.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_tests::check::Demand;
use kvasir_tests::check::death::{self, Death};
use kvasir_tests::load::Plan;
use kvasir_tests::load::run::Aim;
use kvasir_tests::process::{Cluster, Load, run};

const KEYS: u32 = 60;
/// Clients whose first server is the same node.
const AT_EACH: u32 = 8;
/// Operations that must end before the kill, and again after everybody noticed it.
const ENOUGH: usize = 800;

/// Which nodes own which key, by their client ports.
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

async fn one_dies(nodes: usize, query: &str) {
    let mut cluster = Cluster::formed(nodes, 3, &[]).await;
    let (victim, owners) = (nodes - 1, owners(&cluster).await);
    let id = cluster.id(victim).await;
    let plan = Plan {
        seed: nodes as u64,
        clients: nodes as u32 * AT_EACH,
        operations: u32::MAX,
        keys: KEYS,
        read_percent: 40,
        delete_percent: 4,
        token_percent: 60,
        padding: 100,
    };
    let (servers, level) = (cluster.servers(), "quorum".to_string());
    let aim = Aim { servers, level, query: query.to_string(), think_ms: 10 };
    let mut load = Load::start(plan, aim).await;
    load.goes_on(ENOUGH).await;
    // No client of this thread does anything between the two times.
    let at_ms = load.recorder.now_ms();
    cluster.kill(victim);
    let gone_ms = load.recorder.now_ms();
    let death = Death { at_ms, gone_ms, server: cluster.nodes[victim].http.clone(), owners };
    cluster.until_all_say(victim, &id, &["suspect", "down"]).await;
    let suspected = load.recorder.now_ms() - gone_ms;
    cluster.until_all_say(victim, &id, &["down"]).await;
    println!(
        "suspected by all after {suspected} ms, down after {} ms",
        load.recorder.now_ms() - gone_ms
    );
    load.goes_on(ENOUGH).await;
    load.stop().await;
    let (seen, noticed) = death::seen(&load.recorder.history(), &death);
    println!("{seen}");
    assert_eq!(noticed, vec![]);
    assert!(seen.after >= ENOUGH && seen.unknown <= seen.in_flight && seen.moved > 0, "{seen}");
    assert!(nodes > 3 || seen.in_flight == 0, "with three nodes nothing is handed over: {seen}");

    cluster.restart(victim).await;
    cluster.until_handed_back().await;
    let demand = Demand { operations: 2 * ENOUGH, ok_percent: 95, settled_keys: KEYS as usize };
    load.judged(&cluster, demand).await.assert_good();
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn one_of_three_is_killed_and_no_client_of_the_others_notices() {
    run(one_dies(3, "timeout=10s&sloppy=false"));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn one_of_five_is_killed_and_only_writes_in_its_hands_are_unknown() {
    run(one_dies(5, "timeout=10s&sloppy=false"));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn one_of_five_is_killed_while_others_may_stand_in() {
    run(one_dies(5, "timeout=10s"));
}
