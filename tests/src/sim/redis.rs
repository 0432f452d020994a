//! Stories whose clients are those of Redis.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::scenario::Scenario;
use super::script::{Fault, Script};
use super::weather::Conditions;

impl Scenario {
    /// A minute on five nodes with a random script, and many clients on few keys: what a command reads and writes
    /// changes meanwhile. In one of four stories others may stand in for owners that are down.
    pub fn redis(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x6379);
        let chaos_ms = 60_000;
        let mut script = Script::draw(&mut rng, 5, chaos_ms - 10_000);
        if script.spoils() {
            // A disk that is put back after it was given to another host is there twice, and that other one lost.
            script.0.retain(|timed| !matches!(timed.fault, Fault::Swap(..)));
        }
        let conditions = Conditions {
            loss_permille: rng.random_range(0..20),
            twice_permille: rng.random_range(0..50),
            delay_ms: rng.random_range(5..40),
            ..Conditions::default()
        };
        Self {
            word: "--redis ",
            redis: true,
            last_write_wins: true,
            strict: seed % 4 != 3,
            sets: &["http.timeout=2s"],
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
