//! Second failures: what waits, what goes on, and what accepting a loss changes.

use super::losses::nodes;
use super::*;
use crate::ring::FeatureLevel;
use crate::ring::fixtures::multi_dc_cluster;
use crate::ring::operation::loss::{self, losses};
use crate::ring::operation::plan_removal;

fn latest(document: Document) -> SealedDocument {
    SealedDocument::new(Document { feature_level: FeatureLevel::LATEST, ..document })
}

fn health(document: &Document, down: &[u8]) -> ReplicaHealth {
    ReplicaHealth::new(document, &BTreeMap::new(), |id| match nodes(down).contains(&id) {
        true => MemberHealth::Unavailable,
        false => MemberHealth::Up,
    })
}

fn accept(document: &mut SealedDocument, subject: u8, accepted: &[u8], down: &[u8]) {
    let (mut child, accepted) = (document.child(), BTreeSet::from_iter(nodes(accepted)));
    loss::accept(&mut child, node(subject), &accepted, &health(document, down)).unwrap();
    let child = SealedDocument::new(child);
    assert_eq!(check_child(document, &child), Ok(()));
    *document = child;
}

fn assert_removed(document: &Document, removed: &[u8]) {
    let has_finished =
        |record: &OperationRecord| matches!(record.state, OperationState::Finished(_));
    assert!(document.operations.values().all(has_finished), "{:?}", document.operations);
    assert!(nodes(removed).iter().all(|node| !document.members.contains_key(node)));
    assert_eq!(document.abandoned, []);
}

#[test]
fn second_loss_holds_up_only_shared_partitions_until_it_is_accepted() {
    for epochs in 0..6 {
        let replace = OperationKind::Replace;
        let mut document = submit(&latest(cluster(5, 3)), "a", replace, Some(7), Some(0)).unwrap();
        drive_for(&mut document, &nodes(&[0]), epochs);
        document = submit(&document, "b", replace, Some(8), Some(1)).unwrap();
        drive(&mut document, &nodes(&[0, 1]));
        let held_by = |number| {
            let entries = (0..).zip(&document.table);
            Vec::from_iter(entries.filter(|(_, e)| e.contains_node(node(number))).map(|(at, _)| at))
        };
        let loss = losses(&document, &health(&document, &[0, 1])).remove(&node(0)).unwrap();
        assert_eq!([held_by(0), held_by(1)], [loss.quorum_writes.clone(), loss.quorum_writes]);
        let mut returned = document.clone();
        drive(&mut returned, &nodes(&[0]));
        assert_removed(&returned, &[0, 1]);
        accept(&mut document, 0, &[2, 3, 4], &[0, 1]);
        assert_eq!(drive(&mut document, &nodes(&[0, 1])), 0, "intact replicas are not abandoned");
        accept(&mut document, 0, &[0, 1], &[0, 1]);
        drive_for(&mut document, &nodes(&[0]), 1);
        assert_eq!(drive(&mut document, &nodes(&[0, 1])), 0, "node 1 was back in between");
        accept(&mut document, 0, &[0, 1], &[0, 1]);
        drive(&mut document, &nodes(&[0, 1]));
        assert_removed(&document, &[0, 1]);
    }
}

#[test]
fn loss_distinguishes_local_writes_quorum_writes_and_everything() {
    let document = multi_dc_cluster(6, 3, 2);
    let kinds = |down: &[u8]| {
        let loss = losses(&document, &health(&document, down)).remove(&node(1)).unwrap_or_default();
        [loss.local_writes, loss.quorum_writes, loss.no_replica].map(|all| !all.is_empty())
    };
    assert_eq!(kinds(&[0, 1]), [false, false, false]);
    assert_eq!(kinds(&[1, 3, 5]), [true, false, false]);
    assert_eq!(kinds(&[0, 1, 3, 5]), [false, true, false]);
    assert_eq!(kinds(&[0, 1, 2, 3, 4, 5]), [false, false, true]);
}

#[test]
fn rebuild_begins_only_where_its_sources_report_intact_replicas() {
    let document =
        submit(&latest(cluster(3, 3)), "r", OperationKind::Rebuild, Some(0), None).unwrap();
    let next =
        |reports: &_| next_child(&document, reports, |_| MemberHealth::Up, &MoveLimits::default());
    assert_eq!(next(&reports(&document, &[node(1)])), None);
    let mut reports = reports(&document, &[]);
    let damaged = Partition::all(document.partition_bits).take(10);
    reports.get_mut(&node(1)).unwrap().lost =
        damaged.map(|partition| LostReplica { partition, since: 1 }).collect();
    let table = next(&reports).unwrap().table;
    assert!((0..table.len()).filter(|index| table[*index].moving().is_some()).eq(10..18));
}

#[test]
fn dead_members_leave_one_after_the_other() {
    let mut document = latest(cluster(5, 3));
    for number in [0, 1] {
        let (kind, also) = (OperationKind::Leave, BTreeSet::new());
        let leave = Operation { node: Some(node(number)), also, ..Operation::new(kind) };
        let down = BTreeSet::from_iter(nodes(&[0, 1]));
        let planned = plan_removal(&document, &number.to_string(), &leave, (node(number), &down));
        let Ok(PlannedOperation::Child(child)) = planned else { panic!("{planned:?}") };
        document = SealedDocument::new(*child);
        accept(&mut document, number, &[0, 1], &[0, 1]);
        drive(&mut document, &nodes(&[0, 1]));
        assert_removed(&document, &[number]);
    }
}

#[test]
fn join_finishes_while_another_datacenter_is_down() {
    let first = latest(multi_dc_cluster(6, 3, 2));
    let mut document = submit(&first, "j", OperationKind::Join, Some(7), None).unwrap();
    drive(&mut document, &nodes(&[1, 3, 5]));
    assert_removed(&document, &[]);
    assert!(document.owns_anything(node(7)));
}

#[test]
fn site_is_replaced_node_by_node_despite_an_idle_member() {
    let mut first = multi_dc_cluster(6, 3, 2);
    first.members.insert(node(7), member(7));
    let (mut document, down) = (latest(first), nodes(&[0, 2, 4]));
    for (dead, by) in [(0, 8), (2, 9), (4, 7)] {
        let (kind, member, also) = (OperationKind::Replace, Some(member(by)), BTreeSet::new());
        let replace = Operation { node: Some(node(by)), member, also, ..Operation::new(kind) };
        let lost = (node(dead), &BTreeSet::from_iter(down.clone()));
        let planned = plan_removal(&document, &dead.to_string(), &replace, lost);
        let Ok(PlannedOperation::Child(child)) = planned else { panic!("{planned:?}") };
        document = SealedDocument::new(*child);
        accept(&mut document, dead, &[0, 2, 4], &[0, 2, 4]);
        drive(&mut document, &down);
        assert_removed(&document, &[dead]);
    }
}

#[test]
fn leaver_stays_while_the_others_need_its_vote() {
    let mut document = leave(&latest(multi_dc_cluster(7, 3, 2)), "l", 0, &[], true);
    drive(&mut document, &nodes(&[1, 3, 5]));
    assert!(document.members.contains_key(&node(0)) && !document.owns_anything(node(0)));
    drive(&mut document, &nodes(&[1, 3]));
    assert_removed(&document, &[0]);
}

#[test]
fn replaced_node_that_returns_is_copied_where_other_sources_are_missing() {
    for epochs in 0..2 {
        let mut document =
            submit(&latest(cluster(5, 3)), "a", OperationKind::Replace, Some(7), Some(0)).unwrap();
        drive_for(&mut document, &nodes(&[0]), epochs);
        drive(&mut document, &nodes(&[0, 1]));
        assert!(!losses(&document, &health(&document, &[1])).contains_key(&node(0)));
        drive_for(&mut document, &nodes(&[1]), 2);
        for down in [0, 1] {
            let mut document = document.clone();
            drive(&mut document, &nodes(&[down]));
            assert_removed(&document, &[0]);
        }
    }
}

#[test]
fn accepted_loss_is_remembered_after_its_operations_end() {
    for level in [FeatureLevel(9), FeatureLevel(10)] {
        let (first, replace) =
            (Document { feature_level: level, ..cluster(5, 3) }, OperationKind::Replace);
        let mut document =
            submit(&SealedDocument::new(first), "a", replace, Some(7), Some(0)).unwrap();
        document = submit(&document, "b", replace, Some(8), Some(1)).unwrap();
        drive(&mut document, &nodes(&[0, 1]));
        assert_eq!(document.loss_epoch(), None);
        let before = document.epoch;
        for subject in [0, 1] {
            accept(&mut document, subject, &[0, 1], &[0, 1]);
            assert!(document.loss_epoch() > Some(before), "{level}");
        }
        drive(&mut document, &nodes(&[0, 1]));
        assert_removed(&document, &[0, 1]);
        assert!(document.loss_epoch() > Some(before), "{level}");
        assert_eq!(document.abandoned_epoch.is_some(), level.has_10());
    }
}

#[test]
fn replace_that_loses_nothing_is_no_loss() {
    let replace = OperationKind::Replace;
    let mut document = submit(&latest(cluster(5, 3)), "a", replace, Some(7), Some(0)).unwrap();
    accept(&mut document, 0, &[0], &[0]);
    drive(&mut document, &nodes(&[0]));
    assert_removed(&document, &[0]);
    assert_eq!(document.loss_epoch(), None);
}
