//! Bucket settings can be declared through any node and apply on all of them. They survive crashes,
//! can be changed concurrently, and cannot be changed without a majority.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};
use serde_json::{Value, json};

async fn send(sim: &Sim, host: usize, method: Method, path: &str, body: &str) -> HttpResponse {
    let mut request = HttpRequest::new(method, path);
    request.body = body.to_string().into();
    let client = sim.client(Duration::from_secs(30));
    client.send(&format!("n{host}:8098"), request).await.expect("a response")
}

async fn put_settings(sim: &Sim, host: usize, bucket: &str, change: Value) -> HttpResponse {
    send(sim, host, Method::PUT, &format!("/v1/buckets/{bucket}"), &change.to_string()).await
}

async fn settings(sim: &Sim, host: usize, bucket: &str) -> Value {
    let response = send(sim, host, Method::GET, &format!("/v1/buckets/{bucket}"), "").await;
    assert_eq!(response.status, 200, "{}", response.text());
    serde_json::from_slice(&response.body).expect("JSON")
}

#[test]
fn settings_apply_on_every_node_and_survive_crashes() {
    run(async {
        let mut sim = Sim::formed(41, 5, 3, &[]).await;
        let put = put_settings(&sim, 3, "sessions", json!({"ttl": 20, "w": "all"})).await;
        assert_eq!(put.status, 200, "{}", put.text());
        tokio::time::sleep(Duration::from_secs(5)).await;
        for host in 0..5 {
            let bucket_info = settings(&sim, host, "sessions").await;
            assert_eq!(
                (&bucket_info["declared"], &bucket_info["epoch"]),
                (&json!(true), &json!(2)),
                "{host}"
            );
            assert_eq!(bucket_info["settings"]["ttl"], 20);
        }
        for host in 0..5 {
            sim.crash(host, Crash::DropAll).await;
        }
        for host in 0..5 {
            sim.start(host);
        }
        for host in 0..5 {
            sim.wait_until_ready(host).await;
            assert_eq!(settings(&sim, host, "sessions").await["settings"]["w"], "all");
        }
        // A write without options uses the bucket's settings, whichever node receives it.
        for host in 0..5 {
            let path = format!("/v1/kv/sessions/k{host}");
            let written = send(&sim, host, Method::PUT, &path, "v").await;
            assert_eq!(written.status, 204, "{}", written.text());
            let acks = written.header("x-kvasir-acks").expect("an acks header").to_string();
            assert_eq!(acks.split(';').next().unwrap().split(',').count(), 3, "{acks}");
        }
        let path = "/v1/kv/sessions/k0";
        let read = send(&sim, 1, Method::GET, path, "").await;
        assert_eq!((read.status, read.header("x-kvasir-ttl")), (200, Some("20s")));
        tokio::time::sleep(Duration::from_secs(21)).await;
        assert_eq!(send(&sim, 2, Method::GET, path, "").await.status, 404);
        let other = send(&sim, 1, Method::PUT, "/v1/kv/other/k", "v").await;
        assert_eq!(other.status, 204);
        let read = send(&sim, 1, Method::GET, "/v1/kv/other/k", "").await;
        assert_eq!(read.header("x-kvasir-ttl"), None, "other buckets are as before");
    });
}

#[test]
fn concurrent_changes_of_different_settings_all_apply() {
    run(async {
        let sim = Sim::formed(42, 3, 3, &[]).await;
        let (one, two, three) = tokio::join!(
            put_settings(&sim, 0, "b", json!({"ttl": 60})),
            put_settings(&sim, 1, "b", json!({"r": "one"})),
            put_settings(&sim, 2, "b", json!({"sloppy": false})),
        );
        for response in [one, two, three] {
            assert_eq!(response.status, 200, "{}", response.text());
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        for host in 0..3 {
            let bucket_info = settings(&sim, host, "b").await;
            let expected = json!({"r": "one", "w": "quorum", "durability": "group",
                "sloppy": false, "ttl": 60, "mode": "siblings", "atomic": "conditional"});
            assert_eq!(bucket_info["settings"], expected, "host {host}");
        }
    });
}

#[test]
fn declared_mode_is_fixed_on_every_node() {
    run(async {
        let sim = Sim::formed(43, 3, 3, &[]).await;
        assert_eq!(put_settings(&sim, 0, "b", json!({})).await.status, 200);
        for host in 0..3 {
            let refused = put_settings(&sim, host, "b", json!({"mode": "lastWriteWins"})).await;
            assert_eq!(refused.status, 409, "{}", refused.text());
            assert!(refused.text().contains("bucket_mode_fixed"), "{}", refused.text());
        }
        assert_eq!(settings(&sim, 1, "b").await["epoch"], 2);
    });
}

#[test]
fn settings_change_fails_without_majority_and_succeeds_on_retry() {
    run(async {
        let mut sim = Sim::formed(44, 3, 3, &[]).await;
        sim.crash(1, Crash::DropAll).await;
        sim.crash(2, Crash::DropAll).await;
        let change = json!({"ttl": 9});
        let path = "/v1/buckets/b?timeout=15s";
        let refused = send(&sim, 0, Method::PUT, path, &change.to_string()).await;
        assert_eq!(refused.status, 503, "{}", refused.text());
        let problem: Value = serde_json::from_slice(&refused.body).expect("JSON");
        assert_eq!(problem["code"], "no_majority");
        assert!(problem["may_be_chosen"].is_boolean(), "{problem}");
        assert_eq!(settings(&sim, 0, "b").await["declared"], false);
        let written = send(&sim, 0, Method::PUT, "/v1/kv/b/k?w=one", "v").await;
        assert_eq!(written.status, 204, "data needs no majority: {}", written.text());
        sim.start(1);
        sim.wait_until_ready(1).await;
        let repeated = send(&sim, 0, Method::PUT, path, &change.to_string()).await;
        assert_eq!(repeated.status, 200, "{}", repeated.text());
        assert_eq!(settings(&sim, 0, "b").await["settings"]["ttl"], 9);
    });
}
