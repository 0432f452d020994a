//! Retention: expiring old backups, and deleting the files of removed ones.
//!
//! A file is deleted only with proof that a backup wrote it: a removed backup's manifest references
//! it, or it is named like a data file of that backup. The manifest stays in `removed/` until its
//! files are gone, so that an interrupted removal can be finished later.
//!
//! A file is kept while any manifest references it. No file is deleted while a backup is running,
//! because that backup may reuse it. To make this safe, a backup registers in `unfinished/` before
//! it reads other manifests, and deregisters only after writing its own.

use std::collections::BTreeSet;

use super::catalog::{self, Catalog};
use super::destination::{Destination, PARTIAL_SUFFIX};
use super::manifest::{
    self, BACKUPS, DATA, FORMAT, Manifest, ManifestError, NamedManifest, REMOVED, UNFINISHED,
};
use crate::failure::Failure;

/// An unfinished backup that has saved no progress for this long is considered dead.
pub const STALE_MS: u64 = 12 * 3_600_000;

pub fn is_stale(saved_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(saved_ms) > STALE_MS
}

/// Returns the backups to remove so that `keep` remain in the series of `created` (see
/// [`Manifest::same_series`]). Renamed manifests never expire. Nor do backups newer than `created`,
/// so that concurrent commands or a slow clock cannot remove a new backup.
pub fn expired(all: &[NamedManifest], created: &Manifest, keep: usize) -> Vec<String> {
    let series = all.iter().filter(|backup| {
        backup.manifest.same_series(created) && backup.name == backup.manifest.name()
    });
    let mut names: Vec<String> = series.map(|backup| backup.name.clone()).collect();
    names.truncate(names.len().saturating_sub(keep));
    names.retain(|name| *name < created.name());
    names
}

/// Removes a backup's manifest. [`sweep`] deletes its files later, and not before `keep_until_ms`.
pub async fn remove(
    destination: &Destination,
    folder: &str,
    name: &str,
    keep_until_ms: Option<u64>,
) -> Result<(), Failure> {
    let Some(found) = catalog::load(destination, folder, name).await? else { return Ok(()) };
    let path = manifest::path(folder, name);
    let generated_name = found.as_ref().map_or_else(|_| name.to_owned(), Manifest::name);
    if !manifest::is_backup_name(&generated_name) {
        return destination.delete(&path).await;
    }
    let removed = manifest::path(REMOVED, &generated_name);
    if found.is_ok() && keep_until_ms.is_none() {
        // Rename, which needs no free space. A full disk is a common reason to remove a backup.
        return destination.rename(&path, &removed).await;
    }
    let record = Manifest { format: FORMAT, keep_until_ms, ..found.unwrap_or_default() };
    destination.put(&removed, manifest::seal(&record)).await?;
    destination.delete(&path).await
}

/// Deletes the files of removed backups that no other backup needs. Safe to repeat after an error.
pub async fn sweep(destination: &Destination, now_ms: u64) -> Result<(), Failure> {
    for entry in Catalog::load(destination, UNFINISHED).await?.valid {
        if is_stale(entry.manifest.saved_ms, now_ms) {
            remove(destination, UNFINISHED, &entry.name, None).await?;
        }
    }
    let mut removed = catalog::list_names(destination, REMOVED).await?;
    removed.retain(|name| manifest::is_backup_name(name));
    if removed.is_empty() {
        return Ok(());
    }
    let Some(backups) = load_if_idle(destination).await? else { return Ok(()) };
    let needed: BTreeSet<&String> = backups
        .valid
        .iter()
        .flat_map(|entry| entry.manifest.files())
        .map(|file| &file.name)
        .collect();
    let is_corrupted = |backup: &str| backups.invalid.iter().any(|(name, _)| name == backup);
    for name in removed.iter().filter(|name| backups.valid.iter().all(|entry| entry.name != **name))
    {
        let path = manifest::path(REMOVED, name);
        let record =
            destination.get(&path).await?.and_then(|text| manifest::unseal::<Manifest>(&text).ok());
        let Some(record) = record.filter(|record| record.keep_until_ms <= Some(now_ms)) else {
            continue;
        };
        // List the folder too, because a killed backup may have files that its manifest lacks.
        let own_files =
            destination.list(&format!("{DATA}/{name}")).await?.into_iter().map(|file| file.name);
        for file in
            own_files.chain(record.files().map(|file| file.name.clone())).collect::<BTreeSet<_>>()
        {
            let writer = manifest::writer_of(
                file.split_once(PARTIAL_SUFFIX).map_or(&file, |(name, _)| name),
            );
            if writer.is_some_and(|writer| !is_corrupted(writer)) && !needed.contains(&file) {
                destination.delete(&file).await?;
            }
        }
        destination.delete(&path).await?;
    }
    Ok(())
}

/// Returns the complete backups, as of a moment when no backup was running. Returns `None` if one
/// is running, or if a manifest is unreadable and so might reference any file.
async fn load_if_idle(destination: &Destination) -> Result<Option<Catalog>, Failure> {
    let before = catalog::list_names(destination, BACKUPS).await?;
    let backups = Catalog::load(destination, BACKUPS).await?;
    let running = Catalog::load(destination, UNFINISHED).await?;
    let has_unreadable = backups
        .invalid
        .iter()
        .chain(&running.invalid)
        .any(|(_, error)| *error != ManifestError::Corrupted);
    let is_idle = running.valid.is_empty()
        && !has_unreadable
        && before == catalog::list_names(destination, BACKUPS).await?;
    Ok(is_idle.then_some(backups))
}

#[cfg(test)]
mod tests {
    use kvasir_admin_api::ClusterIdentity;
    use kvasir_core::id::ClusterId;

    use super::super::destination::DestinationSpec;
    use super::super::manifest::{Chunk, DataFile};
    use super::*;

    fn backup(started_ms: u64, files: &[&String]) -> Manifest {
        let file = |name: &&String| DataFile {
            name: (*name).clone(),
            keys: 1,
            value_bytes: 1,
            bytes: 1,
            sha256: String::new(),
        };
        let files = files.iter().map(file).collect();
        Manifest {
            format: FORMAT,
            id: "abcd".into(),
            cluster: Some(ClusterIdentity { id: ClusterId::from_bytes([1; 16]), name: "c".into() }),
            started_ms,
            saved_ms: started_ms,
            chunks: vec![Chunk { bucket: None, part: 0, state: None, files }],
            ..Manifest::default()
        }
    }

    #[tokio::test]
    async fn sweep_deletes_only_unreferenced_files_of_removed_backups() {
        let dir = tempfile::tempdir().unwrap();
        let destination = DestinationSpec::Folder(dir.path().into())
            .open(true, Default::default())
            .await
            .unwrap();
        let name = |at| backup(at, &[]).name();
        let file = |at, part| manifest::data_path(&name(at), part, 0);
        let files = [
            file(1, 0),
            file(1, 1),
            file(2, 0),
            file(3, 0) + PARTIAL_SUFFIX,
            file(4, 0),
            "notes".to_owned(),
        ];
        for file in &files {
            destination.put(file, "x".into()).await.unwrap();
        }
        let put = async |folder, entry: Manifest| {
            destination
                .put(&manifest::path(folder, &entry.name()), manifest::seal(&entry))
                .await
                .unwrap();
        };
        put(BACKUPS, backup(1, &[&files[0], &files[1], &files[5]])).await;
        put(BACKUPS, backup(2, &[&files[1], &files[2]])).await;
        put(UNFINISHED, backup(3, &[])).await;
        let sweep_and_list = async |now_ms| {
            sweep(&destination, now_ms).await.unwrap();
            (0..files.len()).filter(|at| dir.path().join(&files[*at]).exists()).collect::<Vec<_>>()
        };
        remove(&destination, BACKUPS, &name(1), None).await.unwrap();
        assert_eq!(sweep_and_list(9).await.len(), 6, "a backup is running");
        assert_eq!(sweep_and_list(STALE_MS + 4).await, [1, 2, 4, 5]);
        put(BACKUPS, Manifest { format: FORMAT + 1, ..backup(5, &[]) }).await;
        remove(&destination, BACKUPS, &name(2), Some(100)).await.unwrap();
        assert_eq!(
            sweep_and_list(100).await.len(),
            4,
            "a manifest with a newer format may reference them"
        );
        remove(&destination, BACKUPS, &name(5), None).await.unwrap();
        assert_eq!(sweep_and_list(99).await.len(), 4);
        assert_eq!(sweep_and_list(100).await, [4, 5], "no removed backup wrote these two files");
        assert!(destination.list(REMOVED).await.unwrap().is_empty());
    }

    #[test]
    fn retention_expires_only_older_backups_in_the_series() {
        let mut all = [0, 1, 2, 3, 4, 5]
            .map(|at| backup(at, &[]))
            .map(|manifest| NamedManifest { name: manifest.name(), manifest });
        all[0].manifest.cluster = None;
        all[1].manifest.only = vec!["orders".into()];
        all[2].name = "golden".into();
        assert_eq!(expired(&all, &all[5].manifest, 2), [all[3].name.clone()]);
        assert_eq!(expired(&all, &all[4].manifest, 1), [all[3].name.clone()], "a slow clock");
        assert!(expired(&all, &all[5].manifest, 3).is_empty());
    }
}
