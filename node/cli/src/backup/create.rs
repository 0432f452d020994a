//! `kvasir backup create`: the keys of a cluster into a place, part by part.
//!
//! The ring is cut into equal parts, and each is read at a quorum, a few side by side. A part in which nothing has changed
//! since it was read before is not read again: its files are checked and named once more. What is done is noted in the place now and
//! then, so that the next run goes on after an interruption (`begin.rs`). The manifest comes last.
//!
//! Nodes say with each page how long to rest: where clients are served, the backup takes a fifth of the time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use kvasir_core::admin_api::BucketList;
use kvasir_core::date::rfc3339;
use tokio::time::{Instant, MissedTickBehavior};

use super::begin::{Begun, begin, new_manifest};
use super::catalog::Catalog;
use super::destination::Place;
use super::lines::{Writer, fetch};
use super::manifest::{self, BACKUPS, DATA, DataFile, Manifest, Piece, UNFINISHED};
use super::report::Report;
use super::survivors::Survivors;
use super::{Create, ReadLevel, cluster_state, interrupted, retention, unless};
use crate::client::Client;
use crate::failure::{Exit, Failure};
use crate::now_ms;
use crate::output;
use crate::pages::{Part, Wanted, ask, unreadable};
use crate::progress::Progress;

/// Keys of a page; it also ends at 4 MiB of values.
pub const PAGE: u64 = 2_000;
/// How often progress is shown.
const TICK: Duration = Duration::from_millis(250);
/// What is done is noted as often as this, or so seldom that it takes a fiftieth of the time.
const SAVE_EVERY: Duration = Duration::from_secs(2);
const SAVE_SHARE: u32 = 50;
/// How long a run that failed or was interrupted tries to record its progress.
const LAST_SAVE: Duration = Duration::from_secs(2);

/// Makes a backup.
pub async fn create(arguments: &Create) -> Result<Exit, Failure> {
    let begun = Instant::now();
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
        let place = unless(&mut stop, arguments.place.open(true, arguments.timeout)).await?;
        write(arguments, (&client, &place), stop, &mut report).await
    };
    let outcome = outcome.await;
    let told = (arguments.target.output, arguments.report.as_deref());
    report.tell(outcome, begun.elapsed(), told)
}

/// Brings what a client sees into a place, until it is done or `stop` ends.
///
/// # Errors
/// The backup is not complete; the same again goes on.
pub async fn write(
    arguments: &Create,
    (client, place): (&Client, &Place),
    stop: impl Future<Output = ()>,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut stop = std::pin::pin!(stop);
    let cluster = unless(&mut stop, cluster_state(client)).await?;
    refuse_during_restore(&cluster, &arguments.buckets)?;
    let mut manifest = new_manifest(arguments, cluster);
    let outcome = unless(&mut stop, copy(arguments, (client, place), &mut manifest)).await;
    let name = manifest.name();
    if outcome.is_ok() || !manifest.pieces.is_empty() {
        report.describe(&name, &manifest);
        report.count(&manifest);
    }
    if outcome.is_err() {
        let leave = async {
            match manifest.pieces.is_empty() {
                true => retention::remove(place, UNFINISHED, &name, None).await,
                false => save(place, &mut manifest).await.map(drop),
            }
        };
        // The place may be what failed; what was saved before holds then.
        drop(tokio::time::timeout(LAST_SAVE, leave).await);
    }
    let begun = outcome.map_err(|failure| explain_quorum(failure, arguments.r))?;
    manifest.survivors.warnings().into_iter().for_each(|warning| report.warn(warning));
    manifest.pieces.sort_by_key(Piece::place);
    manifest.saved_ms = now_ms();
    place.put(&manifest::path(BACKUPS, &name), manifest::seal(&manifest)).await?;
    place.delete(&manifest::path(UNFINISHED, &name)).await?;
    for bucket in &manifest.only {
        let mut pieces =
            manifest.pieces.iter().filter(|piece| piece.bucket.as_ref() == Some(bucket));
        if pieces.all(|piece| piece.files.is_empty()) {
            report.warn(format!("bucket `{bucket}` has no keys: check its name"));
        }
    }
    begun.forget_resumed(place).await?;
    unless(stop, prune(place, &manifest, arguments.keep, report)).await
}

/// Replaces the node's hint, which is about the parameters of an HTTP request.
fn explain_quorum(mut failure: Failure, level: ReadLevel) -> Failure {
    if failure.message.contains("(quorum_not_reached, ") {
        failure.next = match level {
            ReadLevel::Quorum => {
                "bring nodes back and run it again; if their volumes are lost, \
                                  add `-r one` to save what is left"
            }
            ReadLevel::One => {
                "run it again once `kvasir status` shows the lost nodes as down; \
                               nodes before 0.8 do not support `-r one`"
            }
        }
        .to_owned();
    }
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

/// Fills the manifest with all parts.
async fn copy(
    arguments: &Create,
    (client, place): (&Client, &Place),
    manifest: &mut Manifest,
) -> Result<Begun, Failure> {
    save(place, manifest).await?;
    let begun = begin(arguments, (client, place), manifest).await?;
    let run = Run {
        client,
        place,
        name: &manifest.name(),
        parts: manifest.parts,
        survivors: manifest.survivors.clone(),
        base: &begun.base,
        resumed: manifest.pieces.iter().map(|piece| (piece.place(), piece.clone())).collect(),
        under_way: RefCell::default(),
        keys: Cell::new(0),
    };
    run.all(manifest, arguments.parallel as usize).await?;
    let BucketList { cluster, buckets, .. } = cluster_state(client).await?;
    if cluster.as_ref().zip(manifest.cluster.as_ref()).is_some_and(|(now, first)| now != first) {
        manifest.pieces.clear();
        let why = "the servers now belong to a different cluster than when the backup began";
        return Err(Failure::error(why, "pass only nodes of one cluster to --server"));
    }
    // A bucket that was declared meanwhile may have keys in the backup.
    manifest.settings.extend(buckets);
    check_present(place, manifest).await?;
    Ok(begun)
}

/// A long backup may have lost files since it wrote them, to an expiry rule or to `kvasir backup delete`.
async fn check_present(place: &Place, manifest: &Manifest) -> Result<(), Failure> {
    let writers: BTreeSet<_> =
        manifest.files().filter_map(|file| manifest::writer_of(&file.name)).collect();
    let mut sizes = BTreeMap::new();
    for writer in writers {
        let files = place.list(&format!("{DATA}/{writer}")).await?;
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

/// Applies `--keep`, and deletes what removed backups have left.
async fn prune(
    place: &Place,
    made: &Manifest,
    keep: Option<u32>,
    report: &mut Report,
) -> Result<(), Failure> {
    if let Some(keep) = keep {
        let all = Catalog::load(place, BACKUPS).await?;
        all.warnings().for_each(|warning| report.warn(warning));
        let unknown = all.good.iter().filter(|one| one.manifest.cluster.is_none()).count();
        if unknown > 0 {
            report.warn(format!(
                "--keep skips backups that record no cluster ({unknown} here, from versions \
                 before 0.7): remove them with `kvasir backup delete`"
            ));
        }
        for name in retention::expired(&all.good, made, keep as usize) {
            retention::remove(place, BACKUPS, &name, None).await?;
            report.removed.get_or_insert_default().push(name);
        }
    }
    retention::sweep(place, now_ms()).await
}

/// Records what is done; says when to do so again.
async fn save(place: &Place, manifest: &mut Manifest) -> Result<Instant, Failure> {
    let begun = Instant::now();
    manifest.saved_ms = now_ms();
    place.put(&manifest::path(UNFINISHED, &manifest.name()), manifest::seal(manifest)).await?;
    Ok(Instant::now() + SAVE_EVERY.max(begun.elapsed() * SAVE_SHARE))
}

/// The buckets that are listed one by one; none stands for all at once.
pub fn buckets(only: &[String]) -> Vec<Option<String>> {
    match only {
        [] => vec![None],
        only => only.iter().cloned().map(Some).collect(),
    }
}

/// How a part is read.
pub fn wanted(bucket: Option<&str>, part: Part) -> Wanted {
    Wanted {
        bucket: bucket.map(str::to_owned),
        part: Some(part),
        prefix: None,
        r: Some("quorum".to_owned()),
        // Whoever stands in for an owner may not have what that one acknowledged.
        sloppy: Some(false),
        values: true,
    }
}

/// A backup under way.
struct Run<'a> {
    client: &'a Client,
    place: &'a Place,
    name: &'a str,
    parts: u32,
    survivors: Survivors,
    /// Parts that were read before.
    base: &'a BTreeMap<(Option<String>, u32), Piece>,
    /// Parts that an interrupted run of this backup has done.
    resumed: BTreeMap<(Option<String>, u32), Piece>,
    /// How far each part is that is worked on: 0 to 1.
    under_way: RefCell<BTreeMap<usize, f64>>,
    /// Keys that were read, those of earlier runs too.
    keys: Cell<u64>,
}

impl Run<'_> {
    /// Brings all parts into the manifest.
    async fn all(&self, manifest: &mut Manifest, parallel: usize) -> Result<(), Failure> {
        let all = buckets(&manifest.only).into_iter();
        let all = all.flat_map(|bucket| (0..self.parts).map(move |part| (bucket.clone(), part)));
        let mut all: Vec<_> = all.enumerate().collect();
        // Missing parts come first, so that even a short run makes progress.
        all.sort_by_key(|(_, part)| self.resumed.contains_key(part));
        let (total, mut done) = (all.len(), 0.0);
        let pieces =
            all.into_iter().map(|(number, (bucket, part))| self.piece(number, bucket, part));
        let mut pieces = stream::iter(pieces).buffer_unordered(parallel);
        let positions: BTreeMap<_, usize> =
            manifest.pieces.iter().map(Piece::place).zip(0..).collect();
        let (mut progress, started) = (Progress::new(), Instant::now());
        let (mut ticks, mut due) = (tokio::time::interval(TICK), Instant::now() + SAVE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    let done = done + self.under_way.borrow().values().sum::<f64>();
                    let keys = output::grouped(self.keys.get());
                    progress.show(done / total as f64, started.elapsed(), || format!("{keys} keys"));
                    if Instant::now() >= due {
                        due = save(self.place, manifest).await?;
                    }
                }
                piece = pieces.next() => {
                    let Some(piece) = piece.transpose()? else { break };
                    done += 1.0;
                    match positions.get(&piece.place()) {
                        Some(at) => manifest.pieces[*at] = piece,
                        None => manifest.pieces.push(piece),
                    }
                }
            }
        }
        progress.end();
        Ok(())
    }

    /// Whether all files of a part still have their checksums. If so, its keys count as read.
    async fn reuse(&self, piece: &Piece) -> Result<bool, Failure> {
        for file in &piece.files {
            match fetch(self.place, file).await {
                Ok(_) => {}
                Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
                Err(failure) => {
                    eprintln!("warning: {}; its keys are read again", failure.message);
                    return Ok(false);
                }
            }
        }
        self.keys.set(self.keys.get() + piece.files.iter().map(|file| file.keys).sum::<u64>());
        Ok(true)
    }

    /// One part: its files, or those of the backup before if nothing in it has changed.
    async fn piece(
        &self,
        number: usize,
        bucket: Option<String>,
        part: u32,
    ) -> Result<Piece, Failure> {
        if let Some(done) = self.resumed.get(&(bucket.clone(), part))
            && self.reuse(done).await?
        {
            return Ok(done.clone());
        }
        let mut before = self.base.get(&(bucket.clone(), part));
        let Some(level) = self.survivors.level(part, self.parts) else {
            return Ok(Piece { bucket, part, state: None, files: Vec::new() });
        };
        let wanted = wanted(bucket.as_deref(), Part { index: part, of: self.parts });
        let wanted = Wanted { r: Some(level), ..wanted };
        let (mut files, mut writer) = (Vec::new(), Writer::new());
        let (mut state, mut cursor) = (None, None);
        loop {
            let known = before.and_then(|piece| piece.state.as_deref());
            let got = ask(self.client, &wanted, (cursor.as_deref(), PAGE), known).await?;
            let mut page = match (got.page, before.take()) {
                (Some(page), _) => page,
                (None, Some(before)) if self.reuse(before).await? => return Ok(before.clone()),
                (None, Some(_)) => continue,
                (None, None) => {
                    return Err(unreadable(
                        "the node returned `not modified` for an unconditional request",
                    ));
                }
            };
            if cursor.is_none() {
                state = got.state;
            }
            self.keys.set(self.keys.get() + page.keys.len() as u64);
            self.under_way.borrow_mut().insert(number, page.progress);
            if bucket.is_some() {
                page.keys.iter_mut().for_each(|key| key.bucket = bucket.clone());
            }
            writer = packed(writer, page.keys).await?;
            if writer.is_full() {
                let full = std::mem::replace(&mut writer, Writer::new());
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
        if let Some(known) = &state
            && !self.is_still(&wanted, known).await?
        {
            state = None;
        }
        self.under_way.borrow_mut().remove(&number);
        Ok(Piece { bucket, part, state, files })
    }

    /// Whether a part is as it was before it was read. If not, its files hold some of what came meanwhile and not all: no
    /// state of it is the one that they are of.
    async fn is_still(&self, wanted: &Wanted, state: &str) -> Result<bool, Failure> {
        let wanted = Wanted { values: false, ..wanted.clone() };
        Ok(ask(self.client, &wanted, (None, 1), Some(state)).await?.page.is_none())
    }

    async fn store(&self, writer: Writer, part: usize, number: usize) -> Result<DataFile, Failure> {
        let name = manifest::data_path(self.name, part, number);
        let (bytes, file) = writer.finish(name)?;
        self.place.put(&file.name, bytes).await?;
        Ok(file)
    }
}

/// Off the thread that talks to the nodes: packing takes longer than reading.
async fn packed(mut writer: Writer, keys: Vec<crate::pages::Listed>) -> Result<Writer, Failure> {
    let packed = tokio::task::spawn_blocking(move || writer.add(&keys).map(|()| writer)).await;
    packed.unwrap_or_else(|error| {
        Err(Failure::error(format!("keys cannot be compressed: {error}"), "run the command again"))
    })
}
