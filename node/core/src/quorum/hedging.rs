//! Hedged reads and latency-aware replica selection.
//!
//! When a replica takes longer than the recent 95th percentile, the read also queries the next one
//! (Dean and Barroso, "The Tail at Scale", CACM 2013). A [`HedgeBudget`] limits the extra load, so
//! hedging does not worsen an overload. Replicas are ordered by *latency class*, their typical
//! latency in powers of two. An unmeasured replica counts as fast. So does one with outdated
//! measurements, for one request per second, which detects a recovery without slowing other
//! requests.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;

/// Buckets of a histogram: powers of the square root of two from [`FLOOR_US`] on, up to about 6 s.
const BUCKETS: usize = 32;
/// Latencies up to this are treated as equal, since choosing among them gains nothing.
const FLOOR_US: u64 = 128;
/// At this many samples all counts are halved, so that old samples decay.
const DECAY_AT: u32 = 256;
const MIN_SAMPLES: u32 = 16;
const STALE_MS: u64 = 10_000;
/// The time between two requests that probe a replica with outdated measurements.
const PROBE_INTERVAL_MS: u64 = 1_000;
/// Latencies below this are in class 0.
const CLASS_US: u64 = 1_000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Histogram {
    counts: [u32; BUCKETS],
    total: u32,
}

impl Histogram {
    fn bucket(took_us: u64) -> usize {
        // Twice the binary logarithm, rounded down, of the ratio to the floor.
        let took_us = took_us.min(FLOOR_US << (BUCKETS / 2));
        let ratio = took_us / FLOOR_US;
        let octave = ratio.max(1).ilog2();
        let half = u32::from(took_us >= (FLOOR_US << octave) * 181 / 128 && ratio > 0);
        ((2 * octave + half) as usize).min(BUCKETS - 1)
    }

    fn upper_us(bucket: usize) -> u64 {
        let next = bucket + 1;
        let octave_us = FLOOR_US << (next / 2);
        if next.is_multiple_of(2) { octave_us } else { octave_us * 181 / 128 }
    }

    fn record(&mut self, took_us: u64) {
        self.counts[Self::bucket(took_us)] += 1;
        self.total += 1;
        if self.total >= DECAY_AT {
            for count in &mut self.counts {
                *count /= 2;
            }
            self.total = self.counts.iter().sum();
        }
    }

    /// Returns the latency below which `permille` of the samples fall, if there are enough samples.
    fn percentile_us(&self, permille: u32) -> Option<u64> {
        if self.total < MIN_SAMPLES {
            return None;
        }
        let rank = (u64::from(self.total) * u64::from(permille)).div_ceil(1_000);
        let mut seen = 0;
        let found = self.counts.iter().position(|count| {
            seen += u64::from(*count);
            seen >= rank
        });
        found.map(Self::upper_us)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ReplicaLatency {
    latencies: Histogram,
    /// Exponential moving average, in which a new sample has a weight of an eighth.
    smoothed_us: u64,
    last_ms: u64,
    probed_ms: Option<u64>,
}

fn latency_class(smoothed_us: u64) -> u32 {
    (smoothed_us / CLASS_US).checked_ilog2().map_or(0, |power| power + 1)
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaLatencies {
    nodes: BTreeMap<NodeId, ReplicaLatency>,
}

impl ReplicaLatencies {
    /// Records the latency of a reply or, as a lower bound, the time spent waiting for one so far.
    pub fn record(&mut self, node: NodeId, took_us: u64, now_ms: u64) {
        let latency = self.nodes.entry(node).or_default();
        let is_recent =
            latency.latencies.total > 0 && now_ms.saturating_sub(latency.last_ms) <= STALE_MS;
        if !is_recent {
            *latency = ReplicaLatency::default();
        }
        latency.latencies.record(took_us);
        latency.smoothed_us = match is_recent {
            true => latency.smoothed_us - latency.smoothed_us / 8 + took_us / 8,
            false => took_us,
        };
        latency.last_ms = now_ms;
    }

    /// Class 0 is up to a millisecond, or unmeasured. A replica with outdated measurements also
    /// gets class 0 once a second, so that a request probes it.
    pub fn latency_class(&mut self, node: NodeId, now_ms: u64) -> u32 {
        let Some(latency) = self.nodes.get_mut(&node) else { return 0 };
        let since = |then: u64| now_ms.saturating_sub(then);
        let probed = latency.probed_ms.is_some_and(|then| since(then) < PROBE_INTERVAL_MS);
        if since(latency.last_ms) > STALE_MS && !probed {
            latency.probed_ms = Some(now_ms);
            return 0;
        }
        latency_class(latency.smoothed_us)
    }

    /// Like [`Self::latency_class`], but never causes a probe. For callers that cannot hedge.
    pub fn last_latency_class(&self, node: NodeId) -> u32 {
        self.nodes.get(&node).map_or(0, |latency| latency_class(latency.smoothed_us))
    }

    /// Returns how long to wait for these replicas before querying another: the highest 95th
    /// percentile among them. `None` if any of them has too few samples.
    pub fn hedge_delay_us(&self, queried: impl IntoIterator<Item = NodeId>) -> Option<u64> {
        let p95 = |node| self.nodes.get(&node)?.latencies.percentile_us(950);
        let all: Option<Vec<u64>> = queried.into_iter().map(p95).collect();
        all?.into_iter().max()
    }

    pub fn expire(&mut self, node: NodeId, now_ms: u64) {
        if self
            .nodes
            .get(&node)
            .is_some_and(|latency| now_ms.saturating_sub(latency.last_ms) > STALE_MS)
        {
            self.nodes.remove(&node);
        }
    }

    pub fn retain(&mut self, members: &BTreeSet<NodeId>) {
        self.nodes.retain(|node, _| members.contains(node));
    }
}

/// Limits hedged requests to a fraction of all requests, plus a small burst.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HedgeBudget {
    /// In thousandths of a request.
    balance: u32,
}

impl HedgeBudget {
    /// In thousandths, so one request in ten may be hedged.
    const EARNED_PER_REQUEST: u32 = 100;
    /// Limits the size of a burst.
    const BALANCE_MAX: u32 = 32_000;

    pub fn earn(&mut self) {
        self.balance = (self.balance + Self::EARNED_PER_REQUEST).min(Self::BALANCE_MAX);
    }

    pub fn try_spend(&mut self) -> bool {
        let remaining = self.balance.checked_sub(1_000);
        self.balance = remaining.unwrap_or(self.balance);
        remaining.is_some()
    }
}

impl Default for HedgeBudget {
    fn default() -> Self {
        Self { balance: Self::BALANCE_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    #[test]
    fn buckets_cover_everything_in_order() {
        let mut last = 0;
        for power in 0..=1_000u32 {
            let took = (1.02_f64).powi(power as i32) as u64;
            let bucket = Histogram::bucket(took);
            assert!(bucket >= last, "{took}");
            assert!(took < Histogram::upper_us(bucket) || bucket == BUCKETS - 1, "{took}");
            last = bucket;
        }
        assert_eq!(last, BUCKETS - 1);
        assert_eq!(Histogram::bucket(0), 0);
        assert_eq!(Histogram::bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn hedge_delay_follows_slowest_queried_replica() {
        let mut latencies = ReplicaLatencies::default();
        for round in 0..100 {
            latencies.record(node(1), 500, round);
            latencies.record(node(2), if round % 10 == 0 { 90_000 } else { 700 }, round);
        }
        let one = latencies.hedge_delay_us([node(1)]).unwrap();
        assert!((500..1_000).contains(&one), "{one}");
        let both = latencies.hedge_delay_us([node(1), node(2)]).unwrap();
        assert!((90_000..180_000).contains(&both), "one in ten of node 2 is slow: {both}");
        assert_eq!(
            latencies.hedge_delay_us([node(1), node(3)]),
            None,
            "nothing is known of node 3"
        );
    }

    #[test]
    fn slow_replica_is_probed_once_measurements_are_stale() {
        let mut latencies = ReplicaLatencies::default();
        for round in 0..50 {
            latencies.record(node(1), 800, round);
            latencies.record(node(2), 100_000, round);
        }
        assert_eq!(latencies.latency_class(node(1), 60), 0);
        assert_eq!(latencies.latency_class(node(2), 60), 7);
        assert_eq!(latencies.latency_class(node(2), 60 + STALE_MS), 0, "a stale replica is probed");
        assert_eq!(
            latencies.last_latency_class(node(2)),
            7,
            "callers that cannot hedge do not probe"
        );
        assert_eq!(latencies.latency_class(node(2), 61 + STALE_MS), 7, "only one request probes");
        assert_eq!(
            latencies.latency_class(node(2), 60 + STALE_MS + PROBE_INTERVAL_MS),
            0,
            "the probe is repeated after the interval"
        );
        latencies.record(node(2), 300, 60 + STALE_MS);
        assert_eq!(
            latencies.latency_class(node(2), 61 + STALE_MS),
            0,
            "the probe's latency replaces the old measurements"
        );
        latencies.record(node(2), 300_000, 62 + STALE_MS);
        assert!(latencies.latency_class(node(2), 63 + STALE_MS) > 4, "one long wait is enough");
        latencies.retain(&BTreeSet::from([node(1)]));
        assert_eq!(latencies.nodes.len(), 1);
    }

    proptest! {
        #[test]
        fn hedge_budget_allows_tenth_of_requests_plus_burst(
            steps in prop::collection::vec(any::<bool>(), 0..2_000),
        ) {
            let (mut budget, mut requests, mut hedged) = (HedgeBudget::default(), 0, 0);
            for wants_hedge in steps {
                budget.earn();
                requests += 1;
                hedged += u32::from(wants_hedge && budget.try_spend());
                prop_assert!(hedged <= 32 + requests / 10);
            }
        }

        #[test]
        fn percentile_estimate_is_close_to_exact(mut seen in prop::collection::vec(128_u64..4_000_000, 16..200)) {
            let mut histogram = Histogram::default();
            seen.iter().for_each(|took| histogram.record(*took));
            seen.sort_unstable();
            let exact = seen[(seen.len() * 950).div_ceil(1_000) - 1];
            let estimate = histogram.percentile_us(950).unwrap();
            prop_assert!(estimate > exact && estimate <= exact * 3 / 2 + 1, "{estimate} for {exact}");
        }
    }
}
