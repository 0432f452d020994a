//! Hash commands.

use bytes::Bytes;
use kvasir_core::redis::{KeyOp, Output, RedisType};

use super::codec::RedisReply;
use super::collection::{plan_count, plan_random, read_all, read_named, remove_named, scan};
use super::command::{Parsed, error, number, plan_op};
use super::output;

/// HSET, and HMSET, which replies `OK` instead of the number of new fields.
pub fn hset(args: &[Bytes], _: u64) -> Parsed {
    let is_hmset = args[0].eq_ignore_ascii_case(b"hmset");
    if !args.len().is_multiple_of(2) {
        let name = if is_hmset { "hmset" } else { "hset" };
        return error(&format!("ERR wrong number of arguments for '{name}' command"));
    }
    let fields = args[2..].as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone()));
    plan_op(&args[1], KeyOp::SetFields(fields.collect()), move |output| match output {
        Output::Count(_) if is_hmset => RedisReply::OK,
        other => other.into(),
    })
}

pub fn hsetnx(args: &[Bytes], _: u64) -> Parsed {
    plan_op(&args[1], KeyOp::SetFieldIfAbsent(args[2].clone(), args[3].clone()), RedisReply::from)
}

pub fn hget(args: &[Bytes], _: u64) -> Parsed {
    read_named(args, RedisType::Hash, output::single)
}

pub fn hmget(args: &[Bytes], _: u64) -> Parsed {
    read_named(args, RedisType::Hash, RedisReply::from)
}

pub fn hexists(args: &[Bytes], _: u64) -> Parsed {
    read_named(args, RedisType::Hash, |output| match output {
        Output::Values(values) => number(matches!(values[..], [Some(_)])),
        other => other.into(),
    })
}

pub fn hstrlen(args: &[Bytes], _: u64) -> Parsed {
    read_named(args, RedisType::Hash, |output| match output {
        Output::Values(one) => number(one.iter().flatten().map(Bytes::len).sum::<usize>() as i64),
        other => other.into(),
    })
}

pub fn hgetall(args: &[Bytes], _: u64) -> Parsed {
    read_all(&args[1], RedisType::Hash, RedisReply::from)
}

pub fn hkeys(args: &[Bytes], _: u64) -> Parsed {
    read_all(&args[1], RedisType::Hash, output::names)
}

pub fn hvals(args: &[Bytes], _: u64) -> Parsed {
    read_all(&args[1], RedisType::Hash, |output| match output {
        Output::Fields(all) => {
            RedisReply::List(all.into_iter().map(|(_, value)| RedisReply::Bytes(value)).collect())
        }
        other => other.into(),
    })
}

pub fn hlen(args: &[Bytes], _: u64) -> Parsed {
    plan_count(args, RedisType::Hash)
}

pub fn hdel(args: &[Bytes], _: u64) -> Parsed {
    remove_named(args, RedisType::Hash)
}

pub fn hrandfield(args: &[Bytes], now_ms: u64) -> Parsed {
    plan_random(args, now_ms, RedisType::Hash, Some(b"withvalues"))
}

pub fn hscan(args: &[Bytes], _: u64) -> Parsed {
    scan(args, RedisType::Hash)
}
