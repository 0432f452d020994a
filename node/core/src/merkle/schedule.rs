//! Selects the peer for the next anti-entropy exchange. Peers that may have missed hints come
//! first, then requested *rounds* (one exchange with each peer, started by an administrator or an
//! operation), then every peer once per interval.
//!
//! An exchange covers all partitions shared with one peer, so equal replicas cost one request per
//! peer. The schedule remembers the last result for each *pair* of a local and a peer's replica, to
//! report the age of the oldest comparison and the number of partitions known to differ.

use super::exchange::{ExchangeStats, PartitionComparison};
use crate::id::NodeId;
use crate::ring::Partition;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A failed exchange is retried after this time, or after the interval if that is shorter.
const RETRY_MS: u64 = 5_000;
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
    /// The cumulative count of hints that this node dropped or let expire.
    pub hints_lost: u64,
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
    /// The peer was down for longer than hints last, or hints were lost in the meantime.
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
    /// Peers that have priority because they may have missed hints.
    pub urgent: u64,
}

#[derive(Clone, Copy, Debug)]
struct ReplicaPair {
    since_ms: u64,
    compared_ms: Option<u64>,
    differs: bool,
}

#[derive(Debug, Default)]
struct PeerState {
    pairs: BTreeMap<u32, ReplicaPair>,
    up: bool,
    tried_ms: Option<u64>,
    failed: bool,
    /// When the peer went down, and `hints_covered` at that time.
    down: Option<(u64, u64)>,
    /// The count of lost hints before the last complete exchange. Hints may be lost before a peer
    /// is seen as down.
    hints_covered: u64,
    urgent: bool,
    /// The least time between urgent exchanges, so that an overload does not repeat them nonstop.
    rest_ms: u64,
}

#[derive(Debug)]
pub struct ExchangeSchedule {
    interval_ms: u64,
    hint_window_ms: u64,
    hints_lost: u64,
    k: u8,
    peers: BTreeMap<NodeId, PeerState>,
    round: Option<RepairRound>,
    queue: VecDeque<RepairScope>,
    history: VecDeque<ExchangeSummary>,
    paused: bool,
}

impl ExchangeSchedule {
    /// Visits each peer once per `interval_ms`. One that was down for `hint_window_ms` has
    /// priority.
    pub fn new(interval_ms: u64, hint_window_ms: u64) -> Self {
        Self {
            interval_ms,
            hint_window_ms,
            hints_lost: 0,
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
        // With no peer down, the lost hints were for a slow one, and it is not known which.
        let is_up = |(node, peer): (_, &PeerState)| peer.up && neighbours.up.contains(node);
        if neighbours.hints_lost > self.hints_lost && self.peers.iter().all(is_up) {
            self.prioritize_all();
        }
        self.hints_lost = neighbours.hints_lost;
        self.peers.retain(|node, _| neighbours.shared.contains_key(node));
        for (node, partitions) in &neighbours.shared {
            let peer = self.peers.entry(*node).or_default();
            let shared: BTreeSet<u32> = partitions.iter().copied().collect();
            peer.pairs.retain(|index, _| shared.contains(index));
            for index in shared {
                let new = ReplicaPair { since_ms: now_ms, compared_ms: None, differs: false };
                peer.pairs.entry(index).or_insert(new);
            }
            peer.up = neighbours.up.contains(node);
            match peer.down {
                None if !peer.up => peer.down = Some((now_ms, peer.hints_covered)),
                Some((since, lost)) if peer.up => {
                    let outlasted_hints = now_ms.saturating_sub(since) >= self.hint_window_ms;
                    peer.urgent |= outlasted_hints || neighbours.hints_lost > lost;
                    (peer.down, peer.rest_ms) = (None, 0);
                }
                _ => {}
            }
        }
    }

    /// Gives every peer priority, because writes may have been missed without a hint.
    pub fn prioritize_all(&mut self) {
        for peer in self.peers.values_mut().filter(|peer| !peer.urgent) {
            (peer.urgent, peer.rest_ms) = (true, RETRY_MS);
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

    pub fn next(&mut self, now_ms: u64) -> Option<ExchangeJob> {
        if self.paused {
            return None;
        }
        let urgent =
            self.peers.iter().find(|(_, peer)| peer.urgent && peer.is_due(now_ms, peer.rest_ms));
        if let Some((node, peer)) = urgent {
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
        if completed && job.bucket.is_none() {
            (peer.urgent, peer.hints_covered) = (false, self.hints_lost);
        }
        // Repairing one bucket does not prove that the whole partition is equal.
        for (index, compared) in compared.iter().filter(|_| job.bucket.is_none()) {
            let Some(pair) = peer.pairs.get_mut(index).filter(|_| job.k == self.k) else {
                continue;
            };
            match compared {
                PartitionComparison::Equal => {
                    (pair.compared_ms, pair.differs) = (Some(now_ms), false)
                }
                PartitionComparison::Differs => pair.differs = true,
                PartitionComparison::Unknown => {}
            }
        }
    }

    /// Returns the recent exchanges, newest first.
    pub fn history(&self) -> impl Iterator<Item = ExchangeSummary> + '_ {
        self.history.iter().copied()
    }

    /// Returns the peers that have priority, each with its number of shared partitions.
    pub fn urgent_peers(&self) -> impl Iterator<Item = (NodeId, u32)> + '_ {
        let urgent = self.peers.iter().filter(|(_, peer)| peer.urgent);
        urgent.map(|(node, peer)| (*node, peer.pairs.len() as u32))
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
            urgent: self.peers.values().filter(|peer| peer.urgent).count() as u64,
        }
    }
}

impl PeerState {
    fn is_due(&self, now_ms: u64, interval_ms: u64) -> bool {
        let pause = match self.failed {
            true if interval_ms == 0 => RETRY_MS,
            true => RETRY_MS.min(interval_ms),
            false => interval_ms,
        };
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
mod tests {
    use super::*;
    use crate::ring::fixtures::node;

    fn neighbours_with(up: &[u8], hints_lost: u64) -> Neighbours {
        let shared = BTreeMap::from([(node(1), vec![0, 1, 2]), (node(2), vec![2, 3])]);
        Neighbours { k: 2, shared, up: up.iter().map(|n| node(*n)).collect(), hints_lost }
    }

    fn finish(
        schedule: &mut ExchangeSchedule,
        now_ms: u64,
        job: &ExchangeJob,
        result: PartitionComparison,
    ) {
        let compared: Vec<_> = job.partitions.iter().map(|index| (*index, result)).collect();
        let (completed, stats) = (
            result != PartitionComparison::Differs,
            ExchangeStats { repaired: 1, ..ExchangeStats::default() },
        );
        schedule.record_result(now_ms, job, (&compared, completed), (stats, 100));
    }

    #[test]
    fn schedule_visits_each_peer_and_retries_failures_early() {
        let mut schedule = ExchangeSchedule::new(60_000, 1_000_000);
        schedule.update(0, &neighbours_with(&[1, 2], 0));
        let first = schedule.next(0).unwrap();
        assert_eq!((first.peer, &first.partitions[..]), (node(1), &[0, 1, 2][..]));
        assert_eq!(schedule.metrics(7).never_compared, 5);
        finish(&mut schedule, 0, &first, PartitionComparison::Equal);
        let second = schedule.next(1).unwrap();
        assert_eq!(second.peer, node(2));
        finish(&mut schedule, 1, &second, PartitionComparison::Differs);
        assert_eq!(schedule.metrics(1).differing, 2);
        assert_eq!(schedule.next(2), None);
        assert_eq!(
            schedule.next(5_001).map(|job| job.peer),
            Some(node(2)),
            "a failed exchange is retried early"
        );
        finish(&mut schedule, 5_001, &second, PartitionComparison::Equal);
        assert_eq!(
            schedule.metrics(8_000),
            ScheduleMetrics { oldest_ms: 8_000, ..ScheduleMetrics::default() }
        );
        let ages: Vec<(u32, u64)> =
            schedule.ages(8_000).into_iter().map(|(p, age)| (p.index, age)).collect();
        assert_eq!(ages, [(0, 8_000), (1, 8_000), (2, 8_000), (3, 2_999)]);
        assert_eq!(schedule.next(60_000).map(|job| job.peer), Some(node(1)));
        schedule.update(60_000, &neighbours_with(&[2], 0));
        assert_eq!(schedule.next(60_000), None, "down");
        schedule.update(60_000, &Neighbours { k: 3, ..neighbours_with(&[1, 2], 0) });
        assert_eq!(
            schedule.metrics(60_000).never_compared,
            5,
            "a new partition count resets all comparisons"
        );
    }

    #[test]
    fn hints_lost_with_all_peers_up_prioritize_them_after_a_rest() {
        let mut schedule = ExchangeSchedule::new(60_000, 10_000);
        schedule.update(0, &neighbours_with(&[1, 2], 0));
        while let Some(job) = schedule.next(0) {
            finish(&mut schedule, 0, &job, PartitionComparison::Equal);
        }
        schedule.update(100, &neighbours_with(&[1, 2], 1));
        assert_eq!((schedule.urgent_peers().count(), schedule.next(100)), (2, None));
        assert!(schedule.next(RETRY_MS).is_some());
    }

    #[test]
    fn schedule_prioritizes_peer_down_longer_than_hint_window() {
        let mut schedule = ExchangeSchedule::new(60_000, 10_000);
        schedule.update(0, &neighbours_with(&[1, 2], 0));
        for at in [0, 1] {
            let job = schedule.next(at).unwrap();
            finish(&mut schedule, at, &job, PartitionComparison::Equal);
        }
        for (down_ms, lost, urgent) in [(9_999, 0, false), (10_000, 0, true), (5, 1, true)] {
            schedule.update(100, &neighbours_with(&[1], 0));
            schedule.update(100 + down_ms, &neighbours_with(&[1, 2], lost));
            assert_eq!(schedule.metrics(0).urgent, u64::from(urgent), "{down_ms} {lost}");
            let first: Vec<_> = schedule.urgent_peers().collect();
            assert_eq!(first, if urgent { vec![(node(2), 2)] } else { vec![] });
            let job = schedule.next(100 + down_ms);
            assert_eq!(job.as_ref().map(|job| job.peer), urgent.then_some(node(2)));
            if let Some(job) = job {
                assert_eq!(job.partitions, [2, 3], "exactly the shared partitions");
                finish(&mut schedule, 100 + down_ms, &job, PartitionComparison::Equal);
                let past = schedule.history().next().unwrap();
                assert_eq!((past.peer, past.cause), (node(2), ExchangeCause::Returned));
                assert_eq!((past.partitions, past.equal, past.repaired), (2, 2, 1));
            }
        }
        for at in 0..20 {
            let job = schedule.job(node(1), vec![at], None, ExchangeCause::Periodic);
            finish(&mut schedule, 0, &job, PartitionComparison::Equal);
        }
        assert_eq!(schedule.history().count(), HISTORY_MAX);
    }

    #[test]
    fn schedule_prefers_returned_peer_to_requested_round() {
        let mut schedule = ExchangeSchedule::new(60_000, 10_000);
        schedule.update(0, &neighbours_with(&[1], 0));
        assert!(schedule.request(RepairScope::default()));
        schedule.update(20_000, &neighbours_with(&[1, 2], 0));
        let job = schedule.next(20_000).unwrap();
        assert_eq!((job.peer, job.cause), (node(2), ExchangeCause::Returned));
        finish(&mut schedule, 20_000, &job, PartitionComparison::Equal);
        assert_eq!(
            schedule.round().unwrap().done,
            0,
            "an urgent exchange does not count towards the round"
        );
        let job = schedule.next(20_000).unwrap();
        assert_eq!((job.peer, job.cause), (node(1), ExchangeCause::Requested));
    }

    #[test]
    fn requested_round_covers_its_scope_and_finishes() {
        let mut schedule = ExchangeSchedule::new(60_000, 10_000);
        schedule.update(0, &neighbours_with(&[1, 2], 0));
        let scope = RepairScope { partitions: Some([2].into()), ..RepairScope::default() };
        assert!(schedule.request(scope.clone()));
        assert!(schedule.request(RepairScope::default()), "waits");
        let round = schedule.round().unwrap();
        assert_eq!((round.total, round.finished), (2, false));
        let first = schedule.next(0).unwrap();
        assert_eq!((first.peer, &first.partitions[..]), (node(1), &[2][..]));
        finish(&mut schedule, 0, &first, PartitionComparison::Equal);
        schedule.update(1, &neighbours_with(&[1], 0));
        assert_eq!(schedule.next(1).unwrap().partitions, [0, 1, 2], "the next round");
        assert_eq!(schedule.round().unwrap().total, 5);
        schedule.pause();
        assert_eq!(schedule.next(1), None);
        schedule.resume();
        let job = schedule.next(1).unwrap();
        finish(&mut schedule, 1, &job, PartitionComparison::Unknown);
        assert_eq!(schedule.next(1), None);
        let round = schedule.round().unwrap();
        assert_eq!((round.finished, round.done, round.skipped, round.repaired), (true, 0, 5, 1));
        for _ in 0..=ROUNDS_MAX {
            assert!(schedule.request(scope.clone()));
        }
        assert!(!schedule.request(scope), "the queue is full");
    }
}
