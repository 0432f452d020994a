//! Helpers shared by the commands on collections: reading elements, random picks, pops and scans.

use std::cell::Cell;

use bytes::Bytes;
use kvasir_core::redis::{Condition, KeyOp, OpResult, RedisType};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::codec::RedisReply;
use super::command::{
    Parsed, error, error_reply, integer, non_negative, number, plan_one, syntax_error,
};
use super::unsupported;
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
    number(result.count as i64)
}

pub(super) fn name_replies(result: OpResult) -> Vec<RedisReply> {
    result.elements.into_iter().map(|(name, _)| RedisReply::Bytes(name)).collect()
}

/// Plans `HEXISTS` or `SISMEMBER`.
pub(super) fn plan_contains(args: &[Bytes], kind: RedisType) -> Parsed {
    read_named(&args[1], kind, &args[2..], |values| number(matches!(values[..], [Some(_)])))
}

/// Plans `HLEN`, `SCARD` or `ZCARD`. The empty list of names fetches the count but no elements.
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

pub(super) fn parse_pop_count(text: &Bytes) -> Result<u64, RedisReply> {
    non_negative(text, "ERR value is out of range, must be positive")
}

/// Parses `LMPOP` or `ZMPOP`. Returns the key, the index of the chosen end in `ends`, and the count.
pub(super) fn parse_multi_pop<'a>(
    args: &'a [Bytes],
    ends: [&str; 2],
) -> Result<(&'a Bytes, usize, u64), RedisReply> {
    let positive = |text, message| match non_negative(text, message)? {
        0 => error(message),
        count => Ok(count),
    };
    let key_count = positive(&args[1], "ERR numkeys should be greater than 0")?;
    let Some((keys, [end, options @ ..])) = args[2..].split_at_checked(key_count as usize) else {
        return syntax_error();
    };
    let Some(end) = ends.iter().position(|word| end.eq_ignore_ascii_case(word.as_bytes())) else {
        return syntax_error();
    };
    let count = match options {
        [] => 1,
        [word, count, rest @ ..] if word.eq_ignore_ascii_case(b"count") => {
            let count = positive(count, "ERR count should be greater than 0")?;
            if rest.is_empty() { count } else { return syntax_error() }
        }
        _ => return syntax_error(),
    };
    if keys.iter().any(|key| *key != keys[0]) {
        return error(&unsupported::several_keys(&args[0]));
    }
    Ok((&keys[0], end, count))
}

/// Returns the reply of `LMPOP` or `ZMPOP`.
pub(super) fn multi_pop_reply(key: Bytes, popped: Vec<RedisReply>) -> RedisReply {
    match popped.is_empty() {
        true => RedisReply::NullArray,
        false => RedisReply::List(vec![RedisReply::Bytes(key), RedisReply::List(popped)]),
    }
}

/// Plans `HRANDFIELD` or `ZRANDMEMBER`. The word `option` asks for each element's `value` too.
pub(super) fn plan_random_pairs(
    (args, now_ms): (&[Bytes], u64),
    kind: RedisType,
    option: &[u8],
    value: fn(Option<Bytes>) -> RedisReply,
) -> Parsed {
    let seed = seed(now_ms);
    let Some(count) = args.get(2) else {
        return read_all(&args[1], kind, move |result| {
            RedisReply::bytes_or_null(pick_random(result, 1, seed).pop().map(|(name, _)| name))
        });
    };
    let count = parse_pick_count(count)?;
    let with_values = match &args[3..] {
        [] => false,
        [word] if word.eq_ignore_ascii_case(option) => true,
        _ => return syntax_error(),
    };
    read_all(&args[1], kind, move |result| {
        let picks = pick_random(result, count, seed).into_iter();
        let picks = picks.map(|(name, picked)| (RedisReply::Bytes(name), picked));
        match with_values {
            true => RedisReply::Pairs(picks.map(|(name, picked)| (name, value(picked))).collect()),
            false => RedisReply::List(picks.map(|(name, _)| name).collect()),
        }
    })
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

/// Plans a scan of the elements that `read` returns, each followed by its `value` if it has one.
/// All fit in the first page, so other cursors return none.
pub(super) fn scan(
    args: &[Bytes],
    read: KeyOp,
    value: fn(Option<Bytes>) -> Option<Bytes>,
) -> Parsed {
    let cursor = std::str::from_utf8(&args[2]).ok().and_then(|text| text.parse::<u64>().ok());
    let Some(cursor) = cursor else { return error("ERR invalid cursor") };
    // As in Redis, a missing key takes precedence over invalid options.
    let pattern = pattern(&args[3..]);
    plan_op(&args[1], (read, true), move |result| {
        let pattern = match pattern {
            Ok(pattern) => pattern,
            Err(reply) if result.present => return reply,
            Err(_) => Bytes::new(),
        };
        let (mut matcher, elements) = (Matcher::default(), result.elements.into_iter());
        let elements = elements.filter(|(name, _)| cursor == 0 && matcher.is_match(&pattern, name));
        let items =
            elements.flat_map(|(name, stored)| [Some(name), value(stored)].into_iter().flatten());
        let items = RedisReply::List(items.map(RedisReply::Bytes).collect());
        matcher.finish().map_or_else(RedisReply::from, |()| {
            RedisReply::List(vec![RedisReply::text("0"), items])
        })
    })
}
