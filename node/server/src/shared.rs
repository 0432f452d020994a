//! State shared by all threads of a node.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvasir_core::hinted_handoff::ByteRateLimiter;
use tokio::sync::watch;

use crate::background::{AntiEntropyState, ReclaimMetrics};
use crate::backpressure::PressureStats;
use crate::cluster::{ControlHandle, Identity};
use crate::config::Config;
use crate::coordinator::{Metrics, SerialState};
use crate::diagnosis::hot_keys::HotKeys;
use crate::edge::access::Access;
use crate::edge::history::History;
use crate::edge::http::gateway::Gateway;
use crate::edge::http::stats::HttpStats;
use crate::edge::redis::stats::RedisStats;
use crate::peer::{LocalHello, PeerStats};
use crate::pubsub::Hub;
use crate::replica::{HintStore, MoveTracker, ReclaimOwner, Replica, SharedView, Watches};
use crate::shard::ShardHandle;
use crate::tls::Tls;

pub struct NodeContext {
    pub config: Arc<Config>,
    pub identity: Identity,
    /// The hello that this node sends to peers.
    pub me: LocalHello,
    pub replica: Arc<Replica>,
    pub hint_store: Arc<HintStore>,
    pub moves: Arc<MoveTracker>,
    /// Rate limiter for incoming hinted handoff and repair data.
    pub pace: Arc<Mutex<ByteRateLimiter>>,
    pub reclaim_owner: Arc<ReclaimOwner>,
    pub reclaim: Arc<ReclaimMetrics>,
    /// Set by the first worker to run, which then hosts the background tasks.
    pub background_started: AtomicBool,
    pub repairs: Arc<AntiEntropyState>,
    /// Number of requests that other nodes sent on behalf of their clients.
    pub peer_requests_served: Arc<AtomicU64>,
    /// The cluster document and member list.
    pub views: Arc<SharedView>,
    pub control: ControlHandle,
    pub coordination: Arc<Metrics>,
    /// Coordinator state that serializes the requests of each key.
    pub serial: Arc<SerialState>,
    pub watches: Arc<Watches>,
    pub pubsub: Arc<Hub>,
    pub shard: ShardHandle,
    pub http_stats: Arc<HttpStats>,
    pub redis_stats: Arc<RedisStats>,
    pub hot_keys: Arc<HotKeys>,
    /// Statistics of the client requests of the last hour.
    pub history: Mutex<History>,
    /// Passes client requests that arrive on the admin port to a worker.
    pub gateway: Gateway,
    pub peer_stats: Arc<PeerStats>,
    /// Counters of the work that workers admit and refuse.
    pub pressure: Arc<PressureStats>,
    /// Turns true when the node drains and stops serving clients and peers.
    pub drain: watch::Receiver<bool>,
    /// Set when the node is about to stop. Probes report this before anything else changes.
    pub leaving: AtomicBool,
    /// Number of disk failures that stopped the node, across all boots.
    pub failures: AtomicU64,
    /// Access control, from which each listener derives its own policy.
    pub access: Access,
    pub tls: Option<Arc<Tls>>,
}

/// A disk stall of this length makes the node not ready. By then, the waiting writes have been
/// completed by other owners or have timed out.
const DISK_STALL_THRESHOLD: Duration = Duration::from_secs(10);

impl NodeContext {
    /// Returns the reason if either store has permanently stopped accepting writes.
    pub fn disk_failed(&self) -> Option<String> {
        self.replica.store().failed().or_else(|| self.hint_store.failed())
    }

    /// Returns how long a write or sync of either store has been pending, if that is long enough
    /// for clients to go elsewhere. The disk may still recover, so nothing is aborted.
    pub fn disk_stall(&self) -> Option<Duration> {
        let stores = [self.replica.store(), self.hint_store.store()];
        let longest = stores.iter().map(|store| store.stats().log_job_ms).max();
        longest.map(Duration::from_millis).filter(|stall| *stall >= DISK_STALL_THRESHOLD)
    }
}
