//! Client requests of the last hour, second by second, for `GET /v1/activity`.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use kvasir_admin_api::activity::{Interval, POINTS, STEP_MAX_SECONDS};

use super::stats::{LATENCY_BOUNDS_US, Operation, Protocol, RequestStats};

const SECONDS: usize = POINTS * STEP_MAX_SECONDS as usize;
/// The layout of a sample: request count, error count, then the latency histogram.
const COUNTERS: usize = 2 + LATENCY_BOUNDS_US.len() + 1;

/// Per-second request counters. At most about 250 kB, regardless of the request rate.
#[derive(Debug, Default)]
pub struct History {
    /// The counters at the last sample.
    totals: [u64; COUNTERS],
    /// The counters' increase in each second, newest first.
    seconds: VecDeque<[u32; COUNTERS]>,
    /// Free space on the volume at the last sample. Stored here so that workers can read it.
    pub free_bytes: Option<u64>,
}

impl History {
    /// Records the requests of the second that has just ended.
    pub fn sample(&mut self, stats: &RequestStats) {
        let totals = totals(stats);
        let increase =
            |index: usize| u32::try_from(totals[index] - self.totals[index]).unwrap_or(u32::MAX);
        let second = std::array::from_fn(increase);
        self.seconds.truncate(SECONDS - 1);
        self.seconds.push_front(second);
        self.totals = totals;
    }

    /// Returns the latest intervals of `step_seconds` each, newest first. The oldest may begin
    /// before startup.
    pub fn intervals(&self, step_seconds: u32) -> Vec<Interval> {
        let step = step_seconds.clamp(1, STEP_MAX_SECONDS) as usize;
        let interval = |start: usize| {
            let mut sums = [0; COUNTERS];
            for second in self.seconds.range(start..self.seconds.len().min(start + step)) {
                sums.iter_mut().zip(second).for_each(|(sum, count)| *sum += u64::from(*count));
            }
            let [requests, errors, latency @ ..] = sums;
            let used = latency.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
            Interval { requests, errors, latency: latency[..used].to_vec() }
        };
        (0..self.seconds.len()).step_by(step).take(POINTS).map(interval).collect()
    }
}

fn totals(stats: &RequestStats) -> [u64; COUNTERS] {
    let mut totals = [0; COUNTERS];
    let [requests, errors, latency @ ..] = &mut totals;
    for protocol in [Protocol::Http, Protocol::Redis] {
        for operation in Operation::ALL {
            let counts = stats.get(protocol, operation);
            let by_class = counts.by_class.each_ref().map(|count| count.load(Relaxed));
            *requests += by_class.iter().sum::<u64>();
            *errors += by_class[4];
            // List and batch latency depends on the request's size, not the cluster's health.
            if matches!(operation, Operation::Get | Operation::Put | Operation::Delete) {
                let buckets = latency.iter_mut().zip(&counts.latency);
                buckets.for_each(|(sum, count)| *sum += count.load(Relaxed));
            }
        }
    }
    totals
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::edge::stats::Counts;

    fn record_request(stats: &RequestStats, protocol: Protocol, operation: Operation, status: u16) {
        let mut counts = Counts::default();
        counts.add(status);
        stats.get(protocol, operation).record(&counts, Duration::from_micros(300));
    }

    #[test]
    fn intervals_count_back_from_now() {
        let (stats, mut history) = (RequestStats::default(), History::default());
        record_request(&stats, Protocol::Http, Operation::List, 404);
        history.sample(&stats);
        record_request(&stats, Protocol::Http, Operation::Get, 200);
        history.sample(&stats);
        record_request(&stats, Protocol::Redis, Operation::Put, 503);
        history.sample(&stats);
        let newest = Interval { requests: 2, errors: 1, latency: vec![0, 2] };
        let oldest = Interval { requests: 1, errors: 0, latency: vec![] };
        assert_eq!(history.intervals(2), [newest, oldest]);
    }

    #[test]
    fn history_keeps_only_one_hour() {
        let (stats, mut history) = (RequestStats::default(), History::default());
        for _ in 0..2 * SECONDS {
            record_request(&stats, Protocol::Http, Operation::Get, 200);
            history.sample(&stats);
        }
        assert_eq!(history.seconds.len(), 3_600);
        let requests = history.intervals(u32::MAX).into_iter().map(|interval| interval.requests);
        assert_eq!(Vec::from_iter(requests), [60; 60]);
        assert_eq!(history.intervals(0).len(), 60);
    }
}
