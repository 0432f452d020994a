//! What every thread of a node shares.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvasir_core::hinted_handoff::Pace;
use tokio::sync::watch;

use crate::background::{ReclaimMetrics, Repairs};
use crate::backpressure::PressureStats;
use crate::cluster::{ControlHandle, Identity};
use crate::config::Config;
use crate::coordinator::{Metrics, Serial};
use crate::edge::access::Access;
use crate::edge::history::History;
use crate::edge::http::gateway::Gateway;
use crate::edge::http::stats::HttpStats;
use crate::edge::redis::stats::RedisStats;
use crate::peer::{Me, PeerStats};
use crate::pubsub::Hub;
use crate::replica::{Holder, Moving, Replica, StandIns, Views, Watches};
use crate::tls::Tls;

/// See the head of this file.
pub struct Shared {
    /// The configuration.
    pub config: Arc<Config>,
    /// Who this node is.
    pub identity: Identity,
    /// What it says of itself to peers.
    pub me: Me,
    /// The local side.
    pub replica: Arc<Replica>,
    /// What is kept for others.
    pub standins: Arc<StandIns>,
    /// What this node did for the moves of its partitions.
    pub moving: Arc<Moving>,
    /// How fast this node takes back what others kept for it.
    pub pace: Arc<Mutex<Pace>>,
    /// This node as one of the owners that reclaim asks.
    pub holder: Arc<Holder>,
    /// What reclaim did and waits for.
    pub reclaim: Arc<ReclaimMetrics>,
    /// One worker hands back and compares; the first to run.
    pub repairing: AtomicBool,
    /// Anti-entropy.
    pub repairs: Arc<Repairs>,
    /// Requests that other nodes sent for their clients.
    pub served: Arc<AtomicU64>,
    /// Document and member list.
    pub views: Arc<Views>,
    /// The control thread.
    pub control: ControlHandle,
    /// Counters of the coordinators.
    pub coordination: Arc<Metrics>,
    /// What they share to run the requests of a key one after the other.
    pub serial: Arc<Serial>,
    /// Who waits for changes of keys.
    pub watches: Arc<Watches>,
    pub pubsub: Arc<Hub>,
    /// Counters of the client port.
    pub http_stats: Arc<HttpStats>,
    /// Counters of the port for Redis clients.
    pub redis_stats: Arc<RedisStats>,
    /// Client requests of the last hour.
    pub history: Mutex<History>,
    /// Client requests that arrived on the admin port.
    pub gateway: Gateway,
    /// Counters between nodes.
    pub peer_stats: Arc<PeerStats>,
    /// What workers take on and refuse.
    pub pressure: Arc<PressureStats>,
    /// Turns true when the node drains: clients and peers are served no longer.
    pub drain: watch::Receiver<bool>,
    /// The node will stop: probes say so before anything else changes.
    pub leaving: AtomicBool,
    /// How often the disk failed so that the node stopped, over all starts.
    pub failures: AtomicU64,
    /// Whoever has the admin token; each listener has a rule of its own, made from this one.
    pub access: Access,
    /// What encrypts connections, where anything does.
    pub tls: Option<Arc<Tls>>,
}

/// A disk that has not answered for so long makes a node not ready. Writes that wait for it are long answered by
/// the other owners or by their deadline.
const DISK_SILENT: Duration = Duration::from_secs(10);

impl Shared {
    /// Why one of the two stores takes no more writes, for good, if so.
    pub fn disk_failed(&self) -> Option<String> {
        self.replica.store().failed().or_else(|| self.standins.failed())
    }

    /// For how long the disk has not answered a write or a sync of one of the two stores, if clients should go
    /// elsewhere for it. It may answer yet: nothing is given up.
    pub fn disk_silent(&self) -> Option<Duration> {
        let stores = [self.replica.store(), self.standins.store()];
        let longest = stores.iter().map(|store| store.stats().log_job_ms).max();
        longest.map(Duration::from_millis).filter(|silent| *silent >= DISK_SILENT)
    }
}
