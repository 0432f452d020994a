//! Starts a backup: resumes an interrupted one, and finds files of earlier backups to reuse.
//!
//! A backup splits the ring into equal parts. A run is one execution of the command. Each run
//! writes under its own name, so concurrent runs produce separate valid backups.
//!
//! A run that resumes a backup takes over its finished parts and its start time, so it guarantees
//! only the writes acknowledged before that time. A backup is therefore resumed only if it is
//! recent or has the same `--run` name. Parts of other backups are reused only if unchanged,
//! and if their files are young enough (`file_age.rs`).

use std::collections::BTreeMap;

use kvasir_admin_api::{BucketList, ClusterIdentity};
use kvasir_core::date::rfc3339;

use super::catalog::{self, Catalog};
use super::create::{PAGE_KEYS, bucket_filters, part_query};
use super::data_file::FILE_BYTES;
use super::destination::Destination;
use super::file_age::AgeLimit;
use super::manifest::{self, BACKUPS, Chunk, FORMAT, Manifest, NamedManifest, UNFINISHED};
use super::report::Report;
use super::survivors::Survivors;
use super::{Create, ReadLevel, cluster_time_ms, retention};
use crate::client::Client;
use crate::failure::Failure;
use crate::output;
use crate::pages::{RingPart, conditional_page};

/// The maximum number of parts: the finest granularity at which nodes detect changes.
pub const PARTS_MAX: u32 = 1 << 16;
/// Approximate size of a key's line in a data file, excluding the value.
const LINE_OVERHEAD_BYTES: u64 = 100;
/// Maximum age of an interrupted backup that is resumed without `--run`.
const RESUME_WINDOW_MS: u64 = 3_600_000;
/// A backup that must be dated further ahead than this causes a warning.
const AHEAD_WARNING_MS: u64 = 60_000;

pub struct PriorWork {
    /// Parts from earlier runs by bucket and part index, reusable if their data is unchanged.
    pub base: BTreeMap<(Option<String>, u32), Chunk>,
    pub resumed: Vec<NamedManifest>,
}

impl PriorWork {
    /// Removes the manifests of the resumed runs, except those that have saved progress since.
    /// Their data files are kept for a while, in case the process that wrote them is still running.
    pub async fn remove_resumed(self, destination: &Destination) -> Result<(), Failure> {
        for NamedManifest { name, manifest } in self.resumed {
            let stale_at_ms = manifest.saved_ms + retention::STALE_MS;
            if catalog::load(destination, UNFINISHED, &name).await? == Some(Ok(manifest)) {
                retention::remove(destination, UNFINISHED, &name, Some(stale_at_ms)).await?;
            }
        }
        Ok(())
    }
}

/// Keeps a clone's backups apart from its original's, since a restore takes the newest.
pub async fn refuse_beside_original(
    cluster: &ClusterIdentity,
    destination: &Destination,
) -> Result<(), Failure> {
    let backups = Catalog::load(destination, BACKUPS).await?.valid;
    let mut sources = backups.iter().filter_map(|backup| backup.manifest.cluster.as_ref());
    let is_established = sources.clone().any(|source| source == cluster);
    match sources.find(|source| source.id.is_related_by_cloning(cluster.id)) {
        Some(other) if !is_established => Err(Failure::error(
            format!(
                "no backup was made: this destination has backups of {other}, and one of that \
                 cluster and {cluster} is a clone. A restore could take the wrong one"
            ),
            "give this cluster a destination of its own, such as another directory or prefix",
        )),
        _ => Ok(()),
    }
}

/// Returns the start time of a new backup: the cluster time, or just after the latest backup at the
/// destination. Retention and restores take the order of backups from these times.
pub async fn start_time(
    (client, destination): (&Client, &Destination),
    report: &mut Report,
) -> Result<u64, Failure> {
    let now_ms = cluster_time_ms(client);
    let mut all = Catalog::load(destination, UNFINISHED).await?.valid;
    all.extend(Catalog::load(destination, BACKUPS).await?.valid);
    let latest = all.into_iter().max_by_key(|backup| backup.manifest.started_ms);
    let Some(NamedManifest { name, manifest }) = latest else { return Ok(now_ms) };
    if manifest.started_ms > now_ms + AHEAD_WARNING_MS {
        report.warn(format!(
            "backup {name} is dated in the future, so this one is dated after it, although the \
             cluster time is {}",
            rfc3339(now_ms)
        ));
    }
    Ok(now_ms.max(manifest.started_ms.saturating_add(1)))
}

pub fn new_manifest(arguments: &Create, cluster: BucketList, started_ms: u64) -> Manifest {
    let mut only = arguments.buckets.clone();
    only.sort();
    only.dedup();
    Manifest {
        format: FORMAT,
        id: format!("{:016x}", rand::random::<u64>()),
        kvasir: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: Some(cluster.cluster),
        run: arguments.run.clone(),
        survivors: match arguments.r {
            ReadLevel::Quorum => Survivors::default(),
            ReadLevel::One => Survivors(cluster.owners_up),
        },
        started_ms,
        saved_ms: started_ms,
        keep_until_ms: None,
        fence_floor_us: cluster.fence_floor_us,
        only,
        parts: 1,
        defaults: cluster.defaults,
        settings: cluster.buckets,
        chunks: Vec::new(),
    }
}

/// Finds work to resume or reuse. `manifest` must already be saved in `unfinished/`, because that
/// keeps retention from deleting the files found here.
pub async fn begin(
    arguments: &Create,
    (client, destination): (&Client, &Destination),
    manifest: &mut Manifest,
) -> Result<PriorWork, Failure> {
    let age_limit = AgeLimit::new(destination, manifest, arguments.max_file_age).await?;
    let last_complete = newest_in_series(destination, manifest).await?;
    let mut others = Catalog::load(destination, UNFINISHED).await?.valid;
    others.retain(|backup| {
        backup.manifest.id != manifest.id && backup.manifest.same_series(manifest)
    });
    let last_complete_ms =
        last_complete.as_ref().map_or(0, |last_complete| last_complete.started_ms);
    let resumable = others.iter().filter(|backup| {
        let allowed = !(arguments.restart || arguments.full && backup.manifest.reused_bytes() > 0);
        allowed && can_resume(&backup.manifest, manifest, last_complete_ms)
    });
    let mut resumed = Vec::new();
    match resumable.max_by_key(|backup| (backup.manifest.started_ms, backup.manifest.saved_ms)) {
        Some(NamedManifest { name, manifest: done }) => {
            eprintln!("resuming backup {name} after {} keys", output::grouped(done.keys()));
            let chunks = age_limit.retain_young(destination, done, done.chunks.clone()).await?;
            let initial_path = manifest::path(UNFINISHED, &manifest.name());
            (manifest.started_ms, manifest.parts) = (done.started_ms, done.parts);
            manifest.chunks = chunks;
            let path = manifest::path(UNFINISHED, &manifest.name());
            destination.put(&path, manifest::seal(manifest)).await?;
            if initial_path != path {
                destination.delete(&initial_path).await?;
            }
            (resumed, others) = others
                .into_iter()
                .partition(|backup| backup.manifest.started_ms == manifest.started_ms);
        }
        None => {
            manifest.parts =
                choose_part_count(arguments, client, manifest, last_complete.as_ref()).await?
        }
    }
    let mut earlier: Vec<_> =
        others.into_iter().map(|backup| backup.manifest).chain(last_complete).collect();
    // Sort so that the map keeps each part's newest version, which is the likeliest to be current.
    earlier.sort_by_key(|backup| backup.started_ms);
    let earlier =
        earlier.into_iter().filter(|backup| !arguments.full && backup.parts == manifest.parts);
    let earlier = earlier.flat_map(|backup| backup.chunks).collect();
    let young = age_limit.retain_young(destination, manifest, earlier).await?;
    let base = young.into_iter().map(|chunk| (chunk.key(), chunk)).collect();
    Ok(PriorWork { base, resumed })
}

/// Reuses the last backup's part count, unless the data has grown or shrunk more than fourfold.
async fn choose_part_count(
    arguments: &Create,
    client: &Client,
    manifest: &Manifest,
    last: Option<&Manifest>,
) -> Result<u32, Failure> {
    if arguments.parts.is_some() || !manifest.survivors.is_empty() {
        return Ok(arguments.parts.unwrap_or(1).max(manifest.survivors.min_parts()));
    }
    let estimate = estimate_part_count(client, &manifest.only).await?;
    let is_near =
        |last: &&Manifest| (estimate / 4..=estimate.saturating_mul(4)).contains(&last.parts);
    Ok(last.filter(is_near).map_or(estimate, |last| last.parts))
}

/// Returns whether `new` may resume `interrupted`, given the last complete backup's start time.
fn can_resume(interrupted: &Manifest, new: &Manifest, last_complete_ms: u64) -> bool {
    // A start time may be ahead of the cluster time, so `saved_ms` tells the present, and both times
    // of the interrupted backup must be near it.
    let is_near = |ms: u64| new.saved_ms.abs_diff(ms) <= RESUME_WINDOW_MS;
    let is_recent = is_near(interrupted.started_ms) && is_near(interrupted.saved_ms);
    interrupted.run == new.run
        && interrupted.started_ms > last_complete_ms
        && !interrupted.chunks.is_empty()
        && !retention::is_stale(interrupted.saved_ms, new.saved_ms)
        && (new.run.is_some() || is_recent)
}

async fn newest_in_series(
    destination: &Destination,
    new: &Manifest,
) -> Result<Option<Manifest>, Failure> {
    let names = catalog::list_names(destination, BACKUPS).await?;
    for name in names.iter().rev().filter(|name| manifest::is_backup_name(name)) {
        if let Some(Ok(manifest)) = catalog::load(destination, BACKUPS, name).await?
            && manifest.same_series(new)
        {
            return Ok(Some(manifest));
        }
    }
    Ok(None)
}

/// Estimates the part count at which each part fits in one file, from a sample page of keys.
async fn estimate_part_count(client: &Client, only: &[String]) -> Result<u32, Failure> {
    let mut total_bytes = 0;
    for bucket in bucket_filters(only) {
        for part_count in [1, 1 << 8, PARTS_MAX] {
            let mut query = part_query(bucket.as_deref(), RingPart { index: 0, count: part_count });
            query.values = false;
            let Some(page) = conditional_page(client, &query, (None, PAGE_KEYS), None).await?.page
            else {
                break;
            };
            let bytes: u64 =
                page.keys.iter().map(|key| key.bytes * 4 / 3 + LINE_OVERHEAD_BYTES).sum();
            if page.next.is_none() || page.progress > 0.01 || part_count == PARTS_MAX {
                let share = if page.next.is_none() { 1.0 } else { page.progress.max(1e-4) };
                total_bytes += (bytes as f64 / share) as u64 * u64::from(part_count);
                break;
            }
        }
    }
    let count = total_bytes.div_ceil(FILE_BYTES).clamp(1, u64::from(PARTS_MAX));
    Ok((count as u32).next_power_of_two())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resume_requires_recent_backup_or_same_run_name() {
        let manifest_at = |started_ms: u64, run: Option<&str>| Manifest {
            format: FORMAT,
            id: "0123".into(),
            kvasir: "0".into(),
            cluster: None,
            survivors: Survivors::default(),
            run: run.map(str::to_owned),
            started_ms,
            saved_ms: started_ms,
            keep_until_ms: None,
            fence_floor_us: None,
            only: Vec::new(),
            parts: 1,
            defaults: Default::default(),
            settings: BTreeMap::new(),
            chunks: vec![Chunk { bucket: None, part: 0, state: None, files: Vec::new() }],
        };
        let (soon, late) = (1_000 + RESUME_WINDOW_MS, 1_001 + RESUME_WINDOW_MS);
        assert!(can_resume(&manifest_at(1_000, None), &manifest_at(soon, None), 0));
        assert!(
            !can_resume(&manifest_at(1_000, None), &manifest_at(late, None), 0),
            "the interrupted backup is too old"
        );
        assert!(
            !can_resume(&manifest_at(1_000, None), &manifest_at(soon, None), 1_000),
            "a newer backup is complete"
        );
        assert!(can_resume(&manifest_at(1_000, Some("a")), &manifest_at(late, Some("a")), 0));
        assert!(!can_resume(&manifest_at(1_000, Some("a")), &manifest_at(soon, Some("b")), 0));
        assert!(!can_resume(&manifest_at(1_000, Some("a")), &manifest_at(soon, None), 0));
        for (started_ms, now_ms) in [(late, 0), (late, late)] {
            let dated_ahead = Manifest { saved_ms: 0, ..manifest_at(started_ms, None) };
            let new = Manifest { saved_ms: now_ms, ..manifest_at(started_ms + 1, None) };
            assert!(!can_resume(&dated_ahead, &new, 0), "its start time does not tell its age");
        }
        let empty = Manifest { chunks: Vec::new(), ..manifest_at(1_000, None) };
        assert!(
            !can_resume(&empty, &manifest_at(soon, None), 0),
            "resuming an empty backup gains nothing"
        );
        assert_eq!(manifest_at(1_766_464_200_000, None).name(), "2025-12-23T04-30-00.000Z-0123");
    }
}
