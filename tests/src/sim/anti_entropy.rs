//! Scenarios in which anti-entropy is the only repair mechanism.

use kvasir::planted::Planted;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::scenario::Scenario;
use super::script::{Fault, TimedFault, random_fault};

impl Scenario {
    /// Every kind of fault. A scenario always includes the kind at index `seed % 15`.
    pub const FAULT_KINDS: [&str; 15] = [
        "crash", "pause", "slow", "disk", "full", "split", "oneway", "bridge", "swizzle",
        "weather", "clock", "swap", "wipe", "empty", "rewind",
    ];

    /// A short scenario on three nodes, without hinted handoff or read repair. Without read repair,
    /// an unacknowledged write may be read once and then disappear, so `strict` is off.
    pub fn anti_entropy(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x7ee5);
        let short = Self::short(seed);
        let kind = Self::FAULT_KINDS[seed as usize % Self::FAULT_KINDS.len()];
        let fault = random_fault_of_kind(kind, &mut rng, short.hosts);
        let (at, lasts) = (rng.random_range(1_000..15_000), rng.random_range(3_000..12_000));
        let mut script = short.script.clone();
        script.0.push(TimedFault { at, lasts, fault });
        script.0.sort_by_key(|timed| timed.at);
        Self {
            soak_flag: "--trees ",
            strict: false,
            query: "timeout=2s&sloppy=false",
            planted: Planted::default().with_anti_entropy_only(),
            script,
            ..short
        }
    }
}

fn random_fault_of_kind(kind: &str, rng: &mut SmallRng, hosts: usize) -> Fault {
    let host = rng.random_range(0..hosts);
    match kind {
        "wipe" => Fault::Wipe(host),
        "empty" => Fault::Empty(host),
        "rewind" => Fault::Rewind(host),
        _ => loop {
            let fault = random_fault(rng, hosts);
            if fault.kind() == kind {
                return fault;
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anti_entropy_scenarios_cover_each_fault_and_lose_at_most_one_volume() {
        for seed in 0..60 {
            let script = Scenario::anti_entropy(seed).script;
            let kind = Scenario::FAULT_KINDS[seed as usize % Scenario::FAULT_KINDS.len()];
            assert!(script.0.iter().any(|timed| timed.fault.kind() == kind), "seed {seed}");
            assert!(script.0.iter().filter(|timed| timed.fault.loses_volume()).count() <= 1);
        }
    }
}
