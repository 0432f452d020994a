//! Large collections cost as much as their changes, and stay whole through faults.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::Planted;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{NetworkConditions, run};

use crate::sim::database::{Database, let_merge, sleep_secs};

const ELEMENTS: usize = 4_000;
const WHOLE: &str = "kvasir_collection_whole_transfers_total";
const LOADS: &str = "kvasir_collection_cache_loads_total";
const SENT: &str = "kvasir_peer_sent_bytes_total";

async fn cluster(hosts: usize, settings: &[&str]) -> Database {
    let settings = [settings, &["repair.enabled=false"]].concat();
    Database::new(1, (hosts, hosts), &settings, Planted::default()).await
}

/// Sends `command` with `element` for each number, which takes the place of `#`.
pub async fn fill(
    database: &Database,
    command: &str,
    element: &str,
    numbers: std::ops::Range<usize>,
) {
    let elements = numbers.map(|number| element.replace('#', &format!("{number:09}")));
    let reply =
        database.command(0, &format!("{command} {}", Vec::from_iter(elements).join(" "))).await;
    assert!(!reply.starts_with('-'), "{reply}");
}

pub async fn total(database: &Database, metric: &str) -> f64 {
    join_all((0..database.servers().len()).map(|host| database.metric(host, metric)))
        .await
        .iter()
        .sum()
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn concurrent_commands_on_all_nodes_send_and_log_only_changes() {
    run(async {
        let database = &cluster(5, &[]).await;
        for (command, element) in [("HSET h", "# v"), ("ZADD z", "1 #"), ("RPUSH l", "#")] {
            fill(database, command, element, 0..ELEMENTS).await;
        }
        sleep_secs(1).await;
        database.network_faults.set(NetworkConditions { delay_ms: 3, ..Default::default() });
        let metrics = [WHOLE, LOADS, "kvasir_storage_log_written_bytes_total", SENT];
        let read = async || join_all(metrics.map(|metric| total(database, metric))).await;
        let commands = [
            "HSET h # w",
            "HGET h #",
            "EXPIRE h 99#",
            "HSETNX h n# 1",
            "ZINCRBY z 1 #",
            "ZRANK z #",
            "ZRANDMEMBER z -1#",
            "ZPOPMIN z",
            "EXPIRE z 99#",
            "LPUSH l #",
            "RPOP l",
            "LLEN l",
            "EXPIRE l 99#",
        ];
        let client = async |host, command: &str| {
            for number in 0..10 {
                let reply =
                    database.command(host, &command.replace('#', &number.to_string())).await;
                assert!(!reply.starts_with('-'), "{command}: {reply}");
            }
        };
        let before = read().await;
        join_all((0..5).flat_map(|host| commands.map(|command| client(host, command)))).await;
        let after = read().await;
        let [whole, loads, logged, sent] = [0, 1, 2, 3].map(|at| after[at] - before[at]);
        assert!(whole <= 3.0 && loads <= 9.0, "{whole} whole transfers, {loads} loads");
        assert!(logged < 450.0 * 4_096.0, "{logged} bytes logged");
        assert!(sent < 650.0 * 4_096.0, "{sent} bytes sent");
        assert_eq!(database.command(3, "HLEN h").await, (ELEMENTS + 20).to_string());
        assert_eq!(database.command(4, "LLEN l").await, ELEMENTS.to_string());
    });
}

#[test]
fn lagging_owner_is_sent_changes_or_a_few_whole_records() {
    for (missed, whole_max) in [(20, 0.0), (ELEMENTS, 8.0)] {
        run(async {
            let mut database = cluster(3, &[]).await;
            fill(&database, "SADD s", "#", 0..ELEMENTS).await;
            sleep_secs(1).await;
            database.crash(2, Crash::DropAll).await;
            fill(&database, "SADD s", "#", ELEMENTS..ELEMENTS + missed).await;
            database.start(2);
            database.wait_until_ready(2).await;
            let (before, length) = (total(&database, WHOLE).await, (ELEMENTS + missed).to_string());
            let replies =
                join_all((0..60).map(|client| database.command(client % 3, "SCARD s"))).await;
            assert_eq!(replies, vec![length; 60]);
            sleep_secs(20).await;
            let whole = total(&database, WHOLE).await - before;
            assert!(whole <= whole_max, "{whole} whole transfers after {missed} missed");
        });
    }
}

#[test]
fn scan_goes_on_through_any_node_while_the_key_changes() {
    run(async {
        let database = cluster(5, &[]).await;
        for (add, element, scan) in
            [("HSET h", "# 1", "HSCAN h"), ("SADD s", "#", "SSCAN s"), ("ZADD z", "1 #", "ZSCAN z")]
        {
            fill(&database, add, element, 0..1_000).await;
            let (mut cursor, mut seen, mut pages) = ("0".to_owned(), BTreeSet::new(), 0);
            while pages == 0 || cursor != "0" {
                let reply = database.command(pages % 5, &format!("{scan} {cursor} COUNT 50")).await;
                let (next, page) = reply.split_once(' ').expect("a page");
                assert!(
                    page.split(' ')
                        .filter(|word| *word != "1")
                        .all(|name| seen.insert(name.to_owned()))
                );
                (cursor, pages) = (next.to_owned(), pages + 1);
                fill(&database, add, element, 990 + pages..1_000 + pages).await;
            }
            assert!(pages >= 20 && (0..1_000).all(|number| seen.contains(&format!("{number:09}"))));
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn pipeline_over_more_keys_than_the_cache_holds_is_served() {
    run(async {
        let database = cluster(5, &["redis.collection_cache_bytes=1MiB"]).await;
        for key in 0..60 {
            fill(&database, &format!("HSET h{key}"), "# v", 0..1_000).await;
        }
        for (command, reply) in [
            ("HSET h# a 1", "1"),
            ("HSETNX h# b 1", "1"),
            ("EXPIRE h# 99", "1"),
            ("HLEN h#", "1002"),
        ] {
            assert_eq!(database.for_each_number(1, 60, command).await, vec![reply; 60]);
        }
        assert!(total(&database, "kvasir_collection_cache_bytes").await <= f64::from(5 << 20));
        assert!(total(&database, "kvasir_collection_cache_evictions_total").await > 300.0);
    });
}

#[test]
fn increments_count_towards_the_limit() {
    run(async {
        let database = cluster(3, &["redis.collection_max_bytes=8KiB"]).await;
        let_merge(&database, 0).await;
        for host in 0..3 {
            database.for_each_number(host, 150, "ZINCRBY z 1 m#").await;
        }
        assert!(database.command(0, "ZADD z 1 new").await.contains("redis.collection_max_bytes"));
        assert_eq!(database.command(0, "ZINCRBY z 1 m0").await, "4");
        for host in 0..3 {
            database.for_each_number(host, 150, "HINCRBY h m# 1").await;
        }
        assert_eq!(database.command(0, "HINCRBYFLOAT h m0 1000000000.5").await, "1000000003.5");
    });
}

#[test]
fn database_of_few_but_large_keys_is_cleared_without_listing_them() {
    run(async {
        let database = cluster(3, &[]).await;
        fill(&database, "SADD s", &"#".repeat(500), 0..1_000).await;
        let epoch = async || database.metric(0, "kvasir_ring_epoch").await;
        sleep_secs(1).await;
        let before = epoch().await;
        for (command, reply) in [("DBSIZE", "1"), ("FLUSHDB", "OK"), ("SCARD s", "0")] {
            assert_eq!(database.command(0, command).await, reply);
        }
        assert!(epoch().await > before, "the clear is in the cluster document");
    });
}

#[test]
fn listing_sends_nothing_for_each_element() {
    run(async {
        let database = cluster(5, &[]).await;
        fill(&database, "SADD s", "#", 0..5 * ELEMENTS).await;
        sleep_secs(1).await;
        for host in 0..5 {
            let before = total(&database, SENT).await;
            assert_eq!(database.command(host, "KEYS *").await, "s");
            let sent = total(&database, SENT).await - before;
            assert!(0.0 < sent && sent < 100_000.0, "{sent} bytes");
        }
    });
}

#[test]
fn listing_merges_collections_on_which_the_owners_differ() {
    for values in [false, true] {
        run(async {
            let mut database = cluster(3, &[]).await;
            for key in ["grown", "deleted", "same"] {
                fill(&database, &format!("SADD {key}"), "#", 0..1_000).await;
            }
            sleep_secs(1).await;
            database.crash(2, Crash::DropAll).await;
            for command in ["SADD grown x", "DEL deleted"] {
                assert_eq!(database.command(0, command).await, "1");
            }
            // Node 0 has the hints, so node 2 stays behind.
            database.crash(0, Crash::DropAll).await;
            database.start(2);
            database.wait_until_ready(2).await;
            sleep_secs(5).await;
            let page =
                database.json(2, Method::GET, &format!("/v1/kv/redis-0?values={values}"), "").await;
            let keys = page["keys"].as_array().expect("keys");
            let sizes = BTreeSet::from_iter(keys.iter().map(|key| key["bytes"].as_u64()));
            assert_eq!((keys.len(), sizes), (2, [Some(9_000), Some(9_001)].into()));
            assert_eq!(page["agreed"], 1);
            for key in keys.iter().filter(|_| values) {
                let path = format!("/v1/kv/redis-0/{}", key["key"].as_str().expect("a name"));
                let read = database.http(1, Method::GET, &path, "").await;
                assert_eq!(key["values"][0]["value_b64"], STANDARD.encode(read.body));
            }
        });
    }
}
