//! Permanently removes a Kubernetes node under load. Its Kvasir node automatically gets a new
//! volume and is scheduled on a newly joined Kubernetes node. Then the cluster hibernates and
//! resumes under the same load.

use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, LoadPod, Scenario, install_operator, is_local_testbed, kill_kube_node, kubectl,
    start_kube_node, uninstall_operator, wait_until,
};
use serde_json::{Value, json};

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The longest wait for the cluster to become healthy again. Kubernetes itself takes a minute to
/// delete the pods of a removed node.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

fn check_kube_node_removal(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (before, load_kube_node) = (kvc.pods(), load.kube_node());
    let kube_node_of =
        |pod: &Value| pod["spec"]["nodeName"].as_str().unwrap_or_default().to_string();
    let victim = before.iter().find(|(_, pod)| kube_node_of(pod) != load_kube_node);
    let (name, pod) = victim.expect("three Kubernetes nodes and one load pod");
    let lost = kube_node_of(pod);
    let claim = format!("data-{name}");
    let uid = |claim: &Value| claim["metadata"]["uid"].clone();
    let volume = uid(&kvc.scenario.get("pvc", &claim).expect("its claim"));
    let zone = format!("{{.metadata.labels.{}}}", ZONE_LABEL.replace('.', "\\."));
    let zone = kubectl(&["get", "node", &lost, "-o", &format!("jsonpath={zone}")]).out;
    kill_kube_node(&lost);
    kubectl(&["delete", "node", &lost]);
    let condition = wait_until("the Kubernetes node is reported gone", READY_TIMEOUT, || {
        let degraded = kvc.condition("Degraded").unwrap_or_default();
        if degraded["reason"] == "WorkerGone" { Ok(degraded) } else { Err(degraded.to_string()) }
    });
    println!("{}", condition["message"]);
    wait_until("the volume is given up", READY_TIMEOUT, || {
        let now = kvc.scenario.get("pvc", &claim).ok_or("there is no claim")?;
        if uid(&now) == volume { Err(now["status"].to_string()) } else { Ok(()) }
    });
    load.wait_for_progress(100);
    start_kube_node(&lost);
    // The machine rejoins without labels, and later scenarios need its zone label.
    kubectl(&["label", "--overwrite", "node", &lost, &format!("{ZONE_LABEL}={zone}")]);
    kvc.scenario.wait_until_ready(name, READY_TIMEOUT);
    kvc.wait_ready(READY_TIMEOUT);
    load.wait_for_progress(300);
    assert_eq!(kvc.object()["status"]["ring"]["members"], 3);
    let now = kvc.pod_uids();
    let others = before.keys().filter(|other| *other != name);
    others.for_each(|other| assert_eq!(now[other], before[other]["metadata"]["uid"], "{other}"));
}

fn hibernate_and_resume(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    kvc.change(&json!({"hibernated": true}));
    wait_until("the cluster is hibernated", READY_TIMEOUT, || {
        let (status, pods) = (kvc.object()["status"].clone(), kvc.pods().len());
        let is_hibernated = status["phase"] == "Hibernated" && pods == 0;
        if is_hibernated { Ok(()) } else { Err(format!("{pods} pods: {status}")) }
    });
    kvc.change(&json!({"hibernated": false}));
    kvc.wait_ready(READY_TIMEOUT);
    load.wait_for_progress(300);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn cluster_survives_kube_node_removal_and_hibernation() {
    assert!(is_local_testbed(), "only the Kubernetes nodes of tests/kube/up can be killed");
    let scenario = Scenario::new("kvasir-gone");
    install_operator(&scenario, &["--set", "rbac.workers=true"]);
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["repair"] = json!({"replaceAfterSeconds": 10});
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_ready(READY_TIMEOUT);
    let service = format!("demo.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, 2_000, &["--strict"]);
    check_kube_node_removal(&kvc, &load);
    println!("{} operations ran into their deadline at the dead Kubernetes node", load.failed());
    assert_eq!(load.failed_early(), [""; 0], "these failed before their deadline");
    // During hibernation, the last nodes to stop have no quorum and reject requests immediately. A
    // client that retries is served once the cluster resumes. If all nodes stop at the same moment,
    // no request is rejected, so repeat until one was.
    load.set_retries(true);
    for _ in 0..4 {
        hibernate_and_resume(&kvc, &load);
        if load.retried() > 0 {
            break;
        }
    }
    load.set_retries(false);
    let retried = load.retried();
    println!("{retried} refusals were repeated, {} operations failed so far", load.failed());
    assert_eq!(load.failed_early(), [""; 0], "these failed before their deadline");
    assert!(retried > 0, "nothing was rejected, so retries were not tested");
    let report = load.check_history();
    assert!(report["ok"].as_u64() > Some(2_000), "{report}");
    scenario.kubectl(&["delete", "kvc", "demo", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
