//! Whole backups over a storage that breaks at any request.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http_body_util::Full;
use hyper::{Request, Response};
use kvasir_client::Broken;
use tokio::time::Instant;

use super::destination::fake::{Fake, Fate};
use super::destination::s3::faked;
use super::report::Report;
use super::*;
use crate::client::{Bounds, Exchange};
use crate::credentials::Credentials;
use crate::servers;

const PARTS: u32 = 4;

/// A node that holds one key in each part of the ring.
struct Node;

impl Exchange for Node {
    fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        _: Instant,
    ) -> LocalBoxFuture<'_, Result<Response<Bytes>, Broken>> {
        let target = request.uri().to_string();
        let part = (0..PARTS).find(|part| target.contains(&format!("part={part}%2F{PARTS}")));
        let state = format!("\"state-of-{part:?}\"");
        let known = request.headers().get("if-none-match").is_some_and(|tag| tag == state.as_str());
        let body = match part {
            None => {
                let defaults = kvasir_core::ring::BucketSettings::default();
                let id = kvasir_core::id::ClusterId::from_bytes([1; 16]);
                let cluster = serde_json::json!({ "id": id, "name": "c" });
                serde_json::json!({ "epoch": 1, "cluster": cluster, "defaults": defaults, "buckets": {} })
            }
            Some(part) => serde_json::json!({ "next": null, "progress": 1.0, "keys": [{
                "bucket": "b", "key": format!("k{part}"), "siblings": 1, "bytes": 1,
                "values": [{ "value_b64": "eA==" }],
            }]}),
        };
        let answer =
            Response::builder().status(if known { 304 } else { 200 }).header("etag", state);
        let answer = answer.body(Bytes::from(body.to_string())).unwrap();
        Box::pin(async move { Ok(answer) })
    }
}

async fn create_in(place: &Place) -> Result<(), Failure> {
    let arguments = Create {
        r: super::ReadLevel::Quorum,
        place: "s3://b/a/c".parse().unwrap(),
        buckets: Vec::new(),
        keep: Some(1),
        restart: false,
        full: false,
        run: None,
        parts: Some(PARTS),
        parallel: 1,
        report: None,
        timeout: Duration::from_secs(5),
        target: Target {
            server: String::new(),
            output: Format::Json,
            credentials: Credentials::default(),
        },
    };
    let second = Duration::from_secs(1);
    let bounds = Bounds { total: second, attempt: second, tries: 1 };
    let servers = servers::parse("--server", "node:1", 1).unwrap();
    let client = Client::over("--server", servers, bounds, |_| Box::new(Node));
    let never = std::future::pending();
    create::write(&arguments, (&client, place), never, &mut Report::default()).await
}

/// Every backup that there is, each of them whole.
async fn whole(place: &Place) -> usize {
    let all = catalog::Catalog::load(place, BACKUPS).await.unwrap().good;
    for one in &all {
        assert_eq!(one.manifest.keys(), u64::from(PARTS), "{}", one.name);
        let files = one.manifest.files().collect();
        assert!(verify::check(place, files).await.unwrap().damaged.is_empty(), "{}", one.name);
    }
    all.len()
}

#[tokio::test]
async fn wherever_the_storage_breaks_there_is_a_whole_backup_or_none_and_the_next_run_makes_one() {
    let fates = [Fate::Refused(500), Fate::Refused(503), Fate::Silent, Fate::Unheard];
    let (mut broken, mut none) = (0, 0);
    for after in 0.. {
        let fake = Fake::default();
        let (endpoint, short) = (fake.start().await, Duration::from_millis(50));
        let place = Place::S3(faked(&endpoint, short, Duration::from_millis(200)));
        *fake.breaks.lock().unwrap() = Some((after, fates[after % fates.len()]));
        let made = create_in(&place).await;
        *fake.breaks.lock().unwrap() = None;
        let there = whole(&place).await;
        if made.is_ok() {
            assert_eq!(there, 1);
            break;
        }
        (broken, none) = (broken + 1, none + usize::from(there == 0));
        create_in(&place).await.unwrap_or_else(|failure| panic!("after {after}: {failure}"));
        assert_eq!(whole(&place).await, 1, "after {after}");
    }
    assert!(broken > 10 && none > 5, "{broken} broken, {none} without a backup");
}
