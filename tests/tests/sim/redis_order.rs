//! The commands of a pipeline or a transaction take effect in order across keys.

use std::cell::Cell;

use futures_util::future::join_all;
use kvasir::planted::Planted;
use kvasir_tests::sim::{NetworkConditions, run};
use tokio::time::Instant;

use crate::sim::database::Database;

/// Five nodes with uneven delays between them.
pub async fn cluster(seed: u64) -> Database {
    let database = Database::new(seed, (5, 5), &[], Planted::default()).await;
    database.network_faults.set(NetworkConditions { delay_ms: 10, ..NetworkConditions::default() });
    database
}

/// Sends commands separated by `; `, and returns their replies separated by spaces.
async fn send(database: &Database, host: usize, commands: &str, in_transaction: bool) -> String {
    let commands =
        if in_transaction { format!("MULTI; {commands}; EXEC") } else { commands.into() };
    let commands = Vec::from_iter(commands.split("; ").map(String::from));
    let mut replies = database.pipeline(host, &commands).await;
    if in_transaction { replies.pop().expect("a reply") } else { replies.join(" ") }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn order_keeps_updates_under_a_pipelined_lock() {
    for in_transaction in [false, true] {
        run(async {
            let database = &cluster(1).await;
            database.command(0, "SET n 0").await;
            let add = async |host| {
                let mut added = 0;
                for _ in 0..40 {
                    let read = send(database, host, "SET lock 1 NX; GET n", in_transaction).await;
                    if let Some(n) = read.strip_prefix("OK ") {
                        let write = format!("SET n {}; DEL lock", n.parse::<u32>().unwrap() + 1);
                        assert_eq!(send(database, host, &write, in_transaction).await, "OK 1");
                        added += 1;
                    }
                }
                added
            };
            let added: u32 = join_all((0..5).map(add)).await.into_iter().sum();
            assert!(added > 20, "only {added} turns");
            assert_eq!(database.command(1, "GET n").await, added.to_string());
        });
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn order_never_shows_a_later_write_without_the_earlier_ones() {
    let unlock = "EVAL return(redis.call('SET',KEYS[1],1)) 1 flag#";
    // Each case has an earlier command, the number of keys that it is sent for, and a later
    // command.
    let cases = [
        ("SET item#@ 1", 1, "SET flag# 1"),
        ("SET item#@ 1 NX", 5, "SET flag# 1"),
        ("HSET item#@ f 1", 5, "SET flag# 1"),
        ("SET item#@ 1 NX", 5, "INCR flag#"),
        ("SET item#@ 1 NX", 5, unlock),
    ];
    run(async {
        let (database, mut round) = (&cluster(2).await, 0);
        for ((earlier, count, later), in_transaction) in
            cases.into_iter().flat_map(|case| [(case, false), (case, true)])
        {
            for _ in 0..10 {
                round += 1;
                let numbered = |text: &str| {
                    Vec::from_iter((0..count).map(|item| text.replace('@', &format!(":{item}"))))
                };
                let write = format!("{}; {later}", numbered(earlier).join("; "));
                let write = write.replace('#', &round.to_string());
                let items = format!("EXISTS {}", numbered(&format!("item{round}@")).join(" "));
                let check = async {
                    while database.command(round % 4, &format!("EXISTS flag{round}")).await == "0" {
                    }
                    assert_eq!(
                        database.command(round % 4, &items).await,
                        count.to_string(),
                        "{write}"
                    );
                };
                tokio::join!(send(database, 4, &write, in_transaction), check);
            }
        }
    });
}

#[test]
fn order_leaves_a_bulk_load_batched() {
    run(async {
        let database = &cluster(3).await;
        for command in ["SET a# 1", "GET a#", "INCR b#", "HSET c# f 1; EXPIRE c# 900", "DEL a#"] {
            let all = Vec::from_iter((0..32).map(|key| command.replace('#', &key.to_string())));
            for in_transaction in [false, true] {
                let started = Instant::now();
                let replies = send(database, 0, &all.join("; "), in_transaction).await;
                assert!(!replies.contains('-'), "{replies}");
                // Sent one at a time, they would take more than 32 round trips of simulated time.
                assert!(started.elapsed().as_millis() < 160, "{command}: {:?}", started.elapsed());
            }
        }
    });
}

#[test]
fn order_keeps_one_write_for_each_key_of_a_transaction() {
    run(async {
        let (database, done) = (&cluster(4).await, Cell::new(false));
        let write = async {
            for _ in 0..20 {
                send(database, 0, "INCR n; SET other 1; GET third; INCR n", true).await;
            }
            done.set(true);
        };
        let read = async {
            while !done.get() {
                let n = database.command(1, "GET n").await.parse::<u32>().unwrap_or(0);
                assert!(n.is_multiple_of(2), "{n}");
            }
        };
        tokio::join!(write, read);
        assert_eq!(database.command(1, "GET n").await, "40");
    });
}

#[test]
fn order_avoids_timeout_per_command_during_outage() {
    run(async {
        let database = &cluster(5).await;
        (1..5).for_each(|host| database.pause(host, true));
        let commands = Vec::from_iter((0..30).map(|key| format!("SET a{key} 1 NX; GET b{key}")));
        let started = Instant::now();
        let replies = send(database, 0, &commands.join("; "), false).await;
        assert!(started.elapsed().as_secs() < 16, "{:?}", started.elapsed());
        assert!(!replies.contains("OK"), "{replies}");
    });
}
