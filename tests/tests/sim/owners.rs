//! Fallback replicas can serve a value, but are no proof that a key does not exist.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};
use serde_json::{Value, json};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use crate::sim::database::let_merge;
use crate::sim::redis::send_command;

const SECOND: Duration = Duration::from_secs(1);
const CONTEXT: &str = "x-kvasir-context";
const OWNERS: &str = "x-kvasir-owners";
const KEY: &str = "/v1/kv/b/k";

fn build_request(method: Method, path: &str, body: &str) -> HttpRequest {
    HttpRequest { body: body.to_owned().into(), ..HttpRequest::new(method, path) }
}

async fn send(sim: &Sim, host: usize, request: HttpRequest) -> HttpResponse {
    sim.client(30 * SECOND).send(&sim.servers()[host], request).await.expect("a response")
}

async fn get(sim: &Sim, host: usize, path: &str) -> HttpResponse {
    send(sim, host, HttpRequest::new(Method::GET, path)).await
}

/// Sends a write with the causal context of `seen`, and asserts that it succeeds.
async fn write(sim: &Sim, host: usize, mut request: HttpRequest, seen: Option<&HttpResponse>) {
    request.headers.extend(seen.and_then(|seen| Some((CONTEXT, seen.header(CONTEXT)?.to_owned()))));
    let response = send(sim, host, request).await;
    assert_eq!(response.status, 204, "{response:?}");
}

fn json_body(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).expect("JSON")
}

/// Watches for 20 s, sending the context of `seen`, its ETag or both, as `header_names` selects.
fn watch(
    sim: &Sim,
    host: usize,
    path: &str,
    seen: &HttpResponse,
    header_names: &[&str],
) -> JoinHandle<HttpResponse> {
    let mut request = HttpRequest::new(Method::GET, format!("{path}?wait=20s"));
    for (from, to) in [(CONTEXT, CONTEXT), ("etag", "if-none-match")] {
        let value = seen.header(from).filter(|_| header_names.contains(&from));
        request.headers.extend(value.map(|value| (to, value.to_owned())));
    }
    let (client, server) = (sim.client(60 * SECOND), sim.servers()[host].clone());
    spawn_local(async move { client.send(&server, request).await.expect("a response") })
}

const CONTEXT_AND_ETAG: &[&str] = &[CONTEXT, "etag"];
const HEADER_COMBINATIONS: [&[&str]; 3] = [CONTEXT_AND_ETAG, &[CONTEXT], &["etag"]];

/// Forms five nodes. Returns them with the three owners of [`KEY`] and the two other hosts.
async fn five_nodes(seed: u64) -> (Sim, Vec<usize>, Vec<usize>) {
    let mut sim = Sim::new(seed, 5, &[]);
    sim.redis = true;
    sim.form(3).await;
    sleep(5 * SECOND).await;
    let (mut owners, mut others) = (Vec::new(), Vec::new());
    for host in 0..5 {
        match sim.replica(host, "b", "k").await.expect("it serves").owner {
            true => owners.push(host),
            false => others.push(host),
        }
    }
    (sim, owners, others)
}

fn split(sim: &Sim, one: &[usize], other: &[usize]) {
    let links = one.iter().flat_map(|&a| other.iter().flat_map(move |&b| [(a, b), (b, a)]));
    sim.cut_only(links.collect());
}

/// Like [`five_nodes`], but the first owner has missed a write of [`KEY`]. It is on one side of a
/// partition with the two other hosts. Returns the first of those and a read of the write.
async fn stale_owner_in_a_minority(seed: u64) -> (Sim, usize, HttpResponse) {
    let (mut sim, owners, others) = five_nodes(seed).await;
    sim.crash(owners[0], Crash::KeepAll).await;
    write(&sim, owners[1], build_request(Method::PUT, KEY, "on"), None).await;
    let seen = get(&sim, owners[1], KEY).await;
    split(&sim, &owners[1..], &[owners[0], others[0], others[1]]);
    sim.start(owners[0]);
    sleep(30 * SECOND).await;
    (sim, others[0], seen)
}

#[track_caller]
fn assert_refused(response: &HttpResponse, owners: &str) {
    assert_eq!((response.status, response.header(OWNERS)), (503, Some(owners)), "{response:?}");
    assert_eq!(json_body(response)["code"], "owners_unreachable");
}

fn with_header(mut request: HttpRequest, name: &'static str, value: &str) -> HttpRequest {
    request.headers.push((name, value.to_owned()));
    request
}

#[test]
fn one_stale_owner_proves_no_absence() {
    run(async {
        let (sim, host, _) = stale_owner_in_a_minority(7).await;
        for path in [KEY, "/v1/kv/b/k?wait=1s"] {
            assert_refused(&get(&sim, host, path).await, "1/3");
        }
        let conditional = with_header(HttpRequest::new(Method::GET, KEY), "if-match", "*");
        assert_refused(&send(&sim, host, conditional).await, "1/3");
        assert_eq!(send(&sim, host, HttpRequest::new(Method::HEAD, KEY)).await.status, 503);
        let items = r#"[{"op":"get","bucket":"b","key":"k"}]"#;
        let results = send(&sim, host, build_request(Method::POST, "/v1/batch", items)).await;
        let item = &json_body(&results)[0];
        assert_eq!((&item["code"], &item["owners"]), (&json!("owners_unreachable"), &json!("1/3")));

        // The first page may end before the first partition that lacks owners.
        let mut page = get(&sim, host, "/v1/kv/b").await;
        if page.status == 200 {
            let next = json_body(&page)["next"].as_str().expect("no end").to_owned();
            page = get(&sim, host, &format!("/v1/kv/b?cursor={next}")).await;
        }
        assert_refused(&page, "1/3");
        let stream = HttpRequest::new(Method::GET, "/v1/kv/b");
        let stream = send(&sim, host, with_header(stream, "accept", "application/x-ndjson")).await;
        assert!(stream.text().lines().last().expect("a line").contains("owners_unreachable"));
        assert_eq!(json_body(&get(&sim, host, "/v1/usage").await)["complete"], false);
        let clear = HttpRequest::new(Method::POST, "/v1/buckets/b/clear");
        let mut clear = send(&sim, host, clear).await;
        if let Some(next) = json_body(&clear)["next"].as_str() {
            let rest = HttpRequest::new(Method::POST, format!("/v1/buckets/b/clear?cursor={next}"));
            clear = send(&sim, host, rest).await;
        }
        assert_refused(&clear, "1/3");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn delete_without_a_context_is_refused_where_a_read_is() {
    run(async {
        let (sim, host, seen) = stale_owner_in_a_minority(11).await;
        let refused = send(&sim, host, HttpRequest::new(Method::DELETE, KEY)).await;
        assert_refused(&refused, "1/3");
        assert_eq!(json_body(&refused)["may_be_stored"], false);
        let items = r#"[{"op":"delete","bucket":"b","key":"k"}]"#;
        let results = send(&sim, host, build_request(Method::POST, "/v1/batch", items)).await;
        assert_eq!(json_body(&results)[0]["code"], "owners_unreachable");
        // What the minority has written, it can delete.
        write(&sim, host, build_request(Method::PUT, KEY, "off"), None).await;
        write(&sim, host, HttpRequest::new(Method::DELETE, KEY), None).await;
        sim.heal();
        sleep(30 * SECOND).await;
        assert_eq!(get(&sim, host, KEY).await.body, seen.body);

        let (mut sim, owners, others) = five_nodes(12).await;
        sim.crash(owners[0], Crash::KeepAll).await;
        for _ in 0..20 {
            write(&sim, others[0], HttpRequest::new(Method::DELETE, KEY), None).await;
            sleep(SECOND).await;
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn minority_gives_weaker_answers_on_request_and_accepts_writes() {
    run(async {
        let (sim, host, seen) = stale_owner_in_a_minority(8).await;
        for query in ["sloppy=true", "r=one"] {
            let absent = get(&sim, host, &format!("{KEY}?{query}")).await;
            assert_eq!((absent.status, absent.header(OWNERS)), (404, Some("1/3")), "{query}");
            let page = json_body(&get(&sim, host, &format!("/v1/kv/b?{query}")).await);
            assert_eq!((&page["keys"], &page["next"]), (&json!([]), &Value::Null), "{page}");
        }
        write(&sim, host, build_request(Method::PUT, KEY, "off"), None).await;
        let found = get(&sim, host, KEY).await;
        assert_eq!((found.text().as_str(), found.header(OWNERS)), ("off", Some("1/3")));
        // The other owners still hold the first value as a sibling.
        assert_refused(&get(&sim, host, "/v1/kv/b/k?vtag=0123456789abcdef").await, "1/3");
        write(&sim, host, HttpRequest::new(Method::DELETE, KEY), Some(&found)).await;
        assert_refused(&watch(&sim, host, KEY, &found, CONTEXT_AND_ETAG).await.unwrap(), "1/3");
        sim.heal();
        sleep(30 * SECOND).await;
        assert_eq!(get(&sim, host, KEY).await.body, seen.body);
    });
}

#[test]
fn bucket_that_reads_one_replica_accepts_the_word_of_one_owner() {
    run(async {
        let (sim, owners, others) = five_nodes(9).await;
        let settings = r#"{"r": "one", "mode": "lastWriteWins", "atomic": "all"}"#;
        send(&sim, 0, build_request(Method::PUT, "/v1/buckets/b", settings)).await;
        sleep(5 * SECOND).await;
        split(&sim, &owners[1..], &[owners[0], others[0], others[1]]);
        sleep(20 * SECOND).await;
        let settings = |response: &HttpResponse| {
            ["x-kvasir-mode", "x-kvasir-atomic"].map(|name| response.headers[name].clone())
        };
        let absent = get(&sim, others[0], KEY).await;
        assert_eq!((absent.status, absent.header(OWNERS)), (404, Some("1/3")));
        assert_eq!(settings(&absent), ["lastWriteWins", "all"]);
        let undeclared = get(&sim, others[0], "/v1/kv/other/k?r=one").await;
        assert_eq!(settings(&undeclared), ["siblings", "conditional"]);
    });
}

#[test]
fn only_a_redis_database_has_no_last_modified() {
    run(async {
        let (sim, _, _) = five_nodes(13).await;
        let settings = r#"{"mode": "lastWriteWins"}"#;
        send(&sim, 0, build_request(Method::PUT, "/v1/buckets/b", settings)).await;
        write(&sim, 0, build_request(Method::PUT, KEY, "1"), None).await;
        send_command(&sim.redis_client(10 * SECOND), 0, "INCR k").await;
        for (path, is_dated) in [(KEY, true), ("/v1/kv/redis-0/k", false)] {
            let found = get(&sim, 0, path).await;
            assert_eq!((found.status, found.header("last-modified").is_some()), (200, is_dated));
        }
    });
}

/// Such a node forwards its reads, and the response does not say who took part.
#[test]
#[ignore = "takes long: tests/run slow"]
fn node_that_has_left_reports_only_confirmed_absence() {
    run(async {
        let mut sim = Sim::formed_with_spares(10, (5, 5), None, &[]).await;
        let node = sim.node_id(4).await;
        sim.run_operation(0, json!({"id": "l", "kind": "leave", "node": node})).await;
        sleep(5 * SECOND).await;
        let absent = get(&sim, 4, KEY).await;
        assert_eq!((absent.status, absent.header(OWNERS)), (404, Some("2/3")));
        let mut owners = Vec::new();
        for host in 0..4 {
            let is_owner = sim.replica(host, "b", "k").await.expect("it serves").owner;
            owners.extend(is_owner.then_some(host));
        }
        for owner in &owners[1..] {
            sim.crash(*owner, Crash::KeepAll).await;
        }
        sleep(20 * SECOND).await;
        assert_eq!(get(&sim, 4, KEY).await.status, 503);
        assert_eq!(get(&sim, 4, "/v1/kv/b/k?sloppy=true").await.status, 404);
    });
}

#[test]
fn read_responses_count_participating_owners() {
    run(async {
        let (sim, owners, others) = five_nodes(1).await;
        let host = others[0];
        write(&sim, host, build_request(Method::PUT, "/v1/kv/b/k?w=all", "on"), None).await;
        let batch =
            || build_request(Method::POST, "/v1/batch", r#"[{"op":"get","bucket":"b","key":"k"}]"#);
        let found = get(&sim, host, KEY).await;
        assert_eq!((found.status, found.header(OWNERS)), (200, Some("2/3")));
        assert_eq!(get(&sim, owners[0], "/v1/kv/b/k?r=one").await.header(OWNERS), Some("1/3"));
        assert_eq!(json_body(&send(&sim, host, batch()).await)[0]["owners"], "2/3");
        assert_eq!(json_body(&get(&sim, host, "/v1/kv/b?r=all").await)["owners"], 3);
        let part = get(&sim, host, "/v1/kv/b?part=0/4").await;
        for (path, seen, count) in [(KEY, &found, "2/3"), ("/v1/kv/b?part=0/4", &part, "3/3")] {
            let mut request = HttpRequest::new(Method::GET, path);
            request.headers.push(("if-none-match", seen.header("etag").expect("a tag").to_owned()));
            let same = send(&sim, host, request).await;
            assert_eq!((same.status, same.header(OWNERS)), (304, Some(count)));
        }
        let both = build_request(Method::PUT, "/v1/kv/b/k?w=all&returnbody=true", "off");
        let both = send(&sim, host, both).await;
        assert_eq!((both.status, both.header(OWNERS)), (300, Some("3/3")));
        // Use the Redis database before the split, because its first use needs a majority to
        // declare it.
        send_command(&sim.redis_client(10 * SECOND), host, "SET k v").await;
        let_merge(&sim, 0).await;

        split(&sim, &owners, &others);
        sleep(20 * SECOND).await;
        for method in [Method::GET, Method::HEAD] {
            let headers = vec![("if-match", "*".to_owned()); usize::from(method == Method::HEAD)];
            let request = HttpRequest::new(method, "/v1/kv/b/k?sloppy=true");
            let absent = send(&sim, host, HttpRequest { headers, ..request }).await;
            assert_eq!((absent.status, absent.header(OWNERS)), (404, Some("0/3")));
        }
        assert_refused(&get(&sim, host, "/v1/kv/b/k?r=one").await, "0/3");
        let sloppy_batch = HttpRequest { path: "/v1/batch?sloppy=true".to_owned(), ..batch() };
        let item = &json_body(&send(&sim, host, sloppy_batch).await)[0];
        assert_eq!((&item["status"], &item["owners"]), (&json!(404), &json!("0/3")));
        assert!(item["detail"].as_str().expect("text").contains("may exist"), "{item}");
        let page = get(&sim, host, "/v1/kv/b?sloppy=true").await;
        assert_eq!((page.header(OWNERS), &json_body(&page)["owners"]), (Some("0/3"), &json!(0)));
        write(&sim, host, build_request(Method::PUT, KEY, "minority"), None).await;
        let stale = get(&sim, host, KEY).await;
        assert_eq!((stale.text().as_str(), stale.header(OWNERS)), ("minority", Some("0/3")));

        let (metric, redis) =
            ("kvasir_coordinator_reads_without_owner_total", sim.redis_client(10 * SECOND));
        let before = sim.metric(host, metric).await;
        for key in 0..100 {
            send_command(&redis, host, &format!("GET {key}")).await;
        }
        assert!((1.0..50.0).contains(&(sim.metric(host, metric).await - before)));
    });
}

#[test]
fn clear_and_conditional_write_fail_without_owners() {
    run(async {
        let (sim, owners, others) = five_nodes(2).await;
        send(&sim, 0, build_request(Method::PUT, "/v1/buckets/b", r#"{"atomic": "off"}"#)).await;
        write(&sim, 0, build_request(Method::PUT, "/v1/kv/b/k?w=all", "on"), None).await;
        sleep(5 * SECOND).await;
        split(&sim, &owners, &others);
        sleep(20 * SECOND).await;
        let delete = with_header(HttpRequest::new(Method::DELETE, KEY), "if-match", "*");
        let create = with_header(build_request(Method::PUT, KEY, "off"), "if-none-match", "*");
        for request in [delete, create] {
            let refused = send(&sim, others[0], request).await;
            assert_refused(&refused, "0/3");
            assert_eq!(json_body(&refused)["may_be_stored"], false);
        }
        let mut path = "/v1/buckets/b/clear".to_owned();
        let mut clear = send(&sim, others[0], HttpRequest::new(Method::POST, &path)).await;
        if let Some(next) = json_body(&clear)["next"].as_str() {
            path += &format!("?cursor={next}");
            clear = send(&sim, others[0], HttpRequest::new(Method::POST, path)).await;
        }
        assert_eq!(json_body(&clear)["code"], "owners_unreachable", "{clear:?}");
    });
}

#[test]
fn watch_ignores_absence_on_fallback_replicas() {
    run(async {
        let (sim, owners, others) = five_nodes(3).await;
        write(&sim, 0, build_request(Method::PUT, "/v1/kv/b/k?w=all", "on"), None).await;
        let seen = get(&sim, others[0], KEY).await;
        let watch_all = || {
            HEADER_COMBINATIONS.map(|header_names| watch(&sim, others[0], KEY, &seen, header_names))
        };
        let early = watch_all();
        sleep(SECOND).await;
        split(&sim, &owners, &others);
        for watching in early {
            let response = watching.await.unwrap();
            assert_eq!(
                (response.status, response.header(OWNERS)),
                (304, Some("0/3")),
                "{response:?}"
            );
        }
        // This delete cannot read the value, so it deletes nothing.
        let delete = HttpRequest::new(Method::DELETE, format!("{KEY}?sloppy=true"));
        write(&sim, others[1], delete, None).await;
        for watching in watch_all() {
            assert_eq!(watching.await.unwrap().status, 304);
        }
        let watching = watch(&sim, others[0], KEY, &seen, CONTEXT_AND_ETAG);
        write(&sim, others[1], build_request(Method::PUT, KEY, "off"), Some(&seen)).await;
        let newer = watching.await.unwrap();
        assert_eq!((newer.text().as_str(), newer.header(OWNERS)), ("off", Some("0/3")));
    });
}

#[test]
fn watch_reports_no_delete_from_stale_owner() {
    run(async {
        let (sim, host, seen) = stale_owner_in_a_minority(4).await;
        assert_refused(&get(&sim, host, KEY).await, "1/3");
        for watching in
            HEADER_COMBINATIONS.map(|header_names| watch(&sim, host, KEY, &seen, header_names))
        {
            assert_eq!(watching.await.unwrap().status, 304);
        }
    });
}

#[test]
fn watch_reports_no_delete_while_handoff_is_pending() {
    run(async {
        let (sim, owners, others) = five_nodes(5).await;
        split(&sim, &owners, &others);
        sleep(20 * SECOND).await;
        write(&sim, others[0], build_request(Method::PUT, KEY, &"v".repeat(64 << 10)), None).await;
        let seen = get(&sim, others[0], KEY).await;
        sim.heal();
        // Small frames pass, so the owners respond, but the value does not reach them.
        for (from, to) in others.iter().flat_map(|from| owners.iter().map(move |to| (from, to))) {
            sim.network_faults.limit_frame_size(*from, *to, 16 << 10);
        }
        sleep(30 * SECOND).await;
        let behind = get(&sim, others[0], KEY).await;
        assert_eq!((behind.status, behind.header(OWNERS)), (404, Some("2/3")), "{behind:?}");
        assert_eq!(watch(&sim, others[0], KEY, &seen, CONTEXT_AND_ETAG).await.unwrap().status, 304);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn watch_reports_removals_after_context_is_pruned() {
    run(async {
        let mut sim = Sim::new(6, 3, &["reclaim.generation=1s", "reclaim.pause=1s"]);
        sim.redis = true;
        sim.form(3).await;
        let_merge(&sim, 0).await;
        let (hash, path) = ("/v1/kv/redis-0/h", "/v1/kv/b/k?w=all&ttl=10m");
        // Each boot of a node adds a row to the causal contexts of the keys that it writes.
        for start in 0..12 {
            let host = start % 3;
            sim.crash(host, Crash::KeepAll).await;
            sim.start(host);
            sim.wait_until_ready(host).await;
            sleep(5 * SECOND).await;
            send_command(
                &sim.redis_client(10 * SECOND),
                host,
                &format!("HSET h a {start} b {start}"),
            )
            .await;
            let seen = get(&sim, host, KEY).await;
            write(&sim, host, build_request(Method::PUT, path, &start.to_string()), Some(&seen))
                .await;
        }
        let (fields, value) = (get(&sim, 0, hash).await, get(&sim, 0, KEY).await);
        sleep(120 * SECOND).await;
        for (path, seen) in [(hash, &fields), (KEY, &value)] {
            let length = |response: &HttpResponse| response.header(CONTEXT).map(str::len);
            assert!(length(&get(&sim, 0, path).await) < length(seen), "{path} was not pruned");
            assert_eq!(watch(&sim, 0, path, seen, CONTEXT_AND_ETAG).await.unwrap().status, 304);
        }
        let waiting = watch(&sim, 1, hash, &fields, &[CONTEXT]);
        sleep(SECOND).await;
        send_command(&sim.redis_client(10 * SECOND), 2, "HDEL h b").await;
        for watching in [waiting, watch(&sim, 1, hash, &fields, CONTEXT_AND_ETAG)] {
            let response = watching.await.unwrap();
            assert!(response.status == 200 && !response.text().contains("\"b\""), "{response:?}");
        }
        sleep(450 * SECOND).await;
        assert_eq!(watch(&sim, 2, KEY, &value, CONTEXT_AND_ETAG).await.unwrap().status, 404);
    });
}
