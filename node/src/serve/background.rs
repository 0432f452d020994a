//! Starts the background tasks of a node.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::background::{
    AntiEntropy, Copying, HintedHandoff, Reclaiming, TreeScrub, notify, purge, recount,
};
use crate::coordinator;
use crate::shared::Shared;
use crate::small_files::SmallFiles;
use crate::world::World;

/// How long reclaim waits for an open proposal to be decided.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);

fn taking_over(shared: &Arc<Shared>, world: &World, coordinator: &coordinator::Worker) -> Copying {
    let (dir, requests) = (&shared.config.node.data_dir, shared.http_stats.requests.clone());
    Copying {
        replica: coordinator.replica.clone(),
        views: coordinator.views.clone(),
        peers: coordinator.peers.clone(),
        moving: shared.moving.clone(),
        files: SmallFiles::new(world.disk.clone(), world.maintenance.clone(), dir),
        stored: Cell::new(None),
        felt: Rc::new(move || requests.waited()),
    }
}

/// Watchers are answered when the node drains, so that they move to another.
async fn end_watches(shared: Arc<Shared>) {
    drop(shared.drain.clone().wait_for(|draining| *draining).await);
    shared.watches.close();
}

/// They run on the first worker that asks.
pub(super) fn start(
    shared: &Arc<Shared>,
    world: &World,
    coordinator: &coordinator::Worker,
) -> Vec<tokio::task::JoinHandle<()>> {
    if shared.repairing.swap(true, Ordering::Relaxed) {
        return Vec::new();
    }
    let mut tasks = vec![tokio::task::spawn_local(taking_over(shared, world, coordinator).run())];
    let handoff_task = HintedHandoff {
        replica: coordinator.replica.clone(),
        standins: coordinator.standins.clone(),
        views: coordinator.views.clone(),
        peers: coordinator.peers.clone(),
        batcher: coordinator.batcher.clone(),
        hints_max_age: shared.config.handoff.hints_max_age.0,
    };
    tasks.push(tokio::task::spawn_local(handoff_task.run()));
    if coordinator.replica.trees().is_on() {
        let (requests, peers) = (shared.http_stats.requests.clone(), shared.served.clone());
        let served: Rc<dyn Fn() -> u64> =
            Rc::new(move || requests.completed() + peers.load(Ordering::Relaxed));
        let scrub = TreeScrub {
            replica: coordinator.replica.clone(),
            repairs: shared.repairs.clone(),
            interval: shared.config.repair.scrub_interval.0,
            served: served.clone(),
        };
        let comparing = AntiEntropy {
            replica: coordinator.replica.clone(),
            standins: coordinator.standins.clone(),
            views: coordinator.views.clone(),
            peers: coordinator.peers.clone(),
            repairs: shared.repairs.clone(),
            pace: shared.pace.clone(),
            served,
        };
        tasks.push(tokio::task::spawn_local(scrub.run()));
        tasks.push(tokio::task::spawn_local(comparing.run()));
    }
    let (config, worker) = (&shared.config.reclaim, coordinator.clone());
    let reclaiming = Reclaiming {
        replica: coordinator.replica.clone(),
        holder: shared.holder.clone(),
        views: coordinator.views.clone(),
        peers: coordinator.peers.clone(),
        metrics: shared.reclaim.clone(),
        empty_round: Box::new(move |key| {
            let worker = worker.clone();
            Box::pin(async move { worker.empty_round(&key, Instant::now() + CLOSE_WITHIN).await })
        }),
        generation: config.generation.0,
        min_age: config.min_age.0,
        pause: config.pause.0,
        rate: config.rate.0,
    };
    tasks.push(tokio::task::spawn_local(reclaiming.run()));
    let (watches, views) = (shared.watches.clone(), shared.views.clone());
    tasks.push(tokio::task::spawn_local(notify::run(watches, views, coordinator.peers.clone())));
    tasks.push(tokio::task::spawn_local(end_watches(shared.clone())));
    tasks.push(tokio::task::spawn_local(purge::run(shared.replica.clone())));
    tasks
        .push(tokio::task::spawn_local(recount::run(shared.replica.clone(), shared.views.clone())));
    tasks
}
