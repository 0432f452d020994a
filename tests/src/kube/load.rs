//! Runs the load generator in its own pod, and controls it with `kubectl exec`.

use std::time::Duration;

use serde_json::{Value, json};

use super::client::wait_until;
use super::testbed::Scenario;

/// The longest pause between a session's operations. It still gives over 100 operations per second,
/// enough to catch every fault, and leaves the shared CPUs to Kubernetes.
const THINK_MS: &str = "100";

/// Latencies over the last ten seconds, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecentLatency {
    pub p99: u64,
    pub p50: u64,
}

pub struct LoadPod<'a> {
    scenario: &'a Scenario,
    name: String,
}

impl<'a> LoadPod<'a> {
    /// Starts load on `server` and waits until every key was written once.
    pub fn start(scenario: &'a Scenario, server: &str, keys: u32, arguments: &[&str]) -> Self {
        scenario.apply_value(&Self::manifest(keys, &[&["--server", server], arguments].concat()));
        Self::attach(scenario, "load")
    }

    /// Like [`Self::start`], with the address and credentials from a connection Secret.
    pub fn connect(scenario: &'a Scenario, secret: &str, keys: u32, arguments: &[&str]) -> Self {
        let mut pod = Self::manifest(keys, arguments);
        let container = &mut pod["spec"]["containers"][0];
        container["envFrom"] = json!([{"secretRef": {"name": secret}}]);
        let mount = json!({"name": "kvasir", "mountPath": "/etc/kvasir/connection"});
        container["volumeMounts"] = json!([container["volumeMounts"][0], mount]);
        pod["spec"]["volumes"] = json!([pod["spec"]["volumes"][0], {"name": "kvasir", "secret": {"secretName": secret}}]);
        scenario.apply_value(&pod);
        Self::attach(scenario, "load")
    }

    /// Returns the manifest of the pod `load`.
    pub fn manifest(keys: u32, arguments: &[&str]) -> Value {
        let keys = keys.to_string();
        let args = [&["run", "--keys", &keys, "--think-ms", THINK_MS], arguments].concat();
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "load", "labels": {"app": "kvasir-load", "kvasir.dev/client": "true"}},
            "spec": {
                "restartPolicy": "Never", "automountServiceAccountToken": false, "enableServiceLinks": false,
                "terminationGracePeriodSeconds": 0,
                // Tests kill Kubernetes nodes, and the load pod must not be evicted.
                "tolerations": [{"operator": "Exists"}],
                "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
                "containers": [{
                    "name": "load", "image": "localhost/kvasir-load:dev", "imagePullPolicy": "IfNotPresent",
                    "args": args,
                    "volumeMounts": [{"name": "control", "mountPath": "/tmp"}],
                    "securityContext": {
                        "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
                        "capabilities": {"drop": ["ALL"]},
                    },
                }],
                "volumes": [{"name": "control", "emptyDir": {"medium": "Memory"}}],
            },
        })
    }

    /// Waits until the load in this pod has written every key once.
    pub fn attach(scenario: &'a Scenario, name: &str) -> Self {
        let pod = Self { scenario, name: name.to_owned() };
        pod.scenario.wait_until_ready(&pod.name, Duration::from_secs(90));
        wait_until("every key is written once", Duration::from_secs(240), || {
            let progress = pod.progress()?;
            if progress["state"] == "filling" { Err(progress.to_string()) } else { Ok(()) }
        });
        pod
    }

    /// Returns the Kubernetes node of the load pod, which a test must not kill.
    pub fn kube_node(&self) -> String {
        let pod = self.scenario.get("pod", &self.name).expect("the load pod is there");
        pod["spec"]["nodeName"].as_str().unwrap_or_default().to_string()
    }

    fn progress(&self) -> Result<Value, String> {
        let output = self.scenario.exec(&self.name, &["/kvasir-load", "progress"]);
        if output.ok { Ok(output.json()) } else { Err(format!("{}{}", output.out, output.err)) }
    }

    /// Waits until `more` further operations have ended, which proves that the load is running.
    pub fn wait_for_progress(&self, more: u64) {
        let ended = |progress: &Value| progress["operations"].as_u64().unwrap_or(0);
        let mut goal = None;
        wait_until("the load makes progress", Duration::from_secs(120), || {
            let progress = self.progress()?;
            let goal = *goal.get_or_insert(ended(&progress) + more);
            if ended(&progress) >= goal { Ok(()) } else { Err(format!("{progress}, goal {goal}")) }
        });
    }

    /// Returns the number of failed operations so far.
    pub fn failed(&self) -> u64 {
        let progress = self.progress().unwrap_or_else(|error| panic!("the load: {error}"));
        progress["failed"].as_u64().unwrap_or_else(|| panic!("no count: {progress}"))
    }

    /// Asserts that no more operations have failed than the `failed` of an earlier moment.
    #[track_caller]
    pub fn assert_no_failure_since(&self, failed: u64, what: &str) {
        let progress = self.progress().unwrap_or_else(|error| panic!("the load: {error}"));
        assert_eq!(progress["failed"], failed, "{what}; the latest: {:#}", progress["failures"]);
    }

    /// Returns the operations so far that failed before their deadline.
    pub fn failed_early(&self) -> Vec<String> {
        let progress = self.progress().unwrap_or_else(|error| panic!("the load: {error}"));
        let lines =
            progress["failedEarly"].as_array().unwrap_or_else(|| panic!("none: {progress}"));
        lines.iter().map(ToString::to_string).collect()
    }

    /// Sets whether the load retries rejected requests until their deadline, as clients do while a
    /// cluster restarts or hibernates.
    pub fn set_retries(&self, on: bool) {
        let output = self
            .scenario
            .exec(&self.name, &["/kvasir-load", "repeat", if on { "on" } else { "off" }]);
        assert!(output.ok, "{output:?}");
    }

    /// Returns the number of retries so far. They do not count as failures.
    pub fn retried(&self) -> u64 {
        let progress = self.progress().unwrap_or_else(|error| panic!("the load: {error}"));
        progress["repeated"].as_u64().unwrap_or_else(|| panic!("no count: {progress}"))
    }

    pub fn recent_latency(&self) -> RecentLatency {
        let progress = self.progress().unwrap_or_else(|error| panic!("the load: {error}"));
        let latency = |field: &str| progress[field].as_u64().unwrap_or_default();
        RecentLatency { p99: latency("p99Ms"), p50: latency("p50Ms") }
    }

    /// Stops the load, reads all keys and checks the whole history. Panics on a violation.
    pub fn check_history(&self) -> Value {
        let output = self.scenario.exec(&self.name, &["/kvasir-load", "judge", "--timeout", "280"]);
        assert!(output.ok, "the history check failed: {}{}", output.out, output.err);
        println!("history: {}", output.out.trim());
        output.json()
    }
}
