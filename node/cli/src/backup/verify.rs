//! `kvasir backup verify`: whether every file of a backup is there, as it was written, and can be read to its end.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use serde::Serialize;
use tokio::time::Instant;

use super::catalog::Catalog;
use super::destination::Place;
use super::lines::{Reader, fetch};
use super::manifest::{BACKUPS, DataFile, Named};
use super::{Verify, select};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format, counted};
use crate::progress::Progress;

/// Files that are read side by side.
const AT_ONCE: usize = 4;

/// What became of one backup.
#[derive(Serialize)]
struct Verdict {
    backup: String,
    keys: u64,
    files: usize,
    /// What is wrong with which file; empty where all is well.
    damaged: Vec<String>,
}

/// Looks through one backup, or all of them.
pub async fn verify(arguments: &Verify) -> Result<Exit, Failure> {
    let place = arguments.storage.open().await?;
    let catalog = match &arguments.name {
        Some(name) => Catalog { good: vec![select::named(&place, name).await?], bad: Vec::new() },
        None => Catalog::load(&place, BACKUPS).await?,
    };
    let chosen = &catalog.good;
    if chosen.is_empty() && catalog.bad.is_empty() {
        return Err(select::no_backup());
    }
    let files = chosen.iter().flat_map(|one| one.manifest.files());
    // A file of several backups is read once.
    let files: BTreeMap<&str, &DataFile> = files.map(|file| (&*file.name, file)).collect();
    let wrong = check(&place, files.into_values().collect()).await?.damaged;
    let mut verdicts: Vec<Verdict> = chosen.iter().map(|one| verdict(one, &wrong)).collect();
    for ((name, _), why) in catalog.bad.iter().zip(catalog.warnings()) {
        verdicts.push(Verdict { backup: name.clone(), keys: 0, files: 0, damaged: vec![why] });
    }
    let damaged = verdicts.iter().filter(|verdict| !verdict.damaged.is_empty()).count();
    match arguments.output {
        Format::Json => output::say_json(&verdicts)?,
        Format::Table => verdicts.iter().try_for_each(|verdict| output::say(&sentence(verdict)))?,
    }
    match damaged {
        0 => Ok(Exit::Ok),
        _ => Err(Failure::error(
            format!("{damaged} of {} backups are corrupted", verdicts.len()),
            "run `kvasir backup create`, which never reuses a corrupted file, then remove these \
             with `kvasir backup delete`",
        )),
    }
}

fn verdict(Named { name, manifest }: &Named, wrong: &BTreeMap<String, String>) -> Verdict {
    let damaged = manifest.files().filter_map(|file| wrong.get(&file.name).cloned()).collect();
    Verdict {
        backup: name.clone(),
        keys: manifest.keys(),
        files: manifest.files().count(),
        damaged,
    }
}

fn sentence(verdict: &Verdict) -> String {
    let Verdict { backup, keys, files, damaged } = verdict;
    match &damaged[..] {
        [] => format!(
            "{backup}: {} in {}, all intact",
            counted(*keys, "key"),
            counted(*files as u64, "file")
        ),
        damaged => format!("{backup}: DAMAGED\n  {}", damaged.join("\n  ")),
    }
}

/// What reading data files has shown.
#[derive(Default)]
pub struct Checked {
    /// What is wrong with which file.
    pub damaged: BTreeMap<String, String>,
    /// The buckets that have keys in the others.
    pub buckets: BTreeSet<Bytes>,
}

/// Reads files to their ends. A place that cannot be read ends it: that says nothing of the files.
pub async fn check(place: &Place, files: Vec<&DataFile>) -> Result<Checked, Failure> {
    let (total, started, mut progress) = (files.len(), Instant::now(), Progress::new());
    let reads = files.into_iter().map(async |file| (file, read(place, file).await));
    let mut reads = stream::iter(reads).buffer_unordered(AT_ONCE);
    let (mut checked, mut done) = (Checked::default(), 0);
    while let Some((file, outcome)) = reads.next().await {
        match outcome {
            Ok(buckets) => checked.buckets.extend(buckets),
            Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
            Err(failure) => drop(checked.damaged.insert(file.name.clone(), failure.message)),
        }
        done += 1;
        let text = || format!("{done} of {total} files checked");
        progress.show(done as f64 / total as f64, started.elapsed(), text);
    }
    progress.end();
    Ok(checked)
}

/// The buckets in a sound file.
async fn read(place: &Place, file: &DataFile) -> Result<BTreeSet<Bytes>, Failure> {
    let bytes = fetch(place, file).await?;
    let (name, keys) = (file.name.clone(), file.keys);
    let read = tokio::task::spawn_blocking(move || {
        let (mut lines, mut count, mut buckets) = (Reader::new(&name, bytes), 0, BTreeSet::new());
        while let Some(pair) = lines.next()? {
            buckets.extend(pair.bucket);
            count += 1;
        }
        match count == keys {
            true => Ok(buckets),
            false => {
                Err(Failure::error(format!("{name} contains {count} keys, expected {keys}"), ""))
            }
        }
    });
    read.await.unwrap_or_else(|error| Err(Failure::error(error.to_string(), "")))
}
