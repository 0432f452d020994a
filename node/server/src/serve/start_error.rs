//! The reasons why a node does not start.

use kvasir_storage::OpenError;

use super::upgrade;
use crate::cluster::IdentityError;
use crate::config::{ConfigError, OpenPorts};
use crate::edge::bounds::TooFewFiles;
use crate::tls::TlsError;

/// The reason a node did not start. The volume is unchanged, except for a higher boot number.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{0}")]
    Store(#[from] OpenError),
    #[error("{0}")]
    Identity(#[from] IdentityError),
    #[error(
        "cannot create {path}: {error}. try: --set node.data_dir=DIR, with a directory that this \
         user can write to"
    )]
    Directory { path: String, error: std::io::Error },
    /// The data directory contains a file that this node did not write and would overwrite.
    #[error(
        "{0} was not written by this node, which needs that path. try: an empty directory as \
         node.data_dir"
    )]
    ForeignFile(String),
    #[error("{0}")]
    Tls(#[from] TlsError),
    #[error("{0}")]
    OpenPorts(#[from] OpenPorts),
    #[error(
        "cannot listen on {address}: {error}. try: another port, or stop the process that uses it"
    )]
    Listen { address: String, error: std::io::Error },
    #[error("{0}")]
    Upgrade(#[from] upgrade::SkippedUpgrade),
    #[error("{0}")]
    Copy(#[from] crate::cluster::location::PossibleCopy),
    #[error("--single-node: {0}")]
    SingleNode(String),
    #[error("gossip: {0}")]
    Gossip(String),
    #[error("admin.token_file {path}: {reason}")]
    Token { path: String, reason: String },
    #[error("access.file {0}")]
    Access(#[from] ConfigError),
    #[error("{0}")]
    Descriptors(#[from] TooFewFiles),
    #[error("cannot get random bytes: {0}")]
    Randomness(String),
    #[error("cannot install signal handlers: {0}")]
    Signals(String),
    #[error("cannot start a thread: {0}")]
    Thread(String),
}
