//! The section "On Kubernetes" of the README keeps its word: its helm, kubectl and curl lines are run as they
//! stand, taken from the page itself, in the order in which they stand there.
//!
//! Left out are the first lines, `docker build` and `kind`: the cluster and the images are those at hand, and the
//! Dockerfiles are tried by `kube::images`. The two languages must show the same lines.

use std::net::TcpListener;

use kvasir_tests::kube::{Scenario, top};

use crate::pages::{Shell, blocks, definition_is_gone};

/// Shell lines of the section, of one language.
fn section(page: &str) -> Vec<String> {
    let text = std::fs::read_to_string(top().join(page)).expect("the README is there");
    let section = text.split("\n## ").find(|s| s.starts_with("On Kubernetes"));
    let section = section.unwrap_or_else(|| panic!("{page} has no section On Kubernetes"));
    blocks(section).into_iter().map(str::to_string).collect()
}

/// The page forwards this port; whatever answers there already would be taken for the cluster.
fn port_is_free() {
    let free = TcpListener::bind(("127.0.0.1", 8098));
    free.expect(
        "port 8098 is taken on this machine; the README forwards it: end what listens there",
    );
}

#[test]
fn both_languages_show_the_same_lines() {
    let blocks = section("README.md");
    assert_eq!(blocks, section("README.ko.md"));
    assert_eq!(blocks.len(), 3, "{blocks:?}");
    let left_out = |line: &str| line.starts_with("docker build ") || line.starts_with("kind ");
    assert!(blocks[0].lines().all(left_out), "only docker and kind are left out: {}", blocks[0]);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn the_lines_of_the_readme_make_a_cluster_that_answers() {
    let scenario = Scenario::new("kvasir-readme");
    definition_is_gone();
    port_is_free();
    let blocks = section("README.md");
    println!("not run, the cluster and the images are those at hand:\n{}", blocks[0]);
    let shell = Shell::new(&scenario);
    let installed = shell.run(&blocks[1]).out;
    let row = installed.lines().find(|l| l.starts_with("demo ")).unwrap_or_default();
    let row: Vec<&str> = row.split_whitespace().collect();
    assert_eq!(row.get(..4), Some(&["demo", "3", "3", "True"][..]), "{installed}");
    assert!(shell.run(&blocks[2]).out.ends_with("milk"), "what was put is read");
    shell.run(
        "helm upgrade demo charts/kvasir-cluster --set spec.repair.intervalSeconds=7200 --wait",
    );
    assert!(shell.run("kubectl get kvc").out.contains("Locked"), "one --set does not unlock it");
    shell.run("kubectl kvasir where demo default cart");
    let guide =
        std::fs::read_to_string(top().join("docs/operate/kubernetes.md")).expect("it is there");
    shell.run(crate::pages::blocks(&guide)[0]);
    shell.run("helm uninstall demo --wait --timeout 120s");
    shell.run("helm uninstall kvasir-operator --wait --timeout 120s");
    scenario.remove();
}
