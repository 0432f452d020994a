//! `kvasir backup restore`: restores a backup into a new cluster or into unused buckets.
//!
//! Every file is verified before the first key is written. The nodes rehash the keys and write them
//! at quorum, so the cluster may have any number of nodes, partitions and replicas. A bucket that
//! contains data is rejected, because keys deleted since the backup would reappear.
//!
//! The buckets are locked from before verification until the last key is written (`lock.rs`). The
//! lock records the backup's name and the progress, so the same command resumes the same backup on
//! any machine. If replicas are given up meanwhile, the restore starts over.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir_core::date::rfc3339;
use kvasir_core::ring::{
    BucketName, BucketSettings, Mode, RestoreLock, RestoreLocks, RestoreProgress, RestoreSource,
    SettingsChange,
};
use tokio::time::Instant;

use super::data_file::{DataFileReader, fetch};
use super::destination::Destination;
use super::lock::{self, RestoreLockGuard, Written};
use super::manifest::{DataFile, Manifest, NamedManifest, describe_selection};
use super::report::Report;
use super::send::RestoreSender;
use super::{Restore, fetch_cluster_state, interrupted, interruptible, select, verify};
use crate::client::{ApiRequest, Client, RetryPolicy};
use crate::failure::{Exit, Failure};
use crate::now_ms;
use crate::output;
use crate::pages::{ListQuery, page};
use crate::progress::Progress;
use crate::sanitize::escaped;

/// Minimum interval between progress saves, because each one changes the cluster document.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// How often one command writes the keys, if replicas are given up each time.
const PASSES_MAX: u32 = 4;

pub async fn restore(arguments: &Restore) -> Result<Exit, Failure> {
    let (timer, started) = (Instant::now(), rfc3339(now_ms()));
    let mut report = Report { action: "restore", started, ..Report::default() };
    let mut stop = std::pin::pin!(interrupted());
    report.begin(arguments.report.as_deref())?;
    let outcome = async {
        let destination =
            interruptible(&mut stop, arguments.place.open(false, arguments.timeout)).await?;
        let client = arguments.target.client(arguments.timeout, true)?;
        restore_from(arguments, (&client, &destination), stop, &mut report).await
    };
    let outcome = outcome.await;
    let outputs = (arguments.target.output, arguments.report.as_deref());
    report.finish(outcome, timer.elapsed(), outputs)
}

/// Restores a backup. If this fails, or `stop` completes first, a later call resumes the restore.
pub async fn restore_from(
    arguments: &Restore,
    (client, destination): (&Client, &Destination),
    stop: impl Future<Output = ()>,
    report: &mut Report,
) -> Result<(), Failure> {
    let (run, mut stop) = (RestoreRun { client, destination, arguments }, std::pin::pin!(stop));
    let (manifest, requested) = interruptible(&mut stop, run.plan(report)).await?;
    let mut guard =
        interruptible(&mut stop, RestoreLockGuard::acquire(client, &requested, arguments.timeout))
            .await?;
    let restoring = async {
        if guard.lock.progress.is_none() {
            run.check_unused(&requested.buckets).await?;
        }
        run.check_files(&manifest, report).await?;
        for _ in 0..PASSES_MAX {
            run.restore_settings(&manifest, report).await?;
            if let Some(done) = run.write(&manifest, &mut guard).await? {
                return Ok(done);
            }
            report.warn("replicas were given up during the restore, so it starts over".to_owned());
        }
        Err(Failure::new(
            Exit::Unavailable,
            "the restore is incomplete: replicas are still being given up",
            "run the same command again when `kvasir status` shows no running operation",
        ))
    };
    match interruptible(stop, restoring).await {
        Ok(done) => {
            (report.keys, report.value_bytes) = (done.keys, done.value_bytes);
            guard.finish().await
        }
        Err(mut failure) => {
            let untouched = guard.lock.progress.is_none() && !guard.lock.initial;
            if !untouched || guard.release().await.is_err() {
                failure.hint += "; an unfinished restore keeps its buckets locked until `kvasir backup abandon`";
            }
            Err(failure)
        }
    }
}

struct RestoreRun<'a> {
    client: &'a Client,
    destination: &'a Destination,
    arguments: &'a Restore,
}

impl RestoreRun<'_> {
    /// Selects the backup and returns it with the lock to request. Does not modify the cluster.
    async fn plan(&self, report: &mut Report) -> Result<(Manifest, RestoreLock), Failure> {
        let cluster = fetch_cluster_state(self.client).await?;
        let NamedManifest { name, manifest } =
            self.select_backup(&cluster.restores, report).await?;
        report.record_backup(&name, &manifest);
        manifest.survivors.warnings().into_iter().for_each(|warning| report.warn(warning));
        let Restore { buckets, renamed, .. } = self.arguments;
        let only = &manifest.only;
        if let Some(other) = buckets.iter().find(|name| !only.is_empty() && !only.contains(name)) {
            let message = format!(
                "backup {name} has no bucket `{other}`: it contains {}",
                describe_selection(only)
            );
            return Err(Failure::usage(message, "pass one of these to --bucket"));
        }
        if !buckets.is_empty() {
            report.buckets.clone_from(buckets);
        }
        let targets = if renamed.is_some() { renamed.as_slice() } else { &report.buckets };
        let requested = RestoreLock {
            buckets: targets.iter().filter_map(|name| BucketName::new(name.as_bytes())).collect(),
            source: Some(self.source(&name)),
            fence_floor_us: cluster.fence_floor_us.and(manifest.fence_floor_us),
            ..RestoreLock::default()
        };
        let resumed = lock::lock_to_request(&requested, &cluster.restores)?.progress;
        // Check for data before locking, so that a restore aimed at a live cluster by mistake never
        // locks its clients out.
        if !cluster.restores.0.values().any(|old| requested.overlaps(old)) {
            self.check_unused(&requested.buckets).await?;
        }
        let origin = manifest.cluster.as_ref().map(|cluster| format!(" of cluster {cluster}"));
        let resumed =
            resumed.map(|done| format!(", resuming after {} keys", output::grouped(done.keys)));
        let (origin, resumed) = (origin.unwrap_or_default(), resumed.unwrap_or_default());
        eprintln!(
            "restoring backup {name}{origin}: {}{resumed}",
            escaped(&describe_selection(&report.buckets))
        );
        Ok((manifest, requested))
    }

    fn source(&self, backup: &str) -> RestoreSource {
        let buckets = self.arguments.buckets.iter().cloned().collect();
        RestoreSource {
            backup: backup.to_owned(),
            buckets,
            renamed: self.arguments.renamed.clone(),
        }
    }

    /// Selects the named backup, or else the one that this command is resuming, or else the newest.
    async fn select_backup(
        &self,
        locks: &RestoreLocks,
        report: &mut Report,
    ) -> Result<NamedManifest, Failure> {
        if let Some(name) = &self.arguments.name {
            return select::by_name(self.destination, name).await;
        }
        let locked_sources = locks.0.values().filter_map(|lock| lock.source.as_ref());
        for source in locked_sources.filter(|source| **source == self.source(&source.backup)) {
            match select::by_name(self.destination, &source.backup).await {
                // The lock's backup is at another destination. Choosing a different backup is safe,
                // because the lock rejects it if keys were already restored.
                Err(failure) if failure.exit == Exit::NotFound => {}
                found => return found,
            }
        }
        select::newest(self.destination, &self.arguments.buckets, report).await
    }

    /// Fails if any of the buckets contains data. An empty set means all buckets.
    async fn check_unused(&self, buckets: &BTreeSet<BucketName>) -> Result<(), Failure> {
        let names =
            buckets.iter().map(|name| Some(String::from_utf8_lossy(name.as_bytes()).into_owned()));
        for bucket in names.chain(buckets.is_empty().then_some(None)) {
            let r = Some("quorum".to_owned());
            let query =
                ListQuery { bucket, part: None, prefix: None, r, sloppy: None, values: false };
            let mut found = page(self.client, &query, None, 1).await?;
            while found.keys.is_empty() && found.next.is_some() {
                found = page(self.client, &query, found.next.as_deref(), 1).await?;
            }
            if found.keys.is_empty() {
                continue;
            }
            let (scope, hint) = match query.bucket {
                Some(bucket) => (
                    format!("bucket `{bucket}`"),
                    "or into another bucket with --bucket NAME --as OTHER",
                ),
                None => (
                    "the cluster".to_owned(),
                    "or restore one bucket under a new name with --bucket NAME --as OTHER",
                ),
            };
            let reason = "and keys deleted since the backup would reappear";
            let message = format!("nothing was restored: {scope} already contains data, {reason}");
            return Err(Failure::error(message, format!("restore into a new cluster; {hint}")));
        }
        Ok(())
    }

    /// Fails if the backup is corrupted or does not contain a selected bucket.
    async fn check_files(&self, manifest: &Manifest, report: &mut Report) -> Result<(), Failure> {
        let checked = verify::check_files(self.destination, manifest.files().collect()).await?;
        if let Some(reason) = checked.damaged.values().next() {
            return Err(Failure::error(
                format!("nothing was restored: {reason}"),
                "restore another backup; `kvasir backup verify` shows which are intact",
            ));
        }
        let mut empty = report.buckets.clone();
        empty.retain(|name| !checked.buckets.contains(name.as_bytes()));
        for name in empty {
            let declared =
                manifest.settings.keys().any(|bucket| bucket.as_bytes() == name.as_bytes());
            if !declared && !manifest.only.contains(&name) {
                let present: Vec<_> = checked
                    .buckets
                    .iter()
                    .take(20)
                    .map(|name| String::from_utf8_lossy(name))
                    .collect();
                return Err(Failure::new(
                    Exit::NotFound,
                    format!("nothing was restored: the backup has no bucket `{name}`"),
                    format!("check the name; its buckets include [{}]", present.join(", ")),
                ));
            }
            report.warn(format!("the backup has no keys in bucket `{name}`"));
        }
        Ok(())
    }

    /// Restores bucket settings. Existing settings are kept, but their mode must match the
    /// backup's.
    async fn restore_settings(
        &self,
        manifest: &Manifest,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let cluster = fetch_cluster_state(self.client).await?;
        if let Some(warning) = compare_defaults(&cluster.defaults, &manifest.defaults)? {
            report.warn(warning);
        }
        let mut undeclared = Vec::new();
        for (bucket, settings) in &manifest.settings {
            let Some(bucket) = self.target_bucket(manifest, bucket) else { continue };
            // The mode `redis` takes the same values, and any bucket can have it.
            let other = if settings.mode == Mode::Serial { Mode::Redis } else { settings.mode };
            let mode = if bucket.is_database() { settings.mode } else { other };
            match cluster.buckets.get(&bucket) {
                None => undeclared.push((bucket, BucketSettings { mode, ..settings.clone() })),
                Some(existing) if [mode, other].contains(&existing.mode) => {}
                Some(_) => {
                    return Err(Failure::error(
                        format!(
                            "the mode of bucket `{bucket}` differs from its mode in the backup"
                        ),
                        "restore it into a bucket that has no settings yet: --bucket NAME --as OTHER",
                    ));
                }
            }
        }
        for (bucket, BucketSettings { r, w, durability, sloppy, ttl, mode, atomic }) in undeclared {
            let change = SettingsChange {
                r: Some(r),
                w: Some(w),
                durability: Some(durability),
                sloppy: Some(sloppy),
                ttl: Some(ttl),
                mode: Some(mode),
                atomic: Some(atomic),
            };
            self.put_settings(&bucket, &change).await?;
        }
        Ok(())
    }

    async fn put_settings(
        &self,
        bucket: &BucketName,
        change: &SettingsChange,
    ) -> Result<(), Failure> {
        let body = serde_json::to_vec(change).expect("plain data always has a JSON form");
        let request = ApiRequest {
            method: Method::PUT,
            target: crate::buckets::path(bucket.as_bytes()),
            headers: vec![("content-type", "application/json".to_owned())],
            body: Bytes::from(body),
            retry: RetryPolicy::Always,
        };
        let reply = self.client.send(&request).await?;
        if reply.status == 200 {
            return Ok(());
        }
        let mut failure = Failure::from(&reply);
        failure.message =
            format!("the settings of bucket `{bucket}` were rejected: {}", failure.message);
        if failure.exit == Exit::Error && reply.status == 422 {
            failure.hint =
                "declare the bucket first with `kvasir bucket set`; the restore keeps existing \
                 settings"
                    .into();
        }
        Err(failure)
    }

    /// Returns the bucket that `bucket` is restored into, or `None` if it is not restored.
    fn target_bucket(&self, manifest: &Manifest, bucket: &BucketName) -> Option<BucketName> {
        let selects = |only: &[String]| {
            only.is_empty() || only.iter().any(|name| name.as_bytes() == bucket.as_bytes())
        };
        let renamed =
            self.arguments.renamed.as_ref().and_then(|name| BucketName::new(name.as_bytes()));
        (selects(&manifest.only) && selects(&self.arguments.buckets))
            .then(|| renamed.unwrap_or_else(|| bucket.clone()))
    }

    /// Writes the keys of the remaining files, one file at a time, while prefetching the next.
    /// Returns `None` if the restore must start over.
    async fn write(
        &self,
        manifest: &Manifest,
        guard: &mut RestoreLockGuard<'_>,
    ) -> Result<Option<RestoreProgress>, Failure> {
        let sender = RestoreSender {
            client: self.client,
            only: &self.arguments.buckets,
            renamed: self.arguments.renamed.as_deref(),
            is_retry: guard.lock.progress.is_some(),
            timeout: self.arguments.timeout,
        };
        let mut totals = guard.lock.progress.unwrap_or_default();
        if guard.advance(totals).await? == Written::Lost {
            return Ok(None);
        }
        let files: Vec<&DataFile> = manifest.files().collect();
        let fetch_file = async |at: usize| match files.get(at) {
            Some(file) => fetch(self.destination, file).await.map(Some),
            None => Ok(None),
        };
        let (mut progress, started, mut last_save) =
            (Progress::new(), Instant::now(), Instant::now());
        let mut next = fetch_file(totals.files).await?;
        while let Some(bytes) = next {
            let lines = DataFileReader::new(&files[totals.files].name, bytes);
            let on_progress = |sent: u64| {
                let text = || format!("{} keys", output::grouped(totals.keys + sent));
                progress.show(totals.files as f64 / files.len() as f64, started.elapsed(), text);
            };
            let (sent, file) = futures_util::try_join!(
                sender.send_file(lines, on_progress),
                fetch_file(totals.files + 1)
            )?;
            next = file;
            totals.files += 1;
            totals.keys += sent.keys;
            totals.value_bytes += sent.value_bytes;
            // The last save confirms that nothing was lost.
            if next.is_none() || last_save.elapsed() >= SAVE_INTERVAL {
                if guard.advance(totals).await? == Written::Lost {
                    progress.end();
                    return Ok(None);
                }
                last_save = Instant::now();
            }
        }
        progress.end();
        Ok(Some(totals))
    }
}

/// Returns a warning if the cluster's bucket defaults, which a restore cannot change, differ from
/// the backup's. Another mode is an error.
fn compare_defaults(
    cluster: &BucketSettings,
    backup: &BucketSettings,
) -> Result<Option<String>, Failure> {
    let json = serde_json::to_string(backup).unwrap_or_default();
    if cluster.mode != backup.mode {
        return Err(Failure::error(
            "the default conflict resolution mode of this cluster differs from that of the backup",
            format!("form the cluster with the bucket defaults {json}"),
        ));
    }
    let advice = "declare them with `kvasir bucket set` to keep these";
    Ok((cluster != backup).then(|| {
        format!("undeclared buckets get this cluster's defaults, but had {json}: {advice}")
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_names_defaults_that_differ() {
        let usual = BucketSettings::default();
        assert_eq!(compare_defaults(&usual, &usual).unwrap(), None);
        let expiring = BucketSettings { ttl: Some(60), ..usual.clone() };
        assert!(compare_defaults(&usual, &expiring).unwrap().unwrap().contains(r#""ttl":60"#));
        let mode = Mode::LastWriteWins;
        let refused = compare_defaults(&usual, &BucketSettings { mode, ..usual.clone() });
        assert!(refused.unwrap_err().hint.contains("lastWriteWins"));
    }
}
