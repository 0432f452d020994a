//! The whole story on a real Kubernetes: installed by helm, applied, loaded with 10,000 keys by a client pod
//! whose history is judged, while the operator dies, a pod is deleted, a worker is drained, a worker loses its
//! power, a change of the configuration rolls, two nodes come and leave and a volume is lost; uninstalled down to the
//! volumes and installed on them again.

use std::time::{Duration, Instant};

use kvasir_core::admin_api::RepairStatus;
use kvasir_core::ring::{OperationKind, OperationState};
use kvasir_tests::kube::{
    Document, Documents, Forward, Journal, Kvc, LoadPod, OPERATOR, Scenario, install_operator,
    kill_worker, kubectl, replicas_agree, start_worker, try_kubectl, uninstall_operator, until,
};
use serde_json::{Value, json};

/// Longest wait for a whole cluster to be well again.
const WELL: Duration = Duration::from_secs(240);
/// Longest wait for data to be where it should be.
const SCALED: Duration = Duration::from_secs(300);

fn worker_of(pod: &Value) -> String {
    pod["spec"]["nodeName"].as_str().unwrap_or_default().to_string()
}

/// A pod that does not share its worker with the load.
fn pod_apart(kvc: &Kvc<'_>, load: &LoadPod<'_>) -> (String, String) {
    let other = load.worker();
    let pods = kvc.pods();
    let found = pods.iter().find(|(_, pod)| worker_of(pod) != other);
    let (name, pod) = found.expect("three workers and one load pod");
    (name.clone(), worker_of(pod))
}

fn columns(kvc: &Kvc<'_>) {
    let table = kvc.scenario.kubectl(&["get", "kvc", &kvc.name]).out;
    let mut lines = table.lines().map(|l| l.split_whitespace().collect::<Vec<_>>());
    let head = lines.next().expect("a head");
    for column in ["NAME", "NODES", "READY", "AVAILABLE", "PROGRESSING", "DEGRADED", "AGE"] {
        assert!(head.contains(&column), "no column {column}: {table}");
    }
    let row = lines.next().expect("a row");
    assert_eq!(row[..6], [&kvc.name, "3", "3", "True", "False", "False"], "{table}");
}

fn the_operator_dies(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let before = kvc.identities();
    let selector = format!("app.kubernetes.io/name={OPERATOR}");
    kvc.scenario.kubectl(&["delete", "pod", "-l", &selector, "--grace-period=0", "--force"]);
    load.goes_on(300);
    kvc.scenario.kubectl(&[
        "rollout",
        "status",
        &format!("deployment/{OPERATOR}"),
        "--timeout=90s",
    ]);
    kvc.stays(&before, Duration::from_secs(5));
}

fn a_pod_is_deleted(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (pod, _) = pod_apart(kvc, load);
    let before = kvc.identities();
    kvc.scenario.kubectl(&["delete", "pod", &pod]);
    load.goes_on(300);
    until("the pod is made anew", WELL, || {
        let now = kvc.identities();
        if now.get(&pod).is_some_and(|uid| uid != &before[&pod]) {
            Ok(())
        } else {
            Err(format!("{now:?}"))
        }
    });
    kvc.scenario.until_ready(&pod, WELL);
    kvc.wait_ready(WELL);
    let now = kvc.identities();
    assert!(now.iter().all(|(name, uid)| *name == pod || *uid == before[name]), "others restarted");
    all_that_was_away_is_compared(kvc);
}

/// Waits for the repair of a node that was away: one that is broken off is asked for again minutes later only.
fn all_that_was_away_is_compared(kvc: &Kvc<'_>) {
    until("all that was away is compared", WELL, || {
        let status = kvc.object()["status"].clone();
        let rows = status["nodeStatuses"].as_array().cloned().unwrap_or_default();
        let away = rows.iter().any(|row| row.get("awaySince").is_some());
        if away || status["operation"].is_object() { Err(status.to_string()) } else { Ok(()) }
    });
}

fn a_worker_is_drained(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (pod, worker) = pod_apart(kvc, load);
    let selector = format!("--pod-selector=kvasir.dev/cluster={}", kvc.name);
    kubectl(&["drain", &worker, &selector, "--delete-emptydir-data", "--timeout=120s"]);
    load.goes_on(300);
    // The budget of the cluster is spent: a second worker cannot be drained.
    let pods = kvc.pods();
    let second = pods.values().map(worker_of).find(|w| *w != worker && !w.is_empty());
    let second = second.expect("another worker");
    let refused = try_kubectl(&["drain", &second, &selector, "--timeout=8s"], "");
    kubectl(&["uncordon", &second]);
    assert!(!refused.ok && refused.err.contains("disruption budget"), "{refused:?}");
    kubectl(&["uncordon", &worker]);
    kvc.scenario.until_ready(&pod, WELL);
    kvc.wait_ready(WELL);
    all_that_was_away_is_compared(kvc);
}

fn a_worker_is_killed(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (pod, worker) = pod_apart(kvc, load);
    let node = node_of(kvc, &pod);
    let journal = Journal::watch(kvc);
    kill_worker(&worker);
    let degraded = kvc.until_condition("Degraded", "True", Duration::from_secs(90));
    println!("while {worker} is dead: {} {}", degraded["reason"], degraded["message"]);
    load.goes_on(300);
    start_worker(&worker);
    kvc.scenario.until_ready(&pod, WELL);
    kvc.wait_ready(WELL);
    // It was away for longer than the spec allows: all that it has is compared.
    let repair = until("what the node has is compared", WELL, || {
        let seen = journal.of("Repair").into_iter().find(|repair| repair["nodeID"] == node);
        seen.ok_or_else(|| kvc.object()["status"].to_string())
    });
    let words = format!("of pod {pod} ");
    until("an event says so", WELL, || {
        let events = kvc.events("RepairBegan");
        if events.iter().any(|said| said.contains(&words)) {
            Ok(())
        } else {
            Err(events.join("; "))
        }
    });
    exactly_its_partitions_are_compared(kvc, &pod, &repair["id"]);
}

/// The identity of the node in a pod.
fn node_of(kvc: &Kvc<'_>, pod: &str) -> Value {
    let rows = kvc.object()["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
    rows.iter().find(|row| row["pod"] == pod).expect("its row")["nodeID"].clone()
}

/// The node compares every partition that it owns with each of its other owners, and nobody else is asked to.
fn exactly_its_partitions_are_compared(kvc: &Kvc<'_>, pod: &str, repair: &Value) {
    let id = repair.as_str().expect("an id");
    let namespace = &kvc.scenario.namespace;
    let of_pod = |pod: &str| -> RepairStatus {
        let said = Forward::to(namespace, &format!("pod/{pod}"), 9098).curl("/v1/repair", &[]);
        serde_json::from_str(&said.out).unwrap_or_else(|error| panic!("{error}: {said:?}"))
    };
    let done = until("it compared everything", WELL, || {
        let told = of_pod(pod);
        let is_over = told.operation.as_deref() == Some(id) && !told.running;
        if is_over { Ok(told) } else { Err(format!("{told:?}")) }
    });
    let document = Document::of(namespace, pod);
    let node = document.operations[id].operation.node.expect("it names the node");
    let owners = document.owners();
    let pairs: usize =
        owners.iter().filter(|owners| owners.contains(&node)).map(|owners| owners.len() - 1).sum();
    let all = done.comparisons_total;
    println!("{all} pairs of replicas are compared for {} partitions", document.owned(node));
    assert_eq!((all as usize, done.comparisons_skipped), (pairs, 0), "{done:?}");
    for other in kvc.pods().keys().filter(|other| *other != pod) {
        assert_ne!(of_pod(other).operation.as_deref(), Some(id), "{other} was asked as well");
    }
}

fn a_change_rolls(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let before = kvc.identities();
    kvc.change(&json!({
        "config": {"log": {"filter": "info,kvasir::peer=debug"}},
        "topology": {"allowMultipleNodesPerWorker": true},
        "storage": {"retention": {"whenScaled": "Delete"}},
    }));
    until("every pod is made anew", WELL, || {
        let out = kvc.out_of_service();
        assert!(out.len() <= 1, "more than one node at a time: {out:?}");
        let now = kvc.identities();
        let all = now.len() == 3 && now.iter().all(|(name, uid)| before.get(name) != Some(uid));
        if all { Ok(()) } else { Err(format!("{now:?}")) }
    });
    kvc.wait_ready(WELL);
    load.goes_on(100);
}

/// The number of nodes changes, and with it who has what.
fn scaled(kvc: &Kvc<'_>, load: &LoadPod<'_>, documents: &Documents, nodes: usize) {
    let (begun, quiet, journal) = (Instant::now(), load.recent(), Journal::watch(kvc));
    let failed = load.failed();
    let before = documents.so_far().into_keys().next_back().expect("it is looked at");
    let target = format!("kvc/{}", kvc.name);
    kvc.scenario.kubectl(&["scale", &target, &format!("--replicas={nodes}")]);
    let mut busy = quiet;
    until(&format!("{nodes} nodes have their share"), SCALED, || {
        busy = busy.max(load.recent());
        let object = kvc.object();
        let rows = object["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
        let own = rows.iter().filter(|row| row["partitions"].as_u64() > Some(0)).count();
        let pods = kvc.pods().len();
        if own == nodes && rows.len() == nodes && pods == nodes {
            Ok(())
        } else {
            Err(format!("{pods} pods: {}", object["status"]))
        }
    });
    kvc.until_condition("Ready", "True", WELL);
    let seconds = begun.elapsed().as_secs();
    println!("{nodes} nodes after {seconds} s; p99 {} ms before, {} ms then", quiet.p99, busy.p99);
    moves_were_told(kvc, &journal, if nodes > 3 { "Join" } else { "Leave" });
    little_moved(documents, before);
    load.goes_on(300);
    assert_eq!(load.failed(), failed, "requests failed meanwhile");
}

/// How far the moves were stood in the status, more and more, and in events.
fn moves_were_told(kvc: &Kvc<'_>, journal: &Journal, kind: &str) {
    let all = journal.moves(kind);
    assert!(!all.is_empty(), "how far it is stands in the status");
    for seen in &all {
        let figure = |name: &str| -> Vec<u64> {
            seen.iter().map(|o| o[name].as_u64().unwrap_or_default()).collect()
        };
        let (done, bytes) = (figure("movesDone"), figure("movedBytes"));
        println!("{}: copies {done:?}, bytes {bytes:?}", seen[0]["id"]);
        assert!(done.is_sorted() && bytes.is_sorted(), "{done:?} {bytes:?}");
        assert!(bytes.first() < bytes.last(), "it grows: {bytes:?}");
        let id = seen[0]["id"].as_str().expect("an id");
        for word in ["Began", "Progress", "Ended"] {
            let events = kvc.events(&format!("{kind}{word}"));
            let said = events.iter().filter(|said| said.contains(id)).collect::<Vec<_>>();
            let moved =
                word == "Began" || said.iter().any(|said| said.contains(" replicas moved, "));
            assert!(!said.is_empty() && moved, "{kind}{word} of {id}: {events:?}");
        }
    }
}

/// What the operations since an epoch moved together is what they had to: the share of nodes that came, all that
/// those had who left.
fn little_moved(documents: &Documents, since: u64) {
    let seen = documents.so_far();
    let newest = seen.values().next_back().expect("it is looked at");
    let first = seen.range(..=since).next_back().expect("it is looked at").1;
    let mut moved = 0;
    for record in newest.operations.values().filter(|record| record.started > since) {
        let OperationState::Finished(summary) = &record.state else { continue };
        let kind = record.operation.kind;
        println!("{kind:?}: {} copies moved, {} bytes", summary.moved, summary.bytes);
        assert!(matches!(kind, OperationKind::Join | OperationKind::Leave), "nobody asked for it");
        moved += summary.moved as usize;
    }
    let came = newest.members.keys().filter(|id| !first.members.contains_key(id)).count();
    let copies = first.owners().iter().map(|owners| owners.len()).sum::<usize>();
    let left = first.members.keys().filter(|id| !newest.members.contains_key(id));
    let given = left.map(|id| first.owned(*id)).sum::<usize>();
    let optimum = (copies * came).div_ceil(newest.members.len()) + given;
    println!("{moved} copies moved in all, of {optimum} that had to");
    assert!(moved > 0 && moved * 100 <= optimum * 105, "more than 1.05 of the optimum");
}

/// A volume is lost for good: a new node takes the place of the one that it held.
fn a_lost_volume_is_replaced(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let begun = Instant::now();
    let (pod, _) = pod_apart(kvc, load);
    let claim = format!("data-{pod}");
    let rows = || kvc.object()["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
    let node = node_of(kvc, &pod);
    kvc.scenario.kubectl(&["delete", "pvc", &claim, "--wait=false"]);
    kvc.scenario.kubectl(&["delete", "pod", &pod]);
    until("another node has its place", SCALED, || {
        let rows = rows();
        let old = rows.iter().any(|row| row["nodeID"] == node);
        let new = rows.iter().find(|row| row["pod"] == pod.as_str());
        let owns = new.is_some_and(|new| new["partitions"].as_u64() > Some(0));
        if owns && !old { Ok(()) } else { Err(kvc.object()["status"].to_string()) }
    });
    kvc.until_condition("Ready", "True", WELL);
    println!("replaced in {} s", begun.elapsed().as_secs());
    load.goes_on(300);
}

/// What is left in the namespace once the release and the cluster are gone.
fn only_retained_objects_are_left(scenario: &Scenario) {
    let kinds = "statefulset,deployment,service,configmap,secret,poddisruptionbudget,networkpolicy,\
                 role,rolebinding,serviceaccount,lease";
    let ours = |o: &Value| {
        let name = o["metadata"]["name"].as_str().unwrap_or_default();
        !matches!(name, "kube-root-ca.crt" | "default")
    };
    until("only the volumes and their admin token are left", Duration::from_secs(120), || {
        let said = scenario.kubectl(&["get", kinds, "-o", "json"]).json();
        let left: Vec<String> = said["items"]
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
fn ten_thousand_keys_survive_everything_that_may_happen_to_a_cluster() {
    let begun = Instant::now();
    let step = |what: &str| println!("{:>4}s  {what}", begun.elapsed().as_secs());
    let scenario = Scenario::new("kvasir-story");
    install_operator(&scenario, &[]);
    step("the operator is installed");
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["repair"] = json!({"afterAwaySeconds": 1});
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_ready(WELL);
    columns(&kvc);
    let cluster_id = kvc.object()["status"]["clusterID"].clone();
    step("the cluster is formed");

    let service = format!("demo.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, 10_000, &["--strict"]);
    step("10,000 keys are written");
    the_operator_dies(&kvc, &load);
    step("the operator died");
    a_pod_is_deleted(&kvc, &load);
    step("a pod was deleted");
    a_worker_is_drained(&kvc, &load);
    step("a worker was drained");
    a_worker_is_killed(&kvc, &load);
    step("a worker was killed");
    a_change_rolls(&kvc, &load);
    step("a change rolled");
    let documents = Documents::watch(&scenario.namespace, "demo-default-0");
    scaled(&kvc, &load, &documents, 5);
    step("two nodes came");
    scaled(&kvc, &load, &documents, 3);
    documents.judge();
    step("two nodes left");
    a_lost_volume_is_replaced(&kvc, &load);
    step("a lost volume was replaced");
    load.judge();
    step("the history is good");
    let pods = kvc.pods();
    let pods: Vec<&str> = pods.keys().map(String::as_str).collect();
    replicas_agree(&scenario, &pods, "demo-admin", 10_000, 3);
    step("the replicas are equal");

    scenario.kubectl(&["delete", "kvc", "demo", "--timeout=120s"]);
    uninstall_operator(&scenario);
    only_retained_objects_are_left(&scenario);
    step("uninstalled");
    install_operator(&scenario, &[]);
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["topology"] = json!({"allowMultipleNodesPerWorker": true});
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_ready(WELL);
    assert_eq!(kvc.object()["status"]["clusterID"], cluster_id, "the cluster that it was");
    load.judge();
    step("installed again: all data is there");
    scenario.kubectl(&["delete", "kvc", "demo", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
