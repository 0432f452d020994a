//! The replicas of one partition under one view of the cluster, shared by the partition's keys.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use kvasir_core::hinted_handoff::FallbackCandidates;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, LevelError, QuorumProgress, QuorumTally};
use kvasir_core::ring::moves::Resize;
use kvasir_core::ring::{Partition, ReplicaSlot};
use smallvec::SmallVec;

use crate::coordinator::request::error::RequestError;
use crate::peer::Route;
use crate::replica::{ClusterView, FormedCluster};

const CACHED_MAX: usize = 4_096;

/// The owners of a partition; the usual three need no allocation.
pub(crate) type Nodes = SmallVec<NodeId, 3>;

/// A node that stores the partition's writes.
#[derive(Debug)]
pub struct Owner {
    pub node: NodeId,
    pub datacenter: String,
    pub remote: bool,
    /// See [`ClusterView::rank`]: 0 is healthy.
    pub health: u8,
    /// Whether the owner serves reads.
    pub reads: bool,
    /// Whether it reads from a whole replica. One that is being added only completes joint quorums.
    pub coordinates: bool,
    /// Whether the owner is the source or target of a move. A write counts once both have stored
    /// it.
    pub moving: bool,
    /// A rebuilding owner counts for writes, but may lack earlier ones.
    pub rebuilding: bool,
}

/// An empty tally that each request clones.
#[derive(Debug)]
struct TallyTemplate {
    level: ConsistencyLevel,
    reads: bool,
    /// Whether the local replica alone meets the level.
    is_local: bool,
    tally: QuorumTally,
}

#[derive(Debug)]
pub struct Placement {
    pub view: Arc<ClusterView>,
    pub formed: Arc<FormedCluster>,
    /// Sent with each message, so that replicas notice a stale coordinator.
    pub route: Route,
    /// The local data center first, and in each the preferred nodes first.
    pub owners: SmallVec<Owner, 3>,

    tallies: RefCell<SmallVec<TallyTemplate, 2>>,
}

impl Placement {
    /// Fails if the view has no such partition.
    pub(crate) fn new(view: Arc<ClusterView>, partition: Partition) -> Result<Self, RequestError> {
        let formed = view.formed.clone().ok_or(RequestError::NotFormed)?;
        let ring = &formed.ring;
        let (version, entry_hash) =
            ring.version(partition).ok_or_else(|| RequestError::NotServing {
                reason: "the cluster document names no owner of this key".to_string(),
            })?;
        let mut owners = SmallVec::<Owner, 3>::new();
        for slot in ring.slots(partition) {
            owners.extend(slot.writers.iter().map(|&node| Owner {
                node,
                datacenter: slot.datacenter.clone(),
                remote: slot.datacenter != view.datacenter,
                health: if node == view.me { 0 } else { view.rank(node) },
                reads: slot.reader == Some(node),
                coordinates: ring.is_reader(partition, node),
                moving: slot.writers.len() > 1,
                rebuilding: slot.reader.is_none(),
            }));
        }
        owners.sort_by_cached_key(|owner| {
            (owner.remote.then(|| owner.datacenter.clone()), ring.preference(view.me, owner.node))
        });
        let route = Route { partition, version, entry_hash };
        Ok(Self { view, formed, route, owners, tallies: RefCell::default() })
    }

    pub(crate) fn owner(&self, node: NodeId) -> Option<&Owner> {
        self.owners.iter().find(|owner| owner.node == node)
    }

    pub(crate) fn readers(&self) -> impl Iterator<Item = &Owner> {
        self.owners.iter().filter(|owner| owner.reads)
    }

    /// Whether this node has a whole replica that serves reads, and so may coordinate writes.
    pub(crate) fn owns(&self) -> bool {
        self.owner(self.view.me).is_some_and(|owner| owner.coordinates)
    }

    pub(crate) fn resize(&self) -> Option<Resize<NodeId>> {
        self.formed.ring.resize(self.route.partition)
    }

    /// Whether another data center has replicas.
    pub(crate) fn has_remote_owners(&self) -> bool {
        self.owners.iter().any(|owner| owner.remote)
    }

    /// Adds the data centers without a working owner to the error of a missed quorum, provided
    /// that a majority of the local owners works.
    pub(crate) fn explain(
        &self,
        mut error: RequestError,
        has_failed: impl Fn(NodeId) -> bool,
    ) -> RequestError {
        let RequestError::QuorumNotReached { unreachable, .. } = &mut error else { return error };
        let works = |owner: &Owner| owner.health == 0 && !has_failed(owner.node);
        let local = || self.readers().filter(|owner| !owner.remote);
        if 2 * local().filter(|owner| works(owner)).count() > local().count() {
            let datacenters = self.owners.chunk_by(|a, b| a.datacenter == b.datacenter);
            let lost = datacenters.filter(|owners| !owners.iter().any(works));
            *unreachable = lost.map(|owners| owners[0].datacenter.clone()).collect();
        }
        error
    }

    /// The replication factor, N.
    pub(crate) fn replicas(&self) -> u32 {
        self.formed.ring.slots(self.route.partition).len() as u32
    }

    /// The epoch since which a node has held its replica.
    pub(crate) fn tenure(&self, node: NodeId) -> Option<u64> {
        self.formed.ring.document().entry(self.route.partition)?.tenure(node)
    }

    pub(crate) fn is_remote(&self, node: NodeId) -> bool {
        let member = || {
            self.formed
                .ring
                .document()
                .members
                .get(&node)
                .map(|member| member.datacenter != self.view.datacenter)
        };
        self.owner(node).map(|owner| owner.remote).or_else(member).unwrap_or(false)
    }

    /// The healthy nodes that may hold fallback replicas.
    pub(crate) fn fallbacks(&self) -> FallbackCandidates {
        FallbackCandidates::new(&self.formed.ring, self.route.partition, |node| {
            self.view.rank(node) == 0
        })
    }

    pub(crate) fn write_tally(&self, level: ConsistencyLevel) -> Result<QuorumTally, LevelError> {
        self.template(level, false, |template| template.tally.clone())
    }

    /// Fails if no write can reach this level.
    pub(crate) fn check_write_level(&self, level: ConsistencyLevel) -> Result<(), LevelError> {
        self.template(level, false, |_| ())
    }

    pub(crate) fn read_tally(&self, level: ConsistencyLevel) -> Result<QuorumTally, LevelError> {
        self.template(level, true, |template| template.tally.clone())
    }

    /// Whether a read needs no other replica than this node's.
    pub(crate) fn reads_locally(&self, level: ConsistencyLevel) -> bool {
        self.template(level, true, |template| template.is_local).unwrap_or(false)
    }

    fn template<T>(
        &self,
        level: ConsistencyLevel,
        reads: bool,
        get: impl FnOnce(&TallyTemplate) -> T,
    ) -> Result<T, LevelError> {
        let mut tallies = self.tallies.borrow_mut();
        if let Some(template) =
            tallies.iter().find(|cached| (cached.level, cached.reads) == (level, reads))
        {
            return Ok(get(template));
        }
        let nodes = |slot: &ReplicaSlot| {
            if reads { Vec::from_iter(slot.reader) } else { slot.writers.clone() }
        };
        let slots = self.formed.ring.slots(self.route.partition).iter();
        let slots: Vec<_> = slots.map(|slot| (nodes(slot), &slot.datacenter)).collect();
        let joint = self.formed.ring.joint(self.route.partition);
        // After a recovery, any holder may be one that is still being filled.
        let needs_all = reads && self.resize() == Some(Resize::Recovering);
        let counted = if needs_all { ConsistencyLevel::All } else { level };
        let tally = QuorumTally::joint(counted, &slots, &self.view.datacenter, joint)?;
        let me = self.owner(self.view.me).filter(|me| !me.moving);
        let is_local = me.is_some_and(|me| tally.clone().ack(me.node) == Ok(QuorumProgress::Done));
        tallies.push(TallyTemplate { level, reads, is_local, tally });
        Ok(get(&tallies[tallies.len() - 1]))
    }
}

#[derive(Default)]
pub struct PlacementCache {
    view: Option<Arc<ClusterView>>,
    /// By partition index, modulo [`CACHED_MAX`].
    cached: Vec<Option<Rc<Placement>>>,
}

impl PlacementCache {
    /// Empties the cache unless it is valid under `view`, and returns whether it did.
    pub(crate) fn update(&mut self, view: &Arc<ClusterView>) -> bool {
        if self.view.as_ref().is_some_and(|cached| Arc::ptr_eq(cached, view)) {
            return false;
        }
        let changed = self.view.replace(view.clone()).is_none_or(|old| !old.routes_same_as(view));
        if changed {
            self.cached.clear();
        }
        changed
    }

    /// Returns the partition's placement. `view` must be the one last passed to [`Self::update`].
    pub(crate) fn get(
        &mut self,
        view: &Arc<ClusterView>,
        partition: Partition,
    ) -> Result<Rc<Placement>, RequestError> {
        let index = partition.index as usize % CACHED_MAX;
        if self.cached.len() <= index {
            self.cached.resize(index + 1, None);
        }
        Ok(match &mut self.cached[index] {
            Some(placement) if placement.route.partition == partition => placement.clone(),
            entry => entry.insert(Rc::new(Placement::new(view.clone(), partition)?)).clone(),
        })
    }
}
