//! A parsed command: its operations on keys (*steps*), and how their results become a reply.

use bytes::Bytes;
use kvasir_core::limits::KEY_MAX_BYTES;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::redis::{Expiry, KeyCommand, KeyOp, OpResult, Output, RedisKey};
use kvasir_core::ring::DATABASES;
use kvasir_core::version::SiblingSet;

use super::codec::RedisReply;
use crate::coordinator::InlineVec;

pub struct CommandPlan {
    pub steps: InlineVec<(Bytes, KeyCommand)>,
    /// Builds the reply from one result per step.
    pub build_reply: Box<dyn FnOnce(InlineVec<OpResult>) -> RedisReply>,
}

impl CommandPlan {
    /// Returns an error reply if a key is invalid or a value is too long.
    pub(super) fn size_error(&self, value_max_bytes: usize) -> Option<RedisReply> {
        let too_long = |value: &Bytes| value.len() > value_max_bytes;
        self.steps.iter().find_map(|(key, step)| {
            if !is_valid_key(key) {
                return Some(bad_key());
            }
            let exceeds = step.properties().arguments.values().any(too_long);
            exceeds.then(|| value_too_long(value_max_bytes))
        })
    }

    /// Replaces past deadlines with 0, by which a delete is told from a change of the TTL.
    pub(super) fn mark_past_deadlines(&mut self, now_ms: u64) {
        for (_, step) in &mut self.steps {
            if let KeyOp::SetExpiry(Expiry::At(at_ms)) = &mut step.op
                && *at_ms <= now_ms
            {
                *at_ms = 0;
            }
        }
    }

    /// Makes the commands on these keys atomic, by adding a step that changes nothing.
    pub(super) fn make_atomic(&mut self, keys: Vec<Bytes>) {
        if keys.is_empty() {
            return;
        }
        let step = KeyCommand::from(KeyOp::Watch);
        let own_steps = self.steps.len();
        self.steps.extend(keys.into_iter().map(|key| (key, step.clone())));
        let build_reply = std::mem::replace(&mut self.build_reply, Box::new(|_| RedisReply::Null));
        self.build_reply = Box::new(move |mut results| {
            results.truncate(own_steps);
            build_reply(results)
        });
    }

    /// Evaluates steps on invalid keys (empty or too long) locally, as if the key were missing.
    /// Steps that would create the key or must be atomic remain, and [`Self::size_error`] rejects
    /// them.
    pub(super) fn resolve_invalid_keys(&mut self) {
        if self.steps.iter().all(|(key, _)| is_valid_key(key)) {
            return;
        }
        let mut resolved = Vec::new();
        self.steps.retain(|(key, step)| {
            let mut missing = RedisKey::from_set(&SiblingSet::new(), 0);
            let results =
                (!is_valid_key(key) && !step.requires_atomic()).then(|| missing.apply(step));
            resolved.push(results.filter(|_| missing.kind().is_none()));
            resolved.last().is_some_and(Option::is_none)
        });
        let build_reply = std::mem::replace(&mut self.build_reply, Box::new(|_| RedisReply::Null));
        self.build_reply = Box::new(move |results| {
            let mut results = results.into_iter();
            build_reply(
                resolved
                    .into_iter()
                    .filter_map(|result| result.or_else(|| results.next()))
                    .collect(),
            )
        });
    }
}

pub(super) fn is_valid_key(key: &[u8]) -> bool {
    (1..=KEY_MAX_BYTES).contains(&key.len())
}

pub(super) fn bad_key() -> RedisReply {
    RedisReply::Error(format!("ERR a key must be 1 to {KEY_MAX_BYTES} bytes"))
}

pub(super) fn value_too_long(max_bytes: usize) -> RedisReply {
    RedisReply::Error(format!(
        "ERR value exceeds the limit of {max_bytes} bytes (redis.value_max_bytes, at most 16 MiB). try: split it across \
         several keys"
    ))
}

/// The reader has skipped such a command, so its cause is not known.
pub(super) fn command_too_long(max_bytes: usize) -> RedisReply {
    RedisReply::Error(format!(
        "ERR value exceeds the limit of {max_bytes} bytes (redis.value_max_bytes, at most 16 MiB), \
         or all arguments together do. try: split it across several keys or commands"
    ))
}

pub(super) type Parsed = Result<CommandPlan, RedisReply>;

pub(super) fn error<T>(text: &str) -> Result<T, RedisReply> {
    Err(RedisReply::Error(text.to_string()))
}

pub(super) fn syntax_error<T>() -> Result<T, RedisReply> {
    error("ERR syntax error")
}

/// Parses an integer in Redis syntax.
pub fn integer(text: &[u8]) -> Result<i64, RedisReply> {
    parse_integer(text).map_or_else(|| error("ERR value is not an integer or out of range"), Ok)
}

/// Parses a count that may be 0. Any other text gets the error `message`.
pub(super) fn non_negative(text: &[u8], message: &str) -> Result<u64, RedisReply> {
    parse_integer(text).and_then(|count| count.try_into().ok()).map_or_else(|| error(message), Ok)
}

pub(super) fn database(text: &[u8]) -> Result<u8, RedisReply> {
    let number = u8::try_from(integer(text)?).ok();
    let number = number.filter(|number| usize::from(*number) < DATABASES.len());
    number.map_or_else(|| error("ERR DB index is out of range"), Ok)
}

pub(super) fn plan_steps(
    steps: InlineVec<(Bytes, KeyCommand)>,
    build_reply: impl FnOnce(InlineVec<OpResult>) -> RedisReply + 'static,
) -> Parsed {
    Ok(CommandPlan { steps, build_reply: Box::new(build_reply) })
}

pub(super) fn plan_one(
    key: &Bytes,
    step: impl Into<KeyCommand>,
    build_reply: impl FnOnce(OpResult) -> RedisReply + 'static,
) -> Parsed {
    let steps = InlineVec::from([(key.clone(), step.into())]);
    plan_steps(steps, |results| results.into_iter().next().map_or(RedisReply::Null, build_reply))
}

/// Plans a command whose reply depends only on its operation's output.
pub(super) fn plan_op(
    key: &Bytes,
    op: KeyOp,
    build_reply: impl FnOnce(Output) -> RedisReply + 'static,
) -> Parsed {
    plan_one(key, op, |result| build_reply(result.output))
}

pub(super) fn number(number: impl Into<i64>) -> RedisReply {
    RedisReply::Number(number.into())
}
