//! Sends every kind of request, at its largest allowed size and from 200 clients at once, to three
//! nodes with 1 GiB each. No node may die, and each client gets an answer or a refusal. Alone, each
//! request must succeed.
//!
//! A new kind of request gets a row in `table.rs`. Needs root on Linux, for the memory cgroups.

mod long_list;
mod table;
mod wire;

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvasir_tests::process::cgroup::Cgroup;
use kvasir_tests::process::{Cluster, TIMEOUT, run};

use table::{Row, Values};
use wire::{Outcome, Request};

const CLIENTS: usize = 200;
const MEMORY_BYTES: u64 = 1 << 30;
/// The node of each client, in turn. One node coordinates most requests, and all serve their peers.
const NODES: [usize; 5] = [0, 0, 0, 1, 2];

/// The groups come first, so that they are dropped after their nodes.
async fn limited_cluster(settings: &[&str]) -> (Vec<Cgroup>, Cluster) {
    // Most rows last as long as the timeout.
    let settings = [&["workers.count=2", "http.timeout=3s"], settings].concat();
    let mut cluster = Cluster::on_loopback(&["dc1"; 3], &settings);
    let groups = cluster.limit_memory("largest", MEMORY_BYTES).expect("memory cgroups");
    cluster.enable_redis();
    cluster.start_all().await;
    cluster.form(3, 3).await;
    (groups, cluster)
}

async fn send(cluster: &Cluster, node: usize, request: &Request) -> Outcome {
    let servers = if request.is_http() { cluster.servers() } else { cluster.redis_servers() };
    let outcome = tokio::time::timeout(TIMEOUT, request.send(&servers[node])).await;
    outcome.unwrap_or_else(|_| Outcome::Invalid("no response".to_string()))
}

/// Repeats a request until it succeeds, since the nodes may still be busy with earlier ones.
async fn send_alone(cluster: &mut Cluster, name: &str, request: &Request) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let outcome = send(cluster, 0, request).await;
        check_alive(cluster, name);
        match outcome {
            Outcome::Succeeded => return,
            Outcome::Refused(_) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            other => {
                // The connections of a killed node close before its exit can be seen.
                tokio::time::sleep(Duration::from_secs(1)).await;
                check_alive(cluster, name);
                panic!("{name}, alone: {other:?}");
            }
        }
    }
}

fn check_alive(cluster: &mut Cluster, name: &str) {
    for node in 0..3 {
        let status = cluster.try_wait(node);
        assert_eq!(status, None, "{name} has killed node {node}");
    }
}

/// Returns a node's highest resident memory since the last call, in MiB.
fn take_peak(cluster: &Cluster, node: usize) -> u64 {
    let dir = format!("/proc/{}", cluster.pid(node));
    let status = std::fs::read_to_string(format!("{dir}/status")).expect("the node runs");
    std::fs::write(format!("{dir}/clear_refs"), "5").expect("the peak is reset");
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<u64>().ok()).expect("a peak") >> 10
}

async fn run_row(cluster: &mut Cluster, values: &Values, (name, request): Row) {
    let started = Instant::now();
    send_alone(cluster, name, &request(values, 0)).await;
    let (alone, shared) = (started.elapsed(), &*cluster);
    let client = async |client: usize| {
        send(shared, NODES[client % NODES.len()], &request(values, client)).await
    };
    let outcomes = join_all((1..=CLIENTS).map(client)).await;
    check_alive(cluster, name);
    let invalid = outcomes.iter().find(|outcome| matches!(outcome, Outcome::Invalid(_)));
    assert_eq!(invalid, None, "{name}");
    let succeeded = outcomes.iter().filter(|outcome| **outcome == Outcome::Succeeded).count();
    let (peaks, all) = ([0, 1, 2].map(|node| take_peak(cluster, node)), started.elapsed() - alone);
    println!(
        "{name}: {alone:.1?} alone, {succeeded} succeeded in {all:.1?}, at most {peaks:?} MiB"
    );
}

#[test]
#[ignore = "needs root: tests/run root"]
fn largest_requests_from_200_clients_fit_in_one_gib() {
    run(async {
        let ((_groups, mut cluster), values) = (limited_cluster(&[]).await, Values::new());
        for request in values.initial_writes() {
            send_alone(&mut cluster, "an initial write", &request).await;
        }
        for row in table::ROWS {
            run_row(&mut cluster, &values, *row).await;
        }
    });
}

#[test]
#[ignore = "needs root: tests/run root"]
fn largest_requests_to_a_serial_database_fit_in_one_gib() {
    run(async {
        let (_groups, mut cluster) = limited_cluster(&["redis.serial_by_default=true"]).await;
        let values = Values::for_serial();
        for request in values.initial_redis_keys() {
            send_alone(&mut cluster, "an initial write", &request).await;
        }
        for row in table::serial_rows() {
            run_row(&mut cluster, &values, row).await;
        }
    });
}
