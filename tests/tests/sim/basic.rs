//! Basic reads and writes on three complete nodes, on one thread and in virtual time.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{History, MinimumActivity, check};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{Clock, Plan, Recorder, drive, read_final_state};
use kvasir_tests::sim::{NetworkConditions, Sim, run};

fn plan(seed: u64) -> Plan {
    Plan {
        seed,
        clients: 4,
        operations: 80,
        keys: 20,
        read_percent: 30,
        delete_percent: 5,
        token_percent: 60,
        padding: 100,
    }
}

/// Runs about 200 writes during a crash that drops unsynced data and a network partition. Returns
/// the history and a hash of all frames.
async fn run_scenario(seed: u64) -> (History, u64) {
    let mut sim = Sim::formed(seed, 3, 3, &[]).await;
    sim.network_faults.set(NetworkConditions {
        loss_permille: 5,
        duplicate_permille: 20,
        delay_ms: 3,
        ..NetworkConditions::default()
    });
    let plan = plan(seed);
    let target = LoadTarget {
        servers: sim.servers(),
        level: "quorum".to_string(),
        query: "timeout=2s".to_string(),
        think_ms: 200,
    };
    let recorder = Recorder::new(Clock::start());
    let mut sessions = Vec::new();
    for client in 0..plan.clients {
        let (plan, target, session_recorder) = (plan.clone(), target.clone(), recorder.clone());
        let http = sim.client(Duration::from_secs(5));
        sessions.push(tokio::task::spawn_local(async move {
            drive(&plan, client, &target, &http, &session_recorder).await;
        }));
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    sim.crash(1, Crash::DropAll).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    sim.start(1);
    tokio::time::sleep(Duration::from_secs(3)).await;
    sim.isolate(2);
    tokio::time::sleep(Duration::from_secs(5)).await;
    sim.heal();
    for session in sessions {
        session.await.expect("a session ends");
    }
    sim.network_faults.set(NetworkConditions::default());
    tokio::time::sleep(Duration::from_secs(15)).await;
    for host in 0..3 {
        sim.wait_until_ready(host).await;
    }
    read_final_state(&plan, &target, &sim.client(Duration::from_secs(5)), &recorder).await;
    (recorder.history(), sim.network_faults.trace())
}

const MIN_ACTIVITY: MinimumActivity =
    MinimumActivity { operations: 300, ok_percent: 50, settled_keys: 20 };

#[test]
#[ignore = "long simulation: tests/run slow"]
fn crash_and_partition_lose_no_write() {
    for seed in 1..=20 {
        let (history, _) = run(run_scenario(seed));
        if let Ok(dir) = std::env::var("KVASIR_SIM_HISTORY") {
            let file = std::path::Path::new(&dir).join(format!("{seed}.json"));
            history.write(&mut std::fs::File::create(file).unwrap()).unwrap();
        }
        let report = check(&history, MIN_ACTIVITY);
        println!(
            "seed {seed}: ok/fail/unknown {:?}, conflicts {}",
            report.outcomes, report.conflicts
        );
        report.assert_no_violations();
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn same_seed_gives_same_history_and_trace() {
    let (first, first_trace) = run(run_scenario(7));
    let (second, second_trace) = run(run_scenario(7));
    assert_eq!(first.operations.len(), second.operations.len());
    for (a, b) in first.operations.iter().zip(&second.operations) {
        assert_eq!(
            (a.id, a.op, &a.key, a.outcome, a.end_ms),
            (b.id, b.op, &b.key, b.outcome, b.end_ms)
        );
    }
    assert_eq!(first_trace, second_trace, "the traces differ");
    let (_, other_trace) = run(run_scenario(8));
    assert_ne!(first_trace, other_trace, "another seed gives another run");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn ready_cluster_accepts_writes_to_all_owners_immediately() {
    run(async {
        for seed in 610..622 {
            let sim = Sim::formed(seed, 5, 3, &[]).await;
            let http = sim.client(Duration::from_secs(10));
            for (number, server) in (0..60).zip(sim.servers().iter().cycle()) {
                let path = format!("/v1/kv/b/{number}?w=all&sloppy=false");
                let response = http.send(server, HttpRequest::new(Method::PUT, path)).await;
                let response = response.expect("a response");
                assert_eq!(response.status, 204, "seed {seed}, {server}: {}", response.text());
            }
        }
    });
}

#[test]
fn metrics_page_of_a_node_has_the_documented_families() {
    // These have no samples on a healthy node without keys or TLS.
    const ABSENT: [&str; 5] =
        ["tls_", "plain_connections", "reclaim_held_up", "bucket_keys", "bucket_bytes"];
    run(async {
        let sim = Sim::formed(1, 3, 3, &[]).await;
        let page = sim.admin(0, Method::GET, "/metrics", None).await.expect("a page").text();
        let missing: Vec<&str> = include_str!("../../../docs/reference/metrics.md")
            .lines()
            .filter_map(|line| line.strip_prefix("| `kvasir_")?.split('`').next())
            .filter(|name| !page.contains(&format!("# TYPE kvasir_{name} ")))
            .filter(|name| !ABSENT.iter().any(|prefix| name.starts_with(prefix)))
            .collect();
        assert!(missing.is_empty(), "{missing:?}");
        assert_eq!(sim.metric(0, "kvasir_ring_owned_ratio").await, 1.0 / 3.0);
    });
}
