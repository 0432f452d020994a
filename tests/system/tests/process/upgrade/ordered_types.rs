//! Sorted sets and lists work through every node.

use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::Cluster;

use super::atomic::send_command;

pub async fn assert_work(cluster: &Cluster, prefix: &str) {
    let (scores, items) = (format!("{prefix}:scores"), format!("{prefix}:items"));
    for (count, node) in (1..).zip(cluster.running()) {
        let score = send_command(cluster, node, &["ZINCRBY", &scores, "1", "a"]).await;
        assert_eq!(score, Reply::Bytes(count.to_string().into()));
        let length = send_command(cluster, node, &["LPUSH", &items, "a"]).await;
        assert_eq!(length, Reply::Number(count));
    }
}
