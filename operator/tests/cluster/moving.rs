//! Scenarios in which data moves: nodes join, leave, are lost or move to another Kubernetes node,
//! and the user reverts a change midway.

use std::collections::BTreeMap;

use kvasir_admin_api::OperationKind;
use kvasir_core::id::NodeId;
use kvasir_core::ring::{OperationRecord, OperationState, OperationSummary, SealedDocument};
use serde_json::{Value, json};

use crate::operator::{RunOutcome, TestBench};

pub fn status_and_reason(status: &str, reason: &str) -> (String, String) {
    (status.to_owned(), reason.to_owned())
}

pub fn document(bench: &TestBench) -> SealedDocument {
    bench.world.nodes().document().cloned().expect("it was formed")
}

/// Returns the number of replicas that each member owns.
pub fn owned(bench: &TestBench) -> BTreeMap<NodeId, usize> {
    let document = document(bench);
    let replicas =
        |id: &NodeId| document.table.iter().filter(|entry| entry.contains_node(*id)).count();
    document.members.keys().map(|id| (*id, replicas(id))).collect()
}

/// Returns the start epoch and state of each operation of this kind, oldest first.
pub fn operation_states(bench: &TestBench, kind: OperationKind) -> Vec<(u64, OperationState)> {
    let document = document(bench);
    let records = document.operations.values().filter(|record| record.operation.kind == kind);
    let mut found: Vec<_> = records.map(|record| (record.started, record.state.clone())).collect();
    found.sort_by_key(|(started, _)| *started);
    found
}

fn finished(state: &OperationState) -> &OperationSummary {
    let OperationState::Finished(summary) = state else { panic!("{state:?}") };
    summary
}

pub fn scale_to(bench: &TestBench, count: i32) {
    bench.edit(|spec| spec["nodes"] = json!(count));
}

/// Runs a new operator until nothing changes.
pub async fn converge(bench: &TestBench) {
    assert_eq!(bench.converge(&mut bench.new_run(None)).await, RunOutcome::Converged);
}

/// Asserts that the cluster has `members` balanced members and no pending work.
pub fn assert_healthy(bench: &TestBench, members: usize) {
    assert_eq!(
        bench.condition("Ready"),
        status_and_reason("True", "AllNodesServe"),
        "{:#}",
        bench.status()
    );
    assert_eq!(bench.condition("Degraded").0, "False");
    assert_eq!(bench.condition("RebalancePending").0, "False");
    let owned = owned(bench);
    let (least, most) = (owned.values().min(), owned.values().max());
    assert_eq!(owned.len(), members);
    assert!(least.zip(most).is_some_and(|(least, most)| most - least <= 1), "{owned:?}");
    assert_eq!(bench.names("pods").len(), members);
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn scaling_by_two_moves_each_replica_once() {
    let bench = TestBench::formed(|_| {}).await;
    let before = document(&bench);
    scale_to(&bench, 5);
    converge(&bench).await;
    assert_healthy(&bench, 5);
    let joins = operation_states(&bench, OperationKind::Join);
    let [(_, OperationState::Done), (_, both)] = &joins[..] else { panic!("{joins:?}") };
    // Each of five nodes owns a fifth of all replicas, so two fifths moved, and none moved twice.
    let replicas = before.table.len() * 3;
    assert!(finished(both).moved as usize <= (replicas * 2).div_ceil(5), "{both:?}");
    scale_to(&bench, 3);
    converge(&bench).await;
    assert_healthy(&bench, 3);
    let leaves = operation_states(&bench, OperationKind::Leave);
    // The nodes leave one after the other. The first leave also moves the second node's replicas.
    let [(_, both), (_, OperationState::Done)] = &leaves[..] else { panic!("{leaves:?}") };
    assert!(finished(both).moved as usize <= (replicas * 2).div_ceil(5), "{both:?}");
    assert_eq!(bench.names("persistentvolumeclaims").len(), 5, "volumes are kept");
    let rebalanced = operation_states(&bench, OperationKind::Rebalance);
    assert_eq!(rebalanced, [], "joins and leaves leave nothing to be repaired");
    // The retained volumes rejoin with their old identities.
    scale_to(&bench, 5);
    converge(&bench).await;
    assert_healthy(&bench, 5);
}

#[tokio::test]
async fn move_progress_appears_in_status() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.nodes().moves_stalled = true;
    scale_to(&bench, 4);
    converge(&bench).await;
    let operation = bench.status()["operation"].clone();
    assert_eq!((&operation["type"], &operation["step"]), (&json!("Join"), &json!("Posted")));
    assert_eq!((&operation["movesDone"], &operation["movedBytes"]), (&json!(0), &json!(0)));
    let total = operation["movesTotal"].as_u64().expect("a number");
    assert_eq!(total as usize, document(&bench).table.len() * 3 / 4);
    assert_eq!(bench.condition("Progressing"), status_and_reason("True", "Joining"));
    assert_eq!(bench.condition("RebalancePending"), status_and_reason("True", "Moving"));
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_healthy(&bench, 4);
}

#[tokio::test]
async fn scale_up_is_cancelled_when_reverted() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.nodes().moves_stalled = true;
    scale_to(&bench, 5);
    converge(&bench).await;
    scale_to(&bench, 3);
    converge(&bench).await;
    assert_healthy(&bench, 3);
    let joins = operation_states(&bench, OperationKind::Join);
    let (_, OperationState::Cancelled(summary)) = &joins[1] else { panic!("{joins:?}") };
    assert_eq!(summary.moved, 0, "no replica had moved yet");
}

#[tokio::test]
async fn scale_down_is_cancelled_and_undone_when_reverted() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    // Revert when some moves are done and the rest have not started.
    let mut run = bench.new_run(None);
    scale_to(&bench, 3);
    while bench.status()["operation"]["type"] != "Leave" {
        bench.pass(&mut run).await;
    }
    for _ in 0..3 {
        bench.world.turn();
    }
    scale_to(&bench, 4);
    converge(&bench).await;
    assert_healthy(&bench, 4);
    let leaves = operation_states(&bench, OperationKind::Leave);
    assert!(matches!(leaves[..], [(_, OperationState::Cancelled(_))]), "{leaves:?}");
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn scale_down_partly_reverted_keeps_one_node() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(5)).await;
    bench.world.nodes().moves_stalled = true;
    scale_to(&bench, 3);
    converge(&bench).await;
    let second = bench.world.nodes().id_in("demo-default-3").expect("it runs");
    let named = |record: &OperationRecord| record.operation.also.contains(&second);
    assert!(document(&bench).operations.values().any(named));
    scale_to(&bench, 4);
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_healthy(&bench, 4);
    assert!(document(&bench).members.contains_key(&second));
    let leaves = operation_states(&bench, OperationKind::Leave);
    let [(_, OperationState::Cancelled(_)), (_, OperationState::Finished(_))] = leaves[..] else {
        panic!("{leaves:?}")
    };
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn scale_down_reverted_refills_emptied_node() {
    let mut bench = TestBench::formed(|spec| spec["nodes"] = json!(5)).await;
    bench.slow = true;
    let mut run = bench.new_run(None);
    scale_to(&bench, 3);
    // Wait until the first node's pod is being removed. The second node owns nothing by then.
    while bench.status()["operation"]["step"] != "Shrinking" {
        bench.pass(&mut run).await;
        bench.world.turn();
    }
    assert_eq!(owned(&bench).values().filter(|owned| **owned == 0).count(), 1);
    scale_to(&bench, 4);
    bench.slow = false;
    converge(&bench).await;
    assert_healthy(&bench, 4);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn scale_down_does_not_report_emptied_node_idle() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(5)).await;
    let mut run = bench.new_run(None);
    scale_to(&bench, 3);
    for _ in 0..100 {
        bench.pass(&mut run).await;
        bench.world.turn();
        let (_, reason) = bench.condition("RebalancePending");
        assert_ne!(reason, "MembersIdle", "{:#}", bench.status());
    }
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn scale_down_stops_when_free_space_runs_out() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(5)).await;
    {
        let mut fake_nodes = bench.world.nodes();
        (fake_nodes.load.disk_bytes, fake_nodes.load.free_bytes) = (1_000, Some(399));
    }
    scale_to(&bench, 3);
    converge(&bench).await;
    assert_eq!(bench.condition("Progressing"), status_and_reason("False", "TooLittleSpace"));
    assert_eq!(document(&bench).members.len(), 4);
    bench.world.nodes().load.free_bytes = Some(400);
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn scale_down_keeps_pod_holding_fallback_replicas() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    let leaver = bench.world.nodes().id_in("demo-default-3").expect("it runs");
    bench.world.nodes().fallback_holders.insert(leaver);
    scale_to(&bench, 3);
    converge(&bench).await;
    assert_eq!(document(&bench).members.len(), 3);
    assert_eq!(bench.names("pods").len(), 4);
    let step = bench.status()["operation"]["step"].clone();
    assert!(step == "Requested" || step == "Posted", "{step}");
    bench.world.nodes().fallback_holders.clear();
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn scale_down_survives_recreation_of_leaving_pod() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    bench.world.nodes().moves_stalled = true;
    scale_to(&bench, 3);
    converge(&bench).await;
    bench.delete("pods", "demo-default-3");
    bench.world.settle();
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
async fn scale_down_waits_for_free_space() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    {
        let mut fake_nodes = bench.world.nodes();
        (fake_nodes.load.disk_bytes, fake_nodes.load.free_bytes) = (1_000, Some(399));
    }
    scale_to(&bench, 3);
    converge(&bench).await;
    assert_eq!(bench.condition("Progressing"), status_and_reason("False", "TooLittleSpace"));
    assert_eq!(bench.condition("Ready").0, "False");
    assert_eq!(bench.names("pods").len(), 4);
    bench.world.nodes().load.free_bytes = Some(400);
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn replace_follows_every_lost_volume() {
    let bench = TestBench::formed(|_| {}).await;
    for round in 1..=3 {
        let old = bench.world.nodes().id_in("demo-default-1").expect("it runs");
        bench.lose_volume("demo-default-1");
        bench.world.settle();
        converge(&bench).await;
        assert_healthy(&bench, 3);
        let document = document(&bench);
        assert!(!document.members.contains_key(&old) && !document.owns_anything(old));
        assert_eq!(operation_states(&bench, OperationKind::Replace).len(), round);
    }
}

#[tokio::test]
async fn replace_ignores_down_member_with_deleted_claim() {
    let bench = TestBench::formed(|_| {}).await;
    let pod = bench.object("pods", "demo-default-1").expect("it is there");
    let kube_node = pod["spec"]["nodeName"].as_str().expect("placed").to_owned();
    bench.world.kill_kube_node(&kube_node);
    bench.world.settle();
    bench.delete("persistentvolumeclaims", "data-demo-default-1");
    converge(&bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "MembersDown"));
    assert_eq!(operation_states(&bench, OperationKind::Replace), []);
    assert_eq!(document(&bench).members.len(), 3);
}

#[tokio::test]
async fn replace_recovers_from_lost_kube_node_and_volume() {
    let bench = TestBench::formed(|_| {}).await;
    let pod = "demo-default-1";
    let (old, kube_node) =
        (bench.world.nodes().id_in(pod).expect("it runs"), kube_node_of(&bench, pod));
    bench.world.kill_kube_node(&kube_node);
    bench.world.settle();
    converge(&bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "MembersDown"));
    // Remove the Kubernetes node, and force-delete the pod, since its kubelet is gone.
    bench.world.api.with_store(|store| {
        store.remove(&crate::api::key("nodes", "", &kube_node));
        store.remove(&crate::api::key("pods", crate::operator::NS, pod));
    });
    bench.world.settle();
    converge(&bench).await;
    // No replace starts until the user declares the volume lost by deleting the PVC.
    assert_eq!(operation_states(&bench, OperationKind::Replace), []);
    bench.lose_volume(pod);
    bench.world.settle();
    converge(&bench).await;
    assert_healthy(&bench, 3);
    assert_ne!(kube_node_of(&bench, pod), kube_node);
    let document = document(&bench);
    assert!(!document.members.contains_key(&old) && !document.owns_anything(old));
    assert_eq!(operation_states(&bench, OperationKind::Replace).len(), 1);
    // The Kubernetes node returns with the old member's disk, which must have no effect.
    bench.world.faults().dead_kube_nodes.clear();
    converge(&bench).await;
    assert_healthy(&bench, 3);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn replace_takes_priority_over_running_join() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.nodes().moves_stalled = true;
    scale_to(&bench, 4);
    converge(&bench).await;
    bench.lose_volume("demo-default-1");
    bench.world.settle();
    converge(&bench).await;
    assert_eq!(bench.status()["operation"]["type"], "Replace");
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "LostVolume"));
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_healthy(&bench, 4);
}

#[tokio::test]
async fn replace_restarts_when_successor_is_lost() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    bench.world.nodes().moves_stalled = true;
    for _ in 0..2 {
        let lost = bench.world.nodes().id_in("demo-default-1").expect("it runs");
        bench.lose_volume("demo-default-1");
        bench.world.settle();
        converge(&bench).await;
        assert_eq!(bench.status()["operation"]["type"], "Replace");
        assert_eq!(bench.status()["operation"]["replaces"], lost.to_string());
        assert_eq!(bench.condition("Degraded"), status_and_reason("True", "LostVolume"));
    }
    assert_eq!(bench.violations(), Vec::<String>::new());
}

fn cordon(bench: &TestBench, kube_node: &str, unschedulable: bool) {
    bench.world.api.with_store(|store| {
        let key = crate::api::key("nodes", "", kube_node);
        let mut node = store.get(&key).cloned().expect("a worker");
        node["spec"]["unschedulable"] = json!(unschedulable);
        store.replace(&key, node).expect("no concurrent writer");
    });
}

fn kube_node_of(bench: &TestBench, pod: &str) -> String {
    let pod = bench.object("pods", pod).expect("it is there");
    pod["spec"]["nodeName"].as_str().expect("placed").to_owned()
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn rebalance_separates_replicas_sharing_a_kube_node() {
    let many = |spec: &mut Value| {
        spec["nodes"] = json!(4);
        spec["topology"] = json!({"allowMultipleNodesPerWorker": true});
    };
    let bench = TestBench::formed(many).await;
    let kube_node = kube_node_of(&bench, "demo-default-2");
    for number in 0..5 {
        let name = format!("w{number}");
        cordon(&bench, &name, name != kube_node);
    }
    bench.world.nodes().moves_stalled = true;
    bench.delete("pods", "demo-default-1");
    bench.world.settle();
    assert_eq!(kube_node_of(&bench, "demo-default-1"), kube_node);
    converge(&bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "SharedMachine"));
    assert_eq!(bench.status()["operation"]["type"], "Rebalance");
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_eq!(bench.condition("Degraded").0, "False");
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.violations(), Vec::<String>::new());
    // With too few Kubernetes nodes, the problem is reported but no rebalance is requested.
    let other = kube_node_of(&bench, "demo-default-3");
    cordon(&bench, &other, true);
    bench.delete("pods", "demo-default-3");
    bench.world.settle();
    converge(&bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "SharedMachine"));
    assert_eq!(bench.status()["operation"], Value::Null);
}

#[tokio::test]
async fn operation_missing_from_status_is_adopted() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.nodes().moves_stalled = true;
    scale_to(&bench, 4);
    converge(&bench).await;
    // Erase `status.operation`. The operator must adopt the running operation under the same ID.
    let id = bench.status()["operation"]["id"].clone();
    bench.change("kvclusters", crate::operator::NAME, |cluster| {
        cluster["status"]["operation"] = Value::Null;
    });
    converge(&bench).await;
    assert_eq!(bench.status()["operation"]["id"], id);
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_healthy(&bench, 4);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn new_nodes_fill_a_rack_that_is_added_and_take_their_share() {
    let bench = TestBench::formed(|spec| {
        spec["topology"] = json!({"racks": [{"name": "r1"}]});
    })
    .await;
    bench.edit(|spec| {
        spec["topology"] = json!({"racks": [{"name": "r1"}, {"name": "r2"}]});
        spec["nodes"] = json!(5);
    });
    converge(&bench).await;
    assert_eq!(bench.condition("Ready").0, "True", "{:#}", bench.status());
    let document = document(&bench);
    let in_second = |id: &NodeId| document.members.get(id).is_some_and(|m| m.rack == "r2");
    let spread = document
        .table
        .iter()
        .all(|entry| entry.slots.values().flatten().any(|slot| in_second(&slot.owner)));
    assert!(spread, "every partition has a replica in each rack");
    scale_to(&bench, 4);
    converge(&bench).await;
    assert_eq!(bench.condition("Ready").0, "True", "{:#}", bench.status());
    assert_eq!(bench.violations(), Vec::<String>::new());
}
