//! Commands on named members of a sorted set.

use bytes::Bytes;
use kvasir_core::redis::sorted_set::{AddCondition, Score, SortedSetOp};
use kvasir_core::redis::{CommandError, Condition, KeyOp, RedisType};

use super::replies::score_reply;
use crate::edge::redis::codec::RedisReply;
use crate::edge::redis::collection::{
    changed_count, plan_count, plan_op, plan_random_pairs, read_named,
};
use crate::edge::redis::command::{Parsed, error, error_reply, number, plan_one, syntax_error};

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
    let members = pairs.chunks_exact(2).map(|pair| Ok((pair[1].clone(), parse_score(&pair[0])?)));
    let members = members.collect::<Result<_, RedisReply>>()?;
    let op = SortedSetOp::Add { members, condition, counts_updates };
    // With a condition or `CH`, the reply reveals something about the stored scores.
    let reveals_scores = counts_updates || !condition.is_none();
    plan_op(&args[1], (KeyOp::SortedSet(op.into()), reveals_scores), changed_count)
}

pub fn zincrby(args: &[Bytes], _: u64) -> Parsed {
    plan_increment(&args[1], &args[3], &args[2], AddCondition::default())
}

fn plan_increment(key: &Bytes, member: &Bytes, by: &[u8], condition: AddCondition) -> Parsed {
    let op = SortedSetOp::IncrBy { member: member.clone(), by: parse_score(by)?, condition };
    plan_one(key, (KeyOp::SortedSet(op.into()), Condition::Always, true), |result| {
        match result.error {
            Some(CommandError::NotFinite) => {
                RedisReply::Error("ERR resulting score is not a number (NaN)".to_owned())
            }
            Some(error) => error_reply(error),
            None => score_reply(result.value),
        }
    })
}

pub fn zrem(args: &[Bytes], _: u64) -> Parsed {
    let op = KeyOp::RemoveElements(RedisType::SortedSet, args[2..].to_vec());
    plan_op(&args[1], (op, false), changed_count)
}

pub fn zcard(args: &[Bytes], _: u64) -> Parsed {
    plan_count(args, RedisType::SortedSet)
}

pub fn zscore(args: &[Bytes], _: u64) -> Parsed {
    read_named(&args[1], RedisType::SortedSet, &args[2..], |scores| {
        score_reply(scores.into_iter().next().flatten())
    })
}

pub fn zmscore(args: &[Bytes], _: u64) -> Parsed {
    read_named(&args[1], RedisType::SortedSet, &args[2..], |scores| {
        RedisReply::List(scores.into_iter().map(score_reply).collect())
    })
}

pub fn zrandmember(args: &[Bytes], now_ms: u64) -> Parsed {
    plan_random_pairs((args, now_ms), RedisType::SortedSet, b"withscores", score_reply)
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
    plan_op(&args[1], (KeyOp::SortedSet(op.into()), true), move |result| {
        let rank = number(result.count as i64);
        match (result.value, with_score) {
            (None, false) => RedisReply::Null,
            (None, true) => RedisReply::NullArray,
            (Some(_), false) => rank,
            (score, true) => RedisReply::List(vec![rank, score_reply(score)]),
        }
    })
}
