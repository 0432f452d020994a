//! Plans a cluster's access file, which merges two sources: a hand-written file and the KVUsers.
//!
//! Only a valid file reaches the nodes, so a pod can always restart. While one source is unusable,
//! its users stay as they were and the other source still applies. The file is written before
//! anything else is read or planned, so that no other field or failure can delay a revocation.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_config::AccessFile;

use super::conditions::find_true;
use super::{Blocker, Step};
use crate::access::{self, GeneratedAccessFile, ObservedAccess};
use crate::crd::{AccessMode, AccessState, KVCluster, KVUser, NodeStatus, condition};
use crate::render::{self, names};
use crate::snapshot::{ObservedPod, Snapshot};

const SECRET_MAX_BYTES: usize = 1 << 20;

/// Builds the desired file, with only the `allowed` users. Returns `None` if the hand-written file
/// is unusable and there is no earlier version of it, because its users would be locked out.
fn merge_users(
    observed: &ObservedAccess,
    allowed: impl Fn(&str) -> bool,
    now: Timestamp,
) -> Option<Result<GeneratedAccessFile, String>> {
    let current_file = observed.generated.content.as_ref();
    let previous = |managed: bool| {
        let current_file = current_file?;
        let mut users = current_file.file.users.clone();
        users.retain(|name, _| current_file.index.is_managed(name) == managed);
        Some(users)
    };
    let entry = |user: &KVUser| {
        let hashes = &user.status.as_ref()?.token_hashes;
        Some((user.name_any(), access::entry(user, hashes).ok().filter(|_| !hashes.is_empty())?))
    };
    let mut users = match &observed.handwritten {
        Ok(file) => file.users.clone(),
        Err(_) => previous(false)?,
    };
    let mut managed: BTreeMap<_, _> = match &observed.users {
        Ok(all) => all.iter().filter_map(entry).collect(),
        Err(_) => previous(true).unwrap_or_default(),
    };
    managed.retain(|name, _| !users.contains_key(name));
    let names = managed.keys().cloned().collect();
    users.extend(managed);
    users.retain(|name, _| allowed(name));
    Some(GeneratedAccessFile::new(AccessFile { users }, &names).and_then(|file| {
        let file = match current_file {
            Some(current_file) => file.into_successor_of(current_file, now),
            None => file,
        };
        match file.data().values().map(String::len).sum::<usize>() {
            ..=SECRET_MAX_BYTES => Ok(file),
            bytes => Err(format!("it would take {bytes} bytes, and a Secret holds 1 MiB")),
        }
    }))
}

/// Returns the next version of the file, if the current one is out of date.
fn next_version(observed: &ObservedAccess, now: Timestamp) -> Option<GeneratedAccessFile> {
    let with_all_users = merge_users(observed, |_| true, now)?;
    let Some(current_file) = &observed.generated.content else { return with_all_users.ok() };
    // If new users make the file too large, leave them out so that revocations still apply.
    let with_existing_users =
        || merge_users(observed, |name| current_file.file.users.contains_key(name), now)?.ok();
    with_all_users.ok().or_else(with_existing_users).filter(|next| next != current_file)
}

/// Returns the step that writes the file, if it is out of date.
pub fn step(cluster: &KVCluster, observed: &ObservedAccess, now: Timestamp) -> Option<Step> {
    let secret = Some(&observed.generated).filter(|secret| !secret.has_other_owner)?;
    Some(Step::WriteAccess {
        data: next_version(observed, now)?.data(),
        secret: Box::new(secret.or_new(render::secret(cluster, &secret.name))),
        expected_version: secret.resource_version.clone(),
    })
}

/// Whether a new pod would have no access file to mount.
pub fn is_missing(snapshot: &Snapshot) -> bool {
    let Some(ObservedAccess { generated, .. }) = &snapshot.access else { return false };
    generated.has_other_owner || generated.content.is_none()
}

/// Access that was revoked, but may still work.
pub struct PendingRevocation {
    pub since: Timestamp,
    pub reason: &'static str,
    pub message: String,
}

/// Returns the oldest revocation that some node may not enforce yet. Every running node counts: one
/// that has left the Service keeps its open connections, and one whose pod was force-deleted may
/// still run.
pub fn pending_revocation(snapshot: &Snapshot) -> Option<PendingRevocation> {
    let access = snapshot.access.as_ref()?;
    let (name, current_file) = (&access.generated.name, access.generated.content.as_ref());
    let status = snapshot.cluster.status.as_ref()?;
    let first_noticed = find_true(&status.conditions, condition::REVOCATION_PENDING)
        .map_or(snapshot.now, |pending| pending.last_transition_time.0);
    // If a node's file version is not in the history, assume that it predates a revocation.
    let revoked_since = |loaded: &str| match current_file
        .and_then(|file| Some((file, file.index.age_of(loaded)?)))
    {
        Some((file, age)) => file.index.first_revocation(age),
        None => Some(first_noticed),
    };
    let running = snapshot.pods.values().filter(|pod| pod.running && pod.access_secret == *name);
    let lagging = running.filter_map(|pod| {
        let row = status.node_statuses.iter().find(|row| row.pod == pod.name);
        let last_reported = row.map(|row| row.access_file.as_str()).filter(|file| !file.is_empty());
        Some((revoked_since(loaded_by(pod).or(last_reported)?)?, lagging_advice(pod)))
    });
    let orphans = status
        .node_statuses
        .iter()
        .filter(|row| !row.access_file.is_empty() && runs_without_pod(snapshot, row));
    let orphans =
        orphans.filter_map(|row| Some((revoked_since(&row.access_file)?, orphan_advice(row))));
    let oldest = lagging.chain(orphans).min_by_key(|(since, _)| *since);
    let is_unwritten = match (current_file, next_version(access, snapshot.now)) {
        (Some(current_file), Some(next)) => !next.file.keeps_access_of(&current_file.file),
        _ => current_file.is_none() && oldest.is_some(),
    };
    if is_unwritten {
        let failure = snapshot.failures.iter().find(|failure| failure.step.ends_with(name));
        let reason = failure.map_or("see the other conditions", |failure| &failure.message);
        let message =
            format!("removed access still works, because Secret {name} is not updated: {reason}");
        return Some(PendingRevocation { since: first_noticed, reason: "NotWritten", message });
    }
    oldest.map(|(since, message)| PendingRevocation { since, reason: "NotLoaded", message })
}

/// Whether other nodes report a member as up although no pod responds as that member.
fn runs_without_pod(snapshot: &Snapshot, member: &NodeStatus) -> bool {
    let reports = || snapshot.pods.values().filter_map(ObservedPod::status);
    let mut rows = reports().flat_map(|status| &status.nodes);
    reports().all(|status| status.answered_by.to_string() != member.node_id)
        && rows.any(|row| row.liveness.is_up() && row.id.to_string() == member.node_id)
}

fn lagging_advice(ObservedPod { name, kube_node: worker, .. }: &ObservedPod) -> String {
    format!(
        "{name} may still grant removed access, until the kubelet of {worker} updates its Secret; if that takes more \
         than two minutes, restart that kubelet, or shut its machine down and then delete the pod with --force"
    )
}

fn orphan_advice(NodeStatus { pod, machine, .. }: &NodeStatus) -> String {
    format!(
        "the node of {pod} still runs on {machine} without its pod, and may grant removed access: restart the \
         kubelet there or shut the machine down"
    )
}

/// Returns why a change of users would not reach the nodes.
pub fn blocker(snapshot: &Snapshot) -> Option<Blocker> {
    let access = snapshot.access.as_ref()?;
    if access.generated.has_other_owner {
        return Some(Blocker::NameTaken(format!("Secret {}", access.generated.name)));
    }
    let has_managed = access
        .generated
        .content
        .as_ref()
        .is_some_and(|file| file.index.users.values().any(Option::is_some));
    Some(Blocker::AccessInvalid(match (&access.handwritten, &access.users) {
        (Err(reason), _) => format!(
            "correct Secret {} of spec.access; until then its previous users keep their access and no rollout \
             starts: {reason}",
            snapshot.cluster.spec.access.as_ref()?.secret_name
        ),
        (_, Err(reason)) if has_managed => {
            format!("KVUsers keep their previous access until the operator may list them: {reason}")
        }
        _ => format!(
            "cannot generate the access file; remove users or grants: {}",
            merge_users(access, |_| true, snapshot.now)?.err()?
        ),
    }))
}

/// Returns the fingerprint of the access file that the pod's node has loaded.
pub fn loaded_by(pod: &ObservedPod) -> Option<&str> {
    pod.status()?.access.as_ref()?.file.as_deref()
}

/// Whether the kubelets are still delivering the file.
pub fn is_propagating(snapshot: &Snapshot) -> bool {
    let Some(ObservedAccess { generated, .. }) = &snapshot.access else { return false };
    let current = generated.content.as_ref().map(|file| file.index.fingerprint.as_str());
    let mounting = snapshot.pods.values().filter(|pod| pod.access_secret == generated.name);
    mounting.filter_map(loaded_by).any(|loaded| Some(loaded) != current)
}

/// Returns the pods behind the client Service. Only these must load a new token before it is used,
/// because any other node reads the current file when it starts.
fn serving_pods(snapshot: &Snapshot) -> impl Iterator<Item = &ObservedPod> {
    snapshot.pods.values().filter(|pod| pod.ready_for.is_some() && !pod.deleting)
}

/// Returns the oldest file version among the serving nodes, or `None` if any is unknown.
fn oldest_loaded<'a>(snapshot: &'a Snapshot, file: &GeneratedAccessFile) -> Option<&'a str> {
    let ages = serving_pods(snapshot)
        .map(|pod| Some((file.index.age_of(loaded_by(pod)?)?, loaded_by(pod)?)));
    Some(ages.collect::<Option<Vec<_>>>()?.into_iter().max()?.1)
}

/// Returns the file's fingerprint once every serving node has loaded it. Otherwise the error is a
/// phrase that completes "waiting for ...", for `status.access.waitsFor`.
fn loaded(snapshot: &Snapshot, file: Option<&GeneratedAccessFile>) -> Result<String, String> {
    let current = file.ok_or("a valid access file")?.index.fingerprint.clone();
    if snapshot.access.as_ref().is_some_and(|access| next_version(access, snapshot.now).is_some()) {
        return Err(format!("the operator to write Secret {}", names::access(&snapshot.cluster)));
    }
    serving_pods(snapshot).next().ok_or("the nodes to start")?;
    let Some(pod) = serving_pods(snapshot).find(|pod| loaded_by(pod) != Some(&current)) else {
        return Ok(current);
    };
    let name = &pod.name;
    Err(match pod.status().and_then(|status| status.access.as_ref()) {
        None => format!("{name} to respond"),
        _ if pod.access_secret != names::access(&snapshot.cluster) => format!(
            "{name} to be recreated with the generated access file: unless a rollout is running, run {} {}",
            names::kubectl(&snapshot.cluster, "kvasir restart"),
            names::cluster(&snapshot.cluster)
        ),
        Some(access) if access.reload_failed => {
            format!("{name} to load the access file: the reload failed, see its log")
        }
        _ => format!("{name} to receive the updated Secret, which takes up to two minutes"),
    })
}

/// Computes `status.access`. The least protected node determines the mode.
pub fn state(snapshot: &Snapshot) -> AccessState {
    let file = snapshot.access.as_ref().and_then(|access| access.generated.content.as_ref());
    let reports = || snapshot.pods.values().filter_map(|pod| pod.status()?.access.as_ref());
    let configured = snapshot.cluster.spec.has_own_access_file();
    let unmounted =
        snapshot.access.is_none() || snapshot.pods.values().any(|pod| pod.access_secret.is_empty());
    let mode = if (unmounted && !configured) || reports().any(|node| node.file.is_none()) {
        AccessMode::Open
    } else if reports().any(|node| node.anonymous)
        || file.is_some_and(|file| file.anonymous().has_data_access())
    {
        AccessMode::Anonymous
    } else {
        AccessMode::Locked
    };
    let (loaded, waits_for) = match loaded(snapshot, file) {
        _ if snapshot.access.is_none() => Default::default(),
        Ok(loaded) => (loaded, String::new()),
        Err(reason) => (String::new(), reason),
    };
    let oldest = file.and_then(|file| oldest_loaded(snapshot, file)).unwrap_or_default();
    AccessState { mode, loaded, oldest_loaded: oldest.to_owned(), waits_for }
}
