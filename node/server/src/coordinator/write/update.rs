//! Commands on one key: reads a quorum, runs the commands on the result, and writes their changes
//! ([`kvasir_core::redis::key`]).

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::redis::{
    Condition, Expiry, KeyChange, KeyCommand, KeyLimits, KeyOp, OpResult, RedisKey,
};
use kvasir_core::version::{Context, Timestamp, Ttl};
use tokio::time::Instant;

use super::commands::{
    ResultBudget, are_light, build_index, estimate_memory, execute_sliced, reserve_memory,
};
use super::overwrite;
use crate::coordinator::read::quorum_read::KnownDigest;
use crate::coordinator::read::read_with;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{InlineVec, UpdateRequest};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::latency::SLOW;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::replica::{KeyState, WriteContent, WriteIntent};

pub(crate) async fn update(
    worker: &Worker,
    plan: &Rc<Plan>,
    UpdateRequest { commands, results_max_bytes, deadline, .. }: &UpdateRequest,
) -> Result<InlineVec<OpResult>, RequestError> {
    let options = &plan.write_options(None, None, None, *deadline);
    let before = match are_blind(commands) {
        true => None,
        false => Some(read_before(worker, plan, options, (None, Instant::now())).await?),
    };
    apply(worker, plan, (commands, *results_max_bytes), before, options).await
}

/// Reads the key from a quorum, ahead of a write with these options. The `known` part of the read
/// was requested no earlier than `began`.
pub(crate) async fn read_before(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &QuorumOptions,
    (mut known, mut began): (Option<KnownDigest>, Instant),
) -> Result<KeyState, RequestError> {
    plan.check_write_level(options.level)?;
    loop {
        let state = read_with(worker, plan, &options.quorum(), known.take()).await?.state;
        build_index(worker, state.cached.as_ref(), &[]).await;
        // After a stall, others may have extended the TTL, and the write would remove live data.
        let age = began.elapsed();
        if age < SLOW || !has_expired_within(worker, &state, age) {
            return Ok(state);
        }
        began = Instant::now();
    }
}

fn has_expired_within(worker: &Worker, state: &KeyState, age: Duration) -> bool {
    let now_ms = worker.replica.key_now_ms();
    let then_ms = now_ms.saturating_sub(age.as_millis() as u64);
    state.set.expires_ms(then_ms).is_some_and(|at_ms| at_ms <= now_ms)
}

/// Runs the commands on the record `before`, and writes their changes.
pub(crate) async fn apply(
    worker: &Worker,
    plan: &Rc<Plan>,
    (commands, results_max_bytes): (&[KeyCommand], Option<usize>),
    before: Option<KeyState>,
    options: &QuorumOptions,
) -> Result<InlineVec<OpResult>, RequestError> {
    let (was_read, state) = (before.is_some(), before.unwrap_or_default());
    let (results, change) = match are_light(worker, commands, &state) {
        true => run(
            commands,
            &state,
            worker.replica.key_now_ms(),
            plan.settings.ttl,
            worker.key_limits(),
        ),
        false => {
            let commands = (commands, results_max_bytes);
            return Box::pin(apply_sliced(worker, plan, commands, (state, was_read), options))
                .await;
        }
    };
    drop(state.set);
    RequestError::check_results(results.iter().map(OpResult::bytes).sum(), results_max_bytes)?;
    let intent = change.map(|change| intent_from_change(change, was_read));
    if let Some(intent) = intent {
        overwrite::write(worker, plan, &mut with_plan(plan, intent), options).await?;
    }
    Ok(results)
}

/// Like [`apply`], for commands that may take long or need much memory, such as APPEND.
async fn apply_sliced(
    worker: &Worker,
    plan: &Rc<Plan>,
    (commands, results_max_bytes): (&[KeyCommand], Option<usize>),
    (state, was_read): (KeyState, bool),
    options: &QuorumOptions,
) -> Result<InlineVec<OpResult>, RequestError> {
    let _memory =
        reserve_memory(worker, estimate_memory(commands, &state), options.deadline).await?;
    let now_ms = worker.replica.key_now_ms();
    let (expiry_ms, mut budget) =
        (default_expiry_ms(plan.settings.ttl, now_ms), ResultBudget::default());
    let begin = || Ok(state.key(now_ms).with_limits(worker.key_limits()));
    let execute = |key: &mut RedisKey, command: &KeyCommand| {
        budget.admit(command, || apply_command(key, command, expiry_ms))
    };
    let (results, change) =
        match execute_sliced((commands, options.deadline), begin, execute).await? {
            Some((key, results)) => (results, key.into_change(&state.set)),
            None => return Err(plan.deadline_error(false)),
        };
    drop(state.set);
    RequestError::check_results(results.iter().map(OpResult::bytes).sum(), results_max_bytes)?;
    if let Some(change) = change {
        let mut intent = with_plan(plan, intent_from_change(change, was_read));
        overwrite::write(worker, plan, &mut intent, options).await?;
    }
    Ok(results)
}

/// Whether the commands are independent of the key's current value: the first sets both value and
/// expiry, and does not return the old value.
pub(crate) fn are_blind(commands: &[KeyCommand]) -> bool {
    matches!(
        commands.first(),
        Some(KeyCommand {
            op: KeyOp::Set(_, Expiry::Never | Expiry::At(_) | Expiry::After(_)),
            condition: Condition::Always,
            return_value: false
        })
    )
}

/// Returns the results of the commands and their change, if any. `ttl` is the bucket's default TTL
/// in seconds.
fn run(
    commands: &[KeyCommand],
    read: &KeyState,
    now_ms: u64,
    ttl: Option<u64>,
    limits: KeyLimits,
) -> (InlineVec<OpResult>, Option<KeyChange>) {
    let (mut key, expiry_ms) =
        (read.key(now_ms).with_limits(limits), default_expiry_ms(ttl, now_ms));
    let results =
        commands.iter().map(|command| apply_command(&mut key, command, expiry_ms)).collect();
    (results, key.into_change(&read.set))
}

/// Returns when a key that is written now expires under the bucket's `ttl`, given in seconds.
pub(crate) fn default_expiry_ms(ttl: Option<u64>, now_ms: u64) -> Option<u64> {
    ttl.map(|seconds| now_ms + seconds.saturating_mul(1_000))
}

/// Applies a command. A key that it sets or creates without a TTL expires at `expiry_ms`.
pub(crate) fn apply_command(
    key: &mut RedisKey,
    command: &KeyCommand,
    expiry_ms: Option<u64>,
) -> OpResult {
    match (&command.op, expiry_ms) {
        (KeyOp::Set(value, Expiry::Never), Some(at_ms)) => {
            let op = KeyOp::Set(value.clone(), Expiry::At(at_ms));
            key.apply(&KeyCommand { op, ..command.clone() })
        }
        (KeyOp::Set(_, Expiry::At(_) | Expiry::After(_)), _) | (_, None) => key.apply(command),
        (_, Some(at_ms)) => {
            let result = key.apply(command);
            if !result.was_present() && key.expires_ms().is_none() {
                let (op, condition) = (KeyOp::SetExpiry(Expiry::At(at_ms)), Condition::Present);
                key.apply(&KeyCommand { op, condition, return_value: false });
            }
            result
        }
    }
}

fn intent_from_change(change: KeyChange, was_read: bool) -> WriteIntent {
    let KeyChange { covers, mut entries, increments, timestamp_floor, timing } = change;
    if was_read {
        return WriteIntent {
            context: covers,
            writes: WriteContent::Change {
                entries,
                counts: increments,
                above: timestamp_floor,
                timing,
            },
            overwrite_above: None,
            incarnation: 0,
            timed: false,
            returns_record: false,
        };
    }
    let writes = match entries.pop() {
        Some(entry) if entries.is_empty() && increments.is_empty() => {
            WriteContent::Single(entry.payload, entry.expires_ms.map(Ttl::Absolute))
        }
        last => {
            entries.extend(last);
            WriteContent::Change { entries, counts: increments, above: timestamp_floor, timing }
        }
    };
    blind_intent(writes)
}

/// Returns a write that supersedes any existing value.
fn blind_intent(writes: WriteContent) -> WriteIntent {
    WriteIntent {
        context: Context::new(),
        writes,
        overwrite_above: Some(Timestamp::default()),
        incarnation: 0,
        timed: false,
        returns_record: false,
    }
}

fn with_plan(plan: &Plan, intent: WriteIntent) -> WriteIntent {
    WriteIntent { incarnation: plan.incarnation(), timed: plan.is_timed(), ..intent }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepttl_on_a_missing_key_uses_the_bucket_ttl() {
        let command = KeyCommand::from(KeyOp::Set("v".into(), Expiry::Keep));
        let mut key = KeyState::default().key(100);
        for expiry_ms in [700, 900] {
            apply_command(&mut key, &command, Some(expiry_ms));
            assert_eq!(key.expires_ms(), Some(700));
        }
    }
}
