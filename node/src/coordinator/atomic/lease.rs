//! Serializes the request batches of a key across nodes: each batch takes the key's lease from its
//! preferred owner.
//!
//! Under the lease, Paxos rounds do not preempt each other. A *merging* command (a non-atomic one
//! such as `INCR`) reads all earlier ones, so its result is exact. The request itself stays with
//! its coordinator, so an unresponsive preferred owner leaves no outcome unknown. The coordinator
//! tries the next owner, and finally runs the batch without a lease.
//!
//! Only a rename or its transaction renews a lease. An atomic write would abort that halfway, so it
//! keeps waiting while the holder responds, and is refused at its deadline.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_storage::TableKey;
use smallvec::SmallVec;
use tokio::time::{Instant, sleep};

use crate::coordinator::messages::inbox::{Inbox, Response};
use crate::coordinator::messages::outbox::{Envelope, Message};
use crate::coordinator::request::error::RequestError;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::lease_table::{HOLD_MAX, WAIT};
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::placement::{Nodes, Owner};
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::worker::queue::BatchKind;
use crate::coordinator::write::commands::give_up_at;
use crate::peer::{LeaseHolder, LeaseOperation, Operation, Refusal, Reply};

#[must_use]
#[derive(Clone)]
pub(crate) struct Lease {
    grantor: NodeId,
    holder: LeaseHolder,
}

impl Lease {
    pub fn release(self, worker: &Worker, plan: &Rc<Plan>) {
        worker.release(plan, self.grantor, self.holder);
    }

    /// Keeps the lease from expiring, until the future is dropped.
    pub async fn renew(&self, worker: &Worker, plan: &Rc<Plan>) -> Infallible {
        let (kind, me) = (BatchKind::Merging, self.holder);
        loop {
            sleep(HOLD_MAX / 4).await;
            let until = Instant::now() + HOLD_MAX;
            let renewal =
                LeaseOperation::Acquire { requester: me, wait: false, stale_holder: None };
            LeaseRequester { worker, plan, kind, is_atomic: false, me, until, deadline: until }
                .request(self.grantor, renewal)
                .await;
        }
    }
}

impl BatchKind {
    /// How long to wait for an unresponsive node, unless two round trips take longer. Giving up
    /// costs an atomic operation a retry at worst, but can make a merging one's result inexact.
    fn lease_timeout(self) -> Duration {
        Duration::from_millis(if self == Self::Atomic { 150 } else { 500 })
    }
}

/// `None` if the batch must run without a lease.
pub(crate) type Acquired = Result<Option<Lease>, RequestError>;

/// Waits at most half of the remaining time, unless the lease is renewed and `is_atomic` is set.
pub(crate) async fn acquire(
    worker: &Worker,
    plan: &Rc<Plan>,
    (kind, is_atomic): (BatchKind, bool),
    batch: (u64, Instant),
) -> Acquired {
    LeaseRequester { is_atomic, ..LeaseRequester::new(worker, plan, kind, batch) }
        .acquire(false)
        .await
}

#[derive(Clone, Copy)]
pub(super) struct LeaseRequester<'a> {
    worker: &'a Worker,
    plan: &'a Rc<Plan>,
    kind: BatchKind,
    is_atomic: bool,
    pub me: LeaseHolder,
    /// When to stop waiting for the lease.
    until: Instant,
    deadline: Instant,
}

impl<'a> LeaseRequester<'a> {
    pub fn new(
        worker: &'a Worker,
        plan: &'a Rc<Plan>,
        kind: BatchKind,
        (ticket, deadline): (u64, Instant),
    ) -> Self {
        let (now, me) = (Instant::now(), LeaseHolder { node: plan.view.me, ticket });
        let until = now + deadline.saturating_duration_since(now) / 2;
        Self { worker, plan, kind, is_atomic: kind == BatchKind::Atomic, me, until, deadline }
    }

    /// Returns the healthy owners, in an order that is the same on all nodes and varies by key. A
    /// merging command at a local consistency level does not wait for another data center.
    pub fn grantors(&self) -> Nodes {
        let local = self.kind == BatchKind::Merging && self.plan.settings.w.is_local();
        let mut owners: SmallVec<[&Owner; 3]> =
            self.plan.readers().filter(|owner| !(local && owner.remote)).collect();
        owners.sort_unstable_by_key(|owner| owner.node);
        let first = self.plan.key.hash() % owners.len().max(1) as u64;
        owners.rotate_left(first as usize);
        owners.iter().filter(|owner| owner.health == 0).map(|owner| owner.node).collect()
    }

    pub fn granted_by(&self, grantor: NodeId) -> Lease {
        Lease { grantor, holder: self.me }
    }

    /// Asks one grantor after another. `is_taken` says that the first has just named a holder.
    pub async fn acquire(&self, mut is_taken: bool) -> Acquired {
        for grantor in self.grantors() {
            if self.acquire_from(grantor, std::mem::take(&mut is_taken)).await? {
                return Ok(Some(self.granted_by(grantor)));
            }
            Metrics::increment(&self.worker.metrics.lease_fallbacks);
            if Instant::now() >= self.until {
                break;
            }
        }
        Ok(None)
    }

    async fn acquire_from(mut self, grantor: NodeId, is_taken: bool) -> Result<bool, RequestError> {
        let (latest, mut first_seen, mut is_renewed) = (give_up_at(self.deadline), None, false);
        let (mut wait, mut stale_holder) = (is_taken, None);
        if is_taken {
            self.record_contention();
        }
        while Instant::now() < self.until {
            let asked = Instant::now();
            let acquire = LeaseOperation::Acquire { requester: self.me, wait, stale_holder };
            let Some(Some(holder)) = self.request(grantor, acquire).await else { break };
            if holder == self.me {
                return Ok(true);
            }
            if !wait {
                self.record_contention();
            } else {
                let probed = self.request(holder.node, LeaseOperation::Probe(holder)).await;
                if probed.is_none() {
                    // An unresponsive holder may still be writing, so exclusion is not guaranteed.
                    Metrics::increment(&self.worker.metrics.lease_fallbacks);
                }
                stale_holder = probed.flatten().is_none().then_some(holder);
                first_seen.take_if(|(earlier, _)| *earlier != holder);
                let (_, since) = *first_seen.get_or_insert((holder, asked));
                // A probe that the end of the wait cuts short says nothing about the holder.
                let is_alive = stale_holder.is_none() || (is_renewed && Instant::now() >= latest);
                is_renewed = self.is_atomic && is_alive && asked - since > HOLD_MAX + WAIT;
                self.until = if is_renewed { latest } else { self.until };
            }
            wait = true;
        }
        match is_renewed && Instant::now() >= latest {
            true => Err(self.plan.deadline_error(false)),
            false => Ok(false),
        }
    }

    fn record_contention(&self) {
        Metrics::increment(&self.worker.metrics.lease_waits);
        self.worker.serial.contended.insert(self.plan.key.hash());
    }

    /// Sends `operation` to `node` and returns the holder from its reply, if any. The outer `None`
    /// means that the node did not respond in time.
    async fn request(
        &self,
        node: NodeId,
        operation: LeaseOperation,
    ) -> Option<Option<LeaseHolder>> {
        if node == self.me.node {
            return Some(self.worker.serve_lease(&self.plan.key, operation).await);
        }
        let wait = if operation.waits() { WAIT } else { Duration::ZERO };
        self.exchange(node, operation, wait).await?.ok()
    }

    /// Sends a message whose reply is due after `wait`. Returns `None` if the node is silent.
    pub async fn exchange<M: Message>(
        &self,
        node: NodeId,
        message: M,
        wait: Duration,
    ) -> Option<Result<M::Response, Refusal>> {
        let (Self { worker, plan, .. }, due) = (*self, Instant::now() + wait);
        let silent_until = || {
            let since = worker.latencies.silent.since(node).map_or(due, |since| since.min(due));
            since + self.kind.lease_timeout().max(2 * worker.latencies.round_trip(node))
        };
        if silent_until() <= Instant::now() {
            return None;
        }
        let inbox = Inbox::new(self.deadline);
        worker.send(plan, node, message, inbox.responder());
        // The end moves back if the node responds to its probe meanwhile.
        let until = || silent_until().min(self.until + WAIT).min(self.deadline);
        loop {
            if let Some((_, Response::Done(reply))) = inbox.next(until()).await {
                return Some(reply);
            } else if until() <= Instant::now() {
                worker.mark_silent(node, due);
                return None;
            }
        }
    }
}

impl Worker {
    /// Executes a coordinator's operation on the lease of a key, and returns the lease's holder.
    pub async fn serve_lease(
        &self,
        key: &TableKey,
        operation: LeaseOperation,
    ) -> Option<LeaseHolder> {
        let (table, expired) = (&self.serial.leases, &self.metrics.lease_fallbacks);
        match operation {
            LeaseOperation::Acquire { requester, wait: false, stale_holder } => {
                Some(self.try_grant_lease(key, requester, stale_holder))
            }
            LeaseOperation::Acquire { requester, stale_holder, .. } => {
                Some(Box::pin(table.acquire(key.hash(), (requester, stale_holder), expired)).await)
            }
            LeaseOperation::Release(holder) => {
                table.release(key.hash(), holder);
                None
            }
            LeaseOperation::Probe(holder) => {
                self.serial.queues.is_running(key, holder.ticket).then_some(holder)
            }
        }
    }

    /// Grants the lease if it is free or held by `stale_holder`. Returns the resulting holder.
    pub fn try_grant_lease(
        &self,
        key: &TableKey,
        requester: LeaseHolder,
        stale_holder: Option<LeaseHolder>,
    ) -> LeaseHolder {
        let expired = &self.metrics.lease_fallbacks;
        self.serial.leases.try_acquire(key.hash(), (requester, stale_holder), expired)
    }

    pub(super) fn release(&self, plan: &Rc<Plan>, grantor: NodeId, holder: LeaseHolder) {
        if grantor == plan.view.me {
            return self.serial.leases.release(plan.key.hash(), holder);
        }
        // The reply is not awaited. If the release is lost, the next waiter's probe detects it.
        let responder = Inbox::new(Instant::now() + BatchKind::Merging.lease_timeout()).responder();
        self.send(plan, grantor, LeaseOperation::Release(holder), responder);
    }
}

impl Message for LeaseOperation {
    type Response = Option<LeaseHolder>;

    fn operation(&self, _: Duration) -> Operation {
        Operation::Lease(*self)
    }

    fn complete(
        sent: Envelope<Self>,
        worker: &Worker,
        node: NodeId,
        reply: Result<Reply, Refusal>,
    ) {
        let holder = reply.and_then(|reply| match reply {
            Reply::Lease(holder) => Ok(holder),
            other => Err(other.unexpected()),
        });
        match sent.message {
            Self::Acquire { requester, .. }
                if holder == Ok(Some(requester)) && !sent.responder.is_awaited() =>
            {
                worker.release(&sent.plan, node, requester);
            }
            _ => sent.responder.respond(node, holder),
        }
    }

    /// A request that waits for the lease would delay the other replies of its frame.
    fn can_batch_with(&self, other: &Self) -> bool {
        !self.waits() && !other.waits()
    }

    fn record_latency(_: &Worker, _: NodeId, _: Duration) {}
}
