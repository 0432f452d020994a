//! TTLs and last-write-wins go by the cluster time, which a minority of wrong clocks cannot move.

use std::time::Duration;

use hyper::Method;
use kvasir::planted::Planted;
use kvasir_admin_api::{Status, Verdict};
use kvasir_core::date::parse_http_date;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{NetworkConditions, run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::sim::database::{Database, sleep_secs};

/// Settings under which each node goes by its own clock, as it does during an upgrade.
pub const OWN_CLOCKS: &[&str] = &["node.feature_level_max=9"];
const HOUR_MS: i64 = 3_600_000;
/// How far two nodes' times may differ.
const MARGIN: Duration = Duration::from_millis(100);

async fn cluster(hosts: usize, settings: &[&str]) -> Database {
    Database::new(1, (hosts, hosts), settings, Planted::default()).await
}

/// Asserts that a node's time is `ahead_ms` ahead of the true time.
async fn assert_time(database: &Database, host: usize, ahead_ms: i64) {
    let time = database.command(host, "TIME").await;
    let parts = Vec::from_iter(time.split(' ').map(|part| part.parse::<i64>().expect(&time)));
    let error_ms = parts[0] * 1_000 + parts[1] / 1_000 - database.wall_ms() as i64 - ahead_ms;
    assert!(error_ms.abs() < MARGIN.as_millis() as i64, "host {host} is off by {error_ms} ms");
}

async fn restart(database: &mut Database, host: usize, skew_ms: i64) {
    database.crash(host, Crash::DropAll).await;
    database.set_clock_skew(host, skew_ms);
    database.start(host);
}

async fn status(database: &Database, host: usize) -> Status {
    let response = database.admin(host, Method::GET, "/v1/status", None).await.expect("a response");
    serde_json::from_slice(&response.body).expect("a status")
}

/// Takes a lock through random nodes for a minute and a half, while two clocks of five jump, and
/// nodes restart or are cut off. Fails if the lock ends before or after its TTL.
pub async fn check_lock(seed: u64, planted: Planted) -> Result<(), String> {
    const TTL: Duration = Duration::from_secs(3);
    let mut database = Database::new(seed, (5, 5), &["http.timeout=1s"], planted).await;
    database.network_faults.set(NetworkConditions { delay_ms: 10, ..Default::default() });
    let mut rng = SmallRng::seed_from_u64(seed);
    let wrong = [seed as usize % 5, (seed as usize + 2) % 5];
    let (mut held_until, mut free_from, mut grants) = (Instant::now(), Instant::now(), 0);
    for step in 0..300 {
        if step % 20 == 0 {
            let host = wrong[rng.random_range(0..2)];
            let skew_ms = [2_000, 45_000, HOUR_MS][rng.random_range(0..3)];
            let skew_ms = if rng.random() { skew_ms } else { -skew_ms };
            database.split(&[host][..rng.random_range(0..2)]);
            match rng.random() {
                true => restart(&mut database, host, skew_ms).await,
                false => database.set_clock_skew(host, skew_ms),
            }
        }
        sleep(Duration::from_millis(300)).await;
        let host = rng.random_range(0..5);
        // A node that restarted alone stamps this write by its own clock.
        if database.is_serving(host) {
            database.http(host, Method::PUT, "/v1/kv/b/k?w=one", "v").await;
        }
        let sent = Instant::now();
        let reply = database.command(host, &format!("SET lock {step} NX PX 3000")).await;
        match &*reply {
            "OK" if Instant::now() + MARGIN < held_until => {
                return Err(format!("step {step}: host {host} grants a lock that is held"));
            }
            "" if sent > free_from + MARGIN => {
                return Err(format!("step {step}: host {host} refuses a lock that has expired"));
            }
            "OK" => {
                (held_until, free_from, grants) = (sent + TTL, Instant::now() + TTL, grants + 1)
            }
            "" => {}
            // The command may have taken the lock.
            _ => free_from = Instant::now() + TTL,
        }
    }
    assert!(grants >= 10, "seed {seed}: only {grants} grants");
    Ok(())
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn lock_lasts_for_its_ttl_despite_a_minority_of_wrong_clocks() {
    for seed in seeds(0..3) {
        assert_eq!(run(check_lock(seed, Planted::default())), Ok(()), "seed {seed}");
    }
}

#[test]
fn date_is_the_cluster_time_on_both_http_ports() {
    run(async {
        let database = cluster(3, &[]).await;
        database.set_clock_skew(2, HOUR_MS);
        sleep_secs(5).await;
        let status = database.admin(2, Method::GET, "/v1/status", None).await.expect("a response");
        for response in [status, database.http(2, Method::GET, "/v1/buckets", "").await] {
            let date_ms = response.header("date").and_then(parse_http_date).expect("a date");
            assert!(date_ms.abs_diff(database.wall_ms()) < 2_000, "{response:?}");
        }
    });
}

#[test]
fn http_ttls_and_timestamps_ignore_a_wrong_clock() {
    run(async {
        let database = cluster(3, &[]).await;
        for skew_ms in [45_000, -45_000, HOUR_MS, -HOUR_MS] {
            database.set_clock_skew(2, skew_ms);
            for (writer, reader) in [(0, 2), (2, 0)] {
                let key = format!("k{skew_ms}-{writer}");
                let path = format!("/v1/kv/b/{key}");
                let sent_ms = database.wall_ms();
                database.http(writer, Method::PUT, &format!("{path}?ttl=5s&w=all"), "v").await;
                let stored = database.replica(1, "b", &key).await.expect("a running node");
                assert!(stored.siblings[0].written_ms.abs_diff(sent_ms) < 100, "{stored:?}");
                for (seconds, expected) in [(4, 200), (2, 404)] {
                    sleep_secs(seconds).await;
                    let read = database.http(reader, Method::GET, &path, "").await;
                    assert_eq!(read.status, expected, "{key}");
                }
            }
        }
    });
}

#[test]
fn status_and_metric_name_a_wrong_clock_until_it_is_corrected() {
    run(async {
        let database = cluster(3, &[]).await;
        database.set_clock_skew(2, -45_000);
        sleep_secs(3).await;
        for host in 0..3 {
            let status = status(&database, host).await;
            assert_eq!(Vec::from_iter(status.wrong_clocks.keys()), [&database.node_id(2).await]);
            let advice = status.next.expect("advice").text;
            assert!(advice.contains("on machine-2 is 45.0 s behind"), "{advice}");
            let offset = database.metric(host, "kvasir_clock_offset_seconds").await;
            assert_eq!(offset.round(), if host == 2 { -45.0 } else { 0.0 });
        }
        database.set_clock_skew(2, 0);
        sleep_secs(3).await;
        assert_eq!(status(&database, 0).await.next, None);
    });
}

#[test]
fn restarted_node_takes_the_time_of_its_only_peer() {
    run(async {
        let mut database = cluster(3, &[]).await;
        database.crash(1, Crash::DropAll).await;
        database.set_clock_skew(0, 2 * HOUR_MS);
        for skew_ms in [HOUR_MS, -HOUR_MS] {
            restart(&mut database, 2, skew_ms).await;
            database.wait_until_ready(2).await;
            assert_time(&database, 2, 0).await;
            assert_time(&database, 0, 0).await;
        }
    });
}

#[test]
fn restarted_majority_takes_the_earliest_of_its_close_clocks() {
    run(async {
        let mut database = cluster(3, &[]).await;
        assert_eq!(database.command(0, "SET lock first NX PX 60000").await, "OK");
        database.crash(1, Crash::DropAll).await;
        restart(&mut database, 0, 0).await;
        restart(&mut database, 2, 1_500).await;
        database.wait_until_ready(0).await;
        database.wait_until_ready(2).await;
        assert_time(&database, 2, 0).await;
        assert_eq!(database.command(2, "SET lock second NX PX 60000").await, "");
    });
}

#[test]
fn restarted_nodes_with_distant_clocks_wait_for_a_majority_or_a_correction() {
    for (hosts, skew_ms, is_corrected) in
        [(3, -HOUR_MS, false), (3, HOUR_MS, true), (5, -HOUR_MS, false)]
    {
        run(async {
            let mut database = cluster(hosts, &[]).await;
            for host in 2..hosts {
                database.crash(host, Crash::DropAll).await;
            }
            restart(&mut database, 0, 0).await;
            restart(&mut database, 1, skew_ms).await;
            sleep_secs(15).await;
            for host in [0, 1] {
                let refused = database.http(host, Method::PUT, "/v1/kv/b/k?ttl=30m", "v").await;
                assert!(refused.text().contains("disagree about the time"), "{}", refused.text());
                let unfit = r#"kvasir_node_unfit{reason="clocks_disagree"}"#;
                assert_eq!(database.metric(host, unfit).await, 1.0);
                let status = status(&database, host).await;
                assert_ne!(status.safety.verdict, Verdict::Degraded);
                assert!(status.next.expect("advice").text.contains("synchronize the clocks"));
            }
            match is_corrected {
                true => database.set_clock_skew(1, 0),
                // Until the right clocks are a majority of all members.
                false => (2..hosts / 2 + 2).for_each(|host| database.start(host)),
            }
            sleep_secs(15).await;
            for host in [0, 1] {
                assert_time(&database, host, 0).await;
                let stored = database.http(host, Method::PUT, "/v1/kv/b/k?ttl=30m", "v").await;
                assert_eq!(stored.status, 204, "{}", stored.text());
            }
        });
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn restarted_node_serves_nothing_by_its_own_clock_over_a_slow_link() {
    for lag_ms in [600, 1_100, 2_000] {
        run(async {
            let mut database = cluster(3, &[]).await;
            database.http(0, Method::PUT, "/v1/kv/b/k?ttl=30m&w=all", "v").await;
            for (from, to) in [(0, 2), (2, 0), (1, 2), (2, 1)] {
                database.network_faults.set_lag(from, to, Duration::from_millis(lag_ms));
            }
            restart(&mut database, 2, HOUR_MS).await;
            let mut statuses = Vec::new();
            for _ in 0..30 {
                sleep_secs(1).await;
                statuses.push(database.http(2, Method::GET, "/v1/kv/b/k", "").await.status);
            }
            assert!(!statuses.contains(&404), "{lag_ms} ms: {statuses:?}");
            assert!(lag_ms > 1_100 || statuses.ends_with(&[200]), "{lag_ms} ms: {statuses:?}");
        });
    }
}

#[test]
fn two_equally_wrong_clocks_of_five_expire_no_redis_key_after_a_full_restart() {
    run(async {
        let mut database = cluster(5, &[]).await;
        database.for_each_number(0, 30, "SET lock# first PX 1800000").await;
        for host in 0..3 {
            database.crash(host, Crash::DropAll).await;
        }
        restart(&mut database, 3, HOUR_MS).await;
        restart(&mut database, 4, HOUR_MS).await;
        for next in [0, 1, 2] {
            sleep_secs(15).await;
            for number in 0..30 {
                for command in ["GET lock#", "SET lock# second NX"] {
                    let command = command.replace('#', &number.to_string());
                    let reply = database.command(3, &command).await;
                    assert!(reply.starts_with('-'), "{command} before host {next}: {reply}");
                }
            }
            database.start(next);
        }
        sleep_secs(15).await;
        assert_eq!(database.command(3, "GET lock1").await, "first");
    });
}

#[test]
fn node_that_restarts_alone_takes_writes_but_drops_and_spreads_nothing_by_its_clock() {
    run(async {
        let settings = ["reclaim.generation=1s", "reclaim.min_age=1s", "reclaim.pause=1s"];
        let mut database = cluster(3, &settings).await;
        database.http(2, Method::PUT, "/v1/kv/b/kept?ttl=40s&w=all", "value").await;
        let before = database.replica(2, "b", "kept").await.expect("a running node").digest;
        database.split(&[2]);
        restart(&mut database, 2, 55_000).await;
        sleep_secs(20).await;
        assert_eq!(database.http(2, Method::PUT, "/v1/kv/b/new?w=one", "v").await.status, 204);
        assert_eq!(database.metric(2, "kvasir_clock_agreed").await, 0.0);
        let buckets = database.http(2, Method::GET, "/v1/buckets", "").await;
        assert_eq!((buckets.status, buckets.header("date")), (200, None), "import would go by it");
        assert_eq!(database.replica(2, "b", "kept").await.expect("a running node").digest, before);
        database.split(&[]);
        sleep_secs(10).await;
        assert_eq!(database.http(0, Method::GET, "/v1/kv/b/new?r=all", "").await.status, 200);
        assert_eq!(database.http(2, Method::GET, "/v1/kv/b/kept?r=one", "").await.text(), "value");
        for host in 0..3 {
            assert_time(&database, host, 0).await;
        }
    });
}

#[test]
fn time_follows_a_correction_of_most_clocks() {
    run(async {
        let database = cluster(3, &[]).await;
        for (skews_ms, median_ms) in [([HOUR_MS; 3], HOUR_MS), ([0, HOUR_MS, 0], 0)] {
            (0..3).for_each(|host| database.set_clock_skew(host, skews_ms[host]));
            sleep_secs(3).await;
            for host in 0..3 {
                assert_eq!(database.command(host, "SET k v").await, "OK");
                assert_time(&database, host, median_ms).await;
            }
        }
    });
}

#[test]
fn nodes_use_their_own_clocks_below_level_10_and_keep_serving_through_the_raise() {
    run(async {
        let mut database = cluster(3, OWN_CLOCKS).await;
        database.set_clock_skew(2, HOUR_MS);
        sleep_secs(3).await;
        assert_time(&database, 2, HOUR_MS).await;
        database.set("node.feature_level_max=10");
        for host in [2, 1, 0] {
            restart(&mut database, host, if host == 2 { HOUR_MS } else { 0 }).await;
            database.wait_until_ready(host).await;
        }
        for _ in 0..10_000 {
            assert!(database.is_serving(1) && database.is_serving(2));
            sleep(Duration::from_millis(1)).await;
        }
        assert_time(&database, 2, 0).await;
    });
}
