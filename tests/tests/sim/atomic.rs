//! Atomic operations on complete nodes: random faults with a linearizability checker, and a test
//! for each guarantee.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{NetworkConditions, Scenario, atomic, has_fresh_seeds, run, seeds};
use serde_json::json;
use tokio::time::Instant;

use crate::sim::database::{Database, let_merge, reply_text, sleep_secs};

#[test]
#[ignore = "long simulation: tests/run slow"]
fn histories_under_random_faults_are_linearizable() {
    let mut total = [0; 6];
    for seed in seeds(0..12) {
        let report = run(atomic::run(&Scenario::atomic(seed)));
        assert!(report.violations.is_empty(), "seed {seed}: {}", report.violations[0]);
        println!("seed {seed}: {report:?}");
        let counts =
            report.outcomes.into_iter().chain([report.preempted, report.erased, report.moved]);
        total.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    println!("answered, refused, unknown, preempted, erased, moved: {total:?}");
    let is_covered = !total.contains(&0) && total[0] > 2 * (total[1] + total[2]);
    assert!(is_covered || has_fresh_seeds(), "too little was tried");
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

/// Forms a cluster whose frames take up to 3 ms, so that requests overlap.
async fn cluster(hosts: usize, settings: &[&str]) -> Database {
    let db = Database::new(56, (hosts, hosts), settings, Planted::default()).await;
    db.network_faults.set(NetworkConditions { delay_ms: 3, ..NetworkConditions::default() });
    db
}

/// Sends one command to all of these hosts concurrently, and returns the sorted replies.
async fn race(db: &Database, hosts: impl IntoIterator<Item = usize>, command: &str) -> Vec<String> {
    let mut replies = join_all(hosts.into_iter().map(|host| db.command(host, command))).await;
    replies.sort();
    replies
}

/// A Redis connection to one host. Commands are split at `|` if they contain one, else at spaces.
struct Connection(RedisClient, usize);

impl Connection {
    fn new(db: &Database, host: usize) -> Self {
        Self(db.redis_client(Duration::from_secs(30)), host)
    }

    /// Sends commands separated by `;`, and returns the last reply.
    async fn send(&self, commands: &str) -> String {
        let words = |line: &str| {
            Vec::from_iter(
                line.split(if line.contains('|') { '|' } else { ' ' })
                    .map(|word| Bytes::from(word.to_owned())),
            )
        };
        let replies = self
            .0
            .send(&format!("n{}:6379", self.1), &Vec::from_iter(commands.split("; ").map(words)))
            .await;
        reply_text(replies.expect("answers").last().expect("a command"))
    }
}

async fn write(
    db: &Database,
    host: usize,
    method: Method,
    path: &str,
    condition: (&'static str, &str),
) -> HttpResponse {
    let body = if method == Method::PUT { format!("by {host}") } else { String::new() };
    let request = HttpRequest {
        headers: vec![(condition.0, condition.1.to_string())],
        body: body.into(),
        ..HttpRequest::new(method, path)
    };
    db.client(Duration::from_secs(30)).send(&db.servers()[host], request).await.expect("a response")
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn races_have_one_winner_even_with_node_down() {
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
                sleep_secs(10).await;
            }
        }
    });
}

#[test]
fn minority_refuses_atomic_commands_but_serves_others() {
    run(async {
        let db = cluster(3, &[]).await;
        db.json(0, Method::PUT, "/v1/buckets/redis-0", r#"{"w":"one","r":"one"}"#).await;
        sleep_secs(3).await;
        db.split(&[0]);
        // Test both before and after the failure detector suspects the other nodes.
        for pause in [0, 20] {
            sleep_secs(pause).await;
            let (refused, set) =
                tokio::join!(db.command(0, "SET key a NX"), db.command(0, "SET key b"));
            assert!(refused.starts_with("-TRYAGAIN nothing was stored"), "{refused}");
            assert_eq!(set, "OK");
        }
        assert!(
            db.command(0, "SETNX lock a")
                .await
                .contains("an atomic operation needs 2 of the key's owners")
        );
        let put = write(&db, 0, Method::PUT, "/v1/kv/default/lock", ("if-none-match", "*")).await;
        assert!(put.status == 503 && put.text().contains("\"may_be_stored\":false"), "{put:?}");
        assert_eq!(db.metric(0, "kvasir_atomic_requests_total{outcome=\"refused\"}").await, 4.0);
        assert_eq!(db.command(1, "SETNX lock b").await, "1");
        db.heal();
        sleep_secs(10).await;
        assert_eq!(
            [db.command(0, "SETNX lock a").await, db.command(0, "GETDEL lock").await],
            ["0", "b"]
        );
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn increments_count_once_despite_pauses_and_partitions() {
    run(async {
        let db = cluster(3, &[]).await;
        for paused in 0..3 {
            let others = || (0..3).filter(move |host| *host != paused);
            db.pause(paused, true);
            for _ in 0..5 {
                let started = Instant::now();
                let replies = race(&db, others(), "INCR counter").await;
                assert!(replies.iter().all(|reply| reply.parse::<u32>().is_ok()), "{replies:?}");
                assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
            }
            db.pause(paused, false);
            sleep_secs(10).await;
        }
        assert_eq!(db.command(0, "GET counter").await, "30");
        let db = cluster(4, &[]).await;
        let_merge(&db, 0).await;
        db.split(&[0, 1]);
        sleep_secs(20).await;
        for key in 0..8 {
            assert_eq!(race(&db, [0, 3], &format!("INCR {key}")).await, ["1", "1"]);
        }
        db.heal();
        sleep_secs(60).await;
        assert_eq!(db.for_each_number(1, 8, "GET #").await, ["2"; 8]);
    });
}

#[test]
fn increment_with_read_timeout_returns_tryagain() {
    run(async {
        let db = cluster(3, &["http.timeout=1s"]).await;
        (1..3).for_each(|host| db.pause(host, true));
        let replies = race(&db, [0, 0], "INCR counter").await;
        assert!(replies.iter().all(|reply| reply.starts_with("-TRYAGAIN")), "{replies:?}");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn owner_crash_stalls_contended_key_under_200_ms() {
    run(async {
        let mut db = cluster(3, &[]).await;
        for victim in 0..3 {
            let deadline = Instant::now() + Duration::from_secs(2);
            let clients = Vec::from_iter((0..3).map(|host| {
                let client = db.redis_client(Duration::from_secs(5));
                tokio::task::spawn_local(async move {
                    let (command, mut longest) =
                        ([["GETSET", "hot", "v"].map(Bytes::from).to_vec()], Duration::ZERO);
                    while let started = Instant::now()
                        && started < deadline
                        && let Ok(replies) = client.send(&format!("n{host}:6379"), &command).await
                    {
                        assert!(!reply_text(&replies[0]).starts_with('-'), "{replies:?}");
                        longest = longest.max(started.elapsed());
                    }
                    longest
                })
            }));
            sleep_secs(1).await;
            db.crash(victim, Crash::Process).await;
            for longest in join_all(clients).await {
                assert!(
                    longest.as_ref().is_ok_and(|longest| longest.as_millis() < 200),
                    "{longest:?}"
                );
            }
            db.start(victim);
            sleep_secs(15).await;
        }
    });
}

#[test]
fn http_conditions_are_atomic_in_every_mode() {
    run(async {
        let db = cluster(5, &[]).await;
        db.json(0, Method::PUT, "/v1/buckets/last", r#"{"mode":"lastWriteWins"}"#).await;
        sleep_secs(3).await;
        for path in ["/v1/kv/default/key", "/v1/kv/last/key", "/v1/kv/redis-0/key"] {
            let mut condition = ("if-none-match", "*".to_string());
            for method in [Method::PUT, Method::PUT, Method::DELETE] {
                let writes = (0..5).map(|host| {
                    write(&db, host, method.clone(), path, (condition.0, &condition.1))
                });
                let replies = join_all(writes).await;
                assert_eq!(
                    replies.iter().filter(|reply| reply.status == 412).count(),
                    4,
                    "{replies:?}"
                );
                let winner =
                    replies.iter().position(|reply| reply.status == 204).expect("one wins");
                let read = db.http(0, Method::GET, path, "").await;
                assert_eq!(read.header("etag"), replies[winner].header("etag"));
                let has_current_etag =
                    |reply: &HttpResponse| reply.header("etag") == read.header("etag");
                assert!(replies.iter().all(has_current_etag), "also the 412s: {replies:?}");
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
fn batch_items_have_conditions_and_etags() {
    run(async {
        let db = cluster(5, &[]).await;
        db.json(0, Method::PUT, "/v1/buckets/off", r#"{"mode":"siblings","atomic":"off"}"#).await;
        sleep_secs(3).await;
        for (bucket, host) in
            ["default", "off"].into_iter().flat_map(|b| (0..5).map(move |h| (b, h)))
        {
            let send = async |mut item: serde_json::Value| {
                (item["bucket"], item["key"]) = (bucket.into(), "key".into());
                let results = db.json(host, Method::POST, "/v1/batch", &format!("[{item}]")).await;
                (results[0]["status"].as_u64().unwrap(), results[0].clone())
            };
            let create = json!({"op": "put", "value": "a", "if_none_match": "*"});
            let ((status, created), (_, read)) =
                (send(create.clone()).await, send(json!({"op": "get"})).await);
            let etag = read["etag"].as_str().unwrap();
            assert_eq!(
                (status, created["etag"].as_str()),
                (204, (bucket != "off").then_some(etag))
            );
            let (status, failed) = send(create).await;
            assert_eq!(
                (status, &failed["etag"], &failed["may_be_stored"]),
                (412, &read["etag"], &json!(false))
            );
            assert!(failed["context"].is_string(), "{failed}");
            let path = format!("/v1/kv/{bucket}/key");
            for method in [Method::GET, Method::PUT, Method::DELETE] {
                let reply = write(&db, host, method, &path, ("if-match", "\"0\"")).await;
                assert_eq!((reply.status, reply.header("etag")), (412, Some(etag)));
            }
            let replace = json!({"op": "put", "value": "b", "if_match": etag.trim_matches('"')});
            assert_eq!(send(replace).await.0, 204);
            assert_eq!(send(json!({"op": "delete", "if_match": etag})).await.0, 412);
            let (status, read) = send(json!({"op": "get"})).await;
            assert_eq!((status, &read["siblings"][0]["value_b64"]), (200, &json!("Yg==")));
            assert_eq!(send(json!({"op": "delete", "if_match": read["etag"]})).await.0, 204);
            let (status, failed) = send(json!({"op": "delete", "if_match": "*"})).await;
            assert_eq!((status, failed.get("etag")), (412, None));
        }
    });
}

#[test]
fn scripts_load_cluster_wide_and_abort_without_writing() {
    run(async {
        let db = cluster(5, &[]).await;
        let [one, other] = [0, 4].map(|host| Connection::new(&db, host));
        let sha = one.send("SCRIPT|LOAD|redis.call('SET', KEYS[1], 0, 'NX', 'EX', 60) return redis.call('INCRBY', KEYS[1], ARGV[1])").await;
        assert_eq!(
            race(&db, 0..5, &format!("EVALSHA {sha} 1 key 2")).await,
            ["10", "2", "4", "6", "8"]
        );
        assert_eq!(other.send(&format!("TTL key; SCRIPT EXISTS {sha} 0")).await, "1 0");
        assert_eq!(other.send("TTL key").await, "60");
        for (script, error) in [
            ("pcall(redis.call, 'GET', 'other')", "-CROSSSLOT"),
            ("while true do pcall(function() end) end", "time limit"),
            ("return string.rep('x', 2^25)", "memory limit"),
        ] {
            let reply = one.send(&format!("EVAL|redis.call('DEL', KEYS[1]) {script}|1|key")).await;
            assert!(reply.contains(error) && reply.contains("nothing was written"), "{reply}");
        }
        assert!(one.send("EVAL|return 1|2|key|other").await.starts_with("-CROSSSLOT"));
        assert!(one.send("EVAL|return redis.call('GET', 'key')|0").await.starts_with("-CROSSSLOT"));
        assert!(
            one.send("EVAL_RO|return redis.call('DEL', KEYS[1])|1|key")
                .await
                .starts_with("-NOPERM")
        );
        assert!(
            one.send("EVAL|return redis.call('FLUSHDB')|1|key")
                .await
                .contains("not allowed from script")
        );
        assert_eq!(other.send("GET key").await, "10");
        assert_eq!(other.send("EVAL|return {ARGV[1], 7}|0|alone").await, "alone 7");
        assert_eq!(one.send("SCRIPT FLUSH").await, "OK");
        assert!(other.send(&format!("EVALSHA {sha} 1 key 2")).await.starts_with("-NOSCRIPT"));
    });
}

#[test]
fn watch_aborts_exactly_when_its_key_changes() {
    run(async {
        let mut db = cluster(3, &[]).await;
        db.crash(2, Crash::Process).await;
        let watcher = Connection::new(&db, 0);
        for (concurrent_command, aborts) in [
            ("GET key", false),
            ("SETNX key 1", true),
            ("INCR key", true),
            ("EXPIRE key 100", true),
            ("DEL key", true),
            ("GETDEL key", false),
            ("SET other 1", false),
        ] {
            assert_eq!(watcher.send("WATCH key").await, "OK");
            db.command(1, concurrent_command).await;
            assert_eq!(
                watcher.send("MULTI; PING; EXEC").await,
                if aborts { "" } else { "PONG" },
                "{concurrent_command}"
            );
        }
        assert_eq!(
            watcher.send("WATCH key; MULTI; SET key 1 PX 500; INCR key; EXEC").await,
            "OK 2"
        );
        watcher.send("WATCH key").await;
        sleep_secs(1).await;
        assert_eq!(watcher.send("MULTI; SET key 3; EXEC").await, "", "it has expired");
        assert!(watcher.send("WATCH key; WATCH other").await.starts_with("-CROSSSLOT"));
        assert!(
            watcher.send("MULTI; SET key 4; SET other 4; EXEC").await.starts_with("-CROSSSLOT")
        );
        assert_eq!(watcher.send("MGET key other").await, " 1");
    });
}

#[test]
fn watch_of_absent_key_expires_before_reclaim() {
    run(async {
        let db =
            cluster(3, &["reclaim.generation=1s", "reclaim.min_age=1s", "reclaim.pause=1s"]).await;
        let watcher = Connection::new(&db, 0);
        watcher.send("WATCH key").await;
        assert_eq!(
            db.pipeline(1, &["SETNX key 1", "GETDEL key"].map(String::from)).await,
            ["1", "1"]
        );
        sleep_secs(60).await;
        assert_eq!(db.erased(), 3, "the register goes with the tombstone");
        assert_eq!(watcher.send("MULTI; SET key 2; EXEC").await, "");
        assert_eq!(
            [db.command(2, "SETNX key 3").await, db.command(0, "GET key").await],
            ["1", "3"]
        );
    });
}

#[test]
fn reclaim_closes_a_proposal_whose_proposer_has_given_up() {
    run(async {
        let db =
            cluster(3, &["reclaim.generation=1s", "reclaim.pause=20s", "http.timeout=1s"]).await;
        // The small Paxos prepare gets through, but the proposal with its large value does not.
        (1..3).for_each(|host| db.network_faults.limit_frame_size(0, host, 2_000));
        let value = "v".repeat(4_000);
        assert!(db.command(0, &format!("SETNX key {value}")).await.starts_with("-UNKNOWN"));
        assert_eq!(db.command(1, "EXISTS key").await, "0", "no read shows an open proposal");
        db.heal();
        sleep_secs(120).await;
        let rounds =
            join_all((0..3).map(|host| db.metric(host, "kvasir_atomic_rounds_total"))).await;
        assert!(rounds.iter().sum::<f64>() > 1.0, "{rounds:?}");
        let length = db.command(1, "STRLEN key").await;
        assert_eq!(db.command(0, "SETNX key other").await, if length == "0" { "1" } else { "0" });
    });
}

#[test]
fn reclaim_erases_expired_keys_of_every_type() {
    run(async {
        let db =
            cluster(3, &["reclaim.generation=1s", "reclaim.min_age=1s", "reclaim.pause=1s"]).await;
        for command in ["SADD set a", "INCR counter", "SET text a"] {
            db.command(0, command).await;
            let key = command.split(' ').nth(1).expect("a key");
            assert_eq!(db.command(0, &format!("EXPIRE {key} 1")).await, "1");
        }
        sleep_secs(60).await;
        assert_eq!([0, 1, 2].map(|host| db.erased_on(host)), [3; 3]);
    });
}

#[test]
fn atomic_setting_selects_which_commands_are_atomic() {
    run(async {
        let db = cluster(3, &[]).await;
        let client = Connection::new(&db, 0);
        let rounds = async || db.metric(0, "kvasir_atomic_rounds_total").await;
        let mut counted = Vec::new();
        let modes = ["off", "conditional", "all"];
        for (w, atomic) in
            ["local_quorum", "quorum"].into_iter().flat_map(|w| modes.map(|m| (w, m)))
        {
            let settings = format!(r#"{{"w":"{w}","atomic":"{atomic}"}}"#);
            db.json(0, Method::PUT, "/v1/buckets/redis-0", &settings).await;
            sleep_secs(3).await;
            let mut atomic_commands = BTreeSet::new();
            for command in ["GET key", "SET key 1", "INCR key", "SET key 1 XX"] {
                let before = rounds().await;
                assert!(!client.send(command).await.starts_with('-'));
                atomic_commands.extend((rounds().await > before).then_some(command));
            }
            counted.push(Vec::from_iter(atomic_commands));
            for command in ["WATCH key; UNWATCH; WATCH key", "EVAL|return 1|1|key"] {
                assert_eq!(
                    client.send(command).await.contains("--atomic conditional"),
                    (w, atomic) == ("local_quorum", "off"),
                    "{command}"
                );
            }
            client.send("UNWATCH").await;
        }
        let (exact, all) =
            (["INCR key", "SET key 1 XX"], ["INCR key", "SET key 1", "SET key 1 XX"]);
        assert_eq!(counted, [&[][..], &["SET key 1 XX"], &all, &exact, &exact, &all]);
    });
}
