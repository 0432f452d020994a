//! Reclaim erases nothing while a member is down, and the status names that member. Afterwards
//! every owner erases everything. No value is resurrected by late frames, fallback replicas or
//! restarts.
//!
//! `KVASIR_SEEDS` sets the number of random scenarios (default 3; the soak test uses 500).

use std::time::Duration;

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::HttpClient;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{NetworkConditions, Scenario, Sim, campaign, has_fresh_seeds, run, seeds};
use serde_json::Value;
use tokio::time::{Instant, sleep};

/// Makes reclaim finish within a short test.
const FAST_RECLAIM: &[&str] = &[
    "reclaim.generation=2s",
    "reclaim.min_age=5s",
    "reclaim.pause=2s",
    "storage.memtable_bytes=64KiB",
    "storage.log_segment_bytes=64KiB",
];
const KEYS: usize = 120;
/// Maximum virtual time to wait until the last tombstone is erased.
const TIMEOUT: Duration = Duration::from_secs(300);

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

/// Counts the keys for which a host stores a record, including tombstones.
async fn count_records(sim: &Sim, host: usize) -> usize {
    let mut found = 0;
    for key in 0..KEYS {
        let read = sim.replica(host, "b", &format!("k{key}")).await.expect("the host serves");
        found += usize::from(read.found);
    }
    found
}

async fn reclaim_status(sim: &Sim, host: usize) -> Value {
    let response = sim.admin(host, Method::GET, "/v1/status", None).await.expect("a response");
    let status: Value = serde_json::from_slice(&response.body).expect("JSON");
    let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
    let own_row = nodes.into_iter().find(|node| node["load"].is_object()).expect("its own row");
    own_row["load"]["reclaim"].clone()
}

async fn write_and_delete(sim: &Sim, hosts: &[usize]) {
    let http = sim.client(Duration::from_secs(10));
    let servers = sim.servers();
    let value = "v".repeat(2_000);
    for key in 0..KEYS {
        let (server, path) = (&servers[hosts[key % hosts.len()]], format!("/v1/kv/b/k{key}"));
        let put = send(&http, server, Method::PUT, &path, &value).await;
        assert_eq!(put.status, 204, "{}", put.text());
        let delete = send(&http, server, Method::DELETE, &path, "").await;
        assert_eq!(delete.status, 204, "{}", delete.text());
    }
}

/// Waits until no host stores a record, and asserts that no read returns a value meanwhile.
async fn wait_until_empty(sim: &Sim, hosts: usize) {
    let deadline = Instant::now() + TIMEOUT;
    let http = sim.client(Duration::from_secs(10));
    loop {
        let mut left = 0;
        for host in 0..hosts {
            left += count_records(sim, host).await;
            let path = format!("/v1/kv/b/k{}", left % KEYS);
            let read = send(&http, &sim.servers()[host], Method::GET, &path, "").await;
            assert_eq!(read.status, 404, "{path} through host {host}");
        }
        if left == 0 {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{left} records are left: {}",
            reclaim_status(sim, 0).await
        );
        sleep(Duration::from_secs(2)).await;
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn reclaim_waits_for_down_owner_then_erases_all() {
    run(async {
        let mut sim = Sim::formed(61, 3, 3, FAST_RECLAIM).await;
        // Let gossip reach every node.
        sleep(Duration::from_secs(5)).await;
        sim.crash(2, Crash::DropAll).await;
        let down = {
            // The node is down, so take its ID from another node's status.
            let response = sim.admin(0, Method::GET, "/v1/status", None).await.expect("a response");
            let status: Value = serde_json::from_slice(&response.body).expect("JSON");
            let nodes = status["nodes"].as_array().cloned().expect("nodes");
            let is_host_2 = |n: &Value| n["peer"] == "n2:8099";
            nodes.into_iter().find(is_host_2).expect("host 2")["id"].clone()
        };
        write_and_delete(&sim, &[0, 1]).await;
        sleep(Duration::from_secs(120)).await;
        for host in [0, 1] {
            assert_eq!(count_records(&sim, host).await, KEYS, "host {host} erased something");
            let status = reclaim_status(&sim, host).await;
            assert_eq!(status["erased"], 0);
            assert_eq!(status["heldUpBy"][0]["node"], down, "{status}");
            assert_eq!(status["heldUpBy"][0]["why"], "generation", "{status}");
        }
        let before: u64 = disk_bytes(&sim, 0).await;
        sim.start(2);
        sim.wait_until_ready(2).await;
        wait_until_empty(&sim, 3).await;
        let status = reclaim_status(&sim, 0).await;
        assert_eq!(status["heldUpBy"], serde_json::json!([]), "{status}");
        assert!(status["erased"].as_u64() >= Some(KEYS as u64), "{status}");
        // New writes rotate the log and trigger compactions, which drop the erased records from
        // disk.
        let http = sim.client(Duration::from_secs(10));
        let mut after = before;
        for round in 0..1_000 {
            let path = format!("/v1/kv/other/k{}", round % 5);
            send(&http, &sim.servers()[0], Method::PUT, &path, &"w".repeat(2_000)).await;
            send(&http, &sim.servers()[0], Method::DELETE, &path, "").await;
            // Disk usage peaks just before a compaction, so take the minimum.
            if round % 50 == 49 {
                sleep(Duration::from_secs(10)).await;
                after = after.min(disk_bytes(&sim, 0).await);
            }
        }
        println!("bytes on disk: {before} while held up, {after} afterwards");
        assert!(after < before, "{after} bytes on disk, {before} before");
    });
}

#[test]
fn expired_values_are_erased_like_deleted_ones() {
    run(async {
        let mut sim = Sim::formed(67, 3, 3, FAST_RECLAIM).await;
        sleep(Duration::from_secs(5)).await;
        let (http, servers) = (sim.client(Duration::from_secs(10)), sim.servers());
        for key in 0..KEYS {
            let path = format!("/v1/kv/b/k{key}?ttl={}s", 20 + key % 10);
            let put = send(&http, &servers[key % 3], Method::PUT, &path, "v").await;
            assert_eq!(put.status, 204, "{}", put.text());
        }
        assert_eq!(count_records(&sim, 1).await, KEYS);
        // Restart one node midway. Expired values must stay expired and still be erased.
        sleep(Duration::from_secs(32)).await;
        sim.crash(1, Crash::DropAll).await;
        sim.start(1);
        sim.wait_until_ready(1).await;
        wait_until_empty(&sim, 3).await;
    });
}

async fn sum_reclaim_metric(sim: &Sim, hosts: usize, name: &str) -> usize {
    let mut sum = 0.0;
    for host in 0..hosts {
        sum += sim.metric(host, &format!("kvasir_reclaim_{name}")).await;
    }
    sum as usize
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn backlog_grows_during_outage_and_drains_without_writes() {
    run(async {
        // The memtable has its default size, so only its age flushes it.
        let mut sim = Sim::formed(
            68,
            3,
            3,
            &[FAST_RECLAIM[0], FAST_RECLAIM[1], FAST_RECLAIM[2], "storage.flush_age=5s"],
        )
        .await;
        sleep(Duration::from_secs(5)).await;
        sim.crash(2, Crash::DropAll).await;
        sleep(Duration::from_secs(30)).await;
        let (http, servers) = (sim.client(Duration::from_secs(10)), sim.servers());
        for key in 0..KEYS {
            let path = format!("/v1/kv/b/k{key}?ttl={}s", if key < KEYS / 2 { 10 } else { 60 });
            let put = send(&http, &servers[0], Method::PUT, &path, &"v".repeat(2_000)).await;
            assert_eq!(put.status, 204, "{}", put.text());
        }
        let mut backlogs = Vec::new();
        for _ in 0..2 {
            sleep(Duration::from_secs(40)).await;
            backlogs.push(sum_reclaim_metric(&sim, 2, "backlog_keys").await);
        }
        assert_eq!(backlogs, [KEYS / 2, KEYS]);
        // The expired values are already freed, so each backlog record has only a few bytes.
        assert!(
            (30..100).contains(&(sum_reclaim_metric(&sim, 2, "backlog_bytes").await / backlogs[1]))
        );
        assert!(sim.metric(0, "kvasir_storage_table_bytes").await > 0.0);
        sim.start(2);
        sim.wait_until_ready(2).await;
        wait_until_empty(&sim, 3).await;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(
            [
                sum_reclaim_metric(&sim, 3, "backlog_keys").await,
                sum_reclaim_metric(&sim, 3, "backlog_bytes").await
            ],
            [0, 0]
        );
        assert_eq!(sim.metric(0, "kvasir_storage_table_bytes").await, 0.0);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn pending_batch_keeps_a_newer_tombstone() {
    run(async {
        let sim = Sim::formed(
            69,
            3,
            3,
            &["reclaim.generation=10s", "reclaim.min_age=100s", "reclaim.pause=2s"],
        )
        .await;
        sleep(Duration::from_secs(5)).await;
        write_and_delete(&sim, &[0, 1, 2]).await;
        sleep(Duration::from_secs(110)).await;
        assert!(sum_reclaim_metric(&sim, 3, "waiting").await >= KEYS);
        assert_eq!(
            reclaim_status(&sim, 0).await["heldUpBy"],
            serde_json::json!([]),
            "waiting is normal"
        );
        let (http, server) = (sim.client(Duration::from_secs(10)), &sim.servers()[0]);
        for key in 0..KEYS / 2 {
            for method in [Method::PUT, Method::DELETE] {
                assert_eq!(
                    send(&http, server, method, &format!("/v1/kv/b/k{key}"), "").await.status,
                    204
                );
            }
        }
        sleep(Duration::from_secs(80)).await;
        assert_eq!(
            [count_records(&sim, 0).await, sum_reclaim_metric(&sim, 3, "waiting").await],
            [KEYS / 2, 0]
        );
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn partitions_of_several_pages_are_erased_in_one_round() {
    // Long keys quickly fill a page of reclaim's scan, so each partition needs several pages.
    const LONG_KEYS: usize = 12_000;
    run(async {
        let mut sim =
            Sim::new(70, 3, &["reclaim.generation=30s", "reclaim.min_age=0s", "reclaim.pause=5s"]);
        sim.redis = true;
        sim.form(3).await;
        let client = sim.redis_client(Duration::from_secs(30));
        let set = |key| {
            ["SET", &format!("{key:04000}"), "v", "EX", "60"]
                .map(|word| word.to_string().into())
                .to_vec()
        };
        for first in (0..LONG_KEYS).step_by(100) {
            client
                .send("n0:6379", &Vec::from_iter((first..first + 100).map(set)))
                .await
                .expect("replies");
        }
        sleep(Duration::from_secs(60 + 5 * 30)).await;
        assert_eq!(sum_reclaim_metric(&sim, 3, "erased_total").await, 3 * LONG_KEYS);
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn lagging_reclaim_throttles_writes_and_reports_it() {
    run(async {
        let mut sim = Sim::new(71, 3, FASTEST_RECLAIM);
        sim.redis = true;
        sim.form_with_spares(3, Some(6)).await;
        sleep(Duration::from_secs(5)).await;
        // Delay host 2. Writes need only the other two, but reclaim waits for it in each of the 64
        // partitions, and so falls behind.
        let set_lag = |ms| {
            for (from, to) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
                sim.network_faults.set_lag(from, to, Duration::from_millis(ms));
            }
        };
        let client = sim.redis_client(Duration::from_secs(30));
        let set = async |keys: std::ops::Range<usize>| {
            let words = |key: usize| ["SET", &key.to_string(), "v", "PX", "2000"].map(String::from);
            let sets = Vec::from_iter(keys.map(|key| words(key).map(Into::into).to_vec()));
            let started = Instant::now();
            client.send("n0:6379", &sets).await.expect("replies");
            started.elapsed()
        };
        let delay_ms =
            async || reclaim_status(&sim, 0).await["writeDelayMs"].as_u64().expect("a number");
        set_lag(400);
        let mut second = 0;
        while delay_ms().await == 0 {
            assert!(second < 40, "writes are not slowed: {}", reclaim_status(&sim, 0).await);
            set(500 * second..500 * (second + 1)).await;
            sleep(Duration::from_secs(1)).await;
            second += 1;
        }
        let slowed = set(0..1).await;
        set_lag(0);
        sleep(Duration::from_secs(60)).await;
        assert_eq!((delay_ms().await, sum_reclaim_metric(&sim, 3, "backlog_keys").await), (0, 0));
        assert!(slowed >= Duration::from_millis(8) && set(0..1).await < slowed, "{slowed:?}");
    });
}

async fn disk_bytes(sim: &Sim, host: usize) -> u64 {
    let response = sim.admin(host, Method::GET, "/v1/status", None).await.expect("a response");
    let status: Value = serde_json::from_slice(&response.body).expect("JSON");
    let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
    let own_row = nodes.into_iter().find(|node| node["load"].is_object()).expect("its own row");
    own_row["load"]["diskBytes"].as_u64().expect("a number")
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn reclaim_completes_despite_restarts_and_fallbacks() {
    run(async {
        let mut sim = Sim::formed(62, 4, 3, FAST_RECLAIM).await;
        sim.crash(3, Crash::DropAll).await;
        sleep(Duration::from_secs(15)).await;
        write_and_delete(&sim, &[0, 1, 2]).await;
        sim.start(3);
        for host in [0, 1, 2] {
            sleep(Duration::from_secs(7)).await;
            sim.crash(host, Crash::DropAll).await;
            sim.start(host);
            sim.wait_until_ready(host).await;
        }
        wait_until_empty(&sim, 4).await;
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn random_reclaim_scenarios_violate_no_invariant() {
    let summary = campaign::run_campaign(seeds(0..3), Scenario::reclaiming);
    summary.assert_no_failures();
    println!("{} records erased", summary.erased);
    assert!(
        summary.erased > 0 || has_fresh_seeds(),
        "nothing was ever erased: the scenarios test nothing"
    );
}

/// Makes reclaim erase a tombstone as early as it safely can.
const FASTEST_RECLAIM: &[&str] = &[
    "reclaim.generation=1s",
    "reclaim.min_age=0s",
    "reclaim.pause=1s",
    "storage.memtable_bytes=64KiB",
];

/// Counts the keys for which a host stores a value.
async fn count_values(sim: &Sim, host: usize) -> usize {
    let mut found = 0;
    for key in 0..KEYS {
        let read = sim.replica(host, "b", &format!("k{key}")).await.expect("the host serves");
        found += usize::from(read.siblings.iter().any(|sibling| sibling.value_base64.is_some()));
    }
    found
}

/// Pauses a node that holds fallback replicas while their keys are deleted. Returns the number of
/// values resurrected after it resumes.
async fn resurrected_by_paused_fallback(planted: Planted) -> usize {
    let mut sim = Sim::new(63, 4, FASTEST_RECLAIM);
    sim.planted = planted;
    sim.form(3).await;
    sleep(Duration::from_secs(5)).await;
    let http = sim.client(Duration::from_secs(10));
    let servers = sim.servers();
    let mut keys = Vec::new();
    for key in (0..KEYS).map(|key| format!("k{key}")) {
        // With four nodes, the one non-owner is the key's fallback.
        if !sim.replica(0, "b", &key).await.expect("host 0 serves").owner {
            keys.push(key);
        }
    }
    sim.crash(3, Crash::DropAll).await;
    sleep(Duration::from_secs(15)).await;
    for key in &keys {
        let path = format!("/v1/kv/b/{key}?w=3");
        let put = send(&http, &servers[1], Method::PUT, &path, "old").await;
        assert_eq!(put.status, 204, "{}", put.text());
    }
    sim.pause(0, true);
    sim.start(3);
    sim.wait_until_ready(3).await;
    for key in &keys {
        let path = format!("/v1/kv/b/{key}?w=3&sloppy=false");
        let delete = send(&http, &servers[1], Method::DELETE, &path, "").await;
        assert_eq!(delete.status, 204, "{}", delete.text());
    }
    // Resume before the other nodes mark it down.
    sleep(Duration::from_secs(5)).await;
    sim.pause(0, false);
    sleep(Duration::from_secs(60)).await;
    count_values(&sim, 1).await + count_values(&sim, 2).await + count_values(&sim, 3).await
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn early_tombstone_erasure_is_detected() {
    let resurrected = |planted: Planted| -> usize { run(resurrected_by_paused_fallback(planted)) };
    assert_eq!(resurrected(Planted::default()), 0);
    let found = resurrected(Planted::bug(Bug::EraseEarly));
    assert!(found > 0, "the bug was not detected");
    println!("{found} values came back");
}

/// Delays writes by up to a minute, and deletes their keys meanwhile. Returns the number of
/// resurrected values.
async fn resurrected_by_late_writes(seed: u64, planted: Planted) -> usize {
    let mut sim = Sim::new(seed, 3, FASTEST_RECLAIM);
    sim.planted = planted;
    sim.form(3).await;
    sleep(Duration::from_secs(5)).await;
    let http = sim.client(Duration::from_secs(10));
    let servers = sim.servers();
    let late =
        NetworkConditions { late_permille: 500, late_ms: 60_000, ..NetworkConditions::default() };
    sim.network_faults.set(late);
    for key in 0..KEYS {
        let path = format!("/v1/kv/b/k{key}?timeout=100ms");
        send(&http, &servers[key % 3], Method::PUT, &path, "old").await;
    }
    sim.network_faults.set(NetworkConditions::default());
    sleep(Duration::from_secs(2)).await;
    for key in 0..KEYS {
        let path = format!("/v1/kv/b/k{key}?w=3");
        let delete = send(&http, &servers[key % 3], Method::DELETE, &path, "").await;
        assert_eq!(delete.status, 204, "{}", delete.text());
    }
    sleep(Duration::from_secs(120)).await;
    count_values(&sim, 0).await + count_values(&sim, 1).await + count_values(&sim, 2).await
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn accepting_late_replica_data_is_detected() {
    let resurrected = |planted: Planted| -> usize { run(resurrected_by_late_writes(64, planted)) };
    assert_eq!(resurrected(Planted::default()), 0);
    let found = resurrected(Planted::bug(Bug::TakeLate));
    assert!(found > 0, "the bug was not detected");
    println!("{found} values came back");
}

/// Deletes keys and writes them again around the time of their erasure. Returns the number of
/// replicas that acknowledged the new value but do not hold it.
async fn rewrites_lost_to_erasure(seed: u64, planted: Planted) -> usize {
    let mut sim = Sim::new(seed, 3, FASTEST_RECLAIM);
    sim.planted = planted;
    sim.form(3).await;
    sleep(Duration::from_secs(5)).await;
    let http = sim.client(Duration::from_secs(10));
    let servers = sim.servers();
    for key in 0..KEYS {
        let path = format!("/v1/kv/b/k{key}?w=3");
        send(&http, &servers[0], Method::PUT, &path, "old").await;
        send(&http, &servers[0], Method::DELETE, &path, "").await;
    }
    // Slow frames widen the window between the owners agreeing to erase a record and erasing it.
    sim.network_faults.set(NetworkConditions { delay_ms: 600, ..NetworkConditions::default() });
    let mut puts = Vec::new();
    for key in 0..KEYS {
        let (http, server) = (sim.client(Duration::from_secs(10)), servers[key % 3].clone());
        puts.push(tokio::task::spawn_local(async move {
            sleep(Duration::from_millis(200) * key as u32).await;
            let path = format!("/v1/kv/b/k{key}?w=3");
            let put = send(&http, &server, Method::PUT, &path, "new").await;
            assert_eq!(put.status, 204, "{}", put.text());
        }));
    }
    for put in puts {
        put.await.expect("a put ends");
    }
    sim.network_faults.set(NetworkConditions::default());
    sleep(Duration::from_secs(10)).await;
    let mut stored_values = 0;
    for host in 0..3 {
        stored_values += count_values(&sim, host).await;
    }
    3 * KEYS - stored_values
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn erasure_of_changed_record_is_detected() {
    let lost = |seed, planted: Planted| -> usize { run(rewrites_lost_to_erasure(seed, planted)) };
    let bug = Planted::bug(Bug::EraseUnequal);
    let detecting_seed = (65..85).find(|seed| {
        assert_eq!(lost(*seed, Planted::default()), 0);
        lost(*seed, bug) > 0
    });
    println!("seen with seed {detecting_seed:?}");
    assert!(detecting_seed.is_some(), "the bug was not detected");
}
