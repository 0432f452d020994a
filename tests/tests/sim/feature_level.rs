//! The feature level rises once every member confirms it, and never otherwise. Nodes of an older
//! version are in `tests/system/tests/process/upgrade/`.

use std::path::Path;
use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_storage::{OpenError, meta};
use kvasir_tests::sim::{Sim, run};
use serde_json::{Value, json};

const HOLD: &str = "node.feature_level_max=9";
const RELEASE: &str = "node.feature_level_max=null";
const DOCUMENT: &str = "/v1/cluster/document";

async fn call(sim: &Sim, host: usize, method: Method, path: &str, body: Option<Value>) -> Value {
    let response = sim.admin(host, method, path, body).await.expect("a response");
    serde_json::from_slice(&response.body).expect("JSON")
}

/// Waits for longer than a raise takes, then checks the hosts' status, metric and volume.
async fn assert_level(sim: &Sim, hosts: std::ops::Range<usize>, level: u8, blockers: Value) {
    tokio::time::sleep(Duration::from_secs(30)).await;
    for host in hosts {
        let status = call(sim, host, Method::GET, "/v1/status", None).await;
        let expected = json!({"current": level, "supported": 10, "heldBackBy": blockers});
        assert_eq!(status["featureLevel"], expected);
        assert_eq!(sim.metric(host, "kvasir_ring_feature_level").await, f64::from(level));
        // This is how a node of level 9 opens its volume.
        match meta::load_versioned(sim.disk(host), Path::new("data/member"), 9) {
            Ok(Some(_)) => assert_eq!(level, 9),
            Err(OpenError::NewerVersion { found, .. }) => assert_eq!(found, u32::from(level)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn level_waits_for_members_that_are_unheard_of_held_or_cut_off() {
    run(async {
        let mut sim = Sim::formed(1, 3, 3, &[HOLD]).await;
        let last = sim.node_id(2).await;
        for host in 0..3 {
            sim.crash(host, Crash::DropAll).await;
        }
        sim.set(RELEASE);
        (0..2).for_each(|host| sim.start(host));
        assert_level(&sim, 0..2, 9, json!([{"node": last, "why": "unconfirmed"}])).await;

        sim.set(HOLD);
        sim.start(2);
        assert_level(&sim, 0..3, 9, json!([{"node": last, "why": "held"}])).await;

        sim.crash(2, Crash::DropAll).await;
        sim.isolate(2);
        sim.set(RELEASE);
        sim.start(2);
        assert_level(&sim, 0..2, 9, json!([{"node": last, "why": "unconfirmed"}])).await;

        sim.heal();
        assert_level(&sim, 0..3, 10, json!([])).await;
    });
}

#[test]
fn new_cluster_starts_at_the_latest_level_and_a_late_hold_does_not_lower_it() {
    run(async {
        let mut sim = Sim::formed(2, 3, 3, &[]).await;
        sim.crash(0, Crash::DropAll).await;
        sim.set(HOLD);
        sim.start(0);
        sim.wait_until_ready(0).await;
        assert_level(&sim, 0..3, 10, json!([])).await;
        assert_eq!(sim.metric(0, "kvasir_ring_epoch").await, 1.0);
    });
}

#[test]
fn new_cluster_with_a_hold_below_the_oldest_level_starts_at_that_level() {
    run(async {
        let sim = Sim::formed(4, 1, 1, &["node.feature_level_max=8"]).await;
        let node = sim.node_id(0).await;
        assert_level(&sim, 0..1, 9, json!([{"node": node, "why": "held"}])).await;
    });
}

#[test]
fn edited_document_cannot_change_the_level_and_need_not_name_it() {
    for (setting, level, other) in [(HOLD, 9, 10), (RELEASE, 10, 9)] {
        run(async {
            let sim = Sim::formed(3, 3, 3, &[setting]).await;
            let newest = call(&sim, 0, Method::GET, DOCUMENT, None).await;
            let mut put = json!({"parentHash": newest["hash"], "document": newest["document"]});
            put["document"]["epoch"] = 2.into();
            put["document"]["parentHash"] = newest["hash"].clone();
            put["document"]["featureLevel"] = other.into();
            let refused = call(&sim, 0, Method::PUT, DOCUMENT, Some(put.clone())).await;
            assert_eq!(refused["rule"], "feature_level_changed", "{refused}");

            put["document"].as_object_mut().unwrap().remove("featureLevel");
            assert_eq!(call(&sim, 0, Method::PUT, DOCUMENT, Some(put)).await["epoch"], 2);
            assert_eq!(sim.metric(0, "kvasir_ring_feature_level").await, f64::from(level));
        });
    }
}
