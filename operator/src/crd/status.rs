//! The status of a `KVCluster`: counts, the ring, one row per node, the operation in progress (the
//! *journal*), and conditions.
//!
//! Programs rely on the conditions, and `phase` is a human-readable summary. The whole status is
//! computed from one snapshot, and so reflects one `metadata.generation`.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AccessState, Protection, RestoreStatus, RolloutStatus, TlsState, schema};

pub mod condition {
    /// All desired nodes are ready, no change is in progress, and a node may be stopped.
    pub const READY: &str = "Ready";
    /// All data can be read and written at the default consistency levels.
    pub const AVAILABLE: &str = "Available";
    /// A change is in progress.
    pub const PROGRESSING: &str = "Progressing";
    /// The cluster has a fault, but may still serve requests.
    pub const DEGRADED: &str = "Degraded";
    /// The cluster has been formed. Never reset, so that a cluster is never formed twice.
    pub const INITIALIZED: &str = "Initialized";
    /// The spec is valid. If the operator rejects the spec, it only protects the data. If it
    /// rejects a setting, or the API server one rendered object, the rest is still reconciled.
    pub const VALID: &str = "Valid";
    /// `spec.paused` is true.
    pub const PAUSED: &str = "Paused";
    /// Partitions are moving, or some members own none yet.
    pub const REBALANCE_PENDING: &str = "RebalancePending";
    /// The last full repair is older than `spec.repair.overdueAfterSeconds`.
    pub const REPAIR_OVERDUE: &str = "RepairOverdue";
    /// `KVBackupSchedule`: no backup has succeeded within the expected time.
    pub const BACKUP_OVERDUE: &str = "BackupOverdue";
    /// The resource cannot become ready until a person acts. Helm and Flux report it as failed.
    pub const STALLED: &str = "Stalled";
    /// Access was revoked, but a running node may still grant it.
    pub const REVOCATION_PENDING: &str = "RevocationPending";
    /// A node may be stopped now, by the rules of `kvasir status --wait`.
    pub const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";
    /// Data can be read or written without credentials.
    pub const OPEN: &str = "Open";
    /// Each key has one copy, and is lost with its volume.
    pub const SINGLE_COPY: &str = "SingleCopy";
    /// The condition types of a `KVCluster`, in the order in which the status lists them.
    pub const ALL: [&str; 14] = [
        READY,
        AVAILABLE,
        PROGRESSING,
        DEGRADED,
        INITIALIZED,
        VALID,
        PAUSED,
        REBALANCE_PENDING,
        REPAIR_OVERDUE,
        REVOCATION_PENDING,
        STALLED,
        DISRUPTION_ALLOWED,
        OPEN,
        SINGLE_COPY,
    ];

    /// Replaces `Ready` once a hibernated cluster has stopped, because Helm and Flux wait as long
    /// as `Ready` is false. Also the reason of conditions that are false during hibernation.
    pub const HIBERNATED: &str = "Hibernated";
}

/// State of the cluster as last observed by the operator.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct KVClusterStatus {
    /// The `metadata.generation` that this status reflects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// One-word summary of the cluster's state, for display. Programs should read `conditions`.
    #[schemars(length(max = 32))]
    #[serde(default)]
    pub phase: String,
    /// Number of existing pods.
    #[serde(default)]
    pub nodes: i32,
    /// Number of pods that are ready and members of the ring.
    #[serde(default)]
    pub ready_nodes: i32,
    /// Number of pods that match the current spec.
    #[serde(default)]
    pub updated_nodes: i32,
    /// Label selector of the pods, for the scale subresource.
    #[schemars(length(max = 256))]
    #[serde(default)]
    pub selector: String,
    /// Kvasir version of the responding nodes; the lowest if they differ.
    #[schemars(length(max = 64))]
    #[serde(default)]
    pub version: String,
    /// Feature level of the cluster. At level N, only images of 0.N or newer can run. Absent until
    /// a node reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<i32>,
    /// Unique ID of the cluster, assigned when it is formed.
    #[serde(rename = "clusterID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 36))]
    pub cluster_id: Option<String>,
    /// Summary of the latest cluster document reported by the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ring: Option<RingStatus>,
    /// Requested size of the smallest PVC. If volumes cannot expand, `spec.storage.size` can be
    /// reverted down to this size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::quantity")]
    pub volume_size: Option<Quantity>,
    /// Status of each node, ordered by node ID.
    #[schemars(length(max = 1024))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["nodeID".into()]))]
    #[serde(default)]
    pub node_statuses: Vec<NodeStatus>,
    /// The operation in progress. The operator records it here before acting, and runs one at a
    /// time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<Operation>,
    /// Record of the last full repair.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<RepairRecord>,
    /// The pod templates that worked last, while newer ones are being rolled out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutStatus>,
    /// The outage for which the annotation `kvasir.dev/accept-loss` or `kvasir.dev/recover` counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<LossStatus>,
    /// The removal of copies or sites for which the annotation `kvasir.dev/remove-copies` counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<RemovalStatus>,
    /// State of the restore requested by `spec.restoreFrom`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreStatus>,
    /// State of the node certificates, if the operator manages them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsState>,
    /// State of access control.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessState>,
    /// How the data is protected. Each PVC has a copy of this, so that it outlasts the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protection: Option<Protection>,
    /// The KVUser that the operator has created because the spec has no `access`. It is not created
    /// again.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 63))]
    pub first_user: String,
    /// Namespace of the operator that manages the cluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 63))]
    pub operator_namespace: String,
    /// The conditions `Ready` or `Hibernated`, `Available`, `Progressing`, `Degraded`,
    /// `Initialized`, `Valid`, `Paused`, `RebalancePending`, `RepairOverdue`, `RevocationPending`,
    /// `Stalled`, `DisruptionAllowed`, `Open` and `SingleCopy`.
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    #[schemars(length(max = 16))]
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

/// Summary of the cluster document.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RingStatus {
    /// Epoch (version number) of the cluster document.
    pub epoch: i64,
    /// Hash of the cluster document.
    #[schemars(length(max = 64))]
    pub hash: String,
    /// Number of members in the cluster document.
    pub members: i32,
    /// Number of partitions in the ring.
    pub partitions: i32,
    /// Hash of the members, their machines and their shares after the last completed data movement.
    /// A rebalance is considered only when the current hash differs.
    #[serde(default)]
    #[schemars(length(max = 16))]
    pub balanced: String,
    /// Name of the cluster that the volumes belong to.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 63))]
    pub cluster_name: String,
    /// Replication factors of that cluster, such as `dc1=3,dc2=3`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 1024))]
    pub factors: String,
    /// Whether these factors have matched the spec. Until then, a difference means that the volumes
    /// belong to another cluster. Afterwards, it is a change to carry out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adopted: bool,
    /// Whether the cluster has had several data centers. The last one then keeps its own Service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub multi_site: bool,
    /// The data centers whose members are witnesses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 63)))]
    pub witnesses: Vec<String>,
}

/// An outage in which replicas cannot be rebuilt without giving up writes.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LossStatus {
    /// When the operator first saw it, in Unix seconds. An acceptance must repeat this number.
    pub since: i64,
    /// IDs of the members whose replicas are missing and that were down. The outage ends when one
    /// of them returns.
    #[serde(default)]
    #[schemars(length(max = 1024), inner(length(max = 36)))]
    pub down: Vec<String>,
    /// The `metadata.generation` for which the command was printed. Another one voids it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<i64>,
}

/// Copies or sites that the ring has, and the spec does not.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RemovalStatus {
    /// When the operator first saw it, in Unix seconds. A confirmation must repeat this number.
    pub since: i64,
    /// What is removed, such as `dc1=3to1` or `dc3=witness`.
    #[serde(default)]
    #[schemars(length(max = 128), inner(length(max = 128)))]
    pub items: Vec<String>,
}

/// Record of the last full repair.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct RepairRecord {
    /// Hash of the members and their shares at the last full repair. A different hash triggers a
    /// new repair.
    #[schemars(length(max = 16))]
    #[serde(default)]
    pub layout: String,
    /// Completion time of the last repair that compared every pair of replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Time>,
    /// Time at which a later repair was abandoned. The operator retries it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempted_at: Option<Time>,
}

/// Status of one node.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    /// ID of the node, stored on its volume.
    #[serde(rename = "nodeID")]
    #[schemars(length(max = 36))]
    pub node_id: String,
    /// Name of the node's pod. Empty if no pod is known for this node ID.
    #[schemars(length(max = 63))]
    pub pod: String,
    /// UID of the node's pod.
    #[serde(rename = "podUID")]
    #[schemars(length(max = 64))]
    pub pod_uid: String,
    /// UID of the node's PVC.
    #[serde(rename = "volumeUID")]
    #[schemars(length(max = 64))]
    pub volume_uid: String,
    /// Rack of the node.
    #[schemars(length(max = 63))]
    pub rack: String,
    /// Kubernetes node on which the pod runs.
    #[schemars(length(max = 253))]
    pub worker: String,
    /// Machine recorded for the node in the cluster document. Empty if the node is not a member.
    #[schemars(length(max = 253))]
    pub machine: String,
    /// Up, Suspect or Down for a member, as seen by its peers. Outside for a running node that is
    /// not a member.
    pub state: NodeState,
    /// Time since which the node has been considered down. After a long outage, it stays set until
    /// the node is repaired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away_since: Option<Time>,
    /// Time since which the pod's Kubernetes node has not existed and no other has been able to
    /// mount its volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_gone_since: Option<Time>,
    /// Number of partition replicas that the node owns.
    pub partitions: i32,
    /// Kvasir version of the node.
    #[schemars(length(max = 64))]
    pub version: String,
    /// Fingerprint of the access file that the node last reported.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 16))]
    pub access_file: String,
}

/// Membership and liveness of a node.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeState {
    /// A member that its peers can reach.
    Up,
    /// A member that its peers suspect to be down.
    Suspect,
    /// A member that its peers consider down.
    Down,
    /// A running node that is not a member.
    #[default]
    Outside,
}

/// The journal: the operation in progress. It identifies its targets by ID, not by name.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Operation {
    /// ID of the operation. An operation submitted to the nodes has the same ID there.
    #[schemars(length(min = 1, max = 64))]
    pub id: String,
    /// Type of the operation.
    #[serde(rename = "type")]
    pub kind: OperationType,
    /// Current step of the operation.
    pub step: OperationStep,
    /// ID of the target node. Empty for Form.
    #[serde(rename = "nodeID", default)]
    #[schemars(length(max = 36))]
    pub node_id: String,
    /// Pod of the target node.
    #[serde(default)]
    #[schemars(length(max = 63))]
    pub pod: String,
    /// UID of the target pod when the operation started.
    #[serde(rename = "podUID", default)]
    #[schemars(length(max = 64))]
    pub pod_uid: String,
    /// PVC of the target node.
    #[serde(default)]
    #[schemars(length(max = 253))]
    pub volume: String,
    /// UID of the target PVC when the operation started.
    #[serde(rename = "volumeUID", default)]
    #[schemars(length(max = 64))]
    pub volume_uid: String,
    /// For Relocate, the machine on which the node now runs.
    #[serde(default)]
    #[schemars(length(max = 253))]
    pub machine: String,
    /// For Replace, the ID of the lost member whose replicas are rebuilt on the target node.
    #[serde(default)]
    #[schemars(length(max = 36))]
    pub replaces: String,
    /// True if the operation moves no data. For Join, more nodes follow and the last join moves the
    /// data for all of them. For Leave, the node owns no data.
    #[serde(default)]
    pub without_data: bool,
    /// Number of partition replicas to move, once the nodes have planned the operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub moves_total: Option<i32>,
    /// Number of partition replicas that have reached their new owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub moves_done: Option<i32>,
    /// Bytes of keys and values transferred to new owners.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub moved_bytes: Option<i64>,
    /// For Repair, the hash of the members and their shares when the repair started.
    #[serde(default)]
    #[schemars(length(max = 16))]
    pub layout: String,
    /// For Repair, the percentage completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100))]
    pub progress_percent: Option<i32>,
    /// Why the nodes refused the operation with a non-retryable error; otherwise empty. Other
    /// reconciliation continues.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub refusal: String,
    /// Epoch of the cluster document when the operation started; 0 before the cluster is formed.
    #[serde(default)]
    pub base_epoch: i64,
    /// Epoch at which the cluster document recorded the operation as done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done_epoch: Option<i64>,
    /// Start time of the operation.
    pub started_at: Time,
}

impl Operation {
    /// Returns the progress as human-readable text, or an empty string if no move counts are known.
    pub fn moved(&self) -> String {
        let (Some(total), Some(done)) = (self.moves_total, self.moves_done) else {
            return String::new();
        };
        format!("{done} of {total} replicas moved, {} bytes", self.moved_bytes.unwrap_or(0))
    }
}

impl Operation {
    /// Creates an operation without an ID or a target.
    pub fn new(kind: OperationType, started_at: Time) -> Self {
        Self {
            id: String::new(),
            kind,
            step: OperationStep::Requested,
            node_id: String::new(),
            pod: String::new(),
            pod_uid: String::new(),
            volume: String::new(),
            volume_uid: String::new(),
            machine: String::new(),
            replaces: String::new(),
            without_data: false,
            moves_total: None,
            moves_done: None,
            moved_bytes: None,
            layout: String::new(),
            progress_percent: None,
            refusal: String::new(),
            base_epoch: 0,
            done_epoch: None,
            started_at,
        }
    }
}

/// Type of an operation.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationType {
    /// Form the cluster.
    Form,
    /// Add a member and transfer its share of the data to it.
    Join,
    /// Transfer a member's data to the others, then remove the member and its pod.
    Leave,
    /// Rebuild a lost member's replicas on the new node in its pod.
    Replace,
    /// Redistribute partitions so that every member has its share, or change their factors.
    Rebalance,
    /// Record in the cluster document that a member moved to another Kubernetes node.
    Relocate,
    /// Recreate a pod from the latest template.
    Restart,
    /// Run anti-entropy on all replicas, or on those of one node.
    Repair,
}

/// Step of an operation. Every step is idempotent.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationStep {
    /// Recorded, but possibly not started.
    Requested,
    /// Submitted to the nodes, but possibly not in the cluster document yet.
    Posted,
    /// Being cancelled. Work that already depends on the operation runs to completion.
    Cancelling,
    /// Recorded as done in the cluster document at `doneEpoch`, and confirmed by the nodes.
    Verified,
    /// For Leave, the StatefulSet is being scaled down. For Restart, the pod is terminating.
    Shrinking,
    /// For Leave, the pod is gone and the retention policy is being applied to its PVC.
    Volume,
}
