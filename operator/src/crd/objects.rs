//! The objects around the pods: what they are labelled with, and who reaches the nodes through them.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Labels and annotations for all objects created for the cluster.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ObjectMetadata {
    /// Labels to add to the cluster's objects. The operator's own labels cannot be overridden.
    #[serde(default)]
    #[schemars(extend("maxProperties" = 32))]
    pub labels: BTreeMap<String, String>,
    /// Annotations to add to the cluster's objects.
    #[serde(default)]
    #[schemars(extend("maxProperties" = 32))]
    pub annotations: BTreeMap<String, String>,
}

impl ObjectMetadata {
    /// Whether there is nothing in it.
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.annotations.is_empty()
    }
}

/// The Service that clients use; it has the name of the KVCluster.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ClientService {
    /// Type of the client Service. ClusterIP is reachable only inside Kubernetes, NodePort adds a port on every
    /// Kubernetes node, and LoadBalancer adds an external load balancer.
    #[serde(default, rename = "type")]
    pub kind: ServiceType,
    /// Also serve the Redis protocol, on port 6379. Requires `spec.access`; clients send their token as the
    /// password.
    #[serde(default)]
    pub redis: bool,
    /// Annotations of the client Service, such as load balancer settings.
    #[serde(default)]
    #[schemars(extend("maxProperties" = 32))]
    pub annotations: BTreeMap<String, String>,
    /// Load balancer implementation for a Service of type LoadBalancer. Defaults to the platform's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub load_balancer_class: Option<String>,
    /// Client IP ranges allowed through the load balancer, such as 10.0.0.0/8. If empty, all are allowed.
    #[serde(default)]
    #[schemars(length(max = 32), inner(length(max = 64)))]
    pub load_balancer_source_ranges: Vec<String>,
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
