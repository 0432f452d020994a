//! The custom resources of `kvasir.dev/v1alpha1`.
//!
//! `crdgen` generates the CustomResourceDefinitions in `crds/` from these structs, and a test
//! checks that they match. Validation uses schema bounds and CEL rules whose messages explain the
//! fix, so the API server rejects invalid resources without a webhook. Defaults are in the schema
//! too, so `kubectl get -o yaml` shows the effective values.
//!
//! Invariants: a field exists only if it is implemented. Every list and string is bounded, or the
//! API server would reject the rules as too expensive. Free-form fields (`config`, `podTemplate`)
//! are stored as given, and validated by [`crate::render`] instead.
//!
//! New versions add fields, so avoid exhaustive struct literals. Each struct has a `Default` with
//! the API server's defaults and empty required fields, except [`Operation`], which has a
//! constructor:
//!
//! ```
//! use kvasir_operator::crd::{KVUser, KVUserSpec};
//!
//! let user = KVUser::new("shop", KVUserSpec { cluster: "demo".into(), ..Default::default() });
//! assert_eq!(user.spec.token.overlap_seconds, 86_400);
//! ```

mod backup;
mod bucket;
mod destination;
mod objects;
mod placement;
mod pods;
mod protection;
mod repair;
mod restore;
mod rollout;
mod schedule;
mod schema;
mod security;
mod status;
mod storage;
mod user;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSON, JSONSchemaProps, JSONSchemaPropsOrArray,
};
use kube::{CustomResource, CustomResourceExt, KubeSchema};
use serde::{Deserialize, Serialize};

pub use backup::{KVBackup, KVBackupSpec, KVBackupStatus, RunPhase};
pub use bucket::{
    BucketAtomic, BucketDurability, BucketMode, BucketSettings, KVBucket, KVBucketSpec,
    KVBucketStatus,
};
pub use destination::{Destination, S3Destination, VolumeDestination};
pub use objects::{ClientService, DisruptionBudget, ObjectMetadata, ServiceType};
pub use placement::{
    DEFAULT_RACK, DatacenterFactor, Rack, RackStorage, Replication, Ring, Topology, USUAL_WEIGHT,
};
pub use pods::{
    FreeForm, JobResources, Jobs, Monitoring, NetworkPolicySpec, PullPolicy, Resources, SecretName,
    UpdateStrategy, UpdateType,
};
pub use protection::Protection;
pub use repair::RepairSpec;
pub use restore::{RestoreFrom, RestoreStatus};
pub use rollout::{RolloutStatus, Trial, TrialRefusal, WorkingTemplate};
pub use schedule::{
    BackupFailure, BackupMade, KVBackupSchedule, KVBackupScheduleSpec, KVBackupScheduleStatus,
};
pub use security::{
    AccessMode, AccessSpec, AccessState, IssuerRef, TlsLevel, TlsLevels, TlsSpec, TlsState,
};
pub use status::{
    KVClusterStatus, LossStatus, NodeState, NodeStatus, Operation, OperationStep, OperationType,
    RemovalStatus, RepairRecord, RingStatus, condition,
};
pub use storage::{Keep, Retention, Storage};
pub use user::{Grant, KVUser, KVUserSpec, KVUserStatus, Permission, TokenSource, TokenSpec};

/// Desired state of a Kvasir cluster. Each node is a pod, and each rack a StatefulSet.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "kvasir.dev",
    version = "v1alpha1",
    kind = "KVCluster",
    plural = "kvclusters",
    shortname = "kvc",
    category = "all",
    namespaced,
    cel,
    status = "KVClusterStatus",
    derive = "PartialEq",
    doc = "A cluster of Kvasir, a Dynamo-style key-value store, managed by the Kvasir operator.",
    scale(
        spec_replicas_path = ".spec.nodes",
        status_replicas_path = ".status.nodes",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Nodes", type_ = "integer", json_path = ".spec.nodes", description = "Desired number of nodes"),
    printcolumn(name = "Ready", type_ = "integer", json_path = ".status.readyNodes", description = "Number of ready nodes"),
    printcolumn(name = "Available", type_ = "string", json_path = r#".status.conditions[?(@.type=="Available")].status"#),
    printcolumn(name = "Progressing", type_ = "string", json_path = r#".status.conditions[?(@.type=="Progressing")].status"#),
    printcolumn(name = "Degraded", type_ = "string", json_path = r#".status.conditions[?(@.type=="Degraded")].status"#),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Access", type_ = "string", json_path = ".status.access.mode", description = "Whether clients need credentials"),
    printcolumn(name = "Copies", type_ = "string", json_path = ".status.ring.factors", description = "Current replication factors"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase", priority = 1),
    printcolumn(name = "Epoch", type_ = "integer", json_path = ".status.ring.epoch", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 40")
        .message("metadata.name must be at most 40 characters long: pod names and labels are derived \
             from it"),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')")
        .message("metadata.name must start with a letter and contain only a-z, 0-9 and -: Services \
             are named after it"),
    validation = Rule::new(concat!(
        "quantity(string(self.spec.storage.size)).compareTo(quantity(string(oldSelf.spec.storage.size))) >= 0",
        " || (has(self.status) && has(self.status.volumeSize) && ",
        "quantity(string(self.spec.storage.size)).compareTo(quantity(string(self.status.volumeSize))) >= 0)"
    ))
        .message("storage.size must not be less than status.volumeSize: volumes cannot shrink; to move \
             to smaller ones, replace the racks with new ones that have their own storage.size"),
    validation = Rule::new(concat!(
        "!has(self.spec.restoreFrom) || has(oldSelf.spec.restoreFrom) || ",
        "!has(oldSelf.status) || !has(oldSelf.status.clusterID)"
    ))
        .message("restoreFrom cannot be added after the cluster is formed: restore into a new KVCluster"),
    validation = Rule::new(concat!(
        "!has(self.spec.restoreFrom) || !has(oldSelf.spec.restoreFrom) || !has(oldSelf.status) || ",
        "!has(oldSelf.status.restore) || oldSelf.status.restore.phase != 'Succeeded' || ",
        "self.spec.restoreFrom == oldSelf.spec.restoreFrom"
    ))
        .message("restoreFrom cannot change after a successful restore: keep or remove it; to restore \
             another backup, create a new KVCluster"),
    validation = Rule::new(concat!(
        "has(oldSelf.spec.tls) || !has(oldSelf.status) || !has(oldSelf.status.tls) || ",
        "!has(self.spec.tls) || !has(self.spec.tls.secretName)"
    ))
        .message("nodes with certificates from different CAs would reject each other: set tls.peers to \
             Prefer first, wait until status.tls shows it, then set tls.secretName")
)]
#[x_kube(validation = Rule::new("self.nodes >= self.replication.factors.map(f, f.factor).sum()")
    .message("nodes must be at least the sum of the replication factors: raise nodes, or lower a factor"))]
#[x_kube(validation = Rule::new(concat!(
        "size(self.topology.racks) == 0 ? size(self.replication.factors) == 1 : ",
        "self.replication.factors.all(f, self.topology.racks.exists(r, r.datacenter == f.datacenter))"
    ))
    .message("every data center in replication.factors needs a rack in topology.racks; without racks, \
         only one data center is allowed"))]
#[x_kube(validation = Rule::new(
        "self.topology.racks.all(r, r.witness != self.replication.factors.exists(f, f.datacenter == r.datacenter))")
    .message("every rack's data center must be listed in replication.factors, except that of a rack \
         with witness: true, which must not be"))]
#[x_kube(validation = Rule::new(
        "!self.unauthenticated || !has(self.clientService.redis) || !self.clientService.redis")
    .message("the Redis port requires access control, or anyone who reaches it could read and write \
         all data: remove unauthenticated, or set clientService.redis to false"))]
#[x_kube(validation = Rule::new("!has(oldSelf.access) || has(self.access) || self.unauthenticated")
    .message("removing access would let anyone read and write all data: keep it, or confirm with \
              unauthenticated: true"))]
#[x_kube(validation = Rule::new("!has(self.access) || !self.unauthenticated")
    .message("access cannot be combined with unauthenticated: true: remove one of them"))]
#[x_kube(validation = Rule::new("!has(oldSelf.tls) || has(oldSelf.tls.secretName) || has(self.tls)")
    .message("tls cannot be removed, because nodes with and without certificates would reject each \
         other: set tls.peers and tls.clients to Off instead"))]
#[x_kube(validation = Rule::new(concat!(
        "!has(oldSelf.tls) || has(oldSelf.tls.secretName) || !has(self.tls) || !has(self.tls.secretName) || ",
        "(has(oldSelf.tls.peers) && oldSelf.tls.peers != 'Require')"
    ))
    .message("nodes with certificates from different CAs would reject each other: set tls.peers to \
         Prefer first, wait until status.tls shows it, then set tls.secretName"))]
#[serde(rename_all = "camelCase")]
pub struct KVClusterSpec {
    /// Total number of Kvasir nodes across all racks, 1 to 512; `kubectl scale` sets this field. A
    /// new node receives its share of the data. A removed node first transfers its data to the
    /// others. Removing the field resets it to the default.
    #[serde(default = "pods::default_nodes")]
    #[schemars(range(min = 1, max = 512))]
    pub nodes: i32,

    /// Name of the cluster, stored on its volumes to detect mix-ups. Immutable.
    #[schemars(length(min = 1, max = 63), pattern("^[a-zA-Z0-9]([-_.a-zA-Z0-9]*[a-zA-Z0-9])?$"))]
    #[x_kube(validation = Rule::new("self == oldSelf")
        .message("clusterName cannot change: it is stored in the cluster document; create another \
             KVCluster"))]
    pub cluster_name: String,

    /// Container image of the nodes, with a tag or digest. Changing it starts a rolling restart.
    #[schemars(length(min = 1, max = 512), pattern(r"^[^\s]+$"))]
    pub image: String,

    /// Pull policy for the node image.
    #[serde(default)]
    pub image_pull_policy: PullPolicy,

    /// Secrets in the same namespace for pulling the image.
    #[serde(default)]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub image_pull_secrets: Vec<SecretName>,

    /// Replication factors and default consistency levels. Both change while the cluster serves.
    #[serde(default)]
    pub replication: Replication,

    /// Partitioning of the hash ring. Immutable.
    #[serde(default)]
    pub ring: Ring,

    /// Racks, and the placement of pods on Kubernetes nodes.
    #[serde(default)]
    pub topology: Topology,

    /// Persistent volume of each node.
    pub storage: Storage,

    /// CPU and memory of the node container.
    #[serde(default)]
    pub resources: Resources,

    /// Node settings by section, as `kvasir config example` prints them. The operator checks them,
    /// and restarts no pod for an invalid one. If the image is newer than the operator, or its
    /// version is not known yet, they are tried on one pod instead.
    #[serde(default)]
    #[schemars(schema_with = "schema::free_form")]
    pub config: FreeForm,

    /// Additions to the pod template: `metadata.labels`, `metadata.annotations` and `spec`. List
    /// items are merged by name. Fields that the operator reserves cannot be overridden.
    #[serde(default)]
    #[schemars(schema_with = "schema::free_form")]
    pub pod_template: FreeForm,

    /// Run the nodes as user and group 65532. Disable this on platforms that assign user IDs, such
    /// as OpenShift.
    #[serde(default = "pods::yes")]
    pub fixed_user: bool,

    /// Labels and annotations for all objects created for the cluster, except PVCs, which have
    /// `storage.metadata`. Changing them starts a rolling restart.
    #[serde(default)]
    pub object_metadata: ObjectMetadata,

    /// ServiceAccount of the pods, in the same namespace. By default the operator creates one
    /// without permissions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub service_account_name: Option<String>,

    /// The Service that clients use.
    #[serde(default)]
    pub client_service: ClientService,

    /// How pods are replaced when their template changes, and after `kubectl rollout restart` of a
    /// StatefulSet.
    #[serde(default)]
    pub update_strategy: UpdateStrategy,

    /// The PodDisruptionBudget, which limits evictions such as those of `kubectl drain`.
    #[serde(default)]
    pub disruption_budget: DisruptionBudget,

    /// Seconds allowed for a node to shut down: it stops accepting requests, finishes those in
    /// flight and closes its store.
    #[serde(default = "pods::default_grace")]
    #[schemars(range(min = 5, max = 3600))]
    pub termination_grace_period_seconds: i64,

    /// Schedule of full anti-entropy repairs, and automatic replacement of lost nodes.
    #[serde(default)]
    pub repair: RepairSpec,

    /// Prometheus monitoring of the nodes.
    #[serde(default)]
    pub monitoring: Monitoring,

    /// NetworkPolicy for the nodes. Effective only if the network plugin enforces it.
    #[serde(default)]
    pub network_policy: NetworkPolicySpec,

    /// TLS for client connections and mutual TLS between nodes. If unset, a cluster that was
    /// created locked requires both, and any other uses plaintext.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsSpec>,

    /// Require credentials: those of the cluster's KVUsers, and of an optional access file. If
    /// unset, a cluster that was created locked requires them too, and gets the KVUser `NAME-app`.
    /// In any other, every client can read and write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessSpec>,
    /// Open the cluster to every client. Without this, a new cluster is locked, and a locked one
    /// stays so.
    #[serde(default)]
    pub unauthenticated: bool,
    /// Resources and placement of the pods that back up and restore the cluster.
    #[serde(default)]
    pub jobs: Jobs,
    /// Changing this number starts a rolling restart; `kubectl kvasir restart` increments it.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub restart_revision: i32,
    /// Keeps the feature level from rising above this, so that `image` can be rolled back.
    /// Changing or removing it starts a rolling restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 8, max = 255))]
    pub feature_level_max: Option<i32>,

    /// Backup to restore into a new cluster. The restore runs once; until it succeeds, clients get
    /// a retryable error. Removing the field abandons the restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_from: Option<RestoreFrom>,

    /// Stop all nodes and keep their volumes. When set back to false, the nodes restart with their
    /// data.
    #[serde(default)]
    pub hibernated: bool,

    /// Name of a pod whose node is to stop while its volume stays mounted, so that `kvasir recover`
    /// can be run in it. Remove the field to start the node again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub stopped_pod: Option<String>,

    /// Pause reconciliation. The operator still updates the status and the users, so that access
    /// can be revoked, and keeps protecting the data: it retains volumes, adjusts the disruption
    /// budget, and withdraws an untried pod template. It makes no other changes.
    #[serde(default)]
    pub paused: bool,
}

impl Default for KVClusterSpec {
    fn default() -> Self {
        Self {
            nodes: pods::default_nodes(),
            cluster_name: String::new(),
            image: String::new(),
            image_pull_policy: PullPolicy::default(),
            image_pull_secrets: Vec::new(),
            replication: Replication::default(),
            ring: Ring::default(),
            topology: Topology::default(),
            storage: Storage::default(),
            resources: Resources::default(),
            config: FreeForm::default(),
            pod_template: FreeForm::default(),
            fixed_user: pods::yes(),
            object_metadata: ObjectMetadata::default(),
            service_account_name: None,
            client_service: ClientService::default(),
            update_strategy: UpdateStrategy::default(),
            disruption_budget: DisruptionBudget::default(),
            termination_grace_period_seconds: pods::default_grace(),
            repair: RepairSpec::default(),
            monitoring: Monitoring::default(),
            network_policy: NetworkPolicySpec::default(),
            tls: None,
            access: None,
            unauthenticated: false,
            jobs: Jobs::default(),
            restart_revision: 0,
            feature_level_max: None,
            restore_from: None,
            hibernated: false,
            stopped_pod: None,
            paused: false,
        }
    }
}

/// Returns all CustomResourceDefinitions. No field is nullable, because the rules use `has()`,
/// which is true for null.
pub fn crds() -> Vec<CustomResourceDefinition> {
    let mut all = vec![
        KVCluster::crd(),
        KVBackup::crd(),
        KVBackupSchedule::crd(),
        KVUser::crd(),
        KVBucket::crd(),
    ];
    for version in all.iter_mut().flat_map(|crd| &mut crd.spec.versions) {
        let root = version.schema.as_mut().and_then(|schema| schema.open_api_v3_schema.as_mut());
        if let Some(root) = root {
            remove_nullable(root);
            // `helm --wait` and Flux treat a resource without a status as ready.
            if let Some(status) = root.properties.as_mut().and_then(|all| all.get_mut("status")) {
                status.default = Some(JSON(serde_json::json!({"observedGeneration": -1})));
            }
        }
    }
    all
}

fn remove_nullable(schema: &mut JSONSchemaProps) {
    schema.nullable = None;
    for inner in schema.properties.iter_mut().flat_map(|properties| properties.values_mut()) {
        remove_nullable(inner);
    }
    if let Some(JSONSchemaPropsOrArray::Schema(items)) = &mut schema.items {
        remove_nullable(items);
    }
}

/// Returns the name and contents of each file in `crds/`.
pub fn files() -> Result<Vec<(String, String)>, serde_yaml::ser::Error> {
    let file = |crd: CustomResourceDefinition| {
        let body = serde_yaml::to_string(&crd)?;
        let head = "# Written by `cargo run -p kvasir-operator --bin crdgen`; do not edit.";
        let name = crd.metadata.name.unwrap_or_default();
        Ok((format!("{name}.yaml"), format!("{head}\n{}\n", body.trim_end())))
    };
    crds().into_iter().map(file).collect()
}

#[cfg(test)]
mod tests;
