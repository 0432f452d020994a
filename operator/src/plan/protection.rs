//! Keeps a cluster from being opened by mistake, says so if it is open, and gives one that is locked
//! by default its first user.

use kube::ResourceExt;

use super::blocker::Blocker;
use super::confirmation;
use super::step::Step;
use crate::crd::{AccessMode, KVUser, Protection, ServiceType, TlsLevel, TlsSpec};
use crate::planted::{Bug, is_planted};
use crate::render::{self, names};
use crate::snapshot::{ObjectName, Snapshot};

/// Returns the protection that the spec asks for.
fn wanted(snapshot: &Snapshot) -> Protection {
    let spec = &snapshot.cluster.spec;
    let access = spec.access.is_some() || spec.has_own_access_file();
    let tls = spec.tls.as_ref().is_some_and(TlsSpec::is_kept);
    Protection { access, tls, ..snapshot.protection }
}

/// Returns the field whose absence would take a recorded protection away.
fn missing_field(snapshot: &Snapshot) -> Option<&'static str> {
    let (spec, recorded) = (&snapshot.cluster.spec, snapshot.protection);
    let fields = [
        ("access", recorded.access && !wanted(snapshot).access),
        ("tls", recorded.tls && spec.tls.is_none()),
    ];
    let missing = fields.into_iter().find_map(|(field, is_missing)| is_missing.then_some(field));
    // A rollback or an old manifest may bring the field back, so locked data needs more than that.
    let (generation, uid) = state(snapshot);
    let is_confirmed = confirmation::confirmed(snapshot, names::OPEN, generation).contains(&*uid);
    let is_meant = spec.unauthenticated && (is_confirmed || !recorded.access);
    missing.filter(|_| !is_meant && !is_planted(Bug::ForgetProtection))
}

/// A confirmation holds for one spec of one resource.
fn state(snapshot: &Snapshot) -> (i64, String) {
    let metadata = &snapshot.cluster.metadata;
    (metadata.generation.unwrap_or_default(), metadata.uid.clone().unwrap_or_default())
}

fn would_open(snapshot: &Snapshot, field: &'static str) -> Blocker {
    let (generation, uid) = state(snapshot);
    let remedy = match snapshot.cluster.spec.unauthenticated {
        false => format!("set spec.{field} again, or else spec.unauthenticated: true"),
        true => format!(
            "set spec.{field} again, without spec.unauthenticated. Otherwise confirm it{}",
            confirmation::request(snapshot, names::OPEN, generation, &[uid])
        ),
    };
    Blocker::WouldOpen { field, remedy }
}

/// Returns the new `status.protection`.
pub fn record(snapshot: &Snapshot) -> Protection {
    if missing_field(snapshot).is_some() { snapshot.protection } else { wanted(snapshot) }
}

pub fn blocker(snapshot: &Snapshot) -> Option<Blocker> {
    let spec = &snapshot.cluster.spec;
    let service = ObjectName::new("Service", names::cluster(&snapshot.cluster));
    let live_type = snapshot.objects.get(&service).and_then(|live| live["spec"]["type"].as_str());
    let is_open = super::access::state(snapshot).mode == AccessMode::Open && spec.access.is_none();
    let would_expose = spec.client_service.kind != ServiceType::ClusterIP
        && live_type.is_none_or(|kind| kind == "ClusterIP")
        && is_open
        && !spec.unauthenticated;
    let opening = missing_field(snapshot).map(|field| would_open(snapshot, field));
    opening.or(would_expose.then_some(Blocker::WouldExpose))
}

/// Returns the reason and message of the condition `Open`, if that is true.
pub fn why_open(snapshot: &Snapshot, mode: AccessMode) -> Option<(&'static str, String)> {
    let spec = &snapshot.cluster.spec;
    let who = match spec.client_service.kind {
        ServiceType::ClusterIP => "every pod that reaches the cluster",
        _ => "everyone who reaches the client Service, also from outside Kubernetes,",
    };
    let trusts_any_peer = match &spec.tls {
        Some(tls) => tls.is_kept() && tls.levels().peers != TlsLevel::Require,
        None => spec.config.get("tls").is_none_or(|tls| tls["dir"].is_null()),
    };
    Some(match mode {
        _ if missing_field(snapshot).is_some() => return None,
        AccessMode::Open if spec.access.is_some() => {
            ("Locking", "a node has yet to be restarted with access control".to_owned())
        }
        AccessMode::Open => (
            "Unauthenticated",
            format!(
                "{who} can read and write all data: to lock it, set spec.tls and spec.access, \
                 without spec.unauthenticated"
            ),
        ),
        AccessMode::Anonymous => {
            ("Anonymous", "the access file gives the user anonymous access to data".to_owned())
        }
        AccessMode::Locked if trusts_any_peer => (
            "PeersUnauthenticated",
            "the port between nodes gives access to all data, and only a NetworkPolicy or a mesh \
             guards it: set spec.tls.peers to Require"
                .to_owned(),
        ),
        AccessMode::Locked => return None,
    })
}

/// Returns the new `status.firstUser`. It is set once the user has been seen, so that deleting the
/// user revokes it for good.
pub fn first_user(snapshot: &Snapshot) -> String {
    let (cluster, name) = (&snapshot.cluster, names::first_user(&snapshot.cluster));
    // One that belongs to an earlier resource is about to be collected.
    let stays = |user: &KVUser| {
        let mut owners = user.owner_references().iter().filter(|owner| owner.kind == "KVCluster");
        user.name_any() == name
            && owners.all(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref())
    };
    let mut users = snapshot.access.iter().flat_map(|access| &access.users).flatten();
    match snapshot.has_default_access && users.any(stays) {
        true => name,
        false => cluster.status.as_ref().map(|old| old.first_user.clone()).unwrap_or_default(),
    }
}

pub fn first_user_step(snapshot: &Snapshot) -> Option<Step> {
    (snapshot.has_default_access && first_user(snapshot).is_empty())
        .then(|| Step::CreateUser(Box::new(render::user::first(&snapshot.cluster))))
}
