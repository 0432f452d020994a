//! Why an operation cannot be done.

use super::partition::Partition;
use super::planner::PlanRefused;
use super::record::OperationKind;
use super::transitions::IllegalChange;
use crate::id::NodeId;

/// Why an operation cannot be done. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationRefused {
    /// It would move data, or is of a kind that is not built. Asking again is no use.
    #[error("{kind:?} is not supported{}", if *.rebalance { " with rebalancing" } else { "" })]
    Unsupported {
        /// What was asked for.
        kind: OperationKind,
        /// Whether data would have moved.
        rebalance: bool,
    },
    /// The id is taken by another operation. Use a new id.
    #[error("operation {0} already exists with different parameters")]
    IdReused(String),
    /// A field that this kind needs is missing, or one is there that it does not take.
    #[error("{0}")]
    Malformed(&'static str),
    /// A join names a member that stands in the document with another place.
    #[error("node {0} is already a member, with a different location")]
    MemberExists(NodeId),
    /// A relocate names a node that is no member.
    #[error("node {0} is not a member")]
    NotAMember(NodeId),
    /// A relocate would change more of the member than its machine.
    #[error("a relocate of node {0} may change only its machine")]
    PlaceDiffers(NodeId),
    /// Another operation moves data. Try again when it has ended.
    #[error("operation {0} is still moving data")]
    Busy(String),
    /// There is no table that the operation could lead to.
    #[error(transparent)]
    NoPlan(#[from] PlanRefused),
    /// The node says that all its copies are whole. Nothing is to be done.
    #[error("node {0} has no replica that needs a rebuild")]
    NothingToRebuild(NodeId),
    /// There is no other copy from which one could be rebuilt: restore the data, or give it up.
    #[error("partition {0} has no other replica to rebuild from")]
    NoSurvivor(Partition),
    /// Of every copy of the node so few others are left that nobody gave up that none can be rebuilt.
    /// Start one of those that are lost, if its disk is not.
    #[error("partition {0} has too few replicas left to rebuild this node's replica")]
    TooFewCopies(Partition),
    /// There is no such operation, or it has ended.
    #[error("operation {0} is not running")]
    NotRunning(String),
    /// The child would not be a legal step.
    #[error(transparent)]
    Illegal(#[from] IllegalChange),
}
