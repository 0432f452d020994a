//! Stores more data than fits in the node's memory budget. Memory use must stay bounded, and the
//! disk must be read only when necessary.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use kvasir_tests::load::http::{HttpRequest, TcpDial};
use kvasir_tests::load::resp::{RedisClient, Reply};
use kvasir_tests::process::cgroup::Cgroup;
use kvasir_tests::process::{Cluster, TIMEOUT, run};

use crate::process::timing::responsive_time;

/// The number and size of the values: 400 MB in total.
const VALUES: usize = 4_000;
const VALUE_BYTES: usize = 100_000;
/// The limit on a node's resident memory. A node uses about 100 MiB, and up to 60 more once
/// anti-entropy has read the SSTables, because each reader thread has a buffer per table and the
/// allocator keeps that memory.
const RESIDENT_MAX: u64 = 200 << 20;

fn path(key: usize) -> String {
    format!("/v1/kv/large/value-{key:05}")
}

/// Returns an incompressible value derived from `key`.
fn value(key: usize) -> Bytes {
    let mut state = key as u64 + 1;
    let mut bytes = Vec::with_capacity(VALUE_BYTES);
    while bytes.len() < VALUE_BYTES {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        bytes.extend_from_slice(&(state >> 16).to_le_bytes()[..5]);
    }
    bytes.truncate(VALUE_BYTES);
    bytes.into()
}

/// Writes or reads all values concurrently. Returns the highest resident memory of any node.
async fn access_all_values(cluster: &Rc<Cluster>, nodes: usize, write: bool) -> u64 {
    const TASKS: usize = 8;
    let mut tasks = Vec::new();
    for task in 0..TASKS {
        let cluster = cluster.clone();
        tasks.push(tokio::task::spawn_local(async move {
            let mut peak = 0;
            for key in (task..VALUES).step_by(TASKS) {
                let node = key % nodes;
                // A long timeout, because with small memtables, writes wait for compaction on a
                // slow disk.
                let path = format!("{}?timeout=15s", path(key));
                let mut request =
                    HttpRequest::new(if write { Method::PUT } else { Method::GET }, path);
                if write {
                    request.body = value(key);
                }
                let response = cluster.request(node, request).await.expect("a response");
                let expected = if write { 204 } else { 200 };
                assert_eq!(response.status, expected, "{key}: {}", response.text());
                assert!(write || response.body == value(key), "key {key} reads back wrong");
                for node in 0..nodes {
                    peak = peak.max(cluster.resident_bytes(node));
                }
            }
            peak
        }));
    }
    let mut peak = 0;
    for task in tasks {
        peak = peak.max(task.await.expect("a task ends"));
    }
    peak
}

async fn wait_until(message: &str, mut done: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !done().await {
        assert!(Instant::now() < deadline, "{message}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

const SMALL_BUFFERS: [&str; 3] =
    ["storage.memtable_bytes=4MiB", "storage.cache_bytes=8MiB", "storage.flush_age=2s"];

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn memory_stays_bounded_with_400_mb_of_data() {
    run(async {
        // Make sure that anti-entropy overlaps the load, which is when it uses the most memory.
        let settings = [&SMALL_BUFFERS[..], &["repair.interval=1s"]].concat();
        let cluster = Rc::new(Cluster::formed(3, 3, &settings).await);
        let start = Instant::now();
        let loading = access_all_values(&cluster, 3, true).await;
        let loaded = start.elapsed();
        let start = Instant::now();
        let reading = access_all_values(&cluster, 3, false).await;
        println!(
            "{VALUES} values of {VALUE_BYTES} bytes on each of three nodes: loaded in {loaded:?}, read \
             in {:?}; largest resident memory of a node {} MiB loading, {} MiB reading",
            start.elapsed(),
            loading >> 20,
            reading >> 20
        );
        for node in 0..3 {
            let tables = cluster.metric(node, "kvasir_storage_table_bytes").await;
            let hits = cluster.metric(node, "kvasir_storage_memtable_hits_total").await;
            println!("node {node}: {tables} bytes in tables, {hits} lookups served by memtables");
            assert!(tables > 350e6, "node {node} keeps {tables} bytes in tables");
        }
        assert!(loading.max(reading) < RESIDENT_MAX, "{loading} / {reading}");
        assert_eq!(cluster.metric(0, "kvasir_storage_background_errors_total").await, 0.0);
        check_missing_keys_skip_tables(&cluster).await;
    });
}

async fn check_missing_keys_skip_tables(cluster: &Cluster) {
    const LOOKUPS: usize = 2_000;
    let mut before = Vec::new();
    for node in 0..3 {
        before.push(cluster.metric(node, "kvasir_storage_table_reads_total").await);
    }
    for key in 0..LOOKUPS {
        let path = format!("/v1/kv/large/missing-{key}");
        let response = cluster
            .request(key % 3, HttpRequest::new(Method::GET, path))
            .await
            .expect("a response");
        assert_eq!(response.status, 404, "{}", response.text());
    }
    let mut reads = 0.0;
    for (node, before) in before.iter().enumerate() {
        reads += cluster.metric(node, "kvasir_storage_table_reads_total").await - before;
    }
    // Each quorum read queries at least two replicas.
    let lookups = 2 * LOOKUPS;
    println!("{lookups} lookups of missing keys at least: {reads} tables read");
    assert!(reads <= lookups as f64 / 100.0, "{reads} table reads for {lookups} lookups");
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn idle_memtable_is_flushed_and_repeated_reads_hit_cache() {
    run(async {
        let mut cluster = Cluster::formed(1, 1, &SMALL_BUFFERS).await;
        for key in 0..20 {
            let mut request = HttpRequest::new(Method::PUT, path(key));
            request.body = value(key).slice(..1_000);
            assert_eq!(cluster.request(0, request).await.expect("a response").status, 204);
        }
        let flush = wait_until("the values stay in the memtable", async || {
            cluster.metric(0, "kvasir_storage_table_bytes").await > 20_000.0
                && cluster.metric(0, "kvasir_storage_memtable_bytes").await < 1_000.0
        });
        let (_, flushed) = responsive_time(&cluster, flush).await;
        assert!(flushed < Duration::from_secs(6), "the flush age is 2 s: {flushed:?}");
        // A restart empties the cache, so the first read of a key goes to the SSTable.
        cluster.kill(0);
        cluster.restart(0).await;
        let misses = async || cluster.metric(0, "kvasir_storage_cache_misses_total").await;
        let (cold, mut first, mut second) = (misses().await, 0.0, 0.0);
        for round in 0..2 {
            for key in 0..20 {
                let request = HttpRequest::new(Method::GET, path(key));
                let response = cluster.request(0, request).await.expect("a response");
                assert_eq!(response.body, value(key).slice(..1_000));
            }
            let now = misses().await - cold;
            if round == 0 { first = now } else { second = now - first }
        }
        println!(
            "in a table {flushed:?} after the last write; 20 cold reads read {first} blocks, the \
                  same again {second}"
        );
        assert!(first >= 1.0, "the first reads did not go to the table");
        assert_eq!(second, 0.0, "a second read of a cold key read a block");
    });
}

/// Hashes whose decoded form takes ten times the cache of a node with 1 GiB.
const HASHES: usize = 320;
const FIELDS: usize = 20_000;

/// Starts three nodes with 1 GiB each. Without the right to create cgroups, only the cache is sized.
async fn limited_cluster() -> (Cluster, Vec<Cgroup>) {
    let mut cluster = Cluster::on_loopback(&["dc1"; 3], &["http.timeout=30s"]);
    let groups = cluster.limit_memory("collections", 1 << 30).unwrap_or_else(|_| {
        cluster.set("redis.collection_cache_bytes=256MiB");
        Vec::new()
    });
    cluster.enable_redis();
    cluster.start_all().await;
    cluster.form(3, 3).await;
    (cluster, groups)
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn collections_of_ten_times_the_cache_are_served_in_one_gib() {
    run(async {
        let (cluster, _) = &limited_cluster().await;
        let servers = cluster.redis_servers();
        // Each client sends its share of the keys in pipelines of `depth`.
        let on_all = async |(clients, depth): (usize, usize), verb: &str, rest: &str, reply| {
            let client = async |first: usize| {
                let redis = RedisClient::new(Rc::new(TcpDial), TIMEOUT);
                let command = |key| {
                    Vec::from_iter(
                        format!("{verb} h{key} {rest}")
                            .split_whitespace()
                            .map(|word| Bytes::from(word.to_owned())),
                    )
                };
                for keys in Vec::from_iter((first..HASHES).step_by(clients)).chunks(depth) {
                    let commands = Vec::from_iter(keys.iter().map(|key| command(*key)));
                    let replies =
                        redis.send(&servers[first % 3], &commands).await.expect("replies");
                    assert_eq!(replies, vec![Reply::Number(reply); keys.len()], "{verb}");
                }
            };
            let start = Instant::now();
            join_all((0..clients).map(client)).await;
            println!("{verb}: {:?} per key", start.elapsed() / HASHES as u32);
        };
        let fields = String::from_iter((0..FIELDS).map(|field| format!("field-{field:06} value ")));
        on_all((3, 1), "HSET", &fields, FIELDS as i64).await;
        on_all((16, 2), "HSET", "new 1", 1).await;
        on_all((16, 2), "HSETNX", "atomic 1", 1).await;
        on_all((1, HASHES / 2), "HLEN", "", FIELDS as i64 + 2).await;
        for node in 0..3 {
            let cache =
                async |name| cluster.metric(node, &format!("kvasir_collection_cache_{name}")).await;
            assert_eq!(cache("max_bytes").await, f64::from(256 << 20));
            assert!(cache("keys").await <= HASHES as f64 / 10.0);
            let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(node)))
                .expect("the node runs");
            let peak = status.lines().find_map(|line| {
                line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse::<u64>().ok()
            });
            println!("node {node}: at most {peak:?} KiB");
            assert!(peak.is_some_and(|kib| kib < 1 << 20));
        }
    });
}
