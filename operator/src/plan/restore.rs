//! The backup that a new cluster begins with: one Job restores it, once.
//!
//! `status.restore` is written before the Job is made. A Job that is gone before it succeeded is made again, and goes on
//! where the one before it ended; after a success none ever is. So whoever deletes the Job of a restore that failed, or
//! changes `spec.restoreFrom`, has it tried again.
//!
//! The cluster is formed with its buckets locked, and the restore unlocks them. Where `spec.restoreFrom` is removed before
//! that, another Job does.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kvasir_core::ring::RestoreLock;

use super::refusal::Refusal;
use super::step::Step;
use super::view::{View, initialized};
use crate::crd::{RestoreStatus, RunPhase};
use crate::render::{jobs, names};
use crate::snapshot::{JobSeen, JobState, Snapshot};

/// Part of the message with which `kvasir backup restore` refuses a bucket that is in use.
const NOT_EMPTY: &str = "already contains data";
const RETAINED: &str = "the volumes already contain data, so nothing was restored: remove spec.restoreFrom to use that data";

/// What the status says of the restore.
pub fn record(seen: &Snapshot, view: &View) -> Option<RestoreStatus> {
    let old = seen.cluster.status.as_ref().and_then(|status| status.restore.clone());
    if old.as_ref().is_some_and(|old| old.phase == RunPhase::Succeeded) {
        return old;
    }
    if let Some(job) = seen.restore.as_ref().filter(|job| is_for(seen, view, job)) {
        let record = of_job(job);
        if job.inputs == jobs::ABANDON {
            return Some(if record.phase == RunPhase::Failed { record } else { abandoning() });
        }
        // A cluster that was formed for this restore would be locked.
        if lock(view).is_none() && record.message.contains(NOT_EMPTY) {
            return Some(RestoreStatus { message: RETAINED.to_owned(), ..record });
        }
        let picked = lock(view)
            .and_then(|lock| Some(lock.source.as_ref()?.backup.chars().take(255).collect()));
        return Some(RestoreStatus { backup: picked.or(record.backup), ..record });
    }
    let pending = |message: String| {
        Some(RestoreStatus { phase: RunPhase::Pending, message, ..RestoreStatus::default() })
    };
    if let Some(job) = &seen.restore {
        let name = &job.name;
        return pending(match is_ours(seen, job) {
            true => format!("stopping Job {name}, which was created for a different restoreFrom"),
            false => format!("Job {name} belongs to another owner: remove it"),
        });
    }
    if seen.cluster.spec.restore_from.is_none() {
        return lock(view).map(|_| abandoning());
    }
    let serving = seen.pods.values().filter(|pod| pod.ready_for.is_some() && view.has_member(pod));
    let (serving, wanted) = (serving.count(), seen.cluster.spec.nodes);
    let is_formed = initialized(seen) || view.cluster_id.is_some();
    if !is_formed || i64::try_from(serving).unwrap_or(0) < i64::from(wanted) {
        return pending(format!("waiting until all {wanted} nodes are ready"));
    }
    let message = "creating the Job".to_owned();
    Some(RestoreStatus { phase: RunPhase::Running, message, ..RestoreStatus::default() })
}

/// The lock with which the cluster was formed. A restore that somebody started by hand is none of the operator's business.
fn lock<'a>(view: &View<'a>) -> Option<&'a RestoreLock> {
    view.cluster()?.restores.0.values().find(|lock| lock.initial)
}

fn abandoning() -> RestoreStatus {
    let message = "cancelling, because spec.restoreFrom was removed".to_owned();
    RestoreStatus { phase: RunPhase::Running, message, ..RestoreStatus::default() }
}

fn is_ours(seen: &Snapshot, job: &JobSeen) -> bool {
    seen.cluster.metadata.uid.as_ref() == Some(&job.controller)
}

/// Is it the Job of the present `spec.restoreFrom`?
fn is_for(seen: &Snapshot, view: &View, job: &JobSeen) -> bool {
    let asked = seen.cluster.spec.restore_from.as_ref().map(jobs::restore_inputs);
    let asked = asked.or(lock(view).map(|_| jobs::ABANDON.to_owned()));
    is_ours(seen, job) && !job.deleting && asked.as_ref() == Some(&job.inputs)
}

fn of_job(job: &JobSeen) -> RestoreStatus {
    let report = job.report.clone().unwrap_or_default();
    let complaint = job.complaint();
    let (phase, ended, message) = match &job.state {
        JobState::Active if complaint.is_empty() => (RunPhase::Running, None, String::new()),
        JobState::Active => (RunPhase::Running, None, format!("retrying: {complaint}")),
        JobState::Succeeded(at) => (RunPhase::Succeeded, Some(*at), report.remarks()),
        JobState::Failed { at, .. } => (RunPhase::Failed, Some(*at), complaint),
    };
    let is_done = phase == RunPhase::Succeeded;
    RestoreStatus {
        phase,
        backup: report.backup,
        keys: report.keys.filter(|_| is_done),
        value_bytes: report.value_bytes.filter(|_| is_done),
        started_at: job.started().map(Time),
        completed_at: ended.map(Time),
        message: message.chars().take(1_000).collect(),
    }
}

/// The Job is made, or ends where it is of no use: for another `restoreFrom`, or while the nodes sleep.
pub fn step(
    seen: &Snapshot,
    view: &View,
    record: Option<&RestoreStatus>,
    sleeps: bool,
) -> Option<Step> {
    let record = record.filter(|record| record.phase != RunPhase::Succeeded)?;
    let wanted = match &seen.cluster.spec.restore_from {
        Some(asked) => jobs::restore(&seen.cluster, asked),
        None => jobs::abandon(&seen.cluster),
    };
    let Some(job) = &seen.restore else {
        let due = record.phase == RunPhase::Running && !sleeps;
        return due.then(|| Step::CreateJob(Box::new(wanted)));
    };
    let useless = !is_for(seen, view, job)
        || (sleeps && job.state == JobState::Active)
        || jobs::is_superseded(job, &wanted);
    (useless && is_ours(seen, job) && !job.deleting)
        .then(|| Step::DeleteJob { name: job.name.clone(), uid: job.uid.clone() })
}

/// A restore that was given up.
pub fn failed(seen: &Snapshot, record: Option<&RestoreStatus>) -> Option<Refusal> {
    let record = record.filter(|record| record.phase == RunPhase::Failed)?;
    if record.message == RETAINED {
        return Some(Refusal::RestoreOverData(record.message.clone()));
    }
    let job = names::restore(&seen.cluster);
    Some(Refusal::RestoreFailed { why: record.message.clone(), job })
}
