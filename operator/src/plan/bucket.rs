//! `KVBucket`: from the settings that a node reports to a change and a status. Nothing here can delete data.

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_core::admin_api::BucketAnswer;
use kvasir_core::ring::{Mode, SettingsChange};
use serde_json::json;

use super::backup::once::unavailable;
use super::bootstrap::factors;
pub use super::conditions::NotReady;
use super::conditions::{WAITING_FOR_NODES, cluster_missing, conditions, readiness};
use crate::crd::{KVBucket, KVBucketStatus, KVCluster};

/// The oldest resource for the same bucket, unless that is this one. Two of them would undo each other's changes.
pub fn rival<'a>(bucket: &KVBucket, all: impl Iterator<Item = &'a KVBucket>) -> Option<String> {
    let same = all.filter(|other| {
        other.metadata.namespace == bucket.metadata.namespace
            && other.spec.cluster == bucket.spec.cluster
            && other.bucket_name() == bucket.bucket_name()
    });
    let (_, oldest) = same.map(|other| (other.creation_timestamp(), other.name_any())).min()?;
    (oldest != bucket.name_any()).then_some(oldest)
}

/// The cluster, if this resource may change its bucket now.
///
/// # Errors
/// Why not.
pub fn target<'a>(
    bucket: &KVBucket,
    cluster: Option<&'a KVCluster>,
    rival: Option<&str>,
) -> Result<&'a KVCluster, NotReady> {
    let name = &bucket.spec.cluster;
    let cluster = cluster.ok_or_else(|| cluster_missing(name))?;
    if let Some(rival) = rival {
        return Err((
            "Duplicate",
            format!("KVBucket {rival} already manages this bucket: delete one of them"),
        ));
    }
    match unavailable(cluster) {
        Some(why) => Err((WAITING_FOR_NODES, format!("KVCluster {name} is not available: {why}"))),
        None => Ok(cluster),
    }
}

/// The change that gives the bucket the settings of the spec; none if it has them.
///
/// # Errors
/// Why it cannot have them.
pub fn change(
    bucket: &KVBucket,
    cluster: &KVCluster,
    now: &BucketAnswer,
) -> Result<Option<SettingsChange>, NotReady> {
    let invalid = |why: String| ("Invalid", format!("{why}; correct the spec"));
    // Declared with another mode, a database would be lost to Redis clients for good.
    let new_database = !now.declared && now.bucket.is_database();
    let mode = if new_database { Mode::Redis } else { now.settings.mode };
    let wanted = bucket.spec.settings.resolve(&cluster.spec.replication, mode);
    let mut wanted = wanted.map_err(|why| invalid(why.to_string()))?;
    if bucket.spec.settings.atomic.is_none() {
        wanted.atomic = now.settings.atomic;
    }
    wanted.fit(&factors(&cluster.spec)).map_err(|why| invalid(why.to_string()))?;
    if wanted.mode != mode && (now.declared || new_database) {
        let message = format!(
            "the mode of this bucket is fixed as {}: remove spec.mode, or use another bucket",
            json!(mode)
        );
        return Err(("ModeFixed", message));
    }
    if now.declared && wanted == now.settings {
        return Ok(None);
    }
    if cluster.spec.paused {
        return Err(("Paused", "the KVCluster is paused: set its spec.paused to false".to_owned()));
    }
    Ok(Some(SettingsChange {
        r: Some(wanted.r),
        w: Some(wanted.w),
        durability: Some(wanted.durability),
        sloppy: Some(wanted.sloppy),
        ttl: Some(wanted.ttl),
        mode: Some(wanted.mode),
        // Version 0.6 refuses the field.
        atomic: Some(wanted.atomic).filter(|atomic| *atomic != now.settings.atomic),
    }))
}

/// The status after a pass, in which a node may have `reported` the settings.
pub fn status(
    bucket: &KVBucket,
    cluster: Option<&KVCluster>,
    reported: Option<&BucketAnswer>,
    outcome: Result<(), NotReady>,
    now: Timestamp,
) -> KVBucketStatus {
    let (old, generation) = (bucket.status.clone().unwrap_or_default(), bucket.metadata.generation);
    let outcome = outcome.map(|()| "the bucket has these settings".to_owned());
    let cluster_id = cluster.and_then(KVCluster::cluster_id).map(str::to_owned);
    let known = old.settings.filter(|_| old.cluster_id == cluster_id);
    KVBucketStatus {
        observed_generation: generation,
        bucket_name: bucket.bucket_name().to_owned(),
        settings: reported.map(|answer| (&answer.settings).into()).or(known),
        cluster_id,
        conditions: conditions(readiness(&outcome, cluster), &old.conditions, generation, now),
    }
}
