//! Model of atomic commands on one key (`kvasir_core::atomic`), alone and beside plain ones.
//!
//! Each history is some 20 commands under a seeded random schedule with loss, delay, duplicates, partitions, crashes, evicted
//! promises, clock skew and repair; in some families also moves, lost disks and reclaim. Promises, drafts, merges, the codec,
//! commands, minting, tallies and the proofs of moves are the functions that the node runs. What clients were told is then
//! judged (`judge.rs`) against a specification of its own (`spec.rs`).
//!
//! `rules.rs` lists the families, `schedule.rs` runs one history, and `world.rs` is its state. `replica.rs`, `proposer.rs`,
//! `plain.rs`, `moves.rs` and `reclaim.rs` do what the node does around those functions. `refuted.rs` leaves out one rule at a
//! time, and `exhaustive.rs` searches a small case completely. `KVASIR_MODEL_SCALE=n` (default 1) runs n times as many
//! histories in the long series, and lets the judge search n times as long.
//!
//! Not modelled: forwarding, data centers, clears, generations that differ between nodes, a WATCH across an erase, a disk lost
//! during a move, reads of what is not synced yet, and plain writes that take longer than the window.

mod commands;
mod exhaustive;
mod judge;
mod moves;
mod plain;
mod proposer;
mod reclaim;
mod refuted;
mod replica;
mod rules;
mod schedule;
mod spec;
mod world;

use std::ops::Range;

use judge::Failure;
use rules::{ATOMIC_ONLY, Family, PLAIN_DEL_OF_HASHES, WITH_MERGES, WITH_OVERWRITES, Weakness};
use world::{Counts, World};

/// The allocator that nodes run with.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Histories of each family in the short series.
const SHORT: u64 = 400;
const LONG: u64 = 1_200;

/// How far to go: 1 in CI.
fn scale() -> u64 {
    std::env::var("KVASIR_MODEL_SCALE").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn history(family: &Family, weakness: Weakness, seed: u64) -> Result<(), Failure> {
    World::new(family, weakness, seed, &mut Counts::new()).run()
}

/// Prints the first history that fails. Returns how often each event happened.
fn holds(families: &[Family], seeds: Range<u64>) -> Counts {
    let (mut all, histories) = (Counts::new(), seeds.end - seeds.start);
    for family in families {
        let (name, mut counts) = (family.name, Counts::new());
        for seed in seeds.clone() {
            match World::new(family, Weakness::None, seed, &mut counts).run() {
                Ok(()) => {}
                Err(Failure::Undecided) => *counts.entry("undecided").or_default() += 1,
                Err(_) => {
                    let again = World::new(family, Weakness::None, seed, &mut counts).traced();
                    panic!("{name}, seed {seed}: {:?}", again.run());
                }
            }
        }
        println!("{name}: {histories} histories, {counts:?}");
        let count = |event| counts.get(event).copied().unwrap_or(0);
        assert!(count("undecided") <= 1 + histories / 500, "{name}: too many were not judged");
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
fn atomic_commands_are_linearizable() {
    let counts = holds(ATOMIC_ONLY, 0..SHORT);
    assert_reached(&counts, &["unknown", "promise evicted", "receipt forgotten", "disk lost"]);
    assert_reached(&counts, &["slot advanced", "erased", "folded", "freed"]);
}

#[test]
fn plain_reads_and_overwrites_share_their_order() {
    let counts = holds(WITH_OVERWRITES, 0..SHORT);
    assert_reached(&counts, &["SET outranked", "fallback write", "window skipped", "erased"]);
}

#[test]
fn merging_writes_are_neither_lost_nor_taken_twice() {
    assert_reached(&holds(WITH_MERGES, 0..SHORT), &["fallback write", "erased", "folded"]);
}

/// A plain DEL removes the fields that it has read. One that an atomic command writes beside it stays, also if that command saw
/// the old fields. So DEL of a hash or a set is a merging write, unless it is atomic.
#[test]
fn a_plain_del_of_a_hash_is_outside_that_order() {
    let mut verdicts = (0..SHORT).map(|seed| history(&PLAIN_DEL_OF_HASHES, Weakness::None, seed));
    assert!(verdicts.any(|verdict| verdict == Err(Failure::NotLinearizable)));
}

#[test]
#[ignore = "long search: tests/run slow"]
fn a_long_series_keeps_every_promise() {
    holds(&[ATOMIC_ONLY, WITH_OVERWRITES, WITH_MERGES].concat(), SHORT..SHORT + LONG * scale());
}
