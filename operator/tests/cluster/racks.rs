//! Scenarios in which racks are added, removed, renamed and restored. Nodes move one at a time, a
//! replacement joins before the old node leaves, and impossible changes are reported.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_admin_api::OperationKind;
use kvasir_core::ring::{OperationRecord, OperationState, PartitionEntry, SealedDocument};
use serde_json::{Value, json};

use crate::operator::{RunOutcome, TestBench};

fn status_and_reason(status: &str, reason: &str) -> (String, String) {
    (status.to_owned(), reason.to_owned())
}

fn rack_list(names: &[&str]) -> Value {
    json!(names.iter().map(|name| json!({"name": name})).collect::<Vec<_>>())
}

fn set_racks(bench: &TestBench, rack_specs: Value) {
    bench.edit(|spec| spec["topology"]["racks"] = rack_specs);
}

async fn formed(nodes: i32, names: &[&str]) -> TestBench {
    TestBench::formed(|spec| {
        spec["nodes"] = json!(nodes);
        spec["topology"] = json!({"racks": rack_list(names)});
    })
    .await
}

async fn converge(bench: &TestBench) {
    assert_eq!(bench.converge(&mut bench.new_run(None)).await, RunOutcome::Converged);
}

fn document(bench: &TestBench) -> SealedDocument {
    bench.world.nodes().document().cloned().expect("it was formed")
}

/// Returns the number of members in each rack.
fn members(bench: &TestBench) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for member in document(bench).members.values() {
        *counts.entry(member.rack.clone()).or_default() += 1;
    }
    counts
}

fn count(bench: &TestBench, kind: OperationKind) -> usize {
    let document = document(bench);
    document.operations.values().filter(|record| record.operation.kind == kind).count()
}

#[track_caller]
fn assert_healthy(bench: &TestBench, expected: &[(&str, usize)]) {
    assert_eq!(
        bench.condition("Ready"),
        status_and_reason("True", "AllNodesServe"),
        "{:#}",
        bench.status()
    );
    assert_eq!(bench.condition("RebalancePending").0, "False");
    let expected: BTreeMap<String, usize> =
        expected.iter().map(|(rack, count)| ((*rack).to_owned(), *count)).collect();
    assert_eq!(members(bench), expected);
    assert_eq!(bench.names("pods").len(), expected.values().sum::<usize>());
    let document = document(bench);
    let owned = |id| document.table.iter().filter(|entry| entry.contains_node(id)).count();
    let owned: Vec<usize> = document.members.keys().map(|id| owned(*id)).collect();
    let (least, most) = (owned.iter().min(), owned.iter().max());
    assert!(least.zip(most).is_some_and(|(least, most)| most - least <= 1), "{owned:?}");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

/// Runs the change step by step, and asserts that at most one pod is extra and none is missing.
async fn converge_one_node_at_a_time(bench: &mut TestBench, nodes: usize) {
    bench.slow = true;
    let mut run = bench.new_run(None);
    for _ in 0..150 {
        bench.pass(&mut run).await;
        bench.world.turn();
        let (pods, members) = (bench.names("pods").len(), document(bench).members.len());
        assert!((nodes..=nodes + 1).contains(&pods), "{pods} pods");
        assert!((nodes..=nodes + 1).contains(&members), "{members} members");
    }
    bench.slow = false;
    converge(bench).await;
}

/// Both nodes that leave are in the same rack, and the first leave must move the replicas of both.
#[tokio::test]
async fn rack_losing_two_nodes_moves_each_replica_once() {
    let bench = formed(3, &["r2"]).await;
    let replicas = document(&bench).table.len() * 3;
    bench.edit(|spec| {
        spec["nodes"] = json!(5);
        spec["topology"]["racks"] = rack_list(&["r1", "r2"]);
    });
    converge(&bench).await;
    assert_healthy(&bench, &[("r1", 2), ("r2", 3)]);
    bench.edit(|spec| spec["nodes"] = json!(3));
    converge(&bench).await;
    assert_healthy(&bench, &[("r1", 2), ("r2", 1)]);
    let document = document(&bench);
    let leaves = document.operations.values().filter(|o| o.operation.kind == OperationKind::Leave);
    let moved = |record: &OperationRecord| match &record.state {
        OperationState::Finished(summary) => summary.moved as usize,
        _ => 0,
    };
    let moved: usize = leaves.map(moved).sum();
    assert!(moved <= (replicas * 2).div_ceil(5), "{moved} of {replicas}");
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn added_rack_gets_its_share_of_nodes() {
    let mut bench = formed(4, &["r1"]).await;
    let replicas = document(&bench).table.len() * 3;
    set_racks(&bench, rack_list(&["r1", "r2"]));
    converge_one_node_at_a_time(&mut bench, 4).await;
    assert_healthy(&bench, &[("r1", 2), ("r2", 2)]);
    let document = document(&bench);
    let racks_of = |entry: &PartitionEntry| -> BTreeSet<String> {
        let owners = entry.slots.values().flatten().map(|slot| slot.owner);
        owners.map(|owner| document.members[&owner].rack.clone()).collect()
    };
    assert!(document.table.iter().all(|entry| racks_of(entry).len() == 2));
    // A leaving node's replicas go to its replacement, and nothing else moves.
    let moved: usize = document
        .operations
        .values()
        .filter_map(|record| match &record.state {
            OperationState::Finished(summary) => Some(summary.moved as usize),
            _ => None,
        })
        .sum();
    assert!(moved <= replicas * 3 / 4, "{moved} of {replicas} copies moved");
    assert_eq!(count(&bench, OperationKind::Rebalance), 0);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn removed_rack_is_emptied() {
    let mut bench = formed(3, &["r1", "r2", "r3"]).await;
    set_racks(&bench, rack_list(&["r1", "r2"]));
    converge_one_node_at_a_time(&mut bench, 3).await;
    assert_healthy(&bench, &[("r1", 2), ("r2", 1)]);
    let set = bench.object("statefulsets", "demo-r3").expect("sets are never deleted");
    assert_eq!(set["spec"]["replicas"], 0);
    assert_eq!(bench.names("persistentvolumeclaims").len(), 4, "volumes are kept");
    // The rack returns, and its node keeps its old identity.
    set_racks(&bench, rack_list(&["r1", "r2", "r3"]));
    converge_one_node_at_a_time(&mut bench, 3).await;
    assert_healthy(&bench, &[("r1", 1), ("r2", 1), ("r3", 1)]);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn renamed_rack_is_treated_as_new() {
    let mut bench = TestBench::formed(|_| {}).await;
    set_racks(&bench, rack_list(&["a", "b"]));
    converge_one_node_at_a_time(&mut bench, 3).await;
    assert_healthy(&bench, &[("a", 2), ("b", 1)]);
    set_racks(&bench, json!([]));
    converge_one_node_at_a_time(&mut bench, 3).await;
    assert_healthy(&bench, &[("default", 3)]);
    assert_eq!(bench.world.nodes().formed, 1);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn racks_of_two_data_centers_change_one_by_one() {
    let rack = |name: &str, datacenter: &str| json!({"name": name, "datacenter": datacenter});
    let mut bench = TestBench::formed(|spec| {
        spec["nodes"] = json!(4);
        let factors = [("east", 2), ("west", 2)];
        let factors = factors.map(|(name, factor)| json!({"datacenter": name, "factor": factor}));
        spec["replication"] = json!({"factors": factors, "readQuorum": "local_quorum",
            "writeQuorum": "local_quorum"});
        spec["topology"] = json!({"racks": [rack("e1", "east"), rack("w1", "west")]});
    })
    .await;
    let defaults = document(&bench).defaults.clone();
    assert_eq!(
        (defaults.r.to_string(), defaults.w.to_string()),
        ("local_quorum".to_owned(), "local_quorum".to_owned())
    );
    set_racks(&bench, json!([rack("e1", "east"), rack("w2", "west")]));
    converge_one_node_at_a_time(&mut bench, 4).await;
    assert_healthy(&bench, &[("e1", 2), ("w2", 2)]);
    for entry in &document(&bench).table {
        let replicas: Vec<usize> = entry.slots.values().map(Vec::len).collect();
        assert_eq!(replicas, [2, 2], "each data center keeps its replicas");
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn rack_removal_reverted_keeps_remaining_nodes() {
    let bench = formed(4, &["r1", "r2"]).await;
    bench.world.nodes().moves_stalled = true;
    set_racks(&bench, rack_list(&["r1"]));
    converge(&bench).await;
    let operation = bench.status()["operation"].clone();
    assert_eq!((&operation["type"], &operation["pod"]), (&json!("Leave"), &json!("demo-r2-1")));
    set_racks(&bench, rack_list(&["r1", "r2"]));
    converge(&bench).await;
    assert_healthy(&bench, &[("r1", 2), ("r2", 2)]);
    assert_eq!(
        count(&bench, OperationKind::Leave),
        2,
        "the cancelled leave, and the leave of the replacement"
    );
}

#[tokio::test]
async fn rack_change_waits_for_unschedulable_replacement() {
    let bench = formed(5, &["r1"]).await;
    set_racks(&bench, rack_list(&["r1", "r2"]));
    converge(&bench).await;
    assert_eq!(
        bench.condition("Progressing"),
        status_and_reason("True", "RackWaits"),
        "{:#}",
        bench.status()
    );
    assert_eq!(bench.condition("Available").0, "True");
    let message = bench.status()["conditions"].to_string();
    assert!(message.contains("demo-r2-0: Unschedulable"), "{message}");
    assert_eq!(members(&bench), BTreeMap::from([("r1".to_owned(), 5)]));
    set_racks(&bench, rack_list(&["r1"]));
    converge(&bench).await;
    assert_healthy(&bench, &[("r1", 5)]);
}

#[tokio::test]
async fn rack_with_nodes_cannot_change_zone() {
    let bench = formed(4, &["r1", "r2"]).await;
    set_racks(&bench, json!([{"name": "r1"}, {"name": "r2", "zone": "z"}]));
    converge(&bench).await;
    assert_eq!(bench.condition("Valid"), status_and_reason("False", "RackElsewhere"));
    assert_eq!(members(&bench), BTreeMap::from([("r1".to_owned(), 2), ("r2".to_owned(), 2)]));
    set_racks(&bench, rack_list(&["r1", "r2"]));
    converge(&bench).await;
    assert_healthy(&bench, &[("r1", 2), ("r2", 2)]);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn removed_rack_with_members_gets_statefulset_recreated() {
    let bench = formed(4, &["r1", "r2"]).await;
    bench.world.nodes().moves_stalled = true;
    set_racks(&bench, rack_list(&["r1"]));
    converge(&bench).await;
    bench.delete("statefulsets", "demo-r2");
    bench.world.settle();
    converge(&bench).await;
    assert_eq!(bench.world.ready_pods("default").len(), 5, "{:#}", bench.status());
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_healthy(&bench, &[("r1", 4)]);
}
