//! How a backup begins: where an interrupted one was, or from the start, with what earlier ones of its series hold.
//!
//! Each run writes under a name of its own, so that two at once make two good backups. One that goes on takes over the parts
//! that are done, and the time at which they were begun: it promises what was acknowledged before that. So an interrupted one
//! is gone on with soon, or by a run of the same `--run`. Of any other a part is taken over only if nothing in it has changed.

use std::collections::BTreeMap;

use kvasir_core::admin_api::BucketList;

use super::catalog::{self, Catalog};
use super::create::{PAGE, buckets, wanted};
use super::destination::Place;
use super::lines::FILE_BYTES;
use super::manifest::{self, BACKUPS, FORMAT, Manifest, Named, Piece, UNFINISHED};
use super::survivors::Survivors;
use super::{Create, ReadLevel, retention};
use crate::client::Client;
use crate::failure::Failure;
use crate::now_ms;
use crate::output;
use crate::pages::{Part, ask};

/// Most parts: as fine as nodes can say whether something has changed.
pub const PARTS_MAX: u32 = 1 << 16;
/// Bytes of a line beside its value, about.
const LINE_BYTES: u64 = 100;
/// How old an interrupted backup may be to be gone on with by whoever says nothing of it.
const RECENT_MS: u64 = 3_600_000;

/// What a run takes over from earlier ones.
pub struct Begun {
    /// Parts that were read before: good where nothing in them has changed.
    pub base: BTreeMap<(Option<String>, u32), Piece>,
    /// The interrupted runs that it resumes.
    pub resumed: Vec<Named>,
}

impl Begun {
    /// Removes the manifests of the resumed runs, unless one has saved progress since. Their files stay for a while, as
    /// such a run may be alive all the same.
    ///
    /// # Errors
    /// The place cannot be read or changed.
    pub async fn forget_resumed(self, place: &Place) -> Result<(), Failure> {
        for Named { name, manifest } in self.resumed {
            let dead_ms = manifest.saved_ms + retention::STALE_MS;
            if catalog::load(place, UNFINISHED, &name).await? == Some(Ok(manifest)) {
                retention::remove(place, UNFINISHED, &name, Some(dead_ms)).await?;
            }
        }
        Ok(())
    }
}

/// The manifest of a backup that begins now.
pub fn new_manifest(arguments: &Create, cluster: BucketList) -> Manifest {
    let mut only = arguments.buckets.clone();
    only.sort();
    only.dedup();
    let now_ms = now_ms();
    Manifest {
        format: FORMAT,
        id: format!("{:016x}", rand::random::<u64>()),
        kvasir: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: cluster.cluster,
        run: arguments.run.clone(),
        survivors: match arguments.r {
            ReadLevel::Quorum => Survivors::default(),
            ReadLevel::One => Survivors(cluster.owners_up),
        },
        started_ms: now_ms,
        saved_ms: now_ms,
        keep_until_ms: None,
        only,
        parts: 1,
        defaults: cluster.defaults,
        settings: cluster.buckets,
        pieces: Vec::new(),
    }
}

/// Finds what can be resumed or reused. `manifest` is in `unfinished/` already, so nobody deletes what is found.
///
/// # Errors
/// The place or the cluster cannot be read.
pub async fn begin(
    arguments: &Create,
    (client, place): (&Client, &Place),
    manifest: &mut Manifest,
) -> Result<Begun, Failure> {
    let complete = newest(place, manifest).await?;
    let mut others = Catalog::load(place, UNFINISHED).await?.good;
    others.retain(|one| one.manifest.id != manifest.id && one.manifest.same_series(manifest));
    let since = complete.as_ref().map_or(0, |complete| complete.started_ms);
    let resumable = others.iter().filter(|one| {
        let wanted = !(arguments.restart || arguments.full && one.manifest.reused_bytes() > 0);
        wanted && goes_on(&one.manifest, manifest, since)
    });
    let mut resumed = Vec::new();
    match resumable.max_by_key(|one| (one.manifest.started_ms, one.manifest.saved_ms)) {
        Some(Named { name, manifest: done }) => {
            eprintln!("resuming backup {name} after {} keys", output::grouped(done.keys()));
            let announced = manifest::path(UNFINISHED, &manifest.name());
            (manifest.started_ms, manifest.parts) = (done.started_ms, done.parts);
            manifest.pieces.clone_from(&done.pieces);
            let path = manifest::path(UNFINISHED, &manifest.name());
            place.put(&path, manifest::seal(manifest)).await?;
            if announced != path {
                place.delete(&announced).await?;
            }
            (resumed, others) =
                others.into_iter().partition(|one| one.manifest.started_ms == manifest.started_ms);
        }
        None => manifest.parts = cut(arguments, client, manifest, complete.as_ref()).await?,
    }
    let mut known: Vec<_> = others.into_iter().map(|one| one.manifest).chain(complete).collect();
    // Of a part the latest is kept: an older state is likely to be over.
    known.sort_by_key(|one| one.started_ms);
    let known = known.into_iter().filter(|one| !arguments.full && one.parts == manifest.parts);
    let base = known.flat_map(|one| one.pieces).map(|piece| (piece.place(), piece)).collect();
    Ok(Begun { base, resumed })
}

/// Into how many parts the ring is cut: as for the last backup, unless there is far more or less by now.
async fn cut(
    arguments: &Create,
    client: &Client,
    manifest: &Manifest,
    last: Option<&Manifest>,
) -> Result<u32, Failure> {
    if arguments.parts.is_some() || !manifest.survivors.is_empty() {
        return Ok(arguments.parts.unwrap_or(1).max(manifest.survivors.min_parts()));
    }
    let parts = parts(client, &manifest.only).await?;
    let near = |last: &&Manifest| (parts / 4..=parts.saturating_mul(4)).contains(&last.parts);
    Ok(last.filter(near).map_or(parts, |last| last.parts))
}

/// Whether the run that `new` stands for goes on with an interrupted backup. `since` is when the last complete one began.
fn goes_on(interrupted: &Manifest, new: &Manifest, since: u64) -> bool {
    let is_recent = new.started_ms.saturating_sub(interrupted.started_ms) <= RECENT_MS;
    interrupted.run == new.run
        && interrupted.started_ms > since
        && !interrupted.pieces.is_empty()
        && !retention::is_stale(interrupted.saved_ms, new.started_ms)
        && (new.run.is_some() || is_recent)
}

/// The newest complete backup of the same series.
async fn newest(place: &Place, new: &Manifest) -> Result<Option<Manifest>, Failure> {
    let names = catalog::names(place, BACKUPS).await?;
    for name in names.iter().rev().filter(|name| manifest::is_backup_name(name)) {
        if let Some(Ok(manifest)) = catalog::load(place, BACKUPS, name).await?
            && manifest.same_series(new)
        {
            return Ok(Some(manifest));
        }
    }
    Ok(None)
}

/// Into how many parts the ring is cut: one for each file, by what a page from its beginning holds.
async fn parts(client: &Client, only: &[String]) -> Result<u32, Failure> {
    let mut all = 0;
    for bucket in buckets(only) {
        for of in [1, 1 << 8, PARTS_MAX] {
            let mut wanted = wanted(bucket.as_deref(), Part { index: 0, of });
            wanted.values = false;
            let Some(page) = ask(client, &wanted, (None, PAGE), None).await?.page else { break };
            let bytes: u64 = page.keys.iter().map(|key| key.bytes * 4 / 3 + LINE_BYTES).sum();
            if page.next.is_none() || page.progress > 0.01 || of == PARTS_MAX {
                let share = if page.next.is_none() { 1.0 } else { page.progress.max(1e-4) };
                all += (bytes as f64 / share) as u64 * u64::from(of);
                break;
            }
        }
    }
    let parts = all.div_ceil(FILE_BYTES).clamp(1, u64::from(PARTS_MAX));
    Ok((parts as u32).next_power_of_two())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_backup_is_gone_on_with_soon_or_by_the_same_run() {
        let begun = |started_ms: u64, run: Option<&str>| Manifest {
            format: FORMAT,
            id: "0123".into(),
            kvasir: "0".into(),
            cluster: None,
            survivors: Survivors::default(),
            run: run.map(str::to_owned),
            started_ms,
            saved_ms: started_ms,
            keep_until_ms: None,
            only: Vec::new(),
            parts: 1,
            defaults: Default::default(),
            settings: BTreeMap::new(),
            pieces: vec![Piece { bucket: None, part: 0, state: None, files: Vec::new() }],
        };
        let (soon, late) = (1_000 + RECENT_MS, 1_001 + RECENT_MS);
        assert!(goes_on(&begun(1_000, None), &begun(soon, None), 0));
        assert!(!goes_on(&begun(1_000, None), &begun(late, None), 0), "much was written since");
        assert!(
            !goes_on(&begun(1_000, None), &begun(soon, None), 1_000),
            "a later one is complete"
        );
        assert!(goes_on(&begun(1_000, Some("a")), &begun(late, Some("a")), 0));
        assert!(!goes_on(&begun(1_000, Some("a")), &begun(soon, Some("b")), 0));
        assert!(!goes_on(&begun(1_000, Some("a")), &begun(soon, None), 0));
        let empty = Manifest { pieces: Vec::new(), ..begun(1_000, None) };
        assert!(!goes_on(&empty, &begun(soon, None), 0), "nothing is gained, and time was lost");
        assert_eq!(begun(1_766_464_200_000, None).name(), "2025-12-23T04-30-00.000Z-0123");
    }
}
