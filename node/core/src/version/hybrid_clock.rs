//! Hybrid logical clock: timestamps close to the wall clock and never behind one already seen.
//!
//! Causal contexts, not timestamps, decide which write supersedes which. Timestamps order siblings
//! for display and pick the winner in last-write-wins buckets, where a later write must not lose
//! because of a slow clock.
//!
//! A timestamp more than [`AHEAD_MAX_MS`] ahead of the local wall clock does not advance the clock,
//! so one bad clock cannot drag the others along. It is stored unchanged, since replicas must hold
//! equal bytes, and a later write that covers it still wins. A clock set back by more than that
//! restarts from the wall clock.
//!
//! From feature level 10, a node passes its cluster time as the wall clock, and sets a much lower
//! limit. A wrong clock's timestamps would otherwise end TTLs early wherever they arrive.
//!
//! Source: Kulkarni, Demirbas, Madappa, Avva, Leone, "Logical Physical Clocks" (2014), in the
//! usual packing of 48 bits of milliseconds and 16 bits of counter.

use std::fmt;

use serde::{Deserialize, Serialize};

/// 48 bits of Unix milliseconds, then a 16-bit counter that orders events within a millisecond.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

/// How far a timestamp may be ahead of the local wall clock and still advance this clock. One
/// minute is far more than the skew of synchronized clocks.
pub const AHEAD_MAX_MS: u64 = 60_000;

const LOGICAL_BITS: u32 = 16;
const MILLIS_MAX: u64 = (1 << 48) - 1;

impl Timestamp {
    /// The first timestamp of this Unix millisecond. Saturates at 48 bits (year 10889).
    pub const fn from_millis(ms: u64) -> Self {
        let ms = if ms > MILLIS_MAX { MILLIS_MAX } else { ms };
        Self(ms << LOGICAL_BITS)
    }

    /// The last timestamp before this Unix millisecond.
    pub const fn before_millis(ms: u64) -> Self {
        Self(Self::from_millis(ms).0.saturating_sub(1))
    }

    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Unix milliseconds.
    pub const fn millis(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.millis(), self.0 & ((1 << LOGICAL_BITS) - 1))
    }
}

/// Issues increasing timestamps, even if the wall clock stalls or steps back.
#[derive(Debug, Clone)]
pub struct HybridClock {
    last: Timestamp,
    ahead_max_ms: u64,
}

impl Default for HybridClock {
    fn default() -> Self {
        Self::new()
    }
}

impl From<Timestamp> for HybridClock {
    fn from(last: Timestamp) -> Self {
        Self { last, ..Self::new() }
    }
}

impl From<&HybridClock> for Timestamp {
    fn from(clock: &HybridClock) -> Self {
        clock.last
    }
}

impl HybridClock {
    pub const fn new() -> Self {
        Self { last: Timestamp(0), ahead_max_ms: AHEAD_MAX_MS }
    }

    /// Replaces the limit [`AHEAD_MAX_MS`].
    #[must_use]
    pub const fn with_limit(self, ahead_max_ms: u64) -> Self {
        Self { ahead_max_ms, ..self }
    }

    /// Returns a timestamp above all that were issued or observed, and not below `wall_ms` (Unix
    /// milliseconds). Saturates at the maximum. If the wall clock went back by more than
    /// [`AHEAD_MAX_MS`], timestamps go back with it.
    pub fn now(&mut self, wall_ms: u64) -> Timestamp {
        if self.last > self.max_observable(wall_ms) {
            self.last = Timestamp(0);
        }
        let next = self.last.next();
        self.last = next.max(Timestamp::from_millis(wall_ms));
        self.last
    }

    /// Advances the clock to a remote timestamp, so that later ones are above it. Ignores it and
    /// returns false if it is more than [`AHEAD_MAX_MS`] ahead of `wall_ms`.
    pub fn observe(&mut self, timestamp: Timestamp, wall_ms: u64) -> bool {
        let within_limit = timestamp <= self.max_observable(wall_ms);
        if within_limit {
            self.last = self.last.max(timestamp);
        }
        within_limit
    }

    /// Returns how far the last timestamp is ahead of `wall_ms`. Returns 0 beyond [`AHEAD_MAX_MS`],
    /// because the clock will then restart from the wall clock.
    pub fn lead_ms(&self, wall_ms: u64) -> u64 {
        match self.last > self.max_observable(wall_ms) {
            true => 0,
            false => self.last.millis().saturating_sub(wall_ms),
        }
    }

    fn max_observable(&self, wall_ms: u64) -> Timestamp {
        match wall_ms.saturating_add(self.ahead_max_ms + 1) {
            ms if ms > MILLIS_MAX => Timestamp(u64::MAX),
            ms => Timestamp::from_millis(ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_rises_when_wall_time_stalls_or_falls() {
        let mut clock = HybridClock::new();
        let first = clock.now(1_000);
        let second = clock.now(1_000);
        let third = clock.now(10);
        assert!(first < second && second < third);
        assert_eq!(first, Timestamp::from_millis(1_000));
        assert_eq!(third.millis(), 1_000);
        assert_eq!(clock.now(2_000), Timestamp::from_millis(2_000));
    }

    #[test]
    fn clock_stays_above_observed_timestamps() {
        let mut clock = HybridClock::new();
        assert!(clock.observe(Timestamp::from_millis(5_000), 1_000));
        assert!(clock.now(1_000) > Timestamp::from_millis(5_000));
        assert_eq!(clock.lead_ms(1_000), 4_000);
        assert!(clock.observe(Timestamp::from_millis(1), 1_000));
        assert!(clock.now(1_000) > Timestamp::from_millis(5_000));
    }

    #[test]
    fn clock_saturates_at_the_end_of_the_range() {
        let mut clock = HybridClock::new();
        assert!(clock.observe(Timestamp(u64::MAX), MILLIS_MAX));
        assert_eq!(clock.now(MILLIS_MAX), Timestamp(u64::MAX));
        assert_eq!(Timestamp::from_millis(u64::MAX).millis(), MILLIS_MAX);
    }

    #[test]
    fn clock_ignores_timestamps_far_ahead() {
        let (mut clock, wall) = (HybridClock::new(), 1_000_000);
        assert!(
            clock.observe(Timestamp::from_millis(wall + AHEAD_MAX_MS), wall),
            "exactly at the limit"
        );
        let followed = clock.now(wall);
        assert_eq!(followed.millis(), wall + AHEAD_MAX_MS);
        let far = Timestamp::from_millis(wall + 3_600_000);
        assert!(!clock.observe(far, wall));
        assert!(clock.now(wall) > followed && clock.now(wall) < far);
        assert!(clock.observe(far, wall + 3_600_000), "by then it is not ahead any more");
    }

    #[test]
    fn clock_restarts_when_wall_time_is_set_far_back() {
        let mut clock = HybridClock::new();
        let ahead = clock.now(9_000_000);
        assert!(
            clock.now(9_000_000 - AHEAD_MAX_MS) > ahead,
            "timestamps keep rising after a small step back"
        );
        assert_eq!(clock.lead_ms(9_000_000 - AHEAD_MAX_MS), AHEAD_MAX_MS);
        assert_eq!(clock.lead_ms(1_000_000), 0);
        let corrected = clock.now(1_000_000);
        assert_eq!(corrected, Timestamp::from_millis(1_000_000));
        assert!(clock.now(1_000_000) > corrected);
    }

    #[test]
    fn counter_overflow_carries_into_milliseconds() {
        let mut clock = HybridClock::new();
        let mut last = clock.now(7);
        for _ in 0..70_000 {
            let next = clock.now(7);
            assert!(next > last);
            last = next;
        }
        assert_eq!(last.millis(), 8);
    }
}
