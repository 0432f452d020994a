//! The replicas of one partition, as one view of the cluster shows them. Computed once and shared by the partition's keys.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use kvasir_core::hinted_handoff::Fallbacks;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Level, LevelError, Progress, Tally};
use kvasir_core::ring::{Partition, Seat};
use smallvec::SmallVec;

use super::error::RequestError;
use crate::peer::Route;
use crate::replica::{Formed, View};

/// Most placements that a worker keeps.
const CACHED_MAX: usize = 4_096;

/// The owners of a partition; the usual three need no allocation.
pub(super) type Nodes = SmallVec<[NodeId; 3]>;

/// A node that stores the partition's writes.
#[derive(Debug)]
pub struct Owner {
    pub node: NodeId,
    pub datacenter: String,
    /// In another data center than this node.
    pub remote: bool,
    /// See [`View::rank`]: 0 is healthy.
    pub health: u8,
    /// It serves reads.
    pub reads: bool,
    /// It is the source or the target of a move; both must store a write for it to count.
    pub moving: bool,
    /// It counts for writes, but may lack earlier ones.
    pub rebuilding: bool,
}

/// An empty tally, from which those of requests are cloned.
#[derive(Debug)]
struct Template {
    level: Level,
    reads: bool,
    /// The local replica alone meets the level.
    is_local: bool,
    tally: Tally,
}

/// See the module.
#[derive(Debug)]
pub struct Placement {
    pub view: Arc<View>,
    pub formed: Arc<Formed>,
    /// Sent with each message, so that replicas notice a stale coordinator.
    pub route: Route,
    /// The local data center first, and in each the preferred nodes first.
    pub owners: SmallVec<[Owner; 3]>,

    tallies: RefCell<SmallVec<[Template; 2]>>,
}

impl Placement {
    /// # Errors
    /// The view has no such partition.
    pub(super) fn new(view: Arc<View>, partition: Partition) -> Result<Self, RequestError> {
        let formed = view.formed.clone().ok_or(RequestError::NotFormed)?;
        let ring = &formed.ring;
        let (version, entry_hash) =
            ring.version(partition).ok_or_else(|| RequestError::NotServing {
                reason: "the cluster document names no owner of this key".to_string(),
            })?;
        let mut owners = SmallVec::<[Owner; 3]>::new();
        for slot in ring.seats(partition) {
            owners.extend(slot.writers.iter().map(|&node| Owner {
                node,
                datacenter: slot.datacenter.clone(),
                remote: slot.datacenter != view.datacenter,
                health: if node == view.me { 0 } else { view.rank(node) },
                reads: slot.reader == Some(node),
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

    pub(super) fn owner(&self, node: NodeId) -> Option<&Owner> {
        self.owners.iter().find(|owner| owner.node == node)
    }

    pub(super) fn readers(&self) -> impl Iterator<Item = &Owner> {
        self.owners.iter().filter(|owner| owner.reads)
    }

    /// Whether this node has a replica that serves reads, and so may coordinate writes.
    pub(super) fn owns(&self) -> bool {
        self.owner(self.view.me).is_some_and(|owner| owner.reads)
    }

    /// N.
    pub(super) fn replicas(&self) -> u32 {
        self.formed.ring.seats(self.route.partition).len() as u32
    }

    /// The epoch since which a node has held its replica.
    pub(super) fn tenure(&self, node: NodeId) -> Option<u64> {
        self.formed.ring.document().entry(self.route.partition)?.tenure(node)
    }

    /// Whether a member is in another data center than this node.
    pub(super) fn is_remote(&self, node: NodeId) -> bool {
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
    pub(super) fn fallbacks(&self) -> Fallbacks {
        Fallbacks::new(&self.formed.ring, self.route.partition, |node| self.view.rank(node) == 0)
    }

    /// An empty tally for a write.
    pub(super) fn write_tally(&self, level: Level) -> Result<Tally, LevelError> {
        self.template(level, false, |template| template.tally.clone())
    }

    /// An empty tally for a read.
    pub(super) fn read_tally(&self, level: Level) -> Result<Tally, LevelError> {
        self.template(level, true, |template| template.tally.clone())
    }

    /// Whether a read needs no other replica than this node's.
    pub(super) fn reads_locally(&self, level: Level) -> bool {
        self.template(level, true, |template| template.is_local).unwrap_or(false)
    }

    fn template<T>(
        &self,
        level: Level,
        reads: bool,
        get: impl FnOnce(&Template) -> T,
    ) -> Result<T, LevelError> {
        let mut tallies = self.tallies.borrow_mut();
        if let Some(template) =
            tallies.iter().find(|known| (known.level, known.reads) == (level, reads))
        {
            return Ok(get(template));
        }
        let nodes =
            |slot: &Seat| if reads { Vec::from_iter(slot.reader) } else { slot.writers.clone() };
        let slots = self.formed.ring.seats(self.route.partition).iter();
        let slots: Vec<_> = slots.map(|slot| (nodes(slot), &slot.datacenter)).collect();
        let tally = Tally::over(level, &slots, &self.view.datacenter)?;
        let me = self.owner(self.view.me).filter(|me| !me.moving);
        let is_local = me.is_some_and(|me| tally.clone().ack(me.node) == Ok(Progress::Done));
        tallies.push(Template { level, reads, is_local, tally });
        Ok(get(&tallies[tallies.len() - 1]))
    }
}

/// A worker's cache of placements.
#[derive(Default)]
pub struct Placements {
    view: Option<Arc<View>>,
    /// By partition index, modulo [`CACHED_MAX`].
    cached: Vec<Option<Rc<Placement>>>,
}

impl Placements {
    /// Empties the cache unless it is valid under `view`, and returns whether it did.
    pub(super) fn update(&mut self, view: &Arc<View>) -> bool {
        if self.view.as_ref().is_some_and(|known| Arc::ptr_eq(known, view)) {
            return false;
        }
        let changed = self.view.replace(view.clone()).is_none_or(|old| !old.routes_like(view));
        if changed {
            self.cached.clear();
        }
        changed
    }

    /// `view` is that of the last [`Self::update`].
    pub(super) fn get(
        &mut self,
        view: &Arc<View>,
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
