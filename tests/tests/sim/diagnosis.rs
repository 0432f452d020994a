//! `/v1/top` and `SLOWLOG` name what makes requests slow.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir_admin_api::Top;
use kvasir_admin_api::top::TimeSpent;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::run;

use crate::sim::database::{Database, sleep_secs};
use crate::sim::latency::delay_all_links;
use crate::sim::redis_lists::cluster;

pub async fn top(db: &Database, host: usize) -> Top {
    let mut request = HttpRequest::new(Method::GET, "/v1/top?limit=128");
    request.headers.push(("host", "localhost".to_owned()));
    let (client, address) = (db.client(Duration::from_secs(2)), format!("n{host}:9098"));
    let response = client.send(&address, request).await.expect("a response");
    assert!(!response.text().contains("secret"), "{}", response.text());
    serde_json::from_str(&response.text()).expect("a report")
}

async fn large_keys(db: &Database) -> Vec<String> {
    top(db, 0).await.large_keys.into_iter().map(|large| large.name.key).collect()
}

/// Returns where the slow requests for a key spent their time, slowest first.
async fn spent_on(db: &Database, key: &str) -> Vec<TimeSpent> {
    let requests = top(db, 0).await.slow_requests.into_iter();
    let spent = requests.filter(|request| request.name.key == key).map(|request| {
        let TimeSpent { queue_ms, lease_ms, disk_ms, peer_ms, .. } = request.spent;
        let waited_ms = queue_ms + lease_ms + disk_ms + peer_ms;
        assert!((waited_ms - request.duration_ms).abs() < 0.1, "{request:?}");
        request.spent
    });
    spent.collect()
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn hot_key_large_key_and_delayed_peer_are_named_among_ordinary_load() {
    run(async {
        let db = &cluster(5, &[]).await;
        db.command(0, &format!("SET large {}", "secret".repeat(20_000))).await;
        (0..5).for_each(|to| db.network_faults.set_lag(2, to, Duration::from_millis(40)));
        for round in 0..20 {
            let mut commands =
                Vec::from_iter((0..40).map(|key| format!("HSET k{round}-{key} secret secret")));
            commands.extend(vec!["GET hot".to_owned(); 40]);
            db.pipeline(round % 2, &commands).await;
        }
        let delayed = db.node_id(2).await;
        // The delayed node sees all others as slow, and must still give the same answer.
        for host in [0, 2] {
            let top = top(db, host).await;
            let slow = top.nodes.iter().filter(|node| node.slow).map(|node| node.id);
            assert_eq!(Vec::from_iter(slow), [delayed]);
            assert_eq!(Vec::from_iter(top.hot_keys.iter().map(|hot| &hot.name.key)), ["hot"]);
            assert!((500..1_100).contains(&top.hot_keys[0].requests), "{:?}", top.hot_keys);
            assert!(top.slow_requests.iter().any(|request| request.spent.peer == Some(delayed)));
        }
        assert_eq!(large_keys(db).await, ["large"]);
        db.pause(4, true);
        let top = top(db, 0).await;
        assert_eq!(top.nodes.iter().filter(|node| node.failure.is_some()).count(), 1);
        assert!(top.nodes.iter().any(|node| node.id == delayed && node.slow));
    });
}

#[test]
fn node_that_hears_from_no_peer_advises_asking_another() {
    run(async {
        let db = &cluster(3, &[]).await;
        (0..2).for_each(|to| db.network_faults.set_lag(2, to, Duration::from_secs(2)));
        for (host, expected) in [(0, &[false][..]), (2, &[true, true])] {
            let failures = top(db, host).await.nodes.into_iter().filter_map(|node| node.failure);
            let advice = failures.map(|failure| failure.ends_with("so ask this one"));
            assert_eq!(Vec::from_iter(advice), expected, "host {host}");
        }
    });
}

#[test]
fn time_is_charged_to_the_disk_the_peer_the_lease_or_the_queue() {
    run(async {
        let db = &cluster(3, &[]).await;
        db.command(0, "SET first 1").await;
        db.set_disk_latency(0, 60);
        db.http(0, Method::PUT, "/v1/kv/b/disk?w=all", "secret").await;
        db.set_disk_latency(0, 0);
        assert!(spent_on(db, "disk").await[0].disk_ms > 50.0);

        db.network_faults.set_lag(1, 0, Duration::from_millis(70));
        db.http(0, Method::GET, "/v1/kv/b/peer?r=all", "").await;
        let spent = &spent_on(db, "peer").await[0];
        assert_eq!((spent.peer_ms >= 70.0, spent.peer), (true, Some(db.node_id(1).await)));

        delay_all_links(db, 3, Duration::from_millis(20));
        join_all((0..3).map(|host| db.command(host, "RPUSH lease secret"))).await;
        assert!(spent_on(db, "lease").await[0].lease_ms > 40.0);

        let push = async |after_ms| {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            db.command(0, "RPUSH queue secret").await
        };
        join_all([0, 30].map(push)).await;
        assert!(spent_on(db, "queue").await[0].queue_ms > 20.0);

        db.pipeline(0, &["MULTI", "SET queued secret", "EXEC"].map(str::to_owned)).await;
        db.pipeline(0, &["HLEN h", "HGETALL h", "DBSIZE"].map(str::to_owned)).await;
        let log = db.command(0, "SLOWLOG GET -1").await;
        for part in [
            "EXEC queued (+1 more) (peer ",
            "HGETALL h (+1 more)",
            "DBSIZE (peer ",
            "RPUSH queue (",
            "HTTP PUT b disk (disk: ",
        ] {
            assert!(log.contains(part) && !log.contains("secret"), "{part}: {log}");
        }
    });
}

/// Computing takes no simulated time, so any other time is a wait that was not recorded.
#[test]
#[ignore = "takes long: tests/run slow"]
fn no_wait_of_an_ordinary_request_is_unexplained() {
    run(async {
        let db = &cluster(5, &["slow_log.threshold=1ms"]).await;
        let large = "x".repeat(900_000);
        let commands = "SET a# LARGE, GET a#, SET a# 1, INCR a#, SET a# 2, SET a# 3 XX, DEL a#, \
            MSET a# 1 b# 2, MGET a# b#, RENAME a# b#, COPY b# a#, EXPIRE a# 900, HSET h# f LARGE, \
            HSET h# g 1, HGET h# g, SET h# 1, RPUSH l# LARGE a b, LMOVE l# l# RIGHT LEFT, LLEN l#, \
            ZADD z# 1 a, ZPOPMIN z#, WATCH z#, SCAN 0, KEYS *, DBSIZE, PUBLISH c m";
        let mut unexplained = Vec::new();
        for is_one_slow in [false, true] {
            delay_all_links(db, 5, Duration::from_millis(if is_one_slow { 0 } else { 20 }));
            for other in (0..5).filter(|_| is_one_slow) {
                db.network_faults.set_lag(2, other, Duration::from_millis(200));
            }
            for host in 0..5 {
                for command in commands.split(", ") {
                    let command = command.replace('#', &format!("{is_one_slow}{host}"));
                    let reply = db.command(host, &command.replace("LARGE", &large)).await;
                    assert!(!reply.starts_with('-'), "{command}: {reply}");
                }
                for method in [Method::PUT, Method::GET, Method::DELETE] {
                    assert!(db.http(host, method, "/v1/kv/b/k", "").await.status < 300);
                }
                db.http(host, Method::GET, "/v1/kv/b", "").await;
                db.command(host, "FLUSHDB").await;
                let slow = top(db, host).await.slow_requests;
                assert!(is_one_slow || slow.len() > 20, "{slow:?}");
                unexplained.extend(slow.into_iter().filter(|one| one.spent.other_ms > 3.0).map(
                    |one| format!("{host}: {} {} ({})", one.command, one.name.key, one.spent),
                ));
                db.command(host, "SLOWLOG RESET").await;
            }
        }
        assert!(unexplained.is_empty(), "{unexplained:#?}");
    });
}

#[test]
fn request_that_gives_up_on_a_slow_member_names_it() {
    run(async {
        let db = &cluster(5, &[]).await;
        (0..5).for_each(|to| db.network_faults.set_lag(2, to, Duration::from_millis(300)));
        // The first write declares its database, which asks all members for its keys.
        let write = async |(key, after_ms)| {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            db.pipeline(0, &["SELECT 1".to_owned(), format!("SET {key} 1")]).await
        };
        join_all([("first", 0), ("second", 50)].map(write)).await;
        assert!(spent_on(db, "second").await[0].queue_ms > 100.0);
        db.pipeline(0, &["DBSIZE", "PUBLISH c m"].map(str::to_owned)).await;
        let (slow, delayed) = (top(db, 0).await.slow_requests, Some(db.node_id(2).await));
        for command in ["SET", "DBSIZE", "PUBLISH"] {
            let spent = &slow.iter().find(|one| one.command == command).expect(command).spent;
            assert_eq!((spent.peer, spent.other_ms < 3.0), (delayed, true), "{command}: {spent}");
        }
    });
}

#[test]
fn waiting_on_purpose_is_not_slow_and_the_log_is_bounded() {
    run(async {
        let db = &cluster(3, &["slow_log.entries=4", "slow_log.threshold=100ms"]).await;
        db.command(0, "SET first 1").await;
        db.command(0, "SLOWLOG RESET").await;
        let before = db.metric(0, "kvasir_slow_requests_total").await;
        db.command(0, "BLPOP none 2").await;
        db.http(0, Method::GET, "/v1/kv/b/none?wait=2s", "").await;
        assert_eq!(db.command(0, "SLOWLOG LEN").await, "0");
        delay_all_links(db, 3, Duration::from_millis(110));
        db.command(0, "RPUSH slowest 1").await;
        for number in 0..30 {
            db.command(0, &format!("SET k{} 1", number / 5)).await;
        }
        assert_eq!(db.command(0, "SLOWLOG LEN").await, "4");
        assert!(db.command(0, "SLOWLOG GET 1").await.contains("SET k5"));
        assert_eq!(db.metric(0, "kvasir_slow_requests_total").await - before, 31.0);
        let requests = top(db, 0).await.slow_requests;
        assert_eq!(requests[0].name.key, "slowest");
        assert!(requests.len() <= 7, "{requests:?}");
        assert_eq!(requests.iter().map(|request| request.count).sum::<u64>(), 4 + 16);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn largest_keys_follow_changes_and_are_found_again_after_a_restart() {
    run(async {
        let mut db = cluster(3, &["storage.flush_age=5s"]).await;
        db.for_each_number(0, 130, &format!("SET expired# {} EX 1", "x".repeat(8_000))).await;
        sleep_secs(3).await;
        for number in 0..140 {
            db.command(0, &format!("SET k{number} {}", "x".repeat(5_000 + 10 * number))).await;
        }
        let keys = large_keys(&db).await;
        assert_eq!((keys.len(), &*keys[0]), (128, "k139"));
        let changes = ["DEL k139", "SET k138 small", "EXPIRE k137 1", "SETRANGE k0 9000 x"];
        db.pipeline(1, &changes.map(str::to_owned)).await;
        sleep_secs(30).await;
        assert_eq!(large_keys(&db).await[..2], ["k0", "k136"]);
        for host in 0..3 {
            db.0.crash(host, Crash::DropAll).await;
            db.0.start(host);
            db.wait_until_ready(host).await;
        }
        db.command(1, "STRLEN k7").await;
        assert_eq!(large_keys(&db).await, ["k7"]);
        db.command(1, "FLUSHDB").await;
        assert_eq!(large_keys(&db).await, [""; 0]);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn scrub_finds_a_large_key_that_nobody_uses() {
    run(async {
        let mut db = cluster(3, &["storage.flush_age=5s", "repair.scrub_interval=10m"]).await;
        db.command(0, &format!("SET idle {}", "x".repeat(9_000))).await;
        sleep_secs(30).await;
        for host in 0..3 {
            db.0.crash(host, Crash::DropAll).await;
            db.0.start(host);
            db.wait_until_ready(host).await;
        }
        assert_eq!(large_keys(&db).await, [""; 0]);
        sleep_secs(900).await;
        assert_eq!(large_keys(&db).await, ["idle"]);
    });
}
