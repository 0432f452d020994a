//! A cluster's full lifecycle on a real Kubernetes, under a load on 10,000 keys whose history is
//! checked for consistency.
//!
//! After a Helm install, the operator is killed, a pod is deleted, a Kubernetes node is drained and
//! one loses power, a configuration change rolls out, two nodes join and leave, and a volume is
//! lost. Finally, the cluster is uninstalled and then reinstalled on its old volumes.

use std::time::{Duration, Instant};

use kvasir_admin_api::RepairStatus;
use kvasir_core::ring::{OperationKind, OperationState};
use kvasir_tests::kube::{
    Document, DocumentWatcher, Kvc, LoadPod, OPERATOR, OperationWatcher, PortForward, Scenario,
    install_operator, kill_kube_node, kubectl, replicas_agree, start_kube_node, try_kubectl,
    uninstall_operator, wait_until,
};
use serde_json::{Value, json};

/// The longest wait for the cluster to become healthy again.
const READY_TIMEOUT: Duration = Duration::from_secs(240);
/// The longest wait for data to move to its new owners.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(300);

fn kube_node_of(pod: &Value) -> String {
    pod["spec"]["nodeName"].as_str().unwrap_or_default().to_string()
}

/// Returns a pod on a different Kubernetes node than the load, and that node's name.
fn pod_away_from_load(kvc: &Kvc<'_>, load: &LoadPod<'_>) -> (String, String) {
    let load_kube_node = load.kube_node();
    let pods = kvc.pods();
    let found = pods.iter().find(|(_, pod)| kube_node_of(pod) != load_kube_node);
    let (name, pod) = found.expect("three Kubernetes nodes and one load pod");
    (name.clone(), kube_node_of(pod))
}

fn check_printer_columns(kvc: &Kvc<'_>) {
    let table = kvc.scenario.kubectl(&["get", "kvc", &kvc.name]).out;
    let mut lines = table.lines().map(|l| l.split_whitespace().collect::<Vec<_>>());
    let header = lines.next().expect("a head");
    for column in ["NAME", "NODES", "READY", "AVAILABLE", "PROGRESSING", "DEGRADED", "AGE"] {
        assert!(header.contains(&column), "no column {column}: {table}");
    }
    let row = lines.next().expect("a row");
    assert_eq!(row[..6], [&kvc.name, "3", "3", "True", "False", "False"], "{table}");
}

fn kill_operator(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let before = kvc.pod_uids();
    let selector = format!("app.kubernetes.io/name={OPERATOR}");
    kvc.scenario.kubectl(&["delete", "pod", "-l", &selector, "--grace-period=0", "--force"]);
    load.wait_for_progress(300);
    kvc.scenario.kubectl(&[
        "rollout",
        "status",
        &format!("deployment/{OPERATOR}"),
        "--timeout=90s",
    ]);
    kvc.assert_no_restarts(&before, Duration::from_secs(5));
}

fn delete_pod(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (pod, _) = pod_away_from_load(kvc, load);
    let before = kvc.pod_uids();
    kvc.scenario.kubectl(&["delete", "pod", &pod]);
    load.wait_for_progress(300);
    wait_until("the pod is replaced", READY_TIMEOUT, || {
        let now = kvc.pod_uids();
        if now.get(&pod).is_some_and(|uid| uid != &before[&pod]) {
            Ok(())
        } else {
            Err(format!("{now:?}"))
        }
    });
    kvc.scenario.wait_until_ready(&pod, READY_TIMEOUT);
    kvc.wait_ready(READY_TIMEOUT);
    let now = kvc.pod_uids();
    assert!(now.iter().all(|(name, uid)| *name == pod || *uid == before[name]), "others restarted");
    wait_for_repairs(kvc);
}

/// Waits until the nodes that were down have been repaired. The test's next fault could otherwise
/// interrupt a repair, which is retried only minutes later.
fn wait_for_repairs(kvc: &Kvc<'_>) {
    wait_until("all returned nodes are repaired", READY_TIMEOUT, || {
        let status = kvc.object()["status"].clone();
        let rows = status["nodeStatuses"].as_array().cloned().unwrap_or_default();
        let away = rows.iter().any(|row| row.get("awaySince").is_some());
        if away || status["operation"].is_object() { Err(status.to_string()) } else { Ok(()) }
    });
}

fn drain_kube_node(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (pod, kube_node) = pod_away_from_load(kvc, load);
    let selector = format!("--pod-selector=kvasir.dev/cluster={}", kvc.name);
    kubectl(&["drain", &kube_node, &selector, "--delete-emptydir-data", "--timeout=120s"]);
    load.wait_for_progress(300);
    // The disruption budget is used up, so a second Kubernetes node cannot be drained.
    let pods = kvc.pods();
    let second = pods.values().map(kube_node_of).find(|w| *w != kube_node && !w.is_empty());
    let second = second.expect("another Kubernetes node");
    let refused = try_kubectl(&["drain", &second, &selector, "--timeout=8s"], "");
    kubectl(&["uncordon", &second]);
    assert!(!refused.ok && refused.err.contains("disruption budget"), "{refused:?}");
    kubectl(&["uncordon", &kube_node]);
    kvc.scenario.wait_until_ready(&pod, READY_TIMEOUT);
    kvc.wait_ready(READY_TIMEOUT);
    wait_for_repairs(kvc);
}

fn survive_kube_node_kill(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (pod, kube_node) = pod_away_from_load(kvc, load);
    let node = node_id_of(kvc, &pod);
    let watcher = OperationWatcher::watch(kvc);
    kill_kube_node(&kube_node);
    let degraded = kvc.wait_for_condition("Degraded", "True", Duration::from_secs(90));
    println!("while {kube_node} is dead: {} {}", degraded["reason"], degraded["message"]);
    load.wait_for_progress(300);
    start_kube_node(&kube_node);
    kvc.scenario.wait_until_ready(&pod, READY_TIMEOUT);
    kvc.wait_ready(READY_TIMEOUT);
    // The node was down for longer than `afterAwaySeconds`, so all its partitions are repaired.
    let repair = wait_until("the node's repair starts", READY_TIMEOUT, || {
        let observed =
            watcher.of_type("Repair").into_iter().find(|repair| repair["nodeID"] == node);
        observed.ok_or_else(|| kvc.object()["status"].to_string())
    });
    let fragment = format!("of pod {pod} ");
    wait_until("an event reports the repair", READY_TIMEOUT, || {
        let events = kvc.events("RepairBegan");
        if events.iter().any(|event| event.contains(&fragment)) {
            Ok(())
        } else {
            Err(events.join("; "))
        }
    });
    check_repair_scope(kvc, &pod, &repair["id"]);
}

fn node_id_of(kvc: &Kvc<'_>, pod: &str) -> Value {
    let rows = kvc.object()["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
    rows.iter().find(|row| row["pod"] == pod).expect("its row")["nodeID"].clone()
}

/// Checks that the node in `pod` compares each of its partitions with every other owner, and that
/// no other node runs the repair.
fn check_repair_scope(kvc: &Kvc<'_>, pod: &str, repair_id: &Value) {
    let id = repair_id.as_str().expect("an id");
    let namespace = &kvc.scenario.namespace;
    let repair_status = |pod: &str| -> RepairStatus {
        let output =
            PortForward::to(namespace, &format!("pod/{pod}"), 9098).curl("/v1/repair", &[]);
        serde_json::from_str(&output.out).unwrap_or_else(|error| panic!("{error}: {output:?}"))
    };
    let done = wait_until("it compared everything", READY_TIMEOUT, || {
        let status = repair_status(pod);
        let is_over = status.operation.as_deref() == Some(id) && !status.running;
        if is_over { Ok(status) } else { Err(format!("{status:?}")) }
    });
    let document = Document::fetch(namespace, pod);
    let node = document.operations[id].operation.node.expect("it names the node");
    let owners = document.owners();
    let pairs: usize =
        owners.iter().filter(|owners| owners.contains(&node)).map(|owners| owners.len() - 1).sum();
    let total = done.comparisons_total;
    println!("{total} pairs of replicas are compared for {} partitions", document.owned(node));
    assert_eq!((total as usize, done.comparisons_skipped), (pairs, 0), "{done:?}");
    for other in kvc.pods().keys().filter(|other| *other != pod) {
        assert_ne!(
            repair_status(other).operation.as_deref(),
            Some(id),
            "{other} also ran the repair"
        );
    }
}

fn roll_out_change(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let before = kvc.pod_uids();
    kvc.change(&json!({
        "config": {"log": {"filter": "info,kvasir::peer=debug"}},
        "topology": {"allowMultipleNodesPerWorker": true},
        "storage": {"retention": {"whenScaled": "Delete"}},
    }));
    wait_until("every pod is replaced", READY_TIMEOUT, || {
        let out_of_service = kvc.out_of_service();
        assert!(out_of_service.len() <= 1, "more than one node at a time: {out_of_service:?}");
        let now = kvc.pod_uids();
        let all_replaced =
            now.len() == 3 && now.iter().all(|(name, uid)| before.get(name) != Some(uid));
        if all_replaced { Ok(()) } else { Err(format!("{now:?}")) }
    });
    kvc.wait_ready(READY_TIMEOUT);
    load.wait_for_progress(100);
}

/// Scales the cluster to `nodes` nodes and checks the resulting moves.
fn scale_to(kvc: &Kvc<'_>, load: &LoadPod<'_>, documents: &DocumentWatcher, nodes: usize) {
    let (start, baseline, watcher) =
        (Instant::now(), load.recent_latency(), OperationWatcher::watch(kvc));
    let failed = load.failed();
    let before = documents.snapshot().into_keys().next_back().expect("a document was observed");
    let target = format!("kvc/{}", kvc.name);
    kvc.scenario.kubectl(&["scale", &target, &format!("--replicas={nodes}")]);
    let mut peak = baseline;
    wait_until(&format!("{nodes} nodes have their share"), REBALANCE_TIMEOUT, || {
        peak = peak.max(load.recent_latency());
        let object = kvc.object();
        let rows = object["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
        let owners = rows.iter().filter(|row| row["partitions"].as_u64() > Some(0)).count();
        let pods = kvc.pods().len();
        if owners == nodes && rows.len() == nodes && pods == nodes {
            Ok(())
        } else {
            Err(format!("{pods} pods: {}", object["status"]))
        }
    });
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
    let seconds = start.elapsed().as_secs();
    println!(
        "{nodes} nodes after {seconds} s; p99 {} ms before, {} ms then",
        baseline.p99, peak.p99
    );
    check_move_progress_reported(kvc, &watcher, if nodes > 3 { "Join" } else { "Leave" });
    check_moves_are_minimal(documents, before);
    load.wait_for_progress(300);
    load.assert_no_failure_since(failed, "requests failed meanwhile");
}

/// Checks that the status showed increasing progress for the moves, and that events reported them.
fn check_move_progress_reported(kvc: &Kvc<'_>, watcher: &OperationWatcher, kind: &str) {
    let operations = watcher.moves(kind);
    assert!(!operations.is_empty(), "the status shows progress");
    for samples in &operations {
        let series = |name: &str| -> Vec<u64> {
            samples.iter().map(|o| o[name].as_u64().unwrap_or_default()).collect()
        };
        let (done, bytes) = (series("movesDone"), series("movedBytes"));
        println!("{}: copies {done:?}, bytes {bytes:?}", samples[0]["id"]);
        assert!(done.is_sorted() && bytes.is_sorted(), "{done:?} {bytes:?}");
        assert!(bytes.first() < bytes.last(), "it grows: {bytes:?}");
        let id = samples[0]["id"].as_str().expect("an id");
        for phase in ["Began", "Progress", "Ended"] {
            let events = kvc.events(&format!("{kind}{phase}"));
            let matching =
                events.iter().filter(|matching| matching.contains(id)).collect::<Vec<_>>();
            let moved = phase == "Began"
                || matching.iter().any(|matching| matching.contains(" replicas moved, "));
            assert!(!matching.is_empty() && moved, "{kind}{phase} of {id}: {events:?}");
        }
    }
}

/// Checks that the operations after `since_epoch` moved little more than the minimum: the share of
/// the nodes that joined, plus all replicas of those that left.
fn check_moves_are_minimal(documents: &DocumentWatcher, since_epoch: u64) {
    let observed = documents.snapshot();
    let newest = observed.values().next_back().expect("a document was observed");
    let first = observed.range(..=since_epoch).next_back().expect("a document was observed").1;
    let mut moved = 0;
    for record in newest.operations.values().filter(|record| record.started > since_epoch) {
        let OperationState::Finished(summary) = &record.state else { continue };
        let kind = record.operation.kind;
        println!("{kind:?}: {} replicas moved, {} bytes", summary.moved, summary.bytes);
        assert!(matches!(kind, OperationKind::Join | OperationKind::Leave), "unexpected operation");
        moved += summary.moved as usize;
    }
    let joined = newest.members.keys().filter(|id| !first.members.contains_key(id)).count();
    let replicas = first.owners().iter().map(|owners| owners.len()).sum::<usize>();
    let left = first.members.keys().filter(|id| !newest.members.contains_key(id));
    let released = left.map(|id| first.owned(*id)).sum::<usize>();
    let optimum = (replicas * joined).div_ceil(newest.members.len()) + released;
    println!("{moved} replicas moved in all, of {optimum} that had to");
    assert!(moved > 0 && moved * 100 <= optimum * 105, "more than 1.05 of the optimum");
}

/// Deletes a volume and waits for a new node to replace the one that was stored on it.
fn replace_lost_volume(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let start = Instant::now();
    let (pod, _) = pod_away_from_load(kvc, load);
    let claim = format!("data-{pod}");
    let rows = || kvc.object()["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
    let node = node_id_of(kvc, &pod);
    kvc.scenario.kubectl(&["delete", "pvc", &claim, "--wait=false"]);
    kvc.scenario.kubectl(&["delete", "pod", &pod]);
    wait_until("another node has its place", REBALANCE_TIMEOUT, || {
        let rows = rows();
        let old = rows.iter().any(|row| row["nodeID"] == node);
        let new = rows.iter().find(|row| row["pod"] == pod.as_str());
        let owns = new.is_some_and(|new| new["partitions"].as_u64() > Some(0));
        if owns && !old { Ok(()) } else { Err(kvc.object()["status"].to_string()) }
    });
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
    println!("replaced in {} s", start.elapsed().as_secs());
    load.wait_for_progress(300);
}

/// Checks which objects remain in the namespace after the release and the cluster are deleted.
fn check_only_retained_objects_remain(scenario: &Scenario) {
    let kinds = "statefulset,deployment,service,configmap,secret,poddisruptionbudget,networkpolicy,\
                 role,rolebinding,serviceaccount,lease";
    let ours = |o: &Value| {
        let name = o["metadata"]["name"].as_str().unwrap_or_default();
        !matches!(name, "kube-root-ca.crt" | "default")
    };
    wait_until("only the volumes and their admin token are left", Duration::from_secs(120), || {
        let list = scenario.kubectl(&["get", kinds, "-o", "json"]).json();
        let left: Vec<String> = list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|o| ours(o))
            .map(|o| format!("{} {}", o["kind"], o["metadata"]["name"]))
            .collect();
        let pods = scenario.list("pod", "kvasir.dev/cluster").len();
        if left == [r#""Secret" "demo-admin""#] && pods == 0 {
            Ok(())
        } else {
            Err(format!("{left:?}, {pods} pods"))
        }
    });
    assert_eq!(scenario.list("pvc", "").len(), 3, "the volumes stay");
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn lifecycle_keeps_all_keys_through_failures_scaling_and_reinstall() {
    let start = Instant::now();
    let step = |message: &str| println!("{:>4}s  {message}", start.elapsed().as_secs());
    let scenario = Scenario::new("kvasir-story");
    install_operator(&scenario, &[]);
    step("the operator is installed");
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["repair"] = json!({"afterAwaySeconds": 1});
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_ready(READY_TIMEOUT);
    check_printer_columns(&kvc);
    let cluster_id = kvc.object()["status"]["clusterID"].clone();
    step("the cluster is formed");

    let service = format!("demo.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, 10_000, &["--strict"]);
    step("10,000 keys are written");
    kill_operator(&kvc, &load);
    step("the operator died");
    delete_pod(&kvc, &load);
    step("a pod was deleted");
    drain_kube_node(&kvc, &load);
    step("a Kubernetes node was drained");
    survive_kube_node_kill(&kvc, &load);
    step("a Kubernetes node was killed");
    roll_out_change(&kvc, &load);
    step("a change rolled");
    let documents = DocumentWatcher::watch(&scenario.namespace, "demo-default-0");
    scale_to(&kvc, &load, &documents, 5);
    step("two nodes came");
    scale_to(&kvc, &load, &documents, 3);
    documents.finish_and_check();
    step("two nodes left");
    replace_lost_volume(&kvc, &load);
    step("a lost volume was replaced");
    load.check_history();
    step("the history is good");
    let pods = kvc.pods();
    let pods: Vec<&str> = pods.keys().map(String::as_str).collect();
    replicas_agree(&scenario, &pods, "demo-admin", 10_000, 3);
    step("the replicas are equal");

    scenario.kubectl(&["delete", "kvc", "demo", "--timeout=120s"]);
    uninstall_operator(&scenario);
    check_only_retained_objects_remain(&scenario);
    step("uninstalled");
    install_operator(&scenario, &[]);
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["topology"] = json!({"allowMultipleNodesPerWorker": true});
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_ready(READY_TIMEOUT);
    assert_eq!(kvc.object()["status"]["clusterID"], cluster_id, "the cluster ID is unchanged");
    load.check_history();
    step("installed again: all data is there");
    scenario.kubectl(&["delete", "kvc", "demo", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
