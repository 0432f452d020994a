//! All features at once, on five or six nodes that erase tombstones within seconds. The databases
//! have default settings, or local levels, at which commands merge.
//!
//! A run has one round for each kind of fault. A round has a healthy phase, whose uneven link
//! delays make requests race, then a faulty phase, then an audit that reads every key of the healed
//! cluster. Every workload runs in both phases and checks the manual's guarantees for that phase.
//! `KVASIR_SEEDS` sets the number of runs, and `KVASIR_FIRST_SEED` the first seed.
//! Half of the seeds treat every collection as large, and evict them at random.

mod atomic;
mod backups;
mod clears;
mod client;
mod expiry;
mod faults;
mod history;
mod merging;
mod ordering;
mod pops;
mod renames;
mod reuse;
mod snapshot;
mod suspensions;
mod watches;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use kvasir::planted::{Bug, Planted};
use kvasir_tests::sim::{has_fresh_seeds, run, seeds};
use tokio::time::Instant;

use self::backups::Backups;
use self::clears::Clears;
use self::faults::Fault;
use self::history::History;
use self::merging::Merging;
use self::snapshot::Snapshot;
use self::watches::Watches;
use self::world::{Levels, Phase, World};

const HEALTHY_DURATION: Duration = Duration::from_secs(4);

/// The cases that a test's runs must exercise, in addition to every fault.
const REQUIRED_COVERAGE: &[&str] = &[
    "additions under a lock",
    "contended locks",
    "ordered pairs that a reader saw",
    "transactions",
    "scripts",
    "linearizable histories",
    "popped list items",
    "popped sorted-set members",
    "exact increments",
    "increments under faults",
    "removed members",
    "deleted keys that were reused",
    "expired keys",
    "expired keys that were reused",
    reuse::ERASING,
    reuse::ERASED,
    suspensions::DRAINED,
    suspensions::FORWARDED,
    suspensions::OVER_REDIS,
    suspensions::OVER_HTTP,
    "renames that won a race",
    "renames that lost a race",
    "renames of a busy key",
    "renames that were interrupted",
    "renames that were overtaken",
    "clears through the cluster document",
    "clears key by key",
    "changes seen by watchers",
    "deletes seen by watchers",
    "reads that reached too few owners",
    "restored keys",
    "refused requests",
    "unknown outcomes",
    "erased records",
];

impl Levels {
    /// The further cases that only these levels reach.
    fn required_coverage(self) -> &'static [&'static str] {
        match self {
            Self::Default => &[merging::READS_UNDER_FAULTS],
            Self::Local => &[reuse::INCREMENTS, reuse::ENDED, "writes on fallback replicas"],
        }
    }
}

/// The workloads whose keys outlive a round.
struct Workloads {
    merging: Merging,
    clears: Clears,
    backups: Backups,
}

impl Workloads {
    async fn run_phase(&self, phase: &Phase<'_>, watches: &Watches) {
        let workloads = [
            ordering::run(phase).boxed_local(),
            atomic::run(phase).boxed_local(),
            pops::run(phase).boxed_local(),
            expiry::run(phase).boxed_local(),
            renames::run(phase).boxed_local(),
            self.merging.run(phase).boxed_local(),
            self.clears.run(phase).boxed_local(),
            watches.change(phase).boxed_local(),
        ];
        join_all(workloads).await;
    }

    async fn run_round(&self, world: &World, fault: Fault) {
        let watches = Watches::create(world).await;
        let phases = async {
            faults::vary_delays(world).await;
            self.run_phase(&Phase::begin(world, None, HEALTHY_DURATION).await, &watches).await;
            self.clears.audit(world).await;
            let phase = Phase::begin(world, Some(fault), faults::DURATION).await;
            let faulty = async {
                let injected = faults::inject(&phase, fault, &watches.constant);
                tokio::join!(biased; self.run_phase(&phase, &watches), injected);
                faults::wait_until_healthy(world).await;
            };
            tokio::join!(biased; faulty, Box::pin(self.backups.run(world)));
        };
        watches.follow_during(world, Box::pin(phases)).await;
        self.clears.audit(world).await;
        let now = world.history.tick();
        self.audit(world, 0, now..u64::MAX).await;
        if let Some((database, during)) = self.backups.take_restored() {
            let keys = self.audit(world, database, during).await;
            world.history.count("restored keys", keys as u64);
        }
    }

    /// Checks that each key in `database` has a state that it had in database 0 at some logical
    /// time within `during`. Returns the number of keys.
    async fn audit(&self, world: &World, database: u8, during: Range<u64>) -> usize {
        let snapshot = Snapshot::read(world, database).await;
        world.check_claims(&snapshot, during.start);
        self.merging.audit(world, &snapshot, &during);
        snapshot.keys().count()
    }
}

async fn simulate(seed: u64, levels: Levels, planted: Planted) -> History {
    let world = World::new(seed, levels, planted).await;
    let workloads = Workloads {
        merging: Merging::new(&world),
        clears: Clears::new(&world).await,
        backups: Backups::new().await,
    };
    let started = Instant::now();
    for crashes in [false, true] {
        reuse::during_erasure(&world, crashes).await;
    }
    for fault in world.shuffled(Fault::ALL) {
        workloads.run_round(&world, fault).await;
    }
    println!("seed {seed}: {} nodes, {} s", world.hosts, started.elapsed().as_secs());
    world.history
}

fn check(levels: Levels, seeds: Range<u64>) {
    let test = if levels == Levels::Default { "all_features" } else { "merging_databases" };
    let mut totals = BTreeMap::<String, u64>::new();
    for seed in seeds {
        let history = run(simulate(seed, levels, Planted::default()));
        if let Some(report) = history.report() {
            panic!(
                "seed {seed}:\n{report}\nreplay: KVASIR_FIRST_SEED={seed} KVASIR_SEEDS=1 \
                 cargo test --test suite sim::combined::{test} -- --include-ignored"
            );
        }
        for (name, count) in history.counts() {
            *totals.entry(name).or_default() += count;
        }
    }
    println!("{totals:#?}");
    let required =
        REQUIRED_COVERAGE.iter().chain(levels.required_coverage()).map(ToString::to_string);
    let required = required.chain(Fault::ALL.map(|fault| format!("{fault:?}")));
    let missing = Vec::from_iter(required.filter(|name| totals.get(name).is_none_or(|n| *n == 0)));
    assert!(missing.is_empty() || has_fresh_seeds(), "never exercised: {missing:?}");
}

#[test]
fn all_features_keep_their_guarantees() {
    check(Levels::Default, seeds(0..1));
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn guarantees_hold_for_more_seeds() {
    check(Levels::Default, seeds(1..7));
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn merging_databases_keep_their_guarantees() {
    check(Levels::Local, seeds(0..4));
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn sloppy_quorums_of_a_database_are_detected() {
    assert_detected((Bug::SloppyRedis, Levels::Default), 0..4, &[merging::CURRENT]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn inexact_replies_of_merging_commands_are_detected() {
    assert_detected((Bug::MergeUnderLease, Levels::Default), 0..4, &[merging::EXACT]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn expiry_violations_are_detected_without_timeline() {
    assert_detected(
        (Bug::NoTimeline, Levels::Local),
        0..1,
        &[reuse::ERASING, reuse::ERASED, reuse::INCREMENTS, reuse::ENDED],
    );
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn late_writes_and_merging_drains_are_detected() {
    use suspensions::{DRAINED, FORWARDED, OVER_HTTP, OVER_REDIS};
    assert_detected((Bug::RunLate, Levels::Local), 0..9, &[FORWARDED, OVER_REDIS, OVER_HTTP]);
    assert_detected((Bug::MergeAfterRead, Levels::Local), 0..9, &[DRAINED]);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn expiry_by_own_clock_is_detected() {
    assert_detected((Bug::OwnClock, Levels::Default), 0..9, &[expiry::EXPIRED]);
}

fn assert_detected((bug, levels): (Bug, Levels), mut seeds: Range<u64>, guarantees: &[&str]) {
    let mut missed = guarantees.to_vec();
    while !missed.is_empty()
        && let Some(seed) = seeds.next()
    {
        let broken = run(simulate(seed, levels, Planted::bug(bug))).violated_guarantees();
        println!("{bug:?} breaks {broken:?}");
        missed.retain(|guarantee| broken.iter().all(|name| name != guarantee));
    }
    assert!(missed.is_empty(), "{bug:?} does not break {missed:?}");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn same_seed_replays_same_history() {
    let [first, second] =
        [0, 0].map(|seed| run(simulate(seed, Levels::Default, Planted::default())).lines());
    assert_eq!(first.iter().zip(&second).find(|(first, second)| first != second), None);
    assert_eq!(first.len(), second.len());
}
