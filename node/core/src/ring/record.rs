//! Operations as the document remembers them: what was asked for, and how far it came.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::member::Member;
use super::progress::{MoveRecord, Progress, Summary};
use crate::id::NodeId;

/// How many finished records a document keeps; the oldest go first.
pub const KEPT_OPERATIONS: usize = 64;

/// What an operation asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OperationKind {
    /// A node becomes a member, or one that was drained takes a share of the ring again.
    Join,
    /// A member gives up all it owns and goes.
    Leave,
    /// A dead member's copies are rebuilt on another.
    Replace,
    /// A member's own copies are rebuilt on itself.
    Rebuild,
    /// A member came up on another machine.
    Relocate,
    /// The table is made even again.
    Rebalance,
    /// Every partition is cut in two.
    Double,
    /// A member gives up all it owns and stays.
    Drain,
    /// All copies are compared.
    Repair,
}

/// What somebody asks for. The id is theirs: the same id again is the same operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Operation {
    /// What to do.
    pub kind: OperationKind,
    pub node: Option<NodeId>,
    /// For a join and a relocate: where the node stands afterwards.
    pub member: Option<Member>,
    /// May data move? `false`: a joining member owns nothing, a leaving one must own nothing.
    pub rebalance: bool,
    /// For a leave that moves data: who leaves next. They give up all they own as well, so that nothing goes
    /// to one of them first, and stay members until they leave themselves.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub also: BTreeSet<NodeId>,
}

impl Operation {
    /// The members of which it asks that they own nothing afterwards; none of other kinds than a leave and a
    /// drain.
    pub(super) fn emptied(&self) -> impl Iterator<Item = NodeId> {
        let empties = matches!(self.kind, OperationKind::Leave | OperationKind::Drain);
        self.node.iter().chain(&self.also).copied().filter(move |_| empties)
    }
}

/// How far an operation came. A record changes only while it runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OperationState {
    /// Finished in the epoch that recorded it: it moved no data.
    Done,
    /// It moves data.
    Running(Progress),
    /// It moved data and ended; moves that another operation took over did not happen.
    Finished(Summary),
    /// It was taken back; what had reached its second step went forward all the same.
    Cancelled(Summary),
    /// Its moves are over, and what it was asked for is not so (`ring::ending`).
    Failed(Summary),
}

/// An operation as the document remembers it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OperationRecord {
    /// What was asked for.
    pub operation: Operation,
    /// How far it came.
    pub state: OperationState,
    /// The epoch in which it was recorded.
    pub started: u64,
    /// The epoch in which it was finished; 0 while it runs.
    pub finished: u64,
}

impl OperationRecord {
    /// The moves of a running operation; none of another.
    pub fn moves_mut(&mut self) -> &mut [MoveRecord] {
        match &mut self.state {
            OperationState::Running(progress) => &mut progress.moves,
            _ => &mut [],
        }
    }

    /// The moves of one that runs.
    pub fn moves(&self) -> &[MoveRecord] {
        match &self.state {
            OperationState::Running(progress) => &progress.moves,
            _ => &[],
        }
    }

    /// The member that a replace makes anew.
    pub fn replaces(&self) -> Option<NodeId> {
        match &self.state {
            OperationState::Done => None,
            OperationState::Running(progress) => progress.replaces,
            OperationState::Finished(summary)
            | OperationState::Cancelled(summary)
            | OperationState::Failed(summary) => summary.replaces,
        }
    }

    /// Whether it runs and none of its moves waits or is under way.
    pub fn is_over(&self) -> bool {
        matches!(&self.state, OperationState::Running(progress) if progress.is_over())
    }

    /// Whether it still moves data.
    pub fn is_running(&self) -> bool {
        matches!(self.state, OperationState::Running(_))
    }
}
