//! Hand-written fault scripts. Each runs under load on five nodes and is checked against every
//! invariant.
//!
//! The list follows the failures that broke other stores: an isolated node, a minority partition,
//! one-way and bridged partitions, links that fail one by one, rolling crashes, pauses, clock skew,
//! duplicated and late frames, and disks that are slow, full, swapped, wiped or rolled back.

use std::collections::BTreeSet;

use kvasir_tests::sim::{
    Fault, FaultScript, NetworkConditions, Scenario, TimedFault, UnsyncedData, campaign,
};

fn at(at: u64, duration: u64, fault: Fault) -> TimedFault {
    TimedFault { at: at * 1_000, lasts: duration * 1_000, fault }
}

fn side(hosts: &[usize]) -> BTreeSet<usize> {
    hosts.iter().copied().collect()
}

/// Runs a script on five nodes; every fault in it must happen.
fn run_script(seed: u64, script: Vec<TimedFault>) {
    let end_ms = script.iter().map(|t| t.at + t.lasts).max().unwrap_or(0);
    let kinds: BTreeSet<&str> = script.iter().map(|t| t.fault.kind()).collect();
    let scenario = Scenario {
        chaos_ms: end_ms + 5_000,
        script: FaultScript(script),
        conditions: NetworkConditions { delay_ms: 2, ..NetworkConditions::default() },
        strict: true,
        query: "timeout=2s&sloppy=false",
        think_ms: 1_000,
        ..Scenario::random(seed)
    };
    let result = campaign::run_scenario(&scenario);
    println!("ok/fail/unknown {:?}, faults {:?}", result.outcomes, result.fault_counts);
    let violations: Vec<String> = result.violations.iter().map(ToString::to_string).collect();
    assert!(violations.is_empty(), "{}", violations[..violations.len().min(10)].join("\n"));
    for kind in kinds {
        assert!(result.fault_counts.contains_key(kind), "no {kind} happened");
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn isolation_of_one_node_for_varying_durations() {
    let isolate = Fault::Split(side(&[2]));
    run_script(
        101,
        vec![at(2, 1, isolate.clone()), at(10, 10, isolate.clone()), at(30, 60, isolate)],
    );
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn partition_with_writes_on_both_sides() {
    run_script(102, vec![at(3, 40, Fault::Split(side(&[0, 1])))]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn partition_in_one_direction_only() {
    run_script(103, vec![at(2, 30, Fault::Oneway(0, 1)), at(40, 30, Fault::Oneway(3, 0))]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn partition_bridged_by_one_node() {
    run_script(104, vec![at(2, 40, Fault::Bridge(side(&[0, 1]), 4))]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn links_fail_and_recover_in_different_orders() {
    run_script(105, vec![at(2, 40, Fault::Swizzle(1)), at(50, 40, Fault::Swizzle(3))]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn power_loss_on_all_nodes_together_then_rolling() {
    let off = |host, from, duration| at(from, duration, Fault::Crash(host, UnsyncedData::Dropped));
    let mut script: Vec<TimedFault> = (0..5).map(|host| off(host, 10, 3 + host as u64)).collect();
    script.extend((0..5).map(|host| off(host, 40 + 6 * host as u64, 5)));
    run_script(106, script);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn crash_loop_outpaces_hinted_handoff() {
    let crash = |turn: u64| at(5 + 4 * turn, 2, Fault::Crash(1, UnsyncedData::Dropped));
    run_script(116, (0..15).map(crash).collect());
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn node_pauses_of_up_to_a_minute() {
    let pauses =
        [at(2, 10, Fault::Pause(0)), at(20, 30, Fault::Pause(1)), at(60, 60, Fault::Pause(2))];
    run_script(107, pauses.to_vec());
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn network_duplicates_half_of_frames_and_delays_some() {
    let network_fault = Fault::LossyNetwork { loss: 20, twice: 500, delay: 100, late: 20 };
    run_script(108, vec![at(2, 90, network_fault)]);
}

#[test]
fn network_loses_a_third_of_frames() {
    run_script(
        109,
        vec![at(5, 20, Fault::LossyNetwork { loss: 300, twice: 0, delay: 20, late: 0 })],
    );
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn clocks_skew_by_minutes_and_jump_back() {
    let skew = |host, from, duration, seconds: i64| {
        at(from, duration, Fault::Clock(host, seconds * 1_000))
    };
    run_script(110, vec![skew(0, 1, 80, 600), skew(1, 1, 80, -600), skew(2, 20, 30, -3_600)]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn slow_disks_slow_nodes_and_full_disks() {
    let script = [
        at(2, 30, Fault::Disk(0, 300)),
        at(10, 30, Fault::Slow(1, 50)),
        at(45, 20, Fault::Full(2)),
        at(70, 10, Fault::Full(3)),
        at(70, 10, Fault::Full(4)),
    ];
    run_script(111, script.to_vec());
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn disks_of_two_nodes_are_swapped() {
    run_script(112, vec![at(10, 5, Fault::Swap(0, 3))]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn wiped_disk_loses_no_acknowledged_write() {
    run_script(113, vec![at(20, 5, Fault::Wipe(1)), at(40, 10, Fault::Split(side(&[2])))]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn emptied_volume_with_same_node_id_is_rebuilt() {
    run_script(115, vec![at(20, 5, Fault::Empty(1)), at(40, 20, Fault::Split(side(&[2])))]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn rolled_back_disk_is_rebuilt() {
    run_script(
        114,
        vec![at(10, 20, Fault::Rewind(4)), at(50, 5, Fault::Crash(4, UnsyncedData::Kept))],
    );
}
