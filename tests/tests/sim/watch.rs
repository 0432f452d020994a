//! `GET` with `wait`: a watcher is notified of a change immediately, does not poll while it waits,
//! and survives changes of ownership.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{NetworkConditions, Sim, run};
use serde_json::json;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use crate::sim::redis::send_command;

const SECOND: Duration = Duration::from_secs(1);
const CONTEXT: &str = "x-kvasir-context";

async fn send(
    sim: &Sim,
    host: usize,
    (method, path): (Method, &str),
    body: &'static str,
) -> HttpResponse {
    let request = HttpRequest { body: body.into(), ..HttpRequest::new(method, path) };
    sim.client(10 * SECOND).send(&sim.servers()[host], request).await.expect("a response")
}

/// Watches for up to a minute with the context of `seen`, and with its ETag if `etag` is set.
/// Returns the response and its arrival time.
pub fn watch(
    sim: &Sim,
    host: usize,
    path: &str,
    seen: &HttpResponse,
    etag: bool,
) -> JoinHandle<(HttpResponse, Instant)> {
    let mut request = HttpRequest::new(Method::GET, format!("{path}?wait=60s"));
    request.headers.extend(seen.header(CONTEXT).map(|token| (CONTEXT, token.to_string())));
    request
        .headers
        .extend(seen.header("etag").filter(|_| etag).map(|tag| ("if-none-match", tag.to_string())));
    let (client, server) = (sim.client(90 * SECOND), sim.servers()[host].clone());
    spawn_local(async move {
        (client.send(&server, request).await.expect("a response"), Instant::now())
    })
}

/// Makes a change and returns the watcher's response, which must arrive within 100 ms.
pub async fn expect_notification<T>(
    watching: JoinHandle<(HttpResponse, Instant)>,
    change: impl Future<Output = T>,
) -> HttpResponse {
    sleep(2 * SECOND).await;
    assert!(!watching.is_finished(), "nothing has changed: {:?}", watching.await);
    change.await;
    let changed = Instant::now();
    let (response, arrived) = watching.await.expect("a response");
    assert!(
        arrived < changed + SECOND / 10,
        "notified after {:?}: {response:?}",
        arrived - changed
    );
    response
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn watch_reports_write_delete_and_clear_without_polling() {
    run(async {
        let mut sim = Sim::formed(1, 6, 3, &[]).await;
        sim.crash(5, Crash::KeepAll).await;
        sleep(30 * SECOND).await;
        for host in 0..5 {
            let path = &format!("/v1/kv/b/{host}");
            let absent = send(&sim, host, (Method::GET, path), "").await;
            let first = expect_notification(
                watch(&sim, host, path, &absent, false),
                send(&sim, 0, (Method::PUT, path), "1"),
            )
            .await;
            assert_eq!((first.status, first.text()), (200, "1".to_string()));
            let reads = sim.metric(host, "kvasir_watch_reads_total").await;
            let (same, started) = (watch(&sim, host, path, &first, false), Instant::now());
            let (same, arrived) = same.await.unwrap();
            assert_eq!(
                (same.status, same.header(CONTEXT), (arrived - started).as_secs()),
                (304, first.header(CONTEXT), 60)
            );
            assert!(sim.metric(host, "kvasir_watch_reads_total").await <= reads + 3.0);
            let both = expect_notification(
                watch(&sim, host, path, &first, true),
                send(&sim, 1, (Method::PUT, path), "2"),
            )
            .await;
            assert_eq!(both.status, 300);
            assert_eq!(
                watch(&sim, host, path, &first, false).await.unwrap().0.status,
                300,
                "it is behind"
            );
            let gone = expect_notification(
                watch(&sim, host, path, &both, true),
                send(&sim, 2, (Method::DELETE, path), ""),
            )
            .await;
            let back = expect_notification(
                watch(&sim, host, path, &gone, true),
                send(&sim, 3, (Method::PUT, path), "3"),
            )
            .await;
            let clear = send(&sim, 4, (Method::POST, "/v1/buckets/b/clear"), "");
            let cleared = expect_notification(watch(&sim, host, path, &back, false), clear).await;
            assert_eq!([gone.status, back.status, cleared.status], [404, 200, 404]);
        }
    });
}

#[test]
fn watch_reports_increments_removed_fields_and_expiry() {
    run(async {
        let mut sim = Sim::new(2, 3, &[]);
        sim.redis = true;
        sim.form(3).await;
        let (client, path) = (sim.redis_client(10 * SECOND), "/v1/kv/redis-0/h");
        send_command(&client, 0, "HSET h a 1 b 1 c 1").await;
        let mut seen = send(&sim, 0, (Method::GET, path), "").await;
        for command in ["HINCRBY h a 1", "HDEL h b", "EXPIRE h 10"] {
            seen = expect_notification(
                watch(&sim, 1, path, &seen, false),
                send_command(&client, 0, command),
            )
            .await;
            assert_eq!(seen.status, 200, "{command}");
        }
        send_command(&client, 0, "HDEL h c").await;
        let started = Instant::now();
        let (seen, arrived) = watch(&sim, 2, path, &seen, true).await.unwrap();
        assert_eq!(
            (seen.status, seen.text().contains("\"c\""), (arrived - started).as_secs()),
            (200, false, 0)
        );
        let (expired, arrived) = watch(&sim, 2, path, &seen, false).await.unwrap();
        assert!(
            expired.status == 404 && (9..=10).contains(&(arrived - started).as_secs()),
            "{:?}",
            arrived - started
        );
    });
}

/// Watches 40 keys on host 0, runs `disruption`, then deletes each key and asserts that its watcher
/// is notified promptly.
async fn assert_all_notified(sim: &mut Sim, disruption: impl AsyncFnOnce(&mut Sim)) {
    let mut watching = Vec::new();
    for path in (0..40).map(|key| format!("/v1/kv/b/{key}")) {
        send(sim, 0, (Method::PUT, &path), "old").await;
        let seen = send(sim, 0, (Method::GET, &path), "").await;
        watching.push((watch(sim, 0, &path, &seen, false), path));
    }
    sleep(SECOND).await;
    disruption(sim).await;
    for (watching, path) in watching {
        assert!(!watching.is_finished(), "{path}: {:?}", watching.await);
        send(sim, 0, (Method::DELETE, &path), "").await;
        let changed = Instant::now();
        let (response, arrived) = watching.await.expect("a response");
        assert!(
            response.status == 404 && arrived < changed + SECOND / 10,
            "{path}: {response:?} after {:?}",
            arrived - changed
        );
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn watchers_register_again_when_all_owners_have_restarted() {
    run(async {
        let mut sim = Sim::formed(3, 6, 3, &[]).await;
        assert_all_notified(&mut sim, async |sim| {
            for host in 1..6 {
                sim.crash(host, Crash::KeepAll).await;
                sim.start(host);
                sim.wait_until_ready(host).await;
                sleep(2 * SECOND).await;
            }
        })
        .await;
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn watchers_follow_a_partition_to_its_new_owners() {
    run(async {
        let mut sim = Sim::new(4, 4, &[]);
        sim.form_first(3, 1).await;
        sleep(5 * SECOND).await;
        // With replication factor 1, a moved key keeps no owner at which the watcher had
        // registered.
        assert_all_notified(&mut sim, async |sim| {
            sim.run_operation(
                0,
                json!({ "id": "join", "kind": "join", "node": sim.node_id(3).await }),
            )
            .await;
        })
        .await;
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn watch_is_monotonic_and_converges_on_lossy_network() {
    run(async {
        let (sim, path) = (Sim::formed(5, 5, 3, &[]).await, "/v1/kv/b/k");
        send(
            &sim,
            0,
            (Method::PUT, "/v1/buckets/b"),
            r#"{"mode": "lastWriteWins", "sloppy": false}"#,
        )
        .await;
        sleep(2 * SECOND).await;
        let absent = send(&sim, 0, (Method::GET, path), "").await;
        sim.network_faults.set(NetworkConditions {
            loss_permille: 20,
            duplicate_permille: 50,
            delay_ms: 30,
            ..NetworkConditions::default()
        });
        let write = async {
            for number in 1..=200 {
                let put = || HttpRequest {
                    body: number.to_string().into(),
                    ..HttpRequest::new(Method::PUT, path)
                };
                while sim
                    .client(10 * SECOND)
                    .send("n0:8098", put())
                    .await
                    .expect("a response")
                    .status
                    != 204
                {}
                sleep(SECOND / 20).await;
            }
            Instant::now()
        };
        let follow = async |host: usize| {
            let (mut seen, mut newest) = (absent.clone(), 0);
            while newest < 200 {
                let (response, _) = watch(&sim, host, path, &seen, true).await.unwrap();
                if response.status == 200 {
                    let number = response.text().parse().expect("a number");
                    assert!(number >= newest, "host {host}: {number} after {newest}");
                    (seen, newest) = (response, number);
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
        let settings =
            ["http.requests_max=4", "http.connections_max=8", "http.watch_connections=20"];
        let (sim, path) = (Sim::formed(6, 3, 3, &settings).await, "/v1/kv/b/k");
        let (absent, mut watching) = (send(&sim, 0, (Method::GET, path), "").await, Vec::new());
        for _ in 0..24 {
            watching.push(watch(&sim, 0, path, &absent, false));
            sleep(SECOND / 10).await;
        }
        let (refused, _) = watch(&sim, 0, path, &absent, false).await.unwrap();
        assert!(
            refused.status == 503 && refused.text().contains("http.watch_connections"),
            "{refused:?}"
        );
        assert_eq!(sim.metric(0, "kvasir_watchers").await, 24.0);
        assert_eq!(send(&sim, 0, (Method::PUT, path), "1").await.status, 204);
        for watching in watching {
            assert_eq!(watching.await.unwrap().0.status, 200);
        }
    });
}

#[test]
fn watcher_is_released_when_client_disconnects() {
    run(async {
        let sim =
            Sim::formed(7, 1, 1, &["http.connections_max=4", "http.watch_connections=2"]).await;
        for _ in 0..10 {
            let request = HttpRequest::new(Method::GET, "/v1/kv/b/k?wait=60s");
            let impatient = sim.client(SECOND).send("n0:8098", request).await;
            assert!(impatient.is_err(), "{impatient:?}");
        }
        sleep(SECOND / 10).await;
        assert_eq!(sim.metric(0, "kvasir_watchers").await, 0.0);
    });
}
