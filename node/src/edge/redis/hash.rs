//! Hash commands.

use bytes::Bytes;
use kvasir_core::redis::{KeyOp, RedisType};

use super::codec::RedisReply;
use super::collection::{
    changed_count, name_replies, plan_contains, plan_count, plan_op, plan_random_pairs, read_all,
    read_named, scan,
};
use super::command::{Parsed, error, number};

/// HSET, and HMSET, which replies `OK` instead of the number of new fields.
pub fn hset(args: &[Bytes], _: u64) -> Parsed {
    let is_hmset = args[0].eq_ignore_ascii_case(b"hmset");
    if !args.len().is_multiple_of(2) {
        let name = if is_hmset { "hmset" } else { "hset" };
        return error(&format!("ERR wrong number of arguments for '{name}' command"));
    }
    let fields = args[2..].chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone()));
    plan_op(&args[1], (KeyOp::SetFields(fields.collect()), false), move |result| {
        if is_hmset { RedisReply::OK } else { changed_count(result) }
    })
}

pub fn hsetnx(args: &[Bytes], _: u64) -> Parsed {
    plan_op(
        &args[1],
        (KeyOp::SetFieldIfAbsent(args[2].clone(), args[3].clone()), true),
        changed_count,
    )
}

pub fn hget(args: &[Bytes], _: u64) -> Parsed {
    read_named(&args[1], RedisType::Hash, &args[2..], |values| {
        RedisReply::bytes_or_null(values.into_iter().next().flatten())
    })
}

pub fn hmget(args: &[Bytes], _: u64) -> Parsed {
    read_named(&args[1], RedisType::Hash, &args[2..], |values| {
        RedisReply::List(values.into_iter().map(RedisReply::bytes_or_null).collect())
    })
}

pub fn hexists(args: &[Bytes], _: u64) -> Parsed {
    plan_contains(args, RedisType::Hash)
}

pub fn hstrlen(args: &[Bytes], _: u64) -> Parsed {
    read_named(&args[1], RedisType::Hash, &args[2..], |values| {
        number(values.into_iter().flatten().map(|value| value.len() as i64).sum::<i64>())
    })
}

pub fn hgetall(args: &[Bytes], _: u64) -> Parsed {
    read_all(&args[1], RedisType::Hash, |result| {
        let pair = |(name, value)| (RedisReply::Bytes(name), RedisReply::bytes_or_null(value));
        RedisReply::Map(result.elements.into_iter().map(pair).collect())
    })
}

pub fn hkeys(args: &[Bytes], _: u64) -> Parsed {
    read_all(&args[1], RedisType::Hash, |result| RedisReply::List(name_replies(result)))
}

pub fn hvals(args: &[Bytes], _: u64) -> Parsed {
    read_all(&args[1], RedisType::Hash, |result| {
        RedisReply::List(
            result
                .elements
                .into_iter()
                .map(|(_, value)| RedisReply::bytes_or_null(value))
                .collect(),
        )
    })
}

pub fn hlen(args: &[Bytes], _: u64) -> Parsed {
    plan_count(args, RedisType::Hash)
}

pub fn hdel(args: &[Bytes], _: u64) -> Parsed {
    plan_op(
        &args[1],
        (KeyOp::RemoveElements(RedisType::Hash, args[2..].to_vec()), false),
        changed_count,
    )
}

pub fn hrandfield(args: &[Bytes], now_ms: u64) -> Parsed {
    plan_random_pairs((args, now_ms), RedisType::Hash, b"withvalues", RedisReply::bytes_or_null)
}

pub fn hscan(args: &[Bytes], _: u64) -> Parsed {
    scan(args, KeyOp::GetElements(RedisType::Hash, None), |value| value)
}
