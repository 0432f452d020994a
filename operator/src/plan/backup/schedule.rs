//! `KVBackupSchedule`: from what was seen to its status and the CronJob.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::cron;
use crate::crd::{
    BackupFailure, BackupMade, KVBackupSchedule, KVBackupScheduleStatus, KVCluster, condition,
};
use crate::plan::conditions::{NotReady, Verdict, conditions, readiness};
use crate::render::{compare, jobs};
use crate::snapshot::{JobSeen, JobState};

/// The time between two runs where the schedule cannot be read, in minutes.
const A_DAY: u32 = 24 * 60;

/// Everything that is known of one schedule.
pub struct Seen {
    pub now: Timestamp,
    pub schedule: KVBackupSchedule,
    /// The cluster that it is of; none where there is none of that name.
    pub cluster: Option<KVCluster>,
    /// The CronJob as it is.
    pub cron: Option<Value>,
    /// The Jobs that it began and that are still there, the oldest first.
    pub jobs: Vec<JobSeen>,
    /// Why the API server did not take the CronJob last time.
    pub refused: Option<String>,
}

/// The status as it should stand, and the CronJob where it is not as it should be.
pub fn plan(seen: &Seen) -> (KVBackupScheduleStatus, Option<Value>) {
    let cron = seen.cluster.as_ref().map(|cluster| jobs::schedule(cluster, &seen.schedule));
    let uid = seen.schedule.metadata.uid.as_deref();
    let taken = seen.cron.as_ref().is_some_and(|live| compare::controller(live) != uid);
    let valid = valid(seen, taken);
    let changed = cron.filter(|cron| {
        !taken && seen.cron.as_ref().is_none_or(|live| compare::differs(live, cron))
    });
    let mut status = results(seen);
    let before = seen.schedule.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let generation = seen.schedule.metadata.generation;
    let overdue = overdue(seen, &status);
    let stuck = stuck(seen);
    let outcome = match (valid.clone().err().or(stuck.clone()), &changed) {
        (Some(why), _) => Err(why),
        (None, Some(_)) => Err(("Updating", "applying the CronJob".to_owned())),
        (None, None) => Ok("backups are scheduled".to_owned()),
    };
    let valid = match valid {
        Ok(()) => {
            Verdict::new(condition::VALID, "True", "Accepted").saying("backups are scheduled")
        }
        Err((reason, message)) => Verdict::new(condition::VALID, "False", reason).saying(&message),
    };
    let degraded = match stuck {
        Some((reason, why)) => Verdict::new(condition::DEGRADED, "True", reason).saying(&why),
        None => {
            Verdict::new(condition::DEGRADED, "False", "AsExpected").saying("no problems detected")
        }
    };
    let verdicts = [valid, overdue, degraded].into_iter().chain(readiness(&outcome, None));
    status.conditions = conditions(verdicts, before, generation, seen.now);
    status.observed_generation = generation;
    (status, changed)
}

/// A stuck Job from before the spec was corrected. The CronJob starts no other until it is deleted.
pub fn superseded(seen: &Seen) -> Option<&JobSeen> {
    let cron = seen
        .cron
        .as_ref()
        .filter(|live| compare::controller(live) == seen.schedule.metadata.uid.as_deref())?;
    let mut own = seen.jobs.iter().filter(|job| cron["metadata"]["uid"] == job.controller);
    own.find(|job| jobs::is_superseded(job, &cron["spec"]["jobTemplate"]))
}

fn stuck(seen: &Seen) -> Option<NotReady> {
    let job = seen.jobs.iter().find(|job| job.is_stuck())?;
    let message = format!(
        "Job {} cannot start: {}; it is deleted when the schedule or the cluster's spec.jobs is corrected",
        job.name, job.trouble
    );
    Some(("JobStuck", message))
}

fn valid(seen: &Seen, taken: bool) -> Result<(), NotReady> {
    let name = &seen.schedule.spec.cluster;
    match &seen.refused {
        _ if seen.cluster.is_none() => {
            Err(("ClusterMissing", format!("there is no KVCluster {name} in this namespace")))
        }
        _ if taken => {
            let name = crate::render::names::backup(
                seen.schedule.metadata.name.as_deref().unwrap_or_default(),
            );
            let help = "remove it, or give this KVBackupSchedule another name";
            Err(("NameTaken", format!("CronJob {name} belongs to another owner: {help}")))
        }
        Some(why) => Err(("ObjectRefused", why.clone())),
        None => Ok(()),
    }
}

/// What became of the backups so far: what is known, and what newer Jobs say.
fn results(seen: &Seen) -> KVBackupScheduleStatus {
    let mut status = seen.schedule.status.clone().unwrap_or_default();
    for job in &seen.jobs {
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
                let message = job.complaint().chars().take(1_000).collect();
                status.last_failure =
                    Some(BackupFailure { time: Time(*at), job: job.name.clone(), message });
            }
        }
    }
    status
}

/// Was there a success within the time that the schedule leads one to expect?
fn overdue(seen: &Seen, status: &KVBackupScheduleStatus) -> Verdict {
    let say = |held, reason, message: &str| {
        Verdict::new(condition::BACKUP_OVERDUE, held, reason).saying(message)
    };
    let spec = &seen.schedule.spec;
    if spec.suspend {
        return say("False", "Suspended", "spec.suspend is true: no backups start");
    }
    if seen.cluster.as_ref().is_some_and(|cluster| cluster.spec.hibernated) {
        return say("False", condition::HIBERNATED, "the cluster is hibernated: no backups start");
    }
    let success = status.last_successful_time.as_ref().map(|at| at.0);
    let created = seen.schedule.metadata.creation_timestamp.as_ref().map(|at| at.0);
    let since = success.or(created).unwrap_or(seen.now);
    let mut what = match success {
        Some(at) => format!("the last backup completed at {at}"),
        None => "there is no complete backup yet".to_owned(),
    };
    let newest = seen.jobs.iter().rfind(|job| matches!(job.state, JobState::Succeeded(_)));
    for warning in newest.iter().flat_map(|job| &job.report).flat_map(|report| &report.warnings) {
        what = format!("{what}; {warning}");
    }
    if seen.cluster.as_ref().is_some_and(KVCluster::awaits_restore) {
        what +=
            "; no backup starts until spec.restoreFrom of the cluster has succeeded or is removed";
    }
    if seen.now.duration_since(since) <= limit(spec.overdue_after_seconds, &spec.schedule) {
        return say("False", "InTime", &what);
    }
    if let Some(failure) = status.last_failure.as_ref().filter(|failure| failure.time.0 >= since) {
        what = format!("{what}; Job {} failed: {}", failure.job, failure.message);
    }
    if let Some(job) = seen.jobs.iter().find(|job| job.is_stuck()) {
        what = format!("{what}; Job {} cannot start: {}", job.name, job.trouble);
    }
    say("True", "Overdue", &what)
}

fn limit(given: Option<i64>, schedule: &str) -> SignedDuration {
    let pause = i64::from(cron::longest_pause(schedule).unwrap_or(A_DAY));
    SignedDuration::from_secs(given.unwrap_or(pause * 60 * 3 / 2))
}
