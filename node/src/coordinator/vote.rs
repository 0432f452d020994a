//! The two phases of Paxos as messages to the owners of a key, counted by a strict majority of all its slots.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Level, Tally};
use kvasir_core::version::Ballot;
use tokio::time::Instant;

use super::inbox::{Inbox, Responder, Response};
use super::outbox::{Envelope, Message};
use super::placement::Nodes;
use super::plan::{Options, Plan};
use super::quorum::{Event, Quorum, Stop};
use super::request::Durability;
use super::worker::Worker;
use crate::peer::{Operation, Refusal, Reply};

/// After this long an accept goes to all owners.
const ASK_ALL: Duration = Duration::from_millis(20);

#[derive(Clone)]
enum Vote {
    Prepare(Ballot),
    /// An encoded open proposal.
    Accept(Bytes),
}

/// Why a phase got no majority.
pub(super) enum Lost {
    /// An owner has promised a higher ballot.
    Preempted,
    Stopped(Stop),
}

impl<E: Into<Stop>> From<E> for Lost {
    fn from(stop: E) -> Self {
        Self::Stopped(stop.into())
    }
}

/// The owners that have voted in a phase.
pub(super) struct Votes {
    /// After a prepare, their encoded sets.
    pub sets: Vec<Bytes>,
    tally: Tally,
    inbox: Inbox<Bytes>,
}

/// Has a majority promise the ballot. All owners are asked, since a round that changes nothing ends here if all agree.
pub(super) async fn prepare(
    worker: &Worker,
    plan: &Rc<Plan>,
    ballot: Ballot,
    deadline: Instant,
) -> Result<Votes, Lost> {
    let (tally, vote) = (plan.read_tally(Level::Quorum)?, Vote::Prepare(ballot));
    let quorum = Quorum::broadcast(&worker.views, plan, tally, &options(deadline), Instant::now());
    let inbox = Inbox::new(deadline);
    plan.readers().for_each(|owner| vote.send(worker, plan, owner.node, &inbox));
    collect(worker, plan, (&vote, quorum), inbox).await
}

/// Has a majority accept an encoded open proposal. Those who `promised` first are asked; the others need only the commit,
/// which saves them a write and a sync.
pub(super) async fn accept(
    worker: &Worker,
    plan: &Rc<Plan>,
    (proposal, promised): (Bytes, &Votes),
    deadline: Instant,
) -> Result<(), Lost> {
    let mut owners = Nodes::from_iter(plan.owners.iter().map(|owner| owner.node));
    owners.sort_by_key(|node| !promised.tally.has_acked(*node));
    let (tally, candidates) =
        (plan.write_tally(Level::Quorum)?, (owners, Instant::now() + ASK_ALL));
    let quorum = Quorum::select(&worker.views, plan, tally, &options(deadline), candidates);
    let inbox = Inbox::new(deadline);
    inbox.responder().alert();
    collect(worker, plan, (&Vote::Accept(proposal), quorum), inbox).await.map(drop)
}

fn options(deadline: Instant) -> Options {
    Options {
        level: Level::Quorum,
        sloppy: false,
        durability: Durability::Group,
        deadline,
        keeps_record: false,
    }
}

async fn collect(
    worker: &Worker,
    plan: &Rc<Plan>,
    (vote, mut quorum): (&Vote, Quorum<'_>),
    inbox: Inbox<Bytes>,
) -> Result<Votes, Lost> {
    let mut sets = Vec::new();
    while !quorum.is_reached() {
        match quorum.next(&inbox).await? {
            Event::Response(node, set) => {
                quorum.tally.ack(node)?;
                sets.push(set);
            }
            Event::Ask(node) => vote.send(worker, plan, node, &inbox),
            _ => {}
        }
        // The others may suffice, but one of them may be silent.
        if quorum.failures.nodes.iter().any(|(_, why)| matches!(why, Refusal::Preempted { .. })) {
            return Err(Lost::Preempted);
        }
    }
    Ok(Votes { sets, tally: quorum.tally, inbox })
}

impl Votes {
    /// Waits for the promises of the other owners, for as long as a read would before it hedges.
    pub async fn wait_for_all(&mut self, worker: &Worker) {
        let outstanding = self.tally.outstanding();
        let delays = outstanding.iter().map(|node| worker.latencies.hedge_delay(*node));
        let until = Instant::now() + delays.max().unwrap_or_default();
        self.inbox.responder().alert();
        for _ in outstanding {
            match self.inbox.next(until).await {
                Some((_, Response::Done(Ok(set)))) => self.sets.push(set),
                _ => return,
            }
        }
    }
}

impl Vote {
    fn send(&self, worker: &Worker, plan: &Rc<Plan>, node: NodeId, inbox: &Inbox<Bytes>) {
        match node == plan.view.me {
            true => self.clone().cast_locally(worker, plan, inbox.responder()),
            false => worker.send(plan, node, self.clone(), inbox.responder()),
        }
    }

    fn cast_locally(self, worker: &Worker, plan: &Rc<Plan>, responder: Responder<Bytes>) {
        let (me, serial, plan) = (plan.view.me, worker.serial.clone(), plan.clone());
        let pass = worker.views.peek(|view| view.may_vote());
        let pass = match pass.and_then(|()| Ok(worker.enter(&plan)?)) {
            Ok(pass) => pass,
            Err(why) => return responder.respond(me, Err(why)),
        };
        match self {
            Self::Prepare(ballot) => responder.start(me, async move {
                let _pass = pass;
                serial.acceptor.prepare(&plan.key, ballot).await
            }),
            Self::Accept(proposal) => {
                let logged = async move {
                    let _pass = pass;
                    Ok(serial.acceptor.accept(&plan.key, &proposal, plan.generation).await?.durable)
                };
                worker.commit_when(me, Durability::Group, logged, responder);
            }
        }
    }
}

impl Message for Vote {
    type Response = Bytes;

    fn operation(&self, _: Duration) -> Operation {
        match self {
            Self::Prepare(ballot) => Operation::Prepare(*ballot),
            Self::Accept(proposal) => Operation::Accept(proposal.clone()),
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
        let set = reply.and_then(|reply| match (reply, sent.message) {
            (Reply::Set(set), Self::Prepare(_)) => Ok(set),
            (Reply::Applied, Self::Accept(_)) => Ok(Bytes::new()),
            (other, _) => Err(other.unexpected()),
        });
        sent.responder.respond(node, set);
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Prepare(_) => 0,
            Self::Accept(proposal) => proposal.len(),
        }
    }

    /// A prepare never waits for a sync.
    fn goes_with(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    fn record_latency(_: &Worker, _: NodeId, _: Duration) {}
}
