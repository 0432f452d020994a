//! Redis clients on complete nodes under random faults. The last write wins, every acknowledged
//! write that was not overwritten ends up on every replica, a write that failed with `TRYAGAIN` is
//! never seen, and setting a TTL changes no value.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::{Fault, Op};
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{NetworkConditions, Scenario, Sim, campaign, has_fresh_seeds, run, seeds};
use tokio::time::Instant;

#[test]
#[ignore = "long simulation: tests/run slow"]
fn random_redis_scenarios_violate_no_invariant() {
    let summary = campaign::run_campaign(seeds(0..4), Scenario::redis);
    summary.assert_no_failures();
    let is_busy = summary.outcomes[0] > 1_000 * summary.scenarios as usize;
    assert!(is_busy || has_fresh_seeds(), "too few requests succeeded");
    if summary.scenarios >= 20 {
        assert_eq!(summary.work.missing(), vec![], "some code paths were never exercised");
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_replica_counted_twice() {
    let planted = Planted::bug(Bug::CountTwice);
    let found = (0..40).find_map(|seed| {
        let result = campaign::run_scenario(&Scenario { planted, ..Scenario::redis(seed) });
        let is_expected_rule = |rule| ["returned", "stale"].contains(&rule);
        let first =
            result.violations.iter().find(|violation| is_expected_rule(violation.rule()))?;
        Some(format!("seed {seed}: {first}"))
    });
    println!("counted twice: {}", found.expect("not found within 40 seeds"));
}

/// Sends one command to a host and returns the reply.
pub async fn send_command(client: &RedisClient, host: usize, words: &str) -> Reply {
    let words = words.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    client.send(&format!("n{host}:6379"), &[words]).await.expect("a response").remove(0)
}

/// Three clients run `SET`, `EXPIRE` and `GETSET` on one key. A `SET` that is outranked by a
/// concurrent write is repeated (a covering round), so `GETSET` may return its value twice. For
/// each such value, returns whether its `SET` was acknowledged before the first of those `GETSET`s
/// was sent.
fn values_returned_twice(planted: Planted) -> Vec<bool> {
    run(async {
        let mut sim = Sim::new(6381, 3, crate::sim::cluster_time::OWN_CLOCKS);
        (sim.redis, sim.planted) = (true, planted);
        sim.form(3).await;
        // Turn atomic operations off, because they would serialize `EXPIRE` and `GETSET`.
        configure(&sim, r#"{"w": "local_quorum", "atomic": "off"}"#).await;
        let [setter, expirer, taker] = [(); 3].map(|()| sim.redis_client(Duration::from_secs(30)));
        send_command(&setter, 0, "SET key -").await;
        sim.network_faults.set(NetworkConditions { delay_ms: 30, ..NetworkConditions::default() });
        // With host 1's clock ahead, an `EXPIRE` outranks every `SET` that has not seen it.
        sim.set_clock_skew(1, 600_000);
        let running = Cell::new(true);
        let set = async {
            let mut acknowledged = BTreeMap::new();
            for number in 0..3_000 {
                let reply = send_command(&setter, 0, &format!("SET key {number}")).await;
                assert_eq!(reply, Reply::Simple("OK".to_string()));
                acknowledged.insert(Bytes::from(number.to_string()), Instant::now());
            }
            running.set(false);
            acknowledged
        };
        let expire = async {
            while running.get() {
                send_command(&expirer, 1, "EXPIRE key 100000").await;
            }
        };
        let take = async {
            let mut taken: BTreeMap<Bytes, Vec<Instant>> = BTreeMap::new();
            while running.get() {
                let sent_at = Instant::now();
                if let Reply::Bytes(value) = send_command(&taker, 2, "GETSET key -").await {
                    taken.entry(value).or_default().push(sent_at);
                }
            }
            taken
        };
        let (acknowledged, (), taken) = tokio::join!(set, expire, take);
        let twice = taken.iter().filter(|(_, sent_at)| sent_at.len() > 1);
        twice.filter_map(|(value, sent_at)| Some(*acknowledged.get(value)? < sent_at[0])).collect()
    })
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn covering_round_repeats_value_only_before_set_returns() {
    let twice = values_returned_twice(Planted::default());
    println!("{} of 3,000 values were returned twice", twice.len());
    assert!(!twice.is_empty() && !twice.contains(&true), "{twice:?}");
    assert_eq!(
        values_returned_twice(Planted::bug(Bug::OneRound)).len(),
        0,
        "nothing else brings one back"
    );
}

#[test]
fn clock_skew_affects_no_remote_or_later_ttl() {
    run(async {
        let mut sim = Sim::new(6379, 3, crate::sim::cluster_time::OWN_CLOCKS);
        sim.redis = true;
        sim.form(3).await;
        let client = sim.redis_client(Duration::from_secs(5));
        // Each case has host 0's clock skew at first and later, and the host that then sets a TTL.
        for (first_skew_ms, later_skew_ms, host) in [(30_000, 30_000, 1), (3_600_000, 0, 0)] {
            sim.set_clock_skew(0, first_skew_ms);
            // The timestamp of this write carries the skewed clock to the other nodes.
            send_command(&client, 0, "SET other value").await;
            sim.set_clock_skew(0, later_skew_ms);
            let set = send_command(&client, host, "SET key value PX 10000").await;
            assert_eq!(set, Reply::Simple("OK".to_string()));
            for host in 0..3 {
                assert_eq!(
                    send_command(&client, host, "GET key").await,
                    Reply::Bytes("value".into())
                );
            }
            tokio::time::sleep(Duration::from_secs(41)).await;
            for host in 0..3 {
                assert_eq!(send_command(&client, host, "GET key").await, Reply::Null);
            }
        }
    });
}

const IMMEDIATE_READS: &str = "kvasir_coordinator_reads_at_once_total";

async fn set_read_level(sim: &Sim, level: &str) {
    configure(sim, format!(r#"{{"r": "{level}"}}"#)).await;
}

/// Changes settings of database 0.
pub async fn configure(sim: &Sim, settings: impl Into<Bytes>) {
    let mut change = HttpRequest::new(Method::PUT, "/v1/buckets/redis-0");
    change.body = settings.into();
    let response = sim.client(Duration::from_secs(30)).send(&sim.servers()[0], change).await;
    assert_eq!(response.expect("a response").status, 200);
    tokio::time::sleep(Duration::from_secs(1)).await;
}

#[test]
fn immediate_reads_stop_at_cold_or_unreadable_key() {
    for readable in [true, false] {
        run(async {
            let mut sim = Sim::new(6382, 3, &["storage.flush_age=10s"]);
            sim.redis = true;
            sim.form(3).await;
            let client = sim.redis_client(Duration::from_secs(30));
            let set = async |keys: &str| {
                for key in keys.split(' ') {
                    send_command(&client, 0, &format!("SET {key} of-{key}")).await;
                }
            };
            set("old older").await;
            set_read_level(&sim, "one").await;
            tokio::time::sleep(Duration::from_secs(30)).await;
            set("a b c d e f g h").await;
            if !readable {
                // A warm page cache makes the read fail inline, instead of in the reader pool.
                sim.disk(0).set_warm_page_cache(true);
                sim.disk(0).fail(Fault::from(Some(Op::Read), ".table", 1, ErrorKind::Other));
            }
            let keys = "a b c old d e older f g h";
            let values = keys.split(' ').map(|key| Reply::Bytes(format!("of-{key}").into()));
            let found = send_command(&client, 0, &format!("MGET {keys}")).await;
            assert_eq!(found, Reply::Array(values.collect()), "readable: {readable}");
            assert_eq!(sim.metric(0, IMMEDIATE_READS).await, 3.0, "readable: {readable}");
        });
    }
}

#[test]
fn local_read_matches_quorum_and_needs_level_one() {
    const WRITES: &str = "SET text milk; INCRBY number 7; HSET hash a 1; SADD set a; SET short 1 PX 500; SET gone 1; DEL gone";
    const READS: &str = "MGET text number hash short gone none; STRLEN number; HGETALL hash; GET set; TYPE set; TTL text";
    run(async {
        let mut sim = Sim::new(6380, 3, &[]);
        sim.redis = true;
        sim.form(3).await;
        let client = sim.redis_client(Duration::from_secs(30));
        let send = async |lines: &str| {
            let word = |word: &str| Bytes::from(word.to_string());
            let lines = lines.split("; ").map(|line| line.split(' ').map(word).collect());
            client.send("n0:6379", &lines.collect::<Vec<_>>()).await.expect("a response")
        };
        send(WRITES).await;
        set_read_level(&sim, "one").await;
        let by_one = send(READS).await;
        set_read_level(&sim, "quorum").await;
        assert_eq!(by_one, send(READS).await);
        assert_eq!(
            sim.metric(0, IMMEDIATE_READS).await,
            11.0,
            "all keys by one, and none by a quorum"
        );
        assert_eq!(by_one[1], Reply::Number(1));
        sim.isolate(0);
        let alone = send(READS).await;
        assert!(
            matches!(&alone[0], Reply::Error(error) if error.starts_with("TRYAGAIN")),
            "{alone:?}"
        );
    });
}
