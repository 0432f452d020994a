//! Targets without room, and holders that turn out to be corrupted during a recovery.

use super::shapes::{assert_settled, recover, reshape, upgraded};
use super::*;
use crate::ring::Arrivals;
use crate::ring::fixtures::multi_dc_cluster;
use crate::ring::operation::recover::is_merge_stuck;
use crate::ring::operation::{cancel, room};

/// Returns the next document, if nothing has been copied yet and the reports are changed by `edit`.
fn step(
    document: &SealedDocument,
    edit: impl Fn(NodeId, &mut MoveReport),
) -> Option<SealedDocument> {
    let mut reports = reports(document, &[]);
    for (node, report) in &mut reports {
        report.copied.clear();
        edit(*node, report);
    }
    let child = next_child(document, &reports, |_| MemberHealth::Up, &MoveLimits::default())?;
    let child = SealedDocument::new(child);
    assert_eq!(check_child(document, &child), Ok(()));
    Some(child)
}

/// One node with all data, and two members that own nothing.
fn with_empty_members() -> SealedDocument {
    let mut document = cluster(1, 1);
    document.members.extend([1, 2].map(|number| (node(number), member(number))));
    upgraded(document)
}

#[test]
fn move_to_a_node_without_room_is_reverted_and_its_copy_dropped() {
    let join = submit(&upgraded(cluster(3, 3)), "j", OperationKind::Join, Some(7), None).unwrap();
    for (mut document, target) in [(join, 7), (reshape(&with_empty_members(), &[3]).unwrap(), 1)] {
        let (target, mut arrivals) = (node(target), Arrivals::default());
        document = step(&document, |_, _| {}).unwrap();
        arrivals.update(&document, target);
        let begun = document.table.iter().filter(|entry| entry.contains_node(target)).count();
        assert!(begun > 0 && arrivals.reverted(&document, target).is_empty());

        let mut finished = document.clone();
        drive(&mut finished, &[]);
        let number = (0..8).find(|number| node(*number) == target);
        finished = submit(&finished, "r", OperationKind::Replace, Some(9), number).unwrap();
        drive(&mut finished, &[target]);
        assert!(!finished.owns_anything(target));
        assert_eq!(arrivals.reverted(&finished, target), [], "it may hold the last copy");

        let is_full = |node, report: &mut MoveReport| {
            report.intake.room = (node == target).then_some(0);
        };
        while let Some(child) = step(&document, is_full) {
            document = child;
        }
        assert!(!document.owns_anything(target));
        arrivals.update(&document, target);
        assert_eq!(arrivals.reverted(&document, target).len(), begun);
        drive(&mut document, &[]);
        assert_settled(&document);
    }
}

#[test]
fn cancelled_growth_only_drops_what_was_added() {
    let before = with_empty_members();
    for epochs in [2, 5, 9] {
        let mut document = reshape(&before, &[3]).unwrap();
        drive_for(&mut document, &[], epochs);
        let cancelled = cancel(&document, &before.epoch.to_string()).unwrap().unwrap();
        document = SealedDocument::new(cancelled);
        drive(&mut document, &[]);
        assert_settled(&document);
        assert!(document.table.iter().zip(&before.table).all(|(a, b)| a.slots == b.slots));
    }
}

#[test]
fn shortfall_counts_what_a_node_gains() {
    let before = with_empty_members();
    let document = reshape(&before, &[3]).unwrap();
    let needed = 10 * document.table.len() as u64;
    let with_room = |room| {
        let report = |room, replica_bytes| MoveReport {
            intake: Intake { room: Some(room), replica_bytes, failure: None },
            ..MoveReport::default()
        };
        let reports = [(node(0), report(0, Some(10))), (node(1), report(room, None))];
        room::shortfall(&document.operations[&before.epoch.to_string()], &reports.into())
    };
    assert_eq!(with_room(needed), None);
    assert_eq!(with_room(5), Some(room::Shortfall { node: node(1), needed, room: 5 }));
}

#[test]
fn merge_of_a_recovery_starts_over_only_if_an_intact_holder_has_the_same_data() {
    let mut document = recover(&upgraded(multi_dc_cluster(6, 2, 3)), &[1, 3, 5]).unwrap();
    let partition = Partition { k: document.partition_bits, index: 0 };
    let lost = LostReplica { partition, since: 1 };
    let corrupting = |numbers: &'static [u8]| {
        move |id, report: &mut MoveReport| {
            report.lost.extend(numbers.iter().any(|number| node(*number) == id).then_some(lost));
            report.sums.insert(partition, 7);
        }
    };
    assert_eq!(step(&document, corrupting(&[0, 2, 4])), None, "nothing could restore the ranges");
    let mut forged = document.child();
    forged.table[0].version = forged.epoch;
    forged.table[0].slots.values_mut().flatten().for_each(|slot| slot.since = forged.epoch);
    assert!(check_child(&document, &SealedDocument::new(forged)).is_err());

    let mut reported = reports(&document, &[]);
    let is_stuck = |reported: &BTreeMap<NodeId, MoveReport>| {
        is_merge_stuck(&document, &ReplicaHealth::new(&document, reported, |_| MemberHealth::Up))
    };
    reported.iter_mut().for_each(|(id, report)| corrupting(&[2])(*id, report));
    assert!(!is_stuck(&reported));
    let differing = |id, report: &mut MoveReport| {
        corrupting(&[2])(id, report);
        report.sums.insert(partition, 7 + u64::from(id == node(2)));
    };
    reported.iter_mut().for_each(|(id, report)| differing(*id, report));
    assert!(is_stuck(&reported) && step(&document, differing).is_none(), "it may hold more");
    let PlannedOperation::Child(child) =
        plan_rebuild(&document, "b", node(2), &BTreeSet::from([partition])).unwrap()
    else {
        panic!("a new operation");
    };
    document = step(&SealedDocument::new(*child), corrupting(&[2])).unwrap();
    let tenures = [0, 2, 4].map(|number| document.table[0].tenure(node(number)));
    assert_eq!(tenures, [Some(1), Some(document.epoch), Some(1)]);
    drive(&mut document, &[]);
    assert_settled(&document);
    assert_eq!(document.table[0].tenure(node(2)), tenures[1], "it needs no rebuild");
}
