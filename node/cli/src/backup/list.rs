//! `kvasir backup list`: lists the backups at a destination.

use std::time::Duration;

use kvasir_admin_api::ClusterIdentity;
use kvasir_core::date::rfc3339;
use serde::Serialize;

use super::List;
use super::catalog::Catalog;
use super::manifest::{BACKUPS, Manifest, NamedManifest, UNFINISHED};
use crate::failure::{Exit, Failure};
use crate::now_ms;
use crate::output::{self, Format, age, bytes, grouped};

#[derive(Default, Serialize)]
struct Row {
    backup: String,
    /// Whether the backup can be restored.
    complete: bool,
    /// Whether the backup was made with `-r one` while some partition had no quorum.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    without_quorum: bool,
    started: String,
    finished: Option<String>,
    keys: u64,
    value_bytes: u64,
    stored_bytes: u64,
    /// The selected buckets. Empty means all.
    buckets: Vec<String>,
    cluster: Option<ClusterIdentity>,
    /// The reason why the manifest is unusable.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Row {
    fn new(NamedManifest { name, manifest }: NamedManifest, complete: bool) -> Self {
        let Manifest { started_ms, saved_ms, .. } = manifest;
        let (keys, value_bytes) = (manifest.keys(), manifest.value_bytes());
        Self {
            backup: name,
            complete,
            without_quorum: !manifest.survivors.is_empty(),
            started: rfc3339(started_ms),
            finished: complete.then(|| rfc3339(saved_ms)),
            keys,
            value_bytes,
            stored_bytes: manifest.bytes(),
            buckets: manifest.only,
            cluster: manifest.cluster,
            error: None,
        }
    }
}

/// Lists the backups at a destination, oldest first.
pub async fn list(arguments: &List) -> Result<Exit, Failure> {
    let (destination, now) = (arguments.storage.open().await?, now_ms());
    let (mut rows, mut ages) = (Vec::new(), Vec::new());
    for (folder, complete) in [(BACKUPS, true), (UNFINISHED, false)] {
        let catalog = Catalog::load(&destination, folder).await?;
        for ((name, _), warning) in catalog.invalid.iter().zip(catalog.warnings()) {
            eprintln!("warning: {warning}");
            ages.push("-".to_owned());
            rows.push(Row { backup: name.clone(), error: Some(warning), ..Row::default() });
        }
        for backup in catalog.valid {
            ages.push(age(Duration::from_millis(now.saturating_sub(backup.manifest.started_ms))));
            rows.push(Row::new(backup, complete));
        }
    }
    if arguments.output == Format::Json {
        output::print_json(&rows)?;
        return Ok(Exit::Ok);
    }
    let cells = rows.iter().zip(ages).map(|(row, age)| {
        if row.error.is_some() {
            return [&row.backup, "-", "-", "-", "-", "-", "unusable", "-"]
                .map(str::to_owned)
                .to_vec();
        }
        let cluster = row.cluster.as_ref().map_or("-".to_owned(), ToString::to_string);
        let buckets =
            if row.buckets.is_empty() { "all".to_owned() } else { row.buckets.join(", ") };
        let state = match (row.complete, row.without_quorum) {
            (false, _) => "unfinished",
            (true, true) => "no quorum",
            (true, false) => "complete",
        };
        let (keys, values, stored) =
            (grouped(row.keys), bytes(row.value_bytes), bytes(row.stored_bytes));
        vec![row.backup.clone(), age, keys, values, stored, buckets, state.to_owned(), cluster]
    });
    let titles = ["BACKUP", "AGE", "KEYS", "VALUES", "STORED", "BUCKETS", "STATE", "CLUSTER"];
    output::print_line(&output::table(&titles, &[2, 3, 4], cells.collect()))?;
    Ok(Exit::Ok)
}
