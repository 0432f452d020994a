//! Redis databases of mode `serial` with full disks, failing stores and oversized requests.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{Sim, run};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::sim::database::{Database, reply_text, sleep_secs};
use crate::sim::latency::delay_all_links;
use crate::sim::serial::{SERIAL, cluster, leader, script};

#[test]
fn full_disks_refuse_values_and_accept_deletes() {
    run(async {
        let db = cluster(10, (3, 3), &[]).await;
        db.for_each_number(0, 50, "SET key# #").await;
        (0..3).for_each(|host| db.disk(host).use_up_space());
        let mut replies = Vec::new();
        for number in 0..20 {
            replies.push(db.command(1, &format!("MSET new{number} 1 other{number} 1")).await);
            sleep(Duration::from_millis(200)).await;
        }
        assert!(replies[19].starts_with("-MISCONF"), "{replies:?}");
        for (number, reply) in replies.iter().enumerate() {
            let count = db.command(2, &format!("EXISTS new{number} other{number}")).await;
            assert_eq!(count, if reply == "OK" { "2" } else { "0" }, "{reply}");
        }
        assert_eq!(script(&db, 2, "DEL key0 key1; MGET key1 key2").await, "2;  2");
        (0..3).for_each(|host| db.disk(host).set_capacity(None));
        sleep_secs(10).await;
        assert_eq!(script(&db, 0, "SET key1 again; MGET key0 key1").await, "OK;  again");
    });
}

#[test]
fn leader_is_elected_although_another_program_keeps_the_disks_full() {
    run(async {
        let mut db = cluster(12, (3, 3), &[]).await;
        assert_eq!(db.command(0, "MSET a 1 b 2").await, "OK");
        let old = leader(&db).await;
        (0..3).for_each(|host| db.disk(host).use_up_space());
        db.crash(old, Crash::DropAll).await;
        for _ in 0..200 {
            (0..3).for_each(|host| db.disk(host).use_up_space());
            sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(script(&db, (old + 1) % 3, "DEL a; GET b").await, "1; 2");
    });
}

#[test]
fn burst_of_large_values_leaves_small_disks_able_to_delete() {
    run(async {
        let mut db = Database(Sim::new(13, 1, &[SERIAL]));
        db.redis = true;
        db.disk(0).set_capacity(Some(32 << 20));
        db.form(1).await;
        assert_eq!(db.command(0, "SET small 1").await, "OK");
        let fill = async |client: u64| {
            let (redis, mut value) = (db.redis_client(Duration::from_secs(10)), vec![0; 1 << 20]);
            for number in 0..4 {
                SmallRng::seed_from_u64(client << 8 | number).fill_bytes(&mut value);
                let set =
                    vec!["SET".into(), format!("{client}-{number}").into(), value.clone().into()];
                let reply = reply_text(&redis.send("n0:6379", &[set]).await.expect("a reply")[0]);
                assert!(!reply.starts_with("-UNKNOWN"), "{reply}");
            }
        };
        join_all((0..16).map(fill)).await;
        sleep_secs(5).await;
        assert_eq!(script(&db, 0, "GETDEL small; FLUSHDB").await, "1; OK");
    });
}

/// Sends commands on one connection, and returns the last reply.
pub async fn last_reply(db: &Database, host: usize, commands: &[Vec<Bytes>]) -> String {
    let client = db.redis_client(Duration::from_secs(10));
    let replies = client.send(&format!("n{host}:6379"), commands).await.expect("replies");
    reply_text(replies.last().expect("a reply"))
}

#[test]
fn nearly_full_disk_of_one_node_delays_no_large_write() {
    run(async {
        let mut db = Database(Sim::new(16, 3, &[SERIAL]));
        db.redis = true;
        db.disk(2).set_capacity(Some(32 << 20));
        db.form(3).await;
        assert_eq!(db.command(0, "SET first 1").await, "OK");
        (0..3).for_each(|host| db.set_disk_latency(host, 50));
        sleep_secs(5).await;
        let host = leader(&db).await;
        let (since, value) = (Instant::now(), Bytes::from(vec![1; 3 << 20]));
        let set = async |number: u64| {
            sleep(Duration::from_millis(number)).await;
            let set = vec!["SET".into(), format!("key{number}").into(), value.clone()];
            assert_eq!(last_reply(&db, host, &[set]).await, "OK");
        };
        join_all((0..6).map(set)).await;
        assert!(since.elapsed().as_millis() < 400, "{:?}", since.elapsed());
    });
}

#[test]
fn store_that_fails_after_a_later_one_has_succeeded_blocks_no_write() {
    run(async {
        let db = cluster(17, (3, 3), &[]).await;
        let host = leader(&db).await;
        // The first store reaches no other node, and ends only at its timeout.
        assert_eq!(db.command(host, "SET key 1").await, "OK");
        (0..3).for_each(|to| db.network_faults.limit_frame_size(host, to, 0));
        sleep(Duration::from_millis(60)).await;
        db.heal();
        assert_eq!(db.command(host, "SET key 2").await, "OK");
        sleep_secs(5).await;
        assert_eq!((leader(&db).await, db.command(host, "INCR key").await), (host, "3".into()));
    });
}

#[test]
fn request_that_would_occupy_the_leader_is_refused_without_any_effect() {
    run(async {
        let db = cluster(18, (3, 3), &[]).await;
        assert_eq!(db.command(0, "SETRANGE large 5000000 x").await, "5000001");
        let appends = vec![vec!["APPEND".into(), "large".into(), "x".into()]; 70];
        let transaction = [&[vec!["MULTI".into()]], &appends[..], &[vec!["EXEC".into()]]].concat();
        let refusal = last_reply(&db, 1, &transaction).await;
        assert!(
            refusal.starts_with("-ERR the request was not run: the values that it"),
            "{refusal}"
        );

        let del = Vec::from_iter(["DEL"].into_iter().chain(vec!["large"; 50_001]).map(Bytes::from));
        let transaction = [vec!["MULTI".into()], del.clone(), del, vec!["EXEC".into()]];
        let refusal = last_reply(&db, 2, &transaction).await;
        assert!(refusal.starts_with("-ERR the request was not run: its keys exceed"), "{refusal}");
        assert_eq!(db.command(0, "STRLEN large").await, "5000001");
        assert_eq!(last_reply(&db, 1, &appends).await, "5000071", "a pipeline runs in steps");
    });
}

#[test]
fn read_that_waits_too_long_at_the_leader_is_made_once_more() {
    run(async {
        let db = cluster(19, (3, 3), &[]).await;
        let host = leader(&db).await;
        // The window of loads needs eleven rounds for these keys, which is more than one try allows.
        delay_all_links(&db, 3, Duration::from_millis(180));
        sleep_secs(5).await;
        let keys = (0..7_000).map(|number| Bytes::from(number.to_string()));
        let exists = Vec::from_iter(["EXISTS".into()].into_iter().chain(keys));
        assert_eq!(last_reply(&db, host, &[exists]).await, "0");
    });
}

#[test]
fn large_write_gets_more_time_for_its_commit() {
    run(async {
        let db = cluster(20, (3, 3), &[]).await;
        let host = leader(&db).await;
        let pause_others = |is_paused| (1..3).for_each(|at| db.pause((host + at) % 3, is_paused));
        let set = async |bytes: usize| {
            let set = vec!["SET".into(), bytes.to_string().into(), vec![1; bytes].into()];
            last_reply(&db, host, &[set]).await
        };
        let pause = async {
            pause_others(true);
            sleep(Duration::from_millis(2_700)).await;
            pause_others(false);
        };
        let ((), small, large) = tokio::join!(pause, set(1), set(12 << 20));
        assert!(small.starts_with("-UNKNOWN") && large == "OK", "{small}, {large}");
    });
}

#[test]
fn read_that_deletes_an_expired_key_survives_the_loss_of_its_large_reply() {
    run(async {
        let db = cluster(21, (3, 3), &[]).await;
        let old = leader(&db).await;
        assert_eq!(
            script(&db, old, "SETRANGE large 2000000 x; SET brief 1 PX 9").await,
            "2000001; OK"
        );
        sleep_secs(1).await;
        let host = (old + 1) % 3;
        db.network_faults.limit_frame_size(old, host, 1 << 20);
        let heal = async {
            sleep(Duration::from_millis(200)).await;
            db.heal();
        };
        let ((), read) = tokio::join!(heal, script(&db, host, "GET brief; GET large"));
        assert_eq!(read.len(), "; ".len() + 2_000_001, "{read:.100}");
    });
}
