//! The observed state of a backup or restore Job.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ObservedJob {
    pub name: String,
    pub uid: String,
    pub labels: BTreeMap<String, String>,
    /// The annotation that identifies a restore Job's `spec.restoreFrom`.
    pub inputs: String,
    /// The annotation with the hash of the Job's rendered spec.
    pub spec_hash: String,
    /// The UID of its controller; empty if there is none.
    pub controller: String,
    pub deleting: bool,
    pub state: JobState,
    /// `None` until its first pod is created.
    pub start_time: Option<Timestamp>,
    /// The report of its most recently terminated pod.
    pub report: Option<BackupReport>,
    /// Why its newest pod is not running, such as a missing Secret; empty if it is running.
    pub failure_reason: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum JobState {
    /// Its pods are running or pending.
    #[default]
    Active,
    Succeeded(Timestamp),
    /// Kubernetes has stopped retrying the Job.
    Failed {
        at: Timestamp,
        /// The reason that Kubernetes reports, such as an exceeded deadline.
        reason: String,
    },
}

/// The termination message of `kvasir backup`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct BackupReport {
    /// Name of the backup.
    pub backup: Option<String>,
    pub complete: bool,
    pub keys: Option<i64>,
    pub value_bytes: Option<i64>,
    pub stored_bytes: Option<i64>,
    /// When the backup started. For a resumed backup, this is the time of its first attempt.
    pub started: Option<String>,
    /// The buckets that the backup was limited to.
    pub buckets: Vec<String>,
    pub warnings: Vec<String>,
    /// Why the backup is incomplete, and the remedy.
    pub error: Option<String>,
}

impl BackupReport {
    /// Returns the warnings and limitations of a successful backup or restore.
    pub fn remarks(&self) -> String {
        let bucket_note = (!self.buckets.is_empty())
            .then(|| format!("only these buckets: {}", self.buckets.join(", ")));
        self.warnings.iter().cloned().chain(bucket_note).collect::<Vec<_>>().join("; ")
    }

    /// Parses a container's termination message. Any text that is not a report, such as the last
    /// lines of a log, becomes the error.
    pub fn parse(message: &str) -> Self {
        let message = message.trim();
        serde_json::from_str(message).unwrap_or_else(|_| Self {
            error: Some(message.to_owned()).filter(|message| !message.is_empty()),
            ..Self::default()
        })
    }
}

impl ObservedJob {
    /// Whether its pod cannot be created, scheduled or started.
    pub fn is_stuck(&self) -> bool {
        self.state == JobState::Active && !self.failure_reason.is_empty() && !self.deleting
    }

    /// Returns when the work started. A backup contains every write acknowledged before this time.
    pub fn started(&self) -> Option<Timestamp> {
        let reported = self.report.as_ref().and_then(|report| report.started.as_ref());
        reported.and_then(|at| at.parse().ok()).or(self.start_time)
    }

    /// Returns why the Job or its last attempt failed; empty if no error is known.
    pub fn error_message(&self) -> String {
        let reported = self.report.as_ref().and_then(|report| report.error.clone());
        let reason = match &self.state {
            JobState::Failed { reason, .. } => reason.clone(),
            _ => String::new(),
        };
        let messages = [reported.unwrap_or_default(), self.failure_reason.clone(), reason];
        let mut messages = messages.into_iter().filter(|messages| !messages.is_empty());
        messages.next().unwrap_or_default()
    }
}
