//! The requests and repairs that the leader of a partition's reclaim sends to the owners.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{
    MemberReport, OwnerTerm, PROTOCOL, ReclaimBatch, ReclaimRequest, ReclaimResponse, SpentRows,
};
use kvasir_core::ring::{Durability, Partition};
use kvasir_core::version::SiblingSet;
use kvasir_storage::TableKey;
use tokio::time::Instant;

use crate::peer::{Peers, Reply, Request, Route};
use crate::replica::{ClusterView, FormedCluster, ReclaimOwner, Replica};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of keys repaired per scanned page. The rest wait for the next scan.
const REPAIRS_MAX: usize = 256;
const CONCURRENT_REPAIRS: usize = 16;

/// Returns, in order, the partitions whose first live owner is this node, if it is serving.
pub(super) fn led_partitions(view: &ClusterView) -> Vec<Partition> {
    let Some(formed) = view.formed.as_ref().filter(|_| view.not_serving_reason.is_none()) else {
        return Vec::new();
    };
    let leads = |partition: &Partition| {
        let mut owners = formed.ring.owners(*partition).iter().map(|owner| owner.node);
        owners.find(|owner| *owner == view.me || view.rank(*owner) < 2) == Some(view.me)
    };
    Partition::all(formed.ring.document().partition_bits).filter(leads).collect()
}

/// A partition whose reclaim this node leads, as of one cluster view.
pub(super) struct LedPartition {
    pub view: Arc<ClusterView>,
    pub formed: Arc<FormedCluster>,
    route: Route,
    pub owners: Vec<NodeId>,
}

impl LedPartition {
    /// Returns `None` unless this node is serving as an owner.
    pub fn new(view: Arc<ClusterView>, partition: Partition) -> Option<Self> {
        let formed = view.formed.clone().filter(|_| view.not_serving_reason.is_none())?;
        let (version, entry_hash) = formed.ring.version(partition)?;
        let owners: Vec<NodeId> = formed.ring.owners(partition).iter().map(|o| o.node).collect();
        let route = Route { partition, version, entry_hash };
        owners.contains(&view.me).then_some(Self { view, formed, route, owners })
    }

    /// Whether the partition is not moving, and no member is down.
    pub fn can_reclaim(&self) -> bool {
        let document = self.formed.ring.document();
        let stable = document.entry(self.route.partition).is_some_and(|entry| !entry.is_changing());
        stable && document.members.keys().all(|node| self.view.rank(*node) < 2)
    }

    /// Returns whether all other owners are reachable and have reported at least `generation`.
    pub fn has_reached(&self, generation: u64) -> bool {
        let mut others = self.owners.iter().filter(|owner| **owner != self.view.me);
        others.all(|owner| {
            self.view.reachable(*owner).is_some()
                && self.view.members[owner].report.generation >= generation
        })
    }

    /// Returns the cluster document epoch under which owners confirm dead records. Bucket clears
    /// are ignored, because they change neither members nor owners.
    pub fn epoch(&self) -> u64 {
        self.formed.ring.document().base_epoch()
    }

    /// Returns each member's last gossiped report, with epochs adjusted as in [`Self::epoch`].
    pub fn reports(&self) -> BTreeMap<NodeId, Option<MemberReport>> {
        let members = self.formed.ring.document().members.keys();
        let equivalent_epochs = self.epoch()..=self.formed.ring.epoch();
        let rebased = |report: MemberReport| match equivalent_epochs.contains(&report.document) {
            true => MemberReport { document: *equivalent_epochs.start(), ..report },
            false => report,
        };
        members
            .map(|id| (*id, self.view.members.get(id).map(|member| rebased(member.report))))
            .collect()
    }

    pub fn partition(&self) -> Partition {
        self.route.partition
    }

    pub fn hash(&self, rows: &SpentRows) -> u64 {
        self.formed.ring.locate(&rows.bucket, &rows.key).0
    }
}

/// What the owners hold of one key.
pub(super) struct OwnerRecords {
    key: TableKey,
    found: Vec<(NodeId, SiblingSet)>,
    pub merged: SiblingSet,
}

/// A client for the owners of any partition, including this node.
pub(super) struct Owners {
    pub replica: Arc<Replica>,
    pub local_owner: Arc<ReclaimOwner>,
    pub peers: Rc<Peers>,
}

impl Owners {
    /// Sends each owner a request with the term that it reported for `batch`. A term changes when
    /// the owner restarts or loses an SSTable. Returns `None` unless all owners accept.
    pub async fn request_all(
        &self,
        led: &LedPartition,
        batch: &ReclaimBatch,
        request: impl Fn(OwnerTerm) -> ReclaimRequest,
    ) -> Option<Vec<ReclaimResponse>> {
        let owners = batch.owners().iter();
        let responses = owners.map(|(owner, state)| self.request(led, *owner, request(state.term)));
        join_all(responses).await.into_iter().collect()
    }

    /// Repairs the keys on which the owners' pages differed ([`ReclaimBatch::compare`]).
    pub async fn repair(
        &self,
        led: &LedPartition,
        batch: &ReclaimBatch,
        differing: &[(u64, usize)],
    ) {
        for (index, owner) in batch.owners().keys().enumerate() {
            let listed = differing.iter().take(REPAIRS_MAX).filter(|(_, page)| *page == index);
            let hashes = Vec::from_iter(listed.map(|(hash, _)| *hash));
            if !hashes.is_empty()
                && let Some(ReclaimResponse::Keys(keys)) =
                    self.request(led, *owner, ReclaimRequest::Keys { hashes }).await
            {
                self.repair_keys(led, keys).await;
            }
        }
    }

    /// Repairs up to [`REPAIRS_MAX`] of these (bucket, key) pairs. The next scan retries after a
    /// failure.
    pub async fn repair_keys(&self, led: &LedPartition, keys: Vec<(Bytes, Bytes)>) {
        let repair_key = async |(bucket, key)| {
            if let Some(records) = self.read_all(led, bucket, key).await {
                self.store_all(led, &records, &records.merged).await;
            }
        };
        stream::iter(keys)
            .take(REPAIRS_MAX)
            .for_each_concurrent(CONCURRENT_REPAIRS, repair_key)
            .await;
    }

    /// Returns `None` unless all owners respond.
    pub async fn read_all(
        &self,
        led: &LedPartition,
        bucket: Bytes,
        name: Bytes,
    ) -> Option<OwnerRecords> {
        let key = TableKey::new(led.formed.ring.locate(&bucket, &name).0, &bucket, &name);
        let (mut merged, mut found) = (SiblingSet::new(), Vec::new());
        for owner in &led.owners {
            let set = match *owner == led.view.me {
                true => self.replica.read(&key).await.ok(),
                false => self.read_remote(led, *owner, &key).await,
            }?;
            merged.merge_in(&set);
            found.push((*owner, set));
        }
        if found.iter().any(|(_, set)| set.differs_by_freeing(&merged)) {
            merged.free_expired(self.replica.expiry_cutoff_ms());
        }
        Some(OwnerRecords { key, found, merged })
    }

    /// Merges `set` into the records that differ from it, and returns whether all owners have it.
    /// `led` must be the one of the read, for its generation.
    pub async fn store_all(
        &self,
        led: &LedPartition,
        records: &OwnerRecords,
        set: &SiblingSet,
    ) -> bool {
        let (key, durability, mut is_stored) = (&records.key, Durability::Group, true);
        for (owner, _) in records.found.iter().filter(|(_, found)| found != set) {
            is_stored &= if *owner == led.view.me {
                self.replica.merge(key, set.clone(), led.view.generation, durability).await.is_ok()
            } else {
                let [bucket, key] = [key.bucket(), key.key()].map(Bytes::copy_from_slice);
                let Ok(delta) = self.replica.encode_whole(set.clone()).await else { return false };
                let request = Request::Apply { bucket, key, delta, durability };
                let response = self.call(led, *owner, request).await;
                response.is_some_and(|(reply, _)| reply.into_write_result().is_ok())
            };
        }
        is_stored
    }

    async fn read_remote(
        &self,
        led: &LedPartition,
        owner: NodeId,
        key: &TableKey,
    ) -> Option<SiblingSet> {
        let [bucket, name] = [key.bucket(), key.key()].map(Bytes::copy_from_slice);
        let request = Request::Read { bucket, key: name };
        match self.call(led, owner, request).await? {
            (Reply::Set(bytes), generation) if self.replica.generation().accepts(generation) => {
                self.replica.receive(key, bytes).await.ok()
            }
            _ => None,
        }
    }

    /// Sends a request to one owner. Returns `None` if the owner rejects it or does not respond.
    pub async fn request(
        &self,
        led: &LedPartition,
        owner: NodeId,
        request: ReclaimRequest,
    ) -> Option<ReclaimResponse> {
        let response = if owner == led.view.me {
            self.local_owner.respond(&led.view, led.partition(), request).await
        } else {
            let body = postcard::serialize_with_flavor(&request, vec![PROTOCOL]).ok()?;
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
        let response =
            self.peers.call_with_generation(owner, address, head, &request, deadline).await.ok()?;
        Some((response.reply, response.generation))
    }
}
