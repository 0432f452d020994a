//! Key counts agree with listings, through crashes, partition moves and partition splits.

use std::time::Duration;

use hyper::Method;
use kvasir::planted::Planted;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::run;
use serde_json::{Value, json};

use crate::sim::database::{Database, MANY_KEYS, sleep_secs};

async fn assert_counted(db: &Database, keys: usize, expiring: usize) {
    assert_eq!(db.command(0, "KEYS *").await.split(' ').count(), keys);
    let served = || {
        (0..7).filter(|host| db.is_running(*host)).map(|host| db.served_requests(host)).sum::<u64>()
    };
    let before = served();
    assert_eq!(db.command(1, "DBSIZE").await, keys.to_string());
    assert_eq!(served(), before, "DBSIZE scanned");
    assert_eq!(
        db.command(2, "INFO keyspace").await,
        format!("# Keyspace\r\ndb0:keys={keys},expires={expiring},avg_ttl=0\r\n")
    );
    let usage = db.json(3, Method::GET, "/v1/usage", "").await;
    assert_eq!(
        (&usage["complete"], &usage["buckets"]["undeclared"]["keys"]),
        (&json!(true), &json!(1))
    );
}

#[test]
fn info_keyspace_waits_for_distant_members() {
    run(async {
        let db = Database::new(1, (3, 3), &[], Planted::default()).await;
        db.command(0, "SET k v").await;
        for peer in [1, 2] {
            db.network_faults.set_lag(peer, 0, Duration::from_millis(300));
        }
        assert!(db.command(0, "INFO keyspace").await.contains("db0:keys=1,"));
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn counts_are_exact_on_idle_cluster() {
    run(async {
        let mut db =
            Database::new(1, (7, 6), &["storage.memtable_bytes=64KiB"], Planted::default()).await;
        for value in ["one", "its sibling"] {
            db.http(0, Method::PUT, "/v1/kv/undeclared/key", value).await;
        }
        db.for_each_number(0, MANY_KEYS, "SET k# v").await;
        for command in [
            "HSET h# f v",
            "SADD s# m",
            "INCR n#",
            "DEL k#",
            "SREM s# m",
            "SET t# v EX 5",
            "EXPIRE h# 9000",
        ] {
            db.for_each_number(1, 10, command).await;
        }
        sleep_secs(1).await;
        assert_counted(&db, MANY_KEYS + 20, 20).await;
        db.crash(5, Crash::DropAll).await;
        sleep_secs(5).await;
        assert_counted(&db, MANY_KEYS + 10, 10).await;
        db.start(5);
        db.wait_until_ready(5).await;
        sleep_secs(5).await;
        for operation in [
            json!({ "id": "d", "kind": "double" }),
            json!({ "id": "j", "kind": "join", "node": db.node_id(6).await }),
        ] {
            db.run_operation(0, operation).await;
            sleep_secs(15).await;
            assert_counted(&db, MANY_KEYS + 10, 10).await;
        }
        // The totals above use the median of each partition's replicas, which hides a single wrong
        // count. The sum over all nodes reveals it.
        let status =
            db.admin(0, Method::GET, "/v1/status?usage=true", None).await.expect("a response");
        let status: Value = serde_json::from_slice(&status.body).expect("JSON");
        let nodes = status["nodes"].as_array().expect("nodes").iter();
        assert_eq!(
            nodes.map(|node| node["usage"]["keys"].as_u64()).sum::<Option<u64>>(),
            Some(3 * (MANY_KEYS as u64 + 11))
        );
        assert!(db.metric(6, r#"kvasir_bucket_keys{bucket="redis-0"}"#).await > 100.0);
    });
}
