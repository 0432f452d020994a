//! Limits on replies that are much larger or costlier than their commands, as when `SRANDMEMBER`
//! repeats a long member, or a transaction reads one hash many times.
//!
//! A reply shares its values with the record that was read, so it is measured, and refused, before
//! anything is copied.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::limits::VALUE_HARD_MAX_BYTES;
use kvasir_core::version::{Step, Told, What};
use tokio::time::Instant;

use super::codec::Answer;
use super::command::Planned;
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

fn too_large(wrote: bool) -> Answer {
    let what = if wrote { "UNKNOWN the command was run, but" } else { "ERR" };
    Answer::Error(format!(
        "{what} the replies exceed the memory limit (http.answers_max_bytes). try: ask for less at \
         a time"
    ))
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

/// The error for a step whose result of `bytes` does not fit beside those in `shown`.
pub(super) fn refusal(
    (told, bytes): (&Told, u64),
    writes: bool,
    (shown, gate): (&Unread, &Gate),
) -> Option<Answer> {
    let exceeds = bytes > SMALL_BYTES as u64 && shown.bytes().0 + bytes > limit(gate);
    (exceeds || told.is_withheld()).then(|| too_large(writes))
}

/// Passes the reply to a command without keys if there is room for it. In a transaction, `shown`
/// counts the replies so far.
pub(super) fn admit(answer: Answer, shown: Option<&Unread>, gate: &Gate) -> Answer {
    let bytes = size(&answer);
    if bytes <= SMALL_BYTES || matches!(answer, Answer::Error(_) | Answer::Several(_)) {
        return answer;
    }
    if shown.map_or(0, |shown| shown.bytes().0) + bytes as u64 > limit(gate) {
        return too_large(false);
    }
    if bytes > LARGE_BYTES
        && let Err(full) = gate.may_tell()
    {
        return full.into();
    }
    shown.inspect(|shown| shown.add(bytes as u64));
    answer
}

/// A command whose reply is built after its batch, with pauses for other clients.
struct Deferred {
    /// Among its commands.
    index: usize,
    writes: bool,
    answer: Box<dyn FnOnce(Few<Told>) -> Answer>,
    /// Set unless the command failed.
    told: Rc<Cell<Option<Few<Told>>>>,
}

/// The commands of a pipeline or transaction whose replies may take long to build.
pub(super) struct CostlyReplies(Vec<Deferred>);

impl CostlyReplies {
    /// Makes these commands answer nil, until [`Self::build`] replaces that.
    pub fn defer(commands: &mut [Planned]) -> Self {
        let is_costly = |(_, step): &(_, Step)| match &step.what {
            What::Parts(_, names) => names.as_ref().is_none_or(|names| names.len() > 1),
            what => matches!(what, What::Script(_)),
        };
        // A script without a key has no steps: building its reply runs it.
        let costly = commands
            .iter_mut()
            .enumerate()
            .filter(|(_, command)| command.steps.is_empty() || command.steps.iter().any(is_costly));
        let defer = |(index, command): (usize, &mut Planned)| {
            let writes = command.steps.iter().any(|(_, step)| !step.what.looks());
            let told = Rc::new(Cell::new(None));
            let slot = told.clone();
            let keep = move |results| {
                slot.set(Some(results));
                Answer::Nothing
            };
            let answer = std::mem::replace(&mut command.answer, Box::new(keep));
            Deferred { index, writes, answer, told }
        };
        Self(costly.map(defer).collect())
    }

    /// Builds the replies, and counts in `shown` what they add to their results. After `timeout`,
    /// those that have stored nothing are refused.
    pub async fn build(
        self,
        answers: &mut [Answer],
        (shown, gate): (&Unread, &Gate),
        timeout: Duration,
    ) {
        let mut deadline = None;
        for Deferred { index, writes, answer, told } in self.0 {
            let Some(told) = told.take() else { continue };
            pause().await;
            let now = Instant::now();
            if now >= *deadline.get_or_insert(now + timeout) && !writes {
                answers[index] = Answer::Error(
                    "TRYAGAIN nothing was stored: the commands before this one took too long"
                        .to_string(),
                );
                continue;
            }
            let counted: usize = told.iter().map(Told::bytes).sum();
            let answer = answer(told);
            let bytes = size(&answer);
            let added = bytes.saturating_sub(counted) as u64;
            let exceeds = added > SMALL_BYTES as u64 && shown.bytes().0 + added > limit(gate);
            answers[index] = if exceeds || bytes as u64 > limit(gate) {
                too_large(writes)
            } else {
                shown.add(added);
                answer
            };
        }
    }
}
