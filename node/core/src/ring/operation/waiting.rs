//! Human-readable explanations of why an operation's moves are blocked.
//!
//! A move that is transferring data, or is queued behind one that does, is not blocked. Everything
//! else that keeps an operation from advancing has its reason here.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::reports::{MoveReport, ReplicaHealth};
use super::reshaping;
use crate::id::NodeId;
use crate::ring::document::Document;
use crate::ring::document::outgoing;
use crate::ring::document::progress::{MoveRecord, MoveStage};
use crate::ring::document::record::{OperationKind, OperationRecord, OperationState};
use crate::ring::document::slot::Slot;
use crate::ring::moves::{Resize, SlotStage};

/// A member may lag by this many epochs unreported, since new documents take time to spread.
const MAX_EPOCH_LAG: u64 = 3;
const MAX_REASONS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberAvailability {
    /// The member responds, serves data, and reports that it uses the document of this epoch.
    Up(u64),
    NotServing,
    /// The member is suspected, down or unknown.
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MoveRole {
    Target,
    Source,
    /// Holds another replica, which must be available before the move starts.
    Owner,
    /// Holds a replica that a rebuild needs, because too few others are reachable.
    Survivor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NodeProblem<'a> {
    Unreachable,
    NotServing,
    Behind(u64),
    NoRoom,
    Corrupted,
    /// The node's transfers keep failing for this reason.
    Failing(&'a str),
}

/// What is known of the members, from gossip and from those that were asked.
pub struct Observations<'a> {
    pub availability: &'a dyn Fn(NodeId) -> MemberAvailability,
    pub reports: &'a BTreeMap<NodeId, MoveReport>,
    pub replicas: &'a ReplicaHealth,
    /// The nodes that accept no values.
    pub full: BTreeSet<NodeId>,
    /// The nodes that hold fallback replicas.
    pub with_fallbacks: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Blocked {
    /// The main cause comes first.
    pub reason: String,
    /// The nodes that have no room for the replicas that they are to receive.
    pub no_room: BTreeSet<NodeId>,
}

impl fmt::Display for MoveRole {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Target => "which receives replicas",
            Self::Source => "which sends replicas",
            Self::Owner => "which holds other replicas of the moving partitions",
            Self::Survivor => "which holds a surviving replica needed for the rebuild",
        })
    }
}

impl fmt::Display for NodeProblem<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => out.write_str("is not responding"),
            Self::NotServing => out.write_str("is not serving data"),
            Self::Behind(epoch) => write!(out, "is still at epoch {epoch}"),
            Self::NoRoom => out.write_str("has no room on its volume"),
            Self::Corrupted => out.write_str("has lost data, which must be rebuilt first"),
            Self::Failing(failure) => write!(out, "cannot {failure}"),
        }
    }
}

/// Describes why the operation is blocked, if it is.
pub fn blocked(document: &Document, id: &str, observed: &Observations<'_>) -> Option<Blocked> {
    let record = document.operations.get(id)?;
    let OperationState::Running(progress) = &record.state else { return None };
    let because = |reason| Blocked { reason, ..Blocked::default() };
    if reshaping::needs_new_plan(document, record)
        && let Err(refused) = reshaping::moves_to(document, document.target_replication())
    {
        return Some(because(refused.to_string()));
    }
    let replaced = outgoing::replaced_members(document);
    let mut counts: BTreeMap<(NodeId, MoveRole, NodeProblem<'_>), u32> = BTreeMap::new();
    for planned in progress.moves.iter().filter(|planned| !planned.is_over()) {
        let is_recreated = planned.from == planned.to || replaced.contains(&planned.from);
        let problem = |node, role| observed.problem(document, planned, node, role);
        let is_source = |node| problem(node, MoveRole::Survivor).is_none();
        let mut required = required_nodes(document, planned, is_recreated, is_source).into_iter();
        let first = required.find_map(|(node, role)| Some((node, role, problem(node, role)?)));
        if let Some(reason) = first.or_else(|| observed.failed_transfer(document, planned)) {
            *counts.entry(reason).or_default() += 1;
        }
    }
    if counts.is_empty() {
        return other_reason(document, record, observed).map(because);
    }
    let without_room = counts.keys().filter(|(.., problem)| *problem == NodeProblem::NoRoom);
    let no_room = without_room.map(|(node, ..)| *node).collect();
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let reasons = counts.iter().take(MAX_REASONS).map(|((node, role, problem), count)| {
        let moves = if *count == 1 { "1 move waits".into() } else { format!("{count} moves wait") };
        format!("{moves} for node {node}, {role}: it {problem}")
    });
    Some(Blocked { reason: Vec::from_iter(reasons).join("; "), no_room })
}

impl<'a> Observations<'a> {
    /// Returns what keeps a node from playing its role in a move.
    fn problem(
        &self,
        document: &Document,
        planned: &MoveRecord,
        node: NodeId,
        role: MoveRole,
    ) -> Option<NodeProblem<'a>> {
        let takes_space =
            planned.from != planned.to || planned.resize == Some(Resize::Adding(node));
        let lacks_room = self.full.contains(&node) || !self.replicas.has_room(node);
        match (self.availability)(node) {
            MemberAvailability::Unreachable => Some(NodeProblem::Unreachable),
            MemberAvailability::NotServing => Some(NodeProblem::NotServing),
            MemberAvailability::Up(epoch) if epoch + MAX_EPOCH_LAG < document.epoch => {
                Some(NodeProblem::Behind(epoch))
            }
            _ if role != MoveRole::Target => {
                self.replicas.is_damaged(planned.partition, node).then_some(NodeProblem::Corrupted)
            }
            _ => (planned.stage == MoveStage::Waiting && takes_space && lacks_room)
                .then_some(NodeProblem::NoRoom),
        }
    }

    /// Returns a holder that reports that it cannot receive the move's partition.
    fn failed_transfer(
        &self,
        document: &Document,
        planned: &MoveRecord,
    ) -> Option<(NodeId, MoveRole, NodeProblem<'a>)> {
        let entry =
            document.entry(planned.partition).filter(|_| planned.stage == MoveStage::Moving)?;
        entry.slots.values().flatten().flat_map(Slot::named_nodes).find_map(|node| {
            let (partition, failure) = self.reports.get(&node)?.intake.failure.as_ref()?;
            let problem = match self.full.contains(&node) {
                true => NodeProblem::NoRoom,
                false => NodeProblem::Failing(failure),
            };
            (*partition == planned.partition).then_some((node, MoveRole::Target, problem))
        })
    }
}

/// Returns a reason that concerns no single move.
fn other_reason(
    document: &Document,
    record: &OperationRecord,
    observed: &Observations<'_>,
) -> Option<String> {
    let is_up = |node| (observed.availability)(node) != MemberAvailability::Unreachable;
    if document.members.keys().filter(|node| is_up(**node)).count() * 2 <= document.members.len() {
        return Some("no majority of the members is up to record its progress".to_owned());
    }
    let leaver = record.operation.node.filter(|_| record.operation.kind == OperationKind::Leave);
    let leaver =
        record.replaces().or(leaver).filter(|node| is_up(*node) && record.is_ready_to_end());
    if let Some(node) = leaver {
        if observed.with_fallbacks.contains(&node) {
            return Some(format!(
                "node {node} stays a member until the owners have taken its fallback replicas"
            ));
        }
        if !document.has_majority_without(node, is_up) {
            return Some(format!(
                "node {node} stays a member while too many others are down to do without its vote"
            ));
        }
    }
    let has_begun = |record: &OperationRecord| {
        record.moves().iter().any(|planned| planned.stage == MoveStage::Moving)
    };
    let comes_first = |(_, other): &(&String, &OperationRecord)| {
        has_begun(other) || (record.is_ready_to_end() && other.moves().iter().any(|m| !m.is_over()))
    };
    let (other, _) = document.operations.iter().find(comes_first).filter(|_| !has_begun(record))?;
    Some(format!("it waits for operation {other}"))
}

/// Returns the nodes that a move needs in order to proceed, most important first.
fn required_nodes(
    document: &Document,
    planned_move: &MoveRecord,
    is_recreated: bool,
    is_healthy: impl Fn(NodeId) -> bool,
) -> Vec<(NodeId, MoveRole)> {
    let mut nodes = vec![(planned_move.to, MoveRole::Target)];
    let Some(entry) = document.entry(planned_move.partition) else { return nodes };
    let slots = entry.slots.values().flatten();
    if planned_move.resize.is_some() {
        let owners = slots.map(|slot| (slot.owner, MoveRole::Owner));
        return owners.chain(nodes).collect();
    }
    let others = slots.filter(|slot| !slot.named_nodes().any(|named| named == planned_move.from));
    match entry.moving().map(|(_, slot)| slot.stage()) {
        // Recreating a replica needs only enough of the other owners, not all of them.
        _ if is_recreated => {
            let abandoned = document.abandoned_in(planned_move.partition);
            let is_needed = |node: &NodeId| !abandoned.iter().any(|holder| holder.node == *node);
            let slot = entry
                .slots
                .values()
                .flatten()
                .find(|slot| slot.named_nodes().any(|n| n == planned_move.from));
            if slot.is_some_and(|slot| {
                outgoing::lacks_sources(entry, slot, abandoned, |other| is_healthy(other.node))
            }) {
                let needed = others.map(|slot| slot.owner).filter(is_needed);
                nodes.extend(needed.map(|node| (node, MoveRole::Survivor)));
            }
        }
        Some(SlotStage::Copying { .. } | SlotStage::Switched { .. })
            if planned_move.stage == MoveStage::Moving =>
        {
            nodes.push((planned_move.from, MoveRole::Source));
        }
        _ if planned_move.stage == MoveStage::Waiting => {
            nodes.push((planned_move.from, MoveRole::Source));
            let local = entry.slots.get(&planned_move.datacenter).into_iter().flatten();
            nodes.extend(local.map(|slot| (slot.owner, MoveRole::Owner)));
        }
        _ => {}
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::Partition;
    use crate::ring::document::progress::OperationProgress;
    use crate::ring::document::record::Operation;
    use crate::ring::fixtures::{cluster, node};
    use crate::ring::operation::reports::{Intake, LostReplica, MemberHealth};

    fn blocked_reason(
        document: &Document,
        availability: impl Fn(NodeId) -> MemberAvailability,
    ) -> Option<String> {
        blocked_with(document, &availability, &BTreeMap::new()).map(|blocked| blocked.reason)
    }

    fn blocked_with(
        document: &Document,
        availability: &dyn Fn(NodeId) -> MemberAvailability,
        reports: &BTreeMap<NodeId, MoveReport>,
    ) -> Option<Blocked> {
        let replicas = &ReplicaHealth::new(document, reports, |_| MemberHealth::Up);
        let (full, with_fallbacks) = (BTreeSet::new(), BTreeSet::from([node(2)]));
        blocked(
            document,
            "j",
            &Observations { availability, reports, replicas, full, with_fallbacks },
        )
    }

    /// Builds a document with two moves from node 0 to node 7, one copying and one waiting.
    fn running() -> Document {
        let mut document = cluster(3, 3);
        document.epoch = 9;
        let moves: Vec<MoveRecord> = (0..2)
            .map(|index| {
                let partition = Partition { k: document.partition_bits, index };
                MoveRecord::waiting(partition, "dc1", node(0), node(7))
            })
            .collect();
        let mut progress = OperationProgress { replaces: None, cancelling: false, moves };
        progress.moves[0].stage = MoveStage::Moving;
        let slots = document.table[0].slots.get_mut("dc1").unwrap();
        let slot = slots.iter_mut().find(|slot| slot.owner == node(0)).unwrap();
        *slot = slot.with_stage(Slot::stable(node(0), 1).stage().begin(node(7), 9).unwrap());
        let operation = Operation {
            node: Some(node(7)),
            also: BTreeSet::new(),
            ..Operation::new(OperationKind::Join)
        };
        let state = OperationState::Running(progress);
        let record = OperationRecord { operation, state, started: 8, finished: 0 };
        document.operations.insert("j".into(), record);
        document
    }

    fn reason_with(faulty: NodeId, state: MemberAvailability) -> Option<String> {
        let document = running();
        let availability =
            |node: NodeId| if node == faulty { state } else { MemberAvailability::Up(9) };
        blocked_reason(&document, availability)
    }

    #[test]
    fn blocked_reason_names_the_blocking_node() {
        assert_eq!(
            reason_with(node(9), MemberAvailability::Unreachable),
            None,
            "no move needs this node"
        );
        let target = reason_with(node(7), MemberAvailability::Unreachable).unwrap();
        let id = node(7);
        assert_eq!(
            target,
            format!("2 moves wait for node {id}, which receives replicas: it is not responding")
        );
        let source = reason_with(node(0), MemberAvailability::NotServing).unwrap();
        assert!(
            source.contains("2 moves wait") && source.ends_with("it is not serving data"),
            "{source}"
        );
        // A started move continues without the other owners, or is cancelled automatically.
        let owner = reason_with(node(1), MemberAvailability::Unreachable).unwrap();
        assert!(owner.starts_with("1 move waits") && owner.contains("other replicas"), "{owner}");
        assert_eq!(
            reason_with(node(7), MemberAvailability::Up(6)),
            None,
            "a small lag is tolerated"
        );
        let behind = reason_with(node(7), MemberAvailability::Up(5)).unwrap();
        assert!(behind.ends_with("it is still at epoch 5"), "{behind}");
    }

    #[test]
    fn blocked_reason_names_survivors_needed_for_rebuild() {
        let mut document = running();
        let record = document.operations.get_mut("j").unwrap();
        record.operation.kind = OperationKind::Replace;
        let OperationState::Running(progress) = &mut record.state else { panic!() };
        progress.replaces = Some(node(0));
        let reason_for = |faulty: &[u8]| {
            let availability = |n: NodeId| match faulty.iter().any(|w| node(*w) == n) {
                true => MemberAvailability::Unreachable,
                false => MemberAvailability::Up(9),
            };
            blocked_reason(&document, availability)
        };
        assert_eq!(reason_for(&[0]), None, "no move waits for the replaced node");
        let reason = reason_for(&[0, 1]).unwrap();
        let id = node(1);
        assert!(reason.starts_with(&format!("2 moves wait for node {id}")), "{reason}");
        assert!(
            reason.contains("surviving replica") && reason.ends_with("it is not responding"),
            "{reason}"
        );
    }

    #[test]
    fn blocked_reason_names_what_nodes_report() {
        let (document, partition) =
            (running(), |index| Partition { k: running().partition_bits, index });
        let reporting = |number, report| {
            let reports = BTreeMap::from([(node(number), report)]);
            blocked_with(&document, &|_| MemberAvailability::Up(9), &reports).unwrap()
        };
        let with_intake = |intake| MoveReport { intake, ..MoveReport::default() };
        let full = reporting(7, with_intake(Intake { room: Some(0), ..Intake::default() }));
        assert!(full.reason.ends_with("it has no room on its volume"), "{full:?}");
        assert_eq!(full.no_room, BTreeSet::from([node(7)]));
        let failure = Some((partition(0), "copy: too large".to_owned()));
        let failing = reporting(7, with_intake(Intake { failure, ..Intake::default() }));
        assert!(failing.reason.ends_with("it cannot copy: too large"), "{failing:?}");
        let lost = vec![LostReplica { partition: partition(1), since: 1 }];
        let corrupted = reporting(0, MoveReport { lost, ..MoveReport::default() });
        assert!(corrupted.reason.contains("sends replicas: it has lost data"), "{corrupted:?}");
    }

    #[test]
    fn operation_without_moves_says_why_it_does_not_end() {
        let mut document = running();
        for planned_move in document.operations.get_mut("j").unwrap().moves_mut() {
            planned_move.stage = MoveStage::Moved;
        }
        let (up, down) = (|_| MemberAvailability::Up(9), |_| MemberAvailability::Unreachable);
        assert_eq!(blocked_reason(&document, up), None);
        assert!(blocked_reason(&document, down).unwrap().starts_with("no majority"));
        let leave = Operation { node: Some(node(2)), ..Operation::new(OperationKind::Leave) };
        document.operations.get_mut("j").unwrap().operation = leave;
        assert!(blocked_reason(&document, up).unwrap().ends_with("its fallback replicas"));
    }
}
