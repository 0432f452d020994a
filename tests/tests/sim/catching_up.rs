//! The rules of `kvasir status --wait` and the operator's rollouts: no obstacle is left only once
//! every owner has the writes that it missed, and that happens soon.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use kvasir_admin_api::{RepairStatus, Status, StopObstacle};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::HttpClient;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const HOSTS: usize = 3;
const KEYS: usize = 100;

/// Returns three nodes whose periodic comparisons are an hour apart, unless `settings` say otherwise.
async fn cluster(settings: &[&str]) -> Sim {
    let settings = [&["repair.interval=1h", "repair.tree_bits=16"], settings].concat();
    let sim = Sim::formed(1, HOSTS, 3, &settings).await;
    wait(&sim).await;
    sim
}

async fn obstacle(sim: &Sim, in_flight: Duration) -> Option<StopObstacle> {
    let mut repairs = BTreeMap::new();
    for host in 0..HOSTS {
        sim.wait_until_ready(host).await;
        let get = async |path| sim.admin(host, Method::GET, path, None).await.expect("a response");
        let status: Status = serde_json::from_slice(&get("/v1/status").await.body).expect("JSON");
        if let Some(obstacle) = status.stop_obstacle() {
            return Some(obstacle);
        }
        let repair: RepairStatus =
            serde_json::from_slice(&get("/v1/repair").await.body).expect("JSON");
        repairs.insert(status.answered_by, repair);
    }
    let repairs = repairs.iter().map(|(node, repair)| (*node, repair)).collect();
    StopObstacle::from_repairs(&repairs, in_flight)
}

/// Polls like `kvasir status --wait`, and returns how long that took.
async fn wait(sim: &Sim) -> Duration {
    let (started, mut was_clear) = (Instant::now(), false);
    loop {
        let obstacle = obstacle(sim, started.elapsed()).await;
        if obstacle.is_none() && was_clear {
            return started.elapsed();
        }
        assert!(started.elapsed() < 90 * SECOND, "{obstacle:?}");
        was_clear = obstacle.is_none();
        sleep(SECOND / 2).await;
    }
}

async fn put(client: &HttpClient, key: usize) -> bool {
    let mut request = HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}"));
    request.body = "v".into();
    client.send("n0:8098", request).await.is_ok_and(|response| response.status == 204)
}

async fn fill(sim: &Sim) {
    let write = async |key| assert!(put(&sim.client(10 * SECOND), key).await, "key {key}");
    futures_util::future::join_all((0..KEYS).map(write)).await;
}

/// Heals the network, but leaves host 2 so far away that its repair takes many polls.
fn heal_slowly(sim: &Sim) {
    sim.heal();
    (0..2).for_each(|host| sim.network_faults.set_lag(2, host, SECOND / 5));
}

async fn assert_wait_ends_with_all_keys(sim: &Sim, case: &str) {
    wait(sim).await;
    for key in 0..KEYS {
        let read = sim.replica(2, "b", &key.to_string()).await.expect("it serves");
        assert!(read.found, "{case}: key {key} is missing");
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn wait_outlasts_the_repair_of_writes_whose_hints_were_dropped() {
    for hints in ["hints_max_bytes=1KiB", "hints_max_bytes=0", "hints_max_age=1s"] {
        // With frequent comparisons, one is stuck for the whole outage.
        for interval in ["repair.interval=1h", "repair.interval=100ms"] {
            run(async {
                let sim = cluster(&[&format!("handoff.{hints}"), interval]).await;
                sim.isolate(2);
                fill(&sim).await;
                sleep(8 * SECOND).await;
                heal_slowly(&sim);
                assert_wait_ends_with_all_keys(&sim, &format!("{hints}, {interval}")).await;
            });
        }
    }
}

#[test]
fn wait_knows_of_hints_that_were_dropped_while_a_comparison_was_stuck() {
    run(async {
        let sim =
            cluster(&["handoff.hints_max_bytes=0", "repair.interval=100ms", "http.timeout=500ms"])
                .await;
        let pause = Some(serde_json::json!({"action": "pause"}));
        for host in [1, 2] {
            sim.admin(host, Method::POST, "/v1/repair", pause.clone()).await.expect("a response");
        }
        sim.network_faults.cut(0, 2);
        sleep(SECOND * 6 / 10).await;
        fill(&sim).await;
        // The writes time out long before the comparison does.
        sleep(SECOND).await;
        sim.heal();
        assert_wait_ends_with_all_keys(&sim, "stuck comparison").await;
    });
}

#[test]
fn wait_outlasts_the_repair_of_writes_whose_coordinator_crashed() {
    run(async {
        let mut sim = cluster(&[]).await;
        sim.network_faults.cut(0, 2);
        fill(&sim).await;
        sim.crash(0, Crash::DropAll).await;
        heal_slowly(&sim);
        sim.start(0);
        assert_wait_ends_with_all_keys(&sim, "crash").await;
    });
}

#[test]
fn wait_outlasts_writes_that_have_not_failed_yet() {
    run(async {
        let sim = cluster(&[]).await;
        sim.network_faults.cut(0, 2);
        fill(&sim).await;
        sim.heal();
        assert_wait_ends_with_all_keys(&sim, "short outage").await;
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn wait_is_short_in_a_rolling_restart_under_steady_writes() {
    run(async {
        let mut sim = cluster(&[]).await;
        let client = sim.client(10 * SECOND);
        let load = tokio::task::spawn_local(async move {
            for key in 0..=usize::MAX {
                put(&client, key).await;
                sleep(SECOND / 50).await;
            }
        });
        for host in 0..HOSTS {
            sim.crash(host, Crash::Process).await;
            sleep(SECOND).await;
            sim.start(host);
            sim.wait_until_ready(host).await;
            let waited = wait(&sim).await;
            println!("host {host}: {waited:?}");
            assert!(waited < 8 * SECOND, "host {host}: {waited:?}");
        }
        sleep(10 * SECOND).await;
        assert!(wait(&sim).await < SECOND, "writes alone are no obstacle");
        load.abort();
    });
}

#[test]
fn wait_names_the_remedy_if_anti_entropy_is_off() {
    run(async {
        let sim = cluster(&["repair.enabled=false", "handoff.hints_max_bytes=0"]).await;
        sim.isolate(2);
        fill(&sim).await;
        sleep(8 * SECOND).await;
        sim.heal();
        sleep(30 * SECOND).await;
        let text = obstacle(&sim, SECOND).await.expect("an obstacle").to_string();
        assert!(text.contains("repair.enabled"), "{text}");
    });
}
