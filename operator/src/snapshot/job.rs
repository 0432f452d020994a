//! What was seen of a Job that backs up or restores.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;

/// A Job, and what its pods say.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct JobSeen {
    pub name: String,
    pub uid: String,
    /// Its labels, by which those of a schedule are known.
    pub labels: BTreeMap<String, String>,
    /// Hash of what it was made for (annotation).
    pub inputs: String,
    /// Hash of its spec (annotation).
    pub spec_hash: String,
    /// UID of what controls it; empty where nobody does.
    pub controller: String,
    /// Whether it is being deleted.
    pub deleting: bool,
    pub state: JobState,
    /// When it began; none before its first pod.
    pub began: Option<Timestamp>,
    /// What its newest pod that ended told.
    pub report: Option<Report>,
    /// Why its newest pod does not run, such as a Secret that is missing; empty when it does.
    pub trouble: String,
}

/// How far a Job is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum JobState {
    /// Its pods run, or will.
    #[default]
    Active,
    /// One of them did it.
    Succeeded(Timestamp),
    /// It was given up.
    Failed {
        at: Timestamp,
        /// What Kubernetes says, such as that it took too long.
        why: String,
    },
}

/// What `kvasir backup` leaves behind when it ends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Name of the backup.
    pub backup: Option<String>,
    /// Whether all is done.
    pub complete: bool,
    pub keys: Option<i64>,
    pub value_bytes: Option<i64>,
    pub stored_bytes: Option<i64>,
    /// When the backup began, in an earlier run where this one went on with it.
    pub started: Option<String>,
    /// The buckets that it was limited to.
    pub buckets: Vec<String>,
    pub warnings: Vec<String>,
    /// Why it is not complete, and what to do.
    pub error: Option<String>,
}

impl Report {
    /// What a person should know about a success.
    pub fn remarks(&self) -> String {
        let only = (!self.buckets.is_empty())
            .then(|| format!("only these buckets: {}", self.buckets.join(", ")));
        self.warnings.iter().cloned().chain(only).collect::<Vec<_>>().join("; ")
    }

    /// Reads what a container left. Where that is no report, such as the last lines of a log, it says what went wrong.
    pub fn read(message: &str) -> Self {
        let message = message.trim();
        serde_json::from_str(message).unwrap_or_else(|_| Self {
            error: Some(message.to_owned()).filter(|message| !message.is_empty()),
            ..Self::default()
        })
    }
}

impl JobSeen {
    /// Whether its pod cannot be created, scheduled or started.
    pub fn is_stuck(&self) -> bool {
        self.state == JobState::Active && !self.trouble.is_empty() && !self.deleting
    }

    /// When what it does began: whatever was acknowledged before is in a backup.
    pub fn started(&self) -> Option<Timestamp> {
        let reported = self.report.as_ref().and_then(|report| report.started.as_ref());
        reported.and_then(|at| at.parse().ok()).or(self.began)
    }

    /// Why it failed, or why its last try did; empty where nothing is known to be wrong.
    pub fn complaint(&self) -> String {
        let reported = self.report.as_ref().and_then(|report| report.error.clone());
        let why = match &self.state {
            JobState::Failed { why, .. } => why.clone(),
            _ => String::new(),
        };
        let said = [reported.unwrap_or_default(), self.trouble.clone(), why];
        let mut said = said.into_iter().filter(|said| !said.is_empty());
        said.next().unwrap_or_default()
    }
}
