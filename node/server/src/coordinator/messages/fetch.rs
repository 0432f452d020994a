//! Reads a key from one replica, local or remote.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::version::{Digest, SiblingSet};

use super::catch_up::record_request;
use super::inbox::{Responder, Response};
use super::outbox::{Envelope, Message};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::Plan;
use crate::peer::{DigestOffer, Operation, Refusal, Reply};
use crate::replica::{KeyState, LocalError, LocalRecord, ReplicaSet};

/// One replica's state of a key.
pub(crate) struct ReplicaVersion {
    /// `None` if the replica does not have the key.
    pub digest: Option<[u8; 16]>,
    /// None if only the digest was requested.
    pub set: Option<ReplicaSet>,
    /// The key's Merkle tree leaf. Set only for the local replica, and only if the leaf did not
    /// change during the lookup.
    leaf: Option<u64>,
}

impl ReplicaVersion {
    fn new(plan: &Plan, set: ReplicaSet) -> Self {
        let digest = match &set {
            ReplicaSet::Encoded(bytes) => plan.formed.digest(bytes),
            ReplicaSet::Decoded(state) => digest(plan, &state.set),
        };
        Self { digest, set: Some(set), leaf: None }
    }

    pub fn from_digest(digest: Option<[u8; 16]>) -> Self {
        Self { digest, set: None, leaf: None }
    }

    /// Returns the leaf and digest, which let a peer with the same leaf skip its lookup.
    pub fn offer(&self) -> Option<DigestOffer> {
        Some(DigestOffer { leaf: self.leaf?, digest: self.digest? })
    }
}

/// Returns the digest that a replica with this sibling set reports.
pub(crate) fn digest(plan: &Plan, set: &SiblingSet) -> Option<[u8; 16]> {
    if set.is_large() {
        plan.formed.digest(&set.digest().0)
    } else {
        plan.formed.digest(&set.encode())
    }
}

pub(crate) enum Fetch {
    Record(Option<Vec<Digest>>),
    /// A large collection is refused with `UnknownBase`.
    RecordIfSmall,
    /// See [`Operation::ReadUpTo`].
    RecordUpTo {
        max_bytes: u32,
        skips_large: bool,
    },
    Digest(Option<DigestOffer>),
    Fallback,
}

impl Message for Fetch {
    type Response = ReplicaVersion;

    fn operation(&self, _: Duration) -> Operation {
        match self {
            Self::Record(known) => record_request(None, known.clone()),
            Self::RecordIfSmall => Operation::ReadChanges(Vec::new()),
            &Self::RecordUpTo { max_bytes, skips_large } => {
                Operation::ReadUpTo { max_bytes, skips_large }
            }
            Self::Digest(offer) => Operation::ReadDigest(*offer),
            Self::Fallback => Operation::ReadFallback,
        }
    }

    fn complete(
        sent: Envelope<Self>,
        worker: &Worker,
        node: NodeId,
        reply: Result<Reply, Refusal>,
    ) {
        let Envelope { plan, message, responder } = sent;
        match (reply, message) {
            (Ok(Reply::Digest(digest)), Self::Digest(_)) => {
                responder.respond(node, Ok(ReplicaVersion::from_digest(digest)))
            }
            (Err(refusal), Self::RecordIfSmall | Self::RecordUpTo { .. }) => {
                responder.respond(node, Err(refusal))
            }
            (reply, _) => {
                worker.receive_record((plan, node, None), reply, responder, ReplicaVersion::new)
            }
        }
    }

    fn on_send(worker: &Worker, node: NodeId, _: Duration) -> Option<Duration> {
        worker.latencies.hedges.borrow_mut().earn();
        Some(worker.latencies.hedge_delay(node))
    }

    /// Spends the hedge budget per frame, since hedging only some keys of a pipeline gains nothing.
    fn on_overdue<'a>(
        waiting: impl Iterator<Item = &'a mut Envelope<Self>>,
        worker: &Worker,
        node: NodeId,
    ) {
        let mut waiting = waiting.filter(|sent| sent.responder.is_awaited()).peekable();
        let allowed = waiting.peek().is_some() && worker.latencies.hedges.borrow_mut().try_spend();
        let counter =
            if allowed { &worker.metrics.hedged } else { &worker.metrics.hedges_withheld };
        for sent in waiting {
            counter.fetch_add(1, Relaxed);
            if allowed {
                sent.responder.send(node, Response::Hedge);
            }
        }
    }

    fn record_latency(worker: &Worker, node: NodeId, elapsed: Duration) {
        worker.latencies.record_read(node, elapsed);
    }
}

impl Worker {
    /// Reads the local replica. If that needs the disk, the result goes to the responder instead,
    /// and a record above `max_bytes` is refused with `TooLarge`.
    pub(crate) fn fetch_local(
        &self,
        plan: &Rc<Plan>,
        max_bytes: usize,
        responder: impl FnOnce() -> Responder<ReplicaVersion>,
    ) -> Option<Result<ReplicaVersion, Refusal>> {
        let leaf = self.replica.tree_leaf(&plan.key);
        if let Some(found) = self.replica.lookup_cached(&plan.key) {
            return Some(self.local_version(plan, leaf, found));
        }
        let (worker, plan) = (self.clone(), plan.clone());
        responder().spawn(plan.view.me, async move {
            worker.local_version(
                &plan,
                leaf,
                worker.replica.lookup_up_to(&plan.key, max_bytes).await,
            )
        });
        None
    }

    /// `leaf` is the key's Merkle tree leaf from before the lookup.
    fn local_version(
        &self,
        plan: &Plan,
        leaf: Option<u64>,
        found: Result<LocalRecord, LocalError>,
    ) -> Result<ReplicaVersion, Refusal> {
        self.check_entry(plan)?;
        let record = found?;
        let digest = plan.formed.digest(record.compared_bytes().map_err(LocalError::from)?);
        let leaf = leaf.filter(|_| digest.is_some() && self.replica.tree_leaf(&plan.key) == leaf);
        Ok(ReplicaVersion { digest, set: Some(record.into_set().map_err(LocalError::from)?), leaf })
    }

    /// Reads a fallback replica, which may be on this node.
    pub(crate) fn fetch_fallback(
        &self,
        plan: &Rc<Plan>,
        node: NodeId,
        responder: Responder<ReplicaVersion>,
    ) {
        if node != plan.view.me {
            return self.send(plan, node, Fetch::Fallback, responder);
        }
        let (hint_store, plan) = (self.hint_store.clone(), plan.clone());
        responder.spawn(node, async move {
            let set = KeyState::from(hint_store.read(&plan.key).await?);
            Ok(ReplicaVersion::new(&plan, set.into()))
        });
    }
}
