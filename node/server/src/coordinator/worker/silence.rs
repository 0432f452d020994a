//! The peers that have stopped responding, as this node has seen them.
//!
//! Gossip takes seconds to suspect a frozen node, and a write that is forwarded to it meanwhile
//! ends with an unknown outcome. So a peer is *silent* from its first late response until it
//! responds to a probe, and all workers prefer other owners.
//!
//! A response can also be late because the request is slow. The peer then responds to the probe at
//! once, and was avoided for one round trip.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvasir_core::id::NodeId;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Worker;
use super::metrics::Metrics;
use crate::peer::{Request, ScriptRequest};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest time between two probes of a peer that refuses connections.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Shared by the workers of a node.
#[derive(Default)]
pub struct SilentPeers {
    since: Mutex<BTreeMap<NodeId, Instant>>,
    /// Whether `since` has entries, so that a healthy cluster takes no lock.
    any: AtomicBool,
}

impl SilentPeers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        self.since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when the peer should have responded, if it is silent.
    pub(crate) fn since(&self, node: NodeId) -> Option<Instant> {
        self.any.load(Relaxed).then(|| self.lock().get(&node).copied()).flatten()
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.since(node).is_some()
    }

    /// Returns true if the peer was not silent before.
    fn insert(&self, node: NodeId, since: Instant) -> bool {
        let mut peers = self.lock();
        let known = peers.get(&node).copied();
        peers.insert(node, known.map_or(since, |known| known.min(since)));
        self.any.store(true, Relaxed);
        known.is_none()
    }

    fn remove(&self, node: NodeId) {
        let mut peers = self.lock();
        peers.remove(&node);
        self.any.store(!peers.is_empty(), Relaxed);
    }
}

impl Worker {
    /// Handles a late response to a request that was sent at `sent`. The peer counts as silent
    /// unless it has responded to another request since.
    pub(crate) fn on_late_response(&self, node: NodeId, address: &str, sent: Instant) {
        if !self.peers.has_responded_since(node, address, sent) {
            self.mark_silent(node, Instant::now());
        }
    }

    /// Records that a response that needs no work was due at `since`.
    pub(crate) fn mark_silent(&self, node: NodeId, since: Instant) {
        if self.latencies.silent.insert(node, since) {
            Metrics::increment(&self.metrics.silent_peers);
            tokio::task::spawn_local(self.clone().probe(node));
        }
    }

    /// Ends the silence once the peer responds, or gossip has marked it down.
    async fn probe(self, node: NodeId) {
        while let Some(address) = self.views.peek(|view| view.reachable(node).map(str::to_owned)) {
            // A worker of the peer serves this request from memory, in every version.
            let (request, sent) =
                (Request::Script(ScriptRequest::Get(String::new())), Instant::now());
            // The call is dropped before its own deadline, which would close the connection and
            // fail the writes that can still succeed.
            let call = self.peers.call(node, &address, None, request, sent + 2 * PROBE_TIMEOUT);
            if let Ok(Ok(_)) = timeout_at(sent + PROBE_TIMEOUT, call).await {
                break;
            }
            sleep_until(sent + PROBE_INTERVAL).await;
        }
        self.latencies.silent.remove(node);
    }
}
