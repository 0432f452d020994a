//! The node's identity: an ID that is written to the volume at first startup, and a boot number
//! that is incremented and fsynced at every startup. Both share a file with the consensus state, so
//! that they cannot be separated from it. A volume that has lost this file is a new node.

use kvasir_admin_api::small_files;
use kvasir_core::consensus::{Acceptor, AcceptorState, StateError};
use kvasir_core::id::NodeId;
use kvasir_core::ring::{FeatureLevel, Handovers, SealedDocument};
use kvasir_storage::{Damage, Disk, IoFailure, OpenError, meta};
use rand::Rng;
use std::path::Path;

use super::stale_data::{self, StaleMarker};
use super::tenures::{self, Tenures};
use crate::small_files::SmallFiles;

/// The file with the identity, the consensus votes and the cluster document.
pub const FILE: &str = "member";
/// The small file with only the rollback marks, written every second.
pub const MARKS_FILE: &str = small_files::MARKS;
/// The file that records the replicas that this node is handing over or has handed over.
pub const HANDOVERS_FILE: &str = "handovers";
pub const GENERATION_FILE: &str = "generation";
pub const FENCES_FILE: &str = "fences";
pub const INSTALLATION_FILE: &str = "installation";
pub const LOCATION_FILE: &str = "location";
/// All files that the control thread keeps in the data directory.
pub const FILES: [&str; 9] = [
    FILE,
    MARKS_FILE,
    HANDOVERS_FILE,
    GENERATION_FILE,
    FENCES_FILE,
    INSTALLATION_FILE,
    LOCATION_FILE,
    stale_data::FILE,
    tenures::FILE,
];

/// The identity of one boot of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    pub node: NodeId,
    /// 1 at the first startup, then incremented at each.
    pub boot: u64,
}

/// Why the identity could not be established. The volume is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A small file is unreadable, or of a newer version. A retry may help if the disk recovers.
    #[error("{0}")]
    Open(OpenError),
    #[error("{damage}. try: {advice}", damage = .0, advice = advice_for(.0))]
    Corrupted(Damage),
    /// The new boot number could not be made durable.
    #[error("{0}")]
    Write(#[from] IoFailure),
    /// The member file has an unknown format.
    #[error("{0}. try: restore the volume, or start with an empty data directory as a new node")]
    State(#[from] StateError),
    #[error("cannot read the tenures file. try: start with an empty data directory as a new node")]
    Tenures,
    #[error(
        "cannot read the handovers file. try: start with an empty data directory as a new node"
    )]
    Handovers,
    #[error(
        "cannot read the installation file. try: start with an empty data directory as a new node"
    )]
    Installation,
}

impl From<OpenError> for IdentityError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Damaged(damage) => Self::Corrupted(damage),
            other => Self::Open(other),
        }
    }
}

fn advice_for(damage: &Damage) -> String {
    match damage.path.parent().filter(|_| damage.path.ends_with(MARKS_FILE)) {
        Some(dir) => {
            format!("run `kvasir recover --quarantine {}`, and start the node again", dir.display())
        }
        None => small_files::REPLACE_NODE.to_owned(),
    }
}

/// Reads the member file with the latest rollback marks. Blocks, so call it only at startup.
pub fn load_state(files: &SmallFiles) -> Result<Option<AcceptorState>, IdentityError> {
    files.load(FILE)?.map(|bytes| with_marks(files, AcceptorState::decode(&bytes)?)).transpose()
}

fn with_marks(
    files: &SmallFiles,
    mut state: AcceptorState,
) -> Result<AcceptorState, IdentityError> {
    if let Some(bytes) = files.load(MARKS_FILE)? {
        state.merge_marks(&bytes)?;
    }
    Ok(state)
}

/// Reads the member file, creating it at the first startup, and durably increments the boot number.
/// Blocks, so call it only at startup.
pub fn establish(
    files: &SmallFiles,
    rng: &mut impl Rng,
) -> Result<(Identity, Acceptor), IdentityError> {
    let state = match load_state(files)? {
        Some(state) => state,
        None => with_marks(files, AcceptorState::blank(NodeId::from_random(rng)))?,
    };
    let acceptor = Acceptor::start(state);
    let files = files.at_level(acceptor.state().feature_level());
    files.replace_blocking(FILE, &acceptor.state().encode())?;
    let identity = Identity { node: acceptor.state().node, boot: acceptor.state().boot };
    Ok((identity, acceptor))
}

/// Returns the document of the cluster that the data directory holds, or has voted for forming.
/// Changes nothing, and does not need the directory to exist. Blocks, so call it only at startup.
pub fn stored_document(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<SealedDocument>, IdentityError> {
    let stored = meta::load_versioned(disk, &dir.join(FILE), FeatureLevel::LATEST.0.into())?;
    let state = stored.map(|bytes| AcceptorState::decode(&bytes)).transpose()?;
    Ok(state.and_then(|state| state.chosen.or(state.init)))
}

/// Returns the secret of the volume's cluster, if any. Blocks, so call it only at startup.
pub fn cluster_secret(files: &SmallFiles) -> Result<Option<[u8; 32]>, IdentityError> {
    let Some(bytes) = files.load(FILE)? else { return Ok(None) };
    let chosen = AcceptorState::decode(&bytes)?.chosen;
    Ok(chosen.map(|document| document.token_secret.0))
}

/// Loads the marker that this volume's data is stale, if any. Blocks, so call it only at startup.
pub fn load_stale_marker(files: &SmallFiles) -> Result<Option<StaleMarker>, IdentityError> {
    Ok(files.load(stale_data::FILE)?.map(|bytes| StaleMarker::decode(&bytes)))
}

/// Loads the period of ownership of each local replica. Blocks, so call it only at startup.
pub fn load_tenures(files: &SmallFiles) -> Result<Tenures, IdentityError> {
    let stored = files.load(tenures::FILE)?;
    let decoded = stored.map(|bytes| Tenures::decode(&bytes)).transpose();
    Ok(decoded.map_err(|_| IdentityError::Tenures)?.unwrap_or_default())
}

/// Loads the outgoing replicas that are not removed yet. Blocks, so call it only at startup.
pub fn load_handovers(files: &SmallFiles) -> Result<Handovers, IdentityError> {
    let stored = files.load(HANDOVERS_FILE)?;
    let decoded = stored.map(|bytes| postcard::from_bytes(&bytes)).transpose();
    Ok(decoded.map_err(|_| IdentityError::Handovers)?.unwrap_or_default())
}

/// Durably marks the volume as stale if it has a member's identity but no store, since the writes
/// that this node acknowledged are then lost. Must run before the store is opened, because opening
/// creates a new one. Blocks, so call it only at startup.
pub fn detect_lost_store(
    files: &SmallFiles,
    disk: &dyn Disk,
    store: &Path,
) -> Result<(), IdentityError> {
    let Some(bytes) = files.load(FILE)? else { return Ok(()) };
    let is_member = AcceptorState::decode(&bytes)?.chosen.is_some();
    let has_file = |dir: &Path, file: &dyn Fn(&str) -> bool| match disk.list(dir) {
        Ok(names) => names.iter().any(|name| file(name)),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    };
    // Without any of these files the storage engine creates a new store.
    let store_exists = has_file(store, &|name| name == "MANIFEST")
        || has_file(&store.join("log"), &|name| name.ends_with(".log"))
        || has_file(&store.join("tables"), &|_| true);
    if is_member && !store_exists {
        tracing::error!(reason = STORE_LOST_REASON, "this node has stopped serving data");
        files.replace_blocking(
            stale_data::FILE,
            &StaleMarker::new(STORE_LOST_REASON, false).encode(),
        )?;
    }
    Ok(())
}

const STORE_LOST_REASON: &str = "the volume has a member's identity but its data is gone, so acknowledged writes are missing \
     from it. Its replicas must be rebuilt from other nodes: see `kvasir status`";

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_storage::{Manual, MemoryDisk};
    use rand::SeedableRng;
    use rand::rngs::SmallRng;
    use std::sync::Arc;

    fn files(disk: &MemoryDisk) -> SmallFiles {
        SmallFiles::new(Arc::new(disk.clone()), Manual::new(), Path::new("d"))
    }

    #[test]
    fn identity_keeps_id_and_increments_boot_number() {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new("d")).unwrap();
        let mut rng = SmallRng::seed_from_u64(1);
        let (first, _) = establish(&files(&disk), &mut rng).unwrap();
        let (second, _) = establish(&files(&disk), &mut rng).unwrap();
        assert_eq!((first.node, first.boot, second.boot), (second.node, 1, 2));
    }

    #[test]
    fn recover_checks_every_file_that_a_start_needs() {
        let mut needed = Vec::from_iter(FILES.into_iter().filter(|name| *name != LOCATION_FILE));
        needed.push(crate::replica::acceptor::FILE);
        assert_eq!(needed.len(), small_files::ESSENTIAL.len());
        assert!(needed.iter().all(|name| small_files::ESSENTIAL.contains(name)));
    }

    #[test]
    fn corrupt_identity_is_rejected_and_left_unchanged() {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new("d")).unwrap();
        let mut rng = SmallRng::seed_from_u64(1);
        establish(&files(&disk), &mut rng).unwrap();
        let path = Path::new("d/member");
        assert!(disk.flip_bit(path, 40, 0));
        let before = disk.content(path);
        assert!(establish(&files(&disk), &mut rng).is_err());
        assert_eq!(disk.content(path), before);
    }
}
