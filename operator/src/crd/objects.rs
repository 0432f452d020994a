//! Settings for the client Service, the PodDisruptionBudget and the metadata of created objects.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema;

/// Labels and annotations for objects that the operator creates.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ObjectMetadata {
    /// Labels to add. The operator's own labels cannot be overridden.
    #[serde(default)]
    #[schemars(schema_with = "schema::labels")]
    pub labels: BTreeMap<String, String>,
    /// Annotations to add.
    #[serde(default)]
    #[schemars(schema_with = "schema::annotations")]
    pub annotations: BTreeMap<String, String>,
}

impl ObjectMetadata {
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.annotations.is_empty()
    }
}

/// The Service that clients use; it has the name of the KVCluster.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ClientService {
    /// Type of the client Service. ClusterIP is reachable only inside Kubernetes, NodePort adds a
    /// port on every Kubernetes node, and LoadBalancer adds an external load balancer.
    #[serde(default, rename = "type")]
    pub kind: ServiceType,
    /// Also serve the Redis protocol, on port 6379. Requires access control; clients send their
    /// token as the password. Defaults to true in a cluster that was created locked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis: Option<bool>,
    /// Annotations of the client Service, such as load balancer settings.
    #[serde(default)]
    #[schemars(extend("maxProperties" = 32))]
    pub annotations: BTreeMap<String, String>,
    /// Load balancer implementation for a Service of type LoadBalancer. Defaults to the platform's
    /// own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub load_balancer_class: Option<String>,
    /// Client IP ranges allowed through the load balancer, such as 10.0.0.0/8. If empty, all are
    /// allowed.
    #[serde(default)]
    #[schemars(length(max = 32), inner(length(max = 64)))]
    pub load_balancer_source_ranges: Vec<String>,
}

impl ClientService {
    pub fn serves_redis(&self) -> bool {
        self.redis == Some(true)
    }
}

/// Type of a Service.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServiceType {
    /// Reachable inside the Kubernetes cluster.
    #[default]
    ClusterIP,
    /// Also reachable on a port of every Kubernetes node.
    NodePort,
    /// Also reachable through an external load balancer.
    LoadBalancer,
}

/// The PodDisruptionBudget of the nodes.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct DisruptionBudget {
    /// Create the budget. Without one, draining several Kubernetes nodes at once can make data
    /// unavailable.
    pub enabled: bool,
    /// Pods that may be evicted at once; one fewer while the DisruptionAllowed condition is false.
    /// More than 1 can leave keys without a quorum. The operator's own rollouts always restart
    /// one node at a time.
    #[schemars(range(min = 1, max = 512))]
    pub max_unavailable: i32,
}

impl Default for DisruptionBudget {
    fn default() -> Self {
        Self { enabled: true, max_unavailable: 1 }
    }
}
