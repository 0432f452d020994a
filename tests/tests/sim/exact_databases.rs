//! With default settings, a Redis reply is exact or an error. `combined::` checks that under random
//! faults; these are the cases that need a particular one.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::{Disk, Space};
use kvasir_tests::sim::{NetworkConditions, run};

use crate::sim::database::{Database, sleep_secs};

async fn cluster(seed: u64, nodes: usize, planted: Planted) -> Database {
    Database::new(seed, (nodes, nodes), &[], planted).await
}

/// Returns the hosts that own a key, and the others.
async fn owners_and_others(db: &Database, key: &str) -> (Vec<usize>, Vec<usize>) {
    let (mut owners, mut others) = (Vec::new(), Vec::new());
    for host in 0..db.servers().len() {
        let is_owner = db.replica(host, "redis-0", key).await.expect("it runs").owner;
        if is_owner { &mut owners } else { &mut others }.push(host);
    }
    (owners, others)
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn minority_returns_errors_and_changes_nothing() {
    let replies_in_minority = |planted| {
        run(async {
            let db = cluster(1, 5, planted).await;
            assert_eq!(db.command(0, "SET lock first").await, "OK");
            let (owners, others) = owners_and_others(&db, "lock").await;
            db.split(&others);
            sleep_secs(15).await;
            let mut replies = Vec::new();
            for command in ["GET lock", "EXISTS lock", "SET lock second", "DEL lock", "KEYS *"] {
                let reply = db.command(others[0], command).await;
                replies.extend(reply.split(' ').next().map(str::to_owned));
            }
            db.heal();
            sleep_secs(30).await;
            (replies, db.command(owners[0], "GET lock").await)
        })
    };
    let refused = vec!["-TRYAGAIN".to_owned(); 5];
    assert_eq!(replies_in_minority(Planted::default()), (refused, "first".to_owned()));
    assert_eq!(replies_in_minority(Planted::bug(Bug::SloppyRedis)).0[..3], ["", "0", "OK"]);
}

#[test]
fn isolated_owner_refuses_a_set_before_it_stores_it() {
    run(async {
        let db = cluster(2, 3, Planted::default()).await;
        assert_eq!(db.command(0, "SET key first").await, "OK");
        db.split(&[0]);
        sleep_secs(15).await;
        let refused = db.command(0, "SET key second").await;
        assert!(refused.starts_with("-TRYAGAIN nothing was stored"), "{refused}");
        db.heal();
        sleep_secs(30).await;
        assert_eq!(db.command(0, "GET key").await, "first");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn increments_repeat_no_number_with_one_broken_link() {
    let repeats = |planted| {
        run(async {
            let db = cluster(3, 3, planted).await;
            db.cut_only([(0, 1), (1, 0)].into());
            db.network_faults.set(NetworkConditions { delay_ms: 3, ..Default::default() });
            sleep_secs(20).await;
            let count = async |(host, key): (usize, usize)| {
                let mut replies = Vec::new();
                for _ in 0..100 {
                    let reply = db.command(host, &format!("INCR count{key}")).await;
                    replies.push((key, reply.parse::<u32>().expect(&reply)));
                }
                replies
            };
            let clients = (0..3).flat_map(|key| [(0, key), (1, key)]);
            let replies = join_all(clients.map(count)).await.concat();
            replies.len() - BTreeSet::from_iter(replies).len()
        })
    };
    assert_eq!(repeats(Planted::default()), 0);
    assert!(repeats(Planted::bug(Bug::MergeUnderLease)) > 0);
}

/// Races a command with `HINCRBY` or `INCR` on a key that holds 5, and returns the distinct pairs
/// of the increment's reply and the final value.
fn race_with_increment(
    planted: Planted,
    [create, increment, read]: [&str; 3],
    rival: &str,
) -> BTreeSet<(String, String)> {
    run(async {
        let db = cluster(4, 3, planted).await;
        db.network_faults.set(NetworkConditions { delay_ms: 5, ..Default::default() });
        let mut outcomes = BTreeSet::new();
        for round in 0..300 {
            // The two can overlap only if they are sent within a few round trips of each other.
            let offset = round / 3 % 30;
            let send = async |host: usize, command: &str, delay_ms: usize| {
                tokio::time::sleep(Duration::from_millis(delay_ms as u64)).await;
                db.command(host % 3, &command.replace('#', &format!("key{round}"))).await
            };
            send(0, create, 0).await;
            let (reply, _) = tokio::join!(biased; send(round, increment, 30 - offset), send(round + 1, rival, offset));
            outcomes.insert((reply, send(2, read, 0).await));
        }
        outcomes
    })
}

fn pairs<const N: usize>(all: [(&str, &str); N]) -> BTreeSet<(String, String)> {
    all.map(|(reply, value)| (reply.to_owned(), value.to_owned())).into()
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn increment_comes_before_or_after_a_concurrent_set() {
    let race = |planted| race_with_increment(planted, ["SET # 5", "INCR #", "GET #"], "SET # 100");
    assert_eq!(race(Planted::default()), pairs([("6", "100"), ("101", "101")]));
    let merged = race(Planted::bug(Bug::MergeUnderLease));
    assert!(merged.is_superset(&pairs([("6", "101")])), "{merged:?}");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn increment_of_a_field_comes_before_or_after_a_concurrent_flush() {
    let commands = ["HSET # n 5", "HINCRBY # n 1", "HGET # n"];
    let outcomes = race_with_increment(Planted::default(), commands, "FLUSHDB");
    assert!(outcomes.is_subset(&pairs([("6", ""), ("1", "1")])), "{outcomes:?}");
}

#[test]
fn stored_sloppy_and_atomic_apply_only_at_local_levels() {
    run(async {
        let db = cluster(5, 3, Planted::default()).await;
        let change = async |body| db.json(0, Method::PUT, "/v1/buckets/redis-0", body).await;
        let exact = change(r#"{"sloppy": true, "atomic": "off"}"#).await;
        assert_eq!(exact["settings"]["sloppy"], false);
        assert_eq!(exact["settings"]["atomic"], "conditional");
        assert!(exact["warning"].to_string().contains("stays strict"), "{exact}");
        assert_eq!(db.command(0, "RPUSH list item").await, "1");

        let local = change(r#"{"w": "local_quorum"}"#).await;
        assert_eq!(local["settings"]["sloppy"], true);
        assert!(db.command(0, "RPUSH list item").await.contains("--atomic conditional"));
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn reads_of_other_clients_do_not_count_towards_the_limit_of_a_round() {
    run(async {
        let db = cluster(7, 3, Planted::default()).await;
        let value = "x".repeat(1 << 20);
        assert_eq!(db.command(0, &format!("SET key {value}")).await, "OK");
        let commands = ["EXPIRE key 99"].into_iter().chain(["GET key"; 70]);
        let replies = join_all(commands.map(|command| db.command(0, command))).await;
        assert_eq!(replies[0], "1");
        assert!(!replies.iter().any(|reply| reply.starts_with("-ERR the replies for one key")));
    });
}

#[test]
fn full_disks_refuse_additions_and_accept_removals() {
    run(async {
        let db = cluster(6, 3, Planted::default()).await;
        db.for_each_number(0, 8, &format!("SET large# {}", "x".repeat(500_000))).await;
        for command in ["HSET hash a 1 b 2", "SADD set a b", "ZADD scores 1 a 2 b", "INCR count"] {
            db.for_each_number(0, 1, command).await;
        }
        sleep_secs(2).await;
        for host in 0..3 {
            let Space { free, total } = db.disk(host).space(Path::new("")).expect("a disk");
            db.disk(host).set_capacity(Some((total - free) / 20 * 21));
            if host == 0 {
                sleep_secs(3).await;
                assert_eq!(db.command(host, "SADD other a").await, "1", "two owners have room");
            }
        }
        sleep_secs(3).await;
        for command in ["INCR count", "HSET hash c 3", "SADD set c", "ZADD scores 3 c"] {
            let refused = db.command(0, command).await;
            assert!(refused.starts_with("-MISCONF"), "{command}: {refused}");
        }
        for command in ["HDEL hash a", "SREM set a", "ZREM scores a", "EXPIRE set 99", "DEL large0"]
        {
            assert_eq!(db.command(1, command).await, "1", "{command}");
        }
        assert_eq!(db.command(2, "HGETALL hash").await, "b 2");
    });
}
