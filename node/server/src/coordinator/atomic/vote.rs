//! The prepare and accept phases of Paxos, as messages to the owners of a key. Each needs a
//! majority of the key's N replicas, and fallback replicas do not count.

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, QuorumTally};
use kvasir_core::version::{Ballot, Digest};
use tokio::time::Instant;

use crate::coordinator::messages::catch_up::{Outgoing, record_request};
use crate::coordinator::messages::inbox::{Inbox, Responder, Response};
use crate::coordinator::messages::outbox::{Envelope, Message};
use crate::coordinator::quorum::{Event, Quorum, Stop};
use crate::coordinator::request::Durability;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::memory::Reservation;
use crate::coordinator::worker::placement::Nodes;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::diagnosis::waits::{self, Cause};
use crate::peer::{Operation, Refusal, Reply};
use crate::replica::{LocalError, ReplicaSet};

/// A vote that goes to a majority first goes to all owners after this delay.
const HEDGE_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone)]
enum Vote {
    Prepare(Ballot, Option<Vec<Digest>>),
    Accept(Outgoing),
}

/// Why a phase got no majority.
pub(crate) enum PhaseFailure {
    /// An owner has promised a higher ballot.
    Preempted,
    /// A promised record takes this many bytes, which must be reserved first.
    NeedsMemory(usize),
    Stopped(Stop),
}

impl<E: Into<Stop>> From<E> for PhaseFailure {
    fn from(stop: E) -> Self {
        Self::Stopped(stop.into())
    }
}

/// The owners that have voted in a phase.
pub(crate) struct Votes {
    /// After a prepare, the sibling set of each owner that promised.
    pub sets: Vec<ReplicaSet>,
    tally: QuorumTally,
    inbox: Inbox<ReplicaSet>,
}

/// Collects promises for the ballot from a majority. The prepare goes to all owners, because a
/// round that changes nothing can skip the accept phase if all of them hold the same state.
pub(crate) async fn prepare(
    worker: &Worker,
    plan: &Rc<Plan>,
    (ballot, memory): (Ballot, &mut Reservation<'_>),
    deadline: Instant,
) -> Result<Votes, PhaseFailure> {
    let (tally, vote) =
        (plan.read_tally(ConsistencyLevel::Quorum)?, Vote::prepare(worker, plan, ballot));
    let quorum = Quorum::broadcast(&worker.views, plan, tally, &options(deadline), Instant::now());
    let inbox = Inbox::new(deadline);
    plan.readers().for_each(|owner| vote.send(worker, plan, owner.node, &inbox));
    collect(worker, plan, (&vote, quorum), inbox, Some(memory)).await
}

/// A prepare phase that began before the lease was granted (`early_read`).
pub(crate) struct EarlyPrepare {
    pub ballot: Ballot,
    /// The time before any owner was read.
    pub now_us: u64,
    grantor: NodeId,
    /// The grantor's reply, once it has promised.
    promise: Option<Result<Reply, Refusal>>,
    /// The promise of the owner that is neither the grantor nor this node. It may be from before
    /// the grant, so it counts only for a round that changes nothing, which needs no lease.
    third: Inbox<ReplicaSet>,
}

impl EarlyPrepare {
    pub fn start(worker: &Worker, plan: &Rc<Plan>, grantor: NodeId, deadline: Instant) -> Self {
        let ballot = worker.serial.acceptor.next_ballot(plan.route.version);
        let (now_us, third) = (plan.now_us(&worker.replica), Inbox::new(deadline));
        for owner in plan.readers().filter(|owner| ![grantor, plan.view.me].contains(&owner.node)) {
            Vote::prepare(worker, plan, ballot).send(worker, plan, owner.node, &third);
        }
        Self { ballot, now_us, grantor, promise: None, third }
    }

    pub fn with_promise(self, reply: Result<Reply, Refusal>) -> Self {
        Self { promise: Some(reply), ..self }
    }

    /// Adds this node's promise. Asks the third owner again only if that fails or is slow.
    pub async fn finish(
        self,
        worker: &Worker,
        plan: &Rc<Plan>,
        memory: &mut Reservation<'_>,
        deadline: Instant,
    ) -> Result<Votes, PhaseFailure> {
        let mut owners = Nodes::from_iter(plan.readers().map(|owner| owner.node));
        owners.sort_by_key(|node| (*node != self.grantor, *node != plan.view.me));
        let (tally, inbox) = (plan.read_tally(ConsistencyLevel::Quorum)?, Inbox::new(deadline));
        let candidates = (owners, Instant::now() + HEDGE_DELAY);
        let mut quorum = Quorum::select(&worker.views, plan, tally, &options(deadline), candidates);
        if let Some(reply) = self.promise {
            quorum.skip(1);
            let request = (plan.clone(), self.grantor, Some(self.ballot));
            worker.receive_record(request, reply, inbox.responder(), |_, set| set);
        }
        let votes = collect(
            worker,
            plan,
            (&Vote::prepare(worker, plan, self.ballot), quorum),
            inbox,
            Some(memory),
        )
        .await?;
        Ok(Votes { inbox: self.third, ..votes })
    }
}

/// Gets a majority to accept an encoded proposal, preferring the owners that promised. The
/// remaining owners need only the commit, which saves them a write and a sync.
pub(crate) async fn accept(
    worker: &Worker,
    plan: &Rc<Plan>,
    (proposal, promised): (Outgoing, &Votes),
    deadline: Instant,
) -> Result<(), PhaseFailure> {
    let mut owners = Nodes::from_iter(plan.owners.iter().map(|owner| owner.node));
    owners.sort_by_key(|node| !promised.tally.has_acked(*node));
    let (tally, candidates) =
        (plan.write_tally(ConsistencyLevel::Quorum)?, (owners, Instant::now() + HEDGE_DELAY));
    let quorum = Quorum::select(&worker.views, plan, tally, &options(deadline), candidates);
    let inbox = Inbox::new(deadline);
    inbox.responder().alert();
    collect(worker, plan, (&Vote::Accept(proposal), quorum), inbox, None).await.map(drop)
}

fn options(deadline: Instant) -> QuorumOptions {
    QuorumOptions {
        level: ConsistencyLevel::Quorum,
        sloppy: false,
        durability: Durability::Group,
        deadline,
    }
}

async fn collect(
    worker: &Worker,
    plan: &Rc<Plan>,
    (vote, mut quorum): (&Vote, Quorum<'_>),
    inbox: Inbox<ReplicaSet>,
    mut memory: Option<&mut Reservation<'_>>,
) -> Result<Votes, PhaseFailure> {
    let mut sets = Vec::new();
    while !quorum.is_reached() {
        match quorum.next(&inbox).await? {
            Event::Response(node, set) => {
                if let (Some(memory), ReplicaSet::Encoded(record)) = (&mut memory, &set)
                    && !memory.try_grow(record.len())
                {
                    return Err(PhaseFailure::NeedsMemory(record.len()));
                }
                quorum.tally.ack(node)?;
                sets.push(set);
            }
            Event::Request(node) => vote.send(worker, plan, node, &inbox),
            _ => {}
        }
        // Give up at the first preemption. The remaining owners could still form a majority, but
        // waiting for an unresponsive one could take until the deadline.
        if quorum
            .failures
            .nodes
            .iter()
            .any(|(_, reason)| matches!(reason, Refusal::Preempted { .. }))
        {
            return Err(PhaseFailure::Preempted);
        }
    }
    Ok(Votes { sets, tally: quorum.tally, inbox })
}

impl Votes {
    /// Waits for the promises of the other owners, for as long as a read would before it hedges.
    pub async fn wait_for_all(&mut self, worker: &Worker) {
        let outstanding = self.tally.outstanding();
        let (latencies, now) = (&worker.latencies, Instant::now());
        let due = |node| latencies.silent.since(node).unwrap_or(now) + latencies.hedge_delay(node);
        let until = outstanding.iter().copied().map(due).max().unwrap_or(now);
        self.inbox.responder().alert();
        for next in &outstanding {
            let response = self.inbox.next(until).await;
            let awaited = response.as_ref().map_or(*next, |(node, _)| *node);
            waits::record(Cause::replica(awaited, worker.views.peek(|view| view.me)), now);
            match response {
                Some((node, Response::Done(Ok(set)))) if outstanding.contains(&node) => {
                    self.sets.push(set)
                }
                _ => return,
            }
        }
    }
}

impl Vote {
    fn prepare(worker: &Worker, plan: &Plan, ballot: Ballot) -> Self {
        let mirrored = || worker.replica.offer_mirror(&plan.key);
        Self::Prepare(ballot, worker.known_versions(plan).or_else(mirrored))
    }

    fn send(&self, worker: &Worker, plan: &Rc<Plan>, node: NodeId, inbox: &Inbox<ReplicaSet>) {
        match node == plan.view.me {
            true => self.clone().cast_locally(worker, plan, inbox.responder()),
            false => worker.send(plan, node, self.clone(), inbox.responder()),
        }
    }

    fn cast_locally(self, worker: &Worker, plan: &Rc<Plan>, responder: Responder<ReplicaSet>) {
        let (me, serial, plan) = (plan.view.me, worker.serial.clone(), plan.clone());
        let guard = worker.views.peek(|view| view.check_can_vote());
        let guard = match guard.and_then(|()| Ok(worker.enter_partition(&plan)?)) {
            Ok(guard) => guard,
            Err(reason) => return responder.respond(me, Err(reason)),
        };
        match self {
            Self::Prepare(ballot, _) => responder.start(me, async move {
                let _guard = guard;
                let record = serial.acceptor.prepare(&plan.key, ballot).await?;
                Ok(record.into_set().map_err(LocalError::from)?)
            }),
            Self::Accept(proposal) => {
                let logged = async move {
                    let _guard = guard;
                    Ok(serial
                        .acceptor
                        .accept(&plan.key, proposal.decode()?, plan.generation)
                        .await?
                        .durable)
                };
                worker.log_and_ack(me, Durability::Group, logged, responder);
            }
        }
    }
}

impl Message for Vote {
    type Response = ReplicaSet;

    fn operation(&self, _: Duration) -> Operation {
        match self {
            Self::Prepare(ballot, known) => record_request(Some(*ballot), known.clone()),
            Self::Accept(proposal) => Operation::Accept(proposal.wire.set.clone()),
        }
    }

    fn complete(
        sent: Envelope<Self>,
        worker: &Worker,
        node: NodeId,
        reply: Result<Reply, Refusal>,
    ) {
        if let Err(Refusal::Preempted { round }) = reply {
            worker.serial.acceptor.observe(round);
        }
        match (&sent.message, reply) {
            (Self::Prepare(ballot, _), reply) => worker.receive_record(
                (sent.plan, node, Some(*ballot)),
                reply,
                sent.responder,
                |_, set| set,
            ),
            // No other record can replace a proposal.
            (Self::Accept(proposal), Err(Refusal::UnknownBase { known }))
                if proposal.record.strong_count() > 0 =>
            {
                worker.resend((proposal.record.upgrade(), known), node, sent)
            }
            (_, Ok(Reply::Applied)) => sent.responder.respond(node, Ok(ReplicaSet::default())),
            (_, other) => {
                sent.responder.respond(node, other.and_then(|reply| Err(reply.unexpected())))
            }
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Prepare(..) => 0,
            Self::Accept(proposal) => proposal.wire.set.len(),
        }
    }

    /// Prepares and accepts use separate frames, so that no prepare waits for an accept's disk
    /// sync.
    fn can_batch_with(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    fn record_latency(_: &Worker, _: NodeId, _: Duration) {}
}
