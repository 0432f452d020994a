//! Partitions that move, in simulation: nodes come, go and are replaced while clients write and read with
//! strict quorums, and the checker judges every history: nothing acknowledged is lost, no read goes back.

use std::ops::Range;
use std::time::Duration;

use hyper::Method;
use kvasir_core::ring::Partition;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{Demand, Evidence, History, judge};
use kvasir_tests::load::http::Ask;
use kvasir_tests::load::run::Aim;
use kvasir_tests::load::{Clock, Plan, Recorder, drive, fill, settle};
use kvasir_tests::sim::{Conditions, Scenario, Sim, hunt, owned, run};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Five hosts of which the first three are a cluster of three copies.
async fn three_of_five(seed: u64) -> Sim {
    Sim::some_formed(seed, (5, 3), None, &[]).await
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

fn aim(sim: &Sim) -> Aim {
    Aim {
        servers: sim.servers()[..3].to_vec(),
        level: "quorum".to_string(),
        query: "timeout=4s&sloppy=false".to_string(),
        think_ms: 150,
    }
}

/// Clients that write and read until their plan is done.
fn load(sim: &Sim, plan: &Plan, to: &Recorder) -> Vec<JoinHandle<()>> {
    let session = |client| {
        let (plan, aim, to, http) =
            (plan.clone(), aim(sim), to.clone(), sim.client(Duration::from_secs(6)));
        tokio::task::spawn_local(async move { drive(&plan, client, &aim, &http, &to).await })
    };
    (0..plan.clients).map(session).collect()
}

/// Lets the load end, reads everything once more, and gives the history.
async fn history(
    sim: &Sim,
    plan: &Plan,
    sessions: Vec<JoinHandle<()>>,
    recorder: &Recorder,
) -> History {
    for session in sessions {
        session.await.expect("a session ends");
    }
    sim.weather.set(Conditions::default());
    sim.heal();
    settle(plan, &aim(sim), &sim.client(Duration::from_secs(5)), recorder).await;
    recorder.history()
}

fn judged(history: &History, name: &str, ok_percent: usize) {
    let demand = Demand { operations: 500, ok_percent, settled_keys: 100 };
    let report = judge(&Evidence { strict: true, acks: 2, ..Evidence::of(history, demand) });
    println!("{name}: ok/fail/unknown {:?}", report.outcomes);
    report.assert_good();
}

/// Slots that moved while these operations were carried out, one after the other.
async fn moved(sim: &Sim, seed: u64, operations: [Value; 2]) -> usize {
    let mut all = 0;
    for operation in operations {
        let end = sim.done(1, operation).await;
        let moved = end["movesDone"].as_u64().expect("a number") as usize;
        println!("seed {seed}, {}: {moved} slots, {} B", end["request"]["id"], end["movedBytes"]);
        all += moved;
    }
    all
}

/// Three nodes become five and three again, under load, with no copy moved that need not: the first joins without
/// data, and the first that leaves takes along what the other has. When the first change was asked for, and when
/// the last one was done, stands beside the history.
async fn there_and_back(seed: u64, weather: Conditions) -> (History, Range<u64>) {
    let sim = three_of_five(seed).await;
    let (plan, recorder) = (plan(seed, 300), Recorder::new(Clock::start()));
    fill(&plan, 0, &aim(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
    sim.weather.set(weather);
    let sessions = load(&sim, &plan, &recorder);
    sleep(Duration::from_secs(10)).await;
    let from = recorder.now_ms();
    let (one, other) = (sim.node_id(3).await, sim.node_id(4).await);
    let joins = [
        json!({ "id": "join-3", "kind": "join", "node": one, "rebalance": false }),
        json!({ "id": "join-4", "kind": "join", "node": other }),
    ];
    let came = moved(&sim, seed, joins).await;
    let now = sim.settled(&[0, 1, 2]).await;
    let (slots, mut had) = (now.table.len() * 3, 0);
    for node in [one, other] {
        let (share, moving) = owned(&now, node);
        let even = slots / 5..=slots / 5 + 1;
        assert!(even.contains(&share) && !moving, "{share} of {slots} slots");
        had += share;
    }
    assert!(came * 100 <= had * 105, "{came} slots moved for {had}");
    let leaves = [
        json!({ "id": "leave-3", "kind": "leave", "node": one, "also": [other] }),
        json!({ "id": "leave-4", "kind": "leave", "node": other, "rebalance": false }),
    ];
    let left = moved(&sim, seed, leaves).await;
    assert!((had..=had * 105 / 100).contains(&left), "{left} slots moved for {had}");
    let now = sim.settled(&[0, 1, 2]).await;
    for node in [one, other] {
        assert!(!now.members.contains_key(&node), "it is a member still");
        assert_eq!(owned(&now, node), (0, false));
    }
    let moving = from..recorder.now_ms();
    (history(&sim, &plan, sessions, &recorder).await, moving)
}

/// Clients go on asking a node that left for as long as it runs: their connections stay, and whoever spreads them
/// over nodes takes a while to hear of it. Each request ends as well as at any other node.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn clients_of_a_node_that_left_are_served_until_it_stops() {
    run(async {
        let sim = Sim::some_formed(5, (4, 3), None, &[]).await;
        let node = sim.node_id(3).await;
        sim.done(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        sim.until_ready(3).await;
        let (plan, recorder) = (plan(5, 200), Recorder::new(Clock::start()));
        fill(&plan, 0, &aim(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let aim = Aim { servers: sim.servers()[3..].to_vec(), ..aim(&sim) };
        let begin = |client| {
            let (plan, aim, to) = (plan.clone(), aim.clone(), recorder.clone());
            let http = sim.client(Duration::from_secs(6));
            tokio::task::spawn_local(async move { drive(&plan, client, &aim, &http, &to).await })
        };
        let sessions: Vec<_> = (0..plan.clients).map(begin).collect();
        sim.done(0, json!({ "id": "l", "kind": "leave", "node": node })).await;
        let left = recorder.ended();
        let ready = sim.admin(3, Method::GET, "/readyz", None).await.expect("an answer");
        assert_eq!(ready.status, 503, "nobody is sent to it any more: {}", ready.text());
        let list = Ask::new(Method::GET, "/v1/kv/check?r=quorum");
        let list = sim.client(Duration::from_secs(6)).ask(&sim.servers()[3], list).await;
        let list = list.expect("an answer");
        assert_eq!(list.status, 200, "{}", list.text());
        assert!(list.text().contains("key-"), "{}", list.text());
        let history = history(&sim, &plan, sessions, &recorder).await;
        judged(&history, "of a node that left", 100);
        assert!(history.operations.len() - left > 300, "{left} had ended when it left");
        let partitions = Partition::all(sim.document(0).expect("it runs").partition_bits);
        for partition in partitions {
            assert_eq!(sim.stored(3, partition).await.bytes, 0, "{partition:?} is kept");
        }
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn three_become_five_and_three_again_under_load() {
    let weather = Conditions { delay_ms: 8, ..Conditions::default() };
    let (history, moving) = run(there_and_back(1, weather));
    judged(&history, "calm", 100);
    let (before, meanwhile) = (history.p99_ms(0..moving.start), history.p99_ms(moving));
    println!("operations and p99 in ms: before {before:?}, meanwhile {meanwhile:?}");
    assert!(before.0 > 200 && meanwhile.0 > 200, "too few to judge by");
    assert!(meanwhile.1 <= before.1 * 2, "clients wait for the moves");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn frames_that_are_lost_doubled_and_late_lose_nothing() {
    let weather = Conditions {
        loss_permille: 5,
        twice_permille: 20,
        delay_ms: 5,
        late_permille: 2,
        late_ms: 3_000,
    };
    // Further seeds are told by the soak (`--moves`), which goes through all of this and more.
    judged(&run(there_and_back(2, weather)).0, "seed 2", 85);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn a_joiner_that_crashes_in_the_middle_comes_back_and_goes_on() {
    let history = run(async {
        let mut sim = three_of_five(11).await;
        let (plan, recorder) = (plan(11, 250), Recorder::new(Clock::start()));
        fill(&plan, 0, &aim(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let sessions = load(&sim, &plan, &recorder);
        let node = sim.node_id(3).await;
        let (status, answer) =
            sim.post(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        assert_eq!(status, 200, "{answer}");
        for _ in 0..3 {
            sleep(Duration::from_millis(900)).await;
            sim.crash(3, Crash::DropAll).await;
            sleep(Duration::from_secs(2)).await;
            sim.start(3);
        }
        let end = sim.carried_out(0, "j").await;
        assert_eq!(end["state"], "done", "{end}");
        history(&sim, &plan, sessions, &recorder).await
    });
    judged(&history, "joiner crashes", 90);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn a_join_is_taken_back_and_asked_for_again() {
    let history = run(async {
        let sim = three_of_five(12).await;
        let (plan, recorder) = (plan(12, 250), Recorder::new(Clock::start()));
        fill(&plan, 0, &aim(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let sessions = load(&sim, &plan, &recorder);
        let node = sim.node_id(3).await;
        for wait_ms in [0, 300, 700, 1_500] {
            let id = format!("j{wait_ms}");
            let body = json!({ "id": id, "kind": "join", "node": node });
            assert_eq!(sim.post(0, body).await.0, 200);
            sleep(Duration::from_millis(wait_ms)).await;
            let (status, answer) = sim.take_back(0, &id).await;
            assert_eq!(status, 200, "{answer}");
            let end = sim.carried_out(0, &id).await;
            assert_eq!(end["state"], "cancelled", "{end}");
            println!("taken back after {wait_ms} ms: {} slots had moved", end["movesDone"]);
            assert!(
                !owned(&sim.document(0).expect("it runs"), node).1,
                "a slot is still in motion"
            );
        }
        sim.done(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        history(&sim, &plan, sessions, &recorder).await
    });
    judged(&history, "taken back", 99);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn a_node_is_drained_serves_on_and_takes_its_share_again() {
    let history = run(async {
        let sim = Sim::some_formed(15, (4, 4), None, &[]).await;
        let (plan, recorder) = (plan(15, 200), Recorder::new(Clock::start()));
        let aim = Aim { servers: sim.servers(), ..aim(&sim) };
        fill(&plan, 0, &aim, &sim.client(Duration::from_secs(5)), &recorder).await;
        let begin = |client| {
            let (plan, aim, to) = (plan.clone(), aim.clone(), recorder.clone());
            let http = sim.client(Duration::from_secs(6));
            tokio::task::spawn_local(async move { drive(&plan, client, &aim, &http, &to).await })
        };
        let sessions: Vec<_> = (0..plan.clients).map(begin).collect();
        let node = sim.node_id(3).await;
        let (had, _) = owned(&sim.document(0).expect("it runs"), node);
        sim.done(0, json!({ "id": "d", "kind": "drain", "node": node })).await;
        let drained = sim.settled(&[0, 1, 2, 3]).await;
        assert_eq!((owned(&drained, node), drained.members[&node].weight), ((0, false), 0));
        let ready = sim.admin(3, Method::GET, "/readyz", None).await.expect("an answer");
        assert_eq!(ready.status, 200, "it serves as a member: {}", ready.text());
        sim.done(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        let back = sim.settled(&[0, 1, 2, 3]).await;
        let (has, moving) = owned(&back, node);
        assert!(had > 0 && has.abs_diff(had) <= 1 && !moving, "{had} slots before, {has} after");
        history(&sim, &plan, sessions, &recorder).await
    });
    judged(&history, "drained", 100);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn a_node_that_died_is_replaced_and_its_old_disk_is_refused() {
    let history = run(async {
        let mut sim = three_of_five(13).await;
        let (plan, recorder) = (plan(13, 250), Recorder::new(Clock::start()));
        fill(&plan, 0, &aim(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let sessions = load(&sim, &plan, &recorder);
        let (dead, new) = (sim.node_id(2).await, sim.node_id(3).await);
        sim.crash(2, Crash::DropAll).await;
        sleep(Duration::from_secs(20)).await;
        let body = json!({ "id": "r", "kind": "replace", "node": new, "replaces": dead });
        let began = Instant::now();
        let end = sim.done(0, body).await;
        let (seconds, bytes) = (began.elapsed().as_secs_f64(), end["movedBytes"].as_f64());
        let rate = bytes.expect("bytes") / seconds / 1e6;
        let slots = &end["movesDone"];
        println!(
            "replaced: {slots} slots, {} B, {seconds:.1} s, {rate:.3} MB/s",
            end["movedBytes"]
        );
        let now = sim.document(0).expect("it runs");
        assert!(!now.members.contains_key(&dead));
        assert_eq!(owned(&now, dead), (0, false));
        // The old disk comes back: no member any more, so it must not serve.
        sim.start(2);
        sleep(Duration::from_secs(10)).await;
        let ready = sim.admin(2, Method::GET, "/readyz", None).await.expect("an answer");
        assert_eq!(ready.status, 503, "a retired node serves: {}", ready.text());
        assert!(ready.text().contains("is not a member as of epoch"), "{}", ready.text());
        let history = history(&sim, &plan, sessions, &recorder).await;
        // Full redundancy again: three living owners of everything, and they hold the same.
        let (document, mut nodes) = (sim.settled(&[0, 1, 3]).await, Vec::new());
        for host in [0, 1, 3] {
            nodes.push((host, sim.node_id(host).await));
        }
        for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
            let mut held = Vec::new();
            for (host, _) in nodes.iter().filter(|(_, node)| entry.names(*node)) {
                held.push(sim.stored(*host, partition).await);
            }
            assert_eq!(held.len(), 3, "{partition}");
            assert!(held.windows(2).all(|two| two[0] == two[1]), "{partition}: {held:?}");
        }
        history
    });
    judged(&history, "replaced", 60);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn the_ring_is_cut_more_finely_under_load() {
    let history = run(async {
        let sim = three_of_five(14).await;
        let (plan, recorder) = (plan(14, 150), Recorder::new(Clock::start()));
        fill(&plan, 0, &aim(&sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let sessions = load(&sim, &plan, &recorder);
        let before = sim.document(0).expect("it runs").table.len();
        sleep(Duration::from_secs(2)).await;
        sim.done(0, json!({ "id": "d", "kind": "double" })).await;
        let after = sim.document(0).expect("it runs").table.len();
        assert_eq!(after, before * 2);
        let node = sim.node_id(3).await;
        sim.done(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        sim.done(0, json!({ "id": "e", "kind": "double" })).await;
        history(&sim, &plan, sessions, &recorder).await
    });
    judged(&history, "doubled", 99);
}

/// Random stories in which nodes come and go; `tests/run soak --moves --seeds N` tells more.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn nodes_come_and_go_while_everything_else_goes_wrong() {
    let seeds = std::env::var("KVASIR_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(2);
    let found = hunt::hunt(0..seeds, Scenario::moving);
    println!("{} tombstones erased, {} pieces moved", found.erased, found.moved);
    found.assert_good();
    assert!(found.erased > 0 && found.moved > 0, "nothing was erased, or nothing moved");
}
