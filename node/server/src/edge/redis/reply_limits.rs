//! Limits on replies that are much larger or costlier than their commands, as when `SRANDMEMBER`
//! repeats a long member, or a transaction reads one hash many times.
//!
//! A reply shares its values with the record that was read, so it is measured, and refused, before
//! anything is copied.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::limits::VALUE_HARD_MAX_BYTES;
use kvasir_core::redis::properties::Cost;
use kvasir_core::redis::{KeyCommand, OpResult, Output};
use tokio::time::Instant;

use super::codec::RedisReply;
use super::failure::CommandFailure;
use crate::backpressure::UnreadBytes;
use crate::coordinator::InlineVec;
use crate::edge::admission::AdmissionGate;
use crate::time_slice::pause;
use kvasir_core::glob::BudgetExceeded;

/// A reply up to this size is never refused.
const SMALL_BYTES: usize = 256;
/// A keyless command's reply above this size is refused while the response budget is exhausted.
const LARGE_BYTES: usize = 128 << 10;
/// The reply to a write is never dropped if it is at most this many times as large as its results.
const WRITE_REPLY_GROWTH_MAX: usize = 4;

impl From<BudgetExceeded> for RedisReply {
    fn from(error: BudgetExceeded) -> Self {
        Self::Error(format!("ERR {error}"))
    }
}

/// Returns the memory limit for the replies to one pipeline or transaction. It leaves room for the
/// largest value, however low the response budget is configured.
fn limit(gate: &AdmissionGate) -> u64 {
    gate.unread_max().saturating_add(2 * VALUE_HARD_MAX_BYTES as u64)
}

/// Returns the size of a reply in memory, counting a shared value once per occurrence.
fn size(reply: &RedisReply) -> usize {
    let contents = match reply {
        RedisReply::Bytes(bytes) => bytes.len(),
        RedisReply::Status(text) | RedisReply::Error(text) => text.len(),
        RedisReply::List(items)
        | RedisReply::Set(items)
        | RedisReply::Push(items)
        | RedisReply::Multiple(items) => items.iter().map(size).sum(),
        RedisReply::Map(pairs) | RedisReply::Pairs(pairs) => {
            pairs.iter().map(|(name, value)| size(name) + size(value)).sum()
        }
        _ => 0,
    };
    size_of::<RedisReply>() + contents
}

/// Returns whether a result of `bytes` fits in addition to those counted in `reply_bytes`. That of a
/// write always does: it cannot be read again, and the coordinator limits it before the write.
pub(super) fn has_room(
    (result, bytes): (&OpResult, u64),
    wrote: bool,
    reply_bytes: &UnreadBytes,
    gate: &AdmissionGate,
) -> bool {
    result.output != Output::Withheld
        && (wrote || bytes <= SMALL_BYTES as u64 || reply_bytes.bytes().0 + bytes <= limit(gate))
}

/// Returns the reply to a keyless command if there is memory for it, and an error otherwise. In a
/// transaction, `reply_bytes` counts the replies so far.
pub(super) fn admit(
    reply: RedisReply,
    reply_bytes: Option<&UnreadBytes>,
    gate: &AdmissionGate,
) -> RedisReply {
    let bytes = size(&reply);
    if bytes <= SMALL_BYTES || matches!(reply, RedisReply::Error(_) | RedisReply::Multiple(_)) {
        return reply;
    }
    if reply_bytes.map_or(0, |reply_bytes| reply_bytes.bytes().0) + bytes as u64 > limit(gate) {
        return CommandFailure::ReplyTooLarge { wrote: false }.into();
    }
    if bytes > LARGE_BYTES
        && let Err(rejected) = gate.check_response_budget()
    {
        return rejected.into();
    }
    reply_bytes.inspect(|reply_bytes| reply_bytes.add(bytes as u64));
    reply
}

/// Returns whether the reply may be slow to build, or much larger than the steps' results.
pub(super) fn is_costly(steps: &[(Bytes, KeyCommand)]) -> bool {
    // A script without a key has no steps, and runs while its reply is built.
    steps.is_empty()
        || steps.iter().any(|(_, step)| match step.properties().cost {
            Cost::Lookup => step.returned_max(0) > 1,
            Cost::Range(_) | Cost::Unbounded => step.returns_data(),
        })
}

/// Builds the costly replies of a pipeline or transaction, yielding to other clients in between.
pub(super) struct CostlyReplies<'a> {
    reply_bytes: &'a UnreadBytes,
    gate: &'a AdmissionGate,
    timeout: Duration,
    /// Starts with the first reply. Afterwards, commands that have stored nothing are refused.
    deadline: Option<Instant>,
}

impl<'a> CostlyReplies<'a> {
    pub fn new(reply_bytes: &'a UnreadBytes, gate: &'a AdmissionGate, timeout: Duration) -> Self {
        Self { reply_bytes, gate, timeout, deadline: None }
    }

    /// Builds one reply. `reply_bytes` already counts `results`, so only the excess is added.
    pub async fn build(
        &mut self,
        output: impl FnOnce(InlineVec<OpResult>) -> RedisReply,
        results: InlineVec<OpResult>,
        wrote: bool,
    ) -> RedisReply {
        pause().await;
        let now = Instant::now();
        if now >= *self.deadline.get_or_insert(now + self.timeout) && !wrote {
            return CommandFailure::NotRun.into();
        }
        let counted: usize = results.iter().map(OpResult::bytes).sum();
        let output = output(results);
        let (bytes, limit) = (size(&output), limit(self.gate));
        let added = bytes.saturating_sub(counted) as u64;
        let exceeds = added > SMALL_BYTES as u64 && self.reply_bytes.bytes().0 + added > limit;
        // Of the writes, only a script has a reply that is much larger than its result.
        let is_kept = wrote && bytes <= WRITE_REPLY_GROWTH_MAX * counted;
        if !is_kept && (exceeds || bytes as u64 > limit) {
            return CommandFailure::ReplyTooLarge { wrote }.into();
        }
        self.reply_bytes.add(added);
        output
    }
}
