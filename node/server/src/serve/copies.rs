//! Keeps a copy of a data directory from disturbing its original. Peers may prefer the copy to the
//! original, so it must find out before it contacts them.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use kvasir_core::id::NodeId;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use super::node::{self, StartError};
use crate::cluster::installation::{self, Installation};
use crate::cluster::location::{self, PossibleCopy, VolumeLocation};
use crate::cluster::{feature_level, identity};
use crate::config::{Config, INSTALLATION_VARIABLE};
use crate::edge::bounds;
use crate::peer::{Hello, LocalHello, Peers};
use crate::small_files::lock_store;
use crate::world::World;

/// An original that has not responded by then counts as stopped.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// The value of `--moved-from` that matches every address.
const ANYWHERE: &str = "anywhere";

/// Gives the volume a new identity if `clone_name` or the environment says that it is a copy. Refuses
/// it if its node still runs where it last ran, or if it is somewhere else without an explanation.
pub(super) async fn check(
    config: &Config,
    world: &World,
    clone_name: Option<String>,
    moved_from: Option<&str>,
) -> Result<(), StartError> {
    let dir = &config.node.data_dir;
    let files = node::data_directory(dir, world)?;
    let _lock = lock_store(&*world.disk, &dir.join("store"))?;
    let managed = std::env::var(INSTALLATION_VARIABLE).ok().map(Installation::Managed);
    let is_managed = managed.is_some();
    if let Some(installation) = clone_name.map(Installation::Clone).or(managed) {
        installation::enter(&files, &installation)?;
    }
    let (last, here) = (location::load(&files), current_location(config)?);
    // Opening the volume reports a member file that cannot be read.
    let state = identity::load_state(&files).ok().flatten();
    let known = state.and_then(|state| Some((state.node, state.chosen?)));
    if let Some((last, (node, document))) = last.as_ref().zip(known) {
        // This process does not listen yet, so it also asks at its own address, which a cloned
        // machine keeps. The lock rules out that the answer comes from this very directory.
        if runs_at(config, world, (node, &last.address)).await {
            return Err(PossibleCopy::OriginalRuns(last.address.clone()).into());
        }
        let has_moved = moved_from.is_some_and(|from| from == last.address || from == ANYWHERE);
        let is_alone = config.node.seeds.is_empty() && document.members.len() == 1;
        if here.is_far_from(last) && !(has_moved || is_managed || is_alone) {
            return Err(
                PossibleCopy::Elsewhere { last: last.clone().into(), here: here.into() }.into()
            );
        }
    }
    // A node must start on a full disk.
    if last.as_ref() != Some(&here)
        && let Err(error) = location::store(&files, Some(&here))
    {
        tracing::warn!(%error, "cannot record where this volume runs");
    }
    Ok(())
}

fn current_location(config: &Config) -> Result<VolumeLocation, StartError> {
    let dir = &config.node.data_dir;
    let failed = |error| StartError::Directory { path: dir.display().to_string(), error };
    Ok(VolumeLocation {
        address: node::addresses(config).peer,
        machine: config.node.machine.clone(),
        path: dir.canonicalize().map_err(failed)?.display().to_string(),
        inode: dir.metadata().map_err(failed)?.ino(),
    })
}

/// Asks under a random ID, so that the original does not see a duplicate process.
async fn runs_at(config: &Config, world: &World, (node, address): (NodeId, &str)) -> bool {
    let requester = NodeId::from_random(&mut SmallRng::seed_from_u64(!world.seed));
    let me = LocalHello::new(Hello::blank(requester, 0, 0));
    let peers =
        Peers::new(world.net.clone(), me, bounds::pool(config), Default::default(), world.seed);
    let deadline = Instant::now() + ASK_TIMEOUT;
    let answer = feature_level::ask_address(&peers, (Some(node), address), deadline).await;
    peers.close();
    answer.is_some()
}
