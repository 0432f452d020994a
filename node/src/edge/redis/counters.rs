//! Counter commands: incrementing and decrementing a key or a hash field.

use bytes::Bytes;
use kvasir_core::redis::number::RedisFloat;
use kvasir_core::redis::{CommandError, Condition, KeyOp, OpResult, RedisType};

use super::codec::RedisReply;
use super::command::{Parsed, error, error_reply, integer, number, plan_one, read_op};

/// Replies with the counter's new value, as an integer or as text.
fn counter_reply(result: OpResult, in_hash: bool, is_integer: bool) -> RedisReply {
    let value = result.value.unwrap_or_default();
    match (result.error, in_hash) {
        (None, _) if is_integer => integer(&value).map_or_else(|error| error, number),
        (None, _) => RedisReply::Bytes(value),
        (Some(CommandError::NotAnInteger), true) => {
            RedisReply::Error("ERR hash value is not an integer".into())
        }
        (Some(CommandError::NotAFloat), true) => {
            RedisReply::Error("ERR hash value is not a float".into())
        }
        (Some(kind), _) => error_reply(kind),
    }
}

fn add(key: &Bytes, field: Option<&Bytes>, by: i64) -> Parsed {
    let (op, in_hash) = (KeyOp::IncrBy(field.cloned(), by), field.is_some());
    plan_one(key, (op, Condition::Always, true), move |result| counter_reply(result, in_hash, true))
}

pub fn incr(args: &[Bytes], _: u64) -> Parsed {
    add(&args[1], None, 1)
}

pub fn decr(args: &[Bytes], _: u64) -> Parsed {
    add(&args[1], None, -1)
}

pub fn incrby(args: &[Bytes], _: u64) -> Parsed {
    add(&args[1], None, integer(&args[2])?)
}

pub fn decrby(args: &[Bytes], _: u64) -> Parsed {
    match integer(&args[2])?.checked_neg() {
        Some(by) => add(&args[1], None, by),
        None => error("ERR decrement would overflow"),
    }
}

pub fn hincrby(args: &[Bytes], _: u64) -> Parsed {
    add(&args[1], Some(&args[2]), integer(&args[3])?)
}

pub fn incrbyfloat(args: &[Bytes], _: u64) -> Parsed {
    if RedisFloat::parse(&args[2]).is_none() {
        // As in Redis, a wrong type takes precedence over an invalid increment.
        return plan_one(&args[1], read_op(false), |result| match result.kind {
            None | Some(RedisType::String) => error_reply(CommandError::NotAFloat),
            _ => error_reply(CommandError::WrongType),
        });
    }
    let op = KeyOp::IncrByFloat(None, args[2].clone());
    plan_one(&args[1], (op, Condition::Always, true), |result| counter_reply(result, false, false))
}

pub fn hincrbyfloat(args: &[Bytes], _: u64) -> Parsed {
    match RedisFloat::parse(&args[3]) {
        None => return Err(error_reply(CommandError::NotAFloat)),
        Some(amount) if amount.checked_add(RedisFloat::from_integer(0)).is_none() => {
            return error("ERR value is NaN or Infinity");
        }
        Some(_) => {}
    }
    let op = KeyOp::IncrByFloat(Some(args[2].clone()), args[3].clone());
    plan_one(&args[1], (op, Condition::Always, true), |result| counter_reply(result, true, false))
}
