//! Random scenarios: each runs five nodes for ten simulated minutes under random faults and checks
//! every invariant. One test also checks that the simulator is deterministic.
//!
//! `KVASIR_SEEDS` sets the number of seeds for a quick run; `tests/run soak` uses more.

use kvasir_tests::sim::{Scenario, campaign, has_fresh_seeds, seeds};

#[test]
#[ignore = "long simulation: tests/run slow"]
fn random_scenarios_violate_no_invariant() {
    let summary = campaign::run_campaign(seeds(0..4), Scenario::random);
    summary.assert_no_failures();
    assert!(
        summary.min_overlap_percent >= 20 || has_fresh_seeds(),
        "only {} % of some run met a fault",
        summary.min_overlap_percent
    );
    if summary.scenarios >= 10 {
        assert_eq!(summary.work.missing(), vec![], "some code paths were never exercised");
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn all_fault_kinds_violate_no_invariant() {
    let summary = campaign::run_campaign(0..24, Scenario::random);
    summary.assert_no_failures();
    assert!(
        summary.min_overlap_percent >= 20,
        "only {} % of some run met a fault",
        summary.min_overlap_percent
    );
    assert_eq!(summary.work.missing(), vec![], "some code paths were never exercised");
    let kinds = [
        "crash", "pause", "slow", "disk", "full", "split", "oneway", "bridge", "swizzle",
        "weather", "clock", "wipe", "empty", "rewind", "swap",
    ];
    for kind in kinds {
        assert!(summary.fired.contains_key(kind), "no {kind} in {} scenarios", summary.scenarios);
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn simulation_is_deterministic_for_each_seed() {
    let (first, second) = (
        campaign::run_scenario(&Scenario::random(7)),
        campaign::run_scenario(&Scenario::random(7)),
    );
    assert_eq!(first.violations, second.violations);
    assert_eq!((first.trace, first.outcomes), (second.trace, second.outcomes));
    let [one, other] =
        [7, 8].map(|seed| campaign::run_scenario(&Scenario { seed, ..Scenario::short(7) }).trace);
    assert_ne!(one, other, "another seed, another run");
}
