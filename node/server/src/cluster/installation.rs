//! Gives a copy of a cluster its own identity, before any of its nodes contacts a peer.
//!
//! A volume records the name of the *installation* in which it last ran. Under another name, the
//! cluster gets an ID that derives from the old ID and that name, so all volumes of a copy arrive at
//! the same one without talking. Each also counts as rolled back: their documents no longer form a
//! chain, and only `kvasir ring recover --trust-volumes` starts a new one.

use kvasir_core::consensus::AcceptorState;
use kvasir_core::id::ClusterId;
use kvasir_core::ring::{Document, SealedDocument};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::identity::{self, INSTALLATION_FILE, IdentityError};
use super::seeds;
use crate::small_files::SmallFiles;

/// The installation in which a node is started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Installation {
    /// From `--clone`: the volume is a copy, unless it records this name.
    Clone(String),
    /// From the operator: the volume is a copy if it records another name.
    Managed(String),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    name: String,
    /// The ID that the cluster had in the original. It lets an interrupted change resume.
    copy_of: Option<ClusterId>,
}

/// Records the installation, and changes the identity of a copy. The caller must hold the lock of
/// the data directory. Blocks, so call it only at startup.
pub fn enter(files: &SmallFiles, installation: &Installation) -> Result<(), IdentityError> {
    let (Installation::Clone(name) | Installation::Managed(name)) = installation;
    let stored =
        files.load(INSTALLATION_FILE)?.map(|bytes| serde_json::from_slice::<Record>(&bytes));
    let stored = stored.transpose().map_err(|_| IdentityError::Installation)?;
    let state = identity::load_state(files)?;
    let cluster = state.as_ref().and_then(|state| Some(state.chosen.as_ref()?.cluster_id));
    let record = match stored {
        Some(record) if record.name == *name => record,
        other => {
            let is_copy = other.is_some() || matches!(installation, Installation::Clone(_));
            let record = Record { name: name.clone(), copy_of: cluster.filter(|_| is_copy) };
            files.replace_blocking(
                INSTALLATION_FILE,
                serde_json::json!(record).to_string().as_bytes(),
            )?;
            record
        }
    };
    let (Some(state), Some(original)) = (state, cluster.filter(|_| cluster == record.copy_of))
    else {
        return Ok(());
    };
    let cluster = derived_id(original, name);
    seeds::forget_peers(files)?;
    let state = as_copy(state, cluster);
    files.at_level(state.feature_level()).replace_blocking(identity::FILE, &state.encode())?;
    tracing::warn!(%original, %cluster, name, "this volume is a copy, and now belongs to a new cluster");
    Ok(())
}

fn derived_id(original: ClusterId, name: &str) -> ClusterId {
    let hash = Sha256::new().chain_update(original.as_bytes()).chain_update(name).finalize();
    original.for_clone(std::array::from_fn(|at| hash[at]))
}

fn as_copy(mut state: AcceptorState, cluster_id: ClusterId) -> AcceptorState {
    let renamed =
        |old: SealedDocument| SealedDocument::new(Document { cluster_id, ..Document::clone(&old) });
    state.behind = Some(state.own_mark());
    state.chosen = state.chosen.map(renamed);
    (state.promised, state.accepted, state.era_vote) = (None, None, None);
    state
}
