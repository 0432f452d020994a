//! Individual statements from the manual's pages on guarantees and atomic operations that the
//! larger simulations do not check.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::Planted;
use kvasir_storage::Lane;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::sim::database::{Database, MANY_KEYS, let_merge, sleep_secs};

async fn cluster(hosts: usize, settings: &[&str]) -> Database {
    Database::new(1, (hosts, hosts), settings, Planted::default()).await
}

/// Returns the owners of a key in database 0, and the other hosts.
async fn split_by_ownership(db: &Database, key: &str) -> (Vec<usize>, Vec<usize>) {
    let (mut owners, mut others) = (Vec::new(), Vec::new());
    for host in 0..db.servers().len() {
        let is_owner = db.replica(host, "redis-0", key).await.expect("it serves").owner;
        if is_owner { owners.push(host) } else { others.push(host) }
    }
    (owners, others)
}

async fn configure(db: &Database, settings: &str) {
    db.json(0, Method::PUT, "/v1/buckets/redis-0", settings).await;
    sleep_secs(1).await;
}

fn delay_all_links(db: &Database, ms: u64) {
    let hosts = db.servers().len();
    for link in 0..hosts * hosts {
        db.network_faults.set_lag(link / hosts, link % hosts, Duration::from_millis(ms));
    }
}

/// Sends a `PUT` with `If-None-Match: *`, and returns the status.
async fn put_if_absent(sim: &Sim, host: usize, key_and_query: &str) -> u16 {
    let mut request = HttpRequest::new(Method::PUT, format!("/v1/kv/default/{key_and_query}"));
    request.headers.push(("if-none-match", "*".to_string()));
    let response = sim.client(Duration::from_secs(30)).send(&sim.servers()[host], request).await;
    response.expect("a response").status
}

#[test]
fn new_cluster_has_documented_defaults() {
    run(async {
        let db = cluster(3, &[]).await;
        for (bucket, mode) in [("default", "siblings"), ("redis-0", "redis")] {
            let found = db.json(0, Method::GET, &format!("/v1/buckets/{bucket}"), "").await;
            let expected = json!({
                "r": "quorum", "w": "quorum", "sloppy": mode != "redis", "durability": "group",
                "mode": mode, "atomic": "conditional",
            });
            for (name, value) in expected.as_object().expect("settings") {
                assert_eq!(&found["settings"][name], value, "{name} of {bucket}");
            }
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn all_operations_work_immediately_after_owner_crash() {
    run(async {
        let mut db = cluster(5, &[]).await;
        for victim in split_by_ownership(&db, "key").await.0 {
            db.crash(victim, Crash::DropAll).await;
            let hosts = Vec::from_iter((0..5).filter(|host| *host != victim));
            // Test both before and after the failure detector suspects the victim.
            for pause in [0, 15] {
                sleep_secs(pause).await;
                for first in 0..4 {
                    let steps = [
                        ("GETDEL key", ""),
                        ("SET key 1", "OK"),
                        ("GET key", "1"),
                        ("INCR key", "2"),
                        ("GETSET key 7", "2"),
                        ("GET key", "7"),
                        ("DEL key", "1"),
                    ];
                    for (step, (command, expected)) in steps.into_iter().enumerate() {
                        let reply = db.command(hosts[(first + step) % 4], command).await;
                        assert_eq!(reply, expected, "{command}, {pause} s after node {victim}");
                    }
                }
            }
            db.start(victim);
            sleep_secs(15).await;
        }
    });
}

#[test]
fn minority_with_fallback_serves_all_but_atomic_operations() {
    run(async {
        let db = cluster(5, &[]).await;
        let_merge(&db, 0).await;
        let (owners, others) = split_by_ownership(&db, "key").await;
        let (minority, majority) = (owners[0], owners[1]);
        db.split(&[minority, others[0]]);
        sleep_secs(15).await;
        assert_eq!(db.command(minority, "SET key 10").await, "OK");
        assert_eq!(db.command(minority, "INCR key").await, "11");
        assert_eq!(db.command(minority, "GET key").await, "11");
        assert!(db.command(minority, "GETDEL key").await.starts_with("-TRYAGAIN"));
        assert_eq!(db.command(majority, "GET key").await, "");
        db.heal();
        sleep_secs(20).await;
        assert_eq!(db.command(majority, "GET key").await, "11");

        configure(&db, r#"{"atomic":"all"}"#).await;
        db.split(&[minority, others[0]]);
        sleep_secs(15).await;
        for command in ["SET key 1", "INCR key", "DEL key"] {
            assert!(db.command(minority, command).await.starts_with("-TRYAGAIN"), "{command}");
        }
    });
}

#[test]
fn atomic_writes_ignore_weaker_durability_and_obey_stronger_w() {
    run(async {
        let mut db = cluster(3, &[]).await;
        assert_eq!(put_if_absent(&db, 0, "lock?w=one&durability=memory").await, 204);
        for host in 0..3 {
            db.crash(host, Crash::DropAll).await;
        }
        (0..3).for_each(|host| db.start(host));
        sleep_secs(10).await;
        assert_eq!(db.http(1, Method::GET, "/v1/kv/default/lock", "").await.status, 200);
        db.crash(2, Crash::DropAll).await;
        assert_eq!(put_if_absent(&db, 0, "majority").await, 204);
        assert!(matches!(put_if_absent(&db, 0, "everybody?w=all").await, 503 | 504));
    });
}

#[test]
fn atomic_write_beats_older_fallback_delete() {
    for (min_age, seconds) in [("reclaim.min_age=1h", 11), ("reclaim.min_age=4s", 3)] {
        run(async {
            let db = cluster(5, &[min_age]).await;
            let_merge(&db, 0).await;
            let (owners, others) = split_by_ownership(&db, "lock").await;
            db.split(&others);
            sleep_secs(15).await;
            assert_eq!(db.command(others[0], "DEL lock").await, "0");
            sleep_secs(seconds).await;
            assert_eq!(db.command(owners[0], "SETNX lock held").await, "1");
            db.heal();
            sleep_secs(20).await;
            assert_eq!(db.command(others[0], "GETDEL lock").await, "held", "{min_age}");
        });
    }
}

#[test]
fn lock_ttl_starts_before_the_reply() {
    run(async {
        let db = cluster(3, &[]).await;
        delay_all_links(&db, 50);
        let sent = Instant::now();
        assert_eq!(db.command(0, "SET lock first NX PX 2000").await, "OK");
        assert!(sent.elapsed() >= Duration::from_millis(300));
        delay_all_links(&db, 0);
        for (after_ms, expected) in [(1_950, ""), (2_050, "OK")] {
            sleep(Duration::from_millis(after_ms) - sent.elapsed()).await;
            assert_eq!(db.command(1, "SET lock second NX").await, expected, "after {after_ms} ms");
        }
    });
}

#[test]
fn atomic_write_takes_three_round_trips_at_every_owner() {
    run(async {
        let db = cluster(3, &[]).await;
        db.command(0, "SETNX key first").await;
        delay_all_links(&db, 20);
        let mut round_trips = Vec::new();
        for host in 0..3 {
            sleep_secs(1).await;
            let sent = Instant::now();
            db.command(host, &format!("GETSET key {host}")).await;
            round_trips.push(sent.elapsed().as_millis() / 40);
        }
        round_trips.sort_unstable();
        assert_eq!(round_trips, [3, 3, 3]);
    });
}

#[test]
fn atomic_writes_stop_without_half_of_the_owners() {
    run(async {
        let mut sim = Sim::new(1, 4, &[]);
        (2..4).for_each(|host| sim.set_datacenter(host, "dc2"));
        sim.form(2).await;
        sleep_secs(5).await;
        assert_eq!(put_if_absent(&sim, 0, "before?w=local_quorum").await, 204);
        (2..4).for_each(|host| sim.isolate(host));
        sleep_secs(15).await;
        assert_eq!(put_if_absent(&sim, 0, "after?w=local_quorum").await, 503);
    });
}

#[test]
fn restarted_owner_votes_only_after_volume_is_confirmed() {
    run(async {
        let mut db = cluster(5, &[]).await;
        let owners = split_by_ownership(&db, "key").await.0;
        for host in 0..5 {
            db.crash(host, Crash::DropAll).await;
        }
        owners[..2].iter().for_each(|host| db.start(*host));
        sleep_secs(20).await;
        // Over HTTP, because the Redis port also waits for a majority to agree on the time.
        let (path, client) = ("/v1/kv/redis-0/key", db.client(Duration::from_secs(30)));
        let read = db.http(owners[0], Method::GET, path, "").await;
        assert_eq!(read.status, 404, "a majority of the owners serves");
        let mut create = HttpRequest::new(Method::PUT, path);
        create.headers.push(("if-none-match", "*".to_owned()));
        let refused = client.send(&db.servers()[owners[0]], create).await.expect("a response");
        assert_eq!(refused.status, 503, "{}", refused.text());
        assert!(db.command(owners[0], "SETNX key 1").await.starts_with("-TRYAGAIN"));
        (0..5).filter(|host| !owners[..2].contains(host)).for_each(|host| db.start(host));
        sleep_secs(10).await;
        assert_eq!(db.command(owners[0], "SETNX key 1").await, "1");
    });
}

#[test]
fn lease_fallbacks_count_silent_owners_and_slow_writes() {
    run(async {
        let db = cluster(3, &[]).await;
        db.for_each_number(0, 20, "INCR healthy#").await;
        assert_eq!(db.metric(0, "kvasir_lease_fallbacks_total").await, 0.0);
        db.pause(1, true);
        assert_eq!(db.for_each_number(0, 20, "INCR silent#").await, ["1"; 20]);
        assert!(db.metric(0, "kvasir_lease_fallbacks_total").await > 0.0);

        let db = cluster(3, &[]).await;
        (0..3).for_each(|host| db.disk(host).set_latency_ms(Lane::Sync, 1_500));
        tokio::join!(db.command(0, "INCR slow"), db.command(1, "INCR slow"));
        let counts = join_all((0..3).map(|host| db.metric(host, "kvasir_lease_fallbacks_total")));
        assert_eq!(counts.await.iter().sum::<f64>(), 1.0);
    });
}

#[test]
fn dbsize_scans_if_keys_are_few_or_counts_incomplete() {
    run(async {
        let mut db = cluster(5, &[]).await;
        let scans_keys = async |db: &Database| {
            let served = || (0..5).map(|host| db.served_requests(host)).sum::<u64>();
            let before = served();
            db.command(0, "DBSIZE").await;
            served() > before
        };
        db.for_each_number(0, 10, "SET k# v").await;
        sleep_secs(1).await;
        assert!(scans_keys(&db).await);
        // Write so many keys that the count stays above `DBSIZE`'s scan threshold even after the
        // crashes below. Only incomplete counts can then cause a scan.
        db.for_each_number(0, 2 * MANY_KEYS, "SET k# v").await;
        sleep_secs(1).await;
        assert!(!scans_keys(&db).await);
        let mut key = 0;
        while split_by_ownership(&db, &format!("k{key}")).await.0.contains(&0) {
            key += 1;
        }
        for owner in split_by_ownership(&db, &format!("k{key}")).await.0 {
            db.crash(owner, Crash::DropAll).await;
        }
        sleep_secs(15).await;
        assert_eq!(db.json(0, Method::GET, "/v1/usage", "").await["complete"], false);
        assert!(scans_keys(&db).await);
    });
}
