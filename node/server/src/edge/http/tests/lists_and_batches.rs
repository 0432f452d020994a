//! Listings and batches over HTTP: formats, limits and errors.

use serde_json::{Value, json};

use super::*;
use crate::edge::stats::Operation;

/// Requests an NDJSON listing and returns its status line and parsed lines.
async fn lines(harness: &Harness, target: &str) -> (String, Vec<Value>) {
    let (mut reader, mut writer) = tokio::io::split(harness.connect());
    // HTTP/1.0 ends a body of unknown length by closing.
    let head = format!("GET {target} HTTP/1.0\r\nAccept: application/x-ndjson\r\n\r\n");
    writer.write_all(head.as_bytes()).await.unwrap();
    let mut all = Vec::new();
    reader.read_to_end(&mut all).await.unwrap();
    let all = String::from_utf8(all).unwrap();
    let (head, body) = all.split_once("\r\n\r\n").unwrap();
    let lines = body.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    (head.lines().next().unwrap().to_owned(), lines)
}

async fn fill(harness: &Harness, keys: usize) {
    for key in 0..keys {
        let target = format!("/v1/kv/b/k/{key:04}");
        assert_eq!(harness.put(&target, "", "milk").await.status, 204);
    }
}

#[test]
fn list_page_is_json_and_cursor_resumes() {
    run(async {
        let harness = Harness::new();
        fill(&harness, 5).await;
        harness.put("/v1/kv/b/%00%ff", "", "raw").await;
        harness.put("/v1/kv/b/k/0001", "", "bread").await;
        harness.request("DELETE", "/v1/kv/b/k/0002", "", b"").await;
        let first = harness.get("/v1/kv/b?limit=3&timeout=2s&r=one&sloppy=false", "").await;
        assert_eq!((first.status, first.header("content-type")), (200, "application/json"));
        assert_eq!(first.header("x-kvasir-replicas"), "2/3");
        let keys = json!([
            { "key_b64": "AP8=", "siblings": 1, "bytes": 3 },
            { "key": "k/0000", "siblings": 1, "bytes": 4 },
            { "key": "k/0001", "siblings": 2, "bytes": 9 },
        ]);
        assert_eq!(first.json()["keys"], keys);
        assert_eq!(first.json()["agreed"], 2);
        let next = first.json()["next"].as_str().unwrap().to_owned();
        let second = harness.get(&format!("/v1/kv/b?limit=3&cursor={next}"), "").await.json();
        assert_eq!((&second["next"], second["keys"].as_array().unwrap().len()), (&Value::Null, 2));
        let requests = harness.memory.lists.borrow();
        assert_eq!((requests[0].sloppy, requests[0].values), (Some(false), false));
        assert_eq!(requests[1].cursor.as_deref(), Some("3"));
        assert_eq!(
            harness.stats.operation(Operation::List).by_class[1]
                .load(std::sync::atomic::Ordering::Relaxed),
            2
        );
    });
}

#[test]
fn listed_values_include_siblings_and_metadata() {
    run(async {
        let harness = Harness::new();
        harness.put("/v1/kv/b/k?ttl=60s", "Content-Type: text/plain\r\n", "milk").await;
        harness.put("/v1/kv/b/k", "", "bread").await;
        let page = harness.get("/v1/kv/b?prefix=k&values=true", "").await.json();
        let values = page["keys"][0]["values"].as_array().unwrap();
        assert_eq!(values.len(), 2);
        let milk = values.iter().find(|value| value["value_b64"] == "bWlsaw==").unwrap();
        assert_eq!(
            (&milk["content_type"], milk["expires_ms"].is_u64()),
            (&json!("text/plain"), true)
        );
    });
}

#[test]
fn list_of_ring_part_names_buckets_and_supports_etags() {
    run(async {
        let harness = Harness::new();
        harness.put("/v1/kv/b/k", "", "milk").await;
        harness.put("/v1/kv/%ff/k", "", "tea").await;
        let page = harness.get("/v1/kv?part=3/4", "").await;
        let keys = json!([
            { "bucket": "b", "key": "k", "siblings": 1, "bytes": 4 },
            { "bucket_b64": "/w==", "key": "k", "siblings": 1, "bytes": 3 },
        ]);
        assert_eq!((&page.json()["keys"], &page.json()["rest_ms"]), (&keys, &json!(0)));
        assert_eq!(harness.memory.lists.borrow()[0].subtree, Subtree { depth: 2, index: 3 });
        let if_none_match = format!("If-None-Match: {}\r\n", page.header("etag"));
        let same = harness.get("/v1/kv?part=3/4", &if_none_match).await;
        assert_eq!((same.status, same.header("etag")), (304, page.header("etag")));
        assert_eq!(
            harness.get("/v1/kv?part=2/4", &if_none_match).await.status,
            200,
            "another part"
        );
        assert_eq!(
            harness.get("/v1/kv?part=3/4&cursor=1", &if_none_match).await.status,
            200,
            "its second page"
        );
        assert_eq!(harness.get("/v1/kv", &if_none_match).await.status, 200, "no part is named");
        harness.put("/v1/kv/b/k", "", "bread").await;
        assert_eq!(harness.get("/v1/kv?part=3/4", &if_none_match).await.status, 200);
    });
}

#[test]
fn list_stream_ends_with_footer_or_error() {
    run(async {
        let harness = Harness::new();
        fill(&harness, 2_500).await;
        let (status, all) = lines(&harness, "/v1/kv/b?prefix=k%2F").await;
        assert!(status.ends_with("200 OK"), "{status}");
        let keys: Vec<&str> = all.iter().filter_map(|line| line["key"].as_str()).collect();
        assert_eq!(keys.len(), 2_500);
        assert!(keys.is_sorted_by(|a, b| a < b));
        let footers = all.iter().filter(|line| line.get("next").is_some()).count();
        assert_eq!((footers, &all[all.len() - 1]["next"]), (3, &Value::Null));
        let (_, some) = lines(&harness, "/v1/kv/b?limit=1500").await;
        assert_eq!(some.len(), 1_502);
        assert_eq!(some[1_501]["next"], "1500");
        let stats = harness.stats.operation(Operation::ListStream);
        assert_eq!(stats.by_class[1].load(std::sync::atomic::Ordering::Relaxed), 2);
        // A failure after the response head is reported as the last line.
        let failing = async {
            tokio::time::sleep(Duration::from_millis(150)).await;
            *harness.memory.failure.borrow_mut() = Some(RequestError::QuorumNotReached {
                acks: 1,
                required: 2,
                shortages: vec![],
                unreachable: Vec::new(),
                may_be_stored: false,
            });
        };
        harness.memory.delay.set(Duration::from_millis(100));
        let ((_, broken), ()) = tokio::join!(lines(&harness, "/v1/kv/b"), failing);
        let last = &broken[broken.len() - 1]["error"];
        assert_eq!((&last["code"], &last["status"]), (&json!("quorum_not_reached"), &json!(503)));
        assert_eq!(broken[broken.len() - 2]["next"], "1000");
        let (status, first) = lines(&harness, "/v1/kv/b").await;
        assert!(status.contains(" 503 ") && first[0]["code"] == "quorum_not_reached", "{status}");
    });
}

#[test]
fn list_stream_stops_when_client_disconnects() {
    run(async {
        let harness = Harness::new();
        fill(&harness, 5_000).await;
        let (mut reader, mut writer) = tokio::io::split(harness.connect());
        let head = "GET /v1/kv/b HTTP/1.1\r\nHost: x\r\nAccept: application/x-ndjson\r\n\r\n";
        writer.write_all(head.as_bytes()).await.unwrap();
        let mut some = [0; 100];
        reader.read_exact(&mut some).await.unwrap();
        let before = harness.memory.lists.borrow().len();
        drop((reader, writer));
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(
            harness.memory.lists.borrow().len() <= before + 2,
            "no pages are fetched after the disconnect"
        );
        // Listing still works, so the aborted stream released its permit.
        assert_eq!(lines(&harness, "/v1/kv/b?limit=1").await.1.len(), 2);
    });
}

#[test]
fn concurrent_lists_are_limited() {
    run(async {
        let harness = Harness::new();
        harness.memory.delay.set(Duration::from_secs(1));
        let many = (0..20).map(|_| harness.get("/v1/kv/b", ""));
        let replies = futures_util::future::join_all(many).await;
        let refused: Vec<&Reply> = replies.iter().filter(|reply| reply.status == 503).collect();
        assert_eq!(refused.len(), 4);
        assert_eq!(
            (refused[0].code().as_str(), refused[0].header("retry-after")),
            ("overloaded", "1")
        );
    });
}

#[test]
fn invalid_list_requests_get_specific_errors() {
    run(async {
        let harness = Harness::new();
        let long = "p".repeat(4_097);
        for (query, status, code) in [
            ("limit=10001", 400, "bad_query_value"),
            ("limit=0", 400, "bad_query_value"),
            (&*format!("prefix={long}"), 400, "bad_query_value"),
            ("prefix=%zz", 400, "bad_query_value"),
            ("values=yes", 400, "bad_query_value"),
            ("start=a", 400, "unknown_query"),
            ("reverse=true", 400, "unknown_query"),
            ("cursor=x&cursor=y", 400, "repeated_query"),
            ("cursor=milk", 400, "bad_cursor"),
        ] {
            let reply = harness.get(&format!("/v1/kv/b?{query}"), "").await;
            assert_eq!((reply.status, &*reply.code()), (status, code), "{query}");
        }
        assert_eq!(harness.put("/v1/kv/b", "", "v").await.code(), "empty_key");
        let name = "b".repeat(256);
        assert_eq!(harness.get(&format!("/v1/kv/{name}"), "").await.code(), "bad_bucket");
    });
}

async fn batch(harness: &Harness, query: &str, body: &str) -> Reply {
    harness.request("POST", &format!("/v1/batch{query}"), "", body.as_bytes()).await
}

#[test]
fn batch_items_succeed_or_fail_independently() {
    run(async {
        let harness = Harness::new();
        harness.put("/v1/kv/b/old", "", "milk").await;
        let body = json!([
            { "op": "put", "bucket": "b", "key": "new", "value": "bread", "content_type": "text/plain" },
            { "op": "get", "bucket": "b", "key": "old" },
            { "op": "get", "bucket": "b", "key": "absent" },
            { "op": "incr", "bucket": "b", "key": "old" },
            { "op": "put", "bucket": "b", "key": "old", "value": "x", "context": "forged" },
            { "op": "delete", "bucket": "b", "key_b64": "b2xk" },
        ]);
        let reply = batch(&harness, "?w=2&timeout=2s", &body.to_string()).await;
        assert_eq!((reply.status, reply.header("content-type")), (200, "application/json"));
        let results = reply.json();
        let statuses: Vec<u64> =
            results.as_array().unwrap().iter().map(|r| r["status"].as_u64().unwrap()).collect();
        assert_eq!(statuses, [204, 200, 404, 400, 400, 204]);
        assert!(results[0]["context"].is_string());
        assert!(results[0]["acks"].as_str().unwrap().contains("durability=group"));
        assert_eq!(results[1]["siblings"][0]["value_b64"], "bWlsaw==");
        assert_eq!(results[1]["replicas"], "2/3");
        assert_eq!(results[2]["code"], "not_found");
        assert_eq!(
            (&results[3]["code"], &results[3]["may_be_stored"]),
            (&json!("bad_item"), &json!(false))
        );
        assert_eq!(results[4]["code"], "bad_context");
        assert_eq!(harness.get("/v1/kv/b/new", "").await.text(), "bread");
        assert_eq!(harness.get("/v1/kv/b/old", "").await.status, 404);
        assert_eq!(
            harness.memory.puts.borrow().last().unwrap().w,
            Some(kvasir_core::quorum::ConsistencyLevel::Exactly(2))
        );
    });
}

#[test]
fn batch_put_accepts_expiry_and_binary_bucket() {
    run(async {
        let harness = Harness::new();
        let (future_ms, past_ms) = (NOW_MS + 60_000, NOW_MS - 60_000);
        let put = |more: Value| {
            let mut item = json!({ "op": "put", "bucket_b64": "/w==", "key": "k", "value": "v" });
            item.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            item
        };
        let body = json!([
            put(json!({ "expires_ms": future_ms })),
            put(json!({ "key": "gone", "expires_ms": past_ms })),
            put(json!({ "expires_ms": 5 })),
            put(json!({ "expires_ms": future_ms, "ttl": "1s" })),
            put(json!({ "bucket": "b" })),
            { "op": "get", "bucket": "b", "key": "k", "expires_ms": future_ms },
            { "op": "get", "key": "k" },
        ]);
        let results = batch(&harness, "", &body.to_string()).await.json();
        let statuses = results.as_array().unwrap().iter().map(|r| r["status"].as_u64().unwrap());
        assert_eq!(statuses.collect::<Vec<_>>(), [204, 204, 400, 400, 400, 400, 400]);
        assert_eq!(harness.get("/v1/kv/%ff/k", "").await.header("x-kvasir-ttl"), "60s");
        assert_eq!(harness.get("/v1/kv/%ff/gone", "").await.status, 404);
    });
}

#[test]
fn ndjson_batch_runs_concurrently_and_returns_ndjson() {
    run(async {
        let harness = Harness::new();
        harness.memory.delay.set(Duration::from_millis(100));
        let line = |key: usize| {
            format!("{}\n", json!({"op":"put","bucket":"b","key":key.to_string(),"value":"v"}))
        };
        let body: String = (0..160).map(line).collect();
        let started = tokio::time::Instant::now();
        let reply = batch(&harness, "", &body).await;
        assert_eq!(started.elapsed(), Duration::from_millis(1_000), "16 at a time");
        assert_eq!(reply.header("content-type"), "application/x-ndjson");
        assert_eq!(reply.text().lines().count(), 160);
        assert_eq!(harness.memory.sets.borrow().len(), 160);
    });
}

#[test]
fn invalid_batch_has_no_effect() {
    run(async {
        let harness = Harness::new();
        let put = r#"{"op":"put","bucket":"b","key":"k","value":"v"}"#;
        let many = vec![put; 1_001].join("\n");
        for (query, body, status, code) in [
            ("", "", 400, "bad_batch"),
            ("", "milk", 400, "bad_batch"),
            ("", &format!("[{put}"), 400, "bad_batch"),
            ("", &format!("{put}\nmilk"), 400, "bad_batch"),
            ("", &*many, 413, "batch_too_large"),
            ("?n=3", put, 400, "unknown_query"),
            ("?w=0", put, 400, "bad_query_value"),
        ] {
            let reply = batch(&harness, query, body).await;
            assert_eq!((reply.status, &*reply.code()), (status, code), "{query} {}", body.len());
        }
        let head = "Content-Length: 8388609\r\n";
        let claimed =
            harness.exchange(format!("POST /v1/batch HTTP/1.1\r\nHost: x\r\n{head}\r\n")).await;
        assert_eq!((claimed[0].status, &*claimed[0].code()), (413, "batch_too_large"));
        assert_eq!(harness.get("/v1/batch", "").await.code(), "method_not_allowed");
        assert!(harness.memory.puts.borrow().is_empty());
    });
}
