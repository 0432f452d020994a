//! Connections move between the threads of a real node, plain and encrypted, and their clients see nothing of it.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::load::HttpClient;
use kvasir_tests::load::http::Ask;
use kvasir_tests::process::secured::{SecuredDial, authority};
use kvasir_tests::process::{Cluster, PATIENCE, run};
use tokio::task::JoinSet;
use tokio::time::sleep;

const CLIENTS: usize = 24;

/// Writes values and reads them back until it is told to stop.
async fn write_and_read(client: Rc<HttpClient>, server: String, going: Rc<Cell<bool>>) {
    static WRITTEN: AtomicU64 = AtomicU64::new(0);
    while going.get() {
        let value = WRITTEN.fetch_add(1, Relaxed).to_string();
        let path = format!("/v1/kv/b/{value}");
        let put = Ask { body: value.clone().into(), ..Ask::new(Method::PUT, &path) };
        assert_eq!(client.ask(&server, put).await.expect("an answer").status, 204);
        for _ in 0..8 {
            let read = client.ask(&server, Ask::new(Method::GET, &path)).await;
            assert_eq!(read.expect("an answer").text(), value);
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Keeps the clients busy for as long as `watch` takes.
async fn busy(server: &str, clients: &[Rc<HttpClient>], watch: impl Future<Output = ()>) {
    let (going, mut tasks) = (Rc::new(Cell::new(true)), JoinSet::new());
    for client in clients {
        tasks.spawn_local(write_and_read(client.clone(), server.to_owned(), going.clone()));
    }
    watch.await;
    going.set(false);
    tasks.join_all().await;
}

async fn until_packed(cluster: &Cluster, wanted: impl Fn(f64) -> bool) {
    let until = Instant::now() + 3 * PATIENCE;
    while !wanted(cluster.metric(0, "kvasir_connections_packed").await) {
        assert!(Instant::now() < until, "{}", cluster.log(0));
        sleep(Duration::from_millis(50)).await;
    }
}

/// Some connections stay where they are: the kernel gave them to the host.
async fn go_there_and_back(cluster: &Cluster, dial: Rc<SecuredDial>) {
    let before = cluster.metric(0, "kvasir_connections_accepted_total").await;
    let clients: Vec<_> =
        (0..CLIENTS).map(|_| Rc::new(HttpClient::new(dial.clone(), PATIENCE))).collect();
    for _ in 0..2 {
        let watch = async {
            until_packed(cluster, |guests| guests >= 4.0).await;
            sleep(Duration::from_millis(300)).await;
        };
        busy(&cluster.nodes[0].http, &clients, watch).await;
        until_packed(cluster, |guests| guests == 0.0).await;
    }
    let accepted = cluster.metric(0, "kvasir_connections_accepted_total").await - before;
    assert_eq!(accepted, CLIENTS as f64, "nobody had to connect again");
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn plain_connections_are_packed_and_go_home() {
    run(async {
        let cluster = Cluster::formed(1, 1, &["workers.count=4"]).await;
        go_there_and_back(&cluster, SecuredDial::new(&[&authority()])).await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn so_are_encrypted_ones() {
    run(async {
        let (ca, mut cluster) = (authority(), Cluster::on_three());
        cluster.set("workers.count=4");
        for node in 0..3 {
            cluster.secure(node);
            cluster.certify(node, 80, &ca, &[&ca]);
            cluster.turn(node, "peers: prefer\nhttp: require\nadmin: prefer\n");
        }
        cluster.start_all().await;
        cluster.form(3, 3).await;
        let dial = SecuredDial::new(&[&ca]);
        dial.encrypt(true);
        go_there_and_back(&cluster, dial).await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn none_is_packed_where_that_is_turned_off() {
    run(async {
        let cluster = Cluster::formed(1, 1, &["workers.count=4", "workers.pack=false"]).await;
        let clients: Vec<_> = (0..CLIENTS).map(|_| Rc::new(Cluster::another_client())).collect();
        let watch = async {
            for _ in 0..30 {
                sleep(Duration::from_millis(100)).await;
                assert_eq!(cluster.metric(0, "kvasir_connections_packed").await, 0.0);
            }
        };
        busy(&cluster.nodes[0].http, &clients, watch).await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn a_node_with_packed_connections_stops_in_good_order() {
    run(async {
        let mut cluster = Cluster::formed(1, 1, &["workers.count=4"]).await;
        let mut tasks = JoinSet::new();
        for number in 0..CLIENTS {
            let (client, server) = (Cluster::another_client(), cluster.nodes[0].http.clone());
            tasks.spawn_local(async move {
                let path = format!("/v1/kv/b/{number}");
                while let Ok(answer) = client.ask(&server, Ask::new(Method::GET, &path)).await {
                    assert_eq!(answer.status, 404);
                    sleep(Duration::from_millis(10)).await;
                }
            });
        }
        until_packed(&cluster, |guests| guests >= 4.0).await;
        cluster.signal(0, "TERM");
        let ended = tokio::time::timeout(PATIENCE, tasks.join_all()).await;
        assert!(ended.is_ok(), "clients are still served: {}", cluster.log(0));
        assert_eq!(cluster.wait(0), Some(0), "{}", cluster.log(0));
        assert!(cluster.log(0).contains("stopped cleanly"), "{}", cluster.log(0));
    });
}
