//! `KVBackup`: one backup of one cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Destination;

/// A backup that runs once, as soon as the cluster is available. Immutable. Deleting the KVBackup
/// does not delete the stored backup.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "kvasir.dev",
    version = "v1alpha1",
    kind = "KVBackup",
    plural = "kvbackups",
    shortname = "kvb",
    category = "all",
    namespaced,
    cel,
    status = "KVBackupStatus",
    derive = "PartialEq",
    doc = "A single backup of a KVCluster to an S3 bucket or a volume.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Backup", type_ = "string", json_path = ".status.backup", description = "Name of the backup at its destination"),
    printcolumn(name = "Keys", type_ = "integer", json_path = ".status.keys"),
    printcolumn(name = "Bytes", type_ = "integer", json_path = ".status.valueBytes", description = "Total size of the values"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 52")
        .message("metadata.name must be at most 52 characters long: the Job name is derived from it")
)]
#[x_kube(validation = Rule::new("self == oldSelf")
    .message("the spec of a KVBackup cannot change: create another KVBackup"))]
#[serde(rename_all = "camelCase")]
pub struct KVBackupSpec {
    /// Name of the KVCluster to back up, in the same namespace.
    #[schemars(length(min = 1, max = 40))]
    pub cluster: String,
    /// Destination of the backup. Set exactly one of `s3` and `volume`.
    pub place: Destination,
    /// Kvasir buckets to back up. If empty, all buckets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 255)))]
    pub buckets: Vec<String>,
    /// Writes all files again instead of reusing those of earlier backups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub full: bool,
    /// Seconds for which files of earlier backups are reused; 7 days if unset. Keep it well below the
    /// age at which the storage expires or unlocks files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 60, max = 315_360_000))]
    pub max_file_age_seconds: Option<i64>,
    /// Saves what the surviving nodes hold after a majority was lost, like `kvasir backup create -r
    /// one`. Recent writes and whole partitions may be missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_without_quorum: bool,
    /// ServiceAccount of the backup Job, for S3 authentication by web identity. Defaults to that of
    /// the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub service_account_name: Option<String>,
    /// Seconds after which an unfinished backup fails.
    #[serde(default = "a_day")]
    #[schemars(range(min = 60, max = 2_592_000))]
    pub active_deadline_seconds: i64,
}

impl Default for KVBackupSpec {
    fn default() -> Self {
        Self {
            allow_without_quorum: false,
            cluster: String::new(),
            place: Destination::default(),
            buckets: Vec::new(),
            full: false,
            max_file_age_seconds: None,
            service_account_name: None,
            active_deadline_seconds: a_day(),
        }
    }
}

/// The default deadline of a backup, in seconds.
pub fn a_day() -> i64 {
    86_400
}

/// Phase of a backup or restore.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RunPhase {
    /// Not started; the message gives the reason.
    #[default]
    Pending,
    /// The Job is running.
    Running,
    /// Completed successfully.
    Succeeded,
    /// Failed; the message gives the cause and the remedy.
    Failed,
}

impl RunPhase {
    pub fn is_over(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

/// Observed state of the backup.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct KVBackupStatus {
    /// The `metadata.generation` that this status reflects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Phase of the backup.
    #[serde(default)]
    pub phase: RunPhase,
    /// Name of the backup at its destination, for use in `restoreFrom.backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 255))]
    pub backup: Option<String>,
    /// Number of keys in the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<i64>,
    /// Total size of the backed-up values, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_bytes: Option<i64>,
    /// Compressed size of the backup, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<i64>,
    /// Start time of the backup. It includes every write acknowledged before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// Time at which the backup succeeded or failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Time>,
    /// Why the backup is pending or failed, or warnings from a successful backup.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub message: String,
    /// The conditions `Complete` and `Failed`, with the same meaning as for a Job. `Ready` and
    /// `Stalled` repeat them for Helm and Flux.
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    #[schemars(length(max = 8))]
    #[serde(default)]
    pub conditions: Vec<Condition>,
}
