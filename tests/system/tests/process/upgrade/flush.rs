//! Counting and flushing databases that the old version filled. That version stored no key counts
//! and does not support clearing a bucket.

use bytes::Bytes;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::Cluster;

use super::clients::redis_client;
use super::eventually;

/// Enough keys that `FLUSHDB` in an upgraded cluster clears the bucket instead of deleting each
/// key.
const KEYS: i64 = 1_100;

/// A Redis database that no other client uses.
#[derive(Clone, Copy, Debug)]
pub struct Database(pub u8);

impl Database {
    pub async fn fill(self, cluster: &Cluster) {
        for first in (0..KEYS).step_by(50) {
            let pairs: Vec<_> = (first..first + 50).map(|key| format!("{key} v")).collect();
            let command = format!("MSET {}", pairs.join(" "));
            self.wait_for_reply(cluster, 0, &command, Reply::Simple("OK".into())).await;
        }
    }

    pub async fn count_and_flush(self, cluster: &Cluster) {
        self.wait_for_reply(cluster, 0, "DBSIZE", Reply::Number(KEYS)).await;
        self.wait_for_reply(cluster, 0, "FLUSHDB", Reply::Simple("OK".into())).await;
        self.wait_for_reply(cluster, 0, "SET 0 again", Reply::Simple("OK".into())).await;
        for node in [0, cluster.nodes.len() - 1] {
            self.wait_for_reply(cluster, node, "EXISTS 1 500 1099", Reply::Number(0)).await;
            self.wait_for_reply(cluster, node, "GET 0", Reply::Bytes("again".into())).await;
            self.wait_for_reply(cluster, node, "DBSIZE", Reply::Number(1)).await;
        }
    }

    /// Repeats a command until it has the expected reply, since another data center may lag.
    async fn wait_for_reply(self, cluster: &Cluster, node: usize, command: &str, expected: Reply) {
        let sent: [Vec<Bytes>; 2] = [&format!("SELECT {}", self.0), command]
            .map(|line| line.split(' ').map(|word| word.to_string().into()).collect());
        eventually(async || {
            match redis_client().send(&cluster.redis_servers()[node], &sent).await {
                Ok(replies) if replies[1] == expected => Ok(()),
                other => Err(format!("{self:?}: {command} at node {node}: {other:?}")),
            }
        })
        .await;
    }
}
