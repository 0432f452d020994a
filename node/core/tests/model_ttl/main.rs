//! Model of expiry: does it act as a delete at its instant, whoever knew of the TTL?
//!
//! Three replicas run commands on one key without reading each other, as the sides of a partition do, and now and then
//! one merges another. `world.rs` runs the product's code, and `spec.rs` derives from the history alone which writes a read
//! must and must not show. Every replica is read after every step.
//!
//! A record of bounded size cannot follow the rule in all cases. Each [`Limit`] excuses one kind, and the shortest history
//! that needs it is pinned here. `docs/internals/expiry.md` explains them.

#![allow(clippy::unwrap_used)] // a failed call fails the test

mod spec;
mod world;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use spec::Limit;
use world::Command::{self, *};
use world::{Rules, Step, check};

const HASH: &[Command] =
    &[Hset, Hincrby, AtomicHset, Expire(15), Expire(35), Persist, Del, HdelAll, Wait];
const STRING: &[Command] =
    &[Set, SetEx(15), SetEx(35), Incr, Expire(15), Expire(35), Persist, Del, Wait];

fn steps(commands: &[Command], replicas: usize) -> Vec<Step> {
    let pairs = (0..replicas).flat_map(|at| (0..replicas).map(move |from| (at, from)));
    let merges = pairs.filter(|(at, from)| at != from).map(|(at, from)| (at, Merge(from)));
    let commands = (0..replicas).flat_map(|at| commands.iter().map(move |command| (at, *command)));
    // Only the first has a majority.
    commands.filter(|step| step.0 == 0 || step.1 != AtomicHset).chain(merges).collect()
}

/// All histories of so many steps on two replicas.
fn exhaustive(commands: &[Command], length: u32) -> impl Iterator<Item = Vec<Step>> {
    let steps = steps(commands, 2);
    (0..steps.len().pow(length)).map(move |number| {
        Vec::from_iter((0..length).map(|at| steps[number / steps.len().pow(at) % steps.len()]))
    })
}

/// Longer ones on three.
fn random(commands: &[Command], count: u64) -> impl Iterator<Item = Vec<Step>> {
    let steps = steps(commands, 3);
    (0..count).map(move |seed| {
        let mut rng = SmallRng::seed_from_u64(seed);
        Vec::from_iter((0..14).map(|_| steps[rng.random_range(0..steps.len())]))
    })
}

fn assert_holds(rules: Rules, histories: impl Iterator<Item = Vec<Step>>) {
    for mut history in histories {
        let Err(mut why) = check(rules, &history) else { continue };
        // Waiting instead of a step keeps the times of the others.
        for at in (0..history.len()).rev() {
            let step = std::mem::replace(&mut history[at], (0, Wait));
            match check(rules, &history) {
                Ok(()) => history[at] = step,
                Err(shorter) => why = shorter,
            }
        }
        panic!("{why}\n{history:?}");
    }
}

#[test]
fn expiry_acts_as_a_delete_at_its_instant() {
    for commands in [HASH, STRING] {
        assert_holds(Rules::PRODUCT, exhaustive(commands, 3).chain(random(commands, 2_000)));
    }
}

#[test]
#[ignore = "large model: tests/run slow"]
fn expiry_does_so_in_many_more_histories() {
    let scale: u64 = std::env::var("KVASIR_MODEL_SCALE").map_or(1, |text| text.parse().unwrap());
    for commands in [HASH, STRING] {
        assert_holds(
            Rules::PRODUCT,
            exhaustive(commands, 4).chain(random(commands, 40_000 * scale)),
        );
    }
}

#[test]
fn expiry_is_exact_without_a_partition_however_fast_a_clock_is() {
    let rules = Rules { is_connected: true, ahead_ms: 120_000, limits: &[], ..Rules::PRODUCT };
    for commands in [HASH, STRING] {
        assert_holds(rules, random(commands, 1_000));
    }
}

#[test]
fn expiry_needs_the_timeline() {
    let untimed = Rules { is_timed: false, ..Rules::PRODUCT };
    let skewed = Rules { is_connected: true, ahead_ms: 120_000, ..untimed };
    for (rules, history, complaint) in [
        (untimed, &[(0, SetEx(15)), (0, Wait), (1, Incr)][..], "is lost"),
        (untimed, &[(0, Hset), (0, Expire(15)), (0, Wait), (1, Hset), (1, Expire(35))], "returned"),
        (untimed, &[(1, Hset), (0, Hset), (0, Expire(15)), (0, Wait), (0, Hset)], "returned"),
        (skewed, &[(1, Hset), (0, Expire(15))], "returned"),
    ] {
        assert!(check(rules, history).is_err_and(|why| why.contains(complaint)), "{history:?}");
        assert_eq!(check(Rules { is_timed: true, limits: &[], ..rules }, history), Ok(()));
    }
}

#[test]
fn expiry_has_each_of_its_limits() {
    let shared = [(0, Hset), (0, Expire(35)), (1, Merge(0))];
    let series =
        [&shared[..], &[(0, Persist), (1, Expire(15)), (1, Wait), (0, Expire(35))]].concat();
    let reused = [&shared[..], &[(1, Persist), (0, Wait), (0, Hset)]].concat();
    for (limit, history) in [
        (Limit::RunOfIncrements, &[(1, Incr), (0, SetEx(15)), (0, Wait), (1, Incr)][..]),
        (Limit::ReusedKey, &reused),
        (Limit::ReplacedSetting, &[(1, Hset), (1, Expire(15)), (0, Del), (0, Del)]),
        (Limit::ReplacedSetting, &series),
        (Limit::AtomicOrder, &[(1, Hset), (1, Expire(15)), (0, Wait), (0, AtomicHset)]),
    ] {
        let only = Rules { limits: Vec::leak(vec![limit]), ..Rules::PRODUCT };
        assert!(check(Rules { limits: &[], ..Rules::PRODUCT }, history).is_err(), "{history:?}");
        assert_eq!(check(only, history), Ok(()), "{limit:?}");
    }
}
