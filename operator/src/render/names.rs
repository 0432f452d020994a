//! Shared names, labels and ports.
//!
//! A cluster's name has at most 40 characters and a rack's 11, so a StatefulSet's has at most 52.
//! With the revision hash that Kubernetes appends, it fits the 63 characters of a label value.

use serde_json::{Map, Value, json};

use crate::crd::{KVCluster, KVUser};

/// Label with the name of the `KVCluster`. Every selector uses it.
pub const CLUSTER: &str = "kvasir.dev/cluster";
/// Label with the rack's name.
pub const RACK: &str = "kvasir.dev/rack";
/// Pod label with the data center, so that clients can select nearby nodes.
pub const DATACENTER: &str = "kvasir.dev/datacenter";
/// Label with the cluster's name on backup and restore pods, which must not match [`CLUSTER`].
pub const JOB_OF: &str = "kvasir.dev/job-of";
/// Label of the Jobs that a `KVBackupSchedule` starts.
pub const SCHEDULE: &str = "kvasir.dev/backup-schedule";
/// Label with the `KVUser`'s name on its Secrets.
pub const USER: &str = "kvasir.dev/user";
/// Label of everything that the operator creates.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// Label with the `KVCluster`'s name on objects that have an owner.
pub const INSTANCE: &str = "app.kubernetes.io/instance";
/// Annotation of a Secret or PVC: the keys of the labels and annotations that came from the spec.
pub const ADDED_METADATA: &str = "kvasir.dev/added-metadata";
/// Annotation of a pod or Job: the hash of the spec fields that it was created from.
pub const INPUTS: &str = "kvasir.dev/inputs";
/// Annotation of a pod template and its pods: the time of the last `kubectl rollout restart`.
pub const RESTARTED: &str = "kubectl.kubernetes.io/restartedAt";
/// Annotation of every object: the hash of its rendered form.
pub const RENDERED: &str = "kvasir.dev/rendered";
/// Annotations of a PVC: the cluster and the node whose data it holds.
pub const CLUSTER_ID: &str = "kvasir.dev/cluster-id";
pub const NODE_ID: &str = "kvasir.dev/node-id";
/// Annotation of a PVC: `status.protection` as JSON.
pub const PROTECTION: &str = "kvasir.dev/protection";
/// Annotation of a `KVCluster` with which an administrator confirms that locked data is opened.
pub const OPEN: &str = "kvasir.dev/open";
/// Annotation of a `KVCluster` with which an administrator confirms the removal of copies or sites.
pub const REMOVE_COPIES: &str = "kvasir.dev/remove-copies";
/// Annotation of a `KVCluster` with which an administrator gives up the replicas of some members.
pub const ACCEPT_LOSS: &str = "kvasir.dev/accept-loss";
/// Annotation of a `KVCluster` with which an administrator recovers it from a lost majority.
pub const RECOVER: &str = "kvasir.dev/recover";
/// The value of `app.kubernetes.io/name` on the operator's own pods.
pub const OPERATOR: &str = "kvasir-operator";
/// The field manager of everything that is applied.
pub const MANAGER: &str = "kvasir-operator";

/// Port of the client API.
pub const HTTP: u16 = 8098;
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
/// Name of the claim template, which prefixes every PVC's name.
pub const DATA: &str = "data";

/// The name of the `KVCluster`. Its client Service, PodDisruptionBudget and NetworkPolicy share it.
pub fn cluster(cluster: &KVCluster) -> &str {
    cluster.metadata.name.as_deref().unwrap_or_default()
}

pub fn namespace(cluster: &KVCluster) -> &str {
    cluster.metadata.namespace.as_deref().unwrap_or("default")
}

/// The start of a command that a condition prints. In another namespace, the same names may belong
/// to another cluster.
pub fn kubectl(cluster: &KVCluster, verb: &str) -> String {
    format!("kubectl {verb} -n {}", namespace(cluster))
}

/// The command that starts a pod on an empty volume.
pub fn delete_volume_command(cluster: &KVCluster, pod: &str) -> String {
    delete_volumes_command(cluster, &[pod])
}

pub fn delete_volumes_command(cluster: &KVCluster, pods: &[&str]) -> String {
    let objects = Vec::from_iter(pods.iter().map(|pod| format!("pvc/{} pod/{pod}", volume(pod))));
    format!("{} {}", kubectl(cluster, "delete"), objects.join(" "))
}

/// The KVUser, and its connection Secret, that a cluster without `spec.access` gets.
pub fn first_user(owner: &KVCluster) -> String {
    format!("{}-app", cluster(owner))
}

pub fn stateful_set(owner: &KVCluster, rack: &str) -> String {
    format!("{}-{rack}", cluster(owner))
}

pub fn pod(owner: &KVCluster, rack: &str, ordinal: i32) -> String {
    format!("{}-{ordinal}", stateful_set(owner, rack))
}

/// The PVC of a pod.
pub fn volume(pod: &str) -> String {
    format!("{DATA}-{pod}")
}

/// The headless Service that gives every pod a name.
pub fn peers(owner: &KVCluster) -> String {
    format!("{}-peers", cluster(owner))
}

/// The ConfigMap that names the host of `spec.stoppedPod`, under the key [`STOPPED_HOST`].
pub fn stopped(owner: &KVCluster) -> String {
    format!("{}-stopped", cluster(owner))
}

pub const STOPPED_HOST: &str = "host";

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
    format!("{}.{}.svc", cluster(owner), namespace(owner))
}

pub fn url(owner: &KVCluster) -> String {
    let scheme = if owner.serves_tls() { "https" } else { "http" };
    format!("{scheme}://{}:{HTTP}", service_host(owner))
}

pub fn pod_host(owner: &KVCluster, pod: &str) -> String {
    format!("{pod}.{}.{}.svc", peers(owner), namespace(owner))
}

/// The Job that restores a backup into the cluster.
pub fn restore(owner: &KVCluster) -> String {
    format!("{}-restore", cluster(owner))
}

/// The Job of a `KVBackup`, or the CronJob of a `KVBackupSchedule`.
pub fn backup(name: &str) -> String {
    format!("{name}-backup")
}

/// The Secret with the nodes' certificate and the CAs that they trust.
pub fn tls_secret(owner: &KVCluster) -> String {
    format!("{}-tls", cluster(owner))
}

/// The Secret with the CA that issues the nodes' certificate. No pod mounts it.
pub fn ca_secret(owner: &KVCluster) -> String {
    format!("{}-authority", cluster(owner))
}

/// The Secret into which cert-manager issues the certificate. No pod mounts it.
pub fn issued_secret(owner: &KVCluster) -> String {
    format!("{}-issued", cluster(owner))
}

/// The ConfigMap with the CAs that clients trust.
pub fn ca_config_map(owner: &KVCluster) -> String {
    format!("{}-ca", cluster(owner))
}

/// Key of the token in the Secret, and the file that it is mounted as.
pub const TOKEN: &str = "token";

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

pub fn selector(owner: &KVCluster) -> Value {
    json!({CLUSTER: cluster(owner)})
}

/// The pod selector as a string, for `status.selector`.
pub fn selector_text(owner: &KVCluster) -> String {
    format!("{CLUSTER}={}", cluster(owner))
}

/// Says what to do if an object, given as its kind and name, belongs to another owner.
pub fn remedy_for_taken(object: &str) -> &'static str {
    match object.split(' ').next() {
        Some("ServiceAccount") => {
            "no pods are added or changed until you remove it, or name an account in \
             spec.serviceAccountName"
        }
        Some("KVUser") => "remove it, or set spec.access to {} and create your own users",
        _ => "remove it or choose another name",
    }
}
