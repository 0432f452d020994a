//! Which backup a command means.

use super::catalog::{self, Catalog};
use super::destination::Place;
use super::manifest::{BACKUPS, Named, selection};
use super::report::Report;
use crate::failure::{Exit, Failure};

const LIST: &str = "`kvasir backup list DESTINATION` shows the available backups";

/// The backup of this name.
pub async fn named(place: &Place, name: &str) -> Result<Named, Failure> {
    match catalog::load(place, BACKUPS, name).await? {
        Some(Ok(manifest)) => Ok(Named { name: name.to_owned(), manifest }),
        Some(Err(why)) => Err(Failure::error(
            format!("the manifest of backup {name} {why}"),
            format!("use another backup: {LIST}"),
        )),
        None => Err(unknown_name(name)),
    }
}

/// The newest backup that covers these buckets, or all buckets if none is named. Where every backup is of one and the same
/// selection, that is what the place is for, and the newest of them is meant.
pub async fn newest(
    place: &Place,
    buckets: &[String],
    report: &mut Report,
) -> Result<Named, Failure> {
    let catalog = Catalog::load(place, BACKUPS).await?;
    catalog.warnings().for_each(|warning| report.warn(warning + "; it is skipped"));
    let last = catalog.good.last().ok_or_else(no_backup)?;
    let covers = |one: &&Named| {
        let only = &one.manifest.only;
        only.is_empty() || !buckets.is_empty() && buckets.iter().all(|name| only.contains(name))
    };
    let uniform = catalog.bad.is_empty()
        && catalog.good.iter().all(|one| one.manifest.only == last.manifest.only);
    let Some(chosen) = catalog.good.iter().rfind(covers).or(uniform.then_some(last)) else {
        let wanted = if buckets.is_empty() { selection(buckets) } else { buckets.join(", ") };
        let message = format!("no backup at this destination covers {wanted}");
        return Err(Failure::new(Exit::NotFound, message, format!("specify a backup: {LIST}")));
    };
    // A restored cluster has a new id and usually its old name: that is no surprise.
    let mut clusters = catalog.good.iter().filter_map(|one| one.manifest.cluster.as_ref());
    if let Some(own) = &chosen.manifest.cluster
        && let Some(other) = clusters.find(|other| other.name != own.name)
    {
        report.warn(format!(
            "the newest backup is of cluster {own}; this destination also has backups of {other}"
        ));
    }
    Ok(chosen.clone())
}

pub fn unknown_name(name: &str) -> Failure {
    Failure::new(
        Exit::NotFound,
        format!("there is no complete backup `{name}` at this destination"),
        LIST,
    )
}

pub fn no_backup() -> Failure {
    let next = "check the destination, or create a backup with `kvasir backup create DESTINATION`";
    Failure::new(Exit::NotFound, "there is no complete backup at this destination", next)
}
