//! Model of atomic (Paxos) commands on one key (`kvasir_core::atomic`), alone and mixed with plain
//! (non-atomic) commands.
//!
//! A *history* is about 20 commands under a seeded random schedule with loss, delay, duplicates,
//! partitions, crashes, evicted promises, clock skew and repair. A *family* of histories has a
//! fixed mix of commands, and may add partition moves, lost disks and reclaim. The Paxos rules,
//! merges, the codec, commands, dot assignment, quorum tallies and the rules of moves are
//! production code. `checker` then compares the clients' responses with the independent
//! specification in `spec`.
//!
//! - `rules` lists the families, `schedule` runs one history, and `world` holds its state.
//! - `replica`, `proposer`, `plain`, `moves`, `resizes` and `reclaim` model the node's code around
//!   the production functions.
//! - `refuted` disables one rule at a time, and `exhaustive` searches a small case completely.
//!
//! `KVASIR_MODEL_SCALE=n` (default 1) runs n times as many histories in the slow test, and lets the
//! checker search n times as long.
//!
//! Not modelled: request forwarding, data centers, bucket clears, reclaim generations that differ
//! between nodes, a WATCH across an erasure, a disk lost during a move, reads of unsynced data, and
//! plain writes that take longer than `WINDOW_MAX_MS`.

mod checker;
mod commands;
mod exhaustive;
mod moves;
mod plain;
mod proposer;
mod reclaim;
mod refuted;
mod replica;
mod resizes;
mod rules;
mod schedule;
mod spec;
mod world;

use std::ops::Range;

use checker::Failure;
use rules::{ATOMIC_ONLY, Family, Mutation, PLAIN_DEL_OF_HASHES, WITH_MERGES, WITH_OVERWRITES};
use world::{Counts, World};

/// The number of histories per family in the tests that always run.
const QUICK_HISTORIES: u64 = 400;
const SLOW_HISTORIES: u64 = 1_200;

/// Returns the search scale, which is 1 in CI.
fn scale() -> u64 {
    std::env::var("KVASIR_MODEL_SCALE").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn run_history(family: &Family, mutation: Mutation, seed: u64) -> Result<(), Failure> {
    World::new(family, mutation, seed, &mut Counts::new()).run()
}

/// Checks one history per family and seed, and returns the event counts. Panics with a trace of the
/// first history that fails.
fn check_families(families: &[Family], seeds: Range<u64>) -> Counts {
    let (mut all, histories) = (Counts::new(), seeds.end - seeds.start);
    for family in families {
        let (name, mut counts) = (family.name, Counts::new());
        for seed in seeds.clone() {
            match World::new(family, Mutation::None, seed, &mut counts).run() {
                Ok(()) => {}
                Err(Failure::Undecided) => *counts.entry("undecided").or_default() += 1,
                Err(_) => {
                    let rerun = World::new(family, Mutation::None, seed, &mut counts).traced();
                    panic!("{name}, seed {seed}: {:?}", rerun.run());
                }
            }
        }
        println!("{name}: {histories} histories, {counts:?}");
        let count = |event| counts.get(event).copied().unwrap_or(0);
        assert!(count("undecided") <= 1 + histories / 500, "{name}: too many undecided histories");
        assert!(
            count("answered") > histories * family.commands as u64 / 3,
            "{name}: little progress"
        );
        for event in ["changed", "adopted", "receipt found", "shortcut"] {
            assert!(family.atomic.is_empty() || count(event) > 0, "{name}: never {event}");
        }
        counts.into_iter().for_each(|(event, count)| *all.entry(event).or_default() += count);
    }
    all
}

fn assert_reached(counts: &Counts, events: &[&str]) {
    for event in events {
        assert!(counts.contains_key(event), "no history had the event {event:?}");
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn atomic_commands_are_linearizable() {
    let counts = check_families(ATOMIC_ONLY, 0..QUICK_HISTORIES);
    assert_reached(&counts, &["unknown", "promise evicted", "receipt forgotten", "disk lost"]);
    assert_reached(&counts, &["slot advanced", "erased", "folded", "freed"]);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn plain_reads_and_overwrites_are_linearizable_with_atomic_commands() {
    let counts = check_families(WITH_OVERWRITES, 0..QUICK_HISTORIES);
    assert_reached(&counts, &["SET outranked", "fallback write", "window skipped", "erased"]);
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn merging_writes_are_neither_lost_nor_applied_twice() {
    assert_reached(
        &check_families(WITH_MERGES, 0..QUICK_HISTORIES),
        &["fallback write", "erased", "folded"],
    );
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn commands_are_linearizable_while_the_number_of_owners_changes() {
    let counts = check_families(rules::WITH_RESIZES, 0..QUICK_HISTORIES);
    assert_reached(
        &counts,
        &["slot added", "slot removed", "resize reverted", "recovered", "slot advanced", "erased"],
    );
}

/// A plain DEL removes only the fields that it has read. A field written by a concurrent atomic
/// command survives, even if that command saw the old fields. A plain DEL of a hash or a Redis set
/// therefore merges with concurrent writes instead of being ordered among them.
#[test]
fn plain_del_of_a_hash_is_not_linearizable() {
    let mut verdicts =
        (0..QUICK_HISTORIES).map(|seed| run_history(&PLAIN_DEL_OF_HASHES, Mutation::None, seed));
    assert!(verdicts.any(|verdict| verdict == Err(Failure::NotLinearizable)));
}

#[test]
#[ignore = "long search: tests/run slow"]
fn atomic_guarantees_hold_in_a_long_series() {
    check_families(
        &[ATOMIC_ONLY, WITH_OVERWRITES, WITH_MERGES, rules::WITH_RESIZES].concat(),
        QUICK_HISTORIES..QUICK_HISTORIES + SLOW_HISTORIES * scale(),
    );
}
