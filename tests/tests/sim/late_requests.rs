//! An abandoned write does not run, and a fresh one does, whatever the clocks show.

use std::time::Duration;

use hyper::Method;
use kvasir::planted::Planted;
use kvasir_tests::sim::run;
use tokio::time::{sleep, timeout};

use crate::sim::cluster_time::OWN_CLOCKS;
use crate::sim::database::{Database, sleep_secs};

/// Returns four nodes, and a key that the first does not own.
pub async fn with_forwarded_key(settings: &[&str]) -> (Database, String) {
    let database = Database::new(1, (4, 4), settings, Planted::default()).await;
    for key in (0..100).map(|number| format!("k{number}")) {
        if !database.replica(0, "redis-0", &key).await.expect("a running node").owner {
            return (database, key);
        }
    }
    panic!("the first node owns every key");
}

#[test]
fn clock_skew_refuses_no_forwarded_write() {
    run(async {
        for settings in [OWN_CLOCKS, &[]] {
            let (database, key) = with_forwarded_key(settings).await;
            for (count, skew_ms) in (1..).zip([4_999, 9_999, 3_600_000, -3_600_000, 0]) {
                (1..4).for_each(|host| database.set_clock_skew(host, skew_ms));
                sleep(Duration::from_millis(700)).await;
                assert_eq!(database.command(0, &format!("INCR {key}")).await, count.to_string());
            }
        }
    });
}

#[test]
fn forwarded_write_that_the_network_delays_does_not_run() {
    run(async {
        let (database, key) = with_forwarded_key(&["http.timeout=500ms"]).await;
        let lag = |ms| {
            (1..4).for_each(|to| database.network_faults.set_lag(0, to, Duration::from_millis(ms)))
        };
        database.for_each_number(0, 20, "SET other# 1").await;
        assert_eq!(database.command(0, &format!("SET {key} old")).await, "OK");
        (1..4).for_each(|host| database.set_clock_skew(host, -30_000));
        lag(1_500);
        assert!(database.command(0, &format!("SET {key} stale")).await.starts_with("-UNKNOWN"));
        lag(0);
        assert_eq!(database.command(1, &format!("SET {key} new")).await, "OK");
        sleep_secs(5).await;
        assert_eq!(database.command(1, &format!("GET {key}")).await, "new");
    });
}

#[test]
fn resumed_node_refuses_every_kind_of_waiting_write_and_then_serves() {
    run(async {
        let (database, _) = &with_forwarded_key(&[]).await;
        database.command(0, "SET k kept").await;
        database.pause(0, true);
        let commands = "GET k; RESET; FLUSHALL; RENAME k l; DEL k; MULTI; COPY k l; DEL k; EXEC";
        let commands = Vec::from_iter(commands.split("; ").map(String::from));
        let resume = async {
            sleep_secs(6).await;
            database.pause(0, false);
        };
        let (replies, put, clear, patient, ()) = tokio::join!(
            database.pipeline(0, &commands),
            database.http(0, Method::PUT, "/v1/kv/redis-0/k", "stale"),
            database.http(0, Method::POST, "/v1/buckets/redis-0/clear", ""),
            database.http(0, Method::PUT, "/v1/kv/b/k?timeout=10s", "awaited"),
            resume,
        );
        assert_eq!(replies[0], "kept");
        assert_eq!(
            replies
                .concat()
                .matches("-TRYAGAIN nothing was stored: the node was suspended")
                .count(),
            5,
            "{replies:?}"
        );
        assert_eq!([put.status, clear.status, patient.status], [503, 503, 204]);
        assert!(put.text().contains(r#""may_be_stored":false"#), "{}", put.text());
        sleep_secs(1).await;
        assert_eq!(database.command(0, "GETSET k new").await, "kept");
        assert_eq!(database.metric(0, "kvasir_worker_suspensions_total").await, 1.0);
        assert_eq!(database.metric(0, "kvasir_writes_overdue_total").await, 6.0);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn stalled_write_does_not_expire_a_key_that_was_extended_meanwhile() {
    run(async {
        let database = &crate::sim::redis_order::cluster(1).await;
        for ms in 0..30 {
            let (host, other, key) = (ms % 5, (ms + 1) % 5, format!("k{ms}"));
            database
                .pipeline(host, &[format!("HSET {key} old 1"), format!("EXPIRE {key} 3")])
                .await;
            let (write, resume) = (format!("HSET {key} new 1"), sleep(Duration::from_secs(4)));
            let stall = async {
                sleep(Duration::from_millis(1 + ms as u64 / 2)).await;
                database.pause(host, true);
                sleep_secs(1).await;
                let is_extended = timeout(
                    Duration::from_secs(2),
                    database.command(other, &format!("PERSIST {key}")),
                )
                .await
                .is_ok();
                resume.await;
                database.pause(host, false);
                is_extended
            };
            if let (_, true) = tokio::join!(database.command(host, &write), stall) {
                assert_eq!(database.command(other, &format!("HGET {key} old")).await, "1", "{key}");
            }
            sleep_secs(2).await;
        }
    });
}

#[test]
fn pipeline_behind_a_full_socket_does_not_run_and_ends_its_connection() {
    run(async {
        let database = &crate::sim::redis_order::cluster(2).await;
        let client = database.redis_client(Duration::from_secs(60));
        // The reads take seconds, so most writes are read long after the suspension.
        let pair = [
            vec!["GET".into(), "other".into()],
            vec!["SET".into(), "k".into(), vec![0; 1_000].into()],
        ];
        let pipeline = Vec::from_iter(pair.into_iter().cycle().take(1_000));
        database.pause(0, true);
        let resume = async {
            sleep_secs(6).await;
            database.pause(0, false);
        };
        drop(tokio::join!(client.send("n0:6379", &pipeline), resume));
        sleep_secs(3).await;
        assert_eq!(database.metric(0, r#"kvasir_connections{api="redis"}"#).await, 0.0);
        assert_eq!(database.command(0, "EXISTS k").await, "0");
    });
}
