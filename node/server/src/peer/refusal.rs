//! Errors that a peer replies with. The order of variants is the wire format.

use bytes::Bytes;
use kvasir_core::version::Digest;
use serde::{Deserialize, Serialize};

/// Why a node did not complete a request. Nothing was applied, unless the variant says so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The request was routed by an outdated cluster document. Retry with the newer one.
    #[error("the request names a stale partition entry; the newest document has epoch {epoch}")]
    StaleEntry {
        /// Epoch of the refusing node's newest document.
        epoch: u64,
        /// That document as canonical JSON. If it is large, it is omitted and must be fetched.
        document: Option<Bytes>,
    },
    /// The sender has a newer document than the refusing node. Retry once that node has fetched it.
    #[error("the request names a newer document than this node's epoch {epoch}")]
    BehindSender { epoch: u64 },
    /// The node does not own the partition in its newest cluster document. Try an owner.
    #[error("this node is not an owner of the key (document epoch {epoch})")]
    NotOwner { epoch: u64 },
    /// Too many requests are in flight. Retry after the suggested delay.
    #[error("too many requests in flight, retry after {retry_after_ms} ms")]
    Overloaded { retry_after_ms: u64 },
    #[error("the deadline passed before processing began")]
    Deadline,
    /// The causal context includes a write that this node never made.
    #[error("{0}")]
    ContextRefused(String),
    /// The request does not decode or exceeds a limit. Retrying does not help.
    #[error("malformed request: {0}")]
    Malformed(String),
    /// The node is shutting down or not serving yet. Try another node.
    #[error("the node is not serving data: {0}")]
    NotServing(String),
    /// Retry once the disk has free space.
    #[error("the disk is full")]
    DiskFull,
    /// The disk failed before anything was written. Try another node.
    #[error("the disk failed: {0}")]
    WriteFailed(String),
    /// The record could not be read. Try another node.
    #[error("the read failed: {0}")]
    ReadFailed(String),
    /// The reply does not fit in a frame, or exceeds the limit that the request has set.
    #[error("the response of {bytes} bytes exceeds the size limit")]
    TooLarge { bytes: u64 },
    /// Processing began, and the request may have been applied.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The node has reached its limit for fallback replicas. Try another fallback node.
    #[error("the node has reached its limit for fallback replicas (handoff.standins_max_bytes)")]
    HintStoreFull,
    /// The data's reclaim generation is so old that it could revive erased keys. Read it from the
    /// store again, and retry.
    #[error("the data's generation is too old; this node is at generation {generation}")]
    OldGeneration {
        /// The refusing node's generation; 0 if it has none yet.
        generation: u64,
    },
    /// The sender is not a member in the newest cluster document.
    #[error("the sender is not a member as of epoch {epoch}")]
    NotListed { epoch: u64 },
    /// A higher ballot may have been promised. Retry with a round above `round`.
    #[error("a ballot up to round {round} was promised")]
    Preempted { round: u64 },
    /// A large collection cannot be sent as changes, for lack of a common version. Retry with one
    /// of the `known` ones, or with the whole record.
    #[error("the replicas have no version of the collection in common")]
    UnknownBase { known: Vec<Digest> },
}

impl Refusal {
    pub fn stale(epoch: u64) -> Self {
        Self::StaleEntry { epoch, document: None }
    }

    /// Whether a working node chose to refuse, because of capacity, load, a newer document or a
    /// higher ballot. After any other refusal, the node counts as down for this request.
    pub fn is_deliberate(&self) -> bool {
        matches!(
            self,
            Self::DiskFull
                | Self::HintStoreFull
                | Self::Overloaded { .. }
                | Self::StaleEntry { .. }
                | Self::Preempted { .. }
        )
    }
}
