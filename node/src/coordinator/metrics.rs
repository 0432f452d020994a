//! The coordinator's metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counters of all coordinators of a node.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Reads for which one owner more than needed was asked, because the others were slow.
    pub hedged: AtomicU64,
    /// Reads that would have been, had the budget allowed it.
    pub hedges_withheld: AtomicU64,
    /// Keys that were read from this node's memory where they were asked for, with no batch.
    pub read_at_once: AtomicU64,
    /// Reads whose owners did not hold the same.
    pub differing: AtomicU64,
    /// Reads of a key to which only fallback replicas responded.
    pub reads_without_owner: AtomicU64,
    /// Sets sent to owners that lacked something of what a read found.
    pub repairs: AtomicU64,
    /// Requests handed to another node.
    pub forwarded: AtomicU64,
    /// Writes made again because a replica held something above them, where the last write wins.
    pub covering_rounds: AtomicU64,
    /// Writes sent to another data center.
    pub crossings: AtomicU64,
    /// Times that owners in another data center were sent a write from here, or through another of them,
    /// because the first failed, was slow or did not speak for them.
    pub relays_given_up: AtomicU64,
    /// Atomic requests that were decided, failed conditions included.
    pub atomic_answered: AtomicU64,
    /// Those that failed before they were proposed.
    pub atomic_refused: AtomicU64,
    /// Those that failed afterwards.
    pub atomic_unknown: AtomicU64,
    /// Rounds of Paxos begun, each for a batch of requests.
    pub atomic_rounds: AtomicU64,
    /// Those that a higher ballot ended.
    pub atomic_preempted: AtomicU64,
    /// Those that changed nothing and ended after the prepare.
    pub atomic_shortcuts: AtomicU64,
    /// Batches that waited for the lease of their key.
    pub lease_waits: AtomicU64,
    /// Times that an owner did not grant a lease in time.
    pub lease_fallbacks: AtomicU64,
    /// Runs of scripts that exceeded a limit or touched another key.
    pub scripts_aborted: AtomicU64,
    /// Reads of watched keys.
    pub watch_reads: AtomicU64,
}

impl Metrics {
    pub(super) fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Relaxed);
    }
}
