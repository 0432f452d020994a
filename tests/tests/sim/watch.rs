//! `GET` with `wait`: a watcher is told of a change at once, reads nothing while it waits, and survives changes of the owners.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::{Answer, Ask};
use kvasir_tests::sim::{Conditions, Sim, run};
use serde_json::json;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use crate::redis::said;

const SECOND: Duration = Duration::from_secs(1);
const CONTEXT: &str = "x-kvasir-context";

async fn ask(sim: &Sim, host: usize, (method, path): (Method, &str), body: &'static str) -> Answer {
    let ask = Ask { body: body.into(), ..Ask::new(method, path) };
    sim.client(10 * SECOND).ask(&sim.servers()[host], ask).await.expect("an answer")
}

/// Watches for up to a minute, with the named headers of an earlier response. The result has the time of its arrival.
fn watch(
    sim: &Sim,
    host: usize,
    path: &str,
    seen: &Answer,
    etag: bool,
) -> JoinHandle<(Answer, Instant)> {
    let mut ask = Ask::new(Method::GET, format!("{path}?wait=60s"));
    ask.headers.extend(seen.header(CONTEXT).map(|token| (CONTEXT, token.to_string())));
    ask.headers
        .extend(seen.header("etag").filter(|_| etag).map(|tag| ("if-none-match", tag.to_string())));
    let (client, server) = (sim.client(90 * SECOND), sim.servers()[host].clone());
    spawn_local(async move { (client.ask(&server, ask).await.expect("an answer"), Instant::now()) })
}

/// Makes a change after the watch has begun, and returns what the watcher is told within 100 ms.
async fn told<T>(
    watching: JoinHandle<(Answer, Instant)>,
    change: impl Future<Output = T>,
) -> Answer {
    sleep(2 * SECOND).await;
    assert!(!watching.is_finished(), "nothing has changed: {:?}", watching.await);
    change.await;
    let changed = Instant::now();
    let (answer, at) = watching.await.expect("an answer");
    assert!(at < changed + SECOND / 10, "told after {:?}: {answer:?}", at - changed);
    answer
}

#[test]
fn every_node_tells_of_a_write_a_delete_and_a_clear_and_does_not_poll() {
    run(async {
        let mut sim = Sim::formed(1, 6, 3, &[]).await;
        sim.crash(5, Crash::KeepAll).await;
        sleep(30 * SECOND).await;
        for host in 0..5 {
            let path = &format!("/v1/kv/b/{host}");
            let never = ask(&sim, host, (Method::GET, path), "").await;
            let first = told(
                watch(&sim, host, path, &never, false),
                ask(&sim, 0, (Method::PUT, path), "1"),
            )
            .await;
            assert_eq!((first.status, first.text()), (200, "1".to_string()));
            let reads = sim.metric(host, "kvasir_watch_reads_total").await;
            let (same, began) = (watch(&sim, host, path, &first, false), Instant::now());
            let (same, at) = same.await.unwrap();
            assert_eq!(
                (same.status, same.header(CONTEXT), (at - began).as_secs()),
                (304, first.header(CONTEXT), 60)
            );
            assert!(sim.metric(host, "kvasir_watch_reads_total").await <= reads + 3.0);
            let both =
                told(watch(&sim, host, path, &first, true), ask(&sim, 1, (Method::PUT, path), "2"))
                    .await;
            assert_eq!(both.status, 300);
            assert_eq!(
                watch(&sim, host, path, &first, false).await.unwrap().0.status,
                300,
                "it is behind"
            );
            let gone = told(
                watch(&sim, host, path, &both, true),
                ask(&sim, 2, (Method::DELETE, path), ""),
            )
            .await;
            let back =
                told(watch(&sim, host, path, &gone, true), ask(&sim, 3, (Method::PUT, path), "3"))
                    .await;
            let clear = ask(&sim, 4, (Method::POST, "/v1/buckets/b/clear"), "");
            let cleared = told(watch(&sim, host, path, &back, false), clear).await;
            assert_eq!([gone.status, back.status, cleared.status], [404, 200, 404]);
        }
    });
}

#[test]
fn increments_removed_fields_and_expiry_are_changes() {
    run(async {
        let mut sim = Sim::new(2, 3, &[]);
        sim.redis = true;
        sim.form(3).await;
        let (client, path) = (sim.redis_client(10 * SECOND), "/v1/kv/redis-0/h");
        said(&client, 0, "HSET h a 1 b 1 c 1").await;
        let mut seen = ask(&sim, 0, (Method::GET, path), "").await;
        for command in ["HINCRBY h a 1", "HDEL h b", "EXPIRE h 10"] {
            seen = told(watch(&sim, 1, path, &seen, false), said(&client, 0, command)).await;
            assert_eq!(seen.status, 200, "{command}");
        }
        said(&client, 0, "HDEL h c").await;
        let began = Instant::now();
        let (seen, at) = watch(&sim, 2, path, &seen, true).await.unwrap();
        assert_eq!(
            (seen.status, seen.text().contains("\"c\""), (at - began).as_secs()),
            (200, false, 0)
        );
        let (expired, at) = watch(&sim, 2, path, &seen, false).await.unwrap();
        assert!(
            expired.status == 404 && (9..=10).contains(&(at - began).as_secs()),
            "{:?}",
            at - began
        );
    });
}

/// Has every key watched on host 0, lets `meanwhile` happen, and then changes each.
async fn all_are_told(sim: &mut Sim, meanwhile: impl AsyncFnOnce(&mut Sim)) {
    let mut watching = Vec::new();
    for path in (0..40).map(|key| format!("/v1/kv/b/{key}")) {
        ask(sim, 0, (Method::PUT, &path), "old").await;
        let seen = ask(sim, 0, (Method::GET, &path), "").await;
        watching.push((watch(sim, 0, &path, &seen, false), path));
    }
    sleep(SECOND).await;
    meanwhile(sim).await;
    for (watching, path) in watching {
        assert!(!watching.is_finished(), "{path}: {:?}", watching.await);
        ask(sim, 0, (Method::DELETE, &path), "").await;
        let changed = Instant::now();
        let (answer, at) = watching.await.expect("an answer");
        assert!(
            answer.status == 404 && at < changed + SECOND / 10,
            "{path}: {answer:?} after {:?}",
            at - changed
        );
    }
}

#[test]
fn watchers_register_again_when_all_owners_have_restarted() {
    run(async {
        let mut sim = Sim::formed(3, 6, 3, &[]).await;
        all_are_told(&mut sim, async |sim| {
            for host in 1..6 {
                sim.crash(host, Crash::KeepAll).await;
                sim.start(host);
                sim.until_ready(host).await;
                sleep(2 * SECOND).await;
            }
        })
        .await;
    });
}

#[test]
fn watchers_follow_a_partition_to_its_new_owners() {
    run(async {
        let mut sim = Sim::new(4, 4, &[]);
        sim.form_first(3, 1).await;
        sleep(5 * SECOND).await;
        // With one replica, no previous owner is left to notify.
        all_are_told(&mut sim, async |sim| {
            sim.done(0, json!({ "id": "join", "kind": "join", "node": sim.node_id(3).await }))
                .await;
        })
        .await;
    });
}

#[test]
fn under_loss_and_delay_a_watcher_never_goes_back_and_reaches_the_newest_value() {
    run(async {
        let (sim, path) = (Sim::formed(5, 5, 3, &[]).await, "/v1/kv/b/k");
        ask(
            &sim,
            0,
            (Method::PUT, "/v1/buckets/b"),
            r#"{"mode": "lastWriteWins", "sloppy": false}"#,
        )
        .await;
        sleep(2 * SECOND).await;
        let never = ask(&sim, 0, (Method::GET, path), "").await;
        sim.weather.set(Conditions {
            loss_permille: 20,
            twice_permille: 50,
            delay_ms: 30,
            ..Conditions::default()
        });
        let write = async {
            for number in 1..=200 {
                let put = || Ask { body: number.to_string().into(), ..Ask::new(Method::PUT, path) };
                while sim.client(10 * SECOND).ask("n0:8098", put()).await.expect("an answer").status
                    != 204
                {}
                sleep(SECOND / 20).await;
            }
            Instant::now()
        };
        let follow = async |host: usize| {
            let (mut seen, mut newest) = (never.clone(), 0);
            while newest < 200 {
                let (answer, _) = watch(&sim, host, path, &seen, true).await.unwrap();
                if answer.status == 200 {
                    let number = answer.text().parse().expect("a number");
                    assert!(number >= newest, "host {host}: {number} after {newest}");
                    (seen, newest) = (answer, number);
                }
            }
        };
        let (written, _) = tokio::join!(write, futures_util::future::join_all((0..5).map(follow)));
        assert!(written.elapsed() < 10 * SECOND, "{:?}", written.elapsed());
    });
}

#[test]
fn watchers_leave_requests_and_connections_to_other_clients() {
    run(async {
        let sets = ["http.requests_max=4", "http.connections_max=8", "http.watch_connections=20"];
        let (sim, path) = (Sim::formed(6, 3, 3, &sets).await, "/v1/kv/b/k");
        let (never, mut watching) = (ask(&sim, 0, (Method::GET, path), "").await, Vec::new());
        for _ in 0..24 {
            watching.push(watch(&sim, 0, path, &never, false));
            sleep(SECOND / 10).await;
        }
        let (refused, _) = watch(&sim, 0, path, &never, false).await.unwrap();
        assert!(
            refused.status == 503 && refused.text().contains("http.watch_connections"),
            "{refused:?}"
        );
        assert_eq!(sim.metric(0, "kvasir_watchers").await, 24.0);
        assert_eq!(ask(&sim, 0, (Method::PUT, path), "1").await.status, 204);
        for watching in watching {
            assert_eq!(watching.await.unwrap().0.status, 200);
        }
    });
}

#[test]
fn a_watcher_frees_its_place_when_its_client_has_gone() {
    run(async {
        let sim =
            Sim::formed(7, 1, 1, &["http.connections_max=4", "http.watch_connections=2"]).await;
        for _ in 0..10 {
            let ask = Ask::new(Method::GET, "/v1/kv/b/k?wait=60s");
            let impatient = sim.client(SECOND).ask("n0:8098", ask).await;
            assert!(impatient.is_err(), "{impatient:?}");
        }
        sleep(SECOND / 10).await;
        assert_eq!(sim.metric(0, "kvasir_watchers").await, 0.0);
    });
}
