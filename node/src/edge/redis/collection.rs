//! Helpers shared by hash and set commands: reading elements, random picks and scans.

use std::cell::Cell;

use bytes::Bytes;
use kvasir_core::version::{Condition, KeyOp, OpResult, RedisType};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::codec::RedisReply;
use super::command::{Parsed, error, error_reply, integer, number, plan_one, syntax_error};
use crate::glob::Matcher;

/// Maximum number of random picks when repeats are allowed.
const RANDOM_PICKS_MAX: u64 = 100_000;

/// Plans one operation on a key. `build_reply` is called only if the operation succeeds.
pub(super) fn plan_op(
    key: &Bytes,
    (op, return_value): (KeyOp, bool),
    build_reply: impl FnOnce(OpResult) -> RedisReply + 'static,
) -> Parsed {
    plan_one(key, (op, Condition::Always, return_value), |result| match result.error {
        Some(error_kind) => error_reply(error_kind),
        None => build_reply(result),
    })
}

pub(super) fn read_all(
    key: &Bytes,
    kind: RedisType,
    build_reply: impl FnOnce(OpResult) -> RedisReply + 'static,
) -> Parsed {
    plan_op(key, (KeyOp::GetElements(kind, None), true), build_reply)
}

pub(super) fn read_named(
    key: &Bytes,
    kind: RedisType,
    names: &[Bytes],
    build_reply: impl FnOnce(Vec<Option<Bytes>>) -> RedisReply + 'static,
) -> Parsed {
    plan_op(key, (KeyOp::GetElements(kind, Some(names.to_vec())), true), |result| {
        build_reply(result.elements.into_iter().map(|(_, value)| value).collect())
    })
}

pub(super) fn changed_count(result: OpResult) -> RedisReply {
    number(result.changed as i64)
}

pub(super) fn name_replies(result: OpResult) -> Vec<RedisReply> {
    result.elements.into_iter().map(|(name, _)| RedisReply::Bytes(name)).collect()
}

/// Plans `HEXISTS` or `SISMEMBER`.
pub(super) fn plan_contains(args: &[Bytes], kind: RedisType) -> Parsed {
    read_named(&args[1], kind, &args[2..], |values| number(matches!(values[..], [Some(_)])))
}

/// Plans `HLEN` or `SCARD`. The empty list of names fetches the count but no elements.
pub(super) fn plan_count(args: &[Bytes], kind: RedisType) -> Parsed {
    plan_op(&args[1], (KeyOp::GetElements(kind, Some(Vec::new())), false), |result| {
        number(result.length as i64)
    })
}

/// Returns a different seed on each call.
pub(super) fn seed(now_ms: u64) -> u64 {
    thread_local!(static DRAWN: Cell<u64> = const { Cell::new(0) });
    let drawn = DRAWN.replace(DRAWN.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    drawn ^ now_ms.rotate_left(32)
}

/// Picks up to `count` distinct random elements. A negative `count` allows repeats.
pub(super) fn pick_random(
    mut result: OpResult,
    count: i64,
    seed: u64,
) -> Vec<(Bytes, Option<Bytes>)> {
    let (mut rng, wanted) = (SmallRng::seed_from_u64(seed), count.unsigned_abs() as usize);
    if result.elements.is_empty() {
        return Vec::new();
    }
    if count < 0 {
        let pick = |_| result.elements[rng.random_range(0..result.elements.len())].clone();
        return (0..wanted).map(pick).collect();
    }
    let wanted = wanted.min(result.elements.len());
    for index in 0..wanted {
        let other = rng.random_range(index..result.elements.len());
        result.elements.swap(index, other);
    }
    result.elements.truncate(wanted);
    result.elements
}

pub(super) fn parse_pick_count(text: &Bytes) -> Result<i64, RedisReply> {
    let count = integer(text)?;
    match count < 0 && count.unsigned_abs() > RANDOM_PICKS_MAX {
        true => error("ERR value is out of range"),
        false => Ok(count),
    }
}

/// Parses the options of a scan and returns its pattern.
fn pattern(options: &[Bytes]) -> Result<Bytes, RedisReply> {
    let mut pattern = Bytes::from_static(b"*");
    for option in options.chunks(2) {
        let [word, value] = option else { return syntax_error() };
        match &word.to_ascii_uppercase()[..] {
            b"MATCH" => pattern = value.clone(),
            b"COUNT" if integer(value)? > 0 => {}
            _ => return syntax_error(),
        }
    }
    Ok(pattern)
}

/// Plans `HSCAN` or `SSCAN`. All elements fit in the first page, so other cursors return none.
pub(super) fn scan(args: &[Bytes], kind: RedisType) -> Parsed {
    let cursor = std::str::from_utf8(&args[2]).ok().and_then(|text| text.parse::<u64>().ok());
    let Some(cursor) = cursor else { return error("ERR invalid cursor") };
    // As in Redis, a missing key takes precedence over invalid options.
    let pattern = pattern(&args[3..]);
    read_all(&args[1], kind, move |result| {
        let pattern = match pattern {
            Ok(pattern) => pattern,
            Err(reply) if result.present => return reply,
            Err(_) => Bytes::new(),
        };
        let (mut matcher, elements) = (Matcher::default(), result.elements.into_iter());
        let elements = elements.filter(|(name, _)| cursor == 0 && matcher.is_match(&pattern, name));
        let items = elements.flat_map(|(name, value)| {
            [Some(name), value.filter(|_| kind == RedisType::Hash)].into_iter().flatten()
        });
        let items = RedisReply::List(items.map(RedisReply::Bytes).collect());
        matcher.finish().map_or_else(RedisReply::from, |()| {
            RedisReply::List(vec![RedisReply::text("0"), items])
        })
    })
}
