//! Fallback node selection for a sloppy quorum: the next healthy nodes on the ring in the owner's
//! data center, each on a machine with no owner and no other fallback node.
//!
//! Readers and writers that agree on which nodes are healthy find the same fallback nodes in the
//! same order, so a fallback replica can be read by key.

use std::collections::{BTreeMap, VecDeque};

use crate::id::NodeId;
use crate::ring::{Partition, Ring};

/// Bounds how many fallback nodes a request tries.
const CANDIDATES_PER_OWNER: usize = 3;

/// The fallback nodes that one request can still use, by data center.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FallbackCandidates {
    queues: BTreeMap<String, VecDeque<NodeId>>,
    /// The number of owners per data center.
    owner_counts: BTreeMap<String, usize>,
}

impl FallbackCandidates {
    /// Selects a partition's candidates among the `usable` nodes.
    pub fn new(ring: &Ring, partition: Partition, usable: impl Fn(NodeId) -> bool) -> Self {
        let mut owners: BTreeMap<String, usize> = BTreeMap::new();
        for owner in ring.owners(partition) {
            *owners.entry(owner.datacenter.clone()).or_default() += 1;
        }
        let candidates = |(datacenter, owners): (&String, &usize)| {
            let non_owners = ring.fallback_candidates(partition, datacenter, &usable);
            let nodes =
                non_owners.take(owners * CANDIDATES_PER_OWNER).map(|owner| owner.node).collect();
            (datacenter.clone(), nodes)
        };
        Self { queues: owners.iter().map(candidates).collect(), owner_counts: owners }
    }

    pub fn take(&mut self, datacenter: &str) -> Option<NodeId> {
        self.queues.get_mut(datacenter)?.pop_front()
    }

    pub fn has_candidate(&self, datacenter: &str) -> bool {
        self.queues.get(datacenter).is_some_and(|queue| !queue.is_empty())
    }

    /// Removes a node that the request already uses as a replica.
    pub fn remove(&mut self, node: NodeId) {
        for queue in self.queues.values_mut() {
            queue.retain(|candidate| *candidate != node);
        }
    }

    /// Returns the nodes that may coordinate when no owner can, in order of preference: as many per
    /// data center as it has owners, starting with `local`.
    pub fn coordinators(&self, local: &str) -> Vec<NodeId> {
        let first = |datacenter: &String| {
            let queue = self.queues.get(datacenter).into_iter().flatten();
            queue.copied().take(self.owner_counts.get(datacenter).copied().unwrap_or(0))
        };
        let (local_first, remote): (Vec<_>, Vec<_>) =
            self.queues.keys().partition(|datacenter| *datacenter == local);
        local_first.into_iter().chain(remote).flat_map(first).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::SealedDocument;
    use crate::ring::fixtures::{cluster, multi_dc_cluster, node};
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        /// Candidates are usable non-owners on distinct machines, and below the limit none is
        /// omitted.
        #[test]
        fn fallbacks_are_usable_and_on_distinct_machines(
            nodes in 4_u8..9,
            replicas in 1_u32..4,
            down in prop::collection::btree_set(0_u8..9, 0..5),
            shared in prop::collection::vec(0_u8..9, 9),
            index in any::<u32>(),
        ) {
            let mut document = cluster(nodes, replicas);
            // Any node that is not an owner may share a machine with another node.
            let bits = document.partition_bits;
            let partition = Partition { k: bits, index: index % (1 << bits) };
            let owners: BTreeSet<_> = document.owners(partition).iter().map(|o| o.node).collect();
            for number in (0..nodes).filter(|n| !owners.contains(&node(*n))) {
                let machine = format!("machine{}", shared[usize::from(number)] % nodes);
                document.members.get_mut(&node(number)).unwrap().machine = machine;
            }
            let machine = |id: &NodeId| document.members[id].machine.clone();
            let usable = |id: NodeId| !down.iter().any(|d| node(*d) == id);
            let ring = Ring::new(SealedDocument::new(document.clone()));
            let mut fallbacks = FallbackCandidates::new(&ring, partition, usable);
            let coordinators = fallbacks.coordinators("dc1");
            prop_assert!(coordinators.len() <= replicas as usize);
            prop_assert_eq!(fallbacks.has_candidate("dc1"), !coordinators.is_empty());
            let taken: Vec<_> = std::iter::from_fn(|| fallbacks.take("dc1")).collect();
            prop_assert_eq!(&taken[..coordinators.len()], &coordinators[..]);
            let mut machines: BTreeSet<_> = owners.iter().map(machine).collect();
            for id in &taken {
                prop_assert!(usable(*id) && !owners.contains(id));
                prop_assert!(machines.insert(machine(id)), "two replicas share a machine");
            }
            let missed = document.members.keys().any(|id| usable(*id) && !machines.contains(&machine(id)));
            prop_assert!(!missed || taken.len() == replicas as usize * CANDIDATES_PER_OWNER);
            prop_assert_eq!(fallbacks.take("elsewhere"), None);
        }
    }

    proptest! {
        /// A candidate is in its owner's data center, and local coordinators precede remote ones.
        #[test]
        fn fallbacks_stay_in_their_data_center(
            nodes in 6_u8..12,
            replicas in 1_u32..4,
            down in prop::collection::btree_set(0_u8..12, 0..8),
            index in any::<u32>(),
        ) {
            let document = multi_dc_cluster(nodes, replicas, 2);
            let k = document.partition_bits;
            let partition = Partition { k, index: index % (1 << k) };
            let ring = Ring::new(SealedDocument::new(document.clone()));
            let usable = |id: NodeId| !down.iter().any(|d| node(*d) == id);
            let mut fallbacks = FallbackCandidates::new(&ring, partition, usable);
            let datacenter_of = |id: &NodeId| document.members[id].datacenter.clone();
            for local in ["dc1", "dc2"] {
                let order: Vec<_> = fallbacks.coordinators(local).iter().map(datacenter_of).collect();
                let own = order.iter().take_while(|name| *name == local).count();
                prop_assert!(order[own..].iter().all(|name| name != local), "{order:?}");
            }
            for name in ["dc1", "dc2"] {
                let eligible = document.members.iter().filter(|(id, member)| {
                    member.datacenter == name && usable(**id) && !ring.is_owner(partition, **id)
                });
                let eligible = eligible.count();
                prop_assert_eq!(fallbacks.has_candidate(name), eligible > 0);
                let taken: Vec<_> = std::iter::from_fn(|| fallbacks.take(name)).collect();
                prop_assert_eq!(taken.len(), eligible.min(replicas as usize * CANDIDATES_PER_OWNER));
                prop_assert!(taken.iter().all(|id| datacenter_of(id) == name));
            }
        }
    }

    #[test]
    fn fallbacks_skip_removed_node() {
        let ring = Ring::new(SealedDocument::new(cluster(6, 3)));
        let partition = Partition { k: ring.document().partition_bits, index: 0 };
        let mut fallbacks = FallbackCandidates::new(&ring, partition, |_| true);
        let first = fallbacks.coordinators("dc1")[0];
        fallbacks.remove(first);
        assert!(std::iter::from_fn(|| fallbacks.take("dc1")).all(|node| node != first));
    }
}
