//! Serializes the batches of a key across nodes: each takes the key's lease from its preferred owner.
//!
//! Under the lease, a merging command reads all earlier ones, so its answer is exact, and rounds of Paxos do not preempt each
//! other. The request itself stays with its coordinator. So when the preferred owner does not respond, nothing is in doubt:
//! the coordinator asks the next owner, and at last itself.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_storage::TableKey;
use smallvec::SmallVec;
use tokio::time::{Instant, sleep};

use super::inbox::{Inbox, Response};
use super::lease_table::{HOLD_MAX, WAIT};
use super::metrics::Metrics;
use super::outbox::{Envelope, Message};
use super::placement::{Nodes, Owner};
use super::plan::Plan;
use super::queue::Kind;
use super::worker::Worker;
use crate::peer::{LeaseHolder, LeaseOperation, Operation, Refusal, Reply};

#[must_use]
pub(super) struct Lease {
    grantor: NodeId,
    holder: LeaseHolder,
}

impl Lease {
    pub fn release(self, worker: &Worker, plan: &Rc<Plan>) {
        worker.release(plan, self.grantor, self.holder);
    }

    /// Keeps the lease from expiring, until the future is dropped.
    pub async fn renew(&self, worker: &Worker, plan: &Rc<Plan>) -> Infallible {
        let (kind, me) = (Kind::Merging, self.holder);
        loop {
            sleep(HOLD_MAX / 4).await;
            let until = Instant::now() + HOLD_MAX;
            let renewal = LeaseOperation::Acquire { asker: me, wait: false, gone: None };
            Asker { worker, plan, kind, me, until, deadline: until }
                .ask(self.grantor, renewal)
                .await;
        }
    }
}

impl Kind {
    /// How long a silent node is waited for. Giving up costs an atomic operation a retry at worst, but a merging one its exact
    /// answer.
    fn patience(self) -> Duration {
        Duration::from_millis(if self == Self::Atomic { 150 } else { 500 })
    }
}

/// Waits for the lease, for half of the time that is left at most. None if the batch has to run without.
pub(super) async fn acquire(
    worker: &Worker,
    plan: &Rc<Plan>,
    kind: Kind,
    (ticket, deadline): (u64, Instant),
) -> Option<Lease> {
    let now = Instant::now();
    let until = now + deadline.saturating_duration_since(now) / 2;
    let asker = Asker {
        worker,
        plan,
        kind,
        me: LeaseHolder { node: plan.view.me, ticket },
        until,
        deadline,
    };
    for grantor in grantors(plan, kind) {
        if asker.acquire_from(grantor).await {
            return Some(Lease { grantor, holder: asker.me });
        }
        Metrics::count(&worker.metrics.lease_fallbacks);
        if Instant::now() >= until {
            break;
        }
    }
    None
}

/// The healthy owners, in an order that all nodes agree on and that differs from key to key. A merging command at a local
/// consistency level does not wait for another data center.
fn grantors(plan: &Plan, kind: Kind) -> Nodes {
    let local = kind == Kind::Merging && plan.settings.w.is_local();
    let mut owners: SmallVec<[&Owner; 3]> =
        plan.readers().filter(|owner| !(local && owner.remote)).collect();
    owners.sort_unstable_by_key(|owner| owner.node);
    let first = plan.key.hash() % owners.len().max(1) as u64;
    owners.rotate_left(first as usize);
    owners.iter().filter(|owner| owner.health == 0).map(|owner| owner.node).collect()
}

struct Asker<'a> {
    worker: &'a Worker,
    plan: &'a Rc<Plan>,
    kind: Kind,
    me: LeaseHolder,
    /// When it stops waiting.
    until: Instant,
    deadline: Instant,
}

impl Asker<'_> {
    async fn acquire_from(&self, grantor: NodeId) -> bool {
        let (mut wait, mut gone) = (false, None);
        while Instant::now() < self.until {
            let Some(Some(holder)) =
                self.ask(grantor, LeaseOperation::Acquire { asker: self.me, wait, gone }).await
            else {
                break;
            };
            if holder == self.me {
                return true;
            }
            if !wait {
                Metrics::count(&self.worker.metrics.lease_waits);
            } else {
                let probed = self.ask(holder.node, LeaseOperation::Probe(holder)).await;
                if probed.is_none() {
                    // A silent holder may still be writing.
                    Metrics::count(&self.worker.metrics.lease_fallbacks);
                }
                gone = probed.flatten().is_none().then_some(holder);
            }
            wait = true;
        }
        false
    }

    /// The holder that a node names, if any; none if the node does not respond in time.
    async fn ask(&self, node: NodeId, operation: LeaseOperation) -> Option<Option<LeaseHolder>> {
        let Self { worker, plan, .. } = *self;
        if node == self.me.node {
            return Some(worker.serve_lease(&plan.key, operation).await);
        }
        let due = Instant::now() + if operation.waits() { WAIT } else { Duration::ZERO };
        let until = worker.latencies.silent_since(node).unwrap_or(due) + self.kind.patience();
        if until <= Instant::now() {
            return None;
        }
        let inbox = Inbox::new(self.deadline);
        worker.send(plan, node, operation, inbox.responder());
        match inbox.next(until.min(self.until + WAIT)).await {
            Some((_, Response::Done(holder))) => holder.ok(),
            _ => {
                worker.latencies.record_silence(node, due);
                None
            }
        }
    }
}

impl Worker {
    /// Does what a coordinator asks about the lease of a key. Returns who holds it.
    pub async fn serve_lease(
        &self,
        key: &TableKey,
        operation: LeaseOperation,
    ) -> Option<LeaseHolder> {
        let (table, expired) = (&self.serial.leases, &self.metrics.lease_fallbacks);
        match operation {
            LeaseOperation::Acquire { asker, wait: false, gone } => {
                Some(table.try_acquire(key.hash(), (asker, gone), expired))
            }
            LeaseOperation::Acquire { asker, gone, .. } => {
                Some(Box::pin(table.acquire(key.hash(), (asker, gone), expired)).await)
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

    fn release(&self, plan: &Rc<Plan>, grantor: NodeId, holder: LeaseHolder) {
        if grantor == plan.view.me {
            return self.serial.leases.release(plan.key.hash(), holder);
        }
        // Nobody waits for the reply: if it is lost, the next in line finds out by a probe.
        let responder = Inbox::new(Instant::now() + Kind::Merging.patience()).responder();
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
        worker.latencies.end_silence(node);
        let holder = reply.and_then(|reply| match reply {
            Reply::Lease(holder) => Ok(holder),
            other => Err(other.unexpected()),
        });
        match sent.message {
            Self::Acquire { asker, .. }
                if holder == Ok(Some(asker)) && !sent.responder.is_awaited() =>
            {
                worker.release(&sent.plan, node, asker);
            }
            _ => sent.responder.respond(node, holder),
        }
    }

    /// A reply that has to wait would delay the others of its frame.
    fn goes_with(&self, other: &Self) -> bool {
        !self.waits() && !other.waits()
    }

    fn record_latency(_: &Worker, _: NodeId, _: Duration) {}
}
