//! `kvasir backup restore`: the keys of a backup into a new cluster, or into buckets that nobody has used yet.
//!
//! Every file is checked before the first key is written. Keys are hashed anew by the nodes and written at a quorum, so the
//! cluster may have any number of nodes, partitions and copies. Into a bucket that holds data nothing is restored: keys
//! that were deleted since the backup would return.
//!
//! The buckets are locked from before the check until the last key is there (`lock.rs`). The lock records the backup and
//! the progress, so the same command resumes the same backup, on any machine.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir_core::date::rfc3339;
use kvasir_core::ring::{
    BucketName, BucketSettings, RestoreLock, RestoreProgress, RestoreSource, Restores,
    SettingsChange,
};
use tokio::time::Instant;

use super::destination::Place;
use super::lines::{Reader, fetch};
use super::lock::{self, Held};
use super::manifest::{DataFile, Manifest, Named, selection};
use super::report::Report;
use super::send::Sender;
use super::{Restore, cluster_state, interrupted, select, unless, verify};
use crate::client::{Ask, Client, Repeat};
use crate::failure::{Exit, Failure};
use crate::now_ms;
use crate::output;
use crate::pages::{Wanted, page};
use crate::progress::Progress;
use crate::sanitize::escaped;

/// Progress is recorded at most this often: each time is a change of the cluster document.
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// Restores a backup.
pub async fn restore(arguments: &Restore) -> Result<Exit, Failure> {
    let (begun, started) = (Instant::now(), rfc3339(now_ms()));
    let mut report = Report { action: "restore", started, ..Report::default() };
    let mut stop = std::pin::pin!(interrupted());
    report.begin(arguments.report.as_deref())?;
    let outcome = async {
        let place = unless(&mut stop, arguments.place.open(false, arguments.timeout)).await?;
        let client = arguments.target.client(arguments.timeout, true)?;
        bring_back(arguments, (&client, &place), stop, &mut report).await
    };
    let outcome = outcome.await;
    let told = (arguments.target.output, arguments.report.as_deref());
    report.tell(outcome, begun.elapsed(), told)
}

/// Writes the keys of a backup where a client leads, until it is done or `stop` ends.
///
/// # Errors
/// Nothing was restored, or not all; then the same again goes on.
pub async fn bring_back(
    arguments: &Restore,
    (client, place): (&Client, &Place),
    stop: impl Future<Output = ()>,
    report: &mut Report,
) -> Result<(), Failure> {
    let (run, mut stop) = (Run { client, place, arguments }, std::pin::pin!(stop));
    let (manifest, wanted) = unless(&mut stop, run.plan(report)).await?;
    let mut held = unless(&mut stop, Held::take(client, &wanted, arguments.timeout)).await?;
    let restoring = async {
        if held.lock.progress.is_none() {
            run.check_unused(&wanted.buckets).await?;
        }
        run.check_files(&manifest, report).await?;
        run.declare(&manifest).await?;
        run.write(&manifest, &mut held).await
    };
    match unless(stop, restoring).await {
        Ok(done) => {
            (report.keys, report.value_bytes) = (done.keys, done.value_bytes);
            held.release().await
        }
        Err(mut failure) => {
            let untouched = held.lock.progress.is_none() && !held.lock.initial;
            if !untouched || held.release().await.is_err() {
                failure.next += "; an unfinished restore keeps its buckets locked until `kvasir backup abandon`";
            }
            Err(failure)
        }
    }
}

/// A restore under way.
struct Run<'a> {
    client: &'a Client,
    place: &'a Place,
    arguments: &'a Restore,
}

impl Run<'_> {
    /// Picks the backup and says which lock it needs. Changes nothing.
    async fn plan(&self, report: &mut Report) -> Result<(Manifest, RestoreLock), Failure> {
        let cluster = cluster_state(self.client).await?;
        if cluster.cluster.is_none() {
            let why = "nothing was restored: nodes before 0.7 cannot lock buckets for a restore";
            return Err(Failure::error(
                why,
                "upgrade the nodes, or use the kvasir command of their version",
            ));
        }
        let Named { name, manifest } = self.pick(&cluster.restores, report).await?;
        report.describe(&name, &manifest);
        manifest.survivors.warnings().into_iter().for_each(|warning| report.warn(warning));
        let Restore { buckets, renamed, .. } = self.arguments;
        let only = &manifest.only;
        if let Some(other) = buckets.iter().find(|name| !only.is_empty() && !only.contains(name)) {
            let message =
                format!("backup {name} has no bucket `{other}`: it contains {}", selection(only));
            return Err(Failure::usage(message, "pass one of these to --bucket"));
        }
        if !buckets.is_empty() {
            report.buckets.clone_from(buckets);
        }
        let targets = if renamed.is_some() { renamed.as_slice() } else { &report.buckets };
        let wanted = RestoreLock {
            buckets: targets.iter().filter_map(|name| BucketName::new(name.as_bytes())).collect(),
            source: Some(self.source(&name)),
            ..RestoreLock::default()
        };
        let resumed = lock::successor(&wanted, &cluster.restores)?.progress;
        // A restore aimed at a live cluster by mistake must not lock its clients out, even for a moment.
        if !cluster.restores.0.values().any(|old| wanted.overlaps(old)) {
            self.check_unused(&wanted.buckets).await?;
        }
        let origin = manifest.cluster.as_ref().map(|cluster| format!(" of cluster {cluster}"));
        let resumed =
            resumed.map(|done| format!(", resuming after {} keys", output::grouped(done.keys)));
        let (origin, resumed) = (origin.unwrap_or_default(), resumed.unwrap_or_default());
        eprintln!(
            "restoring backup {name}{origin}: {}{resumed}",
            escaped(&selection(&report.buckets))
        );
        Ok((manifest, wanted))
    }

    fn source(&self, backup: &str) -> RestoreSource {
        let buckets = self.arguments.buckets.iter().cloned().collect();
        RestoreSource {
            backup: backup.to_owned(),
            buckets,
            renamed: self.arguments.renamed.clone(),
        }
    }

    /// The named backup; else the one that an earlier run of this command has picked; else the newest.
    async fn pick(&self, locks: &Restores, report: &mut Report) -> Result<Named, Failure> {
        if let Some(name) = &self.arguments.name {
            return select::named(self.place, name).await;
        }
        let picked = locks.0.values().filter_map(|lock| lock.source.as_ref());
        for source in picked.filter(|source| **source == self.source(&source.backup)) {
            match select::named(self.place, &source.backup).await {
                // It is of another place. If it has written keys, its lock refuses any other backup.
                Err(failure) if failure.exit == Exit::NotFound => {}
                found => return found,
            }
        }
        select::newest(self.place, &self.arguments.buckets, report).await
    }

    /// Refuses where data would be mixed with what is there. No bucket stands for all.
    async fn check_unused(&self, buckets: &BTreeSet<BucketName>) -> Result<(), Failure> {
        let names =
            buckets.iter().map(|name| Some(String::from_utf8_lossy(name.as_bytes()).into_owned()));
        for bucket in names.chain(buckets.is_empty().then_some(None)) {
            let r = Some("quorum".to_owned());
            let wanted =
                Wanted { bucket, part: None, prefix: None, r, sloppy: None, values: false };
            let mut found = page(self.client, &wanted, None, 1).await?;
            while found.keys.is_empty() && found.next.is_some() {
                found = page(self.client, &wanted, found.next.as_deref(), 1).await?;
            }
            if found.keys.is_empty() {
                continue;
            }
            let (what, next) = match wanted.bucket {
                Some(bucket) => (
                    format!("bucket `{bucket}`"),
                    "or into another bucket with --bucket NAME --as OTHER",
                ),
                None => (
                    "the cluster".to_owned(),
                    "or restore one bucket under a new name with --bucket NAME --as OTHER",
                ),
            };
            let why = "and keys deleted since the backup would reappear";
            let message = format!("nothing was restored: {what} already contains data, {why}");
            return Err(Failure::error(message, format!("restore into a new cluster; {next}")));
        }
        Ok(())
    }

    /// Refuses a damaged backup, and a selected bucket of which it knows nothing.
    async fn check_files(&self, manifest: &Manifest, report: &mut Report) -> Result<(), Failure> {
        let checked = verify::check(self.place, manifest.files().collect()).await?;
        if let Some(why) = checked.damaged.values().next() {
            return Err(Failure::error(
                format!("nothing was restored: {why}"),
                "restore another backup; `kvasir backup verify` shows which are intact",
            ));
        }
        let mut empty = report.buckets.clone();
        empty.retain(|name| !checked.buckets.contains(name.as_bytes()));
        for name in empty {
            let declared =
                manifest.settings.keys().any(|bucket| bucket.as_bytes() == name.as_bytes());
            if !declared && !manifest.only.contains(&name) {
                let held: Vec<_> = checked
                    .buckets
                    .iter()
                    .take(20)
                    .map(|name| String::from_utf8_lossy(name))
                    .collect();
                return Err(Failure::new(
                    Exit::NotFound,
                    format!("nothing was restored: the backup has no bucket `{name}`"),
                    format!("check the name; its buckets include [{}]", held.join(", ")),
                ));
            }
            report.warn(format!("the backup has no keys in bucket `{name}`"));
        }
        Ok(())
    }

    /// Gives buckets the settings that they had. One that has settings here keeps them, as long as its mode is the same.
    async fn declare(&self, manifest: &Manifest) -> Result<(), Failure> {
        let here = cluster_state(self.client).await?;
        if here.defaults.mode != manifest.defaults.mode {
            return Err(Failure::error(
                "the default conflict resolution mode of this cluster differs from that of the \
                 backup",
                "form the cluster with the same bucket defaults as the original",
            ));
        }
        let mut undeclared = Vec::new();
        for (bucket, settings) in &manifest.settings {
            let Some(bucket) = self.target(manifest, bucket) else { continue };
            match here.buckets.get(&bucket) {
                None => undeclared.push((bucket, settings.clone())),
                Some(held) if held.mode == settings.mode => {}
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
            self.set(&bucket, &change).await?;
        }
        Ok(())
    }

    async fn set(&self, bucket: &BucketName, change: &SettingsChange) -> Result<(), Failure> {
        let body = serde_json::to_vec(change).expect("plain data always has a JSON form");
        let ask = Ask {
            method: Method::PUT,
            target: crate::buckets::path(bucket.as_bytes()),
            headers: vec![("content-type", "application/json".to_owned())],
            body: Bytes::from(body),
            repeat: Repeat::Always,
        };
        let reply = self.client.ask(&ask).await?;
        if reply.status == 200 {
            return Ok(());
        }
        let mut failure = reply.failure();
        failure.message =
            format!("the settings of bucket `{bucket}` were rejected: {}", failure.message);
        if failure.exit == Exit::Error && reply.status == 422 {
            failure.next =
                "declare the bucket first with `kvasir bucket set`; the restore keeps existing \
                 settings"
                    .into();
        }
        Err(failure)
    }

    /// Where a bucket goes; none if the backup or the restore leaves it out.
    fn target(&self, manifest: &Manifest, bucket: &BucketName) -> Option<BucketName> {
        let selects = |only: &[String]| {
            only.is_empty() || only.iter().any(|name| name.as_bytes() == bucket.as_bytes())
        };
        let renamed =
            self.arguments.renamed.as_ref().and_then(|name| BucketName::new(name.as_bytes()));
        (selects(&manifest.only) && selects(&self.arguments.buckets))
            .then(|| renamed.unwrap_or_else(|| bucket.clone()))
    }

    /// Writes the keys of all files that are missing, one file after the other, and fetches the next one meanwhile.
    async fn write(
        &self,
        manifest: &Manifest,
        held: &mut Held<'_>,
    ) -> Result<RestoreProgress, Failure> {
        let sender = Sender {
            client: self.client,
            only: &self.arguments.buckets,
            renamed: self.arguments.renamed.as_deref(),
            repeats: held.lock.progress.is_some(),
            timeout: self.arguments.timeout,
        };
        let mut done = held.lock.progress.unwrap_or_default();
        held.advance(done).await?;
        let files: Vec<&DataFile> = manifest.files().collect();
        let fetched = async |at: usize| match files.get(at) {
            Some(file) => fetch(self.place, file).await.map(Some),
            None => Ok(None),
        };
        let (mut progress, started, mut saved) = (Progress::new(), Instant::now(), Instant::now());
        let mut next = fetched(done.files).await?;
        while let Some(bytes) = next {
            let lines = Reader::new(&files[done.files].name, bytes);
            let tell = |sent: u64| {
                let text = || format!("{} keys", output::grouped(done.keys + sent));
                progress.show(done.files as f64 / files.len() as f64, started.elapsed(), text);
            };
            let (sent, file) =
                futures_util::try_join!(sender.all(lines, tell), fetched(done.files + 1))?;
            next = file;
            done.files += 1;
            done.keys += sent.keys;
            done.value_bytes += sent.value_bytes;
            if saved.elapsed() >= SAVE_EVERY {
                held.advance(done).await?;
                saved = Instant::now();
            }
        }
        progress.end();
        Ok(done)
    }
}
