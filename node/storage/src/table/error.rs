//! SSTable errors.

use crate::error::{Damage, IoFailure, OpenError, ReadError};
use std::path::PathBuf;

/// A failure to write, open or read a table. Never means that a key is absent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// The disk failed. A read changed nothing and may be retried. After a write, remove the
    /// unfinished file and write another under a new id.
    #[error("{0}")]
    Io(#[from] IoFailure),
    /// The stored bytes are corrupt, and were not returned. Retrying does not help: the table must
    /// be quarantined and its ranges repaired from replicas.
    #[error("{0}")]
    Damaged(#[from] Damage),
    /// Written by a newer version. Nothing was changed; start that version.
    #[error(
        "{path} is an SSTable of format version {found}, but this binary supports up to {known}: \
         start a newer version",
        path = .path.display()
    )]
    NewerVersion {
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The newest version that this binary reads.
        known: u32,
    },
    /// The caller added entries out of order, or added none. The file is unusable.
    #[error("internal error: an SSTable needs at least one entry, in strictly ascending order")]
    Unsorted,
    /// An entry exceeds the maximum block size. The file is unusable, and retrying does not help.
    #[error("an entry of {bytes} bytes exceeds the block size limit of {limit}")]
    TooLarge {
        /// Size of the entry.
        bytes: u64,
        /// Maximum block size.
        limit: u64,
    },
    /// The data must be read from disk, but the caller may not block. Nothing changed; retry on a
    /// thread that may block.
    #[error("the lookup needs a disk read, but the caller cannot block")]
    NeedsDisk,
    /// A data block exceeds the limit of [`ReadMode::UpTo`](super::ReadMode::UpTo).
    #[error("a block of {0} bytes exceeds the limit of the read")]
    OverLimit(usize),
    /// The callback passed to [`Table::verify`](super::Table::verify) returned false, which ends
    /// the scrub early. Nothing was changed.
    #[error("interrupted before completion")]
    Stopped,
}

impl From<TableError> for ReadError {
    fn from(error: TableError) -> ReadError {
        match error {
            TableError::Io(failure) => ReadError::Io(failure),
            TableError::Damaged(damage) => ReadError::Damaged(damage),
            TableError::OverLimit(bytes) => ReadError::OverLimit { bytes },
            other => ReadError::Damaged(Damage {
                path: PathBuf::new(),
                offset: 0,
                detail: other.to_string(),
            }),
        }
    }
}

impl From<TableError> for OpenError {
    fn from(error: TableError) -> OpenError {
        match error {
            TableError::Io(failure) => OpenError::Io(failure),
            TableError::Damaged(damage) => OpenError::Damaged(damage),
            TableError::NewerVersion { path, found, known } => {
                OpenError::NewerVersion { path, found, known }
            }
            other => OpenError::Damaged(Damage {
                path: PathBuf::new(),
                offset: 0,
                detail: other.to_string(),
            }),
        }
    }
}
