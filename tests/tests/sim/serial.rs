//! Redis databases of mode `serial`, on whole nodes. `model_journal` checks the protocol itself.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::Planted;
use kvasir_admin_api::{Status, Verdict};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::run;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::sim::database::{Database, reply_text, sleep_secs};
use crate::sim::diagnosis::top;
use crate::sim::latency::delay_all_links;

pub const SERIAL: &str = "redis.serial_by_default=true";

pub async fn cluster(seed: u64, size: (usize, usize), settings: &[&str]) -> Database {
    Database::new(seed, size, &[&[SERIAL], settings].concat(), Planted::default()).await
}

fn commands(script: &str) -> Vec<Vec<Bytes>> {
    let words = |line: &str| line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    script.split("; ").map(words).collect()
}

/// Sends commands that are separated by semicolons, and joins their replies likewise.
pub async fn script(db: &Database, host: usize, script: &str) -> String {
    db.pipeline(host, &Vec::from_iter(script.split("; ").map(str::to_owned))).await.join("; ")
}

pub async fn leader(db: &Database) -> usize {
    let mut leaders = Vec::new();
    for host in (0..db.servers().len()).filter(|host| db.is_running(*host)) {
        leaders.extend((db.metric(host, "kvasir_journal_leader").await == 1.0).then_some(host));
    }
    assert_eq!(leaders.len(), 1, "{leaders:?}");
    leaders[0]
}

/// Clients that each increment two keys in one transaction, again and again.
#[derive(Default)]
pub struct Load {
    numbers: RefCell<Vec<u64>>,
    errors: RefCell<Vec<String>>,
    pub longest: Cell<Duration>,
    clients: RefCell<Vec<tokio::task::JoinHandle<()>>>,
    is_over: Cell<bool>,
}

impl Load {
    pub fn start(db: &Database, hosts: impl IntoIterator<Item = usize>) -> Rc<Self> {
        let load = Rc::new(Self::default());
        for host in hosts {
            let (client, own) = (db.redis_client(Duration::from_secs(10)), load.clone());
            let transaction = commands("MULTI; INCR a; INCR b; EXEC");
            load.clients.borrow_mut().push(tokio::task::spawn_local(async move {
                while !own.is_over.get() {
                    let since = Instant::now();
                    let replies = client.send(&format!("n{host}:6379"), &transaction).await;
                    own.longest.set(own.longest.get().max(since.elapsed()));
                    own.record(
                        replies
                            .map_or_else(|error| format!("{error:?}"), |all| reply_text(&all[3])),
                    );
                    sleep(Duration::from_millis(20)).await;
                }
            }));
        }
        load
    }

    fn record(&self, reply: String) {
        match reply.split_once(' ').and_then(|(a, b)| a.parse().ok().zip(b.parse::<u64>().ok())) {
            Some((a, b)) => {
                assert_eq!(a, b, "half of a transaction");
                self.numbers.borrow_mut().push(a);
            }
            None => self.errors.borrow_mut().push(reply),
        }
    }

    /// Returns the highest number, and the errors. No number may have been returned twice.
    async fn stop(&self) -> (u64, Vec<String>) {
        self.is_over.set(true);
        for client in self.clients.take() {
            client.await.expect("the client saw whole transactions");
        }
        let numbers = BTreeSet::from_iter(self.numbers.borrow().iter().copied());
        assert_eq!(numbers.len(), self.numbers.borrow().len(), "a number was returned twice");
        (*numbers.last().expect("some succeeded"), self.errors.take())
    }

    /// Checks that every request has succeeded, and has taken effect once.
    pub async fn stop_without_errors(&self, db: &Database, host: usize) {
        let (highest, errors) = self.stop().await;
        assert_eq!((highest, errors), (self.numbers.borrow().len() as u64, Vec::new()));
        assert_eq!(db.command(host, "MGET a b").await, format!("{highest} {highest}"));
    }
}

#[test]
fn commands_on_several_keys_and_databases_are_one_step() {
    run(async {
        let db = cluster(1, (3, 3), &[]).await;
        for (host, commands, replies) in [
            (0, "MSETNX a 1 b 2; MSETNX b 3 c 3; MGET a b c", "1; 0; 1 2 "),
            (1, "RENAME a c; COPY c a DB 1; EXISTS a c; DBSIZE", "OK; 1; 1; 2"),
            (
                2,
                "MULTI; INCR b; SELECT 1; INCR a; EXEC; GET a",
                "OK; QUEUED; QUEUED; QUEUED; 3 OK 2; 2",
            ),
            (0, "WATCH b c; MULTI; DEL b; EXEC", "OK; OK; QUEUED; 1"),
            (1, "WATCH b c; SET b 5; MULTI; DEL c; EXEC; GET c", "OK; OK; OK; QUEUED; ; 1"),
            (
                2,
                "MULTI; SET d 1; FLUSHDB; SET e 1; EXEC; KEYS *",
                "OK; QUEUED; QUEUED; QUEUED; OK OK OK; e",
            ),
            (
                0,
                "SET t 1 PX 500; SET text x; INCR text; GET t",
                "OK; OK; -ERR value is not an integer or out of range; 1",
            ),
        ] {
            assert_eq!(script(&db, host, commands).await, replies, "{commands}");
        }
        let (client, empty) =
            (db.redis_client(Duration::from_secs(5)), "WATCH b; SET b 1; MULTI; EXEC");
        let replies = client.send("n0:6379", &commands(empty)).await.expect("replies");
        assert!(matches!(replies[3], Reply::Null), "{replies:?}");
        sleep_secs(1).await;
        assert_eq!(script(&db, 1, "GET t; SELECT 1; GET a").await, "; OK; 2");
    });
}

#[test]
fn what_would_bypass_the_leader_is_refused() {
    run(async {
        let db = cluster(2, (3, 3), &[]).await;
        db.json(0, Method::PUT, "/v1/buckets/redis-2", r#"{"mode": "redis"}"#).await;
        sleep_secs(3).await;
        assert_eq!(db.command(0, "SET key 1").await, "OK");
        for commands in ["MOVE key 2", "COPY key key DB 2", "MULTI; SELECT 2"] {
            let reply = script(&db, 0, commands).await;
            assert!(reply.contains("-ERR") && reply.contains("serial"), "{commands}: {reply}");
        }
        let other = db.http(0, Method::PUT, "/v1/buckets/other", r#"{"mode": "serial"}"#).await;
        assert!(other.text().contains("only for the buckets redis-0"), "{}", other.text());
        assert_eq!(script(&db, 2, "GET key; SELECT 2; HSET key a 1").await, "1; OK; 1");
    });
}

#[test]
fn minority_returns_errors_and_never_nil() {
    run(async {
        let db = cluster(5, (3, 3), &[]).await;
        assert_eq!(db.command(0, "SET key 1").await, "OK");
        let old = leader(&db).await;
        db.split(&[old]);
        sleep_secs(1).await;
        assert_eq!(db.command((old + 1) % 3, "SET key 2").await, "OK");
        for command in ["GET key", "GET other", "SET key 3"] {
            let reply = db.command(old, command).await;
            assert!(reply.starts_with('-'), "{command}: {reply}");
        }
        db.heal();
        sleep_secs(20).await;
        assert_eq!(db.command(old, "GET key").await, "2");
    });
}

#[test]
fn crash_of_all_nodes_loses_no_acknowledged_request_and_halves_none() {
    run(async {
        let mut db = cluster(6, (5, 5), &[]).await;
        for round in 0..3 {
            let load = Load::start(&db, 0..5);
            sleep(Duration::from_millis(500 + 7 * round)).await;
            for host in 0..5 {
                db.crash(host, Crash::DropAll).await;
            }
            let (highest, _) = load.stop().await;
            (0..5).for_each(|host| db.start(host));
            sleep_secs(10).await;
            let values = db.command(0, "MGET a b").await;
            let (a, b) = values.split_once(' ').expect("two values");
            assert!(a == b && a.parse::<u64>().is_ok_and(|a| a >= highest), "{values}, {highest}");
        }
    });
}

#[test]
fn journal_and_keys_move_to_other_nodes_under_load() {
    run(async {
        let db = cluster(7, (6, 3), &["redis.collection_cache_bytes=4KiB"]).await;
        db.for_each_number(0, 200, "SET key# #").await;
        for (kind, hosts, client) in [("join", 3..6, 0), ("leave", 0..3, 5)] {
            let load = Load::start(&db, [client]);
            for host in hosts {
                let node = db.node_id(host).await;
                db.run_operation(
                    client,
                    json!({ "id": format!("{kind}{host}"), "kind": kind, "node": node }),
                )
                .await;
            }
            load.stop_without_errors(&db, client).await;
            assert_eq!(db.command(client, "DEL a b").await, "2");
        }
        assert!(leader(&db).await >= 3);
        let expected = Vec::from_iter((0..200).map(|number| number.to_string()));
        assert_eq!(db.for_each_number(4, 200, "GET key#").await, expected);
    });
}

#[test]
fn owner_that_was_down_catches_up_and_tombstones_are_erased() {
    run(async {
        let fast = ["reclaim.generation=10s", "reclaim.min_age=5s", "reclaim.pause=2s"];
        let mut db = cluster(8, (3, 3), &fast).await;
        db.for_each_number(0, 20, "SET key# 1").await;
        db.crash(2, Crash::DropAll).await;
        db.for_each_number(0, 20, "DEL key#").await;
        assert_eq!(
            script(&db, 0, "SET kept 1; SET expired 1 PX 1; DBSIZE").await.get(..6),
            Some("OK; OK")
        );
        db.start(2);
        sleep_secs(120).await;
        assert_eq!(db.erased(), 3 * 21, "the sweeper has the expired key deleted too");
        assert_eq!(script(&db, 2, "KEYS *; GET key0").await, "kept; ");
        assert!(db.replica(2, "redis-0", "kept").await.expect("it runs").found);
    });
}

#[test]
fn watch_on_an_absent_key_outlasts_a_generation_but_not_an_erased_write() {
    run(async {
        let fast = ["reclaim.generation=10s", "reclaim.min_age=5s", "reclaim.pause=2s"];
        let mut db = cluster(18, (3, 3), &fast).await;
        assert_eq!(db.command(0, "SET other 1").await, "OK");
        let (old, client) = (leader(&db).await, db.redis_client(Duration::from_secs(10)));
        let host = (old + 1) % 3;
        let send = async |lines| {
            let replies = client.send(&format!("n{host}:6379"), &commands(lines)).await;
            reply_text(replies.expect("replies").last().expect("a reply"))
        };
        for _ in 0..5 {
            send("WATCH k").await;
            sleep_secs(7).await;
            assert_eq!(send("MULTI; GET other; EXEC").await, "1");
        }
        send("WATCH k").await;
        assert_eq!(script(&db, old, "SET k 1; DEL k").await, "OK; 1");
        while db.erased() < 3 {
            sleep_secs(1).await;
        }
        // The next leader has not cached the tombstone.
        db.crash(old, Crash::DropAll).await;
        assert_eq!(send("MULTI; GET other; EXEC").await, "");
    });
}

async fn status(db: &Database, host: usize) -> Status {
    let response = db.admin(host, Method::GET, "/v1/status", None).await.expect("a response");
    serde_json::from_slice(&response.body).expect("a status")
}

#[test]
fn every_status_names_the_leader_and_the_verdict_counts_the_journal() {
    run(async {
        let mut db = cluster(9, (5, 5), &[]).await;
        let old = leader(&db).await;
        let mut ids = Vec::new();
        for host in 0..5 {
            ids.push(db.node_id(host).await);
        }
        let acceptors = status(&db, old).await.journal.expect("a journal").acceptors;
        let holds = |host: &usize| acceptors.contains(&ids[*host]);
        // This node holds no journal and gets no request, so nothing tells it of the leader.
        let idle = (0..5).find(|host| !holds(host)).expect("two such nodes");
        db.crash(idle, Crash::DropAll).await;
        db.start(idle);
        sleep_secs(10).await;
        let journal = status(&db, idle).await.journal.expect("a journal");
        assert_eq!((journal.leader.map(|one| one.node), journal.takeovers), (Some(ids[old]), 0));

        db.crash(old, Crash::DropAll).await;
        sleep_secs(40).await;
        let (new, degraded) = (leader(&db).await, status(&db, idle).await);
        let journal = degraded.journal.expect("a journal");
        assert_eq!((journal.leader.map(|one| one.node), journal.takeovers), (Some(ids[new]), 1));
        assert_eq!(degraded.safety.verdict, Verdict::Degraded);

        db.crash(new, Crash::DropAll).await;
        sleep_secs(40).await;
        let Status { safety, journal, .. } = status(&db, idle).await;
        assert_eq!(
            (safety.verdict, journal.and_then(|one| one.leader)),
            (Verdict::Unavailable, None)
        );
        let sentence = "all requests to bucket redis-0 (mode=serial) fail, since the journal has";
        assert!(safety.sentence.contains(sentence), "{}", safety.sentence);
    });
}

#[test]
fn http_lists_the_latest_write_and_clears() {
    run(async {
        let db = cluster(11, (3, 3), &[]).await;
        for number in 0..10 {
            assert_eq!(db.command(0, &format!("SET key{number} 1")).await, "OK");
            let path = ["/v1/kv/redis-0", "/v1/kv"][number % 2];
            let listed = db.http(1, Method::GET, path, "").await.text();
            assert!(listed.contains(&format!("key{number}")), "{listed}");
        }
        db.json(2, Method::POST, "/v1/buckets/redis-0/clear", "").await;
        assert_eq!(script(&db, 0, "GET key9; DBSIZE").await, "; 0");
    });
}

/// Starts a write every millisecond, and returns how long the slowest one took.
async fn staggered_writes(db: &Database, host: usize, count: u64) -> Duration {
    let write = async |number| {
        sleep(Duration::from_millis(number)).await;
        let since = Instant::now();
        assert_eq!(db.command(host, &format!("SET key{number} 1")).await, "OK");
        since.elapsed()
    };
    join_all((0..count).map(write)).await.into_iter().max().expect("some writes")
}

#[test]
fn writes_share_batches_but_wait_for_no_slow_disk_and_no_earlier_round_trip() {
    run(async {
        let db = cluster(14, (3, 3), &[]).await;
        let host = leader(&db).await;
        db.set_disk_latency(host, 300);
        let slowest = staggered_writes(&db, host, 20).await;
        assert!(slowest.as_millis() < 50, "with a slow disk at the leader: {slowest:?}");

        (0..3).for_each(|host| db.set_disk_latency(host, 20));
        sleep_secs(3).await;
        let before = db.network_faults.frames();
        staggered_writes(&db, host, 100).await;
        let frames = db.network_faults.frames() - before;
        assert!(frames < 100, "100 writes took {frames} frames");

        (0..3).for_each(|host| db.set_disk_latency(host, 1));
        delay_all_links(&db, 3, Duration::from_millis(80));
        sleep_secs(3).await;
        let slowest = staggered_writes(&db, leader(&db).await, 20).await;
        assert!(slowest.as_millis() < 120, "with round trips of 80 ms: {slowest:?}");
    });
}

#[test]
fn slow_requests_are_charged_to_the_commit_a_load_or_the_leader() {
    run(async {
        let mut db = cluster(15, (3, 3), &[]).await;
        let old = leader(&db).await;
        let host = (old + 1) % 3;
        let spent = async |db: &Database, key: &str| {
            let mut requests = top(db, host).await.slow_requests.into_iter();
            let spent = requests.find(|request| request.name.key == key).expect(key).spent;
            [spent.commit_ms, spent.load_ms, spent.leader_ms].map(|ms| ms >= 55.0)
        };
        (0..3).for_each(|host| db.set_disk_latency(host, 60));
        assert_eq!(db.command(host, "SET commit 1").await, "OK");
        (0..3).for_each(|host| db.set_disk_latency(host, 0));
        assert_eq!(spent(&db, "commit").await, [true, false, false]);

        // The leader's own client needs one round trip for the load, and one to confirm the ballot.
        delay_all_links(&db, 3, Duration::from_millis(60));
        assert_eq!(db.command(old, "GET load").await, "");
        delay_all_links(&db, 3, Duration::ZERO);
        assert_eq!(spent(&db, "load").await, [true, true, false]);

        db.pause(old, true);
        assert_eq!(db.command(host, "SET leader 1").await, "OK");
        db.crash(old, Crash::DropAll).await;
        assert_eq!(spent(&db, "leader").await, [false, false, true]);
    });
}
