//! Plans a `KVBackupSchedule`: computes its status and its CronJob.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::cron;
use crate::crd::{
    BackupFailure, BackupMade, KVBackupSchedule, KVBackupScheduleStatus, KVCluster, condition,
};
use crate::plan::conditions::{NotReady, PlannedCondition, conditions, readiness};
use crate::render::{compare, jobs};
use crate::snapshot::{JobState, ObservedJob};

/// The interval that is assumed if the schedule cannot be parsed.
const DEFAULT_INTERVAL_MINUTES: u32 = 24 * 60;

pub struct ScheduleSnapshot {
    pub now: Timestamp,
    pub schedule: KVBackupSchedule,
    /// The cluster to back up, if it exists.
    pub cluster: Option<KVCluster>,
    pub cron_job: Option<Value>,
    /// The schedule's Jobs that still exist, oldest first.
    pub jobs: Vec<ObservedJob>,
    /// Why the API server rejected the CronJob in the last pass.
    pub rejection: Option<String>,
}

/// Returns the new status, and the CronJob if it must be applied.
pub fn plan(snapshot: &ScheduleSnapshot) -> (KVBackupScheduleStatus, Option<Value>) {
    let cron = snapshot.cluster.as_ref().map(|cluster| jobs::schedule(cluster, &snapshot.schedule));
    let uid = snapshot.schedule.metadata.uid.as_deref();
    let name_taken =
        snapshot.cron_job.as_ref().is_some_and(|live| compare::controller_uid(live) != uid);
    let valid = validate(snapshot, name_taken);
    let changed = cron.filter(|cron| {
        !name_taken && snapshot.cron_job.as_ref().is_none_or(|live| compare::differs(live, cron))
    });
    let mut status = merge_job_results(snapshot);
    let before = snapshot.schedule.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let generation = snapshot.schedule.metadata.generation;
    let overdue = overdue_condition(snapshot, &status);
    let stuck = stuck_job_error(snapshot);
    let outcome = match (valid.clone().err().or(stuck.clone()), &changed) {
        (Some(message), _) => Err(message),
        (None, Some(_)) => Err(("Updating", "applying the CronJob".to_owned())),
        (None, None) => Ok("backups are scheduled".to_owned()),
    };
    let valid = match valid {
        Ok(()) => PlannedCondition::new(condition::VALID, "True", "Accepted")
            .with_message("backups are scheduled"),
        Err((reason, message)) => {
            PlannedCondition::new(condition::VALID, "False", reason).with_message(&message)
        }
    };
    let degraded = match stuck {
        Some((reason, message)) => {
            PlannedCondition::new(condition::DEGRADED, "True", reason).with_message(&message)
        }
        None => PlannedCondition::new(condition::DEGRADED, "False", "AsExpected")
            .with_message("no problems detected"),
    };
    let planned = [valid, overdue, degraded].into_iter().chain(readiness(&outcome, None));
    status.conditions = conditions(planned, before, generation, snapshot.now);
    status.observed_generation = generation;
    (status, changed)
}

/// Returns a stuck Job that was created from an earlier spec. It blocks the CronJob until deleted.
pub fn superseded_job(snapshot: &ScheduleSnapshot) -> Option<&ObservedJob> {
    let cron = snapshot.cron_job.as_ref().filter(|live| {
        compare::controller_uid(live) == snapshot.schedule.metadata.uid.as_deref()
    })?;
    let mut own = snapshot.jobs.iter().filter(|job| cron["metadata"]["uid"] == job.controller);
    own.find(|job| jobs::is_superseded(job, &cron["spec"]["jobTemplate"]))
}

fn stuck_job_error(snapshot: &ScheduleSnapshot) -> Option<NotReady> {
    let job = snapshot.jobs.iter().find(|job| job.is_stuck())?;
    let message = format!(
        "Job {} cannot start: {}; it is deleted when the schedule or the cluster's spec.jobs is corrected",
        job.name, job.failure_reason
    );
    Some(("JobStuck", message))
}

fn validate(snapshot: &ScheduleSnapshot, name_taken: bool) -> Result<(), NotReady> {
    let name = &snapshot.schedule.spec.cluster;
    match &snapshot.rejection {
        _ if snapshot.cluster.is_none() => {
            Err(("ClusterMissing", format!("there is no KVCluster {name} in this namespace")))
        }
        _ if name_taken => {
            let name = crate::render::names::backup(
                snapshot.schedule.metadata.name.as_deref().unwrap_or_default(),
            );
            let help = "remove it, or give this KVBackupSchedule another name";
            Err(("NameTaken", format!("CronJob {name} belongs to another owner: {help}")))
        }
        Some(message) => Err(("ObjectRefused", message.clone())),
        None => Ok(()),
    }
}

/// Returns the previous status, updated with the results of newer Jobs.
fn merge_job_results(snapshot: &ScheduleSnapshot) -> KVBackupScheduleStatus {
    let mut status = snapshot.schedule.status.clone().unwrap_or_default();
    for job in &snapshot.jobs {
        let report = job.report.clone().unwrap_or_default();
        match &job.state {
            JobState::Active => {}
            JobState::Succeeded(at) => {
                if status.last_successful_time.as_ref().is_some_and(|known| known.0 >= *at) {
                    continue;
                }
                status.last_successful_time = Some(Time(*at));
                status.last_backup = report.backup.map(|name| BackupMade {
                    name,
                    started_at: job.started().map(Time),
                    keys: report.keys.unwrap_or_default(),
                    value_bytes: report.value_bytes.unwrap_or_default(),
                    stored_bytes: report.stored_bytes.unwrap_or_default(),
                });
            }
            JobState::Failed { at, .. } => {
                if status.last_failure.as_ref().is_some_and(|known| known.time.0 >= *at) {
                    continue;
                }
                let message = job.error_message().chars().take(1_000).collect();
                status.last_failure =
                    Some(BackupFailure { time: Time(*at), job: job.name.clone(), message });
            }
        }
    }
    status
}

/// Computes `BackupOverdue`: whether the last successful backup is older than the schedule allows.
fn overdue_condition(
    snapshot: &ScheduleSnapshot,
    status: &KVBackupScheduleStatus,
) -> PlannedCondition {
    let new_condition = |value, reason, message: &str| {
        PlannedCondition::new(condition::BACKUP_OVERDUE, value, reason).with_message(message)
    };
    let spec = &snapshot.schedule.spec;
    if spec.suspend {
        return new_condition("False", "Suspended", "spec.suspend is true: no backups start");
    }
    if snapshot.cluster.as_ref().is_some_and(|cluster| cluster.spec.hibernated) {
        return new_condition(
            "False",
            condition::HIBERNATED,
            "the cluster is hibernated: no backups start",
        );
    }
    let success = status.last_successful_time.as_ref().map(|at| at.0);
    let created = snapshot.schedule.metadata.creation_timestamp.as_ref().map(|at| at.0);
    let since = success.or(created).unwrap_or(snapshot.now);
    let mut message = match success {
        Some(at) => format!("the last backup completed at {at}"),
        None => "there is no complete backup yet".to_owned(),
    };
    let newest = snapshot.jobs.iter().rfind(|job| matches!(job.state, JobState::Succeeded(_)));
    for warning in newest.iter().flat_map(|job| &job.report).flat_map(|report| &report.warnings) {
        message = format!("{message}; {warning}");
    }
    if snapshot.cluster.as_ref().is_some_and(KVCluster::awaits_restore) {
        message +=
            "; no backup starts until spec.restoreFrom of the cluster has succeeded or is removed";
    }
    if snapshot.now.duration_since(since)
        <= overdue_after(spec.overdue_after_seconds, &spec.schedule)
    {
        return new_condition("False", "InTime", &message);
    }
    if let Some(failure) = status.last_failure.as_ref().filter(|failure| failure.time.0 >= since) {
        message = format!("{message}; Job {} failed: {}", failure.job, failure.message);
    }
    if let Some(job) = snapshot.jobs.iter().find(|job| job.is_stuck()) {
        message = format!("{message}; Job {} cannot start: {}", job.name, job.failure_reason);
    }
    new_condition("True", "Overdue", &message)
}

fn overdue_after(configured: Option<i64>, schedule: &str) -> SignedDuration {
    let interval = i64::from(cron::longest_interval(schedule).unwrap_or(DEFAULT_INTERVAL_MINUTES));
    SignedDuration::from_secs(configured.unwrap_or(interval * 60 * 3 / 2))
}
