//! Tests legal and illegal changes of the cluster document, one rule at a time.

use super::*;
use crate::ring::fixtures::{cluster, member, node};
use crate::ring::{
    BucketName, BucketSettings, Member, Mode, Operation, OperationKind, OperationRecord,
};
use crate::ring::{MoveRecord, MoveStage, OperationProgress, OperationState, Partition};
use crate::ring::{SlotState, TokenSecret};
use std::collections::BTreeSet;

use proptest::prelude::*;

/// Applies `change` to a copy of the previous document, and returns the error code or "legal".
fn verdict(change: impl FnOnce(&mut Document)) -> &'static str {
    let mut parent = cluster(5, 3);
    parent.buckets.insert(BucketName::new(b"declared").unwrap(), BucketSettings::default());
    parent.members.insert(node(9), member(9));
    parent.operations.insert("done".into(), record(1));
    let mut child = parent.child();
    change(&mut child);
    let verdict = check_child(&SealedDocument::new(parent), &SealedDocument::new(child));
    verdict.map_or_else(|illegal| illegal.code(), |()| "legal")
}

fn record(epoch: u64) -> OperationRecord {
    let kind = OperationKind::Leave;
    let also = BTreeSet::new();
    let operation = Operation { rebalance: false, also, ..Operation::new(kind) };
    OperationRecord { operation, state: OperationState::Done, started: epoch, finished: epoch }
}

#[test]
fn legal_changes_are_accepted() {
    assert_eq!(verdict(|_| ()), "legal");
    assert_eq!(verdict(|child| child.defaults.sloppy = false), "legal");
    assert_eq!(verdict(|child| drop(child.members.insert(node(7), member(7)))), "legal");
    assert_eq!(verdict(|child| drop(child.members.remove(&node(9)))), "legal");
    let heavier = |child: &mut Document| child.members.get_mut(&node(0)).unwrap().weight = 7;
    assert_eq!(verdict(heavier), "legal");
    let relabel = |child: &mut Document| child.members.get_mut(&node(0)).unwrap().rack = "x".into();
    assert_eq!(verdict(relabel), "legal");
    let lww = BucketSettings { mode: Mode::LastWriteWins, ..BucketSettings::default() };
    let declare = |child: &mut Document| {
        child.buckets.insert(BucketName::new(b"new").unwrap(), lww);
    };
    assert_eq!(verdict(declare), "legal");
    assert_eq!(verdict(|child| drop(child.operations.insert("new".into(), record(2)))), "legal");
}

#[test]
fn retargeting_a_waiting_move_requires_a_replace() {
    let mut parent = cluster(5, 3);
    parent.members.extend([(node(7), member(7)), (node(8), member(8))]);
    let k = parent.partition_bits;
    let [first, second] = [0, 1].map(|index: usize| parent.table[index].slots["dc1"][0].owner);
    let waiting = |index, from| MoveRecord::waiting(Partition { k, index }, "dc1", from, node(7));
    let moved = MoveRecord { stage: MoveStage::Moved, ..waiting(1, second) };
    let moves = vec![waiting(0, first), moved];
    let running = |kind, number, replaces, moves, started| {
        let (node, also) = (Some(node(number)), BTreeSet::new());
        let operation = Operation { node, also, ..Operation::new(kind) };
        let state =
            OperationState::Running(OperationProgress { replaces, cancelling: false, moves });
        OperationRecord { operation, state, started, finished: 0 }
    };
    parent.operations.insert("j".into(), running(OperationKind::Join, 7, None, moves, 1));
    let verdict = |recorded: Option<OperationKind>, move_index: usize, to: u8| {
        let mut child = parent.child();
        child.operations.get_mut("j").unwrap().moves_mut()[move_index].to = node(to);
        if let Some(kind) = recorded {
            let replaces = (kind == OperationKind::Replace).then(|| node(7));
            child
                .operations
                .insert("r".into(), running(kind, 8, replaces, Vec::new(), child.epoch));
        }
        let verdict =
            check_child(&SealedDocument::new(parent.clone()), &SealedDocument::new(child));
        verdict.map_or_else(|illegal| illegal.code(), |()| "legal")
    };
    assert_eq!(verdict(Some(OperationKind::Replace), 0, 8), "legal");
    assert_eq!(verdict(None, 0, 8), "running_operation_changed");
    assert_eq!(verdict(Some(OperationKind::Rebalance), 0, 8), "running_operation_changed");
    // A finished move cannot be retargeted, and no move may target its own source.
    assert_eq!(verdict(Some(OperationKind::Replace), 1, 8), "running_operation_changed");
    let own = (0..5).find(|number| node(*number) == first).unwrap();
    assert_eq!(verdict(Some(OperationKind::Replace), 0, own), "running_operation_changed");
}

#[test]
fn illegal_changes_are_rejected() {
    let refused = |code: &str, change: fn(&mut Document)| assert_eq!(verdict(change), code);
    refused("wrong_epoch", |child| child.epoch = 3);
    refused("wrong_epoch", |child| child.epoch = 1);
    refused("wrong_parent", |child| child.parent_hash = Some(crate::ring::DocumentHash([1; 32])));
    refused("wrong_parent", |child| child.parent_hash = None);
    refused("identity_changed", |child| child.cluster_id = crate::id::ClusterId::nil());
    refused("identity_changed", |child| child.cluster_name = "other".into());
    refused("identity_changed", |child| child.seed += 1);
    refused("identity_changed", |child| child.token_secret = TokenSecret([8; 32]));
    refused("replication_changed", |child| *child.replication.get_mut("dc1").unwrap() = 2);
    refused("replication_changed", |child| {
        child.replication.insert("dc2".into(), 1);
    });
    refused("invalid_document", |child| child.partition_bits += 1);
    refused("partition_bits_changed", |child| {
        split_partitions(child);
        split_partitions(child);
    });
    refused("partition_bits_changed", |child| {
        split_partitions(child);
        child.table[5].version = 1;
    });
    refused("partition_bits_changed", |child| {
        split_partitions(child);
        child.table[5].slots.get_mut("dc1").unwrap().rotate_left(1);
    });
    refused("member_owns_partitions", |child| drop(child.members.remove(&node(0))));
    refused("member_moved", |child| {
        child.members.get_mut(&node(0)).unwrap().datacenter = "dc2".into();
    });
    refused("bucket_removed", |child| child.buckets.clear());
    refused("bucket_mode_changed", |child| {
        child.buckets.values_mut().for_each(|settings| settings.mode = Mode::LastWriteWins);
    });
    refused("finished_operation_changed", |child| child.operations.clear());
    refused("finished_operation_changed", |child| {
        child.operations.get_mut("done").unwrap().operation.rebalance = true;
    });
    refused("finished_operation_changed", |child| {
        child.operations.insert("backdated".into(), record(1));
    });
}

fn split_partitions(child: &mut Document) {
    let halves = |entry: &crate::ring::PartitionEntry| [entry.clone(), entry.clone()];
    child.table = child.table.iter().flat_map(halves).collect();
    child.table.iter_mut().for_each(|entry| entry.version = child.epoch);
    child.partition_bits += 1;
}

#[test]
fn doubling_requires_that_nothing_moves() {
    let parent = SealedDocument::new(cluster(5, 3));
    let mut child = parent.child();
    split_partitions(&mut child);
    let child = SealedDocument::new(child);
    assert_eq!(check_child(&parent, &child), Ok(()));
    for partition in Partition::all(parent.partition_bits) {
        let (low, high) = partition.halves();
        assert_eq!(child.owners(low), parent.owners(partition));
        assert_eq!(child.owners(high), parent.owners(partition));
    }
    // A running operation would refer to partitions that no longer exist.
    let mut running = parent.child();
    let progress = OperationProgress { replaces: None, cancelling: false, moves: Vec::new() };
    let state = OperationState::Running(progress);
    let record = OperationRecord { state, finished: 0, ..record(2) };
    running.operations.insert("runs".into(), record);
    let running = SealedDocument::new(running);
    assert_eq!(check_child(&parent, &running), Ok(()));
    let mut child = running.child();
    split_partitions(&mut child);
    let refused = check_child(&running, &SealedDocument::new(child));
    assert_eq!(refused, Err(IllegalChange::PartitionBits));
}

#[test]
fn running_operation_keeps_its_plan_until_moves_end() {
    let parent = cluster(5, 3);
    let absent = (0..5).map(node).find(|id| !parent.table[0].contains_node(*id)).unwrap();
    let owner = parent.table[0].slots["dc1"][0].owner;
    let partition = Partition { k: parent.partition_bits, index: 0 };
    let waiting = MoveRecord::waiting(partition, "dc1", owner, absent);
    let parent = SealedDocument::new(parent);
    let mut child = parent.child();
    let progress = OperationProgress { replaces: None, cancelling: false, moves: vec![waiting] };
    let state = OperationState::Running(progress.clone());
    child.operations.insert("runs".into(), OperationRecord { state, finished: 0, ..record(2) });
    let parent = SealedDocument::new(child);
    let verdict = |change: &dyn Fn(&mut Document)| {
        let mut child = parent.child();
        change(&mut child);
        let verdict = check_child(&parent, &SealedDocument::new(child));
        verdict.map_or_else(|illegal| illegal.code(), |()| "legal")
    };
    let verdict_for_progress = |change: &dyn Fn(&mut OperationProgress)| {
        verdict(&|child: &mut Document| {
            let mut progress = progress.clone();
            change(&mut progress);
            let record = child.operations.get_mut("runs").unwrap();
            record.state = OperationState::Running(progress);
        })
    };
    assert_eq!(verdict_for_progress(&|progress| progress.cancelling = true), "legal");
    assert_eq!(
        verdict_for_progress(&|progress| progress.moves[0].stage = MoveStage::Dropped),
        "legal"
    );
    assert_eq!(
        verdict_for_progress(&|progress| progress.moves[0].stage = MoveStage::Moved),
        "move_not_recorded"
    );
    assert_eq!(
        verdict_for_progress(&|progress| progress.moves[0].stage = MoveStage::Moving),
        "invalid_document"
    );
    assert_eq!(
        verdict_for_progress(&|progress| progress.moves[0].to = owner),
        "running_operation_changed"
    );
    assert_eq!(
        verdict_for_progress(&|progress| progress.moves.clear()),
        "running_operation_changed"
    );
    assert_eq!(
        verdict_for_progress(&|progress| progress.replaces = Some(owner)),
        "running_operation_changed"
    );
    let ended = |child: &mut Document| {
        let record = child.operations.get_mut("runs").unwrap();
        record.state = OperationState::Finished(progress.summary());
        record.finished = child.epoch;
    };
    assert_eq!(verdict(&ended), "running_operation_changed", "its move still waits");
    let removed = |child: &mut Document| drop(child.operations.remove("runs"));
    assert_eq!(verdict(&removed), "running_operation_changed");
}

#[test]
fn table_changes_only_by_slot_transitions() {
    let refused = |code: &str, change: fn(&mut Document)| assert_eq!(verdict(change), code);
    refused("table_changed", |child| child.table[3].version = 2);
    refused("table_changed", |child| {
        child.table[0].slots.get_mut("dc1").unwrap().rotate_left(1);
    });
    refused("table_changed", |child| {
        let absent = (0..5).map(node).find(|id| !child.table[0].contains_node(*id)).unwrap();
        let slots = child.table[0].slots.get_mut("dc1").unwrap();
        slots[0].owner = absent;
        slots[0].state = SlotState::Stable;
    });
    refused("invalid_document", |child| drop(child.table.pop()));
    refused("invalid_document", |child| {
        child.table[0].slots.get_mut("dc1").unwrap().pop();
    });
    refused("invalid_document", |child| {
        child.table[0].slots.get_mut("dc1").unwrap()[0].owner = node(77);
    });
    refused("defaults_mode_changed", |child| child.defaults.mode = Mode::LastWriteWins);
    refused("invalid_document", |child| {
        child.defaults.w = crate::quorum::ConsistencyLevel::Exactly(4)
    });
    refused("invalid_document", |child| child.defaults.ttl = Some(0));
    refused("invalid_document", |child| {
        child.members.insert(crate::id::NodeId::nil(), member(7));
    });
    refused("invalid_document", |child| {
        child.members.get_mut(&node(9)).unwrap().rack = "\n".into();
    });
    refused("invalid_document", |child| {
        let slots = child.table[0].slots.get_mut("dc1").unwrap();
        slots[1].owner = slots[0].owner;
    });
}

/// Changes a node's machine and records a relocate.
fn relocate(child: &mut Document, number: u8, machine: &str) {
    let entry = child.members.get_mut(&node(number)).unwrap();
    entry.machine = machine.into();
    let (kind, member) = (OperationKind::Relocate, Some(entry.clone()));
    let (node, also) = (Some(node(number)), BTreeSet::new());
    let operation = Operation { node, member, rebalance: false, also, ..Operation::new(kind) };
    let record = OperationRecord { operation, ..record(2) };
    child.operations.insert(format!("relocate-{number}"), record);
}

#[test]
fn machine_change_requires_a_relocate() {
    assert_eq!(verdict(|child| relocate(child, 0, "machine9")), "legal");
    // Even all five on one machine is legal, because the document records reality.
    let together = |child: &mut Document| (0..5).for_each(|n| relocate(child, n, "one"));
    assert_eq!(verdict(together), "legal");
    let refused = |code: &str, change: fn(&mut Document)| assert_eq!(verdict(change), code);
    refused("machine_changed", |child| {
        child.members.get_mut(&node(0)).unwrap().machine = "machine1".into();
    });
    refused("machine_changed", |child| {
        relocate(child, 0, "machine9");
        child.members.get_mut(&node(1)).unwrap().machine = "machine9".into();
    });
    refused("relocate_changes_more", |child| {
        relocate(child, 0, "machine9");
        child.members.get_mut(&node(0)).unwrap().machine = "machine8".into();
    });
    refused("relocate_changes_more", |child| {
        relocate(child, 0, "machine9");
        child.members.get_mut(&node(0)).unwrap().zone = "elsewhere".into();
    });
    refused("relocate_changes_more", |child| {
        child.members.get_mut(&node(0)).unwrap().zone = "elsewhere".into();
        relocate(child, 0, "machine9");
    });
    refused("relocate_changes_more", |child| {
        child.members.insert(node(7), member(7));
        relocate(child, 7, "machine7");
    });
    refused("relocate_changes_more", |child| {
        relocate(child, 9, "machine7");
        child.members.remove(&node(9));
    });
    refused("invalid_document", |child| relocate(child, 0, ""));
}

#[test]
fn shared_machine_stays_legal_after_a_relocate() {
    let first = SealedDocument::new(cluster(3, 3));
    let mut moved = first.child();
    relocate(&mut moved, 0, "machine1");
    let moved = SealedDocument::new(moved);
    assert_eq!(check_child(&first, &moved), Ok(()));
    let mut later = moved.child();
    later.defaults.sloppy = false;
    assert_eq!(check_child(&moved, &SealedDocument::new(later)), Ok(()));
    // A first document must not have a shared machine, though.
    let mut first = Document::clone(&first);
    first.members.values_mut().for_each(|member| member.machine = "one".into());
    assert!(first.validate().unwrap_err().to_string().contains("two replicas on one machine"));
}

#[test]
fn nodes_on_one_machine_cannot_share_a_partition() {
    let mut document = cluster(5, 3);
    assert_eq!(document.validate(), Ok(()));
    let pair = [document.table[0].owners().next().unwrap().node];
    let absent = (0..5).map(node).find(|id| !document.table[0].contains_node(*id)).unwrap();
    let machine = document.members[&pair[0]].machine.clone();
    document.members.get_mut(&absent).unwrap().machine = machine;
    let shared = document
        .table
        .iter()
        .any(|entry| entry.contains_node(pair[0]) && entry.contains_node(absent));
    assert_eq!(document.validate().is_err(), shared);
}

#[test]
fn document_json_is_canonical_and_strict() {
    let document = cluster(3, 3).child();
    let text = serde_json::to_string_pretty(&document).unwrap();
    let decoded: Document = serde_json::from_str(&text).unwrap();
    assert_eq!(decoded, document);
    assert_eq!(decoded.hash(), document.hash());
    let sealed: SealedDocument = serde_json::from_str(&text).unwrap();
    assert_eq!(sealed.hash(), document.hash());
    assert_eq!(sealed.size(), document.canonical().len());
    let extra = text.replacen('{', "{\"extra\": 1,", 1);
    assert!(serde_json::from_str::<Document>(&extra).is_err(), "unknown fields are refused");
    assert!(text.contains("\"seed\": \"000000000000002a\""), "{text}");
    assert!(text.contains("\"parentHash\""));
}

/// Checks size and speed for the largest supported clusters.
#[test]
fn document_with_a_thousand_members_fits_and_validates_quickly() {
    let numbered = |number: u32| {
        let mut bytes = [1; 16];
        bytes[..4].copy_from_slice(&number.to_be_bytes());
        let label = |prefix| format!("{prefix}-{number}.example");
        let member = Member { machine: label("machine"), rack: label("rack"), ..member(0) };
        (crate::id::NodeId::from_bytes(bytes), member)
    };
    let small = cluster(3, 3);
    let new = crate::ring::NewCluster {
        cluster_id: small.cluster_id,
        cluster_name: small.cluster_name,
        seed: 1,
        token_secret: small.token_secret,
        partition_bits: 14,
        members: (0..1_000)
            .map(numbered)
            .map(|(id, m)| (id, Member { zone: "".into(), ..m }))
            .collect(),
        replication: small.replication,
        defaults: small.defaults,
    };
    let parent = SealedDocument::new(Document::first(new).unwrap().0);
    let child = SealedDocument::new(parent.child());
    let (checked, rounds) =
        crate::ring::fixtures::in_control_rounds(|| check_child(&parent, &child));
    assert_eq!(checked, Ok(()));
    println!("16,384 partitions: {} bytes, checked in {rounds} rounds", parent.size());
    assert!(parent.size() < crate::ring::document::check::DOCUMENT_MAX_BYTES / 2);
    assert!(rounds < 5_000);
}

proptest! {
    /// Any changed byte that alters the parsed document also alters its hash.
    #[test]
    fn document_hash_covers_every_byte(at in 0usize..4_000, to in b' '..=b'~') {
        let document = cluster(3, 3);
        let mut bytes = document.canonical();
        let at = at % bytes.len();
        prop_assume!(bytes[at] != to);
        bytes[at] = to;
        if let Ok(other) = serde_json::from_slice::<Document>(&bytes) {
            prop_assert!(other == document || other.hash() != document.hash());
        }
    }
}

#[test]
fn feature_level_only_rises_and_only_among_the_same_members() {
    use crate::ring::FeatureLevel;
    use crate::ring::fixtures::{cluster, node};
    let at = |feature_level, parent: &Document| Document { feature_level, ..parent.child() };
    let base =
        SealedDocument::new(Document { feature_level: FeatureLevel::UNNAMED, ..cluster(3, 3) });
    assert!(!String::from_utf8(base.canonical()).unwrap().contains("featureLevel"));
    let raised = SealedDocument::new(at(FeatureLevel::LATEST, &base));
    assert_eq!(check_child(&base, &raised), Ok(()));

    let mut joined = at(FeatureLevel::LATEST, &base);
    joined.members.insert(node(9), base.members[&node(0)].clone());
    for (parent, child, code) in [
        (&raised, at(FeatureLevel::OLDEST, &raised), "feature_level_changed"),
        (&base, joined, "feature_level_changed"),
        (&base, at(FeatureLevel(200), &base), "invalid_document"),
    ] {
        assert_eq!(check_child(parent, &SealedDocument::new(child)).unwrap_err().code(), code);
    }
}
