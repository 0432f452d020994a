//! Settings for pods, Jobs, monitoring and the NetworkPolicy.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::schema;

/// A JSON object that is stored without schema validation.
pub type FreeForm = Map<String, Value>;

/// Image pull policy.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PullPolicy {
    /// Pull if the Kubernetes node does not have the image.
    #[default]
    IfNotPresent,
    /// Pull at every start.
    Always,
    /// Never pull.
    Never,
}

/// The name of a Secret in the same namespace.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SecretName {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// CPU and memory of the node container.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Resources {
    /// Resources that the scheduler reserves for the node container. The default is lowered to fit
    /// smaller `limits`.
    #[serde(default = "default_requests")]
    #[schemars(schema_with = "schema::amounts")]
    pub requests: BTreeMap<String, Quantity>,
    /// Resource limits of the node container. The memory limit must allow for the caches set in
    /// `spec.config`. The default is raised to fit a larger memory request.
    #[serde(default = "default_limits")]
    #[schemars(schema_with = "schema::amounts")]
    pub limits: BTreeMap<String, Quantity>,
}

impl Default for Resources {
    fn default() -> Self {
        Self { requests: default_requests(), limits: default_limits() }
    }
}

fn default_requests() -> BTreeMap<String, Quantity> {
    BTreeMap::from([
        ("cpu".to_owned(), Quantity("250m".to_owned())),
        ("memory".to_owned(), Quantity("512Mi".to_owned())),
    ])
}

fn default_limits() -> BTreeMap<String, Quantity> {
    BTreeMap::from([("memory".to_owned(), Quantity("1Gi".to_owned()))])
}

/// The pods that back up and restore a cluster.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Jobs {
    /// CPU and memory of these pods.
    #[serde(default)]
    pub resources: JobResources,
    /// These pods inherit `metadata.annotations` from `spec.podTemplate`, and from its `spec` the
    /// fields `nodeSelector`, `tolerations`, `affinity.nodeAffinity`, `priorityClassName`,
    /// `runtimeClassName` and `schedulerName`. Any of them that is set here replaces the inherited
    /// value. You can also set `metadata.labels`, and `env` and `envFrom` of the container `kvasir`
    /// in `spec.containers`.
    #[serde(default)]
    #[schemars(schema_with = "schema::free_form")]
    pub pod_template: FreeForm,
}

/// CPU and memory of a backup or restore pod.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub struct JobResources {
    /// Resource requests, merged over the defaults `cpu: 100m` and `memory: 128Mi`. A default is
    /// lowered to fit a smaller limit.
    #[serde(default)]
    #[schemars(schema_with = "schema::amounts")]
    pub requests: BTreeMap<String, Quantity>,
    /// Resource limits, merged over the default `memory: 512Mi`, which is raised to fit a larger
    /// request.
    #[serde(default)]
    #[schemars(schema_with = "schema::amounts")]
    pub limits: BTreeMap<String, Quantity>,
}

/// How pods are replaced when their template changes.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct UpdateStrategy {
    /// With RollingUpdate, the operator replaces outdated pods one at a time while the ring is
    /// healthy. With OnDelete, a pod is updated only when you delete it.
    #[serde(default, rename = "type")]
    pub kind: UpdateType,
    /// Seconds that a restarted node must be ready before the next one is restarted.
    #[serde(default = "default_min_ready")]
    #[schemars(range(min = 0, max = 3600))]
    pub min_ready_seconds: i32,
}

impl Default for UpdateStrategy {
    fn default() -> Self {
        Self { kind: UpdateType::default(), min_ready_seconds: default_min_ready() }
    }
}

fn default_min_ready() -> i32 {
    10
}

/// The default number of nodes. The cluster chart relies on this value.
pub fn default_nodes() -> i32 {
    3
}

/// The default termination grace period, in seconds.
pub fn default_grace() -> i64 {
    60
}

/// How outdated pods are replaced.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpdateType {
    /// The operator replaces them one at a time, and only while the ring is healthy.
    #[default]
    RollingUpdate,
    /// A pod is updated only when it is deleted.
    OnDelete,
}

/// Prometheus monitoring of the nodes.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Monitoring {
    /// Create a PodMonitor. Requires the CRDs of the Prometheus operator.
    #[serde(default)]
    pub pod_monitor: bool,
    /// Scrape interval of the PodMonitor.
    #[serde(default = "default_interval")]
    #[schemars(length(max = 16), pattern("^[0-9]+(ms|s|m|h)$"))]
    pub interval: String,
    /// Labels of the PodMonitor, for Prometheus to select it by.
    #[serde(default)]
    #[schemars(extend("maxProperties" = 16))]
    pub labels: BTreeMap<String, String>,
    /// The PodMonitor's `relabelings`, applied to targets before scraping.
    #[serde(default)]
    #[schemars(schema_with = "schema::rules")]
    pub relabelings: Vec<FreeForm>,
    /// The PodMonitor's `metricRelabelings`, applied to scraped samples, for example to drop
    /// metrics.
    #[serde(default)]
    #[schemars(schema_with = "schema::rules")]
    pub metric_relabelings: Vec<FreeForm>,
}

impl Default for Monitoring {
    fn default() -> Self {
        Self {
            pod_monitor: false,
            interval: default_interval(),
            labels: BTreeMap::new(),
            relabelings: Vec::new(),
            metric_relabelings: Vec::new(),
        }
    }
}

fn default_interval() -> String {
    "30s".to_owned()
}

/// NetworkPolicy for the nodes.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPolicySpec {
    /// Create a NetworkPolicy that admits the cluster's nodes to the peer and admin ports, clients
    /// to the client port, and the operator and metrics scrapers to the admin port.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// NetworkPolicy peers allowed to reach the client port. If empty, all are allowed.
    #[serde(default)]
    #[schemars(schema_with = "schema::peers")]
    pub clients: Vec<FreeForm>,
    /// NetworkPolicy peers allowed to scrape metrics on the admin port. If empty, all namespaces
    /// are allowed when `spec.monitoring.podMonitor` is true, and none otherwise.
    #[serde(default)]
    #[schemars(schema_with = "schema::peers")]
    pub metrics: Vec<FreeForm>,
    /// Admit the traffic of Istio's ambient mode: port 15008, and kubelet probes from Istio's
    /// link-local address. Through that port, a source that may reach one port can reach all, so
    /// restrict them with an AuthorizationPolicy.
    #[serde(default)]
    pub istio_ambient: bool,
}

impl Default for NetworkPolicySpec {
    fn default() -> Self {
        Self { enabled: true, clients: Vec::new(), metrics: Vec::new(), istio_ambient: false }
    }
}

pub fn yes() -> bool {
    true
}
