//! Expired values are freed even while a member is down. A value whose TTL was extended on other
//! replicas is kept, and erasing an expired key does not affect later writes to it.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{NetworkConditions, run};
use tokio::time::{Instant, sleep};

use crate::sim::database::{Database, let_merge, sleep_secs};

const FAST_RECLAIM: &[&str] = &[
    "reclaim.generation=1s",
    "reclaim.min_age=5s",
    "reclaim.pause=2s",
    "storage.flush_age=3s",
    "storage.compression=none",
];

#[test]
#[ignore = "takes long: tests/run slow"]
fn expired_values_are_freed_while_member_is_down() {
    run(async {
        let (mut db, value) =
            (Database::new(4, (6, 6), FAST_RECLAIM, Planted::default()).await, "v".repeat(4_000));
        db.for_each_number(0, 30, "SET s# older").await;
        db.for_each_number(0, 30, &format!("HSET h# old {value}")).await;
        db.for_each_number(0, 30, "EXPIRE h# 10").await;
        sleep_secs(1).await;
        db.crash(5, Crash::DropAll).await;
        db.for_each_number(0, 30, &format!("SET s# {value} EX 10")).await;
        sleep_secs(5).await;
        let bytes = |db: &Database| (0..5).map(|host| db.table_bytes(host)).sum::<u64>();
        let before = bytes(&db);
        sleep_secs(25).await;
        assert!(bytes(&db) < before / 10 && db.erased() == 0, "{} of {before} bytes", bytes(&db));
        db.for_each_number(1, 10, "HSET h# new v").await;
        db.start(5);
        db.wait_until_ready(5).await;
        assert_eq!(db.for_each_number(5, 30, "GET s#").await.concat(), "");
        assert_eq!(db.for_each_number(5, 30, "HKEYS h#").await.concat(), "new".repeat(10));
        sleep_secs(60).await;
        assert_eq!(
            db.json(0, Method::GET, "/v1/usage", "").await["buckets"]["redis-0"]["records"],
            10
        );
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn default_settings_free_space_within_half_an_hour() {
    run(async {
        let db = Database::new(7, (3, 3), &[], Planted::default()).await;
        db.for_each_number(0, 30, "SET s# v EX 86400").await;
        db.for_each_number(0, 30, "EXPIRE s# 60").await;
        db.for_each_number(0, 30, "INCR n#").await;
        db.for_each_number(0, 30, "EXPIRE n# 60").await;
        let bytes = || (0..3).map(|host| db.table_bytes(host)).sum::<u64>();
        sleep_secs(10 * 60).await;
        assert!(bytes() > 0 && db.erased() == 0);
        sleep_secs(21 * 60).await;
        assert_eq!((bytes(), db.erased()), (0, 3 * 60));
    });
}

#[test]
fn ttl_extended_on_other_replicas_keeps_its_value() {
    let read = |planted: Planted| {
        run(async {
            let settings = [FAST_RECLAIM, &["repair.enabled=false"]].concat();
            // Repair is off, so each write stays on the quorum that acknowledged it.
            let mut db =
                Database::new(5, (3, 3), &settings, planted.with_anti_entropy_only()).await;
            let_merge(&db, 0).await;
            db.crash(2, Crash::DropAll).await;
            assert_eq!(db.command(1, "SET key value EX 30").await, "OK");
            db.start(2);
            db.wait_until_ready(2).await;
            sleep_secs(3).await;
            db.split(&[0]);
            assert_eq!(db.command(1, "EXPIRE key 9000").await, "1");
            db.crash(1, Crash::DropAll).await;
            sleep_secs(45).await;
            assert_eq!(db.metric(0, "kvasir_reclaim_freed_total").await, 1.0);
            db.split(&[]);
            sleep_secs(20).await;
            db.command(0, "GET key").await
        })
    };
    assert_eq!([Planted::default(), Planted::bug(Bug::TtlAlone)].map(read), ["value", ""]);
}

/// The first write of a key, the write after it expires, a read, and the read's expected reply.
const REUSES: [(&str, &str, &str, &str); 5] = [
    ("SET k# 100", "INCR k#", "GET k#", "1"),
    ("SET k# 100", "INCR k#; EXPIRE k# 600", "GET k#", "1"),
    ("HSET k# f 100", "HINCRBY k# f 1", "HGETALL k#", "f 1"),
    ("HINCRBY k# old 100", "HSET k# new 1; EXPIRE k# 600", "HGETALL k#", "new 1"),
    ("SADD k# old", "SADD k# new; EXPIRE k# 600", "SMEMBERS k#", "new"),
];

/// Writes expired keys again just after node 2 has begun to erase them. If `crashes`, node 2
/// crashes at that point and loses those erasures. Returns the keys whose final value is wrong.
fn reuse_during_reclaim((w, atomic): (&str, &str), crashes: bool, planted: Planted) -> Vec<String> {
    async fn send(db: &Database, host: usize, key: usize, commands: &str) -> String {
        let commands = commands.replace('#', &key.to_string());
        db.pipeline(host, &Vec::from_iter(commands.split("; ").map(String::from))).await.concat()
    }
    let keys = || (0..60).map(|key| (key, REUSES[key % REUSES.len()]));
    run(async {
        let mut db = Database::new(6, (3, 3), FAST_RECLAIM, planted).await;
        let settings = format!(r#"{{"mode": "redis", "w": "{w}", "atomic": "{atomic}"}}"#);
        db.json(0, Method::PUT, "/v1/buckets/redis-0", &settings).await;
        for (key, (first, ..)) in keys() {
            send(&db, 0, key, &format!("{first}; PEXPIRE k# 2000")).await;
        }
        // Slow links spread the owners' erasures over time.
        db.network_faults.set(NetworkConditions { delay_ms: 60, ..NetworkConditions::default() });
        let deadline = Instant::now() + Duration::from_secs(60);
        while db.erased_on(2) == 0 {
            assert!(Instant::now() < deadline, "nothing is erased");
            sleep(Duration::from_millis(10)).await;
        }
        if crashes {
            db.crash(2, Crash::DropAll).await;
            sleep_secs(1).await;
        }
        let reuse = async |(key, (_, second, ..)): (usize, (_, &str, _, _))| {
            sleep(Duration::from_millis(10 * key as u64)).await;
            let replies = send(&db, key % 2, key, second).await;
            assert!(replies == "1" || replies == "11", "{second}: {replies}");
        };
        join_all(keys().map(reuse)).await;
        if crashes {
            db.start(2);
        }
        sleep_secs(20).await;
        let mut mismatches = Vec::new();
        for (key, (_, second, read, expected)) in keys() {
            let found = send(&db, 2, key, read).await;
            mismatches
                .extend((found != expected).then(|| format!("k{key} after {second}: {found:?}")));
        }
        mismatches
    })
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn expired_key_that_is_reused_while_it_is_erased_holds_only_the_new_write() {
    let merging = ("local_quorum", "conditional");
    for settings in [("local_quorum", "off"), merging, ("quorum", "conditional"), ("quorum", "all")]
    {
        for crashes in [false, true] {
            let mismatches = reuse_during_reclaim(settings, crashes, Planted::default());
            assert_eq!(mismatches, [""; 0], "{settings:?}, crashes={crashes}");
        }
    }
    let planted = Planted::bug(Bug::NoTimeline);
    assert_ne!(reuse_during_reclaim(merging, true, planted), [""; 0]);
}
