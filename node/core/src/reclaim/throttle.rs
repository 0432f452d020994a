//! Slows writes while they make garbage faster than reclaim erases it, so that the disk does not
//! fill silently.
//!
//! A backlog that grows is not enough: it also does while a member is down, where slower writes would
//! only cost availability, and whenever the load rises. Reclaim must have been working without a rest.

use std::time::Duration;

const DELAY_MIN: Duration = Duration::from_millis(8);
const DELAY_MAX: Duration = Duration::from_millis(1_024);
/// A smaller backlog is no danger.
const BACKLOG_MIN: u64 = 1_000;

/// See the module.
#[derive(Debug, Clone, Copy, Default)]
pub struct Throttle {
    backlog: u64,
    was_behind: bool,
    delay: Duration,
}

impl Throttle {
    /// Takes the backlog at the end of a period in which every partition could have had a round, and
    /// the share of that period in which reclaim worked. Returns how long writes wait in the next.
    pub fn adjust(&mut self, backlog: u64, busy_percent: u64) -> Duration {
        let is_behind = busy_percent >= 90 && backlog > self.backlog.max(BACKLOG_MIN);
        self.delay = match (self.was_behind, is_behind) {
            // One period may be a burst of expiries, or the first round after an outage.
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
        let mut throttle = Throttle::default();
        let delay = |thousands: &u64| throttle.adjust(1_000 * thousands, busy_percent).as_millis();
        backlogs.iter().map(delay).collect()
    }

    #[test]
    fn throttle_rises_while_a_busy_reclaim_loses_ground_and_then_ends() {
        assert_eq!(delays_ms(100, &[2, 3, 4, 5, 4, 3, 2, 1]), [0, 8, 16, 32, 32, 16, 8, 0]);
        assert_eq!(delays_ms(100, &Vec::from_iter(2..30)).last(), Some(&1_024));
    }

    #[test]
    fn throttle_ignores_a_burst_and_a_reclaim_that_waits() {
        assert_eq!(delays_ms(100, &[900, 600, 700, 300]), [0; 4]);
        assert_eq!(delays_ms(50, &[2, 3, 4, 5]), [0; 4]);
    }
}
