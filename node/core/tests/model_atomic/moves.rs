//! Who owns the key: moves and rebuilds by the rules of `ring::moves`. A copy is taken in one step.

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Level, Tally};
use kvasir_core::ring::moves::{Holder, Place, Proof, Slots, missing};
use kvasir_core::version::Record;

use super::replica::Disk;
use super::rules::Weakness;
use super::world::World;

pub fn node_id(node: usize) -> NodeId {
    NodeId::from_bytes([node as u8 + 1; 16])
}

/// One version of the partition's entry.
pub struct Entry {
    pub slots: Vec<((), Place<usize>)>,
    pub readers: Vec<usize>,
    pub writers: Vec<usize>,
    /// Empty counts towards a majority.
    pub read: Tally,
    pub write: Tally,
}

impl Entry {
    fn new(slots: Vec<((), Place<usize>)>) -> Self {
        let count = |of: fn(&Place<usize>) -> Vec<Holder<usize>>| {
            let ids = |place| of(place).iter().map(|holder| node_id(holder.node)).collect();
            let counted: Vec<_> = slots.iter().map(|((), place)| (ids(place), "")).collect();
            let nodes = slots.iter().flat_map(|((), place)| of(place)).map(|holder| holder.node);
            (nodes.collect(), Tally::over(Level::Quorum, &counted, "").expect("there are slots"))
        };
        let (readers, read) = count(|place| place.reader().into_iter().collect());
        let (writers, write) = count(|place| place.writers().collect());
        Self { slots, readers, writers, read, write }
    }

    /// The index of the slot that moves.
    pub fn moving(&self) -> Option<usize> {
        self.slots.iter().position(|((), place)| place.is_moving())
    }

    fn tenure(&self, node: usize) -> Option<u64> {
        self.slots.iter().find_map(|((), place)| place.tenure(node))
    }
}

pub struct Ring {
    entries: Vec<Entry>,
    /// What new holders have copied.
    copies: Vec<Proof<usize>>,
}

impl Ring {
    pub fn new(owners: usize) -> Self {
        let slots = (0..owners).map(|node| ((), Place::Stable(Holder { node, since: 0 })));
        Self { entries: vec![Entry::new(slots.collect())], copies: Vec::new() }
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

    /// A node persists a version of the entry. In a new tenure it begins empty.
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

    /// One step of a move or a rebuild.
    pub fn drive(&mut self) {
        let Some(slot) = self.ring.newest().moving() else { return self.begin_move() };
        let (version, slots) = (self.ring.version(), self.ring.newest().slots.clone());
        let (place, slots) = (slots[slot].1, Slots { version, slots: &slots, moving: slot });
        let fences = self.nodes.iter().enumerate();
        let fences = fences.map(|(node, replica)| Proof::Fenced { node, version: replica.version });
        let proofs: Vec<_> = fences.chain(self.ring.copies.iter().copied()).collect();
        if let Some(back) = place.cancel().filter(|_| self.one_in(10)) {
            return self.change(slot, back);
        }
        if let Some((_, next)) = place.forward().filter(|_| missing(&slots, &proofs).is_ok()) {
            self.note(slot, "slot advanced");
            return self.change(slot, next);
        }
        let other = self.pick(&slots.others().map(|(_, holder)| holder).collect::<Vec<_>>());
        match place {
            Place::Copying { from, to } => {
                self.copy(from, to, Proof::Streamed { to, source: from, fenced: to.since });
            }
            Place::Switched { from, .. } => {
                let node = self.pick(&[from.node, other.node]);
                self.learn(node, version);
            }
            Place::Fencing { to, .. } | Place::Merging { to } if self.one_in(3) => {
                self.copy(other, to, Proof::Merged { to, source: other, fenced: to.since });
            }
            _ => self.learn(other.node, version),
        }
    }

    fn begin_move(&mut self) {
        let (slot, epoch) =
            (self.below(self.family.owners as u64) as usize, self.ring.version() + 1);
        let (entry, nodes) = (self.ring.newest(), self.nodes.len());
        let (place, node) = (entry.slots[slot].1, entry.readers[slot]);
        let spare = (0..nodes).find(|node| entry.tenure(*node).is_none()).expect("one is spare");
        if !self.one_in(4) {
            return self.change(slot, place.begin(spare, epoch).expect("the slot is stable"));
        }
        self.note(node, "disk lost");
        self.learn(node, epoch - 1);
        let is_wiped = self.one_in(2);
        let replica = &mut self.nodes[node];
        replica.disk = if is_wiped { Disk::default() } else { replica.snapshot.clone() };
        self.crash(node);
        if !self.weak(Weakness::LostDiskVotes) {
            self.nodes[node].tenure = None;
            self.change(slot, place.replace(node, epoch));
        }
    }

    fn change(&mut self, slot: usize, place: Place<usize>) {
        let mut slots = self.ring.newest().slots.clone();
        slots[slot].1 = place;
        self.ring.entries.push(Entry::new(slots));
        self.trace(&format_args!("version {}: {place:?}", self.ring.version()));
    }

    fn copy(&mut self, from: Holder<usize>, to: Holder<usize>, proof: Proof<usize>) {
        if self.ring.copies.contains(&proof) {
            return;
        }
        self.learn(from.node, to.since);
        self.learn(to.node, to.since);
        let mut set = self.nodes[from.node].record.set.clone();
        if self.weak(Weakness::CopyWithoutRegister) {
            set = set.with_register(None);
        }
        self.merge(to.node, &set);
        self.nodes[to.node].sync();
        self.ring.copies.push(proof);
    }
}
