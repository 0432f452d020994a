//! Errors of the local replica.

use kvasir_core::version::{CodecError, ContextRefused};
use kvasir_storage::{ReadError, WriteError};

use crate::peer::Refusal;

/// The reason a local read or write failed. Nothing was changed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LocalError {
    /// The engine could not read. Another replica may succeed.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// The engine did not write. The inner error shows whether a retry helps.
    #[error("{0}")]
    Write(#[from] WriteError),
    /// This version cannot decode the stored record. Another replica may succeed.
    #[error("the stored record is unreadable: {0}")]
    Record(#[from] CodecError),
    /// The causal context includes a write that this node never made.
    #[error("{0}")]
    Context(#[from] ContextRefused),
    /// The key has reached the sibling limit for client writes, by count or by total size.
    #[error("{siblings} siblings; the limit is {limit}")]
    TooManySiblings {
        siblings: usize,
        /// Lower than the usual limit if the values are large.
        limit: usize,
    },
    /// A plain value would replace a counter, hash or set. Other replicas may hold further
    /// increments or elements that it must also replace, so the caller must read a quorum first.
    #[error("the key holds a number, a hash or a set")]
    HoldsElements,
    /// Another fallback node may accept the write.
    #[error("this node has reached its limit for fallback replicas (handoff.standins_max_bytes)")]
    HintStoreFull,
    /// The data's reclaim generation is too old to merge. The sender must read it again.
    #[error("the data has generation {generation}; this node is at {own}")]
    OldGeneration {
        generation: u64,
        /// The generation of this node; 0 when it has none yet.
        own: u64,
    },
    /// The hint store is still counting the entries of an earlier boot. Retry shortly.
    #[error("the hint store is still being scanned after startup")]
    HintStoreLoading,
    /// Another node may store the value.
    #[error("the disk is full: the remaining space is reserved for deletes")]
    LowDiskSpace,
    /// The change adds no data, but stores again what stays of the record. A flush may make room.
    #[error("the disk is full: there is no room to rewrite a record of {bytes} bytes")]
    NoRoomToRewrite { bytes: u64 },
    /// The write was planned before a clear of its bucket, and has to start over.
    #[error("the bucket was cleared in epoch {epoch}")]
    Cleared { epoch: u64 },
    #[error("the position is not a valid key")]
    InvalidPosition,
}

impl From<LocalError> for Refusal {
    fn from(error: LocalError) -> Self {
        match error {
            LocalError::Write(WriteError::Overloaded) | LocalError::Read(ReadError::Overloaded) => {
                Self::Overloaded { retry_after_ms: 100 }
            }
            LocalError::Read(ReadError::OverLimit { bytes }) => {
                Self::TooLarge { bytes: bytes as u64 }
            }
            LocalError::InvalidPosition => Self::Malformed(error.to_string()),
            LocalError::HintStoreFull => Self::HintStoreFull,
            LocalError::OldGeneration { own, .. } => Self::OldGeneration { generation: own },
            LocalError::HintStoreLoading => Self::NotServing(error.to_string()),
            LocalError::Write(WriteError::Full(_))
            | LocalError::LowDiskSpace
            | LocalError::NoRoomToRewrite { .. } => Self::DiskFull,
            LocalError::Context(refused) => Self::ContextRefused(refused.to_string()),
            LocalError::Write(error @ WriteError::Abandoned) => Self::Unknown(error.to_string()),
            LocalError::Write(error) => Self::WriteFailed(error.to_string()),
            other => Self::ReadFailed(other.to_string()),
        }
    }
}
