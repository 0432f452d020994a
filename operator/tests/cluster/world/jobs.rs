//! The Job controller, and what `kvasir backup` would leave behind.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::nodes::Nodes;
use super::{set_status, terminating, text};
use crate::api::key;
use crate::api::kinds::by_plural;
use crate::api::store::{Key, Store};

const BEGAN: &str = "2026-01-01T00:10:00Z";
const ENDED: &str = "2026-01-01T00:20:00Z";

/// What becomes of a Job that a test names; any other succeeds.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// Its pod runs on and on.
    Runs,
    /// Its pod cannot start.
    Waits { reason: &'static str, message: &'static str },
    /// It is given up, and its pod says why.
    Fails(&'static str),
}

/// One turn over all Jobs.
pub fn turn(store: &mut Store, nodes: &mut Nodes, outcomes: &BTreeMap<String, Outcome>) {
    for (job, object) in store.list(by_plural("jobs"), "") {
        let is_over = object["status"]["conditions"].is_array();
        if terminating(&object) || is_over {
            continue;
        }
        let command = text(&object, "/spec/template/spec/containers/0/args/1");
        let outcome = outcomes.get(&job.name).filter(|_| command != "abandon");
        if outcome.is_none() && ["restore", "abandon"].contains(&command) {
            nodes.unlock();
        }
        let pod = key("pods", &job.namespace, &format!("{}-x7k2p", job.name));
        if store.get(&pod).is_none() {
            let made = made(&job, &object);
            store.create(pod.clone(), made).expect("looked a line ago");
        }
        set_status(store, &pod, pod_status(&object, outcome));
        let over = |kind: &str, reason: &str| json!([{"type": kind, "status": "True", "reason": reason, "lastTransitionTime": ENDED}]);
        let mut status = json!({"startTime": BEGAN});
        match outcome {
            None => status["conditions"] = over("Complete", "CompletionsReached"),
            Some(Outcome::Fails(_)) => {
                status["conditions"] = over("Failed", "BackoffLimitExceeded")
            }
            Some(Outcome::Runs | Outcome::Waits { .. }) => {}
        }
        set_status(store, &job, status);
    }
}

/// Is it a pod of a Job? The kubelets here leave those alone.
pub fn is_of_job(pod: &Value) -> bool {
    text(pod, "/metadata/ownerReferences/0/kind") == "Job"
}

fn made(job: &Key, object: &Value) -> Value {
    let template = &object["spec"]["template"];
    let mut metadata = template["metadata"].clone();
    metadata["labels"]["batch.kubernetes.io/job-name"] = json!(job.name);
    metadata["ownerReferences"] = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": job.name,
        "uid": object["metadata"]["uid"], "controller": true}]);
    json!({"metadata": metadata, "spec": template["spec"]})
}

fn pod_status(job: &Value, outcome: Option<&Outcome>) -> Value {
    let ended = |code: i32, report: Value| json!({"terminated": {"exitCode": code, "reason": "", "message": report.to_string()}});
    let made = json!({"backup": "2026-01-01T00-10-00Z", "complete": true, "keys": 1000,
        "value_bytes": 200_000, "stored_bytes": 90_000, "error": null});
    let state = match outcome {
        None => ended(0, made),
        Some(Outcome::Fails(why)) => ended(1, json!({"complete": false, "error": why})),
        Some(Outcome::Runs) => json!({"running": {"startedAt": BEGAN}}),
        Some(Outcome::Waits { reason, message }) => {
            json!({"waiting": {"reason": reason, "message": message}})
        }
    };
    let container = &job["spec"]["template"]["spec"]["containers"][0];
    json!({"phase": "Running", "containerStatuses": [{
        "name": container["name"], "image": container["image"], "imageID": "", "restartCount": 0,
        "ready": false, "state": state,
    }]})
}
