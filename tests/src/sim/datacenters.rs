//! Scenarios with two data centers.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::scenario::Scenario;
use super::script::{Fault, FaultScript, TimedFault};

impl Scenario {
    /// Two minutes of random faults on six nodes in two data centers, with three replicas in each.
    /// The link between the data centers fails once.
    ///
    /// Even seeds use `each_quorum` and odd seeds `local_quorum`. No volume is lost, because losing
    /// two in one data center would break its quorum.
    pub fn two_datacenters(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0xdc);
        let chaos_ms = 120_000;
        let mut script = FaultScript::random(&mut rng, 6, chaos_ms - 20_000);
        script.0.retain(|t| !t.fault.loses_volume());
        script.0.push(TimedFault {
            at: rng.random_range(20_000..80_000),
            lasts: rng.random_range(2_000..15_000),
            fault: Fault::Split(BTreeSet::from([1, 3, 5])),
        });
        let level = if seed.is_multiple_of(2) { "each_quorum" } else { "local_quorum" };
        Self {
            soak_flag: "--centers ",
            hosts: 6,
            datacenters: 2,
            level,
            chaos_ms,
            script,
            think_ms: 1_000,
            ..Self::random(seed)
        }
    }

    /// Returns the minimum number of replicas that the response to an acknowledged write must list:
    /// a majority of each data center covered by its consistency level. Redis replies list none.
    pub(super) fn min_acks(&self) -> usize {
        if self.redis {
            return 0;
        }
        let datacenters =
            if self.level.starts_with("local_") || self.reshapes() { 1 } else { self.datacenters };
        datacenters * (self.replication_factor / 2 + 1)
    }
}
