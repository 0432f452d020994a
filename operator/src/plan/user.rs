//! Plans a `KVUser`: computes its status and at most one Secret to write. A user has two Secrets:
//! the token Secret holds the rotation state, and applications read the connection Secret.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_core::access::token::TOKEN_PREFIX;
use kvasir_core::access::{Grant, Rights, User};
use serde_json::Value;

use super::backup::once::unavailable_reason;
use super::conditions::{
    NotReady, WAITING_FOR_NODES, cluster_missing, conditions, find_true, readiness,
};
use super::tokens::{REPLACED_MAX, TokenRotation, TokenSource};
use crate::access::{self, AccessIndex, SecretData, UserTokens};
use crate::certificates::ObservedSecret;
use crate::crd::{KVBucket, KVCluster, KVUser, KVUserStatus, condition};
use crate::migrate;
use crate::render::{self, metadata};

/// The minimum and maximum requeue interval of a user that is not ready.
const BUSY_REQUEUE: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));
/// Requeue interval of a ready user. Secrets are not watched, so they are polled.
pub const IDLE_REQUEUE: Duration = Duration::from_secs(60);
/// Requeue interval of a ready user with `spec.tokenFrom`.
const SUPPLIED_TOKEN_REQUEUE: Duration = Duration::from_secs(15);

pub struct UserSnapshot {
    pub now: Timestamp,
    pub user: KVUser,
    pub cluster: Option<KVCluster>,
    /// The access file that the cluster's nodes mount.
    pub file: Option<AccessIndex>,
    pub ca: Option<String>,
    pub tokens: ObservedSecret<SecretData>,
    pub connection: ObservedSecret<SecretData>,
    /// The KVBuckets of the namespace, if the user has not been ready on this cluster.
    pub buckets: Vec<KVBucket>,
    /// The token of `spec.tokenFrom`, or why it cannot be used.
    pub supplied: Option<Result<String, String>>,
    /// The secret part of a new token, should one be needed.
    pub random_secret: String,
    /// Why the last write failed.
    pub write_error: Option<String>,
}

pub struct SecretWrite {
    pub secret: Value,
    /// The resourceVersion of the Secret to replace; empty if there is none.
    pub expected_version: String,
    pub data: SecretData,
}

pub struct UserPlan {
    pub status: KVUserStatus,
    pub write: Option<SecretWrite>,
    pub requeue: Duration,
    /// Whether `spec.token.revision` was just lowered, which may have been meant as a rotation.
    pub revision_lowered: bool,
}

pub fn plan(snapshot: &UserSnapshot) -> UserPlan {
    let old = snapshot.user.status.clone().unwrap_or_default();
    let source = match &snapshot.supplied {
        None => TokenSource::Generated(format!(
            "{TOKEN_PREFIX}{}.{}",
            snapshot.user.name_any(),
            snapshot.random_secret
        )),
        Some(Ok(token)) => TokenSource::Supplied(token.clone()),
        Some(Err(_)) => TokenSource::Unusable,
    };
    let rotation = TokenRotation { spec: snapshot.user.spec.token, source, now: snapshot.now };
    let stored = snapshot
        .tokens
        .content
        .as_ref()
        .filter(|_| !snapshot.tokens.has_other_owner)
        .and_then(UserTokens::read);
    let revision_lowered =
        stored.as_ref().is_some_and(|stored| stored.revision > rotation.spec.revision);
    // The access file is built from the hashes in the status. Add a hash only once its token is
    // stored, but remove it at once, so that a failed Secret write cannot delay a revocation.
    let mut token_hashes = stored.as_ref().map_or(old.token_hashes.clone(), UserTokens::hashes);
    let mut tokens = stored.clone().unwrap_or_else(|| rotation.recover(&token_hashes));
    rotation.revoke(&mut tokens);
    let valid = tokens.hashes();
    token_hashes.retain(|hash| valid.contains(hash));
    let overlap_ends: Vec<Timestamp> =
        tokens.replaced.iter().filter_map(|old| rotation.overlap_end(old)).collect();
    let (outcome, write) = match next_write(snapshot, &rotation, (stored, tokens), &token_hashes) {
        Err(reason) => (Err(reason), None),
        Ok(None) => (Ok(format!("Secret {} is ready to use", snapshot.connection.name)), None),
        Ok(write) => match &snapshot.write_error {
            Some(reason) => (Err(("SecretRefused", reason.clone())), write),
            None => (Err(("Updating", "writing the user's Secrets".to_owned())), write),
        },
    };
    let requeue = requeue(snapshot, &outcome, write.is_some(), overlap_ends.iter().min());
    let is_current = outcome.is_ok() || migrate::user_lacks_cluster_id(&old, &snapshot.connection);
    let cluster_id =
        snapshot.cluster.as_ref().and_then(KVCluster::cluster_id).filter(|_| is_current);
    let (generation, planned) =
        (snapshot.user.metadata.generation, readiness(&outcome, snapshot.cluster.as_ref()));
    let status = KVUserStatus {
        observed_generation: generation,
        secret_name: snapshot.connection.name.clone(),
        cluster_id: cluster_id.map(str::to_owned).or(old.cluster_id),
        token_hashes,
        overlap_ends_at: overlap_ends.into_iter().max().map(Time),
        conditions: conditions(planned, &old.conditions, generation, snapshot.now),
    };
    UserPlan { revision_lowered: revision_lowered && write.is_some(), status, write, requeue }
}

fn requeue(
    snapshot: &UserSnapshot,
    outcome: &Result<String, NotReady>,
    writes: bool,
    overlap_end: Option<&Timestamp>,
) -> Duration {
    let old = snapshot.user.status.as_ref().and_then(|status| status.conditions.first());
    let unready = old.filter(|old| old.type_ != condition::READY || old.status != "True");
    let waited =
        unready.map(|item| snapshot.now.duration_since(item.last_transition_time.0).unsigned_abs());
    let interval = match outcome {
        _ if writes => Duration::from_millis(100),
        Err(_) => (waited.unwrap_or_default() / 4).clamp(BUSY_REQUEUE.0, BUSY_REQUEUE.1),
        Ok(_) if snapshot.supplied.is_some() => SUPPLIED_TOKEN_REQUEUE,
        Ok(_) => IDLE_REQUEUE,
    };
    let remaining =
        overlap_end.and_then(|end| Duration::try_from(end.duration_since(snapshot.now)).ok());
    remaining.map_or(interval, |remaining| remaining.min(interval))
}

/// Returns the next Secret to write, or `None` if both match the spec. `tokens` are the `stored`
/// tokens without the revoked ones.
fn next_write(
    snapshot: &UserSnapshot,
    rotation: &TokenRotation,
    (stored, mut tokens): (Option<UserTokens>, UserTokens),
    hashes: &[String],
) -> Result<Option<SecretWrite>, NotReady> {
    let cluster =
        snapshot.cluster.as_ref().ok_or_else(|| cluster_missing(&snapshot.user.spec.cluster))?;
    let wanted = |secret: &ObservedSecret<SecretData>| {
        render::user::secret(cluster, &snapshot.user, &secret.name)
    };
    let write = |secret: &ObservedSecret<SecretData>, data| SecretWrite {
        secret: secret.or_new(wanted(secret)),
        expected_version: secret.resource_version.clone(),
        data,
    };
    let (supported, enforced) =
        (check_supported(snapshot, cluster), check_enforced(snapshot, cluster, hashes));
    let usable = snapshot.supplied.clone().transpose().map_err(|reason| ("TokenUnusable", reason));
    if stored.is_none() {
        supported.clone().and(usable.clone())?;
    }
    // Advance the rotation even if a check failed, so that replaced tokens still expire.
    let published =
        snapshot.connection.content.as_ref().and_then(|data| data.get(render::user::TOKEN));
    rotation.advance(&mut tokens, published, if enforced.is_ok() { hashes } else { &[] });
    if Some(&tokens) != stored.as_ref() {
        return Ok(Some(write(&snapshot.tokens, tokens.data())));
    }
    supported?;
    let ready_cluster_id =
        snapshot.user.status.as_ref().and_then(|status| status.cluster_id.as_deref());
    if let Some(token) = &tokens.current {
        if cluster.serves_tls() && snapshot.ca.is_none() {
            let reason =
                "the Secret with the cluster's certificates has no ca.crt: see the KVCluster";
            return Err(("CaMissing", reason.to_owned()));
        }
        check_publishable(snapshot, cluster, &enforced)?;
        let data = render::user::connection(cluster, &snapshot.user, token, snapshot.ca.as_deref());
        if snapshot.connection.content.as_ref() != Some(&data) {
            return Ok(Some(write(&snapshot.connection, data)));
        }
    }
    for secret in [&snapshot.connection, &snapshot.tokens] {
        let patch = metadata::secret_patch(&secret.object(), &wanted(secret));
        if let (Some(data), Some(patch)) = (&secret.content, patch) {
            let mut write = write(secret, data.clone());
            metadata::merge(&mut write.secret["metadata"], &patch);
            return Ok(Some(write));
        }
    }
    usable?;
    check_metadata(&snapshot.user)?;
    enforced?;
    if rotation.due_token(&tokens).is_some() {
        let message = format!(
            "{REPLACED_MAX} replaced tokens are still valid: wait, or lower spec.token.overlapSeconds"
        );
        return Err(("TooManyTokens", message));
    }
    if ready_cluster_id.is_some() && ready_cluster_id != cluster.cluster_id() {
        check_buckets_ready(snapshot, cluster)?;
    }
    Ok(None)
}

/// Checks that the connection Secret may be written. Only its creation and a move to another
/// cluster wait, because running applications need other updates at once.
fn check_publishable(
    snapshot: &UserSnapshot,
    cluster: &KVCluster,
    enforced: &Result<(), NotReady>,
) -> Result<(), NotReady> {
    let labels = snapshot.connection.metadata.labels.as_ref();
    let written_for = labels.and_then(|labels| labels.get(render::names::CLUSTER));
    let was_ready = snapshot.user.status.as_ref().is_some_and(|status| status.cluster_id.is_some());
    if written_for.is_some_and(|name| *name != snapshot.user.spec.cluster) {
        enforced.clone()?;
        check_buckets_ready(snapshot, cluster)
    } else if snapshot.connection.content.is_none() && !was_ready {
        check_buckets_ready(snapshot, cluster)
    } else {
        Ok(())
    }
}

fn check_metadata(user: &KVUser) -> Result<(), NotReady> {
    let metadata = &user.spec.secret_metadata;
    match metadata
        .labels
        .keys()
        .chain(metadata.annotations.keys())
        .find(|key| metadata::is_reserved(key))
    {
        Some(key) => Err((
            "Invalid",
            format!("{key} is set by the operator: remove it from spec.secretMetadata"),
        )),
        None => Ok(()),
    }
}

/// Checks that the user can get a working connection Secret.
fn check_supported(snapshot: &UserSnapshot, cluster: &KVCluster) -> Result<(), NotReady> {
    let name = &snapshot.user.spec.cluster;
    let collides = snapshot.tokens.name == snapshot.connection.name;
    let source = snapshot.user.spec.token_from.as_ref().map(|source| &source.secret_name);
    if let Some(own) = [&snapshot.tokens.name, &snapshot.connection.name]
        .into_iter()
        .find(|own| source == Some(own))
    {
        let message =
            format!("the operator writes Secret {own}: name another one in spec.tokenFrom");
        return Err(("Invalid", message));
    }
    if let Some(secret) = [&snapshot.tokens, &snapshot.connection]
        .iter()
        .find(|item| item.has_other_owner || collides)
    {
        let remedy = "remove it, or recreate this KVUser with another name or spec.secretName";
        return Err((
            "NameTaken",
            format!("Secret {} is used for something else: {remedy}", secret.name),
        ));
    }
    if cluster.spec.access.is_none() {
        return Err((
            "ClusterOpen",
            format!("KVCluster {name} has no access control: set its spec.access to {{}}"),
        ));
    }
    let allows_plain =
        cluster.spec.config.get("access").is_some_and(|section| section["allow_plain"] == true);
    if !cluster.serves_tls() && !allows_plain {
        let remedy =
            "enable TLS for clients in its spec.tls, or set its spec.config.access.allow_plain";
        return Err((
            "TlsRequired",
            format!("KVCluster {name} rejects tokens sent in plaintext: {remedy}"),
        ));
    }
    Ok(())
}

/// Checks that the user's KVBuckets are ready. An application starts when its Secret appears, and
/// values written before the bucket's settings apply would lack their TTL.
fn check_buckets_ready(snapshot: &UserSnapshot, cluster: &KVCluster) -> Result<(), NotReady> {
    if let Some(reason) = unavailable_reason(cluster) {
        return Err((
            WAITING_FOR_NODES,
            format!("KVCluster {} is not available: {reason}", snapshot.user.spec.cluster),
        ));
    }
    let grants =
        snapshot.user.spec.grants.iter().map(|grant| Grant::new(&grant.bucket, Rights::READ));
    let user = User { grants: grants.collect(), ..User::default() };
    let pending = snapshot.buckets.iter().find(|bucket| {
        bucket.spec.cluster == snapshot.user.spec.cluster
            && user.missing_rights(bucket.bucket_name().as_bytes(), Rights::READ) == Rights::NONE
            && !bucket.status.as_ref().is_some_and(|status| {
                let is_ready = find_true(&status.conditions, condition::READY).is_some()
                    && status.cluster_id.as_deref() == cluster.cluster_id();
                // Ignore a duplicate KVBucket, since the older one manages the bucket.
                is_ready || status.conditions.iter().any(|entry| entry.reason == "Duplicate")
            })
    });
    match pending.map(ResourceExt::name_any) {
        Some(name) => Err((
            "WaitingForBucket",
            format!(
                "KVBucket {name} is not ready: see {} kvbk {name} -o wide",
                render::names::kubectl(cluster, "get")
            ),
        )),
        None => Ok(()),
    }
}

/// Checks that the serving nodes enforce exactly these tokens and the grants of the spec.
fn check_enforced(
    snapshot: &UserSnapshot,
    cluster: &KVCluster,
    hashes: &[String],
) -> Result<(), NotReady> {
    let name = snapshot.user.name_any();
    let entry = access::entry(&snapshot.user, hashes).map_err(|reason| ("Invalid", reason))?;
    let state = cluster.status.as_ref().and_then(|status| status.access.as_ref());
    if let Some(file) = &snapshot.file
        && let Some(file_entry) = file.users.get(&name)
    {
        if file_entry.is_none() {
            return Err((
                "NameTaken",
                format!(
                    "the hand-written access file has a user {name}: remove it there, or rename this KVUser"
                ),
            ));
        }
        // A ready user stays ready if a node stops responding, but not if the cluster is new.
        let was_ready = snapshot.user.status.as_ref().is_some_and(|status| {
            status.observed_generation == snapshot.user.metadata.generation
                && status.token_hashes == hashes
                && status.cluster_id.as_deref().is_none_or(|id| Some(id) == cluster.cluster_id())
                && find_true(&status.conditions, condition::READY).is_some()
        });
        if *file_entry == Some(access::fingerprint(&entry))
            && (was_ready
                || state.is_some_and(|state| file.has_entry_in(&state.oldest_loaded, &name)))
        {
            return Ok(());
        }
    }
    let reason = state.map(|state| state.waits_for.as_str()).filter(|reason| !reason.is_empty());
    let reason = reason.unwrap_or("the access file to be updated: see the KVCluster if this lasts");
    Err((WAITING_FOR_NODES, format!("waiting for {reason}")))
}
