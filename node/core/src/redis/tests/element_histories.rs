//! Random histories of concurrent changes to a counter or a set, on three replicas with late
//! messages, restarts and deleted records. The histories must also refute each plausible
//! alternative to the real rules.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::commands::{Replicas, T, command};
use super::*;

/// The real rules, or a deliberately broken variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    Correct,
    /// INCR reads the number and writes the next one.
    Rewrites,
    /// A write covers everything that its coordinator holds, even if it was not read.
    CoversUnseen,
    /// A node reuses its actor after its record was deleted.
    ReusesActor,
    /// SADD of an existing member writes nothing.
    SkipsRepeatedAdd,
}

/// A command that has read but not yet written.
struct InFlightCommand {
    node: usize,
    op: KeyOp,
    read: SiblingSet,
    /// The tick at which the command read.
    tick: usize,
}

struct World {
    replicas: Replicas,
    rng: SmallRng,
    mutation: Mutation,
    in_flight: Vec<InFlightCommand>,
    tick: usize,
}

impl World {
    fn new(seed: u64, mutation: Mutation) -> Self {
        let (replicas, rng) = (Replicas::new(), SmallRng::seed_from_u64(seed));
        Self { replicas, rng, mutation, in_flight: Vec::new(), tick: 0 }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    fn begin(&mut self, op: KeyOp) {
        let node = self.rng.random_range(0..3);
        let read = self.replicas.read(node);
        self.in_flight.push(InFlightCommand { node, op, read, tick: self.tick });
    }

    /// Completes a random in-flight command, and returns it with its result.
    fn finish(&mut self) -> Option<(InFlightCommand, OpResult)> {
        let count = self.in_flight.len();
        let pending = (count > 0).then(|| self.rng.random_range(0..count))?;
        let pending = self.in_flight.swap_remove(pending);
        let mut key = RedisKey::from_set(&pending.read, T);
        let mut result = key.apply(&command(pending.op.clone(), Condition::Always));
        if self.mutation == Mutation::Rewrites && matches!(pending.op, KeyOp::IncrBy(..)) {
            let sum = key.value().unwrap_or_default();
            key = RedisKey::from_set(&pending.read, T);
            result = key.apply(&command(KeyOp::Set(sum, Expiry::Keep), Condition::Always));
        }
        let skip_write = self.mutation == Mutation::SkipsRepeatedAdd
            && matches!(pending.op, KeyOp::AddMembers(_))
            && result.output == Output::Count(0);
        if let Some(mut change) = key.into_change(&pending.read).filter(|_| !skip_write) {
            if self.mutation == Mutation::CoversUnseen {
                change.covers.join(self.replicas.sets[pending.node].context());
            }
            self.replicas.write(pending.node, T, change);
        }
        Some((pending, result))
    }

    /// Advances time, and randomly delivers or duplicates messages, restarts nodes and drops
    /// records.
    fn inject_faults(&mut self) {
        self.tick += 1;
        let index = self.rng.random_range(0..8);
        if self.chance(30) {
            self.replicas.deliver(index);
        }
        if self.chance(10) && !self.replicas.delayed.is_empty() {
            let again = self.replicas.delayed[index % self.replicas.delayed.len()].clone();
            self.replicas.delayed.push(again);
        }
        let node = self.rng.random_range(0..3);
        if self.chance(5) {
            self.replicas.restart(node, 1_000 + self.tick as u64);
        }
        // A record is handed off before it is deleted, and its current actor is deleted with it.
        if self.chance(5) {
            let record = std::mem::take(&mut self.replicas.sets[node]);
            self.replicas.sets[(node + 1) % 3].merge_in(&record);
            self.replicas.sets[(node + 2) % 3].merge_in(&record);
            if self.mutation != Mutation::ReusesActor {
                self.replicas.forget(node);
            }
        }
    }
}

/// Checks that every increment is counted exactly once, either by a reset or in the final value.
fn check_counter(seed: u64, mutation: Mutation) -> Result<(), String> {
    let mut world = World::new(seed, mutation);
    let (mut sum, mut reset_total, mut added) = (0_i128, 0_i128, 0_i128);
    let number = |text: Option<Bytes>| {
        text.map_or(0, |text| String::from_utf8_lossy(&text).parse().unwrap_or(0_i128))
    };
    for turn in 0..40_u32 {
        let reset_in_flight =
            world.in_flight.iter().any(|pending| matches!(pending.op, KeyOp::Set(..)));
        if turn < 30 && world.chance(60) {
            let by = 3_i64.pow(turn) * if world.chance(30) { -1 } else { 1 };
            let is_reset = !reset_in_flight && world.chance(25);
            world.begin(if is_reset {
                KeyOp::Set("0".into(), Expiry::Never)
            } else {
                KeyOp::IncrBy(None, by)
            });
        }
        if world.chance(50) || turn >= 30 {
            match world.finish() {
                Some((InFlightCommand { op: KeyOp::IncrBy(_, by), .. }, _)) => {
                    added += i128::from(by)
                }
                Some((_, result)) => reset_total += number(result.previous),
                None => {}
            }
        }
        world.inject_faults();
    }
    while let Some((pending, result)) = world.finish() {
        match pending.op {
            KeyOp::IncrBy(_, by) => added += i128::from(by),
            _ => reset_total += number(result.previous),
        }
    }
    sum += number(RedisKey::from_set(&world.replicas.converge(), T).value());
    let all = sum + reset_total;
    if all == added { Ok(()) } else { Err(format!("{added} was added, and {all} is there")) }
}

/// Checks that a member survives if every command that could remove it read before it was added.
fn check_members(seed: u64, mutation: Mutation) -> Result<(), String> {
    let mut world = World::new(seed, mutation);
    let name = |turn: u32| Bytes::from(vec![b'a' + (turn % 2) as u8]);
    let (mut added, mut read) = ([0; 2], [0; 2]);
    let mut record = |done: Option<(InFlightCommand, OpResult)>, tick: usize| match done {
        Some((InFlightCommand { op: KeyOp::AddMembers(names), .. }, _)) => {
            added[usize::from(names[0][0] - b'a')] = tick;
        }
        // Count every removal against both members, since removing the last one deletes the key.
        Some((pending, _)) => {
            read.iter_mut().for_each(|read| *read = (*read).max(pending.tick + 1))
        }
        None => {}
    };
    for turn in 0..30 {
        if world.chance(60) {
            let op = match world.rng.random_range(0..5) {
                0..3 => KeyOp::AddMembers(vec![name(turn)]),
                3 => KeyOp::RemoveElements(RedisType::Set, vec![name(turn)]),
                _ => KeyOp::SetExpiry(Expiry::At(T)),
            };
            world.begin(op);
        }
        if world.chance(50) {
            let done = world.finish();
            record(done, world.tick + 1);
        }
        world.inject_faults();
    }
    while let Some(done) = world.finish() {
        world.tick += 1;
        record(Some(done), world.tick + 1);
    }
    let end = RedisKey::from_set(&world.replicas.converge(), T);
    let lost = (0..2).find(|at| {
        added[*at] > read[*at] && !end.elements().any(|(member, _)| *member == name(*at as u32))
    });
    lost.map_or(Ok(()), |at| {
        Err(format!("member {at} was added at {}, and all had read by {}", added[at], read[at]))
    })
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn histories_pass_and_every_mutation_is_caught() {
    for (seed, check) in (0..2_000)
        .flat_map(|seed| [(seed, check_counter as fn(u64, Mutation) -> _), (seed, check_members)])
    {
        assert_eq!(check(seed, Mutation::Correct), Ok(()), "seed {seed}");
    }
    let mutations = [
        (Mutation::Rewrites, check_counter as fn(u64, Mutation) -> Result<(), String>),
        (Mutation::CoversUnseen, check_counter),
        (Mutation::ReusesActor, check_counter),
        (Mutation::SkipsRepeatedAdd, check_members),
    ];
    for (mutation, check) in mutations {
        let found = (0..2_000).find_map(|seed| Some((seed, check(seed, mutation).err()?)));
        println!(
            "{mutation:?}: {:?}",
            found.as_ref().unwrap_or_else(|| panic!("{mutation:?} was not caught"))
        );
    }
}
