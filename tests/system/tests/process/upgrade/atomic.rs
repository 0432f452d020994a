//! Atomic operations work on the data of an old version.

use bytes::Bytes;
use futures_util::future::join_all;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::Cluster;
use serde_json::json;

use super::clients::redis_client;
use super::{declare_bucket, eventually};

const DATABASE: &str = "10";
pub const BUCKET: &str = "redis-10";
const SCRIPT: &[&str] = &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "count"];

pub async fn send_command(cluster: &Cluster, node: usize, words: &[&str]) -> Reply {
    send_commands(cluster, node, &[words.to_vec()]).await
}

/// Like [`send_command`] for a pipeline, of which it returns the last reply.
pub async fn send_commands(cluster: &Cluster, node: usize, commands: &[Vec<&str>]) -> Reply {
    let to_bytes =
        |words: &Vec<&str>| Vec::from_iter(words.iter().map(|word| Bytes::from(word.to_string())));
    let sent =
        Vec::from_iter([&vec!["SELECT", DATABASE]].into_iter().chain(commands).map(to_bytes));
    eventually(async || {
        match redis_client()
            .send(&cluster.redis_servers()[node], &sent)
            .await
            .map(|mut replies| replies.remove(commands.len()))
        {
            Ok(Reply::Error(error))
                if error.starts_with("TRYAGAIN") || error.starts_with("LOADING") =>
            {
                Err(error)
            }
            reply => Ok(reply.expect("a reply")),
        }
    })
    .await
}

/// Creates the bucket with a counter and a lock. Runs while all nodes are old.
pub async fn fill(cluster: &Cluster) {
    declare_bucket(cluster, BUCKET, &json!({ "mode": "redis", "sloppy": false })).await;
    assert_eq!(send_command(cluster, 0, &["INCRBY", "count", "100"]).await, Reply::Number(100));
    assert_eq!(send_command(cluster, 0, &["SETNX", "lock", "old"]).await, Reply::Number(1));
}

/// Asserts that scripts atomically increment the counter that the old version stored.
pub async fn assert_works(cluster: &Cluster) {
    assert_eq!(send_command(cluster, 1, &["GETDEL", "lock"]).await, Reply::Bytes("old".into()));
    let nodes = cluster.nodes.len();
    let counts = join_all((0..nodes).map(|node| send_command(cluster, node, SCRIPT))).await;
    assert!(
        (101..=100 + nodes as i64).all(|count| counts.contains(&Reply::Number(count))),
        "{counts:?}"
    );
}
