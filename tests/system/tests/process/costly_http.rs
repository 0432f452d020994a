//! HTTP and admin requests that amplify work or response size. Each must be served or rejected
//! within 1 GiB of memory, without stalling another client on the same worker.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir_core::redis::json::MEDIA_TYPE;
use kvasir_tests::load::http::{HttpClient, HttpRequest, TcpDial};
use kvasir_tests::process::cgroup::Cgroup;
use kvasir_tests::process::{Cluster, TIMEOUT, run};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::process::timing::cpu_time;

const MEMORY_MAX: u64 = 1 << 30;
/// The target is 100 ms in a release build. This allows for a debug build on a slow machine.
const WAIT_MAX: Duration = Duration::from_secs(2);

struct Case {
    name: &'static str,
    request: HttpRequest,
    status: u16,
}

fn case(name: &'static str, (method, path): (Method, &str), body: String, status: u16) -> Case {
    Case {
        name,
        request: HttpRequest { body: body.into(), ..HttpRequest::new(method, path) },
        status,
    }
}

fn with_header(mut case: Case, name: &'static str, value: &str) -> Case {
    case.request.headers.push((name, value.to_owned()));
    case
}

fn json_array(item: &str, count: usize) -> String {
    format!("[{}]", vec![item; count].join(","))
}

fn client_cases() -> Vec<Case> {
    let batch = |name, item: &str, count| {
        case(name, (Method::POST, "/v1/batch?timeout=20s"), json_array(item, count), 200)
    };
    let get = |name, path, status| case(name, (Method::GET, path), String::new(), status);
    let set = format!(r#"{{"type":"set","value":{}}}"#, json_array(r#""""#, 5_000_000));
    let put_set = case("a set of empty members", (Method::PUT, "/v1/kv/redis-0/s"), set, 413);
    let tags = vec![r#""a""#; 20_000].join(",");
    let lock = json!({"buckets": Vec::from_iter((0..8_000).map(|n| n.to_string())), "source": {}});
    vec![
        batch("reads of one large key", r#"{"op":"get","bucket":"b","key":"large"}"#, 1_000),
        batch("reads of large siblings", r#"{"op":"get","bucket":"b","key":"many"}"#, 1_000),
        batch("reads of a large set", r#"{"op":"get","bucket":"redis-0","key":"set"}"#, 1_000),
        batch("a long unknown field", &format!(r#"{{"{}":1}}"#, "x".repeat(8_000_000)), 1),
        get("siblings as base64", "/v1/kv/b/many", 300),
        with_header(get("siblings as parts", "/v1/kv/b/many", 300), "accept", "multipart/mixed"),
        with_header(get("many tags", "/v1/kv/b/small", 200), "if-none-match", &tags),
        get("a listing with values", "/v1/kv?values=true&limit=10000", 200),
        get("a huge limit", "/v1/kv/b?limit=1000000000000", 400),
        with_header(put_set, "content-type", MEDIA_TYPE),
        case("a lock of many buckets", (Method::PUT, "/v1/restores/9"), lock.to_string(), 400),
    ]
}

fn admin_cases() -> Vec<Case> {
    let document =
        format!(r#"{{"parentHash":"","document":{}}}"#, json_array(r#"{"":0}"#, 2_300_000));
    let init = format!(
        r#"{{"clusterName":"c","replication":{{}},"nodes":{}}}"#,
        json_array(r#""""#, 5_000_000)
    );
    let reads = json_array(r#"{"op":"get","bucket":"b","key":"many"}"#, 1_000);
    vec![
        case("a document of tiny objects", (Method::PUT, "/v1/cluster/document"), document, 413),
        case("a cluster of many nodes", (Method::POST, "/v1/cluster/init"), init, 413),
        case("a large replica", (Method::GET, "/v1/replica/b/many"), String::new(), 200),
        case("a batch for the console", (Method::POST, "/v1/data/batch"), reads, 200),
    ]
}

async fn fill(cluster: &Cluster) {
    let put = |path, body| case("a write", (Method::PUT, path), body, 204);
    let members = Vec::from_iter((0..45_000).map(|member| member.to_string()));
    let set = put("/v1/kv/redis-0/set", json!({"type": "set", "value": members}).to_string());
    let mut writes = vec![
        case("a database", (Method::PUT, "/v1/buckets/redis-0"), String::new(), 200),
        with_header(set, "content-type", MEDIA_TYPE),
        put("/v1/kv/b/small", "v".to_owned()),
        put("/v1/kv/b/large", "v".repeat(16_000_000)),
    ];
    writes.extend((0..16).map(|n| put("/v1/kv/b/many", format!("{n}{}", "v".repeat(1_000_000)))));
    for Case { name, request, status } in writes {
        let response = cluster.request(0, request).await.expect("a response");
        assert_eq!(response.status, status, "{name}: {}", response.text());
    }
}

/// Returns another client's longest wait while `work` runs, in the node's CPU time.
async fn longest_wait(cluster: &Cluster, work: impl Future<Output = ()>) -> Duration {
    let (done, other_client) = (Cell::new(false), Cluster::new_client());
    let costly = async {
        work.await;
        done.set(true);
    };
    let probing = async {
        let mut longest = Duration::ZERO;
        while !done.get() {
            let probe =
                other_client.send(&cluster.nodes[0].http, HttpRequest::new(Method::GET, "/"));
            let (response, waited) = cpu_time(cluster.pid(0), probe).await;
            response.expect("a response");
            longest = longest.max(waited);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        longest
    };
    tokio::join!(costly, probing).1
}

fn peak_memory(cluster: &Cluster) -> u64 {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(0))).expect("the node runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok()).expect("VmHWM in kB")
        << 10
}

async fn filled_node() -> (Cluster, Option<Cgroup>) {
    let cluster = Cluster::formed(1, 1, &["workers.count=1", "http.value_max_bytes=16MiB"]).await;
    let limit = Cgroup::limit_process(cluster.pid(0), MEMORY_MAX);
    fill(&cluster).await;
    (cluster, limit)
}

async fn check(cluster: &Cluster, server: &str, Case { name, request, status }: Case) {
    let exchange = async {
        let response = HttpClient::new(Rc::new(TcpDial), 2 * TIMEOUT).send(server, request).await;
        let response = response.unwrap_or_else(|error| panic!("{name}: {error:?}"));
        assert_eq!(response.status, status, "{name}: {:.300}", response.text());
        assert!(response.body.len() < 56 << 20, "{name}: {} bytes", response.body.len());
    };
    check_during(cluster, name, exchange).await;
}

async fn check_during(cluster: &Cluster, name: &str, work: impl Future<Output = ()>) {
    let (wait, peak) = (longest_wait(cluster, work).await, peak_memory(cluster));
    println!("{name}: another client waited {wait:?}; peak memory {} MiB", peak >> 20);
    assert!(wait < WAIT_MAX && peak < MEMORY_MAX, "{name}");
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn costly_http_and_admin_requests_have_bounded_impact() {
    run(async {
        let (cluster, _limit) = filled_node().await;
        let node = &cluster.nodes[0];
        for (server, cases) in [(&node.http, client_cases()), (&node.admin, admin_cases())] {
            for case in cases {
                check(&cluster, server, case).await;
            }
        }
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn costly_http_reads_of_one_key_have_bounded_impact() {
    run(async {
        let (cluster, _limit) = filled_node().await;
        let server = &cluster.nodes[0].http;
        for path in ["/v1/kv/b/large", "/v1/kv/b/many", "/v1/kv/redis-0/set"] {
            let request = format!("GET {path}?timeout=60s HTTP/1.1\r\nHost: {server}\r\n\r\n");
            // Each client keeps its connection, and reads only the status.
            let read = async |_| {
                let (mut stream, mut line) = (TcpStream::connect(server).await.unwrap(), [0; 12]);
                stream.write_all(request.as_bytes()).await.unwrap();
                stream.read_exact(&mut line).await.unwrap();
                assert!(matches!(&line[9..], b"200" | b"300" | b"503"), "{}", line.escape_ascii());
                stream
            };
            check_during(&cluster, path, async { drop(join_all((0..200).map(read)).await) }).await;
        }
    });
}

/// These writes are costly because each one copies the whole record, with its large sibling.
#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn costly_http_writes_beside_large_sibling_have_bounded_impact() {
    run(async {
        let (cluster, _limit) = filled_node().await;
        let writes = json_array(r#"{"op":"put","bucket":"b","key":"large","value":""}"#, 1_000);
        let batch = case("writes to a large key", (Method::POST, "/v1/batch"), writes, 200);
        check(&cluster, &cluster.nodes[0].http, batch).await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn costly_http_listing_of_empty_partitions_has_bounded_impact() {
    run(async {
        let cluster = Cluster::start(1, &["workers.count=1"]).await;
        let node = &cluster.nodes[0];
        let init = json!({"clusterName": "c", "replication": {"dc1": 1}, "nodes": [node.peer], "partitionBits": 16});
        cluster.json(0, Method::POST, "/v1/cluster/init", Some(init)).await;
        cluster.wait_until_ready(0).await;
        let list = (Method::GET, "/v1/kv/empty?timeout=10s");
        check(&cluster, &node.http, case("an empty listing", list, String::new(), 200)).await;
    });
}
