//! Set commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvasir_core::redis::{KeyCommand, KeyOp, Output, RedisType};

use super::codec::RedisReply;
use super::collection::{
    parse_pop_count, plan_count, plan_random, read_all, read_named, remove_named, scan, seed,
};
use super::command::{Parsed, error, integer, number, plan_op, plan_steps, syntax_error};
use super::output;

pub fn scard(args: &[Bytes], _: u64) -> Parsed {
    plan_count(args, RedisType::Set)
}

pub fn srem(args: &[Bytes], _: u64) -> Parsed {
    remove_named(args, RedisType::Set)
}

pub fn sadd(args: &[Bytes], _: u64) -> Parsed {
    plan_op(&args[1], KeyOp::AddMembers(args[2..].to_vec()), RedisReply::from)
}

pub fn smembers(args: &[Bytes], _: u64) -> Parsed {
    read_all(&args[1], RedisType::Set, RedisReply::from)
}

pub fn sismember(args: &[Bytes], _: u64) -> Parsed {
    read_named(args, RedisType::Set, output::single)
}

pub fn smismember(args: &[Bytes], _: u64) -> Parsed {
    read_named(args, RedisType::Set, RedisReply::from)
}

pub fn spop(args: &[Bytes], now_ms: u64) -> Parsed {
    let pop = |count| KeyOp::Pop(count, seed(now_ms));
    match args {
        [_, key] => plan_op(key, pop(1), output::single),
        [_, key, count] => plan_op(key, pop(parse_pop_count(count)?), RedisReply::from),
        _ => syntax_error(),
    }
}

pub fn srandmember(args: &[Bytes], now_ms: u64) -> Parsed {
    if args.len() > 3 { syntax_error() } else { plan_random(args, now_ms, RedisType::Set, None) }
}

pub fn sscan(args: &[Bytes], _: u64) -> Parsed {
    scan(args, RedisType::Set)
}

/// Members in ascending order, as reads return them.
type Members = Vec<Bytes>;

/// Reads several sets independently and combines the first with the rest, which are deduplicated.
fn plan_set_op(
    keys: &[Bytes],
    combine: fn(Members, Vec<Members>) -> Members,
    build_reply: impl FnOnce(Members) -> RedisReply + 'static,
) -> Parsed {
    let step = KeyCommand::from(KeyOp::GetElements(RedisType::Set, None));
    let keys = keys.iter().take(1).chain(BTreeSet::from_iter(keys.iter().skip(1)));
    plan_steps(keys.map(|key| (key.clone(), step.clone())).collect(), move |results| {
        let mut sets = Vec::new();
        for result in results {
            let Output::Members(members) = result.output else { return result.output.into() };
            sets.push(members);
        }
        let mut sets = sets.into_iter();
        build_reply(combine(sets.next().unwrap_or_default(), sets.collect()))
    })
}

fn set_reply(set: Members) -> RedisReply {
    RedisReply::Set(set.into_iter().map(RedisReply::Bytes).collect())
}

fn union(mut first: Members, others: Vec<Members>) -> Members {
    first.extend(others.into_iter().flatten());
    // `sort` is adaptive, so this only merges the already sorted sets.
    first.sort();
    first.dedup();
    first
}

fn intersection(mut first: Members, others: Vec<Members>) -> Members {
    for other in others {
        first.retain(|name| other.binary_search(name).is_ok());
    }
    first
}

fn difference(first: Members, others: Vec<Members>) -> Members {
    // Look up the other sets' members in `first`, to avoid scanning a large `first` once per set.
    let mut kept = vec![true; first.len()];
    for at in others.iter().flatten().filter_map(|name| first.binary_search(name).ok()) {
        kept[at] = false;
    }
    first.into_iter().zip(kept).filter_map(|(name, kept)| kept.then_some(name)).collect()
}

pub fn sinter(args: &[Bytes], _: u64) -> Parsed {
    plan_set_op(&args[1..], intersection, set_reply)
}

pub fn sunion(args: &[Bytes], _: u64) -> Parsed {
    plan_set_op(&args[1..], union, set_reply)
}

pub fn sdiff(args: &[Bytes], _: u64) -> Parsed {
    plan_set_op(&args[1..], difference, set_reply)
}

pub fn sintercard(args: &[Bytes], _: u64) -> Parsed {
    let count = integer(&args[1]).ok().and_then(|count| usize::try_from(count).ok());
    let Some(count) = count.filter(|count| *count > 0) else {
        return error("ERR numkeys should be greater than 0");
    };
    let Some((keys, options)) = args[2..].split_at_checked(count) else {
        return error("ERR Number of keys can't be greater than number of args");
    };
    let limit = match options {
        [] => 0,
        [word, limit] if word.eq_ignore_ascii_case(b"limit") => {
            match integer(limit).ok().and_then(|limit| usize::try_from(limit).ok()) {
                Some(limit) => limit,
                None => return error("ERR LIMIT can't be negative"),
            }
        }
        _ => return syntax_error(),
    };
    let limit = if limit == 0 { usize::MAX } else { limit };
    plan_set_op(keys, intersection, move |set| number(set.len().min(limit) as i64))
}
