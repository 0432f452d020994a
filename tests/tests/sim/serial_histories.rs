//! Histories on several keys of a database of mode `serial`, under random faults on whole nodes.

use kvasir_journal::planted::{Bug, plant};
use kvasir_tests::sim::{Scenario, has_fresh_seeds, run, seeds, transactions};

/// Returns the counts of answered, refused and unknown requests, and of erased and moved records.
fn check(scenario: Scenario) -> [u64; 5] {
    let seed = scenario.seed;
    let report = run(transactions::run(scenario));
    assert!(report.violations.is_empty(), "seed {seed}: {}", report.violations[0]);
    println!("seed {seed}: {report:?}");
    let [answered, refused, unknown] = report.outcomes;
    [answered, refused, unknown, report.erased, report.moved]
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn transactions_are_linearizable_through_faults_moves_and_reclaim() {
    let add = |total: [u64; 5], counts: [u64; 5]| std::array::from_fn(|at| total[at] + counts[at]);
    let total = seeds(0..6).map(|seed| check(Scenario::atomic(seed))).fold([0; 5], add);
    let is_covered = !total.contains(&0) && total[0] > 2 * (total[1] + total[2]);
    assert!(is_covered || has_fresh_seeds(), "too little was tried: {total:?}");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn transactions_are_linearizable_through_every_shape() {
    for seed in seeds(0..1) {
        let [answered, _, _, erased, moved] = check(Scenario::reshaping(seed));
        assert!(has_fresh_seeds() || (answered > 1_000 && erased > 0 && moved > 0));
    }
}

/// The model refutes many more. Each search starts at a seed that has shown its bug.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn planted_bugs_are_not_linearizable() {
    let bugs =
        [(Bug::NoReceipts, 18), (Bug::ReplyEarly, 6), (Bug::TrimEarly, 12), (Bug::EvictEarly, 0)];
    for (bug, first_seed) in bugs {
        plant(Some(bug));
        let is_found = |seed: &u64| {
            let report = run(transactions::run(Scenario::atomic(*seed)));
            report.violations.iter().any(|violation| violation.contains("not linearizable"))
        };
        // Every third seed has five nodes that may lose a volume.
        let seed = (first_seed..).step_by(3).take(30).find(is_found);
        println!("{bug:?}: seed {}", seed.unwrap_or_else(|| panic!("{bug:?} is not found")));
    }
}
