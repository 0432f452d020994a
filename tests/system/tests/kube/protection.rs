//! Something is already wrong, and the operator must not make it worse: a full disk, a misspelt
//! setting, a wrong image, and more pods than Kubernetes nodes, all under one load. Finally the
//! hibernated cluster is deleted right after its retention was changed.

use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, LoadPod, Scenario, SmallDisk, install_operator, try_kubectl, uninstall_operator,
    wait_until,
};
use serde_json::{Value, json};

use crate::kube::pages::Shell;

const READY_TIMEOUT: Duration = Duration::from_secs(240);
/// Helm values for a small, open cluster.
pub const SETTINGS: &str = "spec.unauthenticated=true,spec.storage.size=1Gi,\
    spec.resources.requests.cpu=50m,spec.resources.requests.memory=64Mi,\
    spec.updateStrategy.minReadySeconds=2,spec.terminationGracePeriodSeconds=15";

pub fn assert_eviction_is_refused(kvc: &Kvc<'_>, pod: &str) {
    let path = format!("/api/v1/namespaces/{}/pods/{pod}/eviction", kvc.scenario.namespace);
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
    wait_until("Kubernetes has seen the closed budget", READY_TIMEOUT, || {
        let budget = kvc.scenario.get("pdb", &kvc.name).unwrap_or_default();
        if budget["spec"]["maxUnavailable"] == 0 { Ok(()) } else { Err(budget.to_string()) }
    });
    let output = try_kubectl(&["create", "--raw", &path, "-f", "-"], &eviction.to_string());
    assert!(!output.ok && output.err.contains("disruption budget"), "{output:?}");
}

/// Deletes a pod as a preemption would, and returns its successor once that is ready.
fn preempt(kvc: &Kvc<'_>, pod: &str) -> Value {
    kvc.scenario.kubectl(&["delete", "pod", pod]);
    kvc.scenario.wait_until_ready(pod, READY_TIMEOUT);
    kvc.pods()[pod].clone()
}

fn check_full_disk(kvc: &Kvc<'_>, load: &LoadPod<'_>, disk: &SmallDisk) {
    let before = kvc.pod_uids();
    disk.fill();
    kvc.wait_for_message("Degraded", "is full");
    kvc.change(&json!({"restartRevision": 1}));
    kvc.wait_for_message("Progressing", "is full");
    kvc.assert_no_restarts(&before, Duration::from_secs(8));
    before.keys().for_each(|pod| assert_eviction_is_refused(kvc, pod));
    load.wait_for_progress(200);
    disk.free();
    kvc.wait_ready(READY_TIMEOUT);
    assert!(kvc.pod_uids().iter().all(|(pod, uid)| before[pod] != *uid), "the rollout goes on");
}

fn check_misspelt_setting(kvc: &Kvc<'_>, shell: &Shell) {
    let before = kvc.pod_uids();
    shell.run(
        "helm upgrade demo charts/kvasir-cluster --reuse-values --set spec.config.log.filtre=debug",
    );
    println!("{}", kvc.wait_for_message("Valid", "spec.config.log.filtre"));
    kvc.assert_no_restarts(&before, Duration::from_secs(4));
    preempt(kvc, "demo-default-0");
    shell.run("helm rollback demo");
    kvc.wait_ready(READY_TIMEOUT);
}

fn check_scaling_beyond_the_kube_nodes(kvc: &Kvc<'_>) {
    kvc.scenario.kubectl(&["scale", "kvc/demo", "--replicas=4"]);
    kvc.wait_for_message("DisruptionAllowed", "demo-default-3 is pending");
    assert_eviction_is_refused(kvc, "demo-default-1");
    preempt(kvc, "demo-default-1");
    println!("{:?}", kvc.events("Displaced"));
    assert_eq!(kvc.object()["status"]["ring"]["members"], 3, "the fourth pod never joins");
    kvc.scenario.kubectl(&["scale", "kvc/demo", "--replicas=3"]);
    kvc.wait_ready(READY_TIMEOUT);
}

fn check_wrong_image(kvc: &Kvc<'_>, shell: &Shell, load: &LoadPod<'_>) {
    shell.run("helm upgrade demo charts/kvasir-cluster --reuse-values --set spec.image=localhost/kvasir:typo,spec.imagePullPolicy=Never");
    println!("{}", kvc.wait_for_message("Progressing", "demo-default-2 does not start"));
    // With two of three pods down, requests fail until one is back.
    load.set_retries(true);
    let returned = preempt(kvc, "demo-default-0");
    assert_eq!(returned["spec"]["containers"][0]["image"], "localhost/kvasir:dev");
    shell.run("helm rollback demo");
    kvc.wait_ready(READY_TIMEOUT);
}

fn check_retention_during_hibernation(kvc: &Kvc<'_>) {
    let volumes = || kvc.scenario.list("pvc", "kvasir.dev/cluster=demo");
    let count = volumes().len();
    assert!(volumes().iter().any(|pvc| pvc["metadata"]["ownerReferences"].is_array()));
    kvc.change(&json!({"hibernated": true}));
    kvc.wait_for_condition("Hibernated", "True", READY_TIMEOUT);
    kvc.change(&json!({"storage": {"retention": {"whenDeleted": "Retain"}}}));
    kvc.wait_for_condition("Hibernated", "True", READY_TIMEOUT);
    kvc.scenario.kubectl(&["delete", "kvc", "demo", "--cascade=foreground", "--timeout=120s"]);
    wait_until("its objects are collected", READY_TIMEOUT, || {
        kvc.scenario.get("statefulset", "demo-default").map_or(Ok(()), |set| Err(set.to_string()))
    });
    let left = volumes().into_iter().filter(|pvc| pvc["metadata"]["deletionTimestamp"].is_null());
    assert_eq!(left.count(), count);
    kvc.scenario.kubectl(&["get", "secret", "demo-admin", "demo-authority"]);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn one_problem_does_not_become_two() {
    let scenario = Scenario::new("kvasir-protection");
    let disk = SmallDisk::offer();
    install_operator(&scenario, &[]);
    let shell = Shell::new(&scenario);
    let retention = "spec.storage.retention.whenDeleted=Delete";
    shell.run(&format!("helm install demo charts/kvasir-cluster --set {SETTINGS},{retention}"));
    let kvc = Kvc { scenario: &scenario, name: "demo".to_owned() };
    kvc.wait_ready(READY_TIMEOUT);
    let service = format!("demo.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, 1_000, &["--strict"]);
    check_misspelt_setting(&kvc, &shell);
    check_scaling_beyond_the_kube_nodes(&kvc);
    assert_eq!(load.failed_early(), [""; 0], "these failed before their deadline");
    check_full_disk(&kvc, &load, &disk);
    assert_eq!(load.failed_early(), [""; 0], "these failed before their deadline");
    check_wrong_image(&kvc, &shell, &load);
    load.wait_for_progress(200);
    load.check_history();
    check_retention_during_hibernation(&kvc);
    uninstall_operator(&scenario);
    scenario.remove();
}
