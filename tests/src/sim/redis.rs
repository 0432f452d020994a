//! Scenarios with Redis clients.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::network_faults::NetworkConditions;
use super::scenario::Scenario;
use super::script::{Fault, FaultScript};

impl Scenario {
    /// One minute of random faults on five nodes, with many clients on few keys so that commands
    /// race. One seed in four has local levels, and so sloppy quorums and merging commands.
    pub fn redis(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x6379);
        let chaos_ms = 60_000;
        let mut script = FaultScript::random(&mut rng, 5, chaos_ms - 10_000);
        if script.loses_volume() {
            // Rolling back a disk after a swap would restore the host's original disk, which
            // another host now has, and lose the swapped-in one.
            script.0.retain(|timed| !matches!(timed.fault, Fault::Swap(..)));
        }
        let conditions = NetworkConditions {
            loss_permille: rng.random_range(0..20),
            duplicate_permille: rng.random_range(0..50),
            delay_ms: rng.random_range(5..40),
            ..NetworkConditions::default()
        };
        Self {
            soak_flag: "--redis ",
            redis: true,
            last_write_wins: true,
            strict: seed % 4 != 3,
            settings: &["http.timeout=2s"],
            chaos_ms,
            script,
            conditions,
            clients: 6,
            think_ms: 200,
            keys: 8,
            delete_percent: 15,
            ..Self::random(seed)
        }
    }
}
