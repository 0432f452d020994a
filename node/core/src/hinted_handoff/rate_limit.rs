//! The receiver's rate limit for hinted handoff: a token bucket of bytes, shared by all senders.
//! Each response tells the sender how long to pause.

/// The longest pause requested. A sender that returns too early gets another pause.
const PAUSE_MAX_MS: u64 = 2_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ByteRateLimiter {
    bytes_per_s: u64,
    /// Bytes consumed beyond the budget, times 1,000.
    debt: u64,
    since_ms: u64,
}

impl ByteRateLimiter {
    /// A rate of 0 counts as 1.
    pub fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s: bytes_per_s.max(1), debt: 0, since_ms: 0 }
    }

    pub fn set_rate(&mut self, bytes_per_s: u64) {
        self.bytes_per_s = bytes_per_s.max(1);
    }

    /// Records `bytes` received at monotonic time `now_ms`. Returns the sender's pause in ms.
    pub fn consume(&mut self, now_ms: u64, bytes: u64) -> u64 {
        let paid = now_ms.saturating_sub(self.since_ms).saturating_mul(self.bytes_per_s);
        self.since_ms = self.since_ms.max(now_ms);
        self.debt = self.debt.saturating_sub(paid).saturating_add(bytes.saturating_mul(1_000));
        (self.debt / self.bytes_per_s).min(PAUSE_MAX_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// A sender that honours its pauses exceeds the budget by at most one chunk.
        #[test]
        fn rate_limit_holds_when_sender_honours_pauses(
            bytes_per_s in 1_000_u64..1_000_000,
            chunks in prop::collection::vec(1_u64..2_000, 1..200),
        ) {
            let mut limiter = ByteRateLimiter::new(bytes_per_s);
            let (mut now, mut sent) = (0, 0);
            for bytes in &chunks {
                let pause = limiter.consume(now, *bytes);
                sent += bytes;
                now += pause;
                prop_assert!(pause <= PAUSE_MAX_MS);
                // Pauses are rounded down to whole milliseconds.
                prop_assert!(sent * 1_000 <= (now + 1) * bytes_per_s + bytes * 1_000);
            }
        }
    }

    #[test]
    fn rate_limit_debt_decays_over_time() {
        let mut limiter = ByteRateLimiter::new(1_000);
        assert_eq!(limiter.consume(0, 500), 500);
        assert_eq!(limiter.consume(500, 100), 100);
        assert_eq!(limiter.consume(10_000, 1), 1);
        assert_eq!(limiter.consume(10_000, 1_000_000), PAUSE_MAX_MS);
        assert_eq!(ByteRateLimiter::new(0).consume(0, 1), 1_000);
    }
}
