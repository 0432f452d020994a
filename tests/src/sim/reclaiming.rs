//! Scenarios in which nodes reclaim tombstones as early as possible.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::network_faults::NetworkConditions;
use super::scenario::Scenario;
use super::script::FaultScript;

impl Scenario {
    /// Five minutes on four nodes that reclaim tombstones as early as possible, while nodes crash
    /// and frames arrive up to ten minutes late. No volume is lost, because a permanently absent
    /// member would block reclaim forever.
    pub fn reclaiming(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x7ec1);
        let chaos_ms = 300_000;
        let mut script = FaultScript::random(&mut rng, 4, chaos_ms - 20_000);
        script.0.retain(|t| !t.fault.loses_volume());
        let conditions = NetworkConditions {
            loss_permille: rng.random_range(0..20),
            duplicate_permille: rng.random_range(0..50),
            delay_ms: rng.random_range(0..10),
            late_permille: rng.random_range(5..30),
            late_ms: 600_000,
        };
        Self {
            soak_flag: "--reclaim ",
            hosts: 4,
            chaos_ms,
            script,
            conditions,
            clients: 4,
            think_ms: 1_500,
            keys: 24,
            delete_percent: 25,
            settings: &[
                "reclaim.generation=2s",
                "reclaim.min_age=1s",
                "reclaim.pause=2s",
                "reclaim.rate=1GiB",
            ],
            ..Self::random(seed)
        }
    }
}
