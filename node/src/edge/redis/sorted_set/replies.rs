//! Turns the scores and members in results into replies.

use bytes::Bytes;
use kvasir_core::redis::sorted_set::Score;
use kvasir_script::format_double;

use crate::edge::redis::codec::RedisReply;

pub(super) fn score_text(encoded: Option<Bytes>) -> Option<String> {
    Score::decode(&encoded?).map(|score| format_double(score.into()))
}

pub(super) fn score_reply(encoded: Option<Bytes>) -> RedisReply {
    score_text(encoded).map_or(RedisReply::Null, RedisReply::Double)
}

pub(super) fn members_reply(members: Vec<(Bytes, Option<Bytes>)>, with_scores: bool) -> RedisReply {
    let members = members.into_iter().map(|(name, score)| (RedisReply::Bytes(name), score));
    match with_scores {
        true => {
            RedisReply::Pairs(members.map(|(name, score)| (name, score_reply(score))).collect())
        }
        false => RedisReply::List(members.map(|(name, _)| name).collect()),
    }
}
