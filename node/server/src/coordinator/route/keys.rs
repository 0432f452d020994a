//! Redis commands on several keys of one bucket. The keys run concurrently, so their messages share
//! frames, and each is reported as soon as it is done.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::ready;

use bytes::Bytes;
use futures_util::future::{OptionFuture, join3, maybe_done};
use futures_util::stream::{FuturesUnordered, StreamExt};
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult};

use super::query;
use crate::coordinator::read::quorum_read::{self, Unfinished};
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{
    GetRequest, InlineVec, KeyOutcome, KeyRequest, KeysRequest, ResultCallback, UpdateRequest,
};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::coordinator::write::commands::{ReadOnlyExecutor, are_light};
use crate::coordinator::{read, route};
use crate::diagnosis::waits;
use crate::peer::BATCH_KEYS_MAX;
use crate::replica::KeyState;

/// Refuses a key of an exact database while a few wrong clocks could decide its expiry.
fn check_time(plan: Plan) -> Result<Plan, RequestError> {
    let reason = "it has restarted, and needs a majority of the members to agree on the time";
    match plan.view.lacks_time && plan.settings.is_exact() {
        true => Err(RequestError::NotServing { reason: reason.to_owned() }),
        false => Ok(plan),
    }
}

pub(crate) async fn run(worker: &Worker, mut request: KeysRequest, on_result: ResultCallback<'_>) {
    let mut keys = std::mem::take(&mut request.keys);
    let (request, mut first) = (&request, 0);
    let KeysRequest { deadline, .. } = *request;
    for keys in keys.chunks_mut(BATCH_KEYS_MAX) {
        let on_result = &move |index, outcome| on_result(first + index, outcome);
        let (mut reads, mut writes) = (ReadOnlyKeys::default(), Vec::new());
        let mut list_reads = ReadOnlyKeys { needs_majority: true, ..ReadOnlyKeys::default() };
        let key_count = keys.len();
        for (index, (key, commands)) in keys.iter_mut().enumerate() {
            worker.sampler.count(&request.bucket, key, commands.len());
            let plan = worker.plan(&request.bucket, key).and_then(check_time).map(Rc::new);
            match plan {
                Ok(plan) if commands.iter().all(|command| command.is_read_only()) => {
                    match commands.iter().any(KeyCommand::is_conditional) {
                        true => list_reads.push(worker, index, plan, key_count),
                        false => reads.push(worker, index, plan, key_count),
                    }
                }
                Ok(plan) => writes.push((index, plan)),
                Err(error) => on_result(index, Err(error)),
            }
        }
        let plans = reads.plans.iter().chain(&list_reads.plans);
        let plans = plans.chain(writes.iter().map(|(_, plan)| plan));
        worker.replica.prefetch(plans.filter(|plan| plan.owns()).map(|plan| &plan.key));
        let writes = FuturesUnordered::from_iter(writes.into_iter().map(|(index, plan)| {
            let ((key, commands), bucket) =
                (std::mem::take(&mut keys[index]), request.bucket.clone());
            let results_max_bytes = worker.serial.memory.results_max_bytes(&commands);
            let update = UpdateRequest { bucket, key, commands, results_max_bytes, deadline };
            let update = KeyRequest::Update(update);
            async move {
                let write = async {
                    match route::run(worker, plan, &update).await {
                        Ok(KeyOutcome::Update(results)) => on_result(index, Ok(results)),
                        other => {
                            on_result(index, other.and(Err(RequestError::unexpected_reply(true))))
                        }
                    }
                };
                waits::tracked(pin!(write)).await
            }
        }));
        // Boxed, so that batches without lists do not carry this future.
        let list_reads =
            list_reads.first().map(|_| Box::pin(list_reads.run(worker, request, keys, on_result)));
        let reads = reads.run(worker, request, keys, on_result);
        join3(reads, OptionFuture::from(list_reads), writes.count()).await;
        first += keys.len();
    }
}

/// The keys whose commands only read. Unlike HTTP reads they need no token, which is costly to
/// sign.
#[derive(Default)]
struct ReadOnlyKeys {
    plans: Vec<Rc<Plan>>,
    /// The index of each plan's key among all keys.
    indexes: Vec<usize>,
    /// See [`query::options`].
    needs_majority: bool,
    /// The large collections of other owners, with their indexes.
    large: Vec<(usize, Rc<Plan>)>,
}

impl ReadOnlyKeys {
    fn first(&self) -> Option<&Rc<Plan>> {
        self.plans.first().or(self.large.first().map(|(_, plan)| plan))
    }

    fn push(&mut self, worker: &Worker, index: usize, plan: Rc<Plan>, key_count: usize) {
        if !plan.owns() && worker.large_keys.contains(plan.key.hash()) {
            return self.large.push((index, plan));
        }
        self.plans.reserve(key_count - index);
        self.plans.push(plan);
        self.indexes.reserve(key_count - index);
        self.indexes.push(index);
    }

    async fn run(
        &self,
        worker: &Worker,
        request: &KeysRequest,
        keys: &[(Bytes, InlineVec<KeyCommand>)],
        on_result: ResultCallback<'_>,
    ) {
        let Some(first) = self.first() else { return };
        let options = &query::options(first, self.needs_majority, request.deadline);
        let reader = &ReadOnlyExecutor::new(worker, options);
        // A key that needs a repair, a retry or much work continues in its own concurrent future.
        let finish = async |index: usize, plan: Rc<Plan>, outcome: Result<KeyState, Unfinished>| {
            let results = async {
                let commands = &keys[index].1;
                if let Err(Unfinished::Large | Unfinished::NeedsMemory(_)) = outcome
                    && (!plan.owns() || matches!(outcome, Err(Unfinished::Large)))
                    && let Some(results) = query::at_owner(worker, &plan, commands, options).await?
                {
                    return Ok(results);
                }
                let state = match outcome {
                    Ok(state) => state,
                    Err(rest) => finish_read(worker, &plan, request, options, rest).await?,
                };
                reader.execute(&plan, state, commands).await
            };
            on_result(index, results.await);
        };
        let large = self
            .large
            .iter()
            .map(|(index, plan)| finish(*index, plan.clone(), Err(Unfinished::Large)));
        let unfinished = RefCell::new(FuturesUnordered::from_iter(large));
        let done = |position: usize, outcome: Result<quorum_read::ReadResult, Unfinished>| {
            let (index, plan) = (self.indexes[position], &self.plans[position]);
            match &outcome {
                Ok(read) if are_light(worker, &keys[index].1, &read.state) => {
                    return on_result(
                        index,
                        Ok(reader.execute_inline(&read.state, &keys[index].1)),
                    );
                }
                Err(Unfinished::Large) => worker.large_keys.insert(plan.key.hash()),
                _ => {}
            }
            unfinished.borrow().push(finish(index, plan.clone(), outcome.map(|read| read.state)));
        };
        let needs_no_value =
            |position: usize| !keys[self.indexes[position]].1.iter().any(KeyCommand::returns_data);
        let needs_no_value = Some(&needs_no_value as _);
        let prior = quorum_read::Prior { skips_large: true, needs_no_value, ..Default::default() };
        let mut attempt =
            pin!(maybe_done(quorum_read::attempt(worker, &self.plans, options, prior, done)));
        poll_fn(|cx| {
            let attempted = attempt.as_mut().poll(cx);
            while ready!(unfinished.borrow_mut().poll_next_unpin(cx)).is_some() {}
            attempted
        })
        .await;
    }
}

/// Finishes a read here, or on an owner if this node has left the cluster.
async fn finish_read(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &KeysRequest,
    options: &QuorumOptions,
    unfinished: Unfinished,
) -> Result<KeyState, RequestError> {
    match read::finish(worker, plan.clone(), options, unfinished).await {
        Err(RequestError::Moved { .. }) => {
            let KeysRequest { deadline, .. } = *request;
            let (bucket, key) = (request.bucket.clone(), Bytes::copy_from_slice(plan.key.key()));
            let get = GetRequest {
                bucket,
                key,
                r: Some(options.level),
                sloppy: Some(options.sloppy),
                deadline,
            };
            let outcome = route::get(worker, get).await?;
            let mut state = KeyState::from(outcome.set);
            state.memory = outcome.memory;
            Ok(state)
        }
        read => Ok(read?.state),
    }
}

/// See [`Coordinator::read_cached`](crate::coordinator::request::Coordinator::read_cached).
pub(crate) fn read_cached(
    worker: &Worker,
    bucket: &[u8],
    commands: &mut dyn Iterator<Item = &(Bytes, KeyCommand)>,
    on_result: &mut dyn FnMut(OpResult) -> bool,
) {
    let local = |plan: &Plan| plan.reads_locally(plan.settings.r);
    let planned: Vec<_> = commands
        .take_while(|(_, command)| {
            !command.is_conditional() && !matches!(command.op, KeyOp::Scan { .. })
        })
        .map_while(|(key, command)| Some((worker.plan(bucket, key).ok().filter(local)?, command)))
        .collect();
    if planned.is_empty() {
        return;
    }
    worker.replica.store().prefetch(planned.iter().map(|(plan, _)| &plan.key));
    let now_ms = worker.replica.key_now_ms();
    let results = planned.iter().map_while(|(plan, command)| {
        let state = quorum_read::cached(worker, plan)?;
        (are_light(worker, std::slice::from_ref(command), &state)
            && on_result(state.key(now_ms).apply(command)))
        .then(|| worker.sampler.count(bucket, plan.key.key(), 1))
    });
    worker.metrics.inline_reads.fetch_add(results.count() as u64, Relaxed);
}
