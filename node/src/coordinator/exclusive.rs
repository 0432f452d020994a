//! Exclusive use of a key for several atomic operations.
//!
//! A lease normally covers one batch, so other clients' commands run between the steps of a rename.
//! An [`Exclusive`] keeps them out. It takes a turn in this node's atomic queue, because a node may
//! propose only one batch per key at a time, and then the key's lease. It runs its rounds of Paxos
//! here even if this node is no owner: an owner would wait for the lease that is held here.
//!
//! The lease can be lost, and plain writes ignore it, so callers still make every write conditional.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::version::{SiblingSet, Step, Told};
use tokio::time::Instant;

use super::error::RequestError;
use super::lease::{self, Lease};
use super::plan::Plan;
use super::queue::{Job, Kind, Turn};
use super::read::read;
use super::request::{Caller, Few, KeyOutcome, KeyRequest, UpdateRequest};
use super::worker::Worker;
use super::{paxos, route, serial};

/// A key that other coordinators leave alone until this is dropped.
pub(super) struct Exclusive<'a> {
    worker: &'a Worker,
    plan: Rc<Plan>,
    /// For each operation.
    timeout: Duration,
    lease: Option<Lease>,
    /// None on a node that has left the cluster, which can only forward.
    turn: Option<Turn>,
}

impl<'a> Exclusive<'a> {
    /// Waits for the key. To avoid deadlocks, callers acquire several keys in ascending order.
    pub async fn acquire(
        worker: &'a Worker,
        (bucket, key): &(Bytes, Bytes),
        timeout: Duration,
    ) -> Result<Self, RequestError> {
        let (plan, deadline) = (Rc::new(worker.plan(bucket, key)?), Instant::now() + timeout);
        if plan.view.left {
            return Ok(Self { worker, plan, timeout, lease: None, turn: None });
        }
        let turn = serial::turn(worker, &plan, deadline).await?;
        // The owners' health may have changed during the wait.
        let plan = Rc::new(worker.plan(bucket, key)?);
        // Exactness depends on the lease, so it is worth the longer wait of a merging command.
        let kind = if plan.settings.w.is_local() { Kind::Atomic } else { Kind::Merging };
        let lease = lease::acquire(worker, &plan, kind, (turn.ticket, deadline)).await;
        Ok(Self { worker, plan, timeout, lease, turn: Some(turn) })
    }

    /// Renews the lease until `work` is done.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let Some(lease) = &self.lease else { return work.await };
        tokio::select! {
            biased;
            done = work => done,
            never = lease.renew(self.worker, &self.plan) => match never {},
        }
    }

    /// The key's current plan.
    pub fn plan(&self) -> Result<Rc<Plan>, RequestError> {
        self.worker.plan(self.plan.key.bucket(), self.plan.key.key()).map(Rc::new)
    }

    /// Runs steps, of which one must be conditional, as one atomic operation.
    pub async fn run(&self, plan: Rc<Plan>, steps: Few<Step>) -> Result<Few<Told>, RequestError> {
        let deadline = Instant::now() + self.timeout;
        let [bucket, key] = [plan.key.bucket(), plan.key.key()].map(Bytes::copy_from_slice);
        let update = UpdateRequest { caller: Caller::Nobody, bucket, key, steps, deadline };
        let request = KeyRequest::Update(update);
        let outcome = if self.turn.is_some() {
            let jobs = [Job::new(request).0];
            let mut outcomes = Box::pin(paxos::run(self.worker, plan, &jobs, deadline)).await?;
            outcomes.pop().transpose()?
        } else {
            Some(Box::pin(route::run(self.worker, plan, &request)).await?)
        };
        match outcome {
            Some(KeyOutcome::Update(results)) => Ok(results),
            _ => Err(RequestError::mismatch(true)),
        }
    }

    /// The record as a majority of owners holds it.
    pub async fn record(&self) -> Result<SiblingSet, RequestError> {
        let plan = self.plan()?;
        let options = plan.read_options(None, Some(false), Instant::now() + self.timeout).quorum();
        Ok(Box::pin(read(self.worker, &plan, &options)).await?.set.whole()?)
    }

    /// Only owners store hints. If this node is none and an owner is down, a round on an owner
    /// commits the record again, and so leaves the hint.
    pub fn leave_hints(&self) {
        let Ok(plan) = self.plan() else { return };
        if !plan.owns() && plan.owners.iter().any(|owner| owner.health != 0) {
            let (worker, deadline) = (self.worker.clone(), Instant::now() + self.timeout);
            tokio::task::spawn_local(async move { worker.empty_round(&plan.key, deadline).await });
        }
    }
}

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        if let Some(lease) = self.lease.take() {
            lease.release(self.worker, &self.plan);
        }
    }
}
