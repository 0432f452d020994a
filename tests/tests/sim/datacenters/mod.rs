//! Two data centers: the guarantees of each consistency level while one is down or cut off, how
//! often a write crosses between them, which nodes hold fallback replicas, and convergence after
//! the fault.
//!
//! `crossing` counts the traffic between the data centers, `failures` kills nodes and cuts links,
//! `membership` joins and removes nodes, `refusals` sends invalid requests, and `slow_links` counts
//! round trips.

mod crossing;
mod failures;
mod membership;
mod refusals;
mod slow_links;

use std::collections::BTreeSet;
use std::time::Duration;

use hyper::Method;
use kvasir_core::id::NodeId;
use kvasir_tests::check::replicas::{KeyRecord, diverged_keys};
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{HttpClient, Plan, Recorder, drive, fill};
use kvasir_tests::sim::Sim;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Maximum virtual time to wait for background work.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Creates stopped hosts: the even ones in `dc1` and the odd ones in `dc2`.
fn two_centers(seed: u64, hosts: usize, settings: &[&str]) -> Sim {
    let mut sim = Sim::new(seed, hosts, settings);
    for host in (1..hosts).step_by(2) {
        sim.set_datacenter(host, "dc2");
    }
    sim
}

/// Forms two data centers with three nodes and three replicas each.
async fn three_nodes_per_center(seed: u64, settings: &[&str]) -> Sim {
    let mut sim = two_centers(seed, 6, settings);
    sim.form(3).await;
    // Let gossip reach every node.
    sleep(Duration::from_secs(5)).await;
    sim
}

/// Returns those of the first `count` hosts that are in `dc1` (if `center` is 1) or in `dc2`.
fn hosts(center: usize, count: usize) -> Vec<usize> {
    (0..count).filter(|host| host % 2 == center - 1).collect()
}

async fn send(
    http: &HttpClient,
    server: &str,
    method: Method,
    path: &str,
    body: &str,
) -> HttpResponse {
    let mut request = HttpRequest::new(method, path);
    request.body = body.as_bytes().to_vec().into();
    http.send(server, request).await.expect("a response")
}

fn parse_json(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_else(|e| panic!("{e}: {}", response.text()))
}

/// Sends a PUT that must succeed. Returns the owners and the fallback nodes that acknowledged it.
async fn put(sim: &Sim, host: usize, path: &str) -> (Vec<NodeId>, Vec<NodeId>) {
    let http = sim.client(Duration::from_secs(20));
    let response = send(&http, &sim.servers()[host], Method::PUT, path, "v").await;
    assert_eq!(response.status, 204, "{path} through host {host}: {}", response.text());
    let header = response.header("x-kvasir-acks").expect("acks");
    let list = |name: &str| {
        let part = header.split("; ").find_map(|part| part.strip_prefix(name)).expect("a list");
        part.split(',').filter(|id| !id.is_empty()).map(|id| id.parse().expect("an id")).collect()
    };
    let (owners, fallbacks): (Vec<NodeId>, Vec<NodeId>) = (list("owners="), list("standins="));
    let distinct: BTreeSet<_> = owners.iter().chain(&fallbacks).collect();
    assert_eq!(distinct.len(), owners.len() + fallbacks.len(), "a node twice: {header}");
    (owners, fallbacks)
}

/// Asserts a `quorum_not_reached` error, and returns the data centers that it names.
async fn assert_no_quorum(sim: &Sim, host: usize, method: Method, path: &str) -> Vec<String> {
    let http = sim.client(Duration::from_secs(20));
    let response = send(&http, &sim.servers()[host], method, path, "v").await;
    let body = parse_json(&response);
    assert_eq!((response.status, &body["code"]), (503, &json!("quorum_not_reached")), "{body}");
    let names = body["data_centers"].as_array().cloned().unwrap_or_default();
    let names: Vec<String> = names.iter().map(|n| n.as_str().expect("text").to_owned()).collect();
    let detail = body["detail"].as_str().expect("text");
    assert!(names.iter().all(|name| detail.contains(name.as_str())), "{detail}");
    names
}

async fn sum_metric(sim: &Sim, hosts: &[usize], name: &str) -> f64 {
    let mut sum = 0.0;
    for host in hosts {
        sum += sim.metric(*host, name).await;
    }
    sum
}

const CROSS_CENTER_WRITES: &str = "kvasir_coordinator_cross_center_writes_total";
const RELAYS_GIVEN_UP: &str = "kvasir_coordinator_relays_given_up_total";

async fn wait_until_down(sim: &Sim, host: usize, count: usize) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let status =
            parse_json(&sim.admin(host, Method::GET, "/v1/status", None).await.expect("one"));
        let nodes = status["nodes"].as_array().expect("nodes");
        let down = nodes.iter().filter(|node| node["liveness"] == "down").count();
        if down == count {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "host {host} holds {down} nodes to be down, not {count}"
        );
        sleep(Duration::from_millis(200)).await;
    }
}

/// Reads the keys of the load from each host's local replica.
async fn read_replicas(sim: &Sim, hosts: usize, keys: u32) -> Vec<KeyRecord> {
    let mut records = Vec::new();
    for key in (0..keys).map(|number| format!("key-{number}")) {
        for host in 0..hosts {
            if let Some(read) = sim.replica(host, "check", &key).await {
                records.push(KeyRecord { key: key.clone(), read });
            }
        }
    }
    records
}

/// Waits until each key is stored on `owners` owners and their replicas are equal.
async fn wait_until_converged(sim: &Sim, hosts: usize, keys: u32, owners: usize) -> Vec<KeyRecord> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let records = read_replicas(sim, hosts, keys).await;
        let on_owners =
            records.iter().filter(|record| record.read.owner && record.read.found).count();
        let differing = diverged_keys(&records);
        if differing.is_empty() && on_owners == keys as usize * owners {
            return records;
        }
        assert!(Instant::now() < deadline, "{on_owners} replicas, differing: {differing:?}");
        sleep(Duration::from_secs(1)).await;
    }
}

fn plan(seed: u64, operations: u32) -> Plan {
    Plan {
        seed,
        clients: 4,
        operations,
        keys: 40,
        read_percent: 40,
        delete_percent: 8,
        token_percent: 50,
        padding: 50,
    }
}

fn load_target(sim: &Sim, hosts: &[usize], level: &str, query: &str) -> LoadTarget {
    LoadTarget {
        servers: hosts.iter().map(|host| sim.servers()[*host].clone()).collect(),
        level: level.to_string(),
        query: query.to_string(),
        think_ms: 200,
    }
}

fn start_load(
    sim: &Sim,
    plan: &Plan,
    target: &LoadTarget,
    recorder: &Recorder,
) -> Vec<JoinHandle<()>> {
    let session = |client| {
        let (plan, target, recorder, http) =
            (plan.clone(), target.clone(), recorder.clone(), sim.client(Duration::from_secs(6)));
        tokio::task::spawn_local(
            async move { drive(&plan, client, &target, &http, &recorder).await },
        )
    };
    (0..plan.clients).map(session).collect()
}

async fn join_sessions(sessions: Vec<JoinHandle<()>>) {
    for session in sessions {
        session.await.expect("a session ends");
    }
}

/// Writes every key once.
async fn fill_keys(sim: &Sim, plan: &Plan, target: &LoadTarget, recorder: &Recorder) {
    for client in 0..plan.clients {
        fill(plan, client, target, &sim.client(Duration::from_secs(6)), recorder).await;
    }
}

async fn document(sim: &Sim, host: usize) -> Value {
    let response = sim.admin(host, Method::GET, "/v1/cluster/document", None).await;
    parse_json(&response.expect("a response"))["document"].clone()
}
