//! Unions, intersections and differences of sets and sorted sets. A set's members have the score 1.
//!
//! All collections keep their names in one order. So an intersection reads only its smallest input,
//! a difference only its first, and both look those members up in the others leaf by leaf.

use std::ops::Range;

use bytes::Bytes;
use kvasir_core::redis::Score;
use kvasir_core::version::RedisType::{self, Set, SortedSet};
use kvasir_pages::Direction::Forward;

use crate::call::{Call, at_least, integer};
use crate::collection::{Collection, Probe, take};
use crate::data::{BYTES_PER_WORK, Data, ELEMENT_WORK};
use crate::error::{CommandError, CommandResult};
use crate::named::{HASH_BYTES, NAMES, ORDERED_MAX, reply_named};
use crate::scores::{SCORES, decode_score, encode_score};

#[derive(Clone, Copy, PartialEq)]
enum Combination {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy, PartialEq)]
enum Output<'a> {
    Reply,
    Count,
    Store(&'a Bytes),
}

struct Input {
    collection: Collection,
    weight: f64,
}

struct Member {
    /// Its hash and its name.
    key: Bytes,
    score: f64,
}

struct Options {
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    /// An intersection may end once it has this many members.
    limit: usize,
}

/// As in Redis, a product or sum that is NaN counts as 0.
fn or_zero(number: f64) -> f64 {
    if number.is_nan() { 0.0 } else { number }
}

fn score_of(value: &[u8]) -> f64 {
    if value.is_empty() { 1.0 } else { decode_score(value).into() }
}

impl Member {
    fn name(&self) -> &[u8] {
        &self.key[HASH_BYTES..]
    }

    fn score(&self) -> Score {
        Score::try_from(self.score).unwrap_or_default()
    }
}

fn probes(data: &mut Data, members: &[Member]) -> CommandResult<Vec<Probe>> {
    data.copy(members.iter().map(|member| member.key.len()).sum())?;
    Ok(members.iter().enumerate().map(|(at, member)| Probe::new(at, &member.key, b"")).collect())
}

/// Equal keys are compared in their whole length, and keep their order.
fn sort_by_key(data: &mut Data, members: &mut [Member]) -> CommandResult {
    data.charge(
        members.iter().map(|one| ELEMENT_WORK * (1 + one.key.len() / BYTES_PER_WORK)).sum(),
    )?;
    members.sort_by(|one, other| one.key.cmp(&other.key));
    Ok(())
}

impl Input {
    fn read(
        &mut self,
        data: &mut Data,
        ranks: Range<usize>,
        members: &mut Vec<Member>,
    ) -> CommandResult {
        self.collection.read(data, NAMES, (ranks, Forward), |one| {
            let score = or_zero(score_of(one.value) * self.weight);
            members.push(Member { key: one.share(one.key), score });
            Ok(())
        })
    }

    /// Returns the weighted score that each of these members has here.
    fn scores(&mut self, data: &mut Data, members: &[Member]) -> CommandResult<Vec<Option<f64>>> {
        let (mut scores, mut probes) = (vec![None; members.len()], probes(data, members)?);
        self.collection.update(data, (NAMES, &mut probes), |at, value| {
            scores[at] = value.as_ref().map(|value| score_of(value) * self.weight);
        })?;
        Ok(scores)
    }
}

fn union(data: &mut Data, inputs: &mut [Input], options: &Options) -> CommandResult<Vec<Member>> {
    let mut members = Vec::new();
    for input in inputs {
        input.read(data, 0..input.collection.len(), &mut members)?;
    }
    sort_by_key(data, &mut members)?;
    members.dedup_by(|later, first| {
        let is_same = later.key == first.key;
        first.score =
            if is_same { (options.aggregate)(first.score, later.score) } else { first.score };
        is_same
    });
    Ok(members)
}

fn intersection(
    data: &mut Data,
    inputs: &mut [Input],
    options: &Options,
) -> CommandResult<Vec<Member>> {
    let [smallest, others @ ..] = inputs else { return Ok(Vec::new()) };
    let (mut members, mut ranks, mut count) =
        (Vec::new(), 0..smallest.collection.len(), options.limit);
    while !ranks.is_empty() && members.len() < options.limit {
        let mut candidates = Vec::new();
        smallest.read(data, take(&mut ranks, count, Forward), &mut candidates)?;
        for other in &mut *others {
            let mut scores = other.scores(data, &candidates)?.into_iter();
            candidates.retain_mut(|one| {
                let score = scores.next().flatten();
                score.map(|score| one.score = (options.aggregate)(one.score, score)).is_some()
            });
        }
        members.append(&mut candidates);
        count = if data.keyspace.is_complete() { count.saturating_mul(2) } else { break };
    }
    members.truncate(options.limit);
    Ok(members)
}

fn difference(data: &mut Data, inputs: &mut [Input]) -> CommandResult<Vec<Member>> {
    let [first, others @ ..] = inputs else { return Ok(Vec::new()) };
    let (mut members, mut excluded) = (Vec::new(), Vec::new());
    first.read(data, 0..first.collection.len(), &mut members)?;
    for other in others {
        // Many small inputs must not each cost a pass over the members.
        if other.collection.len() < members.len() {
            other.read(data, 0..other.collection.len(), &mut excluded)?;
        } else {
            let mut scores = other.scores(data, &members)?.into_iter();
            members.retain(|_| scores.next().flatten().is_none());
        }
    }
    sort_by_key(data, &mut excluded)?;
    let mut excluded = excluded.iter().peekable();
    members.retain(|member| {
        while excluded.next_if(|one| one.key < member.key).is_some() {}
        excluded.peek().is_none_or(|one| one.key != member.key)
    });
    Ok(members)
}

fn open_inputs(call: &mut Call, keys: &[Bytes], kind: RedisType) -> CommandResult<Vec<Input>> {
    let open = |key| match call.read(key) {
        Some(entry) if entry.kind != Set && entry.kind != kind => Err(CommandError::WRONG_TYPE),
        entry => {
            Ok(Input { collection: Collection::of_any(call, (key, Set), entry)?, weight: 1.0 })
        }
    };
    keys.iter().map(open).collect()
}

fn store(call: &mut Call, (key, kind): (&Bytes, RedisType), members: &[Member]) -> CommandResult {
    let mut stored = Collection::replacing(call, key, kind);
    let value = |one: &Member| if kind == Set { Bytes::new() } else { encode_score(one.score()) };
    let names = (NAMES, &mut probes(&mut call.data, members)?[..]);
    stored.update(&mut call.data, names, |at, stored| *stored = Some(value(&members[at])))?;
    if kind == SortedSet {
        let mut probes =
            Vec::from_iter(members.iter().map(|one| Probe::new(0, &value(one), one.name())));
        stored.update(&mut call.data, (SCORES, &mut probes), |_, one| *one = Some(Bytes::new()))?;
    }
    stored.save(call)
}

/// `kind` is that of the result.
fn combine(
    call: &mut Call,
    (kind, combination, output): (RedisType, Combination, Output),
    mut inputs: Vec<Input>,
    options: &Options,
) -> CommandResult {
    // Redis starts with the smallest input too, and the order affects how a sum is rounded.
    if combination != Combination::Difference {
        inputs.sort_by_cached_key(|input| input.collection.len());
    }
    let mut members = match combination {
        Combination::Union => union(&mut call.data, &mut inputs, options)?,
        Combination::Intersection => intersection(&mut call.data, &mut inputs, options)?,
        Combination::Difference => difference(&mut call.data, &mut inputs)?,
    };
    match output {
        Output::Store(key) => store(call, (key, kind), &members)?,
        Output::Count => {}
        Output::Reply if kind == Set => {
            if members.len() <= ORDERED_MAX {
                members.sort_unstable_by(|one, other| one.name().cmp(other.name()));
            }
            call.reply.set(members.len())?;
            return members.iter().try_for_each(|member| call.reply.bulk(member.name()));
        }
        Output::Reply => {
            call.data.charge(ELEMENT_WORK * members.len())?;
            members.sort_unstable_by(|a, b| (a.score(), a.name()).cmp(&(b.score(), b.name())));
            call.reply.names(members.len(), options.with_scores)?;
            return members.iter().try_for_each(|member| {
                let score = options.with_scores.then(|| encode_score(member.score()));
                reply_named(&mut call.reply, kind, member.name(), score.as_deref())
            });
        }
    }
    call.reply.count(members.len())
}

impl Options {
    const DEFAULT: Self = Self {
        aggregate: |sum, score| or_zero(sum + score),
        with_scores: false,
        limit: usize::MAX,
    };

    /// Also sets the weights of the inputs.
    fn parse(
        mut args: &[Bytes],
        (combination, output): (Combination, Output),
        inputs: &mut [Input],
    ) -> CommandResult<Self> {
        let mut options = Self::DEFAULT;
        let is_weighted = combination != Combination::Difference && output != Output::Count;
        while let [word, rest @ ..] = args {
            let used = match (&word.to_ascii_lowercase()[..], rest) {
                (b"weights", _) if is_weighted && rest.len() >= inputs.len() => {
                    for (input, text) in inputs.iter_mut().zip(rest) {
                        let weight = Score::parse(text).map(f64::from);
                        input.weight =
                            weight.ok_or(CommandError::new("ERR weight value is not a float"))?;
                    }
                    inputs.len()
                }
                (b"aggregate", [function, ..]) if is_weighted => {
                    options.aggregate = match &function.to_ascii_lowercase()[..] {
                        b"sum" => Self::DEFAULT.aggregate,
                        b"min" => f64::min,
                        b"max" => f64::max,
                        _ => return Err(CommandError::SYNTAX),
                    };
                    1
                }
                (b"withscores", _) if output == Output::Reply => {
                    options.with_scores = true;
                    0
                }
                (b"limit", [limit, ..]) if output == Output::Count => {
                    let limit = at_least(0, limit, "ERR LIMIT can't be negative")?;
                    options.limit = if limit == 0 { usize::MAX } else { limit };
                    1
                }
                _ => return Err(CommandError::SYNTAX),
            };
            args = &rest[used..];
        }
        Ok(options)
    }
}

fn of_sets(
    call: &mut Call,
    keys: &[Bytes],
    combination: Combination,
    output: Output,
) -> CommandResult {
    let inputs = open_inputs(call, keys, Set)?;
    combine(call, (Set, combination, output), inputs, &Options::DEFAULT)
}

/// `args` begin with the number of keys.
fn of_sorted_sets(
    call: &mut Call,
    args: &[Bytes],
    combination: Combination,
    output: Output,
) -> CommandResult {
    let Some(count) = usize::try_from(integer(&args[0])?).ok().filter(|count| *count > 0) else {
        let text = format!("ERR at least 1 input key is needed for '{}' command", call.name);
        return Err(CommandError::formatted(text));
    };
    let (keys, options) = args[1..].split_at_checked(count).ok_or(CommandError::SYNTAX)?;
    // As in Redis, a wrong type takes precedence over invalid options.
    let mut inputs = open_inputs(call, keys, SortedSet)?;
    let options = Options::parse(options, (combination, output), &mut inputs)?;
    combine(call, (SortedSet, combination, output), inputs, &options)
}

/// Defines the command that replies with a combination, and the one that stores it.
macro_rules! combinations {
    ($($reply:ident $store:ident $run:ident $combination:ident;)*) => {$(
        pub(crate) fn $reply(call: &mut Call, args: &[Bytes]) -> CommandResult {
            $run(call, &args[1..], Combination::$combination, Output::Reply)
        }

        pub(crate) fn $store(call: &mut Call, args: &[Bytes]) -> CommandResult {
            $run(call, &args[2..], Combination::$combination, Output::Store(&args[1]))
        }
    )*};
}

combinations! {
    sunion sunionstore of_sets Union;
    sinter sinterstore of_sets Intersection;
    sdiff sdiffstore of_sets Difference;
    zunion zunionstore of_sorted_sets Union;
    zinter zinterstore of_sorted_sets Intersection;
    zdiff zdiffstore of_sorted_sets Difference;
}

pub(crate) fn zintercard(call: &mut Call, args: &[Bytes]) -> CommandResult {
    of_sorted_sets(call, &args[1..], Combination::Intersection, Output::Count)
}

pub(crate) fn sintercard(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let count = at_least(1, &args[1], "ERR numkeys should be greater than 0")?;
    let too_few = CommandError::new("ERR Number of keys can't be greater than number of args");
    let (keys, options) = args[2..].split_at_checked(count).ok_or(too_few)?;
    let options = Options::parse(options, (Combination::Intersection, Output::Count), &mut [])?;
    let inputs = open_inputs(call, keys, Set)?;
    combine(call, (Set, Combination::Intersection, Output::Count), inputs, &options)
}
