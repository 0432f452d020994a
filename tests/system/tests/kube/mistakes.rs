//! Ordinary mistakes of an administrator, on one cluster under load: a rollback that would remove
//! copies, a quota, a restart without DNS, deleted PVCs, and a wrong reinstallation.

use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, LoadPod, Scenario, install_operator, kubectl, try_kubectl, uninstall_operator, wait_until,
};
use serde_json::{Value, json};

use crate::kube::pages::Shell;
use crate::kube::protection::{SETTINGS, assert_eviction_is_refused};

const TIMEOUT: Duration = Duration::from_secs(280);

/// Returns the command that installs or upgrades the release with as many copies as nodes.
fn helm_with_copies(copies: u32) -> String {
    format!(
        "helm upgrade --install demo charts/kvasir-cluster --set '{SETTINGS},spec.nodes={copies},\
         spec.replication.factors[0].datacenter=dc1,spec.replication.factors[0].factor={copies},\
         spec.storage.retention.whenScaled=Delete,spec.topology.allowMultipleNodesPerWorker=true' \
         --force-conflicts"
    )
}

fn claim_uids(kvc: &Kvc<'_>) -> Vec<Value> {
    let claims = kvc.scenario.list("pvc", "kvasir.dev/cluster=demo");
    claims.iter().map(|claim| claim["metadata"]["uid"].clone()).collect()
}

/// Deletes every PVC under its pod, and then hibernates and resumes.
fn check_deleted_claims(kvc: &Kvc<'_>) {
    let before = claim_uids(kvc);
    kvc.scenario.kubectl(&["delete", "pvc", "--all", "--wait=false"]);
    println!("{}", kvc.wait_for_message("Degraded", "being deleted"));
    kvc.change(&json!({"hibernated": true}));
    kvc.wait_for_condition("Hibernated", "True", TIMEOUT);
    kvc.change(&json!({"hibernated": false}));
    kvc.wait_for_condition("Ready", "True", TIMEOUT);
    let after = claim_uids(kvc);
    assert!(!after.is_empty() && after.iter().all(|uid| !before.contains(uid)));
}

fn check_rollback(kvc: &Kvc<'_>, shell: &Shell) {
    let before = kvc.pod_uids();
    shell.run("helm rollback demo --force-conflicts");
    assert!(kvc.printed_command("Valid").ends_with(":dc1=3to1"));
    kvc.assert_no_restarts(&before, Duration::from_secs(8));
    shell.run(&helm_with_copies(3));
    kvc.wait_for_condition("Ready", "True", TIMEOUT);
    assert_eq!(claim_uids(kvc).len(), 3);
}

fn check_quota(kvc: &Kvc<'_>, shell: &Shell) {
    // The operator and the load have a pod each.
    shell.run(
        "kubectl create quota pods --hard=pods=5
         kubectl wait quota/pods --for=jsonpath='{.status.used.pods}'=5
         kubectl scale kvc/demo --replicas=4",
    );
    println!("{}", kvc.wait_for_message("DisruptionAllowed", "demo-default-3"));
    assert_eviction_is_refused(kvc, "demo-default-0");
    shell.run("kubectl delete pod demo-default-0 && kubectl scale kvc/demo --replicas=3");
    kvc.wait_for_condition("Ready", "True", TIMEOUT);
    shell.run("kubectl delete quota pods");
}

/// Keeps the cluster's DNS server stopped until dropped.
struct StoppedDns;

impl StoppedDns {
    const SCALE: [&str; 3] = ["--namespace=kube-system", "scale", "deployment/coredns"];

    fn new() -> Self {
        kubectl(&[&Self::SCALE[..], &["--replicas=0"]].concat());
        wait_until("DNS is stopped", TIMEOUT, || {
            let pods = kubectl(&["--namespace=kube-system", "get", "pods", "-o", "name"]).out;
            if pods.contains("coredns") { Err(pods) } else { Ok(()) }
        });
        Self
    }
}

impl Drop for StoppedDns {
    fn drop(&mut self) {
        try_kubectl(&[&Self::SCALE[..], &["--replicas=1"]].concat(), "");
    }
}

fn check_restart_without_dns(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (failed, dns) = (load.failed(), StoppedDns::new());
    kvc.scenario.kubectl(&["delete", "pod", "demo-default-1"]);
    for _ in 0..20 {
        std::thread::sleep(Duration::from_secs(1));
        let others_only = kvc.pods().len() == 2;
        assert!(others_only || kvc.out_of_service() == ["demo-default-1"]);
    }
    drop(dns);
    kvc.scenario.wait_until_ready("demo-default-1", TIMEOUT);
    kvc.wait_ready(TIMEOUT);
    load.assert_no_failure_since(failed, "requests failed");
}

fn check_wrong_reinstallation(kvc: &Kvc<'_>, shell: &Shell) {
    let members = || {
        let rows = kvc.object()["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
        Vec::from_iter(rows.iter().filter_map(|row| row["nodeID"].as_str().map(str::to_owned)))
    };
    let before = members();
    kvc.delete();
    shell.run(&format!("helm uninstall demo && {}", helm_with_copies(1)));
    println!("{}", kvc.wait_for_message("Valid", "dc1"));
    let status = kvc.object()["status"].to_string();
    assert!(!status.contains("kubectl annotate"), "{status}");
    let lost = format!("{:.8},{:.8}", before[1], before[2]);
    shell.run(&format!(
        "kubectl annotate kvc/demo kvasir.dev/recover=$(date +%s):{lost},accept-loss && {}",
        helm_with_copies(3)
    ));
    kvc.wait_for_condition("Ready", "True", TIMEOUT);
    assert_eq!(members(), before);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn ordinary_mistakes_cost_no_data() {
    let scenario = Scenario::new("kvasir-mistakes");
    install_operator(&scenario, &[]);
    let shell = Shell::new(&scenario);
    shell.run(&helm_with_copies(1));
    let kvc = Kvc { scenario: &scenario, name: "demo".to_owned() };
    kvc.wait_ready(TIMEOUT);
    kvc.wait_for_condition("SingleCopy", "True", TIMEOUT);
    shell.run("kubectl exec demo-default-0 -- kvasir put orders first kept");
    check_deleted_claims(&kvc);

    shell.run(&helm_with_copies(3));
    kvc.wait_for_condition("Ready", "True", TIMEOUT);
    let load = LoadPod::start(&scenario, &kvc.service_address(), 500, &["--strict"]);
    check_rollback(&kvc, &shell);
    check_quota(&kvc, &shell);
    check_restart_without_dns(&kvc, &load);
    load.set_retries(true);
    check_deleted_claims(&kvc);
    load.check_history();

    check_wrong_reinstallation(&kvc, &shell);
    shell.run("kubectl exec demo-default-0 -- kvasir get orders first -r all | grep kept");
    kvc.delete();
    uninstall_operator(&scenario);
    scenario.remove();
}
