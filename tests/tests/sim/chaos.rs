//! Random stories: ten simulated minutes each on five nodes under random faults, judged by every rule. And
//! the harness itself: the same seed is the same run.
//!
//! `KVASIR_SEEDS` bounds how many seeds a quick look takes; `tests/run soak` takes more.

use kvasir_tests::sim::{Scenario, hunt};

/// How many of the seeds a run takes, 4 unless said.
fn seeds() -> u64 {
    std::env::var("KVASIR_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(4)
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn random_stories_break_no_rule() {
    let found = hunt::hunt(0..seeds(), Scenario::random);
    found.assert_good();
    assert!(found.least_overlap >= 20, "only {} % of some run met a fault", found.least_overlap);
    if found.stories >= 10 {
        assert_eq!(found.work.missing(), vec![], "what was never done was never tried");
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn stories_with_every_kind_of_fault_break_no_rule() {
    let found = hunt::hunt(0..24, Scenario::random);
    found.assert_good();
    assert!(found.least_overlap >= 20, "only {} % of some run met a fault", found.least_overlap);
    assert_eq!(found.work.missing(), vec![], "what was never done was never tried");
    let kinds = [
        "crash", "pause", "slow", "disk", "full", "split", "oneway", "bridge", "swizzle",
        "weather", "clock", "wipe", "empty", "rewind", "swap",
    ];
    for kind in kinds {
        assert!(found.fired.contains_key(kind), "no {kind} in {} stories", found.stories);
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn the_same_seed_is_the_same_run() {
    let (first, second) = (hunt::told(&Scenario::random(7)), hunt::told(&Scenario::random(7)));
    assert_eq!(first.violations, second.violations);
    assert_eq!((first.trace, first.outcomes), (second.trace, second.outcomes));
    let [one, other] =
        [7, 8].map(|seed| hunt::told(&Scenario { seed, ..Scenario::short(7) }).trace);
    assert_ne!(one, other, "another seed, another run");
}
