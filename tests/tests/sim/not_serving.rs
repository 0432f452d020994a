//! A node that runs but does not serve, because its volume was rolled back. It reports this state,
//! so every node's status counts its replicas as missing, and no request is routed to it first.

use std::time::Duration;

use hyper::Method;
use kvasir_admin_api::{Status, Verdict};
use kvasir_core::gossip::NotServingCause;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use tokio::time::{Instant, sleep};

async fn status(sim: &Sim, host: usize) -> Status {
    let response = sim.admin(host, Method::GET, "/v1/status", None).await.expect("a response");
    serde_json::from_slice(&response.body).expect("a status")
}

async fn put(sim: &Sim, host: usize, key: u32) {
    let mut request = HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}?w=2"));
    request.body = "v".into();
    let http = sim.client(Duration::from_secs(20));
    let response = http.send(&sim.servers()[host], request).await.expect("a response");
    assert_eq!(response.status, 204, "{}", response.text());
}

#[test]
fn rolled_back_node_counts_as_missing_replica() {
    run(async {
        let mut sim = Sim::formed(61, 5, 3, &["repair.rebuild=false"]).await;
        let before = sim.disk(4).image(Crash::KeepAll, 0);
        let id = sim.node_id(4).await;
        for key in 0..40 {
            put(&sim, key as usize % 5, key).await;
        }
        sleep(Duration::from_secs(10)).await;
        assert_eq!(status(&sim, 0).await.safety.verdict, Verdict::Safe);
        sim.crash(4, Crash::Process).await;
        sim.replace_disk(4, before);
        sim.start(4);
        let deadline = Instant::now() + Duration::from_secs(60);
        for host in 0..4 {
            loop {
                let status = status(&sim, host).await;
                let row = status.nodes.iter().find(|row| row.id == id).expect("a row");
                if row.not_serving == Some(NotServingCause::NeedsRebuild) && row.liveness.is_up() {
                    let owned = row.partitions;
                    assert!(owned > 0);
                    assert_eq!(status.partitions.under_replicated, owned);
                    assert_eq!(status.safety.verdict, Verdict::Degraded, "{:?}", status.safety);
                    break;
                }
                assert!(Instant::now() < deadline, "host {host}: {row:?}");
                sleep(Duration::from_millis(200)).await;
            }
        }
        for key in 0..40 {
            put(&sim, key as usize % 4, key).await;
        }
    });
}

/// Fallback replicas have counted toward write quorums, so their node cannot leave until it has
/// delivered them.
#[test]
fn node_with_fallback_replicas_cannot_leave() {
    run(async {
        let mut sim = Sim::formed(62, 5, 3, &[]).await;
        for host in [3, 4] {
            sim.crash(host, Crash::DropAll).await;
        }
        sleep(Duration::from_secs(20)).await;
        for key in 0..40 {
            put(&sim, key as usize % 3, key).await;
        }
        sleep(Duration::from_secs(5)).await;
        let cluster_status = status(&sim, 0).await;
        let fallback = cluster_status
            .nodes
            .iter()
            .find(|row| row.keeps_copies)
            .expect("a node with fallback replicas");
        let leave = |id: &str| serde_json::json!({ "id": id, "kind": "leave", "node": fallback.id, "rebalance": false });
        let path = "/v1/operations";
        let response =
            sim.admin(0, Method::POST, path, Some(leave("l1"))).await.expect("a response");
        assert_eq!(response.status, 409, "{}", response.text());
        assert!(response.text().contains("\"keeps_copies\""), "{}", response.text());
        for host in [3, 4] {
            sim.start(host);
        }
        let deadline = Instant::now() + Duration::from_secs(60);
        while status(&sim, 0).await.nodes.iter().any(|row| row.keeps_copies) {
            assert!(Instant::now() < deadline, "the fallback replicas are not delivered");
            sleep(Duration::from_millis(500)).await;
        }
        // The leave is still refused, but only because the node owns partitions.
        let response =
            sim.admin(0, Method::POST, path, Some(leave("l2"))).await.expect("a response");
        assert!(!response.text().contains("\"keeps_copies\""), "{}", response.text());
    });
}
