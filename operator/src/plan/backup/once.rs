//! `KVBackup`: from what was seen to its status and, once, a Job.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use crate::crd::{KVBackup, KVBackupStatus, KVCluster, RunPhase, condition};
use crate::plan::conditions::{Verdict, conditions, readiness};
use crate::render::jobs;
use crate::snapshot::{JobSeen, JobState};

/// Everything that is known of one backup.
pub struct Seen {
    pub now: Timestamp,
    pub backup: KVBackup,
    /// The cluster that it is of; none where there is none of that name.
    pub cluster: Option<KVCluster>,
    pub job: Option<JobSeen>,
    /// A Job that backs the same cluster up now. Two at once would go on with the same unfinished backup.
    pub other: Option<JobSeen>,
    /// Why the API server did not take the Job last time.
    pub refused: Option<String>,
}

/// The status as it should stand, and the Job that is to be made.
pub fn plan(seen: &Seen) -> (KVBackupStatus, Option<Value>) {
    let waits = |message: String| KVBackupStatus { message, ..KVBackupStatus::default() };
    let name = &seen.backup.spec.cluster;
    let (status, job) = match (&seen.job, &seen.cluster) {
        (Some(job), _) if seen.backup.metadata.uid.as_ref() == Some(&job.controller) => {
            (of_job(job), None)
        }
        (Some(job), _) => {
            let name = &job.name;
            let what = format!(
                "Job {name} belongs to another owner: remove it, or give this KVBackup another name"
            );
            (waits(what), None)
        }
        (None, None) => (waits(format!("there is no KVCluster {name} in this namespace")), None),
        (None, Some(cluster)) => match (obstacle(&seen.backup, cluster), &seen.other) {
            (Some(why), _) => (waits(format!("cluster {name} is not available yet: {why}")), None),
            (None, Some(other)) => (waits(behind(other)), None),
            (None, None) => {
                let phase = RunPhase::Running;
                let status = match &seen.refused {
                    Some(why) => waits(format!("{why}; check spec.jobs of the KVCluster")),
                    None => KVBackupStatus { phase, ..waits("creating the Job".to_owned()) },
                };
                (status, Some(jobs::backup(cluster, &seen.backup)))
            }
        },
    };
    (with_conditions(&seen.backup, status, seen.now), job)
}

/// The Job to delete, so that the next pass creates it from the cluster's corrected spec.
pub fn superseded(seen: &Seen) -> Option<&JobSeen> {
    let wanted = jobs::backup(seen.cluster.as_ref()?, &seen.backup);
    let job =
        seen.job.as_ref().filter(|job| seen.backup.metadata.uid.as_ref() == Some(&job.controller));
    job.filter(|job| jobs::is_superseded(job, &wanted))
}

fn behind(other: &JobSeen) -> String {
    let waiting = format!("waiting for Job {}, which is backing up the same cluster", other.name);
    match other.is_stuck() {
        true => format!(
            "{waiting} but cannot start: {}; fix that, or delete its KVBackup or KVBackupSchedule",
            other.trouble
        ),
        false => waiting,
    }
}

/// Why the backup cannot start. One of the survivors needs only a node that responds.
fn obstacle(backup: &KVBackup, cluster: &KVCluster) -> Option<String> {
    let mut conditions = cluster.status.iter().flat_map(|status| &status.conditions);
    let has_survivors = conditions.any(|held| {
        held.type_ == condition::AVAILABLE
            && ["QuorumMissing", "DataMissing"].contains(&&*held.reason)
    });
    let proceeds = backup.spec.allow_without_quorum && has_survivors && !cluster.awaits_restore();
    unavailable(cluster).filter(|_| !proceeds)
}

/// Why the data of the cluster cannot be read.
pub(in crate::plan) fn unavailable(cluster: &KVCluster) -> Option<String> {
    if cluster.awaits_restore() {
        return Some("its restore has not finished".to_owned());
    }
    let conditions = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    match conditions.iter().find(|held| held.type_ == condition::AVAILABLE) {
        Some(held) if held.status == "True" => None,
        Some(held) => Some(held.message.clone()),
        None => Some("it has no status yet".to_owned()),
    }
}

fn of_job(job: &JobSeen) -> KVBackupStatus {
    let report = job.report.clone().unwrap_or_default();
    let complaint = job.complaint();
    let (phase, ended, message) = match &job.state {
        JobState::Active if complaint.is_empty() => (RunPhase::Running, None, String::new()),
        JobState::Active => (RunPhase::Running, None, format!("retrying: {complaint}")),
        JobState::Succeeded(at) => (RunPhase::Succeeded, Some(*at), report.remarks()),
        JobState::Failed { at, .. } => (RunPhase::Failed, Some(*at), complaint),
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

/// The status with the conditions of its phase.
pub fn with_conditions(
    backup: &KVBackup,
    mut status: KVBackupStatus,
    now: Timestamp,
) -> KVBackupStatus {
    let is = |phase: RunPhase| if status.phase == phase { "True" } else { "False" };
    let reason = format!("{:?}", status.phase);
    let verdict = |kind, status| Verdict::new(kind, status, &reason);
    let complete = verdict("Complete", is(RunPhase::Succeeded)).saying(&status.message);
    let why = if status.phase == RunPhase::Failed { status.message.as_str() } else { "" };
    let failed = verdict("Failed", is(RunPhase::Failed)).saying(why);
    let outcome = match status.phase {
        RunPhase::Succeeded => Ok("the backup is complete".to_owned()),
        RunPhase::Failed => Err(("Failed", status.message.clone())),
        RunPhase::Pending => Err(("Pending", status.message.clone())),
        RunPhase::Running => Err(("Running", status.message.clone())),
    };
    let verdicts = [complete, failed].into_iter().chain(readiness(&outcome, None));
    let before = backup.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let generation = backup.metadata.generation;
    status.conditions = conditions(verdicts, before, generation, now);
    status.message = status.message.chars().take(1_000).collect();
    status.observed_generation = generation;
    status
}
