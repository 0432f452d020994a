//! Expired values are freed while a member is down, a TTL that was extended elsewhere keeps its value, and erasing an expired
//! key does not affect its next use.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{Conditions, run};
use tokio::time::{Instant, sleep};

use crate::database::{Database, wait};

const FAST: &[&str] = &[
    "reclaim.generation=1s",
    "reclaim.min_age=5s",
    "reclaim.pause=2s",
    "storage.flush_age=3s",
    "storage.compression=none",
];

#[test]
fn disk_space_returns_while_a_member_is_down_and_the_rest_when_it_is_back() {
    run(async {
        let (mut db, value) =
            (Database::new(4, (6, 6), FAST, Planted::default()).await, "v".repeat(4_000));
        db.each(0, 30, "SET s# older").await;
        db.each(0, 30, &format!("HSET h# old {value}")).await;
        db.each(0, 30, "EXPIRE h# 10").await;
        wait(1).await;
        db.crash(5, Crash::DropAll).await;
        db.each(0, 30, &format!("SET s# {value} EX 10")).await;
        wait(5).await;
        let bytes = |db: &Database| (0..5).map(|host| db.table_bytes(host)).sum::<u64>();
        let before = bytes(&db);
        wait(25).await;
        assert!(bytes(&db) < before / 10 && db.erased() == 0, "{} of {before} bytes", bytes(&db));
        db.each(1, 10, "HSET h# new v").await;
        db.start(5);
        db.until_ready(5).await;
        assert_eq!(db.each(5, 30, "GET s#").await.concat(), "");
        assert_eq!(db.each(5, 30, "HKEYS h#").await.concat(), "new".repeat(10));
        wait(60).await;
        assert_eq!(
            db.json(0, Method::GET, "/v1/usage", "").await["buckets"]["redis-0"]["records"],
            10
        );
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn disk_space_returns_within_half_an_hour_with_default_settings() {
    run(async {
        let db = Database::new(7, (3, 3), &[], Planted::default()).await;
        db.each(0, 30, "SET s# v EX 86400").await;
        db.each(0, 30, "EXPIRE s# 60").await;
        db.each(0, 30, "INCR n#").await;
        db.each(0, 30, "EXPIRE n# 60").await;
        let bytes = || (0..3).map(|host| db.table_bytes(host)).sum::<u64>();
        wait(10 * 60).await;
        assert!(bytes() > 0 && db.erased() == 0);
        wait(21 * 60).await;
        assert_eq!((bytes(), db.erased()), (0, 3 * 60));
    });
}

#[test]
fn a_ttl_that_was_extended_on_other_replicas_keeps_its_value() {
    let read = |planted: Planted| {
        run(async {
            let sets = [FAST, &["repair.enabled=false"]].concat();
            // Nothing repairs, so each write stays on its quorum.
            let mut db = Database::new(5, (3, 3), &sets, planted.with_trees_alone()).await;
            db.crash(2, Crash::DropAll).await;
            assert_eq!(db.ask(1, "SET key value EX 30").await, "OK");
            db.start(2);
            db.until_ready(2).await;
            wait(3).await;
            db.split(&[0]);
            assert_eq!(db.ask(1, "EXPIRE key 9000").await, "1");
            db.crash(1, Crash::DropAll).await;
            wait(45).await;
            assert_eq!(db.metric(0, "kvasir_reclaim_freed_total").await, 1.0);
            db.split(&[]);
            wait(20).await;
            db.ask(0, "GET key").await
        })
    };
    assert_eq!([Planted::default(), Planted::bug(Bug::TtlAlone)].map(read), ["value", ""]);
}

/// The first write of a key, the one after its expiry, and a read with its reply.
const REUSES: [(&str, &str, &str, &str); 5] = [
    ("SET k# 100", "INCR k#", "GET k#", "1"),
    ("SET k# 100", "INCR k#; EXPIRE k# 600", "GET k#", "1"),
    ("HSET k# f 100", "HINCRBY k# f 1", "HGETALL k#", "f 1"),
    ("HINCRBY k# old 100", "HSET k# new 1; EXPIRE k# 600", "HGETALL k#", "new 1"),
    ("SADD k# old", "SADD k# new; EXPIRE k# 600", "SMEMBERS k#", "new"),
];

/// Expired keys are written again just when node 2 has begun to erase them. If it `crashes` then, it
/// loses those erasures. Returns the keys that read wrongly in the end.
fn reuse_during_reclaim(atomic: &str, crashes: bool, planted: Planted) -> Vec<String> {
    async fn send(db: &Database, host: usize, key: usize, commands: &str) -> String {
        let commands = commands.replace('#', &key.to_string());
        db.pipeline(host, &Vec::from_iter(commands.split("; ").map(String::from))).await.concat()
    }
    let keys = || (0..60).map(|key| (key, REUSES[key % REUSES.len()]));
    run(async {
        let mut db = Database::new(6, (3, 3), FAST, planted).await;
        let settings = format!(r#"{{"mode": "redis", "atomic": "{atomic}"}}"#);
        db.json(0, Method::PUT, "/v1/buckets/redis-0", &settings).await;
        for (key, (first, ..)) in keys() {
            send(&db, 0, key, &format!("{first}; PEXPIRE k# 2000")).await;
        }
        // Slow links keep the owners' steps apart.
        db.weather.set(Conditions { delay_ms: 60, ..Conditions::default() });
        let deadline = Instant::now() + Duration::from_secs(60);
        while db.erased_on(2) == 0 {
            assert!(Instant::now() < deadline, "nothing is erased");
            sleep(Duration::from_millis(10)).await;
        }
        if crashes {
            db.crash(2, Crash::DropAll).await;
            wait(1).await;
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
        wait(20).await;
        let mut wrong = Vec::new();
        for (key, (_, second, read, expected)) in keys() {
            let found = send(&db, 2, key, read).await;
            wrong.extend((found != expected).then(|| format!("k{key} after {second}: {found:?}")));
        }
        wrong
    })
}

#[test]
fn expired_key_that_is_reused_while_it_is_erased_holds_only_the_new_write() {
    for atomic in ["off", "conditional", "all"] {
        for crashes in [false, true] {
            let wrong = reuse_during_reclaim(atomic, crashes, Planted::default());
            assert_eq!(wrong, [""; 0], "atomic={atomic}, crashes={crashes}");
        }
    }
    let planted = Planted::bug(Bug::NoTimeline);
    assert_ne!(reuse_during_reclaim("conditional", true, planted), [""; 0]);
}
