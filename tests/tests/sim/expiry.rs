//! Expired values are freed while a member is down, and a TTL that was extended elsewhere keeps its value.

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::run;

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
