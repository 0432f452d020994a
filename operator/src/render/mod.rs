//! Renders a spec into Kubernetes objects, purely and deterministically.
//!
//! Objects are JSON values, since what is sent by server-side apply is exactly what is meant:
//! a typed struct would carry fields that nobody asked for. Everything that the operator makes
//! carries the labels of [`names`], an owner reference to the `KVCluster` (volumes only if they go
//! with it) and a hash of itself, by which [`compare`] sees what was changed since.

mod certificates;
pub mod check;
pub mod compare;
mod config;
mod guards;
mod hash;
pub mod jobs;
pub mod metadata;
pub mod names;
mod network;
mod overlay;
pub mod racks;
pub mod user;
mod workload;

use std::collections::BTreeMap;

use kube::Resource;
use serde_json::{Value, json};

pub use certificates::{AUTHORITIES, certified_names};
pub use hash::inputs;
pub use workload::peer_address;

use crate::crd::{KVCluster, Keep, ObjectMetadata, Rack};
use crate::snapshot::{ObjectName, Surroundings};

/// What objects are made from.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    /// The resource.
    pub cluster: &'a KVCluster,
    /// The racks that have a StatefulSet, with its pods: the planner decides.
    pub racks: &'a [(Rack, i32)],
    /// Pods that have no worker and never held a member of the ring.
    pub spare: usize,
    /// Objects that are there. A StatefulSet keeps the claim template it was created with, since
    /// that cannot be changed.
    pub live: &'a BTreeMap<ObjectName, Value>,
    /// The file with the authorities by which clients know the nodes.
    pub authorities: Option<&'a str>,
    /// Where the operator runs.
    pub surroundings: &'a Surroundings,
}

/// Every object that should be there, in the order in which they are made. Not among them: Secrets, see
/// [`token_secret`] and [`secret`].
pub fn objects(wanted: Wanted) -> Vec<Value> {
    let cluster = wanted.cluster;
    let mut all: Vec<Value> = guards::service_account(cluster).into_iter().collect();
    all.extend([config::config_map(cluster), network::peers(cluster), network::clients(cluster)]);
    all.extend(certificates::for_clients(cluster, wanted.authorities));
    all.extend(certificates::request(cluster));
    all.extend(network::policy(cluster, wanted.surroundings));
    all.extend(guards::disruption_budget(cluster, wanted.spare));
    for (rack, replicas) in wanted.racks {
        let name = ObjectName::new("StatefulSet", names::set(cluster, &rack.name));
        all.push(workload::stateful_set(cluster, rack, *replicas, wanted.live.get(&name)));
    }
    all.extend(guards::pod_monitor(cluster));
    for object in &mut all {
        hash::sign(object);
    }
    all
}

/// The Secret with the admin token, without the token: whoever creates it draws one.
pub fn token_secret(cluster: &KVCluster) -> Value {
    lasting_secret(cluster, &names::token_secret(cluster))
}

/// An empty Secret that is retained if the volumes are.
pub fn lasting_secret(cluster: &KVCluster, name: &str) -> Value {
    let mut secret = secret(cluster, name);
    if cluster.spec.storage.retention.when_deleted == Keep::Retain {
        // Argo CD prunes an object that has no owner, if it has the instance label.
        let unowned = json!({"ownerReferences": null, "labels": {names::INSTANCE: null}});
        metadata::merge(&mut secret["metadata"], &unowned);
    }
    secret
}

/// A Secret of the cluster, with nothing in it.
pub fn secret(cluster: &KVCluster, name: &str) -> Value {
    secret_with(cluster, name, &ObjectMetadata::default())
}

fn secret_with(cluster: &KVCluster, name: &str, extra: &ObjectMetadata) -> Value {
    let mut secret = bare_object(cluster, "v1", "Secret", name);
    secret["type"] = json!("Opaque");
    metadata::add(&mut secret, &[&cluster.spec.object_metadata, extra]);
    secret
}

/// The labels and annotations that the spec gives a PVC.
pub fn volume_metadata(cluster: &KVCluster) -> Value {
    let mut volume = json!({});
    metadata::add(&mut volume, &[&cluster.spec.storage.metadata]);
    volume
}

/// Name of the ConfigMap that pods should mount. Others of this cluster may go once no pod mounts
/// them.
pub fn config_map_name(cluster: &KVCluster) -> String {
    config::name(cluster)
}

/// Kinds that the operator makes; nothing of another kind is ever touched.
pub const KINDS: [(&str, &str); 10] = [
    ("v1", "ServiceAccount"),
    ("v1", "Secret"),
    ("v1", "ConfigMap"),
    ("v1", "Service"),
    ("networking.k8s.io/v1", "NetworkPolicy"),
    ("policy/v1", "PodDisruptionBudget"),
    ("apps/v1", "StatefulSet"),
    ("monitoring.coreos.com/v1", "PodMonitor"),
    ("cert-manager.io/v1", "Certificate"),
    ("v1", "PersistentVolumeClaim"),
];

/// Is it a kind that Kubernetes does not have by itself?
pub fn is_foreign(kind: &str) -> bool {
    ["PodMonitor", "Certificate"].contains(&kind)
}

fn object(cluster: &KVCluster, api_version: &str, kind: &str, name: &str) -> Value {
    let mut object = bare_object(cluster, api_version, kind, name);
    add_metadata(&mut object, &cluster.spec.object_metadata);
    object
}

fn bare_object(cluster: &KVCluster, api_version: &str, kind: &str, name: &str) -> Value {
    json!({
        "apiVersion": api_version,
        "kind": kind,
        "metadata": {
            "name": name,
            "namespace": cluster.metadata.namespace.as_deref().unwrap_or("default"),
            "labels": names::labels(cluster),
            "ownerReferences": [owner(cluster)],
        },
    })
}

/// Puts labels and annotations into an object or a template; `check` refuses those that the operator sets.
fn add_metadata(object: &mut Value, given: &ObjectMetadata) {
    for (part, entries) in [("labels", &given.labels), ("annotations", &given.annotations)] {
        for (name, value) in entries {
            object["metadata"][part][name] = json!(value);
        }
    }
}

/// The owner reference to the resource, by UID. It does not block the deletion of the resource: that
/// would take one right more where owner references are guarded.
pub fn owner<K: Resource<DynamicType = ()>>(resource: &K) -> Value {
    json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        "name": resource.meta().name.as_deref().unwrap_or_default(),
        "uid": resource.meta().uid.as_deref().unwrap_or_default(),
        "controller": true,
        "blockOwnerDeletion": false,
    })
}

#[cfg(test)]
mod tests;
