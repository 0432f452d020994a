//! Stores a change on one replica, local or remote, and leaves a hint if an owner misses it.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Outranked, SiblingSet};
use kvasir_storage::{Ticket, WriteError};
use tokio::time::{Instant, timeout_at};

use super::inbox::Responder;
use super::latency::SLOW;
use super::metrics::Metrics;
use super::outbox::{Envelope, Message};
use super::plan::Plan;
use super::request::Durability;
use super::worker::Worker;
use crate::batcher::{Batch, run_now};
use crate::peer::{Delta, Operation, Refusal, Reply};

/// A replica's acknowledgement: the siblings that outrank the write there, if any.
pub(super) type Stored = Option<Outranked>;

/// Completes when a local write is as durable as requested.
pub(super) type Durable = Ticket<Result<(), WriteError>>;

/// Why a replica is sent a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Write,
    Fallback,
    ReadRepair,
}

struct Replicate {
    delta: Delta,
    purpose: Purpose,
}

impl Message for Replicate {
    type Response = Stored;

    fn operation(&self, _: Duration) -> Operation {
        match self.purpose {
            Purpose::Fallback => Operation::WriteFallback(self.delta.clone()),
            Purpose::Write | Purpose::ReadRepair => Operation::Write(self.delta.clone()),
        }
    }

    fn complete(
        sent: Envelope<Self>,
        worker: &Worker,
        node: NodeId,
        reply: Result<Reply, Refusal>,
    ) {
        let stored = reply.and_then(Reply::stored);
        if let (Err(why), Purpose::Write) = (&stored, sent.message.purpose) {
            worker.hint(&sent.plan, node, why);
        }
        sent.responder.respond(node, stored);
    }

    fn bytes(&self) -> usize {
        self.delta.set.len()
    }

    fn goes_with(&self, other: &Self) -> bool {
        self.delta.durability == other.delta.durability
    }
}

impl Worker {
    /// Has a replica merge a change.
    pub(super) fn replicate(
        &self,
        plan: &Rc<Plan>,
        node: NodeId,
        delta: &Delta,
        purpose: Purpose,
        responder: Responder<Stored>,
    ) {
        let delta = delta.clone();
        if node == plan.view.me {
            let durability = delta.durability;
            let logged = self.clone().merge_local(plan.clone(), delta);
            return self.commit_when(node, durability, logged, responder);
        }
        if purpose != Purpose::ReadRepair
            && plan.is_remote(node)
            && plan.view.reachable(node).is_some()
        {
            Metrics::count(&self.metrics.crossings);
        }
        self.send(plan, node, Replicate { delta, purpose }, responder);
    }

    async fn merge_local(self, plan: Rc<Plan>, delta: Delta) -> Result<Durable, Refusal> {
        let set = SiblingSet::decode_shared(&delta.set)
            .map_err(|error| Refusal::Malformed(error.to_string()))?;
        let _pass = self.enter(&plan)?;
        Ok(self.replica.merge(&plan.key, set, plan.generation, delta.durability).await?.durable)
    }

    /// Stores a hint for an owner that missed a write. Only an owner does, because a hint refers to its own record.
    pub(super) fn hint(&self, plan: &Plan, node: NodeId, why: &Refusal) {
        // An owner with a full disk catches up once it has room.
        let missed = !why.is_considered() || *why == Refusal::DiskFull;
        if missed && plan.owns() && !self.planted.leaves_it_to_trees() {
            self.standins.hint(node, &plan.key);
        }
    }

    /// Acknowledges for this node once a write in its commit log is durable.
    pub(super) fn commit<T: Default + 'static>(
        &self,
        me: NodeId,
        durability: Durability,
        durable: Durable,
        responder: Responder<T>,
    ) {
        self.batcher.submit(
            (durable, responder),
            |commit: &Commit<T>, _| commit.durability == durability,
            || Commit { me, durability, writes: Vec::with_capacity(16) },
            |commit, write| commit.writes.push(write),
        );
    }

    /// The same for a write that `logged` has yet to put into the log.
    pub(super) fn commit_when<T: Default + 'static>(
        &self,
        me: NodeId,
        durability: Durability,
        logged: impl Future<Output = Result<Durable, Refusal>> + 'static,
        responder: Responder<T>,
    ) {
        match run_now(logged) {
            Ok(Ok(durable)) => self.commit(me, durability, durable, responder),
            Ok(Err(why)) => responder.respond(me, Err(why)),
            Err(rest) => responder.spawn(me, async { acknowledgement(rest.await?.await) }),
        }
    }
}

fn acknowledgement<T: Default>(synced: Result<(), WriteError>) -> Result<T, Refusal> {
    synced.map(|()| T::default()).map_err(|error| Refusal::Unknown(error.to_string()))
}

/// The local counterpart of a frame. Waiting for a write starts the sync, so it begins when all of them are in the log.
struct Commit<T> {
    me: NodeId,
    durability: Durability,
    writes: Vec<(Durable, Responder<T>)>,
}

impl<T: Default + 'static> Batch for Commit<T> {
    fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let deadlines = self.writes.iter().map(|(_, responder)| responder.deadline);
            let slow = deadlines.fold(Instant::now() + SLOW, Instant::min);
            let mut writes = self.writes.into_iter();
            let all = async {
                while let Some((durable, responder)) = writes.as_mut_slice().first_mut() {
                    responder.respond(self.me, acknowledgement(durable.await));
                    writes.next();
                }
            };
            if timeout_at(slow, all).await.is_err() {
                for (durable, responder) in writes {
                    responder.spawn(self.me, async { acknowledgement(durable.await) });
                }
            }
        })
    }
}
