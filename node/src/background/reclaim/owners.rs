//! What the leader of a partition asks of its owners: confirm, then strip, or agree and erase.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{Ask, Batch, Goes, Item, Report, Say, Why};
use kvasir_core::ring::{Durability, Mode, Partition, SlotState};
use kvasir_core::version::{Record, SiblingSet};
use kvasir_storage::TableKey;
use tokio::time::Instant;

use crate::peer::{Peers, Reply, Request, Route};
use crate::replica::{Formed, Holder, Replica, View};

/// Longest wait for one response.
const ANSWER: Duration = Duration::from_secs(10);
/// Keys of one batch whose replicas are made equal; the others have their turn in a later pass.
const LEVELLED_MAX: usize = 64;

/// A partition of this node, under one view.
pub(super) struct Place {
    pub view: Arc<View>,
    pub formed: Arc<Formed>,
    route: Route,
    pub owners: Vec<NodeId>,
}

impl Place {
    /// None unless this node serves as an owner.
    pub fn of(view: Arc<View>, partition: Partition) -> Option<Self> {
        let formed = view.formed.clone().filter(|_| view.retired.is_none())?;
        let (version, entry_hash) = formed.ring.version(partition)?;
        let owners: Vec<NodeId> = formed.ring.owners(partition).iter().map(|o| o.node).collect();
        let route = Route { partition, version, entry_hash };
        owners.contains(&view.me).then_some(Self { view, formed, route, owners })
    }

    /// Whether a batch could be confirmed and erased: the partition is not moving, and no member is down.
    pub fn is_settled(&self) -> bool {
        let document = self.formed.ring.document();
        let stable = document.entry(self.route.partition).is_some_and(|entry| {
            entry.slots.values().flatten().all(|slot| slot.state == SlotState::Stable)
        });
        stable && document.members.keys().all(|node| self.view.rank(*node) < 2)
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

    /// Whether a dead record has to become a plain tombstone before it is erased.
    pub fn needs_stripping(&self, key: &TableKey, record: &Bytes) -> bool {
        self.formed.ring.document().settings(key.bucket()).mode == Mode::Redis
            && Record::decode_shared(record).is_ok_and(|record| record.set.needs_stripping())
    }

    /// The ring hash of an item's key.
    pub fn hash(&self, item: &Item) -> u64 {
        self.formed.ring.locate(&item.bucket, &item.key).0
    }
}

/// The result of asking the owners to erase a batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Erased {
    Done,
    /// An owner is not ready, or did not respond.
    NotYet,
    /// The confirmations are no longer valid.
    Void,
}

/// The owners of any partition, this node included.
pub(super) struct Owners {
    pub replica: Arc<Replica>,
    pub holder: Arc<Holder>,
    pub peers: Rc<Peers>,
}

impl Owners {
    /// Has all owners agree, then all erase.
    pub async fn erase(&self, place: &Place, mut batch: Batch, from: u64) -> Erased {
        for &owner in &place.owners {
            let Some(term) = batch.term(owner) else { return Erased::Void };
            let (document, items) = (batch.document(), batch.items().to_vec());
            match self.ask(place, owner, Ask::Agree { document, term, from, items }).await {
                Some(Say::Agreed { agrees }) => drop(batch.keep(&agrees)),
                Some(Say::No(Why::Early)) | None => return Erased::NotYet,
                Some(_) => return Erased::Void,
            }
        }
        let ask = || Ask::Erase { items: batch.items().to_vec() };
        // An owner that does not respond keeps its tombstones; they are found again.
        join_all(place.owners.iter().map(|owner| self.ask(place, *owner, ask()))).await;
        Erased::Done
    }

    /// Has the records of a batch that is due stripped, if all owners still hold them: a longer TTL may have arrived from a
    /// fallback replica since they were confirmed. Nothing is hidden meanwhile, so a write reads what it has to replace.
    pub async fn strip(&self, place: &Place, mut batch: Batch) -> Erased {
        let is_record = |item: &Item| matches!(item.goes, Goes::Set(_));
        batch.keep(&Vec::from_iter(batch.items().iter().map(is_record)));
        for &owner in &place.owners {
            if batch.items().is_empty() {
                return Erased::Done;
            }
            let ask = Ask::Confirm { document: batch.document(), items: batch.items().to_vec() };
            match self.ask(place, owner, ask).await {
                Some(Say::Confirmed { term, holds, .. }) if batch.term(owner) == Some(term) => {
                    batch.keep(&holds);
                }
                None => return Erased::NotYet,
                Some(_) => return Erased::Void,
            }
        }
        let ask = || Ask::Strip { items: batch.items().to_vec() };
        // An owner that misses this gets the tombstones by repair.
        join_all(place.owners.iter().map(|owner| self.ask(place, *owner, ask()))).await;
        Erased::Done
    }

    /// The tags under which the owners write now; none if one of them does not say.
    pub async fn tags(&self, place: &Place) -> Option<BTreeSet<u64>> {
        let mut tags = BTreeSet::new();
        for owner in &place.owners {
            let Some(Say::Tag(tag)) = self.ask(place, *owner, Ask::Tag).await else { return None };
            tags.insert(tag);
        }
        Some(tags)
    }

    /// Has all owners confirm; none if one of them does not take part.
    pub async fn confirm(&self, place: &Place, items: Vec<Item>) -> Option<Batch> {
        let document = place.epoch();
        let mut batch = Batch::new(document, items);
        let mut differ = Vec::new();
        for owner in place.owners.clone() {
            let ask = Ask::Confirm { document, items: batch.items().to_vec() };
            match self.ask(place, owner, ask).await {
                Some(Say::Confirmed { generation, term, holds }) => {
                    differ.extend(batch.confirm(owner, (generation, term), &holds));
                }
                answer => {
                    tracing::debug!(%owner, ?answer, "an owner did not confirm tombstones");
                    return None;
                }
            }
        }
        for item in differ.into_iter().take(LEVELLED_MAX) {
            self.level(place, &item).await;
        }
        Some(batch)
    }

    /// Brings all owners to the same set of a key. What fails is tried at a later pass.
    async fn level(&self, place: &Place, item: &Item) {
        let key = TableKey::new(place.hash(item), &item.bucket, &item.key);
        // The view was taken before anything is read here.
        let stamp = place.view.generation;
        let (mut merged, mut found) = (SiblingSet::new(), Vec::new());
        for owner in &place.owners {
            let set = match *owner == place.view.me {
                true => self.replica.read(&key).await.ok(),
                false => self.read_there(place, *owner, item).await,
            };
            let Some(set) = set else { return };
            merged.merge_in(&set);
            found.push((*owner, set));
        }
        if found.iter().any(|(_, set)| set.differs_by_freeing(&merged)) {
            merged.free_expired(self.replica.expiry_cutoff_ms());
        }
        for (owner, _) in found.into_iter().filter(|(_, set)| *set != merged) {
            if owner == place.view.me {
                let stored =
                    self.replica.merge(&key, merged.clone(), stamp, Durability::Group).await;
                drop(stored);
            } else {
                let request = Request::Apply {
                    bucket: item.bucket.clone(),
                    key: item.key.clone(),
                    delta: merged.encode().into(),
                    durability: Durability::Group,
                };
                self.call(place, owner, request).await;
            }
        }
    }

    async fn read_there(&self, place: &Place, owner: NodeId, item: &Item) -> Option<SiblingSet> {
        let request = Request::Read { bucket: item.bucket.clone(), key: item.key.clone() };
        match self.call(place, owner, request).await? {
            (Reply::Set(bytes), stamp) if self.replica.generation().takes(stamp) => {
                SiblingSet::decode(&bytes).ok()
            }
            _ => None,
        }
    }

    async fn ask(&self, place: &Place, owner: NodeId, ask: Ask) -> Option<Say> {
        if owner == place.view.me {
            return Some(self.holder.answer(&place.view, place.route.partition, ask).await);
        }
        let request = Request::Reclaim(postcard::to_allocvec(&ask).ok()?.into());
        match self.call(place, owner, request).await? {
            (Reply::Message(bytes), _) => postcard::from_bytes(&bytes).ok(),
            (reply, _) => {
                tracing::debug!(%owner, ?reply, "an owner did not respond to a reclaim request");
                None
            }
        }
    }

    async fn call(&self, place: &Place, owner: NodeId, request: Request) -> Option<(Reply, u64)> {
        let address = place.view.reachable(owner)?;
        let head = (Some(place.route), place.view.generation);
        let deadline = Instant::now() + ANSWER;
        let answer =
            self.peers.call_stamped(owner, address, head, &request, deadline).await.ok()?;
        Some((answer.reply, answer.generation))
    }
}
