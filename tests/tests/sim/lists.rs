//! Listings are complete and free of duplicates while clients write and delete and nodes crash.
//! They report which replicas took part, and fail if too few respond.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::HttpClient;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{NetworkConditions, Sim, run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tokio::time::{Instant, sleep};

const TIMEOUT: Duration = Duration::from_secs(60);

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

/// Retries a write on each server in turn until it is acknowledged.
async fn put(http: &HttpClient, servers: &[String], path: &str, body: &str) {
    for server in servers.iter().cycle().take(60) {
        let mut put = HttpRequest::new(Method::PUT, path);
        put.body = body.as_bytes().to_vec().into();
        if http.send(server, put).await.is_ok_and(|response| response.status == 204) {
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
    panic!("{path} was not stored");
}

/// The combined pages of one listing.
#[derive(Debug, Default)]
struct Listing {
    /// The keys in the order of arrival, with their values if those were requested.
    keys: Vec<(String, Vec<String>)>,
    pages: usize,
    retries: usize,
    /// The lowest number of agreeing replicas that any page reported.
    agreed: Option<u64>,
    fallbacks: u64,
}

fn json(response: &HttpResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_else(|e| panic!("{e}: {}", response.text()))
}

impl Listing {
    fn add_page(&mut self, page: &Value) {
        use base64::Engine;
        let value = |value: &Value| {
            let text = value["value_b64"].as_str().expect("a value");
            let bytes = base64::engine::general_purpose::STANDARD.decode(text).expect("base64");
            String::from_utf8(bytes).expect("text")
        };
        for key in page["keys"].as_array().expect("keys") {
            let values = key["values"].as_array().cloned().unwrap_or_default();
            let name = key["key"].as_str().expect("a key").to_string();
            self.keys.push((name, values.iter().map(value).collect()));
        }
        self.pages += 1;
        let agreed = page["agreed"].as_u64().expect("a number");
        self.agreed = Some(self.agreed.map_or(agreed, |min| min.min(agreed)));
        self.fallbacks = self.fallbacks.max(page["standins"].as_u64().expect("a number"));
    }
}

/// Lists the whole bucket, requesting each page from the next server. Retries pages that fail.
async fn list(http: &HttpClient, servers: &[String], query: &str, pause: Duration) -> Listing {
    let (mut listing, mut cursor) = (Listing::default(), String::new());
    let mut next_server = servers.iter().cycle();
    loop {
        let path = format!("/v1/kv/b?{query}{cursor}");
        let server = next_server.next().expect("a server");
        let response = http.send(server, HttpRequest::new(Method::GET, path)).await;
        match response {
            Ok(response) if response.status == 200 => {
                let page = json(&response);
                listing.add_page(&page);
                match page["next"].as_str() {
                    Some(next) => cursor = format!("&cursor={next}"),
                    None => return listing,
                }
            }
            other => {
                listing.retries += 1;
                assert!(listing.retries < 500, "the list does not end: {other:?}");
            }
        }
        sleep(pause).await;
    }
}

/// The numbers of keys that always exist and of keys that are repeatedly written and deleted.
struct Bucket {
    stable: usize,
    churn: usize,
}

impl Bucket {
    async fn fill(&self, http: &HttpClient, servers: &[String]) {
        for key in 0..self.stable {
            put(http, servers, &format!("/v1/kv/b/stay/{key}?w=quorum"), &format!("v{key}")).await;
        }
        // Keys in the buckets that sort before and after `b`, which must not be listed.
        for (bucket, key) in [("a", 0), ("a", 1), ("bb", 0), ("c", 7)] {
            put(http, servers, &format!("/v1/kv/{bucket}/stay/{key}?w=quorum"), "else").await;
        }
    }

    /// Writes and deletes keys until `running` is false.
    async fn churn(
        &self,
        seed: u64,
        http: HttpClient,
        servers: Vec<String>,
        running: Rc<std::cell::Cell<bool>>,
    ) {
        let mut rng = SmallRng::seed_from_u64(seed);
        while running.get() {
            let server = &servers[rng.random_range(0..servers.len())];
            let key = rng.random_range(0..self.churn);
            let put = rng.random_range(0..2) == 0;
            let method = if put { Method::PUT } else { Method::DELETE };
            let mut request = HttpRequest::new(method, format!("/v1/kv/b/churn/{key}?timeout=2s"));
            request.body = if put { "c".into() } else { Default::default() };
            // The request may fail while a node is down. These keys are optional in a listing.
            let _ = http.send(server, request).await;
            sleep(Duration::from_millis(rng.random_range(0..30))).await;
        }
    }

    /// Asserts that the listing has every stable key with its value, and no duplicate or unknown
    /// key.
    fn check_listing(&self, seed: u64, listing: &Listing, values: bool) {
        let mut occurrences: BTreeMap<&str, usize> = BTreeMap::new();
        for (key, _) in &listing.keys {
            *occurrences.entry(key).or_default() += 1;
        }
        let duplicates: Vec<_> =
            occurrences.iter().filter(|(_, occurrences)| **occurrences > 1).collect();
        assert!(duplicates.is_empty(), "seed {seed}: twice: {duplicates:?}");
        let missed: Vec<_> = (0..self.stable)
            .map(|k| format!("stay/{k}"))
            .filter(|k| !occurrences.contains_key(&**k))
            .collect();
        assert!(missed.is_empty(), "seed {seed}: missed: {missed:?}");
        let known: BTreeSet<String> = (0..self.stable)
            .map(|key| format!("stay/{key}"))
            .chain((0..self.churn).map(|key| format!("churn/{key}")))
            .collect();
        let foreign: Vec<_> = occurrences.keys().filter(|key| !known.contains(**key)).collect();
        assert!(foreign.is_empty(), "seed {seed}: never there: {foreign:?}");
        for (key, found) in listing.keys.iter().filter(|(key, _)| key.starts_with("stay/")) {
            let expected = if values { vec![key.replace("stay/", "v")] } else { Vec::new() };
            assert_eq!(*found, expected, "seed {seed}: {key}");
        }
    }
}

/// Lists the bucket during writes and deletes, while one node crashes and restarts.
async fn run_scenario(seed: u64) -> Listing {
    let mut rng = SmallRng::seed_from_u64(seed);
    // Small memtables put some keys in memory and others in SSTables.
    let settings = ["storage.memtable_bytes=64KiB"];
    let mut sim = Sim::new(seed, 5, &settings);
    sim.network_faults.set(NetworkConditions {
        loss_permille: rng.random_range(0..10),
        duplicate_permille: rng.random_range(0..30),
        delay_ms: rng.random_range(0..10),
        ..NetworkConditions::default()
    });
    sim.form(3).await;
    let bucket = Bucket { stable: 150, churn: 60 };
    let (http, servers) = (sim.client(Duration::from_secs(8)), sim.servers());
    bucket.fill(&http, &servers).await;
    let running = Rc::new(std::cell::Cell::new(true));
    let churning = {
        let (running, http, servers) =
            (running.clone(), sim.client(Duration::from_secs(8)), servers.clone());
        let churn = Bucket { ..bucket };
        tokio::task::spawn_local(async move { churn.churn(seed, http, servers, running).await })
    };
    let values = seed.is_multiple_of(2);
    let limit = rng.random_range(1..40);
    let query = format!("limit={limit}&timeout=4s&values={values}&r=quorum");
    let list_task = {
        let (http, servers) = (sim.client(Duration::from_secs(8)), servers.clone());
        let pause = Duration::from_millis(rng.random_range(20..200));
        tokio::task::spawn_local(async move { list(&http, &servers, &query, pause).await })
    };
    sleep(Duration::from_millis(rng.random_range(0..1_500))).await;
    let victim = rng.random_range(0..5);
    sim.crash(victim, Crash::DropAll).await;
    sleep(Duration::from_millis(rng.random_range(500..15_000))).await;
    sim.start(victim);
    let listing = list_task.await.expect("the list ends");
    running.set(false);
    churning.await.expect("the writers end");
    bucket.check_listing(seed, &listing, values);
    // Once the cluster is idle, the restarted node also lists every stable key.
    sim.wait_until_ready(victim).await;
    let idle = list(
        &http,
        &servers[victim..=victim],
        "limit=1000&timeout=20s&prefix=stay%2F&values=true",
        Duration::ZERO,
    )
    .await;
    assert_eq!(idle.keys.len(), bucket.stable, "seed {seed}");
    bucket.check_listing(seed, &idle, true);
    listing
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn listing_is_complete_without_duplicates_under_churn() {
    let mut all = Listing::default();
    for seed in seeds(0..12) {
        let listing = run(run_scenario(seed));
        all.pages += listing.pages;
        all.retries += listing.retries;
        all.fallbacks = all.fallbacks.max(listing.fallbacks);
        all.keys.extend(listing.keys);
    }
    println!(
        "lists during writes, deletes and a kill: {} keys on {} pages, {} pages retried, \
         up to {} fallback replicas",
        all.keys.len(),
        all.pages,
        all.retries,
        all.fallbacks
    );
}

/// Waits until the host considers exactly `count` nodes down.
async fn wait_until_down(sim: &Sim, host: usize, count: usize) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let response = sim.admin(host, Method::GET, "/v1/status", None).await.expect("a response");
        let nodes = json(&response)["nodes"].as_array().cloned().unwrap_or_default();
        let down = nodes.iter().filter(|node| node["liveness"] == "down").count();
        if down == count {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "host {host} holds {down} nodes to be down, not {count}"
        );
        sleep(Duration::from_millis(200)).await;
    }
}

#[test]
fn listing_omits_removed_keys_and_counts_siblings() {
    run(async {
        let sim = Sim::formed(61, 3, 3, &[]).await;
        let (http, servers) = (sim.client(Duration::from_secs(20)), sim.servers());
        put(&http, &servers, "/v1/kv/b/kept", "milk").await;
        put(&http, &servers, "/v1/kv/b/kept", "bread").await;
        put(&http, &servers, "/v1/kv/b/twice", "same").await;
        put(&http, &servers, "/v1/kv/b/twice", "same").await;
        put(&http, &servers, "/v1/kv/b/short?ttl=5s", "gone").await;
        put(&http, &servers, "/v1/kv/b/deleted", "gone").await;
        let delete = send(&http, &servers[1], Method::DELETE, "/v1/kv/b/deleted", "").await;
        assert_eq!(delete.status, 204);
        let count = |page: &Value, key: &str| {
            let keys = page["keys"].as_array().expect("keys").clone();
            let found = keys.into_iter().find(|k| k["key"] == key)?;
            Some((found["siblings"].as_u64()?, found["bytes"].as_u64()?))
        };
        let page = json(&send(&http, &servers[2], Method::GET, "/v1/kv/b", "").await);
        assert_eq!(count(&page, "kept"), Some((2, 9)));
        assert_eq!(count(&page, "twice"), Some((1, 4)), "equal values are shown as one");
        assert_eq!(count(&page, "short"), Some((1, 4)));
        assert_eq!((count(&page, "deleted"), &page["next"]), (None, &Value::Null));
        sleep(Duration::from_secs(6)).await;
        let page = json(&send(&http, &servers[2], Method::GET, "/v1/kv/b?values=true", "").await);
        assert_eq!(count(&page, "short"), None);
        assert_eq!(page["keys"].as_array().expect("keys").len(), 2);
        assert_eq!((&page["agreed"], &page["replicas"]), (&2.into(), &3.into()));
    });
}

#[test]
fn listing_includes_and_repairs_values_one_replica_missed() {
    run(async {
        let sim = Sim::formed(62, 3, 3, &[]).await;
        let (http, servers) = (sim.client(Duration::from_secs(20)), sim.servers());
        // The values do not reach host 0, which coordinates the listing and reads its own replica.
        sim.network_faults.limit_frame_size(1, 0, 1 << 10);
        sim.network_faults.limit_frame_size(2, 0, 1 << 10);
        let large = "x".repeat(4 << 10);
        for key in 0..20 {
            put(&http, &servers[1..2], &format!("/v1/kv/b/{key}?w=quorum"), &large).await;
        }
        sim.heal();
        let keys = list(&http, &servers[..1], "limit=7", Duration::ZERO).await;
        assert_eq!(keys.keys.len(), 20);
        assert_eq!(keys.agreed, Some(1), "only one of the two replicas read has them");
        let values = list(&http, &servers[..1], "limit=7&values=true", Duration::ZERO).await;
        assert_eq!(values.keys.len(), 20);
        assert!(values.keys.iter().all(|(_, values)| *values == [large.clone()]));
        // Listing the values caused read repair.
        let again = list(&http, &servers[..1], "limit=7", Duration::ZERO).await;
        assert_eq!(again.agreed, Some(2));
    });
}

#[test]
fn listing_reports_fallbacks_and_fails_without_quorum() {
    run(async {
        let mut sim = Sim::formed(63, 5, 3, &[]).await;
        let (http, servers) = (sim.client(Duration::from_secs(30)), sim.servers());
        for key in 0..40 {
            put(&http, &servers, &format!("/v1/kv/b/{key}?w=all"), "v").await;
        }
        for host in [3, 4] {
            sim.crash(host, Crash::DropAll).await;
        }
        wait_until_down(&sim, 0, 2).await;
        for key in 40..60 {
            put(&http, &servers[..1], &format!("/v1/kv/b/{key}?w=quorum"), "v").await;
        }
        let query = "limit=9&timeout=20s&sloppy=true";
        let sloppy = list(&http, &servers[..1], query, Duration::ZERO).await;
        let keys: BTreeSet<&String> = sloppy.keys.iter().map(|(key, _)| key).collect();
        assert_eq!(
            (keys.len(), sloppy.keys.len()),
            (60, 60),
            "keys on fallback replicas are listed too"
        );
        assert!(sloppy.fallbacks >= 1, "some partition lost two owners of three");
        // A strict listing fails when it reaches a partition with only one owner left.
        let (mut cursor, mut pages) = (String::new(), 0);
        let refused = loop {
            let path = format!("/v1/kv/b?limit=9&timeout=5s&sloppy=false{cursor}");
            let response = send(&http, &servers[0], Method::GET, &path, "").await;
            if response.status != 200 {
                break response;
            }
            pages += 1;
            let next =
                json(&response)["next"].as_str().expect("it cannot come to the end").to_string();
            assert!(pages < 60, "a strict list goes on without the owners");
            cursor = format!("&cursor={next}");
        };
        assert_eq!(refused.status, 503, "{}", refused.text());
        assert_eq!(json(&refused)["code"], "quorum_not_reached");
        let all =
            list(&http, &servers[..1], "limit=9&timeout=20s&r=one&sloppy=false", Duration::ZERO)
                .await;
        assert!(all.keys.len() >= 40, "one owner of each partition is left");
    });
}

#[test]
fn foreign_cursors_are_refused_and_ndjson_lists_all() {
    run(async {
        let sim = Sim::formed(64, 3, 3, &[]).await;
        let (http, servers) = (sim.client(Duration::from_secs(30)), sim.servers());
        for key in 0..50 {
            put(&http, &servers, &format!("/v1/kv/b/{key}"), "v").await;
        }
        let page = json(&send(&http, &servers[0], Method::GET, "/v1/kv/b?limit=10", "").await);
        let cursor = page["next"].as_str().expect("a cursor");
        for path in [
            format!("/v1/kv/c?cursor={cursor}"),
            format!("/v1/kv/b?prefix=1&cursor={cursor}"),
            format!("/v1/kv/b?cursor={}", &cursor[1..]),
            "/v1/kv/b?cursor=AQ".to_string(),
        ] {
            let refused = send(&http, &servers[1], Method::GET, &path, "").await;
            assert_eq!(
                (refused.status, &json(&refused)["code"]),
                (400, &"bad_cursor".into()),
                "{path}"
            );
        }
        let mut lines = HttpRequest::new(Method::GET, "/v1/kv/b?prefix=4");
        lines.headers.push(("accept", "application/x-ndjson".to_string()));
        let response = http.send(&servers[2], lines).await.expect("a response");
        let lines: Vec<Value> =
            response.text().lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let keys = lines.iter().filter(|line| line.get("key").is_some()).count();
        assert_eq!(keys, 11, "4 and 40 to 49");
        assert_eq!(lines[lines.len() - 1]["next"], Value::Null);
        // Another cluster authenticates its cursors with a different secret.
        let other = Sim::formed(65, 3, 3, &[]).await;
        let http = other.client(Duration::from_secs(30));
        let foreign = format!("/v1/kv/b?cursor={cursor}");
        let refused = send(&http, &servers[0], Method::GET, &foreign, "").await;
        assert_eq!((refused.status, &json(&refused)["code"]), (400, &"bad_cursor".into()));
    });
}

#[test]
fn batch_returns_a_result_for_each_item() {
    run(async {
        let sim = Sim::formed(66, 5, 3, &[]).await;
        let (http, servers) = (sim.client(Duration::from_secs(30)), sim.servers());
        let put = |key: usize| serde_json::json!({"op":"put","bucket":"b","key":key.to_string(),"value":"v"});
        let get = |key: usize| serde_json::json!({"op":"get","bucket":"b","key":key.to_string()});
        let statuses = |response: &HttpResponse| -> Vec<u64> {
            let results = json(response).as_array().expect("results").clone();
            results.iter().map(|result| result["status"].as_u64().expect("a status")).collect()
        };
        let puts = Value::from_iter((0..300).map(put)).to_string();
        let stored = send(&http, &servers[0], Method::POST, "/v1/batch?w=quorum", &puts).await;
        assert_eq!(statuses(&stored), [204; 300]);
        let gets = Value::from_iter((150..450).map(get)).to_string();
        let read = send(&http, &servers[4], Method::POST, "/v1/batch?r=quorum", &gets).await;
        let expected: Vec<u64> = (150..450).map(|key| if key < 300 { 200 } else { 404 }).collect();
        assert_eq!(statuses(&read), expected);
        let page = json(&send(&http, &servers[2], Method::GET, "/v1/kv/b?limit=1000", "").await);
        assert_eq!(page["keys"].as_array().expect("keys").len(), 300);
    });
}
