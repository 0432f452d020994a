//! Changes of the replication factors, and recoveries, with cancels and failures at any epoch.

use super::*;
use crate::quorum::ConsistencyLevel::{All, Exactly, LocalQuorum, Quorum};
use crate::ring::document::recoveries::next_era;
use crate::ring::fixtures::multi_dc_cluster;
use crate::ring::operation::recover::{Casualties, Unrecoverable};
use crate::ring::operation::{cancel, plan_removal};
use crate::ring::{FeatureLevel, Handovers};

pub(super) fn upgraded(document: Document) -> SealedDocument {
    SealedDocument::new(Document { feature_level: FeatureLevel::LATEST, ..document })
}

fn factors(counts: &[u32]) -> BTreeMap<String, u32> {
    let named = (1..).zip(counts).map(|(number, count)| (format!("dc{number}"), *count));
    named.filter(|(_, count)| *count > 0).collect()
}

fn sealed(planned: PlannedOperation) -> SealedDocument {
    let PlannedOperation::Child(child) = planned else { panic!("{planned:?}") };
    SealedDocument::new(*child)
}

pub(super) fn reshape(
    document: &SealedDocument,
    counts: &[u32],
) -> Result<SealedDocument, OperationRefused> {
    let operation =
        Operation { replication: factors(counts), ..Operation::new(OperationKind::Replicas) };
    plan_for(document, &document.epoch.to_string(), &operation, None).map(sealed)
}

fn losing(numbers: &[u8]) -> Casualties {
    Casualties { lost: numbers.iter().copied().map(node).collect(), ..Casualties::default() }
}

pub(super) fn recover(document: &Document, lost: &[u8]) -> Result<SealedDocument, Unrecoverable> {
    let next = losing(lost).recover(document, next_era(document.epoch), &[1])?;
    assert_eq!(next.validate(), Ok(()));
    Ok(SealedDocument::new(next))
}

pub(super) fn assert_settled(document: &Document) {
    assert!(
        document.operations.values().all(|record| !record.is_running()),
        "{:#?}",
        document.operations
    );
    assert!(document.has_shape(&document.replication));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    #[ignore = "takes long: tests/run slow"]
    fn any_change_ends_in_an_even_table(
        before in [0..4u32, 1..4u32],
        after in [1..5u32, 0..5u32],
        (epochs, event, victim) in (0..12usize, 0..6, 0..5u8),
    ) {
        let mut document = reshape(&upgraded(multi_dc_cluster(10, 2, 2)), &before).unwrap();
        drive(&mut document, &[]);
        let (id, victim) = (document.epoch.to_string(), victim * 2);
        document = reshape(&document, &after).unwrap();
        drive_for(&mut document, &[], epochs);
        let fewest = before.iter().sum::<u32>().min(after.iter().sum());
        prop_assert!(*document.replica_range().start() >= fewest);
        let (mut expected, mut down) = (factors(&after), vec![node(victim)]);
        let leave = Operation { node: Some(node(victim)), ..Operation::new(OperationKind::Leave) };
        match event {
            0 => {
                drive(&mut document, &std::mem::take(&mut down));
                prop_assert!(document.table.iter().all(|entry| entry.resize.is_none()));
            }
            1 if fewest > 1 => document = submit(&document, "x", OperationKind::Replace, Some(20), Some(victim)).unwrap(),
            2 if fewest > 1 => document = sealed(plan_removal(&document, "x", &leave, (node(victim), &BTreeSet::new())).unwrap()),
            3 => {
                document = recover(&document, &[victim, victim + 1]).unwrap();
                expected = document.replication.clone();
            }
            4 => {
                down.clear();
                document = submit(&document, "x", OperationKind::Rebuild, Some(victim), None).unwrap_or(document);
            }
            _ => {
                down.clear();
                if let Ok(Some(child)) = cancel(&document, &id) {
                    (document, expected) = (SealedDocument::new(child), factors(&before));
                }
            }
        }
        drive(&mut document, &down);
        assert_settled(&document);
        prop_assert_eq!(&document.replication, &expected);
    }
}

#[test]
fn rebuild_ends_if_an_intact_replica_has_become_the_only_one() {
    let mut document = reshape(&upgraded(multi_dc_cluster(10, 2, 2)), &[1, 1]).unwrap();
    drive(&mut document, &[]);
    document = reshape(&document, &[1, 0]).unwrap();
    document = submit(&document, "x", OperationKind::Rebuild, Some(0), None).unwrap();
    drive(&mut document, &[]);
    assert_settled(&document);
}

#[test]
fn acceptors_refuse_a_resize_without_its_merges() {
    for target in [2, 4] {
        let mut document = reshape(&upgraded(cluster(5, 3)), &[target]).unwrap();
        drive_for(&mut document, &[], 1);
        let mut finished = document.clone();
        drive_for(&mut finished, &[], 1);
        let mut forged = Document::clone(&finished);
        for planned in forged.operations.values_mut().flat_map(OperationRecord::moves_mut) {
            planned.proofs.truncate(1);
        }
        assert_eq!(
            check_child(&document, &SealedDocument::new(forged)).unwrap_err().code(),
            "arrow_refused"
        );
    }
}

#[test]
fn factors_that_break_a_bucket_are_refused() {
    let mut document = cluster(5, 3);
    (document.defaults.r, document.defaults.w) = (Exactly(2), Exactly(2));
    let document = upgraded(document);
    assert!(matches!(reshape(&document, &[1]), Err(OperationRefused::LevelUnreachable { .. })));
    assert!(matches!(reshape(&document, &[4]), Err(OperationRefused::LevelsApart { .. })));
    assert!(matches!(reshape(&document, &[0]), Err(OperationRefused::Malformed(_))));
    assert!(reshape(&document, &[2]).is_ok());
}

#[test]
fn removed_replica_is_erased_unless_its_node_was_declared_dead() {
    let mut begun = reshape(&upgraded(cluster(3, 3)), &[2]).unwrap();
    drive_for(&mut begun, &[], 1);
    let noted = Handovers::default().updated_for(&begun, node(0));
    let erased = |mut document: SealedDocument, down: &[NodeId]| {
        drive(&mut document, down);
        noted.updated_for(&document, node(0)).completed(&document, node(0)).len()
    };
    assert_eq!((noted.len(), erased(begun.clone(), &[])), (8, 8));
    assert_eq!(erased(SealedDocument::new(cancel(&begun, "1").unwrap().unwrap()), &[]), 0);
    assert_eq!(
        erased(submit(&begun, "x", OperationKind::Replace, Some(9), Some(0)).unwrap(), &[node(0)]),
        0
    );
    assert_eq!(erased(recover(&begun, &[0]).unwrap(), &[]), 0);
}

#[test]
fn loss_depends_on_what_is_left_and_on_the_buckets() {
    let mut sites = multi_dc_cluster(6, 3, 2);
    assert!(!losing(&[1, 3, 5]).loses_writes(&sites));
    assert!(losing(&[0, 1, 3, 5]).loses_writes(&sites));
    sites.defaults.w = LocalQuorum;
    assert!(losing(&[1, 3]).loses_writes(&sites) && !losing(&[0, 1]).loses_writes(&sites));
    assert_eq!(losing(&[1, 2]).loss(&cluster(3, 3)).quorum_writes.len(), 32);
    assert_eq!(losing(&[1]).loss(&cluster(2, 1)).no_replica.len(), 16);

    // Of two replicas, one is left. But the other lost node may have been its fallback.
    let mut pairs = cluster(4, 2);
    let first = pairs.table[0].clone();
    pairs.table.fill(first.clone());
    let (owners, others): (Vec<u8>, Vec<u8>) = (0..4).partition(|n| first.contains_node(node(*n)));
    for is_sloppy in [true, false] {
        pairs.defaults.sloppy = is_sloppy;
        assert_eq!(losing(&[owners[0], others[0]]).loses_writes(&pairs), is_sloppy);
    }
}

#[test]
fn recovery_fits_factors_and_levels_to_the_survivors() {
    let mut document = cluster(5, 3);
    (document.defaults.r, document.defaults.w) = (Exactly(2), Exactly(3));
    let mut two = recover(&upgraded(document), &[0, 1, 2]).unwrap();
    assert!(matches!(cancel(&two, "recover-1000000000"), Err(OperationRefused::NotCancellable(_))));
    let one = recover(&two, &[3]).unwrap();
    assert_eq!((one.defaults.r, one.defaults.w, one.epoch), (Quorum, All, 2_000_000_000));
    drive(&mut two, &[]);
    assert_settled(&two);
    assert_eq!(two.replication, factors(&[2]));
    let rejoined = submit(&two, "x", OperationKind::Join, Some(0), None).unwrap_err();
    assert!(rejoined.to_string().contains("given up"), "{rejoined}");
}
