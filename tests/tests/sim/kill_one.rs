//! One node of three or five crashes under load. Clients of the crashed node must succeed on
//! another node within two seconds. The process tests run the same scenario, but only virtual time
//! allows asserting such a bound.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::node_kill::{self, KillImpact, NodeKill};
use kvasir_tests::check::{Evidence, MinimumActivity, evaluate};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{Clock, Plan, Recorder, drive_sticky, fill, read_final_state};
use kvasir_tests::sim::{NetworkConditions, Sim, run};
use tokio::time::{Instant, sleep};

const KEYS: u32 = 40;

/// Crashes one node under load, checks the history, and returns the impact on clients.
async fn crash_one_node(seed: u64, hosts: usize, query: &str) -> KillImpact {
    let mut sim = Sim::formed(seed, hosts, 3, &[]).await;
    sim.network_faults.set(NetworkConditions { delay_ms: 3, ..NetworkConditions::default() });
    let servers = sim.servers();
    let mut owners: BTreeMap<String, _> = BTreeMap::new();
    for key in (0..KEYS).map(|number| format!("key-{number}")) {
        let mut key_owners = std::collections::BTreeSet::new();
        for (host, server) in servers.iter().enumerate() {
            let read = sim.replica(host, "check", &key).await.expect("the host serves");
            if read.owner {
                key_owners.insert(server.clone());
            }
        }
        owners.insert(key, key_owners);
    }
    let plan = Plan {
        seed,
        clients: 6 * hosts as u32,
        operations: u32::MAX,
        keys: KEYS,
        read_percent: 40,
        delete_percent: 4,
        token_percent: 60,
        padding: 100,
    };
    let (level, query) = ("quorum".to_string(), query.to_string());
    let target = LoadTarget { servers: servers.clone(), level, query, think_ms: 250 };
    let recorder = Recorder::new(Clock::start());
    let client = || sim.client(Duration::from_secs(20));
    fill(&Plan { clients: 1, ..plan.clone() }, 0, &target, &client(), &recorder).await;
    let running = Rc::new(Cell::new(true));
    let mut sessions = Vec::new();
    for number in 0..plan.clients {
        let (plan, mut target, session_recorder, http) =
            (plan.clone(), target.clone(), recorder.clone(), client());
        target.servers.rotate_left(number as usize % hosts);
        let running = running.clone();
        sessions.push(tokio::task::spawn_local(async move {
            drive_sticky(&plan, number, &target, &http, &session_recorder, &|| running.get()).await;
        }));
    }
    sleep(Duration::from_millis(1_500 + seed * 7 % 50)).await;
    let (victim, at_ms) = (seed as usize % hosts, recorder.now_ms());
    sim.crash(victim, Crash::Process).await;
    let server = servers[victim].clone();
    let death = NodeKill { at_ms, gone_ms: recorder.now_ms(), server, owners };
    sleep(Duration::from_secs(9)).await;
    running.set(false);
    for session in sessions {
        session.await.expect("a session ends");
    }
    let (impact, violations) = node_kill::check_impact(&recorder.history(), &death);
    assert_eq!(violations, vec![], "seed {seed}: {impact}");
    sim.start(victim);
    sim.wait_until_ready(victim).await;
    read_final_state(&plan, &target, &sim.client(Duration::from_secs(20)), &recorder).await;
    let history = recorder.history();
    let min_activity =
        MinimumActivity { operations: 400, ok_percent: 95, settled_keys: KEYS as usize };
    let strict = target.query.contains("sloppy=false");
    let report =
        evaluate(&Evidence { strict, min_acks: 2, ..Evidence::new(&history, min_activity) });
    report.assert_no_violations();
    impact
}

/// Runs one crash for each seed, and returns the combined impact.
fn run_crashes(seeds: u64, hosts: usize, query: &str) -> KillImpact {
    let mut total = KillImpact::default();
    for seed in 0..seeds {
        let impact = run(crash_one_node(seed, hosts, query));
        assert!(impact.slowest_ms <= 2_000, "seed {seed}: {impact}");
        assert!(
            impact.moved_clients > 0 && impact.unknown <= impact.in_flight,
            "seed {seed}: {impact}"
        );
        total.at_live_nodes += impact.at_live_nodes;
        total.after_kill += impact.after_kill;
        total.in_flight += impact.in_flight;
        total.unknown += impact.unknown;
        total.moved_clients += impact.moved_clients;
        total.slowest_ms = total.slowest_ms.max(impact.slowest_ms);
    }
    println!("{seeds} deaths, one of {hosts}: {total}");
    total
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn three_node_crash_affects_only_its_own_clients() {
    let total = run_crashes(3, 3, "timeout=10s&sloppy=false");
    assert_eq!((total.in_flight, total.unknown), (0, 0), "every node owns every key");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn five_node_crash_leaves_only_in_flight_writes_unknown() {
    run_crashes(4, 5, "timeout=10s&sloppy=false");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn sloppy_quorum_crash_leaves_only_in_flight_writes_unknown() {
    run_crashes(3, 5, "timeout=10s");
}

#[test]
fn pending_write_reaches_an_owner_that_restarts() {
    run(async {
        for down_for in [Duration::ZERO, Duration::from_secs(15)] {
            let mut sim = Sim::formed(71, 3, 3, &[]).await;
            let (server, http) = (sim.servers()[0].clone(), sim.client(Duration::from_secs(20)));
            sim.crash(1, Crash::DropAll).await;
            // After 15 s, the other nodes have marked host 1 down.
            sleep(down_for).await;
            sim.pause(2, true);
            let path = "/v1/kv/check/key?w=quorum&sloppy=false&timeout=10s";
            let mut put = HttpRequest::new(Method::PUT, path);
            put.body = "value".into();
            let started = Instant::now();
            let response = tokio::task::spawn_local(async move { http.send(&server, put).await });
            sleep(Duration::from_secs(1)).await;
            sim.start(1);
            let response = response.await.expect("a task").expect("a response");
            assert_eq!(response.status, 204, "{} after {:?}", response.text(), started.elapsed());
            assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
            sim.pause(2, false);
        }
    });
}

/// Models a rolling restart of pods that waits only for readiness.
#[test]
#[ignore = "takes long: tests/run slow"]
fn restarted_node_counts_toward_quorum_once_ready() {
    run(async {
        // With these seeds, host 0 returns just after the other nodes have failed an attempt to
        // connect to it.
        for seed in [100, 101, 104, 107, 109] {
            let mut sim = Sim::formed(seed, 3, 3, &[]).await;
            let (server, http) = (sim.servers()[2].clone(), sim.client(Duration::from_secs(20)));
            let put = async || {
                let mut put = HttpRequest::new(Method::PUT, "/v1/kv/check/key?timeout=3s");
                put.body = "value".into();
                http.send(&server, put).await.expect("a response").status
            };
            sim.isolate(0);
            sim.crash(0, Crash::DropAll).await;
            for _ in 0..80 {
                put().await;
                sleep(Duration::from_millis(100)).await;
            }
            sim.heal();
            sim.start(0);
            sim.wait_until_ready(0).await;
            sim.crash(1, Crash::DropAll).await;
            for attempt in 0..60 {
                assert_eq!(
                    put().await,
                    204,
                    "seed {seed}, request {attempt}: two of three are there"
                );
                sleep(Duration::from_millis(20)).await;
            }
        }
    });
}
