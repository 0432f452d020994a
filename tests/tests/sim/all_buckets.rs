//! Listing all buckets, with the hash ring divided into parts. Together the parts contain each key
//! exactly once, and a part's ETag shows whether it has changed.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::HttpClient;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};
use serde_json::Value;
use tokio::time::sleep;

const PARTS: usize = 8;

async fn send(
    http: &HttpClient,
    server: &str,
    method: Method,
    path: &str,
    body: &str,
) -> HttpResponse {
    let mut request = HttpRequest::new(method, path);
    request.body = body.as_bytes().to_vec().into();
    http.send(server, request).await.expect("a response")
}

/// Pages through one part of the ring. Returns its (bucket, key) pairs and its ETag.
async fn list_part(
    http: &HttpClient,
    servers: &[String],
    part: usize,
) -> (Vec<(String, String)>, Option<String>) {
    let (mut keys, mut cursor, mut etag) = (Vec::new(), String::new(), None);
    for server in servers.iter().cycle() {
        let path = format!("/v1/kv?part={part}/{PARTS}&limit=7&values=true&timeout=5s{cursor}");
        let response = send(http, server, Method::GET, &path, "").await;
        assert_eq!(response.status, 200, "{}", response.text());
        let page: Value = serde_json::from_slice(&response.body).expect("JSON");
        if cursor.is_empty() {
            etag = response.header("etag").map(str::to_owned);
        }
        for key in page["keys"].as_array().expect("keys") {
            let name = |field: &str| key[field].as_str().expect("a name").to_owned();
            assert_eq!(key["values"].as_array().expect("values").len(), 1);
            keys.push((name("bucket"), name("key")));
        }
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    (keys, etag)
}

async fn is_unchanged(http: &HttpClient, server: &str, part: usize, etag: &str) -> bool {
    let mut request = HttpRequest::new(Method::GET, format!("/v1/kv?part={part}/{PARTS}&limit=1"));
    request.headers.push(("if-none-match", etag.to_owned()));
    match http.send(server, request).await.expect("a response").status {
        304 => true,
        200 => false,
        other => panic!("{other}"),
    }
}

#[test]
fn ring_parts_list_each_key_once_and_detect_changes() {
    run(async {
        let mut sim = Sim::formed(71, 5, 3, &["storage.memtable_bytes=64KiB"]).await;
        let (http, servers) = (sim.client(Duration::from_secs(20)), sim.servers());
        let mut written = BTreeMap::new();
        for number in 0..200 {
            let (bucket, key) = (["a", "b", "bb", "c"][number % 4], format!("k/{}", number / 4));
            let path = format!("/v1/kv/{bucket}/{key}?w=all");
            assert_eq!(
                send(&http, &servers[number % 5], Method::PUT, &path, "v").await.status,
                204
            );
            written.insert((bucket.to_owned(), key), 1);
        }
        let deleted = send(&http, &servers[0], Method::DELETE, "/v1/kv/bb/k/7", "").await;
        assert_eq!(deleted.status, 204);
        written.remove(&("bb".to_owned(), "k/7".to_owned()));
        sleep(Duration::from_secs(1)).await;
        sim.crash(3, Crash::DropAll).await;
        let live_servers: Vec<String> = [0, 1, 2, 4].map(|host| servers[host].clone()).to_vec();
        let (mut found, mut etags) = (BTreeMap::new(), Vec::new());
        for number in 0..PARTS {
            let (keys, etag) = list_part(&http, &live_servers, number).await;
            keys.into_iter().for_each(|key| *found.entry(key).or_insert(0) += 1);
            etags.push(etag.expect("two owners of three agree"));
        }
        assert_eq!(found, written);
        for (number, etag) in etags.iter().enumerate() {
            assert!(
                is_unchanged(&http, &live_servers[number % 4], number, etag).await,
                "part {number}"
            );
        }
        let put =
            send(&http, &live_servers[0], Method::PUT, "/v1/kv/bb/k/7?w=quorum", "again").await;
        assert_eq!(put.status, 204);
        sleep(Duration::from_secs(1)).await;
        let mut changed = 0;
        for (number, etag) in etags.iter().enumerate() {
            changed +=
                usize::from(!is_unchanged(&http, &live_servers[number % 4], number, etag).await);
        }
        assert_eq!(changed, 1, "only the key's part has changed");
    });
}
