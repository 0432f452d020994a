//! Selects the backup that a command applies to.

use super::catalog::{self, Catalog};
use super::destination::Destination;
use super::manifest::{BACKUPS, NamedManifest, describe_selection};
use super::report::Report;
use crate::failure::{Exit, Failure};

const LIST_HINT: &str = "`kvasir backup list DESTINATION` shows the available backups";

pub async fn by_name(destination: &Destination, name: &str) -> Result<NamedManifest, Failure> {
    match catalog::load(destination, BACKUPS, name).await? {
        Some(Ok(manifest)) => Ok(NamedManifest { name: name.to_owned(), manifest }),
        Some(Err(error)) => Err(Failure::error(
            format!("the manifest of backup {name} {error}"),
            format!("use another backup: {LIST_HINT}"),
        )),
        None => Err(unknown_name(name)),
    }
}

/// Returns the newest backup that covers `buckets`, or all buckets if that is empty. If there is
/// none, but all backups have the same bucket selection, returns the newest of those.
pub async fn newest(
    destination: &Destination,
    buckets: &[String],
    report: &mut Report,
) -> Result<NamedManifest, Failure> {
    let catalog = Catalog::load(destination, BACKUPS).await?;
    catalog.warnings().for_each(|warning| report.warn(warning + "; it is skipped"));
    let last = catalog.valid.last().ok_or_else(no_backup)?;
    let covers = |backup: &&NamedManifest| {
        let only = &backup.manifest.only;
        only.is_empty() || !buckets.is_empty() && buckets.iter().all(|name| only.contains(name))
    };
    let uniform = catalog.invalid.is_empty()
        && catalog.valid.iter().all(|backup| backup.manifest.only == last.manifest.only);
    let Some(chosen) = catalog.valid.iter().rfind(covers).or(uniform.then_some(last)) else {
        let requested =
            if buckets.is_empty() { describe_selection(buckets) } else { buckets.join(", ") };
        let message = format!("no backup at this destination covers {requested}");
        return Err(Failure::new(
            Exit::NotFound,
            message,
            format!("specify a backup: {LIST_HINT}"),
        ));
    };
    // Compare names, not IDs: a restored cluster has a new ID but usually keeps its name.
    let mut clusters = catalog.valid.iter().filter_map(|backup| backup.manifest.cluster.as_ref());
    if let Some(source_cluster) = &chosen.manifest.cluster
        && let Some(other) = clusters.find(|other| other.name != source_cluster.name)
    {
        report.warn(format!(
            "the newest backup is of cluster {source_cluster}; this destination also has backups of {other}"
        ));
    }
    Ok(chosen.clone())
}

pub fn unknown_name(name: &str) -> Failure {
    Failure::new(
        Exit::NotFound,
        format!("there is no complete backup `{name}` at this destination"),
        LIST_HINT,
    )
}

pub fn no_backup() -> Failure {
    let hint = "check the destination, or create a backup with `kvasir backup create DESTINATION`";
    Failure::new(Exit::NotFound, "there is no complete backup at this destination", hint)
}
