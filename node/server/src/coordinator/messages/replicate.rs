//! Stores a change on one replica, local or remote, and leaves a hint if an owner misses it.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use kvasir_core::version::Outranked;
use kvasir_storage::{Ticket, WriteError};
use tokio::time::{Instant, timeout_at};

use super::catch_up::Outgoing;
use super::inbox::Responder;
use super::outbox::{Envelope, Message};
use crate::batcher::{Batch, run_now};
use crate::coordinator::request::Durability;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::latency::SLOW;
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::plan::Plan;
use crate::peer::{Operation, Refusal, Reply};
use crate::planted::is_anti_entropy_only;

/// A replica's acknowledgement: the siblings that outrank the write there, if any.
pub(crate) type StoreAck = Option<Outranked>;

/// Completes when a local write is as durable as requested.
pub(crate) type SyncTicket = Ticket<Result<(), WriteError>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WritePurpose {
    Write,
    Fallback,
    ReadRepair,
}

struct ReplicateMessage {
    delta: Outgoing,
    purpose: WritePurpose,
}

impl Message for ReplicateMessage {
    type Response = StoreAck;

    const IS_WRITE: bool = true;

    fn operation(&self, _: Duration) -> Operation {
        match self.purpose {
            WritePurpose::Fallback => Operation::WriteFallback(self.delta.wire.clone()),
            WritePurpose::Write | WritePurpose::ReadRepair => {
                Operation::Write(self.delta.wire.clone())
            }
        }
    }

    fn complete(
        sent: Envelope<Self>,
        worker: &Worker,
        node: NodeId,
        reply: Result<Reply, Refusal>,
    ) {
        if let Err(Refusal::UnknownBase { known }) = reply {
            return worker.resend((sent.message.delta.record.upgrade(), known), node, sent);
        }
        let stored = reply.and_then(Reply::into_write_result);
        if let (Err(reason), WritePurpose::Write) = (&stored, sent.message.purpose) {
            worker.store_hint(&sent.plan, node, reason);
        }
        sent.responder.respond(node, stored);
    }

    fn bytes(&self) -> usize {
        self.delta.wire.set.len()
    }

    fn can_batch_with(&self, other: &Self) -> bool {
        self.delta.wire.durability == other.delta.wire.durability
    }
}

impl Worker {
    /// Sends a change to a replica, which merges it.
    pub(crate) fn replicate(
        &self,
        plan: &Rc<Plan>,
        node: NodeId,
        delta: &Outgoing,
        purpose: WritePurpose,
        responder: Responder<StoreAck>,
    ) {
        let delta = match delta.record.upgrade().filter(|_| purpose == WritePurpose::Fallback) {
            // A fallback replica has no history.
            Some(record) => Outgoing::new(&record, delta.wire.durability),
            None => delta.clone(),
        };
        if node == plan.view.me {
            let durability = delta.wire.durability;
            let logged = self.clone().merge_local(plan.clone(), delta);
            return self.log_and_ack(node, durability, logged, responder);
        }
        if purpose != WritePurpose::ReadRepair
            && plan.is_remote(node)
            && plan.view.reachable(node).is_some()
        {
            Metrics::increment(&self.metrics.cross_dc_writes);
        }
        self.send(plan, node, ReplicateMessage { delta, purpose }, responder);
    }

    async fn merge_local(self, plan: Rc<Plan>, delta: Outgoing) -> Result<SyncTicket, Refusal> {
        let set = delta.decode()?;
        let _guard = self.enter_partition(&plan)?;
        Ok(self
            .replica
            .merge(&plan.key, set, plan.generation, delta.wire.durability)
            .await?
            .durable)
    }

    /// Stores a hint for an owner that missed a write. Only an owner can, because a hint holds no
    /// data and is delivered from this node's own record.
    pub(crate) fn store_hint(&self, plan: &Plan, node: NodeId, reason: &Refusal) {
        // A full disk is a deliberate refusal, but its owner must catch up once it has space.
        let missed = !reason.is_deliberate() || *reason == Refusal::DiskFull;
        if missed && plan.owns() && !is_anti_entropy_only() {
            self.hint_store.add_hint(node, &plan.key);
        } else if matches!(reason, Refusal::Overloaded { .. }) {
            self.hint_store.unhinted().record_missed(node);
        }
    }

    /// Acknowledges for this node once a write in its commit log is durable.
    pub(crate) fn ack_when_durable<T: Default + 'static>(
        &self,
        me: NodeId,
        durability: Durability,
        durable: SyncTicket,
        responder: Responder<T>,
    ) {
        self.batcher.submit(
            (durable, responder),
            |commit: &LocalCommit<T>, _| commit.durability == durability,
            || LocalCommit { me, durability, writes: Vec::with_capacity(16) },
            |commit, write| commit.writes.push(write),
        );
    }

    /// Like [`Self::ack_when_durable`], for a write that `logged` has yet to append to the log.
    pub(crate) fn log_and_ack<T: Default + 'static>(
        &self,
        me: NodeId,
        durability: Durability,
        logged: impl Future<Output = Result<SyncTicket, Refusal>> + 'static,
        responder: Responder<T>,
    ) {
        match run_now(logged) {
            Ok(Ok(durable)) => self.ack_when_durable(me, durability, durable, responder),
            Ok(Err(reason)) => responder.respond(me, Err(reason)),
            Err(pending) => responder.spawn(me, async { acknowledgement(pending.await?.await) }),
        }
    }
}

fn acknowledgement<T: Default>(synced: Result<(), WriteError>) -> Result<T, Refusal> {
    synced.map(|()| T::default()).map_err(|error| Refusal::Unknown(error.to_string()))
}

/// A batch of local writes that share one sync. Waiting for a write starts the sync, so the wait
/// begins only once all writes of the batch are in the log.
struct LocalCommit<T> {
    me: NodeId,
    durability: Durability,
    writes: Vec<(SyncTicket, Responder<T>)>,
}

impl<T: Default + 'static> Batch for LocalCommit<T> {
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
