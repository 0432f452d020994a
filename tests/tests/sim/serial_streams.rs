//! Streams on whole nodes: readers that wait, and consumer groups under faults.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::RedisClient;
use kvasir_tests::sim::{run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::sim::blocking_pops::start;
use crate::sim::database::{reply_text, sleep_secs};
use crate::sim::serial::{cluster, leader, script};

#[test]
fn entry_goes_to_every_reader_and_to_the_first_consumer_of_each_group() {
    run(async {
        let db = &cluster(1, (3, 3), &[]).await;
        script(db, 0, "XADD x 1 f old; XGROUP CREATE x g $; XGROUP CREATE x h $").await;
        let mut waiters = Vec::new();
        for (host, line) in (0..3).cycle().zip([
            "XREAD BLOCK 0 STREAMS x 2",
            "XREADGROUP GROUP g first BLOCK 0 STREAMS x >",
            "XREADGROUP GROUP g second BLOCK 0 STREAMS x >",
            "XREADGROUP GROUP h first BLOCK 0 STREAMS x >",
            "XREAD BLOCK 0 STREAMS none x $ $",
            "XREAD BLOCK 0 STREAMS x $",
            "XREAD BLOCK 9000 STREAMS x 3",
        ]) {
            waiters.push(start(db, host, line).await);
            sleep_secs(1).await;
        }
        assert_eq!(db.command(1, "XADD x 2 f a").await, "2-0");
        assert_eq!(db.command(2, "XADD x 3 f b").await, "3-0");
        let (a, b) = ("x 2-0 f a", "x 3-0 f b");
        for (waiter, expected) in waiters.into_iter().zip([b, a, b, a, a, a, ""]) {
            assert_eq!(waiter.await.unwrap(), expected);
        }
        assert_eq!(db.command(0, "XPENDING x g").await, "2 2-0 3-0 first 1 second 1");
    });
}

#[test]
fn reader_of_new_entries_misses_none_that_comes_while_the_leader_has_forgotten_it() {
    run(async {
        let db = &cluster(2, (3, 3), &[]).await;
        assert_eq!(db.command(0, "XADD x 1 f old").await, "1-0");
        let other = leader(db).await;
        let host = (other + 1) % 3;
        let waiter = start(db, host, "XREAD BLOCK 30000 STREAMS x $").await;
        sleep_secs(1).await;
        db.pause(host, true);
        sleep_secs(1).await;
        assert_eq!(db.command(other, "XADD x 2 f new").await, "2-0");
        db.pause(host, false);
        assert_eq!(waiter.await.unwrap(), "x 2-0 f new");
    });
}

#[test]
fn consumer_learns_that_its_group_is_gone_while_a_reader_goes_on_waiting() {
    for (end, error) in [
        ("DEL x", "-NOGROUP"),
        ("XGROUP DESTROY x g", "-NOGROUP"),
        ("FLUSHDB", "-NOGROUP"),
        ("PEXPIRE x 500", "-NOGROUP"),
        ("SET x text", "-WRONGTYPE"),
    ] {
        run(async {
            let db = &cluster(3, (3, 3), &[]).await;
            assert_eq!(db.command(0, "XGROUP CREATE x g $ MKSTREAM").await, "OK");
            let consumer = start(db, 1, "XREADGROUP GROUP g c BLOCK 9000 STREAMS x >").await;
            let reader = start(db, 2, "XREAD BLOCK 0 STREAMS x $").await;
            sleep_secs(1).await;
            db.command(0, end).await;
            let reply = consumer.await.unwrap();
            assert!(reply.starts_with(error), "{end}: {reply}");
            script(db, 0, "DEL x; XADD x 1 f v").await;
            assert_eq!(reader.await.unwrap(), "x 1-0 f v", "{end}");
        });
    }
}

#[test]
fn transaction_wakes_a_reader_if_any_of_its_commands_adds_an_entry() {
    run(async {
        let db = &cluster(5, (3, 3), &[]).await;
        assert_eq!(db.command(0, "XGROUP CREATE x g $ MKSTREAM").await, "OK");
        let reader = start(db, 1, "XREAD BLOCK 9000 STREAMS x $").await;
        sleep_secs(1).await;
        let misspelled = script(db, 0, "MULTI; XADD x 1 f a; XGROUP DESTROY x; EXEC").await;
        assert!(misspelled.contains("'xgroup|destroy' command; -EXECABORT"), "{misspelled}");
        script(db, 0, "MULTI; XADD x 2 f b; XREADGROUP GROUP g c STREAMS x >; EXEC").await;
        assert_eq!(reader.await.unwrap(), "x 2-0 f b");
    });
}

#[test]
fn reader_in_a_minority_is_told_that_nothing_has_happened() {
    run(async {
        let db = &cluster(4, (3, 3), &[]).await;
        let host = (leader(db).await + 1) % 3;
        let waiter = start(db, host, "XREAD BLOCK 0 STREAMS x $").await;
        sleep_secs(1).await;
        db.split(&[host]);
        let reply = waiter.await.unwrap();
        assert!(reply.starts_with("-NOTRUN"), "{reply}");
    });
}

/// What the clients of one history have been told.
#[derive(Default)]
struct ClientLog {
    /// The value of each ID that `XADD` has returned.
    added: RefCell<BTreeMap<String, String>>,
    /// The same for the entries that the group has delivered as new, and for those of the reader.
    delivered: RefCell<BTreeMap<String, String>>,
    followed: RefCell<Vec<String>>,
    is_over: Cell<bool>,
}

/// Returns `None` after an error.
async fn send(client: &RedisClient, host: usize, line: &str) -> Option<String> {
    let command = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    let replies = client.send(&format!("n{host}:6379"), &[command]).await;
    sleep(Duration::from_millis(30)).await;
    replies.ok().map(|all| reply_text(&all[0])).filter(|reply| !reply.starts_with('-'))
}

/// Returns the IDs and values in a reply.
fn entries(reply: &str) -> Vec<(String, String)> {
    let words = Vec::from_iter(reply.trim_start_matches("x ").split_whitespace());
    words.as_chunks().0.iter().map(|[id, _, value]| (id.to_string(), value.to_string())).collect()
}

async fn produce(client: RedisClient, host: usize, log: Rc<ClientLog>) {
    for value in (0..).map(|number| format!("{host}.{number}")).take_while(|_| !log.is_over.get()) {
        if let Some(id) = send(&client, host, &format!("XADD x * f {value}")).await {
            assert_eq!(log.added.borrow_mut().insert(id, value), None, "an ID was given twice");
        }
    }
}

async fn consume(client: RedisClient, host: usize, log: Rc<ClientLog>) {
    let read = format!("XREADGROUP GROUP g c{host} COUNT 5 BLOCK 500 STREAMS x >");
    while !log.is_over.get() {
        for (id, value) in entries(&send(&client, host, &read).await.unwrap_or_default()) {
            let earlier = log.delivered.borrow_mut().insert(id.clone(), value);
            assert_eq!(earlier, None, "{id} was delivered as new twice");
            send(&client, host, &format!("XACK x g {id}")).await;
        }
    }
}

async fn follow(client: RedisClient, log: Rc<ClientLog>) {
    for host in (0..4).cycle().take_while(|_| !log.is_over.get()) {
        let last = log.followed.borrow().last().cloned().unwrap_or("0".into());
        let reply = send(&client, host, &format!("XREAD BLOCK 500 STREAMS x {last}")).await;
        log.followed
            .borrow_mut()
            .extend(entries(&reply.unwrap_or_default()).into_iter().map(|one| one.0));
    }
}

/// Nodes die, freeze and are cut off, up to two at once, on tiny pages and with hardly a cache.
async fn work_through_faults(seed: u64) {
    let settings = ["redis.page_bytes=512B", "redis.collection_cache_bytes=64KiB"];
    let (mut db, mut rng) = (cluster(seed, (4, 4), &settings).await, SmallRng::seed_from_u64(seed));
    assert_eq!(db.command(0, "XGROUP CREATE x g 0 MKSTREAM").await, "OK");
    let (log, client) = (Rc::new(ClientLog::default()), || db.redis_client(Duration::from_secs(5)));
    let mut tasks = vec![spawn_local(follow(client(), log.clone()))];
    tasks.extend((0..2).map(|host| spawn_local(produce(client(), host, log.clone()))));
    tasks.extend((0..4).map(|host| spawn_local(consume(client(), host, log.clone()))));
    for _ in 0..4 {
        sleep(Duration::from_millis(rng.random_range(2_000..2_500))).await;
        let victims = BTreeSet::from([leader(&db).await, rng.random_range(0..4)]);
        let faults = Vec::from_iter(victims.into_iter().map(|host| (host, rng.random_range(0..3))));
        for (host, fault) in faults.clone() {
            match fault {
                0 => db.crash(host, Crash::DropAll).await,
                1 => db.pause(host, true),
                _ => db.split(&[host]),
            }
        }
        sleep(Duration::from_millis(rng.random_range(100..3_000))).await;
        db.heal();
        for (host, fault) in faults {
            if fault == 0 { db.start(host) } else { db.pause(host, false) }
        }
        for host in 0..4 {
            db.wait_until_ready(host).await;
        }
    }
    log.is_over.set(true);
    for task in tasks {
        task.await.unwrap();
    }
    sleep_secs(5).await;
    let stored = entries(&db.command(0, "XRANGE x - +").await);
    let followed = log.followed.take();
    assert!(
        followed.len() > 100 && stored.iter().map(|one| &one.0).take(followed.len()).eq(&followed)
    );
    assert_eq!(
        BTreeSet::from_iter(stored.iter().map(|one| &one.1)).len(),
        stored.len(),
        "a repeat"
    );
    let stored = BTreeMap::from_iter(stored);
    assert!(log.added.take().iter().all(|(id, value)| stored.get(id) == Some(value)), "a loss");
    // What no consumer has received is still pending, or new.
    let mut reached = log.delivered.take();
    for read in
        ["c0 STREAMS x 0", "c1 STREAMS x 0", "c2 STREAMS x 0", "c3 STREAMS x 0", "c STREAMS x >"]
    {
        reached.extend(entries(&db.command(0, &format!("XREADGROUP GROUP g {read}")).await));
    }
    assert_eq!(reached, stored, "seed {seed}");
}

#[test]
fn group_delivers_each_entry_once_or_keeps_it_pending_through_faults() {
    run(work_through_faults(0));
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn groups_lose_no_entry_in_many_histories() {
    seeds(1..12).for_each(|seed| run(work_through_faults(seed)));
}
