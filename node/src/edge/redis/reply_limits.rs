//! Limits on replies that are much larger or costlier than their commands, as when `SRANDMEMBER`
//! repeats a long member, or a transaction reads one hash many times.
//!
//! A reply shares its values with the record that was read, so it is measured, and refused, before
//! anything is copied.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::limits::VALUE_HARD_MAX_BYTES;
use kvasir_core::version::{Step, Told, What};
use tokio::time::Instant;

use super::codec::Answer;
use super::failure::Failure;
use crate::backpressure::Unread;
use crate::coordinator::Few;
use crate::edge::admission::Gate;
use crate::glob::TooCostly;
use crate::time_slice::pause;

/// A reply up to this size is never refused.
const SMALL_BYTES: usize = 256;
/// Above this size, a reply about the server is refused like a read while memory is short.
const LARGE_BYTES: usize = 128 << 10;

impl From<TooCostly> for Answer {
    fn from(error: TooCostly) -> Self {
        Self::Error(format!("ERR {error}"))
    }
}

/// The most that the replies to one pipeline or transaction may take. The largest value fits
/// whatever the setting.
fn limit(gate: &Gate) -> u64 {
    gate.unread_max().saturating_add(2 * VALUE_HARD_MAX_BYTES as u64)
}

/// The memory of an answer, counting a shared value each time that it occurs.
fn size(answer: &Answer) -> usize {
    let contents = match answer {
        Answer::Bytes(bytes) => bytes.len(),
        Answer::Status(text) | Answer::Error(text) => text.len(),
        Answer::List(all) | Answer::Set(all) | Answer::Push(all) | Answer::Several(all) => {
            all.iter().map(size).sum()
        }
        Answer::Map(pairs) | Answer::Pairs(pairs) => {
            pairs.iter().map(|(name, value)| size(name) + size(value)).sum()
        }
        _ => 0,
    };
    size_of::<Answer>() + contents
}

/// Whether the result of a step, which takes `bytes`, fits beside those in `shown`.
pub(super) fn has_room((told, bytes): (&Told, u64), shown: &Unread, gate: &Gate) -> bool {
    !told.is_withheld() && (bytes <= SMALL_BYTES as u64 || shown.bytes().0 + bytes <= limit(gate))
}

/// Passes the reply to a command without keys if there is room for it. In a transaction, `shown`
/// counts the replies so far.
pub(super) fn admit(answer: Answer, shown: Option<&Unread>, gate: &Gate) -> Answer {
    let bytes = size(&answer);
    if bytes <= SMALL_BYTES || matches!(answer, Answer::Error(_) | Answer::Several(_)) {
        return answer;
    }
    if shown.map_or(0, |shown| shown.bytes().0) + bytes as u64 > limit(gate) {
        return Failure::ReplyTooLarge { wrote: false }.into();
    }
    if bytes > LARGE_BYTES
        && let Err(full) = gate.may_tell()
    {
        return full.into();
    }
    shown.inspect(|shown| shown.add(bytes as u64));
    answer
}

/// Whether the reply to a command with these steps may take long to build, or multiply its results.
pub(super) fn is_costly(steps: &[(Bytes, Step)]) -> bool {
    // A script without a key has no steps: building its reply runs it.
    steps.is_empty()
        || steps.iter().any(|(_, step)| match &step.what {
            What::Parts(_, names) => names.as_ref().is_none_or(|names| names.len() > 1),
            what => matches!(what, What::Script(_)),
        })
}

/// Builds the costly replies of a pipeline or transaction, with pauses for other clients.
pub(super) struct CostlyReplies<'a> {
    shown: &'a Unread,
    gate: &'a Gate,
    timeout: Duration,
    /// Set by the first reply. After it, commands that have stored nothing are refused.
    deadline: Option<Instant>,
}

impl<'a> CostlyReplies<'a> {
    pub fn new(shown: &'a Unread, gate: &'a Gate, timeout: Duration) -> Self {
        Self { shown, gate, timeout, deadline: None }
    }

    /// Builds one, and counts in `shown` what it adds to its results.
    pub async fn build(
        &mut self,
        answer: impl FnOnce(Few<Told>) -> Answer,
        told: Few<Told>,
        wrote: bool,
    ) -> Answer {
        pause().await;
        let now = Instant::now();
        if now >= *self.deadline.get_or_insert(now + self.timeout) && !wrote {
            return Failure::NotRun.into();
        }
        let counted: usize = told.iter().map(Told::bytes).sum();
        let answer = answer(told);
        let (bytes, limit) = (size(&answer), limit(self.gate));
        let added = bytes.saturating_sub(counted) as u64;
        let exceeds = added > SMALL_BYTES as u64 && self.shown.bytes().0 + added > limit;
        if exceeds || bytes as u64 > limit {
            return Failure::ReplyTooLarge { wrote }.into();
        }
        self.shown.add(added);
        answer
    }
}
