//! Runs the shell commands of documentation pages verbatim.

use std::os::unix::fs::symlink;
use std::path::PathBuf;

use kvasir_tests::kube::{CommandOutput, Scenario, command, kubectl, repo_root, try_kubectl};

/// Returns the fenced `sh` blocks in `text`.
pub fn shell_blocks(text: &str) -> Vec<&str> {
    let fenced = text.split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix("sh\n")).collect()
}

/// A user's shell, with this checkout's charts in its working directory, the scenario's namespace
/// as the current one, and the kubectl plugin installed.
pub struct Shell {
    dir: tempfile::TempDir,
}

impl Shell {
    pub fn new(scenario: &Scenario) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let images = std::env::var_os("KVASIR_KUBE_IMAGES");
        let images = PathBuf::from(images.expect("KVASIR_KUBE_IMAGES is set by tests/run kube"));
        let program = images.join("kvasir");
        let links = [
            ("charts", repo_root().join("charts")),
            ("kubectl-kvasir", program.clone()),
            ("kvasir", program),
        ];
        for (name, target) in links {
            symlink(target, dir.path().join(name)).expect("a link in a new directory");
        }
        let flat = kubectl(&["config", "view", "--raw", "--flatten", "-o", "json"]);
        std::fs::write(dir.path().join("kubeconfig"), flat.out).expect("a temporary file");
        let shell = Self { dir };
        let namespace = &scenario.namespace;
        shell.run(&format!("kubectl config set-context --current --namespace={namespace}"));
        shell
    }

    /// Runs `lines` as a bash script. Its background jobs are killed when it exits.
    pub fn run(&self, lines: &str) -> CommandOutput {
        let script = format!(
            "cd '{}'\nexport KUBECONFIG=$PWD/kubeconfig PATH=$PWD:$PATH\ntrap 'kill $(jobs -p) 2>/dev/null || :' EXIT\n{lines}",
            self.dir.path().display(),
        );
        let output = command("timeout", &["280", "bash", "-euo", "pipefail", "-c", &script], "");
        assert!(output.ok, "{lines}\n{}{}", output.out, output.err);
        output
    }
}

/// Deletes the CRDs that earlier Helm releases left, because the documentation assumes a cluster on
/// which Kvasir was never installed. Panics if a `KVCluster` still exists.
pub fn remove_crds() {
    let output = try_kubectl(&["get", "kvc", "--all-namespaces", "-o", "name"], "");
    assert!(
        !output.ok || output.out.trim().is_empty(),
        "there are KVClusters, so the definition cannot be removed: {}. try: tests/kube/down, then tests/run kube",
        output.out
    );
    let crds = repo_root().join("crds");
    kubectl(&[
        "delete",
        "-f",
        crds.to_str().expect("a path in UTF-8"),
        "--ignore-not-found",
        "--timeout=60s",
    ]);
}
