//! `KVBackupSchedule`: recurring backups of one cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use super::{Destination, backup};

/// Scheduled backups of a cluster, run by a CronJob. A backup that is due while the previous one is
/// running waits for it.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "kvasir.dev",
    version = "v1alpha1",
    kind = "KVBackupSchedule",
    plural = "kvbackupschedules",
    shortname = "kvbs",
    category = "all",
    namespaced,
    cel,
    status = "KVBackupScheduleStatus",
    derive = "PartialEq",
    doc = "Scheduled backups of a KVCluster to an S3 bucket or a volume.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Suspended", type_ = "boolean", json_path = ".spec.suspend"),
    printcolumn(name = "Last success", type_ = "date", json_path = ".status.lastSuccessfulTime"),
    printcolumn(name = "Backup", type_ = "string", json_path = ".status.lastBackup.name", description = "Name of the latest complete backup"),
    printcolumn(name = "Overdue", type_ = "string", json_path = r#".status.conditions[?(@.type=="BackupOverdue")].status"#),
    printcolumn(name = "Valid", type_ = "string", json_path = r#".status.conditions[?(@.type=="Valid")].status"#),
    printcolumn(name = "Degraded", type_ = "string", json_path = r#".status.conditions[?(@.type=="Degraded")].status"#),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 45")
        .message("metadata.name must be at most 45 characters long: the CronJob name is derived from it")
)]
#[serde(rename_all = "camelCase")]
pub struct KVBackupScheduleSpec {
    /// Name of the KVCluster to back up, in the same namespace. After a change, `keep` no longer
    /// removes the old cluster's backups.
    #[schemars(length(min = 1, max = 40))]
    pub cluster: String,
    /// Backup schedule in cron format: minute, hour, day of month, month, day of week. `30 4 * * *`
    /// runs daily at 04:30, and `@hourly` at the start of every hour.
    #[schemars(length(min = 1, max = 128))]
    pub schedule: String,
    /// Time zone of the schedule, such as `Europe/Berlin`. Defaults to that of the Kubernetes
    /// control plane, usually UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub time_zone: Option<String>,
    /// Do not start new backups. A running backup continues.
    #[serde(default)]
    pub suspend: bool,
    /// Number of backups to retain, counting only those of this cluster with the same `buckets`.
    /// Older ones are deleted after each successful backup. If unset, all are retained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000))]
    pub keep: Option<i32>,
    /// Destination of the backups. Set exactly one of `s3` and `volume`.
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
    /// ServiceAccount of the backup Jobs, for S3 authentication by web identity. Defaults to that
    /// of the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub service_account_name: Option<String>,
    /// Seconds after which an unfinished backup fails.
    #[serde(default = "backup::a_day")]
    #[schemars(range(min = 60, max = 2_592_000))]
    pub active_deadline_seconds: i64,
    /// Seconds after the last successful backup at which the BackupOverdue condition becomes true.
    /// Defaults to 1.5 times the longest interval of the schedule: 36 hours for a daily backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 60, max = 63_072_000))]
    pub overdue_after_seconds: Option<i64>,
}

impl Default for KVBackupScheduleSpec {
    fn default() -> Self {
        Self {
            cluster: String::new(),
            schedule: String::new(),
            time_zone: None,
            suspend: false,
            keep: None,
            place: Destination::default(),
            buckets: Vec::new(),
            full: false,
            max_file_age_seconds: None,
            service_account_name: None,
            active_deadline_seconds: backup::a_day(),
            overdue_after_seconds: None,
        }
    }
}

/// Observed state of the backup schedule.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct KVBackupScheduleStatus {
    /// The `metadata.generation` that this status reflects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Completion time of the latest successful backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_successful_time: Option<Time>,
    /// The latest successful backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<BackupMade>,
    /// The latest failed backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<BackupFailure>,
    /// The conditions `Ready`, `Stalled`, `Valid`, `BackupOverdue` and `Degraded`, which is true
    /// while a backup cannot start.
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    #[schemars(length(max = 8))]
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

/// A complete backup.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct BackupMade {
    /// Name of the backup at its destination, for use in `restoreFrom.backup`.
    #[schemars(length(max = 255))]
    pub name: String,
    /// Start time of the backup. It includes every write acknowledged before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// Number of keys in the backup.
    #[serde(default)]
    pub keys: i64,
    /// Total size of the backed-up values, in bytes.
    #[serde(default)]
    pub value_bytes: i64,
    /// Compressed size of the backup, in bytes.
    #[serde(default)]
    pub stored_bytes: i64,
}

/// A backup that failed.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct BackupFailure {
    /// Time at which the backup failed.
    pub time: Time,
    /// Name of the failed Job.
    #[schemars(length(max = 253))]
    pub job: String,
    /// Cause of the failure and its remedy.
    #[schemars(length(max = 1024))]
    pub message: String,
}

impl Default for BackupFailure {
    fn default() -> Self {
        Self { time: Time(Default::default()), job: String::new(), message: String::new() }
    }
}
