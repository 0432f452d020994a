//! Observes backup and restore Jobs, and the reports of their pods.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};

use super::containers::node_state;
use super::{failure_reason, warnings, with_timeout};
use crate::crd::{KVCluster, RunPhase};
use crate::render::names;
use crate::snapshot::{BackupReport, JobState, ObservedJob};

const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";

/// Returns the cluster's restore Job, unless the restore has succeeded.
pub async fn restore(
    client: &Client,
    cluster: &KVCluster,
) -> Result<Option<ObservedJob>, kube::Error> {
    let status = cluster.status.as_ref().and_then(|status| status.restore.as_ref());
    let is_done = status.is_some_and(|restore| restore.phase == RunPhase::Succeeded);
    if is_done || (cluster.spec.restore_from.is_none() && status.is_none()) {
        return Ok(None);
    }
    get_job(client, &cluster.namespace().unwrap_or_default(), &names::restore(cluster)).await
}

pub async fn get_job(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Option<ObservedJob>, kube::Error> {
    let jobs: Api<Job> = Api::namespaced(client.clone(), namespace);
    let Some(job) = with_timeout(jobs.get_opt(name)).await? else { return Ok(None) };
    let pods = pods(client, namespace, &format!("{JOB_NAME_LABEL}={name}")).await?;
    Ok(Some(observe_with_events(client, &job, &pods).await))
}

pub async fn active_backup(
    client: &Client,
    namespace: &str,
    cluster: &str,
) -> Result<Option<ObservedJob>, kube::Error> {
    let api: Api<Job> = Api::namespaced(client.clone(), namespace);
    let selector = ListParams::default().labels(&format!("{}={cluster}", names::CLUSTER));
    let jobs = with_timeout(api.list(&selector)).await?.items.into_iter();
    let is_restore =
        |job: &Job| job.owner_references().iter().any(|owner| owner.kind == "KVCluster");
    let mut active = jobs.filter(|job| state(job) == JobState::Active && !is_restore(job));
    let Some(job) = active.next() else { return Ok(None) };
    get_job(client, namespace, &job.name_any()).await
}

/// Returns the Jobs started by a schedule, oldest first.
pub async fn schedule_jobs(
    client: &Client,
    (namespace, cluster): (&str, &str),
    schedule: &str,
) -> Result<Vec<ObservedJob>, kube::Error> {
    let api: Api<Job> = Api::namespaced(client.clone(), namespace);
    let selector = ListParams::default().labels(&format!("{}={schedule}", names::SCHEDULE));
    let mut jobs = with_timeout(api.list(&selector)).await?.items;
    jobs.sort_by_key(|job| job.creation_timestamp().map(|at| at.0));
    let pods = pods(client, namespace, &format!("{}={cluster}", names::JOB_OF)).await?;
    let mut all = Vec::new();
    for job in &jobs {
        let name = job.name_any();
        let job_pods: Vec<Pod> = pods
            .iter()
            .filter(|pod| pod.labels().get(JOB_NAME_LABEL) == Some(&name))
            .cloned()
            .collect();
        all.push(observe_with_events(client, job, &job_pods).await);
    }
    Ok(all)
}

/// Like [`observe_job`], but also looks in Kubernetes events for why the Job cannot start.
async fn observe_with_events(client: &Client, job: &Job, pods: &[Pod]) -> ObservedJob {
    let mut observed = observe_job(job, pods);
    if observed.state != JobState::Active || !observed.failure_reason.is_empty() {
        return observed;
    }
    let (uid, reason, remedy) = match pods.last() {
        None => (
            observed.uid.clone(),
            warnings::FAILED_CREATE,
            "adjust spec.jobs of the KVCluster, or the namespace's quota or policy",
        ),
        Some(pod) if node_state(pod).is_some_and(|state| state.waiting.is_some()) => (
            pod.uid().unwrap_or_default(),
            warnings::FAILED_MOUNT,
            "create what is missing, or correct the place",
        ),
        Some(_) => return observed,
    };
    let cause =
        warnings::latest_message(client, &job.namespace().unwrap_or_default(), &uid, reason).await;
    observed.failure_reason = cause.map(|cause| format!("{cause}; {remedy}")).unwrap_or_default();
    observed
}

/// Lists the pods with this label, oldest first.
async fn pods(client: &Client, namespace: &str, label: &str) -> Result<Vec<Pod>, kube::Error> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let mut pods = with_timeout(pods.list(&ListParams::default().labels(label))).await?.items;
    pods.sort_by_key(|pod| pod.creation_timestamp().map(|at| at.0));
    Ok(pods)
}

/// Extracts the state of a Job. `pods` must be sorted oldest first.
fn observe_job(job: &Job, pods: &[Pod]) -> ObservedJob {
    let status = job.status.as_ref();
    let controller = job.owner_references().iter().find(|owner| owner.controller == Some(true));
    let newest = pods
        .last()
        .filter(|pod| node_state(pod).is_none_or(|container| container.terminated.is_none()));
    ObservedJob {
        name: job.name_any(),
        uid: job.uid().unwrap_or_default(),
        labels: job.labels().clone(),
        inputs: job.annotations().get(names::INPUTS).cloned().unwrap_or_default(),
        spec_hash: job.annotations().get(names::RENDERED).cloned().unwrap_or_default(),
        controller: controller.map(|owner| owner.uid.clone()).unwrap_or_default(),
        deleting: job.metadata.deletion_timestamp.is_some(),
        state: state(job),
        start_time: status.and_then(|status| status.start_time.as_ref()).map(|at| at.0),
        report: pods.iter().rev().find_map(report),
        failure_reason: newest.and_then(waiting_reason).unwrap_or_default(),
    }
}

fn state(job: &Job) -> JobState {
    let conditions = job.status.as_ref().and_then(|status| status.conditions.as_ref());
    let finished = conditions.into_iter().flatten().find(|condition| {
        condition.status == "True" && ["Complete", "Failed"].contains(&condition.type_.as_str())
    });
    let Some(finished) = finished else { return JobState::Active };
    let at = finished.last_transition_time.as_ref().map(|at| at.0).unwrap_or_default();
    match finished.type_.as_str() {
        "Complete" => JobState::Succeeded(at),
        _ => {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            JobState::Failed {
                at,
                reason: format!("{}: {}", text(&finished.reason), text(&finished.message)),
            }
        }
    }
}

/// Parses the report in the container's termination message.
fn report(pod: &Pod) -> Option<BackupReport> {
    let terminated = node_state(pod)?.terminated.as_ref()?;
    let mut report = BackupReport::parse(terminated.message.as_deref().unwrap_or_default());
    if terminated.exit_code != 0 && report.error.is_none() {
        report.error = failure_reason(pod);
    }
    Some(report)
}

/// Returns the reason that Kubernetes gives for a pod not running.
fn waiting_reason(pod: &Pod) -> Option<String> {
    let reason = failure_reason(pod)?;
    let waiting = node_state(pod).and_then(|state| state.waiting.as_ref()?.message.clone());
    let message = waiting
        .or_else(|| super::unschedulable_condition(pod)?.message.clone())
        .unwrap_or_default();
    Some(format!("pod {} is waiting: {reason}: {message}", pod.name_any()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(state: Value) -> Pod {
        let status = json!({"containerStatuses": [{
            "name": "kvasir", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": state,
        }]});
        serde_json::from_value(json!({"metadata": {"name": "p"}, "status": status})).unwrap()
    }

    fn job(conditions: Value) -> Job {
        let status = json!({"startTime": "2026-01-01T00:00:00Z", "conditions": conditions});
        serde_json::from_value(json!({"metadata": {"name": "j"}, "status": status})).unwrap()
    }

    fn ended(code: i32, message: &str) -> Pod {
        pod(json!({"terminated": {"exitCode": code, "message": message, "reason": "Error"}}))
    }

    #[test]
    fn job_report_comes_from_newest_pod() {
        let failed = json!({"complete": false, "keys": null, "error": "no such bucket"});
        let succeeded = json!({"complete": true, "backup": "b", "keys": 5, "action": "create"});
        let pods = [ended(1, &failed.to_string()), ended(0, &succeeded.to_string())];
        let done = job(json!([{"type": "Complete", "status": "True",
            "lastTransitionTime": "2026-01-01T00:01:00Z"}]));
        let observed = observe_job(&done, &pods);
        assert_eq!(observed.state, JobState::Succeeded("2026-01-01T00:01:00Z".parse().unwrap()));
        let report = observed.report.clone().unwrap();
        assert_eq!(
            (report.backup.as_deref(), report.keys, report.complete),
            (Some("b"), Some(5), true)
        );
        assert_eq!(observed.error_message(), "");
    }

    #[test]
    fn job_failure_uses_most_specific_message() {
        let failed = job(json!([{"type": "Failed", "status": "True",
            "reason": "BackoffLimitExceeded", "message": "too many"}]));
        let error_message = |job: &Job, pod: Pod| observe_job(job, &[pod]).error_message();
        assert_eq!(
            error_message(&failed, ended(2, "error: unknown command")),
            "error: unknown command"
        );
        assert_eq!(error_message(&failed, ended(137, "")), "Error (exit code 137)");
        let running = pod(json!({"running": {}}));
        assert_eq!(error_message(&failed, running.clone()), "BackoffLimitExceeded: too many");
        assert_eq!(error_message(&job(json!([])), running), "");
        let waiting =
            json!({"reason": "CreateContainerConfigError", "message": "secret \"s3\" not found"});
        let message = error_message(&job(json!([])), pod(json!({"waiting": waiting})));
        assert_eq!(
            message,
            "pod p is waiting: CreateContainerConfigError: secret \"s3\" not found"
        );
    }
}
