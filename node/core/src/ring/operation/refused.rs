//! The reasons for rejecting an operation.

use super::transitions::IllegalChange;
use crate::id::NodeId;
use crate::quorum::ConsistencyLevel;
use crate::ring::document::record::OperationKind;
use crate::ring::partition::Partition;
use crate::ring::planner::PlanRefused;

/// The reason an operation was rejected. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationRefused {
    /// This kind of operation does not exist for this value of `rebalance`.
    #[error("{kind:?} is not supported{}", if *.rebalance { " with rebalancing" } else { "" })]
    Unsupported { kind: OperationKind, rebalance: bool },
    #[error("operation {0} already exists with different parameters")]
    IdReused(String),
    /// A required field is missing, or a field is not valid for this kind of operation.
    #[error("{0}")]
    Malformed(&'static str),
    #[error("node {0} is already a member, with a different location")]
    MemberExists(NodeId),
    #[error("node {0} is not a member")]
    NotAMember(NodeId),
    #[error("a relocate of node {0} may change only its machine")]
    LocationDiffers(NodeId),
    /// Another operation is moving data. Retry when it has ended.
    #[error("operation {0} is still moving data")]
    Busy(String),
    /// The planner found no target table.
    #[error(transparent)]
    NoPlan(#[from] PlanRefused),
    #[error("node {0} has no replica that needs a rebuild")]
    NothingToRebuild(NodeId),
    /// Restore the data from a backup, or accept its loss.
    #[error("partition {0} has no other replica to rebuild from")]
    NoSurvivor(Partition),
    /// None of the node's replicas can be rebuilt, because all other owners have been declared lost.
    /// Start one of the lost nodes, if its disk has survived.
    #[error("partition {0} has too few replicas left to rebuild this node's replica")]
    TooFewReplicas(Partition),
    /// There is no such operation, or it has ended.
    #[error("operation {0} is not running")]
    NotRunning(String),
    #[error(
        "operation {0} gives partitions the replicas that the cluster is set to, so it cannot be cancelled"
    )]
    NotCancellable(String),
    #[error("r={r} and w={w} of {what} cannot be reached with a total of {replicas} replicas")]
    LevelUnreachable { what: String, r: ConsistencyLevel, w: ConsistencyLevel, replicas: u32 },
    #[error("with {replicas} replicas, r={r} and w={w} of {what} would let reads miss writes")]
    LevelsApart { what: String, r: ConsistencyLevel, w: ConsistencyLevel, replicas: u32 },
    /// No other member can take one of the node's slots, or it was lost during a recovery.
    #[error("the replicas of node {0} cannot be recreated while their number is changing")]
    NeedsRecovery(NodeId),
    /// The resulting cluster document is not a legal successor of the current one.
    #[error(transparent)]
    Illegal(#[from] IllegalChange),
}
