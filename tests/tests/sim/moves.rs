//! Partition moves. Nodes join, leave and are replaced while clients use strict quorums. Every
//! history is checked: no acknowledged write is lost, and no read returns an older value than an
//! earlier read.

use std::ops::Range;
use std::time::Duration;

use hyper::Method;
use kvasir_core::ring::Partition;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{Evidence, History, MinimumActivity, evaluate};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{Clock, Plan, Recorder, drive, fill, read_final_state};
use kvasir_tests::sim::{
    NetworkConditions, Scenario, Sim, campaign, has_fresh_seeds, owned_slots, run, seeds,
};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Returns five hosts, of which the first three form a cluster with three replicas.
async fn three_of_five(seed: u64) -> Sim {
    Sim::formed_with_spares(seed, (5, 3), None, &[]).await
}

fn plan(seed: u64, operations: u32) -> Plan {
    Plan {
        seed,
        clients: 6,
        operations,
        keys: 120,
        read_percent: 40,
        delete_percent: 5,
        token_percent: 60,
        padding: 200,
    }
}

fn load_target(sim: &Sim) -> LoadTarget {
    LoadTarget {
        servers: sim.servers()[..3].to_vec(),
        level: "quorum".to_string(),
        query: "timeout=4s&sloppy=false".to_string(),
        think_ms: 150,
    }
}

/// Starts clients that write and read until their plan is done.
fn start_load(sim: &Sim, plan: &Plan, recorder: &Recorder) -> Vec<JoinHandle<()>> {
    let session = |client| {
        let (plan, target, recorder, http) =
            (plan.clone(), load_target(sim), recorder.clone(), sim.client(Duration::from_secs(6)));
        tokio::task::spawn_local(
            async move { drive(&plan, client, &target, &http, &recorder).await },
        )
    };
    (0..plan.clients).map(session).collect()
}

/// Waits for the load to end, reads every key once more, and returns the history.
async fn history(
    sim: &Sim,
    plan: &Plan,
    sessions: Vec<JoinHandle<()>>,
    recorder: &Recorder,
) -> History {
    for session in sessions {
        session.await.expect("a session ends");
    }
    sim.network_faults.set(NetworkConditions::default());
    sim.heal();
    read_final_state(plan, &load_target(sim), &sim.client(Duration::from_secs(5)), recorder).await;
    recorder.history()
}

fn check_history(history: &History, name: &str, ok_percent: usize) {
    let min_activity = MinimumActivity { operations: 500, ok_percent, settled_keys: 100 };
    let report =
        evaluate(&Evidence { strict: true, min_acks: 2, ..Evidence::new(history, min_activity) });
    println!("{name}: ok/fail/unknown {:?}", report.outcomes);
    report.assert_no_violations();
}

/// Runs the operations in order, and returns the number of replicas that they moved.
async fn run_operations(sim: &Sim, seed: u64, operations: [Value; 2]) -> usize {
    let mut total = 0;
    for operation in operations {
        let end = sim.run_operation(1, operation).await;
        let moved = end["movesDone"].as_u64().expect("a number") as usize;
        println!("seed {seed}, {}: {moved} slots, {} B", end["request"]["id"], end["movedBytes"]);
        total += moved;
    }
    total
}

/// Scales from three nodes to five and back under load. To move each replica only once, the first
/// join does not rebalance, and the first leave also drains the other new node. Returns the
/// history, and the time span of the changes in milliseconds.
async fn scale_out_and_in(seed: u64, conditions: NetworkConditions) -> (History, Range<u64>) {
    let sim = three_of_five(seed).await;
    let (plan, recorder) = (plan(seed, 300), Recorder::new(Clock::start()));
    fill(&plan, 0, &load_target(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
    sim.network_faults.set(conditions);
    let sessions = start_load(&sim, &plan, &recorder);
    sleep(Duration::from_secs(10)).await;
    let from = recorder.now_ms();
    let (first_new, second_new) = (sim.node_id(3).await, sim.node_id(4).await);
    let joins = [
        json!({ "id": "join-3", "kind": "join", "node": first_new, "rebalance": false }),
        json!({ "id": "join-4", "kind": "join", "node": second_new }),
    ];
    let moved_in = run_operations(&sim, seed, joins).await;
    let now = sim.wait_for_same_document(&[0, 1, 2]).await;
    let (slots, mut gained_slots) = (now.table.len() * 3, 0);
    for node in [first_new, second_new] {
        let (share, moving) = owned_slots(&now, node);
        let even = slots / 5..=slots / 5 + 1;
        assert!(even.contains(&share) && !moving, "{share} of {slots} slots");
        gained_slots += share;
    }
    assert!(moved_in * 100 <= gained_slots * 105, "{moved_in} slots moved for {gained_slots}");
    let leaves = [
        json!({ "id": "leave-3", "kind": "leave", "node": first_new, "also": [second_new] }),
        json!({ "id": "leave-4", "kind": "leave", "node": second_new, "rebalance": false }),
    ];
    let moved_out = run_operations(&sim, seed, leaves).await;
    assert!(
        (gained_slots..=gained_slots * 105 / 100).contains(&moved_out),
        "{moved_out} slots moved for {gained_slots}"
    );
    let now = sim.wait_for_same_document(&[0, 1, 2]).await;
    for node in [first_new, second_new] {
        assert!(!now.members.contains_key(&node), "it is a member still");
        assert_eq!(owned_slots(&now, node), (0, false));
    }
    let moving = from..recorder.now_ms();
    (history(&sim, &plan, sessions, &recorder).await, moving)
}

/// Clients keep using a node that has left for as long as it runs, because their connections stay
/// open and a load balancer takes time to react. These requests must succeed as on any other node.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn departed_node_serves_clients_until_it_stops() {
    run(async {
        let sim = Sim::formed_with_spares(5, (4, 3), None, &[]).await;
        let node = sim.node_id(3).await;
        sim.run_operation(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        sim.wait_until_ready(3).await;
        let (plan, recorder) = (plan(5, 200), Recorder::new(Clock::start()));
        fill(&plan, 0, &load_target(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let target = LoadTarget { servers: sim.servers()[3..].to_vec(), ..load_target(&sim) };
        let session = |client| {
            let (plan, target, session_recorder) = (plan.clone(), target.clone(), recorder.clone());
            let http = sim.client(Duration::from_secs(6));
            tokio::task::spawn_local(async move {
                drive(&plan, client, &target, &http, &session_recorder).await
            })
        };
        let sessions: Vec<_> = (0..plan.clients).map(session).collect();
        sim.run_operation(0, json!({ "id": "l", "kind": "leave", "node": node })).await;
        let left = recorder.ended();
        let ready = sim.admin(3, Method::GET, "/readyz", None).await.expect("a response");
        assert_eq!(ready.status, 503, "a node that left must not be ready: {}", ready.text());
        let list = HttpRequest::new(Method::GET, "/v1/kv/check?r=quorum");
        let list = sim.client(Duration::from_secs(6)).send(&sim.servers()[3], list).await;
        let list = list.expect("a response");
        assert_eq!(list.status, 200, "{}", list.text());
        assert!(list.text().contains("key-"), "{}", list.text());
        let history = history(&sim, &plan, sessions, &recorder).await;
        check_history(&history, "of a node that left", 100);
        assert!(history.operations.len() - left > 300, "{left} had ended when it left");
        let partitions = Partition::all(sim.document(0).expect("it runs").partition_bits);
        for partition in partitions {
            assert_eq!(sim.partition_stats(3, partition).await.bytes, 0, "{partition:?} is kept");
        }
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn cluster_scales_out_and_in_under_load() {
    let conditions = NetworkConditions { delay_ms: 8, ..NetworkConditions::default() };
    let (history, moving) = run(scale_out_and_in(1, conditions));
    check_history(&history, "fault-free", 100);
    let (before, during) = (history.p99_ms(0..moving.start), history.p99_ms(moving));
    println!("operations and p99 in ms: before {before:?}, meanwhile {during:?}");
    assert!(before.0 > 200 && during.0 > 200, "too few operations to compare");
    assert!(during.1 <= before.1 * 2, "clients wait for the moves");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn moves_survive_lost_duplicated_and_late_frames() {
    let conditions = NetworkConditions {
        loss_permille: 5,
        duplicate_permille: 20,
        delay_ms: 5,
        late_permille: 2,
        late_ms: 3_000,
    };
    // The soak test (`--moves`) covers these faults and others with more seeds.
    check_history(&run(scale_out_and_in(2, conditions)).0, "seed 2", 85);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn join_completes_despite_joiner_crashes() {
    let history = run(async {
        let mut sim = three_of_five(11).await;
        let (plan, recorder) = (plan(11, 250), Recorder::new(Clock::start()));
        fill(&plan, 0, &load_target(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let sessions = start_load(&sim, &plan, &recorder);
        let node = sim.node_id(3).await;
        let (status, response) =
            sim.submit_operation(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        assert_eq!(status, 200, "{response}");
        for _ in 0..3 {
            sleep(Duration::from_millis(900)).await;
            sim.crash(3, Crash::DropAll).await;
            sleep(Duration::from_secs(2)).await;
            sim.start(3);
        }
        let end = sim.wait_for_operation(0, "j").await;
        assert_eq!(end["state"], "done", "{end}");
        history(&sim, &plan, sessions, &recorder).await
    });
    check_history(&history, "joiner crashes", 90);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn join_can_be_cancelled_and_requested_again() {
    let history = run(async {
        let sim = three_of_five(12).await;
        let (plan, recorder) = (plan(12, 250), Recorder::new(Clock::start()));
        fill(&plan, 0, &load_target(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let sessions = start_load(&sim, &plan, &recorder);
        let node = sim.node_id(3).await;
        for wait_ms in [0, 300, 700, 1_500] {
            let id = format!("j{wait_ms}");
            let body = json!({ "id": id, "kind": "join", "node": node });
            assert_eq!(sim.submit_operation(0, body).await.0, 200);
            sleep(Duration::from_millis(wait_ms)).await;
            let (status, response) = sim.cancel_operation(0, &id).await;
            assert_eq!(status, 200, "{response}");
            let end = sim.wait_for_operation(0, &id).await;
            assert_eq!(end["state"], "cancelled", "{end}");
            println!("cancelled after {wait_ms} ms: {} slots had moved", end["movesDone"]);
            assert!(
                !owned_slots(&sim.document(0).expect("it runs"), node).1,
                "a slot is still in motion"
            );
        }
        sim.run_operation(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        history(&sim, &plan, sessions, &recorder).await
    });
    check_history(&history, "cancelled", 99);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn drained_node_keeps_serving_and_can_rejoin() {
    let history = run(async {
        let sim = Sim::formed_with_spares(15, (4, 4), None, &[]).await;
        let (plan, recorder) = (plan(15, 200), Recorder::new(Clock::start()));
        let target = LoadTarget { servers: sim.servers(), ..load_target(&sim) };
        fill(&plan, 0, &target, &sim.client(Duration::from_secs(5)), &recorder).await;
        let session = |client| {
            let (plan, target, session_recorder) = (plan.clone(), target.clone(), recorder.clone());
            let http = sim.client(Duration::from_secs(6));
            tokio::task::spawn_local(async move {
                drive(&plan, client, &target, &http, &session_recorder).await
            })
        };
        let sessions: Vec<_> = (0..plan.clients).map(session).collect();
        let node = sim.node_id(3).await;
        let (slots_before, _) = owned_slots(&sim.document(0).expect("it runs"), node);
        sim.run_operation(0, json!({ "id": "d", "kind": "drain", "node": node })).await;
        let drained = sim.wait_for_same_document(&[0, 1, 2, 3]).await;
        assert_eq!((owned_slots(&drained, node), drained.members[&node].weight), ((0, false), 0));
        let ready = sim.admin(3, Method::GET, "/readyz", None).await.expect("a response");
        assert_eq!(ready.status, 200, "it serves as a member: {}", ready.text());
        sim.run_operation(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        let back = sim.wait_for_same_document(&[0, 1, 2, 3]).await;
        let (slots_after, moving) = owned_slots(&back, node);
        assert!(
            slots_before > 0 && slots_after.abs_diff(slots_before) <= 1 && !moving,
            "{slots_before} slots before, {slots_after} after"
        );
        history(&sim, &plan, sessions, &recorder).await
    });
    check_history(&history, "drained", 100);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn dead_node_is_replaced_and_its_disk_refused() {
    let history = run(async {
        let mut sim = three_of_five(13).await;
        let (plan, recorder) = (plan(13, 250), Recorder::new(Clock::start()));
        fill(&plan, 0, &load_target(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let sessions = start_load(&sim, &plan, &recorder);
        let (dead, new) = (sim.node_id(2).await, sim.node_id(3).await);
        sim.crash(2, Crash::DropAll).await;
        sleep(Duration::from_secs(20)).await;
        let body = json!({ "id": "r", "kind": "replace", "node": new, "replaces": dead });
        let started = Instant::now();
        let end = sim.run_operation(0, body).await;
        let (seconds, bytes) = (started.elapsed().as_secs_f64(), end["movedBytes"].as_f64());
        let rate = bytes.expect("bytes") / seconds / 1e6;
        let slots = &end["movesDone"];
        println!(
            "replaced: {slots} slots, {} B, {seconds:.1} s, {rate:.3} MB/s",
            end["movedBytes"]
        );
        let now = sim.document(0).expect("it runs");
        assert!(!now.members.contains_key(&dead));
        assert_eq!(owned_slots(&now, dead), (0, false));
        // The node restarts with its old disk. It is not a member, so it must not serve.
        sim.start(2);
        sleep(Duration::from_secs(10)).await;
        let ready = sim.admin(2, Method::GET, "/readyz", None).await.expect("a response");
        assert_eq!(ready.status, 503, "a retired node serves: {}", ready.text());
        assert!(ready.text().contains("is not a member as of epoch"), "{}", ready.text());
        let history = history(&sim, &plan, sessions, &recorder).await;
        // Redundancy is restored: every partition has three live owners with equal data.
        let (document, mut nodes) = (sim.wait_for_same_document(&[0, 1, 3]).await, Vec::new());
        for host in [0, 1, 3] {
            nodes.push((host, sim.node_id(host).await));
        }
        for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
            let mut replicas = Vec::new();
            for (host, _) in nodes.iter().filter(|(_, node)| entry.contains_node(*node)) {
                replicas.push(sim.partition_stats(*host, partition).await);
            }
            assert_eq!(replicas.len(), 3, "{partition}");
            assert!(
                replicas.windows(2).all(|pair| pair[0] == pair[1]),
                "{partition}: {replicas:?}"
            );
        }
        history
    });
    check_history(&history, "replaced", 60);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn partitions_double_under_load() {
    let history = run(async {
        let sim = three_of_five(14).await;
        let (plan, recorder) = (plan(14, 150), Recorder::new(Clock::start()));
        fill(&plan, 0, &load_target(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let sessions = start_load(&sim, &plan, &recorder);
        let before = sim.document(0).expect("it runs").table.len();
        sleep(Duration::from_secs(2)).await;
        sim.run_operation(0, json!({ "id": "d", "kind": "double" })).await;
        let after = sim.document(0).expect("it runs").table.len();
        assert_eq!(after, before * 2);
        let node = sim.node_id(3).await;
        sim.run_operation(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        sim.run_operation(0, json!({ "id": "e", "kind": "double" })).await;
        history(&sim, &plan, sessions, &recorder).await
    });
    check_history(&history, "doubled", 99);
}

/// Random scenarios in which nodes join and leave. `tests/run soak --moves --seeds N` runs more.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn membership_changes_under_random_faults_violate_no_invariant() {
    let summary = campaign::run_campaign(seeds(0..2), Scenario::moving);
    println!("{} tombstones erased, {} chunks moved", summary.erased, summary.moved);
    summary.assert_no_failures();
    assert!(
        has_fresh_seeds() || (summary.erased > 0 && summary.moved > 0),
        "nothing was erased, or nothing moved"
    );
}
