//! This node's snapshot of the cluster: the newest accepted cluster document and the member list.
//! The control tasks write it, and every worker reads it without a lock. Liveness affects routing,
//! never ownership.
//!
//! The view also fences partitions, so that a move can wait for work routed by an older document.
//! Each partition has a versioned *entry* in the document, which lists its owners. Work on a local
//! replica holds an [`EntryGuard`] from before it checks the entry's version until its change is
//! visible. A newer document rejects older versions immediately, and is *fenced* once all guards of
//! older documents are dropped ([`SharedView::fenced`]).
//!
//! A worker increments the guard count and then reloads the newest document. The control task
//! stores the newest document and then reads the count. With full memory fences in between, either
//! the worker sees the newer document or the control task sees the guard.
//!
//! Before this node drops a replica to rebuild it, the partition is *closed*: no guard is issued
//! until the newer document is in force. The emptied replica is thus never taken for a complete
//! one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use kvasir_core::gossip::MemberStatus;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::TreeKey;
use kvasir_core::reclaim::MemberReport;
use kvasir_core::ring::moves::{
    self, Admission, Holder, LocalReplica, ReplicaCondition, SlotStage,
};
use kvasir_core::ring::{BucketSettings, DATABASES, Mode, Partition, Ring, SealedDocument};
use kvasir_core::version::{Record, TokenKey};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::peer::{Refusal, Route};

#[derive(Debug, Clone)]
pub struct MemberInfo {
    /// `host:port` of its peer listener.
    pub peer_address: String,
    pub status: MemberStatus,
    /// False if the member has announced that it serves no data.
    pub serves: bool,
    /// The member's latest report for reclaim: its generation, cluster document and fallback
    /// replicas.
    pub report: MemberReport,
    /// Boot number and nonce of the member's current process.
    pub process: (u64, u64),
}

impl MemberInfo {
    /// Whether to accept data from the process with this boot number and nonce. A process is
    /// refused only if it is older than the listed one and that one is alive, which indicates a
    /// cloned volume.
    pub fn accepts_process(&self, process: (u64, u64)) -> bool {
        // An equal nonce means the same process, whatever the boot number: a running process can
        // raise its boot number above one that its peers remember.
        process.1 == self.process.1 || process > self.process || self.status != MemberStatus::Alive
    }
}

/// A cluster document that a majority has accepted, prepared for serving requests.
#[derive(Debug)]
pub struct FormedCluster {
    pub ring: Ring,
    /// Signs and verifies the opaque tokens that clients pass back, such as causal contexts.
    pub token_key: TokenKey,
    /// The key of the digests by which reads compare replicas.
    pub tree_key: TreeKey,
    /// A bit for each Redis database that is declared, and for each that has the mode `serial`.
    pub declared_databases: u16,
    pub serial_databases: u16,
    /// Number of live [`EntryGuard`]s under this document.
    guards: AtomicU64,
}

impl FormedCluster {
    pub fn new(document: SealedDocument) -> Self {
        let token_key = TokenKey::new(document.token_secret.0);
        let tree_key = TreeKey::new(&document.token_secret.0);
        let databases = |counts: fn(&BucketSettings) -> bool| {
            let declared = |name: &&str| document.buckets.get(name.as_bytes()).is_some_and(counts);
            DATABASES.iter().rev().fold(0, |bits, name| bits << 1 | u16::from(declared(name)))
        };
        let declared_databases = databases(|_| true);
        let serial_databases = databases(|settings| settings.mode == Mode::Serial);
        let (ring, guards) = (Ring::new(document), AtomicU64::new(0));
        Self { ring, token_key, tree_key, declared_databases, serial_databases, guards }
    }

    /// Returns the digest by which reads compare an encoded sibling set, or `None` if it is empty.
    pub fn digest(&self, set: &[u8]) -> Option<[u8; 16]> {
        (!Record::is_empty_set(set)).then(|| self.tree_key.digest(&[], set).0)
    }
}

/// An immutable snapshot of the cluster, as seen from this node.
#[derive(Debug, Clone)]
pub struct ClusterView {
    pub me: NodeId,
    pub datacenter: String,
    /// `None` until the cluster is formed and this node has its document.
    pub formed: Option<Arc<FormedCluster>>,
    /// All known members, including this node.
    pub members: BTreeMap<NodeId, MemberInfo>,
    /// Until then, the members of the cluster that it has found. Gossip also knows former ones.
    pub found_members: Option<Arc<BTreeSet<NodeId>>>,
    /// Set while this node serves no data.
    pub not_serving_reason: Option<String>,
    /// Whether this node has left the cluster, according to the cluster document. It then stores
    /// and reads nothing, and forwards client requests to the owners.
    pub left: bool,
    /// Replicas that this node gained after this epoch are usable, even while it is otherwise not
    /// serving and rebuilds the rest. `None` if no replica is usable.
    pub usable_after_epoch: Option<u64>,
    /// Partitions that issue no guards, because this node is about to rebuild them.
    pub closed: Arc<BTreeSet<Partition>>,
    /// This node's generation, which may lag behind the current one. Data that is read or written
    /// under this view is tagged with it.
    pub generation: u64,
    /// Whether enough peers have confirmed since startup that this node's volume was not rolled
    /// back.
    pub confirmed: bool,
    /// Whether this node has lost its peers and sends its clients to them.
    pub is_cut_off: bool,
    /// Whether this node's time goes back only to the clocks of a minority.
    pub lacks_time: bool,
}

impl ClusterView {
    pub fn blank(me: NodeId, datacenter: &str) -> Self {
        Self {
            me,
            datacenter: datacenter.to_string(),
            formed: None,
            members: BTreeMap::new(),
            found_members: None,
            not_serving_reason: None,
            left: false,
            usable_after_epoch: Some(0),
            closed: Arc::default(),
            generation: 0,
            confirmed: false,
            is_cut_off: false,
            lacks_time: false,
        }
    }

    /// Checks that this node may vote in atomic operations. It may not until peers confirm that its
    /// volume was not rolled back, because a forgotten vote, unlike data, cannot be repaired later.
    pub fn check_can_vote(&self) -> Result<(), Refusal> {
        let unconfirmed = || {
            Refusal::NotServing(
                "too few peers have confirmed that its volume was not rolled back".to_string(),
            )
        };
        self.confirmed.then_some(()).ok_or_else(unconfirmed)
    }

    /// Returns the reason that the local replica of `partition` is unusable. `None` if it is
    /// usable, or if the node is serving and has no such replica.
    pub fn unusable_reason(&self, partition: Partition) -> Option<&str> {
        let reason = self.not_serving_reason.as_deref()?;
        let document = self.formed.as_ref().map(|formed| formed.ring.document());
        let entry = document.and_then(|document| document.entry(partition));
        let since = entry.and_then(|entry| entry.tenure(self.me));
        let usable = self
            .usable_after_epoch
            .zip(since)
            .is_some_and(|(usable_after, since)| since > usable_after);
        (!usable).then_some(reason)
    }

    /// Whether requests are routed identically under both views. Most gossip does not affect
    /// routing.
    pub fn routes_same_as(&self, other: &Self) -> bool {
        self.generation == other.generation && self.has_same_topology(other)
    }

    fn has_same_topology(&self, other: &Self) -> bool {
        fn members(view: &ClusterView) -> impl Iterator<Item = impl PartialEq> {
            view.members.iter().map(|(node, member)| {
                (node, &member.peer_address, member.status, member.serves, member.process)
            })
        }
        self.formed.as_ref().map(Arc::as_ptr) == other.formed.as_ref().map(Arc::as_ptr)
            && (&self.not_serving_reason, self.left) == (&other.not_serving_reason, other.left)
            && (self.is_cut_off, self.lacks_time) == (other.is_cut_off, other.lacks_time)
            && members(self).eq(members(other))
    }

    pub fn serial_databases(&self) -> u16 {
        self.formed.as_ref().map_or(0, |formed| formed.serial_databases)
    }

    pub fn epoch(&self) -> u64 {
        self.formed.as_ref().map_or(0, |formed| formed.ring.epoch())
    }

    /// Returns a member's peer address, unless it is known to be down.
    pub fn reachable(&self, node: NodeId) -> Option<&str> {
        let member = self.members.get(&node)?;
        (member.status != MemberStatus::Down).then_some(member.peer_address.as_str())
    }

    /// Ranks a member, lowest first: alive, then suspect, then down, unknown or not serving.
    pub fn rank(&self, node: NodeId) -> u8 {
        match self.members.get(&node).filter(|member| member.serves).map(|m| m.status) {
            Some(MemberStatus::Alive) => 0,
            Some(MemberStatus::Suspect) => 1,
            Some(MemberStatus::Down) | None => 2,
        }
    }
}

/// The role in which a request addresses this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    /// An owner that stores a write or a repair.
    Store,
    /// An owner that serves a read.
    Read,
    /// A fallback replica for owners that are down.
    Fallback,
}

impl ClusterView {
    /// Checks that the route matches this node's entry for the partition, and that it is not
    /// closed.
    pub fn check_open(&self, route: Route) -> Result<(), EntryMismatch> {
        let ring = &self.formed.as_ref().ok_or(EntryMismatch { epoch: 0 })?.ring;
        if ring.version(route.partition) != Some((route.version, route.entry_hash)) {
            return Err(EntryMismatch { epoch: ring.epoch() });
        }
        if self.closed.contains(&route.partition) {
            // The partition is closed for a rebuild. The document that starts the rebuild is
            // persisted but not yet in this view, so report the next epoch.
            return Err(EntryMismatch { epoch: ring.epoch() + 1 });
        }
        Ok(())
    }

    /// Checks that this node has `role` under the route's version of the partition entry, by the
    /// model-checked rules of `kvasir_core::ring::moves`. Fails with [`Refusal::BehindSender`] if
    /// the sender has a newer document.
    pub fn check_role(&self, route: Route, role: ReplicaRole) -> Result<(), Refusal> {
        let not_formed =
            || Refusal::NotServing("this node is not part of a cluster yet".to_string());
        let ring = &self.formed.as_ref().ok_or_else(not_formed)?.ring;
        let (partition, epoch) = (route.partition, ring.epoch());
        let unusable = self.unusable_reason(partition);
        let refuse = |refusal| {
            Err(unusable.map_or(refusal, |reason| Refusal::NotServing(reason.to_string())))
        };
        let Some((local_version, entry_hash)) = ring.version(partition) else {
            return refuse(Refusal::stale(epoch));
        };
        match moves::admit(local_version, route.version) {
            Admission::Serve if entry_hash == route.entry_hash => {}
            // An entry's version never exceeds its document's epoch, so the sender is ahead.
            Admission::AdoptFirst if route.version > epoch => {
                return refuse(Refusal::BehindSender { epoch });
            }
            _ => return refuse(Refusal::stale(epoch)),
        }
        let slot = ring.stage_of(partition, self.me);
        let satisfies = |rule: fn(&LocalReplica<NodeId>, &SlotStage<NodeId>) -> bool| {
            slot.is_some_and(|(stage, since)| {
                let condition = if unusable.is_some() {
                    ReplicaCondition::RolledBack
                } else {
                    ReplicaCondition::Intact
                };
                let replica = LocalReplica { holder: Holder { node: self.me, since }, condition };
                rule(&replica, &stage)
            })
        };
        let stores = satisfies(|replica, stage| replica.acknowledges_as(stage).is_some());
        match role {
            ReplicaRole::Store if stores => Ok(()),
            ReplicaRole::Read if satisfies(LocalReplica::serves_reads) => Ok(()),
            ReplicaRole::Fallback if stores => {
                let refusal = "an owner of the key cannot also be its fallback node";
                Err(Refusal::Malformed(refusal.to_string()))
            }
            ReplicaRole::Fallback if unusable.is_none() => Ok(()),
            _ => refuse(Refusal::NotOwner { epoch }),
        }
    }
}

/// Marks work on the local replica as in progress. Fencing for a newer cluster document does not
/// complete until this guard is dropped.
#[derive(Debug)]
pub struct EntryGuard(Arc<FormedCluster>);

impl EntryGuard {
    fn enter(formed: &Arc<FormedCluster>) -> Self {
        formed.guards.fetch_add(1, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        Self(formed.clone())
    }
}

impl Drop for EntryGuard {
    fn drop(&mut self) {
        self.0.guards.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The partition's entry has a different version on this node. Nothing was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryMismatch {
    pub epoch: u64,
}

impl From<EntryMismatch> for Refusal {
    fn from(other: EntryMismatch) -> Self {
        Self::stale(other.epoch)
    }
}

/// The current view, shared by all threads of a node.
#[derive(Debug)]
pub struct SharedView {
    current: ArcSwap<ClusterView>,
    /// Advances only after the previous document was added to `previous`.
    epoch: AtomicU64,
    /// Not a watch channel, because `Notify` wakes in a fixed order, which simulations need to
    /// replay.
    topology_changed: Notify,
    /// Older documents that may still have guards.
    previous: Mutex<Vec<Arc<FormedCluster>>>,
}

impl SharedView {
    pub fn new(view: ClusterView) -> Self {
        let epoch = AtomicU64::new(view.epoch());
        Self {
            current: ArcSwap::from_pointee(view),
            epoch,
            topology_changed: Notify::new(),
            previous: Mutex::default(),
        }
    }

    pub fn load(&self) -> Arc<ClusterView> {
        self.current.load_full()
    }

    /// Calls `read` with the newest view. Cheaper than [`Self::load`], whose reference count all
    /// workers share.
    pub fn peek<T>(&self, read: impl FnOnce(&Arc<ClusterView>) -> T) -> T {
        read(&self.current.load())
    }

    /// Replaces the view. Only the control tasks call this.
    pub fn store(&self, view: ClusterView) {
        let epoch = view.epoch();
        let formed = view.formed.clone();
        let view = Arc::new(view);
        let old = self.current.swap(view.clone());
        let same = |other: &Arc<FormedCluster>| {
            formed.as_ref().is_some_and(|current| Arc::ptr_eq(current, other))
        };
        if let Some(old) = old.formed.clone().filter(|old| !same(old)) {
            self.previous.lock().unwrap_or_else(PoisonError::into_inner).push(old);
            // Frees the documents that nothing uses. Each has the whole table and all buckets.
            self.is_drained();
        }
        self.epoch.store(epoch, Ordering::SeqCst);
        if !view.has_same_topology(&old) {
            self.topology_changed.notify_waiters();
        }
    }

    /// Waits until `condition` holds. It is checked immediately, with each new cluster document,
    /// and when a member fails, recovers or restarts.
    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.topology_changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }

    /// Waits for a document of at least this epoch. Returns false if `deadline` passes first.
    pub async fn wait_for_epoch(&self, epoch: u64, deadline: Instant) -> bool {
        let reached = self.wait_until(|| self.epoch.load(Ordering::SeqCst) >= epoch);
        tokio::time::timeout_at(deadline, reached).await.is_ok()
    }

    /// Returns a guard for work on the local replica, if its entry has this version and hash.
    pub fn enter(
        &self,
        partition: Partition,
        version: u64,
        entry_hash: u64,
    ) -> Result<EntryGuard, EntryMismatch> {
        loop {
            let view = self.current.load();
            let formed = view.formed.as_ref().ok_or(EntryMismatch { epoch: 0 })?;
            view.check_open(Route { partition, version, entry_hash })?;
            let guard = EntryGuard::enter(formed);
            let current = self.current.load();
            if current.formed.as_ref().is_some_and(|current| Arc::ptr_eq(current, formed)) {
                return Ok(guard);
            }
        }
    }

    /// Returns the newest view, and one guard that covers every partition for which the view passes
    /// [`ClusterView::check_open`]. `None` without a document.
    pub fn enter_all(&self) -> Option<(Arc<ClusterView>, EntryGuard)> {
        loop {
            let guard = EntryGuard::enter(self.current.load().formed.as_ref()?);
            let current = self.load();
            if current.formed.as_ref().is_some_and(|current| Arc::ptr_eq(current, &guard.0)) {
                return Some((current, guard));
            }
        }
    }

    /// Returns the current epoch if the partition's entry no longer has this version and hash.
    pub fn superseded_at(
        &self,
        partition: Partition,
        version: u64,
        entry_hash: u64,
    ) -> Option<u64> {
        let view = self.current.load();
        let ring = &view.formed.as_ref()?.ring;
        (ring.version(partition) != Some((version, entry_hash))).then(|| ring.epoch())
    }

    /// Whether all guards from before the newest view's document have been dropped.
    pub fn is_drained(&self) -> bool {
        fence(Ordering::SeqCst);
        let mut previous = self.previous.lock().unwrap_or_else(PoisonError::into_inner);
        previous.retain(|old| old.guards.load(Ordering::SeqCst) > 0);
        previous.is_empty()
    }

    /// Returns the newest fenced epoch: no guard of an older document exists, and none can be
    /// acquired. 0 without a document.
    pub fn fenced(&self) -> u64 {
        let newest = self.current.load().epoch();
        fence(Ordering::SeqCst);
        let mut previous = self.previous.lock().unwrap_or_else(PoisonError::into_inner);
        previous.retain(|old| old.guards.load(Ordering::SeqCst) > 0);
        previous.iter().map(|old| old.ring.epoch()).min().unwrap_or(newest)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use kvasir_core::id::ClusterId;
    use kvasir_core::reclaim::FallbackReport;
    use kvasir_core::ring::{
        BucketSettings, Document, Member, MemberState, NewCluster, TokenSecret,
    };

    pub fn me() -> NodeId {
        NodeId::from_bytes([1; 16])
    }

    /// A document with one member, two partitions and replication factor 1.
    pub fn first() -> Document {
        let member = Member {
            machine: "m".into(),
            rack: String::new(),
            zone: String::new(),
            datacenter: "dc1".into(),
            weight: 1,
            state: MemberState::Active,
        };
        let new = NewCluster {
            cluster_id: ClusterId::from_bytes([1; 16]),
            cluster_name: "test".into(),
            seed: 1,
            token_secret: TokenSecret([1; 32]),
            partition_bits: 1,
            members: BTreeMap::from([(me(), member)]),
            replication: BTreeMap::from([("dc1".into(), 1)]),
            defaults: BucketSettings::default(),
        };
        Document::first(new).expect("one machine is enough for one replica").0
    }

    fn view(document: &Document) -> ClusterView {
        let formed = Some(Arc::new(FormedCluster::new(SealedDocument::new(document.clone()))));
        ClusterView { formed, ..ClusterView::blank(me(), "dc1") }
    }

    fn version(document: &Document, index: u32) -> (Partition, u64, u64) {
        let entry = &document.table[index as usize];
        (Partition { k: 1, index }, entry.version, entry.entry_hash())
    }

    #[test]
    fn fence_rejects_old_versions_and_waits_for_guards() {
        let document = first();
        let views = SharedView::new(view(&document));
        let [(partition, v, h), (other, w, i)] = [version(&document, 0), version(&document, 1)];
        let guard = views.enter(partition, v, h).unwrap();
        assert_eq!(views.fenced(), 1);
        let mut child = document.child();
        child.table[0].version = 2;
        views.store(view(&child));
        assert_eq!(views.enter(partition, v, h).unwrap_err(), EntryMismatch { epoch: 2 });
        assert!(views.enter(other, w, i).is_ok(), "an unchanged entry stays open");
        assert_eq!(
            (views.superseded_at(partition, v, h), views.superseded_at(other, w, i)),
            (Some(2), None)
        );
        assert_eq!(views.fenced(), 1, "an old guard is still held");
        drop(guard);
        assert_eq!(views.fenced(), 2);
        // Storing the same document again, as for a new member list, does not make it a newer one.
        let again = ClusterView::clone(&views.load());
        views.store(again);
        assert_eq!(views.fenced(), 2);
    }

    #[test]
    fn outdated_documents_are_freed_with_the_next_change() {
        let document = first();
        let views = SharedView::new(view(&document));
        let (_, guard) = views.enter_all().unwrap();
        let (mut newest, mut stored) = (document, Vec::new());
        for _ in 0..50 {
            stored.push(Arc::downgrade(views.load().formed.as_ref().unwrap()));
            newest = newest.child();
            views.store(view(&newest));
        }
        let alive = Vec::from_iter(stored.iter().filter_map(|old| old.upgrade()));
        assert_eq!(Vec::from_iter(alive.iter().map(|old| old.ring.epoch())), [1]);
        assert_eq!(views.fenced(), 1, "its guard is still held");
        drop(guard);
    }

    #[test]
    fn duplicate_process_is_accepted_only_from_later_boot() {
        let listed = |status| MemberInfo {
            peer_address: "a:1".into(),
            status,
            serves: true,
            report: MemberReport {
                generation: 0,
                document: 0,
                fallbacks: FallbackReport::default(),
            },
            process: (5, 40),
        };
        let alive = listed(MemberStatus::Alive);
        assert!(
            alive.accepts_process((5, 40)) && alive.accepts_process((3, 40)),
            "it is the same process"
        );
        assert!(alive.accepts_process((6, 1)) && alive.accepts_process((5, 41)), "a later boot");
        assert!(
            !alive.accepts_process((4, 99)) && !alive.accepts_process((5, 39)),
            "a cloned volume"
        );
        assert!(
            listed(MemberStatus::Suspect).accepts_process((4, 99))
                && listed(MemberStatus::Down).accepts_process((4, 99))
        );
    }

    #[test]
    fn closed_partition_rejects_entry_until_newer_document() {
        let document = first();
        let views = SharedView::new(view(&document));
        let [(partition, v, h), (other, w, i)] = [version(&document, 0), version(&document, 1)];
        let guard = views.enter(partition, v, h).unwrap();
        // `view` builds a new `FormedCluster`, so that earlier guards are counted apart from later
        // ones.
        views.store(ClusterView {
            closed: Arc::new(BTreeSet::from([partition])),
            ..view(&document)
        });
        assert_eq!(views.enter(partition, v, h).unwrap_err(), EntryMismatch { epoch: 2 });
        assert!(views.enter(other, w, i).is_ok(), "other partitions stay open");
        assert!(!views.is_drained(), "an old guard is still held");
        drop(guard);
        assert!(views.is_drained());
        views.store(view(&document.child()));
        assert!(views.enter(partition, v, h).is_ok());
    }

    #[test]
    fn rebuilding_node_uses_only_replicas_of_later_tenures() {
        let document = first();
        let partition = Partition { k: 1, index: 0 };
        let not_serving = |above| ClusterView {
            not_serving_reason: Some("old".into()),
            usable_after_epoch: above,
            ..view(&document)
        };
        assert_eq!(view(&document).unusable_reason(partition), None);
        assert_eq!(
            not_serving(Some(0)).unusable_reason(partition),
            None,
            "its tenure began in epoch 1"
        );
        assert_eq!(not_serving(Some(1)).unusable_reason(partition), Some("old"));
        assert_eq!(not_serving(None).unusable_reason(partition), Some("old"));
        let stranger = ClusterView { me: NodeId::from_bytes([2; 16]), ..not_serving(Some(0)) };
        assert_eq!(
            stranger.unusable_reason(partition),
            Some("old"),
            "it may not be a fallback either"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn epoch_waiter_wakes_when_document_arrives() {
        let document = first();
        let views = Arc::new(SharedView::new(ClusterView::blank(me(), "dc1")));
        let deadline = || Instant::now() + std::time::Duration::from_secs(1);
        assert!(!views.wait_for_epoch(1, deadline()).await);
        let waiting = views.clone();
        let reached = tokio::spawn(async move { waiting.wait_for_epoch(1, deadline()).await });
        views.store(view(&document));
        assert!(reached.await.unwrap());
        assert!(views.wait_for_epoch(1, deadline()).await);
    }
}
