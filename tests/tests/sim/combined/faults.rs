//! Injects the fault of a round, and restores the cluster to health afterwards.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::NetworkConditions;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use super::world::{Phase, World};
use super::{reuse, suspensions};
use crate::sim::database::{Database, sleep_secs};

/// Long enough for gossip to declare a silent node down, so that fallback replicas are used.
pub const DURATION: Duration = Duration::from_secs(15);
const JITTER: NetworkConditions = NetworkConditions {
    loss_permille: 0,
    duplicate_permille: 0,
    delay_ms: 3,
    late_permille: 0,
    late_ms: 0,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Two nodes are cut off from the rest. Neither of the two owns the watched key.
    Partition,
    /// One node is killed and loses its unsynced writes.
    Crash,
    /// All nodes are killed at the same moment.
    PowerLoss,
    /// Nodes freeze for a second or two, each in the middle of a rename.
    Freezes,
    /// One node stalls repeatedly, and another is suspended for up to a minute.
    Suspension,
    /// Frames are lost, duplicated and delayed, one link works in only one direction, and a
    /// minority of the clocks is wrong.
    BadNetwork,
    /// A node joins, so partitions move, while a minority of the clocks is wrong.
    Moves,
}

impl Fault {
    pub const ALL: [Self; 7] = [
        Self::Partition,
        Self::Crash,
        Self::PowerLoss,
        Self::Freezes,
        Self::Suspension,
        Self::BadNetwork,
        Self::Moves,
    ];
}

/// Gives each link its own delay. None comes near a timeout, so the cluster stays healthy.
pub async fn vary_delays(world: &World) {
    let network_faults = world.cluster.lock().await.network_faults.clone();
    network_faults.set(JITTER);
    let distant = world.random_host();
    for (from, to) in (0..world.hosts).flat_map(|from| (0..world.hosts).map(move |to| (from, to))) {
        let lag = world.random(if from == distant || to == distant { 4..10 } else { 0..3 });
        network_faults.set_lag(from, to, Duration::from_millis(lag));
    }
}

/// Causes a fault soon after the start of a phase, and heals it at the end.
pub async fn inject(phase: &Phase<'_>, fault: Fault, watched: &str) {
    let end = Instant::now() + DURATION;
    phase.random_sleep(200..1_500).await;
    match fault {
        Fault::Partition => partition(phase, watched).await,
        Fault::Crash => kill(phase, &[phase.random_host()]).await,
        Fault::PowerLoss => {
            phase.random_sleep(2_000..6_000).await;
            kill(phase, &Vec::from_iter(0..phase.hosts)).await;
            phase.random_sleep(100..2_000).await;
            heal(phase).await;
        }
        // The rename workload calls `freeze` itself, to freeze a node during a rename.
        Fault::Freezes => return,
        Fault::Suspension => suspensions::run(phase).await,
        Fault::BadNetwork => degrade_network(phase).await,
        Fault::Moves => join(phase).await,
    }
    phase.history.count(&format!("{fault:?}"), true);
    sleep_until(end).await;
    let fallback_replicas = sum_metric(phase, "kvasir_handoff_copies").await;
    phase.history.count("writes on fallback replicas", fallback_replicas);
    heal(phase).await;
}

async fn partition(phase: &Phase<'_>, watched: &str) {
    let mut side = Vec::new();
    for host in phase.shuffled(0..phase.hosts) {
        let replica = phase.cluster.lock().await.replica(host, "redis-0", watched).await;
        side.extend((!replica.expect("a running node").owner && side.len() < 2).then_some(host));
    }
    let split = async {
        phase.history.note(format!("-- nodes {side:?} are cut off"));
        phase.cluster.lock().await.split(&side);
    };
    reuse::across_partition(phase, (watched, side[0]), split).await;
}

async fn kill(world: &World, hosts: &[usize]) {
    world.history.note(format!("-- nodes {hosts:?} are killed"));
    let mut cluster = world.cluster.lock().await;
    for host in hosts {
        cluster.crash(*host, world.pick(&[Crash::DropAll, Crash::Torn(512)])).await;
    }
}

async fn degrade_network(world: &World) {
    let (cluster, ends) = (world.cluster.lock().await, world.shuffled(0..world.hosts));
    world.history.note(format!("-- the network is bad, and cut from {} to {}", ends[0], ends[1]));
    cluster.cut_only([(ends[0], ends[1])].into());
    cluster.network_faults.set(NetworkConditions {
        loss_permille: 30,
        duplicate_permille: 50,
        delay_ms: 30,
        late_permille: 10,
        late_ms: 8_000,
    });
    skew_clocks(world, &cluster);
}

fn skew_clocks(world: &World, cluster: &Database) {
    for host in world.shuffled(0..world.hosts).into_iter().take((world.hosts - 1) / 2) {
        cluster.set_clock_skew(host, world.pick(&[-3_600_000, -45_000, 2_000, 45_000, 3_600_000]));
    }
}

/// Adds the extra host to the cluster, and waits until the last partition has moved.
async fn join(world: &World) {
    world.history.note(format!("-- node {} joins", world.hosts));
    skew_clocks(world, &*world.cluster.lock().await);
    let node = &world.node_ids[world.hosts];
    let (join, started) = (json!({ "id": "join", "kind": "join", "node": node }), Instant::now());
    loop {
        let cluster = world.cluster.lock().await;
        let response = cluster.admin(0, Method::POST, "/v1/operations", Some(join.clone())).await;
        let text = response.expect("a response").text();
        if text.contains(r#""state":"done""#) {
            return;
        }
        assert!(started.elapsed().as_secs() < 120, "the join does not end: {text}");
        drop(cluster);
        sleep_secs(1).await;
    }
}

/// Freezes a node until `task` completes.
pub async fn freeze<T>(phase: &Phase<'_>, host: usize, task: impl Future<Output = T>) -> T {
    phase.history.count(&format!("{:?}", phase.fault.expect("a faulty phase")), true);
    phase.history.note(format!("-- node {host} freezes"));
    phase.cluster.lock().await.pause(host, true);
    let output = task.await;
    phase.cluster.lock().await.pause(host, false);
    phase.history.note(format!("-- node {host} goes on"));
    output
}

pub async fn heal(world: &World) {
    world.history.note("-- faults are repaired".to_string());
    let mut cluster = world.cluster.lock().await;
    cluster.heal();
    cluster.network_faults.set(JITTER);
    for host in 0..world.hosts {
        cluster.set_clock_skew(host, 0);
        if !cluster.is_running(host) {
            cluster.start(host);
        }
    }
}

async fn sum_metric(world: &World, metric: &str) -> u64 {
    let (cluster, mut sum) = (world.cluster.lock().await, 0);
    for host in (0..=world.hosts).filter(|host| cluster.is_running(*host)) {
        sum += cluster.metric(host, metric).await as u64;
    }
    sum
}

/// Waits until late frames have arrived and hinted handoff is done.
pub async fn wait_until_healthy(world: &World) {
    let (before, started) = (world.cluster.lock().await.erased(), Instant::now());
    sleep_secs(12).await;
    while sum_metric(world, "kvasir_handoff_copies").await
        + sum_metric(world, "kvasir_handoff_hints").await
        > 0
    {
        assert!(started.elapsed().as_secs() < 300, "handoff does not end");
        sleep_secs(3).await;
    }
    let erased = world.cluster.lock().await.erased() - before;
    world.history.count("erased records", erased);
    world.history.note("-- the cluster is healthy".to_string());
    world.is_healthy.set(true);
}
