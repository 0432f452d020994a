//! Redis commands on several keys of one bucket. The keys run concurrently, so their messages share frames, and each is
//! reported as soon as it is done.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::future::join;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kvasir_core::version::{Key, Step, Told};

use super::error::RequestError;
use super::plan::Plan;
use super::request::{Few, GetRequest, KeyOutcome, KeyRequest, KeysRequest, Tell, UpdateRequest};
use super::worker::Worker;
use super::{read, route};
use crate::peer::BATCH_KEYS_MAX;

/// Runs the steps on each key.
pub(super) async fn run(worker: &Worker, mut request: KeysRequest, tell: Tell<'_>) {
    let mut keys = std::mem::take(&mut request.keys).into_iter().enumerate();
    let request = &request;
    while keys.len() > 0 {
        let mut planned = Vec::with_capacity(keys.len().min(BATCH_KEYS_MAX));
        for (index, (key, steps)) in keys.by_ref().take(BATCH_KEYS_MAX) {
            match worker.plan(&request.bucket, &key) {
                Ok(plan) => planned.push((index, Rc::new(plan), key, steps)),
                Err(error) => tell(index, Err(error)),
            }
        }
        worker.replica.prefetch(
            planned.iter().filter(|(_, plan, ..)| plan.owns()).map(|(_, plan, ..)| &plan.key),
        );
        let (reads, writes) = (FuturesUnordered::new(), FuturesUnordered::new());
        for (index, plan, key, steps) in &mut planned {
            let index = *index;
            if steps.iter().all(|step| step.what.looks()) {
                reads.push(
                    async move { tell(index, look(worker, plan, request, key, steps).await) },
                );
                continue;
            }
            let (caller, bucket, deadline) =
                (request.caller, request.bucket.clone(), request.deadline);
            let (plan, key, steps) = (plan.clone(), std::mem::take(key), std::mem::take(steps));
            let update = KeyRequest::Update(UpdateRequest { caller, bucket, key, steps, deadline });
            writes.push(async move {
                match route::run(worker, plan, &update).await {
                    Ok(KeyOutcome::Update(told)) => tell(index, Ok(told)),
                    other => tell(index, other.and(Err(RequestError::mismatch(true)))),
                }
            });
        }
        join(reads.count(), writes.count()).await;
    }
}

/// Runs read-only steps. Unlike an HTTP read they need no causal context, which is costly to sign.
async fn look(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &KeysRequest,
    key: &Bytes,
    steps: &[Step],
) -> Result<Few<Told>, RequestError> {
    let KeysRequest { caller, deadline, .. } = *request;
    let set = match read::read(worker, plan, &plan.read_options(None, None, deadline)).await {
        Ok(read) => read.set,
        Err(RequestError::Moved { .. }) => {
            let (bucket, key) = (request.bucket.clone(), key.clone());
            Box::pin(route::get(
                worker,
                GetRequest { caller, bucket, key, r: None, sloppy: None, deadline },
            ))
            .await?
            .set
        }
        Err(error) => return Err(error),
    };
    let mut key = Key::of(&set, worker.replica.key_now_ms());
    Ok(steps.iter().map(|step| key.take(step)).collect())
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
        tell(Key::of(&read::cached(worker, plan)?, now_ms).take(step)).then_some(())
    });
    worker.metrics.read_at_once.fetch_add(told.count() as u64, Relaxed);
}
