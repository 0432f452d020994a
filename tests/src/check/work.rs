//! Guards against vacuous runs. A run without any flush, compaction, hinted handoff or repair
//! proves nothing about those mechanisms.

use std::collections::BTreeMap;
use std::fmt;

use super::rules::Violation;

/// Named counts of the work that nodes did, summed over nodes and boots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkCounters(BTreeMap<&'static str, u64>);

impl WorkCounters {
    pub fn from_counts(counts: impl IntoIterator<Item = (&'static str, u64)>) -> Self {
        let mut work = Self::default();
        counts.into_iter().for_each(|(name, count)| *work.0.entry(name).or_default() += count);
        work
    }

    /// Returns a counter's value, or 0 if it does not exist.
    pub fn count(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Adds the counts of another node or boot.
    pub fn add(&mut self, other: &Self) {
        for (name, count) in &other.0 {
            *self.0.entry(name).or_default() += count;
        }
    }

    /// Reports every counter that stayed zero.
    pub fn missing(&self) -> Vec<Violation> {
        let never = self.0.iter().filter(|(_, count)| **count == 0);
        never.map(|(name, _)| Violation::Vacuous(format!("no {name} in the whole run"))).collect()
    }
}

impl fmt::Display for WorkCounters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> =
            self.0.iter().map(|(name, count)| format!("{name} {count}")).collect();
        f.write_str(&parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_lists_counters_that_stayed_zero() {
        let mut work = WorkCounters::from_counts([("flush", 0), ("repair", 2), ("repair", 1)]);
        assert_eq!(work.missing(), vec![Violation::Vacuous("no flush in the whole run".into())]);
        work.add(&WorkCounters::from_counts([("flush", 1)]));
        assert_eq!((work.count("repair"), work.count("flush"), work.count("else")), (3, 1, 0));
        assert_eq!((work.missing(), work.to_string()), (vec![], "flush 1, repair 3".to_string()));
    }
}
