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
}

impl Metrics {
    pub(super) fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Relaxed);
    }
}
