//! What a new cluster begins with.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::backup::RunPhase;
use super::{KVCluster, Place};

/// The backup that a new cluster begins with.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RestoreFrom {
    /// Where backups are kept.
    pub place: Place,
    /// Name of the backup; when absent, the newest one of all buckets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), pattern("^[a-zA-Z0-9]"))]
    pub backup: Option<String>,
    /// ServiceAccount that the restore runs as, for an S3 server that knows it; when absent, that of the nodes.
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

/// What became of `spec.restoreFrom`. Once it succeeded, nothing is ever restored again.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStatus {
    /// How far it is.
    #[serde(default)]
    pub phase: RunPhase,
    /// Name of the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 255))]
    pub backup: Option<String>,
    /// Keys that were restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<i64>,
    /// Bytes of their values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_bytes: Option<i64>,
    /// When it began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Time>,
    /// What it waits for, or why it failed and what to do.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub message: String,
}
