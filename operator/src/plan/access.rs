//! The access file of a cluster: the hand-written one plus the KVUsers.
//!
//! Only a valid file reaches the nodes, so a pod can always restart. While one source cannot be used, its users stay as
//! they were and the other source still applies. The file is written before anything else is read or planned, so that
//! no other field or failure can delay a revocation.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kvasir_config::AccessFile;

use super::conditions::holding;
use super::{Refusal, Step};
use crate::access::{self, AccessSeen, Generated};
use crate::crd::{AccessMode, AccessState, KVCluster, KVUser, NodeStatus, condition};
use crate::render::{self, names};
use crate::snapshot::{PodSeen, Snapshot};

const SECRET_MAX_BYTES: usize = 1 << 20;

/// The file as it should be, with only the users that are `allowed`. None until there has been a valid hand-written
/// one: its users would be locked out.
fn merged(
    seen: &AccessSeen,
    allowed: impl Fn(&str) -> bool,
    now: Timestamp,
) -> Option<Result<Generated, String>> {
    let present = seen.generated.content.as_ref();
    let previous = |managed: bool| {
        let present = present?;
        let mut users = present.file.users.clone();
        users.retain(|name, _| present.index.is_managed(name) == managed);
        Some(users)
    };
    let entry = |user: &KVUser| {
        let hashes = &user.status.as_ref()?.token_hashes;
        Some((user.name_any(), access::entry(user, hashes).ok().filter(|_| !hashes.is_empty())?))
    };
    let mut users = match &seen.written {
        Ok(file) => file.users.clone(),
        Err(_) => previous(false)?,
    };
    let mut managed: BTreeMap<_, _> = match &seen.users {
        Ok(all) => all.iter().filter_map(entry).collect(),
        Err(_) => previous(true).unwrap_or_default(),
    };
    managed.retain(|name, _| !users.contains_key(name));
    let names = managed.keys().cloned().collect();
    users.extend(managed);
    users.retain(|name, _| allowed(name));
    Some(Generated::new(AccessFile { users }, &names).and_then(|file| {
        let file = match present {
            Some(present) => file.after(present, now),
            None => file,
        };
        match file.data().values().map(String::len).sum::<usize>() {
            ..=SECRET_MAX_BYTES => Ok(file),
            bytes => Err(format!("it would take {bytes} bytes, and a Secret holds 1 MiB")),
        }
    }))
}

/// The next version of the file, if it is out of date.
fn update(seen: &AccessSeen, now: Timestamp) -> Option<Generated> {
    let whole = merged(seen, |_| true, now)?;
    let Some(present) = &seen.generated.content else { return whole.ok() };
    // If the new users do not fit, the others can still lose their access.
    let known = || merged(seen, |name| present.file.users.contains_key(name), now)?.ok();
    whole.ok().or_else(known).filter(|next| next != present)
}

/// Writes the file if it is out of date.
pub fn step(cluster: &KVCluster, seen: &AccessSeen, now: Timestamp) -> Option<Step> {
    let secret = Some(&seen.generated).filter(|secret| !secret.taken)?;
    Some(Step::WriteAccess {
        data: update(seen, now)?.data(),
        secret: Box::new(secret.or_new(render::secret(cluster, &secret.name))),
        instead_of: secret.version.clone(),
    })
}

/// Whether a new pod would have no access file to mount.
pub fn is_missing(seen: &Snapshot) -> bool {
    let Some(AccessSeen { generated, .. }) = &seen.access else { return false };
    generated.taken || generated.content.is_none()
}

/// Access that was taken away, but may still work.
pub struct PendingRevocation {
    pub since: Timestamp,
    pub reason: &'static str,
    pub message: String,
}

/// The revocation that has been pending the longest. Unlike a new token, it concerns every running node: one that has
/// left the Service keeps its open connections, and one whose pod was deleted by force may still run.
pub fn pending_revocation(seen: &Snapshot) -> Option<PendingRevocation> {
    let access = seen.access.as_ref()?;
    let (name, present) = (&access.generated.name, access.generated.content.as_ref());
    let status = seen.cluster.status.as_ref()?;
    let noticed = holding(&status.conditions, condition::REVOCATION_PENDING)
        .map_or(seen.now, |pending| pending.last_transition_time.0);
    // Nothing is known about a version that is not in the history.
    let revoked_since =
        |loaded: &str| match present.and_then(|file| Some((file, file.index.age_of(loaded)?))) {
            Some((file, age)) => file.index.first_revocation(age),
            None => Some(noticed),
        };
    let running = seen.pods.values().filter(|pod| pod.running && pod.access_secret == *name);
    let lagging = running.filter_map(|pod| {
        let row = status.node_statuses.iter().find(|row| row.pod == pod.name);
        let last_reported = row.map(|row| row.access_file.as_str()).filter(|file| !file.is_empty());
        Some((revoked_since(loaded_by(pod).or(last_reported)?)?, lagging_advice(pod)))
    });
    let orphans = status
        .node_statuses
        .iter()
        .filter(|row| !row.access_file.is_empty() && runs_without_pod(seen, row));
    let orphans =
        orphans.filter_map(|row| Some((revoked_since(&row.access_file)?, orphan_advice(row))));
    let oldest = lagging.chain(orphans).min_by_key(|(since, _)| *since);
    let is_unwritten = match (present, update(access, seen.now)) {
        (Some(present), Some(next)) => !next.file.keeps_access_of(&present.file),
        _ => present.is_none() && oldest.is_some(),
    };
    if is_unwritten {
        let failure = seen.failures.iter().find(|failure| failure.step.ends_with(name));
        let why = failure.map_or("see the other conditions", |failure| &failure.message);
        let message =
            format!("removed access still works, because Secret {name} is not updated: {why}");
        return Some(PendingRevocation { since: noticed, reason: "NotWritten", message });
    }
    oldest.map(|(since, message)| PendingRevocation { since, reason: "NotLoaded", message })
}

/// Whether the other nodes hear from a member that responds in no pod.
fn runs_without_pod(seen: &Snapshot, member: &NodeStatus) -> bool {
    let reports = || seen.pods.values().filter_map(PodSeen::status);
    let mut rows = reports().flat_map(|status| &status.nodes);
    reports().all(|status| status.answered_by.to_string() != member.node_id)
        && rows.any(|row| row.liveness.is_up() && row.id.to_string() == member.node_id)
}

fn lagging_advice(PodSeen { name, worker, .. }: &PodSeen) -> String {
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

/// Why a change of users would not reach the nodes.
pub fn refusal(seen: &Snapshot) -> Option<Refusal> {
    let access = seen.access.as_ref()?;
    if access.generated.taken {
        return Some(Refusal::NameTaken(format!("Secret {}", access.generated.name)));
    }
    let has_managed = access
        .generated
        .content
        .as_ref()
        .is_some_and(|file| file.index.users.values().any(Option::is_some));
    Some(Refusal::AccessInvalid(match (&access.written, &access.users) {
        (Err(why), _) => format!(
            "correct Secret {} of spec.access; until then its previous users keep their access and no rollout \
             starts: {why}",
            seen.cluster.spec.access.as_ref()?.secret_name
        ),
        (_, Err(why)) if has_managed => {
            format!("KVUsers keep their previous access until the operator may list them: {why}")
        }
        _ => format!(
            "cannot generate the access file; remove users or grants: {}",
            merged(access, |_| true, seen.now)?.err()?
        ),
    }))
}

/// The fingerprint of the file that a node reports.
pub fn loaded_by(pod: &PodSeen) -> Option<&str> {
    pod.status()?.access.as_ref()?.file.as_deref()
}

/// Whether the kubelets are still delivering the file.
pub fn is_spreading(seen: &Snapshot) -> bool {
    let Some(AccessSeen { generated, .. }) = &seen.access else { return false };
    let current = generated.content.as_ref().map(|file| file.index.fingerprint.as_str());
    let mounting = seen.pods.values().filter(|pod| pod.access_secret == generated.name);
    mounting.filter_map(loaded_by).any(|loaded| Some(loaded) != current)
}

/// The pods behind the client Service. The others delay no new token: a node reads the current file when it starts.
fn serving(seen: &Snapshot) -> impl Iterator<Item = &PodSeen> {
    seen.pods.values().filter(|pod| pod.ready_for.is_some() && !pod.deleting)
}

/// The oldest version among the serving nodes, if all of theirs are known.
fn oldest_loaded<'a>(seen: &'a Snapshot, file: &Generated) -> Option<&'a str> {
    let ages =
        serving(seen).map(|pod| Some((file.index.age_of(loaded_by(pod)?)?, loaded_by(pod)?)));
    Some(ages.collect::<Option<Vec<_>>>()?.into_iter().max()?.1)
}

/// The fingerprint of the file once every serving node has loaded it, or what that waits for.
fn loaded(seen: &Snapshot, file: Option<&Generated>) -> Result<String, String> {
    let current = file.ok_or("a valid access file")?.index.fingerprint.clone();
    if seen.access.as_ref().is_some_and(|access| update(access, seen.now).is_some()) {
        return Err(format!("the operator to write Secret {}", names::access(&seen.cluster)));
    }
    serving(seen).next().ok_or("the nodes to start")?;
    let Some(pod) = serving(seen).find(|pod| loaded_by(pod) != Some(&current)) else {
        return Ok(current);
    };
    let name = &pod.name;
    Err(match pod.status().map(|status| &status.access) {
        None => format!("{name} to respond"),
        Some(None) => format!("{name} to run Kvasir 0.7 or later: change spec.image"),
        _ if pod.access_secret != names::access(&seen.cluster) => format!(
            "{name} to be recreated with the generated access file: unless a rollout is running, run kubectl kvasir restart {}",
            names::cluster(&seen.cluster)
        ),
        Some(Some(access)) if access.reload_failed => {
            format!("{name} to load the access file: the reload failed, see its log")
        }
        _ => format!("{name} to receive the updated Secret, which takes up to two minutes"),
    })
}

/// `status.access`. The weakest node determines the mode.
pub fn state(seen: &Snapshot) -> AccessState {
    let file = seen.access.as_ref().and_then(|access| access.generated.content.as_ref());
    let reports = || seen.pods.values().filter_map(|pod| pod.status()?.access.as_ref());
    // An access file can also be mounted through `podTemplate`.
    let configured =
        seen.cluster.spec.config.get("access").is_some_and(|section| section["file"].is_string());
    let unmounted =
        seen.access.is_none() || seen.pods.values().any(|pod| pod.access_secret.is_empty());
    let mode = if (unmounted && !configured) || reports().any(|node| node.file.is_none()) {
        AccessMode::Open
    } else if reports().any(|node| node.anonymous)
        || file.is_some_and(|file| file.anonymous().reaches_data())
    {
        AccessMode::Anonymous
    } else {
        AccessMode::Locked
    };
    let (loaded, waits_for) = match loaded(seen, file) {
        _ if seen.access.is_none() => Default::default(),
        Ok(loaded) => (loaded, String::new()),
        Err(why) => (String::new(), why),
    };
    let oldest = file.and_then(|file| oldest_loaded(seen, file)).unwrap_or_default();
    AccessState { mode, loaded, oldest_loaded: oldest.to_owned(), waits_for }
}
