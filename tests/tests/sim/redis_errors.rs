//! Redis errors indicate whether anything was stored, and refused commands are counted in metrics.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::Planted;
use kvasir_tests::sim::run;
use tokio::time::Instant;

use crate::sim::database::{Database, let_merge, reply_text, sleep_secs};
use crate::sim::redis::send_command;
use crate::sim::redis_order::cluster;

async fn replies(database: &Database, commands: &str) -> Vec<String> {
    database.pipeline(0, &Vec::from_iter(commands.split("; ").map(String::from))).await
}

/// Sums the refusal counters whose labels begin with `labels`.
async fn refusals(database: &Database, labels: &str) -> f64 {
    let page = database.admin(0, Method::GET, "/metrics", None).await.expect("a page").text();
    let prefix = format!("kvasir_redis_refusals_total{labels}");
    let lines = page.lines().filter(|line| line.starts_with(&prefix));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn flush_that_deleted_keys_never_returns_tryagain() {
    run(async {
        let database = cluster(1).await;
        let strict = r#"{"mode": "redis", "sloppy": false}"#;
        database.json(0, Method::PUT, "/v1/buckets/redis-0", strict).await;
        for command in ["FLUSHDB", "FLUSHALL"] {
            let mut partial = 0;
            // A network partition interrupts the flush at different points.
            for delay_ms in (0..200).step_by(20) {
                database.for_each_number(0, 200, "SET key# 1").await;
                let cut = async {
                    tokio::time::sleep(std::time::Duration::from_millis(delay_ms)).await;
                    database.split(&[3, 4]);
                };
                let (reply, ()) = tokio::join!(database.command(0, command), cut);
                database.heal();
                sleep_secs(20).await;
                match &database.command(0, "DBSIZE").await[..] {
                    "200" => assert!(reply.starts_with('-'), "{reply}"),
                    "0" => assert!(!reply.starts_with("-TRYAGAIN"), "{reply}"),
                    _ => {
                        assert!(reply.starts_with("-UNKNOWN"), "{reply}");
                        partial += 1;
                    }
                }
            }
            assert!(partial > 0, "{command} was never interrupted");
        }
        assert_eq!(database.command(0, "FLUSHDB 1").await, "-ERR syntax error");
    });
}

#[test]
fn keys_times_out_in_a_crowd_but_not_alone() {
    run(async {
        let settings = ["http.timeout=1s", "workers.count=1"];
        let database = &Database::new(1, (3, 3), &settings, Planted::default()).await;
        database.for_each_number(0, 4_500, "SET key# 1").await;
        for host in 1..3 {
            database.network_faults.set_lag(host, 0, Duration::from_millis(250));
        }
        let started = Instant::now();
        assert_eq!(database.command(0, "KEYS *y7").await, "key7");
        let alone = started.elapsed();
        assert!(alone > Duration::from_secs(1), "{alone:?}");
        let replies = join_all((0..16).map(|_| database.command(0, "KEYS *y7"))).await;
        let failures = Vec::from_iter(replies.iter().filter(|reply| *reply != "key7"));
        assert!(!failures.is_empty());
        for reply in failures {
            assert!(
                reply.starts_with("-TRYAGAIN KEYS timed out") && reply.ends_with("try: SCAN"),
                "{reply}"
            );
        }
    });
}

#[test]
fn listing_in_a_minority_fails_instead_of_leaving_keys_out() {
    run(async {
        let database = cluster(5).await;
        let_merge(&database, 0).await;
        database.for_each_number(0, 200, "SET key# 1").await;
        let owns = async |host| database.replica(host, "redis-0", "key0").await.unwrap().owner;
        let mut side = Vec::new();
        for host in 0..5 {
            side.extend((!owns(host).await).then_some(host));
        }
        database.split(&side);
        sleep_secs(20).await;
        for command in ["KEYS *", "SCAN 0 COUNT 1000", "DBSIZE", "INFO keyspace"] {
            let reply = database.command(side[0], command).await;
            assert!(
                reply.starts_with("-TRYAGAIN") && reply.contains("too few"),
                "{command}: {reply:.80}"
            );
        }
        let info = database.command(side[0], "INFO").await;
        assert!(info.contains("loading:0") && !info.contains("# Keyspace"), "{info}");
        assert!(database.command(side[0], "FLUSHDB").await.starts_with("-UNKNOWN"));
        assert_eq!(database.command(side[0], "SET key0 2").await, "OK");
    });
}

#[test]
fn watch_that_failed_discards_its_transaction() {
    run(async {
        let database = cluster(2).await;
        for watch in ["WATCH a b", "WATCH a; WATCH b", "WATCH a b; WATCH a"] {
            let replies =
                replies(&database, &format!("{watch}; MULTI; SET a 1; EXEC; GET a")).await;
            let [.., exec, value] = &replies[..] else { panic!("{replies:?}") };
            assert!(exec.starts_with("-EXECABORT") && value.is_empty(), "{watch}: {replies:?}");
        }
        // Without pipelining, the client has seen the `WATCH` error before `MULTI`. So only a
        // transaction on the watched keys is assumed to rely on the `WATCH`, and is discarded.
        for (key, expected) in [("b", "-EXECABORT"), ("c", "OK")] {
            let client = database.redis_client(std::time::Duration::from_secs(60));
            let mut last = String::new();
            for command in ["WATCH a b", "MULTI", &format!("SET {key} 1"), "EXEC"] {
                last = reply_text(&send_command(&client, 0, command).await);
            }
            assert!(last.starts_with(expected), "{key}: {last}");
        }
        let pipelined = replies(&database, "WATCH a b; MULTI; SET c 1; EXEC").await;
        assert!(pipelined[3].starts_with("-EXECABORT"), "{pipelined:?}");
        for end in ["UNWATCH", "MULTI; DISCARD", "MULTI; EXEC", "RESET"] {
            let replies =
                replies(&database, &format!("WATCH a b; {end}; MULTI; SET a 1; EXEC")).await;
            assert_eq!(replies.last().unwrap(), "OK", "{end}: {replies:?}");
        }
    });
}

#[test]
fn refusals_are_counted_by_command_and_reason() {
    run(async {
        let settings = ["redis.collection_max_bytes=1MiB"];
        let database = Database::new(3, (5, 5), &settings, Default::default()).await;
        let large = format!("SADD s {}", "m".repeat(1 << 20));
        for (commands, command, reason) in [
            ("BRPOPLPUSH l m 0", "brpoplpush", "unsupported"),
            ("RPOPLPUSH a b", "rpoplpush", "several_keys"),
            ("MULTI; XADD s * a b; EXEC", "xadd", "unsupported"),
            ("MULTI; MSETNX a 1 b 2; EXEC", "msetnx", "several_keys"),
            ("NOSUCH a", "unknown", "unsupported"),
            ("EVAL return(1) 2 a b", "eval", "several_keys"),
            ("WATCH a b", "watch", "several_keys"),
            ("EVAL return(redis.call('SCAN',0)) 0", "scan", "unsupported"),
            ("EVAL redis.pcall('XLEN','s') 0", "xlen", "unsupported"),
            ("EVAL while(true)do\tend 0", "eval", "limit"),
            ("SUBSCRIBE __keyevent@0__:expired", "subscribe", "unsupported"),
            ("PSUBSCRIBE __key*__:*", "psubscribe", "unsupported"),
            ("SET  1", "set", "limit"),
            ("CONFIG SET maxmemory 1", "config", "unsupported"),
            (&large, "sadd", "limit"),
        ] {
            let name = format!(r#"{{command="{command}",reason="{reason}"}}"#);
            let before = refusals(&database, &name).await;
            let replies = replies(&database, commands).await;
            assert_eq!(
                refusals(&database, &name).await,
                before + 1.0,
                "{commands:.40}: {replies:?}"
            );
        }
        let before = refusals(&database, "").await;
        let ordinary =
            "SET a x; INCR a; HGET a f; RENAME none b; SET a; EVALSHA 00 0; PSUBSCRIBE *";
        replies(&database, ordinary).await;
        database.command(0, "EVAL return({err='ERR\\32rate\\32exceeded'}) 0").await;
        assert_eq!(refusals(&database, "").await, before);
    });
}

#[test]
fn commands_that_libraries_send_work_as_in_redis() {
    run(async {
        let database = cluster(4).await;
        assert_eq!(replies(&database, "MSETNX a 1 a 2; MSETNX a 3; GET a").await, ["1", "0", "2"]);
        let auth = replies(&database, "AUTH old; AUTH default old").await;
        assert!(auth[0].contains("without any password configured for the default user"));
        assert_eq!(auth[1], "OK");
        let sha = database.command(0, "SCRIPT LOAD return(7)").await;
        let load = format!("SCRIPT FLUSH; MULTI; SCRIPT LOAD return(7); EVALSHA {sha} 0");
        let discarded = replies(&database, &format!("{load}; DISCARD; EVALSHA {sha} 0")).await;
        assert!(discarded[5].starts_with("-NOSCRIPT"), "{discarded:?}");
        assert_eq!(replies(&database, &format!("{load}; EXEC")).await[4], format!("{sha} 7"));
    });
}
