//! Reads that reach no owner: they succeed, but are never taken for proof that a key does not exist.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::{Answer, Ask};
use kvasir_tests::sim::{Sim, run};
use serde_json::{Value, json};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use crate::redis::said;

const SECOND: Duration = Duration::from_secs(1);
const CONTEXT: &str = "x-kvasir-context";
const OWNERS: &str = "x-kvasir-owners";
const KEY: &str = "/v1/kv/b/k";

fn request(method: Method, path: &str, body: &str) -> Ask {
    Ask { body: body.to_owned().into(), ..Ask::new(method, path) }
}

async fn send(sim: &Sim, host: usize, ask: Ask) -> Answer {
    sim.client(30 * SECOND).ask(&sim.servers()[host], ask).await.expect("an answer")
}

async fn get(sim: &Sim, host: usize, path: &str) -> Answer {
    send(sim, host, Ask::new(Method::GET, path)).await
}

/// Writes over what `seen` showed.
async fn write(sim: &Sim, host: usize, mut ask: Ask, seen: Option<&Answer>) {
    ask.headers.extend(seen.and_then(|seen| Some((CONTEXT, seen.header(CONTEXT)?.to_owned()))));
    let answer = send(sim, host, ask).await;
    assert_eq!(answer.status, 204, "{answer:?}");
}

fn body(answer: &Answer) -> Value {
    serde_json::from_slice(&answer.body).expect("JSON")
}

/// Watches for 20 s, with those of the context and the ETag of `seen` that are named.
fn watch(sim: &Sim, host: usize, path: &str, seen: &Answer, with: &[&str]) -> JoinHandle<Answer> {
    let mut ask = Ask::new(Method::GET, format!("{path}?wait=20s"));
    for (from, to) in [(CONTEXT, CONTEXT), ("etag", "if-none-match")] {
        let value = seen.header(from).filter(|_| with.contains(&from));
        ask.headers.extend(value.map(|value| (to, value.to_owned())));
    }
    let (client, server) = (sim.client(60 * SECOND), sim.servers()[host].clone());
    spawn_local(async move { client.ask(&server, ask).await.expect("an answer") })
}

const BOTH: &[&str] = &[CONTEXT, "etag"];
const FORMS: [&[&str]; 3] = [BOTH, &[CONTEXT], &["etag"]];

/// Five nodes; returns the three owners of [`KEY`] and the two others.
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

#[test]
fn every_read_response_counts_the_owners_that_took_part() {
    run(async {
        let (sim, owners, others) = five_nodes(1).await;
        let host = others[0];
        write(&sim, host, request(Method::PUT, "/v1/kv/b/k?w=all", "on"), None).await;
        let batch =
            || request(Method::POST, "/v1/batch", r#"[{"op":"get","bucket":"b","key":"k"}]"#);
        let found = get(&sim, host, KEY).await;
        assert_eq!((found.status, found.header(OWNERS)), (200, Some("2/3")));
        assert_eq!(get(&sim, owners[0], "/v1/kv/b/k?r=one").await.header(OWNERS), Some("1/3"));
        assert_eq!(body(&send(&sim, host, batch()).await)[0]["owners"], "2/3");
        assert_eq!(body(&get(&sim, host, "/v1/kv/b?r=all").await)["owners"], 3);
        let part = get(&sim, host, "/v1/kv/b?part=0/4").await;
        for (path, seen, count) in [(KEY, &found, "2/3"), ("/v1/kv/b?part=0/4", &part, "3/3")] {
            let mut ask = Ask::new(Method::GET, path);
            ask.headers.push(("if-none-match", seen.header("etag").expect("a tag").to_owned()));
            let same = send(&sim, host, ask).await;
            assert_eq!((same.status, same.header(OWNERS)), (304, Some(count)));
        }
        let both = request(Method::PUT, "/v1/kv/b/k?w=all&returnbody=true", "off");
        let both = send(&sim, host, both).await;
        assert_eq!((both.status, both.header(OWNERS)), (300, Some("3/3")));
        // The first use of a database declares it, which needs a majority.
        said(&sim.redis_client(10 * SECOND), host, "SET k v").await;

        split(&sim, &owners, &others);
        sleep(20 * SECOND).await;
        for method in [Method::GET, Method::HEAD] {
            let headers = vec![("if-match", "*".to_owned()); usize::from(method == Method::HEAD)];
            let absent = send(&sim, host, Ask { headers, ..Ask::new(method, KEY) }).await;
            assert_eq!((absent.status, absent.header(OWNERS)), (404, Some("0/3")));
        }
        let item = &body(&send(&sim, host, batch()).await)[0];
        assert_eq!((&item["status"], &item["owners"]), (&json!(404), &json!("0/3")));
        assert!(item["detail"].as_str().expect("text").contains("no owner"), "{item}");
        let page = get(&sim, host, "/v1/kv/b").await;
        assert_eq!((page.header(OWNERS), &body(&page)["owners"]), (Some("0/3"), &json!(0)));
        write(&sim, host, request(Method::PUT, KEY, "minority"), None).await;
        let stale = get(&sim, host, KEY).await;
        assert_eq!((stale.text().as_str(), stale.header(OWNERS)), ("minority", Some("0/3")));

        let (metric, redis) =
            ("kvasir_coordinator_reads_without_owner_total", sim.redis_client(10 * SECOND));
        let before = sim.metric(host, metric).await;
        for key in 0..100 {
            said(&redis, host, &format!("GET {key}")).await;
        }
        assert!((1.0..50.0).contains(&(sim.metric(host, metric).await - before)));
    });
}

#[test]
fn a_clear_and_a_condition_fail_when_no_owner_responds() {
    run(async {
        let (sim, owners, others) = five_nodes(2).await;
        send(&sim, 0, request(Method::PUT, "/v1/buckets/b", r#"{"atomic": "off"}"#)).await;
        write(&sim, 0, request(Method::PUT, "/v1/kv/b/k?w=all", "on"), None).await;
        sleep(5 * SECOND).await;
        split(&sim, &owners, &others);
        sleep(20 * SECOND).await;
        let mut delete = Ask::new(Method::DELETE, KEY);
        delete.headers.push(("if-match", "*".to_owned()));
        for ask in [delete, Ask::new(Method::POST, "/v1/buckets/b/clear")] {
            let refused = send(&sim, others[0], ask).await;
            assert_eq!(body(&refused)["code"], "quorum_not_reached", "{refused:?}");
        }
    });
}

#[test]
fn a_watcher_is_not_told_what_only_fallback_replicas_suggest() {
    run(async {
        let (sim, owners, others) = five_nodes(3).await;
        write(&sim, 0, request(Method::PUT, "/v1/kv/b/k?w=all", "on"), None).await;
        let seen = get(&sim, others[0], KEY).await;
        let watch_all = || FORMS.map(|with| watch(&sim, others[0], KEY, &seen, with));
        let early = watch_all();
        sleep(SECOND).await;
        split(&sim, &owners, &others);
        for watching in early {
            let answer = watching.await.unwrap();
            assert_eq!((answer.status, answer.header(OWNERS)), (304, Some("0/3")), "{answer:?}");
        }
        // It has read nothing, so it deletes nothing.
        write(&sim, others[1], Ask::new(Method::DELETE, KEY), None).await;
        for watching in watch_all() {
            assert_eq!(watching.await.unwrap().status, 304);
        }
        let watching = watch(&sim, others[0], KEY, &seen, BOTH);
        write(&sim, others[1], request(Method::PUT, KEY, "off"), Some(&seen)).await;
        let newer = watching.await.unwrap();
        assert_eq!((newer.text().as_str(), newer.header(OWNERS)), ("off", Some("0/3")));
    });
}

#[test]
fn a_watcher_is_not_told_of_a_delete_because_the_only_owner_missed_the_write() {
    run(async {
        let (mut sim, owners, others) = five_nodes(4).await;
        sim.crash(owners[0], Crash::KeepAll).await;
        write(&sim, owners[1], request(Method::PUT, KEY, "on"), None).await;
        let seen = get(&sim, owners[1], KEY).await;
        split(&sim, &owners[1..], &[owners[0], others[0], others[1]]);
        sim.start(owners[0]);
        sleep(30 * SECOND).await;
        let behind = get(&sim, others[0], KEY).await;
        assert_eq!((behind.status, behind.header(OWNERS)), (404, Some("1/3")), "{behind:?}");
        for watching in FORMS.map(|with| watch(&sim, others[0], KEY, &seen, with)) {
            assert_eq!(watching.await.unwrap().status, 304);
        }
    });
}

#[test]
fn a_watcher_is_not_told_of_a_delete_while_its_value_waits_for_handoff() {
    run(async {
        let (sim, owners, others) = five_nodes(5).await;
        split(&sim, &owners, &others);
        sleep(20 * SECOND).await;
        write(&sim, others[0], request(Method::PUT, KEY, &"v".repeat(64 << 10)), None).await;
        let seen = get(&sim, others[0], KEY).await;
        sim.heal();
        // Small frames pass, so the owners respond, but the value does not reach them.
        for (from, to) in others.iter().flat_map(|from| owners.iter().map(move |to| (from, to))) {
            sim.weather.narrow(*from, *to, 16 << 10);
        }
        sleep(30 * SECOND).await;
        let behind = get(&sim, others[0], KEY).await;
        assert_eq!((behind.status, behind.header(OWNERS)), (404, Some("2/3")), "{behind:?}");
        assert_eq!(watch(&sim, others[0], KEY, &seen, BOTH).await.unwrap().status, 304);
    });
}

#[test]
fn a_watcher_is_told_of_an_expiry_and_a_removed_field_after_its_context_was_pruned() {
    run(async {
        let mut sim = Sim::new(6, 3, &["reclaim.generation=1s", "reclaim.pause=1s"]);
        sim.redis = true;
        sim.form(3).await;
        let (hash, path) = ("/v1/kv/redis-0/h", "/v1/kv/b/k?w=all&ttl=10m");
        // Each start of a node leaves a row in the contexts.
        for start in 0..12 {
            let host = start % 3;
            sim.crash(host, Crash::KeepAll).await;
            sim.start(host);
            sim.until_ready(host).await;
            sleep(5 * SECOND).await;
            said(&sim.redis_client(10 * SECOND), host, &format!("HSET h a {start} b {start}"))
                .await;
            let seen = get(&sim, host, KEY).await;
            write(&sim, host, request(Method::PUT, path, &start.to_string()), Some(&seen)).await;
        }
        let (fields, value) = (get(&sim, 0, hash).await, get(&sim, 0, KEY).await);
        sleep(120 * SECOND).await;
        for (path, seen) in [(hash, &fields), (KEY, &value)] {
            let length = |answer: &Answer| answer.header(CONTEXT).map(str::len);
            assert!(length(&get(&sim, 0, path).await) < length(seen), "{path} was not pruned");
            assert_eq!(watch(&sim, 0, path, seen, BOTH).await.unwrap().status, 304);
        }
        let waiting = watch(&sim, 1, hash, &fields, &[CONTEXT]);
        sleep(SECOND).await;
        said(&sim.redis_client(10 * SECOND), 2, "HDEL h b").await;
        for watching in [waiting, watch(&sim, 1, hash, &fields, BOTH)] {
            let answer = watching.await.unwrap();
            assert!(answer.status == 200 && !answer.text().contains("\"b\""), "{answer:?}");
        }
        sleep(450 * SECOND).await;
        assert_eq!(watch(&sim, 2, KEY, &value, BOTH).await.unwrap().status, 404);
    });
}
