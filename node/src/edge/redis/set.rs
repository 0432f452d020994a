//! Set commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvasir_core::redis::{Condition, KeyCommand, KeyOp, RedisType};

use super::codec::RedisReply;
use super::collection::{
    changed_count, name_replies, parse_pick_count, parse_pop_count, pick_random, plan_contains,
    plan_count, plan_op, read_all, read_named, scan, seed,
};
use super::command::{Parsed, error, error_reply, integer, number, plan_steps, syntax_error};

pub fn scard(args: &[Bytes], _: u64) -> Parsed {
    plan_count(args, RedisType::Set)
}

pub fn srem(args: &[Bytes], _: u64) -> Parsed {
    plan_op(
        &args[1],
        (KeyOp::RemoveElements(RedisType::Set, args[2..].to_vec()), false),
        changed_count,
    )
}

pub fn sadd(args: &[Bytes], _: u64) -> Parsed {
    plan_op(&args[1], (KeyOp::AddMembers(args[2..].to_vec()), false), changed_count)
}

pub fn smembers(args: &[Bytes], _: u64) -> Parsed {
    read_all(&args[1], RedisType::Set, |result| RedisReply::Set(name_replies(result)))
}

pub fn sismember(args: &[Bytes], _: u64) -> Parsed {
    plan_contains(args, RedisType::Set)
}

pub fn smismember(args: &[Bytes], _: u64) -> Parsed {
    read_named(&args[1], RedisType::Set, &args[2..], |values| {
        RedisReply::List(values.into_iter().map(|value| number(value.is_some())).collect())
    })
}

pub fn spop(args: &[Bytes], now_ms: u64) -> Parsed {
    let Some(count) = args.get(2) else {
        return plan_op(&args[1], (KeyOp::Pop(1, seed(now_ms)), true), |result| {
            name_replies(result).pop().unwrap_or(RedisReply::Null)
        });
    };
    if args.len() > 3 {
        return syntax_error();
    }
    let count = parse_pop_count(count)?;
    plan_op(&args[1], (KeyOp::Pop(count, seed(now_ms)), true), |result| {
        RedisReply::Set(name_replies(result))
    })
}

pub fn srandmember(args: &[Bytes], now_ms: u64) -> Parsed {
    let seed = seed(now_ms);
    match args {
        [_, key] => read_all(key, RedisType::Set, move |result| {
            let member = pick_random(result, 1, seed).pop();
            RedisReply::bytes_or_null(member.map(|(name, _)| name))
        }),
        [_, key, count] => {
            let count = parse_pick_count(count)?;
            read_all(key, RedisType::Set, move |result| {
                let names = pick_random(result, count, seed).into_iter().map(|(name, _)| name);
                RedisReply::List(names.map(RedisReply::Bytes).collect())
            })
        }
        _ => syntax_error(),
    }
}

pub fn sscan(args: &[Bytes], _: u64) -> Parsed {
    scan(args, KeyOp::GetElements(RedisType::Set, None), |_| None)
}

/// Members in ascending order, as reads return them.
type Members = Vec<Bytes>;

/// Reads several sets independently and combines the first with the rest, which are deduplicated.
fn plan_set_op(
    keys: &[Bytes],
    combine: fn(Members, Vec<Members>) -> Members,
    build_reply: impl FnOnce(Members) -> RedisReply + 'static,
) -> Parsed {
    let step = KeyCommand {
        op: KeyOp::GetElements(RedisType::Set, None),
        condition: Condition::Always,
        return_value: true,
    };
    let keys = keys.iter().take(1).chain(BTreeSet::from_iter(keys.iter().skip(1)));
    plan_steps(keys.map(|key| (key.clone(), step.clone())).collect(), move |results| {
        if let Some(kind) = results.iter().find_map(|results| results.error) {
            return error_reply(kind);
        }
        let sets = results.into_iter();
        let mut sets =
            sets.map(|results| results.elements.into_iter().map(|(name, _)| name).collect());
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
