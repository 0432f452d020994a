//! `KVUser`: from what was seen to its status and at most one Secret to write.
//!
//! A token goes through these steps, so that an application never holds one that a node rejects:
//!
//! 1. It is stored as `next`, and its hash enters the status, from which [`super::access`] builds the access file.
//! 2. Once the nodes have loaded that file, it becomes `current` and enters the connection Secret.
//! 3. Once a successor is in the connection Secret, its overlap begins. At the end its hash is dropped.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kvasir_core::access::token::BEGINNING;
use kvasir_core::access::{Grant, Rights, User};
use serde_json::Value;

use super::backup::once::unavailable;
use super::conditions::{NotReady, cluster_missing, conditions, ready};
use crate::access::{self, Index, Replaced, SecretData, Tokens};
use crate::certificates::Held;
use crate::crd::{KVBucket, KVCluster, KVUser, KVUserStatus};
use crate::render;

/// Most tokens that may be in their overlap when another rotation starts.
const REPLACED_MAX: usize = 8;
/// How soon a user that is not ready is looked at again: at first, and after it has waited long.
const BUSY: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));
/// How soon any other is: Secrets are not watched.
const AT_REST: Duration = Duration::from_secs(60);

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
    /// The KVBuckets of the namespace, if the connection Secret is about to be created.
    pub buckets: Vec<KVBucket>,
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
}

pub fn plan(seen: &Seen) -> Plan {
    let old = seen.user.status.clone().unwrap_or_default();
    let tokens = seen.tokens.content.as_ref().filter(|_| !seen.tokens.taken).and_then(Tokens::read);
    let token_hashes = tokens.as_ref().map_or(old.token_hashes, Tokens::hashes);
    let replaced = tokens.iter().flat_map(|tokens| &tokens.replaced);
    let ends: Vec<Timestamp> = replaced.filter_map(|old| overlap_end(seen, old)).collect();
    let (outcome, write) = match next_write(seen, tokens, &token_hashes) {
        Err(why) => (Err(why), None),
        Ok(None) => (Ok(format!("Secret {} is ready to use", seen.connection.name)), None),
        Ok(write) => match &seen.refused {
            Some(why) => (Err(("SecretRefused", why.clone())), write),
            None => (Err(("Updating", "writing the user's Secrets".to_owned())), write),
        },
    };
    let next_end =
        ends.iter().min().and_then(|end| Duration::try_from(end.duration_since(seen.now)).ok());
    let unready = old.conditions.iter().find(|ready| ready.status != "True");
    let waited =
        unready.map(|it| seen.now.duration_since(it.last_transition_time.0).unsigned_abs());
    let requeue = match (&write, &outcome) {
        (Some(_), _) => Duration::from_millis(100),
        (None, Err(_)) => (waited.unwrap_or_default() / 4).clamp(BUSY.0, BUSY.1),
        (None, Ok(_)) => next_end.unwrap_or(AT_REST).min(AT_REST),
    };
    let generation = seen.user.metadata.generation;
    let status = KVUserStatus {
        observed_generation: generation,
        secret_name: seen.connection.name.clone(),
        token_hashes,
        overlap_ends_at: ends.into_iter().max().map(Time),
        conditions: conditions([ready(&outcome)], &old.conditions, generation, seen.now),
    };
    Plan { status, write, requeue }
}

/// None when everything is as the spec asks.
fn next_write(
    seen: &Seen,
    stored: Option<Tokens>,
    hashes: &[String],
) -> Result<Option<Write>, NotReady> {
    let cluster = seen.cluster.as_ref().ok_or_else(|| cluster_missing(&seen.user.spec.cluster))?;
    let write = |to: &Held<SecretData>, data| {
        let mut secret = render::user::secret(cluster, &seen.user, &to.name);
        // Tools such as Reloader and Secret replicators are configured on the Secret itself.
        for (part, added) in
            [("labels", &to.metadata.labels), ("annotations", &to.metadata.annotations)]
        {
            for (key, value) in added.iter().flatten() {
                secret["metadata"][part][key] = value.as_str().into();
            }
        }
        Ok(Some(Write { secret, instead_of: to.version.clone(), data }))
    };
    let (supported, confirmed) = (supported(seen, cluster), confirmed(seen, cluster, hashes));
    if stored.is_none() {
        supported.clone()?;
    }
    // Stored tokens advance in any case, so that an overlap always ends.
    let tokens = advance(seen, stored.clone(), hashes, confirmed.is_ok());
    if Some(&tokens) != stored.as_ref() {
        return write(&seen.tokens, tokens.data());
    }
    supported?;
    if let Some(token) = &tokens.current {
        if cluster.serves_tls() && seen.ca.is_none() {
            return Err((
                "CaMissing",
                "the Secret with the cluster's certificates has no ca.crt: see the KVCluster"
                    .to_owned(),
            ));
        }
        if seen.connection.content.is_none() {
            prepared(seen, cluster)?;
        }
        let data = render::user::connection(cluster, &seen.user, token, seen.ca.as_deref());
        if seen.connection.content.as_ref() != Some(&data) {
            return write(&seen.connection, data);
        }
    }
    confirmed?;
    if tokens.revision != seen.user.spec.token.revision {
        let message = format!(
            "{REPLACED_MAX} replaced tokens are still valid: wait, or lower spec.token.overlapSeconds"
        );
        return Err(("TooManyTokens", message));
    }
    Ok(None)
}

/// Whether the user can get a connection Secret that works.
fn supported(seen: &Seen, cluster: &KVCluster) -> Result<(), NotReady> {
    let name = &seen.user.spec.cluster;
    let collides = seen.tokens.name == seen.connection.name;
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
            "WaitingForNodes",
            format!("KVCluster {} is not available: {why}", seen.user.spec.cluster),
        ));
    }
    let grants = seen.user.spec.grants.iter().map(|grant| Grant::new(&grant.bucket, Rights::READ));
    let user = User { grants: grants.collect(), ..User::default() };
    let pending = seen.buckets.iter().find(|bucket| {
        bucket.spec.cluster == seen.user.spec.cluster
            && user.lacks(bucket.bucket_name().as_bytes(), Rights::READ) == Rights::NONE
            && !bucket
                .status
                .iter()
                .flat_map(|status| &status.conditions)
                .any(|ready| ready.status == "True")
    });
    match pending.map(ResourceExt::name_any) {
        Some(name) => Err((
            "WaitingForBucket",
            format!("KVBucket {name} is not ready: see kubectl get kvbk {name} -o wide"),
        )),
        None => Ok(()),
    }
}

/// Whether the nodes enforce exactly these tokens and the grants of the spec.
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
        // A change to another user does not make this one unready.
        let was_ready = seen.user.status.as_ref().is_some_and(|status| {
            status.observed_generation == seen.user.metadata.generation
                && status.token_hashes == hashes
                && status.conditions.iter().any(|ready| ready.status == "True")
        });
        if *there == Some(access::fingerprint(&entry))
            && (was_ready || state.is_some_and(|state| state.loaded == file.fingerprint))
        {
            return Ok(());
        }
    }
    let why = state.map(|state| state.waits_for.as_str()).filter(|why| !why.is_empty());
    let why = why.unwrap_or("the access file to be updated: see the KVCluster if this lasts");
    Err(("WaitingForNodes", format!("waiting for {why}")))
}

fn overlap_end(seen: &Seen, old: &Replaced) -> Option<Timestamp> {
    old.since
        .as_ref()?
        .0
        .checked_add(SignedDuration::from_secs(seen.user.spec.token.overlap_seconds))
        .ok()
}

/// The tokens after their next step. `accepted` says that the nodes know all of `hashes`.
fn advance(seen: &Seen, stored: Option<Tokens>, hashes: &[String], accepted: bool) -> Tokens {
    let revision = seen.user.spec.token.revision;
    let next = Some(format!("{BEGINNING}{}.{}", seen.user.name_any(), seen.random));
    let replaced = |hash| Replaced { hash, since: None };
    let Some(mut tokens) = stored else {
        // Losing the token Secret is a rotation: applications still use the tokens in the status.
        let newest = &hashes[hashes.len().saturating_sub(2 * REPLACED_MAX)..];
        return Tokens {
            revision,
            next,
            current: None,
            replaced: newest.iter().cloned().map(replaced).collect(),
        };
    };
    let published = seen.connection.content.as_ref().and_then(|data| data.get(render::user::TOKEN));
    if published.is_some() && published == tokens.current.as_ref() {
        for old in &mut tokens.replaced {
            old.since.get_or_insert(Time(seen.now));
        }
    }
    tokens.replaced.retain(|old| overlap_end(seen, old).is_none_or(|end| end > seen.now));
    if tokens.next.is_some() && accepted {
        tokens.replaced.extend(tokens.current.as_deref().map(access::hash).map(replaced));
        tokens.current = tokens.next.take();
    } else if tokens.next.is_none()
        && tokens.revision != revision
        && tokens.replaced.len() < REPLACED_MAX
    {
        (tokens.revision, tokens.next) = (revision, next);
    }
    tokens
}
