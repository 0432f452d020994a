//! Model of expiry: does it act as a delete at its deadline, even for writers that had not seen the
//! TTL?
//!
//! Three replicas run commands on one key without reading each other, as the sides of a network
//! partition do, and occasionally one merges another's record. `world` runs the production code,
//! and `spec` derives from the history alone which writes a read must and must not return. Every
//! replica is read after every step.
//!
//! A record of bounded size cannot follow the rule in all cases. Each [`Limit`] allows one kind of
//! exception, and a test here has the shortest history that needs it. `docs/internals/expiry.md`
//! explains them.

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
    &[Set, SetEx(15), SetEx(35), KeepTtl, Incr, Expire(15), Expire(35), Persist, Del, Wait];

fn steps(commands: &[Command], replicas: usize) -> Vec<Step> {
    let pairs = (0..replicas).flat_map(|at| (0..replicas).map(move |from| (at, from)));
    let merges = pairs.filter(|(at, from)| at != from).map(|(at, from)| (at, Merge(from)));
    let commands = (0..replicas).flat_map(|at| commands.iter().map(move |command| (at, *command)));
    // Only replica 0 is on the majority side, so only it can run atomic commands.
    commands.filter(|step| step.0 == 0 || step.1 != AtomicHset).chain(merges).collect()
}

/// Returns all histories of `length` steps on two replicas.
fn exhaustive(commands: &[Command], length: u32) -> impl Iterator<Item = Vec<Step>> {
    let steps = steps(commands, 2);
    (0..steps.len().pow(length)).map(move |number| {
        Vec::from_iter((0..length).map(|at| steps[number / steps.len().pow(at) % steps.len()]))
    })
}

/// Returns longer, random histories on three replicas.
fn random(commands: &[Command], count: u64) -> impl Iterator<Item = Vec<Step>> {
    let steps = steps(commands, 3);
    (0..count).map(move |seed| {
        let mut rng = SmallRng::seed_from_u64(seed);
        Vec::from_iter((0..14).map(|_| steps[rng.random_range(0..steps.len())]))
    })
}

fn assert_holds(rules: Rules, histories: impl Iterator<Item = Vec<Step>>) {
    for mut history in histories {
        let Err(mut violation) = check(rules, &history) else { continue };
        // Shrink the history. Replacing a step with `Wait` keeps the times of the other steps.
        for at in (0..history.len()).rev() {
            let step = std::mem::replace(&mut history[at], (0, Wait));
            match check(rules, &history) {
                Ok(()) => history[at] = step,
                Err(shorter) => violation = shorter,
            }
        }
        panic!("{violation}\n{history:?}");
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn expiry_acts_as_a_delete_at_its_instant() {
    for commands in [HASH, STRING] {
        assert_holds(Rules::PRODUCTION, exhaustive(commands, 3).chain(random(commands, 2_000)));
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn expiry_of_a_sorted_set_is_that_of_a_hash() {
    let rules = Rules { uses_sorted_set: true, ..Rules::PRODUCTION };
    assert_holds(rules, exhaustive(HASH, 3).chain(random(HASH, 2_000)));
}

#[test]
#[ignore = "large model: tests/run slow"]
fn expiry_acts_as_a_delete_in_long_search() {
    let scale: u64 = std::env::var("KVASIR_MODEL_SCALE").map_or(1, |text| text.parse().unwrap());
    for commands in [HASH, STRING] {
        assert_holds(
            Rules::PRODUCTION,
            exhaustive(commands, 4).chain(random(commands, 40_000 * scale)),
        );
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn expiry_is_exact_without_a_partition_however_fast_a_clock_is() {
    let rules = Rules { is_connected: true, ahead_ms: 120_000, limits: &[], ..Rules::PRODUCTION };
    for commands in [HASH, STRING] {
        assert_holds(rules, random(commands, 1_000));
    }
}

#[test]
fn expiry_leaves_later_writes_beside_kept_and_orphaned_ttls() {
    let (wait, merge) = ((0, Wait), (1, Merge(0)));
    for history in [
        &[(0, SetEx(15)), (0, KeepTtl), (1, Set)][..],
        &[(0, SetEx(15)), wait, (1, Incr), merge, (1, KeepTtl)],
        &[(0, Hincrby), merge, (1, HdelAll), (0, Expire(35)), merge, wait, (1, Hincrby), (0, Del)],
    ] {
        assert_eq!(check(Rules::PRODUCTION, history), Ok(()), "{history:?}");
    }
}

#[test]
fn expiry_needs_the_timeline() {
    let untimed = Rules { has_timeline: false, ..Rules::PRODUCTION };
    let skewed = Rules { is_connected: true, ahead_ms: 120_000, ..untimed };
    for (rules, history, expected_violation) in [
        (untimed, &[(0, SetEx(15)), (0, Wait), (1, Incr)][..], "is lost"),
        (untimed, &[(0, Hset), (0, Expire(15)), (0, Wait), (1, Hset), (1, Expire(35))], "returned"),
        (untimed, &[(1, Hset), (0, Hset), (0, Expire(15)), (0, Wait), (0, Hset)], "returned"),
        (skewed, &[(1, Hset), (0, Expire(15))], "returned"),
    ] {
        assert!(
            check(rules, history).is_err_and(|violation| violation.contains(expected_violation)),
            "{history:?}"
        );
        assert_eq!(check(Rules { has_timeline: true, limits: &[], ..rules }, history), Ok(()));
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
        (Limit::ReplacedTtlWrite, &[(1, Hset), (1, Expire(15)), (0, Del), (0, Del)]),
        (Limit::ReplacedTtlWrite, &series),
        (Limit::AtomicOrder, &[(1, Hset), (1, Expire(15)), (0, Wait), (0, AtomicHset)]),
    ] {
        let with_limit = Rules { limits: Vec::leak(vec![limit]), ..Rules::PRODUCTION };
        assert!(check(Rules { limits: &[], ..Rules::PRODUCTION }, history).is_err(), "{history:?}");
        assert_eq!(check(with_limit, history), Ok(()), "{limit:?}");
    }
}
