//! Concurrent writers on real nodes. No write replaces a value that its writer has not seen, and no
//! value is duplicated.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::process::{Cluster, run};
use serde_json::Value;

use crate::process::timing::responsive_time;

fn put(path: &str, value: &str, token: Option<&str>) -> HttpRequest {
    let mut request = HttpRequest::new(Method::PUT, path);
    request.body = value.to_string().into();
    if let Some(token) = token {
        request.headers.push(("x-kvasir-context", token.to_string()));
    }
    request
}

fn token(response: &HttpResponse) -> String {
    response.header("x-kvasir-context").expect("a token").to_string()
}

async fn write(
    cluster: &Cluster,
    node: usize,
    path: &str,
    value: &str,
    context: Option<&str>,
) -> String {
    let response = cluster.request(node, put(path, value, context)).await.expect("a response");
    assert_eq!(response.status, 204, "{}", response.text());
    token(&response)
}

/// Reads a key and returns the status, the values and the context token.
async fn read(cluster: &Cluster, node: usize, path: &str) -> (u16, BTreeSet<String>, String) {
    let response =
        cluster.request(node, HttpRequest::new(Method::GET, path)).await.expect("a response");
    let values = match response.status {
        200 => BTreeSet::from([response.text()]),
        300 => {
            let list: Vec<Value> = serde_json::from_slice(&response.body).expect("a JSON list");
            let text = |s: &Value| STANDARD.decode(s["value_b64"].as_str()?).ok();
            list.iter()
                .map(|s| String::from_utf8(text(s).expect("base64")).expect("text"))
                .collect()
        }
        other => panic!("node {node}: {other}: {}\n{}", response.text(), cluster.log(node)),
    };
    (response.status, values, token(&response))
}

fn set(values: &[&str]) -> BTreeSet<String> {
    values.iter().map(ToString::to_string).collect()
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn siblings_stay_until_a_writer_has_seen_them() {
    run(async {
        let cluster = Cluster::formed(3, 3, &["workers.count=2"]).await;
        two_blind_writers(&cluster).await;
        write_chain_keeps_unseen_sibling(&cluster).await;
        let cluster = Rc::new(cluster);
        concurrent_blind_writers(&cluster).await;
        interleaved_writers(&cluster).await;
    });
}

async fn two_blind_writers(cluster: &Cluster) {
    let path = "/v1/kv/conflicts/basket";
    write(cluster, 0, path, "milk", None).await;
    write(cluster, 1, path, "bread", None).await;
    for node in 0..3 {
        let (status, values, _) = read(cluster, node, path).await;
        assert_eq!((status, values), (300, set(&["milk", "bread"])), "node {node}");
    }
    let (_, _, merged) = read(cluster, 2, path).await;
    write(cluster, 2, path, "milk and bread", Some(&merged)).await;
    for node in 0..3 {
        let (status, values, _) = read(cluster, node, path).await;
        assert_eq!((status, values), (200, set(&["milk and bread"])), "node {node}");
    }
    println!("two blind writers: 300 with both on each node, one value after the merge");
}

async fn write_chain_keeps_unseen_sibling(cluster: &Cluster) {
    let path = "/v1/kv/conflicts/chain";
    let mut own_token = write(cluster, 0, path, "a0", None).await;
    write(cluster, 0, path, "other", None).await;
    for step in 1..20 {
        own_token = write(cluster, step % 3, path, &format!("a{step}"), Some(&own_token)).await;
        let (_, values, _) = read(cluster, (step + 1) % 3, path).await;
        assert_eq!(values, set(&["other", &format!("a{step}")]), "step {step}");
    }
    println!("a chain of 20 writes on its own token: the other writer's value stayed");
}

async fn concurrent_blind_writers(cluster: &Rc<Cluster>) {
    let path = "/v1/kv/conflicts/crowd";
    let mut writers = Vec::new();
    for writer in 0..64 {
        let cluster = cluster.clone();
        writers.push(tokio::task::spawn_local(async move {
            write(&cluster, 0, path, &format!("w{writer}"), None).await
        }));
    }
    for writer in writers {
        writer.await.expect("a writer ends");
    }
    let all: BTreeSet<String> = (0..64).map(|w| format!("w{w}")).collect();
    for node in 0..3 {
        let (status, values, _) = read(cluster, node, path).await;
        assert_eq!((status, values), (300, all.clone()), "node {node}");
        let stored = cluster.replica(node, "conflicts", b"crowd").await;
        let siblings = stored["siblings"].as_array().expect("a list");
        let dots: BTreeSet<String> = siblings.iter().map(|s| s["dot"].to_string()).collect();
        assert_eq!((siblings.len(), dots.len()), (64, 64), "node {node}");
    }
    println!("64 concurrent blind puts on one node with two workers: 64 siblings, 64 dots");
}

/// In each round, all writers read the key and then write concurrently. Only that round's writes
/// remain as siblings.
async fn interleaved_writers(cluster: &Rc<Cluster>) {
    let path = "/v1/kv/conflicts/interleaved";
    let mut max_siblings = 0;
    write(cluster, 0, path, "start", None).await;
    for round in 0..15 {
        let writers = 1 + round % 5;
        let mut tasks = Vec::new();
        let mut wrote = BTreeSet::new();
        let mut tokens = Vec::new();
        for writer in 0..writers {
            tokens.push(read(cluster, (round + writer) % 3, path).await.2);
        }
        for (writer, token) in tokens.into_iter().enumerate() {
            let (cluster, value) = (cluster.clone(), format!("r{round}w{writer}"));
            wrote.insert(value.clone());
            tasks.push(tokio::task::spawn_local(async move {
                write(&cluster, writer % 3, path, &value, Some(&token)).await
            }));
        }
        for task in tasks {
            task.await.expect("a writer ends");
        }
        let (_, values, _) = read(cluster, round % 3, path).await;
        assert_eq!(values, wrote, "round {round}");
        max_siblings = max_siblings.max(values.len());
    }
    println!("interleaved writers with tokens: at most {max_siblings} siblings with 5 at once");
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn quorum_survives_one_failure_and_reports_acks_after_two() {
    run(async {
        let mut cluster = Cluster::formed(3, 3, &[]).await;
        let path = |key: usize| format!("/v1/kv/down/key-{key}");
        let mut statuses: BTreeMap<&str, u32> = BTreeMap::new();
        for key in 0..50 {
            write(&cluster, key % 3, &path(key), "before", None).await;
        }
        cluster.kill(2);
        for key in 0..50 {
            let node = key % 2;
            let (_, values, context) = read(&cluster, node, &path(key)).await;
            assert_eq!(values, set(&["before"]));
            write(&cluster, node, &path(key), "after", Some(&context)).await;
            let (_, values, _) = read(&cluster, 1 - node, &path(key)).await;
            assert_eq!(values, set(&["after"]));
            *statuses.entry("one down: reads and writes").or_default() += 3;
        }
        cluster.kill(1);
        let mut slowest = Duration::ZERO;
        for key in 0..20 {
            let (is_write, level) = if key % 2 == 0 { (true, "w") } else { (false, "r") };
            let target = format!("{}?{level}=quorum&sloppy=false&timeout=2s", path(key));
            let request = match is_write {
                true => put(&target, "alone", None),
                false => HttpRequest::new(Method::GET, target.as_str()),
            };
            let (response, took) = responsive_time(&cluster, cluster.request(0, request)).await;
            let response = response.expect("a response");
            slowest = slowest.max(took);
            assert_eq!(response.status, 503, "{target}: {}", response.text());
            let problem: Value = serde_json::from_slice(&response.body).expect("a problem");
            // `acks` may be 0, because the local replica counts only once it has synced, and the
            // error response does not wait for the sync.
            let acks = problem["acks"].as_u64().expect("a count");
            assert!(acks <= 1 && problem["required"] == 2, "{problem}");
            match is_write {
                true => assert_eq!(problem["may_be_stored"], true, "{problem}"),
                false => assert!(problem.get("may_be_stored").is_none(), "{problem}"),
            }
            *statuses.entry("two down: 503 with acks and required").or_default() += 1;
        }
        assert!(slowest < Duration::from_millis(2_500), "the deadline was 2 s: {slowest:?}");
        let read_one_path = format!("{}?r=one", path(1));
        assert_eq!(read(&cluster, 0, &read_one_path).await.1, set(&["after"]));
        println!("{statuses:?}, slowest refusal {slowest:?}");
    });
}
