//! The owners of a partition as its leader sees them: who they are, and how it asks and repairs them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{
    Batch, PROTOCOL, ReclaimRequest, ReclaimResponse, Report, SpentRows, Term,
};
use kvasir_core::ring::{Durability, Partition, SlotState};
use kvasir_core::version::SiblingSet;
use kvasir_storage::TableKey;
use tokio::time::Instant;

use crate::peer::{Peers, Reply, Request, Route};
use crate::replica::{Formed, Holder, Replica, View};

/// Longest wait for one response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Keys of one page whose replicas are made equal; the others have their turn in a later round.
const REPAIRS_MAX: usize = 256;
const REPAIRS_AT_ONCE: usize = 16;

/// The partitions whose first owner that is up is this node, in order; none unless it serves data.
pub(super) fn led(view: &View) -> Vec<Partition> {
    let Some(formed) = view.formed.as_ref().filter(|_| view.retired.is_none()) else {
        return Vec::new();
    };
    let leads = |partition: &Partition| {
        let mut owners = formed.ring.owners(*partition).iter().map(|owner| owner.node);
        owners.find(|owner| *owner == view.me || view.rank(*owner) < 2) == Some(view.me)
    };
    Partition::all(formed.ring.document().partition_bits).filter(leads).collect()
}

/// A partition of this node, under one view.
pub(super) struct LedPartition {
    pub view: Arc<View>,
    pub formed: Arc<Formed>,
    route: Route,
    pub owners: Vec<NodeId>,
}

impl LedPartition {
    /// None unless this node serves as an owner.
    pub fn of(view: Arc<View>, partition: Partition) -> Option<Self> {
        let formed = view.formed.clone().filter(|_| view.retired.is_none())?;
        let (version, entry_hash) = formed.ring.version(partition)?;
        let owners: Vec<NodeId> = formed.ring.owners(partition).iter().map(|o| o.node).collect();
        let route = Route { partition, version, entry_hash };
        owners.contains(&view.me).then_some(Self { view, formed, route, owners })
    }

    /// Whether a batch could be confirmed and erased: the partition is not moving, and no member is down or runs 0.7.
    pub fn is_settled(&self) -> bool {
        let document = self.formed.ring.document();
        let stable = document.entry(self.route.partition).is_some_and(|entry| {
            entry.slots.values().flatten().all(|slot| slot.state == SlotState::Stable)
        });
        stable
            && !self.view.is_upgrading
            && document.members.keys().all(|node| self.view.rank(*node) < 2)
    }

    /// Whether all owners are reachable, and are known to have reached a generation.
    pub fn has_reached(&self, generation: u64) -> bool {
        let mut others = self.owners.iter().filter(|owner| **owner != self.view.me);
        others.all(|owner| {
            self.view.reachable(*owner).is_some()
                && self.view.members[owner].report.generation >= generation
        })
    }

    /// The epoch that confirmations name. Clears change neither members nor owners, and so do not count.
    pub fn epoch(&self) -> u64 {
        self.formed.ring.document().base_epoch()
    }

    /// What each member of the document has reported.
    pub fn reports(&self) -> BTreeMap<NodeId, Option<Report>> {
        let members = self.formed.ring.document().members.keys();
        let alike = self.epoch()..=self.formed.ring.epoch();
        let rebased = |report: Report| match alike.contains(&report.document) {
            true => Report { document: *alike.start(), ..report },
            false => report,
        };
        members
            .map(|id| (*id, self.view.members.get(id).map(|member| rebased(member.report))))
            .collect()
    }

    pub fn partition(&self) -> Partition {
        self.route.partition
    }

    /// The ring hash of a key.
    pub fn hash(&self, rows: &SpentRows) -> u64 {
        self.formed.ring.locate(&rows.bucket, &rows.key).0
    }
}

/// The owners of any partition, this node included.
pub(super) struct Owners {
    pub replica: Arc<Replica>,
    pub holder: Arc<Holder>,
    pub peers: Rc<Peers>,
}

impl Owners {
    /// Sends each owner of a batch the request for its term. None unless all take part.
    pub async fn ask_all(
        &self,
        led: &LedPartition,
        batch: &Batch,
        request: impl Fn(Term) -> ReclaimRequest,
    ) -> Option<Vec<ReclaimResponse>> {
        let owners = batch.owners().iter();
        let responses = owners.map(|(owner, state)| self.ask(led, *owner, request(state.term)));
        join_all(responses).await.into_iter().collect()
    }

    /// Repairs the keys on which a page differed, as [`Batch::compare`] returns them.
    pub async fn repair(&self, led: &LedPartition, batch: &Batch, differing: &[(u64, usize)]) {
        for (index, owner) in batch.owners().keys().enumerate() {
            let listed = differing.iter().take(REPAIRS_MAX).filter(|(_, page)| *page == index);
            let hashes = Vec::from_iter(listed.map(|(hash, _)| *hash));
            if !hashes.is_empty()
                && let Some(ReclaimResponse::Keys(keys)) =
                    self.ask(led, *owner, ReclaimRequest::Keys { hashes }).await
            {
                self.equalize_all(led, keys).await;
            }
        }
    }

    /// Repairs the first of these keys, each of which comes with its bucket.
    pub async fn equalize_all(&self, led: &LedPartition, keys: Vec<(Bytes, Bytes)>) {
        let equalize = |(bucket, key)| self.equalize(led, bucket, key);
        stream::iter(keys).take(REPAIRS_MAX).for_each_concurrent(REPAIRS_AT_ONCE, equalize).await;
    }

    /// Brings all owners to the same set of a key. What fails is tried in a later round.
    async fn equalize(&self, led: &LedPartition, bucket: Bytes, name: Bytes) {
        let key = TableKey::new(led.formed.ring.locate(&bucket, &name).0, &bucket, &name);
        // The view was taken before anything is read here.
        let stamp = led.view.generation;
        let (mut merged, mut found) = (SiblingSet::new(), Vec::new());
        for owner in &led.owners {
            let set = match *owner == led.view.me {
                true => self.replica.read(&key).await.ok(),
                false => self.read_there(led, *owner, (&bucket, &name)).await,
            };
            let Some(set) = set else { return };
            merged.merge_in(&set);
            found.push((*owner, set));
        }
        if found.iter().any(|(_, set)| set.differs_by_freeing(&merged)) {
            merged.free_expired(self.replica.expiry_cutoff_ms());
        }
        for (owner, _) in found.into_iter().filter(|(_, set)| *set != merged) {
            if owner == led.view.me {
                let stored =
                    self.replica.merge(&key, merged.clone(), stamp, Durability::Group).await;
                drop(stored);
            } else {
                let request = Request::Apply {
                    bucket: bucket.clone(),
                    key: name.clone(),
                    delta: merged.encode().into(),
                    durability: Durability::Group,
                };
                self.call(led, owner, request).await;
            }
        }
    }

    async fn read_there(
        &self,
        led: &LedPartition,
        owner: NodeId,
        (bucket, key): (&Bytes, &Bytes),
    ) -> Option<SiblingSet> {
        let request = Request::Read { bucket: bucket.clone(), key: key.clone() };
        match self.call(led, owner, request).await? {
            (Reply::Set(bytes), stamp) if self.replica.generation().takes(stamp) => {
                SiblingSet::decode(&bytes).ok()
            }
            _ => None,
        }
    }

    /// None if the owner does not take part.
    pub async fn ask(
        &self,
        led: &LedPartition,
        owner: NodeId,
        request: ReclaimRequest,
    ) -> Option<ReclaimResponse> {
        let response = if owner == led.view.me {
            self.holder.respond(&led.view, led.partition(), request).await
        } else {
            let body = postcard::to_extend(&request, vec![PROTOCOL]).ok()?;
            match self.call(led, owner, Request::Reclaim(body.into())).await? {
                (Reply::Message(bytes), _) => postcard::from_bytes(&bytes).ok()?,
                (reply, _) => {
                    tracing::debug!(%owner, ?reply, "an owner did not respond to a reclaim request");
                    return None;
                }
            }
        };
        if let ReclaimResponse::Rejected(reason) = response {
            tracing::debug!(%owner, ?reason, "an owner rejected a reclaim request");
            return None;
        }
        Some(response)
    }

    async fn call(
        &self,
        led: &LedPartition,
        owner: NodeId,
        request: Request,
    ) -> Option<(Reply, u64)> {
        let address = led.view.reachable(owner)?;
        let head = (Some(led.route), led.view.generation);
        let deadline = Instant::now() + TIMEOUT;
        let answer =
            self.peers.call_stamped(owner, address, head, &request, deadline).await.ok()?;
        Some((answer.reply, answer.generation))
    }
}
