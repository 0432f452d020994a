//! Stops a node whose cluster has skipped a step of the upgrade. [`check`] runs before anything is
//! written, so the version that the node ran before still starts. [`watch`] finds the members that
//! are not seeds, or start later.
//!
//! A cluster below the oldest level is upgraded with a full stop: once a majority runs this build,
//! it raises the level, and only then do its nodes serve.

use std::time::Duration;

use futures_util::future::join_all;
use kvasir_core::id::NodeId;
use kvasir_core::ring::{FeatureLevel, LevelSupport, SealedDocument};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::{Control, feature_level, identity};
use crate::config::Config;
use crate::edge::bounds;
use crate::peer::{Hello, LocalHello, Peers};
use crate::world::World;

/// A seed that has not responded by then counts as stopped.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

const WATCH_INTERVAL: Duration = Duration::from_millis(200);
const STEPS: &str = "stop all older nodes, and then start them on this version without a hold; or, \
    from 0.8 on, run 0.9 on every node, without a hold, until `kvasir status` shows level 9, and \
    then upgrade";

#[derive(Debug, thiserror::Error)]
pub enum SkippedUpgrade {
    #[error(
        "this node's cluster is held at feature level 8, which this version does not run. Nothing \
         was changed. try: run 0.9 on every node, without node.feature_level_max and \
         KVASIR_FEATURE_LEVEL_MAX, until `kvasir status` shows level 9, and then upgrade"
    )]
    LevelMaxTooLow,
    #[error(
        "this node's cluster is at feature level 8, and its seed {0} runs a version before 0.9 or \
         holds that level. Nothing was changed. try: {STEPS}. If that seed is no member, remove \
         it from node.seeds"
    )]
    OlderSeed(String),
    #[error(
        "this node's cluster is at feature level 8, and its member {0} runs a version before 0.9 \
         or holds that level. This node has served nothing, and its volume now needs 0.9 or later. \
         try: {STEPS}"
    )]
    OlderMember(NodeId),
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
        return Err(SkippedUpgrade::LevelMaxTooLow);
    }
    match older_seed(config, world, &document).await {
        Some(seed) => Err(SkippedUpgrade::OlderSeed(seed)),
        None => Ok(()),
    }
}

/// Returns once a running member keeps the cluster below the oldest level, and otherwise never. A
/// node that stayed up would look healthy to the others, and take them for lost.
pub(super) async fn watch(control: &Control) -> SkippedUpgrade {
    let is_older = |node: &&NodeId| {
        let levels = control.member_levels.borrow();
        control.me.refused_as_too_old().contains(node)
            || levels.get(node).is_some_and(|(_, support)| support.allowed() < FeatureLevel::OLDEST)
    };
    loop {
        if let Some(document) = control.newest() {
            if document.feature_level >= FeatureLevel::OLDEST {
                return std::future::pending().await;
            }
            if let Some(node) = document.members.keys().find(is_older) {
                return SkippedUpgrade::OlderMember(*node);
            }
        }
        sleep(WATCH_INTERVAL).await;
    }
}

/// Returns a seed that keeps the level from rising. It is asked under a random ID, so that it does
/// not take this node for running.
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
