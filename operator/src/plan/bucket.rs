//! Plans a `KVBucket`: compares the spec with the settings that a node reports, and computes a
//! change and a status. Nothing here can delete data.

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_admin_api::BucketResponse;
use kvasir_core::ring::{Mode, SettingsChange};
use serde_json::json;

use super::backup::once::unavailable_reason;
use super::bootstrap::replication_factors;
pub use super::conditions::NotReady;
use super::conditions::{WAITING_FOR_NODES, cluster_missing, conditions, readiness};
use crate::crd::{KVBucket, KVBucketStatus, KVCluster};

/// Returns the name of the oldest KVBucket for the same bucket, unless that is `bucket` itself.
/// Only the oldest may manage the bucket, or they would undo each other's changes.
pub fn older_duplicate<'a>(
    bucket: &KVBucket,
    all: impl Iterator<Item = &'a KVBucket>,
) -> Option<String> {
    let same_bucket = all.filter(|other| {
        other.metadata.namespace == bucket.metadata.namespace
            && other.spec.cluster == bucket.spec.cluster
            && other.bucket_name() == bucket.bucket_name()
    });
    let (_, oldest) =
        same_bucket.map(|other| (other.creation_timestamp(), other.name_any())).min()?;
    (oldest != bucket.name_any()).then_some(oldest)
}

/// Returns the cluster, if this resource may currently change its bucket.
pub fn target_cluster<'a>(
    bucket: &KVBucket,
    cluster: Option<&'a KVCluster>,
    duplicate: Option<&str>,
) -> Result<&'a KVCluster, NotReady> {
    let name = &bucket.spec.cluster;
    let cluster = cluster.ok_or_else(|| cluster_missing(name))?;
    if let Some(duplicate) = duplicate {
        return Err((
            "Duplicate",
            format!("KVBucket {duplicate} already manages this bucket: delete one of them"),
        ));
    }
    match unavailable_reason(cluster) {
        Some(reason) => {
            Err((WAITING_FOR_NODES, format!("KVCluster {name} is not available: {reason}")))
        }
        None => Ok(cluster),
    }
}

/// Returns the change that gives the bucket the settings of the spec, if one is needed.
pub fn plan_change(
    bucket: &KVBucket,
    cluster: &KVCluster,
    current: &BucketResponse,
) -> Result<Option<SettingsChange>, NotReady> {
    let invalid = |reason: String| ("Invalid", format!("{reason}; correct the spec"));
    // The mode is fixed once declared, and Redis clients can only use a bucket in Redis mode.
    let new_database = !current.declared && current.bucket.is_database();
    let mode = if new_database { Mode::Redis } else { current.settings.mode };
    let wanted = bucket.spec.settings.resolve(&super::levels::wanted(cluster), mode);
    let mut wanted = wanted.map_err(|reason| invalid(reason.to_string()))?;
    if bucket.spec.settings.atomic.is_none() {
        wanted.atomic = current.settings.atomic;
    }
    wanted
        .validate(&replication_factors(&cluster.spec))
        .map_err(|reason| invalid(reason.to_string()))?;
    if wanted.mode != mode && (current.declared || new_database) {
        let message = format!(
            "the mode of this bucket is fixed as {}: remove spec.mode, or use another bucket",
            json!(mode)
        );
        return Err(("ModeFixed", message));
    }
    if current.declared && wanted.effective() == current.settings.effective() {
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
        atomic: bucket.spec.settings.atomic.and(Some(wanted.atomic)),
    }))
}

/// Computes the new status. `reported` has the settings, if a node responded.
pub fn status(
    bucket: &KVBucket,
    cluster: Option<&KVCluster>,
    reported: Option<&BucketResponse>,
    outcome: Result<(), NotReady>,
    now: Timestamp,
) -> KVBucketStatus {
    let (old, generation) = (bucket.status.clone().unwrap_or_default(), bucket.metadata.generation);
    let outcome = outcome.map(|()| "the bucket has these settings".to_owned());
    let cluster_id = cluster.and_then(KVCluster::cluster_id).map(str::to_owned);
    let last_known = old.settings.filter(|_| old.cluster_id == cluster_id);
    KVBucketStatus {
        observed_generation: generation,
        bucket_name: bucket.bucket_name().to_owned(),
        settings: reported.map(|response| (&response.settings).into()).or(last_known),
        cluster_id,
        conditions: conditions(readiness(&outcome, cluster), &old.conditions, generation, now),
    }
}
