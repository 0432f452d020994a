//! Pages whose shell lines are run as they stand.

use std::os::unix::fs::symlink;
use std::path::PathBuf;

use kvasir_tests::kube::{Said, Scenario, command, kubectl, top, try_kubectl};

/// Blocks of shell lines in a part of a page.
pub fn blocks(text: &str) -> Vec<&str> {
    let fenced = text.split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix("sh\n")).collect()
}

/// A person's shell beside the charts of this checkout, whose current namespace is the scenario's, and whose kubectl
/// has the plugin.
pub struct Shell {
    dir: tempfile::TempDir,
}

impl Shell {
    /// Of somebody who works in the scenario's namespace.
    pub fn new(scenario: &Scenario) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let images = std::env::var_os("KVASIR_KUBE_IMAGES");
        let images = PathBuf::from(images.expect("KVASIR_KUBE_IMAGES is set by tests/run kube"));
        let program = images.join("kvasir");
        let links = [
            ("charts", top().join("charts")),
            ("kubectl-kvasir", program.clone()),
            ("kvasir", program),
        ];
        for (name, to) in links {
            symlink(to, dir.path().join(name)).expect("a link in a new directory");
        }
        let flat = kubectl(&["config", "view", "--raw", "--flatten", "-o", "json"]);
        std::fs::write(dir.path().join("kubeconfig"), flat.out).expect("a temporary file");
        let shell = Self { dir };
        let namespace = &scenario.namespace;
        shell.run(&format!("kubectl config set-context --current --namespace={namespace}"));
        shell
    }

    /// Runs lines as a script. What it leaves in the background ends with it.
    pub fn run(&self, lines: &str) -> Said {
        let script = format!(
            "cd '{}'\nexport KUBECONFIG=$PWD/kubeconfig PATH=$PWD:$PATH\ntrap 'kill $(jobs -p) 2>/dev/null || :' EXIT\n{lines}",
            self.dir.path().display(),
        );
        let said = command("timeout", &["280", "bash", "-euo", "pipefail", "-c", &script], "");
        assert!(said.ok, "{lines}\n{}{}", said.out, said.err);
        said
    }
}

/// The pages begin on a cluster that never saw Kvasir. The definitions that earlier releases left, by their
/// policy, go only when nobody has a KVCluster.
pub fn definition_is_gone() {
    let said = try_kubectl(&["get", "kvc", "--all-namespaces", "-o", "name"], "");
    assert!(
        !said.ok || said.out.trim().is_empty(),
        "there are KVClusters, so the definition cannot be removed: {}. try: tests/kube/down, then tests/run kube",
        said.out
    );
    let crds = top().join("crds");
    kubectl(&[
        "delete",
        "-f",
        crds.to_str().expect("a path in UTF-8"),
        "--ignore-not-found",
        "--timeout=60s",
    ]);
}
