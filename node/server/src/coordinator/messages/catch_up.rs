//! Carries large collections as their changes (`replica/transfer.rs`).
//!
//! If a peer lacks the version on which a message builds, the message is repeated from here. Reads,
//! writes and Paxos see none of that: they send and get whole records.

use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Ballot, Digest, SiblingSet};
use tokio::time::{Instant, timeout_at};

use super::inbox::{Inbox, Responder, Response};
use super::outbox::{Envelope, Message};
use crate::coordinator::request::Durability;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::Plan;
use crate::peer::{Delta, Operation, Refusal, Reply};
use crate::replica::{KeyState, ReplicaSet, transfer};

/// A delta or a whole record to send.
#[derive(Clone)]
pub(crate) struct Outgoing {
    pub wire: Delta,
    /// The record that a catch-up stands for, while its operation runs. A message to a frozen peer
    /// outlives that by seconds, and must not keep the record in memory.
    pub record: Weak<SiblingSet>,
}

impl From<Delta> for Outgoing {
    fn from(wire: Delta) -> Self {
        Self { wire, record: Weak::new() }
    }
}

impl Outgoing {
    pub fn new(set: &SiblingSet, durability: Durability) -> Self {
        Delta { set: set.encode().into(), durability }.into()
    }

    /// For peers that probably have the version `base`.
    pub fn from_base(base: &SiblingSet, record: &Rc<SiblingSet>, durability: Durability) -> Self {
        Self {
            wire: Delta { set: transfer::encode_from(base, record), durability },
            record: Rc::downgrade(record),
        }
    }

    /// Returns the sibling set, for this node's own replica.
    pub fn decode(&self) -> Result<SiblingSet, Refusal> {
        match self.record.upgrade() {
            Some(record) => Ok(SiblingSet::clone(&record)),
            None => SiblingSet::decode_shared(&self.wire.set).map_err(transfer::malformed),
        }
    }
}

/// Asks for a peer's record, by a read or with a ballot by a prepare. The peer sends the changes
/// since one of the `known` versions, or without those the whole record.
pub(crate) fn record_request(ballot: Option<Ballot>, known: Option<Vec<Digest>>) -> Operation {
    match (ballot, known) {
        (None, None) => Operation::Read,
        (None, Some(known)) => Operation::ReadChanges(known),
        (Some(ballot), None) => Operation::Prepare(ballot),
        (Some(ballot), Some(known)) => Operation::PrepareChanges { ballot, known, requester: None },
    }
}

/// A repeated operation, with the size of its record.
struct Repetition(Operation, usize);

impl Message for Repetition {
    type Response = Reply;

    fn operation(&self, _: Duration) -> Operation {
        self.0.clone()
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
        sent.responder.respond(node, reply);
    }

    fn bytes(&self) -> usize {
        self.1
    }

    fn record_latency(_: &Worker, _: NodeId, _: Duration) {}
}

fn timed_out() -> Refusal {
    Refusal::Unknown("no response before the deadline".to_string())
}

impl Worker {
    /// Returns the versions for a [`record_request`].
    pub(crate) fn known_versions(&self, plan: &Plan) -> Option<Vec<Digest>> {
        (plan.may_be_large() && plan.owns()).then(|| self.replica.offer(&plan.key))
    }

    async fn repeat(
        &self,
        plan: &Rc<Plan>,
        node: NodeId,
        message: Repetition,
        deadline: Instant,
    ) -> Result<Reply, Refusal> {
        let inbox = Inbox::new(deadline);
        self.send(plan, node, message, inbox.responder());
        let Some((_, Response::Done(reply))) = inbox.next(deadline).await else {
            return Err(timed_out());
        };
        reply
    }

    /// Sends a refused record again, and completes its message with the final reply.
    ///
    /// Without the `record`, the local one is sent instead. A relay has merged the former into it,
    /// and any other operation has ended and counts no more replies.
    pub(crate) fn resend<M: Message>(
        &self,
        (record, known): (Option<Rc<SiblingSet>>, Vec<Digest>),
        node: NodeId,
        sent: Envelope<M>,
    ) {
        let worker = self.clone();
        sent.responder.alert();
        tokio::task::spawn_local(async move {
            let (plan, deadline) = (&sent.plan, sent.responder.deadline);
            let send = async |record: Bytes| {
                let (operation, bytes) = (sent.message.operation(Duration::ZERO), record.len());
                worker
                    .repeat(plan, node, Repetition(operation.with_record(record), bytes), deadline)
                    .await
            };
            let resend = async {
                let state = match record {
                    Some(record) => Rc::unwrap_or_clone(record).into(),
                    None => worker.own_record(plan).await?,
                };
                worker.replica.resend((&plan.key, node), (&state.set, &known), send).await
            };
            let reply = match timeout_at(deadline, resend).await {
                Err(_) | Ok(Err(Refusal::UnknownBase { .. })) => Err(timed_out()),
                Ok(reply) => reply,
            };
            M::complete(sent, &worker, node, reply);
        });
    }

    async fn own_record(&self, plan: &Plan) -> Result<KeyState, Refusal> {
        plan.owner(plan.view.me).ok_or(Refusal::NotOwner { epoch: plan.view.epoch() })?;
        let record = self.replica.lookup(&plan.key).await?;
        self.check_entry(plan)?;
        record.into_state().map_err(transfer::malformed)
    }

    /// Responds with the record that the reply to a [`record_request`] holds or leads to.
    #[inline]
    pub(crate) fn receive_record<T: 'static>(
        &self,
        (plan, node, ballot): (Rc<Plan>, NodeId, Option<Ballot>),
        reply: Result<Reply, Refusal>,
        responder: Responder<T>,
        convert: fn(&Plan, ReplicaSet) -> T,
    ) {
        match reply.and_then(into_message) {
            Ok(set) if !transfer::is_large(&set) => {
                responder.respond(node, Ok(convert(&plan, ReplicaSet::Encoded(set))))
            }
            message @ (Ok(_) | Err(Refusal::UnknownBase { .. })) if responder.is_awaited() => {
                let (worker, deadline) = (self.clone(), responder.deadline);
                responder.start(node, async move {
                    let set = match async { worker.replica.receive(&plan.key, message?).await }
                        .await
                    {
                        Err(Refusal::UnknownBase { known }) => {
                            Box::pin(worker.request_again((&plan, node, ballot), &known, deadline))
                                .await
                        }
                        received => received,
                    };
                    Ok(convert(&plan, KeyState::from(set?).into()))
                });
            }
            Ok(_) => {}
            Err(refusal) => responder.respond(node, Err(refusal)),
        }
    }

    async fn request_again(
        &self,
        (plan, node, ballot): (&Rc<Plan>, NodeId, Option<Ballot>),
        known: &[Digest],
        deadline: Instant,
    ) -> Result<SiblingSet, Refusal> {
        let own = self.own_record(plan).await.unwrap_or_default();
        let base = self.replica.version(&plan.key, own.cached.as_ref(), known);
        let attempt = async |base: Option<SiblingSet>| {
            let request = record_request(ballot, base.as_ref().map(|base| vec![base.digest()]));
            let reply = self.repeat(plan, node, Repetition(request, 0), deadline).await?;
            Ok(((), self.replica.receive_from(&plan.key, base, into_message(reply)?).await?))
        };
        Ok(self.replica.with_common_base((&plan.key, node), base, attempt).await?.1)
    }
}

fn into_message(reply: Reply) -> Result<Bytes, Refusal> {
    match reply {
        Reply::Set(message) => Ok(message),
        other => Err(other.unexpected()),
    }
}
