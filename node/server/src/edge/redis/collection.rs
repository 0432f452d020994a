//! Helpers shared by the commands on collections: reading elements, random picks, pops and scans.

use std::cell::Cell;

use bytes::Bytes;
use kvasir_core::redis::{KeyOp, Output, RedisType};
use kvasir_script::format_double;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::codec::RedisReply;
use super::command::{Parsed, error, integer, non_negative, plan_one, plan_op, syntax_error};
use super::output;
use kvasir_core::glob::Matcher;

/// Maximum number of random picks when repeats are allowed.
const RANDOM_PICKS_MAX: u64 = 100_000;
/// Above the 10 of Redis, since each page takes a quorum read.
const SCAN_COUNT_DEFAULT: u64 = 100;

pub(super) fn read_all(
    key: &Bytes,
    kind: RedisType,
    build_reply: impl FnOnce(Output) -> RedisReply + 'static,
) -> Parsed {
    plan_op(key, KeyOp::GetElements(kind, None), build_reply)
}

/// Reads the elements that are named after the key.
pub(super) fn read_named(
    args: &[Bytes],
    kind: RedisType,
    build_reply: impl FnOnce(Output) -> RedisReply + 'static,
) -> Parsed {
    plan_op(&args[1], KeyOp::GetElements(kind, Some(args[2..].to_vec())), build_reply)
}

pub(super) fn remove_named(args: &[Bytes], kind: RedisType) -> Parsed {
    plan_op(&args[1], KeyOp::RemoveElements(kind, args[2..].to_vec()), RedisReply::from)
}

/// Plans `HLEN`, `SCARD` or `ZCARD`. The empty list of names fetches the count but no elements.
pub(super) fn plan_count(args: &[Bytes], kind: RedisType) -> Parsed {
    plan_one(&args[1], KeyOp::GetElements(kind, Some(Vec::new())), output::length)
}

/// Returns a different seed on each call.
pub(super) fn seed(now_ms: u64) -> u64 {
    thread_local!(static DRAWN: Cell<u64> = const { Cell::new(0) });
    let drawn = DRAWN.replace(DRAWN.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    drawn ^ now_ms.rotate_left(32)
}

/// Picks from a collection of this `length`, given a random sample of at least as many elements as
/// are needed. A negative `count` allows repeats.
fn pick<T: Clone>(mut sample: Vec<T>, length: usize, count: i64, seed: u64) -> Vec<T> {
    let (mut rng, wanted) = (SmallRng::seed_from_u64(!seed), count.unsigned_abs() as usize);
    sample.shuffle(&mut rng);
    if count >= 0 || sample.is_empty() {
        sample.truncate(wanted);
        return sample;
    }
    // A draw hits an element that was picked before, or else any new one.
    let mut picked = 0;
    let draw = |_| {
        let index = rng.random_range(0..length.max(sample.len())).min(picked);
        picked = picked.max(index + 1);
        sample.get(index).cloned()
    };
    (0..wanted).filter_map(draw).collect()
}

fn parse_pick_count(text: &Bytes) -> Result<i64, RedisReply> {
    let count = integer(text)?;
    match count < 0 && count.unsigned_abs() > RANDOM_PICKS_MAX {
        true => error("ERR value is out of range"),
        false => Ok(count),
    }
}

pub(super) fn parse_pop_count(text: &Bytes) -> Result<u64, RedisReply> {
    non_negative(text, "ERR value is out of range, must be positive")
}

/// Plans `HRANDFIELD`, `SRANDMEMBER` or `ZRANDMEMBER`. The word `option` asks for the values too.
pub(super) fn plan_random(
    args: &[Bytes],
    now_ms: u64,
    kind: RedisType,
    option: Option<&[u8]>,
) -> Parsed {
    let (seed, count) = (seed(now_ms), args.get(2).map(parse_pick_count).transpose()?);
    let with_values = match (args.get(3..).unwrap_or_default(), option) {
        ([], _) => false,
        ([word], Some(option)) if word.eq_ignore_ascii_case(option) => true,
        _ => return syntax_error(),
    };
    let op = KeyOp::Sample { kind, count: count.map_or(1, i64::unsigned_abs), seed };
    plan_one(&args[1], op, move |result| {
        let length = result.length as usize;
        let picked = match (result.output, count.unwrap_or(1)) {
            (Output::Fields(all), count) => Output::Fields(pick(all, length, count, seed)),
            (Output::Members(all), count) => Output::Members(pick(all, length, count, seed)),
            (Output::Scored(all), count) => Output::Scored(pick(all, length, count, seed)),
            (other, _) => other,
        };
        match output::names_or_pairs(picked, with_values) {
            RedisReply::List(mut one) if count.is_none() => one.pop().unwrap_or(RedisReply::Null),
            reply => reply,
        }
    })
}

/// Parses the options of a scan and returns its pattern and count.
fn scan_options(options: &[Bytes]) -> Result<(Bytes, u64), RedisReply> {
    let (mut pattern, mut count) = (Bytes::from_static(b"*"), SCAN_COUNT_DEFAULT);
    for option in options.chunks(2) {
        let [word, value] = option else { return syntax_error() };
        match &word.to_ascii_uppercase()[..] {
            b"MATCH" => pattern = value.clone(),
            b"COUNT" if integer(value)? > 0 => count = integer(value)?.unsigned_abs(),
            _ => return syntax_error(),
        }
    }
    Ok((pattern, count))
}

/// Plans a page of a scan, in which each element is followed by its value if it has one.
pub(super) fn scan(args: &[Bytes], kind: RedisType) -> Parsed {
    let cursor = std::str::from_utf8(&args[2]).ok().and_then(|text| text.parse::<u64>().ok());
    let Some(cursor) = cursor else { return error("ERR invalid cursor") };
    // As in Redis, a missing key takes precedence over invalid options.
    let options = scan_options(&args[3..]);
    let count = options.as_ref().map_or(1, |(_, count)| *count);
    plan_one(&args[1], KeyOp::Scan { kind, cursor, count }, move |result| {
        let pattern = match options {
            Ok((pattern, _)) => pattern,
            Err(reply) if result.was_present() && result.is_applied() => return reply,
            Err(_) => Bytes::new(),
        };
        let Output::Page(next, page) = result.output else { return result.output.into() };
        let mut matcher = Matcher::default();
        let mut is_listed = |name: &Bytes| matcher.is_match(&pattern, name);
        let items: Vec<Bytes> = match *page {
            Output::Members(all) => all.into_iter().filter(is_listed).collect(),
            Output::Fields(all) => {
                let listed = all.into_iter().filter(|(name, _)| is_listed(name));
                listed.flat_map(|(name, value)| [name, value]).collect()
            }
            Output::Scored(all) => {
                let listed = all.into_iter().filter(|(name, _)| is_listed(name));
                listed.flat_map(|(name, one)| [name, format_double(one.into()).into()]).collect()
            }
            other => return other.into(),
        };
        let items = RedisReply::List(items.into_iter().map(RedisReply::Bytes).collect());
        matcher.finish().map_or_else(RedisReply::from, |()| {
            RedisReply::List(vec![RedisReply::Bytes(next.to_string().into()), items])
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_from_a_sample_repeat_as_often_as_those_from_the_whole_collection() {
        let pairs = (0..10_000).map(|seed| pick(vec!['a', 'b'], 10, -2, seed));
        let repeats = pairs.filter(|pair| pair[0] == pair[1]).count();
        assert!((900..1_100).contains(&repeats), "{repeats}");
    }
}
