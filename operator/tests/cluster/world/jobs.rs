//! Simulates the Job controller, and the termination message that `kvasir backup` would write.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::nodes::FakeNodes;
use super::{is_terminating, set_status, text};
use crate::api::key;
use crate::api::kinds::by_plural;
use crate::api::store::{Key, Store};

const START_TIME: &str = "2026-01-01T00:10:00Z";
const END_TIME: &str = "2026-01-01T00:20:00Z";

/// The injected outcome of a Job. Jobs without one succeed.
#[derive(Debug, Clone, PartialEq)]
pub enum JobOutcome {
    /// The pod runs forever.
    Runs,
    /// The pod cannot start.
    Waits { reason: &'static str, message: &'static str },
    /// The Job fails, and its pod reports this error.
    Fails(&'static str),
}

pub fn turn(store: &mut Store, nodes: &mut FakeNodes, outcomes: &BTreeMap<String, JobOutcome>) {
    for (job, object) in store.list(by_plural("jobs"), "") {
        let is_finished = object["status"]["conditions"].is_array();
        if is_terminating(&object) || is_finished {
            continue;
        }
        let command = text(&object, "/spec/template/spec/containers/0/args/1");
        let outcome = outcomes.get(&job.name).filter(|_| command != "abandon");
        if outcome.is_none() && ["restore", "abandon"].contains(&command) {
            nodes.release_restore_lock();
        }
        let pod = key("pods", &job.namespace, &format!("{}-x7k2p", job.name));
        if store.get(&pod).is_none() {
            let manifest = new_pod(&job, &object);
            store.create(pod.clone(), manifest).expect("the pod does not exist");
        }
        set_status(store, &pod, pod_status(&object, outcome));
        let conditions = |kind: &str, reason: &str| json!([{"type": kind, "status": "True", "reason": reason, "lastTransitionTime": END_TIME}]);
        let mut status = json!({"startTime": START_TIME});
        match outcome {
            None => status["conditions"] = conditions("Complete", "CompletionsReached"),
            Some(JobOutcome::Fails(_)) => {
                status["conditions"] = conditions("Failed", "BackoffLimitExceeded")
            }
            Some(JobOutcome::Runs | JobOutcome::Waits { .. }) => {}
        }
        set_status(store, &job, status);
    }
}

/// Whether the pod belongs to a Job. The fake kubelets skip such pods.
pub fn is_job_pod(pod: &Value) -> bool {
    text(pod, "/metadata/ownerReferences/0/kind") == "Job"
}

fn new_pod(job: &Key, object: &Value) -> Value {
    let template = &object["spec"]["template"];
    let mut metadata = template["metadata"].clone();
    metadata["labels"]["batch.kubernetes.io/job-name"] = json!(job.name);
    metadata["ownerReferences"] = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": job.name,
        "uid": object["metadata"]["uid"], "controller": true}]);
    json!({"metadata": metadata, "spec": template["spec"]})
}

fn pod_status(job: &Value, outcome: Option<&JobOutcome>) -> Value {
    let terminated = |code: i32, report: Value| json!({"terminated": {"exitCode": code, "reason": "", "message": report.to_string()}});
    let success_report = json!({"backup": "2026-01-01T00-10-00Z", "complete": true, "keys": 1000,
        "value_bytes": 200_000, "stored_bytes": 90_000, "error": null});
    let state = match outcome {
        None => terminated(0, success_report),
        Some(JobOutcome::Fails(error)) => terminated(1, json!({"complete": false, "error": error})),
        Some(JobOutcome::Runs) => json!({"running": {"startedAt": START_TIME}}),
        Some(JobOutcome::Waits { reason, message }) => {
            json!({"waiting": {"reason": reason, "message": message}})
        }
    };
    let container = &job["spec"]["template"]["spec"]["containers"][0];
    json!({"phase": "Running", "containerStatuses": [{
        "name": container["name"], "image": container["image"], "imageID": "", "restartCount": 0,
        "ready": false, "state": state,
    }]})
}
