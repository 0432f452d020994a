//! Turns the output of an operation into a reply. A handler does so itself only where its command
//! differs from the usual form.

use kvasir_core::redis::{CommandError, OpResult, Output, Score};
use kvasir_script::format_double;

use super::codec::RedisReply;

impl From<Score> for RedisReply {
    fn from(score: Score) -> Self {
        Self::Double(format_double(score.into()))
    }
}

fn each<T, R>(all: Vec<T>, reply: impl Fn(T) -> R) -> Vec<R> {
    all.into_iter().map(reply).collect()
}

impl From<Output> for RedisReply {
    fn from(output: Output) -> Self {
        let (text, number) = (Self::Bytes, |number: u64| Self::Number(number as i64));
        let score = |score: Option<Score>| score.map_or(Self::Null, Self::from);
        match output {
            Output::Skipped => Self::Null,
            Output::Failed(error) => error_reply(error),
            Output::Withheld => Self::Error("ERR the reply exceeds the memory limit".to_owned()),
            Output::Done => Self::OK,
            Output::Count(count) | Output::SizeBytes(count) | Output::TtlMs(count) => number(count),
            Output::Found(found) => number(found.into()),
            Output::Integer(integer) => Self::Number(integer),
            Output::Decimal(bytes) | Output::Fingerprint(bytes) | Output::ScriptReply(bytes) => {
                text(bytes)
            }
            Output::Values(all) => Self::List(each(all, Self::bytes_or_null)),
            Output::Fields(all) => Self::Map(each(all, |(name, value)| (text(name), text(value)))),
            Output::Membership(all) => Self::List(each(all, |is_member| number(is_member.into()))),
            Output::Members(all) => Self::Set(each(all, text)),
            Output::Score(one) => score(one),
            Output::Scores(all) => Self::List(each(all, score)),
            Output::Scored(all) => Self::Pairs(each(all, |(name, one)| (text(name), one.into()))),
            Output::Rank(rank) => rank.map_or(Self::Null, |(rank, _)| number(rank)),
            Output::Item(item) => Self::bytes_or_null(item),
            Output::Items(all) => Self::List(each(all, text)),
            Output::Page(_, page) => (*page).into(),
            Output::Positions(all) => Self::List(each(all, number)),
        }
    }
}

/// Replies with the only element, or with null if there is none.
pub(super) fn single(output: Output) -> RedisReply {
    match output.into() {
        RedisReply::List(mut all) | RedisReply::Set(mut all) => {
            all.pop().unwrap_or(RedisReply::Null)
        }
        other => other,
    }
}

/// Replies with an array of the elements' names.
pub(super) fn names(output: Output) -> RedisReply {
    RedisReply::List(match output {
        Output::Fields(all) => each(all, |(name, _)| RedisReply::Bytes(name)),
        Output::Scored(all) => each(all, |(name, _)| RedisReply::Bytes(name)),
        Output::Members(all) => each(all, RedisReply::Bytes),
        other => return other.into(),
    })
}

/// Replies with an array of names, each with its value or score if `with_values` is set.
pub(super) fn names_or_pairs(output: Output, with_values: bool) -> RedisReply {
    match if with_values { output.into() } else { names(output) } {
        RedisReply::Map(pairs) => RedisReply::Pairs(pairs),
        other => other,
    }
}

/// Replies with the key's length after the command.
pub(super) fn length(result: OpResult) -> RedisReply {
    result.error().map_or(RedisReply::Number(result.length as i64), error_reply)
}

pub(super) fn error_reply(kind: CommandError) -> RedisReply {
    RedisReply::Error(
        match kind {
            CommandError::WrongType => {
                "WRONGTYPE Operation against a key holding the wrong kind of value"
            }
            CommandError::NotAnInteger => "ERR value is not an integer or out of range",
            CommandError::NotAFloat => "ERR value is not a valid float",
            CommandError::Overflow => "ERR increment or decrement would overflow",
            CommandError::NotFinite => "ERR increment would produce NaN or Infinity",
            CommandError::ValueTooLarge => {
                "ERR string exceeds maximum allowed size (redis.value_max_bytes)"
            }
            CommandError::CollectionTooLarge => {
                "ERR a hash, set, sorted set or list is limited to redis.collection_max_bytes, by \
                 default 16 MiB. try: remove elements, or split it across several keys"
            }
        }
        .to_string(),
    )
}
