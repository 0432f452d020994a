//! Sorted sets and lists are refused until every member can read them.

use hyper::Method;
use kvasir_core::version::collection::MEDIA_TYPE;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::Cluster;

use super::atomic::send_command;

/// Checks a cluster whose node 0 is new, and whose last node is old.
pub async fn assert_refused(cluster: &Cluster) {
    // Several keys, so that node 0 owns some and would forward others.
    for key in (0..16).map(|number| format!("ordered{number}")) {
        for command in [&["ZADD", &key, "1", "a"][..], &["LPUSH", &key, "a"], &["LLEN", &key]] {
            let reply = send_command(cluster, 0, command).await;
            let is_clear = |error: &str| error.contains("until every member runs version 0.8");
            assert!(matches!(&reply, Reply::Error(error) if is_clear(error)), "{reply:?}");
        }
        let mut put = HttpRequest::new(Method::PUT, format!("/v1/kv/redis-0/{key}"));
        put.headers.push(("content-type", MEDIA_TYPE.to_owned()));
        put.body = r#"{"type":"list","value":["a"]}"#.into();
        let response = cluster.request(0, put).await.expect("a response");
        assert_eq!(response.status, 400, "{}", response.text());
        let script = ["EVAL", "return redis.call('ZADD', KEYS[1], 1, 'a')", "1", &key];
        assert!(matches!(send_command(cluster, 0, &script).await, Reply::Error(_)));
        let exists = send_command(cluster, cluster.nodes.len() - 1, &["EXISTS", &key]).await;
        assert_eq!(exists, Reply::Number(0));
    }
}

pub async fn assert_work(cluster: &Cluster) {
    for (count, node) in (1..).zip(cluster.running()) {
        let score = send_command(cluster, node, &["ZINCRBY", "scores", "1", "a"]).await;
        assert_eq!(score, Reply::Bytes(count.to_string().into()));
        let length = send_command(cluster, node, &["LPUSH", "items", "a"]).await;
        assert_eq!(length, Reply::Number(count));
    }
}
