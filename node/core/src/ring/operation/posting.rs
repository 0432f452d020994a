//! Starts an operation that moves data: runs the planner, and stores the resulting moves in the
//! operation's record in the next (`child`) cluster document.
//!
//! Only one operation moves data at a time, so that nothing else changes the partition table that
//! it was planned on. Replaces, rebuilds and leaves of dead members are exempt, because a node
//! or a disk can fail at any time.
//!
//! A replace is planned on the table as it will be after the running operations, and rewrites
//! their moves that involve the lost node (`super::takeover`). Each node has at most one running
//! rebuild.

use std::collections::{BTreeMap, BTreeSet};

use super::refused::OperationRefused;
use super::reshaping;
use super::takeover::take_over;
use crate::id::NodeId;
use crate::ring::document::outgoing::replaced_members;
use crate::ring::document::progress::{MAX_RUNNING, MoveRecord, OperationProgress};
use crate::ring::document::record::{Operation, OperationKind, OperationRecord, OperationState};
use crate::ring::document::slot::{Slot, SlotState};
use crate::ring::document::{Document, PartitionEntry};
use crate::ring::partition::{MAX_PARTITION_BITS, Partition};
use crate::ring::planner::{Cluster, Goal, plan};

/// Applies the operation's initial membership changes to `child`, and returns its initial state.
pub(crate) fn begin(
    child: &mut Document,
    operation: &Operation,
    replaces: Option<NodeId>,
) -> Result<OperationState, OperationRefused> {
    let running = child.operations.iter().find(|(_, record)| record.is_running());
    let may_run_concurrently = operation.kind == OperationKind::Replace;
    if let Some((id, _)) = running.filter(|_| !may_run_concurrently) {
        return Err(OperationRefused::Busy(id.clone()));
    }
    if operation.kind == OperationKind::Double {
        return double(child);
    }
    if let Some(dead) = replaces.filter(|_| child.reshaping().is_some()) {
        return remove_dead(child, operation, dead, &BTreeSet::new());
    }
    let goal = goal(child, operation, replaces)?;
    let planned = plan(&Cluster::projected(child), &goal)?;
    match &goal {
        Goal::Join(members) | Goal::Update(members) => child.members.extend(members.clone()),
        Goal::Replace { by, member, .. } => drop(child.members.insert(*by, member.clone())),
        Goal::Drain(nodes) => {
            let drained = |(id, _): &(&NodeId, &mut crate::ring::Member)| nodes.contains(id);
            child.members.iter_mut().filter(drained).for_each(|(_, member)| member.weight = 0);
        }
        _ => {}
    }
    let moves = match &goal {
        Goal::Replace { dead, .. } => {
            check_rebuildable(child, *dead)?;
            take_over(child, &planned.target, *dead)
        }
        _ => planned.records(child.partition_bits),
    };
    Ok(OperationState::Running(OperationProgress { replaces, cancelling: false, moves }))
}

/// Returns the initial state of a leave or replace that moves only the dead member's replicas.
pub(crate) fn remove_dead(
    child: &mut Document,
    operation: &Operation,
    dead: NodeId,
    down: &BTreeSet<NodeId>,
) -> Result<OperationState, OperationRefused> {
    let goal = goal(child, operation, Some(dead))?;
    let member = child.members.get(&dead).ok_or(OperationRefused::NotAMember(dead))?;
    let is_neighbour =
        |node: &NodeId| child.members.get(node).is_some_and(|m| m.datacenter == member.datacenter);
    let avoided =
        operation.drained_members().chain(down.iter().copied().filter(is_neighbour)).collect();
    let cluster = Cluster::projected(child);
    let mut planned = plan(&cluster, &goal)?;
    let mut substitute = None;
    match goal {
        Goal::Replace { by, member, .. } => {
            child.members.insert(by, member);
            substitute = Some(by);
        }
        _ => planned = plan(&cluster, &Goal::Leave(avoided)).unwrap_or(planned),
    }
    if child.reshaping().is_some() {
        planned.target = reshaping::interrupt(child, dead, substitute, down)?;
    } else {
        let targets = planned.target.iter_mut().flat_map(BTreeMap::values_mut).flatten();
        let slots = cluster.table.iter().flat_map(BTreeMap::values).flatten();
        for (target, slot) in targets.zip(slots).filter(|(_, slot)| slot.owner != dead) {
            *target = slot.owner;
        }
    }
    check_rebuildable(child, dead)?;
    let moves = take_over(child, &planned.target, dead);
    Ok(OperationState::Running(OperationProgress {
        replaces: Some(dead),
        cancelling: false,
        moves,
    }))
}

/// Rejects a replace if none of the dead node's replicas has any surviving owner to rebuild from.
/// If at least one has, the replace proceeds as far as it can.
fn check_rebuildable(document: &Document, dead: NodeId) -> Result<(), OperationRefused> {
    let mut replaced = replaced_members(document);
    replaced.insert(dead);
    let mut unrecoverable = None;
    for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
        let mut holders = entry.slots.values().flatten().map(|slot| slot.last_holder().node);
        if holders.clone().any(|node| node == dead) {
            if holders.any(|node| !replaced.contains(&node)) {
                return Ok(());
            }
            unrecoverable = unrecoverable.or(Some(partition));
        }
    }
    unrecoverable.map_or(Ok(()), |partition| Err(OperationRefused::TooFewReplicas(partition)))
}

/// Returns the initial state of a rebuild: one move for each `lost` partition that `node` holds.
pub(crate) fn rebuild(
    document: &Document,
    node: NodeId,
    lost: &BTreeSet<Partition>,
) -> Result<OperationState, OperationRefused> {
    if !document.members.contains_key(&node) {
        return Err(OperationRefused::NotAMember(node));
    }
    let running = document.operations.iter().filter(|(_, record)| record.is_running());
    let rebuilds_node = |record: &OperationRecord| {
        record.operation.kind == OperationKind::Rebuild && record.operation.node == Some(node)
    };
    let full = running.clone().count() >= MAX_RUNNING;
    if let Some((id, _)) = running.clone().find(|(_, record)| full || rebuilds_node(record)) {
        return Err(OperationRefused::Busy(id.clone()));
    }
    let mut moves = Vec::new();
    for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
        if !lost.contains(&partition) {
            continue;
        }
        let slots = entry.slots.iter().flat_map(|(dc, slots)| slots.iter().map(move |s| (dc, s)));
        let Some((datacenter, _)) = slots.clone().find(|(_, slot)| is_rebuild_target(slot, node))
        else {
            continue;
        };
        if slots.count() == 1 {
            return Err(OperationRefused::NoSurvivor(partition));
        }
        moves.push(MoveRecord::waiting(partition, datacenter, node, node));
    }
    match moves.is_empty() {
        true => Err(OperationRefused::NothingToRebuild(node)),
        false => Ok(OperationState::Running(OperationProgress::new(moves))),
    }
}

/// Whether `node` is the latest holder of this replica, and is not being replaced by another node.
fn is_rebuild_target(slot: &Slot, node: NodeId) -> bool {
    let is_being_replaced = matches!(slot.state, SlotState::Fencing(next) | SlotState::FencingOnly(next)
        if next.node != node);
    slot.last_holder().node == node && !is_being_replaced
}

fn goal(
    document: &Document,
    operation: &Operation,
    replaces: Option<NodeId>,
) -> Result<Goal, OperationRefused> {
    let malformed = OperationRefused::Malformed;
    let node = || operation.node.ok_or(malformed("this kind of operation needs a node"));
    let member =
        || operation.member.clone().ok_or(malformed("this kind of operation needs a member entry"));
    let require_member = |node: NodeId| match document.members.contains_key(&node) {
        true => Ok(node),
        false => Err(OperationRefused::NotAMember(node)),
    };
    let drained_nodes =
        || node().and_then(|_| operation.drained_members().map(require_member).collect());
    Ok(match operation.kind {
        OperationKind::Join => Goal::Join(BTreeMap::from([(node()?, member()?)])),
        OperationKind::Leave => Goal::Leave(drained_nodes()?),
        OperationKind::Drain => Goal::Drain(drained_nodes()?),
        OperationKind::Rebalance => Goal::Rebalance,
        OperationKind::Update => Goal::Update(operation.updated.clone()),
        OperationKind::Replicas => {
            reshaping::check_target(document, &operation.replication)?;
            Goal::Replicas(operation.replication.clone())
        }
        OperationKind::Replace => {
            let dead = replaces.ok_or(malformed("replace needs the node that it replaces"))?;
            let by = node()?;
            if let Some(id) = draining_operation(document, by) {
                return Err(OperationRefused::Busy(id.clone()));
            }
            Goal::Replace { dead, by, member: member()? }
        }
        kind => {
            return Err(OperationRefused::Unsupported { kind, rebalance: operation.rebalance });
        }
    })
}

/// Returns the running operation that takes all replicas away from `node`. While it runs, the node
/// can neither replace another node nor take a share of the ring.
pub(crate) fn draining_operation(document: &Document, node: NodeId) -> Option<&String> {
    let drains = |record: &OperationRecord| {
        record.replaces() == Some(node)
            || record.operation.drained_members().any(|drained| drained == node)
    };
    let mut running = document.operations.iter().filter(|(_, record)| record.is_running());
    running.find(|(_, record)| drains(record)).map(|(id, _)| id)
}

/// Splits every partition in two. Both halves keep the partition's owners.
fn double(child: &mut Document) -> Result<OperationState, OperationRefused> {
    if child.partition_bits >= MAX_PARTITION_BITS {
        return Err(OperationRefused::Malformed(
            "the ring already has the maximum number of partitions",
        ));
    }
    let halves = |entry: &PartitionEntry| {
        let half = PartitionEntry { version: child.epoch, ..entry.clone() };
        [half.clone(), half]
    };
    child.table = child.table.iter().flat_map(halves).collect();
    child.partition_bits += 1;
    Ok(OperationState::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::SealedDocument;
    use crate::ring::fixtures::{cluster, member, node};
    use crate::ring::operation::{PlannedOperation, plan_for, plan_rebuild};

    fn request(kind: OperationKind, number: u8) -> Operation {
        let has_member = matches!(kind, OperationKind::Join | OperationKind::Replace);
        let has_node = !matches!(kind, OperationKind::Rebalance | OperationKind::Double);
        Operation {
            node: has_node.then(|| node(number)),
            member: has_member.then(|| member(number)),
            also: BTreeSet::new(),
            ..Operation::new(kind)
        }
    }

    fn submit(
        document: &SealedDocument,
        id: &str,
        operation: &Operation,
        replaces: Option<u8>,
    ) -> Result<SealedDocument, OperationRefused> {
        match plan_for(document, id, operation, replaces.map(node))? {
            PlannedOperation::Child(child) => Ok(SealedDocument::new(*child)),
            PlannedOperation::AlreadyRecorded(record) => panic!("{record:?}"),
        }
    }

    fn moves(document: &Document, id: &str) -> Vec<MoveRecord> {
        match &document.operations[id].state {
            OperationState::Running(progress) => progress.moves.clone(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn join_records_moves_for_the_new_nodes_share() {
        let first = SealedDocument::new(cluster(4, 3));
        let joined = submit(&first, "j", &request(OperationKind::Join, 7), None).unwrap();
        let planned = moves(&joined, "j");
        assert!(joined.members.contains_key(&node(7)));
        assert_eq!(joined.table, first.table, "nothing moves yet");
        assert!(planned.iter().all(|planned_move| planned_move.to == node(7)));
        let share = first.table.len() * 3 / 5;
        assert!((share..=share + 1).contains(&planned.len()), "{}", planned.len());
        let busy = submit(&joined, "k", &request(OperationKind::Rebalance, 0), None);
        assert_eq!(busy.unwrap_err(), OperationRefused::Busy("j".into()));
        assert!(submit(&joined, "r", &request(OperationKind::Replace, 8), Some(0)).is_ok());
    }

    #[test]
    fn leave_keeps_the_member_until_its_slots_moved() {
        let first = SealedDocument::new(cluster(5, 3));
        let left = submit(&first, "l", &request(OperationKind::Leave, 0), None).unwrap();
        let owned = first.table.iter().filter(|entry| entry.contains_node(node(0))).count();
        let planned = moves(&left, "l");
        assert_eq!(planned.len(), owned);
        assert!(planned.iter().all(|planned_move| planned_move.from == node(0)));
        assert!(left.members.contains_key(&node(0)));
        let drained = submit(&first, "d", &request(OperationKind::Drain, 0), None).unwrap();
        assert_eq!(drained.members[&node(0)].weight, 0);
        let rejoin = Operation { rebalance: false, ..request(OperationKind::Join, 0) };
        let early = submit(&drained, "b", &rejoin, None);
        assert_eq!(early.unwrap_err(), OperationRefused::Busy("d".into()));
        let too_few = submit(
            &SealedDocument::new(cluster(3, 3)),
            "l",
            &request(OperationKind::Leave, 0),
            None,
        );
        assert!(matches!(too_few, Err(OperationRefused::NoPlan(_))), "{too_few:?}");
        let non_member = submit(&first, "l", &request(OperationKind::Leave, 9), None);
        assert_eq!(non_member.unwrap_err(), OperationRefused::NotAMember(node(9)));
    }

    #[test]
    fn leave_drains_next_leavers_so_nothing_moves_twice() {
        let first = SealedDocument::new(cluster(5, 3));
        let also = BTreeSet::from([node(1)]);
        let both = Operation { also, ..request(OperationKind::Leave, 0) };
        let left = submit(&first, "l", &both, None).unwrap();
        let planned = moves(&left, "l");
        let leavers = [node(0), node(1)];
        assert!(
            planned.iter().all(|planned_move| leavers.contains(&planned_move.from)),
            "{planned:?}"
        );
        assert!(
            planned.iter().all(|planned_move| !leavers.contains(&planned_move.to)),
            "{planned:?}"
        );
        let owned = |node| first.table.iter().filter(|entry| entry.contains_node(node)).count();
        assert_eq!(planned.len(), leavers.into_iter().map(owned).sum::<usize>());
        // Neither leaving node may replace another node meanwhile.
        for number in [0, 1] {
            let refused = submit(&left, "r", &request(OperationKind::Replace, number), Some(2));
            assert_eq!(refused.unwrap_err(), OperationRefused::Busy("l".into()));
        }
        // A retry matches the record even if `also` differs.
        let again = plan_for(&left, "l", &request(OperationKind::Leave, 0), None).unwrap();
        assert!(
            matches!(again, PlannedOperation::AlreadyRecorded(record) if record.operation == both)
        );
        let other = plan_for(&left, "l", &request(OperationKind::Leave, 1), None);
        assert_eq!(other, Err(OperationRefused::IdReused("l".into())));
        let non_member = Operation { also: BTreeSet::from([node(9)]), ..both.clone() };
        let refused = submit(&first, "l", &non_member, None);
        assert_eq!(refused.unwrap_err(), OperationRefused::NotAMember(node(9)));
        let drain = Operation { kind: OperationKind::Drain, ..both.clone() };
        for malformed in [Operation { rebalance: false, ..both }, drain] {
            let refused = submit(&first, "l", &malformed, None);
            assert!(matches!(refused, Err(OperationRefused::Malformed(_))), "{refused:?}");
        }
    }

    #[test]
    fn doubling_completes_in_one_epoch() {
        let first = SealedDocument::new(cluster(4, 3));
        let doubled = submit(&first, "c", &request(OperationKind::Double, 0), None).unwrap();
        assert_eq!(doubled.partition_bits, first.partition_bits + 1);
        assert_eq!(doubled.operations["c"].state, OperationState::Done);
    }

    #[test]
    fn rebuild_plans_only_the_lost_replicas() {
        let first = SealedDocument::new(cluster(4, 3));
        let owned: Vec<Partition> = Partition::all(first.partition_bits)
            .filter(|p| first.entry(*p).unwrap().contains_node(node(0)))
            .collect();
        let lost: BTreeSet<Partition> = owned[..3].iter().copied().collect();
        let rebuild = |document: &SealedDocument, id: &str, number, lost: &BTreeSet<Partition>| {
            let planned = plan_rebuild(document, id, node(number), lost);
            planned.map(|planned| match planned {
                PlannedOperation::Child(child) => SealedDocument::new(*child),
                PlannedOperation::AlreadyRecorded(record) => panic!("{record:?}"),
            })
        };
        let submitted = rebuild(&first, "b", 0, &lost).unwrap();
        let planned = moves(&submitted, "b");
        assert_eq!(
            planned.iter().map(|planned_move| planned_move.partition).collect::<BTreeSet<_>>(),
            lost
        );
        assert!(
            planned
                .iter()
                .all(|planned_move| (planned_move.from, planned_move.to) == (node(0), node(0)))
        );
        assert_eq!(submitted.table, first.table, "nothing moves yet");
        let again = plan_rebuild(&submitted, "b", node(0), &BTreeSet::new()).unwrap();
        assert!(
            matches!(again, PlannedOperation::AlreadyRecorded(_)),
            "the same id is the same rebuild"
        );
        // A second rebuild of the node is refused. A replace or another node's rebuild is not.
        let busy = rebuild(&submitted, "c", 0, &lost).unwrap_err();
        assert_eq!(busy, OperationRefused::Busy("b".into()));
        let others: BTreeSet<_> = Partition::all(first.partition_bits).collect();
        let second = rebuild(&submitted, "c", 1, &others).unwrap();
        assert_eq!(moves(&second, "c").len(), {
            let named = |entry: &&PartitionEntry| entry.contains_node(node(1));
            first.table.iter().filter(named).count()
        });
        assert!(submit(&second, "r", &request(OperationKind::Replace, 8), Some(2)).is_ok());
        let join = submit(&submitted, "j", &request(OperationKind::Join, 7), None);
        assert_eq!(join.unwrap_err(), OperationRefused::Busy("b".into()));
    }

    #[test]
    fn rebuild_rejects_impossible_requests() {
        let first = SealedDocument::new(cluster(4, 3));
        let all: BTreeSet<Partition> = Partition::all(first.partition_bits).collect();
        let refused = |document: &SealedDocument, number, lost: &BTreeSet<Partition>| {
            plan_rebuild(document, "b", node(number), lost).unwrap_err()
        };
        let intact = refused(&first, 0, &BTreeSet::new());
        assert_eq!(intact, OperationRefused::NothingToRebuild(node(0)));
        assert_eq!(refused(&first, 9, &all), OperationRefused::NotAMember(node(9)));
        let alone = SealedDocument::new(cluster(3, 1));
        assert!(matches!(refused(&alone, 0, &all), OperationRefused::NoSurvivor(_)));
    }
}
