//! The observed state of a cluster as one plain value, which is the planner's only input.
//!
//! `observe` builds it from live reads of the API server and of every node's admin API, never from
//! a cache. Since the planner reads nothing else, tests can write snapshots by hand, and a crash
//! loses no state. The *journal* is `status.operation`, the record of the operation in progress.

mod job;

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::jiff::Timestamp;
use kvasir_admin_api::{OperationStatus, Problem, RepairStatus, Status};
use serde_json::Value;

pub use job::{BackupReport, JobState, ObservedJob};

use crate::access::ObservedAccess;
use crate::certificates::ObservedCertificates;
use crate::crd::{KVCluster, NodeStatus, Protection};

#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The time of the snapshot, from which all times in the status derive.
    pub now: Timestamp,
    /// The resource with its last written status, which contains the journal. Its spec has the
    /// defaults that `protection` gives it.
    pub cluster: KVCluster,
    /// The protection that the status or the volumes record.
    pub protection: Protection,
    /// Whether the cluster has access control only by default.
    pub has_default_access: bool,
    /// The cluster's StatefulSets, by rack name.
    pub stateful_sets: BTreeMap<String, ObservedStatefulSet>,
    /// Pods by name. Until the cluster has an ID, only those of its own StatefulSets.
    pub pods: BTreeMap<String, ObservedPod>,
    /// The nodes' PVCs by name, including those that no pod uses.
    pub volumes: BTreeMap<String, ObservedVolume>,
    /// Deleted Kubernetes nodes that held a member's volume, keyed by the member's pod. An error if
    /// the operator may not look them up.
    pub lost_kube_nodes: Result<BTreeMap<String, String>, String>,
    /// The full JSON of the objects that the operator renders, for drift detection. Secrets have no
    /// data.
    pub objects: BTreeMap<ObjectName, Value>,
    /// The operator-managed certificates; `None` if the spec has no TLS or supplies its own Secret.
    pub certificates: Option<ObservedCertificates>,
    /// The access file and its sources; none without `spec.access`.
    pub access: Option<ObservedAccess>,
    /// Why Kubernetes does not create a pod that is missing.
    pub pod_refusal: Option<String>,
    /// Why a pod does not start or become ready.
    pub pod_blocked_reason: Option<String>,
    /// The restore Job, if it exists and the restore is still pending.
    pub restore: Option<ObservedJob>,
    pub env: OperatorEnv,
    /// The steps that failed in the previous reconcile pass. Empty after a restart.
    pub failures: Vec<StepFailure>,
}

impl Snapshot {
    /// Returns the members as of the last status.
    pub fn member_rows(&self) -> impl Iterator<Item = &NodeStatus> {
        let rows = self.cluster.status.iter().flat_map(|status| &status.node_statuses);
        rows.filter(|row| !row.machine.is_empty())
    }

    /// Returns the pod in which a member last ran.
    pub fn last_pod_of(&self, id: &str) -> Option<&str> {
        let row = self.member_rows().find(|row| row.node_id == id && !row.pod.is_empty())?;
        Some(&row.pod)
    }

    /// Whether the pod keeps a volume that is being deleted, and is lost when the pod goes.
    pub fn holds_doomed_volume(&self, pod: &ObservedPod) -> bool {
        let is_deleting = self.volumes.get(&pod.volume).is_some_and(|volume| volume.deleting);
        is_deleting && !pod.kube_node.is_empty()
    }

    pub fn live_stateful_set(&self, rack: &str) -> Option<&Value> {
        self.objects.get(&ObjectName::new("StatefulSet", &self.stateful_sets.get(rack)?.name))
    }

    /// How long a restarted pod must be ready before a rollout goes on.
    pub fn min_ready(&self) -> Duration {
        let seconds = self.cluster.spec.update_strategy.min_ready_seconds;
        Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
    }
}

/// Kind and name of an object in the namespace of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    pub kind: String,
    pub name: String,
}

impl ObjectName {
    pub fn new(kind: &str, name: impl Into<String>) -> Self {
        Self { kind: kind.to_owned(), name: name.into() }
    }

    pub fn from_object(object: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        Self { kind: text(&object["kind"]), name: text(&object["metadata"]["name"]) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedStatefulSet {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    /// The desired number of pods.
    pub replicas: i32,
    /// The hash of the spec fields behind its pod template. See `render::inputs_hash`.
    pub inputs_hash: String,
    /// The time of the last `kubectl rollout restart`; empty if there was none.
    pub restarted_at: String,
    /// Whether this `KVCluster`, by UID, owns it.
    pub owned: bool,
    pub deleting: bool,
}

#[derive(Debug, Clone)]
pub struct ObservedPod {
    pub name: String,
    pub uid: String,
    pub rack: String,
    pub datacenter: String,
    pub weight: i32,
    pub ordinal: i32,
    pub age: Duration,
    /// How long ago the pod was scheduled; zero if it has not been.
    pub scheduled_for: Duration,
    /// Whether its phase is `Pending`: a container has never been started.
    pub pending: bool,
    /// How long the pod has been ready; `None` if it is not ready.
    pub ready_for: Option<Duration>,
    /// Whether the node's container is running.
    pub running: bool,
    /// Whether the node's container is ready. Another container can keep the pod unready.
    pub node_ready: bool,
    /// Why the container is waiting or last terminated, such as `ImagePullBackOff`.
    pub failure_reason: Option<String>,
    /// The last words of the node's container, if it has ever exited with an error.
    pub last_error: Option<String>,
    /// The name of another container that cannot start, and why.
    pub sidecar_failure: Option<String>,
    pub image: String,
    /// Whether its template lets `spec.stoppedPod` keep the node stopped.
    pub can_stay_stopped: bool,
    pub deleting: bool,
    pub ip: Option<String>,
    /// The Kubernetes node that runs the pod; empty until it is scheduled.
    pub kube_node: String,
    /// The scheduler's message while the pod is unschedulable; empty otherwise.
    pub scheduler_message: String,
    /// Whether required anti-affinity keeps the cluster's other pods off its Kubernetes node.
    pub exclusive: bool,
    /// The hash of the spec fields that the pod was created from. See `render::inputs_hash`.
    pub inputs_hash: String,
    /// The time of the last `kubectl rollout restart` before the pod was created, or empty.
    pub restarted_at: String,
    /// The ConfigMap that it mounts.
    pub config_map: String,
    /// The mounted Secret with the access file; empty if there is none.
    pub access_secret: String,
    /// The mounted Secret with the certificates; empty if there is none.
    pub tls_secret: String,
    /// The name of the mounted PVC.
    pub volume: String,
    pub node: ObservedNode,
}

impl ObservedPod {
    pub fn status(&self) -> Option<&Status> {
        self.node_response().map(|response| &response.status)
    }

    /// Whether its node says that it has lost its peers, which makes the pod unready.
    pub fn is_cut_off(&self) -> bool {
        self.status().is_some_and(|status| status.cut_off)
    }

    pub fn node_response(&self) -> Option<&NodeResponse> {
        match &self.node {
            ObservedNode::Responded(response) => Some(response),
            _ => None,
        }
    }

    /// Whether its container runs, but keeps the node stopped for `spec.stoppedPod`.
    pub fn is_stopped(&self) -> bool {
        matches!(self.node, ObservedNode::Stopped)
    }
}

/// The result of querying a pod's node.
#[derive(Debug, Clone)]
pub enum ObservedNode {
    /// The pod has no address yet, or its container is not running.
    NotQueried,
    /// The query failed with this error.
    Unreachable(String),
    /// The node rejected the operator's credentials with this error.
    Denied(String),
    /// The container answers probes in place of its node.
    Stopped,
    Responded(Box<NodeResponse>),
}

#[derive(Debug, Clone)]
pub struct NodeResponse {
    /// `GET /v1/status`.
    pub status: Status,
    /// `GET /v1/operations/{id}` with the id in the journal.
    pub operation: ObservedOperation,
    /// `GET /v1/repair`, if the node belongs to a cluster and the request succeeded.
    pub repair: Option<Box<RepairStatus>>,
}

/// The result of querying a node for the operation in the journal.
#[derive(Debug, Clone, PartialEq)]
pub enum ObservedOperation {
    /// The journal is empty, or its operation is not one that is posted to nodes.
    NotQueried,
    /// The operation is not in the cluster document. The document keeps only the last 64 finished
    /// operations, so this does not prove that it never ran.
    Unknown,
    Known(Box<OperationStatus>),
    /// The node returned another error, or did not respond.
    Failed(String),
}

/// The PVC of a node.
#[derive(Debug, Clone, PartialEq)]
pub struct ObservedVolume {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    pub rack: String,
    pub ordinal: i32,
    pub requested: Quantity,
    /// The PersistentVolume behind it; empty before it is bound.
    pub bound_to: String,
    /// Whether its author named a snapshot or an existing volume, so that it may come with data.
    pub has_source: bool,
    /// The actual size, once the PVC is bound.
    pub capacity: Option<Quantity>,
    /// A summary of the PVC's resize conditions; empty if there are none.
    pub resize_status: String,
    /// A JSON object with the PVC's labels and annotations under `metadata`.
    pub metadata: Value,
    /// Whether an owner reference deletes it together with this `KVCluster`.
    pub owned: bool,
    /// Whether it is being deleted, or will be because another `KVCluster` owns it.
    pub deleting: bool,
}

impl ObservedVolume {
    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.metadata["metadata"]["annotations"][name].as_str()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OperatorEnv {
    /// Where the operator's pods run. The NetworkPolicy admits them to the admin port.
    pub operator_namespace: String,
}

#[derive(Debug, Clone, PartialEq)]
pub struct StepFailure {
    /// The output of `Step::describe`.
    pub step: String,
    /// The output of `ApplyError::reason`.
    pub reason: String,
    /// The error and its remedy.
    pub message: String,
    /// The node's response, if a node rejected the step.
    pub problem: Option<Box<Problem>>,
    /// Whether no other step depends on this one, so that the pass continued.
    pub non_blocking: bool,
    /// Whether the spec must change, because the API server rejected an object rendered from it.
    pub invalid_spec: bool,
    /// The generation of the spec when the step failed.
    pub generation: Option<i64>,
}
