//! Tests the driver on whole clusters, with random operations, reports and failures. Every proposed
//! document must be legal, every operation must end, and the final table must match the plan.

mod abandoning;
mod cancellation;
mod losses;
mod shapes;
mod shortages;

use proptest::prelude::*;

use super::*;
use crate::ring::document::progress::OperationProgress;
use crate::ring::document::record::{Operation, OperationRecord};
use crate::ring::fixtures::{cluster, member, node};
use crate::ring::operation::refused::OperationRefused;
use crate::ring::operation::transitions::check_child;
use crate::ring::operation::{PlannedOperation, plan_for, plan_rebuild};

/// Returns the next document, which records an operation with these moves.
fn with_operation(
    parent: &SealedDocument,
    id: &str,
    kind: OperationKind,
    replaces: Option<NodeId>,
    moves: Vec<MoveRecord>,
) -> SealedDocument {
    let mut child = parent.child();
    let subject = moves.first().map(|move_record| move_record.to);
    for move_record in &moves {
        let number = (0..32).find(|n| node(*n) == move_record.to).unwrap();
        child.members.entry(move_record.to).or_insert_with(|| member(number));
    }
    let also = BTreeSet::new();
    let operation = Operation { node: subject, also, ..Operation::new(kind) };
    let state = OperationState::Running(OperationProgress { replaces, cancelling: false, moves });
    let record = OperationRecord { operation, state, started: child.epoch, finished: 0 };
    child.operations.insert(id.into(), record);
    let child = SealedDocument::new(child);
    assert_eq!(check_child(parent, &child), Ok(()));
    child
}

/// Returns moves from node `from` to node `to` for the first `count` eligible partitions.
fn moves_of(document: &Document, from: u8, to: u8, count: usize) -> Vec<MoveRecord> {
    let owned = Partition::all(document.partition_bits).filter(|partition| {
        let entry = document.entry(*partition).unwrap();
        entry.contains_node(node(from)) && !entry.contains_node(node(to))
    });
    owned.take(count).map(|p| MoveRecord::waiting(p, "dc1", node(from), node(to))).collect()
}

/// Returns reports in which every available node has finished its work.
fn reports(document: &Document, unavailable: &[NodeId]) -> BTreeMap<NodeId, MoveReport> {
    let up = nodes_to_poll(document).into_iter().filter(|node| !unavailable.contains(node));
    let mut reports: BTreeMap<NodeId, MoveReport> = up
        .map(|node| (node, MoveReport { fenced: document.epoch, ..MoveReport::default() }))
        .collect();
    for (index, entry) in document.table.iter().enumerate() {
        let partition = Partition { k: document.partition_bits, index: index as u32 };
        for (to, report) in reports.iter_mut().filter(|(to, _)| entry.contains_node(**to)) {
            let (since, sources) = (entry.version, entry.holders().map(|(_, source)| source));
            let merged = sources.filter(|source| {
                entry.resize.is_some_and(|resize| resize.merges(*to, source.node))
            });
            report.copied.extend(merged.map(|source| CopiedReplica {
                partition,
                since,
                source,
                fenced: since,
                bytes: 100,
            }));
        }
        let Some((_, slot)) = entry.moving() else { continue };
        let Some(next) = slot.state.successor() else { continue };
        let fenced = entry.version;
        let sources: Vec<Holder<NodeId>> = match slot.state {
            SlotState::Copying(_) => vec![Holder { node: slot.owner, since: slot.since }],
            _ => {
                let others = entry.slots.values().flatten().filter(|slot| !slot.state.is_moving());
                others.map(|slot| Holder { node: slot.owner, since: slot.since }).collect()
            }
        };
        let sources = sources.into_iter().filter(|source| !unavailable.contains(&source.node));
        let copied = sources.map(|source| CopiedReplica {
            partition,
            since: next.since,
            source,
            fenced,
            bytes: 100,
        });
        if let Some(report) = reports.get_mut(&next.node) {
            report.copied.extend(copied);
        }
    }
    reports
}

/// Runs the driver until nothing advances, validating each document. Returns the epochs taken.
fn drive(document: &mut SealedDocument, unavailable: &[NodeId]) -> usize {
    let epochs = drive_for(document, unavailable, 200);
    assert!(epochs < 200, "the driver does not terminate");
    epochs
}

fn drive_for(document: &mut SealedDocument, unavailable: &[NodeId], epochs: usize) -> usize {
    for taken in 0..epochs {
        let node_reports = reports(document, unavailable);
        let health = |n: NodeId| {
            if unavailable.contains(&n) { MemberHealth::Unavailable } else { MemberHealth::Up }
        };
        let Some(child) = next_child(document, &node_reports, health, &MoveLimits::default())
        else {
            return taken;
        };
        let child = SealedDocument::new(child);
        assert_eq!(check_child(document, &child), Ok(()), "epoch {}", child.epoch);
        *document = child;
    }
    epochs
}

/// Submits an operation through the regular planner and returns the resulting document.
fn submit(
    document: &SealedDocument,
    id: &str,
    kind: OperationKind,
    subject: Option<u8>,
    replaces: Option<u8>,
) -> Result<SealedDocument, OperationRefused> {
    let planned = match (kind, subject) {
        (OperationKind::Rebuild, Some(number)) => {
            let all: BTreeSet<Partition> = Partition::all(document.partition_bits).collect();
            plan_rebuild(document, id, node(number), &all)?
        }
        _ => {
            let adds_member = matches!(kind, OperationKind::Join | OperationKind::Replace);
            let member = subject.filter(|_| adds_member).map(member);
            let (subject, also) = (subject.map(node), BTreeSet::new());
            let operation = Operation { node: subject, member, also, ..Operation::new(kind) };
            plan_for(document, id, &operation, replaces.map(node))?
        }
    };
    match planned {
        PlannedOperation::Child(child) => Ok(SealedDocument::new(*child)),
        PlannedOperation::AlreadyRecorded(record) => panic!("{record:?}"),
    }
}

/// Submits a leave that also drains `also`. Without `rebalance`, the node must own nothing.
fn leave(
    document: &SealedDocument,
    id: &str,
    number: u8,
    also: &[u8],
    rebalance: bool,
) -> SealedDocument {
    let (kind, also) = (OperationKind::Leave, also.iter().copied().map(node).collect());
    let operation = Operation { node: Some(node(number)), rebalance, also, ..Operation::new(kind) };
    match plan_for(document, id, &operation, None) {
        Ok(PlannedOperation::Child(child)) => SealedDocument::new(*child),
        other => panic!("{other:?}"),
    }
}

/// Five nodes, and a sixth (number 5) that is a member and owns nothing.
fn uneven_cluster() -> SealedDocument {
    let mut document = cluster(5, 3);
    document.members.insert(node(5), member(5));
    SealedDocument::new(document)
}

#[test]
fn join_moves_each_slot_and_ends_in_separate_epoch() {
    let first = SealedDocument::new(cluster(4, 3));
    let planned = moves_of(&first, 0, 7, 12);
    let mut document = with_operation(&first, "join", OperationKind::Join, None, planned.clone());
    drive(&mut document, &[]);
    for move_record in &planned {
        let entry = document.entry(move_record.partition).unwrap();
        assert!(
            entry.contains_node(node(7))
                && !entry.contains_node(node(0))
                && entry.moving().is_none()
        );
        let slot = entry.slots["dc1"].iter().find(|slot| slot.owner == node(7)).unwrap();
        assert!(slot.since > 1 && slot.since < entry.version, "its tenure began with step 1");
    }
    let record = &document.operations["join"];
    let OperationState::Finished(summary) = &record.state else { panic!("{record:?}") };
    assert_eq!((summary.moves, summary.moved, summary.bytes), (12, 12, 1_200));
    assert_eq!(record.finished, document.epoch);
}

#[test]
fn leave_drains_next_leaver_which_then_leaves_immediately() {
    let first = SealedDocument::new(cluster(5, 3));
    let mut document = leave(&first, "both", 0, &[1], true);
    drive(&mut document, &[]);
    let OperationState::Finished(summary) = &document.operations["both"].state else { panic!() };
    let replicas_of =
        |number| first.table.iter().filter(|entry| entry.contains_node(node(number))).count();
    assert_eq!(
        (summary.moved, summary.moves as usize),
        (summary.moves, replicas_of(0) + replicas_of(1))
    );
    assert!(!document.members.contains_key(&node(0)));
    assert!(document.members.contains_key(&node(1)) && !document.owns_anything(node(1)));
    let left = leave(&document, "next", 1, &[], false);
    assert_eq!(left.operations["next"].state, OperationState::Done);
    assert_eq!((left.members.len(), &left.table), (3, &document.table));
}

#[test]
fn moves_do_not_advance_without_reports() {
    let first = SealedDocument::new(cluster(4, 3));
    let planned = moves_of(&first, 0, 7, 2);
    let document = with_operation(&first, "join", OperationKind::Join, None, planned);
    let begun =
        next_child(&document, &BTreeMap::new(), |_| MemberHealth::Up, &MoveLimits::default());
    let begun = SealedDocument::new(begun.unwrap());
    assert_eq!(check_child(&document, &begun), Ok(()));
    let next = next_child(&begun, &BTreeMap::new(), |_| MemberHealth::Up, &MoveLimits::default());
    assert_eq!(next, None);
}

#[test]
fn limits_bound_concurrent_moves() {
    let first = SealedDocument::new(cluster(4, 3));
    let planned = moves_of(&first, 0, 7, 12);
    let document = with_operation(&first, "join", OperationKind::Join, None, planned);
    for (limits, concurrent) in [
        (MoveLimits { incoming: 2, outgoing: 8, total: 8 }, 2),
        (MoveLimits { incoming: 8, outgoing: 3, total: 8 }, 3),
        (MoveLimits { incoming: 8, outgoing: 8, total: 4 }, 4),
    ] {
        let child = next_child(&document, &BTreeMap::new(), |_| MemberHealth::Up, &limits).unwrap();
        assert_eq!(child.table.iter().filter(|entry| entry.moving().is_some()).count(), concurrent);
    }
}

#[test]
fn move_is_cancelled_on_suspicion_and_retried() {
    let first = SealedDocument::new(cluster(3, 3));
    let planned = moves_of(&first, 0, 7, 3);
    let mut document = with_operation(&first, "join", OperationKind::Join, None, planned);
    let begun =
        next_child(&document, &BTreeMap::new(), |_| MemberHealth::Up, &MoveLimits::default());
    document = SealedDocument::new(begun.unwrap());
    assert!(document.table.iter().any(|entry| entry.moving().is_some()));
    // Node 1 is suspected before streaming finishes.
    let health =
        |n: NodeId| if n == node(1) { MemberHealth::Unavailable } else { MemberHealth::Up };
    let cancelled = next_child(&document, &BTreeMap::new(), health, &MoveLimits::default());
    let cancelled = SealedDocument::new(cancelled.unwrap());
    assert_eq!(check_child(&document, &cancelled), Ok(()));
    assert!(cancelled.table.iter().all(|entry| entry.moving().is_none()));
    assert_eq!(
        next_child(&cancelled, &BTreeMap::new(), health, &MoveLimits::default()),
        None,
        "the move waits while an owner is suspected"
    );
    document = cancelled;
    drive(&mut document, &[]);
    let OperationState::Finished(summary) = &document.operations["join"].state else { panic!() };
    assert_eq!(summary.moved, 3);
}

#[test]
fn replace_removes_dead_node_from_members() {
    let first = SealedDocument::new(cluster(4, 3));
    let planned = moves_of(&first, 0, 7, usize::MAX);
    let dead = Some(node(0));
    let mut document = with_operation(&first, "replace", OperationKind::Replace, dead, planned);
    drive(&mut document, &[node(0)]);
    assert!(!document.members.contains_key(&node(0)));
    assert!(document.owns_anything(node(7)));
    let OperationState::Finished(summary) = &document.operations["replace"].state else { panic!() };
    assert_eq!((summary.replaces, summary.moves), (dead, summary.moved));
}

#[test]
fn replace_does_not_fence_healthy_owners() {
    let first = SealedDocument::new(cluster(4, 3));
    // In addition to the dead node's replicas, some replicas of a healthy node move to a new one.
    let both = |p: &Partition| {
        let entry = first.entry(*p).unwrap();
        entry.contains_node(node(0)) && entry.contains_node(node(1))
    };
    let mut planned = moves_of(&first, 0, 7, usize::MAX);
    let shared = Partition::all(first.partition_bits).filter(both).take(4);
    planned.extend(shared.map(|p| MoveRecord::waiting(p, "dc1", node(1), node(6))));
    // Put the healthy owner's moves first.
    planned.reverse();
    let count = planned.len() as u32;
    let mut document =
        with_operation(&first, "replace", OperationKind::Replace, Some(node(0)), planned);
    drive(&mut document, &[node(0)]);
    assert!(!document.members.contains_key(&node(0)));
    let OperationState::Finished(summary) = &document.operations["replace"].state else {
        panic!("the replace does not finish")
    };
    assert_eq!((summary.moves, summary.moved), (count, count));
}

#[test]
fn replace_supersedes_moves_of_dead_joiner() {
    let first = SealedDocument::new(cluster(4, 3));
    let planned = moves_of(&first, 0, 7, 8);
    let mut document = with_operation(&first, "join", OperationKind::Join, None, planned);
    // Advance some of the joining node's moves to step 2.
    for _ in 0..2 {
        let node_reports = reports(&document, &[]);
        let child =
            next_child(&document, &node_reports, |_| MemberHealth::Up, &MoveLimits::default())
                .unwrap();
        document = SealedDocument::new(child);
    }
    assert!(document.table.iter().any(|entry| {
        entry.moving().is_some_and(|(_, slot)| matches!(slot.state, SlotState::Switched(_)))
    }));
    let taken_over: Vec<MoveRecord> = Partition::all(document.partition_bits)
        .filter(|p| {
            let moving = document.entry(*p).unwrap().moving();
            moving.is_some_and(|(_, slot)| slot.last_holder().node == node(7))
        })
        .map(|p| MoveRecord::waiting(p, "dc1", node(7), node(8)))
        .collect();
    let count = taken_over.len() as u32;
    let dead = Some(node(7));
    document = with_operation(&document, "areplace", OperationKind::Replace, dead, taken_over);
    drive(&mut document, &[node(7)]);
    let OperationState::Finished(summary) = &document.operations["areplace"].state else {
        panic!("{:?}", document.operations)
    };
    assert_eq!((summary.moves, summary.moved), (count, count));
    assert!(document.owns_anything(node(8)));
}

/// Returns rebuilds of the node's first `count` replicas that are not moving.
fn rebuilds_of(document: &Document, number: u8, count: usize) -> Vec<MoveRecord> {
    let owned = Partition::all(document.partition_bits).filter(|partition| {
        let entry = document.entry(*partition).unwrap();
        entry.contains_node(node(number)) && entry.moving().is_none()
    });
    let rebuild = |p| MoveRecord::waiting(p, "dc1", node(number), node(number));
    owned.take(count).map(rebuild).collect()
}

/// Like [`reports`], but node `number` reports all its incoming replicas as lost.
fn reports_with_loss(document: &Document, number: u8) -> BTreeMap<NodeId, MoveReport> {
    let mut node_reports = reports(document, &[]);
    for (index, entry) in (0..).zip(&document.table) {
        let partition = Partition { k: document.partition_bits, index };
        let Some((_, slot)) = entry.moving() else { continue };
        let next = slot.state.successor().filter(|next| next.node == node(number));
        if let (Some(next), Some(report)) = (next, node_reports.get_mut(&node(number))) {
            report.lost.push(LostReplica { partition, since: next.since });
        }
    }
    node_reports
}

fn slot_of(document: &Document, partition: Partition, number: u8) -> Slot {
    let slots = &document.entry(partition).unwrap().slots["dc1"];
    slots.iter().find(|slot| slot.owner == node(number)).unwrap().clone()
}

#[test]
fn rebuild_gives_each_slot_a_new_tenure() {
    let first = SealedDocument::new(cluster(4, 3));
    let planned = rebuilds_of(&first, 0, usize::MAX);
    let mut document = with_operation(&first, "b", OperationKind::Rebuild, None, planned.clone());
    let begun = next_child(
        &document,
        &reports(&document, &[]),
        |_| MemberHealth::Up,
        &MoveLimits::default(),
    );
    document = SealedDocument::new(begun.unwrap());
    // The slot serves no reads until its last step, and in step 1 takes no writes either.
    let moving: Vec<&PartitionEntry> =
        document.table.iter().filter(|entry| entry.moving().is_some()).collect();
    assert_eq!(moving.len(), MoveLimits::default().incoming as usize);
    for entry in moving {
        let (_, slot) = entry.moving().unwrap();
        assert_eq!((slot.reader(), slot.writers().count()), (None, 0));
        assert!(matches!(slot.state, SlotState::FencingOnly(_)), "a rebuild cannot be cancelled");
    }
    drive(&mut document, &[]);
    for move_record in &planned {
        let slot = slot_of(&document, move_record.partition, 0);
        assert!(slot.state == SlotState::Stable && slot.since > 2, "{slot:?}");
    }
    let owners = |document: &Document| {
        let entries = document.table.iter();
        entries.map(|e| e.slots["dc1"].iter().map(|s| s.owner).collect()).collect::<Vec<Vec<_>>>()
    };
    assert_eq!((owners(&document), &document.members), (owners(&first), &first.members));
    let OperationState::Finished(summary) = &document.operations["b"].state else { panic!() };
    assert_eq!(summary.moved as usize, planned.len());
}

#[test]
fn rebuild_waits_while_another_owner_is_unavailable() {
    let first = SealedDocument::new(cluster(3, 3));
    let planned = rebuilds_of(&first, 0, 2);
    let document = with_operation(&first, "b", OperationKind::Rebuild, None, planned);
    let health =
        |n: NodeId| if n == node(1) { MemberHealth::Unavailable } else { MemberHealth::Up };
    assert_eq!(next_child(&document, &BTreeMap::new(), health, &MoveLimits::default()), None);
}

#[test]
fn rebuild_restarts_when_new_replica_is_lost() {
    let first = SealedDocument::new(cluster(3, 3));
    let planned = rebuilds_of(&first, 0, 1);
    let partition = planned[0].partition;
    let mut document = with_operation(&first, "b", OperationKind::Rebuild, None, planned);
    let mut tenures = Vec::new();
    for step in 0..3 {
        let node_reports =
            if step == 0 { reports(&document, &[]) } else { reports_with_loss(&document, 0) };
        let child =
            next_child(&document, &node_reports, |_| MemberHealth::Up, &MoveLimits::default())
                .unwrap();
        let child = SealedDocument::new(child);
        assert_eq!(check_child(&document, &child), Ok(()));
        document = child;
        let slot = slot_of(&document, partition, 0);
        assert!(matches!(slot.state, SlotState::FencingOnly(_)), "{slot:?}");
        tenures.push(slot.state.successor().unwrap().since);
    }
    assert_eq!(tenures, [3, 4, 5]);
    // A report on an earlier tenure is ignored.
    let stale = LostReplica { partition, since: 4 };
    let mut node_reports = reports(&document, &[]);
    node_reports.get_mut(&node(0)).unwrap().lost.push(stale);
    let advanced =
        next_child(&document, &node_reports, |_| MemberHealth::Up, &MoveLimits::default()).unwrap();
    assert!(matches!(slot_of(&advanced, partition, 0).state, SlotState::Merging(_)));
    drive(&mut document, &[]);
    assert!(slot_of(&document, partition, 0).since == 5);
}

#[test]
fn move_restarts_when_successor_loses_replica() {
    let first = SealedDocument::new(cluster(4, 3));
    let planned = moves_of(&first, 0, 7, 1);
    let document = with_operation(&first, "join", OperationKind::Join, None, planned);
    let begun =
        next_child(&document, &BTreeMap::new(), |_| MemberHealth::Up, &MoveLimits::default());
    let begun = SealedDocument::new(begun.unwrap());
    let cancelled = next_child(
        &begun,
        &reports_with_loss(&begun, 7),
        |_| MemberHealth::Up,
        &MoveLimits::default(),
    );
    let mut cancelled = SealedDocument::new(cancelled.unwrap());
    assert_eq!(check_child(&begun, &cancelled), Ok(()));
    assert!(cancelled.table.iter().all(|entry| entry.moving().is_none()));
    drive(&mut cancelled, &[]);
    assert!(cancelled.owns_anything(node(7)));
}

#[test]
fn rebuild_supersedes_outgoing_moves_of_its_node() {
    let first = SealedDocument::new(cluster(4, 3));
    let planned = moves_of(&first, 0, 7, 2);
    let document = with_operation(&first, "join", OperationKind::Join, None, planned.clone());
    let begun =
        next_child(&document, &BTreeMap::new(), |_| MemberHealth::Up, &MoveLimits::default());
    let lost = planned
        .iter()
        .map(|move_record| MoveRecord::waiting(move_record.partition, "dc1", node(0), node(0)));
    let lost = lost.collect();
    let mut document = with_operation(
        &SealedDocument::new(begun.unwrap()),
        "b",
        OperationKind::Rebuild,
        None,
        lost,
    );
    drive(&mut document, &[]);
    for move_record in &planned {
        assert!(slot_of(&document, move_record.partition, 0).since > 2);
    }
    let OperationState::Finished(join) = &document.operations["join"].state else { panic!() };
    assert_eq!((join.moves, join.moved), (2, 0));
}

#[test]
fn move_to_self_is_legal_only_in_own_rebuild() {
    let first = SealedDocument::new(cluster(4, 3));
    let record = |kind, subject: u8, moves| {
        let mut child = first.child();
        let (node, also) = (Some(node(subject)), BTreeSet::new());
        let operation = Operation { node, also, ..Operation::new(kind) };
        let progress = OperationProgress { replaces: None, cancelling: false, moves };
        let state = OperationState::Running(progress);
        let record = OperationRecord { operation, state, started: child.epoch, finished: 0 };
        child.operations.insert("b".into(), record);
        check_child(&first, &SealedDocument::new(child))
    };
    let own = || rebuilds_of(&first, 0, 2);
    let refused = Err(crate::ring::IllegalChange::Operation("b".into()));
    assert_eq!(record(OperationKind::Rebuild, 0, own()), Ok(()));
    assert_eq!(record(OperationKind::Rebuild, 1, own()), refused);
    assert_eq!(record(OperationKind::Rebuild, 0, moves_of(&first, 0, 3, 2)), refused);
    assert_eq!(record(OperationKind::Rebalance, 0, own()), refused);
}

#[derive(Debug, Clone, Copy)]
enum ClusterEvent {
    Submit { from: u8, to: u8, count: usize, replaces: bool },
    Rebuild { node: u8, count: usize },
    Drive { unavailable: Option<u8> },
    Lose { node: u8 },
    Cancel,
    CorruptSlot { index: usize, variant: u8 },
}

fn cluster_events() -> impl Strategy<Value = ClusterEvent> {
    prop_oneof![
        (0_u8..6, 4_u8..8, 1_usize..8, any::<bool>()).prop_map(|(from, to, count, replaces)| {
            ClusterEvent::Submit { from, to, count, replaces }
        }),
        prop::option::of(0_u8..8).prop_map(|unavailable| ClusterEvent::Drive { unavailable }),
        prop::option::of(0_u8..8).prop_map(|unavailable| ClusterEvent::Drive { unavailable }),
        (0_u8..8, 1_usize..8).prop_map(|(node, count)| ClusterEvent::Rebuild { node, count }),
        (0_u8..8).prop_map(|node| ClusterEvent::Lose { node }),
        Just(ClusterEvent::Cancel),
        (any::<usize>(), 0_u8..6)
            .prop_map(|(index, variant)| ClusterEvent::CorruptSlot { index, variant }),
    ]
}

/// Makes an illegal change to a slot of the child.
fn corrupt_slot(child: &mut Document, index: usize, variant: u8) {
    let epoch = child.epoch;
    let index = index % child.table.len();
    let entry = &mut child.table[index];
    let (version, absent) = (&mut entry.version, node(3));
    let slot = &mut entry.slots.get_mut("dc1").unwrap()[0];
    match variant {
        0 => *version = epoch,
        1 => *slot = Slot::stable(absent, epoch),
        2 => slot.since += 1,
        3 => {
            // Advance without a proof.
            if let Some((_, after)) = slot.stage().forward() {
                *slot = slot.with_stage(after);
                *version = epoch;
            } else {
                slot.owner = absent;
            }
        }
        4 => {
            // Begin a move without an operation.
            match slot.stage().begin(absent, epoch) {
                Some(after) => *slot = slot.with_stage(after),
                None => slot.since += 1,
            }
            *version = epoch;
        }
        _ => {
            let slots = entry.slots.get_mut("dc1").unwrap();
            slots.rotate_left(1);
            entry.version = epoch;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// For any sequence of events, the driver's documents are legal, corrupted ones are not, and
    /// all operations end once every node is back.
    #[test]
    fn driver_proposes_only_legal_documents(
        events in prop::collection::vec(cluster_events(), 1..14),
    ) {
        let mut document = SealedDocument::new(cluster(4, 3));
        for (number, event) in events.into_iter().enumerate() {
            match event {
                ClusterEvent::Submit { from, to, count, replaces } => {
                    let free = |move_record: &MoveRecord| {
                        document.entry(move_record.partition).unwrap().moving().is_none()
                    };
                    let mut moves = moves_of(&document, from, to, count);
                    moves.retain(free);
                    let running = document.operations.values().filter(|r| r.is_running()).count();
                    if moves.is_empty() || running >= 4 {
                        continue;
                    }
                    let kind = match replaces {
                        true => OperationKind::Replace,
                        false => OperationKind::Rebalance,
                    };
                    document = with_operation(&document, &format!("op{number}"), kind, None, moves);
                }
                ClusterEvent::Rebuild { node: rebuilt, count } => {
                    let moves = rebuilds_of(&document, rebuilt, count);
                    let running = document.operations.values().filter(|r| r.is_running()).count();
                    if !moves.is_empty() && running < 4 {
                        let kind = OperationKind::Rebuild;
                        document = with_operation(&document, &format!("op{number}"), kind, None, moves);
                    }
                }
                ClusterEvent::Lose { node } => {
                    let node_reports = reports_with_loss(&document, node);
                    let child = next_child(&document, &node_reports, |_| MemberHealth::Up, &MoveLimits::default());
                    if let Some(child) = child {
                        let child = SealedDocument::new(child);
                        prop_assert_eq!(check_child(&document, &child), Ok(()));
                        document = child;
                    }
                }
                ClusterEvent::Cancel => {
                    let mut child = document.child();
                    for record in child.operations.values_mut() {
                        if let OperationState::Running(progress) = &mut record.state {
                            progress.cancelling = true;
                        }
                    }
                    let child = SealedDocument::new(child);
                    prop_assert_eq!(check_child(&document, &child), Ok(()));
                    document = child;
                }
                ClusterEvent::Drive { unavailable } => {
                    let unavailable: Vec<NodeId> = unavailable.map(node).into_iter().collect();
                    let node_reports = reports(&document, &unavailable);
                    let health = |n: NodeId| if unavailable.contains(&n) { MemberHealth::Unavailable } else { MemberHealth::Up };
                    let child = next_child(&document, &node_reports, health, &MoveLimits::default());
                    if let Some(child) = child {
                        let child = SealedDocument::new(child);
                        prop_assert_eq!(check_child(&document, &child), Ok(()));
                        document = child;
                    }
                }
                ClusterEvent::CorruptSlot { index, variant } => {
                    let mut child = document.child();
                    corrupt_slot(&mut child, index, variant);
                    if child.table != document.table {
                        prop_assert!(check_child(&document, &SealedDocument::new(child)).is_err());
                    }
                }
            }
        }
        drive(&mut document, &[]);
        prop_assert!(document.operations.values().all(|record| !record.is_running()));
        prop_assert!(document.table.iter().all(|entry| entry.moving().is_none()));
    }
}
