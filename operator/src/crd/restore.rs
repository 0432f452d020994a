//! Restoring a backup into a new cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::backup::RunPhase;
use super::{Destination, KVCluster};

/// Backup to restore into a new cluster.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RestoreFrom {
    /// Backup destination to restore from. Set exactly one of `s3` and `volume`.
    pub place: Destination,
    /// Name of the backup to restore. Defaults to the latest backup that covers all buckets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), pattern("^[a-zA-Z0-9]"))]
    pub backup: Option<String>,
    /// ServiceAccount of the restore Job, for S3 authentication by web identity. Defaults to that
    /// of the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub service_account_name: Option<String>,
}

impl KVCluster {
    /// Whether `spec.restoreFrom` has not succeeded yet. Until then no backup starts.
    pub fn awaits_restore(&self) -> bool {
        let restore = self.status.as_ref().and_then(|status| status.restore.as_ref());
        self.spec.restore_from.is_some()
            && restore.is_none_or(|restore| restore.phase != RunPhase::Succeeded)
    }
}

/// State of the restore requested by `spec.restoreFrom`. A successful restore is never repeated.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStatus {
    /// Phase of the restore.
    #[serde(default)]
    pub phase: RunPhase,
    /// Name of the backup selected for the restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 255))]
    pub backup: Option<String>,
    /// Number of keys restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<i64>,
    /// Total size of the restored values, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_bytes: Option<i64>,
    /// Start time of the restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// Time at which the restore succeeded or failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Time>,
    /// Why the restore is pending or failed, or warnings from a successful restore.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub message: String,
}
