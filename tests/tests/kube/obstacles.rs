//! What stands in the way of a change on a real Kubernetes: too few workers, a field that does not exist, a worker
//! that two nodes share, an autoscaler beside helm. Each is named in a condition, with what helps, and holds nothing
//! else up.

use std::time::{Duration, Instant};

use kvasir_tests::kube::{
    Kvc, Scenario, helm, install_operator, kubectl, top, try_kubectl, uninstall_operator, until,
};
use serde_json::{Value, json};

/// Longest wait for a whole cluster to be well again.
const WELL: Duration = Duration::from_secs(240);
/// Longest wait until a condition says what is so.
const TOLD: Duration = Duration::from_secs(90);

/// Waits until a condition says something, whatever the operator does meanwhile; its message.
fn until_told(kvc: &Kvc<'_>, kind: &str, words: &str) -> String {
    until(&format!("{kind} says `{words}`"), TOLD, || {
        let condition = kvc.condition(kind).unwrap_or_default();
        let message = condition["message"].as_str().unwrap_or_default();
        if message.contains(words) { Ok(message.to_string()) } else { Err(condition.to_string()) }
    })
}

/// The first pod that was asked is as good as any other: while it starts anew nothing is called unavailable.
fn a_restart_is_no_outage(kvc: &Kvc<'_>) {
    let pod = format!("{}-default-0", kvc.name);
    kvc.scenario.kubectl(&["delete", "pod", &pod, "--wait=false"]);
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(30) {
        let available = kvc.condition("Available").unwrap_or_default();
        assert_eq!(available["status"], "True", "{available}");
        std::thread::sleep(Duration::from_millis(200));
    }
    kvc.wait_ready(WELL);
    for reason in ["DataMissing", "QuorumMissing"] {
        assert_eq!(kvc.events(reason), Vec::<String>::new());
    }
}

/// A lost volume is replaced while the API server refuses the StatefulSet.
fn a_field_that_does_not_exist_holds_nothing_up(kvc: &Kvc<'_>) {
    let before = kvc.object()["status"]["nodeStatuses"].clone();
    kvc.change(&json!({"podTemplate": {"spec": {"nodeSelektor": {"disk": "ssd"}}}}));
    let pod = format!("{}-default-1", kvc.name);
    kvc.scenario.kubectl(&["delete", "pvc", &format!("data-{pod}"), "--wait=false"]);
    kvc.scenario.kubectl(&["delete", "pod", &pod]);
    until_told(kvc, "Valid", "spec.podTemplate.spec.nodeSelektor");
    let node = |rows: &Value| {
        let mut rows = rows.as_array().into_iter().flatten();
        let row = rows.find(|row| row["pod"] == pod.as_str() && row["state"] == "Up");
        row.map(|row| row["nodeID"].clone())
    };
    until("another node has the place of the lost one", WELL, || {
        let status = kvc.object()["status"].clone();
        let now = node(&status["nodeStatuses"]);
        let replaced = now.is_some() && now != node(&before) && status["ring"]["members"] == 3;
        if replaced { Ok(()) } else { Err(status.to_string()) }
    });
    kvc.change(&json!({"podTemplate": {"spec": {"nodeSelektor": null}}}));
    kvc.until_condition("Ready", "True", WELL);
}

/// Five nodes on three workers.
fn more_nodes_than_workers(kvc: &Kvc<'_>) {
    kvc.scenario.kubectl(&["scale", &format!("kvc/{}", kvc.name), "--replicas=5"]);
    until_told(kvc, "Progressing", "spec.topology.allowMultipleNodesPerWorker");
    kvc.change(&json!({"topology": {"allowMultipleNodesPerWorker": true}}));
    kvc.until_condition("Ready", "True", WELL * 2);
    assert_eq!(kvc.object()["status"]["readyNodes"], 5);
}

/// The disruption budget lets one node of a worker go and no second one; the command that the condition names does.
fn a_worker_that_nodes_share_is_drained(kvc: &Kvc<'_>) {
    let on = |worker: &str| {
        let pods = kvc.pods();
        pods.values().filter(|pod| pod["spec"]["nodeName"] == worker).count()
    };
    let workers = kubectl(&["get", "nodes", "-o", "name"]).out;
    let workers = workers.lines().filter_map(|line| line.strip_prefix("node/"));
    let shared = workers.map(str::to_string).find(|worker| on(worker) > 1);
    let shared = shared.expect("five nodes on three workers");
    let selector = format!("--pod-selector=kvasir.dev/cluster={}", kvc.name);
    let drain = ["drain", &shared, &selector, "--delete-emptydir-data", "--timeout=30s"];
    assert!(!try_kubectl(&drain, "").ok, "the budget counts nodes, not copies");
    let command = format!("kubectl drain {shared}");
    let told = until_told(kvc, "Progressing", &command);
    let at = told.find(&command).expect("just found");
    let words = told[at..].split([';', '\n']).next().unwrap_or_default();
    let words: Vec<&str> = words.split_whitespace().skip(1).collect();
    kubectl(&[&words[..], &["--timeout=120s"]].concat());
    until("no node runs there", WELL, || match on(&shared) {
        0 => Ok(()),
        count => Err(format!("{count} pods")),
    });
    let available = kvc.condition("Available").unwrap_or_default();
    assert_eq!(available["status"], "True", "no key has two copies there: {available}");
    kubectl(&["uncordon", &shared]);
    kvc.until_condition("Ready", "True", WELL);
}

/// An upgrade by the same values keeps the number of nodes that somebody else set, and the size that it leaves out.
fn helm_keeps_what_was_scaled(scenario: &Scenario) {
    let chart = top().join("charts/kvasir-cluster");
    let chart = chart.to_str().expect("a path in UTF-8");
    let apply = |spec: Value| {
        let spec = format!("spec={spec}");
        let words = ["upgrade", "--install", "scaled", chart, "-n", &scenario.namespace];
        helm(&[&words[..], &["--set-json", &spec]].concat());
        scenario.get("kvc", "scaled").expect("it was applied")["spec"].clone()
    };
    // Nothing runs: it is about the resource alone.
    let first = apply(json!({"nodes": 3, "paused": true, "storage": {"size": "1Gi"}}));
    assert_eq!((&first["nodes"], &first["storage"]["size"]), (&json!(3), &json!("1Gi")));
    scenario.kubectl(&["scale", "kvc/scaled", "--replicas=4"]);
    let image = "localhost/kvasir:other";
    let second = apply(json!({"nodes": 3, "paused": true, "image": image}));
    assert_eq!((&second["nodes"], &second["image"]), (&json!(4), &json!(image)));
    assert_eq!(second["storage"]["size"], "1Gi");
    helm(&["uninstall", "scaled", "-n", &scenario.namespace, "--wait"]);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn what_stands_in_the_way_is_named_and_what_helps_helps() {
    let scenario = Scenario::new("kvasir-obstacles");
    install_operator(&scenario, &[]);
    helm_keeps_what_was_scaled(&scenario);
    let mut manifest = Kvc::manifest("ring");
    // The API server leaves the first value out and writes the second in another way: no reason to apply it again.
    manifest["spec"]["podTemplate"] = json!({"spec": {
        "containers": [{"name": "kvasir", "volumeMounts": [
            {"name": "scratch", "mountPath": "/scratch", "readOnly": false},
        ]}],
        "volumes": [{"name": "scratch", "emptyDir": {"sizeLimit": "1024Mi"}}],
    }});
    scenario.kubectl(&["create", "quota", "cpu", "--hard=limits.cpu=4"]);
    let kvc = Kvc::apply(&scenario, &manifest);
    until_told(&kvc, "Progressing", "must specify limits.cpu");
    scenario.kubectl(&["delete", "quota", "cpu"]);
    kvc.wait_ready(WELL);
    a_restart_is_no_outage(&kvc);
    a_field_that_does_not_exist_holds_nothing_up(&kvc);
    more_nodes_than_workers(&kvc);
    a_worker_that_nodes_share_is_drained(&kvc);
    scenario.kubectl(&["delete", "kvc", "ring", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
