//! Detects sustained lag of a worker's event loop.
//!
//! Queue length does not distinguish a burst, which drains, from a standing queue, but waiting time
//! does. A worker is lagging once every sample has exceeded the target for a whole interval, and
//! stops lagging at the first sample within the target. A single pause, however long, does not
//! count, because the next sample is on time. A worker that lagged recently is flagged again at
//! once, which keeps the wait near the target under sustained overload.
//!
//! Source: CoDel (Nichols and Jacobson, "Controlling Queue Delay", ACM Queue 2012; RFC 8289), with
//! rejections instead of drops.

/// How long every sample must exceed the target before the worker is lagging.
const INTERVAL_US: u64 = 100_000;
/// For this long after a worker catches up, a single late sample flags it again.
const RELAPSE_US: u64 = 1_000_000;

/// The lag detector of one worker. Times are microseconds on a monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LagDetector {
    target_us: u64,
    lag_us: u64,
    late_since_us: Option<u64>,
    lagging: bool,
    caught_up_us: Option<u64>,
}

impl LagDetector {
    pub fn new(target_us: u64) -> Self {
        Self { target_us, lag_us: 0, late_since_us: None, lagging: false, caught_up_us: None }
    }

    /// Records a sample: the lowest lag observed since the previous call. Pass 0 when the worker
    /// has no work left.
    pub fn record_lag(&mut self, now_us: u64, lag_us: u64) {
        self.lag_us = lag_us;
        if lag_us <= self.target_us {
            if self.lagging {
                self.caught_up_us = Some(now_us);
            }
            (self.lagging, self.late_since_us) = (false, None);
            return;
        }
        let since = *self.late_since_us.get_or_insert(now_us);
        let recently =
            self.caught_up_us.is_some_and(|then_us| now_us.saturating_sub(then_us) < RELAPSE_US);
        if recently || now_us.saturating_sub(since) >= INTERVAL_US {
            self.lagging = true;
        }
    }

    pub fn is_lagging(&self) -> bool {
        self.lagging
    }

    /// Returns the most recent sample.
    pub fn lag_us(&self) -> u64 {
        self.lag_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const TARGET: u64 = 50_000;

    #[test]
    fn lag_detector_flags_standing_queue_but_not_burst() {
        let mut detector = LagDetector::new(TARGET);
        // Late for 90 ms, then on time.
        for (now, late) in [(0, 60_000), (40_000, 90_000), (90_000, 51_000), (95_000, 50_000)] {
            detector.record_lag(now, late);
            assert!(!detector.is_lagging(), "at {now}");
        }
        detector.record_lag(200_000, 60_000);
        detector.record_lag(299_999, 60_000);
        assert!(!detector.is_lagging());
        detector.record_lag(300_000, 60_000);
        assert!(detector.is_lagging());
        assert_eq!(detector.lag_us(), 60_000);
        detector.record_lag(310_000, 0);
        assert!(!detector.is_lagging(), "one sample within the target is enough");
    }

    #[test]
    fn lag_detector_flags_relapse_immediately() {
        let mut detector = LagDetector::new(TARGET);
        detector.record_lag(0, 60_000);
        detector.record_lag(100_000, 60_000);
        detector.record_lag(200_000, 0);
        detector.record_lag(300_000, 51_000);
        assert!(detector.is_lagging());
        detector.record_lag(400_000, 0);
        detector.record_lag(1_400_000, 60_000);
        assert!(!detector.is_lagging(), "lag more than a second ago does not count");
    }

    #[test]
    fn lag_detector_ignores_single_long_pause() {
        let mut detector = LagDetector::new(TARGET);
        detector.record_lag(0, 0);
        detector.record_lag(60_000_000, 60_000_000);
        assert!(!detector.is_lagging());
        detector.record_lag(60_010_000, 10);
        detector.record_lag(60_020_000, 60_000);
        assert!(!detector.is_lagging(), "an earlier pause does not count");
    }

    proptest! {
        /// A worker is lagging only if all samples were late for an interval, or if it lagged
        /// within the last second.
        #[test]
        fn lag_detector_flags_only_sustained_or_recent_lag(
            samples in prop::collection::vec((1_u64..60_000, 0_u64..100_000), 1..200),
        ) {
            let mut detector = LagDetector::new(TARGET);
            let (mut now, mut late_since, mut last_lagging) = (0, None, None::<u64>);
            for (step, late) in samples {
                now += step;
                detector.record_lag(now, late);
                late_since = if late > TARGET { late_since.or(Some(now)) } else { None };
                let sustained = late_since.is_some_and(|since| now - since >= INTERVAL_US);
                if detector.is_lagging() {
                    prop_assert!(late > TARGET);
                    let recently = last_lagging.is_some_and(|then_us| now - then_us < RELAPSE_US + 60_000);
                    prop_assert!(sustained || recently);
                    last_lagging = Some(now);
                } else {
                    prop_assert!(!sustained);
                }
            }
        }
    }
}
