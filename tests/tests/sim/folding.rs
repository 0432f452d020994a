//! Reclaim folds the increments of ended boots, without changing any number.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kvasir::planted::Planted;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::sim::database::{Database, let_merge, sleep_secs};
use crate::sim::redis_lists::{assert_replies, cluster};

const FAST_RECLAIM: &[&str] = &["reclaim.generation=1s", "reclaim.min_age=4s", "reclaim.pause=1s"];
const MEMBERS: usize = 20;

async fn restart(database: &mut Database, host: usize) {
    database.crash(host, Crash::DropAll).await;
    database.start(host);
    database.wait_until_ready(host).await;
    sleep_secs(3).await;
}

/// Returns the most runs of increments, and the most context rows, that a replica of the key has.
async fn entries(database: &Database, key: &str) -> (usize, usize) {
    let mut most = (0, 0);
    for host in 0..database.servers().len() {
        if let Some(read) = database.replica(host, "redis-0", key).await {
            most = (most.0.max(read.increments.len()), most.1.max(read.context.len()));
        }
    }
    most
}

/// Returns three nodes that have each changed a counter and a hash in two boots, which have ended.
async fn incremented_in_six_boots(settings: &[&str]) -> Database {
    let mut database = cluster(3, &[FAST_RECLAIM, settings].concat()).await;
    let_merge(&database, 0).await;
    for host in (0..3).chain(0..3) {
        database.command(host, "INCRBY counter 10").await;
        database.command(host, "DECR counter").await;
        database.for_each_number(host, MEMBERS, "HINCRBY hash # 1#").await;
        restart(&mut database, host).await;
    }
    database
}

#[test]
fn increments_of_ended_boots_become_one_entry() {
    run(async {
        let database = incremented_in_six_boots(&[]).await;
        sleep_secs(40).await;
        assert_eq!(entries(&database, "counter").await, (1, 1));
        assert_eq!(entries(&database, "hash").await, (MEMBERS, MEMBERS));
        let script = [
            ("INCR counter", "55"),
            ("HGET hash 7", "102"),
            ("HSET hash 7 1", "0"),
            ("HINCRBY hash 7 1", "2"),
            ("PEXPIRE counter 500", "1"),
        ];
        assert_replies(&database, &[0, 1, 2], &script).await;
        sleep_secs(1).await;
        assert_eq!(database.command(1, "INCR counter").await, "1");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn read_repair_does_not_bring_pruned_rows_back() {
    run(async {
        let database = incremented_in_six_boots(&[]).await;
        // The leader prunes this much earlier than the others, and many reads come between.
        for (from, to) in (0..9).map(|link| (link / 3, link % 3)) {
            database.network_faults.set_lag(from, to, Duration::from_millis(40));
        }
        let read = async |client: usize| {
            sleep(Duration::from_millis(9 * client as u64)).await;
            for _ in 0..300 {
                assert_eq!(database.command(client % 3, "GET counter").await, "54");
            }
        };
        join_all((0..9).map(read)).await;
        assert_eq!(entries(&database, "counter").await, (1, 1));
    });
}

/// One client's leaderboard. A score is `None` after a write whose outcome is unknown.
struct Board {
    scores: BTreeMap<usize, Option<i64>>,
    rng: SmallRng,
}

impl Board {
    /// Writes for some seconds through `hosts`, and checks the score that each increment returns.
    async fn write(&mut self, database: &Database, hosts: &[usize], seconds: u64) {
        for _ in 0..seconds * 8 {
            let host = hosts[self.rng.random_range(0..hosts.len())];
            let (member, by) = (self.rng.random_range(0..MEMBERS), self.rng.random_range(-9..99));
            let score = self.scores.entry(member).or_insert(Some(0));
            let (command, new) = match self.rng.random_range(0..60) {
                0 => (format!("ZADD board {by} {member}"), score.map(|_| by)),
                1 => (format!("ZREM board {member}"), score.map(|_| 0)),
                2 => ("EXPIRE board 3600".to_owned(), *score),
                3..9 => (format!("ZADD board LT INCR -1 {member}"), score.map(|old| old - 1)),
                _ => (format!("ZINCRBY board {by} {member}"), score.map(|old| old + by)),
            };
            let reply = database.command(host, &command).await;
            match reply.parse::<i64>() {
                Ok(got) => {
                    let is_right = !command.contains("INCR") || new.is_none_or(|new| got == new);
                    assert!(is_right, "{command} on {score:?}: {got}");
                    *score = new;
                }
                Err(_) if reply.starts_with("-TRYAGAIN") => {}
                Err(_) => *score = None,
            }
            sleep(Duration::from_millis(120)).await;
        }
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn scores_stay_exact_while_folds_meet_writes_and_faults() {
    for seed in seeds(0..2) {
        println!("seed {seed}");
        run(async {
            let mut database = Database::new(seed, (4, 4), FAST_RECLAIM, Planted::default()).await;
            let_merge(&database, 0).await;
            let mut board = Board { scores: BTreeMap::new(), rng: SmallRng::seed_from_u64(seed) };
            let (all, mut saw_fold) = ([0, 1, 2, 3], false);
            for round in 0..12 {
                // The fault comes at any point of a fold that the previous restart has caused.
                let (host, seconds) = (round % 4, board.rng.random_range(4..24));
                board.write(&database, &all, seconds).await;
                for host in all {
                    saw_fold |=
                        database.metric(host, "kvasir_reclaim_folded_increments_total").await > 0.0;
                }
                if board.rng.random() {
                    database.isolate(host);
                    sleep_secs(10).await;
                    board.write(&database, &[(host + 1) % 4, (host + 2) % 4], 3).await;
                    database.heal();
                }
                restart(&mut database, host).await;
            }
            board.write(&database, &all, 60).await;
            let (runs, rows) = entries(&database, "board").await;
            // A sum, and both directions on each of three owners.
            assert!(saw_fold && runs < 7 * MEMBERS + 8 && rows < 9 * MEMBERS, "{runs}, {rows}");
            assert!(board.scores.values().flatten().count() > MEMBERS / 2);
        });
    }
}
