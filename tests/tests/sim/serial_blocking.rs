//! Blocking commands at the leader, on whole nodes. `model_journal::blocking` checks the protocol.

use std::time::Duration;

use futures_util::future::join_all;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::run;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::sim::blocking_pops::start;
use crate::sim::database::sleep_secs;
use crate::sim::latency::delay_all_links;
use crate::sim::serial::{cluster, leader, script};

const BLOCKED: &str = "kvasir_journal_blocked_requests";
const ROUND_TRIP: Duration = Duration::from_millis(20);

async fn replies(waiters: Vec<JoinHandle<String>>) -> Vec<String> {
    join_all(waiters).await.into_iter().map(Result::unwrap).collect()
}

#[test]
fn waiters_of_all_nodes_are_served_in_order_of_arrival() {
    run(async {
        let db = &cluster(1, (5, 5), &[]).await;
        let mut waiters = Vec::new();
        for (host, lines) in (0..5).cycle().zip([
            "BZPOPMIN k 0",
            "BLPOP none k 0",
            "SET s 1; BLMOVE k next RIGHT LEFT 0; GET s",
            "BRPOPLPUSH next last 0",
            "BLMPOP 0 1 k LEFT COUNT 5",
            "BLPOP k 10",
        ]) {
            waiters.push(start(db, host, lines).await);
            sleep_secs(1).await;
        }
        assert_eq!(db.metric(leader(db).await, BLOCKED).await, 6.0);
        let unseen = script(db, 0, "MULTI; RPUSH k unseen; DEL k; EXEC; GETSET s 2").await;
        assert_eq!(unseen, "OK; QUEUED; QUEUED; 1 1; 1");
        assert_eq!(db.command(1, "RPUSH k a b c d").await, "4");
        assert_eq!(db.command(2, "ZADD k 2 y 1 x").await, "2");
        assert_eq!(replies(waiters).await, ["k x 1", "k a", "OK; d; 2", "d", "k b c", ""]);
        assert_eq!(script(db, 3, "EXISTS next; LRANGE last 0 -1").await, "0; d");
        sleep_secs(1).await;
        assert_eq!(db.metric(leader(db).await, BLOCKED).await, 0.0);
    });
}

#[test]
fn waiter_on_any_node_is_answered_with_the_push() {
    run(async {
        let db = &cluster(2, (5, 5), &[]).await;
        delay_all_links(db, 5, ROUND_TRIP);
        for (consumer, producer) in (0..5).map(|host| (host, (host + 2) % 5)) {
            let waiter = start(db, consumer, "BLPOP k 0").await;
            sleep_secs(1).await;
            assert_eq!(db.command(producer, "RPUSH k v").await, "1");
            let pushed = Instant::now();
            assert_eq!(waiter.await.unwrap(), "k v");
            assert!(pushed.elapsed() < ROUND_TRIP, "{:?} to {consumer}", pushed.elapsed());
        }
    });
}

#[test]
fn waiters_outlast_a_leader_that_freezes_or_dies() {
    run(async {
        let mut db = cluster(3, (5, 5), &[]).await;
        for dies in [false, true] {
            let old = leader(&db).await;
            let host = (old + 1) % 5;
            let waiters = vec![
                start(&db, host, "BLPOP k 0").await,
                start(&db, (old + 2) % 5, "BLPOP other 2").await,
            ];
            sleep_secs(1).await;
            match dies {
                true => db.crash(old, Crash::DropAll).await,
                false => db.pause(old, true),
            }
            sleep_secs(4).await;
            assert_eq!(db.command(host, "RPUSH k a b").await, "2");
            assert_eq!(replies(waiters).await, ["k a", ""]);
            assert_eq!(db.command(host, "LPOP k 5").await, "b");
            if !dies {
                db.pause(old, false);
                sleep_secs(10).await;
            }
        }
    });
}

#[test]
fn waiter_of_a_dead_or_frozen_node_gets_nothing() {
    run(async {
        let mut db = cluster(4, (5, 5), &[]).await;
        let host = leader(&db).await;
        let other = (host + 1) % 5;
        let frozen = start(&db, other, "BLPOP k 0").await;
        sleep_secs(1).await;
        db.pause(other, true);
        sleep(Duration::from_millis(400)).await;
        assert_eq!(script(&db, host, "RPUSH k a").await, "1");
        assert_eq!(db.command(host, "LLEN k").await, "1");
        db.pause(other, false);
        assert_eq!(frozen.await.unwrap(), "k a");

        let _dead = start(&db, other, "BLPOP k 0").await;
        sleep_secs(1).await;
        let next = start(&db, host, "BLPOP k 0").await;
        db.crash(other, Crash::DropAll).await;
        sleep(Duration::from_millis(400)).await;
        assert_eq!(db.command(host, "RPUSH k b").await, "1");
        assert_eq!(next.await.unwrap(), "k b");
    });
}

#[test]
fn elements_go_back_whenever_their_client_leaves() {
    run(async {
        let db = &cluster(5, (3, 3), &[]).await;
        let host = (leader(db).await + 1) % 3;
        delay_all_links(db, 3, ROUND_TRIP);
        for (pop, push, read) in [
            ("BLMPOP 0 1 k RIGHT COUNT 2", "RPUSH k a b c", "LRANGE k 0 -1"),
            ("BZPOPMAX k 0", "ZADD k 1 a 2 b 3.5 c", "ZRANGE k 0 -1"),
        ] {
            // The push is at the leader after half a round trip, and the pop's reply is back after two.
            for quarters in 0..6 {
                let waiter = start(db, host, pop).await;
                sleep_secs(1).await;
                let leave = async {
                    sleep(ROUND_TRIP * quarters / 4).await;
                    waiter.abort();
                };
                assert_eq!(tokio::join!(db.command(host, push), leave).0, "3");
                sleep_secs(1).await;
                assert_eq!(script(db, host, &format!("{read}; DEL k")).await, "a b c; 1");
            }
        }
        assert!(db.metric(host, "kvasir_redis_pops_undone_total").await >= 2.0);
        assert_eq!(db.metric(host, "kvasir_redis_pops_lost_total").await, 0.0);
    });
}

#[test]
fn waiter_in_a_minority_gets_an_error_and_not_nil() {
    run(async {
        let db = &cluster(6, (3, 3), &[]).await;
        let host = (leader(db).await + 1) % 3;
        let waiter = start(db, host, "BLPOP k 20").await;
        sleep_secs(1).await;
        db.split(&[host]);
        sleep_secs(1).await;
        assert_eq!(db.command((host + 1) % 3, "RPUSH k a").await, "1");
        let reply = waiter.await.unwrap();
        assert!(reply.starts_with("-UNKNOWN"), "{reply}");
        assert_eq!(db.command((host + 1) % 3, "LRANGE k 0 -1").await, "a");
    });
}

#[test]
fn waiter_outlasts_a_pause_of_its_node_while_that_looks_for_the_leader() {
    run(async {
        let db = &cluster(7, (3, 3), &[]).await;
        let host = (leader(db).await + 1) % 3;
        let waiter = start(db, host, "BLPOP k 0").await;
        sleep_secs(1).await;
        db.split(&[host]);
        sleep_secs(1).await;
        db.pause(host, true);
        db.heal();
        sleep_secs(4).await;
        db.pause(host, false);
        sleep_secs(4).await;
        assert_eq!(db.command(host, "RPUSH k a").await, "1");
        assert_eq!(waiter.await.unwrap(), "k a");
    });
}
