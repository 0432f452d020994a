//! Applies a request to a [`Draft`]: the new state of a key that a Paxos round will propose.

pub(super) mod early_read;
pub(super) mod lease;
pub(super) mod paxos;
pub(super) mod serial;
pub(super) mod vote;

use std::cell::LazyCell;

use bytes::Bytes;
use kvasir_core::atomic::{Draft, ScriptClock};
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult, Output, PendingEntry, RedisKey};
use kvasir_core::version::{Context, Payload, Sibling, SiblingSet, Timestamp};

use super::request::conditions::Conditions;
use super::request::error::RequestError;
use super::request::{
    Acks, DeleteOutcome, DeleteRequest, GetOutcome, InlineVec, KeyOutcome, KeyRequest, PutOutcome,
    PutRequest, UpdateRequest,
};
use super::worker::Worker;
use super::worker::memory::Reservation;
use super::worker::metrics::Metrics;
use super::worker::plan::Plan;
use super::worker::queue::Job;
use super::write::commands::{RESULTS_MAX_BYTES, are_light_on, execute_sliced, results_too_large};
use super::write::{put, update};
use crate::replica::{SetSize, WriteContent};
use crate::time_slice::in_turn;

/// A Redis `WATCH` on an absent key is valid for only this many generations. After more, the key
/// could have been written, deleted and erased by reclaim without a trace.
const WATCH_GENERATIONS: u64 = 2;
/// Results up to this size are never rejected because of other requests in the batch.
const SMALL_RESULTS_BYTES: usize = 4 << 10;

/// Why a request left the draft unchanged.
pub(crate) enum AbortReason {
    /// The request's deadline has passed, or is about to.
    DeadlineExceeded,
    /// The attempt has to start over with this much memory.
    NeedsMemory(usize),
    Failed(RequestError),
}

impl From<RequestError> for AbortReason {
    fn from(error: RequestError) -> Self {
        Self::Failed(error)
    }
}

/// Runs a batch of requests within one Paxos attempt.
pub(crate) struct DraftRunner<'a, 'pool> {
    pub worker: &'a Worker,
    pub plan: &'a Plan,
    pub memory: &'a mut Reservation<'pool>,
    /// Whether the record is so large that even a simple request is costly.
    pub is_large: bool,
    /// How much of the key is in the cache, and so needs no reservation.
    pub cached_bytes: usize,
    pub clock: ScriptClock,
    pub result_bytes: usize,
}

impl DraftRunner<'_, '_> {
    /// Runs one request. The caller fills in the acknowledgements of the outcome.
    pub async fn run(&mut self, job: &Job, draft: &mut Draft) -> Result<KeyOutcome, AbortReason> {
        let (worker, plan) = (self.worker, self.plan);
        if let KeyRequest::Update(request) = &job.request {
            let (key, results) = self.run_commands(request, draft).await?;
            // Mark the job as started only now, so that an earlier timeout means "not stored".
            if !job.start() {
                return Err(AbortReason::DeadlineExceeded);
            }
            key.into_iter().for_each(|key| draft.apply(key));
            draft.store_clock(&self.clock);
            return Ok(KeyOutcome::Update(results));
        }
        let mut write = || match &job.request {
            _ if !job.start() => Err(AbortReason::DeadlineExceeded),
            KeyRequest::Put(request) => {
                let outcome = put(worker, plan, request, draft)?;
                let fences = worker.replica.clock();
                let fence = self.clock.next_fence(fences.fence_us());
                fences.raise_fences(fence);
                draft.store_clock(&self.clock);
                Ok(KeyOutcome::Put(PutOutcome { fence: Some(fence), ..outcome }))
            }
            KeyRequest::Delete(request) => Ok(KeyOutcome::Delete(delete(plan, request, draft)?)),
            KeyRequest::Get(_) | KeyRequest::Update(_) => {
                Err(RequestError::unexpected_reply(false).into())
            }
        };
        if self.is_large { in_turn(job.request.deadline(), write).await } else { write() }
    }

    /// Returns the key's new state, or `None` if a `WATCH` detected a change, and the results.
    async fn run_commands(
        &mut self,
        UpdateRequest { commands, results_max_bytes, deadline, .. }: &UpdateRequest,
        draft: &Draft,
    ) -> Result<(Option<RedisKey>, InlineVec<OpResult>), AbortReason> {
        let (worker, plan, now_ms) = (self.worker, self.plan, draft.params().now_ms);
        let is_light = !self.is_large && are_light_on(commands, draft.set(), self.cached_bytes > 0);
        let begin = || {
            let changed = |command: &KeyCommand| matches!(&command.op, KeyOp::RequireUnchanged(watched) if !is_unchanged(plan, draft.set(), watched));
            let watches =
                commands.iter().any(|command| command.op == KeyOp::Watch && command.return_value);
            Ok((!commands.iter().any(changed)).then(|| {
                let key = draft.key().with_limits(worker.key_limits());
                (key, watches.then(|| fingerprint(plan, draft.set())))
            }))
        };
        let mut bytes = 0;
        let mut apply = |state: &mut Option<(RedisKey, Option<Bytes>)>, command: &KeyCommand| {
            let Some((key, fingerprint)) = state else { return Ok(OpResult::default()) };
            let results = match (&command.op, fingerprint) {
                (KeyOp::Watch, Some(fingerprint)) => OpResult {
                    output: Output::Fingerprint(fingerprint.clone()),
                    previous: None,
                    ..key.apply(command)
                },
                _ => apply_command(worker, plan, key, command, (now_ms, &self.clock)),
            };
            bytes += results.bytes();
            self.reserve_memory(key, bytes).map(|()| results)
        };
        let (state, results) = if is_light {
            let mut state = begin()?;
            let results = commands
                .iter()
                .map(|command| apply(&mut state, command))
                .collect::<Result<_, _>>()?;
            (state, results)
        } else {
            Box::pin(execute_sliced((commands, *deadline), begin, apply))
                .await?
                .ok_or(AbortReason::DeadlineExceeded)?
        };
        RequestError::check_results(bytes, *results_max_bytes)?;
        self.result_bytes += bytes;
        Ok((state.map(|(key, _)| key), results))
    }

    /// Reserves memory for the key, and for a request whose results take `bytes` so far.
    fn reserve_memory(&mut self, key: &RedisKey, bytes: usize) -> Result<(), AbortReason> {
        let results = self.result_bytes + bytes;
        let needed = key.bytes().saturating_sub(self.cached_bytes) + results;
        if bytes > RESULTS_MAX_BYTES {
            Err(results_too_large().into())
        } else if results > RESULTS_MAX_BYTES && bytes > SMALL_RESULTS_BYTES {
            Err(RequestError::Overloaded { retry_after_ms: 100 }.into())
        } else if self.memory.try_grow(needed) {
            Ok(())
        } else {
            Err(AbortReason::NeedsMemory(needed))
        }
    }
}

fn put(
    worker: &Worker,
    plan: &Plan,
    request: &PutRequest,
    draft: &mut Draft,
) -> Result<PutOutcome, RequestError> {
    let now_ms = draft.params().now_ms;
    let timestamp = Timestamp::from_millis(now_ms);
    let mut entries = match put::writes(worker, plan, request)? {
        WriteContent::Single(payload, ttl) => {
            vec![PendingEntry {
                payload,
                expires_ms: ttl.map(|ttl| ttl.expires_ms(timestamp)),
                timestamp: None,
            }]
        }
        WriteContent::Change { entries, .. } => entries,
    };
    let seen = request.token.as_deref().map(|token| plan.context(Some(token))).transpose()?;
    check_conditions(plan, &request.conditions, draft)?;
    let blind = request.conditions.is_empty().then(Context::new);
    let mut covers = covered_context(plan, draft.set(), seen.or(blind));
    if let [entry] = &mut entries[..] {
        let written =
            Sibling { timestamp, expires_ms: entry.expires_ms, payload: entry.payload.clone() };
        let equals = draft.set().equal_siblings(&written, &covers);
        equals.dots.into_iter().for_each(|dot| covers.insert(dot));
        entry.expires_ms = equals.expires_ms;
    }
    let mut after = draft.clone();
    let token = write(plan, &mut after, covers, entries);
    let limit = worker.replica.size_limit(plan.key.bucket());
    SetSize::of(draft.set()).check_growth(SetSize::of(after.set()), limit)?;
    *draft = after;
    let returned = request.return_set.then(|| GetOutcome {
        token: plan.read_token(draft.set()),
        set: draft.set().clone(),
        conflict_mode: plan.conflict_mode(),
        agreed: 0,
        responders: Default::default(),
        replicas: plan.replicas(),
        now_ms,
        memory: Default::default(),
    });
    Ok(PutOutcome {
        token,
        acks: Acks::NONE,
        returned: returned.map(Box::new),
        etag: etag(plan, draft),
        fence: None,
    })
}

fn delete(
    plan: &Plan,
    request: &DeleteRequest,
    draft: &mut Draft,
) -> Result<DeleteOutcome, RequestError> {
    let seen = request.token.as_deref().map(|token| plan.context(Some(token))).transpose()?;
    check_conditions(plan, &request.conditions, draft)?;
    let tombstone = PendingEntry { payload: Payload::Tombstone, expires_ms: None, timestamp: None };
    let covers = covered_context(plan, draft.set(), seen);
    let token = write(plan, draft, covers, vec![tombstone]);
    Ok(DeleteOutcome { token, acks: Acks::NONE })
}

/// Returns the context that a write supersedes. In a bucket with siblings this is `seen`, if given.
/// Otherwise it includes everything that was read.
fn covered_context(plan: &Plan, read: &SiblingSet, seen: Option<Context>) -> Context {
    match seen {
        Some(seen) if !plan.last_write_wins() => seen,
        seen => {
            let mut all = seen.unwrap_or_default();
            all.join(read.context());
            all
        }
    }
}

/// Writes the entries to the draft, and returns the client's new token.
fn write(
    plan: &Plan,
    draft: &mut Draft,
    mut covers: Context,
    entries: Vec<PendingEntry>,
) -> String {
    let dot = draft.write(covers.clone(), entries);
    covers.insert(dot);
    plan.token(&covers, [dot])
}

fn etag(plan: &Plan, draft: &Draft) -> Option<String> {
    let (set, now_ms) = (draft.set(), draft.params().now_ms);
    let view = if plan.last_write_wins() { set.latest_view(now_ms) } else { set.view(now_ms) };
    view.etag().map(|etag| etag.to_string())
}

fn check_conditions(
    plan: &Plan,
    conditions: &Conditions,
    draft: &Draft,
) -> Result<(), RequestError> {
    if conditions.is_empty() {
        return Ok(());
    }
    let etag = etag(plan, draft);
    let Some(reason) = conditions.failure(etag.as_deref()) else { return Ok(()) };
    let (reason, token) = (reason.to_string(), plan.read_token(draft.set()));
    Err(RequestError::ConditionFailed { reason, token, etag })
}

/// Applies one command, which may be a script.
fn apply_command(
    worker: &Worker,
    plan: &Plan,
    key: &mut RedisKey,
    command: &KeyCommand,
    (now_ms, clock): (u64, &ScriptClock),
) -> OpResult {
    let expiry_ms = update::default_expiry_ms(plan.settings.ttl, now_ms);
    let KeyOp::Script(script) = &command.op else {
        return update::apply_command(key, command, expiry_ms);
    };
    let (before, time_us) = (key.clone(), LazyCell::new(|| clock.read(script.may_write)));
    let outcome =
        worker.interpreter.run(script, plan.key.key(), (now_ms, &|| *time_us), &mut |command| {
            update::apply_command(key, command, expiry_ms)
        });
    if outcome.is_err() {
        Metrics::increment(&worker.metrics.scripts_aborted);
        *key = before;
    }
    Output::ScriptReply(outcome.unwrap_or_else(|reply| reply)).into()
}

/// Returns the digest of the sibling set, followed by the generation in which it was read.
fn fingerprint(plan: &Plan, set: &SiblingSet) -> Bytes {
    [&set.digest().0[..], &plan.generation.to_be_bytes()].concat().into()
}

fn is_unchanged(plan: &Plan, set: &SiblingSet, fingerprint: &[u8]) -> bool {
    let Some((digest, generation)) = fingerprint.split_last_chunk() else { return false };
    let is_recent =
        plan.generation < u64::from_be_bytes(*generation).saturating_add(WATCH_GENERATIONS);
    *digest == set.digest().0 && (is_recent || !set.is_empty())
}
