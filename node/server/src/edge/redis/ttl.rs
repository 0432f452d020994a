//! TTL commands: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use bytes::Bytes;
use kvasir_core::redis::{Condition, Expiry, KeyCommand, KeyOp, Output};

use super::codec::RedisReply;
use super::command::{Parsed, error, integer, number, plan_one};

/// Replies with the remaining time that `op` returns, or else with the deadline, in some unit.
fn plan_ttl_read(key: &Bytes, op: KeyOp, from_ms: fn(u64) -> u64) -> Parsed {
    plan_one(key, op, move |result| match (result.kind, result.expires_ms, result.output) {
        (None, ..) => number(-2),
        (_, None, _) => number(-1),
        (_, _, Output::TtlMs(ms)) | (_, Some(ms), _) => number(from_ms(ms) as i64),
    })
}

pub fn ttl(args: &[Bytes], _: u64) -> Parsed {
    plan_ttl_read(&args[1], KeyOp::GetTtl, |ms| (ms + 500) / 1_000)
}

pub fn pttl(args: &[Bytes], _: u64) -> Parsed {
    plan_ttl_read(&args[1], KeyOp::GetTtl, |ms| ms)
}

pub fn expiretime(args: &[Bytes], _: u64) -> Parsed {
    plan_ttl_read(&args[1], KeyOp::Get, |ms| ms / 1_000)
}

pub fn pexpiretime(args: &[Bytes], _: u64) -> Parsed {
    plan_ttl_read(&args[1], KeyOp::Get, |ms| ms)
}

/// Parses the expiry time given with `EX`, `PX`, `EXAT` or `PXAT`. `now_ms` only bounds its range.
pub(super) fn parse_expiry(
    word: &[u8],
    text: &[u8],
    command: &str,
    now_ms: u64,
) -> Result<Expiry, RedisReply> {
    let given = integer(text)?;
    let invalid = || error(&format!("ERR invalid expire time in '{command}' command"));
    let (unit_ms, base_ms) = match word {
        b"EX" => (1_000, now_ms),
        b"PX" => (1, now_ms),
        b"EXAT" => (1_000, 0),
        _ => (1, 0),
    };
    let at = u64::try_from(given).ok().filter(|given| *given > 0);
    let at = at.and_then(|given| given.checked_mul(unit_ms)?.checked_add(base_ms));
    match at.filter(|at| i64::try_from(*at).is_ok()) {
        Some(at) if word.ends_with(b"AT") => Ok(Expiry::At(at)),
        Some(at) => Ok(Expiry::After(at - now_ms)),
        None => invalid(),
    }
}

/// Parses the `NX`, `XX`, `GT` and `LT` options of `EXPIRE`.
fn parse_condition(options: &[Bytes]) -> Result<Condition, RedisReply> {
    let mut chosen = [false; 4];
    for option in options {
        let index =
            [&b"NX"[..], b"XX", b"GT", b"LT"].iter().position(|w| option.eq_ignore_ascii_case(w));
        let Some(index) = index else {
            return error(&format!("ERR Unsupported option {}", String::from_utf8_lossy(option)));
        };
        chosen[index] = true;
    }
    Ok(match chosen {
        [true, false, false, false] => Condition::NoTtl,
        [true, ..] => {
            return error("ERR NX and XX, GT or LT options at the same time are not compatible");
        }
        [_, _, true, true] => {
            return error("ERR GT and LT options at the same time are not compatible");
        }
        // GT implies XX, because a key without a TTL counts as expiring infinitely late.
        [_, _, true, _] => Condition::ExtendsTtl,
        [_, true, _, true] => Condition::ShortensExistingTtl,
        [_, _, _, true] => Condition::ShortensTtl,
        [_, true, ..] => Condition::HasTtl,
        _ => Condition::Present,
    })
}

fn expire_with_unit(args: &[Bytes], word: &[u8], command: &str, now_ms: u64) -> Parsed {
    let condition = parse_condition(&args[3..])?;
    // A time in the past deletes the key, unless converting it to milliseconds overflows.
    let expiry = match integer(&args[2])? {
        given @ ..=0 if word.starts_with(b"P") || given.checked_mul(1_000).is_some() => {
            Expiry::At(0)
        }
        _ => parse_expiry(word, &args[2], command, now_ms)?,
    };
    plan_one(&args[1], KeyCommand::from(KeyOp::SetExpiry(expiry)).only_if(condition), |result| {
        number(result.is_applied())
    })
}

pub fn expire(args: &[Bytes], now_ms: u64) -> Parsed {
    expire_with_unit(args, b"EX", "expire", now_ms)
}

pub fn pexpire(args: &[Bytes], now_ms: u64) -> Parsed {
    expire_with_unit(args, b"PX", "pexpire", now_ms)
}

pub fn expireat(args: &[Bytes], now_ms: u64) -> Parsed {
    expire_with_unit(args, b"EXAT", "expireat", now_ms)
}

pub fn pexpireat(args: &[Bytes], now_ms: u64) -> Parsed {
    expire_with_unit(args, b"PXAT", "pexpireat", now_ms)
}

pub fn persist(args: &[Bytes], _: u64) -> Parsed {
    plan_one(
        &args[1],
        KeyCommand::from(KeyOp::SetExpiry(Expiry::Never)).only_if(Condition::HasTtl),
        |result| number(result.is_applied()),
    )
}
