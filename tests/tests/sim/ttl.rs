//! Expired values disappear from every replica, including after restarts and handoffs. Replicas
//! with skewed clocks hold identical bytes throughout. A clock that is far ahead does not advance
//! the other nodes' clocks. The tests of skew use a feature level without cluster time.

use std::time::Duration;

use hyper::Method;
use kvasir_admin_api::ReplicaRead;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};

use crate::sim::cluster_time::OWN_CLOCKS;

const SECOND_MS: i64 = 1_000;
const HOUR_MS: i64 = 3_600_000;

async fn send(sim: &Sim, host: usize, method: Method, path: &str, body: &str) -> HttpResponse {
    let mut request = HttpRequest::new(method, path);
    request.body = body.to_string().into();
    let client = sim.client(Duration::from_secs(20));
    client.send(&format!("n{host}:8098"), request).await.expect("a response")
}

/// Forms a cluster, and waits for gossip to reach every node.
async fn form_cluster(seed: u64, hosts: usize) -> Sim {
    form_cluster_with(seed, hosts, &[]).await
}

async fn form_cluster_with(seed: u64, hosts: usize, settings: &[&str]) -> Sim {
    let sim = Sim::formed(seed, hosts, 3, settings).await;
    sleep_secs(5).await;
    sim
}

async fn put(sim: &Sim, host: usize, path: &str) {
    let response = send(sim, host, Method::PUT, path, "v").await;
    assert_eq!(response.status, 204, "{}", response.text());
}

/// Returns the status of an `r=all` read through `host`.
async fn read_status(sim: &Sim, host: usize, key: &str) -> u16 {
    send(sim, host, Method::GET, &format!("/v1/kv/b/{key}?r=all"), "").await.status
}

async fn replicas(sim: &Sim, hosts: usize, key: &str) -> Vec<ReplicaRead> {
    let mut reads = Vec::new();
    for host in 0..hosts {
        reads.push(sim.replica(host, "b", key).await.expect("it runs"));
    }
    reads
}

fn assert_same_digest(reads: &[ReplicaRead]) -> String {
    let first = reads[0].digest.clone().expect("something is stored");
    assert!(reads.iter().all(|read| read.digest.as_ref() == Some(&first)), "{reads:?}");
    first
}

async fn sleep_secs(count: u64) {
    tokio::time::sleep(Duration::from_secs(count)).await;
}

#[test]
fn replicas_stay_identical_through_expiry_with_clock_skew() {
    run(async {
        let mut sim = form_cluster_with(71, 3, OWN_CLOCKS).await;
        for (host, skew_ms) in [4 * SECOND_MS, 0, -4 * SECOND_MS].into_iter().enumerate() {
            sim.set_clock_skew(host, skew_ms);
        }
        for host in 0..3 {
            put(&sim, host, &format!("/v1/kv/b/k{host}?ttl=20s&w=all")).await;
        }
        // Host 1 has already seen a timestamp from the clock that is 4 s ahead, so its key k1
        // expires after 24 s.
        for key in ["k0", "k1", "k2"] {
            let digest = assert_same_digest(&replicas(&sim, 3, key).await);
            let expires_ms =
                replicas(&sim, 3, key).await[0].siblings[0].expires_ms.expect("an end");
            assert_eq!(replicas(&sim, 3, key).await[1].siblings[0].expires_ms, Some(expires_ms));
            assert_eq!(assert_same_digest(&replicas(&sim, 3, key).await), digest);
        }
        let before = assert_same_digest(&replicas(&sim, 3, "k1").await);
        for host in 0..3 {
            assert_eq!(read_status(&sim, host, "k1").await, 200, "host {host} at once");
        }
        sleep_secs(21).await;
        // k1 has expired by the fast clock, but not yet by the other two.
        let seen = [read_status(&sim, 0, "k1").await, read_status(&sim, 1, "k1").await];
        assert_eq!(seen, [404, 200]);
        assert_eq!(
            assert_same_digest(&replicas(&sim, 3, "k1").await),
            before,
            "nothing is rewritten"
        );
        sleep_secs(4).await;
        let seen = [read_status(&sim, 1, "k1").await, read_status(&sim, 2, "k1").await];
        assert_eq!(seen, [404, 200]);
        sleep_secs(5).await;
        for host in 0..3 {
            let read = send(&sim, host, Method::GET, "/v1/kv/b/k1?r=all", "").await;
            assert_eq!(read.status, 404, "host {host} in the end");
            assert!(read.header("x-kvasir-context").is_some(), "a 404 still has a context");
        }
        assert_eq!(
            assert_same_digest(&replicas(&sim, 3, "k1").await),
            before,
            "reads rewrite nothing"
        );
        for host in 0..3 {
            sim.crash(host, Crash::DropAll).await;
            sim.start(host);
        }
        for host in 0..3 {
            sim.wait_until_ready(host).await;
        }
        for host in 0..3 {
            assert_eq!(read_status(&sim, host, "k1").await, 404, "host {host} after a start");
        }
        assert_eq!(assert_same_digest(&replicas(&sim, 3, "k1").await), before);
    });
}

#[test]
fn handoff_preserves_expiry_time() {
    run(async {
        let mut sim = form_cluster(72, 4).await;
        let owners: Vec<usize> = {
            let reads = replicas(&sim, 4, "k").await;
            (0..4).filter(|host| reads[*host].owner).collect()
        };
        sim.crash(owners[2], Crash::DropAll).await;
        sleep_secs(20).await;
        put(&sim, owners[0], "/v1/kv/b/k?ttl=60s&w=all").await;
        sim.start(owners[2]);
        sim.wait_until_ready(owners[2]).await;
        sleep_secs(20).await;
        let reads = replicas(&sim, 4, "k").await;
        let expiry = |host: &usize| {
            let newest = reads[*host].siblings.iter().max_by_key(|sibling| sibling.written_ms);
            newest.and_then(|sibling| sibling.expires_ms)
        };
        let expiries: Vec<_> = owners.iter().map(expiry).collect();
        assert!(
            expiries[0].is_some() && expiries.iter().all(|expiry| *expiry == expiries[0]),
            "{expiries:?}"
        );
        sleep_secs(45).await;
        assert_eq!(read_status(&sim, owners[2], "k").await, 404);
    });
}

#[test]
fn slow_coordinator_clock_does_not_shorten_ttl() {
    run(async {
        let sim = form_cluster_with(73, 3, OWN_CLOCKS).await;
        sim.set_clock_skew(2, -30 * SECOND_MS);
        // Any write carries the other nodes' time to the slow node.
        put(&sim, 0, "/v1/kv/b/any?w=all").await;
        put(&sim, 2, "/v1/kv/b/k?ttl=10s&w=all").await;
        for host in 0..3 {
            assert_eq!(read_status(&sim, host, "k").await, 200, "host {host} at once");
        }
        sleep_secs(9).await;
        for host in 0..3 {
            assert_eq!(read_status(&sim, host, "k").await, 200, "host {host} after nine seconds");
        }
        sleep_secs(2).await;
        assert_eq!([read_status(&sim, 0, "k").await, read_status(&sim, 1, "k").await], [404, 404]);
        sleep_secs(30).await;
        assert_eq!(read_status(&sim, 2, "k").await, 404);
    });
}

#[test]
fn clock_far_ahead_is_counted_but_not_followed() {
    run(async {
        let sim = form_cluster_with(74, 3, OWN_CLOCKS).await;
        sim.set_clock_skew(0, HOUR_MS);
        for number in 0..5 {
            put(&sim, 0, &format!("/v1/kv/b/far{number}?w=all")).await;
        }
        put(&sim, 1, "/v1/kv/b/near?w=all").await;
        let written = |read: &ReplicaRead| read.siblings[0].written_ms;
        let far = replicas(&sim, 3, "far4").await;
        let near = replicas(&sim, 3, "near").await;
        assert_same_digest(&far);
        let gap_ms = written(&far[0]) - written(&near[0]);
        assert!(
            gap_ms > HOUR_MS as u64 - 60_000,
            "{gap_ms} ms: the timestamp is kept, but other clocks do not follow it"
        );
        for host in [1, 2] {
            assert_eq!(
                read_status(&sim, host, "far0").await,
                200,
                "an acknowledged write is readable"
            );
            assert!(sim.metric(host, "kvasir_clock_stamps_ahead_total").await >= 5.0);
            assert!(sim.metric(host, "kvasir_clock_lead_seconds").await < 61.0);
        }
        assert_eq!(sim.metric(0, "kvasir_clock_stamps_ahead_total").await, 0.0);
        // Once its clock is corrected, the node's timestamps match those of the others.
        sim.set_clock_skew(0, 0);
        put(&sim, 0, "/v1/kv/b/right?w=all").await;
        let right = replicas(&sim, 3, "right").await;
        assert!(written(&right[0]) - written(&near[0]) < 60_000);
    });
}

#[test]
fn expiry_of_last_write_reveals_no_older_value() {
    run(async {
        let mut sim = Sim::new(75, 3, &[]);
        sim.defaults = serde_json::json!({ "mode": "lastWriteWins", "ttl": 600 });
        sim.form(3).await;
        sleep_secs(5).await;
        put(&sim, 0, "/v1/kv/b/k").await;
        put(&sim, 1, "/v1/kv/b/k?ttl=5s").await;
        let read = send(&sim, 2, Method::GET, "/v1/kv/b/k", "").await;
        assert_eq!((read.status, read.header("x-kvasir-ttl")), (200, Some("5s")));
        sleep_secs(6).await;
        for host in 0..3 {
            assert_eq!(read_status(&sim, host, "k").await, 404);
        }
        put(&sim, 2, "/v1/kv/b/k").await;
        let read = send(&sim, 0, Method::GET, "/v1/kv/b/k", "").await;
        assert_eq!((read.status, read.header("x-kvasir-ttl")), (200, Some("600s")));
    });
}

/// Returns a host's counts of comparisons, repaired keys, differing partitions and bytes.
async fn repair_counters(sim: &Sim, host: usize) -> [u64; 4] {
    let response = sim.admin(host, Method::GET, "/v1/repair", None).await.expect("a response");
    let repair: serde_json::Value = serde_json::from_slice(&response.body).expect("JSON");
    ["comparisonsEver", "keysRepairedEver", "differingPartitions", "bytesEver"]
        .map(|field| repair[field].as_u64().expect("a number"))
}

#[test]
fn merkle_trees_agree_through_expiry_with_clock_skew() {
    run(async {
        let settings = ["repair.interval=2s", "repair.tree_bits=16", "reclaim.rate=0"];
        let mut sim = Sim::formed(76, 3, 3, &[&settings, OWN_CLOCKS].concat()).await;
        sleep_secs(5).await;
        for (host, skew_ms) in [6 * SECOND_MS, 0, -6 * SECOND_MS].into_iter().enumerate() {
            sim.set_clock_skew(host, skew_ms);
        }
        for key in 0..60 {
            put(&sim, key % 3, &format!("/v1/kv/b/k{key}?ttl={}s&w=all", 10 + key % 20)).await;
        }
        sleep_secs(5).await;
        let mut before = Vec::new();
        for host in 0..3 {
            before.push(repair_counters(&sim, host).await);
        }
        // All keys expire in this period, at a different time on each host. Reads must not change
        // the replicas.
        for _ in 0..10 {
            sleep_secs(5).await;
            for host in 0..3 {
                let read = read_status(&sim, host, "k7").await;
                assert!([200, 404].contains(&read), "{read}");
            }
        }
        for (host, before) in before.into_iter().enumerate() {
            assert_eq!(read_status(&sim, host, "k59").await, 404);
            let after = repair_counters(&sim, host).await;
            let grown = |field: usize| after[field] - before[field];
            println!("host {host}: {} comparisons, {} bytes", grown(0), grown(3));
            assert!(grown(0) >= 40, "two neighbours, every two seconds");
            assert_eq!((grown(1), after[2]), (0, 0), "nothing was repaired, nothing differs");
            assert!(grown(3) <= grown(0) * (64 * 11 + 200), "only hashes are sent");
        }
        for host in 0..3 {
            sim.crash(host, Crash::DropAll).await;
            sim.start(host);
        }
        for host in 0..3 {
            sim.wait_until_ready(host).await;
        }
        sleep_secs(20).await;
        for host in 0..3 {
            let [comparisons, repaired, differing, _] = repair_counters(&sim, host).await;
            assert!(comparisons > 4);
            assert_eq!((repaired, differing), (0, 0), "host {host} after a start");
            assert_eq!(read_status(&sim, host, "k59").await, 404);
        }
    });
}

/// A client that got no response repeats its blind write some seconds later through another node.
#[test]
fn blind_retry_keeps_one_value_with_later_expiry() {
    run(async {
        let sim = form_cluster(79, 3).await;
        put(&sim, 0, "/v1/kv/b/k?ttl=20s&w=all").await;
        sleep_secs(10).await;
        put(&sim, 1, "/v1/kv/b/k?ttl=20s&w=all").await;
        let read = sim.replica(2, "b", "k").await.expect("it runs");
        assert_eq!(read.siblings.len(), 1, "the second attempt replaces the first");
        let read = send(&sim, 2, Method::GET, "/v1/kv/b/k?r=all", "").await;
        assert_eq!((read.status, read.header("x-kvasir-ttl")), (200, Some("20s")));
        let token = read.header("x-kvasir-context").expect("a token").to_string();
        sleep_secs(15).await;
        assert_eq!(
            read_status(&sim, 0, "k").await,
            200,
            "the first try is over, the second is not"
        );
        // A write with the read's context supersedes the remaining value.
        let mut next = HttpRequest::new(Method::PUT, "/v1/kv/b/k?w=all");
        next.headers.push(("x-kvasir-context", token));
        next.body = "next".into();
        let client = sim.client(Duration::from_secs(20));
        assert_eq!(client.send("n0:8098", next).await.expect("a response").status, 204);
        let left = sim.replica(1, "b", "k").await.expect("it runs").siblings;
        assert_eq!(left.len(), 1, "{left:?}");
    });
}
