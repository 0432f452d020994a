//! Redis commands on several keys of one bucket. The keys run concurrently, so their messages share frames, and each is
//! reported as soon as it is done.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::ready;

use bytes::Bytes;
use futures_util::future::{join, maybe_done};
use futures_util::stream::{FuturesUnordered, StreamExt};
use kvasir_core::version::{Key, LazySet, Step, Told};

use super::error::RequestError;
use super::plan::{Options, Plan};
use super::quorum_read::{self, Unfinished};
use super::request::{Few, GetRequest, KeyOutcome, KeyRequest, KeysRequest, Tell, UpdateRequest};
use super::steps::{Reader, are_light, lazy_entries};
use super::worker::Worker;
use super::{read, route};
use crate::peer::BATCH_KEYS_MAX;

/// Runs the steps on each key.
pub(super) async fn run(worker: &Worker, mut request: KeysRequest, tell: Tell<'_>) {
    let mut keys = std::mem::take(&mut request.keys);
    let (request, mut first) = (&request, 0);
    let KeysRequest { caller, deadline, .. } = *request;
    for keys in keys.chunks_mut(BATCH_KEYS_MAX) {
        let tell = &move |index, outcome| tell(first + index, outcome);
        let (mut reads, mut writes) = (Reads::default(), Vec::new());
        for (index, (key, steps)) in keys.iter().enumerate() {
            match worker.plan(&request.bucket, key).map(Rc::new) {
                Ok(plan) if steps.iter().all(|step| step.what.looks()) => {
                    reads.push(index, plan, keys.len())
                }
                Ok(plan) => writes.push((index, plan)),
                Err(error) => tell(index, Err(error)),
            }
        }
        let plans = reads.plans.iter().chain(writes.iter().map(|(_, plan)| plan));
        worker.replica.prefetch(plans.filter(|plan| plan.owns()).map(|plan| &plan.key));
        let writes = FuturesUnordered::from_iter(writes.into_iter().map(|(index, plan)| {
            let ((key, steps), bucket) = (std::mem::take(&mut keys[index]), request.bucket.clone());
            let update = KeyRequest::Update(UpdateRequest { caller, bucket, key, steps, deadline });
            async move {
                match route::run(worker, plan, &update).await {
                    Ok(KeyOutcome::Update(told)) => tell(index, Ok(told)),
                    other => tell(index, other.and(Err(RequestError::mismatch(true)))),
                }
            }
        }));
        join(reads.run(worker, request, keys, tell), writes.count()).await;
        first += keys.len();
    }
}

/// The keys whose steps only read. Unlike an HTTP read they need no causal context, which is costly to sign.
#[derive(Default)]
struct Reads {
    plans: Vec<Rc<Plan>>,
    /// Of each plan among all keys.
    indexes: Vec<usize>,
}

impl Reads {
    fn push(&mut self, index: usize, plan: Rc<Plan>, keys: usize) {
        self.plans.reserve(keys - index);
        self.plans.push(plan);
        self.indexes.reserve(keys - index);
        self.indexes.push(index);
    }

    async fn run(
        &self,
        worker: &Worker,
        request: &KeysRequest,
        keys: &[(Bytes, Few<Step>)],
        tell: Tell<'_>,
    ) {
        let Some(first) = self.plans.first() else { return };
        let options = &first.read_options(None, None, request.deadline);
        let reader = &Reader::new(worker, options);
        let steps = |at: usize| &keys[self.indexes[at]].1;
        // A key that needs a repair, another attempt or much work goes on by itself, beside the others.
        let unfinished = RefCell::new(FuturesUnordered::new());
        let mut attempt = pin!(maybe_done(quorum_read::attempt(
            worker,
            &self.plans,
            options,
            &[],
            |at, outcome| match outcome {
                Ok(read) if are_light(steps(at), lazy_entries(&read.set)) => {
                    tell(self.indexes[at], reader.at_once(read.set, steps(at)))
                }
                outcome => unfinished.borrow().push(async move {
                    let set = match outcome {
                        Ok(read) => Ok(read.set),
                        Err(rest) => finish(worker, &self.plans[at], request, options, rest).await,
                    };
                    tell(self.indexes[at], reader.take(&self.plans[at], set, steps(at)).await);
                }),
            }
        )));
        poll_fn(|cx| {
            let attempted = attempt.as_mut().poll(cx);
            while ready!(unfinished.borrow_mut().poll_next_unpin(cx)).is_some() {}
            attempted
        })
        .await;
    }
}

/// Finishes a read here, or on an owner if this node has left the cluster.
async fn finish(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &KeysRequest,
    options: &Options,
    rest: Unfinished,
) -> Result<LazySet, RequestError> {
    match read::finish(worker, plan.clone(), options, rest).await {
        Err(RequestError::Moved { .. }) => {
            let KeysRequest { caller, deadline, .. } = *request;
            let (bucket, key) = (request.bucket.clone(), Bytes::copy_from_slice(plan.key.key()));
            let get = GetRequest { caller, bucket, key, r: None, sloppy: None, deadline };
            Ok(LazySet::Decoded(route::get(worker, get).await?.set))
        }
        read => Ok(read?.set),
    }
}

/// See [`Coordinator::read_cached`](super::request::Coordinator::read_cached).
pub(super) fn read_cached(
    worker: &Worker,
    bucket: &[u8],
    steps: &mut dyn Iterator<Item = &(Bytes, Step)>,
    tell: &mut dyn FnMut(Told) -> bool,
) {
    let local = |plan: &Plan| plan.reads_locally(plan.settings.r);
    let planned: Vec<_> = steps
        .map_while(|(key, step)| Some((worker.plan(bucket, key).ok().filter(local)?, step)))
        .collect();
    if planned.is_empty() {
        return;
    }
    worker.replica.store().prefetch(planned.iter().map(|(plan, _)| &plan.key));
    let now_ms = worker.replica.key_now_ms();
    let told = planned.iter().map_while(|(plan, step)| {
        let set = quorum_read::cached(worker, plan)
            .filter(|set| are_light(std::slice::from_ref(step), lazy_entries(set)))?
            .for_steps(std::slice::from_ref(step), now_ms)
            .ok()?;
        tell(Key::of(&set, now_ms).take(step)).then_some(())
    });
    worker.metrics.read_at_once.fetch_add(told.count() as u64, Relaxed);
}
