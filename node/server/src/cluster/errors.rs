//! Errors of cluster changes.

use kvasir_core::id::NodeId;
use kvasir_core::ring::{BucketError, RestoreRefused, SealedDocument};

/// Why a proposed document was not chosen.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// A concurrent change was chosen instead. Redo the change on this newer document.
    #[error("the current epoch is {}", .0.epoch)]
    Stale(SealedDocument),
    /// The document is not a legal successor. Nothing was changed, and a retry will not help.
    #[error("{detail}")]
    Illegal {
        /// A stable, machine-readable identifier.
        code: String,
        detail: String,
    },
    /// No majority responded in time. With `may_be_chosen`, the change may still be chosen.
    #[error("no majority of the members responded in time")]
    NoMajority { may_be_chosen: bool },
    #[error("this node is not part of a cluster yet")]
    NoCluster,
    /// Members hold different documents for one epoch. This needs manual intervention.
    #[error("node {0} holds a conflicting cluster document for the parent epoch")]
    Fork(NodeId),
}

/// Why a bucket change failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ChangeError {
    /// The settings are invalid. Nothing was changed, and a retry will not help.
    #[error(transparent)]
    Refused(#[from] BucketError),
    /// The restore locks do not allow the change.
    #[error(transparent)]
    Restore(#[from] RestoreRefused),
    /// The ballot failed. The inner error shows whether the change may still be chosen.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Concurrent changes won this many times. Nothing was changed, and a retry may succeed.
    #[error("conflicted with concurrent cluster changes {0} times in a row")]
    Races(u32),
    /// Too many changes are queued. Nothing was changed; retry shortly.
    #[error("too many settings changes are queued")]
    Busy,
    /// The node is stopping. Nothing was changed; retry on another node.
    #[error("the node is stopping")]
    Stopping,
}
