//! Why this node's copy did not take or give what was asked.

use kvasir_core::version::{CodecError, ContextRefused};
use kvasir_storage::{ReadError, WriteError};

use crate::peer::Refusal;

/// Why the local record did not take or give what was asked. Nothing was changed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LocalError {
    /// The engine could not read. Another replica may answer.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// The engine did not write. The variant says whether a retry helps.
    #[error("{0}")]
    Write(#[from] WriteError),
    /// The stored bytes are no record that this version knows. Another replica may answer.
    #[error("the stored record is unreadable: {0}")]
    Record(#[from] CodecError),
    /// The context names a write that this node never made.
    #[error("{0}")]
    Context(#[from] ContextRefused),
    /// The key has as many siblings as clients may make, by count or by the bytes of their values.
    #[error("{siblings} siblings; the limit is {limit}")]
    TooManySiblings {
        /// How many there are.
        siblings: usize,
        /// How many there may be: fewer than the usual limit when their values are large.
        limit: usize,
    },
    /// A value was to take the place of a key with increments, fields or members, of which others may hold more. A quorum
    /// is to be read first.
    #[error("the key holds a number, a hash or a set")]
    HoldsParts,
    /// This node keeps as many fallback replicas as it may. Another may stand in.
    #[error("this node has reached its limit for fallback replicas (handoff.standins_max_bytes)")]
    StandInsFull,
    /// What was to be merged was read or minted too long ago. Whoever sent it reads its store again.
    #[error("the data has generation {stamp}; this node is at {own}")]
    OldGeneration {
        stamp: u64,
        /// The generation of this node; 0 when it has none yet.
        own: u64,
    },
    /// Fallback replicas of an earlier start are still being counted. A retry helps in a moment.
    #[error("the hint store is still being scanned after startup")]
    NotCounted,
    /// The volume has little room left, which is kept for deletes. Another node may store the value.
    #[error("the disk is full: the remaining space is reserved for deletes")]
    NoRoom,
    /// The write was planned before a clear of its bucket, and has to start over.
    #[error("the bucket was cleared in epoch {epoch}")]
    Cleared { epoch: u64 },
    /// A message names a place that is no key.
    #[error("the position is not a valid key")]
    Place,
}

/// What another node is told of a failure.
impl From<LocalError> for Refusal {
    fn from(error: LocalError) -> Self {
        match error {
            LocalError::Write(WriteError::Overloaded) | LocalError::Read(ReadError::Overloaded) => {
                Self::Overloaded { retry_after_ms: 100 }
            }
            LocalError::Place => Self::Malformed(error.to_string()),
            LocalError::StandInsFull => Self::StandInsFull,
            LocalError::OldGeneration { own, .. } => Self::OldGeneration { generation: own },
            LocalError::NotCounted => Self::NotServing(error.to_string()),
            LocalError::Write(WriteError::Full(_)) | LocalError::NoRoom => Self::DiskFull,
            LocalError::Context(refused) => Self::ContextRefused(refused.to_string()),
            LocalError::Write(error @ WriteError::Abandoned) => Self::Unknown(error.to_string()),
            LocalError::Write(error) => Self::WriteFailed(error.to_string()),
            other => Self::ReadFailed(other.to_string()),
        }
    }
}
