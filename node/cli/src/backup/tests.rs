//! Runs complete backups against a storage that fails at each request in turn, or whose files age.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use clap::Parser;
use futures_util::future::LocalBoxFuture;
use http_body_util::Full;
use hyper::{Request, Response};
use kvasir_client::SendError;
use tokio::time::Instant;

use super::destination::fake::{FakeS3, RequestFault};
use super::destination::s3::open_fake;
use super::manifest::Manifest;
use super::report::Report;
use super::*;
use crate::client::{Exchange, RequestLimits};
use crate::servers;

const PARTS: u32 = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A node that holds one key in each part of the ring, and accepts every batch of one put.
struct FakeNode {
    time_ms: u64,
}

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
            None if target.starts_with("/v1/batch") => serde_json::json!([{ "status": 204 }]),
            None => {
                let defaults = kvasir_core::ring::BucketSettings::default();
                let id = kvasir_core::id::ClusterId::from_bytes([1; 16]);
                let cluster = serde_json::json!({ "id": id, "name": "c" });
                serde_json::json!({ "epoch": 1, "cluster": cluster, "defaults": defaults, "buckets": {} })
            }
            Some(part) => serde_json::json!({ "next": null, "owners": 3, "standins": 0, "keys": [{
                "bucket": "b", "key": format!("k{part}"), "siblings": 1, "bytes": 1,
                "values": [{ "value_b64": "eA==" }],
            }]}),
        };
        let response =
            Response::builder().status(if not_modified { 304 } else { 200 }).header("etag", state);
        let response = response.header("date", kvasir_core::date::http_date(self.time_ms));
        let response = response.body(Bytes::from(body.to_string())).unwrap();
        Box::pin(async move { Ok(response) })
    }
}

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    create: Create,
}

async fn create_in(destination: &Destination) -> Result<(), Failure> {
    create_with(destination, "--keep 1").await
}

async fn create_with(destination: &Destination, options: &str) -> Result<(), Failure> {
    create_at(destination, options, now_ms()).await.map(drop)
}

fn client_at(time_ms: u64) -> Client {
    let limits = RequestLimits { total: TIMEOUT, attempt: TIMEOUT, tries: 1 };
    let servers = servers::parse("--server", "node:1", 1).unwrap();
    Client::with_transport("--server", servers, limits, |_| Box::new(FakeNode { time_ms }))
}

/// Backs up a cluster whose time is `time_ms`.
async fn create_at(
    destination: &Destination,
    options: &str,
    time_ms: u64,
) -> Result<Report, Failure> {
    let line = format!("create unused --parts {PARTS} --parallel 1 {options}");
    let arguments = CommandLine::parse_from(line.split_whitespace()).create;
    let (client, never, mut report) =
        (client_at(time_ms), std::future::pending(), Report::default());
    create::write(&arguments, (&client, destination), never, &mut report).await.map(|()| report)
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

const DAY_MS: u64 = 86_400_000;

async fn folder() -> (tempfile::TempDir, Destination) {
    let dir = tempfile::tempdir().unwrap();
    let destination = DestinationSpec::Folder(dir.path().into()).open(true, TIMEOUT).await.unwrap();
    (dir, destination)
}

async fn newest(destination: &Destination) -> Manifest {
    catalog::Catalog::load(destination, BACKUPS).await.unwrap().valid.pop().unwrap().manifest
}

/// Makes the data files a day older for the storage, and deletes those that reach 30 days.
fn pass_a_day(root: &Path) {
    for folder in std::fs::read_dir(root.join(manifest::DATA)).unwrap() {
        for entry in std::fs::read_dir(folder.unwrap().path()).unwrap() {
            let path = entry.unwrap().path();
            let file = std::fs::File::open(&path).unwrap();
            let stored = file.metadata().unwrap().modified().unwrap();
            let stored = stored - Duration::from_millis(DAY_MS + 2_000);
            file.set_modified(stored).unwrap();
            if stored < UNIX_EPOCH + Duration::from_millis(now_ms() - 30 * DAY_MS) {
                std::fs::remove_file(path).unwrap();
            }
        }
    }
}

#[tokio::test]
async fn daily_backups_stay_whole_for_23_days_under_a_30_day_rule() {
    let ((dir, destination), mut made) = (folder().await, Vec::new());
    for _ in 0..40 {
        create_with(&destination, "").await.unwrap();
        made.push(newest(&destination).await);
        pass_a_day(dir.path());
        for file in made.iter().rev().take(23).flat_map(Manifest::files) {
            assert!(dir.path().join(&file.name).exists(), "day {}: {}", made.len(), file.name);
        }
    }
    let rewritten = made.iter().enumerate().filter(|(_, backup)| backup.reused_bytes() == 0);
    assert_eq!(Vec::from_iter(rewritten.map(|(day, _)| day)), [0, 7, 14, 21, 28, 35]);
}

#[tokio::test]
async fn resumed_backup_rewrites_old_files_of_others_but_keeps_its_own() {
    let (dir, destination) = folder().await;
    create_with(&destination, "").await.unwrap();
    let first = newest(&destination).await;
    destination.delete(&first.chunks[0].files[0].name).await.unwrap();
    create_with(&destination, "").await.unwrap();
    let second = newest(&destination).await;
    let [done, interrupted] = [BACKUPS, UNFINISHED].map(|at| manifest::path(at, &second.name()));
    destination.rename(&done, &interrupted).await.unwrap();
    (0..3).for_each(|_| pass_a_day(dir.path()));
    create_with(&destination, "--max-file-age 2d").await.unwrap();
    let resumed = newest(&destination).await;
    assert!(second.reused_bytes() > 0);
    assert_eq!((resumed.started_ms, resumed.reused_bytes()), (second.started_ms, 0));
    assert_eq!((&resumed.chunks[0], resumed.keys()), (&second.chunks[0], u64::from(PARTS)));
}

#[tokio::test]
async fn copied_file_is_as_old_as_the_backup_that_wrote_it() {
    for (options, is_reused) in [("", false), ("--max-file-age 9d", true)] {
        let (_dir, destination) = folder().await;
        create_with(&destination, "").await.unwrap();
        let mut old = newest(&destination).await;
        let name = old.name();
        old.started_ms -= 8 * DAY_MS;
        let old_name = old.name();
        for file in old.chunks.iter_mut().flat_map(|chunk| &mut chunk.files) {
            let bytes = destination.get(&file.name).await.unwrap().unwrap();
            file.name = file.name.replace(&name, &old_name);
            destination.put(&file.name, bytes).await.unwrap();
        }
        destination.delete(&manifest::path(BACKUPS, &name)).await.unwrap();
        destination.put(&manifest::path(BACKUPS, &old_name), manifest::seal(&old)).await.unwrap();
        create_with(&destination, options).await.unwrap();
        assert_eq!(newest(&destination).await.reused_bytes() > 0, is_reused, "{options}");
    }
}

/// A cluster time that this machine's clock is far ahead of.
const PAST_MS: u64 = 1_000_000_000_000;
/// A cluster time that this machine's clock is far behind.
const FUTURE_MS: u64 = 9_000_000_000_000;

#[tokio::test]
async fn restore_skips_only_values_that_have_expired_by_the_cluster_time() {
    for time_ms in [PAST_MS, FUTURE_MS] {
        let client = client_at(time_ms);
        fetch_cluster_state(&client).await.unwrap();
        let sender = send::RestoreSender {
            client: &client,
            only: &[],
            renamed: None,
            is_retry: false,
            timeout: TIMEOUT,
        };
        for (expires_ms, restored) in [(time_ms, 0), (time_ms + 600_000, 1)] {
            let key = serde_json::json!({
                "bucket": "b", "key": "k", "siblings": 1, "bytes": 1,
                "values": [{ "value_b64": "eA==", "expires_ms": expires_ms }],
            });
            let mut writer = data_file::DataFileWriter::new();
            writer.add(&[serde_json::from_value(key).unwrap()]).unwrap();
            let (bytes, file) = writer.finish("file".to_owned()).unwrap();
            let lines = data_file::DataFileReader::new(&file.name, bytes);
            assert_eq!(sender.send_file(lines, drop).await.unwrap().keys, restored);
        }
    }
}

#[tokio::test]
async fn backups_and_file_ages_go_by_the_cluster_time() {
    for time_ms in [PAST_MS, FUTURE_MS] {
        let (_dir, destination) = folder().await;
        for (day, is_reused) in [(0, false), (6, true), (8, false)] {
            let time_ms = time_ms + day * DAY_MS;
            assert!(create_at(&destination, "", time_ms).await.unwrap().warnings.is_empty());
            let made = newest(&destination).await;
            assert!((time_ms..time_ms + 60_000).contains(&made.started_ms));
            assert!((made.started_ms..time_ms + 60_000).contains(&made.saved_ms));
            assert_eq!(made.reused_bytes() > 0, is_reused, "day {day}");
        }
    }
}

#[tokio::test]
async fn new_backup_sorts_after_one_that_is_dated_in_the_future() {
    let (_dir, destination) = folder().await;
    let mut made =
        vec![create_at(&destination, "", PAST_MS + DAY_MS).await.unwrap().backup.unwrap()];
    for _ in 0..3 {
        let report = create_at(&destination, "--keep 2", PAST_MS).await.unwrap();
        assert!(report.warnings[0].contains("dated in the future"));
        made.extend(report.backup);
        let chosen = select::newest(&destination, &[], &mut Report::default()).await.unwrap();
        assert_eq!(Some(&chosen.name), made.last());
    }
    assert_eq!(catalog::list_names(&destination, BACKUPS).await.unwrap(), made[2..]);
}

#[tokio::test]
async fn only_the_cluster_time_makes_a_running_backup_dead() {
    let (dir, destination) = folder().await;
    let name = create_at(&destination, "--run a", PAST_MS).await.unwrap().backup.unwrap();
    let [done, running] = [BACKUPS, UNFINISHED].map(|at| manifest::path(at, &name));
    destination.rename(&done, &running).await.unwrap();
    let names = Vec::from_iter(create_at(&destination, "", PAST_MS).await.unwrap().backup);
    assert!(dir.path().join(&running).exists());
    let storage = Storage { place: DestinationSpec::Folder(dir.path().into()), timeout: TIMEOUT };
    delete(&Delete { storage, names }).await.unwrap();
    assert!(dir.path().join(&running).exists());
    create_at(&destination, "", PAST_MS + DAY_MS).await.unwrap();
    assert!(!dir.path().join(&running).exists());
}
