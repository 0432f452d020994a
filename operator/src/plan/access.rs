//! The access file of a cluster: the hand-written one plus the KVUsers.
//!
//! Only a valid file reaches the nodes, so a pod can always restart. While one source cannot be used, its users stay as
//! they were and the other source still applies.

use std::collections::BTreeMap;

use kube::ResourceExt;
use kvasir_config::AccessFile;

use super::{Refusal, Step};
use crate::access::{self, AccessSeen, Generated};
use crate::crd::{AccessMode, AccessState, KVUser};
use crate::render::{self, names};
use crate::snapshot::{PodSeen, Snapshot};

/// The file as it should be. None until there has been a valid hand-written one: its users would be locked out.
fn wanted(seen: &AccessSeen) -> Option<Result<Generated, String>> {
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
    Some(Generated::new(AccessFile { users }, &names))
}

/// Writes the file if it is out of date.
pub fn step(seen: &Snapshot) -> Option<Step> {
    let access = seen.access.as_ref().filter(|access| !access.generated.taken)?;
    let wanted = wanted(access)?.ok()?;
    (access.generated.content.as_ref() != Some(&wanted)).then(|| Step::WriteAccess {
        secret: Box::new(render::secret(&seen.cluster, &access.generated.name)),
        instead_of: access.generated.version.clone(),
        data: wanted.data(),
    })
}

/// Whether a new pod would have no access file to mount, even after this pass.
pub fn is_missing(seen: &Snapshot) -> bool {
    let Some(AccessSeen { generated, .. }) = &seen.access else { return false };
    generated.taken || (generated.content.is_none() && step(seen).is_none())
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
            wanted(access)?.err()?
        ),
    }))
}

fn loaded_by(pod: &PodSeen) -> Option<&str> {
    pod.status()?.access.as_ref()?.file.as_deref()
}

/// Whether the kubelets are still delivering the file.
pub fn is_spreading(seen: &Snapshot) -> bool {
    let Some(AccessSeen { generated, .. }) = &seen.access else { return false };
    let current = generated.content.as_ref().map(|file| file.index.fingerprint.as_str());
    let mounting = seen.pods.values().filter(|pod| pod.access_secret == generated.name);
    mounting.filter_map(loaded_by).any(|loaded| Some(loaded) != current)
}

/// The fingerprint of the file once every node that clients can reach has loaded it, or what that waits for. A node that
/// is down blocks nothing: it reads the current file when it starts.
fn loaded(seen: &Snapshot, file: Option<&Generated>) -> Result<String, String> {
    let current = file.ok_or("a valid access file")?.index.fingerprint.clone();
    let mut serving = seen
        .pods
        .values()
        .filter(|pod| pod.ready_for.is_some() || pod.status().is_some())
        .peekable();
    serving.peek().ok_or("the nodes to start")?;
    let Some(pod) = serving.find(|pod| loaded_by(pod) != Some(&current)) else {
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
    AccessState { mode, loaded, waits_for }
}
