//! Cancels a running scale-up, then adds, renames and removes a rack, all under a load whose
//! history is checked for consistency.
//!
//! Each rack is bound to the zone of one Kubernetes node, so every partition's replicas always stay
//! on three machines. Moves are throttled, and extra data is written before the scale-up, so that
//! there is time to cancel it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvasir_core::ring::{MoveStage, OperationState};
use kvasir_tests::kube::{
    Document, DocumentWatcher, Kvc, LoadPod, OperationWatcher, PortForward, Scenario,
    install_operator, replicas_agree, uninstall_operator, wait_until,
};
use serde_json::{Value, json};

/// The longest wait for the cluster to become healthy again.
const READY_TIMEOUT: Duration = Duration::from_secs(240);
const KEYS: u32 = 2_000;
/// A pod that exists throughout the test.
const STABLE_POD: &str = "ring-b-0";

fn rack(name: &str, zone: u32) -> Value {
    json!({"name": name, "zone": format!("zone-{zone}")})
}

fn manifest() -> Value {
    let mut manifest = Kvc::manifest("ring");
    let spec = &mut manifest["spec"];
    spec["nodes"] = json!(4);
    spec["ring"] = json!({"initialPartitions": 64});
    spec["config"] = json!({"moves": {"rate": "256KiB"}});
    spec["topology"] = json!({
        "racks": [rack("a", 0), rack("b", 1), rack("c", 2)], "allowMultipleNodesPerWorker": true,
    });
    manifest
}

fn document(kvc: &Kvc<'_>) -> Document {
    Document::fetch(&kvc.scenario.namespace, STABLE_POD)
}

fn members_per_rack(document: &Document) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for member in document.members.values() {
        *counts.entry(member.rack.as_str()).or_default() += 1;
    }
    counts
}

/// Sends a curl request with `arguments` for each of 160 filler keys. Their values make moves take
/// tens of seconds.
fn ballast(kvc: &Kvc<'_>, arguments: &[&str]) {
    let client = PortForward::to(&kvc.scenario.namespace, &format!("pod/{STABLE_POD}"), 8098);
    let keys: Vec<String> = (0..160).map(|key| format!("/v1/kv/ballast/{key}")).collect();
    let output = client.curl_all(&keys, arguments);
    assert!(output.ok, "{output:?}");
}

/// Scales to five nodes, and back to four once the fifth has some of its replicas. Pending moves
/// are cancelled, completed ones are moved back, and the node leaves.
fn check_scale_up_cancellation(kvc: &Kvc<'_>, load: &LoadPod<'_>, documents: &DocumentWatcher) {
    ballast(kvc, &["-X", "PUT", "--data", &"b".repeat(100_000)]);
    let (before, failed) = (document(kvc), load.failed());
    kvc.change(&json!({"nodes": 5}));
    // The cluster document shows progress before the operator's status does.
    let id = &wait_until("some replicas have moved", READY_TIMEOUT, || {
        let latest = documents.snapshot().into_values().next_back();
        let mut operations = latest.into_iter().flat_map(|observed| observed.operations);
        let moved = operations.find(|(_, entry)| match &entry.state {
            OperationState::Running(progress) => {
                progress.moves.iter().any(|entry| entry.stage == MoveStage::Moved)
            }
            _ => false,
        });
        moved.map(|(id, _)| id).ok_or_else(|| "no replica has moved".to_string())
    });
    kvc.change(&json!({"nodes": 4}));
    let (ended, summary) = wait_until("the join is cancelled", READY_TIMEOUT, || {
        documents
            .snapshot()
            .into_values()
            .find_map(|observed| match observed.operations.get(id)?.state.clone() {
                OperationState::Cancelled(summary) => Some((observed, summary)),
                OperationState::Running(_) => None,
                other => panic!("the join was not cancelled: {other:?}"),
            })
            .ok_or_else(|| kvc.object()["status"].to_string())
    });
    println!("{id} cancelled: {} of {} replicas had moved", summary.moved, summary.moves);
    assert!(0 < summary.moved && summary.moved < summary.moves, "{summary:?}");
    // Only the completed moves changed owners, and no move is still in progress.
    let changed = ended.owners().iter().zip(before.owners()).filter(|(a, b)| *a != b).count();
    assert_eq!(changed, summary.moved as usize, "partitions with other owners");
    let slots = || ended.table.iter().flat_map(|entry| entry.slots.values().flatten());
    assert!(slots().all(|slot| !slot.state.is_moving()), "a replica is still moving");
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
    let after = document(kvc);
    assert_eq!(after.members, before.members);
    let changed = after.owners().iter().zip(before.owners()).filter(|(a, b)| *a != b).count();
    println!("{changed} of {} partitions have other owners in the end", before.table.len());
    assert!(changed <= 2 * summary.moved as usize, "too many partitions changed owners");
    assert_eq!(kvc.pods().len(), 4);
    load.wait_for_progress(300);
    load.assert_no_failure_since(failed, "requests failed meanwhile");
    let events = kvc.events("JoinCancelled");
    assert!(events.iter().any(|message| message.contains(id)), "{events:?}");
    ballast(kvc, &["-X", "DELETE"]);
    assert_not_cancellable(kvc, id);
}

/// Cancelling a finished operation fails with an explanation.
fn assert_not_cancellable(kvc: &Kvc<'_>, id: &str) {
    let admin = PortForward::to(&kvc.scenario.namespace, &format!("pod/{STABLE_POD}"), 9098);
    let bearer = kvc.scenario.bearer("ring-admin");
    let path = format!("/v1/operations/{id}");
    let output = admin.curl(&path, &["-X", "DELETE", "-H", &bearer]);
    let problem: Value = serde_json::from_str(&output.out).unwrap_or_default();
    assert_eq!((&problem["status"], &problem["code"]), (&json!(409), &json!("not_cancellable")));
    println!("too late: {}", problem["detail"]);
    assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains(id)), "{problem}");
}

/// Replaces the list of racks. New nodes must join before old ones leave, one at a time.
fn change_racks(
    kvc: &Kvc<'_>,
    load: &LoadPod<'_>,
    new_racks: &[Value],
    expected: &[(&str, usize)],
) {
    let (start, failed) = (Instant::now(), load.failed());
    kvc.change(&json!({"topology": {"racks": new_racks}}));
    wait_until("the nodes are where they should be", READY_TIMEOUT, || {
        let document = document(kvc);
        let (pods, counts) = (kvc.pods().len(), members_per_rack(&document));
        assert!((4..=5).contains(&pods), "{pods} pods");
        let expected: BTreeMap<&str, usize> = expected.iter().copied().collect();
        let done = counts == expected && pods == 4;
        if done { Ok(()) } else { Err(format!("{counts:?}: {}", kvc.object()["status"])) }
    });
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
    load.wait_for_progress(300);
    println!("racks {expected:?} after {} s", start.elapsed().as_secs());
    load.assert_no_failure_since(failed, "requests failed meanwhile");
}

fn assert_partitions_span_three_racks(document: &Document) {
    for owners in document.owners() {
        let mut owner_racks: Vec<&str> =
            owners.iter().map(|id| document.members[id].rack.as_str()).collect();
        owner_racks.sort_unstable();
        owner_racks.dedup();
        assert_eq!(owner_racks.len(), 3, "{owners:?}");
    }
}

/// Checks that the reported progress of each leave never decreased.
fn assert_progress_is_monotonic(watcher: &OperationWatcher) {
    let leaves = watcher.moves("Leave");
    assert!(leaves.len() >= 3, "{leaves:#?}");
    for observed in leaves {
        let series = |name: &str| -> Vec<u64> {
            observed.iter().map(|o| o[name].as_u64().unwrap_or_default()).collect()
        };
        let (done, bytes) = (series("movesDone"), series("movedBytes"));
        assert!(done.is_sorted() && bytes.is_sorted(), "{done:?} {bytes:?}");
        println!("{}: copies {done:?}, bytes {bytes:?}", observed[0]["id"]);
    }
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn rack_changes_and_cancelled_scale_up_work_under_load() {
    let start = Instant::now();
    let step = |message: &str| println!("{:>4}s  {message}", start.elapsed().as_secs());
    let scenario = Scenario::new("kvasir-racks");
    install_operator(&scenario, &[]);
    let kvc = Kvc::apply(&scenario, &manifest());
    kvc.wait_ready(READY_TIMEOUT);
    let documents = DocumentWatcher::watch(&scenario.namespace, STABLE_POD);
    let watcher = OperationWatcher::watch(&kvc);
    let service = format!("ring.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, KEYS, &["--strict", "--padding", "500"]);
    step("four nodes in three racks, and a load");
    check_scale_up_cancellation(&kvc, &load, &documents);
    step("a fifth node's join was cancelled midway");
    let (a, b, c) = (rack("a", 0), rack("b", 1), rack("c", 2));
    let (d, e) = (rack("d", 2), rack("e", 0));
    let added = [a.clone(), b.clone(), c, e.clone()];
    change_racks(&kvc, &load, &added, &[("a", 1), ("b", 1), ("c", 1), ("e", 1)]);
    step("a rack was added");
    let renamed = [a.clone(), b.clone(), d.clone(), e];
    change_racks(&kvc, &load, &renamed, &[("a", 1), ("b", 1), ("d", 1), ("e", 1)]);
    step("a rack was renamed");
    change_racks(&kvc, &load, &[a, b, d], &[("a", 2), ("b", 1), ("d", 1)]);
    step("a rack was removed");
    assert_partitions_span_three_racks(&document(&kvc));
    assert_progress_is_monotonic(&watcher);
    let leaves = watcher.of_type("Leave");
    let last = leaves.last().and_then(|leave| leave["id"].as_str()).expect("nodes left");
    assert_not_cancellable(&kvc, last);
    load.check_history();
    step("the history is good");
    let pods = kvc.pods();
    let pods: Vec<&str> = pods.keys().map(String::as_str).collect();
    replicas_agree(&scenario, &pods, "ring-admin", KEYS, 3);
    documents.finish_and_check();
    step("the replicas are equal");
    scenario.kubectl(&["delete", "kvc", "ring", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
