//! Human-readable explanations of why an operation's moves are blocked.
//!
//! Only actionable causes are reported: a node that is down, not serving, or lagging. A move that
//! is queued or transferring data is not blocked.

use std::collections::BTreeMap;
use std::fmt;

use super::reshaping;
use crate::id::NodeId;
use crate::ring::document::Document;
use crate::ring::document::outgoing;
use crate::ring::document::progress::{MoveRecord, MoveStage};
use crate::ring::document::record::{OperationRecord, OperationState};
use crate::ring::moves::SlotStage;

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
enum NodeProblem {
    Unreachable,
    NotServing,
    Behind(u64),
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

impl fmt::Display for NodeProblem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => out.write_str("is not responding"),
            Self::NotServing => out.write_str("is not serving data"),
            Self::Behind(epoch) => write!(out, "is still at epoch {epoch}"),
        }
    }
}

/// Describes why the operation's moves are blocked, if they are, with the main cause first.
pub fn blocked_reason(
    document: &Document,
    record: &OperationRecord,
    availability: impl Fn(NodeId) -> MemberAvailability,
) -> Option<String> {
    let OperationState::Running(progress) = &record.state else { return None };
    if reshaping::needs_new_plan(document, record) {
        let planned = reshaping::moves_to(document, document.target_replication());
        return planned.err().map(|refused| refused.to_string());
    }
    let problem = |node: NodeId| match availability(node) {
        MemberAvailability::Unreachable => Some(NodeProblem::Unreachable),
        MemberAvailability::NotServing => Some(NodeProblem::NotServing),
        MemberAvailability::Up(epoch) if epoch + MAX_EPOCH_LAG < document.epoch => {
            Some(NodeProblem::Behind(epoch))
        }
        MemberAvailability::Up(_) => None,
    };
    let replaced = outgoing::replaced_members(document);
    let mut blocked: BTreeMap<(NodeId, MoveRole, NodeProblem), u32> = BTreeMap::new();
    for planned_move in progress.moves.iter().filter(|planned_move| !planned_move.is_over()) {
        let is_recreated =
            planned_move.from == planned_move.to || replaced.contains(&planned_move.from);
        let required =
            required_nodes(document, planned_move, is_recreated, |node| problem(node).is_none());
        let first =
            required.into_iter().find_map(|(node, role)| Some((node, role, problem(node)?)));
        if let Some(reason) = first {
            *blocked.entry(reason).or_default() += 1;
        }
    }
    let mut blocked: Vec<_> = blocked.into_iter().collect();
    blocked.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let reasons = blocked.iter().take(MAX_REASONS).map(|((node, role, problem), count)| {
        let moves = if *count == 1 { "1 move waits".into() } else { format!("{count} moves wait") };
        format!("{moves} for node {node}, {role}: it {problem}")
    });
    let reasons: Vec<String> = reasons.collect();
    (!reasons.is_empty()).then(|| reasons.join("; "))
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
    use std::collections::BTreeSet;

    use super::*;
    use crate::ring::document::progress::OperationProgress;
    use crate::ring::document::record::{Operation, OperationKind};
    use crate::ring::fixtures::{cluster, node};
    use crate::ring::{Partition, Slot};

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
        blocked_reason(&document, &document.operations["j"], availability)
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
            blocked_reason(&document, &document.operations["j"], availability)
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
    fn finished_moves_have_no_blocked_reason() {
        let mut document = running();
        for planned_move in document.operations.get_mut("j").unwrap().moves_mut() {
            planned_move.stage = MoveStage::Moved;
        }
        assert_eq!(
            blocked_reason(&document, &document.operations["j"], |_| {
                MemberAvailability::Unreachable
            }),
            None
        );
    }
}
