//! Obstacles to a change: too few Kubernetes nodes, an unknown field, a Kubernetes node shared by
//! two Kvasir nodes, and an autoscaler used alongside Helm. A condition must name each obstacle and
//! its remedy, and other work must continue.

use std::time::{Duration, Instant};

use kvasir_tests::kube::{
    Kvc, Scenario, helm, install_operator, kubectl, repo_root, try_kubectl, uninstall_operator,
    wait_until,
};
use serde_json::{Value, json};

/// The longest wait for the cluster to become healthy again.
const READY_TIMEOUT: Duration = Duration::from_secs(240);
/// The longest wait for a condition to reflect the current state.
const CONDITION_TIMEOUT: Duration = Duration::from_secs(90);

/// The cluster must stay `Available` while the first pod that the operator queries restarts.
fn check_restart_keeps_availability(kvc: &Kvc<'_>) {
    let pod = format!("{}-default-0", kvc.name);
    kvc.scenario.kubectl(&["delete", "pod", &pod, "--wait=false"]);
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(30) {
        let available = kvc.condition("Available").unwrap_or_default();
        assert_eq!(available["status"], "True", "{available}");
        std::thread::sleep(Duration::from_millis(200));
    }
    kvc.wait_ready(READY_TIMEOUT);
    for reason in ["DataMissing", "QuorumMissing"] {
        assert_eq!(kvc.events(reason), Vec::<String>::new());
    }
}

/// A lost volume is replaced even while the API server rejects the StatefulSet.
fn check_unknown_field_does_not_block_replacement(kvc: &Kvc<'_>) {
    let before = kvc.object()["status"]["nodeStatuses"].clone();
    kvc.change(&json!({"podTemplate": {"spec": {"nodeSelektor": {"disk": "ssd"}}}}));
    let pod = format!("{}-default-1", kvc.name);
    kvc.scenario.kubectl(&["delete", "pvc", &format!("data-{pod}"), "--wait=false"]);
    kvc.scenario.kubectl(&["delete", "pod", &pod]);
    kvc.wait_for_message("Valid", "spec.podTemplate.spec.nodeSelektor");
    let node = |rows: &Value| {
        let mut rows = rows.as_array().into_iter().flatten();
        let row = rows.find(|row| row["pod"] == pod.as_str() && row["state"] == "Up");
        row.map(|row| row["nodeID"].clone())
    };
    wait_until("a new node replaces the lost one", READY_TIMEOUT, || {
        let status = kvc.object()["status"].clone();
        let now = node(&status["nodeStatuses"]);
        let replaced = now.is_some() && now != node(&before) && status["ring"]["members"] == 3;
        if replaced { Ok(()) } else { Err(status.to_string()) }
    });
    kvc.change(&json!({"podTemplate": {"spec": {"nodeSelektor": null}}}));
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
}

/// Scales to five Kvasir nodes on three Kubernetes nodes.
fn check_too_few_kube_nodes(kvc: &Kvc<'_>) {
    kvc.scenario.kubectl(&["scale", &format!("kvc/{}", kvc.name), "--replicas=5"]);
    kvc.wait_for_message("Progressing", "spec.topology.allowMultipleNodesPerWorker");
    kvc.change(&json!({"topology": {"allowMultipleNodesPerWorker": true}}));
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT * 2);
    assert_eq!(kvc.object()["status"]["readyNodes"], 5);
}

/// The disruption budget allows only one pod to be evicted from a shared Kubernetes node. The drain
/// command in the condition's message must evict the rest.
fn check_draining_shared_kube_node(kvc: &Kvc<'_>) {
    let pods_on = |kube_node: &str| {
        let pods = kvc.pods();
        pods.values().filter(|pod| pod["spec"]["nodeName"] == kube_node).count()
    };
    let kube_nodes = kubectl(&["get", "nodes", "-o", "name"]).out;
    let kube_nodes = kube_nodes.lines().filter_map(|line| line.strip_prefix("node/"));
    let shared = kube_nodes.map(str::to_string).find(|kube_node| pods_on(kube_node) > 1);
    let shared = shared.expect("five nodes on three Kubernetes nodes");
    let selector = format!("--pod-selector=kvasir.dev/cluster={}", kvc.name);
    let drain = ["drain", &shared, &selector, "--delete-emptydir-data", "--timeout=30s"];
    assert!(!try_kubectl(&drain, "").ok, "the budget counts nodes, not replicas");
    let command = format!("kubectl drain {shared}");
    let message = kvc.wait_for_message("Progressing", &command);
    let offset = message.find(&command).expect("just found");
    let args = message[offset..].split([';', '\n']).next().unwrap_or_default();
    let args: Vec<&str> = args.split_whitespace().skip(1).collect();
    kubectl(&[&args[..], &["--timeout=120s"]].concat());
    wait_until("no node runs there", READY_TIMEOUT, || match pods_on(&shared) {
        0 => Ok(()),
        count => Err(format!("{count} pods")),
    });
    let available = kvc.condition("Available").unwrap_or_default();
    assert_eq!(available["status"], "True", "no key has two replicas there: {available}");
    kubectl(&["uncordon", &shared]);
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
}

/// A Helm upgrade keeps a node count set outside Helm, and a storage size that the values omit.
fn check_helm_keeps_scaled_size(scenario: &Scenario) {
    let chart = repo_root().join("charts/kvasir-cluster");
    let chart = chart.to_str().expect("a path in UTF-8");
    let apply = |spec: Value| {
        let spec = format!("spec={spec}");
        let args = ["upgrade", "--install", "scaled", chart, "-n", &scenario.namespace];
        helm(&[&args[..], &["--set-json", &spec]].concat());
        scenario.get("kvc", "scaled").expect("it was applied")["spec"].clone()
    };
    // The cluster is paused because only the resource matters here.
    let first = apply(json!({"nodes": 3, "paused": true, "storage": {"size": "1Gi"}}));
    assert_eq!((&first["nodes"], &first["storage"]["size"]), (&json!(3), &json!("1Gi")));
    scenario.kubectl(&["scale", "kvc/scaled", "--replicas=4"]);
    let image = "localhost/kvasir:other";
    let second = apply(json!({"nodes": 3, "paused": true, "image": image}));
    assert_eq!((&second["nodes"], &second["image"]), (&json!(4), &json!(image)));
    assert_eq!(second["storage"]["size"], "1Gi");
    helm(&["uninstall", "scaled", "-n", &scenario.namespace, "--wait"]);
}

/// A rollback keeps a node count set outside Helm, and so does an upgrade whose values drop it.
/// Without server-side apply, Helm patches as Helm 3 does.
fn check_helm_rollback_keeps_scaled_size(scenario: &Scenario, server_side: bool) {
    let chart = repo_root().join("charts/kvasir-cluster");
    let chart = chart.to_str().expect("a path in UTF-8");
    let mode = format!("--server-side={server_side}");
    let run = |args: &[&str]| {
        helm(&[args, &["-n", &scenario.namespace, &mode]].concat());
        let spec = &scenario.get("kvc", "rolled").expect("it was applied")["spec"];
        (spec["nodes"].clone(), spec["image"] == "wrong")
    };
    let apply = |values: &str| {
        run(&["upgrade", "--install", "rolled", chart, "--set=spec.paused=true", "--set", values])
    };
    let uninstall = || helm(&["uninstall", "rolled", "-n", &scenario.namespace, "--wait"]);
    for values in ["keep=false", "spec.nodes=3"] {
        assert_eq!(apply(values), (json!(3), false));
        scenario.kubectl(&["scale", "kvc/rolled", "--replicas=6"]);
        assert_eq!(apply(&format!("{values},spec.image=wrong")), (json!(6), true));
        assert_eq!(run(&["rollback", "rolled"]), (json!(6), false));
        uninstall();
    }
    assert_eq!(apply("spec.nodes=5"), (json!(5), false));
    assert_eq!(apply("spec.image=wrong"), (json!(5), true));
    assert_eq!(run(&["rollback", "rolled"]), (json!(5), false));
    uninstall();
}

/// The API server lets only those change an object's owner who may delete it, as OpenShift's does.
fn check_retention_changes_owners(kvc: &Kvc<'_>) {
    let selector = format!("kvasir.dev/cluster={}", kvc.name);
    for (policy, owned) in [("Delete", true), ("Retain", false)] {
        kvc.change(&json!({"storage": {"retention": {"whenDeleted": policy}}}));
        wait_until(&format!("the owners follow {policy}"), CONDITION_TIMEOUT, || {
            let objects = kvc.scenario.list("pvc,secret", &selector);
            assert!(objects.iter().any(|object| object["kind"] == "Secret"));
            let mut all = objects.iter().map(|object| &object["metadata"]);
            let wrong = all.find(|metadata| metadata["ownerReferences"].is_array() != owned);
            wrong.map_or(Ok(()), |metadata| Err(metadata.to_string()))
        });
    }
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn blocked_changes_report_a_working_remedy() {
    let scenario = Scenario::new("kvasir-obstacles");
    install_operator(&scenario, &[]);
    check_helm_keeps_scaled_size(&scenario);
    check_helm_rollback_keeps_scaled_size(&scenario, true);
    check_helm_rollback_keeps_scaled_size(&scenario, false);
    let mut manifest = Kvc::manifest("ring");
    // The API server drops `readOnly: false` and normalizes `1024Mi`. The operator must not mistake
    // either for drift and reapply the template.
    manifest["spec"]["podTemplate"] = json!({"spec": {
        "containers": [{"name": "kvasir", "volumeMounts": [
            {"name": "scratch", "mountPath": "/scratch", "readOnly": false},
        ]}],
        "volumes": [{"name": "scratch", "emptyDir": {"sizeLimit": "1024Mi"}}],
    }});
    scenario.kubectl(&["create", "quota", "cpu", "--hard=limits.cpu=4"]);
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_for_message("Progressing", "must specify limits.cpu");
    scenario.kubectl(&["delete", "quota", "cpu"]);
    kvc.wait_ready(READY_TIMEOUT);
    check_retention_changes_owners(&kvc);
    check_restart_keeps_availability(&kvc);
    check_unknown_field_does_not_block_replacement(&kvc);
    check_too_few_kube_nodes(&kvc);
    check_draining_shared_kube_node(&kvc);
    scenario.kubectl(&["delete", "kvc", "ring", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
