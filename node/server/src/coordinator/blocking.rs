//! Serves blocking pops. Each key that clients of this node wait for has one task, its *dispatcher*.
//!
//! Before it sleeps, a dispatcher clears its wake-up flag, registers with the owners as a watch does,
//! and then reads the key's length, so it misses no push. It reads rather than pops because an empty
//! pop is a write while an owner is down, and would wake it again.
//!
//! This node proposes the pops itself. A forwarded one would be lost with its coordinator.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::redis::list::ListOp;
use kvasir_core::redis::pop::Pop;
use kvasir_core::redis::{Expiry, KeyCommand, KeyOp, OpResult, Output};
use kvasir_storage::TableKey;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::atomic::serial;
use super::request::error::RequestError;
use super::request::pop::{PendingPop, PopRequest};
use super::request::transfer::KeyName;
use super::request::waiters::{DispatchStep, Popped, Tick, WaiterTable};
use super::request::{InlineVec, KeyOutcome, KeyRequest, KeysRequest, UpdateRequest};
use super::worker::Worker;
use super::worker::plan::Plan;
use super::write::commands::build_index;
use super::{read, route, watch};
use crate::peer::PopReport;

/// The time between reads, which bounds the delay after a lost notification.
const READ_INTERVAL: Duration = Duration::from_secs(1);
const FAILURE_PAUSE: Duration = Duration::from_millis(100);
/// Outlasts the time between reads, which grows beyond a thousand keys.
const REGISTRATION: Duration = Duration::from_secs(30);
/// From this length on, a mirror is fetched before the first pop rather than under its lease.
const PREFETCH_MIN_ITEMS: u64 = 1_000;
/// How long items wait for an unavailable key to take them again.
const UNDO_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a key with a backlog keeps its dispatcher while its clients work, and so its length.
const LINGER: Duration = Duration::from_secs(1);
/// The same for a key with a mirror, which would have to be fetched whole.
const MIRROR_LINGER: Duration = Duration::from_secs(60);
/// How soon an owner passes on the pops of a node that is no owner.
const HANDOFF_DELAY: Duration = Duration::from_secs(1);
const MAY_BE_LOST: &str = "the items of blocking pops may be lost";

/// See [`Coordinator::blocking_pop`](super::request::Coordinator::blocking_pop).
pub(super) fn start(worker: &Worker, request: PopRequest) -> Result<PendingPop, RequestError> {
    let PopRequest { keys, pop, timeout } = request;
    let plans = keys.iter().map(|(bucket, key)| worker.plan(bucket, key));
    let (plans, waiters) = (plans.collect::<Result<Vec<_>, _>>()?, worker.serial.waiters.clone());
    let (id, new) = waiters.lock().add(keys.clone(), pop)?;
    for position in new {
        let (worker, name, key) =
            (worker.clone(), keys[position].clone(), plans[position].key.clone());
        spawn_local(async move {
            let (worker, handoff_at) = (&worker, Instant::now());
            Dispatcher {
                worker,
                name,
                key,
                timeout,
                failing_since: None,
                handoff_at,
                has_prefetched: false,
            }
            .run()
            .await;
        });
    }
    Ok(PendingPop { waiters, id })
}

impl Worker {
    pub fn pop_report(&self, bucket: &Bytes) -> PopReport {
        self.serial.waiters.lock().report(bucket, Instant::now())
    }

    /// Waits until no items are on their way. A dispatcher also serves other workers' clients.
    pub async fn finish_pops(&self, deadline: Instant) {
        while !self.serial.waiters.lock().is_idle() && Instant::now() < deadline {
            sleep(Duration::from_millis(10)).await;
        }
        if let pops @ 1.. = self.serial.waiters.lock().undelivered() {
            tracing::warn!(pops, cause = "node.grace has passed", "{MAY_BE_LOST}");
        }
    }
}

struct Dispatcher<'a> {
    worker: &'a Worker,
    name: KeyName,
    key: TableKey,
    timeout: Duration,
    failing_since: Option<Instant>,
    handoff_at: Instant,
    has_prefetched: bool,
}

impl<'a> Dispatcher<'a> {
    fn table(&self) -> MutexGuard<'a, WaiterTable> {
        self.worker.serial.waiters.lock()
    }

    async fn run(&mut self) {
        let mirrors = &self.worker.replica.collections.mirrors;
        let (_mirror, wake) = (mirrors.allow(&self.key), self.table().wake_signal(&self.name));
        let mut changes = self.worker.watches.waiter(self.key.hash());
        let (mut read_at, mut is_due) = (Instant::now(), false);
        loop {
            let (step, began) =
                (self.table().next_step(&self.name, std::mem::take(&mut is_due)), Instant::now());
            let done = match step {
                DispatchStep::Undo(all) => Box::pin(self.undo(all)).await,
                DispatchStep::Pop(batch) => Box::pin(self.pop(batch)).await,
                DispatchStep::Read => {
                    changes.woken.mark_unchanged();
                    read_at = began + READ_INTERVAL;
                    Box::pin(self.read()).await
                }
                DispatchStep::Sleep => {
                    tokio::select! {
                        biased;
                        _ = changes.woken.changed() => is_due = true,
                        () = self.worker.watches.periodic_turn(read_at) => {
                            (is_due, read_at) = (true, Instant::now() + READ_INTERVAL);
                        }
                        () = wake.notified() => {}
                    }
                    continue;
                }
                DispatchStep::Idle { has_items } => {
                    let linger = mirrors.get(&self.key).map_or(LINGER, |_| MIRROR_LINGER);
                    let is_woken = has_items && timeout(linger, wake.notified()).await.is_ok();
                    if !is_woken && self.table().close(&self.name) {
                        return;
                    }
                    Ok(())
                }
            };
            self.failing_since = done.is_err().then(|| self.failing_since.unwrap_or(began));
            if let Err(error) = done {
                self.table().fail(&self.name, &error, self.has_failed_for(self.timeout));
                sleep(FAILURE_PAUSE).await;
            }
        }
    }

    fn has_failed_for(&self, duration: Duration) -> bool {
        self.failing_since.is_some_and(|since| since.elapsed() >= duration)
    }

    /// Fails during a restore, which may have begun after the clients were admitted.
    fn plan(&self) -> Result<Rc<Plan>, RequestError> {
        let plan = self.worker.plan(&self.name.0, &self.name.1)?;
        let document = plan.formed.ring.document();
        match document.restores.admit(document.epoch, &self.name.0, None) {
            Ok(()) => Ok(Rc::new(plan)),
            Err(locked) => Err(RequestError::NotServing { reason: locked.to_string() }),
        }
    }

    async fn read(&mut self) -> Result<(), RequestError> {
        let (worker, (bucket, key)) = (self.worker, self.name.clone());
        let _turn = worker.watches.reads.acquire().await;
        // If this fails, the periodic read finds the next item.
        watch::register(worker, &self.plan()?, Instant::now() + REGISTRATION).await;
        worker.metrics.watch_reads.fetch_add(1, Relaxed);
        // This reads a majority, and reports the type and length of any key.
        let keys = vec![(key, [KeyOp::List(ListOp::Length.into()).into()].into())];
        let request = KeysRequest { bucket, keys, deadline: Instant::now() + self.timeout };
        let outcome = RefCell::new(Err(RequestError::unexpected_reply(false)));
        route::keys::run(worker, request, &|_, results| *outcome.borrow_mut() = results).await;
        let result =
            outcome.into_inner()?.pop().ok_or_else(|| RequestError::unexpected_reply(false))?;
        self.table().observe(&self.name, &result);
        if result.length >= PREFETCH_MIN_ITEMS && !self.has_prefetched {
            self.has_prefetched = true;
            Box::pin(self.prefetch_mirror()).await?;
        }
        Ok(())
    }

    async fn prefetch_mirror(&self) -> Result<(), RequestError> {
        let (plan, replica) = (self.plan()?, &self.worker.replica);
        if plan.may_be_large() && !plan.owns() && !plan.view.left {
            let options =
                plan.read_options(None, Some(false), Instant::now() + self.timeout).quorum();
            let set = read::read(self.worker, &plan, &options).await?.state.set;
            let mirror = replica.collections.mirrors.update(replica.store(), &self.key, &set).await;
            build_index(self.worker, mirror.as_ref(), &[]).await;
        }
        Ok(())
    }

    /// Like the other steps, fails only if nothing was stored.
    async fn pop(&mut self, batch: Vec<(Tick, Pop)>) -> Result<(), RequestError> {
        let outcome =
            self.write(batch.iter().map(|(_, pop)| pop.op().into()).collect(), None).await;
        let (mut table, name) = (self.table(), &self.name);
        match outcome {
            Ok((results, incarnation)) => {
                results.last().inspect(|last| table.observe(name, last));
                for ((id, pop), result) in batch.into_iter().zip(results) {
                    let has_items = result.output.elements() > 0;
                    table.settle(
                        name,
                        id,
                        Ok(has_items.then(|| Popped {
                            key: name.clone(),
                            pop,
                            result,
                            incarnation,
                        })),
                    );
                }
            }
            Err(error) if error.may_be_stored() => {
                self.report_loss(batch.len(), &error.to_string());
                batch.into_iter().for_each(|(id, _)| table.settle(name, id, Err(error.clone())));
            }
            Err(error) => {
                batch.into_iter().for_each(|(id, _)| table.settle(name, id, Ok(None)));
                return Err(error);
            }
        }
        Ok(())
    }

    async fn undo(&mut self, all: Vec<(Tick, Popped)>) -> Result<(), RequestError> {
        match self.reinsert(&all).await {
            Ok(results) => {
                let refused = results.iter().filter_map(OpResult::error).count();
                self.worker.metrics.pops_undone.fetch_add((all.len() - refused) as u64, Relaxed);
                if refused > 0 {
                    self.report_loss(refused, "the key is full, or has another type");
                }
            }
            // Another attempt could deliver the items twice.
            Err(error) if error.may_be_stored() || self.has_failed_for(UNDO_TIMEOUT) => {
                self.report_loss(all.len(), &error.to_string());
            }
            Err(error) => {
                all.into_iter().for_each(|(id, popped)| self.table().abandon(id, popped));
                return Err(error);
            }
        }
        self.table().finish_undo(&self.name, &all, Instant::now());
        Ok(())
    }

    async fn reinsert(
        &mut self,
        all: &[(Tick, Popped)],
    ) -> Result<InlineVec<OpResult>, RequestError> {
        let incarnation = self.plan()?.incarnation();
        let mut all =
            all.iter().map(|(_, one)| one).filter(|one| one.incarnation == incarnation).peekable();
        let Some(expires_ms) = all.peek().map(|last| last.result.expires_ms) else {
            return Ok(InlineVec::new());
        };
        let undo = all.filter_map(|one| one.pop.undo(one.result.output.clone()));
        // The TTL has ended with the key's last item. It returns unless the key is in use again.
        if let Some(at_ms) = expires_ms {
            let watch = KeyCommand::from(KeyOp::Watch).returning_value();
            let (mut read, _) = self
                .write([watch].into(), Some(incarnation))
                .await
                .map_err(RequestError::into_atomic_read_error)?;
            if let OpResult { kind: None, output: Output::Fingerprint(absent), .. } = read.remove(0)
            {
                let ops = [KeyOp::RequireUnchanged(absent)]
                    .into_iter()
                    .chain(undo.clone())
                    .chain([KeyOp::SetExpiry(Expiry::At(at_ms))]);
                let (results, _) =
                    self.write(ops.map(Into::into).collect(), Some(incarnation)).await?;
                if results[0].is_applied() {
                    return Ok(results);
                }
            }
        }
        Ok(self.write(undo.map(Into::into).collect(), Some(incarnation)).await?.0)
    }

    /// Runs commands atomically. Returns a result for each, and the bucket's incarnation, which
    /// must be the `required` one, if any.
    async fn write(
        &mut self,
        commands: InlineVec<KeyCommand>,
        required: Option<u64>,
    ) -> Result<(InlineVec<OpResult>, u64), RequestError> {
        let (plan, (bucket, key), count) = (self.plan()?, self.name.clone(), commands.len());
        if required.is_some_and(|incarnation| incarnation != plan.incarnation()) {
            return Err(RequestError::Moved { epoch: plan.view.epoch() });
        }
        let deadline = Instant::now() + self.timeout;
        let request = KeyRequest::Update(UpdateRequest::new(bucket, key, commands, deadline));
        let outcome = match plan.view.left {
            true => Box::pin(route::run(self.worker, plan.clone(), &request)).await?,
            false => serial::run_persistently(self.worker, &plan, request).await?,
        };
        if !plan.owns() {
            self.schedule_handoff();
        }
        match outcome {
            KeyOutcome::Update(results) if results.len() == count => {
                Ok((results, plan.incarnation()))
            }
            _ => Err(RequestError::unexpected_reply(true)),
        }
    }

    /// Only owners store hints and bring a lagging owner up to date. An empty round makes one do so.
    fn schedule_handoff(&mut self) {
        if self.handoff_at <= Instant::now() {
            self.handoff_at = Instant::now() + HANDOFF_DELAY;
            let (worker, key, timeout) = (self.worker.clone(), self.key.clone(), self.timeout);
            spawn_local(async move {
                sleep(HANDOFF_DELAY).await;
                Box::pin(worker.empty_round(&key, Instant::now() + timeout)).await;
            });
        }
    }

    fn report_loss(&self, pops: usize, cause: &str) {
        self.worker.metrics.pops_lost.fetch_add(pops as u64, Relaxed);
        let bucket = String::from_utf8_lossy(&self.name.0);
        tracing::warn!(%bucket, pops, cause, "{MAY_BE_LOST}");
    }
}
