//! Tracks hint store usage by kind, to enforce the size limits, and by hash prefix ([`HintRange`]),
//! so that hinted handoff skips empty ranges.
//!
//! The totals match the store once the startup scan has called [`HintUsage::load`]; no entry is
//! accepted before that. No limit is exceeded, because check and update are atomic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvasir_core::hinted_handoff::ByteCap;
use kvasir_core::reclaim::FallbackReport;
use kvasir_storage::TableKey;

use super::error::LocalError;
use super::generation::Generation;

/// One of 65,536 equal ranges of the hash ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HintRange(u16);

impl HintRange {
    pub fn from_key(key: &TableKey) -> Self {
        Self((key.hash() >> 48) as u16)
    }

    /// Returns the first key and the exclusive end, which is `None` for the last range.
    pub fn bounds(self) -> (TableKey, Option<TableKey>) {
        let first = |number: u16| TableKey::first_of(u64::from(number) << 48);
        (first(self.0), self.0.checked_add(1).map(first))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EntryTotals {
    pub entries: u64,
    /// Includes keys and a fixed overhead per entry.
    pub bytes: u64,
}

#[derive(Debug, Default)]
struct UsageState {
    fallbacks: EntryTotals,
    hints: EntryTotals,
    /// Number of entries in each nonempty range.
    ranges: BTreeMap<HintRange, u64>,
    /// Ranges written to since the last [`HintUsage::take_changed`].
    changed: BTreeSet<HintRange>,
    /// Number of fallback replicas per generation.
    by_generation: BTreeMap<u64, u64>,
    /// When fallback replicas of each generation were last held. `None` before the startup scan.
    held_until: Option<FallbackReport>,
}

#[derive(Debug)]
pub struct HintUsage {
    state: Mutex<UsageState>,
    load: AtomicBool,
    load_error: Mutex<Option<String>>,
    fallbacks_cap: ByteCap,
    hints_cap: ByteCap,
    generation: Arc<Generation>,
    /// Fallback replicas refused at the size limit.
    pub fallbacks_refused: AtomicU64,
    /// Hints dropped at the size limit.
    pub hints_overflowed: AtomicU64,
    /// Hints dropped because they were too old.
    pub hints_expired: AtomicU64,
    /// Fallback replicas that every owner stored.
    pub fallbacks_delivered: AtomicU64,
    /// Hints whose owner caught up.
    pub hints_delivered: AtomicU64,
    /// Sibling sets that this node received through hinted handoff.
    pub handoffs_received: AtomicU64,
}

impl HintUsage {
    pub fn new(fallbacks_cap: ByteCap, hints_cap: ByteCap, generation: Arc<Generation>) -> Self {
        Self {
            generation,
            state: Mutex::default(),
            load: AtomicBool::new(false),
            load_error: Mutex::default(),
            fallbacks_cap,
            hints_cap,
            fallbacks_refused: AtomicU64::new(0),
            hints_overflowed: AtomicU64::new(0),
            hints_expired: AtomicU64::new(0),
            fallbacks_delivered: AtomicU64::new(0),
            hints_delivered: AtomicU64::new(0),
            handoffs_received: AtomicU64::new(0),
        }
    }

    fn state(&self) -> MutexGuard<'_, UsageState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_loaded(&self) -> bool {
        self.load.load(Relaxed)
    }

    pub fn set_load_error(&self, error: String) {
        *self.load_error.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
    }

    /// Returns the startup scan's error, until a retry succeeds.
    pub fn load_error(&self) -> Option<String> {
        self.load_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether fallback replicas exist, or may exist because the startup scan failed.
    pub fn may_hold_fallbacks(&self) -> bool {
        self.totals().0.entries > 0 || self.load_error().is_some()
    }

    /// Loads the startup scan's result: each entry's range, generation (`None` for a hint) and
    /// size.
    pub fn load(&self, found: Vec<(HintRange, Option<u64>, u64)>) {
        let mut state = self.state();
        for (range, data_generation, bytes) in found {
            match data_generation {
                Some(data_generation) => {
                    state.fallbacks.add(0, bytes);
                    *state.by_generation.entry(data_generation).or_default() += 1;
                }
                None => state.hints.add(0, bytes),
            }
            state.add_to_range(range, true);
        }
        let generation = self.generation.current();
        state.held_until = Some(FallbackReport::unknown(generation));
        state.update_held_until(generation);
        drop(state);
        *self.load_error.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.load.store(true, Relaxed);
    }

    /// Resets the usage after all entries were dropped. Their generations are unknown, so the
    /// report to reclaim assumes that every generation was held until now.
    pub fn clear(&self) {
        let generation = self.generation.current();
        let mut state = self.state();
        let held_until = state.held_until.map(|_| FallbackReport::unknown(generation));
        *state = UsageState { held_until, ..UsageState::default() };
    }

    /// Returns the totals of fallback replicas and of hints.
    pub fn totals(&self) -> (EntryTotals, EntryTotals) {
        let state = self.state();
        (state.fallbacks, state.hints)
    }

    pub fn nonempty_ranges(&self) -> Vec<HintRange> {
        self.state().ranges.keys().copied().collect()
    }

    pub fn has_entries(&self, range: HintRange) -> bool {
        self.state().ranges.contains_key(&range)
    }

    pub fn take_changed(&self) -> BTreeSet<HintRange> {
        std::mem::take(&mut self.state().changed)
    }

    /// Reports to reclaim which generations of fallback replicas this node holds. Before the
    /// startup scan, the report assumes all of them.
    pub fn fallback_report(&self) -> FallbackReport {
        let mut state = self.state();
        let generation = self.generation.current();
        state.update_held_until(generation);
        state.held_until.unwrap_or_else(|| FallbackReport::assume_all(generation))
    }

    /// Accounts for a fallback replica that grows from `before` bytes (0 if new) to `after`, and
    /// returns its new generation. `old` is its previous generation, and `data_generation` belongs
    /// to the added data (`None` for a local write).
    ///
    /// Fails if the data is too old or the size limit is reached. Checking the generation and
    /// counting the replica are one atomic step, so [`Self::fallback_report`] never misses a
    /// replica.
    pub fn grow_fallback(
        &self,
        range: HintRange,
        (before, after): (u64, u64),
        (old, data_generation): (Option<u64>, Option<u64>),
    ) -> Result<u64, LocalError> {
        let mut state = self.state();
        let own_generation = self.generation.current();
        let data_generation = data_generation.unwrap_or(own_generation);
        if !self.generation.accepts(data_generation) {
            return Err(LocalError::OldGeneration {
                generation: data_generation,
                own: own_generation,
            });
        }
        if !self.fallbacks_cap.allows(state.fallbacks.bytes, before, after) {
            self.fallbacks_refused.fetch_add(1, Relaxed);
            return Err(LocalError::HintStoreFull);
        }
        let data_generation = old.map_or(data_generation, |old| old.min(data_generation));
        state.fallbacks.add(before, after);
        state.add_to_range(range, before == 0);
        *state.by_generation.entry(data_generation).or_default() += 1;
        if let Some(old) = old {
            state.remove_generation(old);
        }
        state.update_held_until(own_generation);
        Ok(data_generation)
    }

    /// Like [`Self::grow_fallback`], for a hint. Returns false at the size limit.
    pub fn grow_hint(&self, range: HintRange, before: u64, after: u64) -> bool {
        let mut state = self.state();
        let accepted = self.hints_cap.allows(state.hints.bytes, before, after);
        if accepted {
            state.hints.add(before, after);
            state.add_to_range(range, before == 0);
        } else {
            self.record_overflow();
        }
        accepted
    }

    pub fn record_overflow(&self) {
        self.hints_overflowed.fetch_add(1, Relaxed);
    }

    pub fn shrink_fallback(&self, range: HintRange, bytes: u64, data_generation: u64) {
        let mut state = self.state();
        let generation = self.generation.current();
        // Record that the replica was held until now, before removing it.
        state.update_held_until(generation);
        state.fallbacks.remove(bytes);
        state.remove_from_range(range);
        state.remove_generation(data_generation);
        state.update_held_until(generation);
    }

    pub fn shrink_hint(&self, range: HintRange, bytes: u64) {
        let mut state = self.state();
        state.hints.remove(bytes);
        state.remove_from_range(range);
    }
}

impl EntryTotals {
    fn add(&mut self, before: u64, after: u64) {
        self.entries += u64::from(before == 0);
        self.bytes = self.bytes.saturating_sub(before) + after;
    }

    fn remove(&mut self, bytes: u64) {
        self.entries = self.entries.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

impl UsageState {
    fn remove_generation(&mut self, data_generation: u64) {
        if let Some(count) = self.by_generation.get_mut(&data_generation) {
            *count -= 1;
            if *count == 0 {
                self.by_generation.remove(&data_generation);
            }
        }
    }

    fn update_held_until(&mut self, generation: u64) {
        let lowest = self.by_generation.keys().next().copied();
        if let Some(held_until) = &mut self.held_until {
            held_until.record(generation, lowest);
        }
    }

    fn add_to_range(&mut self, range: HintRange, is_new: bool) {
        *self.ranges.entry(range).or_default() += u64::from(is_new);
        self.changed.insert(range);
    }

    fn remove_from_range(&mut self, range: HintRange) {
        if let Some(entries) = self.ranges.get_mut(&range) {
            *entries = entries.saturating_sub(1);
            if *entries == 0 {
                self.ranges.remove(&range);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_usage_enforces_limits_and_tracks_generations() {
        let generation: Arc<Generation> = Arc::default();
        generation.advance_to(5);
        let caps = (ByteCap { max_bytes: 100 }, ByteCap { max_bytes: 10 });
        let usage = HintUsage::new(caps.0, caps.1, generation.clone());
        let range = HintRange::from_key(&TableKey::first_of(7 << 48));
        assert!(!usage.is_loaded() && !usage.may_hold_fallbacks());
        usage.set_load_error("a lost range".to_string());
        assert!(usage.may_hold_fallbacks() && usage.load_error().is_some());
        assert!(usage.fallback_report().holds(0), "anything may be there");
        usage.load(vec![(range, Some(3), 60)]);
        assert!(usage.is_loaded() && usage.load_error().is_none());
        let grown = |sizes, generations| usage.grow_fallback(range, sizes, generations).ok();
        assert_eq!(grown((60, 70), (Some(3), Some(5))), Some(3), "within the limit");
        assert_eq!(grown((0, 31), (None, Some(5))), None, "over the limit");
        assert_eq!(grown((0, 30), (None, Some(3))), None, "the generation is too old");
        assert_eq!(grown((0, 30), (None, None)), Some(5));
        assert!(usage.grow_hint(range, 0, 10));
        assert!(!usage.grow_hint(range, 0, 1));
        let counts = (&usage.fallbacks_refused, &usage.hints_overflowed);
        assert_eq!((counts.0.load(Relaxed), counts.1.load(Relaxed)), (1, 1));
        let (fallbacks, hints) = usage.totals();
        assert_eq!(fallbacks, EntryTotals { entries: 2, bytes: 100 });
        assert_eq!(hints, EntryTotals { entries: 1, bytes: 10 });
        assert_eq!(usage.take_changed(), [range].into());
        assert!(usage.fallback_report().holds(3));
        usage.shrink_fallback(range, 70, 3);
        generation.advance_to(6);
        let report = usage.fallback_report();
        assert_eq!((report.holds(4), report.holds(5)), (false, true));
        assert_eq!((report.last_held(4), report.last_held(5)), (5, 6));
        usage.shrink_fallback(range, 30, 5);
        assert_eq!(usage.nonempty_ranges().len(), 1, "the hint is left");
        usage.shrink_hint(range, 10);
        assert_eq!((usage.totals(), usage.nonempty_ranges().len()), Default::default());
        assert_eq!(grown((0, 30), (None, None)), Some(6));
        usage.clear();
        assert_eq!((usage.totals(), usage.nonempty_ranges().len()), Default::default());
        let report = usage.fallback_report();
        assert_eq!(
            (report.holds(6), report.last_held(5)),
            (false, 6),
            "it may have held any generation"
        );
    }

    #[test]
    fn hint_range_change_is_reported_once() {
        let cap = ByteCap { max_bytes: 100 };
        let usage = HintUsage::new(cap, cap, Arc::default());
        let range = HintRange::from_key(&TableKey::first_of(7 << 48));
        usage.load(vec![(range, None, 10)]);
        assert_eq!(usage.take_changed(), [range].into(), "left by an earlier boot");
        assert!(usage.grow_hint(range, 10, 11));
        assert_eq!(usage.take_changed(), [range].into(), "it was written again");
        usage.shrink_hint(range, 11);
        assert!(usage.take_changed().is_empty() && !usage.has_entries(range));
        assert!(usage.grow_hint(range, 0, 10));
        usage.clear();
        assert!(usage.grow_hint(range, 0, 10));
        assert_eq!(usage.take_changed(), [range].into());
    }

    #[test]
    fn hint_ranges_cover_the_ring_without_gaps() {
        let (first, end) = HintRange(3).bounds();
        assert_eq!(end, Some(HintRange(4).bounds().0));
        assert_eq!(HintRange::from_key(&first), HintRange(3));
        assert_eq!(HintRange(u16::MAX).bounds().1, None);
        assert_eq!(HintRange::from_key(&TableKey::first_of(u64::MAX)), HintRange(u16::MAX));
    }
}
