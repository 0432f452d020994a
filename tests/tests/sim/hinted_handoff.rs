//! Temporary failures: which nodes count toward a quorum while owners are down or cut off, and
//! which values a sloppy read returns. Hinted handoff alone delivers every missed write to the
//! owners.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use kvasir_core::id::NodeId;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{History, MinimumActivity, check};
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{Clock, HttpClient, Plan, Recorder, drive, read_final_state};
use kvasir_tests::sim::{NetworkConditions, Sim, run};
use serde_json::Value;
use tokio::time::{Instant, sleep};

/// Maximum virtual time to wait for background work.
const TIMEOUT: Duration = Duration::from_secs(60);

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

fn json_field(response: &HttpResponse, name: &str) -> Value {
    serde_json::from_slice::<Value>(&response.body).expect("JSON")[name].clone()
}

/// Returns whether the host owns a key of bucket `b`, and the values in its local replica.
async fn replica(sim: &Sim, host: usize, key: &str) -> (bool, Vec<String>) {
    let path = format!("/v1/replica/b/{key}");
    let response = sim.admin(host, Method::GET, &path, None).await.expect("a response");
    assert_eq!(response.status, 200, "{}", response.text());
    let value = |sibling: &Value| {
        let bytes = STANDARD.decode(sibling["valueBase64"].as_str()?).ok()?;
        String::from_utf8(bytes).ok()
    };
    let siblings = json_field(&response, "siblings").as_array().cloned().unwrap_or_default();
    (json_field(&response, "owner") == true, siblings.iter().filter_map(value).collect())
}

/// Returns the hosts that own the key, and the other hosts.
async fn split_by_ownership(sim: &Sim, hosts: usize, key: &str) -> (Vec<usize>, Vec<usize>) {
    let (mut owners, mut others) = (Vec::new(), Vec::new());
    for host in 0..hosts {
        let side = if replica(sim, host, key).await.0 { &mut owners } else { &mut others };
        side.push(host);
    }
    (owners, others)
}

/// Waits until the host considers exactly `count` nodes down.
async fn wait_until_down(sim: &Sim, host: usize, count: usize) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let response = sim.admin(host, Method::GET, "/v1/status", None).await.expect("a response");
        let nodes = json_field(&response, "nodes").as_array().cloned().unwrap_or_default();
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

/// Waits until no host stores a fallback replica or a hint.
async fn wait_for_handoff(sim: &Sim, hosts: usize) {
    let deadline = Instant::now() + TIMEOUT;
    for host in 0..hosts {
        loop {
            let kept = sim.metric(host, "kvasir_handoff_copies").await
                + sim.metric(host, "kvasir_handoff_hints").await;
            if kept == 0.0 {
                break;
            }
            assert!(Instant::now() < deadline, "host {host} still keeps {kept} entries");
            sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Returns the owners and the fallback nodes that acknowledged a write.
fn acks(response: &HttpResponse) -> (Vec<NodeId>, Vec<NodeId>) {
    let header = response.header("x-kvasir-acks").expect("acks");
    let list = |name: &str| {
        let part = header.split("; ").find_map(|part| part.strip_prefix(name)).expect("a list");
        part.split(',').filter(|id| !id.is_empty()).map(|id| id.parse().expect("an id")).collect()
    };
    (list("owners="), list("standins="))
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn sloppy_write_uses_fallback_when_two_owners_are_down() {
    run(async {
        let mut sim = Sim::formed(41, 5, 3, &[]).await;
        let http = sim.client(Duration::from_secs(20));
        let (owners, others) = split_by_ownership(&sim, 5, "k").await;
        let servers = sim.servers();
        for host in &owners[1..] {
            sim.crash(*host, Crash::DropAll).await;
        }
        wait_until_down(&sim, owners[0], 2).await;
        wait_until_down(&sim, others[0], 2).await;
        let server = &servers[owners[0]];
        let put = send(&http, server, Method::PUT, "/v1/kv/b/k?w=2", "v").await;
        assert_eq!(put.status, 204, "{}", put.text());
        let (by_owners, by_fallbacks) = acks(&put);
        assert_eq!(by_owners, [sim.node_id(owners[0]).await]);
        let ids = [sim.node_id(others[0]).await, sim.node_id(others[1]).await];
        assert!(by_fallbacks.len() == 1 && ids.contains(&by_fallbacks[0]), "{by_fallbacks:?}");
        let strict = send(&http, server, Method::PUT, "/v1/kv/b/k?w=2&sloppy=false", "v").await;
        assert_eq!(strict.status, 503, "{}", strict.text());
        assert_eq!(json_field(&strict, "may_be_stored"), true);
        for host in [owners[0], others[0], others[1]] {
            let get = send(&http, &servers[host], Method::GET, "/v1/kv/b/k?r=2", "").await;
            assert_eq!((get.status, get.text()), (200, "v".to_string()), "through host {host}");
        }
        // A second value, which `w=3` forces onto both fallback nodes.
        let gone = send(&http, server, Method::PUT, "/v1/kv/b/k?w=3", "gone").await;
        assert_eq!(gone.status, 204, "{}", gone.text());
        assert_eq!(acks(&gone).1.len(), 2, "both other nodes are fallbacks");
        for host in &owners[1..] {
            sim.start(*host);
        }
        wait_for_handoff(&sim, 5).await;
        for host in &owners {
            let (owner, mut values) = replica(&sim, *host, "k").await;
            values.sort();
            // The strict write failed but was stored, so "v" exists as two siblings.
            values.dedup();
            assert!(owner);
            assert_eq!(values, ["gone", "v"], "host {host}: by hinted handoff alone");
        }
        let mut returned = 0.0;
        for host in &others {
            assert_eq!(replica(&sim, *host, "k").await, (false, vec![]), "kept apart");
            returned += sim.metric(*host, "kvasir_handoff_copies_returned_total").await;
        }
        assert!(returned >= 2.0, "{returned} fallback replicas were delivered");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn fallbacks_accept_and_deliver_write_without_any_owner() {
    run(async {
        let sim = Sim::formed(42, 5, 3, &[]).await;
        let http = sim.client(Duration::from_secs(20));
        let (owners, others) = split_by_ownership(&sim, 5, "k").await;
        for owner in &owners {
            for other in &others {
                sim.network_faults.cut(*owner, *other);
                sim.network_faults.cut(*other, *owner);
            }
        }
        for host in &others {
            wait_until_down(&sim, *host, 3).await;
        }
        let servers = sim.servers();
        let server = &servers[others[0]];
        let put = send(&http, server, Method::PUT, "/v1/kv/b/k?w=2", "v").await;
        assert_eq!(put.status, 204, "{}", put.text());
        let (by_owners, by_fallbacks) = acks(&put);
        assert!(by_owners.is_empty());
        assert_eq!(by_fallbacks.len(), 2);
        assert_ne!(by_fallbacks[0], by_fallbacks[1]);
        let strict = send(&http, server, Method::PUT, "/v1/kv/b/k?w=2&sloppy=false", "v").await;
        assert_eq!(strict.status, 503, "{}", strict.text());
        assert_eq!(json_field(&strict, "may_be_stored"), false);
        for host in &others {
            let get = send(&http, &servers[*host], Method::GET, "/v1/kv/b/k?r=2", "").await;
            assert_eq!((get.status, get.text()), (200, "v".to_string()), "through host {host}");
        }
        let read = send(&http, server, Method::GET, "/v1/kv/b/k?r=2&sloppy=false", "").await;
        assert_eq!(read.status, 503, "{}", read.text());
        // The context from a write on fallback replicas must supersede that value on the owners
        // too.
        let token = put.header("x-kvasir-context").expect("a token").to_string();
        sim.heal();
        wait_for_handoff(&sim, 5).await;
        for host in &owners {
            assert_eq!(replica(&sim, *host, "k").await, (true, vec!["v".to_string()]));
        }
        let mut next = HttpRequest::new(Method::PUT, "/v1/kv/b/k?w=3");
        next.headers.push(("x-kvasir-context", token));
        next.body = "w".into();
        let next = http.send(&servers[owners[0]], next).await.expect("a response");
        assert_eq!(next.status, 204, "{}", next.text());
        assert_eq!(replica(&sim, owners[1], "k").await.1, ["w"]);
    });
}

/// Writes `keys` keys through two hosts while the third is down, then restarts the third. Returns
/// the simulation, the number of keys delivered to it, and the peak bytes of hints on any host.
async fn with_one_down(settings: &[&str], keys: usize) -> (Sim, usize, f64) {
    // Anti-entropy would repair the keys that hints miss.
    let settings = [settings, &["repair.enabled=false"][..]].concat();
    let mut sim = Sim::formed(43, 3, 3, &settings).await;
    let http = sim.client(Duration::from_secs(20));
    sim.crash(2, Crash::DropAll).await;
    wait_until_down(&sim, 0, 1).await;
    wait_until_down(&sim, 1, 1).await;
    let servers = sim.servers();
    let mut max_hint_bytes = 0_f64;
    for key in 0..keys {
        let path = format!("/v1/kv/b/{key}?w=2");
        let put = send(&http, &servers[key % 2], Method::PUT, &path, "v").await;
        assert_eq!(put.status, 204, "{}", put.text());
        assert!(acks(&put).1.is_empty(), "no machine is left as a fallback");
        max_hint_bytes = max_hint_bytes.max(sim.metric(key % 2, "kvasir_handoff_hint_bytes").await);
    }
    sim.start(2);
    sim.wait_until_ready(2).await;
    wait_for_handoff(&sim, 3).await;
    let mut delivered = 0;
    for key in 0..keys {
        delivered += usize::from(replica(&sim, 2, &key.to_string()).await.1 == ["v"]);
    }
    (sim, delivered, max_hint_bytes)
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn hints_alone_catch_up_a_returned_node() {
    run(async {
        let (sim, delivered, _) = with_one_down(&[], 60).await;
        assert_eq!(delivered, 60);
        assert!(sim.metric(2, "kvasir_handoff_taken_back_total").await >= 60.0);
    });
}

/// A full disk keeps a delivered hint from being erased. Regaining space causes no node status
/// change that would trigger another handoff, so a later scan must find the hint.
#[test]
fn delivered_hint_is_erased_once_disk_has_space() {
    run(async {
        let mut sim = Sim::formed(46, 3, 3, &[]).await;
        let http = sim.client(Duration::from_secs(20));
        sim.crash(2, Crash::DropAll).await;
        wait_until_down(&sim, 0, 1).await;
        let put = send(&http, &sim.servers()[0], Method::PUT, "/v1/kv/b/k?w=2", "v").await;
        assert_eq!(put.status, 204, "{}", put.text());
        assert_eq!(sim.metric(0, "kvasir_handoff_hints").await, 1.0);
        sim.disk(0).set_capacity(Some(0));
        sim.start(2);
        sim.wait_until_ready(2).await;
        let deadline = Instant::now() + TIMEOUT;
        while replica(&sim, 2, "k").await.1 != ["v"] {
            assert!(Instant::now() < deadline, "the value does not come");
            sleep(Duration::from_millis(200)).await;
        }
        sleep(Duration::from_secs(5)).await;
        let kept = sim.metric(0, "kvasir_handoff_hints").await;
        assert_eq!(kept, 1.0, "a full disk took the erase: the test shows nothing");
        sim.disk(0).set_capacity(None);
        wait_for_handoff(&sim, 3).await;
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn hints_stay_below_cap_and_overflow_is_counted() {
    run(async {
        let (sim, delivered, max_hint_bytes) =
            with_one_down(&["handoff.hints_max_bytes=1KiB"], 60).await;
        assert!((1.0..=1_024.0).contains(&max_hint_bytes), "{max_hint_bytes} bytes of hints");
        let mut dropped = 0.0;
        for host in 0..2 {
            dropped += sim.metric(host, "kvasir_handoff_hints_overflowed_total").await;
        }
        assert!(delivered > 0 && delivered < 60, "{delivered} of 60 came back by hints");
        assert_eq!(delivered as f64 + dropped, 60.0, "every missed write was noted or counted");
    });
}

#[test]
fn expired_hints_are_dropped_and_counted() {
    run(async {
        let (sim, delivered, _) = with_one_down(&["handoff.hints_max_age=1ms"], 20).await;
        let expired = sim.metric(0, "kvasir_handoff_hints_expired_total").await
            + sim.metric(1, "kvasir_handoff_hints_expired_total").await;
        assert_eq!((delivered, expired), (0, 20.0));
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn fallback_at_its_cap_refuses_instead_of_acknowledging() {
    run(async {
        let sim = Sim::formed(44, 5, 3, &["handoff.standins_max_bytes=2KiB"]).await;
        let http = sim.client(Duration::from_secs(20));
        let (owners, others) = split_by_ownership(&sim, 5, "0").await;
        for owner in &owners {
            for other in &others {
                sim.network_faults.cut(*owner, *other);
                sim.network_faults.cut(*other, *owner);
            }
        }
        wait_until_down(&sim, others[0], 3).await;
        wait_until_down(&sim, others[1], 3).await;
        let server = &sim.servers()[others[0]];
        let mut accepted = Vec::new();
        for key in 0..60 {
            let path = format!("/v1/kv/b/{key}?w=2");
            let put = send(&http, server, Method::PUT, &path, "v").await;
            match put.status {
                204 => accepted.push((key, acks(&put))),
                _ => assert_eq!(put.status, 503, "{}", put.text()),
            }
        }
        assert!(!accepted.is_empty() && accepted.len() < 60, "{} of 60 were taken", accepted.len());
        let mut refused = 0.0;
        for host in &others {
            assert!(sim.metric(*host, "kvasir_handoff_copy_bytes").await <= 2048.0);
            refused += sim.metric(*host, "kvasir_handoff_copies_refused_total").await;
        }
        assert!(refused > 0.0);
        sim.heal();
        wait_for_handoff(&sim, 5).await;
        for (key, acked_by) in accepted {
            let path = format!("/v1/kv/b/{key}?r=3");
            let get = send(&http, server, Method::GET, &path, "").await;
            assert_eq!((get.status, get.text()), (200, "v".to_string()), "key {key}, {acked_by:?}");
        }
    });
}

/// Runs a sloppy load on five nodes. Two crash at once and lose their unsynced data, and later two
/// others are cut off.
async fn run_scenario(seed: u64) -> History {
    let mut sim = Sim::formed(seed, 5, 3, &[]).await;
    sim.network_faults.set(NetworkConditions {
        loss_permille: 5,
        duplicate_permille: 20,
        delay_ms: 3,
        ..NetworkConditions::default()
    });
    let plan = Plan {
        seed,
        clients: 5,
        operations: 100,
        keys: 20,
        read_percent: 30,
        delete_percent: 5,
        token_percent: 60,
        padding: 100,
    };
    let target = LoadTarget {
        servers: sim.servers(),
        level: "quorum".to_string(),
        query: "timeout=4s".to_string(),
        think_ms: 400,
    };
    let recorder = Recorder::new(Clock::start());
    let mut sessions = Vec::new();
    for client in 0..plan.clients {
        let (plan, target, session_recorder) = (plan.clone(), target.clone(), recorder.clone());
        let http = sim.client(Duration::from_secs(6));
        sessions.push(tokio::task::spawn_local(async move {
            drive(&plan, client, &target, &http, &session_recorder).await;
        }));
    }
    let first = seed as usize % 5;
    sleep(Duration::from_secs(2)).await;
    for host in [first, (first + 1) % 5] {
        sim.crash(host, Crash::DropAll).await;
    }
    sleep(Duration::from_secs(15)).await;
    for host in [first, (first + 1) % 5] {
        sim.start(host);
    }
    sleep(Duration::from_secs(5)).await;
    for host in [(first + 2) % 5, (first + 3) % 5] {
        for other in (0..5).filter(|o| *o != (first + 2) % 5 && *o != (first + 3) % 5) {
            sim.network_faults.cut(host, other);
            sim.network_faults.cut(other, host);
        }
    }
    sleep(Duration::from_secs(12)).await;
    // A fallback node that crashes keeps the writes that it acknowledged.
    sim.crash((first + 2) % 5, Crash::DropAll).await;
    sim.heal();
    sim.start((first + 2) % 5);
    for session in sessions {
        session.await.expect("a session ends");
    }
    sim.network_faults.set(NetworkConditions::default());
    for host in 0..5 {
        sim.wait_until_ready(host).await;
    }
    wait_for_handoff(&sim, 5).await;
    read_final_state(&plan, &target, &sim.client(Duration::from_secs(5)), &recorder).await;
    let mut delivered = 0.0;
    for host in 0..5 {
        delivered += sim.metric(host, "kvasir_handoff_copies_returned_total").await;
    }
    println!("seed {seed}: {delivered} fallback replicas were delivered");
    assert!(delivered > 0.0, "seed {seed}: no fallback replica was used");
    recorder.history()
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn no_acknowledged_sloppy_write_is_lost() {
    for seed in 1..=8 {
        let report = check(
            &run(run_scenario(seed)),
            MinimumActivity { operations: 400, ok_percent: 50, settled_keys: 20 },
        );
        println!("seed {seed}: ok/fail/unknown {:?}", report.outcomes);
        report.assert_no_violations();
    }
}
