//! `KVBackupSchedule`: backups of one cluster, again and again.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use super::{Place, backup};

/// Backups of a cluster by schedule.
///
/// Kubernetes starts them, by a CronJob. One that is due while another runs waits for it.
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
    doc = "Backups of a KVCluster by schedule, into an S3 bucket or a volume.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Suspended", type_ = "boolean", json_path = ".spec.suspend"),
    printcolumn(name = "Last success", type_ = "date", json_path = ".status.lastSuccessfulTime"),
    printcolumn(name = "Backup", type_ = "string", json_path = ".status.lastBackup.name", description = "The newest one"),
    printcolumn(name = "Overdue", type_ = "string", json_path = r#".status.conditions[?(@.type=="BackupOverdue")].status"#),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 45")
        .message("metadata.name has at most 45 characters: the name of the CronJob is made from it")
)]
#[x_kube(validation = Rule::new("self.cluster == oldSelf.cluster")
    .message("cluster cannot change: create another KVBackupSchedule"))]
#[serde(rename_all = "camelCase")]
pub struct KVBackupScheduleSpec {
    /// Name of the KVCluster, in the same namespace.
    #[schemars(length(min = 1, max = 40))]
    pub cluster: String,
    /// When a backup begins, as crontab has it: minute, hour, day of the month, month, day of the week. `30 4 * * *` is
    /// every day at half past four, `@hourly` every full hour.
    #[schemars(length(min = 1, max = 128))]
    pub schedule: String,
    /// Time zone of the schedule, such as `Europe/Berlin`; when absent, that of Kubernetes itself, mostly UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub time_zone: Option<String>,
    /// Begin no backup while this is true. One that runs comes to its end.
    #[serde(default)]
    pub suspend: bool,
    /// How many backups of this cluster with the same `buckets` are kept; older ones are removed after each success. When absent, all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000))]
    pub keep: Option<i32>,
    /// Where the backups are kept.
    pub place: Place,
    /// Buckets of the cluster that are kept; when empty, all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 255)))]
    pub buckets: Vec<String>,
    /// ServiceAccount that backups run as, for an S3 server that knows it; when absent, that of the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub service_account_name: Option<String>,
    /// Seconds after which a backup that is not done has failed.
    #[serde(default = "backup::a_day")]
    #[schemars(range(min = 60, max = 2_592_000))]
    pub active_deadline_seconds: i64,
    /// Seconds after the last success from which the condition BackupOverdue is true. When absent, half as long again
    /// as the longest time between two backups: 36 hours for one a day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 60, max = 63_072_000))]
    pub overdue_after_seconds: Option<i64>,
}

/// What became of the backups.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct KVBackupScheduleStatus {
    /// The generation of the spec that all of this was computed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// When one was complete last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_successful_time: Option<Time>,
    /// The newest complete one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<BackupMade>,
    /// The newest that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<BackupFailure>,
    /// `Valid` and `BackupOverdue`.
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    #[schemars(length(max = 8))]
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

/// A complete backup.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct BackupMade {
    /// Its name in its place: what `restoreFrom.backup` takes.
    #[schemars(length(max = 255))]
    pub name: String,
    /// When it began: whatever was acknowledged before is in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// Keys in it.
    #[serde(default)]
    pub keys: i64,
    /// Bytes of all values.
    #[serde(default)]
    pub value_bytes: i64,
    /// Bytes that were stored for it, packed.
    #[serde(default)]
    pub stored_bytes: i64,
}

/// A backup that failed.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct BackupFailure {
    /// When it was given up.
    pub time: Time,
    /// Its Job.
    #[schemars(length(max = 253))]
    pub job: String,
    /// Why, and what to do.
    #[schemars(length(max = 1024))]
    pub message: String,
}
