//! Models changes to the key's owners: partition moves and rebuilds by the rules of `ring::moves`.
//! Data is copied in a single step.
//!
//! A partition's *entry* in the cluster document lists its replica slots and their owners. A
//! *tenure* is one node's uninterrupted ownership of a slot.

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, QuorumTally};
use kvasir_core::ring::moves::{Holder, PartitionSlots, Proof, Resize, SlotStage, check_forward};
use kvasir_core::version::Record;

use super::replica::Disk;
use super::rules::Mutation;
use super::world::World;

pub fn node_id(node: usize) -> NodeId {
    NodeId::from_bytes([node as u8 + 1; 16])
}

/// One version of the partition's entry, with the nodes that serve reads and writes under it.
pub struct Entry {
    pub slots: Vec<((), SlotStage<usize>)>,
    pub resize: Option<Resize<usize>>,
    pub readers: Vec<usize>,
    pub writers: Vec<usize>,
    /// Empty majority tallies for reads and for writes.
    pub read: QuorumTally,
    pub write: QuorumTally,
}

impl Entry {
    pub fn new(slots: Vec<((), SlotStage<usize>)>, resize: Option<Resize<usize>>) -> Self {
        let count = |holders_of: fn(&SlotStage<usize>) -> Vec<Holder<usize>>| {
            let ids = |slot_state| {
                holders_of(slot_state).iter().map(|holder| node_id(holder.node)).collect()
            };
            let counted: Vec<_> =
                slots.iter().map(|((), slot_state)| (ids(slot_state), "")).collect();
            let nodes = slots
                .iter()
                .flat_map(|((), slot_state)| holders_of(slot_state))
                .map(|holder| holder.node);
            let joint = resize.map(|resize| resize.joint(nodes.clone()));
            (
                nodes.collect(),
                QuorumTally::joint(ConsistencyLevel::Quorum, &counted, "", joint)
                    .expect("there are slots"),
            )
        };
        let (readers, read) = count(|slot_state| slot_state.reader().into_iter().collect());
        let (writers, write) = count(|slot_state| slot_state.writers().collect());
        Self { slots, resize, readers, writers, read, write }
    }

    pub fn is_changing(&self) -> bool {
        self.resize.is_some() || self.moving_slot().is_some()
    }

    fn moving_slot(&self) -> Option<usize> {
        self.slots.iter().position(|((), slot_state)| slot_state.is_moving())
    }

    fn tenure(&self, node: usize) -> Option<u64> {
        self.slots.iter().find_map(|((), slot_state)| slot_state.tenure(node))
    }
}

pub struct Ring {
    pub entries: Vec<Entry>,
    /// Proofs of the data transfers that new owners have completed.
    pub copy_proofs: Vec<Proof<usize>>,
}

impl Ring {
    pub fn new(owners: usize) -> Self {
        let slots = (0..owners).map(|node| ((), SlotStage::Stable(Holder { node, since: 0 })));
        Self { entries: vec![Entry::new(slots.collect(), None)], copy_proofs: Vec::new() }
    }

    pub fn entry(&self, version: u64) -> &Entry {
        &self.entries[version as usize]
    }

    pub fn version(&self) -> u64 {
        self.entries.len() as u64 - 1
    }

    pub fn newest(&self) -> &Entry {
        self.entry(self.version())
    }
}

impl World<'_> {
    pub fn serves(&self, node: usize) -> bool {
        let replica = &self.nodes[node];
        replica.tenure.is_some() && self.ring.entry(replica.version).writers.contains(&node)
    }

    /// Persists a version of the entry on `node`. A node that begins a new tenure starts empty.
    pub fn learn(&mut self, node: usize, version: u64) {
        let replica = &mut self.nodes[node];
        if version <= replica.version {
            return;
        }
        replica.version = version;
        let tenure = self.ring.entry(version).tenure(node);
        if tenure.is_some() && tenure != replica.tenure {
            replica.tenure = tenure;
            replica.put(Record::default());
        }
    }

    /// Takes one step of a move or a rebuild.
    pub fn advance_move(&mut self) {
        if self.family.resizes && self.advance_resize() {
            return;
        }
        let Some(slot) = self.ring.newest().moving_slot() else { return self.begin_move() };
        let (version, slots) = (self.ring.version(), self.ring.newest().slots.clone());
        let (slot_state, slots) = (
            slots[slot].1,
            PartitionSlots { version, slots: &slots, moving: slot, abandoned: &[] },
        );
        let fences = self.nodes.iter().enumerate();
        let fences = fences.map(|(node, replica)| Proof::Fenced { node, version: replica.version });
        let proofs: Vec<_> = fences.chain(self.ring.copy_proofs.iter().copied()).collect();
        if let Some(cancelled) = slot_state.cancel().filter(|_| self.one_in(10)) {
            return self.update_slot(slot, cancelled);
        }
        if let Some((_, next)) =
            slot_state.forward().filter(|_| check_forward(&slots, &proofs).is_ok())
        {
            self.record_event(slot, "slot advanced");
            return self.update_slot(slot, next);
        }
        let other = self.pick(&slots.others().map(|(_, holder)| holder).collect::<Vec<_>>());
        match slot_state {
            SlotStage::Copying { from, to } => {
                self.copy(from, to, Proof::Streamed { to, source: from, fenced: to.since });
            }
            SlotStage::Switched { from, .. } => {
                let node = self.pick(&[from.node, other.node]);
                self.learn(node, version);
            }
            SlotStage::Fencing { to, .. } | SlotStage::Merging { to } if self.one_in(3) => {
                self.copy(other, to, Proof::Merged { to, source: other, fenced: to.since });
            }
            _ => self.learn(other.node, version),
        }
    }

    fn begin_move(&mut self) {
        let (slot, epoch) =
            (self.below(self.ring.newest().slots.len() as u64) as usize, self.ring.version() + 1);
        let (entry, nodes) = (self.ring.newest(), self.nodes.len());
        let (slot_state, node) = (entry.slots[slot].1, entry.readers[slot]);
        let new_owner =
            (0..nodes).find(|node| entry.tenure(*node).is_none()).expect("one node owns no slot");
        if !self.one_in(4) {
            return self.update_slot(
                slot,
                slot_state.begin(new_owner, epoch).expect("the slot is stable"),
            );
        }
        self.record_event(node, "disk lost");
        self.learn(node, epoch - 1);
        let is_wiped = self.one_in(2);
        let replica = &mut self.nodes[node];
        replica.disk = if is_wiped { Disk::default() } else { replica.snapshot.clone() };
        self.crash(node);
        if !self.has_mutation(Mutation::LostDiskVotes) {
            self.nodes[node].tenure = None;
            self.update_slot(slot, slot_state.replace(node, epoch));
        }
    }

    fn update_slot(&mut self, slot: usize, slot_state: SlotStage<usize>) {
        let mut slots = self.ring.newest().slots.clone();
        slots[slot].1 = slot_state;
        self.ring.entries.push(Entry::new(slots, None));
        self.trace(&format_args!("version {}: {slot_state:?}", self.ring.version()));
    }

    pub fn copy(&mut self, from: Holder<usize>, to: Holder<usize>, proof: Proof<usize>) {
        if self.ring.copy_proofs.contains(&proof) {
            return;
        }
        self.learn(from.node, to.since);
        self.learn(to.node, to.since);
        let mut set = self.nodes[from.node].record.set.clone();
        if self.has_mutation(Mutation::CopyWithoutRegister) {
            set = set.with_register(None);
        }
        self.merge(to.node, &set);
        self.nodes[to.node].sync();
        self.ring.copy_proofs.push(proof);
    }
}
