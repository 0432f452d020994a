//! Real nodes on file systems that have no room: a node with a full disk has others store what it is sent, all take
//! deletes to the last, and copies that were missed come by themselves.
//!
//! Needs root on Linux, like the other faults (`faults.rs`).

use std::ffi::OsString;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::load::http::{Answer, Ask};
use kvasir_tests::process::ground::{Ground, NODES};
use kvasir_tests::process::netns::{self, Network, World};
use kvasir_tests::process::run;

const NAME: &str = "full_disks::others_store_what_a_node_has_no_room_for";
const WITHIN: Duration = Duration::from_secs(180);
/// Less than is kept for deletes on these file systems, and plenty for some of them.
const LITTLE: u64 = 8 << 20;

async fn ask(ground: &Ground, node: usize, method: Method, key: &str) -> Answer {
    let level = if method == Method::GET { "r" } else { "w" };
    let path = format!("/v1/kv/full/{key}?{level}=quorum&sloppy=false&timeout=5s");
    let mut ask = Ask::new(method, path);
    if ask.method == Method::PUT {
        ask.body = format!("value of {key}").into();
    }
    ground.cluster.ask(node, ask).await.expect("an answer")
}

/// Waits until a node says that its disk is full, or is no more.
async fn until_full(ground: &Ground, node: usize, full: f64) {
    let until = Instant::now() + Duration::from_secs(30);
    while ground.cluster.metric(node, "kvasir_disk_full").await != full {
        assert!(Instant::now() < until, "node {node} never says that its disk is full: {full}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until a node has heard from the others that one of them stores no more values.
async fn until_degraded(ground: &Ground, node: usize) {
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        let (_, status) = ground.cluster.json(node, Method::GET, "/v1/status", None).await;
        if status["safety"]["verdict"] == "degraded" {
            break;
        }
        assert!(Instant::now() < until, "node {node} never hears of the full disk: {status}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn story() {
    let network = Rc::new(Network::make(NODES).unwrap_or_else(|why| panic!("no network: {why:?}")));
    let ground = Ground::make(network).await.unwrap_or_else(|why| panic!("no ground: {why:?}"));
    for number in 0..NODES {
        assert_eq!(ask(&ground, number, Method::PUT, &format!("old-{number}")).await.status, 204);
    }
    ground.fill(0).unwrap_or_else(|why| panic!("{why:?}"));
    // At once, before the node can know that there is no room.
    let keys: Vec<String> = (0..30).map(|number| format!("new-{number}")).collect();
    for key in &keys {
        let stored = ask(&ground, 0, Method::PUT, key).await;
        assert_eq!(stored.status, 204, "{key}: {}", stored.text());
    }
    until_full(&ground, 0, 1.0).await;
    let ready = ground.cluster.admin(0, Method::GET, "/readyz", None).await.expect("an answer");
    assert!(ready.status == 200 && ready.text().contains("the disk is full"), "{}", ready.text());
    until_degraded(&ground, 1).await;
    assert_eq!(ask(&ground, 0, Method::DELETE, "old-0").await.status, 204);
    assert_eq!(ask(&ground, 1, Method::GET, "old-0").await.status, 404);

    ground.empty(0);
    (0..NODES)
        .for_each(|node| ground.fill_but(node, LITTLE).unwrap_or_else(|why| panic!("{why:?}")));
    for node in 0..NODES {
        until_full(&ground, node, 1.0).await;
    }
    for (node, key) in (1..NODES).map(|node| (node, format!("old-{node}"))) {
        let refused = ask(&ground, node, Method::PUT, "more").await;
        assert_eq!(refused.status, 507, "{}", refused.text());
        assert_eq!(ask(&ground, node, Method::DELETE, &key).await.status, 204, "{key}");
        assert_eq!(ask(&ground, 0, Method::GET, &key).await.status, 404, "{key}");
        let read = ask(&ground, node, Method::GET, &keys[node]).await;
        assert_eq!((read.status, read.text()), (200, format!("value of {}", keys[node])));
    }

    (0..NODES).for_each(|node| ground.empty(node));
    until_full(&ground, 0, 0.0).await;
    let until = Instant::now() + Duration::from_secs(60);
    for key in &keys {
        loop {
            let held = ground.cluster.replica(0, "full", key.as_bytes()).await;
            if held["owner"] == false || held["found"] == true {
                break;
            }
            assert!(Instant::now() < until, "node 0 still lacks {key}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

#[test]
#[ignore = "needs root on Linux: tests/run root"]
fn others_store_what_a_node_has_no_room_for() {
    let words = ["--exact", NAME, "--include-ignored", "--nocapture"].map(OsString::from);
    match netns::enter(&words, WITHIN) {
        Ok(World::Inside) => run(story()),
        Ok(World::Outside(status)) => assert!(status.success(), "the run ended with {status}"),
        Err(why) => panic!("cannot create namespaces: {}", why.0),
    }
}
