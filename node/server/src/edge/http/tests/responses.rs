//! Tests of the client API's responses.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use kvasir_core::version::Ttl;

use super::*;

const KEY: &str = "/v1/kv/default/cart/42";

#[test]
fn root_returns_name_and_version() {
    run(async {
        let harness = Harness::new();
        let reply = harness.get("/", "").await;
        assert_eq!((reply.status, &reply.json()["name"]), (200, &json!("kvasir")));
        assert_eq!(reply.json()["version"], env!("CARGO_PKG_VERSION"));
    });
}

#[test]
fn write_read_and_resolve_conflict() {
    run(async {
        let harness = Harness::new();
        let missing = harness.get(KEY, "").await;
        assert_eq!((missing.status, missing.code().as_str()), (404, "not_found"));
        assert!(!missing.headers.contains_key("x-kvasir-context"), "nothing was ever here");

        let first = harness.put(KEY, "Content-Type: text/plain\r\n", "milk").await;
        assert_eq!((first.status, first.text()), (204, ""));
        assert_eq!(
            first.header("x-kvasir-acks"),
            "owners=01010101-0101-0101-0101-010101010101,02020202-0202-0202-0202-020202020202; \
             standins=03030303-0303-0303-0303-030303030303; durability=group"
        );
        let read = harness.get(KEY, "").await;
        assert_eq!((read.status, read.text()), (200, "milk"));
        assert_eq!(read.header("content-type"), "text/plain");
        assert_eq!(read.header("x-kvasir-replicas"), "2/3");
        assert_eq!(read.header("last-modified"), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(read.header("date"), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert!(read.header("etag").starts_with('"'));
        assert_eq!(read.header("cache-control"), "no-cache");
        assert_eq!(read.header("x-kvasir-context"), first.header("x-kvasir-context"));

        assert_eq!(harness.put(KEY, &read.context(), "milk,eggs").await.status, 204);
        assert_eq!(harness.get(KEY, "").await.text(), "milk,eggs");
        assert_eq!(harness.put(KEY, "", "bread").await.status, 204);
        let conflict = harness.get(KEY, "").await;
        assert_eq!(conflict.status, 300);
        assert_eq!(conflict.json().as_array().unwrap().len(), 2);
        assert_eq!(harness.put(KEY, &conflict.context(), "all").await.status, 204);
        assert_eq!(harness.get(KEY, "").await.text(), "all");
    });
}

/// Writes two siblings and returns their JSON listing.
async fn conflict(harness: &Harness) -> Reply {
    harness.put(KEY, "Content-Type: text/plain\r\n", "old").await;
    harness.put(KEY, "", "new\r\n\0").await;
    harness.get(KEY, "").await
}

#[test]
fn sibling_format_follows_accept() {
    run(async {
        let harness = Harness::new();
        let list = conflict(&harness).await;
        assert_eq!((list.status, list.header("content-type")), (300, "application/json"));
        let json = list.json();
        assert_eq!(json[0]["value_b64"], STANDARD.encode("new\r\n\0"));
        assert_eq!(json[0]["content_type"], json!(null));
        assert_eq!(json[1]["content_type"], "text/plain");
        assert_eq!(json[1]["modified"], "1994-11-06T08:49:37.000Z");
        assert_eq!(json[1]["tombstone"], false);

        let parts = harness.get(KEY, "Accept: multipart/mixed\r\n").await;
        assert_eq!(parts.status, 300);
        let boundary = parts.header("content-type").strip_prefix("multipart/mixed; boundary=");
        let delimiter = format!("--{}", boundary.unwrap());
        let text = parts.text();
        let sections: Vec<&str> = text.split(&delimiter).collect();
        assert_eq!((sections.len(), sections[0], sections[3]), (4, "", "--\r\n"));
        let (head, body) = sections[1].split_once("\r\n\r\n").unwrap();
        assert_eq!(body, "new\r\n\0\r\n");
        assert!(head.contains("Content-Type: application/octet-stream"));
        assert!(head.contains(&format!("ETag: \"{}\"", json[0]["vtag"].as_str().unwrap())));
        assert!(sections[2].ends_with("\r\n\r\nold\r\n"));

        let refused = harness.get(KEY, "Accept: application/octet-stream\r\n").await;
        assert_eq!((refused.status, refused.code().as_str()), (409, "siblings"));
        assert_eq!(refused.json()["siblings"], 2);
        for reply in [&parts, &refused] {
            assert_eq!(reply.header("x-kvasir-context"), list.header("x-kvasir-context"));
        }
        assert_eq!(harness.stats.conflicts_returned.load(std::sync::atomic::Ordering::Relaxed), 3);
    });
}

#[test]
fn sibling_formats_have_distinct_etags_and_ignore_conditions() {
    run(async {
        let harness = Harness::new();
        let list = conflict(&harness).await;
        let parts = harness.get(KEY, "Accept: multipart/mixed\r\n").await;
        assert_ne!(list.header("etag"), parts.header("etag"));
        for etag in [list.header("etag"), parts.header("etag"), "*"] {
            let headers = |accept: &str| format!("If-None-Match: {etag}\r\nAccept: {accept}\r\n");
            assert_eq!(harness.get(KEY, &headers("*/*")).await.status, 300);
            let raw = harness.get(KEY, &headers("text/plain")).await;
            assert_eq!((raw.status, raw.header("vary")), (409, "Accept"));
        }
        // The ETag of either format is valid for a conditional write.
        let matched = format!("If-Match: {}\r\n", parts.header("etag"));
        assert_eq!(harness.put(KEY, &matched, "resolved").await.status, 204);
        assert_eq!(harness.get(KEY, "").await.text(), "resolved");
        assert_eq!(harness.get("/v1/kv/default/none", "If-Match: *\r\n").await.status, 404);
    });
}

#[test]
fn multipart_boundary_never_occurs_in_a_value() {
    run(async {
        let harness = Harness::new();
        conflict(&harness).await;
        let first = harness.get(KEY, "Accept: multipart/mixed\r\n").await;
        let boundary = first.header("content-type").rsplit_once('=').unwrap().1.to_owned();
        // The boundary derives from the first two vtags. Add a third sibling that contains it.
        harness.memory.write_count.set(0);
        let list = harness.get(KEY, "").await.json();
        let kept: Vec<_> = list.as_array().unwrap().iter().map(|s| s["vtag"].clone()).collect();
        let dot = Actor { tag: 1, serial: 9 }.dot(1);
        let late = Sibling::value(Timestamp::from_millis(1), format!("x{boundary}x"));
        let delta = SiblingSet::delta(Context::new(), dot, late);
        let name = (Bytes::from("default"), Bytes::from("cart/42"));
        harness.memory.sets.borrow_mut().get_mut(&name).unwrap().merge_in(&delta);
        let second = harness.get(KEY, "Accept: multipart/mixed\r\n").await;
        assert_eq!(kept.len(), 2);
        assert_ne!(second.header("content-type").rsplit_once('=').unwrap().1, boundary);
    });
}

#[test]
fn vtag_selects_one_sibling() {
    run(async {
        let harness = Harness::new();
        let list = conflict(&harness).await;
        let vtag = list.json()[1]["vtag"].as_str().unwrap().to_owned();
        let one = harness.get(&format!("{KEY}?vtag={vtag}"), "").await;
        assert_eq!((one.status, one.text()), (200, "old"));
        assert_eq!(one.header("x-kvasir-context"), list.header("x-kvasir-context"));
        assert_eq!(one.header("etag"), format!("\"{vtag}\""));
        let none = harness.get(&format!("{KEY}?vtag=0000000000000000"), "").await;
        assert_eq!((none.status, none.code().as_str()), (404, "no_such_sibling"));
    });
}

#[test]
fn blind_retry_and_last_write_wins_show_one_value() {
    run(async {
        let harness = Harness::new();
        harness.put(KEY, "", "same").await;
        harness.put(KEY, "", "same").await;
        let read = harness.get(KEY, "").await;
        assert_eq!((read.status, read.text()), (200, "same"));
        harness.put(KEY, "", "later").await;
        assert_eq!(harness.get(KEY, "").await.status, 300);
        harness.memory.conflict_mode.set(ConflictMode::LastWriteWins);
        let read = harness.get(KEY, "").await;
        assert_eq!((read.status, read.text()), (200, "later"));
    });
}

#[test]
fn delete_leaves_a_causal_context() {
    run(async {
        let harness = Harness::new();
        let put = harness.put(KEY, "", "milk").await;
        let gone = harness.request("DELETE", KEY, &put.context(), b"").await;
        assert_eq!(gone.status, 204);
        assert!(gone.header("x-kvasir-acks").ends_with("durability=group"));
        let read = harness.get(KEY, "").await;
        assert_eq!((read.status, read.code().as_str()), (404, "not_found"));
        assert_eq!(read.header("x-kvasir-context"), gone.header("x-kvasir-context"));
        assert_eq!(read.header("x-kvasir-replicas"), "2/3");
        let again = harness.request("DELETE", "/v1/kv/b/never", "", b"").await;
        assert_eq!(again.status, 204, "whether or not something was there");
    });
}

#[test]
fn head_is_get_without_its_body() {
    run(async {
        let harness = Harness::new();
        harness.put(KEY, "", "milk").await;
        let (get, head) = (harness.get(KEY, "").await, harness.request("HEAD", KEY, "", b"").await);
        assert_eq!((head.status, head.body.len()), (200, 0));
        assert_eq!(head.headers, get.headers);
        harness.put(KEY, "", "bread").await;
        let head = harness.request("HEAD", KEY, "", b"").await;
        assert_eq!((head.status, head.body.len()), (300, 0));
        let head = harness.request("HEAD", "/v1/kv/b/none", "", b"").await;
        assert_eq!((head.status, head.body.len()), (404, 0));
    });
}

#[test]
fn ttl_is_reported_and_expires() {
    run(async {
        let harness = Harness::new();
        harness.put(&format!("{KEY}?ttl=1500ms"), "", "milk").await;
        assert_eq!(harness.get(KEY, "").await.header("x-kvasir-ttl"), "2s");
        harness.memory.now_ms.set(NOW_MS + 1_500);
        let read = harness.get(KEY, "").await;
        assert_eq!(read.status, 404);
        assert!(!read.headers.contains_key("x-kvasir-ttl"));
        read.header("x-kvasir-context");
    });
}

#[test]
fn conditional_requests_check_the_etag() {
    run(async {
        let harness = Harness::new();
        let none = "If-None-Match: *\r\n";
        assert_eq!(harness.put(KEY, none, "1").await.status, 204);
        let refused = harness.put(KEY, none, "2").await;
        assert_eq!((refused.status, refused.code().as_str()), (412, "precondition_failed"));
        refused.header("x-kvasir-context");
        let tag = harness.get(KEY, "").await.header("etag").to_owned();
        let fresh = harness.get(KEY, &format!("If-None-Match: {tag}\r\n")).await;
        assert_eq!((fresh.status, fresh.body.len()), (304, 0));
        assert_eq!(fresh.header("etag"), tag);
        fresh.header("x-kvasir-context");
        assert_eq!(harness.get(KEY, "If-Match: \"other\"\r\n").await.status, 412);

        // A matching write without a causal context supersedes the values that it matched.
        assert_eq!(harness.put(KEY, &format!("If-Match: {tag}\r\n"), "2").await.status, 204);
        assert_eq!(harness.get(KEY, "").await.text(), "2");
        assert_eq!(harness.put(KEY, &format!("If-Match: {tag}\r\n"), "3").await.status, 412);
        let gone = harness.request("DELETE", KEY, &format!("If-Match: {tag}\r\n"), b"").await;
        assert_eq!(gone.status, 412);
        assert_eq!(harness.memory.puts.borrow().len(), 2, "refused writes reach no coordinator");
        assert!(harness.memory.deletes.borrow().is_empty());
    });
}

#[test]
fn returnbody_returns_the_new_value() {
    run(async {
        let harness = Harness::new();
        let target = format!("{KEY}?returnbody=true");
        let put = harness.put(&target, "", "milk").await;
        assert_eq!((put.status, put.text()), (200, "milk"));
        put.header("x-kvasir-acks");
        let accept = "Accept: application/octet-stream\r\n";
        let put = harness.put(&target, accept, "bread").await;
        assert_eq!(put.status, 300, "the write was applied: never 409");
        assert_eq!(harness.put(KEY, &put.context(), "both").await.status, 204);
        assert_eq!(
            harness.get(KEY, "").await.text(),
            "both",
            "the context covers all returned siblings"
        );
    });
}

#[test]
fn request_parameters_reach_the_coordinator() {
    run(async {
        let harness = Harness::new();
        let body = [0u8, 10, 255];
        let target = "/v1/kv/b%2F1/k%00?w=3&ttl=60s&sloppy=false&durability=each&timeout=2s";
        let before = tokio::time::Instant::now();
        let reply = harness.request("PUT", target, "Content-Type: x/y\r\n", &body).await;
        assert_eq!(reply.status, 204);
        let put = harness.memory.puts.borrow()[0].clone();
        assert_eq!((&put.bucket[..], &put.key[..]), (&b"b/1"[..], &b"k\0"[..]));
        assert_eq!(&put.value[..], &body);
        assert_eq!(put.content_type.as_deref(), Some("x/y"));
        assert_eq!(put.w, Some("3".parse().unwrap()));
        assert_eq!((put.ttl, put.sloppy), (Some(Ttl::Relative(60_000)), Some(false)));
        assert_eq!(put.durability, Some(Durability::Each));
        assert_eq!(put.deadline, before + Duration::from_secs(2));
        harness.get("/v1/kv/b/k?r=one", "").await;
        let get = harness.memory.gets.borrow()[0].clone();
        assert_eq!((get.r, get.sloppy), (Some("one".parse().unwrap()), None));
        assert_eq!(get.deadline, before + Duration::from_secs(5));
    });
}

#[test]
fn coordinator_errors_map_to_problem_codes() {
    run(async {
        let harness = Harness::new();
        for (error, status, code, may_be_stored) in [
            (
                RequestError::QuorumNotReached {
                    acks: 1,
                    required: 2,
                    shortages: vec![],
                    unreachable: Vec::new(),
                    may_be_stored: true,
                },
                503,
                "quorum_not_reached",
                true,
            ),
            (
                RequestError::Deadline {
                    acks: 0,
                    required: 2,
                    shortages: vec![],
                    may_be_stored: false,
                },
                504,
                "deadline",
                false,
            ),
            (
                RequestError::Moved { epoch: 2 }.after_stored_round(1),
                503,
                "quorum_not_reached",
                true,
            ),
            (RequestError::Overloaded { retry_after_ms: 1_200 }, 503, "overloaded", false),
            (RequestError::BadToken { reason: "foreign".to_owned() }, 400, "bad_context", false),
            (
                RequestError::ContextRejected { reason: "row".to_owned() },
                400,
                "context_refused",
                false,
            ),
            (
                RequestError::Level(kvasir_core::quorum::LevelError::NoReplicas),
                400,
                "bad_level",
                false,
            ),
            (
                RequestError::TooManySiblings { siblings: 100, limit: 100 },
                409,
                "too_many_siblings",
                false,
            ),
            (RequestError::DiskFull { may_be_stored: true }, 507, "disk_full", true),
            (
                RequestError::DiskFailed { reason: "EIO".to_owned(), may_be_stored: true },
                503,
                "disk_failed",
                true,
            ),
            (RequestError::HintStoreFull, 503, "standins_full", false),
            (RequestError::NotFormed, 503, "not_formed", false),
            (RequestError::NotServing { reason: "draining".to_owned() }, 503, "not_serving", false),
        ] {
            *harness.memory.failure.borrow_mut() = Some(error.clone());
            let get = harness.get(KEY, "").await;
            assert_eq!((get.status, get.code().as_str()), (status, code));
            assert!(get.json().get("may_be_stored").is_none(), "reads store nothing");
            for reply in
                [harness.put(KEY, "", "x").await, harness.request("DELETE", KEY, "", b"").await]
            {
                assert_eq!((reply.status, reply.code().as_str()), (status, code));
                assert_eq!(reply.json()["may_be_stored"], may_be_stored);
                match error {
                    RequestError::QuorumNotReached { .. } => {
                        assert_eq!(
                            (&reply.json()["acks"], &reply.json()["required"]),
                            (&1.into(), &2.into())
                        );
                    }
                    RequestError::Overloaded { .. } => {
                        assert_eq!(reply.header("retry-after"), "2")
                    }
                    _ => {}
                }
            }
        }
    });
}

#[test]
fn quorum_error_names_the_short_data_centers() {
    run(async {
        let harness = Harness::new();
        let short = |datacenter: &str| kvasir_core::quorum::DatacenterShortfall {
            datacenter: datacenter.to_owned(),
            acks: 1,
            required: 2,
        };
        let error = RequestError::QuorumNotReached {
            acks: 3,
            required: 6,
            shortages: vec![short("east"), short("west")],
            unreachable: Vec::new(),
            may_be_stored: true,
        };
        *harness.memory.failure.borrow_mut() = Some(error);
        let reply = harness.put(KEY, "", "x").await;
        assert_eq!((reply.status, reply.code().as_str()), (503, "quorum_not_reached"));
        let body = reply.json();
        assert_eq!(body["data_centers"], serde_json::json!(["east", "west"]));
        let detail = "too few replicas are available, 6 required; data center east: 1 of 2; data center west: 1 of 2";
        assert_eq!(body["detail"], detail);
    });
}

#[test]
fn invalid_requests_are_rejected_without_effect() {
    run(async {
        let harness = Harness::new();
        let long = "k".repeat(4_097);
        for (method, target, headers, status, code) in [
            ("GET", "/v1/kv/b/", "", 400, "empty_key"),
            ("GET", &format!("/v1/kv/b/{long}"), "", 400, "key_too_long"),
            ("GET", "/v1/kv//k", "", 400, "bad_bucket"),
            ("GET", "/v1/kv/b/%zz", "", 400, "bad_percent_encoding"),
            ("GET", "/v1/kv/b/k?n=3", "", 400, "unknown_query"),
            ("GET", "/v1/kv/b/k?r=1&r=1", "", 400, "repeated_query"),
            ("GET", "/v1/kv/b/k?r=0", "", 400, "bad_query_value"),
            ("PUT", "/v1/kv/b/k?ttl=1h&ttl=1h", "", 400, "repeated_query"),
            ("PUT", &format!("/v1/kv/b/{long}"), "", 400, "key_too_long"),
            ("PUT", "/v1/kv/b/k?W=2", "", 400, "unknown_query"),
            ("PUT", "/v1/kv/b/k", "X-Kvasir-Context:\r\n", 400, "bad_context"),
            ("PUT", "/v1/kv/b/k", "X-Kvasir-Context: !!\r\n", 400, "bad_context"),
            ("PUT", "/v1/kv/b/k", "If-Match: x\r\n", 400, "bad_header"),
            ("PUT", "/v1/kv/b/k", "Content-Range: bytes 5-9/10\r\n", 400, "bad_header"),
            ("DELETE", "/v1/kv/b/k", "If-Unmodified-Since: now\r\n", 400, "bad_header"),
            ("GET", "/nothing", "", 404, "unknown_route"),
            ("GET", "/.fault", "", 404, "unknown_route"),
            ("POST", "/v1/kv/b/k", "", 405, "method_not_allowed"),
            ("BREW", "/v1/kv/b/k", "", 405, "method_not_allowed"),
            ("GET", "/v1/kv/b?start=k", "", 400, "unknown_query"),
            ("GET", "/v1/kv?part=1", "", 400, "bad_query_value"),
            ("DELETE", "/v1/kv", "", 405, "method_not_allowed"),
            ("POST", "/v1/batch", "", 400, "bad_batch"),
            ("PUT", "/v1/batch", "", 405, "method_not_allowed"),
            ("GET", "/v1/kv/b/k?wait=1h", "", 400, "bad_query_value"),
        ] {
            let reply = harness.request(method, target, headers, b"").await;
            assert_eq!((reply.status, reply.code().as_str()), (status, code), "{method} {target}");
            let not_stored = reply.json()["may_be_stored"] == false;
            assert_eq!(not_stored, method != "GET", "{method} {target}");
        }
        assert_eq!(
            harness.request("BREW", KEY, "", b"").await.header("allow"),
            "GET, HEAD, PUT, DELETE"
        );
        assert!(harness.memory.sets.borrow().is_empty(), "nothing changed");
        assert!(harness.memory.gets.borrow().is_empty());
    });
}

#[test]
fn keys_are_bytes() {
    run(async {
        let harness = Harness::new();
        for byte in 0..=255u8 {
            let target = format!("/v1/kv/b/%{byte:02X}");
            assert_eq!(harness.put(&target, "", &byte.to_string()).await.status, 204);
        }
        for byte in 0..=255u8 {
            let read = harness.get(&format!("/v1/kv/b/%{byte:02x}"), "").await;
            assert_eq!((read.status, read.text()), (200, byte.to_string().as_str()));
        }
        let long = format!("/v1/kv/b/{}", "%ff".repeat(4_096));
        assert_eq!(harness.put(&long, "", "x").await.status, 204);
    });
}
