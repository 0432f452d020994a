//! Refuses to start on a volume whose cluster has skipped a step of the upgrade. This runs before
//! anything is written, so the version that the node ran before still starts.
//!
//! A cluster below the oldest level is upgraded with a full stop: once a majority runs this build,
//! it raises the level, and only then do its nodes serve.

use std::time::Duration;

use futures_util::future::join_all;
use kvasir_core::id::NodeId;
use kvasir_core::ring::{FeatureLevel, LevelSupport, SealedDocument};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, timeout_at};

use crate::cluster::{feature_level, identity};
use crate::config::Config;
use crate::edge::bounds;
use crate::peer::{Hello, LocalHello, Peers};
use crate::world::World;

/// A seed that has not responded by then counts as stopped.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub enum SkippedUpgrade {
    #[error(
        "this node's cluster is held at feature level 8, which this version does not run. Nothing \
         was changed. try: run 0.9 on every node, without node.feature_level_max and \
         KVASIR_FEATURE_LEVEL_MAX, until `kvasir status` shows level 9, and then upgrade"
    )]
    Held,
    #[error(
        "this node's cluster is at feature level 8, and its seed {0} runs a version before 0.9 or \
         holds that level. Nothing was changed. try: run 0.9 on every node, without a hold, until \
         `kvasir status` shows level 9, and then upgrade; or stop all nodes, and start them all on \
         this version"
    )]
    OlderSeed(String),
}

/// Returns the levels that this node confirms. A hold below the oldest level holds that one.
pub(super) fn level_support(config: &Config) -> LevelSupport {
    let held =
        config.node.feature_level_max.map(|level| FeatureLevel(level).max(FeatureLevel::OLDEST));
    LevelSupport { supported: FeatureLevel::LATEST, held }
}

pub(super) async fn check(config: &Config, world: &World) -> Result<(), SkippedUpgrade> {
    // Opening the volume reports a file that cannot be read.
    let stored = identity::stored_document(&*world.disk, &config.node.data_dir).ok().flatten();
    let Some(document) = stored.filter(|stored| stored.feature_level < FeatureLevel::OLDEST) else {
        return Ok(());
    };
    if config.node.feature_level_max.is_some_and(|level| level < FeatureLevel::OLDEST.0) {
        return Err(SkippedUpgrade::Held);
    }
    match older_seed(config, world, &document).await {
        Some(seed) => Err(SkippedUpgrade::OlderSeed(seed)),
        None => Ok(()),
    }
}

/// Returns a seed of this cluster that keeps the level from rising. It is asked under a random ID,
/// so that it does not take this node for running.
async fn older_seed(config: &Config, world: &World, document: &SealedDocument) -> Option<String> {
    let node = NodeId::from_random(&mut SmallRng::seed_from_u64(!world.seed));
    let me = LocalHello::new(Hello { cluster: document.cluster_id, ..Hello::blank(node, 0, 0) });
    let peers =
        Peers::new(world.net.clone(), me, bounds::pool(config), Default::default(), world.seed);
    let deadline = Instant::now() + ASK_TIMEOUT;
    let resolving =
        config.node.seeds.iter().map(|name| timeout_at(deadline, world.net.resolve(name)));
    let seeds = join_all(resolving).await.into_iter().flatten().flatten();
    let deadline = Instant::now() + ASK_TIMEOUT;
    let asks = seeds.map(async |seed| {
        let support = feature_level::ask_address(&peers, (None, &seed), deadline).await?;
        (support.allowed() < FeatureLevel::OLDEST).then_some(seed)
    });
    join_all(asks).await.into_iter().flatten().next()
}
