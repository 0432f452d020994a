//! Atomic operations on whole nodes: random faults with a linearizability checker, and each promise by itself.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::http::{Answer, Ask};
use kvasir_tests::sim::{Conditions, Scenario, atomic, run};
use tokio::time::Instant;

use crate::database::{Database, text, wait};

#[test]
#[ignore = "long simulation: tests/run slow"]
fn histories_under_random_faults_are_linearizable() {
    let number = |name, default| {
        std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
    };
    let (first, mut total) = (number("KVASIR_FIRST_SEED", 0), [0; 6]);
    for seed in first..first + number("KVASIR_SEEDS", 12) {
        let report = run(atomic::run(&Scenario::atomic(seed)));
        assert!(report.violations.is_empty(), "seed {seed}: {}", report.violations[0]);
        println!("seed {seed}: {report:?}");
        let counts =
            report.outcomes.into_iter().chain([report.preempted, report.erased, report.moved]);
        total.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    println!("answered, refused, unknown, preempted, erased, moved: {total:?}");
    assert!(!total.contains(&0) && total[0] > 2 * (total[1] + total[2]), "too little was tried");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn planted_bugs_are_not_linearizable() {
    for bug in [Bug::IgnorePromises, Bug::IgnoreReceipts] {
        let is_found = |seed: u64| {
            let report = run(atomic::run(&Scenario {
                planted: Planted::bug(bug),
                ..Scenario::atomic(3 * seed)
            }));
            report.violations.iter().any(|violation| violation.contains("not linearizable"))
        };
        println!("{bug:?}: seed {}", 3 * (0..30).find(|seed| is_found(*seed)).expect("not found"));
    }
}

/// Frames take up to 3 ms, so that requests overlap.
async fn cluster(hosts: usize, sets: &[&str]) -> Database {
    let db = Database::new(56, (hosts, hosts), sets, Planted::default()).await;
    db.weather.set(Conditions { delay_ms: 3, ..Conditions::default() });
    db
}

/// The sorted answers of these hosts to one command at the same moment.
async fn race(db: &Database, hosts: impl IntoIterator<Item = usize>, command: &str) -> Vec<String> {
    let mut answers = join_all(hosts.into_iter().map(|host| db.ask(host, command))).await;
    answers.sort();
    answers
}

/// One connection. Words are separated by `|` if there is one, else by spaces.
struct Connection(RedisClient, usize);

impl Connection {
    fn to(db: &Database, host: usize) -> Self {
        Self(db.redis_client(Duration::from_secs(30)), host)
    }

    /// The answer to the last of the commands, which are separated by `;`.
    async fn ask(&self, commands: &str) -> String {
        let words = |line: &str| {
            Vec::from_iter(
                line.split(if line.contains('|') { '|' } else { ' ' })
                    .map(|word| Bytes::from(word.to_owned())),
            )
        };
        let replies = self
            .0
            .ask(&format!("n{}:6379", self.1), &Vec::from_iter(commands.split("; ").map(words)))
            .await;
        text(replies.expect("answers").last().expect("a command"))
    }
}

async fn write(
    db: &Database,
    host: usize,
    method: Method,
    path: &str,
    condition: (&'static str, &str),
) -> Answer {
    let body = if method == Method::PUT { format!("by {host}") } else { String::new() };
    let ask = Ask {
        headers: vec![(condition.0, condition.1.to_string())],
        body: body.into(),
        ..Ask::new(method, path)
    };
    db.client(Duration::from_secs(30)).ask(&db.servers()[host], ask).await.expect("a response")
}

#[test]
fn races_have_one_winner_and_exact_counts_on_six_nodes_also_with_one_down() {
    run(async {
        let mut db = cluster(6, &[]).await;
        for (hosts, keys) in [(6, 0..12), (5, 12..24)] {
            let one_of = |winner: &str, loser: &str| {
                let mut all = vec![loser.to_string(); hosts - 1];
                all.push(winner.to_string());
                all
            };
            for key in keys {
                assert_eq!(race(&db, 0..hosts, &format!("SET {key} v NX")).await, one_of("OK", ""));
                assert_eq!(race(&db, 0..hosts, &format!("GETDEL {key}")).await, one_of("v", ""));
                assert_eq!(
                    race(&db, 0..hosts, &format!("INCR {key}")).await,
                    Vec::from_iter((1..=hosts).map(|n| n.to_string()))
                );
                for command in
                    ["DEL #", "SADD # a", "SREM # a", "HSETNX # a 1", "HSET # b 1", "DEL #"]
                {
                    assert_eq!(
                        race(&db, 0..hosts, &command.replace('#', &key.to_string())).await,
                        one_of("1", "0"),
                        "{command}"
                    );
                }
            }
            if hosts == 6 {
                db.crash(5, Crash::Process).await;
                wait(10).await;
            }
        }
    });
}

#[test]
fn a_minority_refuses_atomic_commands_and_goes_on_with_the_others() {
    run(async {
        let db = cluster(3, &[]).await;
        db.json(0, Method::PUT, "/v1/buckets/redis-0", r#"{"w":"one","r":"one"}"#).await;
        wait(3).await;
        db.split(&[0]);
        // Before anybody is suspected, and afterwards.
        for pause in [0, 20] {
            wait(pause).await;
            let (refused, set) = tokio::join!(db.ask(0, "SET key a NX"), db.ask(0, "SET key b"));
            assert!(refused.starts_with("-TRYAGAIN nothing was stored"), "{refused}");
            assert_eq!(set, "OK");
        }
        assert!(
            db.ask(0, "SETNX lock a")
                .await
                .contains("an atomic operation needs 2 of the key's owners")
        );
        let put = write(&db, 0, Method::PUT, "/v1/kv/default/lock", ("if-none-match", "*")).await;
        assert!(put.status == 503 && put.text().contains("\"may_be_stored\":false"), "{put:?}");
        assert_eq!(db.metric(0, "kvasir_atomic_requests_total{outcome=\"refused\"}").await, 4.0);
        assert_eq!(db.ask(1, "SETNX lock b").await, "1");
        db.heal();
        wait(10).await;
        assert_eq!([db.ask(0, "SETNX lock a").await, db.ask(0, "GETDEL lock").await], ["0", "b"]);
    });
}

#[test]
fn increments_count_once_whichever_node_falls_silent_and_on_both_sides_of_a_partition() {
    run(async {
        let db = cluster(3, &[]).await;
        for silent in 0..3 {
            let others = || (0..3).filter(move |host| *host != silent);
            db.pause(silent, true);
            for _ in 0..5 {
                let began = Instant::now();
                let answers = race(&db, others(), "INCR counter").await;
                assert!(answers.iter().all(|answer| answer.parse::<u32>().is_ok()), "{answers:?}");
                assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
            }
            db.pause(silent, false);
            wait(10).await;
        }
        assert_eq!(db.ask(0, "GET counter").await, "30");
        let db = cluster(4, &[]).await;
        db.split(&[0, 1]);
        wait(20).await;
        for key in 0..8 {
            assert_eq!(race(&db, [0, 3], &format!("INCR {key}")).await, ["1", "1"]);
        }
        db.heal();
        wait(60).await;
        assert_eq!(db.each(1, 8, "GET #").await, ["2"; 8]);
    });
}

#[test]
fn an_increment_whose_read_times_out_is_known_to_have_no_effect() {
    run(async {
        let db = cluster(3, &["http.timeout=1s"]).await;
        (1..3).for_each(|host| db.pause(host, true));
        let answers = race(&db, [0, 0], "INCR counter").await;
        assert!(answers.iter().all(|answer| answer.starts_with("-TRYAGAIN")), "{answers:?}");
    });
}

#[test]
fn a_killed_owner_pauses_a_contended_key_for_less_than_200_ms() {
    run(async {
        let mut db = cluster(3, &[]).await;
        for victim in 0..3 {
            let until = Instant::now() + Duration::from_secs(2);
            let clients = Vec::from_iter((0..3).map(|host| {
                let client = db.redis_client(Duration::from_secs(5));
                tokio::task::spawn_local(async move {
                    let (command, mut longest) =
                        ([["GETSET", "hot", "v"].map(Bytes::from).to_vec()], Duration::ZERO);
                    while let began = Instant::now()
                        && began < until
                        && let Ok(replies) = client.ask(&format!("n{host}:6379"), &command).await
                    {
                        assert!(!text(&replies[0]).starts_with('-'), "{replies:?}");
                        longest = longest.max(began.elapsed());
                    }
                    longest
                })
            }));
            wait(1).await;
            db.crash(victim, Crash::Process).await;
            for longest in join_all(clients).await {
                assert!(
                    longest.as_ref().is_ok_and(|longest| longest.as_millis() < 200),
                    "{longest:?}"
                );
            }
            db.start(victim);
            wait(15).await;
        }
    });
}

#[test]
fn http_conditions_are_atomic_in_every_mode() {
    run(async {
        let db = cluster(5, &[]).await;
        db.json(0, Method::PUT, "/v1/buckets/last", r#"{"mode":"lastWriteWins"}"#).await;
        wait(3).await;
        for path in ["/v1/kv/default/key", "/v1/kv/last/key", "/v1/kv/redis-0/key"] {
            let mut condition = ("if-none-match", "*".to_string());
            for method in [Method::PUT, Method::PUT, Method::DELETE] {
                let writes = (0..5).map(|host| {
                    write(&db, host, method.clone(), path, (condition.0, &condition.1))
                });
                let answers = join_all(writes).await;
                assert_eq!(
                    answers.iter().filter(|answer| answer.status == 412).count(),
                    4,
                    "{answers:?}"
                );
                let winner =
                    answers.iter().position(|answer| answer.status == 204).expect("one wins");
                let read = db.http(0, Method::GET, path, "").await;
                assert_eq!(read.header("etag"), answers[winner].header("etag"));
                assert!(
                    read.text() == format!("by {winner}")
                        || (method == Method::DELETE && read.status == 404),
                    "{read:?}"
                );
                condition = ("if-match", read.header("etag").unwrap_or_default().to_string());
            }
        }
    });
}

#[test]
fn a_script_is_known_on_every_node_and_writes_nothing_when_it_is_aborted() {
    run(async {
        let db = cluster(5, &[]).await;
        let [one, other] = [0, 4].map(|host| Connection::to(&db, host));
        let sha = one.ask("SCRIPT|LOAD|redis.call('SET', KEYS[1], 0, 'NX', 'EX', 60) return redis.call('INCRBY', KEYS[1], ARGV[1])").await;
        assert_eq!(
            race(&db, 0..5, &format!("EVALSHA {sha} 1 key 2")).await,
            ["10", "2", "4", "6", "8"]
        );
        assert_eq!(other.ask(&format!("TTL key; SCRIPT EXISTS {sha} 0")).await, "1 0");
        assert_eq!(other.ask("TTL key").await, "60");
        for (script, error) in [
            ("pcall(redis.call, 'GET', 'other')", "-CROSSSLOT"),
            ("while true do pcall(function() end) end", "time limit"),
            ("return string.rep('x', 2^25)", "memory limit"),
        ] {
            let answer = one.ask(&format!("EVAL|redis.call('DEL', KEYS[1]) {script}|1|key")).await;
            assert!(answer.contains(error) && answer.contains("nothing was written"), "{answer}");
        }
        assert!(one.ask("EVAL|return 1|2|key|other").await.starts_with("-CROSSSLOT"));
        assert!(one.ask("EVAL|return redis.call('GET', 'key')|0").await.starts_with("-CROSSSLOT"));
        assert!(
            one.ask("EVAL_RO|return redis.call('DEL', KEYS[1])|1|key").await.starts_with("-NOPERM")
        );
        assert!(
            one.ask("EVAL|return redis.call('FLUSHDB')|1|key")
                .await
                .contains("not allowed from script")
        );
        assert_eq!(other.ask("GET key").await, "10");
        assert_eq!(other.ask("EVAL|return {ARGV[1], 7}|0|alone").await, "alone 7");
        assert_eq!(one.ask("SCRIPT FLUSH").await, "OK");
        assert!(other.ask(&format!("EVALSHA {sha} 1 key 2")).await.starts_with("-NOSCRIPT"));
    });
}

#[test]
fn a_watch_aborts_after_any_change_of_its_key_and_only_then() {
    run(async {
        let mut db = cluster(3, &[]).await;
        db.crash(2, Crash::Process).await;
        let watcher = Connection::to(&db, 0);
        for (meanwhile, aborts) in [
            ("GET key", false),
            ("SETNX key 1", true),
            ("INCR key", true),
            ("EXPIRE key 100", true),
            ("DEL key", true),
            ("GETDEL key", false),
            ("SET other 1", false),
        ] {
            assert_eq!(watcher.ask("WATCH key").await, "OK");
            db.ask(1, meanwhile).await;
            assert_eq!(
                watcher.ask("MULTI; PING; EXEC").await,
                if aborts { "" } else { "PONG" },
                "{meanwhile}"
            );
        }
        assert_eq!(watcher.ask("WATCH key; MULTI; SET key 1 PX 500; INCR key; EXEC").await, "OK 2");
        watcher.ask("WATCH key").await;
        wait(1).await;
        assert_eq!(watcher.ask("MULTI; SET key 3; EXEC").await, "", "it has expired");
        assert!(watcher.ask("WATCH key; WATCH other").await.starts_with("-CROSSSLOT"));
        assert!(watcher.ask("MULTI; SET key 4; SET other 4; EXEC").await.starts_with("-CROSSSLOT"));
        assert_eq!(watcher.ask("MGET key other").await, " 1");
    });
}

#[test]
fn a_watch_of_an_absent_key_ends_before_a_write_could_be_erased() {
    run(async {
        let db =
            cluster(3, &["reclaim.generation=1s", "reclaim.min_age=1s", "reclaim.pause=1s"]).await;
        let watcher = Connection::to(&db, 0);
        watcher.ask("WATCH key").await;
        assert_eq!(
            db.pipeline(1, &["SETNX key 1", "GETDEL key"].map(String::from)).await,
            ["1", "1"]
        );
        wait(60).await;
        assert_eq!(db.erased(), 3, "the register goes with the tombstone");
        assert_eq!(watcher.ask("MULTI; SET key 2; EXEC").await, "");
        assert_eq!([db.ask(2, "SETNX key 3").await, db.ask(0, "GET key").await], ["1", "3"]);
    });
}

#[test]
fn reclaim_closes_a_proposal_whose_proposer_has_given_up() {
    run(async {
        let db =
            cluster(3, &["reclaim.generation=1s", "reclaim.pause=20s", "http.timeout=1s"]).await;
        // The prepare gets through, and the proposal does not.
        (1..3).for_each(|host| db.weather.narrow(0, host, 2_000));
        let value = "v".repeat(4_000);
        assert!(db.ask(0, &format!("SETNX key {value}")).await.starts_with("-UNKNOWN"));
        assert_eq!(db.ask(1, "EXISTS key").await, "0", "no read shows an open proposal");
        db.heal();
        wait(120).await;
        let rounds =
            join_all((0..3).map(|host| db.metric(host, "kvasir_atomic_rounds_total"))).await;
        assert!(rounds.iter().sum::<f64>() > 1.0, "{rounds:?}");
        let settled = db.ask(1, "STRLEN key").await;
        assert_eq!(db.ask(0, "SETNX key other").await, if settled == "0" { "1" } else { "0" });
    });
}

#[test]
fn reclaim_erases_expired_keys_of_every_type() {
    run(async {
        let db =
            cluster(3, &["reclaim.generation=1s", "reclaim.min_age=1s", "reclaim.pause=1s"]).await;
        for command in ["SADD set a", "INCR counter", "SET text a"] {
            db.ask(0, command).await;
            let key = command.split(' ').nth(1).expect("a key");
            assert_eq!(db.ask(0, &format!("EXPIRE {key} 1")).await, "1");
        }
        wait(60).await;
        assert_eq!([0, 1, 2].map(|host| db.erased_on(host)), [3; 3]);
    });
}

#[test]
fn the_setting_decides_what_is_atomic() {
    run(async {
        let db = cluster(3, &[]).await;
        let client = Connection::to(&db, 0);
        let rounds = async || db.metric(0, "kvasir_atomic_rounds_total").await;
        let mut counted = Vec::new();
        for atomic in ["off", "conditional", "all"] {
            db.json(0, Method::PUT, "/v1/buckets/redis-0", &format!(r#"{{"atomic":"{atomic}"}}"#))
                .await;
            wait(3).await;
            let mut atomic_commands = BTreeSet::new();
            for command in ["GET key", "SET key 1", "INCR key", "SET key 1 XX"] {
                let before = rounds().await;
                assert!(!client.ask(command).await.starts_with('-'));
                atomic_commands.extend((rounds().await > before).then_some(command));
            }
            counted.push(Vec::from_iter(atomic_commands));
            for command in ["WATCH key; UNWATCH; WATCH key", "EVAL|return 1|1|key"] {
                assert_eq!(
                    client.ask(command).await.contains("--atomic conditional"),
                    atomic == "off",
                    "{command}"
                );
            }
            client.ask("UNWATCH").await;
        }
        assert_eq!(
            counted,
            [vec![], vec!["SET key 1 XX"], vec!["INCR key", "SET key 1", "SET key 1 XX"]]
        );
    });
}
