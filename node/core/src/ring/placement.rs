//! The routing view of a cluster document: owners, partition versions and the ring walk.
//!
//! The view is built once per document, and lookups copy nothing. A walk from a partition visits
//! each node once: the partition's owners, then the owners of the following partitions, and last
//! the members that own nothing. Nodes for fallback replicas are chosen in this order.

use std::collections::{BTreeMap, BTreeSet};

use super::consistent_hash::key_hash;
use super::document::slot::Slot;
use super::document::{Document, DocumentHash, Owner, PartitionEntry, SealedDocument};
use super::moves::{Resize, SlotStage};
use super::partition::Partition;
use crate::id::NodeId;
use crate::quorum::Joint;

/// A cluster document, indexed for routing.
#[derive(Clone, Debug)]
pub struct Ring {
    document: SealedDocument,
    partitions: Vec<PartitionRouting>,
    /// Each member's position in its data center, in order of node ID.
    ordinals: BTreeMap<NodeId, u32>,
}

#[derive(Clone, Debug)]
struct PartitionRouting {
    owners: Vec<Owner>,
    slots: Vec<ReplicaSlot>,
    stages: smallvec::SmallVec<SlotStage<NodeId>, 3>,
    resize: Option<Resize<NodeId>>,
    /// The version and hash of the partition's entry.
    version: (u64, u64),
}

/// One replica as a request sees it. It counts once, even while it moves and has two writers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSlot {
    pub datacenter: String,
    /// The nodes that must all store a write. Empty if the slot cannot count for writes.
    pub writers: Vec<NodeId>,
    /// The node that serves reads, or `None` if the slot cannot count for reads.
    pub reader: Option<NodeId>,
}

impl Ring {
    /// Indexes a document, which must be valid.
    pub fn new(document: SealedDocument) -> Self {
        let cleared = document.clears.latest();
        let routing = document.table.iter().map(|entry| PartitionRouting {
            owners: entry.owners().collect(),
            slots: slots(entry).collect(),
            stages: entry.slots.values().flatten().map(Slot::stage).collect(),
            resize: entry.resize,
            version: (entry.version.max(cleared), entry.entry_hash()),
        });
        let partitions = routing.collect();
        let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
        let ordinals = document.members.iter().map(|(node, member)| {
            (*node, *counts.entry(&member.datacenter).and_modify(|count| *count += 1).or_default())
        });
        let ordinals = ordinals.collect();
        Self { document, partitions, ordinals }
    }

    /// A sort key with which node `from` chooses among equally good members. It is the same for all
    /// partitions, so that the node's requests go to few peers and batch well. It is rotated for
    /// each `from`, so that the load is even.
    pub fn preference(&self, from: NodeId, to: NodeId) -> u32 {
        let ordinal = |node| self.ordinals.get(&node).copied().unwrap_or(0);
        ordinal(to).wrapping_sub(ordinal(from))
    }

    pub fn document(&self) -> &Document {
        &self.document
    }

    pub fn sealed(&self) -> &SealedDocument {
        &self.document
    }

    pub fn epoch(&self) -> u64 {
        self.document.epoch
    }

    pub fn hash(&self) -> DocumentHash {
        self.document.hash()
    }

    pub fn locate(&self, bucket: &[u8], key: &[u8]) -> (u64, Partition) {
        let hash = key_hash(self.document.seed, bucket, key);
        (hash, self.document.partition_of(hash))
    }

    /// Returns the nodes that store the partition's writes, by data center name and then by slot.
    pub fn owners(&self, partition: Partition) -> &[Owner] {
        self.routing(partition).map_or(&[], |routing| &routing.owners)
    }

    /// Returns the partition's replicas, in the order of its owners.
    pub fn slots(&self, partition: Partition) -> &[ReplicaSlot] {
        self.routing(partition).map_or(&[], |routing| &routing.slots)
    }

    /// Returns the version and hash of the partition's entry in the cluster document, which
    /// requests carry. Clearing any bucket counts as a new version.
    pub fn version(&self, partition: Partition) -> Option<(u64, u64)> {
        Some(self.routing(partition)?.version)
    }

    /// Returns the move stage of the node's replica, and the epoch in which the node gained it.
    pub fn stage_of(&self, partition: Partition, node: NodeId) -> Option<(SlotStage<NodeId>, u64)> {
        self.routing(partition)?.stages.iter().find_map(|stage| Some((*stage, stage.tenure(node)?)))
    }

    pub fn is_owner(&self, partition: Partition, node: NodeId) -> bool {
        self.owners(partition).iter().any(|owner| owner.node == node)
    }

    pub fn resize(&self, partition: Partition) -> Option<Resize<NodeId>> {
        self.routing(partition)?.resize
    }

    /// Returns how quorums of [`Self::slots`] are counted while their number changes.
    pub fn joint(&self, partition: Partition) -> Option<Joint> {
        Some(self.resize(partition)?.joint(self.owners(partition).iter().map(|owner| owner.node)))
    }

    /// Whether the node serves reads from a whole replica, which allows it to coordinate requests.
    pub fn is_reader(&self, partition: Partition, node: NodeId) -> bool {
        self.slots(partition).iter().any(|slot| slot.reader == Some(node))
            && self.resize(partition) != Some(Resize::Adding(node))
    }

    /// Lazily yields every member once, in the order that the module header describes.
    pub fn walk(&self, partition: Partition) -> impl Iterator<Item = Owner> + '_ {
        let start = self.routing(partition).map_or(0, |_| partition.index as usize);
        let around = self.partitions.iter().cycle().skip(start).take(self.partitions.len());
        let owners = around.flat_map(|routing| routing.owners.iter().cloned());
        let rest = self
            .document
            .members
            .iter()
            .map(|(&node, member)| Owner { node, datacenter: member.datacenter.clone() });
        let mut seen = BTreeSet::new();
        let member_count = self.document.members.len();
        owners.chain(rest).filter(move |owner| seen.insert(owner.node)).take(member_count)
    }

    /// Yields the nodes in `datacenter` that could hold a fallback replica, in walk order: one per
    /// machine, skipping machines that host an owner. `usable` filters out unhealthy nodes first,
    /// so that a machine whose first node is down offers its next one.
    pub fn fallback_candidates<'a>(
        &'a self,
        partition: Partition,
        datacenter: &'a str,
        usable: impl Fn(NodeId) -> bool + 'a,
    ) -> impl Iterator<Item = Owner> + 'a {
        let members = &self.document.members;
        let mut machines: BTreeSet<&str> = self
            .owners(partition)
            .iter()
            .filter(|owner| owner.datacenter == datacenter)
            .filter_map(|owner| Some(members.get(&owner.node)?.machine.as_str()))
            .collect();
        self.walk(partition).filter(move |owner| {
            owner.datacenter == datacenter
                && usable(owner.node)
                && members.get(&owner.node).is_some_and(|member| machines.insert(&member.machine))
        })
    }

    fn routing(&self, partition: Partition) -> Option<&PartitionRouting> {
        (partition.k == self.document.partition_bits)
            .then(|| self.partitions.get(partition.index as usize))
            .flatten()
    }
}

fn slots(entry: &PartitionEntry) -> impl Iterator<Item = ReplicaSlot> {
    let slots = entry.slots.iter().flat_map(|(dc, slots)| slots.iter().map(move |s| (dc, s)));
    slots.map(|(datacenter, slot)| ReplicaSlot {
        datacenter: datacenter.clone(),
        writers: slot.writers().collect(),
        reader: slot.reader(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::fixtures::{cluster, node};
    use crate::ring::{Slot, SlotState, Successor};
    use proptest::prelude::*;

    #[test]
    fn walk_starts_with_owners_and_visits_each_member_once() {
        let mut document = cluster(6, 3);
        let idle = node(99);
        let mut member = document.members[&node(0)].clone();
        member.machine = "idle".into();
        document.members.insert(idle, member);
        let ring = Ring::new(SealedDocument::new(document));
        for partition in Partition::all(ring.document().partition_bits) {
            let walk: Vec<_> = ring.walk(partition).collect();
            assert_eq!(&walk[..3], ring.owners(partition));
            assert_eq!(walk.len(), 7);
            assert_eq!(walk[6].node, idle, "members without slots come last");
            let distinct: BTreeSet<_> = walk.iter().map(|owner| owner.node).collect();
            assert_eq!(distinct.len(), 7);
        }
    }

    #[test]
    fn fallback_candidates_are_on_distinct_machines() {
        let mut document = cluster(6, 3);
        document.members.get_mut(&node(5)).unwrap().machine =
            document.members[&node(4)].machine.clone();
        let ring = Ring::new(SealedDocument::new(document));
        for partition in Partition::all(ring.document().partition_bits) {
            let machine = |owner: &Owner| ring.document().members[&owner.node].machine.clone();
            let mut machines: Vec<_> = ring.owners(partition).iter().map(machine).collect();
            machines
                .extend(ring.fallback_candidates(partition, "dc1", |_| true).map(|o| machine(&o)));
            let distinct: BTreeSet<_> = machines.iter().collect();
            let doubled = ring.is_owner(partition, node(4)) && ring.is_owner(partition, node(5));
            assert_eq!(distinct.len(), machines.len() - usize::from(doubled));
            assert_eq!(distinct.len(), 5, "every machine is offered");
            assert_eq!(ring.fallback_candidates(partition, "dc1", |n| n == node(77)).count(), 0);
            assert_eq!(ring.fallback_candidates(partition, "elsewhere", |_| true).count(), 0);
        }
    }

    #[test]
    fn partition_outside_the_ring_has_no_owners() {
        let ring = Ring::new(SealedDocument::new(cluster(3, 3)));
        let k = ring.document().partition_bits;
        assert!(ring.owners(Partition { k: k + 1, index: 0 }).is_empty());
        assert!(ring.owners(Partition { k, index: 1 << k }).is_empty());
        assert_eq!(ring.version(Partition { k: k + 1, index: 0 }), None);
    }

    #[test]
    fn slot_state_determines_writers_reader_and_owners() {
        let next = Successor { node: node(7), since: 2 };
        let states: [(SlotState, &[u8], Option<u8>); 5] = [
            (SlotState::Stable, &[0], Some(0)),
            (SlotState::Copying(next), &[0, 7], Some(0)),
            (SlotState::Switched(next), &[7, 0], Some(7)),
            (SlotState::Fencing(next), &[], None),
            (SlotState::Merging(next), &[7], None),
        ];
        for (state, writers, reader) in states {
            let mut document = cluster(4, 3).child();
            let entry = &mut document.table[0];
            entry.version = 2;
            let slot = &mut entry.slots.get_mut("dc1").unwrap()[0];
            *slot = Slot { owner: node(0), since: 1, state };
            for (index, slot) in entry.slots.get_mut("dc1").unwrap()[1..].iter_mut().enumerate() {
                slot.owner = node(1 + index as u8);
            }
            let k = document.partition_bits;
            let ring = Ring::new(SealedDocument::new(document));
            let partition = Partition { k, index: 0 };
            let slots = ring.slots(partition);
            let numbers = |numbers: &[u8]| numbers.iter().copied().map(node).collect::<Vec<_>>();
            assert_eq!((slots.len(), &slots[0].writers), (3, &numbers(writers)), "{state:?}");
            assert_eq!(slots[0].reader, reader.map(node), "{state:?}");
            let owners: Vec<_> = ring.owners(partition).iter().map(|owner| owner.node).collect();
            assert_eq!(owners, [numbers(writers), numbers(&[1, 2])].concat());
            assert_eq!(ring.is_owner(partition, node(7)), writers.contains(&7));
            assert_eq!(ring.is_reader(partition, node(0)), reader == Some(0));
        }
    }

    proptest! {
        #[test]
        fn key_lookup_agrees_with_the_document(bucket in "[a-z]{1,8}", key in "[a-z]{1,20}") {
            let document = cluster(5, 3);
            let ring = Ring::new(SealedDocument::new(document.clone()));
            let (hash, partition) = ring.locate(bucket.as_bytes(), key.as_bytes());
            prop_assert!(partition.contains(hash));
            prop_assert_eq!(ring.owners(partition), &document.owners(partition)[..]);
            let (version, entry) = ring.version(partition).unwrap();
            prop_assert_eq!(version, 1);
            prop_assert_eq!(entry, document.entry(partition).unwrap().entry_hash());
        }
    }
}
