//! Restores `spec.restoreFrom` into a new cluster, exactly once, with one Job.
//!
//! `status.restore` is written before the Job is created. A Job that is deleted before it succeeds
//! is recreated and resumes, so deleting a failed Job, or changing `spec.restoreFrom`, retries the
//! restore. After a success, no Job is ever created again.
//!
//! The cluster is formed with its buckets locked, and the restore unlocks them. If
//! `spec.restoreFrom` is removed before that, another Job unlocks them.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kvasir_core::ring::RestoreLock;

use super::blocker::Blocker;
use super::step::Step;
use super::view::{ClusterView, is_initialized};
use crate::crd::{RestoreStatus, RunPhase};
use crate::render::{jobs, names};
use crate::snapshot::{JobState, ObservedJob, Snapshot};

/// Part of the message with which `kvasir backup restore` refuses a bucket that is in use.
const NOT_EMPTY: &str = "already contains data";
const RETAINED_DATA_MESSAGE: &str = "the volumes already contain data, so nothing was restored: remove spec.restoreFrom to use that data";

pub fn restore_status(snapshot: &Snapshot, view: &ClusterView) -> Option<RestoreStatus> {
    let old = snapshot.cluster.status.as_ref().and_then(|status| status.restore.clone());
    if old.as_ref().is_some_and(|old| old.phase == RunPhase::Succeeded) {
        return old;
    }
    if let Some(job) = snapshot.restore.as_ref().filter(|job| is_current_job(snapshot, view, job)) {
        let status = status_from_job(job);
        if job.inputs == jobs::ABANDON {
            return Some(if status.phase == RunPhase::Failed {
                status
            } else {
                abandoning_status()
            });
        }
        // Without the initial lock, the cluster was not formed for this restore, so its data comes
        // from retained volumes.
        if initial_lock(view).is_none() && status.message.contains(NOT_EMPTY) {
            return Some(RestoreStatus { message: RETAINED_DATA_MESSAGE.to_owned(), ..status });
        }
        let locked_backup = initial_lock(view)
            .and_then(|lock| Some(lock.source.as_ref()?.backup.chars().take(255).collect()));
        return Some(RestoreStatus { backup: locked_backup.or(status.backup), ..status });
    }
    let pending = |message: String| {
        Some(RestoreStatus { phase: RunPhase::Pending, message, ..RestoreStatus::default() })
    };
    if let Some(job) = &snapshot.restore {
        let name = &job.name;
        return pending(match is_owned(snapshot, job) {
            true => format!("stopping Job {name}, which was created for a different restoreFrom"),
            false => format!("Job {name} belongs to another owner: remove it"),
        });
    }
    if snapshot.cluster.spec.restore_from.is_none() {
        return initial_lock(view).map(|_| abandoning_status());
    }
    let serving =
        snapshot.pods.values().filter(|pod| pod.ready_for.is_some() && view.has_member(pod));
    let (serving, wanted) = (serving.count(), snapshot.cluster.spec.nodes);
    let is_formed = is_initialized(snapshot) || view.cluster_id.is_some();
    if !is_formed || i64::try_from(serving).unwrap_or(0) < i64::from(wanted) {
        return pending(format!("waiting until all {wanted} nodes are ready"));
    }
    let message = "creating the Job".to_owned();
    Some(RestoreStatus { phase: RunPhase::Running, message, ..RestoreStatus::default() })
}

/// Returns the restore lock with which the cluster was formed, ignoring those of manual restores.
fn initial_lock<'a>(view: &ClusterView<'a>) -> Option<&'a RestoreLock> {
    view.cluster()?.restores.0.values().find(|lock| lock.initial)
}

fn abandoning_status() -> RestoreStatus {
    let message = "cancelling, because spec.restoreFrom was removed".to_owned();
    RestoreStatus { phase: RunPhase::Running, message, ..RestoreStatus::default() }
}

fn is_owned(snapshot: &Snapshot, job: &ObservedJob) -> bool {
    snapshot.cluster.metadata.uid.as_ref() == Some(&job.controller)
}

/// Whether the Job belongs to the current `spec.restoreFrom`.
fn is_current_job(snapshot: &Snapshot, view: &ClusterView, job: &ObservedJob) -> bool {
    let inputs = snapshot.cluster.spec.restore_from.as_ref().map(jobs::restore_inputs);
    let inputs = inputs.or(initial_lock(view).map(|_| jobs::ABANDON.to_owned()));
    is_owned(snapshot, job) && !job.deleting && inputs.as_ref() == Some(&job.inputs)
}

fn status_from_job(job: &ObservedJob) -> RestoreStatus {
    let report = job.report.clone().unwrap_or_default();
    let error_message = job.error_message();
    let (phase, ended, message) = match &job.state {
        JobState::Active if error_message.is_empty() => (RunPhase::Running, None, String::new()),
        JobState::Active => (RunPhase::Running, None, format!("retrying: {error_message}")),
        JobState::Succeeded(at) => (RunPhase::Succeeded, Some(*at), report.remarks()),
        JobState::Failed { at, .. } => (RunPhase::Failed, Some(*at), error_message),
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

/// Creates the Job, or deletes it if it is for a different spec or the cluster is hibernating.
pub fn step(
    snapshot: &Snapshot,
    view: &ClusterView,
    status: Option<&RestoreStatus>,
    hibernating: bool,
) -> Option<Step> {
    let status = status.filter(|status| status.phase != RunPhase::Succeeded)?;
    let wanted = match &snapshot.cluster.spec.restore_from {
        Some(source) => jobs::restore(&snapshot.cluster, source),
        None => jobs::abandon(&snapshot.cluster),
    };
    let Some(job) = &snapshot.restore else {
        let due = status.phase == RunPhase::Running && !hibernating;
        return due.then(|| Step::CreateJob(Box::new(wanted)));
    };
    let is_obsolete = !is_current_job(snapshot, view, job)
        || (hibernating && job.state == JobState::Active)
        || jobs::is_superseded(job, &wanted);
    (is_obsolete && is_owned(snapshot, job) && !job.deleting)
        .then(|| Step::DeleteJob { name: job.name.clone(), uid: job.uid.clone() })
}

pub fn failure_blocker(snapshot: &Snapshot, status: Option<&RestoreStatus>) -> Option<Blocker> {
    let status = status.filter(|status| status.phase == RunPhase::Failed)?;
    if status.message == RETAINED_DATA_MESSAGE {
        return Some(Blocker::RestoreOverData(status.message.clone()));
    }
    let job = names::restore(&snapshot.cluster);
    Some(Blocker::RestoreFailed { why: status.message.clone(), job })
}
