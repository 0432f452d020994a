//! Collections and scripts in a database of mode `serial`, on whole nodes.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::sleep;

use crate::sim::database::{Database, sleep_secs};
use crate::sim::serial::{cluster, leader, script};
use crate::sim::serial_limits::last_reply;

const SMALL_PAGES: &str = "redis.page_bytes=128B";
const OFTEN: &str = "reclaim.pause=5s";

/// Returns a command that ends with the numbers of a range, each in a pattern in place of `#`.
fn many(start: &str, each: &str, numbers: std::ops::Range<usize>) -> String {
    let words = Vec::from_iter(numbers.map(|number| each.replace('#', &number.to_string())));
    format!("{start} {}", words.join(" "))
}

fn words(command: &str) -> Vec<Bytes> {
    command.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

async fn pages(db: &Database) -> usize {
    join_all((0..db.servers().len()).map(|host| db.stored_pages(host))).await.into_iter().sum()
}

async fn wait_for_pages(db: &Database, count: usize, seconds: u64) {
    for _ in 0..seconds {
        sleep_secs(1).await;
        if pages(db).await == count {
            return;
        }
    }
    panic!("the nodes have {} pages, and not {count}", pages(db).await);
}

async fn restart(db: &mut Database, hosts: &[usize]) {
    for host in hosts {
        db.crash(*host, Crash::DropAll).await;
    }
    hosts.iter().for_each(|host| db.start(*host));
    for host in hosts {
        db.wait_until_ready(*host).await;
    }
    sleep_secs(1).await;
}

#[test]
fn collections_survive_a_crash_of_all_nodes_before_their_pages_are_stored() {
    run(async {
        let mut db = cluster(30, (5, 5), &[SMALL_PAGES]).await;
        let fill = [("HSET h", "f# #"), ("SADD s", "#"), ("ZADD z", "# m#"), ("RPUSH l", "#")];
        for (start, each) in fill {
            assert_eq!(db.command(0, &many(start, each, 0..300)).await, "300");
        }
        // An element above 64 KiB is loaded by an ordinary read.
        assert_eq!(db.command(0, &format!("HSET h large {}", "x".repeat(70_000))).await, "1");
        sleep_secs(3).await;
        let changes =
            "HSET h f7 new; SMOVE s t 7; ZINCRBY z 1000 m7; LMOVE l l LEFT RIGHT; SADD t 8";
        assert_eq!(script(&db, 1, changes).await, "0; 1; 1007; 0; 1");
        restart(&mut db, &[0, 1, 2, 3, 4]).await;
        let reads =
            "HGET h f7; HSTRLEN h large; SCARD s; SMEMBERS t; ZRANGE z -2 -1; LRANGE l -2 -1";
        assert_eq!(script(&db, 2, reads).await, "new; 70000; 299; 7 8; m299 m7; 299 0");
        assert_eq!(
            script(&db, 3, "DBSIZE; SCAN 0 TYPE zset COUNT 99; TYPE l").await,
            "5; 0 z; list"
        );
    });
}

#[test]
fn pages_go_away_with_their_key_however_that_ends() {
    for end in ["DEL l", "SET l text", "PEXPIRE l 2000", "LTRIM l 1 0", "RENAME other l", "FLUSHDB"]
    {
        run(async {
            let mut db = cluster(31, (3, 3), &[SMALL_PAGES, OFTEN]).await;
            assert_eq!(db.command(0, &many("RPUSH l", "element-#", 0..3_000)).await, "3000");
            assert_eq!(db.command(0, "SET other 1").await, "OK");
            sleep_secs(3).await;
            let usage = db.json(0, Method::GET, "/v1/usage", "").await;
            let usage = &usage["buckets"]["redis-0"];
            assert!(usage["keys"] == 2 && usage["bytes"].as_u64() > Some(40_000), "{usage}");
            // The next leader has not seen the key.
            let old = leader(&db).await;
            restart(&mut db, &[old]).await;
            assert!(pages(&db).await > 1_000 && !db.command(1, end).await.starts_with('-'));
            wait_for_pages(&db, 0, 20).await;
        });
    }
}

#[test]
fn unlinked_pages_go_away_at_once() {
    run(async {
        let db = cluster(32, (3, 3), &[SMALL_PAGES]).await;
        assert_eq!(db.command(0, &many("RPUSH l", "element-#", 0..20_000)).await, "20000");
        assert_eq!(script(&db, 1, "LTRIM l 9000 9000; COPY l m; RENAME l n").await, "OK; 1; OK");
        wait_for_pages(&db, 3, 5).await;
        assert_eq!(script(&db, 2, "LPOP n; LPOP m").await, "element-9000; element-9000");
        wait_for_pages(&db, 0, 5).await;
    });
}

#[test]
fn pages_reach_a_node_that_was_down_and_one_that_joins() {
    run(async {
        let mut db = cluster(38, (4, 3), &[SMALL_PAGES, "redis.collection_cache_bytes=1KiB"]).await;
        db.crash(2, Crash::DropAll).await;
        assert_eq!(db.command(0, &many("HSET h", "# #", 0..1_000)).await, "1000");
        sleep_secs(3).await;
        let count = db.stored_pages(0).await;
        db.start(2);
        sleep_secs(20).await;
        assert_eq!(db.stored_pages(2).await, count);
        let is_done = Cell::new(false);
        let join = async {
            let node = db.node_id(3).await;
            db.run_operation(0, json!({ "id": "join", "kind": "join", "node": node })).await;
            is_done.set(true);
        };
        let read = async {
            for field in (0..1_000).cycle().take_while(|_| !is_done.get()) {
                assert_eq!(db.command(0, &format!("HGET h {field}")).await, field.to_string());
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::join!(join, read);
        assert!(db.stored_pages(3).await > 0);
        wait_for_pages(&db, 3 * count, 120).await;
    });
}

#[test]
fn keys_that_expire_unread_are_deleted_while_a_node_is_down() {
    run(async {
        let mut db = cluster(33, (3, 3), &[OFTEN]).await;
        db.for_each_number(0, 300, "SET key# # PX 3000").await;
        assert_eq!(db.command(0, "SET lasting 1 EX 900").await, "OK");
        db.crash(2, Crash::DropAll).await;
        sleep_secs(30).await;
        let swept =
            join_all((0..2).map(|host| db.metric(host, "kvasir_journal_swept_keys_total"))).await;
        assert_eq!(swept.iter().sum::<f64>(), 300.0);
        assert_eq!(db.command(1, "KEYS *").await, "lasting");
    });
}

/// Writes, trims, moves and deletes trees, and crashes nodes meanwhile. Each list stays a run of
/// consecutive numbers.
async fn crash_while_trees_change(seed: u64) {
    let settings = [SMALL_PAGES, OFTEN, "redis.collection_cache_bytes=20KiB"];
    let (mut db, mut rng) = (cluster(seed, (4, 4), &settings).await, SmallRng::seed_from_u64(seed));
    for _ in 0..12 {
        let (key, other) = (rng.random_range(0..3), rng.random_range(0..3));
        let extend = "for\t_=1,ARGV[1]do\tredis.call('RPUSH',KEYS[1],1+(redis.call('LINDEX',KEYS[1],-1)or(0)))end";
        let grow = format!("EVAL {extend} 1 l{key} {}", rng.random_range(1..1_500));
        let changes = [
            format!("DEL l{other}"),
            format!("LTRIM l{other} -{} -1", rng.random_range(1..200)),
            format!("RENAME l{key} l{other}"),
            format!("COPY l{key} l{other} REPLACE"),
            format!("SET l{other} text; DEL l{other}"),
            "FLUSHDB".to_string(),
        ];
        let change =
            format!("{grow}; MULTI; {}; EXEC", changes[rng.random_range(0..changes.len())]);
        let (client, host) = (db.redis_client(Duration::from_secs(10)), rng.random_range(0..4));
        let commands = Vec::from_iter(change.split("; ").map(words));
        // A flush changes the ballot, and nobody leads during that.
        let leading = leader(&db).await;
        let sent = tokio::task::spawn_local(async move {
            client.send(&format!("n{host}:6379"), &commands).await
        });
        let most_ms = [10, 60, 1_500][rng.random_range(0..3)];
        sleep(Duration::from_millis(rng.random_range(0..most_ms))).await;
        let victims = if rng.random_ratio(1, 4) { vec![0, 1, 2, 3] } else { vec![leading] };
        restart(&mut db, &victims).await;
        drop(sent.await);
        for key in 0..3 {
            let list = db.command(0, &format!("LRANGE l{key} 0 -1")).await;
            let numbers =
                Vec::from_iter(list.split_whitespace().map(|one| one.parse::<u64>().expect(&list)));
            assert!(numbers.is_sorted_by(|one, next| one + 1 == *next), "seed {seed}: {list}");
        }
    }
    assert_ne!(db.command(0, &many("RPUSH l0", "#", 0..500)).await, "0");
    sleep_secs(15).await;
    assert!(pages(&db).await > 0);
    assert!(!script(&db, 1, "SORT l0; SORT l1; SORT l2; DEL l0 l1 l2").await.contains('-'));
    wait_for_pages(&db, 0, 60).await;
}

#[test]
fn no_page_is_left_over_or_missing_after_crashes_and_clears() {
    run(crash_while_trees_change(0));
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn no_page_is_left_over_or_missing_in_many_histories() {
    seeds(1..16).for_each(|seed| run(crash_while_trees_change(seed)));
}

#[test]
fn script_reaches_a_new_leader_by_its_name_and_takes_part_in_a_transaction() {
    run(async {
        let mut db = cluster(34, (3, 3), &[]).await;
        let (old, source) =
            (leader(&db).await, "return(redis.call('INCR','n:'..redis.call('INCR','ids')))");
        let host = (old + 1) % 3;
        let name = db.command(host, &format!("SCRIPT LOAD {source}")).await;
        assert_eq!(script(&db, host, &format!("EVALSHA {name} 0; GET ids")).await, "1; 1");
        db.crash(old, Crash::DropAll).await;
        let unknown = "0".repeat(40);
        let replies = script(
            &db,
            host,
            &format!("MULTI; EVALSHA {name} 0; EVALSHA {unknown} 0; GET ids; EXEC"),
        )
        .await;
        assert!(
            replies.ends_with("; 1 -NOSCRIPT No matching script. Please use EVAL. 2"),
            "{replies}"
        );
        let endless = "MULTI; INCR ids; EVAL repeat\tuntil(false) 0; EXEC; GET ids";
        let replies = script(&db, host, endless).await;
        assert!(
            replies.contains("exceeded its time limit") && replies.ends_with("; 2"),
            "{replies}"
        );
    });
}

#[test]
fn full_disks_let_collections_shrink() {
    run(async {
        let db = cluster(35, (3, 3), &[SMALL_PAGES]).await;
        assert_eq!(db.command(0, &many("RPUSH l", "#", 0..2_000)).await, "2000");
        script(&db, 0, "XADD x 1 f v; XGROUP CREATE x g 0").await;
        sleep_secs(3).await;
        (0..3).for_each(|host| db.disk(host).use_up_space());
        for _ in 0..20 {
            db.command(1, "SET probe 1").await;
            sleep(Duration::from_millis(200)).await;
        }
        assert!(db.command(1, "RPUSH l more").await.starts_with("-MISCONF"));
        assert!(db.command(1, "XADD x 2 f v").await.starts_with("-MISCONF"));
        assert_eq!(script(&db, 2, "LPOP l; LTRIM l 0 0; LPOP l").await, "0; OK; 1");
        let consume = "XREADGROUP GROUP g c STREAMS x >; XACK x g 1; XDEL x 1; DEL x";
        assert_eq!(script(&db, 2, consume).await, "x 1-0 f v; 1; 1; 1");
        wait_for_pages(&db, 0, 10).await;
    });
}

#[test]
fn limits_name_a_command_that_works_in_steps_and_are_counted() {
    run(async {
        let settings = ["redis.collection_cache_bytes=64KiB", "redis.value_max_bytes=16KiB"];
        let db = cluster(36, (3, 3), &settings).await;
        db.for_each_number(0, 400, &format!("HSET h # {}", "x".repeat(1_000))).await;
        sleep_secs(3).await;
        let refusal = db.command(1, "HGETALL h").await;
        assert!(
            refusal.starts_with("-ERR the request was not run") && refusal.ends_with("try: HSCAN"),
            "{refusal}"
        );
        let counted = "kvasir_redis_refusals_total{command=\"hgetall\",reason=\"limit\"}";
        assert_eq!(db.metric(1, counted).await, 1.0);
        let step = db.command(1, "HSCAN h 0 COUNT 5 NOVALUES").await;
        assert!(!step.starts_with('-'), "{step}");
        assert_eq!(last_reply(&db, 2, &[words(&many("SADD s", "#", 0..70_000))]).await, "70000");
    });
}
