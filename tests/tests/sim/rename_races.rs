//! While the cluster is healthy, `RENAME` is serializable with other clients' commands, as in
//! Redis. Under faults, it loses no write.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir_tests::sim::run;
use tokio::time::sleep;

use crate::sim::database::sleep_secs;
use crate::sim::redis_order::cluster;

const NO_KEY: &str = "-ERR no such key";

#[test]
#[ignore = "takes long: tests/run slow"]
fn rename_and_delete_are_serialized() {
    run(async {
        let (database, mut deleted) = (cluster(1).await, 0);
        for n in 0..120 {
            database.command(0, &format!("SET old{n} session EX 9000")).await;
            let delete = async {
                sleep(Duration::from_millis(n as u64)).await;
                let command = if n % 3 == 0 { "GETDEL" } else { "DEL" };
                database.command(n / 5 % 5, &format!("{command} old{n}")).await
            };
            let rename = format!("RENAME old{n} new{n}");
            let (renamed, delete) = tokio::join!(database.command(n % 5, &rename), delete);
            let left = database.command(2, &format!("MGET old{n} new{n}")).await;
            let was_deleted = delete == "1" || delete == "session";
            let expected = if was_deleted { (NO_KEY, " ") } else { ("OK", " session") };
            assert_eq!((&renamed[..], &left[..]), expected, "{n}: {delete}");
            deleted += usize::from(was_deleted);
        }
        assert!((1..120).contains(&deleted), "one side always won");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn renames_of_same_keys_are_serializable() {
    run(async {
        let database = &cluster(2).await;
        let race = async |n: usize, commands: [&str; 2], keys: &str| {
            let [first, second, keys] =
                [commands[0], commands[1], keys].map(|text| text.replace('#', &n.to_string()));
            let replies =
                tokio::join!(database.command(n % 5, &first), database.command(n / 5 % 5, &second));
            format!("{}, {}: {}", replies.0, replies.1, database.command(0, &keys).await)
        };
        for n in 0..50 {
            database.command(0, &format!("MSET a{n} 1 d{n} 2 f{n} 3 g{n} 4")).await;
            let claimed = race(n, ["RENAME a# b#", "RENAME a# c#"], "MGET a# b# c#").await;
            let orders = [format!("OK, {NO_KEY}:  1 "), format!("{NO_KEY}, OK:   1")];
            assert!(orders.contains(&claimed), "{claimed}");
            let same = race(n, ["RENAME d# e#", "RENAME d# e#"], "MGET d# e#").await;
            assert!(
                [format!("OK, {NO_KEY}:  2"), format!("{NO_KEY}, OK:  2")].contains(&same),
                "{same}"
            );
            let crossed = race(n, ["RENAME f# g#", "RENAME g# f#"], "MGET f# g#").await;
            assert!(["OK, OK: 3 ", "OK, OK:  4"].contains(&&crossed[..]), "{crossed}");
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn rename_of_a_busy_counter_leaves_each_count_in_one_key() {
    let script = "EVAL return(redis.call('HINCRBY',KEYS[1],'hits',1)) 1 k";
    run(async {
        let (database, done) = (&cluster(3).await, &Cell::new(false));
        let count = async |host| {
            let mut counted = 0;
            while !done.get() {
                let reply = database
                    .command(host, if host < 3 { "HINCRBY k hits 1" } else { script })
                    .await;
                assert!(!reply.starts_with('-'), "{reply}");
                counted += 1;
            }
            counted
        };
        let collect = async {
            for n in 0..40 {
                sleep(Duration::from_millis(50)).await;
                let reply = database.command(n % 5, &format!("RENAME k part{n}")).await;
                assert!(reply == "OK" || reply == NO_KEY, "{reply}");
            }
            done.set(true);
        };
        let (counted, ()) = tokio::join!(join_all((0..5).map(count)), collect);
        let mut parts = database.for_each_number(0, 40, "HGET part# hits").await;
        parts.push(database.command(0, "HGET k hits").await);
        let total: u32 = parts.iter().map(|part| part.parse::<u32>().unwrap_or(0)).sum();
        assert_eq!(total, counted.into_iter().sum::<u32>(), "{parts:?}");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn rename_succeeds_while_either_key_is_set_continuously() {
    run(async {
        let database = &cluster(4).await;
        for busy in ["from", "to"] {
            let done = Cell::new(false);
            let set = async |host| {
                while !done.get() {
                    assert_eq!(database.command(host, &format!("SET {busy} same")).await, "OK");
                }
            };
            let rename = async {
                for n in 0..20 {
                    database.command(0, "SET from mine").await;
                    assert_eq!(database.command(n % 5, "RENAME from to").await, "OK", "{busy}");
                    assert_eq!(database.command(0, "EXISTS to").await, "1");
                    assert!(busy == "from" || database.command(0, "EXISTS from").await == "0");
                }
                done.set(true);
            };
            tokio::join!(join_all((0..3).map(set)), rename);
        }
    });
}

/// A `RENAME` or `COPY` is paused at each of its steps, for longer than its leases on the keys
/// last, while another client renames the same key.
#[test]
#[ignore = "takes long: tests/run slow"]
fn rename_that_stalls_never_replaces_a_newer_copy() {
    run(async {
        let (database, mut overtaken) = (&cluster(5).await, 0);
        for n in 0..60 {
            database.command(0, &format!("SADD a{n} first")).await;
            let overtake = async {
                sleep(Duration::from_millis(4 * n)).await;
                database.pause(4, true);
                let added = database.command(0, &format!("SADD a{n} second")).await;
                let renamed = database.command(0, &format!("RENAME a{n} b{n}")).await;
                database.pause(4, false);
                added == "1" && renamed == "OK"
            };
            let slow = if n % 2 == 0 { "RENAME a# b#" } else { "COPY a# b# REPLACE" };
            let slow = slow.replace('#', &n.to_string());
            let (_, is_acknowledged) = tokio::join!(database.command(4, &slow), overtake);
            sleep_secs(10).await;
            let left = database.command(1, &format!("SUNION a{n} b{n}")).await;
            assert!(!is_acknowledged || left.contains("second"), "{n}: {left}");
            overtaken += usize::from(is_acknowledged);
        }
        assert!(overtaken > 20, "only {overtaken} were overtaken");
    });
}

#[test]
fn rename_and_copy_do_not_apply_default_ttl() {
    run(async {
        let database = cluster(1).await;
        let changed = database.http(0, Method::PUT, "/v1/buckets/redis-0", r#"{"ttl": 900}"#).await;
        assert_eq!(changed.status, 200);
        sleep(Duration::from_secs(5)).await;
        database.command(0, "SET a v").await;
        assert_eq!(database.command(0, "PERSIST a").await, "1");
        assert_eq!(database.command(1, "RENAME a b").await, "OK");
        assert_eq!(database.command(2, "COPY b c").await, "1");
        for key in ["b", "c"] {
            assert_eq!(database.command(3, &format!("TTL {key}")).await, "-1", "{key}");
        }
    });
}
