//! Records where a volume last ran, to tell a restart from a start somewhere else.
//!
//! Each part of a location changes by itself in ordinary operation: the address with a new lease,
//! the machine with a new container, the path with a rename, and the inode with a larger disk. Two
//! at once mean that the volume was moved or copied, and only the user knows which.

use std::fmt;

use kvasir_storage::IoFailure;
use serde::{Deserialize, Serialize};

use super::identity::LOCATION_FILE;
use crate::small_files::SmallFiles;

const CLONE_STEP: &str = "to run a copy of the cluster, start each of its nodes with --clone NAME, \
                          under a new name, and with seeds of the copy";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeLocation {
    /// The advertised peer address.
    pub address: String,
    pub machine: String,
    pub path: String,
    /// Tells a copy of the directory that is mounted at the same path.
    pub inode: u64,
    /// The latest value of `--clone`.
    pub clone_name: Option<String>,
}

impl VolumeLocation {
    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::json!(self).to_string().into_bytes()
    }
}

impl fmt::Display for VolumeLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}:{} (inode {})", self.address, self.machine, self.path, self.inode)
    }
}

/// Where a volume last ran, and where it is being started.
#[derive(Debug, Clone)]
pub struct Relocation {
    pub last: VolumeLocation,
    pub here: VolumeLocation,
}

impl Relocation {
    /// Whether the volume was moved or copied to get here.
    pub fn is_far(&self) -> bool {
        let Self { last, here } = self;
        let changes = [
            here.address != last.address,
            here.machine != last.machine,
            here.path != last.path,
            here.inode != last.inode,
        ];
        changes.into_iter().filter(|changed| *changed).count() > 1
    }

    /// Whether the original could still be running where the volume last ran.
    pub fn may_be_another_host(&self) -> bool {
        self.here.address != self.last.address || self.here.machine != self.last.machine
    }

    pub fn is_new_clone(&self) -> bool {
        self.here.clone_name != self.last.clone_name
    }

    /// Whether `--clone` is given for the very directory in which the node last ran.
    pub fn clones_the_original(&self) -> bool {
        let Self { last, here } = self;
        self.is_new_clone()
            && (&here.machine, &here.path, here.inode) == (&last.machine, &last.path, last.inode)
    }

    /// Says how to declare the volume a copy or a move.
    pub fn remedy(&self) -> String {
        format!(
            "{CLONE_STEP}; if the node has moved and will never start there again, start it once \
             with --moved-from {}",
            self.last.address
        )
    }
}

impl fmt::Display for Relocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "last ran at {}, and is now at {}", self.last, self.here)
    }
}

/// Why a volume that may be a copy is not started.
#[derive(Debug, thiserror::Error)]
pub enum PossibleCopy {
    #[error(
        "this node is already running {0}, so this data directory is a copy. No data was changed. \
         try: {CLONE_STEP}; to move the node here, stop it there first"
    )]
    OriginalRuns(String),
    #[error(
        "this node {0}. If its data directory is a copy, it would take the place of the original. Nothing was \
         changed. try: {remedy}",
        remedy = .0.remedy()
    )]
    Elsewhere(Box<Relocation>),
    #[error(
        "--clone would take this node out of its cluster for good, since it last ran in this very \
         directory, at {0}. Nothing was changed. try: leave out --clone, or set node.data_dir to a \
         copy; if the whole machine is a copy, give it another host name or node.machine"
    )]
    NotACopy(Box<VolumeLocation>),
}

/// Returns where the volume last ran, if that is known. Blocks, so call it only at startup.
pub fn load(files: &SmallFiles) -> Option<VolumeLocation> {
    let loaded = files.load(LOCATION_FILE).transpose()?;
    let location = loaded.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    if location.is_none() {
        tracing::warn!(
            "replacing the unreadable file `{LOCATION_FILE}`; this start is not checked"
        );
    }
    location
}

/// Blocks, so call it only at startup.
pub fn store(files: &SmallFiles, location: &VolumeLocation) -> Result<(), IoFailure> {
    files.replace_blocking(LOCATION_FILE, &location.encode())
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
            clone_name: None,
        };
        let last = location(("a:1", "a", "/data", 7));
        for (now, is_far, event) in [
            (("a:1", "a", "/data", 7), false, "a restart"),
            (("b:1", "a", "/data", 7), false, "a new lease"),
            (("a:1", "b", "/data", 7), false, "a new container"),
            (("a:1", "a", "/renamed", 7), false, "a rename"),
            (("a:1", "a", "/data", 8), false, "a larger disk"),
            (("a:1", "a", "/copy", 8), true, "a copy beside the original"),
            (("b:1", "a", "/data", 8), true, "a copy with node.machine set"),
            (("a:1", "b", "/data", 8), true, "a copy with the same configuration"),
            (("b:1", "b", "/data", 7), true, "a snapshot of the disk on another host"),
        ] {
            let change = Relocation { last: last.clone(), here: location(now) };
            assert_eq!(change.is_far(), is_far, "{event}");
        }
    }
}
