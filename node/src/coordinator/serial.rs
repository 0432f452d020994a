//! Requests that depend on what their key holds: they queue at their coordinator, and run in batches under the key's lease.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvasir_core::ring::Atomic;
use kvasir_core::version::Step;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::error::RequestError;
use super::metrics::Metrics;
use super::plan::Plan;
use super::queue::{Job, Kind, Next, Outcome, QueueId, Turn, Waiter};
use super::request::{KeyOutcome, KeyRequest};
use super::worker::Worker;
use super::{lease, paxos, update};

/// How long past its deadline a request waits for its batch, which knows better why it failed.
const GRACE: Duration = Duration::from_millis(10);

/// How a request is serialized; none if it is a plain read or write.
pub(super) fn kind(plan: &Plan, request: &KeyRequest) -> Option<Kind> {
    let atomic = |is: bool| (is || plan.settings.atomic == Atomic::All).then_some(Kind::Atomic);
    let steps = match request {
        KeyRequest::Get(_) => return None,
        KeyRequest::Put(put) => return atomic(!put.conditions.is_empty()),
        KeyRequest::Delete(delete) => return atomic(!delete.conditions.is_empty()),
        KeyRequest::Update(update) => &update.steps,
    };
    match plan.settings.atomic {
        Atomic::Off => atomic(steps.iter().any(|step| step.what.is_only_atomic())),
        _ => atomic(steps.iter().any(Step::is_conditional))
            .or((!plan.as_fallback && !update::are_blind(steps)).then_some(Kind::Merging)),
    }
}

/// Queues a request, and waits for its outcome.
pub(super) async fn run(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &KeyRequest,
    kind: Kind,
) -> Outcome {
    if plan.as_fallback {
        Metrics::count(&worker.metrics.atomic_refused);
        return Err(RequestError::NoMajority {
            acks: 0,
            required: plan.majority(),
            may_be_stored: false,
        });
    }
    let (job, outcome) = Job::new(request.clone());
    let started = job.started.clone();
    enqueue(worker, plan, kind, Waiter::Job(job))?;
    match timeout_at(request.deadline() + GRACE, outcome).await {
        Ok(Ok(outcome)) => outcome,
        _ => Err(plan.expired(started.load(Ordering::SeqCst))),
    }
}

/// Waits for a turn in the key's atomic queue.
pub(super) async fn turn(
    worker: &Worker,
    plan: &Rc<Plan>,
    deadline: Instant,
) -> Result<Turn, RequestError> {
    let (grant, turn) = oneshot::channel();
    enqueue(worker, plan, Kind::Atomic, Waiter::Turn(grant))?;
    timeout_at(deadline, turn).await.ok().and_then(Result::ok).ok_or_else(|| plan.expired(false))
}

fn enqueue(
    worker: &Worker,
    plan: &Rc<Plan>,
    kind: Kind,
    waiter: Waiter,
) -> Result<(), RequestError> {
    let id = (plan.key.clone(), kind);
    if worker.serial.queues.push(id.clone(), waiter)? {
        // A task of its own, since other clients wait for it.
        let draining = Draining { worker: worker.clone(), id, ended: false };
        tokio::task::spawn_local(draining.run(plan.clone()));
    }
    Ok(())
}

/// The task that runs the batches of one queue until it is empty.
struct Draining {
    worker: Worker,
    id: QueueId,
    ended: bool,
}

impl Drop for Draining {
    fn drop(&mut self) {
        if !self.ended {
            self.worker.serial.queues.abandon(&self.id);
        }
    }
}

impl Draining {
    async fn run(mut self, first: Rc<Plan>) {
        let (worker, id, mut first) = (&self.worker, &self.id, Some(first));
        let queues = &worker.serial.queues;
        while let Some(next) = queues.begin(id) {
            let planned = first.take();
            let batch = match next {
                Next::Batch(ticket, deadline) => (ticket, deadline),
                Next::Turn(end) => {
                    // Every step of the holder has a deadline.
                    let _ = end.await;
                    continue;
                }
            };
            let plan = match planned.map_or_else(|| self.plan(), Ok) {
                Ok(plan) => plan,
                Err(error) => {
                    queues.take(id).into_iter().for_each(|job| job.finish(Err(error.clone())));
                    continue;
                }
            };
            let lease = lease::acquire(worker, &plan, id.1, batch).await;
            let mut jobs = queues.take(id);
            let outcomes = match (id.1, jobs.iter().map(|job| job.request.deadline()).max()) {
                (_, None) => Ok(Vec::new()),
                (Kind::Atomic, Some(deadline)) => {
                    Box::pin(paxos::run(worker, plan.clone(), &jobs, deadline)).await
                }
                (Kind::Merging, Some(deadline)) => {
                    Box::pin(merge(worker, &plan, &mut jobs, deadline)).await
                }
            };
            if let Some(lease) = lease {
                lease.release(worker, &plan);
            }
            match outcomes {
                Ok(outcomes) => {
                    jobs.into_iter().zip(outcomes).for_each(|(job, outcome)| job.finish(outcome))
                }
                Err(error) => jobs.into_iter().for_each(|job| job.finish(Err(error.clone()))),
            }
        }
        self.ended = true;
    }

    fn plan(&self) -> Result<Rc<Plan>, RequestError> {
        let plan = self.worker.plan(self.id.0.bucket(), self.id.0.key())?;
        match plan.owns() {
            true => Ok(Rc::new(plan)),
            false => Err(RequestError::Moved { epoch: plan.view.epoch() }),
        }
    }
}

/// Runs the steps of all jobs on one read, as one write. Jobs that expire during the read are dropped.
async fn merge(
    worker: &Worker,
    plan: &Rc<Plan>,
    jobs: &mut Vec<Job>,
    deadline: Instant,
) -> Result<Vec<Outcome>, RequestError> {
    fn steps(job: &Job) -> &[Step] {
        match &job.request {
            KeyRequest::Update(update) => &update.steps,
            _ => &[],
        }
    }
    let options = &plan.write_options(None, None, None, deadline);
    let before = update::read_before(worker, plan, options).await?;
    jobs.retain(Job::start);
    let all: Vec<Step> = jobs.iter().flat_map(steps).cloned().collect();
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let mut told = update::apply(worker, plan, &all, Some(before), options).await?.into_iter();
    Ok(jobs
        .iter()
        .map(|job| Ok(KeyOutcome::Update(told.by_ref().take(steps(job).len()).collect())))
        .collect())
}
