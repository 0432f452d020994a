//! What a request does inside a round of Paxos: it changes the draft of its key, or leaves it as it is.

use bytes::Bytes;
use kvasir_core::atomic::Draft;
use kvasir_core::version::{Context, Leaf, Payload, Sibling, SiblingSet, Stamp, Step, Told, What};

use super::conditions::Conditions;
use super::error::RequestError;
use super::metrics::Metrics;
use super::plan::Plan;
use super::queue::Outcome;
use super::request::{
    Acks, DeleteOutcome, DeleteRequest, Few, GetOutcome, KeyOutcome, KeyRequest, PutOutcome,
    PutRequest,
};
use super::worker::Worker;
use super::{put, update};
use crate::replica::{Size, Writes};

/// An absent key is watched for fewer generations than reclaim takes to erase a write.
const WATCH_GENERATIONS: u64 = 2;

/// The acknowledgements in the outcome are left for the caller to fill in.
pub(super) fn run(
    worker: &Worker,
    plan: &Plan,
    request: &KeyRequest,
    draft: &mut Draft,
) -> Outcome {
    match request {
        KeyRequest::Put(request) => put(worker, plan, request, draft).map(KeyOutcome::Put),
        KeyRequest::Delete(request) => delete(plan, request, draft).map(KeyOutcome::Delete),
        KeyRequest::Update(request) => {
            Ok(KeyOutcome::Update(steps(worker, plan, &request.steps, draft)))
        }
        KeyRequest::Get(_) => Err(RequestError::mismatch(false)),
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
    let token = write(plan, &mut after, covers, leaves)?;
    Size::of(draft.set()).may_become(Size::of(after.set()))?;
    *draft = after;
    let returned = request.return_set.then(|| GetOutcome {
        token: plan.token(draft.set().context()).ok(),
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
    let mut after = draft.clone();
    let token = write(plan, &mut after, covers, vec![tombstone])?;
    *draft = after;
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
fn write(
    plan: &Plan,
    draft: &mut Draft,
    mut covers: Context,
    leaves: Vec<Leaf>,
) -> Result<String, RequestError> {
    let dot = draft.write(covers.clone(), leaves);
    covers.insert(dot);
    plan.token(&covers)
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
    let context = Some(draft.set().context()).filter(|context| !context.is_empty());
    Err(RequestError::ConditionFailed {
        reason: reason.to_string(),
        token: context.and_then(|context| plan.token(context).ok()),
    })
}

fn steps(worker: &Worker, plan: &Plan, steps: &[Step], draft: &mut Draft) -> Few<Told> {
    let changed = |step: &Step| matches!(&step.what, What::Unchanged(watched) if !is_unchanged(plan, draft.set(), watched));
    if steps.iter().any(changed) {
        return steps.iter().map(|_| Told::default()).collect();
    }
    let watches = steps.iter().any(|step| step.what == What::Watch && step.shows);
    let fingerprint = watches.then(|| fingerprint(plan, draft.set()));
    let now_ms = draft.terms().now_ms;
    let expiry_ms = update::default_expiry_ms(plan.settings.ttl, now_ms);
    draft.update(|key| {
        let take = |step: &Step| match &step.what {
            What::Watch => Told { value: fingerprint.clone(), ..key.take(step) },
            What::Script(script) => {
                let before = key.clone();
                let ran = worker.interpreter.run(script, plan.key.key(), now_ms, &mut |step| {
                    update::take(key, step, expiry_ms)
                });
                if ran.is_err() {
                    Metrics::count(&worker.metrics.scripts_aborted);
                    *key = before;
                }
                Told {
                    done: ran.is_ok(),
                    value: Some(ran.unwrap_or_else(|reply| reply)),
                    ..Told::default()
                }
            }
            _ => update::take(key, step, expiry_ms),
        };
        steps.iter().map(take).collect()
    })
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
