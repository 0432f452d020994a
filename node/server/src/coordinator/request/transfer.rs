//! A request to rename or copy a key, and its results. `transfer` runs it.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::redis::{CommandError, KeyCommand, OpResult};

use super::error::RequestError;

/// A bucket and a key.
pub type KeyName = (Bytes, Bytes);

/// Rename or copy a key between buckets of the `redis` mode that have atomic operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferRequest {
    pub source: KeyName,
    pub destination: KeyName,
    /// Whether an existing destination is overwritten.
    pub replaces: bool,
    pub deletes_source: bool,
    /// The timeout of each step. No further attempt starts after this long.
    pub timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferOutcome {
    Done,
    NoSource,
    /// The destination exists and is not to be replaced, or is the source itself.
    Exists,
}

/// Run transfers and other commands in order, while holding all their keys.
#[derive(Debug)]
pub struct LinkedRequest {
    pub steps: Vec<LinkedStep>,
    /// The timeout of each read and write.
    pub timeout: Duration,
}

#[derive(Debug)]
pub enum LinkedStep {
    Command(KeyName, KeyCommand),
    /// Of the steps with the same number, those after the first whose key exists are skipped.
    Alternative(usize, KeyName, KeyCommand),
    Transfer(TransferRequest),
}

#[derive(Debug)]
pub enum LinkedResult {
    Command(OpResult),
    /// The error is that of [`TransferError::TooLarge`].
    Transfer(Result<TransferOutcome, CommandError>),
}

/// Why a transfer failed. Nothing was stored, except with [`Self::Unfinished`] or a request error
/// that reports `may_be_stored`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the source is larger than a client may write")]
    TooLarge(CommandError),
    #[error("other clients keep changing one of the keys")]
    Contended,
    #[error("another client has deleted or renamed it")]
    SourceDeleted,
    #[error("the destination was written, but the source was not deleted: {0}")]
    Unfinished(Box<TransferError>),
}
