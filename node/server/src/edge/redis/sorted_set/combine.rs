//! `ZUNION`, `ZINTER`, `ZDIFF` and `ZINTERCARD`. Each key is read independently, and may also be a
//! set, whose members have the score 1.

use std::collections::BTreeMap;
use std::convert::identity;

use bytes::Bytes;
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult, Output, RedisType, Score};

use crate::edge::redis::codec::RedisReply;
use crate::edge::redis::command::{
    Parsed, error, integer, non_negative, number, plan_steps, syntax_error,
};
use crate::edge::redis::output;

#[derive(Clone, Copy, PartialEq)]
enum Combination {
    Union,
    Intersection,
    Difference,
    IntersectionCount,
}

struct Options {
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    /// The most that `ZINTERCARD` counts, or 0 for no limit.
    limit: u64,
}

type Members = BTreeMap<Bytes, f64>;

/// As in Redis, a product or sum that is NaN counts as 0.
fn or_zero(number: f64) -> f64 {
    if number.is_nan() { 0.0 } else { number }
}

fn sum(left: f64, right: f64) -> f64 {
    or_zero(left + right)
}

fn parse_options(
    mut words: &[Bytes],
    keys: usize,
    combination: Combination,
) -> Result<Options, RedisReply> {
    let mut options =
        Options { weights: vec![1.0; keys], aggregate: sum, with_scores: false, limit: 0 };
    let is_weighted = matches!(combination, Combination::Union | Combination::Intersection);
    let is_count = combination == Combination::IntersectionCount;
    while let [word, rest @ ..] = words {
        let used = match (&word.to_ascii_uppercase()[..], rest) {
            (b"WEIGHTS", _) if is_weighted && rest.len() >= keys => {
                let weights = rest[..keys].iter().map(|text| Score::parse(text).map(f64::from));
                let Some(weights) = weights.collect() else {
                    return error("ERR weight value is not a float");
                };
                options.weights = weights;
                keys
            }
            (b"AGGREGATE", [function, ..]) if is_weighted => {
                options.aggregate = match &function.to_ascii_uppercase()[..] {
                    b"SUM" => sum,
                    b"MIN" => f64::min,
                    b"MAX" => f64::max,
                    _ => return syntax_error(),
                };
                1
            }
            (b"WITHSCORES", _) if !is_count => {
                options.with_scores = true;
                0
            }
            (b"LIMIT", [limit, ..]) if is_count => {
                options.limit = non_negative(limit, "ERR LIMIT can't be negative")?;
                1
            }
            _ => return syntax_error(),
        };
        words = &rest[used..];
    }
    Ok(options)
}

/// Returns a key's members, given the results of reading it as a sorted set and as a set.
fn members(sorted_set: OpResult, set: OpResult) -> Result<Members, RedisReply> {
    match (sorted_set.output, set.output) {
        (Output::Scored(all), _) => {
            Ok(all.into_iter().map(|(name, one)| (name, one.into())).collect())
        }
        (_, Output::Members(all)) => Ok(all.into_iter().map(|name| (name, 1.0)).collect()),
        (other, _) => Err(other.into()),
    }
}

fn combine(sets: Vec<Members>, combination: Combination, options: &Options) -> Members {
    let mut sets = Vec::from_iter(sets.into_iter().zip(&options.weights));
    // Redis starts with the smallest set, and the order affects how a sum is rounded.
    if combination != Combination::Difference {
        sets.sort_by_key(|(set, _)| set.len());
    }
    let weighted = sets.into_iter().enumerate().map(|(index, (mut set, weight))| {
        // An intersection passes the NaN of a later set on to the aggregate.
        let fix = if index == 0 || combination == Combination::Union { or_zero } else { identity };
        set.values_mut().for_each(|score| *score = fix(*score * weight));
        set
    });
    let merge = |mut all: Members, set: Members| {
        match combination {
            Combination::Union => set.into_iter().for_each(|(name, score)| {
                let aggregate = |old: &mut f64| *old = (options.aggregate)(*old, score);
                all.entry(name).and_modify(aggregate).or_insert(score);
            }),
            Combination::Difference => set.keys().for_each(|name| _ = all.remove(name)),
            Combination::Intersection | Combination::IntersectionCount => {
                all.retain(|name, old| {
                    set.get(name).map(|score| *old = (options.aggregate)(*old, *score)).is_some()
                })
            }
        }
        all
    };
    weighted.reduce(merge).unwrap_or_default()
}

fn reply(all: Members, combination: Combination, options: &Options) -> RedisReply {
    if combination == Combination::IntersectionCount {
        let count = all.len() as u64;
        return number(if options.limit == 0 { count } else { count.min(options.limit) } as i64);
    }
    let scored = |(name, score)| (Score::try_from(score).unwrap_or_default(), name);
    let mut all = Vec::from_iter(all.into_iter().map(scored));
    all.sort_unstable();
    let all = all.into_iter().map(|(score, name)| (name, score));
    output::names_or_pairs(Output::Scored(all.collect()), options.with_scores)
}

fn plan(args: &[Bytes], combination: Combination) -> Parsed {
    let Some(count) = usize::try_from(integer(&args[1])?).ok().filter(|count| *count > 0) else {
        let name = String::from_utf8_lossy(&args[0]).to_ascii_lowercase();
        return error(&format!("ERR at least 1 input key is needed for '{name}' command"));
    };
    let Some((keys, words)) = args[2..].split_at_checked(count) else { return syntax_error() };
    // As in Redis, a wrong type takes precedence over invalid options.
    let options = parse_options(words, count, combination);
    let steps = keys.iter().flat_map(|key| {
        [RedisType::SortedSet, RedisType::Set].map(|kind| {
            let op = KeyOp::GetElements(kind, None);
            (key.clone(), KeyCommand::from(op))
        })
    });
    plan_steps(steps.collect(), move |results| {
        let mut results = results.into_iter();
        let sets = std::iter::from_fn(|| Some(members(results.next()?, results.next()?)));
        match (sets.collect(), options) {
            (Err(reply), _) | (_, Err(reply)) => reply,
            (Ok(sets), Ok(options)) => {
                reply(combine(sets, combination, &options), combination, &options)
            }
        }
    })
}

pub fn zunion(args: &[Bytes], _: u64) -> Parsed {
    plan(args, Combination::Union)
}

pub fn zinter(args: &[Bytes], _: u64) -> Parsed {
    plan(args, Combination::Intersection)
}

pub fn zdiff(args: &[Bytes], _: u64) -> Parsed {
    plan(args, Combination::Difference)
}

pub fn zintercard(args: &[Bytes], _: u64) -> Parsed {
    plan(args, Combination::IntersectionCount)
}
