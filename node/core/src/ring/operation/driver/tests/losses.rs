//! Permanent loss of nodes during operations. For any node at any step, a concurrent replace must
//! let all operations finish or fail with a reason.

use super::*;

/// The operation that is running when a node is lost: its kind, its node, the node that it
/// replaces, and the nodes already lost.
type RunningOperation = (OperationKind, Option<u8>, Option<u8>, &'static [u8]);

fn start_operation((kind, subject, replaces, _): RunningOperation) -> SealedDocument {
    let first = match kind {
        OperationKind::Rebalance => uneven_cluster(),
        // Five replicas leave a majority despite a lost replica and a lost node.
        OperationKind::Rebuild => SealedDocument::new(cluster(7, 5)),
        _ => SealedDocument::new(cluster(5, 3)),
    };
    submit(&first, "runs", kind, subject, replaces).unwrap()
}

pub(super) fn nodes(numbers: &[u8]) -> Vec<NodeId> {
    numbers.iter().copied().map(node).collect()
}

/// Also asserts that the `removed` nodes are gone and that every partition has N owners.
fn assert_finished_and_balanced(document: &SealedDocument, removed: &[u8], scenario: &str) {
    for (id, record) in &document.operations {
        let finished = matches!(record.state, OperationState::Finished(_) | OperationState::Done);
        assert!(finished, "{scenario}: {id} is {:?}", record.state);
    }
    assert!(document.table.iter().all(|entry| entry.moving().is_none()), "{scenario}");
    for removed in nodes(removed) {
        assert!(!document.members.contains_key(&removed), "{scenario}: {removed} is a member");
        assert!(!document.owns_anything(removed), "{scenario}: {removed} owns something");
    }
    let mut shares: BTreeMap<NodeId, usize> = BTreeMap::new();
    for member in document.members.iter().filter(|(_, member)| member.weight > 0) {
        shares.insert(*member.0, 0);
    }
    for entry in &document.table {
        let owners: BTreeSet<NodeId> = entry.owners().map(|owner| owner.node).collect();
        assert_eq!(owners.len() as u32, document.replication["dc1"], "{scenario}");
        owners.into_iter().for_each(|owner| *shares.entry(owner).or_default() += 1);
    }
    let (least, most) = (shares.values().min(), shares.values().max());
    assert!(least.zip(most).is_some_and(|(l, m)| m - l <= 1), "{scenario}: {shares:?}");
}

/// Loses a node after each possible number of epochs, and replaces it at once or 3 epochs later.
fn replace_lost_node_at_every_step(
    operation: RunningOperation,
    lost: u8,
    replacement: u8,
    removed: &[u8],
) {
    replace_lost_node_during(
        &start_operation(operation),
        operation.3,
        (lost, replacement),
        None,
        removed,
    );
}

/// Like [`replace_lost_node_at_every_step`], for an operation that has already started.
/// `next_leaver` leaves afterwards, immediately if it owns nothing.
fn replace_lost_node_during(
    started: &SealedDocument,
    already_lost: &[u8],
    lost: (u8, u8),
    next_leaver: Option<u8>,
    removed: &[u8],
) {
    let ((lost, replacement), down_before) = (lost, nodes(already_lost));
    let operation = &started.operations["runs"].operation;
    let down_after: Vec<NodeId> = down_before.iter().copied().chain([node(lost)]).collect();
    for delay in [0, 3] {
        for epochs in 0.. {
            let mut document = started.clone();
            let driven = drive_for(&mut document, &down_before, epochs);
            let finished = document.operations.values().all(|record| !record.is_running());
            if finished || !document.members.contains_key(&node(lost)) {
                break;
            }
            assert_eq!(driven, epochs, "the operation stalled without a failure");
            drive_for(&mut document, &down_after, delay);
            if !document.members.contains_key(&node(lost)) {
                break;
            }
            let scenario = format!("{operation:?}, {lost} is lost in epoch {epochs} + {delay}");
            let replaced =
                submit(&document, "replace", OperationKind::Replace, Some(replacement), Some(lost));
            let was_running = document.operations["runs"].is_running();
            document = replaced.unwrap_or_else(|refused| panic!("{scenario}: {refused}"));
            drive(&mut document, &down_after);
            if let Some(next_leaver) =
                next_leaver.filter(|next_leaver| document.members.contains_key(&node(*next_leaver)))
            {
                let owns = document.owns_anything(node(next_leaver));
                assert!(!(was_running && owns), "{scenario}: {next_leaver} was given a replica");
                document = leave(&document, "next", next_leaver, &[], owns);
                drive(&mut document, &down_after);
            }
            assert_finished_and_balanced(&document, removed, &scenario);
        }
    }
}

#[test]
fn replace_survives_loss_of_the_replacement() {
    replace_lost_node_at_every_step(
        (OperationKind::Replace, Some(7), Some(0), &[0]),
        7,
        8,
        &[0, 7],
    );
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn replace_completes_after_chain_of_lost_successors() {
    for (first, second) in (0..10).flat_map(|a| (0..10).map(move |b| (a, b))) {
        let mut document = start_operation((OperationKind::Replace, Some(7), Some(0), &[0]));
        drive_for(&mut document, &nodes(&[0]), first);
        if !document.operations["runs"].is_running() {
            continue;
        }
        let replace = |document: &SealedDocument, id, replacement, lost| {
            submit(document, id, OperationKind::Replace, Some(replacement), Some(lost)).unwrap()
        };
        document = replace(&document, "b", 8, 7);
        drive_for(&mut document, &nodes(&[0, 7]), second);
        if document.operations.values().all(|record| !record.is_running()) {
            continue;
        }
        document = replace(&document, "a", 9, 8);
        drive(&mut document, &nodes(&[0, 7, 8]));
        assert_finished_and_balanced(
            &document,
            &[0, 7, 8],
            &format!("{first}, then {second} epochs"),
        );
    }
}

#[test]
fn join_survives_loss_of_a_source() {
    replace_lost_node_at_every_step((OperationKind::Join, Some(7), None, &[]), 0, 8, &[0]);
    // The joiner itself replaces the lost node.
    replace_lost_node_at_every_step((OperationKind::Join, Some(7), None, &[]), 0, 7, &[0]);
}

#[test]
fn replace_inherits_moves_of_lost_joiner() {
    for kind in [OperationKind::Join, OperationKind::Rebalance] {
        let joiner = if kind == OperationKind::Join { 7 } else { 5 };
        let subject = (kind == OperationKind::Join).then_some(joiner);
        let operation: RunningOperation = (kind, subject, None, &[]);
        let before = start_operation(operation);
        for epochs in 0..12 {
            let mut document = before.clone();
            drive_for(&mut document, &[], epochs);
            if !document.operations["runs"].is_running() {
                break;
            }
            let replaced = submit(&document, "r", OperationKind::Replace, Some(8), Some(joiner));
            document = replaced.unwrap();
            drive(&mut document, &nodes(&[joiner]));
            assert!(!document.members.contains_key(&node(joiner)), "{kind:?} {epochs}");
            // The join of a removed node need not succeed.
            let mut rest = Document::clone(&document);
            if kind == OperationKind::Join {
                let join = rest.operations.remove("runs").unwrap();
                assert!(!join.is_running() && !matches!(join.state, OperationState::Cancelled(_)));
            }
            let scenario = format!("{kind:?}, lost in epoch {epochs}");
            assert_finished_and_balanced(&SealedDocument::new(rest), &[joiner], &scenario);
        }
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn leave_survives_loss_of_target_or_leaver() {
    for kind in [OperationKind::Leave, OperationKind::Drain] {
        let removed: &[u8] = if kind == OperationKind::Leave { &[0, 1] } else { &[1] };
        replace_lost_node_at_every_step((kind, Some(0), None, &[]), 1, 8, removed);
        replace_lost_node_at_every_step((kind, Some(0), None, &[]), 0, 8, &[0]);
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn leave_assigns_nothing_to_next_leaver_after_loss() {
    let both = leave(&SealedDocument::new(cluster(6, 3)), "runs", 0, &[1], true);
    replace_lost_node_during(&both, &[], (2, 8), Some(1), &[0, 1, 2]);
    replace_lost_node_during(&both, &[], (0, 8), Some(1), &[0, 1]);
    replace_lost_node_during(&both, &[], (1, 8), Some(1), &[0, 1]);
}

#[test]
fn rebuild_ends_after_loss_of_any_owner() {
    replace_lost_node_at_every_step((OperationKind::Rebuild, Some(0), None, &[]), 1, 8, &[1]);
    replace_lost_node_at_every_step((OperationKind::Rebuild, Some(0), None, &[]), 0, 8, &[0]);
}

#[test]
fn replace_is_rejected_for_sole_replica() {
    let alone = SealedDocument::new(cluster(3, 1));
    let refused = submit(&alone, "r", OperationKind::Replace, Some(7), Some(0));
    assert!(matches!(refused, Err(OperationRefused::TooFewReplicas(_))), "{refused:?}");
}

#[test]
fn replace_rejects_leaving_node_as_replacement() {
    let document = start_operation((OperationKind::Leave, Some(0), None, &[]));
    let refused = submit(&document, "r", OperationKind::Replace, Some(0), Some(1));
    assert_eq!(refused, Err(OperationRefused::Busy("runs".into())));
}

#[test]
fn operation_fails_when_target_is_removed() {
    let mut first = Document::clone(&uneven_cluster());
    let moves = moves_of(&first, 0, 5, usize::MAX);
    let (kind, node_id) = (OperationKind::Leave, Some(node(0)));
    let also = BTreeSet::new();
    let operation = Operation { node: node_id, also, ..Operation::new(kind) };
    let progress = OperationProgress { replaces: None, cancelling: false, moves };
    let state = OperationState::Running(progress);
    first
        .operations
        .insert("l".into(), OperationRecord { operation, state, started: 1, finished: 0 });
    let first = SealedDocument::new(first);
    let mut child = first.child();
    child.members.remove(&node(5));
    let mut document = SealedDocument::new(child);
    assert_eq!(check_child(&first, &document), Ok(()), "it owns nothing yet");
    drive(&mut document, &[]);
    let record = &document.operations["l"];
    let OperationState::Failed(summary) = &record.state else { panic!("{record:?}") };
    assert_eq!(summary.moved, 0);
    assert!(document.members.contains_key(&node(0)), "it has not left");
}

#[test]
fn replacement_may_have_the_machine_name_of_a_node_in_another_data_center() {
    use crate::ring::{FeatureLevel, fixtures::multi_dc_cluster};

    let mut first = multi_dc_cluster(6, 3, 2);
    first.feature_level = FeatureLevel::LATEST;
    first.members.get_mut(&node(1)).unwrap().machine = member(6).machine;
    let first = SealedDocument::new(first);
    let mut document = submit(&first, "r", OperationKind::Replace, Some(6), Some(0)).unwrap();
    drive(&mut document, &[node(0)]);
    assert!(document.table.iter().all(|entry| entry.contains_node(node(6))));
    assert!(!document.members.contains_key(&node(0)));
}
