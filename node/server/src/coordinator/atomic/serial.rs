//! Serializes requests that depend on their key's current value. They queue at their coordinator,
//! and run in batches under the key's lease.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::redis::KeyCommand;
use kvasir_core::redis::properties::Effect;
use kvasir_core::ring::AtomicMode;
use kvasir_storage::ReadError;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::early_read::{self, EarlyRead};
use super::lease;
use super::paxos::{self, RoundStart};
use crate::coordinator::read::quorum_read::KnownDigest;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{KeyOutcome, KeyRequest};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::worker::queue::{
    BatchKind, Finished, Job, Outcome, QueueAction, QueueId, Turn, Waiter,
};
use crate::coordinator::write::commands::{build_index, give_up_at};
use crate::coordinator::write::update;
use crate::diagnosis::waits::{self, Cause};
use crate::planted::{Bug, is_planted};
use crate::replica::{LocalError, LocalRecord, PROBE_BYTES};

/// How long past its deadline a request waits for its batch, which can report a more precise error.
const GRACE: Duration = Duration::from_millis(10);

/// Returns how a request is serialized, or `None` for a plain read or write.
pub(crate) fn kind(plan: &Plan, request: &KeyRequest) -> Option<BatchKind> {
    let atomic = |is_atomic: bool| {
        (is_atomic || plan.settings.atomic == AtomicMode::All).then_some(BatchKind::Atomic)
    };
    let is_exact = plan.settings.is_exact() && !is_planted(Bug::MergeUnderLease);
    let commands = match request {
        KeyRequest::Get(_) => return None,
        KeyRequest::Put(put) => return atomic(!put.conditions.is_empty()),
        KeyRequest::Delete(delete) => {
            // A plain delete would miss a field that an atomic command has just rewritten.
            let is_as_del = is_exact && delete.w.is_none() && delete.sloppy != Some(true);
            return atomic(is_as_del || !delete.conditions.is_empty());
        }
        KeyRequest::Update(update) => &update.commands,
    };
    match plan.settings.atomic {
        _ if is_exact => atomic(!only_overwrite(commands)),
        AtomicMode::Off => atomic(commands.iter().any(|command| command.requires_atomic())),
        _ => atomic(commands.iter().any(KeyCommand::is_conditional))
            .or((!plan.as_fallback && !update::are_blind(commands)).then_some(BatchKind::Merging)),
    }
}

/// Whether the commands leave a string or nothing, whatever the key held. Only a value that replaces
/// the whole key is ordered with atomic writes.
fn only_overwrite(commands: &[KeyCommand]) -> bool {
    let keeps_whole = |command: &KeyCommand| {
        !command.is_conditional()
            && matches!(command.properties().effect, Effect::Read | Effect::Ttl | Effect::Replace)
    };
    update::are_blind(commands) && commands.iter().all(keeps_whole)
}

/// Queues a request, and waits for its outcome.
pub(crate) async fn run(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &KeyRequest,
    kind: BatchKind,
) -> Outcome {
    if plan.as_fallback {
        Metrics::increment(&worker.metrics.atomic_rejected);
        return Err(RequestError::NoMajority {
            acks: 0,
            required: plan.majority(),
            may_be_stored: false,
        });
    }
    // Refused before a proposal, the request can go to another owner, or fail with a known outcome.
    if worker.replica.disk_reserve().is_low()
        && request.commands().iter().any(KeyCommand::adds_data)
    {
        return Err(RequestError::DiskFull { may_be_stored: false });
    }
    submit(worker, plan, kind, Job::new(request.clone())).await
}

/// Runs an atomic request whose result must not be lost. This node proposes it even if it is no
/// owner, and needs only a majority, since a failure at a stronger level would not undo it. Fails
/// if the bucket is cleared before it runs.
pub(crate) async fn run_persistently(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: KeyRequest,
) -> Outcome {
    use ConsistencyLevel::{All, EachQuorum, Exactly, Quorum};
    let level = matches!(plan.settings.w, All | EachQuorum | Exactly(_)).then_some(Quorum);
    let (job, outcome) = Job::new(request);
    let job = Job { persists: true, level, incarnation: Some(plan.incarnation()), ..job };
    submit(worker, plan, BatchKind::Atomic, (job, outcome)).await
}

/// Not `async`, so that the future does not carry the job.
fn submit<'a>(
    worker: &Worker,
    plan: &'a Rc<Plan>,
    kind: BatchKind,
    (job, mut outcome): (Job, oneshot::Receiver<Finished>),
) -> impl Future<Output = Outcome> + use<'a> {
    let (started, deadline, persists) = (job.started.clone(), job.request.deadline(), job.persists);
    let (queued, since) = (enqueue(worker, plan, kind, Waiter::Job(job)), Instant::now());
    async move {
        queued?;
        match (timeout_at(deadline + GRACE, &mut outcome).await, started.load(Ordering::SeqCst)) {
            (Ok(Ok(finished)), _) => finished.claim(since),
            // Its batch bounds this wait.
            (Err(_), true) if persists => {
                outcome.await.map_err(|_| plan.deadline_error(true))?.claim(since)
            }
            (_, started) => {
                waits::record(Cause::Queue, since);
                Err(plan.deadline_error(started))
            }
        }
    }
}

/// Like [`run`] for an atomic request at an owner, but returns `None` if another node holds the
/// lease. The request has then not run, and never will.
pub(crate) async fn run_unless_busy(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &KeyRequest,
) -> Result<Option<KeyOutcome>, RequestError> {
    let (job, outcome) = Job::new(request.clone());
    let (started, since) = (job.started.clone(), Instant::now());
    enqueue(worker, plan, BatchKind::Atomic, Waiter::Job(Job { yields: true, ..job }))?;
    match (timeout_at(request.deadline() + GRACE, outcome).await, started.load(Ordering::SeqCst)) {
        (Ok(Ok(finished)), _) => finished.claim(since).map(Some),
        (Ok(Err(_dropped)), false) => Ok(None),
        (_, started) => Err(plan.deadline_error(started)),
    }
}

/// Waits for exclusive use of the key's atomic queue, which lasts until the [`Turn`] is dropped.
pub(crate) async fn turn(
    worker: &Worker,
    plan: &Rc<Plan>,
    deadline: Instant,
) -> Result<Turn, RequestError> {
    let (grant, turn) = oneshot::channel();
    enqueue(worker, plan, BatchKind::Atomic, Waiter::Turn(grant))?;
    waits::on(Cause::Queue, timeout_at(deadline, turn))
        .await
        .ok()
        .and_then(Result::ok)
        .ok_or_else(|| plan.deadline_error(false))
}

fn enqueue(
    worker: &Worker,
    plan: &Rc<Plan>,
    kind: BatchKind,
    waiter: Waiter,
) -> Result<(), RequestError> {
    let id = (plan.key.clone(), kind);
    if worker.serial.queues.push(id.clone(), waiter)? {
        // Use a separate task, so that the queue keeps running if this client disconnects.
        let drainer = QueueDrainer { worker: worker.clone(), id, ended: false };
        // Boxed, since spawning copies a future several times.
        let mut work = Box::pin(drainer.run(plan.clone()));
        tokio::task::spawn_local(async move { waits::tracked(work.as_mut()).await });
    }
    Ok(())
}

/// The task that runs the batches of one queue until it is empty.
struct QueueDrainer {
    worker: Worker,
    id: QueueId,
    ended: bool,
}

impl Drop for QueueDrainer {
    fn drop(&mut self) {
        if !self.ended {
            self.worker.serial.queues.abandon(&self.id);
        }
    }
}

impl QueueDrainer {
    async fn run(mut self, first: Rc<Plan>) {
        let (worker, id, mut first) = (&self.worker, &self.id, Some(first));
        let queues = &worker.serial.queues;
        while let Some(next) = queues.begin(id) {
            let first_plan = first.take();
            let batch = match next {
                QueueAction::Batch(ticket, deadline) => (ticket, deadline),
                QueueAction::Turn(end) => {
                    // This wait is bounded, since every operation during a turn has a deadline.
                    let _ = end.await;
                    continue;
                }
            };
            let (is_first, began, _) = (first_plan.is_some(), Instant::now(), waits::take());
            let plan = match first_plan.map_or_else(|| self.plan(), Ok) {
                Ok(plan) => plan,
                Err(error) => {
                    finish(queues.take(id), Err(error), began);
                    continue;
                }
            };
            let loaded = load(worker, &plan, batch.1).await;
            let is_first = is_first && !loaded.is_costly;
            // Later batches mean a busy key, where more requests would arrive and void the read.
            let queued = if is_first { queues.waiting(id) } else { 0 };
            let is_atomic = id.1 == BatchKind::Atomic;
            let (lease, mut early) = match is_first {
                _ if is_atomic && plan.has_remote_owners() && queues.next_yields(id) => {
                    let Ok(lease) = Box::pin(lease::try_acquire(worker, &plan, batch)).await else {
                        queues.drop_yielding(id);
                        continue;
                    };
                    (Ok(lease), EarlyRead::default())
                }
                true => Box::pin(early_read::acquire(worker, &plan, id.1, batch)).await,
                false => (
                    Box::pin(lease::acquire(worker, &plan, (id.1, is_atomic), batch)).await,
                    EarlyRead::default(),
                ),
            };
            let mut jobs = queues.take(id);
            if jobs.len() > queued && !is_planted(Bug::KeepEarlyRead) {
                early = EarlyRead::default();
            }
            let is_stale =
                |job: &mut Job| job.incarnation.is_some_and(|own| own != plan.incarnation());
            for job in jobs.extract_if(.., is_stale) {
                job.finish(Err(RequestError::Moved { epoch: plan.view.epoch() }), began);
            }
            let kind = lease.as_ref().map(|lease| (id.1, lease));
            let outcomes = match (kind, jobs.iter().map(|job| job.request.deadline()).max()) {
                (Err(error), _) => Err(error.clone()),
                (_, None) => Ok(Vec::new()),
                (Ok((BatchKind::Atomic, lease)), Some(deadline)) => {
                    let (prepare, ticket) = (early.prepare, Some(batch.0));
                    let start = RoundStart { prepare, ticket, record_bytes: loaded.record_bytes };
                    let round = paxos::run(worker, plan.clone(), (&jobs, start), deadline);
                    lease::hold(worker, &plan, lease.as_ref(), Box::pin(round)).await
                }
                (Ok((BatchKind::Merging, _)), Some(deadline)) => {
                    Box::pin(merge(worker, &plan, (&mut jobs, early.digest, began), deadline)).await
                }
            };
            if let Ok(Some(lease)) = lease {
                lease.release(worker, &plan);
            }
            finish(jobs, outcomes, began);
        }
        self.ended = true;
    }

    fn plan(&self) -> Result<Rc<Plan>, RequestError> {
        let plan = self.worker.plan(self.id.0.bucket(), self.id.0.key())?;
        // Any member can propose.
        match plan.owns() || (self.id.1 == BatchKind::Atomic && !plan.view.left) {
            true => Ok(Rc::new(plan)),
            false => Err(RequestError::Moved { epoch: plan.view.epoch() }),
        }
    }
}

fn finish(jobs: Vec<Job>, outcomes: Result<Vec<Outcome>, RequestError>, began: Instant) {
    match outcomes {
        Ok(outcomes) => {
            jobs.into_iter().zip(outcomes).for_each(|(job, outcome)| job.finish(outcome, began))
        }
        Err(error) => jobs.into_iter().for_each(|job| job.finish(Err(error.clone()), began)),
    }
}

/// Runs the commands of all jobs with one read and one write. Drops jobs that time out meanwhile.
async fn merge(
    worker: &Worker,
    plan: &Rc<Plan>,
    (jobs, known, began): (&mut Vec<Job>, Option<KnownDigest>, Instant),
    deadline: Instant,
) -> Result<Vec<Outcome>, RequestError> {
    let options = &plan.write_options(None, None, None, deadline);
    let before = update::read_before(worker, plan, options, (known, began)).await?;
    jobs.retain(Job::start);
    let all = match &jobs[..] {
        [job] => Cow::Borrowed(job.request.commands()),
        _ => jobs.iter().flat_map(|job| job.request.commands()).cloned().collect(),
    };
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let mut results =
        update::apply(worker, plan, (&all, None), Some(before), options).await?.into_iter();
    Ok(jobs
        .iter()
        .map(|job| job.request.commands().len())
        .map(|count| Ok(KeyOutcome::Update(results.by_ref().take(count).collect())))
        .collect())
}

/// What a batch has found in the local replica before it asks for the lease.
#[derive(Default)]
struct Loaded {
    _collection: Option<LocalRecord>,
    /// The size of a record that is not a collection in the cache.
    record_bytes: usize,
    /// Whether the lease must come without an early read. After a load, its grantor may need as long
    /// for that, and would count as silent. A large record needs memory first.
    is_costly: bool,
}

/// Loads and indexes a large collection, which could take longer than a lease lasts. Errors are left
/// to the batch's own read.
async fn load(worker: &Worker, plan: &Plan, deadline: Instant) -> Loaded {
    if !plan.owns() {
        return Loaded::default();
    }
    let cached = worker.replica.lookup_cached(&plan.key);
    let was_cached = cached.is_some();
    let found = match cached {
        None => {
            let lookup = timeout_at(give_up_at(deadline), lookup_on_disk(worker, plan));
            Box::pin(waits::on(Cause::Disk, lookup)).await.ok()
        }
        found => found,
    };
    let (collection, record_bytes) = match found {
        Some(Ok(record)) if record.cached().is_some() => (Some(record), 0),
        Some(Ok(record)) => (None, record.uncached_bytes()),
        Some(Err(LocalError::Read(ReadError::OverLimit { bytes }))) => (None, bytes),
        _ => (None, 0),
    };
    build_index(worker, collection.as_ref().and_then(LocalRecord::cached), &[]).await;
    let is_costly = (collection.is_some() && !was_cached)
        || worker.serial.memory.rounds.needs_reservation(record_bytes);
    Loaded { _collection: collection, record_bytes, is_costly }
}

/// Only its content tells a large collection from a large string.
async fn lookup_on_disk(worker: &Worker, plan: &Plan) -> Result<LocalRecord, LocalError> {
    let max_bytes = if plan.may_be_large() { usize::MAX } else { PROBE_BYTES };
    worker.replica.lookup_up_to(&plan.key, max_bytes).await
}
