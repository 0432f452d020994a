//! A write crosses to another data center once: to one owner there, the *relay*, which stores it, passes it on to the other
//! owners and reports their responses.
//!
//! If the relay fails, the next owner takes its place. If it is silent for half a second, or leaves out an owner that may be
//! needed, the coordinator sends the write directly. Owners that are suspect or down are always sent it directly.
//!
//! Invariants: a relayed write keeps the coordinator's generation and partition entry. A node counts once however often it is
//! sent the write, so a slow relay does no harm. A relay that has responded continues until the deadline, and stores the hints.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Level, Tally};
use kvasir_storage::{Applied, TableKey};
use tokio::time::Instant;

use super::inbox::{Inbox, Responder, Response};
use super::metrics::Metrics;
use super::outbox::{Envelope, Message};
use super::plan::Plan;
use super::replicate::{Purpose, Stored};
use super::worker::Worker;
use crate::batcher::Batch;
use crate::peer::{Delta, Operation, Refusal, Reply, Route, Told};

/// How long the coordinator waits for a relay before it bypasses it.
const BYPASS_AFTER: Duration = Duration::from_millis(500);
/// How long a relay waits for the other owners before it responds without them.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// How long it keeps waiting after a local majority, if the consistency level may need more.
const GRACE: Duration = Duration::from_millis(20);

struct Relay {
    delta: Delta,
    others: Vec<NodeId>,
    /// The consistency level needs no more than a majority of that data center.
    soon: bool,
    /// The others have been sent the write directly.
    bypassed: bool,
}

impl Message for Relay {
    type Response = Stored;

    fn operation(&self, _: Duration) -> Operation {
        Operation::Relay { delta: self.delta.clone(), others: self.others.clone(), soon: self.soon }
    }

    fn complete(
        mut sent: Envelope<Self>,
        worker: &Worker,
        relay: NodeId,
        reply: Result<Reply, Refusal>,
    ) {
        let Envelope { plan, message, responder } = &mut sent;
        let reports = match reply {
            Ok(Reply::Relayed(reports)) => reports,
            other => {
                let why = other.map_or_else(|why| why, |reply| reply.unexpected());
                worker.hint(plan, relay, &why);
                responder.respond(relay, Err(why));
                if !message.bypassed {
                    Metrics::count(&worker.metrics.relays_given_up);
                    worker.cross(
                        plan,
                        &message.others,
                        &message.delta,
                        message.soon,
                        responder.clone(),
                    );
                }
                return;
            }
        };
        let enough = message.soon && has_majority(plan, relay, &reports);
        for (node, report) in reports {
            let missed = matches!(&report, Told::Refused(why) if !why.is_considered());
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
        self.delta.set.len()
    }

    fn goes_with(&self, other: &Self) -> bool {
        (self.delta.durability, self.soon) == (other.delta.durability, other.soon)
    }

    fn on_send(_: &Worker, _: NodeId, left: Duration) -> Option<Duration> {
        Some(BYPASS_AFTER.min(left / 2))
    }

    fn on_overdue<'a>(
        waiting: impl Iterator<Item = &'a mut Envelope<Self>>,
        worker: &Worker,
        relay: NodeId,
    ) {
        // Relays are chosen by read latency, which does not include the time of other replicas.
        worker.latencies.record_read(relay, BYPASS_AFTER);
        waiting.for_each(|sent| bypass(sent, worker));
    }
}

fn bypass(Envelope { plan, message, responder }: &mut Envelope<Relay>, worker: &Worker) {
    if !std::mem::replace(&mut message.bypassed, true) {
        Metrics::count(&worker.metrics.relays_given_up);
        for node in &message.others {
            worker.replicate(plan, *node, &message.delta, Purpose::Write, responder.clone());
        }
    }
}

/// Whether a majority of the relay's data center has stored the write.
fn has_majority(plan: &Plan, relay: NodeId, reports: &[(NodeId, Told)]) -> bool {
    let count = |mut tally: Tally| {
        for (node, _) in reports.iter().filter(|(_, report)| !matches!(report, Told::Refused(_))) {
            // Beside a rebuilding replica the coordinator may need the other responses too (`witnesses.rs`).
            if plan.owner(*node).is_some_and(|owner| !(owner.rebuilding && plan.last_write_wins()))
            {
                let _ = tally.ack(*node);
            }
        }
        !tally.wants(relay)
    };
    plan.write_tally(Level::EachQuorum).is_ok_and(count)
}

impl Worker {
    /// Sends a write to these owners of one remote data center, through the first.
    pub(super) fn cross(
        &self,
        plan: &Rc<Plan>,
        owners: &[NodeId],
        delta: &Delta,
        soon: bool,
        responder: Responder<Stored>,
    ) {
        match owners {
            [] => {}
            [only] => self.replicate(plan, *only, delta, Purpose::Write, responder),
            [relay, others @ ..] => {
                Metrics::count(&self.metrics.crossings);
                let message =
                    Relay { delta: delta.clone(), others: others.to_vec(), soon, bypassed: false };
                self.send(plan, *relay, message, responder);
            }
        }
    }

    /// The plan by which this node relays a write.
    ///
    /// # Errors
    /// It has another partition entry, or `others` are not its fellow owners in this data center.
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
            let what = "a write can be relayed only to owners in the same data center";
            return Err(Refusal::Malformed(what.to_string()));
        }
        Ok(Rc::new(Plan { generation, ..plan }))
    }

    /// Passes on a write that was applied here. Returns the response of each owner that responded in time.
    pub async fn relay(
        &self,
        plan: &Rc<Plan>,
        delta: &Delta,
        applied: Applied<Stored>,
        (others, soon): (&[NodeId], bool),
        deadline: Instant,
    ) -> Vec<(NodeId, Told)> {
        let (me, inbox, mut outranked) = (plan.view.me, Inbox::new(deadline), applied.out);
        self.commit(me, delta.durability, applied.durable, inbox.responder());
        for node in others {
            self.replicate(plan, *node, delta, Purpose::Write, inbox.responder());
        }
        let (mut reports, mut until) =
            (Vec::with_capacity(others.len() + 1), Instant::now() + WAIT_MAX);
        while reports.len() <= others.len() {
            let mut next = inbox.try_next();
            if next.is_none() {
                if !reports.is_empty() && has_majority(plan, me, &reports) {
                    if soon {
                        break;
                    }
                    until = until.min(Instant::now() + GRACE);
                    self.batcher.submit(
                        inbox.responder(),
                        |_, _| true,
                        Grace::default,
                        |grace, one| grace.0.push(one),
                    );
                }
                next = inbox.next(until).await;
            }
            let Some((node, Response::Done(stored))) = next else { break };
            reports.push((
                node,
                stored.map(|above| if node == me { outranked.take() } else { above }).into(),
            ));
        }
        reports
    }
}

/// One timer for all relayed writes that reached a majority together.
#[derive(Default)]
struct Grace(Vec<Responder<Stored>>);

impl Batch for Grace {
    fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::time::sleep(GRACE).await;
            self.0.iter().for_each(Responder::alert);
        })
    }
}
