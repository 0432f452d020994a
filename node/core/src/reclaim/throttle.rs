//! Slows writes while they create garbage faster than reclaim erases it, so that the disk does not
//! fill silently.
//!
//! A growing backlog alone is not enough. It also grows whenever the load rises, and while a member
//! is down, when slower writes would only cost availability. Reclaim must also have been busy
//! almost all the time.

use std::time::Duration;

const DELAY_MIN: Duration = Duration::from_millis(8);
const DELAY_MAX: Duration = Duration::from_millis(1_024);
/// Smaller backlogs never cause throttling.
const BACKLOG_MIN: u64 = 1_000;

#[derive(Debug, Clone, Copy, Default)]
pub struct WriteThrottle {
    backlog: u64,
    was_behind: bool,
    delay: Duration,
}

impl WriteThrottle {
    /// Returns the write delay for the next period, which must be long enough to scan every
    /// partition. `backlog` is measured at the end of the last period, and `busy_percent` is the
    /// share of it that reclaim spent working.
    pub fn adjust(&mut self, backlog: u64, busy_percent: u64) -> Duration {
        let is_behind = busy_percent >= 90 && backlog > self.backlog.max(BACKLOG_MIN);
        self.delay = match (self.was_behind, is_behind) {
            // Require two periods, as one may be a burst of expiries or the first after an outage.
            (true, true) => (self.delay * 2).clamp(DELAY_MIN, DELAY_MAX),
            (false, false) if self.delay > DELAY_MIN => self.delay / 2,
            (false, false) => Duration::ZERO,
            _ => self.delay,
        };
        (self.backlog, self.was_behind) = (backlog, is_behind);
        self.delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays_ms(busy_percent: u64, backlogs: &[u64]) -> Vec<u128> {
        let mut throttle = WriteThrottle::default();
        let delay = |thousands: &u64| throttle.adjust(1_000 * thousands, busy_percent).as_millis();
        backlogs.iter().map(delay).collect()
    }

    #[test]
    fn throttle_delays_writes_while_busy_reclaim_falls_behind() {
        assert_eq!(delays_ms(100, &[2, 3, 4, 5, 4, 3, 2, 1]), [0, 8, 16, 32, 32, 16, 8, 0]);
        assert_eq!(delays_ms(100, &Vec::from_iter(2..30)).last(), Some(&1_024));
    }

    #[test]
    fn throttle_ignores_bursts_and_idle_reclaim() {
        assert_eq!(delays_ms(100, &[900, 600, 700, 300]), [0; 4]);
        assert_eq!(delays_ms(50, &[2, 3, 4, 5]), [0; 4]);
    }
}
