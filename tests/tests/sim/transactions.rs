//! Transactions and scripts beside other clients and faults. `sequential` covers a single client.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::run;
use tokio::time::{sleep, timeout};

use crate::sim::database::{Database, let_merge, sleep_secs};
use crate::sim::late_requests::with_forwarded_key;
use crate::sim::redis_order::cluster;

/// Sends commands separated by `; `, and returns the last reply.
async fn send(database: &Database, host: usize, commands: &str) -> String {
    let commands = Vec::from_iter(commands.split("; ").map(String::from));
    database.pipeline(host, &commands).await.pop().expect("a reply")
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn transaction_deletes_no_push_that_it_has_not_returned() {
    run(async {
        let database = &cluster(1).await;
        for drain in [
            "LRANGE k 0 -1; SELECT 1; INCR k; SELECT 0; DEL k",
            "LRANGE k 0 -1; DBSIZE; SELECT 1; FLUSHDB; SELECT 0; DEL k",
            "COPY k copy; DEL k; LRANGE copy 0 -1; DEL copy",
            "LRANGE k 0 -1; RENAME k old",
        ] {
            let client = async |host| {
                let mut drained = 0;
                for _ in 0..8 {
                    database.command(host, "RPUSH k item").await.parse::<u32>().unwrap();
                    drained += send(database, host, &format!("MULTI; {drain}; EXEC"))
                        .await
                        .matches("item")
                        .count();
                }
                drained
            };
            assert_eq!(join_all((0..3).map(client)).await.iter().sum::<usize>(), 24, "{drain}");
        }
    });
}

#[test]
fn plain_set_comes_before_or_after_a_transaction_with_a_copy() {
    run(async {
        let (database, mut outcomes) = (&cluster(2).await, BTreeSet::new());
        for delay_ms in (0..200).step_by(5) {
            database.command(0, "SET k old").await;
            let set = async {
                sleep(Duration::from_millis(delay_ms)).await;
                database.command(1, "SET k new").await
            };
            let (reply, _) =
                tokio::join!(send(database, 0, "MULTI; COPY k copy REPLACE; DEL k; EXEC"), set);
            assert_eq!(reply, "1 1");
            outcomes.insert(database.command(2, "MGET copy k").await);
        }
        assert_eq!(Vec::from_iter(outcomes), ["new ", "old new"]);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn crash_during_a_swap_loses_neither_value() {
    run(async {
        let (mut database, mut outcomes) = (cluster(3).await, BTreeSet::new());
        for ms in (40..400).step_by(10) {
            assert_eq!(send(&database, 1, "DEL t; MSET a 1 b 2").await, "OK");
            let swap = send(&database, 0, "MULTI; RENAME a t; RENAME b a; RENAME t b; EXEC");
            drop(timeout(Duration::from_millis(ms), swap).await);
            database.crash(0, Crash::DropAll).await;
            database.start(0);
            sleep_secs(5).await;
            let values =
                send(&database, 1, "WATCH t; RESET; WATCH a; RESET; WATCH b; MGET a b t").await;
            assert!(values.contains('1') && values.contains('2'), "after {ms} ms: {values}");
            outcomes.insert(values);
        }
        assert!(outcomes.len() > 3, "{outcomes:?}");
    });
}

#[test]
fn second_key_or_flush_is_refused_only_where_it_cannot_be_exact() {
    run(async {
        let database = &cluster(4).await;
        let script = "EVAL redis.call('RPUSH','k',1)redis.pcall('LMOVE','k','l','LEFT','LEFT') 1 k";
        for (commands, expected) in [
            (script, "-CROSSSLOT"),
            ("WATCH k; MULTI; RPUSH k 1; LMOVE k l LEFT LEFT; EXEC", "-CROSSSLOT"),
            ("WATCH k; MULTI; SELECT 1; SET k 1; EXEC", "-CROSSSLOT"),
            ("MULTI; SET k 1; COPY k l DB 1; FLUSHDB; SELECT 1; DEL l; EXEC", "-EXECABORT"),
            ("WATCH k; MULTI; SELECT 0; INCR k; DBSIZE; DEL k; EXEC", "OK 1 1 1"),
            ("MULTI; INCR k; DBSIZE; PEXPIREAT k 5; EXEC", "1 1 1"),
            ("MULTI; INCR k; RENAME k l; FLUSHDB; INCR l; DEL l; EXEC", "1 OK OK 1 1"),
        ] {
            let reply = send(database, 0, commands).await;
            assert!(reply.starts_with(expected), "{commands}: {reply}");
            assert_eq!(database.command(0, "DBSIZE").await, "0", "{commands}");
        }
    });
}

#[test]
fn scripts_on_a_key_read_increasing_times_despite_skew() {
    run(async {
        let database = &cluster(5).await;
        (0..5).for_each(|host| database.set_clock_skew(host, 700 * host as i64));
        let client = async |first: usize| {
            let mut times = Vec::new();
            for host in first..first + 10 {
                let time = database.command(host % 5, "EVAL return(redis.call('TIME')) 1 k").await;
                times
                    .push(Vec::from_iter(time.split(' ').map(|part| part.parse::<u64>().unwrap())));
            }
            assert!(times.is_sorted(), "{times:?}");
            times
        };
        assert_eq!(BTreeSet::from_iter(join_all((0..10).map(client)).await.concat()).len(), 100);
    });
}

#[test]
fn forwarded_transaction_reads_back_its_ttl() {
    run(async {
        let (database, key) = with_forwarded_key(&[]).await;
        let limiter = format!("MULTI; SET {key} 0 NX PX 900; INCR {key}; PTTL {key}; EXEC");
        assert_eq!(send(&database, 0, &limiter).await, "OK 1 900");
    });
}

#[test]
fn only_transactions_that_replace_what_they_read_need_a_majority() {
    run(async {
        let (database, key) = with_forwarded_key(&[]).await;
        let_merge(&database, 0).await;
        database.split(&[0, 1]);
        sleep_secs(30).await;
        for (commands, is_atomic) in [
            ("GET #; SET # 1", true),
            ("STRLEN #; EXPIREAT # 1", true),
            ("INCR #; DEL #", true),
            ("HINCRBY # f 0; HDEL # f", true),
            ("ZSCORE # m; ZADD # 0 m", true),
            ("ZRANGE # 0 -1; ZREMRANGEBYSCORE # 0 1", true),
            ("ZREMRANGEBYSCORE # 0 1; ZCARD #; ZADD # 2 m; EXPIRE # 9", false),
            ("DEL #; HINCRBY # f 1; HSET # g 1; HGETALL #", false),
        ] {
            let reply =
                send(&database, 1, &format!("MULTI; {commands}; EXEC").replace('#', &key)).await;
            assert_eq!(reply.starts_with("-TRYAGAIN"), is_atomic, "{commands}: {reply}");
        }
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn stored_copies_do_not_count_towards_the_memory_of_a_transaction() {
    run(async {
        let database = &cluster(6).await;
        database.command(0, "SETRANGE k 4000000 x").await;
        let copies = String::from_iter((0..36).map(|number| format!("COPY k {number}; ")));
        assert_eq!(send(database, 0, &format!("MULTI; {copies}EXEC")).await, ["1"; 36].join(" "));
    });
}

#[test]
fn push_does_not_break_into_a_long_rotation() {
    run(async {
        let database = &Database::new(7, (3, 3), &[], Default::default()).await;
        database.for_each_number(0, 30, "RPUSH k# old").await;
        (1..3).for_each(|to| database.network_faults.set_lag(0, to, Duration::from_millis(50)));
        let renames = (0..30).rev().map(|number| format!("RENAME k{number} k{}; ", number + 1));
        let rotation = format!("MULTI; {}EXEC", String::from_iter(renames));
        let push = async {
            sleep_secs(1).await;
            let mut reply = database.command(1, "RPUSH k0 new").await;
            if reply.starts_with("-TRYAGAIN") {
                reply = database.command(1, "RPUSH k0 new").await;
            }
            reply
        };
        assert_eq!(
            tokio::join!(send(database, 0, &rotation), push),
            (["OK"; 30].join(" "), "1".to_string())
        );
    });
}
