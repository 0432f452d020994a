//! The engine's errors, and the state in which each leaves the store. All are `Clone`, because one
//! failed batch completes many tickets.

use crate::ticket::Abandon;
use std::io;
use std::path::{Path, PathBuf};

/// A cloneable I/O error with the path that it concerns.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {detail}", path = .path.display())]
pub struct IoFailure {
    pub path: PathBuf,
    pub kind: io::ErrorKind,
    /// The operation and the operating system's message.
    pub detail: String,
}

impl IoFailure {
    /// Wraps an `error` from `operation` ("append", "sync") on `path`.
    pub fn new(path: &Path, operation: &str, error: &io::Error) -> Self {
        Self { path: path.into(), kind: error.kind(), detail: format!("{operation}: {error}") }
    }

    /// Whether the disk is merely full or read-only, so that a retry may succeed once that changes.
    pub fn is_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        matches!(self.kind, StorageFull | QuotaExceeded | ReadOnlyFilesystem)
    }
}

/// Corruption: bytes on disk differ from those written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: corrupted at byte {offset}: {detail}", path = .path.display())]
pub struct Damage {
    pub path: PathBuf,
    /// The offset of the corrupt record or block.
    pub offset: u64,
    pub detail: String,
}

/// Why a store failed to open. The failed attempt leaves the store safe to open again: any change
/// that it made, the next attempt would make too.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Another process or store holds the directory lock. Retry after it exits.
    #[error("{path} is in use by another process; stop it first, one process per data directory", path = .0.display())]
    Locked(PathBuf),
    /// The disk failed. A retry may help; nothing was dropped.
    #[error("cannot open the store: {0}")]
    Io(#[from] IoFailure),
    /// A file is missing, or corrupt before its end. Retrying does not help: restore the file, or
    /// run `kvasir recover --quarantine` to quarantine it and mark the data that may be missing.
    #[error(
        "{0}; the store refuses to open to avoid losing data: restore the file, or run `kvasir \
         recover --quarantine DIR` on the data directory to quarantine the file, keep the intact \
         data and mark this replica as needing repair"
    )]
    Damaged(#[from] Damage),
    /// A newer version wrote the store and must be used to open it. Nothing was changed.
    #[error("{path} has format version {found}, but this binary supports up to {known}: start a \
         newer version", path = .path.display())]
    NewerVersion {
        /// The file with the newer format.
        path: PathBuf,
        found: u32,
        /// The newest version that this program reads.
        known: u32,
    },
    /// The manifest lists more levels than this program supports. Use the version that wrote it.
    /// Nothing was changed.
    #[error("{path} lists {levels} SSTable levels, but this binary supports at most {known}: start \
         the version that wrote it", path = .path.display())]
    TooManyLevels {
        /// The manifest.
        path: PathBuf,
        /// The number of levels in the manifest.
        levels: usize,
        /// The number of levels supported.
        known: usize,
    },
    /// The options contradict each other. Nothing was touched.
    #[error("invalid storage options: {0}")]
    Options(String),
}

/// Why a salvage failed. The store is unchanged or partly salvaged, and it is safe to run again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SalvageError {
    /// The store fails to open for a reason other than a corrupt log or table.
    #[error("{0}")]
    Open(#[from] OpenError),
    /// Quarantining a file or writing the manifest failed.
    #[error("cannot salvage: {0}")]
    Io(#[from] IoFailure),
    /// The recovered data could not be flushed. The log still exists.
    #[error("cannot flush the recovered data: {0}")]
    Write(#[from] WriteError),
}

/// Why a lookup failed. An error never means that the key is absent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The disk failed. The data may be intact; a retry may help.
    #[error("read failed: {0}")]
    Io(#[from] IoFailure),
    /// The stored bytes are corrupt and were not returned. Read from another replica.
    #[error("{0}")]
    Damaged(#[from] Damage),
    /// The key's newest value may have been in a quarantined file, so older values are not
    /// returned. Read from another replica. The range must be dropped and refilled from other
    /// replicas.
    #[error(
        "the data may have been lost with a quarantined file; read from another replica and \
         rebuild this one"
    )]
    Lost,
    /// Too many lookups are waiting for the disk. Retry later.
    #[error("too many lookups are waiting for the disk; retry later")]
    Overloaded,
    /// The value takes more than the caller has allowed, and was not read.
    #[error("reading the value takes at least {bytes} bytes, which is more than allowed")]
    OverLimit { bytes: usize },
    /// The store is closed.
    #[error("the store is closed")]
    Closed,
    /// The job running the lookup was dropped (shutdown or panic). A retry may help.
    #[error("the lookup was dropped before it completed")]
    Abandoned,
}

impl ReadError {
    /// Returns the corrupt or unreadable file.
    pub(crate) fn path(&self) -> Option<&Path> {
        match self {
            Self::Damaged(damage) => Some(&damage.path),
            Self::Io(failure) => Some(&failure.path),
            _ => None,
        }
    }
}

impl Abandon for ReadError {
    fn abandoned() -> Self {
        Self::Abandoned
    }
}

/// Why a write was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Not applied: too many updates are waiting, the memtables are full and flushing lags, or
    /// level 0 is full and compactions fail. Retry later.
    #[error("not applied: the store is overloaded; retry later")]
    Overloaded,
    /// The disk is full or read-only. From `update`: not applied. From `durable`: applied in memory
    /// and still queued for the log, so it may become durable once there is space. Reads still
    /// work.
    #[error("cannot write to the disk: {0}")]
    Full(IoFailure),
    /// Not applied: the old value could not be read.
    #[error("not applied: {0}")]
    Read(#[from] ReadError),
    /// Not applied: the key and value exceed the maximum size of a log record.
    #[error("not applied: {bytes} bytes exceed the record size limit of {limit}")]
    TooLarge {
        /// Size of the key and value.
        bytes: usize,
        /// The maximum record size.
        limit: usize,
    },
    /// Creating a checkpoint failed; the store is unaffected. The partial checkpoint has no
    /// manifest. Remove its directory and retry.
    #[error("cannot create a checkpoint: {0}")]
    Checkpoint(IoFailure),
    /// The store failed permanently because a sync failed. From `update`: not applied. From
    /// `durable`: the write may or may not be stored. Only a restart helps.
    #[error("the store has failed and no longer accepts writes: {0}")]
    Failed(String),
    /// Not applied: the store is closing or closed.
    #[error("not applied: the store is closed")]
    Closed,
    /// The job running the write was dropped (shutdown or panic). The write may or may not be
    /// stored.
    #[error("the write was dropped before it completed; it may or may not be stored")]
    Abandoned,
}

impl Abandon for WriteError {
    fn abandoned() -> Self {
        Self::Abandoned
    }
}
