//! Exclusive use of a key for several atomic operations.
//!
//! A key's lease normally covers one batch, so other clients' commands could run between the steps
//! of a rename. An [`Exclusive`] keeps them out. It first takes a turn in this node's atomic queue,
//! because a node may propose only one batch per key at a time, and then takes the lease. It runs
//! its Paxos rounds locally even if this node is not an owner, because an owner would wait for the
//! lease that is held here.
//!
//! The lease can be lost, and plain writes ignore it, so callers still make writes conditional.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::redis::{KeyCommand, OpResult};
use kvasir_core::version::SiblingSet;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, timeout};

use crate::coordinator::atomic::lease::{self, Lease};
use crate::coordinator::atomic::paxos::{self, RoundStart, RoundWork};
use crate::coordinator::atomic::serial;
use crate::coordinator::read::read;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{InlineVec, KeyOutcome, KeyRequest, UpdateRequest};
use crate::coordinator::route;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::worker::queue::{BatchKind, Job, Turn};

/// A key that other coordinators leave alone until this is dropped.
pub(crate) struct Exclusive<'a> {
    worker: &'a Worker,
    plan: Rc<Plan>,
    /// The timeout of each operation.
    timeout: Duration,
    requested: Instant,
    /// The lease, and the task that renews it.
    lease: Option<(Lease, JoinHandle<Infallible>)>,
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
        let (plan, requested) = (Rc::new(worker.plan(bucket, key)?), Instant::now());
        let deadline = requested + timeout;
        if plan.view.left {
            return Ok(Self { worker, plan, timeout, requested, lease: None, turn: None });
        }
        let turn = serial::turn(worker, &plan, deadline).await?;
        // The owners' health may have changed during the wait.
        let plan = Rc::new(worker.plan(bucket, key)?);
        // An exact result depends on the lease, so use `Merging` for its longer timeout. At a local
        // consistency level, that kind would ask a different owner for the lease.
        let kind = if plan.settings.w.is_local() { BatchKind::Atomic } else { BatchKind::Merging };
        let lease = lease::acquire(worker, &plan, (kind, true), (turn.ticket, deadline)).await?;
        let lease = lease.map(|lease| {
            let (worker, plan) = (worker.clone(), plan.clone());
            (lease.clone(), spawn_local(async move { lease.renew(&worker, &plan).await }))
        });
        Ok(Self { worker, plan, timeout, requested, lease, turn: Some(turn) })
    }

    pub fn plan(&self) -> Result<Rc<Plan>, RequestError> {
        self.worker.plan(self.plan.key.bucket(), self.plan.key.key()).map(Rc::new)
    }

    /// Returns the deadline of the next operation, unless the client has given up.
    pub fn next_deadline(&self) -> Result<Instant, RequestError> {
        let deadline = Instant::now() + self.timeout;
        self.worker.suspensions.check(self.requested, self.timeout)?;
        Ok(deadline)
    }

    /// Runs the commands as one atomic operation. At least one of them must be conditional.
    pub async fn run(
        &self,
        plan: Rc<Plan>,
        commands: InlineVec<KeyCommand>,
    ) -> Result<InlineVec<OpResult>, RequestError> {
        let deadline = self.next_deadline()?;
        let [bucket, key] = [plan.key.bucket(), plan.key.key()].map(Bytes::copy_from_slice);
        let update = UpdateRequest::new(bucket, key, commands, deadline);
        let request = KeyRequest::Update(update);
        let outcome = if self.turn.is_some() {
            let (jobs, start) = ([Job::new(request).0], self.round_start().await);
            let mut outcomes =
                Box::pin(paxos::run(self.worker, plan, (&jobs, start), deadline)).await?;
            outcomes.pop().transpose()?
        } else {
            Some(Box::pin(route::run(self.worker, plan, &request)).await?)
        };
        match outcome {
            Some(KeyOutcome::Update(results)) => Ok(results),
            _ => Err(RequestError::unexpected_reply(true)),
        }
    }

    async fn round_start(&self) -> RoundStart {
        RoundStart { record_bytes: self.local_bytes().await, ..RoundStart::default() }
    }

    /// Returns the size of this node's record of the key, unless that is a collection in the cache.
    pub async fn local_bytes(&self) -> usize {
        let size = timeout(self.timeout, self.worker.replica.size_of(&self.plan.key));
        if self.plan.owns() { Box::pin(size).await.unwrap_or(0) } else { 0 }
    }

    /// Runs one round of Paxos.
    pub async fn decide<W: RoundWork>(
        &self,
        plan: Rc<Plan>,
        work: W,
    ) -> Result<W::Output, RequestError> {
        if self.turn.is_none() {
            return Err(RequestError::NotServing { reason: "it has left the cluster".to_string() });
        }
        let (start, deadline) = (self.round_start().await, self.next_deadline()?);
        let decided = paxos::decide(self.worker, plan, (work, start), (None, deadline));
        Ok(Box::pin(decided).await?.0)
    }

    /// Reads the record from a majority of owners.
    pub async fn read_record(&self) -> Result<SiblingSet, RequestError> {
        let plan = self.plan()?;
        let options = plan.read_options(None, Some(false), Instant::now() + self.timeout).quorum();
        Ok(Box::pin(read(self.worker, &plan, &options)).await?.state.set)
    }

    /// Makes sure that an owner that is down gets a hint. Only owners store hints, so a non-owner
    /// has one of them run an empty Paxos round, which commits the record again.
    pub fn leave_hints(&self) {
        let Ok(plan) = self.plan() else { return };
        if !plan.owns() && plan.owners.iter().any(|owner| owner.health != 0) {
            let (worker, deadline) = (self.worker.clone(), Instant::now() + self.timeout);
            spawn_local(async move { worker.empty_round(&plan.key, deadline).await });
        }
    }
}

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        if let Some((lease, renewal)) = self.lease.take() {
            renewal.abort();
            lease.release(self.worker, &self.plan);
        }
    }
}
