//! Runs complete backups against a storage that starts failing at each request in turn.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http_body_util::Full;
use hyper::{Request, Response};
use kvasir_client::SendError;
use tokio::time::Instant;

use super::destination::fake::{FakeS3, RequestFault};
use super::destination::s3::open_fake;
use super::report::Report;
use super::*;
use crate::client::{Exchange, RequestLimits};
use crate::credentials::Credentials;
use crate::servers;

const PARTS: u32 = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A node that holds one key in each part of the ring.
struct FakeNode;

impl Exchange for FakeNode {
    fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        _: Instant,
    ) -> LocalBoxFuture<'_, Result<Response<Bytes>, SendError>> {
        let target = request.uri().to_string();
        let part = (0..PARTS).find(|part| target.contains(&format!("part={part}%2F{PARTS}")));
        let state = format!("\"state-of-{part:?}\"");
        let not_modified =
            request.headers().get("if-none-match").is_some_and(|tag| tag == state.as_str());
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
        let response =
            Response::builder().status(if not_modified { 304 } else { 200 }).header("etag", state);
        let response = response.body(Bytes::from(body.to_string())).unwrap();
        Box::pin(async move { Ok(response) })
    }
}

async fn create_in(destination: &Destination) -> Result<(), Failure> {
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
        timeout: TIMEOUT,
        target: Target {
            server: String::new(),
            output: Format::Json,
            credentials: Credentials::default(),
        },
    };
    let limits = RequestLimits { total: TIMEOUT, attempt: TIMEOUT, tries: 1 };
    let servers = servers::parse("--server", "node:1", 1).unwrap();
    let client = Client::with_transport("--server", servers, limits, |_| Box::new(FakeNode));
    let never = std::future::pending();
    create::write(&arguments, (&client, destination), never, &mut Report::default()).await
}

/// Verifies every complete backup, and returns their number.
async fn count_verified_backups(destination: &Destination) -> usize {
    let all = catalog::Catalog::load(destination, BACKUPS).await.unwrap().valid;
    for backup in &all {
        assert_eq!(backup.manifest.keys(), u64::from(PARTS), "{}", backup.name);
        let files = backup.manifest.files().collect();
        assert!(
            verify::check_files(destination, files).await.unwrap().damaged.is_empty(),
            "{}",
            backup.name
        );
    }
    all.len()
}

#[tokio::test]
async fn backup_is_atomic_and_retryable_at_every_storage_failure() {
    let faults = [
        RequestFault::ErrorStatus(500),
        RequestFault::ErrorStatus(503),
        RequestFault::Hang,
        RequestFault::ResponseLost,
    ];
    let (mut failed_runs, mut without_backup) = (0, 0);
    for after in 0.. {
        let fake = FakeS3::default();
        let (endpoint, short) = (fake.start().await, Duration::from_millis(50));
        // Only the run that is meant to fail has short timeouts.
        let failing = Destination::S3(open_fake(&endpoint, short, Duration::from_millis(200)));
        let destination = Destination::S3(open_fake(&endpoint, TIMEOUT, TIMEOUT));
        *fake.permanent_fault.lock().unwrap() = Some((after, faults[after % faults.len()]));
        let result = create_in(&failing).await;
        *fake.permanent_fault.lock().unwrap() = None;
        let backups = count_verified_backups(&destination).await;
        if result.is_ok() {
            assert_eq!(backups, 1);
            break;
        }
        (failed_runs, without_backup) =
            (failed_runs + 1, without_backup + usize::from(backups == 0));
        create_in(&destination).await.unwrap_or_else(|failure| panic!("after {after}: {failure}"));
        assert_eq!(count_verified_backups(&destination).await, 1, "after {after}");
    }
    assert!(
        failed_runs > 10 && without_backup > 5,
        "{failed_runs} broken, {without_backup} without a backup"
    );
}
