//! Tracks until which reclaim generation a member held fallback replicas, which could bring back an
//! erased value. A replica's *data generation* is the generation of its contents.
//!
//! Hinted handoff sends a fallback replica under the current generation, so its old data may be in
//! flight until two generations after the member last held it. The report has a fixed size. Where
//! it must approximate, it reports a later generation, which only delays reclaim.

use serde::{Deserialize, Serialize};

/// How many data generations are distinguished. Beyond this, the oldest two are merged.
const STEPS: usize = 4;

/// A replica that was delivered this many generations ago no longer blocks reclaim, since members
/// are never more than one generation apart.
const FORGOTTEN_AFTER: u64 = 8;

/// A step function from a data generation to the last generation in which the member held a
/// fallback replica that old or older. Generation 0 means never.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct FallbackReport {
    /// (data generation, last generation held), both ascending. Unused trailing steps are (0, 0).
    steps: [(u64, u64); STEPS],
    /// The lowest data generation among the current fallback replicas.
    lowest: Option<u64>,
}

impl FallbackReport {
    /// Returns the report after a restart at `generation`, until which any data may have been held.
    pub fn unknown(generation: u64) -> Self {
        let mut steps = [(0, 0); STEPS];
        steps[0] = (0, generation);
        Self { steps, lowest: None }
    }

    /// Returns the report for use before the hint store is read, when any data may still be held.
    pub fn assume_all(generation: u64) -> Self {
        Self { lowest: Some(0), ..Self::unknown(generation) }
    }

    /// Records the lowest data generation held at `generation`, or `None` without fallback
    /// replicas. Call this whenever either changes. `generation` must not decrease.
    pub fn record(&mut self, generation: u64, lowest: Option<u64>) {
        self.lowest = lowest;
        let mut kept: Vec<(u64, u64)> = self.steps().collect();
        kept.retain(|(_, last)| last.saturating_add(FORGOTTEN_AFTER) > generation);
        if let Some(lowest) = lowest {
            kept.retain(|(data_generation, _)| *data_generation < lowest);
            if kept.last().is_none_or(|(_, last)| *last < generation) {
                kept.push((lowest, generation));
            }
        }
        while kept.len() > STEPS {
            // Take the lower data generation and the later last generation, which is conservative.
            kept[1].0 = kept[0].0;
            kept.remove(0);
        }
        self.steps = [(0, 0); STEPS];
        for (slot, step) in self.steps.iter_mut().zip(kept) {
            *slot = step;
        }
    }

    fn steps(&self) -> impl Iterator<Item = (u64, u64)> {
        self.steps.into_iter().filter(|(_, last)| *last > 0)
    }

    /// Returns whether the member holds a fallback replica from `data_generation` or earlier.
    pub fn holds(&self, data_generation: u64) -> bool {
        self.lowest.is_some_and(|lowest| lowest <= data_generation)
    }

    /// Returns the last generation in which the member held a fallback replica from
    /// `data_generation` or earlier. Returns 0 for never, or too long ago to matter.
    pub fn last_held(&self, data_generation: u64) -> u64 {
        self.steps()
            .take_while(|(from, _)| *from <= data_generation)
            .last()
            .map_or(0, |(_, last)| last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn fallback_report_covers_data_generation_and_above() {
        let mut report = FallbackReport::default();
        assert_eq!((report.last_held(9), report.holds(9)), (0, false));
        report.record(5, Some(4));
        report.record(6, Some(4));
        report.record(6, None);
        assert_eq!((report.last_held(3), report.last_held(4), report.last_held(9)), (0, 6, 6));
        assert!(!report.holds(9));
        report.record(7, Some(7));
        assert_eq!((report.last_held(6), report.last_held(7)), (6, 7));
        assert!(report.holds(7) && !report.holds(6));
        assert_eq!(FallbackReport::unknown(3).last_held(0), 3);
        assert!(FallbackReport::assume_all(3).holds(0));
    }

    proptest! {
        /// The report never understates the full history, and is exact for few data generations.
        #[test]
        fn fallback_report_never_understates_last_generation(
            history in prop::collection::vec((0_u64..3, prop::option::of(1_u64..30)), 1..40),
            data_generation in 0_u64..40,
        ) {
            let (mut report, mut generation, mut actual) = (FallbackReport::default(), 1, 0);
            let mut seen = std::collections::BTreeSet::new();
            for (rise, lowest) in history {
                generation += rise.min(1);
                report.record(generation, lowest);
                seen.extend(lowest);
                if lowest.is_some_and(|lowest| lowest <= data_generation) {
                    actual = generation;
                }
                prop_assert_eq!(report.holds(data_generation), lowest.is_some_and(|l| l <= data_generation));
            }
            let reported = report.last_held(data_generation);
            if actual + FORGOTTEN_AFTER > generation {
                prop_assert!(reported >= actual);
            }
            if seen.len() <= STEPS && reported > 0 {
                prop_assert_eq!(reported, actual);
            }
        }
    }
}
