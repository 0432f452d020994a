//! Atomic operations cannot be turned on beside a node of 0.6, stay off after the upgrade, and then work on what it stored.

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use kvasir_tests::load::http::Ask;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::Cluster;
use serde_json::json;

use super::clients::redis_client;
use super::{declare, eventually};

const DATABASE: &str = "10";
const BUCKET: &str = "redis-10";
const SCRIPT: &[&str] = &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "count"];

pub async fn ask(cluster: &Cluster, node: usize, words: &[&str]) -> Reply {
    let sent = [&["SELECT", DATABASE], words]
        .map(|words| Vec::from_iter(words.iter().map(|word| Bytes::from(word.to_string()))));
    eventually(async || {
        match redis_client()
            .ask(&cluster.redis_servers()[node], &sent)
            .await
            .map(|mut replies| replies.remove(1))
        {
            Ok(Reply::Error(why)) if why.starts_with("TRYAGAIN") => Err(why),
            reply => Ok(reply.expect("a reply")),
        }
    })
    .await
}

/// While all nodes are old.
pub async fn fill(cluster: &Cluster) {
    declare(cluster, BUCKET, &json!({ "mode": "redis", "sloppy": false })).await;
    assert_eq!(ask(cluster, 0, &["INCRBY", "count", "100"]).await, Reply::Number(100));
}

/// While node 0 is new and others are old.
pub async fn assert_refused(cluster: &Cluster) {
    let mut change = Ask::new(Method::PUT, format!("/v1/buckets/{BUCKET}"));
    change.body = r#"{"atomic": "conditional"}"#.into();
    let answer = cluster.ask(0, change).await.expect("a response");
    assert!(answer.status >= 400 && answer.text().contains("needs 0.7 or newer"), "{answer:?}");
    assert_eq!(ask(cluster, 0, &["SETNX", "lock", "old"]).await, Reply::Number(1));
}

/// When all nodes are new.
pub async fn turn_on(cluster: &Cluster) {
    let refused = ask(cluster, 0, SCRIPT).await;
    assert!(
        matches!(&refused, Reply::Error(why) if why.contains("--atomic conditional")),
        "{refused:?}"
    );
    declare(cluster, BUCKET, &json!({ "atomic": "conditional" })).await;
    assert_eq!(ask(cluster, 1, &["GETDEL", "lock"]).await, Reply::Bytes("old".into()));
}

/// On what the old version stored.
pub async fn assert_works(cluster: &Cluster) {
    let nodes = cluster.nodes.len();
    let counts = join_all((0..nodes).map(|node| ask(cluster, node, SCRIPT))).await;
    assert!(
        (101..=100 + nodes as i64).all(|count| counts.contains(&Reply::Number(count))),
        "{counts:?}"
    );
}
