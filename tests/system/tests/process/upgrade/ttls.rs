//! Keys keep the TTLs that an old version gave them, and new nodes write nothing that old ones
//! cannot read.

use std::time::Duration;

use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::Cluster;

use super::atomic::send_command;

/// In Unix seconds.
const DISTANT_EXPIRY: i64 = 8_000_000_000;
/// For each type, a write command and a command that counts its writes. `#` stands for the key and
/// `@` for a set member.
const TYPES: [(&str, &str); 4] = [
    ("APPEND # x", "STRLEN #"),
    ("INCR #", "INCRBY # 0"),
    ("HINCRBY # n 1", "HINCRBY # n 0"),
    ("SADD # @", "SCARD #"),
];

/// Sends a command for the key of each type.
async fn send_for_each_type(
    cluster: &Cluster,
    node: usize,
    prefix: &str,
    command: impl Fn(usize) -> String,
) -> Vec<Reply> {
    let mut replies = Vec::new();
    for kind in 0..TYPES.len() {
        let line = command(kind).replace('#', &format!("{prefix}{kind}"));
        replies.push(send_command(cluster, node, &Vec::from_iter(line.split(' '))).await);
    }
    replies
}

async fn add(cluster: &Cluster, node: usize, prefix: &str, member: &str) {
    send_for_each_type(cluster, node, prefix, |kind| TYPES[kind].0.replace('@', member)).await;
}

async fn expire(cluster: &Cluster, node: usize, prefix: &str, command: &str) {
    let replies = send_for_each_type(cluster, node, prefix, |_| command.to_string()).await;
    assert_eq!(replies, vec![Reply::Number(1); TYPES.len()], "{prefix}: {command}");
}

async fn assert_writes_and_expiry(
    cluster: &Cluster,
    node: usize,
    prefix: &str,
    writes: i64,
    expiry: i64,
) {
    let expiries = send_for_each_type(cluster, node, prefix, |_| "EXPIRETIME #".to_string()).await;
    assert_eq!(expiries, vec![Reply::Number(expiry); TYPES.len()], "{prefix} on node {node}");
    let counts = send_for_each_type(cluster, node, prefix, |kind| TYPES[kind].1.to_string()).await;
    assert_eq!(counts, vec![Reply::Number(writes); TYPES.len()], "{prefix} on node {node}");
}

/// Writes keys with a 3 s TTL while all nodes are old, extends the TTL of the `lasting` keys, and
/// waits for the original TTL to pass.
pub async fn fill(cluster: &Cluster) {
    for prefix in ["lasting", "expired"] {
        add(cluster, 0, prefix, "a").await;
        expire(cluster, 0, prefix, "EXPIRE # 3").await;
    }
    expire(cluster, 1, "lasting", &format!("EXPIREAT # {DISTANT_EXPIRY}")).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
}

/// Extends the TTLs while node 0 is new and the last node is old.
pub async fn extend_in_mixed_cluster(cluster: &Cluster) {
    assert_writes_and_expiry(cluster, 0, "lasting", 1, DISTANT_EXPIRY).await;
    add(cluster, 0, "lasting", "b").await;
    expire(cluster, 0, "lasting", &format!("EXPIREAT # {}", DISTANT_EXPIRY + 1)).await;
    assert_writes_and_expiry(cluster, cluster.nodes.len() - 1, "lasting", 2, DISTANT_EXPIRY + 1)
        .await;
}

/// Checks the values and TTLs when all nodes are new.
pub async fn check(cluster: &Cluster) {
    for (prefix, writes, expiry) in [("lasting", 3, DISTANT_EXPIRY + 1), ("expired", 1, -1)] {
        add(cluster, 1, prefix, "c").await;
        assert_writes_and_expiry(cluster, 2, prefix, writes, expiry).await;
    }
}
