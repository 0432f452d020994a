//! How a node reacts to its environment: a volume from another cluster, a changed token file, and a
//! shutdown that load balancers must notice in advance.

use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::process::{Cluster, TIMEOUT, run};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Calls `poll` until it returns a value. Panics on timeout.
async fn wait_for<T>(description: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(Instant::now() < deadline, "{description} did not happen in time");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn has_metric_line(cluster: &Cluster, node: usize, expected: &str) -> bool {
    let page = cluster.admin(node, Method::GET, "/metrics", None).await.expect("a response");
    page.text().lines().any(|line| line == expected)
}

/// Longer than sent data may stay unacknowledged on a peer connection. That limit must not apply to
/// clients.
const PAUSE: Duration = Duration::from_secs(13);

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn client_may_pause_while_reading_a_large_value() {
    run(async {
        let cluster = Cluster::formed(1, 1, &[]).await;
        let mut put = HttpRequest::new(Method::PUT, "/v1/kv/b/large".to_string());
        put.body = vec![b'v'; 1_000_000].into();
        assert_eq!(cluster.request(0, put).await.expect("a response").status, 204);
        let mut client = TcpStream::connect(&cluster.nodes[0].http).await.expect("a connection");
        let request = b"GET /v1/kv/b/large HTTP/1.1\r\nHost: b\r\nConnection: close\r\n\r\n";
        client.write_all(request).await.expect("a request");
        let mut response = vec![0; 1_000];
        client.read_exact(&mut response).await.expect("its beginning");
        tokio::time::sleep(PAUSE).await;
        client.read_to_end(&mut response).await.expect("the rest");
        assert!(response.len() > 1_000_000, "{} bytes came", response.len());
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn foreign_volume_is_rejected_and_does_not_serve() {
    run(async {
        let mut ours = Cluster::formed(3, 3, &[]).await;
        let seeds: Vec<String> = ours.nodes.iter().map(|node| node.peer.clone()).collect();
        let seeds = format!("node.seeds={}", serde_json::to_string(&seeds).expect("strings"));
        // Form a separate cluster, then restart its node with the first cluster's seeds.
        let mut theirs = Cluster::formed(1, 1, &[]).await;
        let their_id = theirs.document(0).await["document"]["clusterId"].clone();
        let our_id = ours.document(0).await["document"]["clusterId"].clone();
        theirs.signal(0, "TERM");
        assert_eq!(theirs.wait(0), Some(0), "{}", theirs.log(0));
        theirs.set(&seeds);
        theirs.restart_until_live(0).await;
        let message = wait_for("a refusal", async || {
            let ready = theirs.admin(0, Method::GET, "/readyz", None).await.expect("a response");
            (ready.status == 503 && ready.text().contains("belongs to cluster"))
                .then(|| ready.text().to_string())
        })
        .await;
        for id in [&their_id, &our_id] {
            assert!(message.contains(id.as_str().expect("an id")), "{message}");
        }
        assert!(
            has_metric_line(&theirs, 0, r#"kvasir_node_unfit{reason="other_cluster"} 1"#).await
        );
        let read = theirs
            .request(0, HttpRequest::new(Method::GET, "/v1/kv/b/k?r=one"))
            .await
            .expect("a response");
        assert_eq!(read.status, 503, "{}", read.text());
        // The contacted cluster counts the rejection and keeps running.
        wait_for("a count", async || {
            let zero_count = r#"kvasir_peer_goodbyes_total{reason="other_cluster"} 0"#;
            let mut counted = false;
            for node in 0..3 {
                counted |= !self::has_metric_line(&ours, node, zero_count).await;
            }
            counted.then_some(())
        })
        .await;
        for node in 0..3 {
            ours.wait_until_ready(node).await;
            assert_eq!(ours.document(node).await["epoch"], 1);
        }
        // The node cannot be used to form a new cluster either.
        let init = json!({ "clusterName": "x", "replication": {"dc1": 1}, "nodes": [theirs.nodes[0].peer] });
        let (status, refused) = ours.json(0, Method::POST, "/v1/cluster/init", Some(init)).await;
        assert_eq!((status, &refused["code"]), (409, &json!("already_formed")), "{refused}");
        ours.kill(0);
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn init_fails_on_a_node_that_discovered_a_cluster() {
    run(async {
        let cluster = Cluster::start(4, &[]).await;
        cluster.form(3, 3).await;
        let id = cluster.document(0).await["document"]["clusterId"].clone();
        let id = id.as_str().expect("an id").to_string();
        let unformed_peer = cluster.nodes[3].peer.clone();
        let init =
            json!({ "clusterName": "second", "replication": {"dc1": 1}, "nodes": [unformed_peer] });
        wait_for("discovery of the cluster", async || {
            let ready = cluster.admin(3, Method::GET, "/readyz", None).await.expect("a response");
            assert_eq!(ready.status, 503, "{}", ready.text());
            ready.text().contains("not a member").then_some(())
        })
        .await;
        let refused = wait_for("a refusal that names the cluster", async || {
            let (status, response) =
                cluster.json(3, Method::POST, "/v1/cluster/init", Some(init.clone())).await;
            assert_eq!((status, &response["code"]), (503, &json!("nodes_not_ready")), "{response}");
            let all = response["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3);
            let named = response["detail"].as_str().is_some_and(|detail| detail.contains(&id));
            (all && named).then_some(response)
        })
        .await;
        assert!(refused["hint"].is_string(), "{refused}");
        let warned = cluster.log(3).matches("rejected a cluster document").count();
        assert!(warned <= 1, "fetched again and again: {warned} times");
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn shutdown_reports_not_ready_before_exiting() {
    run(async {
        let mut cluster = Cluster::formed(1, 1, &["node.drain_delay=3s"]).await;
        let mut put = HttpRequest::new(Method::PUT, "/v1/kv/b/k");
        put.body = "v".into();
        assert_eq!(cluster.request(0, put.clone()).await.expect("a response").status, 204);
        cluster.signal(0, "TERM");
        let readiness = wait_for("not ready", async || {
            let ready = cluster.admin(0, Method::GET, "/readyz", None).await.expect("a response");
            (ready.status == 503).then(|| ready.text().to_string())
        })
        .await;
        assert!(readiness.contains("not_draining"), "{readiness}");
        // Clients that have not noticed the shutdown are still served, even on new connections.
        for _ in 0..5 {
            assert_eq!(cluster.request(0, put.clone()).await.expect("a response").status, 204);
        }
        assert_eq!(cluster.wait(0), Some(0), "{}", cluster.log(0));
        assert!(cluster.log(0).contains("stopped cleanly"), "{}", cluster.log(0));
        let lines = cluster.log(0);
        for line in lines.lines() {
            let parsed: Result<Value, _> = serde_json::from_str(line);
            assert!(parsed.is_ok_and(|v| v["level"].is_string()), "not JSON: {line}");
        }
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn admin_token_file_reloads_without_a_restart() {
    run(async {
        let mut cluster = Cluster::formed(1, 1, &[]).await;
        let file = cluster.dir().join("token");
        std::fs::write(&file, "first\n").expect("written");
        cluster.kill(0);
        let port = cluster.nodes[0].admin.rsplit_once(':').expect("a port").1.to_string();
        cluster.set("node.advertise=127.0.0.1");
        cluster.set(&format!("admin.listen=0.0.0.0:{port}"));
        cluster.set(&format!("admin.token_file={}", file.display()));
        cluster.restart(0).await;
        let read = async |token: Option<&str>| {
            let mut request = HttpRequest::new(Method::GET, "/v1/replica/b/k");
            request.headers.extend(token.map(|token| ("authorization", format!("Bearer {token}"))));
            let admin = cluster.nodes[0].admin.clone();
            cluster.client().send(&admin, request).await.expect("a response").status
        };
        assert_eq!((read(None).await, read(Some("first")).await), (401, 200));
        // Replace the file by renaming, as the kubelet does.
        let next = cluster.dir().join("token.next");
        std::fs::write(&next, "second").expect("written");
        std::fs::rename(&next, &file).expect("renamed");
        wait_for("the second token", async || (read(Some("second")).await == 200).then_some(()))
            .await;
        assert_eq!(read(Some("first")).await, 403);
        std::fs::remove_file(&file).expect("removed");
        wait_for("a warning", async || {
            cluster.log(0).contains("keeping the previous").then_some(())
        })
        .await;
        assert_eq!((read(Some("second")).await, read(Some("")).await), (200, 403));
        std::fs::write(&file, " \n").expect("written");
        wait_for("the end of the token", async || {
            (read(Some("second")).await == 403).then_some(())
        })
        .await;
        assert_eq!((read(None).await, read(Some("")).await), (401, 403));
        cluster.kill(0);
        cluster.restart(0).await;
    });
}
