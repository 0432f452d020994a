//! The peer latencies that a worker has observed. They decide which replicas it prefers and when it hedges
//! (`kvasir_core::quorum::hedging`).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Budget, Speeds};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::placement::{Nodes, Owner, Placement};

/// After this long without a response a peer is slow, whatever is usual for it.
pub(super) const SLOW: Duration = Duration::from_millis(150);
/// Hedging earlier costs more than it saves.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(2);
/// In powers of two: a coordinator that is eight times slower than another is avoided.
const MUCH_SLOWER: u32 = 3;

/// Shared by the requests of one worker.
pub struct Latencies {
    reads: RefCell<Speeds>,
    /// Of replicated and of forwarded writes.
    writes: RefCell<Speeds>,
    pub(super) hedges: RefCell<Budget>,
    /// Peers whose reply about a lease is overdue, and since when.
    silent: RefCell<BTreeMap<NodeId, Instant>>,
    started: Instant,
}

impl Default for Latencies {
    fn default() -> Self {
        let (reads, writes, hedges, silent) = Default::default();
        Self { reads, writes, hedges, silent, started: Instant::now() }
    }
}

impl Latencies {
    fn millis(&self, now: Instant) -> u64 {
        (now - self.started).as_millis() as u64
    }

    /// Records how long a read took, or has been waiting.
    pub(super) fn record_read(&self, node: NodeId, took: Duration) {
        let now_ms = self.millis(Instant::now());
        self.reads.borrow_mut().note(node, took.as_micros() as u64, now_ms);
        // A node that was avoided as a coordinator may get no writes by which to show that it has recovered.
        self.writes.borrow_mut().expire(node, now_ms);
    }

    /// Records how long a write took, or has been waiting.
    pub(super) fn record_write(&self, node: NodeId, took: Duration) {
        self.writes.borrow_mut().note(node, took.as_micros() as u64, self.millis(Instant::now()));
    }

    /// The order in which to read. A moving replica comes last, because what it returns must also be stored on its successor.
    pub(super) fn readers(&self, placement: &Placement, now: Instant) -> Nodes {
        let (now_ms, mut reads) = (self.millis(now), self.reads.borrow_mut());
        sorted(placement.readers(), |owner| {
            let speed = (owner.node != placement.view.me).then(|| reads.class(owner.node, now_ms));
            (owner.moving, owner.remote, owner.health, speed)
        })
    }

    /// The order in which to try owners as the relay for their data center. Only a reader can store hints.
    pub(super) fn relays<'a>(&self, owners: impl Iterator<Item = &'a Owner>) -> Nodes {
        let (now_ms, mut reads) = (self.millis(Instant::now()), self.reads.borrow_mut());
        sorted(owners, |owner| (!owner.reads, reads.class(owner.node, now_ms)))
    }

    /// The order in which to try owners as the coordinator. A write cannot be hedged, so a slow node is avoided until other
    /// traffic shows that it has recovered.
    pub(super) fn coordinators(&self, placement: &Placement) -> Nodes {
        let (reads, writes) = (self.reads.borrow(), self.writes.borrow());
        let class = |owner: &Owner| reads.last_class(owner.node).max(writes.last_class(owner.node));
        let others = || placement.readers().filter(|owner| owner.node != placement.view.me);
        let slow =
            others().filter(|owner| owner.health == 0).map(class).min().unwrap_or(0) + MUCH_SLOWER;
        sorted(others(), |owner| (owner.remote, owner.health, owner.moving, class(owner) >= slow))
    }

    /// How long to wait for a read from this node before hedging.
    pub(super) fn hedge_delay(&self, node: NodeId) -> Duration {
        let usual = self.reads.borrow().patience_us([node]);
        usual.map_or(SLOW, |us| Duration::from_micros(us).clamp(HEDGE_DELAY_MIN, SLOW))
    }

    pub(super) fn silent_since(&self, node: NodeId) -> Option<Instant> {
        self.silent.borrow().get(&node).copied()
    }

    /// A reply was due at `since`. The silence ends when a request to the node does, be it by its deadline.
    pub(super) fn record_silence(&self, node: NodeId, since: Instant) {
        self.silent.borrow_mut().entry(node).or_insert(since);
    }

    pub(super) fn end_silence(&self, node: NodeId) {
        self.silent.borrow_mut().remove(&node);
    }

    /// Forgets former members.
    pub(super) fn retain(&self, members: &BTreeSet<NodeId>) {
        self.reads.borrow_mut().retain(members);
        self.writes.borrow_mut().retain(members);
    }
}

/// Equal owners keep the order of their placement.
fn sorted<'a, K: Ord + Copy>(
    owners: impl Iterator<Item = &'a Owner>,
    mut key: impl FnMut(&Owner) -> K,
) -> Nodes {
    let mut keyed: SmallVec<[(K, &Owner); 6]> = owners.map(|owner| (key(owner), owner)).collect();
    keyed.sort_by_key(|(key, _)| *key);
    keyed.iter().map(|(_, owner)| owner.node).collect()
}
