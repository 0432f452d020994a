//! Starts the background tasks of a node.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvasir_journal::effects::SenderId;
use kvasir_shard::Limits;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::Instant;

use crate::background::{
    AntiEntropy, HintedHandoff, PartitionStreamer, ReclaimTask, TreeScrub, notify, purge, recount,
};
use crate::backpressure::Pressure;
use crate::coordinator;
use crate::edge::redis::lua::serial_scripts;
use crate::pubsub::Broker;
use crate::shard::SweepPace;
use crate::shard::driver::ShardTask;
use crate::shared::NodeContext;
use crate::small_files::SmallFiles;
use crate::world::World;

/// How long reclaim waits for an undecided Paxos proposal to be decided.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

fn transfer_task(
    shared: &Arc<NodeContext>,
    world: &World,
    coordinator: &coordinator::Worker,
) -> PartitionStreamer {
    let (dir, requests) = (&shared.config.node.data_dir, shared.http_stats.requests.clone());
    PartitionStreamer {
        replica: coordinator.replica.clone(),
        views: coordinator.views.clone(),
        peers: coordinator.peers.clone(),
        tracker: shared.moves.clone(),
        files: SmallFiles::new(world.disk.clone(), world.maintenance.clone(), dir),
        last_save: Cell::new(None),
        client_load: Rc::new(move || requests.key_latency_totals()),
    }
}

pub(super) fn broker(shared: &NodeContext, coordinator: &coordinator::Worker) -> Broker {
    Broker {
        hub: shared.pubsub.clone(),
        views: shared.views.clone(),
        peers: coordinator.peers.clone(),
    }
}

/// Ends all watches when the node drains, so that their clients move to another node.
async fn end_watches(shared: Arc<NodeContext>) {
    drop(shared.drain.clone().wait_for(|draining| *draining).await);
    shared.watches.close();
}

/// Waits for the Redis clients of all workers, since their replies may arrive at any of them.
pub(super) async fn finish_serial_requests(shared: &NodeContext, deadline: Instant) {
    let counts = [&shared.redis_stats.connections, &shared.redis_stats.blocked];
    while shared.views.load().serial_databases() != 0
        && counts.iter().any(|count| count.load(Ordering::Relaxed) > 0)
        && Instant::now() < deadline
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Starts the member of the shard on the first worker that calls this.
pub(super) fn start_shard(
    shared: &NodeContext,
    world: &World,
    coordinator: &coordinator::Worker,
    pressure: &Pressure,
) -> Option<JoinHandle<()>> {
    let (config, identity, clock) = (&shared.config, shared.identity, world.clock.clone());
    // A promise must also fit a full disk.
    let volume = shared.replica.disk_reserve().volume().cloned();
    let disk = volume.map_or_else(|| world.disk.clone(), |volume| Arc::new(volume) as _);
    let task = ShardTask {
        inbox: shared.shard.take_inbox()?,
        handle: shared.shard.clone(),
        worker: coordinator.clone(),
        broker: broker(shared, coordinator),
        files: SmallFiles::new(disk, world.maintenance.clone(), &config.node.data_dir),
        sender: SenderId {
            node: identity.node,
            life: identity.boot,
            nonce: shared.me.hello().boot_nonce,
        },
        limits: Limits {
            cache_bytes: config.redis.collection_cache_bytes(),
            value_max_bytes: config.redis_value_max_bytes().bytes(),
            page_bytes: config.redis.page_bytes.bytes(),
        },
        scripts: serial_scripts(shared.redis_stats.clone(), move || clock.thread_cpu_time()),
        sweep_pace: SweepPace { pause: config.reclaim.pause.0, rate: config.reclaim.rate.0 },
        suspensions: pressure.suspensions.clone(),
        drain: shared.drain.clone(),
    };
    Some(spawn_local(task.run()))
}

/// Starts the tasks on the first worker that calls this. Later calls start nothing.
pub(super) fn start(
    shared: &Arc<NodeContext>,
    world: &World,
    coordinator: &coordinator::Worker,
) -> Vec<JoinHandle<()>> {
    if shared.background_started.swap(true, Ordering::Relaxed) {
        return Vec::new();
    }
    let mut tasks = vec![spawn_local(transfer_task(shared, world, coordinator).run())];
    let handoff_task = HintedHandoff {
        replica: coordinator.replica.clone(),
        hint_store: coordinator.hint_store.clone(),
        views: coordinator.views.clone(),
        peers: coordinator.peers.clone(),
        batcher: coordinator.batcher.clone(),
        hints_max_age: shared.config.handoff.hints_max_age.0,
        bytes_per_s: shared.config.handoff.rate.bytes(),
    };
    tasks.push(spawn_local(handoff_task.run()));
    if coordinator.replica.merkle().is_enabled() {
        let (requests, peers) =
            (shared.http_stats.requests.clone(), shared.peer_requests_served.clone());
        let served: Rc<dyn Fn() -> u64> =
            Rc::new(move || requests.completed() + peers.load(Ordering::Relaxed));
        let scrub = TreeScrub {
            replica: coordinator.replica.clone(),
            repairs: shared.repairs.clone(),
            interval: shared.config.repair.scrub_interval.0,
            requests_served: served.clone(),
        };
        let anti_entropy = AntiEntropy {
            replica: coordinator.replica.clone(),
            hint_store: coordinator.hint_store.clone(),
            views: coordinator.views.clone(),
            peers: coordinator.peers.clone(),
            repairs: shared.repairs.clone(),
            pace: shared.pace.clone(),
            requests_served: served,
        };
        tasks.push(spawn_local(scrub.run()));
        tasks.push(spawn_local(anti_entropy.run()));
    }
    let (config, worker) = (&shared.config.reclaim, coordinator.clone());
    let reclaim = ReclaimTask {
        replica: coordinator.replica.clone(),
        local_owner: shared.reclaim_owner.clone(),
        views: coordinator.views.clone(),
        peers: coordinator.peers.clone(),
        metrics: shared.reclaim.clone(),
        empty_round: Box::new(move |key| {
            let worker = worker.clone();
            Box::pin(
                async move { worker.empty_round(&key, Instant::now() + PROPOSAL_TIMEOUT).await },
            )
        }),
        generation: config.generation.0,
        min_age: config.min_age.0,
        pause: config.pause.0,
        rate: config.rate.0,
    };
    tasks.push(spawn_local(reclaim.run()));
    let (watches, views) = (shared.watches.clone(), shared.views.clone());
    tasks.push(spawn_local(notify::run(watches, views, coordinator.peers.clone())));
    tasks.push(spawn_local(broker(shared, coordinator).check_peers()));
    tasks.push(spawn_local(end_watches(shared.clone())));
    tasks.push(spawn_local(purge::run(shared.replica.clone())));
    tasks.push(spawn_local(recount::run(shared.replica.clone(), shared.views.clone())));
    tasks
}
