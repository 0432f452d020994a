//! Thousands of watchers on one real node, while an owner is killed and partitions move.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt};
use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::{HttpClient, TcpDial};
use kvasir_tests::process::{Cluster, TIMEOUT, run};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::process::scale::wait_until_seen_alive;

const WATCHERS: usize = 5_000;
const KEYS: usize = 1_000;
/// Well below a watch's 60 s wait. A watcher that missed its notification would otherwise still
/// pass, because the node reads the key again when the wait ends.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(20);
/// Memory limit for one watcher on the node, including its connection.
const MAX_BYTES_PER_WATCHER: u64 = 64 << 10;
const CONTEXT: &str = "x-kvasir-context";

/// Watches a key forever, and stores its latest numeric value in `newest`.
async fn follow(server: String, key: usize, newest: Rc<Cell<u32>>) {
    let (client, mut context) = (HttpClient::new(Rc::new(TcpDial), 2 * TIMEOUT), None);
    loop {
        let mut request = HttpRequest::new(Method::GET, format!("/v1/kv/b/{key}?wait=60s"));
        request.headers.extend(context.clone().map(|context| (CONTEXT, context)));
        match client.send(&server, request).await.expect("the node of the watchers stays up") {
            response if response.status >= 500 => sleep(Duration::from_millis(100)).await,
            response if response.status == 304 => {}
            response => {
                let number = response.text().parse().unwrap_or_else(|_| panic!("{response:?}"));
                assert!(newest.replace(number) <= number, "key {key} went back to {number}");
                context = response.header(CONTEXT).map(str::to_string);
            }
        }
    }
}

async fn write_all(cluster: &Cluster, number: u32) {
    let put = async |key: usize| {
        let deadline = Instant::now() + TIMEOUT;
        let put = || HttpRequest {
            body: number.to_string().into(),
            ..HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}"))
        };
        while cluster.request(0, put()).await.expect("a response").status != 204 {
            assert!(Instant::now() < deadline, "key {key} cannot be written");
            sleep(Duration::from_millis(100)).await;
        }
    };
    stream::iter(0..KEYS).for_each_concurrent(16, put).await;
}

async fn wait_until_all_have(watchers: &[Rc<Cell<u32>>], number: u32) {
    let started = Instant::now();
    while let behind @ 1.. = watchers.iter().filter(|newest| newest.get() < number).count() {
        assert!(started.elapsed() < NOTIFY_TIMEOUT, "{behind} watchers have not reached {number}");
        sleep(Duration::from_millis(10)).await;
    }
    println!("all watchers had {number} {:.1?} after its last write", started.elapsed());
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn watchers_reach_newest_value_despite_kill_and_join() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the hard limit");
    run(async {
        let mut cluster = Cluster::start(6, &[]).await;
        cluster.form(5, 3).await;
        let settings = r#"{"mode": "lastWriteWins", "sloppy": false}"#.into();
        let created = cluster
            .request(
                0,
                HttpRequest { body: settings, ..HttpRequest::new(Method::PUT, "/v1/buckets/b") },
            )
            .await;
        assert_eq!(created.expect("a response").status, 200);
        write_all(&cluster, 1).await;
        let (before, mut watchers, mut tasks) = (cluster.resident_bytes(0), Vec::new(), Vec::new());
        for number in 0..WATCHERS {
            watchers.push(Rc::default());
            let server = cluster.nodes[0].http.clone();
            tasks.push(spawn_local(follow(server, number % KEYS, Rc::clone(&watchers[number]))));
            if number % 100 == 99 {
                sleep(Duration::from_millis(20)).await;
            }
        }
        wait_until_all_have(&watchers, 1).await;
        let joiner = cluster.id(5).await;
        wait_until_seen_alive(&cluster, 0, &joiner).await;
        cluster.kill(1);
        write_all(&cluster, 2).await;
        wait_until_all_have(&watchers, 2).await;
        cluster.restart(1).await;
        wait_until_seen_alive(&cluster, 0, &cluster.id(1).await).await;
        let (join, joined) =
            (json!({ "id": "join", "kind": "join", "node": joiner }), Cell::new(false));
        let writing = async {
            let mut number = 2;
            while !joined.get() {
                number += 1;
                write_all(&cluster, number).await;
                wait_until_all_have(&watchers, number).await;
                sleep(Duration::from_secs(2)).await;
            }
            number + 1
        };
        let (last, ()) = tokio::join!(writing, async {
            assert!(cluster.run_operation(0, join).await["movesDone"].as_u64() > Some(0));
            joined.set(true);
        });
        cluster.kill(2);
        write_all(&cluster, last).await;
        wait_until_all_have(&watchers, last).await;
        let grown = cluster.resident_bytes(0).saturating_sub(before);
        println!("{} bytes of memory for each watcher", grown / WATCHERS as u64);
        assert!(grown < WATCHERS as u64 * MAX_BYTES_PER_WATCHER, "{grown} bytes");
        assert!(tasks.iter().all(|task| !task.is_finished()), "a watcher has failed");
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn cli_watch_fails_over_when_its_node_stops() {
    run(async {
        let mut cluster = Cluster::formed(3, 3, &["node.grace=60s"]).await;
        let arguments = ["watch", "b", "k", "--count", "2", "--server", &cluster.urls(0)];
        let mut command = std::process::Command::new(kvasir_tests::process::binary());
        let watching = command
            .args(arguments)
            .stdout(std::process::Stdio::piped())
            .spawn()
            .expect("it starts");
        let until_watched = async |cluster: &Cluster, node| {
            let deadline = Instant::now() + TIMEOUT;
            while cluster.metric(node, "kvasir_watchers").await < 1.0 {
                assert!(Instant::now() < deadline, "no watcher on node {node}");
                sleep(Duration::from_millis(20)).await;
            }
        };
        until_watched(&cluster, 0).await;
        let started = Instant::now();
        cluster.signal(0, "TERM");
        assert!(
            cluster.wait(0) == Some(0) && started.elapsed() < NOTIFY_TIMEOUT,
            "a watcher held the node up"
        );
        until_watched(&cluster, 1).await;
        let put = HttpRequest {
            body: "two\nlines\x1b".into(),
            ..HttpRequest::new(Method::PUT, "/v1/kv/b/k")
        };
        assert_eq!(cluster.request(2, put).await.expect("a response").status, 204);
        let output = watching.wait_with_output().expect("it ends");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "(not found)\ntwo\\nlines\\u{1b}\n");
    });
}
