//! Why a peer did not do what was asked. The order of variants is the format.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Why a node did not do what was asked. Nothing was applied, except where the variant says so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The frame names an entry of the table that is not the newest. A retry with the newer
    /// document helps.
    #[error("the request names a stale partition entry; the newest document has epoch {epoch}")]
    StaleEntry {
        /// Epoch of the newest document here.
        epoch: u64,
        /// That document as canonical JSON, unless it is large: then fetch it.
        document: Option<Bytes>,
    },
    /// The frame names a newer document than is held here. A retry helps once it was fetched.
    #[error("the request names a newer document than this node's epoch {epoch}")]
    BehindSender {
        /// Epoch of the newest document here.
        epoch: u64,
    },
    /// The newest document does not name this node for the partition. Ask an owner.
    #[error("this node is not an owner of the key (document epoch {epoch})")]
    NotOwner {
        /// Epoch of the newest document here.
        epoch: u64,
    },
    /// Too much is in flight. A retry after the pause helps.
    #[error("too many requests in flight, retry after {retry_after_ms} ms")]
    Overloaded {
        /// Suggested pause in milliseconds.
        retry_after_ms: u64,
    },
    /// The deadline had passed before the work began.
    #[error("the deadline passed before processing began")]
    Deadline,
    /// The context names a write that this node never made.
    #[error("{0}")]
    ContextRefused(String),
    /// The request does not decode or breaks a bound. A retry does not help.
    #[error("malformed request: {0}")]
    Malformed(String),
    /// The node draws to an end, or serves nothing yet. Another node can.
    #[error("the node is not serving data: {0}")]
    NotServing(String),
    /// The disk takes no more writes. A retry helps once there is room.
    #[error("the disk is full")]
    DiskFull,
    /// The disk failed before anything was written. Another node can serve.
    #[error("the disk failed: {0}")]
    WriteFailed(String),
    /// The record could not be read. Another node can serve.
    #[error("the read failed: {0}")]
    ReadFailed(String),
    /// The answer is longer than a frame may be. A retry does not help.
    #[error("the response of {bytes} bytes exceeds the frame size limit")]
    TooLarge {
        /// Its length.
        bytes: u64,
    },
    /// The work began and its outcome is not known: it may be applied.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The node keeps as many fallback replicas as it may. Another may stand in.
    #[error("the node has reached its limit for fallback replicas (handoff.standins_max_bytes)")]
    StandInsFull,
    /// What the request carries was read or minted too long ago. Reading the store again helps.
    #[error("the data's generation is too old; this node is at generation {generation}")]
    OldGeneration {
        /// That of the node; 0 when it has none yet.
        generation: u64,
    },
    /// The newest document does not list the sender. Nothing helps until it does.
    #[error("the sender is not a member as of epoch {epoch}")]
    NotListed {
        /// Epoch of the newest document here.
        epoch: u64,
    },
    /// A higher ballot may have been promised. One above this round helps.
    #[error("a ballot up to round {round} was promised")]
    Preempted { round: u64 },
}

impl Refusal {
    /// The partition's entry is at another version by the document of this epoch.
    pub fn stale(epoch: u64) -> Self {
        Self::StaleEntry { epoch, document: None }
    }

    /// Whether the node itself decided so, for want of room or time or by a newer document. With any other refusal it
    /// is as good as down for this request.
    pub fn is_considered(&self) -> bool {
        matches!(
            self,
            Self::DiskFull
                | Self::StandInsFull
                | Self::Overloaded { .. }
                | Self::StaleEntry { .. }
                | Self::Preempted { .. }
        )
    }
}
