//! Which backups expire, and which files go with a removed backup.
//!
//! A file is deleted only with proof that a backup wrote it: the manifest of a removed backup names it, or it has the
//! generated name of a data file of that very backup. The manifest waits in `removed/` until its files are gone, so that
//! an interrupted removal is finished later.
//!
//! A file stays while a manifest names it, and while any backup runs: a backup announces itself in `unfinished/` before it
//! reads the manifests that it reuses, and withdraws that after its own manifest is there.

use std::collections::BTreeSet;

use super::catalog::{self, Catalog};
use super::destination::{PARTIAL, Place};
use super::manifest::{
    self, BACKUPS, DATA, FORMAT, Manifest, Named, REMOVED, UNFINISHED, Unusable,
};
use crate::failure::Failure;

/// An unfinished backup that has saved no progress for this long is dead.
pub const STALE_MS: u64 = 12 * 3_600_000;

/// Whether an unfinished backup that was last saved then is dead.
pub fn is_stale(saved_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(saved_ms) > STALE_MS
}

/// The backups of the series of `made` beyond the newest `keep`. Only older ones than `made` expire: two runs at once never
/// remove each other, and a slow clock never removes the new backup. A manifest that somebody renamed stays.
pub fn expired(all: &[Named], made: &Manifest, keep: usize) -> Vec<String> {
    let series =
        all.iter().filter(|one| one.manifest.same_series(made) && one.name == one.manifest.name());
    let mut names: Vec<String> = series.map(|one| one.name.clone()).collect();
    names.truncate(names.len().saturating_sub(keep));
    names.retain(|name| *name < made.name());
    names
}

/// Removes a manifest. [`sweep`] deletes its files, but not before `keep_until_ms`.
///
/// # Errors
/// The destination cannot be read or changed.
pub async fn remove(
    place: &Place,
    folder: &str,
    name: &str,
    keep_until_ms: Option<u64>,
) -> Result<(), Failure> {
    let Some(found) = catalog::load(place, folder, name).await? else { return Ok(()) };
    let path = manifest::path(folder, name);
    let generated = found.as_ref().map_or_else(|_| name.to_owned(), Manifest::name);
    if !manifest::is_backup_name(&generated) {
        return place.delete(&path).await;
    }
    let removed = manifest::path(REMOVED, &generated);
    if found.is_ok() && keep_until_ms.is_none() {
        // This needs no space: a full disk is a usual reason to remove a backup.
        return place.rename(&path, &removed).await;
    }
    let record = Manifest { format: FORMAT, keep_until_ms, ..found.unwrap_or_default() };
    place.put(&removed, manifest::seal(&record)).await?;
    place.delete(&path).await
}

/// Deletes the files of removed backups that no other backup needs.
///
/// # Errors
/// The destination cannot be read or changed. The next sweep continues.
pub async fn sweep(place: &Place, now_ms: u64) -> Result<(), Failure> {
    for one in Catalog::load(place, UNFINISHED).await?.good {
        if is_stale(one.manifest.saved_ms, now_ms) {
            remove(place, UNFINISHED, &one.name, None).await?;
        }
    }
    let mut removed = catalog::names(place, REMOVED).await?;
    removed.retain(|name| manifest::is_backup_name(name));
    if removed.is_empty() {
        return Ok(());
    }
    let Some(backups) = at_rest(place).await? else { return Ok(()) };
    let needed: BTreeSet<&String> =
        backups.good.iter().flat_map(|one| one.manifest.files()).map(|file| &file.name).collect();
    let is_damaged = |backup: &str| backups.bad.iter().any(|(name, _)| name == backup);
    for name in removed.iter().filter(|name| backups.good.iter().all(|one| one.name != **name)) {
        let path = manifest::path(REMOVED, name);
        let record =
            place.get(&path).await?.and_then(|text| manifest::unseal::<Manifest>(&text).ok());
        let Some(record) = record.filter(|record| record.keep_until_ms <= Some(now_ms)) else {
            continue;
        };
        // A killed run has written files that its manifest does not name yet.
        let own = place.list(&format!("{DATA}/{name}")).await?.into_iter().map(|file| file.name);
        for file in own.chain(record.files().map(|file| file.name.clone())).collect::<BTreeSet<_>>()
        {
            let writer =
                manifest::writer_of(file.split_once(PARTIAL).map_or(&file, |(name, _)| name));
            if writer.is_some_and(|writer| !is_damaged(writer)) && !needed.contains(&file) {
                place.delete(&file).await?;
            }
        }
        place.delete(&path).await?;
    }
    Ok(())
}

/// The complete backups at a moment when none was running; none if one runs, or it is unknown which files one needs.
async fn at_rest(place: &Place) -> Result<Option<Catalog>, Failure> {
    let before = catalog::names(place, BACKUPS).await?;
    let backups = Catalog::load(place, BACKUPS).await?;
    let running = Catalog::load(place, UNFINISHED).await?;
    let unknown = backups.bad.iter().chain(&running.bad).any(|(_, why)| *why != Unusable::Damaged);
    let rests =
        running.good.is_empty() && !unknown && before == catalog::names(place, BACKUPS).await?;
    Ok(rests.then_some(backups))
}

#[cfg(test)]
mod tests {
    use kvasir_core::admin_api::ClusterIdentity;
    use kvasir_core::id::ClusterId;

    use super::super::destination::PlaceName;
    use super::super::manifest::{DataFile, Piece};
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
            pieces: vec![Piece { bucket: None, part: 0, state: None, files }],
            ..Manifest::default()
        }
    }

    #[tokio::test]
    async fn a_file_goes_when_a_removed_backup_wrote_it_and_nothing_needs_it() {
        let dir = tempfile::tempdir().unwrap();
        let place =
            PlaceName::Folder(dir.path().into()).open(true, Default::default()).await.unwrap();
        let name = |at| backup(at, &[]).name();
        let file = |at, part| manifest::data_path(&name(at), part, 0);
        let files = [
            file(1, 0),
            file(1, 1),
            file(2, 0),
            file(3, 0) + PARTIAL,
            file(4, 0),
            "notes".to_owned(),
        ];
        for file in &files {
            place.put(file, "x".into()).await.unwrap();
        }
        let put = async |folder, one: Manifest| {
            place.put(&manifest::path(folder, &one.name()), manifest::seal(&one)).await.unwrap();
        };
        put(BACKUPS, backup(1, &[&files[0], &files[1], &files[5]])).await;
        put(BACKUPS, backup(2, &[&files[1], &files[2]])).await;
        put(UNFINISHED, backup(3, &[])).await;
        let left = async |now_ms| {
            sweep(&place, now_ms).await.unwrap();
            (0..files.len()).filter(|at| dir.path().join(&files[*at]).exists()).collect::<Vec<_>>()
        };
        remove(&place, BACKUPS, &name(1), None).await.unwrap();
        assert_eq!(left(9).await.len(), 6, "a backup is running");
        assert_eq!(left(STALE_MS + 4).await, [1, 2, 4, 5]);
        put(BACKUPS, Manifest { format: FORMAT + 1, ..backup(5, &[]) }).await;
        remove(&place, BACKUPS, &name(2), Some(100)).await.unwrap();
        assert_eq!(left(100).await.len(), 4, "a later version may need them");
        remove(&place, BACKUPS, &name(5), None).await.unwrap();
        assert_eq!(left(99).await.len(), 4);
        assert_eq!(left(100).await, [4, 5], "nothing proves that these two are ours");
        assert!(place.list(REMOVED).await.unwrap().is_empty());
    }

    #[test]
    fn only_older_backups_of_the_same_series_expire() {
        let mut all = [0, 1, 2, 3, 4, 5]
            .map(|at| backup(at, &[]))
            .map(|manifest| Named { name: manifest.name(), manifest });
        all[0].manifest.cluster = None;
        all[1].manifest.only = vec!["orders".into()];
        all[2].name = "golden".into();
        assert_eq!(expired(&all, &all[5].manifest, 2), [all[3].name.clone()]);
        assert_eq!(expired(&all, &all[4].manifest, 1), [all[3].name.clone()], "a slow clock");
        assert!(expired(&all, &all[5].manifest, 3).is_empty());
    }
}
