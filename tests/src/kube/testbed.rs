//! The testbed of a scenario: its namespace, clean volumes, and Kubernetes nodes that can be
//! killed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::client::{CommandOutput, command, kubectl, try_kubectl, wait_until};

pub fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the repository root").into()
}

/// Whether this is the cluster of `tests/kube/up`, whose Kubernetes nodes can be killed. It is
/// recognized by its node names, which differ from those of a kind cluster.
pub fn is_local_testbed() -> bool {
    try_kubectl(&["get", "node", "node-0"], "").ok
}

fn script(name: &str, arguments: &[&str]) {
    let path = repo_root().join("tests/kube").join(name);
    let output = command(path.to_str().expect("a path in UTF-8"), arguments, "");
    assert!(output.ok, "tests/kube/{name} {}: {}{}", arguments.join(" "), output.out, output.err);
}

/// Cuts the power of a Kubernetes node.
pub fn kill_kube_node(name: &str) {
    script("worker", &["kill", name]);
}

/// Stops the kubelet of a local Kubernetes node until dropped. The node's pods keep running.
pub struct StoppedKubelet(String);

impl StoppedKubelet {
    pub fn new(kube_node: &str) -> Self {
        script("worker", &["stop-kubelet", kube_node]);
        Self(kube_node.to_owned())
    }
}

impl Drop for StoppedKubelet {
    fn drop(&mut self) {
        start_kube_node(&self.0);
    }
}

/// Drops all packets between a local pod and some others until dropped. The rules are in the pod's
/// own network namespace.
pub struct CutOffPod(String);

impl CutOffPod {
    pub fn new<'a>(pod: &Value, others: impl IntoIterator<Item = &'a Value>) -> Self {
        let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().expect("it runs");
        let id = id.trim_start_matches("containerd://");
        let is_inside = |process: &PathBuf| {
            std::fs::read_to_string(process.join("cgroup")).is_ok_and(|cgroup| cgroup.contains(id))
        };
        let processes = std::fs::read_dir("/proc").expect("Linux").flatten();
        let process = processes.map(|entry| entry.path()).find(is_inside).expect("its process");
        let cut = Self(format!("--net={}/ns/net", process.display()));
        for ip in others.into_iter().filter_map(|other| other["status"]["podIP"].as_str()) {
            for (chain, side) in [("INPUT", "-s"), ("OUTPUT", "-d")] {
                let output = cut.iptables(&["-A", chain, side, ip, "-j", "DROP"]);
                assert!(output.ok, "{}", output.err);
            }
        }
        cut
    }

    fn iptables(&self, arguments: &[&str]) -> CommandOutput {
        command("nsenter", &[&[&*self.0, "iptables", "-w"], arguments].concat(), "")
    }
}

impl Drop for CutOffPod {
    fn drop(&mut self) {
        self.iptables(&["-F"]);
    }
}

/// A local volume in memory that a test can fill. It is the smallest on its Kubernetes node, so the
/// next claim there gets it.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    pub fn offer() -> Self {
        let mut volume = kubectl(&["get", "pv", "node-0-0", "-o", "json"]).json();
        let path = Path::new(volume["spec"]["local"]["path"].as_str().expect("a local volume"));
        let disk = Self(path.with_file_name("small"));
        let path = disk.0.to_str().expect("a path in UTF-8");
        std::fs::create_dir_all(path).expect("a folder beside the other volumes");
        let mounted = command("mount", &["-t", "tmpfs", "-o", "size=256m", "tmpfs", path], "");
        assert!(mounted.ok, "{}", mounted.err);
        volume["metadata"] = json!({"name": "node-0-small"});
        volume["spec"]["local"]["path"] = json!(path);
        (volume["spec"]["capacity"]["storage"], volume["spec"]["claimRef"]) =
            (json!("1Gi"), Value::Null);
        let applied = try_kubectl(&["apply", "-f", "-"], &volume.to_string());
        assert!(applied.ok, "{}", applied.err);
        disk
    }

    /// Leaves less room than a node keeps in reserve.
    pub fn fill(&self) {
        let path = self.0.to_str().expect("a path in UTF-8");
        let free = command("df", &["--output=avail", "-B1", path], "").out;
        let free: usize =
            free.split_whitespace().last().and_then(|n| n.parse().ok()).expect("a size");
        std::fs::write(self.0.join("filler"), vec![0; free - (8 << 20)]).expect("there is room");
    }

    pub fn free(&self) {
        std::fs::remove_file(self.0.join("filler")).expect("it was filled");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        command("umount", &["--lazy", &self.0.to_string_lossy()], "");
    }
}

/// Boots a Kubernetes node and waits until it is ready.
pub fn start_kube_node(name: &str) {
    script("worker", &["start", name]);
    // A node that was removed from the cluster must register again.
    wait_until("the Kubernetes node joins", Duration::from_secs(60), || {
        match try_kubectl(&["get", "node", name], "") {
            CommandOutput { ok: true, .. } => Ok(()),
            output => Err(output.err),
        }
    });
    kubectl(&["wait", "--for=condition=Ready", &format!("node/{name}"), "--timeout=120s"]);
}

/// Wipes the volumes whose claims are gone, and makes them available again.
pub fn recycle_volumes() {
    if is_local_testbed() {
        script("fresh-volumes", &[]);
    }
}

/// One namespace, with the `restricted` Pod Security profile enforced.
pub struct Scenario {
    pub namespace: String,
}

impl Scenario {
    /// Creates an empty namespace. One left by an earlier run is deleted first, with its volumes.
    pub fn new(namespace: &str) -> Self {
        kubectl(&["delete", "namespace", namespace, "--ignore-not-found", "--timeout=180s"]);
        recycle_volumes();
        let scenario = Self { namespace: namespace.to_string() };
        let enforce = "pod-security.kubernetes.io/enforce";
        scenario.apply_value(&json!({
            "apiVersion": "v1", "kind": "Namespace",
            "metadata": {"name": namespace, "labels": {enforce: "restricted"}},
        }));
        scenario
    }

    /// Runs kubectl in the namespace, and panics if it fails.
    pub fn kubectl(&self, arguments: &[&str]) -> CommandOutput {
        kubectl(&[&["-n", &self.namespace], arguments].concat())
    }

    /// Runs kubectl in the namespace. It may fail.
    pub fn try_kubectl(&self, arguments: &[&str]) -> CommandOutput {
        try_kubectl(&[&["-n", &self.namespace], arguments].concat(), "")
    }

    /// Runs `kubectl apply` on YAML or JSON. It may fail.
    pub fn try_apply(&self, manifest: &str) -> CommandOutput {
        try_kubectl(&["-n", &self.namespace, "apply", "--validate=strict", "-f", "-"], manifest)
    }

    /// Runs `kubectl apply`, and panics if it fails.
    pub fn apply(&self, manifest: &str) {
        let output = self.try_apply(manifest);
        assert!(output.ok, "kubectl apply: {}{}\n{manifest}", output.out, output.err);
    }

    /// Like [`Scenario::apply`], for a JSON value.
    pub fn apply_value(&self, object: &Value) {
        self.apply(&object.to_string());
    }

    /// Returns an object, or `None` if kubectl cannot get it.
    pub fn get(&self, kind: &str, name: &str) -> Option<Value> {
        let output = self.try_kubectl(&["get", kind, name, "-o", "json"]);
        output.ok.then(|| output.json())
    }

    /// Lists the objects of a kind that match a label selector. An empty selector matches all.
    pub fn list(&self, kind: &str, selector: &str) -> Vec<Value> {
        let output = self.kubectl(&["get", kind, "-l", selector, "-o", "json"]);
        output.json()["items"].as_array().cloned().unwrap_or_default()
    }

    pub fn wait_until_ready(&self, pod: &str, timeout: Duration) {
        wait_until(&format!("pod {pod} is ready"), timeout, || {
            let pod = self.get("pod", pod).ok_or("there is no such pod")?;
            let ready = pod["status"]["conditions"].as_array().is_some_and(|conditions| {
                conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True")
            });
            if ready { Ok(()) } else { Err(pod["status"].to_string()) }
        });
    }

    /// Returns an `Authorization` header with the admin token in this Secret, which must exist.
    pub fn bearer(&self, secret: &str) -> String {
        let secret = self.get("secret", secret).expect("the Secret with the token is there");
        let token = STANDARD.decode(secret["data"]["token"].as_str().unwrap_or_default());
        let token = String::from_utf8(token.expect("base64")).expect("a token in UTF-8");
        format!("Authorization: Bearer {token}")
    }

    pub fn exec(&self, pod: &str, arguments: &[&str]) -> CommandOutput {
        self.try_kubectl(&[&["exec", pod, "--"], arguments].concat())
    }

    /// Deletes the namespace and its contents.
    pub fn remove(self) {
        kubectl(&["delete", "namespace", &self.namespace, "--timeout=180s"]);
        recycle_volumes();
    }
}
