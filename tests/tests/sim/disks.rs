//! Disk faults in virtual time. Acknowledged writes survive when all nodes lose their unsynced data
//! at a random point, and cached reads stay fast when disk reads take a second.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::Lane;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::HttpClient;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

const KEYS: usize = 24;

async fn put(http: &HttpClient, server: &str, key: &str, value: String) -> bool {
    let mut request =
        HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}?w=quorum&durability=group"));
    request.body = value.into();
    http.send(server, request).await.is_ok_and(|a| a.status == 204)
}

async fn get(http: &HttpClient, server: &str, key: &str, r: &str) -> (u16, String) {
    match http.send(server, HttpRequest::new(Method::GET, format!("/v1/kv/b/{key}?r={r}"))).await {
        Ok(response) => (response.status, response.text()),
        Err(error) => (0, format!("{error:?}")),
    }
}

/// Writes keys one at a time through all nodes. All three crash at a random point and lose their
/// unsynced data. Returns the numbers of lost and of acknowledged writes.
async fn power_loss(seed: u64, skip_sync: bool) -> (usize, usize) {
    let mut sim = Sim::formed(seed, 3, 3, &[]).await;
    let mut rng = SmallRng::seed_from_u64(seed);
    for host in 0..3 {
        sim.disk(host).set_latency_ms(Lane::Sync, rng.random_range(0..4));
        if skip_sync {
            sim.disk(host).skip_sync(Some("log"));
        }
    }
    let acknowledged = std::rc::Rc::new(std::cell::RefCell::new(Vec::new()));
    let (servers, seen) = (sim.servers(), acknowledged.clone());
    let http = sim.client(Duration::from_secs(2));
    let writer = tokio::task::spawn_local(async move {
        for number in 0..KEYS {
            if put(&http, &servers[number % 3], &format!("k{number}"), format!("v{number}")).await {
                seen.borrow_mut().push(number);
            }
        }
    });
    tokio::time::sleep(Duration::from_millis(rng.random_range(1..40))).await;
    for host in 0..3 {
        sim.crash(host, Crash::DropAll).await;
    }
    writer.abort();
    for host in 0..3 {
        sim.start(host);
    }
    for host in 0..3 {
        sim.wait_until_ready(host).await;
    }
    // Let gossip spread every node's address.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let http = sim.client(Duration::from_secs(10));
    let servers = sim.servers();
    let acknowledged = acknowledged.borrow().clone();
    let mut lost = 0;
    for number in &acknowledged {
        let (status, body) =
            get(&http, &servers[number % 3], &format!("k{number}"), "quorum").await;
        assert!(matches!(status, 200 | 404), "seed {seed}: GET k{number}: {status} {body}");
        lost += usize::from(status != 200 || body != format!("v{number}"));
    }
    (lost, acknowledged.len())
}

const SEEDS: std::ops::Range<u64> = 0..500;

/// Runs every `step`th seed from the `first`. Returns the number of acknowledged writes, and the
/// number of runs that crashed in the middle of the writes.
fn sweep(first: u64, step: usize) -> (usize, u64) {
    let (mut total, mut partial) = (0, 0);
    for seed in seeds(SEEDS).skip(first as usize).step_by(step) {
        let (lost, acknowledged) = run(power_loss(seed, false));
        assert_eq!(lost, 0, "seed {seed}: {lost} of {acknowledged} acknowledged writes are gone");
        total += acknowledged;
        partial += u64::from((1..KEYS).contains(&acknowledged));
    }
    (total, partial)
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn acknowledged_writes_survive_power_loss() {
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (total, partial) = std::thread::scope(|scope| {
        let sweeps: Vec<_> =
            (0..threads).map(|t| scope.spawn(move || sweep(t as u64, threads))).collect();
        sweeps.into_iter().fold((0, 0), |(total, partial), sweep| {
            let (more, crashes) = sweep.join().expect("no seed loses a write");
            (total + more, partial + crashes)
        })
    });
    println!(
        "{} seeds, {total} acknowledged writes, {partial} crashes in the middle",
        seeds(SEEDS).count()
    );
    assert!(
        partial * 4 > seeds(SEEDS).count() as u64,
        "only {partial} crashes fell into the writing"
    );
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn power_loss_test_detects_skipped_sync() {
    let lost = (0..20).map(|seed| run(power_loss(seed, true)).0).sum::<usize>();
    assert!(lost > 0, "a log that is never synced lost nothing: the test cannot fail");
}

#[test]
fn slow_disk_delays_only_cold_reads() {
    run(async {
        let settings = ["storage.memtable_bytes=64KiB", "storage.cache_bytes=64KiB"];
        let sim = Sim::formed(3, 3, 3, &settings).await;
        let servers = sim.servers();
        let http = sim.client(Duration::from_secs(30));
        for number in 0..60 {
            assert!(put(&http, &servers[0], &format!("cold{number}"), "x".repeat(20_000)).await);
        }
        assert!(put(&http, &servers[0], "hot", "warm".to_string()).await);
        tokio::time::sleep(Duration::from_secs(5)).await;
        for host in 0..3 {
            sim.disk(host).set_latency_ms(Lane::Read, 1_000);
        }
        let slow: Vec<_> = (0..30)
            .map(|number| {
                let (http, server) = (sim.client(Duration::from_secs(30)), servers[0].clone());
                tokio::task::spawn_local(async move {
                    let before = Instant::now();
                    let (status, _) = get(&http, &server, &format!("cold{number}"), "one").await;
                    (status, before.elapsed())
                })
            })
            .collect();
        tokio::time::sleep(Duration::from_millis(10)).await;
        for _ in 0..20 {
            let before = Instant::now();
            assert_eq!(get(&http, &servers[0], "hot", "one").await, (200, "warm".to_string()));
            assert_eq!(
                sim.admin(0, Method::GET, "/livez", None).await.map(|a| a.status),
                Some(200)
            );
            let elapsed = before.elapsed();
            assert!(
                elapsed < Duration::from_millis(100),
                "a cached read and /livez took {elapsed:?}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut waited = 0;
        for read in slow {
            let (status, elapsed) = read.await.expect("a read ends");
            assert_eq!(status, 200);
            waited += usize::from(elapsed >= Duration::from_millis(900));
        }
        assert!(waited >= 10, "only {waited} of 30 reads waited for the disk: nothing was cold");
        // Heartbeats continued meanwhile, so no node is suspected.
        let status = sim.admin(1, Method::GET, "/v1/status", None).await.expect("a response");
        let status: serde_json::Value = serde_json::from_slice(&status.body).expect("JSON");
        for node in status["nodes"].as_array().expect("rows") {
            assert_eq!(node["liveness"], "alive", "{node}");
        }
    });
}

/// A hung disk returns no error, so only a timeout can detect it.
#[test]
fn hung_disk_makes_node_unready_until_it_recovers() {
    run(async {
        let sim = Sim::formed(4, 3, 3, &[]).await;
        let (servers, http) = (sim.servers(), sim.client(Duration::from_secs(30)));
        let probe = async |path: &str| {
            let response = sim.admin(0, Method::GET, path, None).await.expect("a response");
            (response.status, response.text().to_string())
        };
        assert_eq!(probe("/readyz").await.0, 200);
        sim.disk(0).set_latency_ms(Lane::Sync, 60_000);
        // The other two owners are enough, whichever node coordinates.
        assert!(put(&http, &servers[1], "k", "v".to_string()).await);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(probe("/readyz").await.0, 200, "a disk may be slow");
        tokio::time::sleep(Duration::from_secs(10)).await;
        let (status, text) = probe("/readyz").await;
        assert!(status == 503 && text.contains("a disk write has been pending for 1"), "{text}");
        assert_eq!(probe("/livez").await.0, 200, "a new process would hang on the same disk");
        assert!(put(&http, &servers[2], "k2", "v".to_string()).await);
        sim.disk(0).set_latency_ms(Lane::Sync, 0);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(probe("/readyz").await.0, 200);
    });
}

#[test]
fn full_disk_is_reported_serves_reads_and_recovers() {
    run(async {
        let sim = Sim::formed(4, 3, 3, &[]).await;
        let (servers, http) = (sim.servers(), sim.client(Duration::from_secs(10)));
        assert!(put(&http, &servers[0], "k", "v".to_string()).await);
        let free = async || {
            let page =
                sim.admin(0, Method::GET, "/metrics", None).await.expect("a response").text();
            let row = page.lines().find_map(|row| row.strip_prefix("kvasir_disk_free_bytes "));
            row.expect("the metric").parse::<f64>().expect("a number")
        };
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert!(free().await > 0.0);
        sim.disk(0).set_capacity(Some(0));
        for _ in 0..5 {
            // The first write finds the disk full; those after it are refused at once.
            put(&http, &servers[0], "full", "v".to_string()).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(free().await, 0.0, "the metric does not show the full disk");
        assert_eq!(get(&http, &servers[0], "k", "quorum").await, (200, "v".to_string()));
        sim.disk(0).set_capacity(None);
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert!(free().await > 0.0);
        let mut all = HttpRequest::new(Method::PUT, "/v1/kv/b/after?w=all&sloppy=false");
        all.body = "v".into();
        let response = http.send(&servers[0], all).await.expect("a response");
        assert_eq!(response.status, 204, "{}", response.text());
    });
}
