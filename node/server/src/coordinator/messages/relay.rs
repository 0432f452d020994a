//! Sends a write to another data center only once. One owner there, the *relay*, stores it, passes
//! it on to the other owners and reports their responses.
//!
//! If the relay fails, the next owner becomes the relay. If it is silent for half a second, or
//! omits an owner that may be needed, the coordinator sends the write directly. Owners that are
//! suspect or down always receive it directly.
//!
//! Invariants: a relayed write keeps the coordinator's generation and partition entry. A node
//! counts once however often it receives the write, so a slow relay does no harm. A relay that has
//! responded continues until the deadline, and stores the hints.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, QuorumTally};
use kvasir_storage::{Applied, TableKey};
use tokio::time::Instant;

use super::catch_up::Outgoing;
use super::inbox::{Inbox, Responder, Response};
use super::outbox::{Envelope, Message};
use super::replicate::{StoreAck, WritePurpose};
use crate::batcher::Batch;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::plan::Plan;
use crate::peer::{Delta, Operation, Refusal, Reply, Route, WriteAck};

/// How long the coordinator waits for a relay before it bypasses it.
const BYPASS_AFTER: Duration = Duration::from_millis(500);
/// How long a relay waits for the other owners before it responds without them.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// How long a relay keeps waiting after a local majority, if the consistency level may need more.
const GRACE: Duration = Duration::from_millis(20);

struct RelayMessage {
    delta: Outgoing,
    others: Vec<NodeId>,
    /// The consistency level needs no more than a majority of that data center.
    majority_suffices: bool,
    /// Whether the write has been sent to `others` directly.
    bypassed: bool,
}

impl Message for RelayMessage {
    type Response = StoreAck;

    const IS_WRITE: bool = true;

    fn operation(&self, _: Duration) -> Operation {
        Operation::Relay {
            delta: self.delta.wire.clone(),
            others: self.others.clone(),
            ack_at_majority: self.majority_suffices,
        }
    }

    fn complete(
        mut sent: Envelope<Self>,
        worker: &Worker,
        relay: NodeId,
        reply: Result<Reply, Refusal>,
    ) {
        if let Err(Refusal::UnknownBase { known }) = reply {
            return worker.resend((sent.message.delta.record.upgrade(), known), relay, sent);
        }
        let Envelope { plan, message, responder } = &mut sent;
        let reports = match reply {
            Ok(Reply::Relayed(reports)) => reports,
            other => {
                let reason = other.map_or_else(|reason| reason, |reply| reply.unexpected());
                worker.store_hint(plan, relay, &reason);
                responder.respond(relay, Err(reason));
                if !message.bypassed {
                    Metrics::increment(&worker.metrics.relays_bypassed);
                    worker.send_to_datacenter(
                        plan,
                        &message.others,
                        &message.delta,
                        message.majority_suffices,
                        responder.clone(),
                    );
                }
                return;
            }
        };
        let enough = message.majority_suffices && has_majority(plan, relay, &reports);
        // The relay's own disk may have been the slowest.
        if !enough && reports.iter().all(|(node, _)| *node != relay) {
            worker.replicate(plan, relay, &message.delta, WritePurpose::Write, responder.clone());
        }
        for (node, report) in reports {
            let missed = matches!(&report, WriteAck::Refused(reason) if !reason.is_deliberate());
            if node == relay || (!missed && message.others.contains(&node)) {
                message.others.retain(|other| *other != node);
                responder.respond(node, report.into());
            }
        }
        if !enough && !message.others.is_empty() {
            bypass(&mut sent, worker);
        }
    }

    fn bytes(&self) -> usize {
        self.delta.wire.set.len()
    }

    fn can_batch_with(&self, other: &Self) -> bool {
        (self.delta.wire.durability, self.majority_suffices)
            == (other.delta.wire.durability, other.majority_suffices)
    }

    fn on_send(_: &Worker, _: NodeId, left: Duration) -> Option<Duration> {
        Some(BYPASS_AFTER.min(left / 2))
    }

    fn on_overdue<'a>(
        waiting: impl Iterator<Item = &'a mut Envelope<Self>>,
        worker: &Worker,
        relay: NodeId,
    ) {
        // Penalize this relay. Relays are chosen by read latency, which misses slow relaying.
        worker.latencies.record_read(relay, BYPASS_AFTER);
        waiting.for_each(|sent| bypass(sent, worker));
    }
}

fn bypass(Envelope { plan, message, responder }: &mut Envelope<RelayMessage>, worker: &Worker) {
    if !std::mem::replace(&mut message.bypassed, true) {
        Metrics::increment(&worker.metrics.relays_bypassed);
        for node in &message.others {
            worker.replicate(plan, *node, &message.delta, WritePurpose::Write, responder.clone());
        }
    }
}

/// Whether a majority of the relay's data center has stored the write.
fn has_majority(plan: &Plan, relay: NodeId, reports: &[(NodeId, WriteAck)]) -> bool {
    let count = |mut tally: QuorumTally| {
        for (node, _) in
            reports.iter().filter(|(_, report)| !matches!(report, WriteAck::Refused(_)))
        {
            // Do not count a rebuilding replica for a last-write-wins write, since the coordinator
            // then needs the other responses too (`quorum/witnesses.rs`).
            if plan.owner(*node).is_some_and(|owner| !(owner.rebuilding && plan.last_write_wins()))
            {
                let _ = tally.ack(*node);
            }
        }
        !tally.needs_ack_from(relay)
    };
    plan.write_tally(ConsistencyLevel::EachQuorum).is_ok_and(count)
}

impl Worker {
    /// Sends a write to these owners of one remote data center, through the first.
    pub(crate) fn send_to_datacenter(
        &self,
        plan: &Rc<Plan>,
        owners: &[NodeId],
        delta: &Outgoing,
        majority_suffices: bool,
        responder: Responder<StoreAck>,
    ) {
        match owners {
            [] => {}
            [only] => self.replicate(plan, *only, delta, WritePurpose::Write, responder),
            [relay, others @ ..] => {
                Metrics::increment(&self.metrics.cross_dc_writes);
                let message = RelayMessage {
                    delta: delta.clone(),
                    others: others.to_vec(),
                    majority_suffices,
                    bypassed: false,
                };
                self.send(plan, *relay, message, responder);
            }
        }
    }

    /// Returns the plan by which this node relays a write. Fails if its version of the partition's
    /// ownership differs from `route`, or if one of `others` is not another owner in this data
    /// center.
    pub fn plan_relay(
        &self,
        key: &TableKey,
        route: Route,
        generation: u64,
        others: &[NodeId],
    ) -> Result<Rc<Plan>, Refusal> {
        let plan = self
            .plan(key.bucket(), key.key())
            .map_err(|error| Refusal::NotServing(error.to_string()))?;
        if plan.route != route {
            return Err(Refusal::stale(plan.view.epoch()));
        }
        if !others.iter().all(|node| {
            *node != plan.view.me && plan.owner(*node).is_some_and(|owner| !owner.remote)
        }) {
            let detail = "a write can be relayed only to owners in the same data center";
            return Err(Refusal::Malformed(detail.to_string()));
        }
        Ok(Rc::new(Plan { generation, ..plan }))
    }

    /// Passes on a write that was applied here. Returns the owners' responses that arrived in time.
    pub async fn relay(
        &self,
        plan: &Rc<Plan>,
        delta: &Delta,
        applied: Applied<StoreAck>,
        (others, majority_suffices): (&[NodeId], bool),
        deadline: Instant,
    ) -> Vec<(NodeId, WriteAck)> {
        let (me, inbox, mut outranked) = (plan.view.me, Inbox::new(deadline), applied.out);
        self.ack_when_durable(me, delta.durability, applied.durable, inbox.responder());
        for node in others {
            self.replicate(
                plan,
                *node,
                &delta.clone().into(),
                WritePurpose::Write,
                inbox.responder(),
            );
        }
        let (mut reports, mut until) =
            (Vec::with_capacity(others.len() + 1), Instant::now() + WAIT_MAX);
        while reports.len() <= others.len() {
            let mut next = inbox.try_next();
            if next.is_none() {
                if !reports.is_empty() && has_majority(plan, me, &reports) {
                    if majority_suffices {
                        break;
                    }
                    until = until.min(Instant::now() + GRACE);
                    self.batcher.submit(
                        inbox.responder(),
                        |_, _| true,
                        GraceTimer::default,
                        |grace, responder| grace.0.push(responder),
                    );
                }
                next = inbox.next(until).await;
            }
            let Some((node, Response::Done(stored))) = next else { break };
            reports.push((
                node,
                stored
                    .map(|outranked_by| if node == me { outranked.take() } else { outranked_by })
                    .into(),
            ));
        }
        reports
    }
}

/// One timer for all relayed writes that reached a majority together.
#[derive(Default)]
struct GraceTimer(Vec<Responder<StoreAck>>);

impl Batch for GraceTimer {
    fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::time::sleep(GRACE).await;
            self.0.iter().for_each(Responder::alert);
        })
    }
}
