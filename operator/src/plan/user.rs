//! `KVUser`: from what was seen to its status and at most one Secret to write.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_core::access::token::BEGINNING;
use kvasir_core::access::{Grant, Rights, User};
use serde_json::Value;

use super::backup::once::unavailable;
use super::conditions::{
    NotReady, WAITING_FOR_NODES, cluster_missing, conditions, holding, readiness,
};
use super::tokens::{REPLACED_MAX, Rotation, Source};
use crate::access::{self, Index, SecretData, Tokens};
use crate::certificates::Held;
use crate::crd::{KVBucket, KVCluster, KVUser, KVUserStatus, condition};
use crate::render::{self, metadata};

/// How soon a user that is not ready is looked at again: at first, and after it has waited long.
const BUSY: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));
/// How soon any other is: Secrets are not watched.
pub const AT_REST: Duration = Duration::from_secs(60);
/// How soon a user with `spec.tokenFrom` is.
const SUPPLIED: Duration = Duration::from_secs(15);

/// Everything that is known of one user.
pub struct Seen {
    pub now: Timestamp,
    pub user: KVUser,
    pub cluster: Option<KVCluster>,
    /// The access file that the cluster's nodes mount.
    pub file: Option<Index>,
    /// The cluster's CA certificates.
    pub ca: Option<String>,
    pub tokens: Held<SecretData>,
    pub connection: Held<SecretData>,
    /// The KVBuckets of the namespace, if the user has not been ready on this cluster.
    pub buckets: Vec<KVBucket>,
    /// The token of `spec.tokenFrom`, or why it cannot be used.
    pub supplied: Option<Result<String, String>>,
    /// The secret part of a new token, should one be needed.
    pub random: String,
    /// Why the last write failed.
    pub refused: Option<String>,
}

/// A Secret to write.
pub struct Write {
    pub secret: Value,
    /// The version that it replaces; empty if there is none.
    pub instead_of: String,
    pub data: SecretData,
}

/// The outcome of a pass.
pub struct Plan {
    pub status: KVUserStatus,
    pub write: Option<Write>,
    pub requeue: Duration,
    /// Whether `spec.token.revision` was just lowered, which somebody may have meant as a rotation.
    pub is_lowered: bool,
}

pub fn plan(seen: &Seen) -> Plan {
    let old = seen.user.status.clone().unwrap_or_default();
    let source = match &seen.supplied {
        None => Source::Generated(format!("{BEGINNING}{}.{}", seen.user.name_any(), seen.random)),
        Some(Ok(token)) => Source::Supplied(token.clone()),
        Some(Err(_)) => Source::Unusable,
    };
    let rotation = Rotation { spec: seen.user.spec.token, source, now: seen.now };
    let stored = seen.tokens.content.as_ref().filter(|_| !seen.tokens.taken).and_then(Tokens::read);
    let is_lowered = stored.as_ref().is_some_and(|stored| stored.revision > rotation.spec.revision);
    // A hash enters the status after its token is stored, but leaves it before any Secret is written.
    let mut token_hashes = stored.as_ref().map_or(old.token_hashes.clone(), Tokens::hashes);
    let mut tokens = stored.clone().unwrap_or_else(|| rotation.recover(&token_hashes));
    rotation.revoke(&mut tokens);
    let valid = tokens.hashes();
    token_hashes.retain(|hash| valid.contains(hash));
    let ends: Vec<Timestamp> =
        tokens.replaced.iter().filter_map(|old| rotation.overlap_end(old)).collect();
    let (outcome, write) = match next_write(seen, &rotation, (stored, tokens), &token_hashes) {
        Err(why) => (Err(why), None),
        Ok(None) => (Ok(format!("Secret {} is ready to use", seen.connection.name)), None),
        Ok(write) => match &seen.refused {
            Some(why) => (Err(("SecretRefused", why.clone())), write),
            None => (Err(("Updating", "writing the user's Secrets".to_owned())), write),
        },
    };
    let requeue = requeue(seen, &outcome, write.is_some(), ends.iter().min());
    // A user from before 0.8 has its Secret, but no cluster ID yet.
    let is_published = seen.connection.content.is_some() && !seen.connection.taken;
    let is_current = outcome.is_ok() || (old.cluster_id.is_none() && is_published);
    let cluster_id = seen.cluster.as_ref().and_then(KVCluster::cluster_id).filter(|_| is_current);
    let (generation, verdicts) =
        (seen.user.metadata.generation, readiness(&outcome, seen.cluster.as_ref()));
    let status = KVUserStatus {
        observed_generation: generation,
        secret_name: seen.connection.name.clone(),
        cluster_id: cluster_id.map(str::to_owned).or(old.cluster_id),
        token_hashes,
        overlap_ends_at: ends.into_iter().max().map(Time),
        conditions: conditions(verdicts, &old.conditions, generation, seen.now),
    };
    Plan { is_lowered: is_lowered && write.is_some(), status, write, requeue }
}

fn requeue(
    seen: &Seen,
    outcome: &Result<String, NotReady>,
    writes: bool,
    overlap_end: Option<&Timestamp>,
) -> Duration {
    let old = seen.user.status.as_ref().and_then(|status| status.conditions.first());
    let unready = old.filter(|old| old.type_ != condition::READY || old.status != "True");
    let waited =
        unready.map(|it| seen.now.duration_since(it.last_transition_time.0).unsigned_abs());
    let usual = match outcome {
        _ if writes => Duration::from_millis(100),
        Err(_) => (waited.unwrap_or_default() / 4).clamp(BUSY.0, BUSY.1),
        Ok(_) if seen.supplied.is_some() => SUPPLIED,
        Ok(_) => AT_REST,
    };
    let left = overlap_end.and_then(|end| Duration::try_from(end.duration_since(seen.now)).ok());
    left.map_or(usual, |left| left.min(usual))
}

/// None when everything is as the spec asks. `tokens` are the `stored` ones without the revoked.
fn next_write(
    seen: &Seen,
    rotation: &Rotation,
    (stored, mut tokens): (Option<Tokens>, Tokens),
    hashes: &[String],
) -> Result<Option<Write>, NotReady> {
    let cluster = seen.cluster.as_ref().ok_or_else(|| cluster_missing(&seen.user.spec.cluster))?;
    let wanted = |to: &Held<SecretData>| render::user::secret(cluster, &seen.user, &to.name);
    let write = |to: &Held<SecretData>, data| Write {
        secret: to.or_new(wanted(to)),
        instead_of: to.version.clone(),
        data,
    };
    let (supported, confirmed) = (supported(seen, cluster), confirmed(seen, cluster, hashes));
    let usable = seen.supplied.clone().transpose().map_err(|why| ("TokenUnusable", why));
    if stored.is_none() {
        supported.clone().and(usable.clone())?;
    }
    // Stored tokens advance in any case, so that an overlap always ends.
    let published = seen.connection.content.as_ref().and_then(|data| data.get(render::user::TOKEN));
    rotation.advance(&mut tokens, published, if confirmed.is_ok() { hashes } else { &[] });
    if Some(&tokens) != stored.as_ref() {
        return Ok(Some(write(&seen.tokens, tokens.data())));
    }
    supported?;
    let known = seen.user.status.as_ref().and_then(|status| status.cluster_id.as_deref());
    if let Some(token) = &tokens.current {
        if cluster.serves_tls() && seen.ca.is_none() {
            let why = "the Secret with the cluster's certificates has no ca.crt: see the KVCluster";
            return Err(("CaMissing", why.to_owned()));
        }
        // Only the first Secret is held back: later, applications depend on it.
        if seen.connection.content.is_none() && known.is_none() {
            prepared(seen, cluster)?;
        }
        let data = render::user::connection(cluster, &seen.user, token, seen.ca.as_deref());
        if seen.connection.content.as_ref() != Some(&data) {
            return Ok(Some(write(&seen.connection, data)));
        }
    }
    for secret in [&seen.connection, &seen.tokens] {
        let patch = metadata::secret_patch(&secret.object(), &wanted(secret));
        if let (Some(data), Some(patch)) = (&secret.content, patch) {
            let mut write = write(secret, data.clone());
            metadata::merge(&mut write.secret["metadata"], &patch);
            return Ok(Some(write));
        }
    }
    usable?;
    check_metadata(&seen.user)?;
    confirmed?;
    if rotation.due(&tokens).is_some() {
        let message = format!(
            "{REPLACED_MAX} replaced tokens are still valid: wait, or lower spec.token.overlapSeconds"
        );
        return Err(("TooManyTokens", message));
    }
    if known.is_some() && known != cluster.cluster_id() {
        prepared(seen, cluster)?;
    }
    Ok(None)
}

fn check_metadata(user: &KVUser) -> Result<(), NotReady> {
    let given = &user.spec.secret_metadata;
    match given.labels.keys().chain(given.annotations.keys()).find(|key| metadata::is_reserved(key))
    {
        Some(key) => Err((
            "Invalid",
            format!("{key} is set by the operator: remove it from spec.secretMetadata"),
        )),
        None => Ok(()),
    }
}

/// Whether the user can get a connection Secret that works.
fn supported(seen: &Seen, cluster: &KVCluster) -> Result<(), NotReady> {
    let name = &seen.user.spec.cluster;
    let collides = seen.tokens.name == seen.connection.name;
    let source = seen.user.spec.token_from.as_ref().map(|source| &source.secret_name);
    if let Some(own) =
        [&seen.tokens.name, &seen.connection.name].into_iter().find(|own| source == Some(own))
    {
        let message =
            format!("the operator writes Secret {own}: name another one in spec.tokenFrom");
        return Err(("Invalid", message));
    }
    if let Some(secret) = [&seen.tokens, &seen.connection].iter().find(|it| it.taken || collides) {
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

/// An application starts when its Secret appears. What it wrote before its buckets have their settings would lack their TTL.
fn prepared(seen: &Seen, cluster: &KVCluster) -> Result<(), NotReady> {
    if let Some(why) = unavailable(cluster) {
        return Err((
            WAITING_FOR_NODES,
            format!("KVCluster {} is not available: {why}", seen.user.spec.cluster),
        ));
    }
    let grants = seen.user.spec.grants.iter().map(|grant| Grant::new(&grant.bucket, Rights::READ));
    let user = User { grants: grants.collect(), ..User::default() };
    let pending = seen.buckets.iter().find(|bucket| {
        bucket.spec.cluster == seen.user.spec.cluster
            && user.lacks(bucket.bucket_name().as_bytes(), Rights::READ) == Rights::NONE
            && !bucket.status.as_ref().is_some_and(|status| {
                let is_ready = holding(&status.conditions, condition::READY).is_some()
                    && status.cluster_id.as_deref() == cluster.cluster_id();
                // The older resource for the same bucket decides.
                is_ready || status.conditions.iter().any(|held| held.reason == "Duplicate")
            })
    });
    match pending.map(ResourceExt::name_any) {
        Some(name) => Err((
            "WaitingForBucket",
            format!("KVBucket {name} is not ready: see kubectl get kvbk {name} -o wide"),
        )),
        None => Ok(()),
    }
}

/// Whether the serving nodes enforce exactly these tokens and the grants of the spec.
fn confirmed(seen: &Seen, cluster: &KVCluster, hashes: &[String]) -> Result<(), NotReady> {
    let name = seen.user.name_any();
    let entry = access::entry(&seen.user, hashes).map_err(|why| ("Invalid", why))?;
    let state = cluster.status.as_ref().and_then(|status| status.access.as_ref());
    if let Some(file) = &seen.file
        && let Some(there) = file.users.get(&name)
    {
        if there.is_none() {
            return Err((
                "NameTaken",
                format!(
                    "the hand-written access file has a user {name}: remove it there, or rename this KVUser"
                ),
            ));
        }
        // A node that does not respond does not make it unready, but a new cluster does.
        let was_ready = seen.user.status.as_ref().is_some_and(|status| {
            status.observed_generation == seen.user.metadata.generation
                && status.token_hashes == hashes
                && status.cluster_id.as_deref().is_none_or(|id| Some(id) == cluster.cluster_id())
                && holding(&status.conditions, condition::READY).is_some()
        });
        if *there == Some(access::fingerprint(&entry))
            && (was_ready
                || state.is_some_and(|state| file.has_entry_in(&state.oldest_loaded, &name)))
        {
            return Ok(());
        }
    }
    let why = state.map(|state| state.waits_for.as_str()).filter(|why| !why.is_empty());
    let why = why.unwrap_or("the access file to be updated: see the KVCluster if this lasts");
    Err((WAITING_FOR_NODES, format!("waiting for {why}")))
}
