//! Executes a request's commands on one key within limits on time and memory. A transaction can
//! have a million commands, and each can copy a whole hash or run a script.
//!
//! Light work, which is nearly all, runs inline. The rest runs in time slices, on a copy of the key
//! that is discarded if the deadline comes first.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use kvasir_core::redis::properties::{Cost, Properties};
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult, Output, RedisKey};
use kvasir_core::version::{ListItems, Payload, SiblingSet};
use tokio::time::Instant;

use crate::coordinator::read::read;
use crate::coordinator::request::InlineVec;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::memory::{Reservation, UNRESERVED_BYTES};
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::peer::frame::BODY_MAX_BYTES;
use crate::replica::{CachedKey, KeyState};
use crate::time_slice::{SLICE, in_turn};

/// How many commands, names and entries may be processed without checking the clock.
const LIGHT_ITEMS: usize = 1_024;
/// Approximate minimum size of a stored field or member.
const STORED_ENTRY_BYTES: usize = 16;
/// Memory use of a decoded field or member.
const DECODED_ENTRY_BYTES: usize = 256;
/// Limit on the results of one atomic request. They must fit in a frame if it was forwarded.
pub(crate) const RESULTS_MAX_BYTES: usize = 64 << 20;
/// Limit on the element lists that non-atomic commands on one key return, excluding contents.
const LISTS_MAX_BYTES: usize = 128 << 20;
/// Limit on the records of a batch that have been read and are waiting for memory.
const WAITING_MAX_BYTES: usize = 64 << 20;

fn entries(set: &SiblingSet) -> usize {
    let items = set.siblings().unnamed().map(|(_, sibling)| match &sibling.payload {
        Payload::List { items: ListItems::Packed(items), .. } => items.len() / STORED_ENTRY_BYTES,
        other => other.positioned_items().map_or(0, |items| items.len()),
    });
    set.siblings().len() + set.increments().runs().len() + items.sum::<usize>()
}

fn has_scan(commands: &[KeyCommand]) -> bool {
    commands.iter().any(|command| matches!(command.op, KeyOp::Scan { .. }))
}

/// Builds on a reader thread what the index of a cached collection lacks for these commands.
pub(crate) async fn build_index(
    worker: &Worker,
    cached: Option<&Arc<CachedKey>>,
    commands: &[KeyCommand],
) {
    if let Some(cached) = cached {
        let replica = &worker.replica;
        Box::pin(cached.build_index(replica.store(), replica.key_now_ms(), has_scan(commands)))
            .await;
    }
}

/// Whether these commands are certain to be quick and small on a key that was read.
pub(crate) fn are_light(worker: &Worker, commands: &[KeyCommand], state: &KeyState) -> bool {
    let is_indexed =
        |cached: &CachedKey| cached.is_indexed(worker.replica.key_now_ms(), has_scan(commands));
    are_light_on(commands, &state.set, state.cached.as_deref().is_some_and(is_indexed))
}

pub(crate) fn are_light_on(commands: &[KeyCommand], set: &SiblingSet, is_indexed: bool) -> bool {
    let entries = entries(set);
    let unindexed = if is_indexed { 0 } else { entries };
    let items = |command: &KeyCommand| {
        let Properties { cost, arguments, .. } = command.properties();
        match cost {
            Cost::Lookup => arguments.count(),
            Cost::Range(_) => entries,
            Cost::Unbounded => LIGHT_ITEMS,
        }
    };
    commands.len() <= LIGHT_ITEMS
        && unindexed + commands.len() + commands.iter().map(items).sum::<usize>() <= LIGHT_ITEMS
}

/// Returns when to abandon a request, so that its client learns in time that nothing was stored.
pub(crate) fn give_up_at(deadline: Instant) -> Instant {
    deadline - deadline.saturating_duration_since(Instant::now()) / 10
}

pub(crate) fn results_too_large() -> RequestError {
    let reason = format!(
        "the replies for one key exceed {} MiB; nothing was stored. try: fewer commands at a time",
        RESULTS_MAX_BYTES >> 20
    );
    RequestError::BadValue { reason }
}

/// Whether results are too long to be sent to the node that forwarded their request.
pub fn exceeds_frame_size(results: &[OpResult]) -> bool {
    results.iter().map(OpResult::content_bytes).sum::<usize>() > BODY_MAX_BYTES
}

/// Executes commands in time slices, on the state that `begin` creates. `None` if time ran out.
pub(crate) async fn execute_sliced<S, E>(
    (commands, deadline): (&[KeyCommand], Instant),
    begin: impl FnOnce() -> Result<S, E>,
    mut execute: impl FnMut(&mut S, &KeyCommand) -> Result<OpResult, E>,
) -> Result<Option<(S, InlineVec<OpResult>)>, E> {
    let (until, mut results) = (give_up_at(deadline), InlineVec::new());
    // Runs one time slice, and returns whether all commands are done.
    let mut slice = |state: &mut S| -> Result<bool, E> {
        let end = Instant::now() + SLICE;
        for command in &commands[results.len()..] {
            results.push(execute(state, command)?);
            if Instant::now() >= end {
                break;
            }
        }
        Ok(results.len() == commands.len())
    };
    let has_time = || Instant::now() < until;
    // Decode within the first time slice, or all keys of a batch would be decoded at once.
    let first = || begin().and_then(|mut state| Ok((slice(&mut state)?, state)));
    let Some((mut done, mut state)) =
        in_turn(deadline, || has_time().then(first)).await.transpose()?
    else {
        return Ok(None);
    };
    while !done {
        match in_turn(deadline, || has_time().then(|| slice(&mut state))).await {
            Some(finished) => done = finished?,
            None => return Ok(None),
        }
    }
    Ok(Some((state, results)))
}

/// Estimates the most memory that non-atomic commands allocate.
pub(crate) fn estimate_memory(commands: &[KeyCommand], state: &KeyState) -> usize {
    let entries = entries(&state.set);
    let (mut results, mut value) = (size_of::<OpResult>() * commands.len(), None);
    for command in commands {
        results += command.returned_max(entries) * OpResult::ELEMENT_OVERHEAD_BYTES;
        if let KeyOp::WriteRange(offset, _) = command.op {
            value = value.max(Some(offset.unwrap_or(0).min(1 << 30) as usize));
        }
    }
    if let Some(end) = &mut value {
        let old = state.set.top().and_then(|(_, newest)| newest.payload.value());
        *end = (*end).max(old.map_or(0, |old| old.len()));
    }
    // A value is copied into the log, the memtable and the frames for other owners.
    match results + 4 * value.unwrap_or(0) {
        small @ ..=UNRESERVED_BYTES => small,
        large if state.cached.is_some() => large,
        large => large + entries * DECODED_ENTRY_BYTES,
    }
}

/// Waits for a memory reservation for non-atomic commands.
pub(crate) async fn reserve_memory(
    worker: &Worker,
    bytes: usize,
    deadline: Instant,
) -> Result<Reservation<'_>, RequestError> {
    let mut memory = worker.serial.memory.results.reservation();
    memory.wait_for(bytes, deadline).await.map(|()| memory)
}

/// Tracks the result size of non-atomic commands. These may come from several clients, so only the
/// reads beyond the limit fail.
#[derive(Default)]
pub(crate) struct ResultBudget {
    list_bytes: usize,
    /// The size of the values returned after an APPEND or SETRANGE. Each of these is a copy, while
    /// other values are shared.
    copied_bytes: Option<usize>,
}

impl ResultBudget {
    /// Runs the command through `execute` and returns its result, if that fits within the limits.
    pub fn admit(
        &mut self,
        command: &KeyCommand,
        execute: impl FnOnce() -> OpResult,
    ) -> Result<OpResult, RequestError> {
        match &command.op {
            op if self.list_bytes > LISTS_MAX_BYTES
                && command.is_read_only()
                && !matches!(op, KeyOp::Get | KeyOp::GetTtl) =>
            {
                return Ok(Output::Withheld.into());
            }
            KeyOp::WriteRange(..) => self.copied_bytes = self.copied_bytes.or(Some(0)),
            _ => {}
        }
        let result = execute();
        self.list_bytes += result.output.elements() * OpResult::ELEMENT_OVERHEAD_BYTES;
        self.copied_bytes = self.copied_bytes.map(|bytes| bytes + result.bytes());
        match self.copied_bytes > Some(RESULTS_MAX_BYTES) {
            true => Err(results_too_large()),
            false => Ok(result),
        }
    }
}

/// Executes the commands of a batch's read-only keys.
pub(crate) struct ReadOnlyExecutor<'a> {
    worker: &'a Worker,
    options: &'a QuorumOptions,
    waiting_bytes: Cell<usize>,
}

impl<'a> ReadOnlyExecutor<'a> {
    pub fn new(worker: &'a Worker, options: &'a QuorumOptions) -> Self {
        Self { worker, options, waiting_bytes: Cell::new(0) }
    }

    /// Executes commands that [`are_light`].
    pub fn execute_inline(&self, state: &KeyState, commands: &[KeyCommand]) -> InlineVec<OpResult> {
        let mut key = state.key(self.worker.replica.key_now_ms());
        commands.iter().map(|command| key.apply(command)).collect()
    }

    /// Executes any commands, in time slices if necessary.
    pub async fn execute(
        &self,
        plan: &Rc<Plan>,
        state: KeyState,
        commands: &[KeyCommand],
    ) -> Result<InlineVec<OpResult>, RequestError> {
        let Self { worker, options, waiting_bytes } = self;
        if are_light(worker, commands, &state) {
            return Ok(self.execute_inline(&state, commands));
        }
        let (needed, bytes) = (
            estimate_memory(commands, &state),
            state.set.stored_bytes() + entries(&state.set) * DECODED_ENTRY_BYTES,
        );
        // If too many records are waiting for memory, drop this one and read it again later.
        // A large one is kept: reading it again could wait for requests that wait for this memory.
        let keep_record = needed <= UNRESERVED_BYTES
            || state.cached.is_some()
            || state.memory.bytes() > 0
            || waiting_bytes.get() < WAITING_MAX_BYTES;
        let state = keep_record.then_some(state);
        waiting_bytes.update(|waiting| waiting + bytes);
        let memory = reserve_memory(worker, needed, options.deadline).await;
        waiting_bytes.update(|waiting| waiting - bytes);
        let _memory = memory?;
        let state = match state {
            Some(state) => state,
            None => Box::pin(read(worker, plan, options)).await?.state,
        };
        build_index(worker, state.cached.as_ref(), commands).await;
        let (now_ms, mut budget) = (worker.replica.key_now_ms(), ResultBudget::default());
        let begin = || Ok(state.key(now_ms));
        let execute_one =
            |key: &mut RedisKey, command: &KeyCommand| budget.admit(command, || key.apply(command));
        let executed = execute_sliced((commands, options.deadline), begin, execute_one).await?;
        executed
            .map(|(_, command_results)| command_results)
            .ok_or_else(|| plan.deadline_error(false))
    }
}
