//! Replaces without a barrier, after an administrator has abandoned holders.

use super::rules::{Bounds, Level, Mutation};
use super::scenario::Scenario;
use super::{FAULT_FREE, assert_complete, assert_holds, run};

/// Replaces the last `count` holders in turn.
fn replacing(datacenters: &[u8], count: u8) -> Scenario {
    let (mut scenario, replicas) = (Scenario::new(datacenters), datacenters.iter().sum::<u8>());
    (0..count).fold(0, |version, number| {
        scenario.full_replace(version, usize::from(replicas - 1 - number), replicas + number)
    });
    // The first two nodes survive in every test, and others may differ in that.
    scenario.symmetric = Vec::from_iter(Some(0..2));
    scenario
}

fn assert_violated(name: &str, scenario: &Scenario, bounds: Bounds) {
    let verdict = run(name, scenario, bounds, 5_000_000);
    assert!(verdict.steps_to_violation().is_some(), "{name}: {verdict}");
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn abandoned_datacenter_loses_only_its_local_writes() {
    let bounds = |level| Bounds { level, abandoned: 0b1100, ..FAULT_FREE };
    let scenario = replacing(&[2, 2], 1);
    assert_complete("2+2, quorum", &scenario, bounds(Level::Quorum));
    assert_complete("2+2, the survivors' local quorum", &scenario, bounds(Level::Local(0)));
    let local = Bounds { abandoned: 0b11100, ..bounds(Level::Local(1)) };
    assert_violated("2+3, the lost local quorum", &replacing(&[2, 3], 1), local);
}

#[test]
#[ignore = "long search: tests/run slow"]
fn whole_datacenter_is_replaced_without_losing_quorum_writes() {
    let bounds = |abandoned| Bounds { abandoned, ..FAULT_FREE };
    assert_holds("2+2, both in turn", &replacing(&[2, 2], 2), bounds(0b1100));
    assert_holds("3+3", &replacing(&[3, 3], 1), bounds(0b11_1000));
}

#[test]
fn new_holder_needs_every_survivor() {
    let bounds = Bounds { abandoned: 0b11100, checks_survivors: true, ..FAULT_FREE };
    let scenario = replacing(&[5], 1);
    assert_complete("two survivors of five", &scenario, bounds);
    for mutation in [Mutation::AnySurvivor, Mutation::MergesUnfenced] {
        assert_violated(&format!("{mutation:?}"), &scenario, Bounds { mutation, ..bounds });
    }
}
