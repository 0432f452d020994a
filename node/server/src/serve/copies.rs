//! Keeps a copy of a data directory from disturbing its original. Peers may prefer the copy to the
//! original, so it must find out before it contacts them.

use std::time::Duration;

use kvasir_core::id::NodeId;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use super::node::{self, StartError};
use crate::cluster::installation::{self, Installation};
use crate::cluster::{feature_level, identity, seeds};
use crate::config::{Config, INSTALLATION_VARIABLE};
use crate::edge::bounds;
use crate::peer::{Hello, LocalHello, Peers};
use crate::small_files::lock_store;
use crate::world::World;

/// An original that has not responded by then counts as stopped.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// Gives the volume a new identity if `clone` or the environment says that it is a copy. Otherwise
/// refuses it if its node still runs where the volume was last used.
pub(super) async fn check(
    config: &Config,
    world: &World,
    clone: Option<String>,
) -> Result<(), StartError> {
    let dir = &config.node.data_dir;
    let files = node::data_directory(dir, world)?;
    let managed = || std::env::var(INSTALLATION_VARIABLE).ok().map(Installation::Managed);
    if let Some(installation) = clone.map(Installation::Clone).or_else(managed) {
        let _lock = lock_store(&*world.disk, &dir.join("store"))?;
        installation::enter(&files, &installation)?;
    }
    // Opening the volume reports a file that cannot be read.
    let Ok(Some(state)) = identity::load_state(&files) else { return Ok(()) };
    let Some(last) = seeds::last_address(&files, state.node) else { return Ok(()) };
    // This process does not listen yet, so it also asks at its own address, which a cloned machine
    // keeps. The lock rules out that the answer comes from this very directory.
    let _lock = lock_store(&*world.disk, &dir.join("store"))?;
    match runs_at(config, world, (state.node, &last)).await {
        true => Err(StartError::Copy(last)),
        false => Ok(()),
    }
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
