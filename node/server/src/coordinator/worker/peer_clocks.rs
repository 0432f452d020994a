//! Expresses a deadline by a peer's clock, so that it holds however long its message takes. That is
//! the peer's cluster time, which may differ while it jumps, or below feature level 10.
//!
//! Each reply to a forwarded write has a reading of that clock. The reading is a little old when it
//! arrives, so a translated deadline is early rather than late.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use kvasir_core::id::NodeId;
use tokio::time::Instant;

/// The time as peers see it. It ignores steps back, which would extend their deadlines. All
/// workers share it, since a peer's next connection may reach another one.
pub struct SteadyClock {
    started: Instant,
    /// The latest time for `started` that the clock has implied, in Unix milliseconds.
    started_ms: AtomicU64,
}

impl SteadyClock {
    pub(crate) fn start() -> Self {
        Self { started: Instant::now(), started_ms: AtomicU64::new(0) }
    }

    pub(crate) fn now_ms(&self, wall_ms: u64) -> u64 {
        let elapsed_ms = self.started.elapsed().as_millis() as u64;
        let started_ms = self.started_ms.fetch_max(wall_ms.saturating_sub(elapsed_ms), Relaxed);
        wall_ms.max(started_ms + elapsed_ms)
    }
}

/// The last reading of each peer's clock in Unix milliseconds, and when it arrived.
#[derive(Default)]
pub struct PeerClocks(RefCell<BTreeMap<NodeId, (u64, Instant)>>);

impl PeerClocks {
    pub(crate) fn record(&self, node: NodeId, clock_ms: u64) {
        self.0.borrow_mut().insert(node, (clock_ms, Instant::now()));
    }

    /// Returns what the peer's clock shows at `deadline`. An unknown clock is taken to be like this
    /// node's, which shows `own_ms`.
    pub(crate) fn translate(&self, node: NodeId, deadline: Instant, own_ms: u64) -> u64 {
        let known = self.0.borrow().get(&node).copied();
        let (clock_ms, at) = known.unwrap_or_else(|| (own_ms, Instant::now()));
        clock_ms.saturating_add((deadline - at).as_micros().div_ceil(1_000) as u64)
    }

    pub(crate) fn retain(&self, members: &BTreeSet<NodeId>) {
        self.0.borrow_mut().retain(|node, _| members.contains(node));
    }
}
