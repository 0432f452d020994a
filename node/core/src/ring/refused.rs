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
    #[error("operation {0} was recorded before with other contents")]
    IdReused(String),
    /// A field that this kind needs is missing, or one is there that it does not take.
    #[error("{0}")]
    Malformed(&'static str),
    /// A join names a member that stands in the document with another place.
    #[error("node {0} is a member already, with another place")]
    MemberExists(NodeId),
    /// A relocate names a node that is no member.
    #[error("node {0} is no member")]
    NotAMember(NodeId),
    /// A relocate would change more of the member than its machine.
    #[error("node {0} would change more than its machine")]
    PlaceDiffers(NodeId),
    /// Another operation moves data. Try again when it has ended.
    #[error("operation {0} still moves data")]
    Busy(String),
    /// There is no table that the operation could lead to.
    #[error(transparent)]
    NoPlan(#[from] PlanRefused),
    /// The node says that all its copies are whole. Nothing is to be done.
    #[error("node {0} has no copy that is to be made anew")]
    NothingToRebuild(NodeId),
    /// There is no other copy from which one could be made anew: restore the data, or give it up.
    #[error("partition {0} has no other copy to rebuild from")]
    NoSurvivor(Partition),
    /// Of every copy of the node so few others are left that nobody gave up that none can be made anew.
    /// Start one of those that are lost, if its disk is not.
    #[error("of partition {0} too few copies are left to make the one of this node anew")]
    TooFewCopies(Partition),
    /// There is no such operation, or it has ended.
    #[error("operation {0} does not run")]
    NotRunning(String),
    /// The child would not be a legal step.
    #[error(transparent)]
    Illegal(#[from] IllegalChange),
}
