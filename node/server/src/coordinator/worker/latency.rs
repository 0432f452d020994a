//! The peer latencies that a worker has observed. They decide which replicas it prefers and when it
//! hedges (`kvasir_core::quorum::hedging`).

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{HedgeBudget, ReplicaLatencies};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::placement::{Nodes, Owner, Placement};
use super::silence::SilentPeers;

/// After this long without a response, a peer counts as slow regardless of its usual latency.
pub(crate) const SLOW: Duration = Duration::from_millis(150);
/// Hedging earlier costs more than it saves.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(2);
/// A coordinator that is 2^3 = 8 times slower than another is avoided.
const SLOW_COORDINATOR_LOG2: u32 = 3;
/// Bounds the timeouts that are derived from a round trip.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(400);

pub struct Latencies {
    reads: RefCell<ReplicaLatencies>,
    /// Latencies of replicated and forwarded writes.
    writes: RefCell<ReplicaLatencies>,
    /// The durations of the last two frames that each peer responded to.
    round_trips: RefCell<BTreeMap<NodeId, [Duration; 2]>>,
    pub(crate) hedges: RefCell<HedgeBudget>,
    pub(crate) silent: Arc<SilentPeers>,
    started: Instant,
}

impl Latencies {
    pub fn new(silent: Arc<SilentPeers>) -> Self {
        let (reads, writes, round_trips, hedges) = Default::default();
        Self { reads, writes, round_trips, hedges, silent, started: Instant::now() }
    }

    fn millis(&self, now: Instant) -> u64 {
        (now - self.started).as_millis() as u64
    }

    /// Records how long a read took, or has been waiting.
    pub(crate) fn record_read(&self, node: NodeId, elapsed: Duration) {
        let now_ms = self.millis(Instant::now());
        self.reads.borrow_mut().record(node, elapsed.as_micros() as u64, now_ms);
        // Let reads age out old write latencies, since an avoided coordinator gets no new writes.
        self.writes.borrow_mut().expire(node, now_ms);
    }

    /// Records how long a write took, or has been waiting.
    pub(crate) fn record_write(&self, node: NodeId, elapsed: Duration) {
        self.writes.borrow_mut().record(
            node,
            elapsed.as_micros() as u64,
            self.millis(Instant::now()),
        );
    }

    pub(crate) fn record_round_trip(&self, node: NodeId, elapsed: Duration) {
        let mut all = self.round_trips.borrow_mut();
        let recent = all.entry(node).or_insert([elapsed; 2]);
        *recent = [recent[1], elapsed];
    }

    /// Estimates the round trip to a peer, or zero if unknown. Unlike the other latencies, it does
    /// not grow while the peer is frozen, or after a single slow request.
    pub(crate) fn round_trip(&self, node: NodeId) -> Duration {
        let [older, newer] = self.round_trips.borrow().get(&node).copied().unwrap_or_default();
        older.min(newer).min(ROUND_TRIP_MAX)
    }

    /// Returns the owners in the order in which to read them. A moving or new replica comes last,
    /// because reading it forces a read repair.
    pub(crate) fn readers(&self, placement: &Placement, now: Instant) -> Nodes {
        let (now_ms, mut reads) = (self.millis(now), self.reads.borrow_mut());
        sorted(placement.readers(), |owner| {
            let speed = match owner.node == placement.view.me {
                true => 0,
                false => 1 + u64::from(reads.latency_class(owner.node, now_ms)),
            };
            let needs_repair = owner.moving || !owner.coordinates;
            let is_silent = self.silent.contains(owner.node);
            // One integer compares much faster than a tuple.
            let flags = [needs_repair.into(), owner.remote.into(), owner.health, is_silent.into()];
            u64::from(u32::from_be_bytes(flags)) << 32 | speed
        })
    }

    /// Orders owners as relays for their data center. Readers come first, as only they store hints.
    pub(crate) fn relays<'a>(&self, owners: impl Iterator<Item = &'a Owner>) -> Nodes {
        let (now_ms, mut reads) = (self.millis(Instant::now()), self.reads.borrow_mut());
        sorted(owners, |owner| {
            (
                !owner.coordinates,
                self.silent.contains(owner.node),
                reads.latency_class(owner.node, now_ms),
            )
        })
    }

    /// The order in which to try owners as the coordinator. A write cannot be hedged, so a slow
    /// node is avoided until other traffic shows that it has recovered.
    pub(crate) fn coordinators(&self, placement: &Placement) -> Nodes {
        let (reads, writes) = (self.reads.borrow(), self.writes.borrow());
        let class = |owner: &Owner| {
            reads.last_latency_class(owner.node).max(writes.last_latency_class(owner.node))
        };
        let others = || {
            placement.readers().filter(|owner| owner.coordinates && owner.node != placement.view.me)
        };
        let slow = others().filter(|owner| owner.health == 0).map(class).min().unwrap_or(0)
            + SLOW_COORDINATOR_LOG2;
        sorted(others(), |owner| {
            // An owner that is merely waiting for a frozen one has been silent for less time.
            let silence = self.silent.since(owner.node).map(Reverse);
            (silence, owner.remote, owner.health, owner.moving, class(owner) >= slow)
        })
    }

    /// How long to wait for a read from this node before hedging.
    pub(crate) fn hedge_delay(&self, node: NodeId) -> Duration {
        let usual = self.reads.borrow().hedge_delay_us([node]);
        usual.map_or(SLOW, |us| Duration::from_micros(us).clamp(HEDGE_DELAY_MIN, SLOW))
    }

    /// Forgets former members.
    pub(crate) fn retain(&self, members: &BTreeSet<NodeId>) {
        self.reads.borrow_mut().retain(members);
        self.writes.borrow_mut().retain(members);
        self.round_trips.borrow_mut().retain(|node, _| members.contains(node));
    }
}

/// Sorts stably, so that equal owners keep their placement order.
fn sorted<'a, K: Ord + Copy>(
    owners: impl Iterator<Item = &'a Owner>,
    mut key: impl FnMut(&Owner) -> K,
) -> Nodes {
    let mut keyed: SmallVec<(K, &Owner), 6> = owners.map(|owner| (key(owner), owner)).collect();
    keyed.sort_by_key(|(key, _)| *key);
    keyed.iter().map(|(_, owner)| owner.node).collect()
}
