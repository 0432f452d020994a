//! Prepares a node's volume: the data directory, its reserve of space, and file sizes that fit.

use std::path::Path;
use std::sync::Arc;

use kvasir_storage::meta::TEMPORARY_SUFFIX;
use kvasir_storage::{Disk, StoreOptions, Volume, volume};

use super::start_error::StartError;
use crate::background::streaming;
use crate::cluster::identity;
use crate::config::Config;
use crate::planted::{Bug, is_planted};
use crate::replica::acceptor;
use crate::small_files::SmallFiles;
use crate::world::World;

/// Counts disk failures. It is on disk because a failure stops the node before a metrics scrape.
pub(super) const FAILURES_FILE: &str = "failures";

/// Returns `world` with a disk whose writes may use the volume's reserve, and that disk.
pub(super) fn open(config: &Config, world: &World) -> (World, Volume) {
    let bytes = if is_planted(Bug::DocumentNeedsFreeSpace) { 0 } else { config.storage.reserve.0 };
    let volume = Volume::open(world.disk.clone(), &config.node.data_dir, bytes);
    (World { disk: Arc::new(volume.clone()), ..world.clone() }, volume)
}

/// Lowers the sizes of a store's files if the volume is small.
pub(super) fn fit(options: StoreOptions, world: &World) -> StoreOptions {
    let space = options.dir.parent().and_then(|data_dir| world.disk.space(data_dir).ok());
    options.fitted_to_volume(space.map_or(u64::MAX, |space| space.total))
}

pub(super) fn data_directory(dir: &Path, world: &World) -> Result<SmallFiles, StartError> {
    // Sync the parent too, because a crash that loses the directory would lose the node's identity.
    let parent = dir.parent().unwrap_or(Path::new(""));
    let created = world.disk.create_dir(dir).and_then(|()| world.disk.sync_dir(parent));
    created.map_err(|error| StartError::Directory { path: dir.display().to_string(), error })?;
    let files = SmallFiles::new(world.disk.clone(), world.maintenance.clone(), dir);
    refuse_foreign_files(&files, &*world.disk, dir)?;
    Ok(files)
}

/// Refuses a first start in a directory where the node would overwrite an unrelated file.
fn refuse_foreign_files(files: &SmallFiles, disk: &dyn Disk, dir: &Path) -> Result<(), StartError> {
    let names = |dir: &Path| disk.list(dir).unwrap_or_default();
    // A node creates its store before the files below, so this is not a first start if the store or
    // the member file exists.
    if names(&dir.join("store")).iter().any(|name| name == "LOCK")
        || files.load(identity::FILE).is_ok_and(|member| member.is_some())
    {
        return Ok(());
    }
    let is_needed = |name: &str| {
        [FAILURES_FILE, streaming::FILE, acceptor::FILE, volume::FILE].contains(&name)
            || identity::FILES.contains(&name)
    };
    match names(dir).iter().find(|name| is_needed(name.trim_end_matches(TEMPORARY_SUFFIX))) {
        Some(name) => Err(StartError::ForeignFile(dir.join(name).display().to_string())),
        None => Ok(()),
    }
}
