//! Redis lists across nodes: they need a majority, and work wherever other keys do.

use hyper::Method;
use kvasir::planted::Planted;
use kvasir_tests::sim::run;

use crate::sim::beyond_limits::backup_and_restore;
use crate::sim::database::{Database, sleep_secs};

pub async fn cluster(nodes: usize, settings: &[&str]) -> Database {
    Database::new(1, (nodes, nodes), settings, Planted::default()).await
}

/// Sends each command to the next host, and asserts its reply. Of an error, the start must match.
pub async fn assert_replies(database: &Database, hosts: &[usize], script: &[(&str, &str)]) {
    for ((command, expected), host) in script.iter().zip(hosts.iter().cycle()) {
        let reply = database.command(*host, command).await;
        let matches =
            reply == *expected || expected.starts_with('-') && reply.starts_with(expected);
        assert!(matches, "{command:.60} on host {host}: {reply:.200}, not {expected}");
    }
}

#[test]
fn list_is_unavailable_in_a_minority_and_never_stale() {
    run(async {
        let database = cluster(3, &[]).await;
        database.json(0, Method::PUT, "/v1/buckets/redis-0", r#"{"r": "one"}"#).await;
        assert_replies(&database, &[0], &[("RPUSH l a b", "2"), ("SET s 1", "OK")]).await;
        database.split(&[2]);
        sleep_secs(30).await;
        assert_replies(&database, &[0, 1], &[("LPOP l", "a"), ("LRANGE l 0 -1", "b")]).await;
        let refused = ["LPOP l", "LPUSH l c", "LLEN l", "LINDEX l 0"].map(|one| (one, "-TRYAGAIN"));
        assert_replies(&database, &[2], &refused).await;
        // A long run of reads must not be served from the local replica either.
        let reads = database.pipeline(2, &vec!["LRANGE l 0 -1".to_owned(); 10]).await;
        assert!(reads.iter().all(|reply| reply.starts_with("-TRYAGAIN")), "{reads:?}");
        assert_replies(&database, &[2], &[("GET s", "1")]).await;
        database.heal();
        sleep_secs(30).await;
        assert_replies(&database, &[2], &[("LRANGE l 0 -1", "b")]).await;
    });
}

#[test]
fn list_keeps_its_ttl_until_it_is_emptied_or_expires() {
    run(async {
        let database = cluster(5, &[]).await;
        let script = [
            ("RPUSH l a b", "2"),
            ("EXPIREAT l 8000000000", "1"),
            ("LPUSH l c", "3"),
            ("RENAME l m", "OK"),
            ("LSET m -1 d", "OK"),
            ("EXPIRETIME m", "8000000000"),
            ("RPOP m 5", "d a c"),
            ("RPUSH m e", "1"),
            ("TTL m", "-1"),
            ("EXPIRE m 5", "1"),
        ];
        assert_replies(&database, &[0, 1, 2, 3, 4], &script).await;
        sleep_secs(6).await;
        let script = [
            ("LLEN m", "0"),
            ("LPUSHX m f", "0"),
            ("RPUSH m g", "1"),
            ("TTL m", "-1"),
            ("KEYS *", "m"),
        ];
        assert_replies(&database, &[0, 1, 2, 3, 4], &script).await;
    });
}

#[test]
fn list_writes_are_refused_without_atomic_operations() {
    run(async {
        let database = cluster(3, &[]).await;
        assert_replies(&database, &[0], &[("RPUSH l a", "1")]).await;
        database
            .json(
                0,
                Method::PUT,
                "/v1/buckets/redis-0",
                r#"{"w": "local_quorum", "atomic": "off"}"#,
            )
            .await;
        assert!(database.command(0, "RPOP l").await.contains("need atomic operations"));
        assert_replies(&database, &[0], &[("LRANGE l 0 -1", "a"), ("DEL l", "1")]).await;
    });
}

#[test]
fn lists_and_sorted_sets_are_read_over_http_and_restored() {
    run(async {
        let (source, target) =
            (cluster(3, &[]).await, Database::new(2, (3, 3), &[], Planted::default()).await);
        let script = [
            ("RPUSH l b a b", "3"),
            ("EXPIREAT l 8000000000", "1"),
            // A JSON parser that takes shortcuts gets this score wrong in its last bit.
            ("ZADD z 2.2250738585072011e-308 tiny -inf low 0.1 tenth", "3"),
            ("ZINCRBY z 7 counted", "7"),
        ];
        assert_replies(&source, &[0, 1, 2], &script).await;
        backup_and_restore(&source, &target).await;
        for (key, expected) in [
            ("l", r#"{"type":"list","value":["b","a","b"]}"#),
            (
                "z",
                r#"{"type":"zset","value":[["low","-inf"],["tiny",2.225073858507201e-308],["tenth",0.1],["counted",7]]}"#,
            ),
        ] {
            for database in [&source, &target] {
                let path = format!("/v1/kv/redis-0/{key}");
                assert_eq!(database.http(1, Method::GET, &path, "").await.text(), expected);
            }
        }
        let script = [
            ("LPUSH l c", "4"),
            ("EXPIRETIME l", "8000000000"),
            ("ZINCRBY z 1 counted", "8"),
            ("SCAN 0 TYPE list COUNT 99", "0 l"),
            ("SCAN 0 TYPE zset COUNT 99", "0 z"),
        ];
        assert_replies(&target, &[0, 1, 2], &script).await;
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn collection_limit_is_a_setting_for_every_type() {
    for (setting, fits) in [("2MiB", 1_500_000), ("1KiB", 600)] {
        run(async {
            let database = cluster(5, &[&format!("redis.collection_max_bytes={setting}")]).await;
            for write in ["HSET k # v", "SADD k #", "ZADD k 1 #", "RPUSH k #"] {
                let [first, second] = ["a", "b"].map(|name| write.replace('#', &name.repeat(fits)));
                let script = [
                    (&first[..], "1"),
                    (
                        &second,
                        "-ERR a hash, set, sorted set or list is limited to redis.collection",
                    ),
                    ("RENAME k other", "OK"),
                    ("DEL k other", "1"),
                ];
                assert_replies(&database, &[0, 2, 4], &script).await;
            }
        });
    }
}
