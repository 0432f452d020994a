//! Replaces the local disks of all Kubernetes nodes in turn, under load and paced only by the
//! eviction API, as a managed upgrade does. Then stops one node to run `kvasir recover` on it.

use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, LoadPod, Scenario, install_operator, replicas_agree, uninstall_operator,
};
use serde_json::json;

use crate::kube::pages::{Shell, shell_blocks};

const READY_TIMEOUT: Duration = Duration::from_secs(240);
const KEYS: u32 = 2_000;

/// Half a megabyte, which takes several seconds to rebuild at the lowest rate.
const IMPORT: &str = r#"
for key in $(seq 250); do printf '{"key":"%s","value":"%s"}\n' $key "$(head -c 1500 /dev/urandom | base64 -w0)"; done |
  kubectl exec -i demo-default-0 -- kvasir import - --bucket fruit
"#;

/// Drains the Kubernetes node of a pod, and at once offers it again with another disk. Returns
/// whether the drain had to wait.
fn replace_worker(kvc: &Kvc<'_>, pod: &str) -> bool {
    let scenario = kvc.scenario;
    let worker = kvc.pods()[pod]["spec"]["nodeName"].as_str().expect("it runs").to_owned();
    let selector = "--pod-selector=kvasir.dev/cluster=demo";
    let drained = scenario.kubectl(&["drain", &worker, selector, "--timeout=200s"]);
    scenario.kubectl(&["delete", &format!("pvc/data-{pod}"), &format!("pod/{pod}")]);
    scenario.kubectl(&["uncordon", &worker]);
    drained.err.contains("disruption budget")
}

fn check_stopping_a_node(kvc: &Kvc<'_>) {
    let page = kvasir_tests::kube::repo_root().join("docs/operate/recovery.md");
    let page = std::fs::read_to_string(page).expect("a page");
    let section = page.split("\n## ").find(|section| section.starts_with("A corrupted node"));
    let members = |kvc: &Kvc<'_>| {
        let rows = kvc.object()["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
        Vec::from_iter(rows.into_iter().map(|row| row["nodeID"].clone()))
    };
    let before = members(kvc);
    let output =
        Shell::new(kvc.scenario).run(&shell_blocks(section.expect("the section")).concat());
    assert!(output.out.contains("no corruption found"), "{}", output.out);
    kvc.wait_ready(READY_TIMEOUT);
    assert_eq!(members(kvc), before);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn all_local_disks_are_replaced_in_turn() {
    let scenario = Scenario::new("kvasir-workers");
    install_operator(&scenario, &[]);
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["config"] = json!({"moves": {"rate": "64KiB"}});
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_ready(READY_TIMEOUT);
    let service = format!("demo.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, KEYS, &["--strict"]);
    Shell::new(&scenario).run(IMPORT);

    // This StorageClass cannot expand volumes, but new ones get the new size.
    kvc.change(&json!({"storage": {"size": "2Gi"}}));
    kvc.wait_for_message("Progressing", "cannot expand PVC");
    let pods = ["demo-default-0", "demo-default-1", "demo-default-2"];
    let waited = pods.map(|pod| replace_worker(&kvc, pod));
    assert_eq!(waited[1..], [true, true], "a drain must wait for the previous rebuild");
    scenario.wait_until_ready(pods[2], READY_TIMEOUT);
    kvc.wait_ready(READY_TIMEOUT);
    let status = kvc.object()["status"].clone();
    assert_eq!((&status["ring"]["members"], &status["volumeSize"]), (&json!(3), &json!("2Gi")));

    check_stopping_a_node(&kvc);
    load.wait_for_progress(300);
    assert_eq!(load.failed_early(), [""; 0], "these failed before their deadline");
    load.check_history();
    replicas_agree(&scenario, &pods, "demo-admin", KEYS, 3);
    let exported = scenario.exec(pods[0], &["kvasir", "export", "fruit"]);
    assert_eq!(exported.out.lines().count(), 250, "{}", exported.err);
    scenario.kubectl(&["delete", "kvc", "demo", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
