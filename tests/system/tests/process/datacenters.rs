//! Six real nodes in two data centers, with three replicas in each. Checks the traffic between
//! them, which requests succeed while one is down, and that they converge afterwards.

use hyper::Method;
use kvasir_tests::check::MinimumActivity;
use kvasir_tests::load::Plan;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::process::{Cluster, Load, run};
use serde_json::{Value, json};

const KEYS: u32 = 40;
/// The number of operations that must complete in each phase.
const OPERATIONS_PER_PHASE: usize = 200;
/// The number of writes whose cross-data-center frames are counted.
const COUNTED_WRITES: usize = 24;
const DATACENTERS: [&str; 6] = ["dc1", "dc1", "dc1", "dc2", "dc2", "dc2"];

async fn metric_sum(cluster: &Cluster, name: &str) -> f64 {
    let mut total = 0.0;
    for node in 0..DATACENTERS.len() {
        total += cluster.metric(node, name).await;
    }
    total
}

/// Writes through each node in turn. Each write must send one frame to the other data center, where
/// one replica forwards it to the rest. More frames are allowed only if the coordinator gave up on
/// a slow forwarder.
async fn check_one_cross_datacenter_frame_per_write(cluster: &Cluster) {
    for number in 0..COUNTED_WRITES {
        let mut put =
            HttpRequest::new(Method::PUT, format!("/v1/kv/counted/{number}?w=each_quorum"));
        put.body = "v".into();
        let stored = cluster.request(number % DATACENTERS.len(), put).await.expect("a response");
        assert_eq!(stored.status, 204, "{}", stored.text());
    }
    let crossed = metric_sum(cluster, "kvasir_coordinator_cross_center_writes_total").await;
    let given_up = metric_sum(cluster, "kvasir_coordinator_relays_given_up_total").await;
    println!(
        "{COUNTED_WRITES} writes crossed over in {crossed} frames, {given_up} forwarders given up"
    );
    let minimum = COUNTED_WRITES as f64;
    assert!((minimum..=minimum + 2.0 * given_up).contains(&crossed), "{crossed} frames");
}

/// Asserts that `each_quorum` requests fail with an error that names the dead data center.
async fn assert_each_quorum_fails(cluster: &Cluster, node: usize) {
    for (method, path) in [
        (Method::PUT, "/v1/kv/check/other?w=each_quorum&timeout=2s"),
        (Method::GET, "/v1/kv/check/key-0?r=each_quorum&timeout=2s"),
    ] {
        let response =
            cluster.request(node, HttpRequest::new(method, path)).await.expect("a response");
        let body: Value = serde_json::from_str(&response.text()).expect("JSON");
        let actual = (response.status, &body["code"], &body["data_centers"]);
        assert_eq!(actual, (503, &json!("quorum_not_reached"), &json!(["dc2"])), "{body}");
    }
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn datacenter_outage_does_not_affect_local_quorum_clients() {
    run(async {
        let mut cluster = Cluster::start_in(&DATACENTERS, &["repair.interval=5s"]).await;
        cluster.form_with(DATACENTERS.len(), json!({ "dc1": 3, "dc2": 3 })).await;
        check_one_cross_datacenter_frame_per_write(&cluster).await;
        let plan = Plan {
            seed: 6,
            clients: 6,
            operations: u32::MAX,
            keys: KEYS,
            read_percent: 40,
            delete_percent: 4,
            token_percent: 60,
            padding: 100,
        };
        let target = LoadTarget {
            servers: cluster.servers()[..3].to_vec(),
            level: "local_quorum".to_string(),
            query: "timeout=10s&sloppy=false".to_string(),
            think_ms: 20,
        };
        let mut load = Load::start(plan, target).await;
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        let killed_ms = load.recorder.now_ms();
        (3..6).for_each(|node| cluster.kill(node));
        assert_each_quorum_fails(&cluster, 0).await;
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        assert_each_quorum_fails(&cluster, 2).await;
        let restarted_ms = load.recorder.now_ms();
        println!(
            "p99 {} ms with both, {} ms with one",
            load.p99_ms(0, killed_ms),
            load.p99_ms(killed_ms, restarted_ms)
        );
        (3..6).for_each(|node| cluster.spawn(node));
        for node in 3..6 {
            cluster.wait_until_ready(node).await;
        }
        load.wait_for_operations(OPERATIONS_PER_PHASE).await;
        load.stop().await;
        cluster.wait_for_hinted_handoff().await;
        let requirements = MinimumActivity {
            operations: 3 * OPERATIONS_PER_PHASE,
            ok_percent: 100,
            settled_keys: KEYS as usize,
        };
        load.finish_and_check(&cluster, requirements).await.assert_no_violations();
    });
}
