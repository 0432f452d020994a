//! The coordinator's metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counters of all coordinators of a node.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Reads that queried an extra owner because the others were slow.
    pub hedged: AtomicU64,
    /// Reads that were not hedged because the budget was exhausted.
    pub hedges_withheld: AtomicU64,
    /// Keys that were read directly from this node's memory, without a batch.
    pub inline_reads: AtomicU64,
    /// Reads whose owners returned different records.
    pub divergent_reads: AtomicU64,
    /// Reads of a key to which only fallback replicas responded.
    pub reads_without_owner: AtomicU64,
    /// Read repairs sent to stale owners.
    pub repairs: AtomicU64,
    pub forwarded: AtomicU64,
    /// Times that a peer was avoided after a late response.
    pub silent_peers: AtomicU64,
    /// Last-write-wins writes that were repeated because a replica held a later timestamp.
    pub covering_rounds: AtomicU64,
    pub cross_dc_writes: AtomicU64,
    /// Relays in another data center that were bypassed because they failed, were slow or omitted
    /// owners.
    pub relays_bypassed: AtomicU64,
    /// Atomic requests that were decided, failed conditions included.
    pub atomic_decided: AtomicU64,
    /// Atomic requests that failed before they were proposed.
    pub atomic_rejected: AtomicU64,
    /// Atomic requests that failed after they were proposed.
    pub atomic_unknown: AtomicU64,
    /// Paxos rounds started, each for a batch of requests.
    pub atomic_rounds: AtomicU64,
    /// Rounds that were preempted by a higher ballot.
    pub atomic_preempted: AtomicU64,
    /// Rounds that changed nothing and ended after the prepare phase.
    pub atomic_shortcuts: AtomicU64,
    /// Batches that waited for the lease of their key.
    pub lease_waits: AtomicU64,
    /// Times that a lease was not granted in time, expired, or had an unresponsive holder.
    pub lease_fallbacks: AtomicU64,
    /// Scripts that exceeded a limit or touched another key.
    pub scripts_aborted: AtomicU64,
    pub watch_reads: AtomicU64,
    /// Blocking pops whose client had left, and whose items went back.
    pub pops_undone: AtomicU64,
    /// Blocking pops whose outcome is unknown, or whose items could not go back.
    pub pops_lost: AtomicU64,
}

impl Metrics {
    pub(crate) fn increment(counter: &AtomicU64) {
        counter.fetch_add(1, Relaxed);
    }
}
