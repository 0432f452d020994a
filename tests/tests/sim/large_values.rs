//! Large values move only where they are needed, and requests wait for the memory to hold them.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::Planted;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::run;
use serde_json::{Value, json};

use crate::sim::database::{Database, sleep_secs};
use crate::sim::large_collections::total;

const SENT: &str = "kvasir_peer_sent_bytes_total";

async fn cluster(hosts: usize, settings: &[&str]) -> Database {
    let settings = [settings, &["repair.enabled=false"]].concat();
    Database::new(1, (hosts, hosts), &settings, Planted::default()).await
}

/// Stores `bytes` under each of the keys `k0`, `k1` and so on.
async fn fill(database: &Database, keys: usize, bytes: usize) {
    for key in 0..keys {
        let reply = database.command(0, &format!("SET k{key} {}", "v".repeat(bytes))).await;
        assert_eq!(reply, "OK");
    }
    sleep_secs(1).await;
}

#[test]
fn size_and_existence_are_read_without_moving_the_value() {
    run(async {
        const BYTES: usize = 900_000;
        let database = &cluster(5, &[]).await;
        fill(database, 1, BYTES).await;
        let path = "/v1/kv/redis-0/k0";
        let get = database.http(0, Method::GET, path, "").await;
        let before = total(database, SENT).await;
        let commands = ["EXISTS k0", "TYPE k0", "STRLEN k0", "TTL k0", "PEXPIRETIME k0"];
        for host in 0..5 {
            let replies = database.pipeline(host, &commands.map(String::from)).await;
            assert_eq!(replies, ["1", "string", "900000", "-1", "-1"]);
            let head = database.http(host, Method::HEAD, path, "").await;
            assert_eq!((head.status, head.header("content-length")), (200, Some("900000")));
            for name in ["etag", "content-type", "x-kvasir-context", "x-kvasir-owners"] {
                assert_eq!(head.header(name), Some(get.header(name).expect(name)), "{name}");
            }
        }
        let sent = total(database, SENT).await - before;
        assert!(sent < BYTES as f64 / 10.0, "{sent} bytes were sent");
    });
}

#[test]
fn reads_beyond_the_memory_for_values_wait_and_succeed() {
    run(async {
        let (keys, bytes) = (24, 2 << 20);
        let database = &cluster(4, &["http.answers_max_bytes=34MiB", "workers.count=1"]).await;
        fill(database, keys, bytes).await;
        let lengths = Vec::from_iter((0..keys).map(|key| format!("STRLEN k{key}")));
        for host in 0..4 {
            for key in 0..4 {
                let get =
                    database.http(host, Method::GET, &format!("/v1/kv/redis-0/k{key}"), "").await;
                assert_eq!((get.status, get.body.len()), (200, bytes));
                assert_eq!(database.command(host, &format!("GET k{key}")).await.len(), bytes);
            }
            let all = [&lengths[..], &lengths[..]].map(|all| database.pipeline(host, all));
            assert_eq!(join_all(all).await.concat(), vec![bytes.to_string(); 2 * keys]);
        }
        let get = async |key: usize| {
            let (http, path) = (
                database.client(Duration::from_secs(30)),
                format!("/v1/kv/redis-0/k{}", key % keys),
            );
            let head = HttpRequest::new(Method::HEAD, path);
            http.send(&database.servers()[0], head).await.expect("a response").status
        };
        assert_eq!(join_all((0..3 * keys).map(get)).await, vec![200; 3 * keys]);
        assert!(total(database, r#"kvasir_memory_pool_waits_total{pool="reads"}"#).await > 0.0);
        assert_eq!(total(database, r#"kvasir_memory_pool_bytes{pool="reads"}"#).await, 0.0);
    });
}

#[test]
fn batches_beyond_the_response_budget_take_turns() {
    run(async {
        let database = &cluster(3, &["http.answers_max_bytes=2MiB", "workers.count=1"]).await;
        fill(database, 30, 100_000).await;
        let read = |key| json!({ "op": "get", "bucket": "redis-0", "key": format!("k{key}") });
        let batch = &Value::from_iter((0..30).map(read)).to_string();
        let send = async |_| database.json(0, Method::POST, "/v1/batch", batch).await;
        for results in join_all((0..4).map(send)).await {
            let statuses = results.as_array().expect("results").iter().map(|one| &one["status"]);
            assert_eq!(Vec::from_iter(statuses), [200; 30]);
        }
    });
}

#[test]
fn removal_beyond_the_response_budget_returns_its_value_or_leaves_it() {
    run(async {
        let (keys, bytes) = (48, 1_000_000);
        let database = &cluster(5, &["http.answers_max_bytes=2MiB", "workers.count=1"]).await;
        database.for_each_number(0, keys, &format!("SETRANGE k# {} x", bytes - 1)).await;
        let removals = Vec::from_iter((0..keys).map(|key| format!("GETDEL k{key}")));
        let mut refused = 0;
        for (removal, reply) in removals.iter().zip(database.pipeline(0, &removals).await) {
            let is_refused = reply.starts_with("-TRYAGAIN nothing was stored");
            assert!(is_refused || reply.len() == bytes, "{removal}: {reply:.200}");
            let again = database.command(0, removal).await;
            assert_eq!(again.len(), if is_refused { bytes } else { 0 }, "{removal}: {again:.200}");
            refused += usize::from(is_refused);
        }
        assert!((1..keys).contains(&refused), "{refused} were refused");
    });
}

#[test]
fn forwarded_removal_waits_for_the_memory_of_its_result() {
    run(async {
        let (keys, bytes) = (24, 3_000_000);
        let database = &cluster(8, &["workers.count=1"]).await;
        for key in 0..keys {
            database.command(0, &format!("SETRANGE k{key} {} x", bytes - 1)).await;
        }
        let values = database.for_each_number(0, keys, "GETDEL k#").await;
        assert_eq!(Vec::from_iter(values.iter().map(String::len)), vec![bytes; keys]);
        assert!(total(database, r#"kvasir_memory_pool_waits_total{pool="forwarded"}"#).await > 0.0);
        assert_eq!(total(database, r#"kvasir_memory_pool_bytes{pool="forwarded"}"#).await, 0.0);
    });
}

/// Writes large values while a node is down, and checks that it gets them without a read.
async fn check_catch_up(settings: &[&str]) -> Database {
    let (keys, bytes) = (20, 2_200_000);
    let mut database = Database::new(1, (3, 3), settings, Planted::default()).await;
    database.crash(2, Crash::Process).await;
    sleep_secs(15).await;
    fill(&database, keys, bytes).await;
    database.start(2);
    sleep_secs(60).await;
    for key in 0..keys {
        let path = format!("/v1/kv/redis-0/k{key}?r=one");
        assert_eq!(database.http(2, Method::GET, &path, "").await.body.len(), bytes, "k{key}");
    }
    database
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn hints_for_large_values_are_delivered_one_at_a_time() {
    run(async {
        let database = &check_catch_up(&["repair.enabled=false", "handoff.rate=64MiB"]).await;
        // Sent at once, they would overfill the queue to the owner, or its quota for hints.
        for metric in ["kvasir_peer_queue_full_total", "kvasir_peer_overloaded_total"] {
            assert_eq!(total(database, metric).await, 0.0, "{metric}");
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn anti_entropy_repairs_large_values() {
    run(async {
        let database = &check_catch_up(&["handoff.hints_max_age=1s", "repair.interval=5s"]).await;
        assert!(total(database, "kvasir_repair_keys_total").await > 0.0);
    });
}
