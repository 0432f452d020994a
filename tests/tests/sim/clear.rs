//! Clearing a bucket: no key is resurrected, no later write is lost, and the disk space is freed.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{NetworkConditions, run};
use serde_json::json;

use crate::sim::database::{Database, MANY_KEYS, let_merge, sleep_secs};

const CLEAR: &str = "/v1/buckets/redis-0/clear";

async fn filled_cluster(hosts: usize, settings: &[&str], planted: Planted) -> Database {
    let db = Database::new(2, (hosts, hosts), settings, planted).await;
    db.for_each_number(0, MANY_KEYS, "SET k# old").await;
    db
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn clear_frees_space_and_stale_replica_resurrects_nothing() {
    run(async {
        let mut db = filled_cluster(6, &["storage.flush_age=5s"], Planted::default()).await;
        db.http(0, Method::PUT, "/v1/kv/other/key", "kept").await;
        sleep_secs(6).await;
        let (down, before) =
            (db.node_id(5).await, Vec::from_iter((0..6).map(|host| db.table_bytes(host))));
        db.crash(5, Crash::DropAll).await;
        for key in 0..20 {
            assert_eq!(
                db.http(
                    0,
                    Method::PUT,
                    &format!("/v1/kv/redis-0/k{key}?w=3&sloppy=true"),
                    "on a fallback replica"
                )
                .await
                .status,
                204
            );
        }
        assert_eq!(
            db.json(1, Method::POST, CLEAR, "").await,
            json!({ "keys": MANY_KEYS, "unconfirmed": [down] })
        );
        assert_eq!(db.command(2, "APPEND k1 new").await, "3");
        db.start(5);
        db.wait_until_ready(5).await;
        for pause in [0, 30] {
            sleep_secs(pause).await;
            assert_eq!(db.for_each_number(5, 50, "GET k#").await.concat(), "new");
            assert_eq!([db.command(5, "KEYS *").await, db.command(5, "DBSIZE").await], ["k1", "1"]);
        }
        assert_eq!(db.http(5, Method::GET, "/v1/kv/other/key", "").await.text(), "kept");
        for (host, before) in before.into_iter().enumerate() {
            assert!(
                db.table_bytes(host) < before / 10,
                "host {host}: {} of {before} bytes",
                db.table_bytes(host)
            );
            assert_eq!(db.metric(host, "kvasir_handoff_copies").await, 0.0);
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn clear_hides_records_before_erasing_them() {
    let read_after_clear = |planted| {
        run(async {
            let db = filled_cluster(3, &[], planted).await;
            let etag = async || {
                db.http(0, Method::GET, "/v1/kv?part=0/1&limit=1", "")
                    .await
                    .header("etag")
                    .expect("an ETag")
                    .to_owned()
            };
            let before = etag().await;
            assert_eq!(
                tokio::join!(db.command(0, "FLUSHDB"), db.command(1, "FLUSHALL")),
                ("OK".into(), "OK".into())
            );
            assert_ne!(etag().await, before);
            assert_eq!(db.json(2, Method::GET, "/v1/kv", "").await["keys"], json!([]));
            db.command(2, "GET k0").await
        })
    };
    assert_eq!(
        [Planted::default(), Planted::bug(Bug::ShowCleared)].map(read_after_clear),
        ["", "old"]
    );
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn coordinator_that_missed_clear_retries() {
    let read = |planted, atomic: &str| {
        run(async {
            let db = filled_cluster(3, &[], planted).await;
            let_merge(&db, 0).await;
            db.json(0, Method::PUT, "/v1/buckets/redis-0", &format!(r#"{{"atomic":"{atomic}"}}"#))
                .await;
            sleep_secs(3).await;
            db.set_clock_skew(2, -600_000);
            db.split(&[2]);
            assert_eq!(db.command(0, "FLUSHDB").await, "OK");
            db.split(&[]);
            assert_eq!(db.incarnation(2), 0);
            // Three connections let all commands start before the node receives the clear.
            let commands = ["SET k0 new", "APPEND k1 new", "GET k2"];
            let replies = join_all(commands.map(|command| db.command(2, command))).await;
            assert_eq!(replies, ["OK", "3", ""]);
            db.for_each_number(0, 2, "GET k#").await
        })
    };
    assert_eq!(
        [Planted::default(), Planted::bug(Bug::OutliveClear)].map(|planted| read(planted, "off")),
        [["new", "new"], ["", ""]]
    );
    assert_eq!(read(Planted::default(), "conditional"), ["new", "new"]);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn clear_keeps_later_sloppy_writes_of_minority() {
    let kept = |planted| {
        run(async {
            let db = filled_cluster(5, &[], planted).await;
            let_merge(&db, 0).await;
            db.split(&[3, 4]);
            sleep_secs(20).await;
            // Deleting key by key stops at a partition whose majority is on the other side.
            let mut step = db.http(0, Method::POST, CLEAR, "").await;
            let body = |text: String| serde_json::from_str::<serde_json::Value>(&text).unwrap();
            while let Some(next) = body(step.text())["next"].as_str() {
                step = db.http(1, Method::POST, &format!("{CLEAR}?cursor={next}"), "").await;
            }
            assert_eq!(db.command(3, "SET later v").await, "OK");
            db.split(&[]);
            sleep_secs(60).await;
            (step.status, db.command(0, "KEYS later").await)
        })
    };
    assert_eq!(kept(Planted::default()), (503, "later".to_owned()));
    assert_eq!(kept(Planted::bug(Bug::ClearUnconfirmed)), (200, String::new()));
}

/// Starts a clear, and isolates its proposer `after_ms` after the cluster document announces it,
/// while the clear itself is being voted on. Returns whether a much later write is lost.
async fn is_cleared_late(planted: Planted, after_ms: u64) -> bool {
    let db = filled_cluster(3, &[], planted).await;
    db.network_faults.set(NetworkConditions { delay_ms: 20, ..NetworkConditions::default() });
    tokio::join!(db.command(0, "FLUSHDB"), async {
        while !db.document(0).expect("a document").announces_clear() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        db.split(&[0]);
    });
    sleep_secs(20).await;
    assert_eq!(db.command(1, "SET later v").await, "OK");
    db.split(&[]);
    sleep_secs(10).await;
    db.json(0, Method::PUT, "/v1/buckets/unrelated", "").await;
    db.command(0, "GET later").await != "v"
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn failed_clear_is_not_applied_by_later_change() {
    let loses =
        |planted| (0..60).step_by(4).any(|after_ms| run(is_cleared_late(planted, after_ms)));
    assert_eq!([Planted::default(), Planted::bug(Bug::LeaveAnnounced)].map(loses), [false, true]);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn frequent_clears_do_not_starve_reclaim() {
    run(async {
        let db = filled_cluster(
            3,
            &["reclaim.generation=4s", "reclaim.min_age=1s", "reclaim.pause=1s"],
            Planted::default(),
        )
        .await;
        db.http(0, Method::DELETE, "/v1/kv/other/key", "").await;
        for _ in 0..5 {
            let before = db.incarnation(0);
            db.command(0, "FLUSHDB").await;
            assert!(db.incarnation(0) > before);
            db.for_each_number(0, MANY_KEYS, "SET k# v").await;
            sleep_secs(7).await;
        }
        assert_eq!(db.erased(), 3);
    });
}

#[test]
fn bad_requests_clear_nothing() {
    run(async {
        let db = Database::new(3, (3, 3), &[], Planted::default()).await;
        db.command(0, "SET k v").await;
        for (method, query, status) in [
            (Method::GET, "", 405),
            (Method::POST, "?prefix=a", 400),
            (Method::POST, "?cursor=0", 400),
        ] {
            assert_eq!(
                db.http(0, method, &format!("{CLEAR}{query}"), "").await.status,
                status,
                "{query}"
            );
        }
        assert_eq!(
            db.json(0, Method::POST, CLEAR, "").await,
            json!({ "keys": 1, "unconfirmed": [] })
        );
        assert_eq!(db.incarnation(0), 0, "a small bucket needs no change of the document");
    });
}
