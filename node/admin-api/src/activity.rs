//! `GET /v1/activity`: recent requests of the whole cluster, and each member's storage use and
//! background work.

use serde::{Deserialize, Serialize};

use crate::HandoffLoad;
use kvasir_core::id::NodeId;

/// The maximum number of intervals in a response.
pub const POINTS: usize = 60;
/// Longest interval, so that a response covers at most an hour.
pub const STEP_MAX_SECONDS: u32 = 60;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Activity {
    /// Length of each interval.
    pub step_ms: u64,
    /// Sums over the members in `nodes`, newest first.
    pub points: Vec<ActivityPoint>,
    /// The members that responded.
    pub nodes: Vec<NodeActivity>,
}

/// Client requests that were completed in one interval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ActivityPoint {
    pub requests: u64,
    /// Requests that ended with a 5xx status or its Redis equivalent.
    pub errors: u64,
    /// 99th percentile of the latency of reads, writes and deletes; absent if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p99_ms: Option<f64>,
}

/// One member's storage use and background work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeActivity {
    pub id: NodeId,
    /// The number of keys that the node stores. `None` while it is counting them.
    pub keys: Option<u64>,
    /// SSTables and commit logs.
    pub disk_bytes: u64,
    /// Free space on its volume, once known.
    pub free_bytes: Option<u64>,
    /// Size of its volume, once known.
    pub volume_bytes: Option<u64>,
    /// Absent unless hinted handoff is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handoff: Option<HandoffLoad>,
    pub repair: RepairProgress,
}

/// The fields of [`RepairStatus`](super::RepairStatus) that show progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RepairProgress {
    pub running: bool,
    pub paused: bool,
    pub comparisons_total: u32,
    pub comparisons_done: u32,
    pub differing_partitions: u64,
    /// Absent until every replica was compared once since startup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_complete_ago_ms: Option<u64>,
}

/// Requests of one node in one interval.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interval {
    pub requests: u64,
    pub errors: u64,
    /// A latency histogram. Trailing empty buckets may be omitted.
    pub latency: Vec<u64>,
}

impl Interval {
    pub fn add(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.latency.resize(self.latency.len().max(other.latency.len()), 0);
        for (sum, count) in self.latency.iter_mut().zip(&other.latency) {
            *sum = sum.saturating_add(*count);
        }
    }

    /// Interpolates within a bucket and stops at the last bound, like Prometheus's
    /// `histogram_quantile`.
    fn p99_ms(&self, bounds_us: &[u64]) -> Option<f64> {
        let rank = 0.99 * self.latency.iter().map(|count| *count as f64).sum::<f64>();
        if rank == 0.0 {
            return None;
        }
        let (mut below, mut low) = (0.0, 0.0);
        for (count, high) in self.latency.iter().zip(bounds_us) {
            let (count, high) = (*count as f64, *high as f64);
            if below + count >= rank {
                return Some((low + (high - low) * (rank - below) / count).round() / 1_000.0);
            }
            (below, low) = (below + count, high);
        }
        Some(low / 1_000.0)
    }
}

/// One member's contribution to an [`Activity`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityReport {
    pub node: NodeActivity,
    /// Newest first. Times are relative to the request, so the nodes' clocks need not agree.
    pub intervals: Vec<Interval>,
}

impl Activity {
    /// Adds up the reports. Percentiles cannot be averaged, so the histograms are added first.
    pub fn from_reports(
        step_seconds: u32,
        reports: Vec<ActivityReport>,
        bounds_us: &[u64],
    ) -> Self {
        let longest = reports.iter().map(|report| report.intervals.len()).max().unwrap_or(0);
        let mut sums = vec![Interval::default(); longest.min(POINTS)];
        for report in &reports {
            sums.iter_mut().zip(&report.intervals).for_each(|(sum, interval)| sum.add(interval));
        }
        let point = |sum: &Interval| ActivityPoint {
            requests: sum.requests,
            errors: sum.errors,
            p99_ms: sum.p99_ms(bounds_us),
        };
        let mut nodes = Vec::from_iter(reports.into_iter().map(|report| report.node));
        nodes.sort_by_key(|node| node.id);
        let points = sums.iter().map(point).collect();
        Self { step_ms: u64::from(step_seconds) * 1_000, points, nodes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS_US: [u64; 2] = [1_000, 11_000];

    fn report(number: u8, latencies: &[&[u64]]) -> ActivityReport {
        let node = NodeActivity {
            id: NodeId::from_bytes([number; 16]),
            keys: None,
            disk_bytes: 0,
            free_bytes: None,
            volume_bytes: None,
            handoff: None,
            repair: RepairProgress::default(),
        };
        let interval = |latency: &&[u64]| Interval {
            requests: latency.iter().sum(),
            errors: 1,
            latency: latency.to_vec(),
        };
        ActivityReport { node, intervals: latencies.iter().map(interval).collect() }
    }

    #[test]
    fn p99_is_computed_from_merged_histograms() {
        let reports = vec![report(2, &[&[980], &[], &[0, 0, 5]]), report(1, &[&[0, 20]])];
        let activity = Activity::from_reports(5, reports, &BOUNDS_US);
        let points = activity.points.iter().map(|p| (p.requests, p.errors, p.p99_ms));
        assert_eq!(
            Vec::from_iter(points),
            [(1_000, 2, Some(6.0)), (0, 1, None), (5, 1, Some(11.0))]
        );
        assert_eq!((activity.step_ms, activity.nodes.len()), (5_000, 2));
    }
}
