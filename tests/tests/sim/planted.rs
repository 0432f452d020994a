//! Tests the checker: short random scenarios detect each bug planted in all nodes or all disks
//! within 200 seeds. Without a bug, the same scenarios violate no invariant.

use kvasir::planted::{Bug, Planted};
use kvasir_tests::sim::{Fault, FaultScript, NetworkConditions, Scenario, campaign, run};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::sim::cluster_time::check_lock;

/// Seeds within which a bug must be found.
const MAX_SEEDS: u64 = 200;

/// Returns a short scenario that checks the invariants of strict quorums.
fn strict_scenario(seed: u64) -> Scenario {
    Scenario { strict: true, query: "timeout=2s&sloppy=false", ..Scenario::short(seed) }
}

/// Returns a strict scenario with duplicated frames. It has five nodes, so for each key two
/// non-owners forward requests.
fn duplicating_scenario(seed: u64) -> Scenario {
    let conditions =
        NetworkConditions { duplicate_permille: 300, delay_ms: 5, ..NetworkConditions::default() };
    Scenario { hosts: 5, conditions, ..strict_scenario(seed) }
}

/// Runs scenarios until one violates one of `rules`, and prints its seed.
fn assert_detected(name: &str, rules: &[&str], scenario: impl Fn(u64) -> Scenario) {
    assert_detected_from(0, name, rules, scenario);
}

/// Like `assert_detected`, for a bug that few seeds reveal. The search starts at `first`, just
/// before a seed known to reveal it. It wraps around, because code changes may alter that seed's
/// run.
fn assert_detected_from(
    first: u64,
    name: &str,
    rules: &[&str],
    scenario: impl Fn(u64) -> Scenario,
) {
    for seed in (first..MAX_SEEDS).chain(0..first) {
        let result = campaign::run_scenario(&scenario(seed));
        if let Some(first) = result.violations.iter().find(|v| rules.contains(&v.rule())) {
            println!("{name}: seed {seed}: {first}");
            return;
        }
    }
    panic!("{name}: not found within {MAX_SEEDS} seeds");
}

/// Limits a node's fallback replicas to two or three keys.
const SMALL_FALLBACK_CAP: &[&str] = &["handoff.standins_max_bytes=1KiB"];

fn assert_bug_detected(name: &str, rules: &[&str], bug: Bug) {
    assert_detected(name, rules, |seed| Scenario {
        planted: Planted::bug(bug),
        ..strict_scenario(seed)
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn scenarios_without_bug_violate_no_invariant() {
    let mut violations = Vec::new();
    let capped_partition =
        |seed| Scenario { settings: SMALL_FALLBACK_CAP, ..Scenario::minority_partition(seed) };
    for seed in 0..3 {
        for scenario in [
            strict_scenario(seed),
            duplicating_scenario(seed),
            Scenario::minority_partition(seed),
            capped_partition(seed),
        ] {
            let result = campaign::run_scenario(&scenario);
            violations.extend(result.violations.iter().map(|v| format!("seed {seed}: {v}")));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_replica_counted_twice() {
    assert_bug_detected("counted twice", &["lost", "stale"], Bug::CountTwice);
}

#[test]
fn checker_detects_expiry_by_own_clock() {
    let check = |seed| run(check_lock(seed, Planted::bug(Bug::OwnClock))).err();
    let is_double_grant = |violation: String| violation.contains("grants a lock that is held");
    assert!((0..MAX_SEEDS).filter_map(check).any(is_double_grant));
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn checker_detects_coordinator_context_in_token() {
    assert_bug_detected("coordinator's context", &["lost", "stale"], Bug::CoordinatorToken);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_sibling_dropped_in_merge() {
    assert_bug_detected("sibling dropped", &["lost", "stale"], Bug::DropSibling);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_merge_by_wall_clock() {
    assert_bug_detected("merge by wall clock", &["lost", "stale"], Bug::WallClockMerge);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_ack_before_sync() {
    assert_detected_from(26, "ack before fsync", &["lost", "stale"], |seed| Scenario {
        skip_sync: Some(".log"),
        ..strict_scenario(seed)
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_unsynced_directory() {
    assert_detected_from(26, "no directory fsync", &["lost", "stale", "not serving"], |seed| {
        Scenario { skip_sync: Some("store/log"), ..strict_scenario(seed) }
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_dot_reused_after_lost_write() {
    assert_detected_from(16, "dot reused", &["lost", "dot twice"], |seed| Scenario {
        strict: false,
        query: "timeout=2s&sloppy=false&durability=memory",
        planted: Planted::bug(Bug::SameTag),
        ..Scenario::short(seed)
    });
}

/// The bug executes a forwarded write twice. The context that the client receives covers only one
/// of the two versions, so the other reappears after an overwrite.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_request_executed_twice() {
    assert_detected("executed twice", &["returned", "false conflict", "doubled"], |seed| {
        Scenario { planted: Planted::bug(Bug::TakeRepeats), ..duplicating_scenario(seed) }
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_fallback_replica_erased_before_ack() {
    assert_detected("fallback replica deleted before its ack", &["lost"], |seed| Scenario {
        planted: Planted::bug(Bug::EraseBeforeAck),
        ..Scenario::minority_partition(seed)
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn checker_detects_fallback_replica_dropped_at_cap() {
    assert_detected("fallback replica dropped at its cap", &["lost"], |seed| Scenario {
        planted: Planted::bug(Bug::DropAtCap),
        settings: SMALL_FALLBACK_CAP,
        ..Scenario::minority_partition(seed)
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn checker_detects_not_found_from_fallback_replicas() {
    assert_detected("not found on the word of fallback replicas", &["stale"], |seed| Scenario {
        planted: Planted::bug(Bug::TrustFallbacks),
        ..Scenario::minority_partition(seed)
    });
}

/// Adds unrelated faults to a failing script. Shrinking must remove them, and the printed command
/// line must replay the identical run.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn failure_shrinks_and_replays_from_one_line() {
    let scenario = |seed| {
        let partitioned = Scenario::minority_partition(seed);
        let mut script = FaultScript::random(&mut SmallRng::seed_from_u64(seed), 5, 40_000);
        script.0.retain(|t| !t.fault.loses_volume());
        script.0.extend(partitioned.script.0.clone());
        Scenario { planted: Planted::bug(Bug::EraseBeforeAck), script, ..partitioned }
    };
    let (seed, first) = (0..MAX_SEEDS)
        .find_map(|seed| {
            let result = campaign::run_scenario(&scenario(seed));
            let first = result.violations.iter().find(|v| v.rule() == "lost")?;
            Some((seed, first.clone()))
        })
        .expect("the bug is found");
    let original = scenario(seed);
    let shrunk = campaign::shrink_script(&original, &first);
    assert!(shrunk.0.len() < original.script.0.len(), "{} faults were left", shrunk.0.len());
    assert!(shrunk.0.iter().any(|t| matches!(t.fault, Fault::Split(_))), "{shrunk}");
    let line = campaign::repro_command(&Scenario { script: shrunk.clone(), ..original.clone() });
    println!("{} faults became {}: {line}", original.script.0.len(), shrunk.0.len());
    let script: FaultScript = line.split('\'').nth(1).expect("a script in quotes").parse().unwrap();
    let again = [(); 2]
        .map(|()| campaign::run_scenario(&Scenario { script: script.clone(), ..original.clone() }));
    assert_eq!(again[0].trace, again[1].trace);
    assert_eq!(again[0].violations, again[1].violations);
    assert!(again[0].violations.iter().any(|v| v.rule() == "lost"));
}
