//! Scenarios in which a minority of nodes is partitioned from the rest.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::scenario::Scenario;
use super::script::{Fault, FaultScript, TimedFault};

impl Scenario {
    /// A scenario of under a minute in which two of five nodes are partitioned off, twice. On their
    /// side, keys whose owners are all unreachable are stored only by fallback replicas.
    pub fn minority_partition(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0xa9);
        let split = |round: u64| {
            let first = rng.random_range(0..5);
            let second = (first + rng.random_range(1..5)) % 5;
            let fault = Fault::Split(BTreeSet::from([first, second]));
            TimedFault { at: 1_000 + round * 25_000, lasts: 18_000, fault }
        };
        let script = FaultScript((0..2).map(split).collect());
        let (chaos_ms, query) = (50_000, "timeout=2s");
        Self { chaos_ms, script, query, strict: false, think_ms: 500, ..Self::random(seed) }
    }
}
