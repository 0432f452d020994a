//! The records of operations in the cluster document: each request and its progress.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::member::Member;
use super::progress::{MoveRecord, OperationProgress, OperationSummary};
use crate::id::NodeId;

/// The most operation records that a document keeps. The oldest finished ones are evicted first.
pub const KEPT_OPERATIONS: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OperationKind {
    /// A node becomes a member, or a drained member takes a share of the ring again.
    Join,
    /// A member gives up all its replicas and leaves the cluster.
    Leave,
    /// A dead member's replicas are rebuilt on another node.
    Replace,
    /// A member rebuilds its own replicas.
    Rebuild,
    /// A member has restarted on another machine.
    Relocate,
    /// Replicas are redistributed evenly.
    Rebalance,
    /// Every partition is split in two.
    Double,
    /// A member gives up all its replicas and stays in the cluster.
    Drain,
    /// All replicas are compared.
    Repair,
    /// The replication factors change.
    Replicas,
    /// Members take the machine, rack, zone and weight of their configuration.
    Update,
    /// The survivors of a recovery merge their replicas, and then make up for the lost ones.
    Recover,
}

/// A requested change to the cluster. A request with the same caller-chosen ID is a retry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Operation {
    pub kind: OperationKind,
    pub node: Option<NodeId>,
    /// For a join or a relocate, the node's new member entry.
    pub member: Option<Member>,
    /// Whether data may move. If false, a joiner gets no replicas, and a leaver must have none.
    pub rebalance: bool,
    /// For a leave that moves data, the members that will leave next. They are drained too, so that
    /// no data moves to them first, but remain members until their own leave.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub also: BTreeSet<NodeId>,
    /// For `replicas` and `recover`, the factors of all data centers that keep replicas.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replication: BTreeMap<String, u32>,
    /// For an update, the new member entries.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub updated: BTreeMap<NodeId, Member>,
}

impl Operation {
    /// Returns an operation that moves data, without any parameters.
    pub fn new(kind: OperationKind) -> Self {
        let (node, member, also, replication, updated) = Default::default();
        Self { kind, node, member, rebalance: true, also, replication, updated }
    }

    /// Whether the operation changes the number of slots.
    pub fn reshapes(&self) -> bool {
        matches!(self.kind, OperationKind::Replicas | OperationKind::Recover)
    }

    /// Returns the members that must own nothing after a leave or a drain. Empty for other kinds.
    pub(crate) fn drained_members(&self) -> impl Iterator<Item = NodeId> {
        let drains = matches!(self.kind, OperationKind::Leave | OperationKind::Drain);
        self.node.iter().chain(&self.also).copied().filter(move |_| drains)
    }
}

/// The state of an operation. Only a running operation's record can change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OperationState {
    /// Moved no data, and finished in the epoch that recorded it.
    Done,
    Running(OperationProgress),
    /// Moved data and finished. Moves that another operation took over were dropped.
    Finished(OperationSummary),
    /// Cancelled. Moves that were past their first step still completed.
    Cancelled(OperationSummary),
    /// All moves have ended, but the goal was not reached (`ring::operation::ending`).
    Failed(OperationSummary),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OperationRecord {
    pub operation: Operation,
    pub state: OperationState,
    /// The epoch in which the operation was recorded.
    pub started: u64,
    /// The epoch in which the operation finished, or 0 while it runs.
    pub finished: u64,
}

impl OperationRecord {
    pub fn moves_mut(&mut self) -> &mut [MoveRecord] {
        match &mut self.state {
            OperationState::Running(progress) => &mut progress.moves,
            _ => &mut [],
        }
    }

    /// Returns the operation's moves. Empty unless it is running.
    pub fn moves(&self) -> &[MoveRecord] {
        match &self.state {
            OperationState::Running(progress) => &progress.moves,
            _ => &[],
        }
    }

    /// Returns the node whose replicas the operation recreates from the other owners.
    pub fn recreates(&self) -> Option<NodeId> {
        let is_rebuild = self.operation.kind == OperationKind::Rebuild;
        self.replaces().or(self.operation.node.filter(|_| is_rebuild))
    }

    /// Returns the dead member of a replace or a leave.
    pub fn replaces(&self) -> Option<NodeId> {
        match &self.state {
            OperationState::Done => None,
            OperationState::Running(progress) => progress.replaces,
            OperationState::Finished(summary)
            | OperationState::Cancelled(summary)
            | OperationState::Failed(summary) => summary.replaces,
        }
    }

    /// Whether the operation is still marked as running although all its moves have ended.
    pub fn is_ready_to_end(&self) -> bool {
        matches!(&self.state, OperationState::Running(progress) if progress.is_over())
    }

    pub fn is_running(&self) -> bool {
        matches!(self.state, OperationState::Running(_))
    }
}
