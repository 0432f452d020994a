//! The load generator in a pod of its own, told what to do by `kubectl exec`.

use std::time::Duration;

use serde_json::{Value, json};

use super::client::until;
use super::ground::Scenario;

/// Longest pause of a session: more than a hundred operations a second catch every fault, and leave the processors that
/// all workers share to Kubernetes.
const THINK_MS: &str = "100";

/// How long operations took in the last ten seconds, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Recent {
    /// One in a hundred took longer.
    pub p99: u64,
    /// Half of them took longer.
    pub p50: u64,
}

/// A running load pod.
pub struct LoadPod<'a> {
    scenario: &'a Scenario,
    name: String,
}

impl<'a> LoadPod<'a> {
    /// Starts load on `server` and waits until every key was written once and `run` has begun.
    pub fn start(scenario: &'a Scenario, server: &str, keys: u32, arguments: &[&str]) -> Self {
        scenario.apply_value(&Self::manifest(keys, &[&["--server", server], arguments].concat()));
        Self::attach(scenario, "load")
    }

    /// The same with the address and the credentials of a connection Secret.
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

    /// The pod `load`.
    pub fn manifest(keys: u32, arguments: &[&str]) -> Value {
        let keys = keys.to_string();
        let words = [&["run", "--keys", &keys, "--think-ms", THINK_MS], arguments].concat();
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "load", "labels": {"app": "kvasir-load", "kvasir.dev/client": "true"}},
            "spec": {
                "restartPolicy": "Never", "automountServiceAccountToken": false, "enableServiceLinks": false,
                "terminationGracePeriodSeconds": 0,
                // A killed worker is part of the test; the one that judges it is not.
                "tolerations": [{"operator": "Exists"}],
                "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
                "containers": [{
                    "name": "load", "image": "localhost/kvasir-load:dev", "imagePullPolicy": "IfNotPresent",
                    "args": words,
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
        pod.scenario.until_ready(&pod.name, Duration::from_secs(90));
        until("every key is written once", Duration::from_secs(240), || {
            let progress = pod.progress()?;
            if progress["state"] == "filling" { Err(progress.to_string()) } else { Ok(()) }
        });
        pod
    }

    /// The worker that it runs on: not the one to kill.
    pub fn worker(&self) -> String {
        let pod = self.scenario.get("pod", &self.name).expect("the load pod is there");
        pod["spec"]["nodeName"].as_str().unwrap_or_default().to_string()
    }

    fn progress(&self) -> Result<Value, String> {
        let said = self.scenario.exec(&self.name, &["/kvasir-load", "progress"]);
        if said.ok { Ok(said.json()) } else { Err(format!("{}{}", said.out, said.err)) }
    }

    /// Waits until `more` operations ended after this call: the load really goes on.
    pub fn goes_on(&self, more: u64) {
        let ended = |progress: &Value| progress["operations"].as_u64().unwrap_or(0);
        let mut goal = None;
        until("the load goes on", Duration::from_secs(120), || {
            let progress = self.progress()?;
            let goal = *goal.get_or_insert(ended(&progress) + more);
            if ended(&progress) >= goal { Ok(()) } else { Err(format!("{progress}, goal {goal}")) }
        });
    }

    /// Operations so far that did not succeed.
    ///
    /// # Panics
    /// The load does not answer.
    pub fn failed(&self) -> u64 {
        let progress = self.progress().unwrap_or_else(|error| panic!("the load: {error}"));
        progress["failed"].as_u64().unwrap_or_else(|| panic!("no count: {progress}"))
    }

    /// Operations so far that failed before their deadline.
    ///
    /// # Panics
    /// The load does not answer.
    pub fn failed_early(&self) -> Vec<String> {
        let progress = self.progress().unwrap_or_else(|error| panic!("the load: {error}"));
        let lines =
            progress["failedEarly"].as_array().unwrap_or_else(|| panic!("none: {progress}"));
        lines.iter().map(ToString::to_string).collect()
    }

    /// Has the load ask again for what was refused, until its deadline, as clients do while a cluster restarts or sleeps; or
    /// no longer.
    ///
    /// # Panics
    /// The load does not answer.
    pub fn repeats(&self, on: bool) {
        let said = self
            .scenario
            .exec(&self.name, &["/kvasir-load", "repeat", if on { "on" } else { "off" }]);
        assert!(said.ok, "{said:?}");
    }

    /// Refusals so far that were repeated, and so are not among the failed.
    ///
    /// # Panics
    /// The load does not answer.
    pub fn repeated(&self) -> u64 {
        let progress = self.progress().unwrap_or_else(|error| panic!("the load: {error}"));
        progress["repeated"].as_u64().unwrap_or_else(|| panic!("no count: {progress}"))
    }

    /// How long operations took lately.
    ///
    /// # Panics
    /// The load does not answer.
    pub fn recent(&self) -> Recent {
        let progress = self.progress().unwrap_or_else(|error| panic!("the load: {error}"));
        let took = |share: &str| progress[share].as_u64().unwrap_or_default();
        Recent { p99: took("p99Ms"), p50: took("p50Ms") }
    }

    /// Ends the load, reads all keys, and holds the whole history against the rules.
    ///
    /// # Panics
    /// A rule is broken; the panic holds the report.
    pub fn judge(&self) -> Value {
        let said = self.scenario.exec(&self.name, &["/kvasir-load", "judge", "--patience", "280"]);
        assert!(said.ok, "the history is not good: {}{}", said.out, said.err);
        println!("history: {}", said.out.trim());
        said.json()
    }
}
