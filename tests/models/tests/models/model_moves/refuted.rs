//! Mutation tests. Each test is named after a wrong rule, and finds the shortest trace in which
//! that rule violates an invariant. The parent module defines the terms, and the nodes C and D.

use kvasir_core::ring::moves::{Holder, SlotStage};

use super::rules::{Bounds, Level, Mutation};
use super::scenario::Scenario;
use super::{
    FAULT_FREE, move_scenario, rebuild_scenario, replace_scenario, retry_scenario, run, stable,
};

/// Asserts that the shortest violating trace has `steps` steps, and prints it.
fn assert_refuted(name: &str, scenario: &Scenario, bounds: Bounds, steps: usize) {
    let verdict = run(name, scenario, bounds, 20_000_000);
    let found =
        verdict.steps_to_violation().unwrap_or_else(|| panic!("{name} is not refuted: {verdict}"));
    println!("{name}: refuted in {found} steps");
    assert_eq!(found, steps, "{name}: {verdict}");
}

fn mutated(mutation: Mutation) -> Bounds {
    Bounds { mutation, ..FAULT_FREE }
}

#[test]
fn move_snapshotting_before_the_fence() {
    assert_refuted(
        "snapshot before the fence",
        &move_scenario(3),
        mutated(Mutation::SnapshotBeforeFence),
        13,
    );
}

#[test]
fn move_switching_without_a_snapshot() {
    assert_refuted("no snapshot", &move_scenario(3), mutated(Mutation::NoSnapshot), 10);
}

#[test]
fn move_counting_only_the_new_holder() {
    assert_refuted("D alone is the slot", &move_scenario(3), mutated(Mutation::NewHolderAlone), 8);
}

#[test]
fn move_counting_only_the_old_holder() {
    assert_refuted("C alone is the slot", &move_scenario(3), mutated(Mutation::OldHolderAlone), 14);
}

#[test]
fn move_finishing_without_fencing_the_old_holder() {
    assert_refuted("no fence at step 2", &move_scenario(3), mutated(Mutation::FinishUnfenced), 15);
}

#[test]
fn move_finishing_with_one_fence_below_the_barrier() {
    assert_refuted("one fence less, move", &move_scenario(3), mutated(Mutation::OneFenceLess), 16);
}

#[test]
fn nodes_serving_requests_with_older_versions() {
    assert_refuted("serves older requests", &move_scenario(3), mutated(Mutation::ServesOlder), 14);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn move_retry_reusing_evidence_of_the_cancelled_move() {
    assert_refuted(
        "evidence of any tenure",
        &retry_scenario(),
        mutated(Mutation::ProofOfAnyTenure),
        16,
    );
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn write_counting_acknowledgements_of_an_earlier_tenure() {
    assert_refuted(
        "acks across tenures",
        &retry_scenario(),
        mutated(Mutation::AcksAcrossTenures),
        18,
    );
    assert_refuted(
        "acks across tenures, rebuild",
        &rebuild_scenario(3),
        mutated(Mutation::AcksAcrossTenures),
        17,
    );
}

#[test]
fn cancel_of_a_move_after_step_two() {
    let (mut scenario, c, d) = stable(3);
    let copying = scenario.begin(0, c, d);
    let switched = scenario.forward(copying);
    scenario.illegal_transition(switched, c, SlotStage::Stable(Holder { node: c as u8, since: 0 }));
    assert_refuted("move cancelled in step 2", &scenario, FAULT_FREE, 15);
}

#[test]
fn cancel_of_a_replace_after_step_two() {
    let (mut scenario, c, d) = stable(3);
    let fencing = scenario.replace(0, c, d);
    let merging = scenario.forward(fencing);
    scenario.illegal_transition(merging, c, SlotStage::Stable(Holder { node: c as u8, since: 0 }));
    assert_refuted("replace cancelled in step 2", &scenario, FAULT_FREE, 12);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn cancel_of_a_replace_back_to_an_unfinished_move() {
    let (mut scenario, c, d) = stable(3);
    let copying = scenario.begin(0, c, d);
    let switched = scenario.forward(copying);
    let fencing = scenario.replace(switched, c, d + 1);
    scenario.illegal_transition(
        fencing,
        c,
        SlotStage::Stable(Holder { node: d, since: copying as u64 }),
    );
    assert_refuted("replace of step 2 cancelled towards D", &scenario, FAULT_FREE, 16);
}

#[test]
fn cancel_of_a_rebuild() {
    let (mut scenario, c, _) = stable(3);
    let fencing = scenario.replace(0, c, c as u8);
    scenario.illegal_transition(
        fencing,
        c,
        SlotStage::Stable(Holder { node: c as u8, since: fencing as u64 }),
    );
    assert_refuted("rebuild cancelled", &scenario, FAULT_FREE, 10);
}

#[test]
fn replace_setting_data_aside_while_still_cancellable() {
    assert_refuted(
        "C sets aside in step 1",
        &replace_scenario(3),
        mutated(Mutation::DropsDataAtFencing),
        10,
    );
}

#[test]
fn replace_counting_the_new_holder_in_step_one() {
    assert_refuted(
        "D counts in step 1",
        &replace_scenario(3),
        mutated(Mutation::CountsInStepOne),
        8,
    );
}

#[test]
fn replace_reading_the_new_holder_in_step_two() {
    assert_refuted(
        "D is read in step 2",
        &replace_scenario(3),
        mutated(Mutation::ReadsInStepTwo),
        11,
    );
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn replace_with_one_fence_below_the_barrier() {
    for (n, steps) in [(3, 10), (5, 12)] {
        let name = format!("one fence less, N={n}");
        assert_refuted(&name, &replace_scenario(n), mutated(Mutation::OneFenceLess), steps);
    }
}

#[test]
#[ignore = "long search: tests/run slow"]
fn replace_with_one_merge_below_the_barrier() {
    for (n, steps) in [(3, 16), (5, 21)] {
        let name = format!("one merge less, N={n}");
        assert_refuted(&name, &replace_scenario(n), mutated(Mutation::OneMergeLess), steps);
    }
}

#[test]
fn merging_from_nodes_that_are_not_fenced() {
    assert_refuted("merges unfenced", &replace_scenario(3), mutated(Mutation::MergesUnfenced), 17);
    assert_refuted(
        "merges unfenced, rebuild",
        &rebuild_scenario(3),
        mutated(Mutation::MergesUnfenced),
        17,
    );
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn barrier_counted_only_in_one_data_center() {
    let mut scenario = Scenario::new(&[3, 2]);
    scenario.full_replace(0, 2, 5);
    assert_refuted("local barrier only", &scenario, mutated(Mutation::BarrierLocalOnly), 12);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn barrier_counted_only_over_all_data_centers() {
    let mut scenario = Scenario::new(&[3, 2]);
    scenario.full_replace(0, 2, 5);
    let bounds = Bounds { level: Level::Local(0), ..mutated(Mutation::BarrierAllOnly) };
    assert_refuted("barrier over all only", &scenario, bounds, 12);
}

#[test]
fn rebuild_serving_reads_before_its_last_step() {
    assert_refuted(
        "a rebuild is read early",
        &rebuild_scenario(3),
        mutated(Mutation::ReadsInStepTwo),
        11,
    );
}

#[test]
fn incomplete_replica_serving_reads() {
    let bounds = Bounds { quarantined: 1 << 2, ..mutated(Mutation::UsesIncomplete) };
    assert_refuted("incomplete replica is read", &rebuild_scenario(3), bounds, 8);
    let missed = Bounds { misses_erasure: Some(2), ..mutated(Mutation::UsesIncomplete) };
    assert_refuted("missed generations, replica is read", &rebuild_scenario(3), missed, 1);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn new_tenure_keeping_data_of_an_earlier_one() {
    let missed = Bounds { misses_erasure: Some(2), ..mutated(Mutation::KeepsOldTenure) };
    assert_refuted("old data in a rebuild", &rebuild_scenario(3), missed, 11);
    let (mut scenario, c, d) = stable(3);
    let first = scenario.full_move(0, c, d);
    scenario.full_move(first, 0, c as u8);
    assert_refuted("old data of a member that comes back", &scenario, missed, 17);
}

#[test]
fn rolled_back_node_serving_requests() {
    let bounds = |mask| Bounds { rolled_back: mask, ..mutated(Mutation::RolledBackServes) };
    assert_refuted("rolled-back C serves", &move_scenario(3), bounds(1 << 2), 8);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn rolled_back_node_accepting_writes() {
    let bounds = Bounds { rolled_back: 1 << 2, ..mutated(Mutation::RolledBackAcceptsWrites) };
    assert_refuted("rolled-back C takes writes", &move_scenario(3), bounds, 15);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn rolled_back_node_restarting_its_tenure() {
    let bounds = Bounds { rolled_back: 1 << 3, ..mutated(Mutation::RestartsTenure) };
    assert_refuted("D restarts its tenure", &move_scenario(3), bounds, 15);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn fence_reported_before_it_is_synced() {
    let bounds = Bounds { restarts: 1, ..mutated(Mutation::FenceNotSynced) };
    assert_refuted("fence not synced", &move_scenario(3), bounds, 15);
}

#[test]
fn evidence_given_before_it_is_flushed() {
    let bounds = Bounds { restarts: 1, ..mutated(Mutation::ProofNotSynced) };
    assert_refuted("evidence not flushed, move", &move_scenario(3), bounds, 14);
    assert_refuted("evidence not flushed, replace", &replace_scenario(3), bounds, 18);
}

#[test]
fn write_acknowledged_before_it_is_synced() {
    let bounds = Bounds { restarts: 1, ..mutated(Mutation::AckNotSynced) };
    assert_refuted("ack not synced", &move_scenario(3), bounds, 8);
}

#[test]
fn handoff_delivered_only_to_the_new_holder() {
    let bounds = Bounds { fallback: true, ..mutated(Mutation::HandoffToNewHolderOnly) };
    assert_refuted("fallback, D alone", &move_scenario(3), bounds, 7);
}

#[test]
fn handoff_delivered_only_to_the_old_holder() {
    let bounds = Bounds { fallback: true, ..mutated(Mutation::HandoffToOldHolderOnly) };
    assert_refuted("fallback, C alone", &replace_scenario(3), bounds, 5);
}

#[test]
fn handoff_acknowledged_before_it_is_synced() {
    let bounds = Bounds { fallback: true, restarts: 2, ..mutated(Mutation::HandoffNotSynced) };
    assert_refuted("fallback, not synced", &move_scenario(3), bounds, 11);
}

#[test]
fn handoff_confirmations_summed_across_versions() {
    let (mut scenario, c, _) = stable(3);
    let first = scenario.full_replace(0, c, c as u8);
    scenario.full_replace(first, 0, 0);
    let bounds = Bounds { fallback: true, ..mutated(Mutation::HandoffAcrossVersions) };
    assert_refuted("fallback, across versions", &scenario, bounds, 29);
}
