//! Stories in which data moves: nodes come, go, are lost and change their workers, and the user thinks
//! better of it.

use std::collections::BTreeMap;

use kvasir_core::admin_api::OperationKind;
use kvasir_core::id::NodeId;
use kvasir_core::ring::{OperationRecord, OperationState, Sealed, Summary};
use serde_json::{Value, json};

use crate::operator::{Bench, Ended};

/// Status and reason of a condition.
pub fn held(status: &str, reason: &str) -> (String, String) {
    (status.to_owned(), reason.to_owned())
}

/// The newest document.
pub fn document(bench: &Bench) -> Sealed {
    bench.world.nodes().document().cloned().expect("it was formed")
}

/// Copies that each member owns.
pub fn owned(bench: &Bench) -> BTreeMap<NodeId, usize> {
    let document = document(bench);
    let copies = |id: &NodeId| document.table.iter().filter(|entry| entry.names(*id)).count();
    document.members.keys().map(|id| (*id, copies(id))).collect()
}

/// What the operations of a kind came to, oldest first.
pub fn summaries(bench: &Bench, kind: OperationKind) -> Vec<(u64, OperationState)> {
    let document = document(bench);
    let records = document.operations.values().filter(|record| record.operation.kind == kind);
    let mut found: Vec<_> = records.map(|record| (record.started, record.state.clone())).collect();
    found.sort_by_key(|(started, _)| *started);
    found
}

fn finished(state: &OperationState) -> &Summary {
    let OperationState::Finished(summary) = state else { panic!("{state:?}") };
    summary
}

/// The user asks for so many nodes.
pub fn nodes(bench: &Bench, nodes: i32) {
    bench.edit(|spec| spec["nodes"] = json!(nodes));
}

/// Everything comes to rest.
pub async fn rest(bench: &Bench) {
    assert_eq!(bench.rest(&mut bench.life(None)).await, Ended::AtRest);
}

/// So many members, each with its share, and nothing left to do.
pub fn is_well(bench: &Bench, members: usize) {
    assert_eq!(bench.condition("Ready"), held("True", "AllNodesServe"), "{:#}", bench.status());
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
async fn two_nodes_come_and_take_their_share_in_one_go_and_give_it_back_in_one_go() {
    let bench = Bench::formed(|_| {}).await;
    let before = document(&bench);
    nodes(&bench, 5);
    rest(&bench).await;
    is_well(&bench, 5);
    let joins = summaries(&bench, OperationKind::Join);
    let [(_, OperationState::Done), (_, both)] = &joins[..] else { panic!("{joins:?}") };
    // Each of five owns a fifth of all copies, so two fifths moved, and nothing twice.
    let copies = before.table.len() * 3;
    assert!(finished(both).moved as usize <= (copies * 2).div_ceil(5), "{both:?}");
    nodes(&bench, 3);
    rest(&bench).await;
    is_well(&bench, 3);
    let leaves = summaries(&bench, OperationKind::Leave);
    // They leave one after the other; the first takes along what the second has.
    let [(_, both), (_, OperationState::Done)] = &leaves[..] else { panic!("{leaves:?}") };
    assert!(finished(both).moved as usize <= (copies * 2).div_ceil(5), "{both:?}");
    assert_eq!(bench.names("persistentvolumeclaims").len(), 5, "volumes are kept");
    let rebalanced = summaries(&bench, OperationKind::Rebalance);
    assert_eq!(rebalanced, [], "joins and leaves leave nothing to be repaired");
    // The volumes that were kept come back as what they were.
    nodes(&bench, 5);
    rest(&bench).await;
    is_well(&bench, 5);
}

#[tokio::test]
async fn how_far_a_move_is_stands_in_the_status() {
    let bench = Bench::formed(|_| {}).await;
    bench.world.nodes().moves_stand = true;
    nodes(&bench, 4);
    rest(&bench).await;
    let operation = bench.status()["operation"].clone();
    assert_eq!((&operation["type"], &operation["step"]), (&json!("Join"), &json!("Posted")));
    assert_eq!((&operation["movesDone"], &operation["movedBytes"]), (&json!(0), &json!(0)));
    let total = operation["movesTotal"].as_u64().expect("a number");
    assert_eq!(total as usize, document(&bench).table.len() * 3 / 4);
    assert_eq!(bench.condition("Progressing"), held("True", "Joining"));
    assert_eq!(bench.condition("RebalancePending"), held("True", "Moving"));
    bench.world.nodes().moves_stand = false;
    rest(&bench).await;
    is_well(&bench, 4);
}

#[tokio::test]
async fn a_scale_up_that_is_thought_better_of_is_taken_back() {
    let bench = Bench::formed(|_| {}).await;
    bench.world.nodes().moves_stand = true;
    nodes(&bench, 5);
    rest(&bench).await;
    nodes(&bench, 3);
    rest(&bench).await;
    is_well(&bench, 3);
    let joins = summaries(&bench, OperationKind::Join);
    let (_, OperationState::Cancelled(summary)) = &joins[1] else { panic!("{joins:?}") };
    assert_eq!(summary.moved, 0, "nothing had reached its second step");
}

#[tokio::test]
async fn a_scale_down_that_is_thought_better_of_is_taken_back_and_what_moved_moves_back() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(4)).await;
    // Some moves are through, the rest is not begun.
    let mut life = bench.life(None);
    nodes(&bench, 3);
    while bench.status()["operation"]["type"] != "Leave" {
        bench.pass(&mut life).await;
    }
    for _ in 0..3 {
        bench.world.turn();
    }
    nodes(&bench, 4);
    rest(&bench).await;
    is_well(&bench, 4);
    let leaves = summaries(&bench, OperationKind::Leave);
    assert!(matches!(leaves[..], [(_, OperationState::Cancelled(_))]), "{leaves:?}");
}

#[tokio::test]
async fn a_scale_down_by_two_that_is_thought_better_of_by_one_keeps_one() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(5)).await;
    bench.world.nodes().moves_stand = true;
    nodes(&bench, 3);
    rest(&bench).await;
    let second = bench.world.nodes().id_in("demo-default-3").expect("it runs");
    let named = |record: &OperationRecord| record.operation.also.contains(&second);
    assert!(document(&bench).operations.values().any(named));
    nodes(&bench, 4);
    bench.world.nodes().moves_stand = false;
    rest(&bench).await;
    is_well(&bench, 4);
    assert!(document(&bench).members.contains_key(&second));
    let leaves = summaries(&bench, OperationKind::Leave);
    let [(_, OperationState::Cancelled(_)), (_, OperationState::Finished(_))] = leaves[..] else {
        panic!("{leaves:?}")
    };
}

#[tokio::test]
async fn who_was_emptied_to_leave_next_and_stays_after_all_gets_its_share_again() {
    let mut bench = Bench::formed(|spec| spec["nodes"] = json!(5)).await;
    bench.slow = true;
    let mut life = bench.life(None);
    nodes(&bench, 3);
    // The first has left, the second owns nothing any more, and the pod of the first is on its way out.
    while bench.status()["operation"]["step"] != "Shrinking" {
        bench.pass(&mut life).await;
        bench.world.turn();
    }
    assert_eq!(owned(&bench).values().filter(|owned| **owned == 0).count(), 1);
    nodes(&bench, 4);
    bench.slow = false;
    rest(&bench).await;
    is_well(&bench, 4);
}

#[tokio::test]
async fn who_was_emptied_to_leave_next_is_not_called_idle() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(5)).await;
    let mut life = bench.life(None);
    nodes(&bench, 3);
    for _ in 0..100 {
        bench.pass(&mut life).await;
        bench.world.turn();
        let (_, reason) = bench.condition("RebalancePending");
        assert_ne!(reason, "MembersIdle", "{:#}", bench.status());
    }
    is_well(&bench, 3);
}

#[tokio::test]
async fn where_there_is_room_for_the_data_of_one_only_one_leaves() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(5)).await;
    {
        let mut nodes = bench.world.nodes();
        (nodes.load.disk_bytes, nodes.load.free_bytes) = (1_000, Some(399));
    }
    nodes(&bench, 3);
    rest(&bench).await;
    assert_eq!(bench.condition("Progressing"), held("False", "TooLittleSpace"));
    assert_eq!(document(&bench).members.len(), 4);
    bench.world.nodes().load.free_bytes = Some(400);
    rest(&bench).await;
    is_well(&bench, 3);
}

#[tokio::test]
async fn a_node_that_left_keeps_its_pod_while_it_keeps_copies_for_others() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(4)).await;
    let leaver = bench.world.nodes().id_in("demo-default-3").expect("it runs");
    bench.world.nodes().keeping.insert(leaver);
    nodes(&bench, 3);
    rest(&bench).await;
    assert_eq!(document(&bench).members.len(), 3);
    assert_eq!(bench.names("pods").len(), 4);
    let step = bench.status()["operation"]["step"].clone();
    assert!(step == "Requested" || step == "Posted", "{step}");
    bench.world.nodes().keeping.clear();
    rest(&bench).await;
    is_well(&bench, 3);
}

#[tokio::test]
async fn a_leaver_whose_pod_is_rebuilt_meanwhile_still_goes() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(4)).await;
    bench.world.nodes().moves_stand = true;
    nodes(&bench, 3);
    rest(&bench).await;
    bench.delete("pods", "demo-default-3");
    bench.world.settle();
    bench.world.nodes().moves_stand = false;
    rest(&bench).await;
    is_well(&bench, 3);
}

#[tokio::test]
async fn a_node_does_not_leave_where_its_data_has_no_room() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(4)).await;
    {
        let mut nodes = bench.world.nodes();
        (nodes.load.disk_bytes, nodes.load.free_bytes) = (1_000, Some(399));
    }
    nodes(&bench, 3);
    rest(&bench).await;
    assert_eq!(bench.condition("Progressing"), held("False", "TooLittleSpace"));
    assert_eq!(bench.condition("Ready").0, "False");
    assert_eq!(bench.names("pods").len(), 4);
    bench.world.nodes().load.free_bytes = Some(400);
    rest(&bench).await;
    is_well(&bench, 3);
}

#[tokio::test]
async fn a_lost_volume_is_replaced_by_a_new_node_as_often_as_it_happens() {
    let bench = Bench::formed(|_| {}).await;
    for round in 1..=3 {
        let old = bench.world.nodes().id_in("demo-default-1").expect("it runs");
        bench.lose_volume("demo-default-1");
        bench.world.settle();
        rest(&bench).await;
        is_well(&bench, 3);
        let document = document(&bench);
        assert!(!document.members.contains_key(&old) && !document.owns_anything(old));
        assert_eq!(summaries(&bench, OperationKind::Replace).len(), round);
    }
}

#[tokio::test]
async fn a_member_that_is_down_or_whose_claim_alone_is_gone_is_not_replaced() {
    let bench = Bench::formed(|_| {}).await;
    let pod = bench.object("pods", "demo-default-1").expect("it is there");
    let worker = pod["spec"]["nodeName"].as_str().expect("placed").to_owned();
    bench.world.kill_worker(&worker);
    bench.world.settle();
    bench.delete("persistentvolumeclaims", "data-demo-default-1");
    rest(&bench).await;
    assert_eq!(bench.condition("Degraded"), held("True", "MembersDown"));
    assert_eq!(summaries(&bench, OperationKind::Replace), []);
    assert_eq!(document(&bench).members.len(), 3);
}

#[tokio::test]
async fn a_worker_that_is_gone_for_good_with_its_volume_costs_a_node_and_no_copy() {
    let bench = Bench::formed(|_| {}).await;
    let pod = "demo-default-1";
    let (old, there) = (bench.world.nodes().id_in(pod).expect("it runs"), worker(&bench, pod));
    bench.world.kill_worker(&there);
    bench.world.settle();
    rest(&bench).await;
    assert_eq!(bench.condition("Degraded"), held("True", "MembersDown"));
    // The worker is taken out of Kubernetes, and what only its kubelet could end is given up by force.
    bench.world.api.with_store(|store| {
        store.remove(&crate::api::key("nodes", "", &there));
        store.remove(&crate::api::key("pods", crate::operator::NS, pod));
    });
    bench.world.settle();
    rest(&bench).await;
    // Its claim holds the identity for as long as nobody says that the volume will not come back.
    assert_eq!(summaries(&bench, OperationKind::Replace), []);
    bench.lose_volume(pod);
    bench.world.settle();
    rest(&bench).await;
    is_well(&bench, 3);
    assert_ne!(worker(&bench, pod), there);
    let document = document(&bench);
    assert!(!document.members.contains_key(&old) && !document.owns_anything(old));
    assert_eq!(summaries(&bench, OperationKind::Replace).len(), 1);
    // The worker comes back: its disk holds an identity that nobody asks for any more.
    bench.world.holds().dead_workers.clear();
    rest(&bench).await;
    is_well(&bench, 3);
}

#[tokio::test]
async fn a_node_that_is_lost_while_another_joins_is_replaced_first() {
    let bench = Bench::formed(|_| {}).await;
    bench.world.nodes().moves_stand = true;
    nodes(&bench, 4);
    rest(&bench).await;
    bench.lose_volume("demo-default-1");
    bench.world.settle();
    rest(&bench).await;
    assert_eq!(bench.status()["operation"]["type"], "Replace");
    assert_eq!(bench.condition("Degraded"), held("True", "LostVolume"));
    bench.world.nodes().moves_stand = false;
    rest(&bench).await;
    is_well(&bench, 4);
}

#[tokio::test]
async fn a_successor_that_is_lost_before_it_has_everything_is_replaced_in_its_turn() {
    let bench = Bench::formed(|spec| spec["nodes"] = json!(4)).await;
    bench.world.nodes().moves_stand = true;
    for _ in 0..2 {
        let lost = bench.world.nodes().id_in("demo-default-1").expect("it runs");
        bench.lose_volume("demo-default-1");
        bench.world.settle();
        rest(&bench).await;
        assert_eq!(bench.status()["operation"]["type"], "Replace");
        assert_eq!(bench.status()["operation"]["replaces"], lost.to_string());
        assert_eq!(bench.condition("Degraded"), held("True", "LostVolume"));
    }
    assert_eq!(bench.violations(), Vec::<String>::new());
}

/// No pod is placed on this worker any more, or again.
fn cordon(bench: &Bench, worker: &str, closed: bool) {
    bench.world.api.with_store(|store| {
        let key = crate::api::key("nodes", "", worker);
        let mut node = store.get(&key).cloned().expect("a worker");
        node["spec"]["unschedulable"] = json!(closed);
        store.replace(&key, node).expect("nobody else writes now");
    });
}

fn worker(bench: &Bench, pod: &str) -> String {
    let pod = bench.object("pods", pod).expect("it is there");
    pod["spec"]["nodeName"].as_str().expect("placed").to_owned()
}

#[tokio::test]
async fn copies_that_come_to_share_a_worker_are_moved_apart() {
    let many = |spec: &mut Value| {
        spec["nodes"] = json!(4);
        spec["topology"] = json!({"allowMultipleNodesPerWorker": true});
    };
    let bench = Bench::formed(many).await;
    let there = worker(&bench, "demo-default-2");
    for number in 0..5 {
        let name = format!("w{number}");
        cordon(&bench, &name, name != there);
    }
    bench.world.nodes().moves_stand = true;
    bench.delete("pods", "demo-default-1");
    bench.world.settle();
    assert_eq!(worker(&bench, "demo-default-1"), there);
    rest(&bench).await;
    assert_eq!(bench.condition("Degraded"), held("True", "SharedMachine"));
    assert_eq!(bench.status()["operation"]["type"], "Rebalance");
    bench.world.nodes().moves_stand = false;
    rest(&bench).await;
    assert_eq!(bench.condition("Degraded").0, "False");
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.violations(), Vec::<String>::new());
    // Where there are not workers enough it is said, and nothing is asked for over and over.
    let other = worker(&bench, "demo-default-3");
    cordon(&bench, &other, true);
    bench.delete("pods", "demo-default-3");
    bench.world.settle();
    rest(&bench).await;
    assert_eq!(bench.condition("Degraded"), held("True", "SharedMachine"));
    assert_eq!(bench.status()["operation"], Value::Null);
}

#[tokio::test]
async fn an_operation_of_somebody_else_is_waited_for() {
    let bench = Bench::formed(|_| {}).await;
    bench.world.nodes().moves_stand = true;
    nodes(&bench, 4);
    rest(&bench).await;
    // The journal is lost; the very change goes on under the id that it has.
    let id = bench.status()["operation"]["id"].clone();
    bench.change("kvclusters", crate::operator::NAME, |cluster| {
        cluster["status"]["operation"] = Value::Null;
    });
    rest(&bench).await;
    assert_eq!(bench.status()["operation"]["id"], id);
    bench.world.nodes().moves_stand = false;
    rest(&bench).await;
    is_well(&bench, 4);
}

#[tokio::test]
async fn new_nodes_fill_a_rack_that_is_added_and_take_their_share() {
    let bench = Bench::formed(|spec| {
        spec["topology"] = json!({"racks": [{"name": "r1"}]});
    })
    .await;
    bench.edit(|spec| {
        spec["topology"] = json!({"racks": [{"name": "r1"}, {"name": "r2"}]});
        spec["nodes"] = json!(5);
    });
    rest(&bench).await;
    assert_eq!(bench.condition("Ready").0, "True", "{:#}", bench.status());
    let document = document(&bench);
    let in_second = |id: &NodeId| document.members.get(id).is_some_and(|m| m.rack == "r2");
    let spread = document
        .table
        .iter()
        .all(|entry| entry.slots.values().flatten().any(|slot| in_second(&slot.owner)));
    assert!(spread, "every partition has a copy in each rack");
    nodes(&bench, 4);
    rest(&bench).await;
    assert_eq!(bench.condition("Ready").0, "True", "{:#}", bench.status());
    assert_eq!(bench.violations(), Vec::<String>::new());
}
