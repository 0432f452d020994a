//! `kvasir backup verify`: checks that a backup's files exist, match their checksums and parse.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use serde::Serialize;
use tokio::time::Instant;

use super::catalog::Catalog;
use super::data_file::{DataFileReader, fetch};
use super::destination::Destination;
use super::manifest::{BACKUPS, DataFile, NamedManifest};
use super::{Verify, select};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format, counted};
use crate::progress::Progress;

const PARALLEL_READS: usize = 4;

#[derive(Serialize)]
struct VerifyResult {
    backup: String,
    keys: u64,
    files: usize,
    /// A message for each bad file. Empty if the backup is intact.
    damaged: Vec<String>,
}

pub async fn verify(arguments: &Verify) -> Result<Exit, Failure> {
    let destination = arguments.storage.open().await?;
    let catalog = match &arguments.name {
        Some(name) => {
            Catalog { valid: vec![select::by_name(&destination, name).await?], invalid: Vec::new() }
        }
        None => Catalog::load(&destination, BACKUPS).await?,
    };
    let chosen = &catalog.valid;
    if chosen.is_empty() && catalog.invalid.is_empty() {
        return Err(select::no_backup());
    }
    let files = chosen.iter().flat_map(|backup| backup.manifest.files());
    // A file shared by several backups is read once.
    let files: BTreeMap<&str, &DataFile> = files.map(|file| (&*file.name, file)).collect();
    let file_errors = check_files(&destination, files.into_values().collect()).await?.damaged;
    let mut results: Vec<VerifyResult> =
        chosen.iter().map(|backup| backup_result(backup, &file_errors)).collect();
    for ((name, _), reason) in catalog.invalid.iter().zip(catalog.warnings()) {
        results.push(VerifyResult {
            backup: name.clone(),
            keys: 0,
            files: 0,
            damaged: vec![reason],
        });
    }
    let damaged = results.iter().filter(|result| !result.damaged.is_empty()).count();
    match arguments.output {
        Format::Json => output::print_json(&results)?,
        Format::Table => {
            results.iter().try_for_each(|result| output::print_line(&summary(result)))?
        }
    }
    match damaged {
        0 => Ok(Exit::Ok),
        _ => Err(Failure::error(
            format!("{damaged} of {} backups are corrupted", results.len()),
            "run `kvasir backup create`, which never reuses a corrupted file, then remove these \
             with `kvasir backup delete`",
        )),
    }
}

fn backup_result(
    NamedManifest { name, manifest }: &NamedManifest,
    file_errors: &BTreeMap<String, String>,
) -> VerifyResult {
    let damaged =
        manifest.files().filter_map(|file| file_errors.get(&file.name).cloned()).collect();
    VerifyResult {
        backup: name.clone(),
        keys: manifest.keys(),
        files: manifest.files().count(),
        damaged,
    }
}

fn summary(result: &VerifyResult) -> String {
    let VerifyResult { backup, keys, files, damaged } = result;
    match &damaged[..] {
        [] => format!(
            "{backup}: {} in {}, all intact",
            counted(*keys, "key"),
            counted(*files as u64, "file")
        ),
        damaged => format!("{backup}: DAMAGED\n  {}", damaged.join("\n  ")),
    }
}

#[derive(Default)]
pub struct FileCheck {
    /// Error messages by file name.
    pub damaged: BTreeMap<String, String>,
    /// The buckets that have keys in the intact files.
    pub buckets: BTreeSet<Bytes>,
}

/// Reads and parses `files`. An unreachable destination is an error, not a sign of damage.
pub async fn check_files(
    destination: &Destination,
    files: Vec<&DataFile>,
) -> Result<FileCheck, Failure> {
    let (total, started, mut progress) = (files.len(), Instant::now(), Progress::new());
    let reads = files.into_iter().map(async |file| (file, read_buckets(destination, file).await));
    let mut reads = stream::iter(reads).buffer_unordered(PARALLEL_READS);
    let (mut checked, mut done) = (FileCheck::default(), 0);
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

/// Verifies one file, and returns the buckets of its keys.
async fn read_buckets(
    destination: &Destination,
    file: &DataFile,
) -> Result<BTreeSet<Bytes>, Failure> {
    let bytes = fetch(destination, file).await?;
    let (name, keys) = (file.name.clone(), file.keys);
    let task = tokio::task::spawn_blocking(move || {
        let (mut lines, mut count, mut buckets) =
            (DataFileReader::new(&name, bytes), 0, BTreeSet::new());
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
    task.await.unwrap_or_else(|error| Err(Failure::error(error.to_string(), "")))
}
