//! Thousands of watchers on one real node, while an owner is killed and partitions move.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt};
use hyper::Method;
use kvasir_tests::load::http::Ask;
use kvasir_tests::load::{HttpClient, TcpDial};
use kvasir_tests::process::{Cluster, PATIENCE, run};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::scale::until_heard;

const WATCHERS: usize = 5_000;
const KEYS: usize = 1_000;
/// Well below the wait of a minute, so that no watcher is saved by its last read.
const TOLD_WITHIN: Duration = Duration::from_secs(20);
/// What a watcher may cost the node, with its connection.
const WATCHER_BYTES: u64 = 64 << 10;
const CONTEXT: &str = "x-kvasir-context";

/// Follows a key for ever, and keeps the number in it in `newest`.
async fn follow(server: String, key: usize, newest: Rc<Cell<u32>>) {
    let (client, mut context) = (HttpClient::new(Rc::new(TcpDial), 2 * PATIENCE), None);
    loop {
        let mut ask = Ask::new(Method::GET, format!("/v1/kv/b/{key}?wait=60s"));
        ask.headers.extend(context.clone().map(|context| (CONTEXT, context)));
        match client.ask(&server, ask).await.expect("the node of the watchers stays up") {
            answer if answer.status >= 500 => sleep(Duration::from_millis(100)).await,
            answer if answer.status == 304 => {}
            answer => {
                let number = answer.text().parse().unwrap_or_else(|_| panic!("{answer:?}"));
                assert!(newest.replace(number) <= number, "key {key} went back to {number}");
                context = answer.header(CONTEXT).map(str::to_string);
            }
        }
    }
}

async fn write_all(cluster: &Cluster, number: u32) {
    let put = async |key: usize| {
        let until = Instant::now() + PATIENCE;
        let put = || Ask {
            body: number.to_string().into(),
            ..Ask::new(Method::PUT, format!("/v1/kv/b/{key}"))
        };
        while cluster.ask(0, put()).await.expect("an answer").status != 204 {
            assert!(Instant::now() < until, "key {key} cannot be written");
            sleep(Duration::from_millis(100)).await;
        }
    };
    stream::iter(0..KEYS).for_each_concurrent(16, put).await;
}

async fn until_all_have(watchers: &[Rc<Cell<u32>>], number: u32) {
    let began = Instant::now();
    while let behind @ 1.. = watchers.iter().filter(|newest| newest.get() < number).count() {
        assert!(began.elapsed() < TOLD_WITHIN, "{behind} watchers have not reached {number}");
        sleep(Duration::from_millis(10)).await;
    }
    println!("all watchers had {number} {:.1?} after its last write", began.elapsed());
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn five_thousand_watchers_reach_the_newest_value_through_a_kill_and_a_join() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the hard limit");
    run(async {
        let mut cluster = Cluster::start(6, &[]).await;
        cluster.form(5, 3).await;
        let settings = r#"{"mode": "lastWriteWins", "sloppy": false}"#.into();
        let made =
            cluster.ask(0, Ask { body: settings, ..Ask::new(Method::PUT, "/v1/buckets/b") }).await;
        assert_eq!(made.expect("an answer").status, 200);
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
        until_all_have(&watchers, 1).await;
        let joiner = cluster.id(5).await;
        until_heard(&cluster, 0, &joiner).await;
        cluster.kill(1);
        write_all(&cluster, 2).await;
        until_all_have(&watchers, 2).await;
        cluster.restart(1).await;
        until_heard(&cluster, 0, &cluster.id(1).await).await;
        let (join, joined) =
            (json!({ "id": "join", "kind": "join", "node": joiner }), Cell::new(false));
        let writing = async {
            let mut number = 2;
            while !joined.get() {
                number += 1;
                write_all(&cluster, number).await;
                until_all_have(&watchers, number).await;
                sleep(Duration::from_secs(2)).await;
            }
            number + 1
        };
        let (last, ()) = tokio::join!(writing, async {
            assert!(cluster.operate(0, join).await["movesDone"].as_u64() > Some(0));
            joined.set(true);
        });
        cluster.kill(2);
        write_all(&cluster, last).await;
        until_all_have(&watchers, last).await;
        let grown = cluster.resident_bytes(0).saturating_sub(before);
        println!("{} bytes of memory for each watcher", grown / WATCHERS as u64);
        assert!(grown < WATCHERS as u64 * WATCHER_BYTES, "{grown} bytes");
        assert!(tasks.iter().all(|task| !task.is_finished()), "a watcher has failed");
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn the_command_line_goes_on_at_another_node_when_its_own_stops() {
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
            let until = Instant::now() + PATIENCE;
            while cluster.metric(node, "kvasir_watchers").await < 1.0 {
                assert!(Instant::now() < until, "nobody watches at node {node}");
                sleep(Duration::from_millis(20)).await;
            }
        };
        until_watched(&cluster, 0).await;
        let began = Instant::now();
        cluster.signal(0, "TERM");
        assert!(
            cluster.wait(0) == Some(0) && began.elapsed() < TOLD_WITHIN,
            "a watcher held the node up"
        );
        until_watched(&cluster, 1).await;
        let put = Ask { body: "two\nlines\x1b".into(), ..Ask::new(Method::PUT, "/v1/kv/b/k") };
        assert_eq!(cluster.ask(2, put).await.expect("an answer").status, 204);
        let output = watching.wait_with_output().expect("it ends");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "(not found)\ntwo\\nlines\\u{1b}\n");
    });
}
