//! A request to rename or copy a key, and its results. `transfer` runs it.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::version::Wrong;

use super::error::RequestError;

/// Rename or copy a key between buckets of the `redis` mode that have atomic operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferRequest {
    /// A bucket and a key.
    pub source: (Bytes, Bytes),
    pub destination: (Bytes, Bytes),
    /// Whether an existing destination is overwritten.
    pub replaces: bool,
    pub deletes_source: bool,
    /// The longest string that may be written.
    pub value_max_bytes: usize,
    /// For each step. No further attempt starts after this long.
    pub timeout: Duration,
}

/// How a transfer ended that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferOutcome {
    Done,
    /// The source does not exist.
    NoSource,
    /// The destination exists and is not to be replaced, or is the source itself.
    Exists,
}

/// Why a transfer failed. Only [`Self::Unfinished`], and a request that says so, stored anything.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the source is larger than a client may write")]
    TooLarge(Wrong),
    #[error("other clients keep changing one of the keys")]
    Contended,
    #[error("another client has deleted or renamed it")]
    SourceDeleted,
    #[error("the destination was written, but the source was not deleted: {0}")]
    Unfinished(Box<TransferError>),
}
