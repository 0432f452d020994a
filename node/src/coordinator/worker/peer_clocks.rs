//! Expresses a deadline by a peer's wall clock, so that it holds however long its message takes.
//!
//! Each reply to a forwarded write has a reading of that clock. The reading is a little old when it
//! arrives, so a translated deadline is early rather than late.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use kvasir_core::id::NodeId;
use tokio::time::Instant;

/// A clock's time in Unix milliseconds, and when this node saw it.
type Reading = (u64, Instant);

#[derive(Default)]
pub struct PeerClocks {
    peers: RefCell<BTreeMap<NodeId, Reading>>,
    own: Cell<Option<Reading>>,
}

impl PeerClocks {
    /// Returns the clock that peers see. It ignores steps back, which would extend their deadlines.
    pub(crate) fn own_ms(&self, wall_ms: u64) -> u64 {
        let steady = self.own.get().map(|(ms, at)| ms + at.elapsed().as_millis() as u64);
        steady.filter(|ms| *ms >= wall_ms).unwrap_or_else(|| {
            self.own.set(Some((wall_ms, Instant::now())));
            wall_ms
        })
    }

    pub(crate) fn record(&self, node: NodeId, clock_ms: u64) {
        self.peers.borrow_mut().insert(node, (clock_ms, Instant::now()));
    }

    /// Returns what the peer's clock shows at `deadline`. An unknown clock is taken to be like this
    /// node's, which shows `own_ms`.
    pub(crate) fn translate(&self, node: NodeId, deadline: Instant, own_ms: u64) -> u64 {
        let known = self.peers.borrow().get(&node).copied();
        let (clock_ms, at) = known.unwrap_or_else(|| (own_ms, Instant::now()));
        clock_ms.saturating_add((deadline - at).as_micros().div_ceil(1_000) as u64)
    }

    pub(crate) fn retain(&self, members: &BTreeSet<NodeId>) {
        self.peers.borrow_mut().retain(|node, _| members.contains(node));
    }
}
