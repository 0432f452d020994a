//! Hinted handoff schedule: when to scan each hash range of the hint store.
//!
//! A range is scanned when it gets its first entry, when a node goes up or down, and when the
//! cluster document changes. It is scanned after a pause when entries were added or a delivery
//! failed. Otherwise it costs nothing, whatever its size.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::replica::HintRange;

/// The delay before a range is scanned again after a failed delivery or new entries.
pub const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The delay after a scan that delivered nothing, since the owners are down and scanning costs
/// reads. It doubles with each further idle scan, up to eight times this value. An owner that
/// returns triggers a scan immediately.
const IDLE_DELAY: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub struct HandoffSchedule {
    last_scans: BTreeMap<HintRange, LastScan>,
    due_times: BTreeMap<HintRange, Instant>,
    due: BTreeSet<(Instant, HintRange)>,
}

#[derive(Debug, Clone, Copy)]
struct LastScan {
    at: Instant,
    completed: bool,
    /// Consecutive scans that delivered nothing.
    idle_scans: u32,
}

#[derive(Debug, Clone, Copy)]
pub struct ScanOutcome {
    /// Nothing failed, so there is no need to retry soon.
    pub completed: bool,
    /// At least one entry was delivered.
    pub delivered: bool,
    /// The range has no entries left.
    pub empty: bool,
}

impl LastScan {
    fn next_delay(&self) -> Duration {
        match self.idle_scans {
            scans if scans > 0 && self.completed => IDLE_DELAY * (1 << (scans - 1).min(3)),
            _ => RETRY_DELAY,
        }
    }
}

impl HandoffSchedule {
    /// Schedules ranges that have new entries.
    pub fn mark_changed(&mut self, ranges: impl IntoIterator<Item = HintRange>, now: Instant) {
        for range in ranges {
            let due_at = self
                .last_scans
                .get(&range)
                .map_or(now, |last_scan| last_scan.at + last_scan.next_delay());
            self.schedule_at(range, due_at);
        }
    }

    /// Forgets all earlier scans and makes these non-empty ranges due now, because their recipients
    /// may have changed.
    pub fn reset(&mut self, ranges: impl IntoIterator<Item = HintRange>, now: Instant) {
        *self = Self::default();
        ranges.into_iter().for_each(|range| self.schedule_at(range, now));
    }

    pub fn pop_due(&mut self, now: Instant) -> Option<HintRange> {
        let first @ (_, range) = *self.due.first().filter(|(due_at, _)| *due_at <= now)?;
        self.due.remove(&first);
        self.due_times.remove(&range);
        Some(range)
    }

    /// Records the outcome of a scan, and schedules a retry if it failed.
    pub fn record_scan(&mut self, range: HintRange, outcome: ScanOutcome, now: Instant) {
        let previous_idle_scans =
            self.last_scans.remove(&range).map_or(0, |last_scan| last_scan.idle_scans);
        if outcome.empty {
            return;
        }
        let idle_scans = if outcome.delivered { 0 } else { previous_idle_scans.saturating_add(1) };
        let last_scan = LastScan { at: now, completed: outcome.completed, idle_scans };
        self.last_scans.insert(range, last_scan);
        if !outcome.completed {
            self.schedule_at(range, now + last_scan.next_delay());
        }
    }

    /// Schedules a scan of the range, unless an earlier one is scheduled.
    fn schedule_at(&mut self, range: HintRange, due_at: Instant) {
        match self.due_times.get(&range) {
            Some(sooner) if *sooner <= due_at => return,
            Some(later) => _ = self.due.remove(&(*later, range)),
            None => {}
        }
        self.due_times.insert(range, due_at);
        self.due.insert((due_at, range));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_storage::TableKey;

    const IDLE_SCAN: ScanOutcome = ScanOutcome { completed: true, delivered: false, empty: false };

    fn range(number: u64) -> HintRange {
        HintRange::from_key(&TableKey::first_of(number << 48))
    }

    /// Returns how long after `now` the next range is due.
    fn wait(schedule: &HandoffSchedule, now: Instant) -> Option<Duration> {
        schedule.due.first().map(|(due_at, _)| due_at.saturating_duration_since(now))
    }

    #[test]
    fn handoff_scans_a_range_only_after_a_change() {
        let (mut schedule, now) = (HandoffSchedule::default(), Instant::now());
        schedule.mark_changed([range(2), range(1)], now);
        assert_eq!(
            [schedule.pop_due(now), schedule.pop_due(now)],
            [Some(range(1)), Some(range(2))]
        );
        schedule.record_scan(range(1), IDLE_SCAN, now);
        schedule.record_scan(range(2), ScanOutcome { empty: true, ..IDLE_SCAN }, now);
        assert_eq!(wait(&schedule, now), None, "no scan without a change");
        schedule.mark_changed([range(2)], now);
        assert_eq!(
            wait(&schedule, now),
            Some(Duration::ZERO),
            "an emptied range is due immediately"
        );
        schedule.reset([range(1)], now);
        assert_eq!([schedule.pop_due(now), schedule.pop_due(now)], [Some(range(1)), None]);
    }

    #[test]
    fn handoff_backs_off_while_scans_deliver_nothing() {
        let (mut schedule, mut now) = (HandoffSchedule::default(), Instant::now());
        schedule.mark_changed([range(1)], now);
        for times in [1, 2, 4, 8, 8, 8] {
            assert_eq!(schedule.pop_due(now), Some(range(1)));
            schedule.record_scan(range(1), IDLE_SCAN, now);
            schedule.mark_changed([range(1)], now);
            schedule.mark_changed([range(1)], now + RETRY_DELAY);
            assert_eq!(wait(&schedule, now), Some(IDLE_DELAY * times));
            assert_eq!(schedule.pop_due(now + IDLE_DELAY * times - RETRY_DELAY), None);
            now += IDLE_DELAY * times;
        }
        schedule.pop_due(now);
        schedule.record_scan(range(1), ScanOutcome { delivered: true, ..IDLE_SCAN }, now);
        schedule.mark_changed([range(1)], now);
        assert_eq!(wait(&schedule, now), Some(RETRY_DELAY), "a delivery resets the backoff");
    }

    #[test]
    fn handoff_retries_after_a_failed_scan() {
        let (mut schedule, now) = (HandoffSchedule::default(), Instant::now());
        schedule.mark_changed([range(1)], now);
        schedule.pop_due(now);
        schedule.record_scan(range(1), ScanOutcome { completed: false, ..IDLE_SCAN }, now);
        assert_eq!(wait(&schedule, now), Some(RETRY_DELAY));
    }
}
