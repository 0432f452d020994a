//! TTL commands: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use bytes::Bytes;
use kvasir_core::version::{Condition, Expiry, KeyOp};

use super::codec::RedisReply;
use super::command::{Parsed, error, integer, number, plan_one, read_op};

/// Replies with the remaining TTL, or the expiry time if `now_ms` is `None`, in units of `unit_ms`.
fn plan_ttl_read(key: &Bytes, unit_ms: u64, now_ms: Option<u64>) -> Parsed {
    plan_one(key, read_op(false), move |result| match (result.present, result.expires_ms) {
        (false, _) => number(-2),
        (true, None) => number(-1),
        (true, Some(at)) => {
            let remaining = at.saturating_sub(now_ms.unwrap_or(0));
            let rounded = if now_ms.is_some() { remaining + unit_ms / 2 } else { remaining };
            number((rounded / unit_ms) as i64)
        }
    })
}

pub fn ttl(args: &[Bytes], now_ms: u64) -> Parsed {
    plan_ttl_read(&args[1], 1_000, Some(now_ms))
}

pub fn pttl(args: &[Bytes], now_ms: u64) -> Parsed {
    plan_ttl_read(&args[1], 1, Some(now_ms))
}

pub fn expiretime(args: &[Bytes], _: u64) -> Parsed {
    plan_ttl_read(&args[1], 1_000, None)
}

pub fn pexpiretime(args: &[Bytes], _: u64) -> Parsed {
    plan_ttl_read(&args[1], 1, None)
}

/// Parses the expiry time given with `EX`, `PX`, `EXAT` or `PXAT`.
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
        Some(at) => Ok(Expiry::At(at)),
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
    plan_one(&args[1], (KeyOp::SetExpiry(expiry), condition, false), |result| {
        number(result.applied)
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
    plan_one(&args[1], (KeyOp::SetExpiry(Expiry::Never), Condition::HasTtl, false), |result| {
        number(result.applied)
    })
}
