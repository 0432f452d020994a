//! Explores every interleaving of the Paxos ballots that choose the next cluster document, using
//! the production rules. The `refuted_` tests disable one rule each and must find a fork.
//!
//! `KVASIR_MODEL_SCALE=2` or more widens the bounds: more rounds, backups taken at any time, more
//! members, and membership changes combined with a restore. Each test prints whether its search was
//! complete or reached the bound.

mod forming;
mod mutation;
mod trace;
mod world;

use kvasir_models::explore::{Verdict, WalkConfig, search, walk};
use world::{Ballots, Bounds, Mutation};

/// Returns the search scale, which is 1 in CI.
fn scale() -> usize {
    std::env::var("KVASIR_MODEL_SCALE").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn run(label: &str, bounds: Bounds, states: usize) -> Verdict {
    let started = std::time::Instant::now();
    let verdict = search(&Ballots::new(bounds), states);
    println!("{label}: {verdict} ({:.1?})", started.elapsed());
    verdict
}

fn assert_holds(label: &str, bounds: Bounds, states: usize) {
    let verdict = run(label, bounds, states * scale());
    assert!(verdict.holds(), "{label}: {verdict}");
}

fn assert_refuted(label: &str, bounds: Bounds) -> usize {
    let verdict = run(label, bounds, 3_000_000);
    verdict.steps_to_violation().unwrap_or_else(|| panic!("{label} was not refuted: {verdict}"))
}

/// One member's volume is rolled back; it may recover once.
const RESTORE: Bounds =
    Bounds { restores: 1, recoveries: 1, announces_chosen: false, ..Bounds::FAULT_FREE };

#[test]
#[ignore = "takes long: tests/run slow"]
fn ballots_of_two_proposers_agree() {
    assert_holds("two proposers", Bounds::FAULT_FREE, 600_000);
    assert_holds(
        "three rounds",
        Bounds { rounds: 3, announces_chosen: false, ..Bounds::FAULT_FREE },
        600_000,
    );
    if scale() > 1 {
        let five = Bounds { members: 5, announces_chosen: false, ..Bounds::FAULT_FREE };
        assert_holds("five members", five, 600_000);
        assert_holds(
            "three proposers",
            Bounds { proposers: 3, rounds: 3, ..Bounds::FAULT_FREE },
            600_000,
        );
    }
}

#[test]
#[ignore = "long search: tests/run slow"]
fn ballots_stay_safe_when_any_node_crashes() {
    let crash = Bounds { crashes: 1, announces_chosen: false, ..Bounds::FAULT_FREE };
    assert_holds("a crash", crash, 600_000);
    if scale() > 1 {
        assert_holds(
            "a crash, with announcements",
            Bounds { announces_chosen: true, ..crash },
            600_000,
        );
        assert_holds(
            "two crashes, three rounds",
            Bounds { crashes: 2, rounds: 3, ..crash },
            600_000,
        );
    }
}

#[test]
#[ignore = "long search: tests/run slow"]
fn rollback_detected_by_marks_causes_no_fork() {
    assert_holds("a restore", RESTORE, 600_000);
    if scale() > 1 {
        assert_holds("two attempts to recover", Bounds { recoveries: 2, ..RESTORE }, 600_000);
        assert_holds("a backup of any time", Bounds { late_backup: true, ..RESTORE }, 600_000);
        assert_holds("a restore and a crash", Bounds { crashes: 1, ..RESTORE }, 600_000);
        assert_holds("a restore, three rounds", Bounds { rounds: 3, ..RESTORE }, 600_000);
        assert_holds("a restore among five", Bounds { members: 5, ..RESTORE }, 600_000);
    }
}

#[test]
#[ignore = "long search: tests/run slow"]
fn members_may_change_between_epochs() {
    let swaps = Bounds { swaps_members: true, last_epoch: 3, ..Bounds::FAULT_FREE };
    assert_holds("members change", swaps, 600_000);
    if scale() > 1 {
        assert_holds("members change, three rounds", Bounds { rounds: 3, ..swaps }, 600_000);
        let restore = Bounds { restores: 1, recoveries: 1, ..swaps };
        assert_holds("members change, one restored", restore, 600_000);
    }
}

/// Random walks at bounds far beyond exhaustive search: five members, many rounds, crashes, two
/// rollbacks to a backup taken at any time, and membership changes.
#[test]
#[ignore = "long search: tests/run slow"]
fn ballots_never_fork_in_long_random_runs() {
    let bounds = Bounds {
        members: 5,
        rounds: 6,
        proposers: 4,
        crashes: 3,
        restores: 2,
        late_backup: true,
        recoveries: 6,
        last_epoch: 3,
        ..Bounds::FAULT_FREE
    };
    for swaps in [false, true] {
        let walks = WalkConfig { count: 300 * scale() * scale(), length: 150, seed: 11 };
        let verdict = walk(&Ballots::new(Bounds { swaps_members: swaps, ..bounds }), walks);
        println!("random runs, members change {swaps}: {verdict}");
        assert!(verdict.holds(), "{verdict}");
    }
}

#[test]
fn refuted_voting_right_after_a_rollback() {
    assert_refuted("no marks", Bounds { mutation: Mutation::NoMarks, ..RESTORE });
}

#[test]
fn refuted_recovering_from_a_majority_that_includes_itself() {
    assert_refuted("counts itself", Bounds { mutation: Mutation::CountsItself, ..RESTORE });
}

#[test]
fn refuted_recovering_without_raising_promises() {
    assert_refuted(
        "recovers without raising promises",
        Bounds { mutation: Mutation::RecoversWithoutRaising, ..RESTORE },
    );
}

#[test]
fn refuted_taking_over_any_accepted_proposal() {
    let bounds = Bounds { rounds: 3, announces_chosen: false, ..Bounds::FAULT_FREE };
    assert_refuted("takes over any", Bounds { mutation: Mutation::AdoptsAnyProposal, ..bounds });
}

#[test]
fn refuted_using_an_accepted_but_unchosen_document() {
    assert_refuted(
        "uses accepted",
        Bounds { mutation: Mutation::UsesAccepted, ..Bounds::FAULT_FREE },
    );
}

#[test]
fn refuted_choosing_by_a_majority_of_new_members() {
    let bounds = Bounds { swaps_members: true, announces_chosen: false, ..Bounds::FAULT_FREE };
    assert_refuted("new members choose", Bounds { mutation: Mutation::NewMembersChoose, ..bounds });
}

#[test]
fn refuted_omitting_the_marks_of_promising_members() {
    assert_refuted("carries no marks", Bounds { mutation: Mutation::CarriesNoMarks, ..RESTORE });
}

/// A documented limitation: a rollback goes undetected if the peers that reply to the restored
/// member never saw its last votes, and the peer that did see them does not reply in time.
#[test]
fn known_fork_when_no_witness_of_lost_votes_replies() {
    let steps = assert_refuted(
        "known, not covered",
        Bounds { allows_undetected_rollback: true, ..RESTORE },
    );
    assert_eq!(steps, 8);
}
