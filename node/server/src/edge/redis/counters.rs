//! Counter commands: incrementing and decrementing a key or a hash field.

use bytes::Bytes;
use kvasir_core::redis::number::RedisFloat;
use kvasir_core::redis::{CommandError, KeyOp, Output, RedisType};

use super::codec::RedisReply;
use super::command::{Parsed, error, integer, plan_one, plan_op};
use super::output::error_reply;

/// Replies with a field's new number. Redis words the errors differently for fields.
fn field_reply(output: Output) -> RedisReply {
    let expected = match output {
        Output::Failed(CommandError::NotAnInteger) => "an integer",
        Output::Failed(CommandError::NotAFloat) => "a float",
        other => return other.into(),
    };
    RedisReply::Error(format!("ERR hash value is not {expected}"))
}

fn add(key: &Bytes, by: i64) -> Parsed {
    plan_op(key, KeyOp::IncrBy(None, by), RedisReply::from)
}

pub fn incr(args: &[Bytes], _: u64) -> Parsed {
    add(&args[1], 1)
}

pub fn decr(args: &[Bytes], _: u64) -> Parsed {
    add(&args[1], -1)
}

pub fn incrby(args: &[Bytes], _: u64) -> Parsed {
    add(&args[1], integer(&args[2])?)
}

pub fn decrby(args: &[Bytes], _: u64) -> Parsed {
    match integer(&args[2])?.checked_neg() {
        Some(by) => add(&args[1], by),
        None => error("ERR decrement would overflow"),
    }
}

pub fn hincrby(args: &[Bytes], _: u64) -> Parsed {
    plan_op(&args[1], KeyOp::IncrBy(Some(args[2].clone()), integer(&args[3])?), field_reply)
}

pub fn incrbyfloat(args: &[Bytes], _: u64) -> Parsed {
    if RedisFloat::parse(&args[2]).is_none() {
        // As in Redis, a wrong type takes precedence over an invalid increment.
        return plan_one(&args[1], KeyOp::Get, |result| match result.kind {
            None | Some(RedisType::String) => error_reply(CommandError::NotAFloat),
            _ => error_reply(CommandError::WrongType),
        });
    }
    let op = KeyOp::IncrByFloat(None, args[2].clone());
    plan_op(&args[1], op, RedisReply::from)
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
    plan_op(&args[1], op, field_reply)
}
