//! Records where a volume last ran, to tell a restart from a start somewhere else.
//!
//! Each part of a location changes by itself in ordinary operation: the address with a new lease, the
//! machine with a new container, and the directory with a larger disk. Two at once mean that the
//! volume was moved or copied, and only the user knows which.

use std::fmt;

use kvasir_storage::IoFailure;
use serde::{Deserialize, Serialize};

use super::identity::LOCATION_FILE;
use crate::small_files::SmallFiles;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeLocation {
    /// The advertised peer address.
    pub address: String,
    pub machine: String,
    pub path: String,
    /// Tells a copy of the directory that is mounted at the same path.
    pub inode: u64,
}

impl VolumeLocation {
    /// Whether a volume that last ran at `last` was moved or copied to get here.
    pub fn is_far_from(&self, last: &Self) -> bool {
        let changes = [
            self.address != last.address,
            self.machine != last.machine,
            self.path != last.path || self.inode != last.inode,
        ];
        changes.into_iter().filter(|changed| *changed).count() > 1
    }
}

impl fmt::Display for VolumeLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}:{} (inode {})", self.address, self.machine, self.path, self.inode)
    }
}

/// Why a volume that may be a copy is not started.
#[derive(Debug, thiserror::Error)]
pub enum PossibleCopy {
    #[error(
        "this node is already running at {0}, so this data directory is a copy. Nothing was \
         changed. try: to run a copy of the cluster, start each of its nodes with --clone NAME and \
         with seeds of the copy; to move the node here, stop it there first"
    )]
    OriginalRuns(String),
    #[error(
        "this node last ran at {last}, and is now at {here}. If its data directory is a copy, it \
         would take the place of the original. Nothing was changed. try: to run a copy of the \
         cluster, start each of its nodes with --clone NAME and with seeds of the copy; if the \
         node has moved and will never start there again, start it once with --moved-from {}",
        last.address
    )]
    Elsewhere { last: Box<VolumeLocation>, here: Box<VolumeLocation> },
}

/// Returns where the volume last ran, if that is known. Blocks, so call it only at startup.
pub fn load(files: &SmallFiles) -> Option<VolumeLocation> {
    let loaded = match files.load(LOCATION_FILE) {
        Ok(bytes) => serde_json::from_slice(&bytes?).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    loaded.inspect_err(|error| tracing::warn!(error, "ignoring where this volume last ran")).ok()?
}

/// Records the location, or with `None` forgets it. Blocks, so call it only at startup.
pub fn store(files: &SmallFiles, location: Option<&VolumeLocation>) -> Result<(), IoFailure> {
    files.replace_blocking(LOCATION_FILE, serde_json::json!(location).to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_change_is_a_restart_and_two_are_a_move() {
        let location = |(address, machine, path, inode): (&str, &str, &str, u64)| VolumeLocation {
            address: address.into(),
            machine: machine.into(),
            path: path.into(),
            inode,
        };
        let last = location(("a:1", "a", "/data", 7));
        for (now, is_far, event) in [
            (("a:1", "a", "/data", 7), false, "a restart"),
            (("b:1", "a", "/data", 7), false, "a new lease"),
            (("a:1", "b", "/data", 7), false, "a new container"),
            (("a:1", "a", "/large", 8), false, "a larger disk"),
            (("a:2", "a", "/copy", 8), true, "a copy beside the original"),
            (("b:1", "a", "/data", 8), true, "a copy with node.machine set"),
            (("a:1", "b", "/data", 8), true, "a copy with the same configuration"),
            (("b:1", "b", "/data", 7), true, "a snapshot of the disk on another host"),
        ] {
            assert_eq!(location(now).is_far_from(&last), is_far, "{event}");
        }
    }
}
