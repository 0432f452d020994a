//! Keys keep the TTLs that an old version gave them, and new nodes write nothing that old ones cannot read.

use std::time::Duration;

use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::Cluster;

use super::atomic::ask;

/// In Unix seconds.
const DISTANT: i64 = 8_000_000_000;
/// A write, with `#` for its key and `@` for a member, and a command that counts what it has written.
const TYPES: [(&str, &str); 4] = [
    ("APPEND # x", "STRLEN #"),
    ("INCR #", "INCRBY # 0"),
    ("HINCRBY # n 1", "HINCRBY # n 0"),
    ("SADD # @", "SCARD #"),
];

/// Sends a command for the key of each type.
async fn each(
    cluster: &Cluster,
    node: usize,
    prefix: &str,
    command: impl Fn(usize) -> String,
) -> Vec<Reply> {
    let mut replies = Vec::new();
    for kind in 0..TYPES.len() {
        let line = command(kind).replace('#', &format!("{prefix}{kind}"));
        replies.push(ask(cluster, node, &Vec::from_iter(line.split(' '))).await);
    }
    replies
}

async fn add(cluster: &Cluster, node: usize, prefix: &str, member: &str) {
    each(cluster, node, prefix, |kind| TYPES[kind].0.replace('@', member)).await;
}

async fn expire(cluster: &Cluster, node: usize, prefix: &str, command: &str) {
    let replies = each(cluster, node, prefix, |_| command.to_string()).await;
    assert_eq!(replies, vec![Reply::Number(1); TYPES.len()], "{prefix}: {command}");
}

async fn assert_holds(cluster: &Cluster, node: usize, prefix: &str, writes: i64, expiry: i64) {
    let expiries = each(cluster, node, prefix, |_| "EXPIRETIME #".to_string()).await;
    assert_eq!(expiries, vec![Reply::Number(expiry); TYPES.len()], "{prefix} on node {node}");
    let counts = each(cluster, node, prefix, |kind| TYPES[kind].1.to_string()).await;
    assert_eq!(counts, vec![Reply::Number(writes); TYPES.len()], "{prefix} on node {node}");
}

/// While all nodes are old. The first TTL of the lasting keys is over by the upgrade.
pub async fn fill(cluster: &Cluster) {
    for prefix in ["lasting", "expired"] {
        add(cluster, 0, prefix, "a").await;
        expire(cluster, 0, prefix, "EXPIRE # 3").await;
    }
    expire(cluster, 1, "lasting", &format!("EXPIREAT # {DISTANT}")).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
}

/// While node 0 is new and the last one is old.
pub async fn extend_beside_old_nodes(cluster: &Cluster) {
    assert_holds(cluster, 0, "lasting", 1, DISTANT).await;
    add(cluster, 0, "lasting", "b").await;
    expire(cluster, 0, "lasting", &format!("EXPIREAT # {}", DISTANT + 1)).await;
    assert_holds(cluster, cluster.nodes.len() - 1, "lasting", 2, DISTANT + 1).await;
}

/// When all nodes are new.
pub async fn check(cluster: &Cluster) {
    for (prefix, writes, expiry) in [("lasting", 3, DISTANT + 1), ("expired", 1, -1)] {
        add(cluster, 1, prefix, "c").await;
        assert_holds(cluster, 2, prefix, writes, expiry).await;
    }
}
