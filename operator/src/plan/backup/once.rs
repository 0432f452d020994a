//! Plans a `KVBackup`: computes its status and creates its Job once.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use crate::crd::{KVBackup, KVBackupStatus, KVCluster, RunPhase, condition};
use crate::plan::conditions::{PlannedCondition, conditions, readiness};
use crate::render::jobs;
use crate::snapshot::{JobState, ObservedJob};

pub struct BackupSnapshot {
    pub now: Timestamp,
    pub backup: KVBackup,
    /// The cluster to back up, if it exists.
    pub cluster: Option<KVCluster>,
    pub job: Option<ObservedJob>,
    /// Another Job that is backing up the same cluster. Two concurrent Jobs would resume the same
    /// unfinished backup.
    pub running_job: Option<ObservedJob>,
    /// Why the API server rejected the Job in the last pass.
    pub rejection: Option<String>,
}

/// Returns the new status, and the Job to create if there is one.
pub fn plan(snapshot: &BackupSnapshot) -> (KVBackupStatus, Option<Value>) {
    let pending = |message: String| KVBackupStatus { message, ..KVBackupStatus::default() };
    let name = &snapshot.backup.spec.cluster;
    let (status, job) = match (&snapshot.job, &snapshot.cluster) {
        (Some(job), _) if snapshot.backup.metadata.uid.as_ref() == Some(&job.controller) => {
            (status_from_job(job), None)
        }
        (Some(job), _) => {
            let name = &job.name;
            let message = format!(
                "Job {name} belongs to another owner: remove it, or give this KVBackup another name"
            );
            (pending(message), None)
        }
        (None, None) => (pending(format!("there is no KVCluster {name} in this namespace")), None),
        (None, Some(cluster)) => {
            match (blocked_reason(&snapshot.backup, cluster), &snapshot.running_job) {
                (Some(reason), _) => {
                    (pending(format!("cluster {name} is not available yet: {reason}")), None)
                }
                (None, Some(other)) => (pending(waiting_message(other)), None),
                (None, None) => {
                    let phase = RunPhase::Running;
                    let status = match &snapshot.rejection {
                        Some(reason) => {
                            pending(format!("{reason}; check spec.jobs of the KVCluster"))
                        }
                        None => KVBackupStatus { phase, ..pending("creating the Job".to_owned()) },
                    };
                    (status, Some(jobs::backup(cluster, &snapshot.backup)))
                }
            }
        }
    };
    (with_conditions(&snapshot.backup, status, snapshot.now), job)
}

/// Returns the Job if it must be deleted and recreated because the cluster's spec was corrected.
pub fn superseded_job(snapshot: &BackupSnapshot) -> Option<&ObservedJob> {
    let desired = jobs::backup(snapshot.cluster.as_ref()?, &snapshot.backup);
    let job = snapshot
        .job
        .as_ref()
        .filter(|job| snapshot.backup.metadata.uid.as_ref() == Some(&job.controller));
    job.filter(|job| jobs::is_superseded(job, &desired))
}

fn waiting_message(other: &ObservedJob) -> String {
    let waiting = format!("waiting for Job {}, which is backing up the same cluster", other.name);
    match other.is_stuck() {
        true => format!(
            "{waiting} but cannot start: {}; fix that, or delete its KVBackup or KVBackupSchedule",
            other.failure_reason
        ),
        false => waiting,
    }
}

/// Returns why the backup cannot start. With `allowWithoutQuorum`, one responding node is enough.
fn blocked_reason(backup: &KVBackup, cluster: &KVCluster) -> Option<String> {
    let mut conditions = cluster.status.iter().flat_map(|status| &status.conditions);
    let has_survivors = conditions.any(|entry| {
        entry.type_ == condition::AVAILABLE
            && ["QuorumMissing", "DataMissing"].contains(&&*entry.reason)
    });
    let proceeds = backup.spec.allow_without_quorum && has_survivors && !cluster.awaits_restore();
    unavailable_reason(cluster).filter(|_| !proceeds)
}

/// Returns why the cluster's data cannot be read.
pub(in crate::plan) fn unavailable_reason(cluster: &KVCluster) -> Option<String> {
    if cluster.awaits_restore() {
        return Some("its restore has not finished".to_owned());
    }
    let conditions = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    match conditions.iter().find(|entry| entry.type_ == condition::AVAILABLE) {
        Some(entry) if entry.status == "True" => None,
        Some(entry) => Some(entry.message.clone()),
        None => Some("it has no status yet".to_owned()),
    }
}

fn status_from_job(job: &ObservedJob) -> KVBackupStatus {
    let report = job.report.clone().unwrap_or_default();
    let error_message = job.error_message();
    let (phase, ended, message) = match &job.state {
        JobState::Active if error_message.is_empty() => (RunPhase::Running, None, String::new()),
        JobState::Active => (RunPhase::Running, None, format!("retrying: {error_message}")),
        JobState::Succeeded(at) => (RunPhase::Succeeded, Some(*at), report.remarks()),
        JobState::Failed { at, .. } => (RunPhase::Failed, Some(*at), error_message),
    };
    let is_done = phase == RunPhase::Succeeded;
    KVBackupStatus {
        phase,
        backup: report.backup,
        keys: report.keys.filter(|_| is_done),
        value_bytes: report.value_bytes.filter(|_| is_done),
        stored_bytes: report.stored_bytes.filter(|_| is_done),
        started_at: job.started().map(Time),
        completed_at: ended.map(Time),
        message,
        ..KVBackupStatus::default()
    }
}

pub fn with_conditions(
    backup: &KVBackup,
    mut status: KVBackupStatus,
    now: Timestamp,
) -> KVBackupStatus {
    let status_for = |phase: RunPhase| if status.phase == phase { "True" } else { "False" };
    let reason = format!("{:?}", status.phase);
    let new_condition = |kind, status| PlannedCondition::new(kind, status, &reason);
    let complete =
        new_condition("Complete", status_for(RunPhase::Succeeded)).with_message(&status.message);
    let failure = if status.phase == RunPhase::Failed { status.message.as_str() } else { "" };
    let failed = new_condition("Failed", status_for(RunPhase::Failed)).with_message(failure);
    let outcome = match status.phase {
        RunPhase::Succeeded => Ok("the backup is complete".to_owned()),
        RunPhase::Failed => Err(("Failed", status.message.clone())),
        RunPhase::Pending => Err(("Pending", status.message.clone())),
        RunPhase::Running => Err(("Running", status.message.clone())),
    };
    let planned = [complete, failed].into_iter().chain(readiness(&outcome, None));
    let before = backup.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let generation = backup.metadata.generation;
    status.conditions = conditions(planned, before, generation, now);
    status.message = status.message.chars().take(1_000).collect();
    status.observed_generation = generation;
    status
}
