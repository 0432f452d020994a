//! Renders a spec into Kubernetes objects, purely and deterministically.
//!
//! Objects are JSON values, because server-side apply must send exactly the intended fields, and a
//! typed struct would add others. Every object has the labels of [`names`], an owner reference to
//! the `KVCluster` (PVCs only if they are deleted with it), and a hash of its contents, with which
//! [`compare`] detects changes.

mod auxiliary;
mod certificates;
pub mod check;
pub mod compare;
mod config;
mod datacenters;
mod hash;
pub mod jobs;
pub mod metadata;
pub mod names;
mod network;
mod overlay;
pub mod racks;
pub mod settings;
pub mod user;
mod workload;

use std::collections::BTreeMap;

use kube::Resource;
use serde_json::{Value, json};

pub use auxiliary::Budget;
pub use certificates::{CA_FILE, certificate_names};
pub use datacenters::datacenter_of;
pub use hash::inputs;
pub use workload::{bare_stateful_set, live_template, peer_address, unchanged_but_for};

use crate::crd::{KVCluster, Keep, ObjectMetadata, Rack};
use crate::snapshot::{ObjectName, OperatorEnv};

#[derive(Debug, Clone, Copy)]
pub struct Desired<'a> {
    pub cluster: &'a KVCluster,
    /// The racks that have a StatefulSet, each with the replica count that the planner chose.
    pub racks: &'a [(Rack, i32)],
    /// Pod templates to use instead of those that the spec describes, by rack.
    pub templates: &'a BTreeMap<String, Value>,
    pub budget: Budget,
    /// The only data center to which the client Service routes, if it is limited.
    pub client_datacenter: Option<&'a str>,
    /// The existing objects. A StatefulSet keeps its original claim template, which is immutable.
    pub live: &'a BTreeMap<ObjectName, Value>,
    /// The CA certificates with which clients verify the nodes.
    pub authorities: Option<&'a str>,
    pub env: &'a OperatorEnv,
}

/// Renders all desired objects except Secrets, in the order of their creation.
pub fn objects(desired: Desired) -> Vec<Value> {
    let cluster = desired.cluster;
    let mut all: Vec<Value> = auxiliary::service_account(cluster).into_iter().collect();
    all.extend([
        config::config_map(cluster),
        network::peer_service(cluster),
        network::client_service(cluster, desired.client_datacenter),
    ]);
    all.extend(datacenters::services(cluster));
    all.extend(config::stopped_host(cluster));
    all.extend(certificates::ca_config_map(cluster, desired.authorities));
    all.extend(certificates::cert_manager_certificate(cluster));
    all.extend(network::policy(cluster, desired.env));
    all.extend(auxiliary::disruption_budget(cluster, desired.budget));
    for (rack, replicas) in desired.racks {
        let name = ObjectName::new("StatefulSet", names::stateful_set(cluster, &rack.name));
        let mut set = workload::stateful_set(cluster, rack, *replicas, desired.live.get(&name));
        if let Some(template) = desired.templates.get(&rack.name) {
            set["spec"]["template"] = template.clone();
        }
        all.push(set);
    }
    all.extend(auxiliary::pod_monitor(cluster));
    for object in &mut all {
        hash::annotate(object);
    }
    all
}

/// Renders only the PodDisruptionBudget, as [`objects`] does. The rest of the spec may be invalid.
pub fn disruption_budget(cluster: &KVCluster, budget: Budget) -> Option<Value> {
    let mut object = auxiliary::disruption_budget(cluster, budget)?;
    hash::annotate(&mut object);
    Some(object)
}

/// Renders the admin token's Secret, without the token, which is generated on creation.
pub fn token_secret(cluster: &KVCluster) -> Value {
    retained_secret(cluster, &names::token_secret(cluster))
}

/// Renders an empty Secret that is retained if the volumes are.
pub fn retained_secret(cluster: &KVCluster, name: &str) -> Value {
    match cluster.spec.storage.retention.when_deleted {
        Keep::Retain => unowned_secret(cluster, name),
        Keep::Delete => secret(cluster, name),
    }
}

pub fn unowned_secret(cluster: &KVCluster, name: &str) -> Value {
    let mut secret = secret(cluster, name);
    // Drop the instance label too, or Argo CD would prune the Secret once it has no owner.
    let unowned = json!({"ownerReferences": null, "labels": {names::INSTANCE: null}});
    metadata::merge(&mut secret["metadata"], &unowned);
    secret
}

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

/// Returns the name of the ConfigMap that new pods mount.
pub fn config_map_name(cluster: &KVCluster) -> String {
    config::name(cluster)
}

/// The kinds that make up a cluster. Only these can be applied or pruned generically.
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

/// The kinds whose objects are deleted once they are obsolete.
pub const PRUNABLE_KINDS: [&str; 6] =
    ["ConfigMap", "Service", "NetworkPolicy", "PodDisruptionBudget", "PodMonitor", "Certificate"];

/// Whether the kind comes from a third-party CRD.
pub fn is_custom_kind(kind: &str) -> bool {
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
            "namespace": names::namespace(cluster),
            "labels": names::labels(cluster),
            "ownerReferences": [owner_reference(cluster)],
        },
    })
}

/// Adds labels and annotations to an object or template. [`check`] has rejected reserved keys.
fn add_metadata(object: &mut Value, extra: &ObjectMetadata) {
    for (section, entries) in [("labels", &extra.labels), ("annotations", &extra.annotations)] {
        for (name, value) in entries {
            object["metadata"][section][name] = json!(value);
        }
    }
}

/// Returns an owner reference to the resource. It does not set `blockOwnerDeletion`, which needs an
/// extra permission on clusters that restrict owner references.
pub fn owner_reference<K: Resource<DynamicType = ()>>(resource: &K) -> Value {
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
