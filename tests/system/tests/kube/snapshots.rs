//! Restores snapshots of a cluster's volumes: in another namespace and under another name, while the
//! original serves, and in place. The last two run the commands of the guide.
//!
//! A snapshot is a copy of a local volume's directory, and a claim names a volume that holds one.

use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, LoadPod, Scenario, install_operator, kubectl, repo_root, uninstall_operator,
};
use serde_json::{Value, json};

use crate::kube::pages::{Shell, shell_blocks};

pub const SECTION: &str = "Restore volume snapshots";
const TIMEOUT: Duration = Duration::from_secs(240);

fn directory(volume: &Value) -> &str {
    volume["spec"]["local"]["path"].as_str().expect("a local volume")
}

fn set_hibernated(kvc: &Kvc<'_>, is_hibernated: bool) {
    kvc.change(&json!({"hibernated": is_hibernated}));
    kvc.wait_for_condition(if is_hibernated { "Hibernated" } else { "Ready" }, "True", TIMEOUT);
}

fn take_snapshots(kvc: &Kvc<'_>, shell: &Shell) {
    set_hibernated(kvc, true);
    for (ordinal, claim) in kvc.scenario.list("pvc", "kvasir.dev/cluster=demo").iter().enumerate() {
        let volume = claim["spec"]["volumeName"].as_str().expect("it is bound");
        let volume = kubectl(&["get", "pv", volume, "-o", "json"]).json();
        shell.run(&format!("cp -a {} snapshot-{ordinal}", directory(&volume)));
    }
    set_hibernated(kvc, false);
}

/// Copies the snapshots to unused volumes, and writes the guide's claims for them to `claims.yaml`.
fn provision(shell: &Shell, section: &str) {
    let documented = section.split("```").find_map(|block| block.strip_prefix("yaml\n"));
    let documented: Value = serde_yaml::from_str(documented.expect("a claim")).expect("YAML");
    let volumes = kubectl(&["get", "pv", "-o", "json"]).json();
    let claims = (0..3).map(|ordinal| {
        let is_free = |volume: &&Value| {
            directory(volume).contains(&format!("/node-{ordinal}/"))
                && volume["status"]["phase"] == "Available"
        };
        let volume = volumes["items"].as_array().into_iter().flatten().find(is_free);
        let volume = volume.expect("an unused volume");
        shell.run(&format!("cp -a snapshot-{ordinal}/. {}", directory(volume)));
        let mut claim = documented.clone();
        claim["metadata"]["name"] = json!(format!("data-demo-default-{ordinal}"));
        claim["spec"]["dataSource"] = Value::Null;
        claim["spec"]["volumeName"] = volume["metadata"]["name"].clone();
        claim
    });
    let list = json!({"apiVersion": "v1", "kind": "List", "items": Value::from_iter(claims)});
    shell.run(&format!("echo '{list:#}' > claims.yaml"));
}

fn assert_has_data_of_snapshots(kvc: &Kvc<'_>) {
    kvc.wait_for_condition("Ready", "True", TIMEOUT);
    let keys = kvc.scenario.exec(&format!("{}-default-0", kvc.name), &["kvasir", "ls", "orders"]);
    assert!(keys.out.contains("early") && !keys.out.contains("late"), "{keys:?}");
}

fn check_clone(clone: &Kvc<'_>, original: &Kvc<'_>, shell: &Shell) {
    let command = clone.printed_command("Degraded");
    assert!(command.ends_with(":trust-volumes"), "it gives members up: {command}");
    shell.run(&command);
    assert_has_data_of_snapshots(clone);
    let id = |kvc: &Kvc<'_>| kvc.object()["status"]["clusterID"].clone();
    assert_ne!(id(clone), id(original));
    assert_eq!(original.condition("Ready").expect("a condition")["status"], "True");
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn snapshots_are_restored_as_clones_and_in_place() {
    let page = std::fs::read_to_string(repo_root().join("docs/operate/kubernetes.md"));
    let page = page.expect("it is there");
    let section = page.split("\n## ").find(|it| it.starts_with(SECTION)).expect("the section");
    let [in_place, as_clone] = shell_blocks(section)[..] else { panic!("two procedures") };
    let (scenario, other) = (Scenario::new("kvasir-snapshots"), Scenario::new("kvasir-drill"));
    install_operator(&scenario, &["--set", "allNamespaces=true"]);
    // Without TLS, nothing but its identity keeps a copy from its original.
    let (kvc, shell) = (Kvc::apply(&scenario, &Kvc::manifest("demo")), Shell::new(&scenario));
    kvc.wait_ready(TIMEOUT);
    shell.run("kubectl exec demo-default-0 -- kvasir put orders early kept");
    take_snapshots(&kvc, &shell);
    shell.run("kubectl exec demo-default-0 -- kvasir put orders late lost");
    let load = LoadPod::start(&scenario, &kvc.service_address(), 200, &["--strict"]);
    let (pods, id) = (kvc.pod_uids(), kvc.object()["status"]["clusterID"].clone());

    provision(&shell, section);
    shell.run(&format!("kubectl -n {} apply -f claims.yaml", other.namespace));
    check_clone(&Kvc::apply(&other, &Kvc::manifest("demo")), &kvc, &shell);
    other.remove();

    provision(&shell, section);
    shell.run("echo 'spec: {clusterName: demo, storage: {size: 1Gi}}' > demo.yaml");
    shell.run(as_clone);
    let drill = Kvc { scenario: &scenario, name: "drill".to_owned() };
    check_clone(&drill, &kvc, &shell);
    drill.wait_for_condition("Open", "False", TIMEOUT);
    drill.delete();
    assert_eq!((load.failed(), kvc.pod_uids()), (0, pods), "{:?}", load.failed_early());
    load.check_history();

    provision(&shell, section);
    shell.run(in_place);
    assert_has_data_of_snapshots(&kvc);
    assert_eq!(kvc.object()["status"]["clusterID"], id);
    assert_eq!(scenario.list("pvc", "kvasir.dev/cluster=demo").len(), 3, "they are adopted");
    kvc.delete();
    uninstall_operator(&scenario);
    scenario.remove();
}
