//! The progress of an operation that moves data: its planned moves, and their *proofs*, the nodes'
//! reports that justify each step of a move.
//!
//! The whole plan is stored in the cluster document when the operation is submitted. The moves then
//! advance one transition at a time (`crate::ring::moves`). The operation ends in a separate epoch
//! once no move is waiting or running. Its plan is then reduced to an [`OperationSummary`], so that
//! finished operations do not bloat the document.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::ring::moves::{Proof, Resize};
use crate::ring::partition::Partition;

/// Maximum moves per operation.
pub const MAX_MOVES: usize = 65_536;
/// Maximum concurrent operations.
pub const MAX_RUNNING: usize = 8;
/// Maximum proofs per move.
pub const MAX_PROOFS: usize = 1_024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OperationProgress {
    /// The dead member whose replicas are rebuilt: in a replace, or in its leave.
    pub replaces: Option<NodeId>,
    /// The operation was cancelled. Moves in their first step are undone, and later ones complete.
    pub cancelling: bool,
    /// The moves in planned order. Only an operation that changes the number of slots may plan
    /// again, once they are over.
    pub moves: Vec<MoveRecord>,
}

/// The result of an operation that moved data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OperationSummary {
    pub replaces: Option<NodeId>,
    /// Moves that were planned.
    pub moves: u32,
    /// Moves that completed.
    pub moved: u32,
    /// Bytes of keys and records that the new owners received.
    pub bytes: u64,
}

/// One planned move of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MoveRecord {
    pub partition: Partition,
    pub datacenter: String,
    /// The node that gives up or has lost the replica.
    pub from: NodeId,
    /// The new owner. In a rebuild or a resize, this equals `from`.
    pub to: NodeId,
    /// Set if the move changes the number of slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resize: Option<Resize<NodeId>>,
    pub stage: MoveStage,
    /// The proofs so far, in order. Each forward transition appends the proofs that justify it.
    pub proofs: Vec<Proof<NodeId>>,
    /// Bytes of keys and records that the new owner received, as reported with its proof.
    pub bytes: u64,
}

/// The progress of one move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MoveStage {
    Waiting,
    /// The move is in progress. The partition's entry shows which step it is in.
    Moving,
    /// The replica has its new owner. Final.
    Moved,
    /// The move was cancelled before any data depended on it, or another move took over. Final.
    Dropped,
}

impl MoveRecord {
    pub fn waiting(partition: Partition, datacenter: &str, from: NodeId, to: NodeId) -> Self {
        Self {
            partition,
            datacenter: datacenter.to_owned(),
            from,
            to,
            resize: None,
            stage: MoveStage::Waiting,
            proofs: Vec::new(),
            bytes: 0,
        }
    }

    pub fn reset(&self) -> Self {
        Self {
            resize: self.resize,
            ..Self::waiting(self.partition, &self.datacenter, self.from, self.to)
        }
    }

    pub fn is_rebuild(&self) -> bool {
        self.from == self.to && self.resize.is_none()
    }

    pub fn is_over(&self) -> bool {
        matches!(self.stage, MoveStage::Moved | MoveStage::Dropped)
    }
}

impl OperationProgress {
    pub fn new(moves: Vec<MoveRecord>) -> Self {
        Self { replaces: None, cancelling: false, moves }
    }

    pub fn is_over(&self) -> bool {
        self.moves.iter().all(MoveRecord::is_over)
    }

    pub fn summary(&self) -> OperationSummary {
        let moved = self.moves.iter().filter(|record| record.stage == MoveStage::Moved);
        OperationSummary {
            replaces: self.replaces,
            moves: self.moves.len() as u32,
            moved: moved.count() as u32,
            bytes: self.moves.iter().map(|record| record.bytes).sum(),
        }
    }
}
