//! The volumes of the nodes.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ObjectMetadata, schema};

/// Persistent volume of each node.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(concat!(
        "has(self.storageClassName) == has(oldSelf.storageClassName) && ",
        "(!has(self.storageClassName) || self.storageClassName == oldSelf.storageClassName)"
    ))
    .message("storageClassName cannot change: volumes cannot move between classes; replace the \
         racks with new ones that have their own storage.storageClassName"))]
pub struct Storage {
    /// Size of each node's volume. New volumes get this size, and existing ones are expanded if the
    /// StorageClass allows it.
    #[schemars(schema_with = "schema::quantity")]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('64Mi')) >= 0")
        .message("storage.size must be at least 64Mi"))]
    pub size: Quantity,
    /// StorageClass of the volumes. If unset, the default StorageClass is used. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
    /// Retention policy for PVCs that are no longer in use.
    #[serde(default)]
    pub retention: Retention,
    /// Labels and annotations of the PVCs. Changing them restarts no node.
    #[serde(default)]
    pub metadata: ObjectMetadata,
}

/// Retention policy for PVCs that are no longer in use.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// Whether to retain or delete a node's PVC after a scale-down. It is deleted only once the
    /// node has been removed from the cluster document.
    #[serde(default)]
    pub when_scaled: Keep,
    /// Whether to retain or delete the PVCs, the certificates and the admin token when the
    /// KVCluster is deleted. A new KVCluster of the same name reuses what was retained. Only PVCs
    /// that are known to belong to this cluster are deleted.
    #[serde(default)]
    pub when_deleted: Keep,
}

/// Whether to retain a PVC.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keep {
    /// Retain the PVC.
    #[default]
    Retain,
    /// Delete the PVC and its data.
    Delete,
}
