//! Jobs that back up or restore, and what their pods say.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};

use super::{answered, node_container, trouble, warnings};
use crate::crd::{KVCluster, RunPhase};
use crate::render::names;
use crate::snapshot::{JobSeen, JobState, Report};

/// Label by which the pods of a Job are known.
const JOB_NAME: &str = "batch.kubernetes.io/job-name";

/// The Job that restores a backup into the cluster, until that is done.
pub async fn restore(client: &Client, cluster: &KVCluster) -> Result<Option<JobSeen>, kube::Error> {
    let status = cluster.status.as_ref().and_then(|status| status.restore.as_ref());
    let is_done = status.is_some_and(|restore| restore.phase == RunPhase::Succeeded);
    if is_done || (cluster.spec.restore_from.is_none() && status.is_none()) {
        return Ok(None);
    }
    one(client, &cluster.namespace().unwrap_or_default(), &names::restore(cluster)).await
}

/// The Job of this name.
pub async fn one(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Option<JobSeen>, kube::Error> {
    let jobs: Api<Job> = Api::namespaced(client.clone(), namespace);
    let Some(job) = answered(jobs.get_opt(name)).await? else { return Ok(None) };
    let pods = pods(client, namespace, &format!("{JOB_NAME}={name}")).await?;
    Ok(Some(explained(client, &job, &pods).await))
}

/// A Job that backs the cluster up now, if there is one.
pub async fn backing_up(
    client: &Client,
    namespace: &str,
    cluster: &str,
) -> Result<Option<JobSeen>, kube::Error> {
    let api: Api<Job> = Api::namespaced(client.clone(), namespace);
    let mine = ListParams::default().labels(&format!("{}={cluster}", names::CLUSTER));
    let jobs = answered(api.list(&mine)).await?.items.into_iter();
    let restores = |job: &Job| job.owner_references().iter().any(|owner| owner.kind == "KVCluster");
    let mut active = jobs.filter(|job| state(job) == JobState::Active && !restores(job));
    let Some(job) = active.next() else { return Ok(None) };
    one(client, namespace, &job.name_any()).await
}

/// Those that a schedule of the cluster began, the oldest first.
pub async fn of_schedule(
    client: &Client,
    (namespace, cluster): (&str, &str),
    schedule: &str,
) -> Result<Vec<JobSeen>, kube::Error> {
    let api: Api<Job> = Api::namespaced(client.clone(), namespace);
    let mine = ListParams::default().labels(&format!("{}={schedule}", names::SCHEDULE));
    let mut jobs = answered(api.list(&mine)).await?.items;
    jobs.sort_by_key(|job| job.creation_timestamp().map(|at| at.0));
    let pods = pods(client, namespace, &format!("{}={cluster}", names::JOB_OF)).await?;
    let mut all = Vec::new();
    for job in &jobs {
        let name = job.name_any();
        let of_job: Vec<Pod> =
            pods.iter().filter(|pod| pod.labels().get(JOB_NAME) == Some(&name)).cloned().collect();
        all.push(explained(client, job, &of_job).await);
    }
    Ok(all)
}

/// As [`seen`], with the causes that only events report.
async fn explained(client: &Client, job: &Job, pods: &[Pod]) -> JobSeen {
    let mut seen = seen(job, pods);
    if seen.state != JobState::Active || !seen.trouble.is_empty() {
        return seen;
    }
    let (uid, reason, remedy) = match pods.last() {
        None => (
            seen.uid.clone(),
            warnings::FAILED_CREATE,
            "adjust spec.jobs of the KVCluster, or the namespace's quota or policy",
        ),
        Some(pod) if node_container(pod).is_some_and(|state| state.waiting.is_some()) => (
            pod.uid().unwrap_or_default(),
            warnings::FAILED_MOUNT,
            "create what is missing, or correct the place",
        ),
        Some(_) => return seen,
    };
    let why = warnings::latest(client, &job.namespace().unwrap_or_default(), &uid, reason).await;
    seen.trouble = why.map(|why| format!("{why}; {remedy}")).unwrap_or_default();
    seen
}

/// Pods with this label, the oldest first.
async fn pods(client: &Client, namespace: &str, label: &str) -> Result<Vec<Pod>, kube::Error> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let mut pods = answered(pods.list(&ListParams::default().labels(label))).await?.items;
    pods.sort_by_key(|pod| pod.creation_timestamp().map(|at| at.0));
    Ok(pods)
}

/// A Job with its pods, the newest last.
fn seen(job: &Job, pods: &[Pod]) -> JobSeen {
    let status = job.status.as_ref();
    let controller = job.owner_references().iter().find(|owner| owner.controller == Some(true));
    let newest =
        pods.last().filter(|pod| node_container(pod).is_none_or(|it| it.terminated.is_none()));
    JobSeen {
        name: job.name_any(),
        uid: job.uid().unwrap_or_default(),
        labels: job.labels().clone(),
        inputs: job.annotations().get(names::INPUTS).cloned().unwrap_or_default(),
        spec_hash: job.annotations().get(names::RENDERED).cloned().unwrap_or_default(),
        controller: controller.map(|owner| owner.uid.clone()).unwrap_or_default(),
        deleting: job.metadata.deletion_timestamp.is_some(),
        state: state(job),
        began: status.and_then(|status| status.start_time.as_ref()).map(|at| at.0),
        report: pods.iter().rev().find_map(report),
        trouble: newest.and_then(waits).unwrap_or_default(),
    }
}

fn state(job: &Job) -> JobState {
    let conditions = job.status.as_ref().and_then(|status| status.conditions.as_ref());
    let over = conditions.into_iter().flatten().find(|held| {
        held.status == "True" && ["Complete", "Failed"].contains(&held.type_.as_str())
    });
    let Some(over) = over else { return JobState::Active };
    let at = over.last_transition_time.as_ref().map(|at| at.0).unwrap_or_default();
    match over.type_.as_str() {
        "Complete" => JobState::Succeeded(at),
        _ => {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            JobState::Failed { at, why: format!("{}: {}", text(&over.reason), text(&over.message)) }
        }
    }
}

/// What the container left behind when it ended.
fn report(pod: &Pod) -> Option<Report> {
    let ended = node_container(pod)?.terminated.as_ref()?;
    let mut report = Report::read(ended.message.as_deref().unwrap_or_default());
    if ended.exit_code != 0 && report.error.is_none() {
        report.error = trouble(pod);
    }
    Some(report)
}

/// Why the newest pod does not run, in the words of Kubernetes.
fn waits(pod: &Pod) -> Option<String> {
    let reason = trouble(pod)?;
    let waiting = node_container(pod).and_then(|state| state.waiting.as_ref()?.message.clone());
    let message = waiting.or_else(|| super::unplaced(pod)?.message.clone()).unwrap_or_default();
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
    fn the_newest_report_counts() {
        let failed = json!({"complete": false, "keys": null, "error": "no such bucket"});
        let made = json!({"complete": true, "backup": "b", "keys": 5, "action": "create"});
        let pods = [ended(1, &failed.to_string()), ended(0, &made.to_string())];
        let done = job(json!([{"type": "Complete", "status": "True",
            "lastTransitionTime": "2026-01-01T00:01:00Z"}]));
        let seen = seen(&done, &pods);
        assert_eq!(seen.state, JobState::Succeeded("2026-01-01T00:01:00Z".parse().unwrap()));
        let report = seen.report.clone().unwrap();
        assert_eq!(
            (report.backup.as_deref(), report.keys, report.complete),
            (Some("b"), Some(5), true)
        );
        assert_eq!(seen.complaint(), "");
    }

    #[test]
    fn what_went_wrong_is_said_whoever_knows_it() {
        let failed = job(json!([{"type": "Failed", "status": "True",
            "reason": "BackoffLimitExceeded", "message": "too many"}]));
        let complaint = |job: &Job, pod: Pod| seen(job, &[pod]).complaint();
        assert_eq!(
            complaint(&failed, ended(2, "error: unknown command")),
            "error: unknown command"
        );
        assert_eq!(complaint(&failed, ended(137, "")), "Error (exit code 137)");
        let running = pod(json!({"running": {}}));
        assert_eq!(complaint(&failed, running.clone()), "BackoffLimitExceeded: too many");
        assert_eq!(complaint(&job(json!([])), running), "");
        let waiting =
            json!({"reason": "CreateContainerConfigError", "message": "secret \"s3\" not found"});
        let said = complaint(&job(json!([])), pod(json!({"waiting": waiting})));
        assert_eq!(said, "pod p is waiting: CreateContainerConfigError: secret \"s3\" not found");
    }
}
