//! What a request does inside a round of Paxos: it changes the draft of its key, or leaves it as it is.

use bytes::Bytes;
use kvasir_core::atomic::Draft;
use kvasir_core::version::{
    Context, Key, Leaf, Payload, Sibling, SiblingSet, Stamp, Step, Told, What,
};

use super::conditions::Conditions;
use super::error::RequestError;
use super::memory::Reservation;
use super::metrics::Metrics;
use super::plan::Plan;
use super::queue::Job;
use super::request::{
    Acks, DeleteOutcome, DeleteRequest, Few, GetOutcome, KeyOutcome, KeyRequest, PutOutcome,
    PutRequest, UpdateRequest,
};
use super::steps::{RESULTS_MAX_BYTES, are_light, entries, results_too_large, take_sliced};
use super::worker::Worker;
use super::{put, update};
use crate::replica::{Size, Writes};
use crate::time_slice::in_turn;

/// An absent key is watched for fewer generations than reclaim takes to erase a write.
const WATCH_GENERATIONS: u64 = 2;
/// Results up to this size are not refused because of other requests in the batch.
const SMALL_RESULTS_BYTES: usize = 4 << 10;

/// Why a request has left the draft as it was.
pub(super) enum Halt {
    /// Its deadline has passed, or is about to.
    Late,
    /// The attempt has to start over with this much memory.
    NeedsMemory(usize),
    Failed(RequestError),
}

impl From<RequestError> for Halt {
    fn from(error: RequestError) -> Self {
        Self::Failed(error)
    }
}

/// Runs the requests of one attempt.
pub(super) struct Runner<'a, 'pool> {
    pub worker: &'a Worker,
    pub plan: &'a Plan,
    pub memory: &'a mut Reservation<'pool>,
    /// Whether the record is so large that even a simple request is costly.
    pub is_large: bool,
    /// Of the requests so far.
    pub result_bytes: usize,
}

impl Runner<'_, '_> {
    /// The acknowledgements in the outcome are left for the caller to fill in.
    pub async fn run(&mut self, job: &Job, draft: &mut Draft) -> Result<KeyOutcome, Halt> {
        let (worker, plan) = (self.worker, self.plan);
        if let KeyRequest::Update(request) = &job.request {
            let (key, told) = self.steps(request, draft).await?;
            // Only now, so that a client that stopped waiting earlier knows that nothing was stored.
            if !job.start() {
                return Err(Halt::Late);
            }
            key.into_iter().for_each(|key| draft.apply(key));
            return Ok(KeyOutcome::Update(told));
        }
        let mut write = || match &job.request {
            _ if !job.start() => Err(Halt::Late),
            KeyRequest::Put(request) => Ok(KeyOutcome::Put(put(worker, plan, request, draft)?)),
            KeyRequest::Delete(request) => Ok(KeyOutcome::Delete(delete(plan, request, draft)?)),
            KeyRequest::Get(_) | KeyRequest::Update(_) => Err(RequestError::mismatch(false).into()),
        };
        if self.is_large { in_turn(job.request.deadline(), write).await } else { write() }
    }

    /// The key after the steps, and their results. No key if a watched one has changed.
    async fn steps(
        &mut self,
        UpdateRequest { steps, deadline, .. }: &UpdateRequest,
        draft: &Draft,
    ) -> Result<(Option<Key>, Few<Told>), Halt> {
        let (worker, plan, now_ms) = (self.worker, self.plan, draft.terms().now_ms);
        let is_light = !self.is_large && are_light(steps, entries(draft.set()));
        let begin = || {
            let changed = |step: &Step| matches!(&step.what, What::Unchanged(watched) if !is_unchanged(plan, draft.set(), watched));
            let watches = steps.iter().any(|step| step.what == What::Watch && step.shows);
            Ok((!steps.iter().any(changed)).then(|| {
                let key = draft.key().with_value_limit(worker.value_max_bytes);
                (key, watches.then(|| fingerprint(plan, draft.set())))
            }))
        };
        let mut bytes = 0;
        let mut take = |state: &mut Option<(Key, Option<Bytes>)>, step: &Step| {
            let Some((key, fingerprint)) = state else { return Ok(Told::default()) };
            let told = match &step.what {
                What::Watch => Told { value: fingerprint.clone(), ..key.take(step) },
                _ => take(worker, plan, key, step, now_ms),
            };
            bytes += told.bytes();
            self.make_room(key, bytes).map(|()| told)
        };
        let (state, told) = if is_light {
            let mut state = begin()?;
            let told = steps.iter().map(|step| take(&mut state, step)).collect::<Result<_, _>>()?;
            (state, told)
        } else {
            Box::pin(take_sliced((steps, *deadline), begin, take)).await?.ok_or(Halt::Late)?
        };
        self.result_bytes += bytes;
        Ok((state.map(|(key, _)| key), told))
    }

    /// Reserves memory for the key, and for a request whose results take `bytes` so far.
    fn make_room(&mut self, key: &Key, bytes: usize) -> Result<(), Halt> {
        let results = self.result_bytes + bytes;
        if bytes > RESULTS_MAX_BYTES {
            Err(results_too_large().into())
        } else if results > RESULTS_MAX_BYTES && bytes > SMALL_RESULTS_BYTES {
            Err(RequestError::Overloaded { retry_after_ms: 100 }.into())
        } else if self.memory.try_grow(key.bytes() + results) {
            Ok(())
        } else {
            Err(Halt::NeedsMemory(key.bytes() + results))
        }
    }
}

fn put(
    worker: &Worker,
    plan: &Plan,
    request: &PutRequest,
    draft: &mut Draft,
) -> Result<PutOutcome, RequestError> {
    let now_ms = draft.terms().now_ms;
    let stamp = Stamp::from_millis(now_ms);
    let mut leaves = match put::writes(worker, plan, request)? {
        Writes::One(payload, life) => {
            vec![Leaf { payload, ends_ms: life.map(|life| life.end_ms(stamp)), stamp: None }]
        }
        Writes::Change { leaves, .. } => leaves,
    };
    let seen = request.token.as_deref().map(|token| plan.context(Some(token))).transpose()?;
    check(plan, &request.conditions, draft)?;
    let blind = request.conditions.is_empty().then(Context::new);
    let mut covers = covered(plan, draft.set(), seen.or(blind));
    if let [leaf] = &mut leaves[..] {
        let written = Sibling { stamp, expires_ms: leaf.ends_ms, payload: leaf.payload.clone() };
        let equals = draft.set().equals(&written, &covers);
        equals.dots.into_iter().for_each(|dot| covers.insert(dot));
        leaf.ends_ms = equals.expires_ms;
    }
    let mut after = draft.clone();
    let token = write(plan, &mut after, covers, leaves);
    let limit = worker.replica.set_limit(plan.key.bucket());
    Size::of(draft.set()).may_become(Size::of(after.set()), limit)?;
    *draft = after;
    let returned = request.return_set.then(|| GetOutcome {
        token: plan.read_token(draft.set()),
        set: draft.set().clone(),
        showing: plan.showing(),
        agreed: 0,
        responders: Default::default(),
        replicas: plan.replicas(),
        now_ms,
    });
    Ok(PutOutcome { token, acks: Acks::NONE, returned, etag: etag(plan, draft) })
}

fn delete(
    plan: &Plan,
    request: &DeleteRequest,
    draft: &mut Draft,
) -> Result<DeleteOutcome, RequestError> {
    let seen = request.token.as_deref().map(|token| plan.context(Some(token))).transpose()?;
    check(plan, &request.conditions, draft)?;
    let tombstone = Leaf { payload: Payload::Tombstone, ends_ms: None, stamp: None };
    let covers = covered(plan, draft.set(), seen);
    let token = write(plan, draft, covers, vec![tombstone]);
    Ok(DeleteOutcome { token, acks: Acks::NONE })
}

/// What a write replaces: where siblings are kept, what its client has `seen`, if it said so; otherwise all that was read.
fn covered(plan: &Plan, read: &SiblingSet, seen: Option<Context>) -> Context {
    match seen {
        Some(seen) if !plan.last_write_wins() => seen,
        seen => {
            let mut all = seen.unwrap_or_default();
            all.join(read.context());
            all
        }
    }
}

/// Returns the client's new token.
fn write(plan: &Plan, draft: &mut Draft, mut covers: Context, leaves: Vec<Leaf>) -> String {
    let dot = draft.write(covers.clone(), leaves);
    covers.insert(dot);
    plan.token(&covers, [dot])
}

fn etag(plan: &Plan, draft: &Draft) -> Option<String> {
    let (set, now_ms) = (draft.set(), draft.terms().now_ms);
    let view = if plan.last_write_wins() { set.latest_view(now_ms) } else { set.view(now_ms) };
    view.etag().map(|etag| etag.to_string())
}

fn check(plan: &Plan, conditions: &Conditions, draft: &Draft) -> Result<(), RequestError> {
    let failure = (!conditions.is_empty())
        .then(|| conditions.failure(etag(plan, draft).as_deref()))
        .flatten();
    let Some(reason) = failure else { return Ok(()) };
    Err(RequestError::ConditionFailed {
        reason: reason.to_string(),
        token: plan.read_token(draft.set()),
    })
}

/// Takes a step, which may be a script.
fn take(worker: &Worker, plan: &Plan, key: &mut Key, step: &Step, now_ms: u64) -> Told {
    let expiry_ms = update::default_expiry_ms(plan.settings.ttl, now_ms);
    let What::Script(script) = &step.what else { return update::take(key, step, expiry_ms) };
    let before = key.clone();
    let ran = worker
        .interpreter
        .run(script, plan.key.key(), now_ms, &mut |step| update::take(key, step, expiry_ms));
    if ran.is_err() {
        Metrics::count(&worker.metrics.scripts_aborted);
        *key = before;
    }
    Told { done: ran.is_ok(), value: Some(ran.unwrap_or_else(|reply| reply)), ..Told::default() }
}

/// The digest of the set, and the generation in which it was read.
fn fingerprint(plan: &Plan, set: &SiblingSet) -> Bytes {
    [&set.digest().0[..], &plan.generation.to_be_bytes()].concat().into()
}

fn is_unchanged(plan: &Plan, set: &SiblingSet, fingerprint: &[u8]) -> bool {
    let Some((digest, generation)) = fingerprint.split_last_chunk() else { return false };
    let is_recent =
        plan.generation < u64::from_be_bytes(*generation).saturating_add(WATCH_GENERATIONS);
    *digest == set.digest().0 && (is_recent || !set.is_empty())
}
