//! Commands on named members of a sorted set.

use bytes::Bytes;
use kvasir_core::redis::sorted_set::{AddCondition, SortedSetOp};
use kvasir_core::redis::{CommandError, KeyOp, Output, RedisType, Score};

use crate::edge::redis::codec::RedisReply;
use crate::edge::redis::collection::{plan_count, plan_random, read_named, remove_named};
use crate::edge::redis::command::{Parsed, error, number, plan_op, syntax_error};
use crate::edge::redis::output::{self, error_reply};

fn parse_score(text: &[u8]) -> Result<Score, RedisReply> {
    Score::parse(text).ok_or_else(|| error_reply(CommandError::NotAFloat))
}

pub fn zadd(args: &[Bytes], _: u64) -> Parsed {
    let (mut condition, mut counts_updates, mut increments) =
        (AddCondition::default(), false, false);
    let mut pairs = &args[2..];
    while let [word, rest @ ..] = pairs {
        let options = [
            ("nx", &mut condition.only_new),
            ("xx", &mut condition.only_existing),
            ("gt", &mut condition.only_greater),
            ("lt", &mut condition.only_less),
            ("ch", &mut counts_updates),
            ("incr", &mut increments),
        ];
        match options.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())) {
            Some((_, is_given)) => (*is_given, pairs) = (true, rest),
            None => break,
        }
    }
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return syntax_error();
    }
    let AddCondition { only_new, only_existing, only_greater, only_less } = condition;
    if only_new && only_existing {
        return error("ERR XX and NX options at the same time are not compatible");
    }
    if u8::from(only_new) + u8::from(only_greater) + u8::from(only_less) > 1 {
        return error("ERR GT, LT, and/or NX options at the same time are not compatible");
    }
    if increments {
        let [by, member] = pairs else {
            return error("ERR INCR option supports a single increment-element pair");
        };
        return plan_increment(&args[1], member, by, condition);
    }
    let members =
        pairs.as_chunks::<2>().0.iter().map(|pair| Ok((pair[1].clone(), parse_score(&pair[0])?)));
    let members = members.collect::<Result<_, RedisReply>>()?;
    let op = SortedSetOp::Add { members, condition, counts_updates };
    plan_op(&args[1], KeyOp::SortedSet(op.into()), RedisReply::from)
}

pub fn zincrby(args: &[Bytes], _: u64) -> Parsed {
    plan_increment(&args[1], &args[3], &args[2], AddCondition::default())
}

fn plan_increment(key: &Bytes, member: &Bytes, by: &[u8], condition: AddCondition) -> Parsed {
    let op = SortedSetOp::IncrBy { member: member.clone(), by: parse_score(by)?, condition };
    plan_op(key, KeyOp::SortedSet(op.into()), |output| match output {
        Output::Failed(CommandError::NotFinite) => {
            RedisReply::Error("ERR resulting score is not a number (NaN)".to_owned())
        }
        other => other.into(),
    })
}

pub fn zrem(args: &[Bytes], _: u64) -> Parsed {
    remove_named(args, RedisType::SortedSet)
}

pub fn zcard(args: &[Bytes], _: u64) -> Parsed {
    plan_count(args, RedisType::SortedSet)
}

pub fn zscore(args: &[Bytes], _: u64) -> Parsed {
    read_named(args, RedisType::SortedSet, output::single)
}

pub fn zmscore(args: &[Bytes], _: u64) -> Parsed {
    read_named(args, RedisType::SortedSet, RedisReply::from)
}

pub fn zrandmember(args: &[Bytes], now_ms: u64) -> Parsed {
    plan_random(args, now_ms, RedisType::SortedSet, Some(b"withscores"))
}

pub fn zrank(args: &[Bytes], _: u64) -> Parsed {
    plan_rank(args, false)
}

pub fn zrevrank(args: &[Bytes], _: u64) -> Parsed {
    plan_rank(args, true)
}

fn plan_rank(args: &[Bytes], descending: bool) -> Parsed {
    let with_score = match &args[3..] {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"withscore") => true,
        _ => return syntax_error(),
    };
    let op = SortedSetOp::Rank { member: args[2].clone(), descending };
    plan_op(&args[1], KeyOp::SortedSet(op.into()), move |output| match output {
        Output::Rank(None) if with_score => RedisReply::NullArray,
        Output::Rank(Some((rank, score))) if with_score => {
            RedisReply::List(vec![number(rank as i64), score.into()])
        }
        other => other.into(),
    })
}
