//! HTTP on a database of mode `serial`: its requests go through the leader, like those of the Redis port.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir_cli::backup::destination::DestinationSpec;
use kvasir_core::redis::json::MEDIA_TYPE;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::run;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::sim::backup::{ClientFactory, back_up, restore_backup};
use crate::sim::database::{Database, sleep_secs};
use crate::sim::serial::{cluster, script};
use crate::sim::watch::{expect_notification, watch};

const PATH: &str = "/v1/kv/redis-0/k";

async fn put(db: &Database, host: usize, header: (&'static str, &str), body: &str) -> HttpResponse {
    let mut request =
        HttpRequest { body: body.to_owned().into(), ..HttpRequest::new(Method::PUT, PATH) };
    request.headers.push((header.0, header.1.to_owned()));
    db.client(Duration::from_secs(10)).send(&db.servers()[host], request).await.expect("a response")
}

async fn get(db: &Database, host: usize) -> HttpResponse {
    db.http(host, Method::GET, PATH, "").await
}

#[test]
fn conditions_see_the_writes_of_both_ports() {
    run(async {
        let db = &cluster(1, (3, 3), &[]).await;
        db.json(0, Method::PUT, "/v1/buckets/redis-0", r#"{"atomic": "off"}"#).await;
        sleep_secs(3).await;
        assert_eq!(get(db, 0).await.status, 404);
        let first = put(db, 0, ("if-none-match", "*"), "1").await;
        assert_eq!(
            (first.status, put(db, 1, ("if-none-match", "*"), "2").await.status),
            (204, 412)
        );
        assert_eq!(get(db, 2).await.header("etag"), first.header("etag"));
        assert_eq!(db.command(1, "INCR k").await, "2");
        assert_eq!(put(db, 2, ("if-match", first.header("etag").unwrap()), "7").await.status, 412);

        let increment = async |host| loop {
            let read = get(db, host).await;
            let next = (read.text().parse::<u64>().unwrap() + 1).to_string();
            let response = put(db, host, ("if-match", read.header("etag").unwrap()), &next).await;
            match response.header("x-kvasir-fence") {
                Some(fence) => break (next, fence.parse::<u64>().unwrap()),
                None => assert_eq!(response.status, 412, "{}", response.text()),
            }
        };
        let mut fences = join_all([0, 1, 2, 0, 1, 2].map(increment)).await;
        fences.sort();
        assert!(fences.is_sorted_by(|a, b| a.1 < b.1), "{fences:?}");
        assert_eq!(db.command(0, "GET k").await, "8");
        assert_eq!(db.http(1, Method::DELETE, PATH, "").await.status, 204);
        assert_eq!(db.command(2, "EXISTS k").await, "0");
    });
}

#[test]
fn watch_reports_a_redis_command() {
    run(async {
        let db = &cluster(2, (5, 5), &[]).await;
        let mut seen = get(db, 0).await;
        for (host, command, status) in
            [(0, "SET k 1", 200), (1, "DEL k", 404), (2, "RPUSH k a", 200), (3, "FLUSHDB", 404)]
        {
            let watching = watch(db, host, PATH, &seen, false);
            seen = expect_notification(watching, db.command(4, command)).await;
            assert_eq!(seen.status, status, "{command}");
        }
    });
}

#[test]
fn collections_are_read_written_listed_and_backed_up_whole() {
    run(async {
        const READ: &str = "HLEN h; HGET h f299; LRANGE l 0 -1; ZSCORE z m; SMEMBERS s; GET t; \
            XLEN x; XRANGE x - 2; XPENDING x g";
        let db = cluster(3, (3, 3), &["redis.page_bytes=256B"]).await;
        db.for_each_number(0, 300, "HSET h f# v#").await;
        script(&db, 0, "RPUSH l b a; ZADD z 0.1 m; SADD s m; SET t text EX 1000").await;
        db.for_each_number(0, 50, "XADD x #-1 f v#").await;
        script(&db, 0, "XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 2 STREAMS x >; XDEL x 0-1")
            .await;
        let contents = "300; v299; b a; 0.1; m; text; 49; 1-1 f v1 2-1 f v2; 2 0-1 1-1 c 2";
        for key in ["h", "l", "z", "s", "x"] {
            let body = db.http(1, Method::GET, &format!("/v1/kv/redis-0/{key}"), "").await.text();
            assert_eq!(put(&db, 2, ("content-type", MEDIA_TYPE), &body).await.status, 204);
            assert_eq!(db.command(0, &format!("RENAME k {key}")).await, "OK");
        }
        assert_eq!(script(&db, 1, READ).await, contents);
        let listing = db.http(1, Method::GET, "/v1/kv/redis-0?values=true", "").await;
        assert_eq!(listing.status, 200, "{}", listing.text());

        let (dir, rng) = (tempfile::tempdir().unwrap(), &mut SmallRng::seed_from_u64(1));
        let spec = DestinationSpec::Folder(dir.path().into());
        let place = spec.open(true, Duration::from_secs(60)).await.unwrap();
        back_up(&place, &spec, &ClientFactory::new(&db), rng).await;
        drop(db);
        let restored = cluster(4, (3, 3), &[]).await;
        restore_backup(&place, &spec, &ClientFactory::new(&restored), rng).await;
        sleep_secs(3).await;
        assert_eq!(script(&restored, 2, READ).await, contents);
        assert_ne!(restored.command(0, "TTL t").await, "-1");
        assert_eq!(restored.command(0, "BLMOVE l m LEFT LEFT 1").await, "b", "the mode is kept");
    });
}
