//! A member restarts on another machine. A relocate operation records this in the cluster document
//! even if two replicas then share that machine, and every node reports the sharing.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use serde_json::{Value, json};
use tokio::time::Instant;

async fn admin_post(sim: &Sim, host: usize, path: &str, body: &Value) -> (u16, Value) {
    let response =
        sim.admin(host, Method::POST, path, Some(body.clone())).await.expect("a response");
    (response.status, serde_json::from_slice(&response.body).expect("JSON"))
}

async fn admin_get(sim: &Sim, host: usize, path: &str) -> Value {
    let response = sim.admin(host, Method::GET, path, None).await.expect("a response");
    serde_json::from_slice(&response.body).unwrap_or_else(|_| json!(response.text()))
}

/// Retries the operation until gossip has brought the node's new machine to this host.
async fn relocate(sim: &Sim, host: usize, body: &Value) -> Value {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let (status, response) = admin_post(sim, host, "/v1/operations", body).await;
        if status == 200 {
            return response;
        }
        assert_eq!((status, &response["code"]), (409, &json!("place_differs")), "{response}");
        assert!(Instant::now() < deadline, "{response}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn restart_on_machine(sim: &mut Sim, host: usize, machine: &str) {
    sim.crash(host, Crash::DropAll).await;
    sim.set_machine(host, machine);
    sim.start(host);
    sim.wait_until_ready(host).await;
}

fn relocate_request(id: &str, node: &str, machine: &str) -> Value {
    json!({ "id": id, "kind": "relocate", "node": node, "machine": machine })
}

#[test]
fn relocate_records_new_machine_and_reports_sharing() {
    run(async {
        let mut sim = Sim::formed(21, 3, 3, &[]).await;
        let moved = sim.node_id(2).await.to_string();
        let partitions = admin_get(&sim, 0, "/v1/status").await["partitions"]["total"].clone();
        // A relocate is refused until the node itself reports the new machine.
        let request = relocate_request("to-1", &moved, "machine-1");
        let (status, refused) = admin_post(&sim, 0, "/v1/operations", &request).await;
        assert_eq!((status, &refused["code"]), (409, &json!("place_differs")), "{refused}");
        assert_eq!(refused["says"]["machine"], "machine-2");
        restart_on_machine(&mut sim, 2, "machine-1").await;
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let (status, plan) = admin_post(&sim, 0, "/v1/operations?dryRun", &request).await;
            if status == 200 {
                assert_eq!(
                    (&plan["risk"]["level"], &plan["moves"]),
                    (&json!("reduced"), &json!([]))
                );
                break;
            }
            assert!(Instant::now() < deadline, "{plan}");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let done = relocate(&sim, 0, &request).await;
        assert_eq!((&done["state"], &done["endedEpoch"]), (&json!("done"), &json!(2)), "{done}");
        assert_eq!(done["request"], request);
        tokio::time::sleep(Duration::from_secs(5)).await;
        for host in 0..3 {
            let (status, again) = admin_post(&sim, host, "/v1/operations", &request).await;
            assert_eq!((status, &again), (200, &done), "posted again at host {host}");
            let cluster_status = admin_get(&sim, host, "/v1/status").await;
            assert_eq!(cluster_status["cluster"]["epoch"], 2, "no further document");
            assert_eq!(
                cluster_status["partitions"]["sharedMachine"], partitions,
                "{cluster_status}"
            );
            let shared = &cluster_status["sharedMachines"];
            assert_eq!(shared.as_array().map(Vec::len), Some(1), "{shared}");
            assert_eq!(shared[0]["machine"], "machine-1");
            assert_eq!(shared[0]["nodes"].as_array().map(Vec::len), Some(2), "{shared}");
            let page = admin_get(&sim, host, "/metrics").await;
            let row = format!("kvasir_ring_partitions{{state=\"shared_machine\"}} {partitions}");
            assert!(page.as_str().is_some_and(|p| p.lines().any(|l| l == row)), "{row}");
        }
        let other = relocate_request("to-1", &moved, "machine-9");
        let (status, conflict) = admin_post(&sim, 1, "/v1/operations", &other).await;
        assert_eq!((status, &conflict["code"]), (409, &json!("operation_conflict")));
        // The data is served as before.
        let http = sim.client(Duration::from_secs(10));
        let mut put = HttpRequest::new(Method::PUT, "/v1/kv/b/k?w=all");
        put.body = "v".into();
        assert_eq!(http.send("n2:8098", put).await.expect("a response").status, 204);
        // Once the node is on its own machine again, no sharing is reported.
        restart_on_machine(&mut sim, 2, "machine-9").await;
        let relocated = relocate(&sim, 1, &relocate_request("to-9", &moved, "machine-9")).await;
        assert_eq!(relocated["endedEpoch"], 3, "{relocated}");
        let cluster_status = admin_get(&sim, 1, "/v1/status").await;
        assert_eq!(cluster_status.get("sharedMachines"), None, "{cluster_status}");
        assert_eq!(cluster_status["partitions"]["sharedMachine"], 0);
        // Repeating the first operation still returns its original result.
        let (status, again) = admin_post(&sim, 1, "/v1/operations", &request).await;
        assert_eq!((status, &again), (200, &done));
    });
}

#[test]
fn relocate_fails_without_majority_and_succeeds_on_retry() {
    run(async {
        let mut sim = Sim::formed(22, 3, 3, &[]).await;
        let moved = sim.node_id(2).await.to_string();
        restart_on_machine(&mut sim, 2, "machine-7").await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let body = relocate_request("to-7", &moved, "machine-7");
        sim.isolate(0);
        let (status, refused) = admin_post(&sim, 0, "/v1/operations", &body).await;
        assert_eq!((status, &refused["code"]), (503, &json!("no_majority")), "{refused}");
        assert_eq!(admin_get(&sim, 0, "/v1/cluster/document").await["epoch"], 1);
        sim.heal();
        tokio::time::sleep(Duration::from_secs(10)).await;
        let done = relocate(&sim, 0, &body).await;
        assert_eq!(done["endedEpoch"], 2, "{done}");
        let (_, again) = admin_post(&sim, 1, "/v1/operations", &body).await;
        assert_eq!(again["endedEpoch"], 2, "{again}");
        let member =
            &admin_get(&sim, 1, "/v1/cluster/document").await["document"]["members"][&moved];
        assert_eq!(member["machine"], "machine-7");
        assert_eq!(member["weight"], 100, "nothing else changed");
    });
}
