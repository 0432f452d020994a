//! How nodes obtain the cluster document: by discovering each other through one shared name, and
//! after a volume was rolled back. A rolled-back node fetches the newer document, reports the
//! rollback, and serves none of its data.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use serde_json::{Value, json};

async fn epoch(sim: &Sim, host: usize) -> u64 {
    let response = sim.admin(host, Method::GET, "/v1/cluster/document", None).await;
    let document = response.and_then(|a| serde_json::from_slice::<Value>(&a.body).ok());
    document.and_then(|d| d["epoch"].as_u64()).unwrap_or(0)
}

#[test]
fn shared_dns_name_suffices_as_seed() {
    run(async {
        let mut sim = Sim::new(12, 3, &["node.seeds=[\"ring:8099\"]"]);
        sim.set_discovery_name("ring:8099");
        // The name also resolves to the dialing node itself, which must not prevent discovery.
        sim.form(3).await;
        assert_eq!(epoch(&sim, 2).await, 1);
    });
}

#[test]
fn rolled_back_volume_gets_newer_document_and_serves_nothing() {
    run(async {
        let mut sim = Sim::formed(11, 4, 3, &["repair.rebuild=false"]).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let old = sim.disk(1).image(Crash::KeepAll, 1);
        // A leave without rebalancing is refused. Declaring a bucket then advances the document.
        let leaver = sim.node_id(3).await;
        let body = json!({ "id": "leave-3", "kind": "leave", "node": leaver, "rebalance": false });
        let refused =
            sim.admin(0, Method::POST, "/v1/operations", Some(body)).await.expect("a response");
        assert_eq!(
            refused.status,
            422,
            "an owner does not leave without moving: {}",
            refused.text()
        );
        let response =
            sim.admin(0, Method::GET, "/v1/cluster/document", None).await.expect("a response");
        let newest: Value = serde_json::from_slice(&response.body).expect("JSON");
        let mut document = newest["document"].clone();
        document["epoch"] = json!(2);
        document["parentHash"] = newest["hash"].clone();
        document["buckets"]["carts"] = document["defaults"].clone();
        let put = json!({ "parentHash": newest["hash"], "document": document });
        let path = "/v1/cluster/document";
        let response =
            sim.admin(0, Method::PUT, path, Some(put.clone())).await.expect("a response");
        assert_eq!(response.status, 200, "{}", response.text());
        let again = sim.admin(2, Method::PUT, path, Some(put)).await.expect("a response");
        assert_eq!(again.status, 409, "{}", again.text());
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(epoch(&sim, 1).await, 2);
        // Roll back the volume of host 1.
        sim.crash(1, Crash::KeepAll).await;
        sim.replace_disk(1, old);
        sim.start(1);
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert_eq!(epoch(&sim, 1).await, 2, "the newer document is learnt");
        let ready = sim.admin(1, Method::GET, "/readyz", None).await.expect("a response");
        assert_eq!(ready.status, 503, "{}", ready.text());
        assert!(ready.text().contains("rolled back"), "{}", ready.text());
        let http = sim.client(Duration::from_secs(10));
        let read = http
            .send("n1:8098", HttpRequest::new(Method::GET, "/v1/kv/b/k?r=one"))
            .await
            .expect("a response");
        assert_eq!(read.status, 503, "{}", read.text());
        // The node still does not serve after another restart.
        sim.crash(1, Crash::DropAll).await;
        sim.start(1);
        tokio::time::sleep(Duration::from_secs(5)).await;
        let ready = sim.admin(1, Method::GET, "/readyz", None).await.expect("a response");
        assert_eq!(ready.status, 503, "{}", ready.text());
        // The other nodes keep serving.
        let mut put = HttpRequest::new(Method::PUT, "/v1/kv/b/k?w=quorum");
        put.body = "v".into();
        let written = http.send("n0:8098", put).await.expect("a response");
        assert_eq!(written.status, 204, "{}", written.text());
    });
}

#[test]
fn member_finds_its_peers_without_seeds_and_ignores_a_damaged_file() {
    run(async {
        let mut sim = Sim::formed(13, 3, 3, &[]).await;
        let path = std::path::Path::new("data/peers");
        tokio::time::sleep(Duration::from_secs(5)).await;
        let stored = sim.disk(2).content(path).expect("stored addresses");
        sim.set("node.seeds=[]");
        for host in 0..3 {
            sim.crash(host, Crash::KeepAll).await;
        }
        assert!(sim.disk(2).flip_bit(path, 40, 0));
        (0..3).for_each(|host| sim.start(host));
        tokio::time::sleep(Duration::from_secs(10)).await;
        for server in sim.servers() {
            let write = HttpRequest::new(Method::PUT, "/v1/kv/b/k?w=all");
            let response = sim.client(Duration::from_secs(6)).send(&server, write).await.unwrap();
            assert_eq!(response.status, 204, "{}", response.text());
        }
        assert_eq!(sim.disk(2).content(path), Some(stored));

        // Copies of the volumes on other machines look for nobody.
        for host in 0..3 {
            sim.crash(host, Crash::KeepAll).await;
            sim.set_machine(host, &format!("trial-{host}"));
        }
        (0..3).for_each(|host| sim.start(host));
        let before = sim.network_faults.frames();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(sim.network_faults.frames(), before);
    });
}
