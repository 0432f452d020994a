//! Selects the peer for the next anti-entropy exchange. Peers with replicas in doubt come
//! first, then requested *rounds* (one exchange with each peer, started by an administrator or an
//! operation), then every peer once per interval.
//!
//! An exchange covers all partitions shared with one peer, so equal replicas cost one request per
//! peer. The schedule remembers the last result for each *pair* of a local and a peer's replica, to
//! report the age of the oldest comparison and the number of partitions known to differ.
//!
//! A pair is *in doubt* while one side may lack writes that no hint covers: when it is new, after
//! an outage of the peer or a restart of any member, and after a hint was lost. Only a comparison
//! that began later ends the doubt. Ordinary writes raise none, so it ends under load too.

use super::exchange::{ExchangeStats, PartitionComparison};
use crate::id::NodeId;
use crate::ring::Partition;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A failed exchange is retried after this time, or after the interval if that is shorter.
const RETRY_MS: u64 = 5_000;
/// The first pause before a pair that is still in doubt is compared again. It doubles each time.
const REST_MIN_MS: u64 = 250;
const ROUNDS_MAX: usize = 16;
const HISTORY_MAX: usize = 8;

/// The peers that share partitions with this node, and their liveness.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Neighbours {
    /// The ring has 2^k partitions.
    pub k: u8,
    /// The partitions shared with each peer.
    pub shared: BTreeMap<NodeId, Vec<u32>>,
    /// The peers that are not considered down.
    pub up: BTreeSet<NodeId>,
    /// Identifies the current process of each member, whether it shares partitions or not.
    pub processes: BTreeMap<NodeId, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairScope {
    /// The partitions to compare, or `None` for all.
    pub partitions: Option<BTreeSet<u32>>,
    /// Only keys of this bucket.
    pub bucket: Option<Bytes>,
    /// The operation that requested the round.
    pub operation: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExchangeJob {
    pub peer: NodeId,
    /// The ring has 2^k partitions.
    pub k: u8,
    pub partitions: Vec<u32>,
    /// Only keys of this bucket.
    pub bucket: Option<Bytes>,
    pub cause: ExchangeCause,
}

/// The reason for an exchange, from most to least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeCause {
    /// Replicas were in doubt.
    Returned,
    Requested,
    Periodic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeSummary {
    pub peer: NodeId,
    pub cause: ExchangeCause,
    pub partitions: u32,
    /// The number of partitions that ended up equal.
    pub equal: u32,
    /// Keys that changed on either side.
    pub repaired: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairRound {
    pub scope: RepairScope,
    /// Pairs of replicas to compare.
    pub total: u32,
    pub done: u32,
    /// Pairs skipped because the peer was down or did not respond, or a tree was unverified.
    pub skipped: u32,
    /// Keys that changed on either side.
    pub repaired: u64,
    /// Bytes sent and received.
    pub bytes: u64,
    pub finished: bool,
    waiting: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScheduleMetrics {
    /// Partitions known to differ on some peer.
    pub differing: u64,
    /// Pairs of replicas that were never compared.
    pub never_compared: u64,
    /// The age of the oldest comparison. A pair that was never compared counts from its creation.
    pub oldest_ms: u64,
    /// Peers that have priority because replicas are in doubt.
    pub urgent: u64,
}

/// A peer with replicas in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UrgentPeer {
    pub node: NodeId,
    /// The number of partitions in doubt.
    pub partitions: u32,
    /// Whether it is known to have missed writes that no hint covers.
    pub missed_writes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doubt {
    None,
    Raised,
    /// A comparison has begun since it was last raised.
    Comparing,
}

#[derive(Clone, Copy, Debug)]
struct ReplicaPair {
    since_ms: u64,
    compared_ms: Option<u64>,
    differs: bool,
    doubt: Doubt,
}

#[derive(Debug, Default)]
struct PeerState {
    pairs: BTreeMap<u32, ReplicaPair>,
    up: bool,
    tried_ms: Option<u64>,
    failed: bool,
    missed_writes: bool,
    /// The least time between urgent exchanges, so that an overload does not repeat them nonstop.
    rest_ms: u64,
}

#[derive(Debug)]
pub struct ExchangeSchedule {
    interval_ms: u64,
    processes: BTreeMap<NodeId, u64>,
    k: u8,
    peers: BTreeMap<NodeId, PeerState>,
    round: Option<RepairRound>,
    queue: VecDeque<RepairScope>,
    history: VecDeque<ExchangeSummary>,
    paused: bool,
}

impl ExchangeSchedule {
    /// Visits each peer once per `interval_ms`.
    pub fn new(interval_ms: u64) -> Self {
        Self {
            interval_ms,
            processes: BTreeMap::new(),
            k: 0,
            peers: BTreeMap::new(),
            round: None,
            queue: VecDeque::new(),
            history: VecDeque::new(),
            paused: false,
        }
    }

    pub fn update(&mut self, now_ms: u64, neighbours: &Neighbours) {
        if self.k != neighbours.k {
            self.peers.values_mut().for_each(|peer| peer.pairs.clear());
            self.k = neighbours.k;
        }
        self.peers.retain(|node, _| neighbours.shared.contains_key(node));
        for (node, partitions) in &neighbours.shared {
            let peer = self.peers.entry(*node).or_default();
            let shared: BTreeSet<u32> = partitions.iter().copied().collect();
            peer.pairs.retain(|index, _| shared.contains(index));
            for index in shared {
                peer.pairs.entry(index).or_insert(ReplicaPair {
                    since_ms: now_ms,
                    compared_ms: None,
                    differs: false,
                    doubt: Doubt::Raised,
                });
            }
            let was_up = std::mem::replace(&mut peer.up, neighbours.up.contains(node));
            if peer.up && !was_up {
                peer.raise_doubt(0);
            }
        }
        // A process that ended may have left writes of any partition on only some of their owners.
        if self.processes != neighbours.processes {
            self.processes.clone_from(&neighbours.processes);
            self.prioritize_all();
        }
    }

    /// Gives every peer priority, because writes may have been missed without a hint.
    pub fn prioritize_all(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.raise_doubt(0));
    }

    /// Gives priority to a peer that has missed a write for which there is no hint.
    pub fn record_missed_write(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.raise_doubt(if peer.is_urgent() { peer.rest_ms } else { RETRY_MS });
            peer.missed_writes = true;
        }
    }

    pub fn pause(&mut self) {
        self.paused = true;
    }

    pub fn resume(&mut self) {
        self.paused = false;
    }

    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Starts or queues a round. Returns false if the queue is full.
    pub fn request(&mut self, scope: RepairScope) -> bool {
        if self.round.as_ref().is_none_or(|round| round.finished) {
            self.round = Some(self.begin(scope));
            return true;
        }
        let has_capacity = self.queue.len() < ROUNDS_MAX;
        if has_capacity {
            self.queue.push_back(scope);
        }
        has_capacity
    }

    fn begin(&self, scope: RepairScope) -> RepairRound {
        let pairs = |peer: &PeerState| partitions_in_scope(peer, &scope).len() as u32;
        let waiting: BTreeSet<NodeId> =
            self.peers.iter().filter(|(_, p)| pairs(p) > 0).map(|(n, _)| *n).collect();
        let total = self.peers.values().map(pairs).sum();
        RepairRound {
            total,
            finished: waiting.is_empty(),
            waiting,
            scope,
            ..RepairRound::default()
        }
    }

    /// Returns the current or most recent requested round.
    pub fn round(&self) -> Option<&RepairRound> {
        self.round.as_ref()
    }

    /// Returns the exchange to begin now. Record its result before calling this again.
    pub fn next(&mut self, now_ms: u64) -> Option<ExchangeJob> {
        let job = self.select(now_ms)?;
        let pairs = self.peers.get_mut(&job.peer)?.pairs.values_mut();
        for pair in pairs.filter(|pair| pair.doubt == Doubt::Raised) {
            pair.doubt = Doubt::Comparing;
        }
        Some(job)
    }

    fn select(&mut self, now_ms: u64) -> Option<ExchangeJob> {
        if self.paused {
            return None;
        }
        let is_due = |peer: &PeerState| peer.is_urgent() && peer.has_rested(now_ms, peer.rest_ms);
        let urgent = self.peers.iter().filter(|(_, peer)| is_due(peer));
        if let Some((node, peer)) = urgent.min_by_key(|(_, peer)| peer.tried_ms) {
            return Some(self.job(
                *node,
                partitions_in_scope(peer, &RepairScope::default()),
                None,
                ExchangeCause::Returned,
            ));
        }
        if let Some(job) = self.next_of_round() {
            return Some(job);
        }
        let due = self.peers.iter().filter(|(_, peer)| peer.is_due(now_ms, self.interval_ms));
        let (node, peer) = due.min_by_key(|(_, peer)| peer.tried_ms)?;
        Some(self.job(
            *node,
            partitions_in_scope(peer, &RepairScope::default()),
            None,
            ExchangeCause::Periodic,
        ))
    }

    fn job(
        &self,
        peer: NodeId,
        partitions: Vec<u32>,
        bucket: Option<Bytes>,
        cause: ExchangeCause,
    ) -> ExchangeJob {
        ExchangeJob { peer, k: self.k, partitions, bucket, cause }
    }

    fn next_of_round(&mut self) -> Option<ExchangeJob> {
        loop {
            let round = self.round.as_mut().filter(|round| !round.finished)?;
            let up = |node: &&NodeId| self.peers.get(*node).is_some_and(|peer| peer.up);
            if let Some(node) = round.waiting.iter().find(up).copied() {
                let (partitions, bucket) = (
                    partitions_in_scope(&self.peers[&node], &round.scope),
                    round.scope.bucket.clone(),
                );
                return Some(self.job(node, partitions, bucket, ExchangeCause::Requested));
            }
            // The remaining peers are down or no longer share a partition.
            round.waiting.clear();
            round.skipped = round.total.saturating_sub(round.done);
            round.finished = true;
            let next = self.queue.pop_front()?;
            self.round = Some(self.begin(next));
        }
    }

    /// Records the result of an exchange. `completed` is false if it ended early.
    pub fn record_result(
        &mut self,
        now_ms: u64,
        job: &ExchangeJob,
        (compared, completed): (&[(u32, PartitionComparison)], bool),
        (stats, bytes): (ExchangeStats, u64),
    ) {
        let equal =
            compared.iter().filter(|(_, compared)| *compared == PartitionComparison::Equal).count();
        self.history.truncate(HISTORY_MAX - 1);
        self.history.push_front(ExchangeSummary {
            peer: job.peer,
            cause: job.cause,
            partitions: job.partitions.len() as u32,
            equal: equal as u32,
            repaired: stats.repaired,
        });
        let requested = job.cause == ExchangeCause::Requested;
        if let Some(round) = self.round.as_mut().filter(|round| requested && !round.finished) {
            round.waiting.remove(&job.peer);
            round.done += equal as u32;
            round.skipped += (job.partitions.len() - equal.min(job.partitions.len())) as u32;
            round.repaired += stats.repaired;
            round.bytes += bytes;
        }
        let Some(peer) = self.peers.get_mut(&job.peer) else { return };
        peer.tried_ms = Some(now_ms);
        peer.failed = !completed;
        // Repairing one bucket does not prove that the whole partition is equal.
        for (index, compared) in compared.iter().filter(|_| job.bucket.is_none()) {
            let Some(pair) = peer.pairs.get_mut(index).filter(|_| job.k == self.k) else {
                continue;
            };
            match compared {
                PartitionComparison::Equal => {
                    (pair.compared_ms, pair.differs) = (Some(now_ms), false);
                    if pair.doubt == Doubt::Comparing {
                        pair.doubt = Doubt::None;
                    }
                }
                PartitionComparison::Differs => (pair.differs, pair.doubt) = (true, Doubt::Raised),
                PartitionComparison::Unknown => {}
            }
        }
        peer.missed_writes &= peer.is_urgent();
        peer.rest_ms = (peer.rest_ms * 2).clamp(REST_MIN_MS, RETRY_MS);
    }

    /// Returns the recent exchanges, newest first.
    pub fn history(&self) -> impl Iterator<Item = ExchangeSummary> + '_ {
        self.history.iter().copied()
    }

    pub fn urgent_peers(&self) -> impl Iterator<Item = UrgentPeer> + '_ {
        self.peers.iter().filter(|(_, peer)| peer.is_urgent()).map(|(node, peer)| UrgentPeer {
            node: *node,
            partitions: peer.pairs.values().filter(|pair| pair.doubt != Doubt::None).count() as u32,
            missed_writes: peer.missed_writes,
        })
    }

    /// Returns the age of each partition's oldest comparison, or of a pair that was never compared.
    pub fn ages(&self, now_ms: u64) -> BTreeMap<Partition, u64> {
        let mut ages = BTreeMap::new();
        for (index, pair) in self.peers.values().flat_map(|peer| &peer.pairs) {
            let age = now_ms.saturating_sub(pair.compared_ms.unwrap_or(pair.since_ms));
            let oldest = ages.entry(Partition { k: self.k, index: *index }).or_insert(age);
            *oldest = age.max(*oldest);
        }
        ages
    }

    pub fn metrics(&self, now_ms: u64) -> ScheduleMetrics {
        let pairs = || self.peers.values().flat_map(|peer| &peer.pairs);
        let differing: BTreeSet<u32> =
            pairs().filter(|(_, pair)| pair.differs).map(|(index, _)| *index).collect();
        let oldest = pairs().map(|(_, pair)| pair.compared_ms.unwrap_or(pair.since_ms)).min();
        ScheduleMetrics {
            differing: differing.len() as u64,
            never_compared: pairs().filter(|(_, pair)| pair.compared_ms.is_none()).count() as u64,
            oldest_ms: oldest.map_or(0, |at| now_ms.saturating_sub(at)),
            urgent: self.urgent_peers().count() as u64,
        }
    }
}

impl PeerState {
    fn is_urgent(&self) -> bool {
        self.pairs.values().any(|pair| pair.doubt != Doubt::None)
    }

    fn raise_doubt(&mut self, rest_ms: u64) {
        self.pairs.values_mut().for_each(|pair| pair.doubt = Doubt::Raised);
        self.rest_ms = rest_ms;
    }

    fn is_due(&self, now_ms: u64, interval_ms: u64) -> bool {
        self.has_rested(now_ms, if self.failed { RETRY_MS.min(interval_ms) } else { interval_ms })
    }

    fn has_rested(&self, now_ms: u64, pause: u64) -> bool {
        let due = self.tried_ms.is_none_or(|tried| now_ms.saturating_sub(tried) >= pause);
        self.up && due && !self.pairs.is_empty()
    }
}

fn partitions_in_scope(peer: &PeerState, scope: &RepairScope) -> Vec<u32> {
    let selected =
        |index: &u32| scope.partitions.as_ref().is_none_or(|selected| selected.contains(index));
    peer.pairs.keys().copied().filter(selected).collect()
}

#[cfg(test)]
mod tests;
