//! Serializes the request batches of a key across nodes: each batch takes the key's lease from its
//! preferred owner.
//!
//! Under the lease, Paxos rounds do not preempt each other. A *merging* command (a non-atomic one
//! such as `INCR`) reads all earlier ones, so its result is exact. The request itself stays with
//! its coordinator, so an unresponsive preferred owner leaves no outcome unknown. The coordinator
//! tries the next owner, and finally runs the batch without a lease.
//!
//! A rename or its transaction renews its lease. An atomic write would abort that halfway, so it
//! keeps waiting while the holder responds, and is refused at its deadline. The same goes for all
//! rounds between data centers, which are too slow to recover from a collision in time.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::version::{Ballot, Digest};
use kvasir_storage::TableKey;
use smallvec::SmallVec;
use tokio::time::{Instant, sleep, timeout};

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
use crate::diagnosis::waits::{self, Cause};
use crate::peer::{LeaseHolder, LeaseOperation, Operation, Refusal, Reply};

/// The least time to wait for a node in another data center. Losing that data center can cost a
/// request two such waits: for the holder and for the grantor.
const REMOTE_TIMEOUT: Duration = Duration::from_millis(300);
/// The same before a round trip is measured, which may include opening a connection.
const FIRST_REMOTE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a round renews its lease. One that takes longer is stuck.
const RENEWAL_MAX: Duration = Duration::from_secs(2);
/// The round trips to leave for a round: prepare, accept, commit and one to spare.
const ROUND_TRIPS_RESERVED: u32 = 4;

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
            LeaseRequester { until, ..LeaseRequester::new(worker, plan, kind, (me.ticket, until)) }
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

/// Waits at most half of the remaining time. With `is_atomic`, it waits longer for a lease that is
/// renewed or spans data centers, and then fails.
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

/// Like [`acquire`] for an atomic batch, but fails at once if the lease is taken.
pub(super) async fn try_acquire(
    worker: &Worker,
    plan: &Rc<Plan>,
    batch: (u64, Instant),
) -> Acquired {
    let requester = LeaseRequester::new(worker, plan, BatchKind::Atomic, batch);
    LeaseRequester { may_wait: false, ..requester }.acquire(false).await
}

/// Runs a round. Between data centers it can outlast its lease, which is therefore renewed.
pub(super) async fn hold<T>(
    worker: &Worker,
    plan: &Rc<Plan>,
    lease: Option<&Lease>,
    mut round: impl Future<Output = T> + Unpin,
) -> T {
    if let Some(lease) = lease.filter(|_| plan.has_remote_owners()) {
        tokio::select! {
            biased;
            output = &mut round => return output,
            _ = Box::pin(timeout(RENEWAL_MAX, lease.renew(worker, plan))) => {}
        }
    }
    round.await
}

/// Returns the healthy owners, in an order that is the same on all nodes and varies by key. A
/// merging command at a local consistency level does not wait for another data center.
pub(crate) fn grantors(plan: &Plan, kind: BatchKind) -> Nodes {
    let local = kind == BatchKind::Merging && plan.settings.w.is_local();
    let mut owners: SmallVec<&Owner, 3> =
        plan.readers().filter(|owner| owner.coordinates && !(local && owner.remote)).collect();
    owners.sort_unstable_by_key(|owner| owner.node);
    let first = plan.key.hash() % owners.len().max(1) as u64;
    owners.rotate_left(first as usize);
    // Data centers take turns, so that a lost one costs a single timeout.
    if !local && plan.has_remote_owners() {
        let order = owners.clone();
        owners.sort_by_key(|owner| {
            let mut neighbours = order.iter().filter(|other| other.datacenter == owner.datacenter);
            neighbours.position(|other| other.node == owner.node)
        });
    }
    owners.iter().filter(|owner| owner.health == 0).map(|owner| owner.node).collect()
}

#[derive(Clone, Copy)]
pub(super) struct LeaseRequester<'a> {
    worker: &'a Worker,
    plan: &'a Rc<Plan>,
    kind: BatchKind,
    is_atomic: bool,
    may_wait: bool,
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
        let is_atomic = kind == BatchKind::Atomic;
        Self { worker, plan, kind, is_atomic, may_wait: true, me, until, deadline }
    }

    pub fn granted_by(&self, grantor: NodeId) -> Lease {
        Lease { grantor, holder: self.me }
    }

    /// Asks one grantor after another. `is_taken` says that the first has just named a holder.
    pub async fn acquire(&self, mut is_taken: bool) -> Acquired {
        for grantor in grantors(self.plan, self.kind) {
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
        let (latest, mut first_seen, mut must_wait) = (self.latest(), None, false);
        let is_distant = self.is_atomic && self.plan.has_remote_owners();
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
                if !self.may_wait {
                    return Err(self.plan.deadline_error(false));
                }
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
                let is_alive = stale_holder.is_none() || (must_wait && Instant::now() >= latest);
                must_wait = self.is_atomic && is_alive && asked - since > HOLD_MAX + WAIT;
            }
            must_wait |= is_distant;
            self.until = if must_wait { latest } else { self.until };
            wait = true;
        }
        match must_wait && Instant::now() >= latest {
            true => Err(self.plan.deadline_error(false)),
            false => Ok(false),
        }
    }

    /// When an atomic batch is refused. A round that began later could end with an unknown outcome.
    fn latest(&self) -> Instant {
        let remote = self.plan.owners.iter().filter(|owner| owner.remote);
        let round_trip = remote.map(|owner| self.worker.latencies.round_trip(owner.node)).max();
        let round = ROUND_TRIPS_RESERVED * round_trip.unwrap_or_default();
        give_up_at(self.deadline).min(self.deadline - round.min(self.deadline - self.until))
    }

    fn timeout(&self, node: NodeId) -> Duration {
        let round_trip = self.worker.latencies.round_trip(node);
        let least = match self.plan.is_remote(node) {
            true if round_trip.is_zero() => FIRST_REMOTE_TIMEOUT,
            true => REMOTE_TIMEOUT,
            false => Duration::ZERO,
        };
        self.kind.lease_timeout().max(least).max(2 * round_trip)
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
        match self.exchange(node, LeaseMessage::Plain(operation), wait).await? {
            Ok(Reply::Lease(holder)) => Some(holder),
            _ => None,
        }
    }

    /// Sends a message whose reply is due after `wait`. Returns `None` if the node is silent.
    pub async fn exchange(
        &self,
        node: NodeId,
        message: LeaseMessage,
        wait: Duration,
    ) -> Option<Result<Reply, Refusal>> {
        let (Self { worker, plan, .. }, due) = (*self, Instant::now() + wait);
        let silent_until = || {
            let since = worker.latencies.silent.since(node).map_or(due, |since| since.min(due));
            since + self.timeout(node)
        };
        if silent_until() <= Instant::now() {
            return None;
        }
        let inbox = Inbox::new(self.deadline);
        worker.send(plan, node, message, inbox.responder());
        // The end moves back if the node responds to its probe meanwhile.
        let until = || silent_until().min(self.until + WAIT).min(self.deadline);
        loop {
            let response = inbox.next(until()).await;
            waits::record(
                if wait.is_zero() { Cause::Peer(node) } else { Cause::Lease },
                due - wait,
            );
            if let Some((_, Response::Done(reply))) = response {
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
                let acquire = table.acquire(key.hash(), (requester, stale_holder), expired);
                Some(Box::pin(waits::on(Cause::Lease, acquire)).await)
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
        self.send(plan, grantor, LeaseMessage::Plain(LeaseOperation::Release(holder)), responder);
    }
}

/// One kind of message, so that releases travel in the frames that acquire other keys' leases.
pub(super) enum LeaseMessage {
    Plain(LeaseOperation),
    AcquireAndRead { requester: LeaseHolder, ballot: Option<Ballot>, known: Option<Vec<Digest>> },
}

impl LeaseMessage {
    fn waits(&self) -> bool {
        matches!(self, Self::Plain(operation) if operation.waits())
    }

    /// Returns the requester, if the reply grants it the lease.
    fn grantee(&self, reply: &Result<Reply, Refusal>) -> Option<LeaseHolder> {
        match (self, reply) {
            (Self::Plain(LeaseOperation::Acquire { requester, .. }), Ok(Reply::Lease(holder))) => {
                holder.filter(|holder| holder == requester)
            }
            (
                Self::AcquireAndRead { requester, .. },
                Ok(Reply::Digest(_) | Reply::Set(_)) | Err(Refusal::UnknownBase { .. }),
            ) => Some(*requester),
            _ => None,
        }
    }
}

impl Message for LeaseMessage {
    type Response = Reply;

    fn operation(&self, _: Duration) -> Operation {
        match *self {
            Self::Plain(operation) => Operation::Lease(operation),
            Self::AcquireAndRead { requester, ballot: Some(ballot), known: Some(ref known) } => {
                Operation::PrepareChanges {
                    ballot,
                    known: known.clone(),
                    requester: Some(requester),
                }
            }
            Self::AcquireAndRead { requester, ballot, .. } => {
                Operation::AcquireAndRead { requester, ballot }
            }
        }
    }

    fn complete(
        sent: Envelope<Self>,
        worker: &Worker,
        node: NodeId,
        reply: Result<Reply, Refusal>,
    ) {
        match sent.message.grantee(&reply) {
            Some(holder) if !sent.responder.is_awaited() => {
                worker.release(&sent.plan, node, holder)
            }
            _ => sent.responder.respond(node, reply),
        }
    }

    /// A request that waits for the lease would delay the other replies of its frame.
    fn can_batch_with(&self, other: &Self) -> bool {
        !self.waits() && !other.waits()
    }

    fn record_latency(_: &Worker, _: NodeId, _: Duration) {}
}
