//! Why a change of the cluster failed.

use kvasir_core::id::NodeId;
use kvasir_core::ring::{BucketRefused, RestoreRefused, Sealed};

/// How a change of the document failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// Another document is in force under that parent. Make the change again from the newest.
    #[error("the current epoch is {}", .0.epoch)]
    Stale(Sealed),
    /// It is no legal step from its parent. Nothing was changed; no retry helps.
    #[error("{detail}")]
    Illegal {
        /// Stable word.
        code: String,
        /// For people.
        detail: String,
    },
    /// No majority answered in time. With `may_be_chosen` the change may still win.
    #[error("no majority of the members responded in time")]
    NoMajority {
        /// Whether the outcome is unknown.
        may_be_chosen: bool,
    },
    /// This node belongs to no cluster yet.
    #[error("this node is not part of a cluster yet")]
    NoCluster,
    /// Members hold different documents under one epoch. A person must look.
    #[error("node {0} holds a conflicting cluster document for the parent epoch")]
    Fork(NodeId),
}

/// Why settings did not change.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ChangeError {
    /// No such settings can be. Nothing was changed; the same change is refused again.
    #[error(transparent)]
    Refused(#[from] BucketRefused),
    /// The restore locks do not allow it.
    #[error(transparent)]
    Restore(#[from] RestoreRefused),
    /// A member could not read the document any more. A retry helps once it is upgraded.
    #[error("node {0} runs version {1}; {2} needs 0.7 or newer on every node")]
    OldMember(NodeId, String, &'static str),
    /// The ballot did not bring it in; the variant says whether it still may be.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Other changes were faster so many times. Nothing was changed; a retry helps.
    #[error("conflicted with concurrent cluster changes {0} times in a row")]
    Races(u32),
    /// Too many changes wait. Nothing was changed; a retry helps in a moment.
    #[error("too many settings changes are queued")]
    Busy,
    /// The node is stopping. Nothing was changed; another node can do it.
    #[error("the node is stopping")]
    Stopping,
}
