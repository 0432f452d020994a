//! Names, labels and ports that everything shares.
//!
//! Longest: a cluster has 40 characters, a rack 11, so a StatefulSet has at most 52: with the
//! revision hash that Kubernetes appends, 63 hold as the value of a label.

use serde_json::{Map, Value, json};

use crate::crd::{KVCluster, KVUser};

/// Label: the name of the `KVCluster`. The selector of everything.
pub const CLUSTER: &str = "kvasir.dev/cluster";
/// Label: the rack.
pub const RACK: &str = "kvasir.dev/rack";
/// Label of a pod: the data center. Selects the nodes that clients of one data center speak to.
pub const DATACENTER: &str = "kvasir.dev/datacenter";
/// Label of the pods that back a cluster up or restore it. They are clients of it, not nodes, so they do not have
/// [`CLUSTER`].
pub const JOB_OF: &str = "kvasir.dev/job-of";
/// Label of the Jobs that a `KVBackupSchedule` begins.
pub const SCHEDULE: &str = "kvasir.dev/backup-schedule";
/// Label of the Secrets of a `KVUser`: its name.
pub const USER: &str = "kvasir.dev/user";
/// Label of everything that the operator creates.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// Label of the objects that have an owner: the name of the `KVCluster`.
pub const INSTANCE: &str = "app.kubernetes.io/instance";
/// Annotation of a Secret or PVC: the keys of the labels and annotations that came from the spec.
pub const ADDED_METADATA: &str = "kvasir.dev/added-metadata";
/// Annotation of a pod, or of a Job: hash of what a person asked for in its template.
pub const INPUTS: &str = "kvasir.dev/inputs";
/// Annotation of a template and of the pods that are made from it: when `kubectl rollout restart` was last called.
pub const RESTARTED: &str = "kubectl.kubernetes.io/restartedAt";
/// Annotation of every object: hash of itself as it was rendered.
pub const RENDERED: &str = "kvasir.dev/rendered";
/// Label value `app.kubernetes.io/name` of the operator's own pods.
pub const OPERATOR: &str = "kvasir-operator";
/// The field manager of everything that is applied.
pub const MANAGER: &str = "kvasir-operator";

/// Port of the client API.
pub const HTTP: u16 = 8098;
/// Port of Redis clients.
pub const REDIS: u16 = 6379;
/// Port between nodes.
pub const PEER: u16 = 8099;
/// Port of the admin API.
pub const ADMIN: u16 = 9098;

/// Name of the container of the node.
pub const CONTAINER: &str = "kvasir";
/// Volume with the certificates of the nodes.
pub const TLS: &str = "kvasir-tls";
/// Volume with the access file.
pub const ACCESS: &str = "kvasir-access";
/// Name of the claim template, the first part of every claim's name.
pub const DATA: &str = "data";

/// The name of the `KVCluster`: that of its client Service, budget and policy too.
pub fn cluster(cluster: &KVCluster) -> &str {
    cluster.metadata.name.as_deref().unwrap_or_default()
}

/// The StatefulSet of a rack.
pub fn set(owner: &KVCluster, rack: &str) -> String {
    format!("{}-{rack}", cluster(owner))
}

pub fn pod(owner: &KVCluster, rack: &str, ordinal: i32) -> String {
    format!("{}-{ordinal}", set(owner, rack))
}

/// The claim of a pod.
pub fn volume(pod: &str) -> String {
    format!("{DATA}-{pod}")
}

/// The headless Service that gives every pod a name.
pub fn peers(owner: &KVCluster) -> String {
    format!("{}-peers", cluster(owner))
}

/// The Secret with the admin token.
pub fn token_secret(owner: &KVCluster) -> String {
    format!("{}-admin", cluster(owner))
}

/// The Secret with the access file that the nodes mount.
pub fn access(owner: &KVCluster) -> String {
    format!("{}-generated-access", cluster(owner))
}

/// The Secret that a user's applications mount.
pub fn connection(user: &KVUser) -> String {
    let name = user.metadata.name.as_deref().unwrap_or_default();
    user.spec.secret_name.clone().unwrap_or_else(|| format!("{name}-kvasir"))
}

/// The Secret with a user's tokens. No pod mounts it.
pub fn user_tokens(user: &KVUser) -> String {
    format!("{}-kvasir-tokens", user.metadata.name.as_deref().unwrap_or_default())
}

/// The DNS name of the client Service.
pub fn service_host(owner: &KVCluster) -> String {
    format!("{}.{}.svc", cluster(owner), owner.metadata.namespace.as_deref().unwrap_or("default"))
}

/// The URL of the HTTP API.
pub fn url(owner: &KVCluster) -> String {
    let scheme = if owner.serves_tls() { "https" } else { "http" };
    format!("{scheme}://{}:{HTTP}", service_host(owner))
}

/// The DNS name of a node's pod.
pub fn pod_host(owner: &KVCluster, pod: &str) -> String {
    format!(
        "{pod}.{}.{}.svc",
        peers(owner),
        owner.metadata.namespace.as_deref().unwrap_or("default")
    )
}

/// The Job that restores a backup into the cluster.
pub fn restore(owner: &KVCluster) -> String {
    format!("{}-restore", cluster(owner))
}

/// The Job of a `KVBackup`, or the CronJob of a `KVBackupSchedule`.
pub fn backup(name: &str) -> String {
    format!("{name}-backup")
}

/// The Secret with what the nodes show and believe.
pub fn certificates(owner: &KVCluster) -> String {
    format!("{}-tls", cluster(owner))
}

/// The Secret with the authority that issues them. No pod mounts it.
pub fn authority(owner: &KVCluster) -> String {
    format!("{}-authority", cluster(owner))
}

/// The Secret that cert-manager keeps for the cluster. No pod mounts it.
pub fn issued(owner: &KVCluster) -> String {
    format!("{}-issued", cluster(owner))
}

/// The ConfigMap with the authorities that clients believe.
pub fn authorities(owner: &KVCluster) -> String {
    format!("{}-ca", cluster(owner))
}

/// Key of the token in the Secret, and the file that it is mounted as.
pub const TOKEN: &str = "token";

/// Labels of every object.
pub fn labels(owner: &KVCluster) -> Map<String, Value> {
    let labels = json!({
        CLUSTER: cluster(owner),
        "app.kubernetes.io/name": "kvasir",
        INSTANCE: cluster(owner),
        MANAGED_BY: OPERATOR,
    });
    match labels {
        Value::Object(labels) => labels,
        _ => Map::new(),
    }
}

/// Labels that select the pods of the cluster.
pub fn selector(owner: &KVCluster) -> Value {
    json!({CLUSTER: cluster(owner)})
}

/// The same as text, as `status.selector` has it.
pub fn selector_text(owner: &KVCluster) -> String {
    format!("{CLUSTER}={}", cluster(owner))
}
