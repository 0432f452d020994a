//! Reads a key from one replica, local or remote.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_storage::ReadError;

use super::inbox::{Responder, Response};
use super::outbox::{Envelope, Message};
use super::plan::Plan;
use super::worker::Worker;
use crate::peer::{Offer, Operation, Refusal, Reply};

/// What a replica holds under a key.
pub(super) struct Version {
    /// None if it holds nothing.
    pub digest: Option<[u8; 16]>,
    /// The encoded sibling set; none if only the digest was requested.
    pub set: Option<Bytes>,
    /// Of the local replica: the Merkle tree leaf, if it did not change during the lookup.
    leaf: Option<u64>,
}

impl Version {
    fn of(plan: &Plan, set: Bytes) -> Self {
        Self { digest: plan.formed.digest(&set), set: Some(set), leaf: None }
    }

    /// What saves a peer with the same leaf its lookup.
    pub fn offer(&self) -> Option<Offer> {
        Some(Offer { leaf: self.leaf?, digest: self.digest? })
    }
}

/// What a peer is asked for.
pub(super) enum Fetch {
    Record,
    Digest(Option<Offer>),
    Fallback,
}

impl Message for Fetch {
    type Response = Version;

    fn operation(&self, _: Duration) -> Operation {
        match self {
            Self::Record => Operation::Read,
            Self::Digest(offer) => Operation::ReadDigest(*offer),
            Self::Fallback => Operation::ReadFallback,
        }
    }

    fn complete(sent: Envelope<Self>, _: &Worker, node: NodeId, reply: Result<Reply, Refusal>) {
        let version = reply.and_then(|reply| match (reply, sent.message) {
            (Reply::Set(set), _) => Ok(Version::of(&sent.plan, set)),
            (Reply::Digest(digest), Self::Digest(_)) => {
                Ok(Version { digest, set: None, leaf: None })
            }
            (other, _) => Err(other.unexpected()),
        });
        sent.responder.respond(node, version);
    }

    fn on_send(worker: &Worker, node: NodeId, _: Duration) -> Option<Duration> {
        worker.latencies.hedges.borrow_mut().earn();
        Some(worker.latencies.hedge_delay(node))
    }

    /// The budget counts frames: hedging only some keys of a pipeline would not make it faster.
    fn on_overdue<'a>(
        waiting: impl Iterator<Item = &'a mut Envelope<Self>>,
        worker: &Worker,
        node: NodeId,
    ) {
        let mut waiting = waiting.filter(|sent| sent.responder.is_awaited()).peekable();
        let allowed = waiting.peek().is_some() && worker.latencies.hedges.borrow_mut().spend();
        let counter =
            if allowed { &worker.metrics.hedged } else { &worker.metrics.hedges_withheld };
        for sent in waiting {
            counter.fetch_add(1, Relaxed);
            if allowed {
                sent.responder.send(node, Response::Hedge);
            }
        }
    }

    fn record_latency(worker: &Worker, node: NodeId, took: Duration) {
        worker.latencies.record_read(node, took);
    }
}

impl Worker {
    /// Reads the local replica. If that needs the disk, the result goes to the responder instead.
    pub(super) fn fetch_local(
        &self,
        plan: &Rc<Plan>,
        responder: impl FnOnce() -> Responder<Version>,
    ) -> Option<Result<Version, Refusal>> {
        let leaf = self.replica.tree_leaf(&plan.key);
        let ticket = match self.replica.store().get(&plan.key).try_take() {
            Ok(found) => return Some(self.local_version(plan, leaf, found)),
            Err(ticket) => ticket,
        };
        let (worker, plan) = (self.clone(), plan.clone());
        responder()
            .spawn(plan.view.me, async move { worker.local_version(&plan, leaf, ticket.await) });
        None
    }

    /// `leaf` is from before the lookup.
    fn local_version(
        &self,
        plan: &Plan,
        leaf: Option<u64>,
        found: Result<Option<Bytes>, ReadError>,
    ) -> Result<Version, Refusal> {
        self.check(plan)?;
        let version = Version::of(plan, self.replica.encoded_set(&plan.key, found)?);
        let leaf =
            leaf.filter(|_| version.digest.is_some() && self.replica.tree_leaf(&plan.key) == leaf);
        Ok(Version { leaf, ..version })
    }

    /// Reads a fallback replica, which may be on this node.
    pub(super) fn fetch_fallback(
        &self,
        plan: &Rc<Plan>,
        node: NodeId,
        responder: Responder<Version>,
    ) {
        if node != plan.view.me {
            return self.send(plan, node, Fetch::Fallback, responder);
        }
        let (standins, plan) = (self.standins.clone(), plan.clone());
        responder.spawn(node, async move {
            Ok(Version::of(&plan, standins.read(&plan.key).await?.encode().into()))
        });
    }
}
