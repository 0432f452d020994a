//! Blocking pops deliver each item once, in order and soon, whatever ends a wait.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::Planted;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::resp::RedisClient;
use kvasir_tests::sim::{NetworkConditions, run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use crate::sim::bucket_modes::owners_and_others;
use crate::sim::database::{Database, reply_text, sleep_secs};
use crate::sim::large_collections::{fill, total};
use crate::sim::latency::delay_all_links;
use crate::sim::redis_lists::{assert_replies, cluster};

const ROUND_TRIP: Duration = Duration::from_millis(20);
const CLOSED: &str = "-CLOSED";
const UNDONE: &str = "kvasir_redis_pops_undone_total";

/// Sends a pipeline. Commands and replies are separated by `; `.
pub async fn send(client: &RedisClient, host: usize, lines: &str) -> String {
    let words = |line: &str| line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    match client.send(&format!("n{host}:6379"), &Vec::from_iter(lines.split("; ").map(words))).await
    {
        Ok(replies) => Vec::from_iter(replies.iter().map(reply_text)).join("; "),
        Err(_) => CLOSED.to_owned(),
    }
}

/// Starts a client, which disconnects if it is aborted.
pub async fn start(db: &Database, host: usize, lines: &'static str) -> JoinHandle<String> {
    let client = db.redis_client(Duration::from_secs(600));
    let task = spawn_local(async move { send(&client, host, lines).await });
    sleep(Duration::from_millis(2)).await;
    task
}

/// Returns five nodes on slow links, the owners of the key `k`, and another node.
async fn slow_cluster() -> (Database, Vec<usize>, usize) {
    let db = cluster(5, &[]).await;
    let (owners, others) = owners_and_others(&db, "redis-0").await;
    delay_all_links(&db, 5, ROUND_TRIP);
    (db, owners, others[0])
}

/// Times from the start of a pop that fall into each of its phases, and after its end.
fn moments() -> impl Iterator<Item = Duration> {
    (0..9).map(|trips| ROUND_TRIP * trips + ROUND_TRIP / 4)
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn waiters_are_served_in_order_of_arrival_and_of_keys() {
    run(async {
        let db = &cluster(5, &[]).await;
        let mut waiters = Vec::new();
        for lines in [
            "BZPOPMIN k 0",
            "BLPOP none k 0",
            "SET s 1; BRPOP k 0; GET s",
            "BLMPOP 0 1 k LEFT COUNT 5",
            "BLPOP k 300",
        ] {
            waiters.push(start(db, 0, lines).await);
            sleep_secs(30).await;
        }
        assert!(db.command(0, "INFO clients").await.contains("blocked_clients:5"));
        assert_replies(db, &[1], &[("GETSET s 2", "1"), ("RPUSH k a", "1")]).await;
        sleep_secs(1).await;
        assert_replies(db, &[1], &[("RPUSH k b c d", "3")]).await;
        sleep_secs(1).await;
        assert_replies(db, &[2], &[("ZADD k 2 y 1 x", "2")]).await;
        let replies = Vec::from_iter(join_all(waiters).await.into_iter().flatten());
        assert_eq!(replies, ["k x 1", "k a", "OK; k d; 2", "k b c", ""]);
        let script = [
            ("RPUSH l 1 2", "2"),
            ("BLPOP none k l 0", "-WRONGTYPE"),
            ("BLPOP none l k 0.001", "l 1"),
            ("LMPOP 3 none l k LEFT", "l 2"),
        ];
        assert_replies(db, &[0], &script).await;
    });
}

#[test]
fn nothing_blocks_in_a_transaction_or_script() {
    run(async {
        let db = &cluster(5, &[]).await;
        let lines = "MULTI; RPUSH b 1 2; BLPOP a b 0; DBSIZE; RPUSH a 3; BLPOP a b 0; BLPOP a 0; LLEN b; EXEC";
        let reply = start(db, 0, lines).await.await.unwrap();
        assert!(reply.ends_with("QUEUED; 2 b 1 1 1 a 3  1"), "{reply}");
        let script = [
            ("EVAL return(redis.call('BLPOP','b','a',0)) 1 b", "-CROSSSLOT"),
            ("EVAL return(redis.call('BLPOP','b',0)) 1 b", "b 2"),
            ("EVAL return(redis.call('BLPOP','b',0)) 1 b", ""),
        ];
        assert_replies(db, &[1], &script).await;
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn waiter_wakes_within_a_few_round_trips_of_a_push() {
    run(async {
        let (db, owners, _) = &slow_cluster().await;
        for (consumer, producer) in (0..25).map(|pair| (pair / 5, pair % 5)) {
            let waiter = start(db, consumer, "BLPOP k 0").await;
            sleep(Duration::from_millis(2_300)).await;
            assert_eq!(db.command(producer, "RPUSH k v").await, "1");
            let pushed = Instant::now();
            assert_eq!(waiter.await.unwrap(), "k v");
            let trips = pushed.elapsed().div_duration_f64(ROUND_TRIP);
            // Another node needs one more, for the lease.
            let limit = if owners.contains(&consumer) { 5.0 } else { 6.0 };
            assert!(trips <= limit, "{trips} from {producer} to {consumer}");
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn items_of_a_client_that_leaves_go_back_with_their_ttl() {
    run(async {
        let (db, _, host) = &slow_cluster().await;
        for (write, pop, read, content) in [
            ("RPUSH k a b c", "BLMPOP 0 1 k LEFT COUNT 2", "LRANGE k 0 -1", "a b c"),
            ("RPUSH k a b c", "BLMPOP 0 1 k RIGHT COUNT 3", "LRANGE k 0 -1", "a b c"),
            ("ZADD k 1.5 a", "BZPOPMAX k 0", "ZRANGE k 0 -1 WITHSCORES", "a 1.5"),
        ] {
            let undone = db.metric(*host, UNDONE).await;
            for moment in moments() {
                db.pipeline(0, &["DEL k", write, "EXPIREAT k 8000000000"].map(String::from)).await;
                let waiter = start(db, *host, pop).await;
                sleep(moment).await;
                waiter.abort();
                sleep_secs(3).await;
                if waiter.await.is_err() {
                    assert_replies(db, &[0], &[(read, content), ("EXPIRETIME k", "8000000000")])
                        .await;
                }
            }
            assert!(db.metric(*host, UNDONE).await > undone);
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn items_of_a_client_that_leaves_do_not_outlive_a_flush() {
    run(async {
        let (db, owners, host) = &slow_cluster().await;
        // Only the waiter's node is slow, so that a flush can overtake its pops.
        delay_all_links(db, 5, Duration::ZERO);
        (0..5).for_each(|to| db.network_faults.set_lag(*host, to, ROUND_TRIP));
        let many_keys = (0..1_001).fold("MSET".to_owned(), |line, key| format!("{line} {key} v"));
        // A small database is emptied key by key, and a large one through the cluster document.
        for (size, fill) in [("small", "PING"), ("large", &many_keys)] {
            for (flusher, expiry) in
                [(owners[0], "PERSIST k"), (owners[0], "EXPIRE k 9000"), (*host, "EXPIRE k 9000")]
            {
                for moment in moments() {
                    db.pipeline(owners[0], &[fill, "RPUSH k a", expiry].map(String::from)).await;
                    let waiter = start(db, *host, "BLPOP k 0").await;
                    sleep(moment).await;
                    waiter.abort();
                    assert_replies(db, &[flusher], &[("FLUSHDB", "OK")]).await;
                    sleep_secs(3).await;
                    let left = db.command(0, "LRANGE k 0 -1").await;
                    assert_eq!(left, "", "{size}, {expiry}, on host {flusher} after {moment:?}");
                }
            }
        }
    });
}

#[test]
fn flush_waits_for_the_pops_of_a_slow_node() {
    run(async {
        let (db, owners, host) = &slow_cluster().await;
        let lag = 15 * ROUND_TRIP;
        (0..5).for_each(|to| db.network_faults.set_lag(*host, to, lag));
        for trips in 1..6 {
            db.command(owners[0], "RPUSH k a").await;
            let waiter = start(db, *host, "BLPOP k 0").await;
            sleep(trips * lag).await;
            waiter.abort();
            assert_replies(db, &[owners[0]], &[("FLUSHDB", "OK")]).await;
            sleep_secs(10).await;
            assert_eq!(db.command(owners[0], "LRANGE k 0 -1").await, "", "after {trips} trips");
        }
        assert!(db.metric(*host, UNDONE).await > 0.0);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn flush_outlasts_a_stuck_pop_or_fails() {
    // If the members that are down could acknowledge a write, the cluster document cannot take the
    // clear over.
    for (down, w) in [(0, "quorum"), (1, "one")] {
        run(async move {
            let mut failures = 0;
            for moment in moments().take(6) {
                let mut db = cluster(7, &[]).await;
                let (owners, others) = owners_and_others(&db, "redis-0").await;
                let (host, flusher) = (others[0], others[1]);
                let settings = format!(r#"{{"mode": "redis", "w": "{w}"}}"#);
                db.json(flusher, Method::PUT, "/v1/buckets/redis-0", &settings).await;
                for other in &others[2..2 + down] {
                    db.crash(*other, Crash::Process).await;
                }
                let db = &db;
                delay_all_links(db, 7, ROUND_TRIP);
                db.command(flusher, "RPUSH k a").await;
                let waiter = start(db, host, "BLPOP k 0").await;
                sleep(moment).await;
                waiter.abort();
                // The flusher still hears the waiter's node, but the owners do not.
                owners.iter().for_each(|to| db.network_faults.set_lag(host, *to, 500 * ROUND_TRIP));
                let reply = db.command(flusher, "FLUSHDB").await;
                delay_all_links(db, 7, ROUND_TRIP);
                sleep_secs(40).await;
                if reply != "OK" {
                    let is_expected =
                        reply.starts_with("-UNKNOWN") && reply.contains("blocking pops");
                    assert!(is_expected, "{reply}");
                    assert_replies(db, &[flusher], &[("FLUSHDB", "OK")]).await;
                    failures += 1;
                }
                let left = db.command(flusher, "LRANGE k 0 -1").await;
                assert_eq!(left, "", "after {moment:?}: {reply}");
            }
            assert_eq!(failures > 0, down > 0, "{failures} failures");
        });
    }
}

#[test]
fn flush_that_the_document_refuses_after_its_deletes_reports_them() {
    run(async {
        let (db, owners, host) = &slow_cluster().await;
        let flusher = (0..5).find(|other| other != host && !owners.contains(other)).unwrap();
        db.pipeline(flusher, &["RPUSH k a", "SET other 1"].map(String::from)).await;
        let waiter = start(db, *host, "BLPOP k 0").await;
        sleep(3 * ROUND_TRIP).await;
        waiter.abort();
        owners.iter().for_each(|to| db.network_faults.set_lag(*host, *to, 500 * ROUND_TRIP));
        let flush = start(db, flusher, "FLUSHDB").await;
        sleep_secs(2).await;
        assert_eq!(db.command(flusher, "EXISTS other").await, "0");
        let path = format!("/v1/restores/{}", db.document(flusher).unwrap().epoch + 1);
        let lock = db.http(flusher, Method::PUT, &path, r#"{"source":{"backup":"b"}}"#);
        let (_, reply) = tokio::join!(lock, flush);
        let reply = reply.unwrap();
        assert!(reply.starts_with("-UNKNOWN") && reply.contains("keys were deleted"), "{reply}");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn clients_that_keep_leaving_do_not_starve_a_flush() {
    run(async {
        let (db, owners, _) = &slow_cluster().await;
        let is_over = &Cell::new(false);
        let traffic = async {
            let pops = ["BLPOP k 0", "BLPOP l 0", "BLPOP m 0"].into_iter().cycle();
            for (pop, host) in pops.zip((0..5).cycle()).take_while(|_| !is_over.get()) {
                start(db, owners[1], "RPUSH k new; RPUSH l new; RPUSH m new").await;
                let waiter = start(db, host, pop).await;
                spawn_local(async move {
                    sleep(2 * ROUND_TRIP).await;
                    waiter.abort();
                });
                sleep(ROUND_TRIP / 2).await;
            }
        };
        let flushes = async {
            for _ in 0..5 {
                db.command(owners[0], "RPUSH k old old old old old old old old").await;
                sleep(10 * ROUND_TRIP).await;
                assert_replies(db, &[owners[0]], &[("FLUSHDB", "OK")]).await;
                for _ in 0..10 {
                    let items = db.command(owners[0], "LRANGE k 0 -1").await;
                    assert!(!items.contains("old"), "{items}");
                    sleep(5 * ROUND_TRIP).await;
                }
            }
            is_over.set(true);
        };
        tokio::join!(traffic, flushes);
        assert!(db.incarnation(owners[0]) > 0, "deletes alone were enough");
    });
}

#[test]
fn flush_of_a_small_database_fails_no_pop() {
    run(async {
        let (db, owners, host) = &slow_cluster().await;
        for moment in moments() {
            db.command(owners[0], "RPUSH k a").await;
            let waiter = start(db, *host, "BLPOP k 0").await;
            sleep(moment).await;
            assert_replies(db, &[owners[0]], &[("FLUSHDB", "OK"), ("RPUSH k a", "1")]).await;
            assert_eq!(waiter.await.unwrap(), "k a");
            db.command(owners[0], "DEL k").await;
        }
        // A clear through the cluster document would fail the writes under way.
        assert_eq!(db.incarnation(0), 0);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn write_that_a_flush_interrupts_says_so() {
    run(async {
        let (db, owners, host) = &slow_cluster().await;
        let many_keys = (0..1_001).fold("MSET".to_owned(), |line, key| format!("{line} {key} v"));
        // The second node is no owner, so its error comes from a peer.
        for pusher in [owners[0], *host] {
            let mut errors = Vec::new();
            for moment in moments() {
                db.command(owners[0], &many_keys).await;
                let flush = start(db, owners[1], "FLUSHDB").await;
                sleep(moment).await;
                errors.push(db.command(pusher, "RPUSH k a").await);
                assert_eq!(flush.await.unwrap(), "OK");
            }
            errors.retain(|reply| reply.starts_with('-'));
            let is_right =
                |error: &String| error.starts_with("-UNKNOWN") && error.contains("was cleared");
            assert!(!errors.is_empty() && errors.iter().all(is_right), "{errors:?}");
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn draining_node_finishes_its_pops_and_disconnects_the_rest() {
    run(async {
        let ((mut db, owners, host), mut outcomes) = (slow_cluster().await, BTreeSet::new());
        for (moment, leaves) in moments().flat_map(|moment| [(moment, false), (moment, true)]) {
            db.command(owners[0], "RPUSH k v").await;
            let (idle, waiter) =
                (start(&db, host, "BLPOP none 0").await, start(&db, host, "BLPOP k 0").await);
            sleep(moment).await;
            leaves.then(|| waiter.abort());
            db.drain(host);
            sleep_secs(1).await;
            assert!(idle.is_finished() && idle.await.unwrap() == CLOSED);
            db.crash(host, Crash::Process).await;
            let reply = waiter.await.unwrap_or(CLOSED.to_owned());
            outcomes.insert(format!("{reply}; {}", db.command(owners[0], "LPOP k 9").await));
            db.start(host);
            sleep_secs(10).await;
        }
        assert_eq!(Vec::from_iter(outcomes), ["-CLOSED; v", "k v; "]);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn pop_outlives_one_owner_and_a_restart_of_two() {
    run(async {
        let (mut db, owners, host) = slow_cluster().await;
        db.json(0, Method::PUT, "/v1/buckets/redis-0", r#"{"w": "all"}"#).await;
        for victims in owners.chunks(1).chain(owners.windows(2)) {
            for moment in moments().take(6) {
                assert_eq!(db.command(host, "RPUSH k a b").await, "2");
                let waiter = start(&db, host, "BLPOP k 0").await;
                sleep(moment).await;
                for victim in victims {
                    db.crash(*victim, Crash::Process).await;
                }
                sleep_secs(1).await;
                assert!(waiter.is_finished() || victims.len() > 1);
                victims.iter().for_each(|victim| db.start(*victim));
                sleep_secs(10).await;
                let (reply, rest) = (waiter.await.unwrap(), db.command(host, "LPOP k 9").await);
                let is_refused =
                    victims.len() > 1 && reply.starts_with("-TRYAGAIN") && rest == "a b";
                assert!(
                    is_refused || (reply == "k a" && rest == "b"),
                    "{victims:?} {moment:?}: {reply}; {rest}"
                );
            }
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn pop_loses_nothing_if_its_node_is_cut_off_or_frozen() {
    run(async {
        let (db, owners, other) = &slow_cluster().await;
        for (host, is_frozen, seconds) in
            [(*other, false, 1), (owners[0], false, 20), (*other, true, 40)]
        {
            for moment in moments().take(6) {
                assert_eq!(db.command(owners[1], "RPUSH k a b").await, "2");
                let waiter = start(db, host, "BLPOP k 0").await;
                sleep(moment).await;
                if is_frozen {
                    db.pause(host, true)
                } else {
                    db.split(&[host])
                }
                sleep_secs(seconds).await;
                let mut found = db.command(owners[1], "LPOP k 9").await;
                db.pause(host, false);
                db.heal();
                delay_all_links(db, 5, ROUND_TRIP);
                sleep_secs(15).await;
                waiter.abort();
                let reply = waiter.await.unwrap_or_default();
                reply.strip_prefix("k ").inspect(|item| found = format!("{item} {found}"));
                assert!(
                    found == "a b" && !reply.starts_with("-UNKNOWN"),
                    "{seconds} s from {moment:?}: {reply}; {found}"
                );
            }
        }
    });
}

#[test]
fn items_of_many_clients_go_back_in_one_round_and_in_order() {
    run(async {
        let (db, _, host) = &slow_cluster().await;
        fill(db, "RPUSH k", "#", 0..200).await;
        let before = db.command(0, "LRANGE k 0 -1").await;
        let waiters = join_all((0..100).map(|_| start(db, *host, "BLPOP k 0"))).await;
        sleep(5 * ROUND_TRIP).await;
        waiters.iter().for_each(JoinHandle::abort);
        sleep(15 * ROUND_TRIP).await;
        assert_eq!(db.metric(*host, UNDONE).await, 100.0);
        assert_eq!(db.command(0, "LRANGE k 0 -1").await, before);
    });
}

#[test]
fn idle_waiters_cost_one_read_a_second_and_learn_of_an_outage() {
    run(async {
        let (mut db, owners, host) = slow_cluster().await;
        db.crash(owners[0], Crash::Process).await;
        let waiters = join_all((0..100).map(|_| start(&db, host, "BLPOP k 0"))).await;
        sleep_secs(30).await;
        assert!((30.0..33.0).contains(&db.metric(host, "kvasir_watch_reads_total").await));
        assert_eq!(db.metric(host, "kvasir_atomic_rounds_total").await, 0.0);
        db.crash(owners[1], Crash::Process).await;
        for waiter in waiters {
            assert!(waiter.await.unwrap().starts_with("-TRYAGAIN"));
        }
        assert_replies(&db, &[host], &[("BLPOP k 0.01", "-TRYAGAIN")]).await;
    });
}

#[test]
fn waiter_outlasts_a_flush_but_not_a_restore() {
    run(async {
        let db = &cluster(3, &[]).await;
        let (first, second) = (start(db, 0, "BLPOP k 0").await, start(db, 0, "BLPOP k 0").await);
        db.json(1, Method::POST, "/v1/buckets/redis-0/clear", "").await;
        db.command(1, "RPUSH k v").await;
        assert_eq!(first.await.unwrap(), "k v");
        let path = format!("/v1/restores/{}", db.document(1).unwrap().epoch + 1);
        assert_eq!(
            db.http(1, Method::PUT, &path, r#"{"source":{"backup":"b"}}"#).await.status,
            204
        );
        assert!(second.await.unwrap().starts_with("-LOADING"));
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn backlog_travels_once_to_a_node_that_is_no_owner() {
    run(async {
        for (write, element, pop) in
            [("RPUSH k", "#", "BLPOP k 0"), ("ZADD k", "1 #", "BZPOPMIN k 0")]
        {
            let (db, mut whole) = (&cluster(5, &["repair.enabled=false"]).await, Vec::new());
            fill(db, write, element, 0..10_000).await;
            for number in 0..50 {
                assert!(db.command(number % 5, pop).await.starts_with(&format!("k {number:09}")));
                fill(db, write, element, 10_000 + number..10_001 + number).await;
                sleep_secs(2).await;
                whole.push(total(db, "kvasir_collection_whole_transfers_total").await);
            }
            assert_eq!(whole[4], whole[49], "{pop}: {whole:?}");
        }
    });
}

#[derive(Default)]
struct Traffic {
    is_over: Cell<bool>,
    pushed: RefCell<Vec<String>>,
    popped: RefCell<Vec<String>>,
}

async fn use_queues(client: RedisClient, (seed, id): (u64, usize), traffic: Rc<Traffic>) {
    let mut rng = SmallRng::seed_from_u64(seed << 8 | id as u64);
    for number in (0..).take_while(|_| !traffic.is_over.get()) {
        let ([first, second], item) =
            ([(); 2].map(|()| rng.random_range(0..3)), format!("{id}.{number}"));
        if id < 3 {
            if !send(&client, id % 2, &format!("LPUSH q{first} {item}")).await.starts_with('-') {
                traffic.pushed.borrow_mut().push(item);
            }
        } else {
            let reply = send(
                &client,
                id % 2,
                &format!("BRPOP q{first} q{second} 0.{:03}", rng.random_range(1..200)),
            )
            .await;
            assert!(
                !reply.starts_with('-') || reply.starts_with("-TRYAGAIN"),
                "seed {seed}: {reply}"
            );
            traffic
                .popped
                .borrow_mut()
                .extend(reply.starts_with('q').then(|| reply[3..].to_owned()));
        }
        sleep(Duration::from_millis(rng.random_range(0..200))).await;
    }
}

async fn random_faults(seed: u64) {
    let settings = &["redis.large_collection_bytes=0B"][..seed as usize % 2];
    let mut db = Database::new(seed, (5, 5), settings, Planted::default()).await;
    let (traffic, mut rng) = (Rc::<Traffic>::default(), SmallRng::seed_from_u64(seed));
    let clients = (0..11).map(|id| {
        use_queues(db.redis_client(Duration::from_secs(60)), (seed, id), traffic.clone())
    });
    let clients = Vec::from_iter(clients.map(spawn_local));
    db.network_faults.set(NetworkConditions {
        delay_ms: 5,
        duplicate_permille: 10,
        ..Default::default()
    });
    for _ in 0..4 {
        let victim = rng.random_range(2..5);
        match rng.random_range(0..3) {
            0 => db.crash(victim, Crash::Process).await,
            1 => db.pause(victim, true),
            _ => db.split(&[victim]),
        }
        sleep(Duration::from_millis(rng.random_range(100..8_000))).await;
        db.heal();
        if db.is_running(victim) {
            db.pause(victim, false)
        } else {
            db.start(victim)
        }
        sleep_secs(8).await;
    }
    traffic.is_over.set(true);
    join_all(clients).await.into_iter().for_each(Result::unwrap);
    let mut found = traffic.popped.take();
    assert!(found.len() > 100, "seed {seed}");
    found.extend(
        db.for_each_number(0, 3, "LPOP q# 99999")
            .await
            .join(" ")
            .split_whitespace()
            .map(String::from),
    );
    let distinct = BTreeSet::from_iter(&found);
    assert_eq!(distinct.len(), found.len(), "seed {seed}: delivered twice");
    assert_eq!(
        traffic.pushed.take().iter().find(|item| !distinct.contains(item)),
        None,
        "seed {seed}: lost"
    );
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn items_are_delivered_once_through_random_faults() {
    seeds(0..10).for_each(|seed| run(random_faults(seed)));
}
