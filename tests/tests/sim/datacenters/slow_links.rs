//! What requests and hinted handoff cost when the data centers are far apart.

use std::time::Duration;

use futures_util::future::{join, join_all};
use hyper::Method;
use kvasir_tests::sim::{Sim, run};
use tokio::time::{Instant, sleep};

use super::{hosts, parse_json, sum_metric, wait_until_down};
use crate::sim::database::{Database, sleep_secs};

const ROUND_TRIP: Duration = Duration::from_millis(80);
const LONG_ROUND_TRIP: Duration = Duration::from_millis(200);

/// Forms `centers` data centers with `replicas` each. Hosts are assigned to them in turn.
async fn cluster(
    seed: u64,
    (count, centers, replicas): (usize, usize, usize),
    round_trip: Duration,
) -> Database {
    let mut db = Database(Sim::new(seed, count, &[]));
    db.redis = true;
    (0..count).for_each(|host| db.set_datacenter(host, &format!("dc{}", host % centers + 1)));
    db.form(replicas).await;
    // The phase of the nodes' timers matters. In a few phases one batch of hints is delivered
    // twice, or one push to a busy list is refused at its deadline.
    sleep(Duration::from_millis(5_500)).await;
    assert_eq!(db.command(0, "SET first v").await, "OK");
    let links = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
    for (from, to) in links.filter(|(from, to)| from % centers != to % centers) {
        db.network_faults.set_lag(from, to, round_trip / 2);
    }
    sleep_secs(3).await;
    db
}

async fn set_level(db: &Database, level: &str) {
    let settings = format!(r#"{{"r":"{level}","w":"{level}"}}"#);
    db.json(0, Method::PUT, "/v1/buckets/redis-0", &settings).await;
    sleep_secs(3).await;
}

async fn timed(db: &Database, host: usize, command: &str) -> (String, Duration) {
    let started = Instant::now();
    (db.command(host, command).await, started.elapsed())
}

/// The fewest and the most round trips at `quorum` and at `local_quorum`. They differ by whether
/// the key's lease is in the other data center.
const COSTS: [(&str, [(u32, u32); 2]); 12] = [
    ("SET string# v", [(1, 1), (0, 0)]),
    ("GET string#", [(1, 1), (0, 0)]),
    ("INCR counter#", [(3, 4), (0, 0)]),
    ("HSET hash# field v", [(3, 4), (0, 0)]),
    ("ZADD board# 1 member", [(3, 4), (0, 0)]),
    ("DEL counter#", [(3, 4), (0, 0)]),
    ("SET lock# v NX", [(3, 4), (3, 4)]),
    ("LPUSH list# v", [(3, 4), (3, 4)]),
    ("EVAL return(redis.call('INCR',KEYS[1])) 1 script#", [(3, 4), (3, 4)]),
    ("LRANGE list# 0 -1", [(1, 1), (1, 1)]),
    ("RENAME string# renamed#", [(8, 10), (8, 10)]),
    ("DBSIZE", [(2, 2), (1, 1)]),
];

#[test]
#[ignore = "long simulation: tests/run slow"]
fn commands_take_the_documented_round_trips_between_data_centers() {
    run(async {
        let db = cluster(1, (6, 2, 3), ROUND_TRIP).await;
        // Opens all connections.
        for host in 0..6 {
            db.for_each_number(host, 4, "LPUSH warm# v").await;
        }
        let mut costs = COSTS.map(|(command, _)| (command, [(u32::MAX, 0); 2]));
        for (column, level) in ["quorum", "local_quorum"].into_iter().enumerate() {
            set_level(&db, level).await;
            for (command, row) in &mut costs {
                for number in 0..18 {
                    let command = command.replace('#', &format!("-{level}-{number}"));
                    let (reply, took) = timed(&db, number % 6, &command).await;
                    assert!(!reply.starts_with('-'), "{command}: {reply}");
                    let count = took.div_duration_f64(ROUND_TRIP) as u32;
                    row[column] = (row[column].0.min(count), row[column].1.max(count));
                }
                sleep_secs(1).await;
            }
        }
        assert_eq!(costs, COSTS);
        assert_eq!(db.command(0, "DBSIZE").await, (5 + 2 * 18 * 6).to_string());
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn hints_cross_a_slow_link_in_large_batches() {
    run(async {
        let db = cluster(2, (2, 2, 1), LONG_ROUND_TRIP).await;
        set_level(&db, "local_quorum").await;
        db.split(&[0]);
        wait_until_down(&db, 0, 1).await;
        db.for_each_number(0, 3_000, "SET key# v").await;
        sleep_secs(1).await;
        let hints = async || sum_metric(&db, &[0], "kvasir_handoff_hints").await;
        assert_eq!(hints().await, 3_000.0);
        db.heal();
        wait_until_down(&db, 0, 0).await;
        sleep(25 * LONG_ROUND_TRIP).await;
        assert_eq!(hints().await, 0.0);
        assert_eq!(db.metric(1, "kvasir_handoff_taken_back_total").await, 3_000.0);
    });
}

/// Pushes six times through each host at once. Asserts that each push succeeds and counts once,
/// and returns the longest time that one took.
async fn push_from(db: &Database, hosts: &[usize], key: &str) -> Duration {
    let clients = hosts.iter().map(async |host| {
        let mut results = Vec::new();
        for _ in 0..6 {
            let (reply, took) = timed(db, *host, &format!("LPUSH {key} v")).await;
            results.push((reply.parse::<usize>().expect(&reply), took));
        }
        results
    });
    let (mut lengths, times): (Vec<_>, Vec<_>) =
        join_all(clients).await.into_iter().flatten().unzip();
    lengths.sort_unstable();
    assert_eq!(lengths, Vec::from_iter(1..=6 * hosts.len()));
    times.into_iter().max().expect("a push")
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn busy_list_across_data_centers_takes_every_push_once() {
    for layout in [(6, 2, 3), (8, 2, 3), (6, 3, 2)] {
        run(async {
            let db = cluster(3, layout, LONG_ROUND_TRIP).await;
            for key in ["a", "b", "c"] {
                push_from(&db, &Vec::from_iter(0..layout.0), key).await;
            }
        });
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn losing_a_data_center_delays_atomic_operations_by_under_a_second() {
    run(async {
        let db = &cluster(4, (9, 3, 3), ROUND_TRIP).await;
        let slowest = async |prefix: &str| {
            let keys = Vec::from_iter((0..12).map(|number| format!("{prefix}{number}")));
            let times = join_all(keys.iter().map(|key| push_from(db, &[0, 1, 3, 4], key))).await;
            times.into_iter().max().unwrap()
        };
        let before = slowest("before").await;
        let loss = async {
            sleep_secs(1).await;
            db.split(&[2, 5, 8]);
        };
        let (during, ()) = join(slowest("during"), loss).await;
        assert!(during < before + Duration::from_secs(1), "{before:?}, then {during:?}");
    });
}

#[test]
fn errors_without_a_majority_say_what_was_stored_and_what_helps() {
    run(async {
        let (db, near) = (cluster(5, (8, 2, 3), ROUND_TRIP).await, hosts(1, 8));
        push_from(&db, &near, "list").await;
        db.split(&near);
        for reply in join_all(near.iter().map(|host| db.command(*host, "LPUSH list v"))).await {
            assert!(reply.starts_with("-TRYAGAIN nothing was stored"), "{reply}");
        }
        for host in near {
            wait_until_down(&db, host, 4).await;
            for method in [Method::GET, Method::PUT] {
                let problem = parse_json(&db.http(host, method, "/v1/kv/b/k", "").await);
                let detail = "too few replicas are available, 4 required; data center dc2 is \
                    unreachable. try: local_quorum for plain reads and writes";
                assert_eq!(problem["detail"], detail);
            }
        }
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn busy_list_takes_no_push_twice_while_its_owners_fall_silent() {
    run(async {
        let db = &cluster(6, (6, 2, 3), ROUND_TRIP).await;
        let clients = (0..6).map(async |host| {
            let mut replies = Vec::new();
            for value in (0..30).map(|number| format!("{host}-{number}")) {
                replies.push((db.command(host, &format!("RPUSH list {value}")).await, value));
            }
            replies
        });
        let faults = async {
            for host in 0..6 {
                sleep_secs(4).await;
                db.isolate(host);
                sleep_secs(2).await;
                db.heal();
            }
        };
        let (replies, ()) = join(join_all(clients), faults).await;
        sleep_secs(10).await;
        let list = db.command(0, "LRANGE list 0 -1").await;
        assert!(list.split(' ').count() > 150, "{list}");
        for (reply, value) in replies.concat() {
            let found = (1..).zip(list.split(' ')).filter(|(_, element)| *element == value);
            let positions: Vec<usize> = found.map(|(position, _)| position).collect();
            match reply.parse::<usize>() {
                Ok(length) => assert_eq!(positions, [length], "{value}"),
                Err(_) => {
                    assert!(positions.len() <= reply.starts_with("-UNKNOWN").into(), "{reply}")
                }
            }
        }
    });
}
