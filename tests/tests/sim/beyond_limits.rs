//! Merging concurrent writes can grow a key past the limits for client writes. Such a key can still
//! be read, backed up and restored, while the limits keep applying to clients.

use std::time::Duration;

use clap::Parser;
use hyper::Method;
use kvasir::planted::Planted;
use kvasir_cli::backup::report::Report;
use kvasir_cli::backup::{BackupCommand, create, restore};
use kvasir_core::redis::json::MEDIA_TYPE;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::run;
use serde_json::{Value, json};

use crate::sim::backup::ClientFactory;
use crate::sim::database::{Database, let_merge, sleep_secs};

const TIMEOUT: Duration = Duration::from_secs(120);
const CONTEXT: &str = "x-kvasir-context";
const VIEWS: &str = "/v1/kv/redis-0/views";

#[derive(Parser)]
struct CommandLine {
    #[command(subcommand)]
    command: BackupCommand,
}

async fn cluster(seed: u64, nodes: usize, settings: &[&str]) -> Database {
    Database::new(seed, (nodes, nodes), settings, Planted::default()).await
}

async fn send(
    db: &Database,
    host: usize,
    (method, path): (Method, &str),
    headers: &[(&'static str, &str)],
    body: &str,
) -> HttpResponse {
    let headers = headers.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
    let request =
        HttpRequest { headers, body: body.to_owned().into(), ..HttpRequest::new(method, path) };
    db.client(TIMEOUT).send(&db.servers()[host], request).await.expect("a response")
}

fn status_and_code(response: &HttpResponse) -> (u16, String) {
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    (response.status, body["code"].as_str().unwrap_or_default().to_owned())
}

/// Returns the response's causal context, and asserts that it fits any proxy's header buffer.
fn context(response: &HttpResponse) -> &str {
    let context = response.header(CONTEXT).unwrap_or_else(|| panic!("{:.300}", response.text()));
    assert!(context.len() <= 2_048, "the context has {} bytes", context.len());
    context
}

/// Gives `views` a causal context of 3,600 rows, which encodes to more than 64 KiB.
async fn count_views(db: &Database) {
    for host in 0..3 {
        db.for_each_number(host, 1_200, "HINCRBY views p# 1").await;
    }
}

pub async fn backup_and_restore(from: &Database, to: &Database) {
    let dir = tempfile::tempdir().expect("a directory");
    let parse = |verb| {
        CommandLine::parse_from(["backup", verb, dir.path().to_str().expect("a path")]).command
    };
    let (BackupCommand::Create(backup), BackupCommand::Restore(restore_args)) =
        (parse("create"), parse("restore"))
    else {
        unreachable!()
    };
    let destination = backup.place.open(true, TIMEOUT).await.expect("a directory");
    let (source, target, never) =
        (ClientFactory::new(from).client(), ClientFactory::new(to).client(), std::future::pending);
    create::write(&backup, (&source, &destination), never(), &mut Report::default())
        .await
        .expect("a backup");
    restore::restore_from(&restore_args, (&target, &destination), never(), &mut Report::default())
        .await
        .expect("a restore");
    sleep_secs(3).await;
}

/// Returns the key's sibling values, sorted.
async fn values(db: &Database, path: &str) -> Vec<String> {
    let response = db.http(0, Method::GET, &format!("{path}?r=all"), "").await;
    if response.status == 200 {
        return vec![response.text()];
    }
    assert_eq!(response.status, 300, "{path}: {}", response.text());
    let siblings: Vec<Value> = serde_json::from_slice(&response.body).expect("JSON");
    let mut values =
        Vec::from_iter(siblings.iter().map(|sibling| sibling["value_b64"].to_string()));
    values.sort();
    values
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn long_context_is_abbreviated_for_reads_writes_and_watches() {
    run(async {
        let db = cluster(1, 3, &[]).await;
        count_views(&db).await;
        let read = db.http(0, Method::GET, VIEWS, "").await;
        let hash: Value = serde_json::from_slice(&read.body).expect("JSON");
        assert_eq!((read.status, &hash["value"]["p1199"]), (200, &json!("3")));
        let get = r#"[{"op": "get", "bucket": "redis-0", "key": "views"}]"#;
        assert_eq!(db.json(1, Method::POST, "/v1/batch", get).await[0]["context"], context(&read));

        let (seen, path) = ([(CONTEXT, context(&read))], format!("{VIEWS}?wait=2s"));
        assert_eq!(send(&db, 1, (Method::GET, &path), &seen, "").await.status, 304);
        assert_eq!(db.command(2, "HINCRBY views p7 1").await, "4");
        let changed = send(&db, 1, (Method::GET, &path), &seen, "").await;
        assert!(changed.status == 200 && changed.text().contains(r#""p7":"4""#));

        let put =
            send(&db, 2, (Method::PUT, VIEWS), &[(CONTEXT, context(&changed))], "short").await;
        assert_eq!((put.status, db.command(0, "GET views").await.as_str()), (204, "short"));
        let read = db.http(1, Method::GET, VIEWS, "").await;
        let condition = [("if-match", read.header("etag").expect("an ETag"))];
        let swapped = send(&db, 0, (Method::PUT, VIEWS), &condition, "swapped").await;
        let stale = send(&db, 0, (Method::PUT, VIEWS), &condition, "late").await;
        assert_eq!((swapped.status, stale.status), (204, 412));
        context(&stale);
        let deleted =
            send(&db, 1, (Method::DELETE, VIEWS), &[(CONTEXT, context(&swapped))], "").await;
        let gone = db.http(2, Method::GET, VIEWS, "").await;
        assert_eq!((deleted.status, gone.status), (204, 404));
        assert_eq!(
            send(&db, 0, (Method::GET, &path), &[(CONTEXT, context(&gone))], "").await.status,
            304
        );

        assert_eq!(db.command(0, "SET views again").await, "OK");
        db.json(0, Method::PUT, "/v1/buckets/redis-0", r#"{"atomic": "all"}"#).await;
        sleep_secs(3).await;
        assert_eq!(db.pipeline(0, &["FLUSHDB".into(), "EXISTS views".into()]).await, ["OK", "0"]);
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn long_context_does_not_fail_listing_of_diverged_replicas() {
    run(async {
        let db = cluster(2, 3, &[]).await;
        count_views(&db).await;
        db.split(&[0]);
        sleep_secs(15).await;
        assert_eq!(db.command(1, "HSET views late yes").await, "1");
        db.split(&[2]);
        let list = "/v1/kv/redis-0?values=true&sloppy=false";
        // Poll quickly, so that the first listing with a quorum comes before node 0 is repaired.
        let mut page = db.http(0, Method::GET, list, "").await;
        for _ in 0..3_000 {
            if page.status < 500 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
            page = db.http(0, Method::GET, list, "").await;
        }
        assert_eq!(page.status, 200, "{}", page.text());
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn restore_accepts_keys_beyond_client_limits() {
    run(async {
        let source = cluster(3, 5, &[]).await;
        count_views(&source).await;
        let_merge(&source, 0).await;
        source.split(&[0, 1]);
        sleep_secs(15).await;
        let (large, member) = ("v".repeat(1_000_000), "m".repeat(1_000));
        for host in [0, 2] {
            for (key, count, value) in [("many", 51, ""), ("large", 9, &large[..])] {
                for number in 0..count {
                    let (path, value) =
                        (format!("/v1/kv/carts/{key}"), format!("{host}-{number}{value}"));
                    assert_eq!(source.http(host, Method::PUT, &path, &value).await.status, 204);
                }
            }
            source.for_each_number(host, 900, &format!("SADD merged {host}-#-{member}")).await;
        }
        source.heal();
        sleep_secs(60).await;
        source.for_each_number(0, 4, &format!("HSET binary f# {}", "\0".repeat(250_000))).await;
        source.for_each_number(0, 1, &format!("SET page {large}{large}")).await;
        let keys = [
            "carts/many",
            "carts/large",
            "redis-0/merged",
            "redis-0/binary",
            "redis-0/page",
            "redis-0/views",
        ];
        let mut expected = Vec::new();
        for key in keys {
            expected.push(values(&source, &format!("/v1/kv/{key}")).await);
        }
        assert_eq!((expected[0].len(), expected[1].len()), (102, 18));
        assert_eq!(source.command(0, "SCARD merged").await, "1800");

        // With five nodes, some writes are forwarded to an owner.
        let target = cluster(4, 5, &["http.value_max_bytes=100KiB"]).await;
        backup_and_restore(&source, &target).await;
        for (key, expected) in keys.iter().zip(expected) {
            assert!(values(&target, &format!("/v1/kv/{key}")).await == expected, "{key} differs");
        }
        let more = target.http(0, Method::PUT, "/v1/kv/carts/many", "one more").await;
        assert_eq!(status_and_code(&more), (409, "too_many_siblings".into()));
    });
}

#[test]
fn restore_lock_exempts_only_its_holder_and_buckets() {
    run(async {
        let db = cluster(5, 3, &["http.value_max_bytes=1KiB"]).await;
        let epoch = db.json(0, Method::GET, "/v1/buckets", "").await["epoch"].as_u64();
        let id = (epoch.expect("an epoch") + 1).to_string();
        let lock = json!({"buckets": ["locked"], "source": {"backup": "b"}}).to_string();
        assert_eq!(db.http(0, Method::PUT, &format!("/v1/restores/{id}"), &lock).await.status, 204);
        let (value, holder) = ("v".repeat(2_000), [("x-kvasir-restore", id.as_str())]);
        for (bucket, headers, status) in [
            ("locked", &holder[..], 204),
            ("locked", &[], 503),
            ("locked", &[("x-kvasir-restore", "1")], 409),
            ("other", &holder, 413),
        ] {
            let put =
                send(&db, 0, (Method::PUT, &format!("/v1/kv/{bucket}/k")), headers, &value).await;
            let item = json!([{"op": "put", "bucket": bucket, "key": "k", "value": value}]);
            let batch = send(&db, 0, (Method::POST, "/v1/batch"), headers, &item.to_string()).await;
            let stored = batch.text().contains(r#""status":204"#);
            assert_eq!((put.status, stored), (status, status == 204), "{bucket} {headers:?}");
        }
        for number in 0..=100 {
            let put =
                send(&db, 0, (Method::PUT, "/v1/kv/other/k"), &holder, &number.to_string()).await;
            assert_eq!(put.status, if number < 100 { 204 } else { 409 });
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn http_hash_limit_counts_decoded_size_not_json() {
    run(async {
        let db = cluster(6, 3, &["http.value_max_bytes=512KiB", "redis.collection_max_bytes=1MiB"])
            .await;
        let hash = |fields: usize, value: String| {
            let fields =
                serde_json::Map::from_iter((0..fields).map(|n| (format!("f{n}"), json!(value))));
            json!({"type": "hash", "value": fields}).to_string()
        };
        let empty_members = json!({"type": "set", "value": vec![""; 1_000_000]}).to_string();
        for (body, status) in [
            (hash(4, "\0".repeat(250_000)), 204),
            (hash(5, "v".repeat(250_000)), 413),
            (hash(1, "v".repeat(600_000)), 413),
            (empty_members, 413),
        ] {
            let path = (Method::PUT, "/v1/kv/redis-0/h");
            let put = send(&db, 0, path, &[("content-type", MEDIA_TYPE)], &body).await;
            let item = json!([{"op": "put", "bucket": "redis-0", "key": "h", "value": body, "content_type": MEDIA_TYPE}]);
            let batch = db.json(1, Method::POST, "/v1/batch", &item.to_string()).await;
            assert_eq!((put.status, &batch[0]["status"]), (status, &json!(status)), "{body:.60}");
            assert_eq!(db.command(2, "HLEN h").await, "4");
        }
    });
}

#[test]
fn http_hash_may_be_as_large_as_a_value() {
    run(async {
        let db = cluster(8, 3, &["redis.collection_max_bytes=1MiB"]).await;
        let body = json!({"type": "hash", "value": {"f": "v".repeat(2 << 20)}}).to_string();
        let path = (Method::PUT, "/v1/kv/redis-0/h");
        assert_eq!(send(&db, 0, path, &[("content-type", MEDIA_TYPE)], &body).await.status, 204);
        assert!(
            db.command(1, "HSET h more 1").await.contains("limited to redis.collection_max_bytes")
        );
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn listing_page_limit_counts_names_and_metadata() {
    // Only a collection that is not marked as large is listed with metadata for each element.
    assert_pages_of_sets(&["redis.large_collection_bytes=1MiB"], &[7, 5]);
    assert_pages_of_sets(&[], &[12]);
}

fn assert_pages_of_sets(settings: &[&str], expected: &[usize]) {
    run(async {
        let db = cluster(7, 3, settings).await;
        let members = Vec::from_iter((0..10_000).map(|member| member.to_string())).join(" ");
        db.for_each_number(0, 12, &format!("SADD set# {members}")).await;
        let (mut path, mut pages) = ("/v1/kv/redis-0".to_owned(), Vec::new());
        loop {
            let page = db.json(0, Method::GET, &path, "").await;
            pages.push(page["keys"].as_array().expect("keys").len());
            let Some(next) = page["next"].as_str() else { break };
            path = format!("/v1/kv/redis-0?cursor={next}");
        }
        assert_eq!(pages, expected);
        assert_eq!(db.command(1, "DBSIZE").await, "12");
        assert_eq!(db.command(1, "KEYS *").await.split(' ').count(), 12);
    });
}

#[test]
fn script_over_nesting_limit_writes_nothing() {
    run(async {
        let db = cluster(8, 3, &[]).await;
        let write = "redis.call('SET',KEYS[1],1);local\tt={};t[1]=t;";
        for end in ["return\tt", "pcall(cjson.encode,t)"] {
            let reply = db.command(0, &format!("EVAL {write}{end} 1 k")).await;
            assert!(reply.contains("nesting limit"), "{reply}");
            assert_eq!(db.command(1, "EXISTS k").await, "0");
        }
    });
}

#[test]
fn restore_accepts_expiry_that_only_redis_can_set() {
    run(async {
        let (from, to) = (cluster(9, 3, &[]).await, cluster(10, 3, &[]).await);
        assert_eq!(from.command(0, "SET far 1 EXAT 1798761600000").await, "OK");
        backup_and_restore(&from, &to).await;
        assert_eq!(to.command(0, "PEXPIRETIME far").await, "253402300799999");
    });
}

#[test]
fn released_restore_lock_is_gone_on_a_distant_member() {
    run(async {
        let db = cluster(6, 3, &[]).await;
        let path = format!("/v1/restores/{}", db.document(0).unwrap().epoch + 1);
        assert_eq!(
            db.http(0, Method::PUT, &path, r#"{"source":{"backup":"b"}}"#).await.status,
            204
        );
        sleep_secs(2).await;
        assert!(db.command(2, "GET k").await.starts_with("-LOADING"));
        (0..2).for_each(|from| db.network_faults.set_lag(from, 2, Duration::from_millis(400)));
        assert_eq!(db.http(0, Method::DELETE, &path, "").await.status, 204);
        assert_eq!(db.command(2, "GET k").await, "");
    });
}

#[test]
fn collection_for_an_undeclared_database_says_how_to_declare_it() {
    run(async {
        let db = cluster(7, 3, &[]).await;
        let mut put = HttpRequest::new(Method::PUT, "/v1/kv/redis-5/k");
        put.headers.push(("content-type", MEDIA_TYPE.to_string()));
        let text = db.client(TIMEOUT).send("n0:8098", put).await.unwrap().text();
        assert!(text.contains("try: kvasir bucket set redis-5 --mode redis"), "{text}");
    });
}
