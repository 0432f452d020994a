//! Model of sloppy writes: which nodes count towards the quorum when owners are unreachable, and
//! when a fallback replica that was counted may be erased.
//!
//! `world` has the protocol, built on the production functions, and `rules` has the bounds and
//! mutations. `model_moves` covers fallback replicas of partitions that are moving, and
//! `model_dots` covers the dots that fallback nodes assign. Each search prints how many states it
//! explored and whether it was complete. `KVASIR_MODEL_SCALE=n` (default 1) searches further.

mod rules;
mod world;

use kvasir_models::explore::{Model, Verdict, WalkConfig, search, walk};
use rules::{Bounds, Mutation};
use world::{HandoffModel, Step, World};

const FAULT_FREE: Bounds = Bounds::FAULT_FREE;
const TWO_WRITES: Bounds = Bounds { writes: 2, ..FAULT_FREE };
/// Two writes that end up in the same fallback replica, because only the first owner is up.
const SHARED_FALLBACK: Bounds = Bounds { down: 0b110, sequential: true, ..TWO_WRITES };

fn scale() -> usize {
    std::env::var("KVASIR_MODEL_SCALE").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn run_search(name: &str, bounds: Bounds, states: usize) -> Verdict {
    let verdict = search(&HandoffModel::new(bounds), states);
    println!("{name}: {verdict}");
    verdict
}

/// Asserts that a complete search finds no violation.
fn assert_complete(name: &str, bounds: Bounds) {
    let verdict = run_search(name, bounds, 2_000_000);
    assert!(verdict.is_complete(), "{name}: {verdict}");
}

/// Asserts that there is no violation within `states` states, times the square of the scale.
fn assert_holds_within(name: &str, bounds: Bounds, states: usize) {
    let verdict = run_search(name, bounds, states * scale() * scale());
    assert!(verdict.holds(), "{name}: {verdict}");
}

/// Asserts that the search finds `expected_violation` under `mutation`.
fn assert_refuted(mutation: Mutation, bounds: Bounds, expected_violation: &str) {
    let name = format!("{mutation:?}");
    let verdict = run_search(&name, Bounds { mutation, ..bounds }, 2_000_000);
    let Verdict::Violated { reason, .. } = &verdict else { panic!("{name}: {verdict}") };
    assert!(reason.contains(expected_violation), "{name}: {verdict}");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn sloppy_write_stays_on_a_quorum_of_disks() {
    assert_complete("one write", FAULT_FREE);
    if scale() > 1 {
        assert_complete("one write, a crash", Bounds { crashes: 1, ..FAULT_FREE });
    }
}

#[test]
#[ignore = "long search: tests/run slow"]
fn two_writes_in_one_fallback_replica_are_not_lost() {
    assert_complete("two writes, two owners down", SHARED_FALLBACK);
    assert_complete("two writes, two owners down, cap 1", Bounds { cap: 1, ..SHARED_FALLBACK });
    assert_complete("two writes, all owners down", Bounds { down: 0b111, ..SHARED_FALLBACK });
    assert_holds_within("two writes", TWO_WRITES, 60_000);
    assert_holds_within("two writes, a crash", Bounds { crashes: 1, ..TWO_WRITES }, 60_000);
    assert_holds_within("two writes, cap 1", Bounds { cap: 1, ..TWO_WRITES }, 60_000);
    for (seed, cap) in [2, 1].into_iter().enumerate() {
        let model = HandoffModel::new(Bounds { crashes: 3, cap, ..TWO_WRITES });
        let walks = WalkConfig { count: 300 * scale() * scale(), length: 80, seed: seed as u64 };
        let verdict = walk(&model, walks);
        println!("random runs, three crashes, cap {cap}: {verdict}");
        assert!(verdict.holds(), "{verdict}");
    }
}

#[test]
fn refuted_acknowledging_before_the_sync() {
    assert_refuted(Mutation::AcksBeforeSync, FAULT_FREE, "disks");
}

#[test]
fn refuted_counting_a_hint() {
    assert_refuted(Mutation::CountsHints, FAULT_FREE, "on 1 disks");
}

#[test]
fn refuted_counting_one_fallback_for_two_owners() {
    assert_refuted(Mutation::CountsOneForAll, FAULT_FREE, "on 1 disks");
}

#[test]
fn refuted_dropping_a_write_at_the_cap() {
    assert_refuted(Mutation::DropsAtCap, Bounds { cap: 0, ..FAULT_FREE }, "disks");
}

#[test]
fn refuted_erasing_after_one_owner_confirms() {
    assert_refuted(Mutation::ErasesAfterOneOwner, FAULT_FREE, "write 0");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn refuted_confirming_a_handoff_before_the_sync() {
    assert_refuted(Mutation::ConfirmsBeforeSync, FAULT_FREE, "write 0");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn refuted_erasing_a_fallback_replica_that_grew() {
    assert_refuted(Mutation::ErasesDespiteGrowth, SHARED_FALLBACK, "write");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn refuted_confirmations_that_outlive_growth() {
    assert_refuted(Mutation::ConfirmationsOutliveGrowth, SHARED_FALLBACK, "write");
}

#[test]
fn refuted_handoff_that_overwrites_instead_of_merging() {
    assert_refuted(Mutation::Overwrites, SHARED_FALLBACK, "write");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn handoff_model_reaches_delivery_by_handoff_alone() {
    struct Reachability(HandoffModel);
    impl Model for Reachability {
        type State = World;
        type Step = Step;
        fn initial(&self) -> Vec<World> {
            self.0.initial()
        }
        fn steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
            self.0.steps(world, out);
        }
        fn violation(&self, world: &World) -> Option<String> {
            HandoffModel::is_delivered_by_handoff(world).then(|| "reached".to_owned())
        }
    }
    let verdict = search(&Reachability(HandoffModel::new(FAULT_FREE)), 2_000_000);
    println!("delivered by hinted handoff alone: {verdict}");
    assert!(!verdict.holds(), "{verdict}");
}
