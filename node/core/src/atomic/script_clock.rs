//! The time that the scripts on one key read. It increases strictly, because rate limiters name
//! their entries by it. The fencing numbers of atomic puts are readings of the same clock.

use std::cell::Cell;

use crate::version::hybrid_clock::AHEAD_MAX_MS;

/// A key's clock during one round, in Unix microseconds.
#[derive(Debug)]
pub struct ScriptClock {
    next_us: Cell<u64>,
    /// The reading that later rounds must exceed.
    pub(super) last_us: Cell<Option<u64>>,
}

impl ScriptClock {
    /// A `last_us` that is far ahead came from a wrong clock. Following it would stop the time.
    pub(super) fn new(last_us: Option<u64>, now_us: u64) -> Self {
        let plausible = last_us.filter(|last| last.saturating_sub(now_us) / 1_000 <= AHEAD_MAX_MS);
        let next_us = plausible.map_or(now_us, |last| now_us.max(last.saturating_add(1)));
        Self { next_us: next_us.into(), last_us: last_us.into() }
    }

    /// Returns the time for one script. If that may not write, its reading is not stored either.
    pub fn read(&self, may_write: bool) -> u64 {
        let time_us = self.next_us.replace(self.next_us.get().saturating_add(1));
        if may_write {
            self.last_us.set(Some(time_us));
        }
        time_us
    }

    /// Returns a fencing number above `floor_us`. Unlike the time, it follows a reading that is far
    /// ahead.
    pub fn next_fence(&self, floor_us: u64) -> u64 {
        let after_last = self.last_us.get().unwrap_or(0).max(floor_us).saturating_add(1);
        let fence = self.read(false).max(after_last);
        self.last_us.set(Some(fence));
        fence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_exceeds_every_earlier_reading() {
        for (last_us, first) in [(None, 50), (Some(50), 51), (Some(1 << 40), (1 << 40) + 1)] {
            let clock = ScriptClock::new(last_us, 50);
            assert_eq!([clock.next_fence(0), clock.next_fence(0)], [first, first + 1]);
            assert_eq!(clock.last_us.get(), Some(first + 1));
            assert_eq!(clock.next_fence(first + 9), first + 10);
        }
    }

    #[test]
    fn clock_continues_after_a_plausible_reading() {
        for (last_us, first_us) in [(None, 50), (Some(7), 50), (Some(50), 51), (Some(1 << 40), 50)]
        {
            let clock = ScriptClock::new(last_us, 50);
            assert_eq!([clock.read(true), clock.read(false)], [first_us, first_us + 1]);
            assert_eq!(clock.last_us.get(), Some(first_us));
        }
    }
}
