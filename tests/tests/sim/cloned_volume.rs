//! A second process starts on a clone of a node's volume while the original keeps running.
//!
//! The other nodes accept only the newer process, whose stale data is rebuilt before it serves. The
//! original stops serving, and no acknowledged write is lost. Clients of the other nodes see
//! failures only for writes that were forwarded to that node during the switch. Once the clone is
//! gone, the original serves again after a restart.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{Evidence, MinimumActivity, OpKind, Operation, Outcome, evaluate};
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{Clock, Plan, Recorder, drive_while, fill, read_final_state};
use kvasir_tests::sim::{Sim, run};
use serde_json::json;
use tokio::time::{Instant, sleep};

/// The host whose volume is cloned.
const ORIGINAL: usize = 4;
/// The host that runs the clone.
const CLONE: usize = 5;
const KEYS: u32 = 60;

/// Returns six hosts. The first five form a cluster with three replicas, and the last is stopped.
async fn five_of_six(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 6, &[]);
    for host in 0..5 {
        sim.start(host);
    }
    let nodes: Vec<String> = (0..5).map(|host| format!("n{host}:8099")).collect();
    let body = json!({ "clusterName": "sim", "replication": { "dc1": 3 }, "nodes": nodes });
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let path = "/v1/cluster/init";
        match sim.admin(0, Method::POST, path, Some(body.clone())).await {
            Some(response) if response.status < 300 => break,
            other => assert!(Instant::now() < deadline, "init: {other:?}"),
        }
        sleep(Duration::from_millis(200)).await;
    }
    for host in 0..5 {
        sim.wait_until_ready(host).await;
    }
    sim
}

/// Counts the data connections that the first four hosts refused because of a duplicate node ID.
async fn refused_connections(sim: &Sim) -> f64 {
    let mut total = 0.0;
    for host in 0..ORIGINAL {
        let page = sim.admin(host, Method::GET, "/metrics", None).await.expect("a response").text();
        let line = page
            .lines()
            .find(|l| l.starts_with("kvasir_peer_goodbyes_total") && l.contains("reason=\"twin\""));
        let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        total += value.expect("the counter is there");
    }
    total
}

async fn readiness(sim: &Sim, host: usize) -> (u16, String) {
    let response = sim.admin(host, Method::GET, "/readyz", None).await.expect("a response");
    (response.status, response.text())
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn duplicate_process_on_cloned_volume_loses_no_write() {
    run(async {
        let mut sim = five_of_six(71).await;
        let (servers, level) = (sim.servers(), "quorum".to_string());
        let query = "timeout=4s&sloppy=false".to_string();
        let target =
            LoadTarget { servers: servers[..ORIGINAL].to_vec(), level, query, think_ms: 100 };
        let plan = Plan {
            seed: 71,
            clients: 4,
            operations: u32::MAX,
            keys: KEYS,
            read_percent: 40,
            delete_percent: 5,
            token_percent: 60,
            padding: 50,
        };
        let recorder = Recorder::new(Clock::start());
        fill(
            &Plan { clients: 1, ..plan.clone() },
            0,
            &target,
            &sim.client(Duration::from_secs(5)),
            &recorder,
        )
        .await;
        let running = Rc::new(Cell::new(true));
        let mut sessions = Vec::new();
        // One extra client uses only the original node.
        for number in 0..=plan.clients {
            let (plan, mut target, session_recorder) =
                (plan.clone(), target.clone(), recorder.clone());
            if number == plan.clients {
                target.servers = vec![servers[ORIGINAL].clone()];
            }
            let (running, http) = (running.clone(), sim.client(Duration::from_secs(6)));
            sessions.push(tokio::task::spawn_local(async move {
                drive_while(&plan, number, &target, &http, &session_recorder, &|| running.get())
                    .await;
            }));
        }
        sleep(Duration::from_secs(5)).await;
        let image = sim.disk(ORIGINAL).image(Crash::KeepAll, 0);
        sim.replace_disk(CLONE, image);
        sleep(Duration::from_secs(5)).await;
        let started_ms = recorder.now_ms();
        sim.start(CLONE);
        sleep(Duration::from_secs(60)).await;
        let [original, clone] = [readiness(&sim, ORIGINAL).await, readiness(&sim, CLONE).await];
        // The other nodes accept the clone as the newer process, and its stale data has been
        // rebuilt.
        assert_eq!((original.0, clone.0), (503, 200), "{original:?} {clone:?}");
        assert!(original.1.contains("clone of this volume"), "{original:?}");
        let refused_connections = refused_connections(&sim).await;
        println!("{refused_connections} data connections refused; the clone: {}", clone.1.trim());
        assert!(refused_connections > 0.0);

        let ended_ms = recorder.now_ms();
        sim.crash(CLONE, Crash::Process).await;
        sim.crash(ORIGINAL, Crash::Process).await;
        sim.start(ORIGINAL);
        sim.wait_until_ready(ORIGINAL).await;
        sleep(Duration::from_secs(5)).await;
        running.set(false);
        for session in sessions {
            session.await.expect("a session ends");
        }
        let all = LoadTarget { servers: servers[..=ORIGINAL].to_vec(), ..target };
        read_final_state(&plan, &all, &sim.client(Duration::from_secs(5)), &recorder).await;
        let history = recorder.history();
        let others = history.operations.iter().filter(|o| o.client < plan.clients);
        let failed: Vec<_> = others.filter(|o| o.outcome != Outcome::Ok).collect();
        let is_write_during_switch = |o: &&Operation| {
            let since = [started_ms, ended_ms].map(|ms| o.end_ms.saturating_sub(ms));
            o.op != OpKind::Get && since.iter().any(|since| (1..=6_000).contains(since))
        };
        println!("{} writes were in flight at the switch", failed.len());
        assert!(failed.iter().all(is_write_during_switch) && failed.len() < 30, "{failed:?}");
        let min_activity =
            MinimumActivity { operations: 1_000, ok_percent: 70, settled_keys: KEYS as usize };
        let report = evaluate(&Evidence {
            strict: true,
            min_acks: 2,
            ..Evidence::new(&history, min_activity)
        });
        println!("ok/refused/unknown {:?}", report.outcomes);
        report.assert_no_violations();
    });
}
