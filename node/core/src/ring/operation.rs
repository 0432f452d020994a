//! Operations: requested changes to the cluster, idempotent by a caller-supplied ID.
//!
//! [`plan`] turns a submitted operation into the next (*child*) cluster document. The document
//! keeps a record of the operation, so any node recognizes a retry with the same ID. An operation
//! that moves no data completes in the epoch that records it. One that moves data is recorded with
//! its plan (`posting`) and runs until its moves finish (`driver`).

pub mod driver;
pub mod ending;
mod limits;
pub mod loss;
pub(super) mod posting;
pub mod recover;
pub(super) mod refused;
pub mod reports;
pub mod reshaping;
mod resizing;
pub mod room;
pub mod takeover;
pub mod transitions;
pub mod waiting;

use std::collections::BTreeSet;

use super::document::{Document, SealedDocument};
use super::partition::Partition;

pub use super::document::record::{
    KEPT_OPERATIONS, Operation, OperationKind, OperationRecord, OperationState,
};
use crate::id::NodeId;
pub use refused::OperationRefused;
use transitions::check_child;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlannedOperation {
    /// The next document, to be proposed.
    Child(Box<Document>),
    /// The document already holds the operation under its id.
    AlreadyRecorded(Box<OperationRecord>),
}

/// Calls [`plan_for`] for an operation that replaces no member.
pub fn plan(
    parent: &SealedDocument,
    id: &str,
    operation: &Operation,
) -> Result<PlannedOperation, OperationRefused> {
    plan_for(parent, id, operation, None)
}

/// Turns an operation into the next document, or returns the existing record if the ID and contents
/// match it. If no data has to move, a join of an existing member and a leave of a non-member are
/// recorded as done. `replaces` is the dead member of a replace.
pub fn plan_for(
    parent: &SealedDocument,
    id: &str,
    operation: &Operation,
    replaces: Option<NodeId>,
) -> Result<PlannedOperation, OperationRefused> {
    if let Some(recorded) = find_recorded(parent, id, operation, replaces)? {
        return Ok(recorded);
    }
    let leaves_with_data = operation.kind == OperationKind::Leave && operation.rebalance;
    if !operation.also.is_empty() && !leaves_with_data {
        return Err(OperationRefused::Malformed(
            "`also` is valid only for a leave that moves data",
        ));
    }
    let mut child = new_child(parent);
    let mut state = OperationState::Done;
    match operation.kind {
        _ if operation.rebalance => state = posting::begin(&mut child, operation, replaces)?,
        OperationKind::Join => join(&mut child, operation)?,
        OperationKind::Leave => leave(&mut child, operation)?,
        OperationKind::Relocate => relocate(&mut child, operation)?,
        OperationKind::Repair => repair(&child, operation)?,
        _ => return Err(unsupported(operation)),
    }
    record(parent, child, id, operation, state)
}

/// Returns the next document, in which the `dead` member leaves or is replaced while others may be
/// `down` too. Only its replicas move, since any other move would wait for those members.
pub fn plan_removal(
    parent: &SealedDocument,
    id: &str,
    operation: &Operation,
    (dead, down): (NodeId, &BTreeSet<NodeId>),
) -> Result<PlannedOperation, OperationRefused> {
    if let Some(recorded) = find_recorded(parent, id, operation, Some(dead))? {
        return Ok(recorded);
    }
    let mut child = new_child(parent);
    let state = posting::remove_dead(&mut child, operation, dead, down)?;
    record(parent, child, id, operation, state)
}

/// Returns the next document, in which `node` rebuilds its replicas of the `lost` partitions. A
/// retry with the same ID and node returns the existing record, even if `lost` differs.
pub fn plan_rebuild(
    parent: &SealedDocument,
    id: &str,
    node: NodeId,
    lost: &BTreeSet<Partition>,
) -> Result<PlannedOperation, OperationRefused> {
    let operation = Operation { node: Some(node), ..Operation::new(OperationKind::Rebuild) };
    if let Some(recorded) = find_recorded(parent, id, &operation, None)? {
        return Ok(recorded);
    }
    let state = posting::rebuild(parent, node, lost)?;
    record(parent, new_child(parent), id, &operation, state)
}

/// Returns the record with this ID, or an error if it describes a different operation. `also` is
/// not compared, because a caller that retries after a crash may have computed a different set.
fn find_recorded(
    parent: &Document,
    id: &str,
    operation: &Operation,
    replaces: Option<NodeId>,
) -> Result<Option<PlannedOperation>, OperationRefused> {
    let Some(record) = parent.operations.get(id) else { return Ok(None) };
    let also = record.operation.also.clone();
    let requested = Operation { also, ..operation.clone() };
    if record.operation == requested && record.replaces() == replaces {
        Ok(Some(PlannedOperation::AlreadyRecorded(Box::new(record.clone()))))
    } else {
        Err(OperationRefused::IdReused(id.to_owned()))
    }
}

fn new_child(parent: &SealedDocument) -> Document {
    let (epoch, parent_hash) = (parent.epoch + 1, Some(parent.hash()));
    Document { epoch, parent_hash, ..Document::clone(parent) }
}

/// Adds the operation's record to `child` and validates the result.
fn record(
    parent: &SealedDocument,
    mut child: Document,
    id: &str,
    operation: &Operation,
    state: OperationState,
) -> Result<PlannedOperation, OperationRefused> {
    child.add_operation(id, operation.clone(), state);
    let child = SealedDocument::new(child);
    check_child(parent, &child)?;
    Ok(PlannedOperation::Child(Box::new(Document::clone(&child))))
}

/// Returns the document that cancels a running operation, or `None` if it is already cancelled.
/// Moves in their first step are undone, and later ones complete.
pub fn cancel(parent: &SealedDocument, id: &str) -> Result<Option<Document>, OperationRefused> {
    let mut child = parent.child();
    let record = child.operations.get_mut(id);
    match record.map(|record| &mut record.state) {
        Some(OperationState::Running(progress)) if progress.cancelling => Ok(None),
        Some(OperationState::Running(progress)) => {
            reshaping::check_cancel(parent, id)?;
            progress.cancelling = true;
            Ok(Some(child))
        }
        _ => Err(OperationRefused::NotRunning(id.to_owned())),
    }
}

fn unsupported(operation: &Operation) -> OperationRefused {
    OperationRefused::Unsupported { kind: operation.kind, rebalance: operation.rebalance }
}

fn join(child: &mut Document, operation: &Operation) -> Result<(), OperationRefused> {
    let (Some(node), Some(member)) = (operation.node, &operation.member) else {
        return Err(OperationRefused::Malformed("join needs a node and its member entry"));
    };
    if let Some(existing) = child.members.get(&node) {
        if !member.can_replace(existing) {
            return Err(OperationRefused::MemberExists(node));
        }
        // A member can get its weight back only after its drain has finished or been cancelled.
        let draining_operation =
            posting::draining_operation(child, node).filter(|_| existing != member);
        if let Some(id) = draining_operation {
            return Err(OperationRefused::Busy(id.clone()));
        }
    }
    child.members.insert(node, member.clone());
    Ok(())
}

fn leave(child: &mut Document, operation: &Operation) -> Result<(), OperationRefused> {
    let Some(node) = operation.node else {
        return Err(OperationRefused::Malformed("leave needs a node"));
    };
    if operation.member.is_some() {
        return Err(OperationRefused::Malformed("leave takes no member entry"));
    }
    child.members.remove(&node);
    Ok(())
}

/// Changes only the member's machine. This is allowed even if two replicas then share a machine,
/// because physically they already do.
fn relocate(child: &mut Document, operation: &Operation) -> Result<(), OperationRefused> {
    let (Some(node), Some(updated)) = (operation.node, &operation.member) else {
        return Err(OperationRefused::Malformed("relocate needs a node and its member entry"));
    };
    let Some(existing) = child.members.get_mut(&node) else {
        return Err(OperationRefused::NotAMember(node));
    };
    existing.machine.clone_from(&updated.machine);
    if existing == updated { Ok(()) } else { Err(OperationRefused::LocationDiffers(node)) }
}

/// Validates a repair. Recording it is enough, because the affected nodes start comparing replicas
/// when they receive the document, and report their own progress.
fn repair(document: &Document, operation: &Operation) -> Result<(), OperationRefused> {
    if operation.member.is_some() {
        return Err(OperationRefused::Malformed("repair takes no member entry"));
    }
    match operation.node {
        Some(node) if !document.members.contains_key(&node) => {
            Err(OperationRefused::NotAMember(node))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::fixtures::{cluster, member, node};
    use crate::ring::{IllegalChange, Member};

    fn request(kind: OperationKind, number: u8) -> Operation {
        let member = (kind == OperationKind::Join).then(|| member(number));
        let (node, also) = (Some(node(number)), BTreeSet::new());
        Operation { node, member, rebalance: false, also, ..Operation::new(kind) }
    }

    fn child(planned: PlannedOperation) -> SealedDocument {
        match planned {
            PlannedOperation::Child(child) => SealedDocument::new(*child),
            PlannedOperation::AlreadyRecorded(record) => panic!("recorded: {record:?}"),
        }
    }

    #[test]
    fn join_adds_empty_member_and_leave_removes_it() {
        let first = SealedDocument::new(cluster(3, 3));
        let joined = child(plan(&first, "j", &request(OperationKind::Join, 3)).unwrap());
        assert!(joined.members.contains_key(&node(3)));
        assert!(!joined.owns_anything(node(3)));
        assert_eq!(joined.operations["j"].finished, 2);
        let left = child(plan(&joined, "l", &request(OperationKind::Leave, 3)).unwrap());
        assert_eq!(left.members, first.members);
        assert_eq!(left.table, first.table);
    }

    #[test]
    fn operations_are_idempotent_by_id() {
        let first = SealedDocument::new(cluster(3, 3));
        let joined = child(plan(&first, "j", &request(OperationKind::Join, 3)).unwrap());
        let again = plan(&joined, "j", &request(OperationKind::Join, 3)).unwrap();
        assert!(matches!(again, PlannedOperation::AlreadyRecorded(record) if record.finished == 2));
        let other = plan(&joined, "j", &request(OperationKind::Join, 4));
        assert_eq!(other, Err(OperationRefused::IdReused("j".into())));
    }

    #[test]
    fn unsupported_operations_and_invalid_cancels_are_rejected() {
        let first = SealedDocument::new(cluster(3, 3));
        for kind in [OperationKind::Drain, OperationKind::Rebuild, OperationKind::Replace] {
            let refused = plan(&first, "x", &request(kind, 0));
            assert!(matches!(refused, Err(OperationRefused::Unsupported { .. })));
        }
        let moving = Operation { rebalance: true, ..request(OperationKind::Rebuild, 0) };
        let refused = plan(&first, "x", &moving).unwrap_err();
        assert_eq!(refused.to_string(), "Rebuild is not supported with rebalancing");
        // Cancelling twice changes nothing. Cancelling an operation that is not running fails.
        let moving = Operation { rebalance: true, ..request(OperationKind::Join, 3) };
        let running = child(plan(&first, "j", &moving).unwrap());
        let cancelled = SealedDocument::new(cancel(&running, "j").unwrap().unwrap());
        assert_eq!(check_child(&running, &cancelled), Ok(()));
        assert_eq!(cancel(&cancelled, "j"), Ok(None));
        assert_eq!(cancel(&cancelled, "k"), Err(OperationRefused::NotRunning("k".into())));
    }

    #[test]
    fn leave_rejects_a_member_that_owns_slots() {
        let first = SealedDocument::new(cluster(3, 3));
        let refused = plan(&first, "x", &request(OperationKind::Leave, 0));
        let illegal = OperationRefused::Illegal(IllegalChange::MemberOwns(node(0)));
        assert_eq!(refused, Err(illegal));
        let elsewhere = Operation { node: None, ..request(OperationKind::Leave, 0) };
        assert!(matches!(plan(&first, "x", &elsewhere), Err(OperationRefused::Malformed(_))));
    }

    #[test]
    fn join_rejects_a_different_entry_for_existing_member() {
        let first = SealedDocument::new(cluster(3, 3));
        let same = plan(&first, "x", &request(OperationKind::Join, 0)).unwrap();
        assert_eq!(child(same).members, first.members);
        let mut moved = request(OperationKind::Join, 0);
        moved.member = Some(member(9));
        assert_eq!(plan(&first, "x", &moved), Err(OperationRefused::MemberExists(node(0))));
    }

    fn relocate_to(number: u8, machine: &str) -> Operation {
        let updated = Member { machine: machine.into(), ..member(number) };
        Operation { member: Some(updated), ..request(OperationKind::Relocate, number) }
    }

    #[test]
    fn relocate_allows_replicas_to_share_a_machine() {
        let first = SealedDocument::new(cluster(3, 3));
        let moved = child(plan(&first, "r1", &relocate_to(0, "machine1")).unwrap());
        assert_eq!(moved.members[&node(0)].machine, "machine1");
        let others = |document: &Document| {
            let mut members = document.members.clone();
            members.remove(&node(0));
            members
        };
        assert_eq!((others(&moved), &moved.table), (others(&first), &first.table));
        let again = plan(&moved, "r1", &relocate_to(0, "machine1")).unwrap();
        assert!(matches!(again, PlannedOperation::AlreadyRecorded(record) if record.finished == 2));
        let reused = plan(&moved, "r1", &relocate_to(0, "machine2"));
        assert_eq!(reused, Err(OperationRefused::IdReused("r1".into())));
        // Move the node again, then to its current machine, which only adds a record.
        let away = child(plan(&moved, "r2", &relocate_to(0, "machine9")).unwrap());
        assert_eq!(away.members[&node(0)].machine, "machine9");
        let same = child(plan(&away, "r3", &relocate_to(0, "machine9")).unwrap());
        assert_eq!(same.members, away.members);
    }

    #[test]
    fn relocate_changes_only_the_machine() {
        let first = SealedDocument::new(cluster(3, 3));
        let elsewhere: [fn(&mut Member); 4] = [
            |updated| updated.zone = "other".into(),
            |updated| updated.rack = String::new(),
            |updated| updated.datacenter = "dc2".into(),
            |updated| updated.weight += 1,
        ];
        for change in elsewhere {
            let mut operation = relocate_to(0, "machine9");
            operation.member.as_mut().map(change).unwrap();
            let refused = plan(&first, "r", &operation);
            assert_eq!(refused, Err(OperationRefused::LocationDiffers(node(0))));
        }
        let non_member = plan(&first, "r", &relocate_to(7, "machine9"));
        assert_eq!(non_member, Err(OperationRefused::NotAMember(node(7))));
        let bare = plan(&first, "r", &request(OperationKind::Relocate, 0));
        assert!(matches!(bare, Err(OperationRefused::Malformed(_))));
    }

    #[test]
    fn repair_only_adds_a_record() {
        let first = SealedDocument::new(cluster(3, 3));
        let all = Operation { node: None, ..request(OperationKind::Repair, 0) };
        let recorded = child(plan(&first, "a", &all).unwrap());
        assert_eq!(recorded.operations["a"].operation, all);
        assert_eq!((&recorded.members, &recorded.table), (&first.members, &first.table));
        let one = child(plan(&recorded, "b", &request(OperationKind::Repair, 1)).unwrap());
        assert_eq!(one.operations.len(), 2);
        let non_member = plan(&one, "c", &request(OperationKind::Repair, 7));
        assert_eq!(non_member, Err(OperationRefused::NotAMember(node(7))));
        let odd = Operation { member: Some(member(1)), ..request(OperationKind::Repair, 1) };
        assert!(matches!(plan(&one, "d", &odd), Err(OperationRefused::Malformed(_))));
    }

    #[test]
    fn operation_history_evicts_the_oldest_records() {
        let mut document = SealedDocument::new(cluster(3, 3));
        for number in 0..KEPT_OPERATIONS + 5 {
            let kind = if number % 2 == 0 { OperationKind::Join } else { OperationKind::Leave };
            document = child(plan(&document, &format!("op{number}"), &request(kind, 3)).unwrap());
        }
        assert_eq!(document.operations.len(), KEPT_OPERATIONS);
        assert!(!document.operations.contains_key("op4"));
        assert!(document.operations.contains_key("op5"));
    }
}
