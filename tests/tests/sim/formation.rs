//! The first moments of a new cluster.

use std::time::Duration;

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_admin_api::{Status, Verdict};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use tokio::time::sleep;

/// Three hosts, with a slow link between the last two.
fn with_slow_link(lag_ms: u64) -> Sim {
    let sim = Sim::new(1, 3, &[]);
    for (from, to) in [(1, 2), (2, 1)] {
        sim.network_faults.set_lag(from, to, Duration::from_millis(lag_ms));
    }
    sim
}

/// Returns the status of an atomic write that is sent as soon as all nodes are ready.
async fn first_atomic_write(planted: Planted, lag_ms: u64) -> u16 {
    let mut sim = with_slow_link(lag_ms);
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
        assert_eq!(run(first_atomic_write(Planted::default(), lag_ms)), 204, "{lag_ms} ms");
    }
    assert_eq!(run(first_atomic_write(Planted::bug(Bug::ReadyBeforeVoting), 800)), 503);
}

/// `kvasir init` returns on this condition.
#[test]
fn status_says_started_only_once_all_members_are_ready() {
    run(async {
        let mut sim = with_slow_link(1_500);
        sim.init(3, 3).await;
        let mut was_safe_before = false;
        for _ in 0..1_000 {
            let response = sim.admin(0, Method::GET, "/v1/status", None).await.expect("a response");
            let status: Status = serde_json::from_slice(&response.body).expect("a status");
            if status.has_started() {
                for host in 0..3 {
                    let probe = sim.admin(host, Method::GET, "/readyz", None).await;
                    assert_eq!(probe.expect("a response").status, 200, "host {host}");
                }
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
