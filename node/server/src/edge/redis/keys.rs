//! String commands, and commands on keys of any type.

use bytes::Bytes;
use kvasir_core::redis::{CommandError, Condition, Expiry, KeyCommand, KeyOp, OpResult, RedisType};

use super::codec::RedisReply;
use super::command::{Parsed, error, integer, number, plan_one, plan_steps, syntax_error};
use super::output::{self, error_reply};
use super::ttl::parse_expiry;
use crate::coordinator::InlineVec;

/// Plans one operation on a string key. Any other type yields `WRONGTYPE`.
fn plan_string_op(
    key: &Bytes,
    step: impl Into<KeyCommand>,
    build_reply: impl FnOnce(OpResult) -> RedisReply + 'static,
) -> Parsed {
    plan_one(key, step, |result| match result.kind {
        None | Some(RedisType::String) => build_reply(result),
        _ => error_reply(CommandError::WrongType),
    })
}

fn read_value() -> KeyCommand {
    KeyCommand::from(KeyOp::Get).returning_value()
}

fn previous(result: OpResult) -> RedisReply {
    RedisReply::bytes_or_null(result.previous)
}

pub fn get(args: &[Bytes], _: u64) -> Parsed {
    plan_string_op(&args[1], read_value(), previous)
}

pub fn mget(args: &[Bytes], _: u64) -> Parsed {
    let step = read_value();
    plan_steps(args[1..].iter().map(|key| (key.clone(), step.clone())).collect(), |result| {
        RedisReply::List(result.into_iter().map(previous).collect())
    })
}

pub fn strlen(args: &[Bytes], _: u64) -> Parsed {
    plan_string_op(&args[1], KeyOp::Get, |result| number(result.length as i64))
}

/// Negative offsets count from the end of the value.
pub fn getrange(args: &[Bytes], _: u64) -> Parsed {
    let (start, end) = (integer(&args[2])?, integer(&args[3])?);
    plan_string_op(&args[1], read_value(), move |result| {
        let value = result.previous.unwrap_or_default();
        let len = value.len() as i64;
        let resolve_offset = |at: i64| if at < 0 { (len + at).max(0) } else { at };
        let is_inverted = start < 0 && end < 0 && start > end;
        let (start, end) = (resolve_offset(start), resolve_offset(end).min(len - 1));
        let empty = is_inverted || start > end || len == 0;
        RedisReply::Bytes(if empty {
            Bytes::new()
        } else {
            value.slice(start as usize..=end as usize)
        })
    })
}

pub fn exists(args: &[Bytes], _: u64) -> Parsed {
    let step = KeyCommand::from(KeyOp::Get);
    plan_steps(args[1..].iter().map(|key| (key.clone(), step.clone())).collect(), count_present)
}

fn count_present(results: InlineVec<OpResult>) -> RedisReply {
    RedisReply::Number(results.iter().filter(|results| results.was_present()).count() as i64)
}

/// Plans `TYPE`.
pub fn kind(args: &[Bytes], _: u64) -> Parsed {
    plan_one(&args[1], KeyOp::Get, |result| RedisReply::Simple(type_name(result.kind)))
}

pub fn type_name(kind: Option<RedisType>) -> &'static str {
    kind.map_or("none", RedisType::name)
}

pub fn set(args: &[Bytes], now_ms: u64) -> Parsed {
    let (mut expiry, mut expiry_option, mut condition, mut return_value) =
        (None, None, Condition::Always, false);
    let mut rest = args[3..].iter();
    while let Some(option) = rest.next() {
        let word = option.to_ascii_uppercase();
        match &word[..] {
            b"NX" if condition == Condition::Always => condition = Condition::Absent,
            b"XX" if condition == Condition::Always => condition = Condition::Present,
            b"GET" => return_value = true,
            b"KEEPTTL" if expiry.is_none() => expiry = Some(Expiry::Keep),
            b"EX" | b"PX" | b"EXAT" | b"PXAT" if expiry.is_none() => {
                let Some(time_arg) = rest.next() else { return syntax_error() };
                expiry = Some(Expiry::Never);
                expiry_option = Some((word, time_arg));
            }
            _ => return syntax_error(),
        }
    }
    let expiry = match expiry_option {
        Some((word, time_arg)) => parse_expiry(&word, time_arg, "set", now_ms)?,
        None => expiry.unwrap_or(Expiry::Never),
    };
    let op = KeyOp::Set(args[2].clone(), expiry);
    if return_value {
        return plan_string_op(&args[1], KeyCommand { op, condition, return_value }, previous);
    }
    plan_one(&args[1], KeyCommand { op, condition, return_value }, |result| {
        if result.is_applied() { RedisReply::OK } else { RedisReply::Null }
    })
}

pub fn setnx(args: &[Bytes], _: u64) -> Parsed {
    let op = KeyOp::Set(args[2].clone(), Expiry::Never);
    plan_one(&args[1], KeyCommand::from(op).only_if(Condition::Absent), |result| {
        number(result.is_applied())
    })
}

fn setex_with_unit(args: &[Bytes], word: &[u8], command: &str, now_ms: u64) -> Parsed {
    let expiry = parse_expiry(word, &args[2], command, now_ms)?;
    plan_one(&args[1], KeyOp::Set(args[3].clone(), expiry), |_| RedisReply::OK)
}

pub fn setex(args: &[Bytes], now_ms: u64) -> Parsed {
    setex_with_unit(args, b"EX", "setex", now_ms)
}

pub fn psetex(args: &[Bytes], now_ms: u64) -> Parsed {
    setex_with_unit(args, b"PX", "psetex", now_ms)
}

pub fn getset(args: &[Bytes], _: u64) -> Parsed {
    let op = KeyOp::Set(args[2].clone(), Expiry::Never);
    plan_string_op(&args[1], KeyCommand::from(op).returning_value(), previous)
}

pub fn getdel(args: &[Bytes], _: u64) -> Parsed {
    plan_string_op(
        &args[1],
        KeyCommand::from(KeyOp::Delete).only_if(Condition::Present).returning_value(),
        previous,
    )
}

pub fn getex(args: &[Bytes], now_ms: u64) -> Parsed {
    let word = args.get(2).map(|word| word.to_ascii_uppercase());
    let step = match (word.as_deref(), args.len()) {
        (None, _) => read_value(),
        (Some(b"PERSIST"), 3) => KeyCommand::from(KeyOp::SetExpiry(Expiry::Never))
            .only_if(Condition::HasTtl)
            .returning_value(),
        (Some(word @ (b"EX" | b"PX" | b"EXAT" | b"PXAT")), 4) => {
            match parse_expiry(word, &args[3], "getex", now_ms) {
                Ok(expiry) => KeyCommand::from(KeyOp::SetExpiry(expiry))
                    .only_if(Condition::Present)
                    .returning_value(),
                // As in Redis, a missing key takes precedence over an invalid time.
                Err(reply) => {
                    let build_reply = |result: OpResult| {
                        if result.was_present() { reply } else { RedisReply::Null }
                    };
                    return plan_string_op(&args[1], KeyOp::Get, build_reply);
                }
            }
        }
        _ => return syntax_error(),
    };
    plan_string_op(&args[1], step, previous)
}

pub fn mset(args: &[Bytes], _: u64) -> Parsed {
    if args.len().is_multiple_of(2) {
        return error("ERR wrong number of arguments for 'mset' command");
    }
    let pairs = args[1..].as_chunks::<2>().0.iter();
    let step = |value: &Bytes| KeyCommand::from(KeyOp::Set(value.clone(), Expiry::Never));
    plan_steps(pairs.map(|pair| (pair[0].clone(), step(&pair[1]))).collect(), |_| RedisReply::OK)
}

/// `MSETNX` is supported only for a single key.
pub fn msetnx(args: &[Bytes], _: u64) -> Parsed {
    if args.len().is_multiple_of(2) {
        return error("ERR wrong number of arguments for 'msetnx' command");
    }
    if args[1..].iter().step_by(2).any(|key| *key != args[1]) {
        return error(
            "ERR MSETNX is not supported for several keys: the mode redis has no atomic multi-key operations. \
             try: SET NX for each key, or one hash",
        );
    }
    let op = KeyOp::Set(args[args.len() - 1].clone(), Expiry::Never);
    plan_one(&args[1], KeyCommand::from(op).only_if(Condition::Absent), |result| {
        number(result.is_applied())
    })
}

pub fn append(args: &[Bytes], _: u64) -> Parsed {
    let op = KeyOp::WriteRange(None, args[2].clone());
    plan_string_op(&args[1], op, output::length)
}

pub fn setrange(args: &[Bytes], _: u64) -> Parsed {
    let Ok(offset) = u64::try_from(integer(&args[2])?) else {
        return error("ERR offset is out of range");
    };
    let step = match args[3].is_empty() {
        true => KeyOp::Get,
        false => KeyOp::WriteRange(Some(offset), args[3].clone()),
    };
    plan_string_op(&args[1], step, output::length)
}

pub fn del(args: &[Bytes], _: u64) -> Parsed {
    let step = KeyCommand::from(KeyOp::Delete);
    plan_steps(args[1..].iter().map(|key| (key.clone(), step.clone())).collect(), count_present)
}
