//! Installs the operator from its Helm chart, and manages a `KVCluster` as a user would.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::client::{CommandOutput, helm, wait_until};
use super::testbed::{Scenario, repo_root};

/// The name of the Helm release and of its Deployment.
pub const OPERATOR: &str = "kvasir-operator";

/// Installs or upgrades the operator in the scenario's namespace, with the image under test.
pub fn install_operator(scenario: &Scenario, arguments: &[&str]) {
    let chart = repo_root().join("charts/kvasir-operator");
    let chart = chart.to_str().expect("a path in UTF-8");
    let image = [
        "--set",
        "image.repository=localhost/kvasir-operator",
        "--set",
        "image.tag=dev",
        "--set",
        "image.pullPolicy=IfNotPresent",
        // Adopt the CRDs that an earlier scenario's release left behind.
        "--set",
        "crds.adopt=true",
    ];
    let helm_args = ["upgrade", "--install", "--take-ownership", OPERATOR, chart];
    let helm_args = [&helm_args[..], &["-n", &scenario.namespace]].concat();
    helm(&[&helm_args[..], &image, arguments, &["--wait", "--timeout", "120s"]].concat());
}

/// Uninstalls the operator. The CRDs remain, because their Helm resource policy is to keep them.
pub fn uninstall_operator(scenario: &Scenario) {
    helm(&["uninstall", OPERATOR, "-n", &scenario.namespace, "--wait", "--timeout", "120s"]);
}

/// One `KVCluster` of a scenario.
pub struct Kvc<'a> {
    pub scenario: &'a Scenario,
    pub name: String,
}

impl<'a> Kvc<'a> {
    /// Returns the manifest of an open cluster with three small nodes.
    pub fn manifest(name: &str) -> Value {
        json!({
            "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster", "metadata": {"name": name},
            "spec": {
                "nodes": 3, "clusterName": name, "image": "localhost/kvasir:dev",
                "storage": {"size": "1Gi"}, "unauthenticated": true,
                "resources": {
                    "requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"memory": "256Mi"},
                },
                "updateStrategy": {"minReadySeconds": 2},
                "terminationGracePeriodSeconds": 15,
            },
        })
    }

    /// Like [`Self::manifest`], for a cluster that is locked by default.
    pub fn locked_manifest(name: &str) -> Value {
        let mut manifest = Self::manifest(name);
        manifest["spec"]["unauthenticated"] = json!(false);
        manifest
    }

    pub fn apply(scenario: &'a Scenario, manifest: &Value) -> Self {
        scenario.apply_value(manifest);
        let name = manifest["metadata"]["name"].as_str().expect("a name").to_string();
        Self { scenario, name }
    }

    /// Returns the current object, or panics if it does not exist.
    pub fn object(&self) -> Value {
        self.scenario.get("kvc", &self.name).expect("the KVCluster is there")
    }

    /// Changes the spec by a merge patch.
    pub fn patch(&self, spec: &Value) -> CommandOutput {
        let patch = json!({"spec": spec}).to_string();
        self.scenario.try_kubectl(&["patch", "kvc", &self.name, "--type=merge", "-p", &patch])
    }

    /// Like [`Kvc::patch`], but panics if the patch is rejected.
    pub fn change(&self, spec: &Value) {
        let output = self.patch(spec);
        assert!(output.ok, "{spec}: {}", output.err);
    }

    pub fn condition(&self, kind: &str) -> Option<Value> {
        let object = self.object();
        object["status"]["conditions"].as_array()?.iter().find(|c| c["type"] == kind).cloned()
    }

    /// Waits for a condition that was computed from the newest spec.
    pub fn wait_for_condition(&self, kind: &str, status: &str, timeout: Duration) -> Value {
        wait_until(&format!("{kind}={status} of {}", self.name), timeout, || {
            let object = self.object();
            let current = &object["metadata"]["generation"];
            let conditions = object["status"]["conditions"].as_array().cloned();
            conditions
                .unwrap_or_default()
                .into_iter()
                .find(|c| {
                    c["type"] == kind
                        && c["status"] == status
                        && c["observedGeneration"] == *current
                })
                .ok_or_else(|| format!("generation {current}, status {}", object["status"]))
        })
    }

    /// Waits until a condition's message contains `fragment`, and returns the message.
    pub fn wait_for_message(&self, kind: &str, fragment: &str) -> String {
        wait_until(&format!("{kind} says `{fragment}`"), Duration::from_secs(90), || {
            let condition = self.condition(kind).unwrap_or_default();
            let message = condition["message"].as_str().filter(|text| text.contains(fragment));
            message.map(str::to_owned).ok_or_else(|| condition.to_string())
        })
    }

    /// Waits until a condition's message ends in a `kubectl annotate` command, and returns that.
    pub fn printed_command(&self, kind: &str) -> String {
        let message = self.wait_for_message(kind, "kubectl annotate");
        println!("{message}");
        message[message.find("kubectl annotate").expect("just found")..].to_owned()
    }

    /// Returns the address of the client Service, which needs no DNS.
    pub fn service_address(&self) -> String {
        let service = self.scenario.get("service", &self.name).expect("the Service is there");
        format!("{}:8098", service["spec"]["clusterIP"].as_str().expect("an address"))
    }

    /// Deletes the resource, and waits until its pods are gone.
    pub fn delete(&self) {
        self.scenario.kubectl(&["delete", "kvc", &self.name, "--timeout=120s"]);
        wait_until("its pods are gone", Duration::from_secs(120), || match self.pods().len() {
            0 => Ok(()),
            left => Err(format!("{left} pods")),
        });
    }

    /// Waits for `Ready` with `kubectl wait`. Panics on timeout, or if the status is for an older
    /// spec.
    pub fn wait_ready(&self, timeout: Duration) {
        let timeout = format!("--timeout={}s", timeout.as_secs());
        let target = format!("kvc/{}", self.name);
        let output =
            self.scenario.try_kubectl(&["wait", "--for=condition=Ready", &target, &timeout]);
        let object = self.object();
        assert!(output.ok, "{}: {}", output.err, object["status"]);
        let generation = &object["metadata"]["generation"];
        assert_eq!(
            &object["status"]["observedGeneration"], generation,
            "Ready is for an older spec"
        );
    }

    /// Returns the cluster's pods by name.
    pub fn pods(&self) -> BTreeMap<String, Value> {
        let pods = self.scenario.list("pod", &format!("kvasir.dev/cluster={}", self.name));
        pods.into_iter()
            .map(|p| (p["metadata"]["name"].as_str().unwrap_or_default().to_string(), p))
            .collect()
    }

    /// Returns each pod's name and UID. They change only when a pod is replaced.
    pub fn pod_uids(&self) -> BTreeMap<String, String> {
        let uid = |p: &Value| p["metadata"]["uid"].as_str().unwrap_or_default().to_string();
        self.pods().iter().map(|(name, pod)| (name.clone(), uid(pod))).collect()
    }

    /// Returns the pods that are unready or terminating.
    pub fn out_of_service(&self) -> Vec<String> {
        let is_out_of_service = |pod: &Value| {
            let ready = pod["status"]["conditions"].as_array().is_some_and(|conditions| {
                conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True")
            });
            !ready || pod["metadata"].get("deletionTimestamp").is_some()
        };
        self.pods()
            .iter()
            .filter(|(_, p)| is_out_of_service(p))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Messages of the events with this reason, as `kubectl get events` shows them.
    pub fn events(&self, reason: &str) -> Vec<String> {
        let output = self.scenario.kubectl(&["get", "events", "-o", "json"]).json();
        let is_match = |event: &&Value| {
            event["reason"] == reason && event["involvedObject"]["name"] == self.name.as_str()
        };
        let events = output["items"].as_array().into_iter().flatten().filter(is_match);
        events.map(|e| e["message"].as_str().unwrap_or_default().to_string()).collect()
    }

    /// Asserts for the duration `time` that the pods keep the UIDs in `before`.
    pub fn assert_no_restarts(&self, before: &BTreeMap<String, String>, time: Duration) {
        let started = Instant::now();
        while started.elapsed() < time {
            assert_eq!(&self.pod_uids(), before, "a pod was replaced");
            std::thread::sleep(Duration::from_millis(500));
        }
    }
}
