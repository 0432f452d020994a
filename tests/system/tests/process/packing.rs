//! Tests packing, in which a node migrates client connections to fewer of its workers. Neither
//! plaintext nor TLS clients may notice.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::load::{HttpClient, RedisClient, TcpDial};
use kvasir_tests::process::secured::{TlsDialer, new_ca};
use kvasir_tests::process::{Cluster, TIMEOUT, run};
use tokio::task::JoinSet;
use tokio::time::sleep;

const CLIENTS: usize = 24;

/// Writes values and reads them back until stopped.
async fn write_and_read(client: Rc<HttpClient>, server: String, running: Rc<Cell<bool>>) {
    static WRITTEN: AtomicU64 = AtomicU64::new(0);
    while running.get() {
        let value = WRITTEN.fetch_add(1, Relaxed).to_string();
        let path = format!("/v1/kv/b/{value}");
        let put =
            HttpRequest { body: value.clone().into(), ..HttpRequest::new(Method::PUT, &path) };
        assert_eq!(client.send(&server, put).await.expect("a response").status, 204);
        for _ in 0..8 {
            let read = client.send(&server, HttpRequest::new(Method::GET, &path)).await;
            assert_eq!(read.expect("a response").text(), value);
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Keeps the clients busy until `work` finishes.
async fn run_load_during(server: &str, clients: &[Rc<HttpClient>], work: impl Future<Output = ()>) {
    let (running, mut tasks) = (Rc::new(Cell::new(true)), JoinSet::new());
    for client in clients {
        tasks.spawn_local(write_and_read(client.clone(), server.to_owned(), running.clone()));
    }
    work.await;
    running.set(false);
    tasks.join_all().await;
}

async fn wait_for_packed(cluster: &Cluster, predicate: impl Fn(f64) -> bool) {
    let deadline = Instant::now() + 3 * TIMEOUT;
    while !predicate(cluster.metric(0, "kvasir_connections_packed").await) {
        assert!(Instant::now() < deadline, "{}", cluster.log(0));
        sleep(Duration::from_millis(50)).await;
    }
}

/// Checks that connections are packed under load and return to their original workers when idle.
/// Not all of them move, because the kernel assigned some to the target worker in the first place.
async fn check_pack_and_unpack(cluster: &Cluster, dial: Rc<TlsDialer>) {
    let before = cluster.metric(0, "kvasir_connections_accepted_total").await;
    let clients: Vec<_> =
        (0..CLIENTS).map(|_| Rc::new(HttpClient::new(dial.clone(), TIMEOUT))).collect();
    for _ in 0..2 {
        let work = async {
            wait_for_packed(cluster, |packed| packed >= 4.0).await;
            sleep(Duration::from_millis(300)).await;
        };
        run_load_during(&cluster.nodes[0].http, &clients, work).await;
        wait_for_packed(cluster, |packed| packed == 0.0).await;
    }
    let accepted = cluster.metric(0, "kvasir_connections_accepted_total").await - before;
    assert_eq!(accepted, CLIENTS as f64, "no client had to reconnect");
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn packing_migrates_plain_connections_and_returns_them() {
    run(async {
        let cluster = Cluster::formed(1, 1, &["workers.count=4"]).await;
        check_pack_and_unpack(&cluster, TlsDialer::new(&[&new_ca()])).await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn packing_migrates_tls_connections_and_returns_them() {
    run(async {
        let (ca, mut cluster) = (new_ca(), Cluster::three_on_loopback());
        cluster.set("workers.count=4");
        for node in 0..3 {
            cluster.enable_tls(node);
            cluster.issue_certificate(node, 80, &ca, &[&ca]);
            cluster.set_tls_levels(node, "peers: prefer\nhttp: require\nadmin: prefer\n");
        }
        cluster.start_all().await;
        cluster.form(3, 3).await;
        let dial = TlsDialer::new(&[&ca]);
        dial.set_encrypted(true);
        check_pack_and_unpack(&cluster, dial).await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn packing_can_be_disabled() {
    run(async {
        let cluster = Cluster::formed(1, 1, &["workers.count=4", "workers.pack=false"]).await;
        let clients: Vec<_> = (0..CLIENTS).map(|_| Rc::new(Cluster::new_client())).collect();
        let work = async {
            for _ in 0..30 {
                sleep(Duration::from_millis(100)).await;
                assert_eq!(cluster.metric(0, "kvasir_connections_packed").await, 0.0);
            }
        };
        run_load_during(&cluster.nodes[0].http, &clients, work).await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn packing_does_not_prevent_a_clean_shutdown() {
    run(async {
        let mut cluster = Cluster::formed(1, 1, &["workers.count=4"]).await;
        let mut tasks = JoinSet::new();
        for number in 0..CLIENTS {
            let (client, server) = (Cluster::new_client(), cluster.nodes[0].http.clone());
            tasks.spawn_local(async move {
                let path = format!("/v1/kv/b/{number}");
                while let Ok(response) =
                    client.send(&server, HttpRequest::new(Method::GET, &path)).await
                {
                    assert_eq!(response.status, 404);
                    sleep(Duration::from_millis(10)).await;
                }
            });
        }
        wait_for_packed(&cluster, |packed| packed >= 4.0).await;
        cluster.signal(0, "TERM");
        let ended = tokio::time::timeout(TIMEOUT, tasks.join_all()).await;
        assert!(ended.is_ok(), "clients are still served: {}", cluster.log(0));
        assert_eq!(cluster.wait(0), Some(0), "{}", cluster.log(0));
        assert!(cluster.log(0).contains("stopped cleanly"), "{}", cluster.log(0));
    });
}

/// Counts in a database of its own until the node stops. It pauses while `is_running` is false, for
/// odd databases inside a transaction.
async fn count_over_redis(
    server: String,
    database: usize,
    is_running: Rc<Cell<bool>>,
) -> Option<()> {
    let client = RedisClient::new(Rc::new(TcpDial), TIMEOUT);
    let send = async |line: &str| {
        sleep(Duration::from_millis(10)).await;
        let command = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        client.send(&server, &[command]).await.ok()?.pop()
    };
    send(&format!("SELECT {database}")).await?;
    for count in 1.. {
        let is_queued = !is_running.get() && database % 2 == 1;
        if is_queued {
            send("MULTI").await?;
        }
        let reply = send("INCR count").await?;
        while !is_running.get() && (is_queued || database.is_multiple_of(2)) {
            sleep(Duration::from_millis(10)).await;
        }
        match is_queued {
            true => assert_eq!(send("EXEC").await?, Reply::Array(vec![Reply::Number(count)])),
            false => assert_eq!(reply, Reply::Number(count)),
        }
    }
    None
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn packing_migrates_redis_sessions_and_returns_them() {
    run(async {
        let mut cluster = Cluster::formed_for_redis(1, 1, &["workers.count=4"]).await;
        let (is_running, mut tasks) = (Rc::new(Cell::new(true)), JoinSet::new());
        for database in 0..16 {
            tasks.spawn_local(count_over_redis(
                cluster.redis_servers().remove(0),
                database,
                is_running.clone(),
            ));
        }
        for is_busy in [true, false, true] {
            is_running.set(is_busy);
            wait_for_packed(&cluster, |packed| if is_busy { packed >= 4.0 } else { packed == 0.0 })
                .await;
            sleep(Duration::from_millis(300)).await;
        }
        assert!(tasks.try_join_next().is_none(), "a client has failed");
        cluster.signal(0, "TERM");
        assert_eq!(cluster.wait(0), Some(0), "{}", cluster.log(0));
        assert!(cluster.log(0).contains("stopped cleanly"), "{}", cluster.log(0));
    });
}
