//! Runs the helm, kubectl and curl commands of the README's "On Kubernetes" section verbatim.
//!
//! The initial `docker build` and `kind` commands are skipped, because the test uses the existing
//! cluster and images, and `kube::images` covers the Dockerfiles. The English and Korean READMEs
//! must show the same commands.

use std::net::TcpListener;

use kvasir_tests::kube::{Scenario, repo_root};

use crate::kube::pages::{Shell, remove_crds, shell_blocks};

/// Returns the shell blocks of the "On Kubernetes" section in one README.
fn kubernetes_shell_blocks(page: &str) -> Vec<String> {
    let text = std::fs::read_to_string(repo_root().join(page)).expect("the README is there");
    let text_of_section = text.split("\n## ").find(|s| s.starts_with("On Kubernetes"));
    let text_of_section =
        text_of_section.unwrap_or_else(|| panic!("{page} has no section On Kubernetes"));
    shell_blocks(text_of_section).into_iter().map(str::to_string).collect()
}

/// The README forwards this port, so another listener would be mistaken for the cluster.
fn assert_port_is_free() {
    let free = TcpListener::bind(("127.0.0.1", 8098));
    free.expect(
        "port 8098 is taken on this machine; the README forwards it: end what listens there",
    );
}

#[test]
fn readme_translations_show_the_same_commands() {
    let blocks = kubernetes_shell_blocks("README.md");
    assert_eq!(blocks, kubernetes_shell_blocks("README.ko.md"));
    assert_eq!(blocks.len(), 3, "{blocks:?}");
    let left_out = |line: &str| line.starts_with("docker build ") || line.starts_with("kind ");
    assert!(blocks[0].lines().all(left_out), "only docker and kind are left out: {}", blocks[0]);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn readme_commands_create_a_working_cluster() {
    let scenario = Scenario::new("kvasir-readme");
    remove_crds();
    assert_port_is_free();
    let blocks = kubernetes_shell_blocks("README.md");
    println!("not run, the cluster and the images are those at hand:\n{}", blocks[0]);
    let shell = Shell::new(&scenario);
    let installed = shell.run(&blocks[1]).out;
    let row = installed.lines().find(|l| l.starts_with("demo ")).unwrap_or_default();
    let row: Vec<&str> = row.split_whitespace().collect();
    assert_eq!(row.get(..4), Some(&["demo", "3", "3", "True"][..]), "{installed}");
    assert!(shell.run(&blocks[2]).out.ends_with("milk"), "the written value is read back");
    shell.run(
        "helm upgrade demo charts/kvasir-cluster --set spec.repair.intervalSeconds=7200 --wait",
    );
    assert!(shell.run("kubectl get kvc").out.contains("Locked"), "one --set does not unlock it");
    shell.run("kubectl kvasir where demo default cart");
    shell.run("kubectl kvasir top demo");
    let guide = std::fs::read_to_string(repo_root().join("docs/operate/kubernetes.md"))
        .expect("it is there");
    shell.run(crate::kube::pages::shell_blocks(&guide)[0]);
    shell.run("helm uninstall demo --wait --timeout 120s");
    shell.run("helm uninstall kvasir-operator --wait --timeout 120s");
    scenario.remove();
}
