//! Commands that select members of a sorted set by rank, score or name.

use std::ops::Bound;

use bytes::Bytes;
use kvasir_core::redis::sorted_set::{MemberFilter, Selection, SortedSetOp};
use kvasir_core::redis::{IndexRange, KeyOp, Output, RedisType, Score};

use crate::edge::redis::codec::RedisReply;
use crate::edge::redis::collection::{parse_pop_count, scan};
use crate::edge::redis::command::{Parsed, error, integer, plan_op, syntax_error};
use crate::edge::redis::output;

/// What the two bounds of a range are.
#[derive(Clone, Copy, PartialEq)]
enum RangeKind {
    Rank,
    Score,
    Name,
}

fn parse_score_bound(text: &[u8]) -> Option<Bound<Score>> {
    let (is_excluded, text) = text.strip_prefix(b"(").map_or((false, text), |rest| (true, rest));
    // Redis is more lenient with a bound than with a score: it may be empty, or overflow.
    let text = std::str::from_utf8(text).ok()?;
    let number = if text.is_empty() { 0.0 } else { text.trim_start().parse::<f64>().ok()? };
    let score = Score::try_from(number).ok()?;
    Some(if is_excluded { Bound::Excluded(score) } else { Bound::Included(score) })
}

fn parse_name_bound(text: &Bytes) -> Option<Bound<Bytes>> {
    match text[..] {
        [b'-' | b'+'] => Some(Bound::Unbounded),
        [b'[', ..] => Some(Bound::Included(text.slice(1..))),
        [b'(', ..] => Some(Bound::Excluded(text.slice(1..))),
        _ => None,
    }
}

/// Parses a range into a selection in ascending order.
fn parse_range(kind: RangeKind, min: &Bytes, max: &Bytes) -> Result<Selection, RedisReply> {
    let filter = match kind {
        RangeKind::Rank => {
            let ranks = IndexRange { start: integer(min)?, stop: integer(max)? };
            return Ok(Selection::ranked(ranks, false));
        }
        RangeKind::Score => match parse_score_bound(min).zip(parse_score_bound(max)) {
            Some((min, max)) => MemberFilter::Scores(min, max),
            None => return error("ERR min or max is not a float"),
        },
        RangeKind::Name => match parse_name_bound(min).zip(parse_name_bound(max)) {
            // No name is above `+` or below `-`, and none is below the empty one.
            Some(_) if min == "+" || max == "-" => {
                MemberFilter::Names(Bound::Unbounded, Bound::Excluded(Bytes::new()))
            }
            Some((min, max)) => MemberFilter::Names(min, max),
            None => return error("ERR min or max not valid string range item"),
        },
    };
    Ok(Selection::matching(filter))
}

/// Returns the ranks for `LIMIT`. A negative count means all, and a negative offset none.
fn limit_ranks(offset: i64, count: i64) -> IndexRange {
    match (offset, count) {
        (..0, _) | (_, 0) => IndexRange::first(0),
        (start, ..0) => IndexRange { start, stop: -1 },
        (start, count) => IndexRange { start, stop: start.saturating_add(count - 1) },
    }
}

fn plan(
    key: &Bytes,
    op: SortedSetOp,
    build_reply: impl FnOnce(Output) -> RedisReply + 'static,
) -> Parsed {
    plan_op(key, KeyOp::SortedSet(op.into()), build_reply)
}

/// Plans a read of a range. `fixed` is its kind and whether it descends, unless options say that.
fn plan_range(args: &[Bytes], fixed: Option<(RangeKind, bool)>) -> Parsed {
    let (mut kind, mut descending) = fixed.unzip();
    let (mut with_scores, mut limit, mut options) = (false, (0, -1), args[4..].iter());
    while let Some(word) = options.next() {
        match &word.to_ascii_uppercase()[..] {
            b"WITHSCORES" => with_scores = true,
            b"LIMIT" => match options.next().zip(options.next()) {
                Some((offset, count)) => limit = (integer(offset)?, integer(count)?),
                None => return syntax_error(),
            },
            b"REV" if descending.is_none() => descending = Some(true),
            b"BYSCORE" if kind.is_none() => kind = Some(RangeKind::Score),
            b"BYLEX" if kind.is_none() => kind = Some(RangeKind::Name),
            _ => return syntax_error(),
        }
    }
    let (kind, descending) = (kind.unwrap_or(RangeKind::Rank), descending.unwrap_or(false));
    let selection = match kind {
        RangeKind::Rank if limit.1 != -1 => {
            return error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            );
        }
        RangeKind::Name if with_scores => {
            return error("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
        }
        RangeKind::Rank => parse_range(kind, &args[2], &args[3])?,
        RangeKind::Score | RangeKind::Name => {
            let (min, max) = if descending { (&args[3], &args[2]) } else { (&args[2], &args[3]) };
            Selection { ranks: limit_ranks(limit.0, limit.1), ..parse_range(kind, min, max)? }
        }
    };
    plan(&args[1], SortedSetOp::Range(Selection { descending, ..selection }), move |found| {
        output::names_or_pairs(found, with_scores)
    })
}

pub fn zrange(args: &[Bytes], _: u64) -> Parsed {
    plan_range(args, None)
}

pub fn zrevrange(args: &[Bytes], _: u64) -> Parsed {
    plan_range(args, Some((RangeKind::Rank, true)))
}

pub fn zrangebyscore(args: &[Bytes], _: u64) -> Parsed {
    plan_range(args, Some((RangeKind::Score, false)))
}

pub fn zrevrangebyscore(args: &[Bytes], _: u64) -> Parsed {
    plan_range(args, Some((RangeKind::Score, true)))
}

pub fn zrangebylex(args: &[Bytes], _: u64) -> Parsed {
    plan_range(args, Some((RangeKind::Name, false)))
}

pub fn zrevrangebylex(args: &[Bytes], _: u64) -> Parsed {
    plan_range(args, Some((RangeKind::Name, true)))
}

fn plan_count(args: &[Bytes], kind: RangeKind) -> Parsed {
    let filter = parse_range(kind, &args[2], &args[3])?.filter;
    plan(&args[1], SortedSetOp::Count(filter), RedisReply::from)
}

pub fn zcount(args: &[Bytes], _: u64) -> Parsed {
    plan_count(args, RangeKind::Score)
}

pub fn zlexcount(args: &[Bytes], _: u64) -> Parsed {
    plan_count(args, RangeKind::Name)
}

fn plan_remove(args: &[Bytes], kind: RangeKind) -> Parsed {
    plan(&args[1], SortedSetOp::Remove(parse_range(kind, &args[2], &args[3])?), RedisReply::from)
}

pub fn zremrangebyrank(args: &[Bytes], _: u64) -> Parsed {
    plan_remove(args, RangeKind::Rank)
}

pub fn zremrangebyscore(args: &[Bytes], _: u64) -> Parsed {
    plan_remove(args, RangeKind::Score)
}

pub fn zremrangebylex(args: &[Bytes], _: u64) -> Parsed {
    plan_remove(args, RangeKind::Name)
}

fn pop(count: u64, descending: bool) -> SortedSetOp {
    SortedSetOp::Pop(Selection::ranked(limit_ranks(0, count as i64), descending))
}

fn plan_pop(args: &[Bytes], descending: bool) -> Parsed {
    match args {
        [_, key] => plan(key, pop(1, descending), |popped| match popped.into() {
            RedisReply::Pairs(one) => {
                RedisReply::List(one.into_iter().flat_map(|(name, score)| [name, score]).collect())
            }
            other => other,
        }),
        [_, key, count] => plan(key, pop(parse_pop_count(count)?, descending), RedisReply::from),
        _ => syntax_error(),
    }
}

pub fn zpopmin(args: &[Bytes], _: u64) -> Parsed {
    plan_pop(args, false)
}

pub fn zpopmax(args: &[Bytes], _: u64) -> Parsed {
    plan_pop(args, true)
}

pub fn zscan(args: &[Bytes], _: u64) -> Parsed {
    scan(args, RedisType::SortedSet)
}
