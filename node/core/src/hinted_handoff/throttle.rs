//! Throttles data movement in favour of clients: a [`ByteRateLimiter`] whose rate falls when client
//! latency rises above its baseline, and recovers afterwards.
//!
//! Latency is evaluated in one-second windows that contain enough requests. The baseline is the
//! lowest mean of about the last minute, so an inherently slow workload is not mistaken for
//! interference. The rate is halved or raised by an eighth of the maximum: additive increase and
//! multiplicative decrease, driven by delay as in LEDBAT (RFC 6817). It never falls below an
//! eighth, so a move completes under any load.

use std::collections::VecDeque;

use super::rate_limit::ByteRateLimiter;

const WINDOW_MS: u64 = 1_000;
/// The minimum number of requests for a window to be evaluated.
const MIN_REQUESTS: u64 = 8;
/// After this long with too few requests, the full rate is restored.
const IDLE_MS: u64 = 5_000;
const WINDOWS: usize = 64;
/// Latencies below this are treated as equal.
const FLOOR_US: u64 = 1_000;
/// The maximum rate divided by this is both the minimum rate and the increment.
const RATE_STEPS: u64 = 8;

/// The throttle of one node, in one direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdaptiveThrottle {
    limiter: ByteRateLimiter,
    max_rate: u64,
    rate: u64,
    since_ms: u64,
    requests: u64,
    total_latency_us: u64,
    means_us: VecDeque<u64>,
}

impl AdaptiveThrottle {
    /// Starts at the maximum rate, `bytes_per_s`. A rate of 0 counts as 1.
    pub fn new(bytes_per_s: u64) -> Self {
        let max_rate = bytes_per_s.max(1);
        Self {
            limiter: ByteRateLimiter::new(max_rate),
            max_rate,
            rate: max_rate,
            since_ms: 0,
            requests: 0,
            total_latency_us: 0,
            means_us: VecDeque::new(),
        }
    }

    pub fn rate(&self) -> u64 {
        self.rate
    }

    /// Adjusts the rate from the cumulative count and latency of client requests. `now_ms` is on a
    /// monotonic clock.
    pub fn record_latency(&mut self, now_ms: u64, requests: u64, total_latency_us: u64) {
        let age = now_ms.saturating_sub(self.since_ms);
        let count = requests.saturating_sub(self.requests);
        if age < WINDOW_MS || (count < MIN_REQUESTS && age < IDLE_MS) {
            return;
        }
        let latency_us = total_latency_us.saturating_sub(self.total_latency_us);
        (self.since_ms, self.requests, self.total_latency_us) =
            (now_ms, requests, total_latency_us);
        if age > 2 * IDLE_MS {
            // This is only called while data moves. After a long gap, the mean is too old to use.
            return;
        }
        self.rate =
            if count < MIN_REQUESTS { self.max_rate } else { self.next_rate(latency_us / count) };
        self.limiter.set_rate(self.rate);
    }

    fn next_rate(&mut self, mean_us: u64) -> u64 {
        if self.means_us.len() == WINDOWS {
            self.means_us.pop_front();
        }
        self.means_us.push_back(mean_us);
        let baseline = self.means_us.iter().copied().min().unwrap_or(mean_us).max(FLOOR_US);
        let step = (self.max_rate / RATE_STEPS).max(1);
        if mean_us > baseline * 2 {
            (self.rate / 2).max(step)
        } else if mean_us * 2 <= baseline * 3 {
            (self.rate + step).min(self.max_rate)
        } else {
            self.rate
        }
    }

    /// Records `bytes` transferred. Returns the pause before the next transfer, in ms.
    pub fn consume(&mut self, now_ms: u64, bytes: u64) -> u64 {
        self.limiter.consume(now_ms, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// For each entry of `means_us`, simulates one second in which 20 requests have that mean
    /// latency. Returns the rate after each second.
    fn rates(throttle: &mut AdaptiveThrottle, from_s: u64, means_us: &[u64]) -> Vec<u64> {
        let mut rates = Vec::new();
        for (second, mean) in (from_s + 1..).zip(means_us) {
            let (requests, latency_us) =
                (throttle.requests + 20, throttle.total_latency_us + 20 * mean);
            throttle.record_latency(second * 1_000, requests, latency_us);
            rates.push(throttle.rate());
        }
        rates
    }

    #[test]
    fn throttle_backs_off_on_client_latency_and_recovers() {
        let mut throttle = AdaptiveThrottle::new(8_000);
        assert_eq!(
            rates(&mut throttle, 0, &[2_000, 2_500, 5_000, 9_000]),
            [8_000, 8_000, 4_000, 2_000]
        );
        assert_eq!(
            rates(&mut throttle, 4, &[9_000, 9_000]),
            [1_000, 1_000],
            "the rate never falls below an eighth"
        );
        assert_eq!(rates(&mut throttle, 6, &[3_500, 3_000, 2_000]), [1_000, 2_000, 3_000]);
        // The clients go idle.
        let (requests, latency_us) = (throttle.requests + 3, throttle.total_latency_us);
        throttle.record_latency(10_000, requests, latency_us);
        assert_eq!(throttle.rate(), 3_000, "too few requests to evaluate");
        throttle.record_latency(14_000, requests, latency_us);
        assert_eq!(throttle.rate(), 8_000);
    }

    #[test]
    fn throttle_ignores_low_or_constant_latency() {
        let mut throttle = AdaptiveThrottle::new(8_000);
        assert_eq!(rates(&mut throttle, 0, &[100, 900, 1_900]), [8_000; 3]);
        let mut throttle = AdaptiveThrottle::new(8_000);
        assert_eq!(rates(&mut throttle, 0, &[400_000; 20]), [8_000; 20]);
    }

    proptest! {
        #[test]
        fn throttle_rate_stays_between_eighth_and_maximum(
            max_rate in 8_u64..1_000_000,
            means in prop::collection::vec(0_u64..1_000_000, 1..200),
        ) {
            let mut throttle = AdaptiveThrottle::new(max_rate);
            for rate in rates(&mut throttle, 0, &means) {
                prop_assert!((max_rate / RATE_STEPS..=max_rate).contains(&rate));
            }
            let pause = throttle.consume(means.len() as u64 * 1_000, max_rate);
            prop_assert!(pause <= 2_000);
        }
    }
}
