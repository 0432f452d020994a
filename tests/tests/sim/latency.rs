//! Round trips between nodes, and how requests avoid an owner that has stopped responding.

use std::time::Duration;

use futures_util::future::{join, join_all};
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_tests::sim::run;
use tokio::time::{Instant, sleep};

use crate::sim::database::{Database, let_merge, sleep_secs};

const ROUND_TRIP: Duration = Duration::from_millis(100);
const SILENT_PEERS: &str = "kvasir_coordinator_silent_peers_total";

async fn cluster(hosts: usize, planted: Planted) -> Database {
    Database::new(74, (hosts, hosts), &[], planted).await
}

pub fn delay_all_links(db: &Database, hosts: usize, round_trip: Duration) {
    for (from, to) in (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to))) {
        db.network_faults.set_lag(from, to, round_trip / 2);
    }
}

async fn timed(db: &Database, host: usize, command: &str) -> (String, Duration) {
    let started = Instant::now();
    (db.command(host, command).await, started.elapsed())
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn commands_on_quiet_keys_take_the_documented_round_trips() {
    run(async {
        // A node that does not own the key needs one more.
        for (hosts, forwarding, modifying) in [(3, 0, 3), (6, 1, 3), (3, 0, 2), (6, 1, 2)] {
            let db = cluster(hosts, Planted::default()).await;
            if modifying == 2 {
                let_merge(&db, 0).await;
            }
            delay_all_links(&db, hosts, ROUND_TRIP);
            for (command, reply, expected) in [
                ("SET string# v", "OK", 1),
                ("GET string#", "v", 1),
                ("INCR counter#", "1", modifying),
                ("INCR counter#", "2", modifying),
                ("HSET hash# field v", "1", modifying),
                ("EXPIRE hash# 100", "1", modifying),
                ("DEL string#", "1", modifying),
                ("SET lock# a NX", "OK", 3),
                ("SET lock# b NX", "", 1),
            ] {
                let mut round_trips = Vec::new();
                for number in 0..24 {
                    let command = command.replace('#', &number.to_string());
                    let (actual, took) = timed(&db, number % hosts, &command).await;
                    assert_eq!(actual, reply, "{command}");
                    round_trips.push(took.div_duration_f64(ROUND_TRIP).round() as u32);
                }
                let allowed = expected..=expected + forwarding;
                let are_allowed = round_trips.iter().all(|count| allowed.contains(count));
                assert!(are_allowed, "{command} on {hosts} nodes: {round_trips:?}");
            }
        }
    });
}

#[test]
fn lock_race_on_slow_links_has_one_winner_who_knows_it() {
    run(async {
        let db = &cluster(3, Planted::default()).await;
        delay_all_links(db, 3, 2 * ROUND_TRIP);
        for number in 0..20 {
            let command = &format!("SET lock{number} v NX");
            let mut replies = join_all((0..3).map(|host| db.command(host, command))).await;
            replies.sort();
            assert_eq!(replies, ["", "", "OK"], "race {number}");
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn busy_counter_on_slow_links_repeats_no_number() {
    run(async {
        let db = &cluster(3, Planted::default()).await;
        delay_all_links(db, 3, 2 * ROUND_TRIP);
        let clients = (0..3).map(|host| async move {
            let mut numbers = Vec::new();
            for _ in 0..20 {
                numbers.push(db.command(host, "INCR counter").await.parse::<u32>().unwrap());
            }
            numbers
        });
        let mut numbers = join_all(clients).await.concat();
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(1..=60));
    });
}

/// Returns the errors of pushes to busy lists, while each host in turn suddenly becomes slow.
async fn errors_as_hosts_become_slow(hosts: usize, planted: Planted) -> Vec<String> {
    const LISTS: usize = 6;
    let db = &cluster(hosts, planted).await;
    let mut errors = Vec::new();
    for slow in 0..hosts {
        let end = Instant::now() + Duration::from_secs(6);
        let clients = (0..hosts * LISTS).map(|client| async move {
            let (command, mut errors) = (format!("RPUSH {slow}-{} v", client / hosts), Vec::new());
            while Instant::now() < end {
                let reply = db.command(client % hosts, &command).await;
                errors.extend(reply.starts_with('-').then_some(reply));
                sleep(Duration::from_millis(200 + 7 * client as u64)).await;
            }
            errors
        });
        let delay = async {
            sleep_secs(1).await;
            for to in (0..hosts).filter(|to| *to != slow) {
                db.network_faults.set_lag(slow, to, 2 * ROUND_TRIP);
            }
        };
        errors.extend(join(join_all(clients), delay).await.0.concat());
        delay_all_links(db, hosts, Duration::ZERO);
        sleep_secs(2).await;
    }
    errors
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn node_that_suddenly_becomes_slow_still_gets_its_turn_on_busy_keys() {
    for hosts in [3, 5] {
        let errors = |planted| run(errors_as_hosts_become_slow(hosts, planted));
        assert_eq!(errors(Planted::default()), [""; 0], "{hosts} hosts");
        assert_ne!(errors(Planted::bug(Bug::RetryWithoutLease)), [""; 0], "{hosts} hosts");
    }
}

/// Returns the replies to commands that join a batch of host 0 after a plain `SET` has completed
/// on the other two hosts, while the batch's lease is on its way.
async fn replies_of_late_joiners(planted: Planted, command: &str) -> Vec<String> {
    let db = cluster(3, planted).await;
    for from in [1, 2] {
        db.network_faults.set_lag(from, 0, ROUND_TRIP);
    }
    let mut replies = Vec::new();
    for number in 0..12 {
        let command = command.replace('#', &number.to_string());
        let late = async {
            sleep(ROUND_TRIP / 5).await;
            assert_eq!(db.command(1, &format!("SET key{number} 100")).await, "OK");
            db.command(0, &command).await
        };
        replies.push(join(db.command(0, &command), late).await.1);
    }
    replies
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn request_that_joins_a_batch_late_sees_earlier_plain_writes() {
    for command in ["INCRBY key# 1", "APPEND key# 0"] {
        let replies = |planted| run(replies_of_late_joiners(planted, command));
        let (right, planted) =
            (replies(Planted::default()), replies(Planted::bug(Bug::KeepEarlyRead)));
        assert!(!right.contains(&"2".to_owned()), "{command}: {right:?}");
        assert!(planted.contains(&"2".to_owned()), "{command}: {planted:?}");
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn silent_owner_is_avoided_after_its_first_late_response() {
    const FROZEN: usize = 5;
    run(async {
        let db = cluster(6, Planted::default()).await;
        db.for_each_number(0, 60, "SET key# 0").await;
        db.isolate(FROZEN);
        // Reads reveal the silence at no risk.
        db.http(0, Method::GET, "/v1/kv/redis-0", "").await;
        assert_eq!(db.metric(0, SILENT_PEERS).await, 1.0);
        sleep(Duration::from_millis(500)).await;
        let started = Instant::now();
        for number in 0..60 {
            for command in ["SET key# 1", "INCR key#", "SET key# 1 NX"] {
                let command = command.replace('#', &number.to_string());
                let (reply, took) = timed(&db, 0, &command).await;
                assert!(!reply.starts_with('-'), "{command}: {reply}");
                assert!(took < Duration::from_millis(600), "{command} took {took:?}");
            }
        }
        let listing = Instant::now();
        let page = db.json(0, Method::GET, "/v1/kv/redis-0", "").await;
        assert_eq!(page["keys"].as_array().unwrap().len(), 60);
        assert!(listing.elapsed() < Duration::from_millis(100), "{:?}", listing.elapsed());
        let alive = db.metric(0, r#"kvasir_gossip_members{state="alive"}"#).await;
        assert_eq!(alive, 6.0, "gossip was faster, after {:?}", started.elapsed());

        // It is used again once it responds, or a second outage would go uncounted.
        db.heal();
        sleep_secs(15).await;
        let before = db.metric(0, SILENT_PEERS).await;
        db.isolate(FROZEN);
        db.http(0, Method::GET, "/v1/kv/redis-0", "").await;
        assert_eq!(db.metric(0, SILENT_PEERS).await, before + 1.0);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn only_writes_already_forwarded_to_a_silent_owner_are_unknown() {
    const INTERVAL_MS: u32 = 5;
    run(async {
        let db = &cluster(6, Planted::default()).await;
        db.for_each_number(0, 60, "SET key# 0").await;
        let mut all_failed = 0;
        for frozen in 1..6 {
            db.isolate(frozen);
            let replies = join_all((0..400).map(|number| async move {
                sleep(Duration::from_millis((number * INTERVAL_MS).into())).await;
                (number * INTERVAL_MS, db.command(0, &format!("SET key{number} 1")).await)
            }));
            let failed =
                Vec::from_iter(replies.await.into_iter().filter(|(_, reply)| reply != "OK"));
            let is_expected = |(sent_ms, reply): &(u32, String)| {
                reply.starts_with("-UNKNOWN") && *sent_ms <= failed[0].0 + 150 + INTERVAL_MS
            };
            assert!(failed.iter().all(is_expected), "host {frozen}: {failed:?}");
            all_failed += failed.len();
            db.heal();
            sleep_secs(15).await;
        }
        assert!(all_failed > 0, "nothing was forwarded to a frozen owner");
    });
}
