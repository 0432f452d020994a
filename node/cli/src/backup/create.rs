//! `kvasir backup create`: copies a cluster's keys to a destination.
//!
//! The ring is split into equal parts, which are read at quorum, several in parallel. A part that
//! is unchanged since an earlier backup is not read again: its files are verified and referenced by
//! the new manifest. Progress is saved periodically, so that a later run of the command can resume
//! an interrupted backup (`begin.rs`). The manifest is written last.
//!
//! With each page of keys, the node returns a time to pause. While the nodes serve clients, these
//! pauses limit the backup to reading a fifth of the time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use kvasir_admin_api::BucketList;
use kvasir_core::date::rfc3339;
use tokio::time::{Instant, MissedTickBehavior};

use super::begin::{PriorWork, begin, new_manifest, refuse_beside_original, start_time};
use super::catalog::Catalog;
use super::data_file::{DataFileWriter, fetch};
use super::destination::Destination;
use super::manifest::{self, BACKUPS, Chunk, DATA, DataFile, Manifest, UNFINISHED};
use super::report::Report;
use super::survivors::Survivors;
use super::{
    Create, ReadLevel, cluster_time_ms, fetch_cluster_state, interrupted, interruptible, migrate,
    retention,
};
use crate::client::Client;
use crate::failure::{Exit, Failure};
use crate::now_ms;
use crate::output;
use crate::pages::{ListQuery, RingPart, conditional_page, invalid_response};
use crate::progress::Progress;

/// Maximum keys per page. A page is also limited to 4 MiB of values.
pub const PAGE_KEYS: u64 = 2_000;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between progress saves. It is stretched so that saving takes at most
/// 1/`SAVE_TIME_RATIO` of the time.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
const SAVE_TIME_RATIO: u32 = 50;
/// How long a run that failed or was interrupted tries to record its progress.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn create(arguments: &Create) -> Result<Exit, Failure> {
    let started = Instant::now();
    let mut report = Report {
        action: "create",
        reused_bytes: Some(0),
        removed: Some(Vec::new()),
        ..Report::default()
    };
    report.started = rfc3339(now_ms());
    let mut stop = std::pin::pin!(interrupted());
    report.begin(arguments.report.as_deref())?;
    let outcome = async {
        let client = arguments.target.client(arguments.timeout, true)?;
        let destination =
            interruptible(&mut stop, arguments.place.open(true, arguments.timeout)).await?;
        write(arguments, (&client, &destination), stop, &mut report).await
    };
    let outcome = outcome.await;
    let outputs = (arguments.target.output, arguments.report.as_deref());
    report.finish(outcome, started.elapsed(), outputs)
}

/// Backs up the cluster to `destination`. If this fails, or `stop` completes first, a later call
/// resumes the backup.
pub async fn write(
    arguments: &Create,
    (client, destination): (&Client, &Destination),
    stop: impl Future<Output = ()>,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut stop = std::pin::pin!(stop);
    let cluster = interruptible(&mut stop, fetch_cluster_state(client)).await?;
    refuse_during_restore(&cluster, &arguments.buckets)?;
    interruptible(&mut stop, refuse_beside_original(&cluster.cluster, destination)).await?;
    let started_ms = interruptible(&mut stop, start_time((client, destination), report)).await?;
    let mut manifest = new_manifest(arguments, cluster, started_ms);
    let outcome =
        interruptible(&mut stop, copy(arguments, (client, destination), &mut manifest)).await;
    let name = manifest.name();
    if outcome.is_ok() || !manifest.chunks.is_empty() {
        report.record_backup(&name, &manifest);
        report.record_totals(&manifest);
    }
    if outcome.is_err() {
        let cleanup = async {
            match manifest.chunks.is_empty() {
                true => retention::remove(destination, UNFINISHED, &name, None).await,
                false => save((client, destination), &mut manifest).await.map(drop),
            }
        };
        // Ignore errors: if the destination itself failed, the last saved progress is still valid.
        drop(tokio::time::timeout(FINAL_SAVE_TIMEOUT, cleanup).await);
    }
    let prior_work = match outcome {
        Ok(prior_work) => prior_work,
        Err(failure) => {
            return Err(explain_quorum(client, failure, (arguments.r, &manifest.survivors)).await);
        }
    };
    manifest.survivors.warnings().into_iter().for_each(|warning| report.warn(warning));
    manifest.chunks.sort_by_key(Chunk::key);
    manifest.saved_ms = cluster_time_ms(client).max(manifest.started_ms);
    destination.put(&manifest::path(BACKUPS, &name), manifest::seal(&manifest)).await?;
    destination.delete(&manifest::path(UNFINISHED, &name)).await?;
    for bucket in &manifest.only {
        let mut chunks =
            manifest.chunks.iter().filter(|chunk| chunk.bucket.as_ref() == Some(bucket));
        if chunks.all(|chunk| chunk.files.is_empty()) {
            report.warn(format!("bucket `{bucket}` has no keys: check its name"));
        }
    }
    prior_work.remove_resumed(destination).await?;
    interruptible(stop, prune((client, destination), &manifest, arguments.keep, report)).await
}

/// Replaces the node's hint for a lost quorum, which suggests HTTP parameters, with CLI advice.
async fn explain_quorum(
    client: &Client,
    mut failure: Failure,
    (level, survivors): (ReadLevel, &Survivors),
) -> Failure {
    if !failure.message.contains("(quorum_not_reached, ") {
        return failure;
    }
    let cluster = tokio::time::timeout(FINAL_SAVE_TIMEOUT, fetch_cluster_state(client)).await;
    failure.hint = match (level, cluster) {
        (_, Ok(Ok(cluster))) if survivors.are_all_up(&cluster.owners_up) => {
            "enough nodes are up, so one of them probably has a corrupted file: `kvasir status` \
             names it. If no other replica is intact, stop that node, give up the corrupted keys \
             with `kvasir recover --quarantine DIR --accept-loss`, start it, and run this again"
        }
        (ReadLevel::Quorum, _) => {
            "bring nodes back and run it again; if their volumes are lost, add `-r one` to save \
             what is left"
        }
        (ReadLevel::One, _) => "run it again once `kvasir status` shows the lost nodes as down",
    }
    .to_owned();
    failure
}

fn refuse_during_restore(cluster: &BucketList, only: &[String]) -> Result<(), Failure> {
    let mut locks = cluster.restores.0.values();
    match locks.find(|lock| only.is_empty() || only.iter().any(|name| lock.locks(name.as_bytes())))
    {
        None => Ok(()),
        Some(lock) => Err(Failure::new(
            Exit::Unavailable,
            format!("no backup was made: {lock} is unfinished"),
            "wait for it, resume it with `kvasir backup restore`, or run `kvasir backup abandon`",
        )),
    }
}

async fn copy(
    arguments: &Create,
    (client, destination): (&Client, &Destination),
    manifest: &mut Manifest,
) -> Result<PriorWork, Failure> {
    save((client, destination), manifest).await?;
    let prior = begin(arguments, (client, destination), manifest).await?;
    let run = BackupRun {
        client,
        destination,
        name: &manifest.name(),
        parts: manifest.parts,
        survivors: manifest.survivors.clone(),
        base: &prior.base,
        resumed: manifest.chunks.iter().map(|chunk| (chunk.key(), chunk.clone())).collect(),
        in_progress: RefCell::default(),
        keys: Cell::new(0),
    };
    run.copy_all_parts(manifest, arguments.parallel as usize).await?;
    let BucketList { cluster, buckets, fence_floor_us, .. } = fetch_cluster_state(client).await?;
    manifest.fence_floor_us = manifest.fence_floor_us.max(fence_floor_us);
    if Some(cluster) != manifest.cluster {
        manifest.chunks.clear();
        let message = "the servers now belong to a different cluster than when the backup began";
        return Err(Failure::error(message, "pass only nodes of one cluster to --server"));
    }
    // The backup may hold keys of a bucket that was configured while it ran, so add its settings.
    manifest.settings.extend(buckets);
    check_present(destination, manifest).await?;
    Ok(prior)
}

/// Checks that all files still exist with their recorded sizes. During a long backup, an S3
/// lifecycle rule or `kvasir backup delete` may have removed some.
async fn check_present(destination: &Destination, manifest: &Manifest) -> Result<(), Failure> {
    let writers: BTreeSet<_> =
        manifest.files().filter_map(|file| manifest::writer_of(&file.name)).collect();
    let mut sizes = BTreeMap::new();
    for writer in writers {
        let files = destination.list(&format!("{DATA}/{writer}")).await?;
        sizes.extend(files.into_iter().map(|file| (file.name, file.bytes)));
    }
    match manifest.files().find(|file| sizes.get(&file.name) != Some(&file.bytes)) {
        None => Ok(()),
        Some(file) => Err(Failure::error(
            format!("{} was removed or changed while the backup ran", file.name),
            "run the same command again: it rewrites that file",
        )),
    }
}

/// Applies `--keep`, and deletes the files left by removed backups.
async fn prune(
    (client, destination): (&Client, &Destination),
    created: &Manifest,
    keep: Option<u32>,
    report: &mut Report,
) -> Result<(), Failure> {
    if let Some(keep) = keep {
        let catalog = Catalog::load(destination, BACKUPS).await?;
        let warnings = catalog.warnings().chain(migrate::keep_warning(&catalog));
        warnings.for_each(|warning| report.warn(warning));
        for name in retention::expired(&catalog.valid, created, keep as usize) {
            retention::remove(destination, BACKUPS, &name, None).await?;
            report.removed.get_or_insert_default().push(name);
        }
    }
    retention::sweep(destination, cluster_time_ms(client)).await
}

/// Saves progress, and returns when the next save is due.
async fn save(
    (client, destination): (&Client, &Destination),
    manifest: &mut Manifest,
) -> Result<Instant, Failure> {
    let started = Instant::now();
    manifest.saved_ms = cluster_time_ms(client);
    destination
        .put(&manifest::path(UNFINISHED, &manifest.name()), manifest::seal(manifest))
        .await?;
    Ok(Instant::now() + SAVE_INTERVAL.max(started.elapsed() * SAVE_TIME_RATIO))
}

/// Returns the bucket filter for each listing. `None` lists all buckets at once.
pub fn bucket_filters(only: &[String]) -> Vec<Option<String>> {
    match only {
        [] => vec![None],
        only => only.iter().cloned().map(Some).collect(),
    }
}

pub fn part_query(bucket: Option<&str>, part: RingPart) -> ListQuery {
    ListQuery {
        bucket: bucket.map(str::to_owned),
        part: Some(part),
        prefix: None,
        r: Some("quorum".to_owned()),
        // A fallback replica may lack writes that the owner acknowledged.
        sloppy: Some(false),
        values: true,
    }
}

struct BackupRun<'a> {
    client: &'a Client,
    destination: &'a Destination,
    name: &'a str,
    parts: u32,
    survivors: Survivors,
    /// Parts from earlier runs by bucket and part index, reusable if their data is unchanged.
    base: &'a BTreeMap<(Option<String>, u32), Chunk>,
    /// Parts finished by an interrupted run of this backup.
    resumed: BTreeMap<(Option<String>, u32), Chunk>,
    /// Progress of each part being read, from 0 to 1.
    in_progress: RefCell<BTreeMap<usize, f64>>,
    /// Keys read so far, including those reused from earlier runs.
    keys: Cell<u64>,
}

impl BackupRun<'_> {
    async fn copy_all_parts(
        &self,
        manifest: &mut Manifest,
        parallel: usize,
    ) -> Result<(), Failure> {
        let parts = bucket_filters(&manifest.only).into_iter();
        let parts =
            parts.flat_map(|bucket| (0..self.parts).map(move |part| (bucket.clone(), part)));
        let mut parts: Vec<_> = parts.enumerate().collect();
        // Read missing parts before verifying resumed ones, so that even a short run progresses.
        parts.sort_by_key(|(_, part)| self.resumed.contains_key(part));
        let (total, mut done) = (parts.len(), 0.0);
        let chunks =
            parts.into_iter().map(|(number, (bucket, part))| self.copy_part(number, bucket, part));
        let mut chunks = stream::iter(chunks).buffer_unordered(parallel);
        let positions: BTreeMap<_, usize> =
            manifest.chunks.iter().map(Chunk::key).zip(0..).collect();
        let (mut progress, started) = (Progress::new(), Instant::now());
        let (mut ticks, mut next_save) =
            (tokio::time::interval(PROGRESS_INTERVAL), Instant::now() + SAVE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    let done = done + self.in_progress.borrow().values().sum::<f64>();
                    let keys = output::grouped(self.keys.get());
                    progress.show(done / total as f64, started.elapsed(), || format!("{keys} keys"));
                    if Instant::now() >= next_save {
                        next_save = save((self.client, self.destination), manifest).await?;
                    }
                }
                chunk = chunks.next() => {
                    let Some(chunk) = chunk.transpose()? else { break };
                    done += 1.0;
                    match positions.get(&chunk.key()) {
                        Some(at) => manifest.chunks[*at] = chunk,
                        None => manifest.chunks.push(chunk),
                    }
                }
            }
        }
        progress.end();
        Ok(())
    }

    /// Returns whether a part's files match their checksums, and if so counts its keys as read.
    async fn try_reuse(&self, chunk: &Chunk) -> Result<bool, Failure> {
        for file in &chunk.files {
            match fetch(self.destination, file).await {
                Ok(_) => {}
                Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
                Err(failure) => {
                    eprintln!("warning: {}; its keys are read again", failure.message);
                    return Ok(false);
                }
            }
        }
        self.keys.set(self.keys.get() + chunk.files.iter().map(|file| file.keys).sum::<u64>());
        Ok(true)
    }

    /// Copies one part, or reuses the files of an earlier backup if the part is unchanged.
    async fn copy_part(
        &self,
        number: usize,
        bucket: Option<String>,
        part: u32,
    ) -> Result<Chunk, Failure> {
        if let Some(done) = self.resumed.get(&(bucket.clone(), part))
            && self.try_reuse(done).await?
        {
            return Ok(done.clone());
        }
        let mut previous = self.base.get(&(bucket.clone(), part));
        let Some(level) = self.survivors.level(part, self.parts) else {
            return Ok(Chunk { bucket, part, state: None, files: Vec::new() });
        };
        let query = part_query(bucket.as_deref(), RingPart { index: part, count: self.parts });
        let query = ListQuery { r: Some(level), ..query };
        let (mut files, mut writer) = (Vec::new(), DataFileWriter::new());
        let (mut state, mut cursor) = (None, None);
        loop {
            let known_state = previous.and_then(|chunk| chunk.state.as_deref());
            let response =
                conditional_page(self.client, &query, (cursor.as_deref(), PAGE_KEYS), known_state)
                    .await?;
            let mut page = match (response.page, previous.take()) {
                (Some(page), _) => page,
                (None, Some(previous)) if self.try_reuse(previous).await? => {
                    return Ok(previous.clone());
                }
                (None, Some(_)) => continue,
                (None, None) => {
                    return Err(invalid_response(
                        "the node returned `not modified` for an unconditional request",
                    ));
                }
            };
            if cursor.is_none() {
                state = response.etag;
            }
            self.keys.set(self.keys.get() + page.keys.len() as u64);
            self.in_progress.borrow_mut().insert(number, page.progress);
            if bucket.is_some() {
                page.keys.iter_mut().for_each(|key| key.bucket = bucket.clone());
            }
            writer = compress(writer, page.keys).await?;
            if writer.is_full() {
                let full = std::mem::replace(&mut writer, DataFileWriter::new());
                files.push(self.store(full, number, files.len()).await?);
            }
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(page.rest_ms)).await;
        }
        if !writer.is_empty() {
            files.push(self.store(writer, number, files.len()).await?);
        }
        if let Some(known_state) = &state
            && !self.is_unchanged(&query, known_state).await?
        {
            state = None;
        }
        self.in_progress.borrow_mut().remove(&number);
        Ok(Chunk { bucket, part, state, files })
    }

    /// Returns whether the part still has the ETag `state` from when reading began. If not, its
    /// files hold only some of the concurrent writes, so a later backup must not reuse them.
    async fn is_unchanged(&self, query: &ListQuery, state: &str) -> Result<bool, Failure> {
        let query = ListQuery { values: false, ..query.clone() };
        Ok(conditional_page(self.client, &query, (None, 1), Some(state)).await?.page.is_none())
    }

    async fn store(
        &self,
        writer: DataFileWriter,
        part: usize,
        number: usize,
    ) -> Result<DataFile, Failure> {
        let name = manifest::data_path(self.name, part, number);
        let (bytes, file) = writer.finish(name)?;
        self.destination.put(&file.name, bytes).await?;
        Ok(file)
    }
}

/// Compresses keys on a blocking thread, because that is slower than reading them.
async fn compress(
    mut writer: DataFileWriter,
    keys: Vec<crate::pages::ListedKey>,
) -> Result<DataFileWriter, Failure> {
    let result = tokio::task::spawn_blocking(move || writer.add(&keys).map(|()| writer)).await;
    result.unwrap_or_else(|error| {
        Err(Failure::error(format!("keys cannot be compressed: {error}"), "run the command again"))
    })
}
