//! Changes of the replication factors, and of members' locations, on complete nodes.

use std::time::Duration;

use hyper::Method;
use kvasir_admin_api::Status;
use kvasir_core::ring::Partition;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{
    Scenario, Sim, atomic, campaign, has_fresh_seeds, owned_slots, run, seeds,
};
use serde_json::{Value, json};
use tokio::time::sleep;

#[test]
#[ignore = "long simulation: tests/run slow"]
fn plain_requests_keep_their_guarantees_through_every_shape() {
    let summary = campaign::run_campaign(seeds(0..2), Scenario::reshaping);
    summary.assert_no_failures();
    assert!(has_fresh_seeds() || (summary.erased > 0 && summary.moved > 0));
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn locks_and_counters_are_linearizable_through_every_shape() {
    for seed in seeds(0..1) {
        let report =
            run(atomic::run(&Scenario { redis: true, strict: true, ..Scenario::reshaping(seed) }));
        assert!(report.violations.is_empty(), "seed {seed}: {}", report.violations[0]);
        println!("seed {seed}: {report:?}");
        assert!(has_fresh_seeds() || (report.outcomes[0] > 1_000 && report.erased > 0));
    }
}

fn replicas(id: &str, first: u32, second: u32) -> Value {
    json!({"id": id, "kind": "replicas", "replication": {"dc1": first, "dc2": second}})
}

async fn keys_on(sim: &Sim, host: usize) -> u64 {
    sim.partition_stats(host, Partition { k: 0, index: 0 }).await.keys
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn no_request_fails_and_removed_replicas_are_erased() {
    run(async {
        // Without anti-entropy, only the operations can bring the keys to their new owners.
        let mut sim = Sim::new(1, 5, &["repair.enabled=false"]);
        (3..5).for_each(|host| sim.set_datacenter(host, "dc2"));
        sim.form_first(1, 1).await;
        sleep(Duration::from_secs(5)).await;
        for host in 1..5 {
            sim.run_operation(
                0,
                json!({"id": host.to_string(), "kind": "join", "node": sim.node_id(host).await}),
            )
            .await;
            sim.wait_until_ready(host).await;
        }
        let (client, mut keys) = (sim.client(Duration::from_secs(5)), 0);
        for (id, first, second) in [("a", 3, 0), ("b", 3, 2), ("c", 0, 2)] {
            assert_eq!(sim.submit_operation(0, replicas(id, first, second)).await.0, 200);
            while sim.operation_status(0, id).await["state"] == "running" {
                for (method, key, status) in
                    [(Method::PUT, keys, 204), (Method::GET, keys / 2, 200)]
                {
                    let request = HttpRequest::new(method, format!("/v1/kv/b/{key}?sloppy=false"));
                    let response = client
                        .send(&sim.servers()[keys as usize % 5], request)
                        .await
                        .expect("a response");
                    assert_eq!(response.status, status, "{}", response.text());
                }
                keys += 1;
                sleep(Duration::from_millis(23)).await;
            }
        }
        sleep(Duration::from_secs(5)).await;
        for (host, expected) in [0, 0, 0, keys, keys].into_iter().enumerate() {
            assert_eq!(keys_on(&sim, host).await, expected, "host {host}");
        }
    });
}

#[test]
fn changed_location_is_reported_until_an_update_applies_it() {
    run(async {
        let mut sim = Sim::formed(1, 2, 1, &[]).await;
        let restart_in = async |sim: &mut Sim, datacenter| {
            sim.crash(1, Crash::KeepAll).await;
            sim.set_datacenter(1, datacenter);
            sim.start(1);
            sleep(Duration::from_secs(5)).await;
            let status = sim.admin(0, Method::GET, "/v1/status", None).await.expect("a response");
            serde_json::from_slice::<Status>(&status.body).expect("a status").next
        };
        let update = json!({"id": "u", "kind": "update"});
        assert!(
            restart_in(&mut sim, "elsewhere").await.expect("advice").text.contains("elsewhere")
        );
        assert_eq!(sim.submit_operation(0, update.clone()).await.1["code"], "place_differs");

        sim.set("node.weight=300");
        sim.set("node.rack=r2");
        let advice = restart_in(&mut sim, "dc1").await.expect("advice");
        assert_eq!(advice.command.as_deref(), Some("kvasir ring apply update"));
        sim.run_operation(0, update).await;
        let (document, node) = (sim.document(0).expect("a member"), sim.node_id(1).await);
        assert_eq!(
            (owned_slots(&document, node).0 * 4, &*document.members[&node].rack),
            (document.table.len() * 3, "r2")
        );
        assert_eq!(restart_in(&mut sim, "dc1").await, None);
    });
}
