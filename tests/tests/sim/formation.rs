//! The first moments of a new cluster.

use std::time::Duration;

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};

/// Forms a cluster with one slow link, and returns the status of an atomic write that is sent as
/// soon as all nodes are ready.
async fn first_atomic_write(planted: Planted, lag_ms: u64) -> u16 {
    let mut sim = Sim::new(1, 3, &[]);
    sim.planted = planted;
    for peer in [1, 2] {
        sim.network_faults.set_lag(3 - peer, peer, Duration::from_millis(lag_ms));
    }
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
