//! The partition's entry in each cluster document, and the driver that advances its changes.

use kvasir_core::ring::ReplicaSlot;
use kvasir_core::ring::moves::{Holder, PartitionSlots, Proof, Resize, SlotStage, check_forward};
use kvasir_journal::{Acceptors, Standing};

use super::world::{NODES, World, id};

const ERA: u64 = 1_000_000_000;

#[derive(Clone)]
pub struct Entry {
    /// Each document changes the routing version, so this is also its epoch.
    pub version: u64,
    pub incarnation: u64,
    pub slots: Vec<((), SlotStage<usize>)>,
    pub resize: Option<Resize<usize>>,
}

pub struct Partition {
    entries: Vec<Entry>,
    proofs: Vec<Proof<usize>>,
    /// The nodes that a recovery has given up. They go on by themselves.
    given_up: Vec<usize>,
    /// The generation rises once in about this many steps.
    pub generation_steps: usize,
}

impl Entry {
    pub fn stage(&self, node: usize) -> Option<SlotStage<usize>> {
        self.slots.iter().map(|(_, stage)| *stage).find(|stage| stage.tenure(node).is_some())
    }

    pub fn tenure(&self, node: usize) -> Option<u64> {
        self.stage(node)?.tenure(node)
    }

    pub fn standing(&self, node: usize, floor: u64) -> Standing {
        let is_usable = |holder: Holder<usize>| holder.node == node && holder.since > floor;
        let stage = self.stage(node);
        Standing {
            version: self.version,
            reads: stage.and_then(|stage| stage.reader()).is_some_and(is_usable),
            stores: stage.is_some_and(|stage| stage.writers().any(is_usable)),
        }
    }

    pub fn acceptors(&self) -> Acceptors {
        let slot = |(_, stage): &((), SlotStage<usize>)| ReplicaSlot {
            datacenter: String::new(),
            writers: stage.writers().map(|holder| id(holder.node)).collect(),
            reader: stage.reader().map(|holder| id(holder.node)),
        };
        let joint =
            self.resize.map(|resize| resize.joint(self.holders().iter().map(|one| one.node)));
        Acceptors::new(self.version, &Vec::from_iter(self.slots.iter().map(slot)), joint).unwrap()
    }

    /// Returns the holders that serve reads.
    pub fn holders(&self) -> Vec<Holder<usize>> {
        self.slots.iter().filter_map(|(_, stage)| stage.reader()).collect()
    }

    fn moving(&self) -> Option<usize> {
        self.slots.iter().position(|(_, stage)| stage.is_moving())
    }
}

impl Partition {
    pub fn new(replicas: usize) -> Self {
        let slots = (0..replicas).map(|node| ((), SlotStage::Stable(Holder { node, since: 1 })));
        let first = Entry { version: 1, incarnation: 0, slots: slots.collect(), resize: None };
        Self {
            entries: vec![first],
            proofs: Vec::new(),
            given_up: Vec::new(),
            generation_steps: 12,
        }
    }

    pub fn entry(&self, document: usize) -> &Entry {
        &self.entries[document]
    }

    pub fn newest(&self) -> usize {
        self.entries.len() - 1
    }

    pub fn current(&self) -> &Entry {
        self.entry(self.newest())
    }

    pub fn is_given_up(&self, node: usize) -> bool {
        self.given_up.contains(&node)
    }

    /// Chooses the next document. `change` gets its epoch.
    pub fn change(&mut self, change: impl FnOnce(&mut Entry, u64)) {
        let mut entry = self.current().clone();
        entry.version += 1;
        let epoch = entry.version;
        change(&mut entry, epoch);
        self.entries.push(entry);
    }

    /// Removes the slots of these nodes, and has each survivor merge from all others.
    pub fn recover(&mut self, lost: Vec<usize>) {
        self.change(|entry, epoch| {
            entry.slots.retain(|(_, stage)| stage.holders().all(|one| !lost.contains(&one.node)));
            (entry.version, entry.resize) = (epoch + ERA, Some(Resize::Recovering));
        });
        self.given_up = lost;
    }
}

impl World {
    pub fn is_running(&self, node: usize) -> bool {
        self.nodes[node].member.is_some()
            && self.now_ms >= self.nodes[node].paused_until
            && !self.partition.is_given_up(node)
    }

    /// Returns the owners, unless the partition is changing or one of them must be rebuilt.
    pub fn settled_owners(&self) -> Option<Vec<usize>> {
        let entry = self.partition.current();
        let is_intact = |holder: &Holder<usize>| holder.since > self.nodes[holder.node].floor;
        let holders = entry.holders();
        (entry.moving().is_none() && entry.resize.is_none() && holders.iter().all(is_intact))
            .then(|| holders.iter().map(|holder| holder.node).collect())
    }

    /// Spreads the newest document, collects a proof, and advances if there are enough.
    pub fn advance_partition(&mut self) {
        let (node, newest) = (self.rng.below(NODES), self.partition.newest());
        let is_isolated =
            self.cut_until[node].iter().filter(|until| **until > self.now_ms).count() > 1;
        if self.is_running(node) && !is_isolated {
            self.adopt(node, newest);
            let fenced = Proof::Fenced { node, version: self.standing(node).version };
            if !self.partition.proofs.contains(&fenced) {
                self.partition.proofs.push(fenced);
            }
            self.finish_clears(node);
        }
        let entry = self.partition.current().clone();
        if let Some(resize) = entry.resize {
            self.advance_resize(&entry, resize);
        } else if let Some(moving) = entry.moving() {
            self.advance_move(&entry, moving);
        } else if let Some(slot) =
            entry.holders().iter().position(|one| one.since <= self.nodes[one.node].floor)
        {
            let node = entry.holders()[slot].node;
            self.partition.change(|entry, epoch| {
                entry.slots[slot].1 = entry.slots[slot].1.replace(node, epoch)
            });
        }
    }

    /// Copies a replica if both nodes have a document from `version` on, and the source is intact.
    fn try_copy(&mut self, source: Holder<usize>, to: Holder<usize>, version: u64) -> bool {
        let is_ready = |holder: Holder<usize>| {
            let entry = self.partition.entry(self.nodes[holder.node].disk.document);
            self.is_running(holder.node)
                && entry.version >= version
                && entry.tenure(holder.node) == Some(holder.since)
        };
        let copies =
            is_ready(source) && is_ready(to) && source.since > self.nodes[source.node].floor;
        if copies {
            self.copy_replica(source.node, to.node);
        }
        copies
    }

    fn advance_move(&mut self, entry: &Entry, moving: usize) {
        let (stage, holders) = (entry.slots[moving].1, entry.holders());
        let to = stage.incoming().unwrap();
        let (source, fenced) = (holders[self.rng.below(holders.len())], to.since);
        let proof = match stage {
            SlotStage::Copying { from, .. } => {
                (source == from).then_some(Proof::Streamed { to, source, fenced })
            }
            SlotStage::Switched { .. } => None,
            _ => Some(Proof::Merged { to, source, fenced }),
        };
        let proof = proof.filter(|proof| !self.partition.proofs.contains(proof));
        if proof.is_some() && self.try_copy(source, to, fenced) {
            self.partition.proofs.extend(proof);
        }
        let slots =
            PartitionSlots { version: entry.version, slots: &entry.slots, moving, abandoned: &[] };
        let next = match check_forward(&slots, &self.partition.proofs) {
            Ok(_) => stage.forward().map(|(_, next)| next),
            Err(_) => stage.cancel().filter(|_| self.one_in(100)),
        };
        if let Some(next) = next {
            self.partition.change(|entry, _| entry.slots[moving].1 = next);
        }
    }

    fn advance_resize(&mut self, entry: &Entry, resize: Resize<usize>) {
        let holders = entry.holders();
        let [source, to] = [(); 2].map(|()| holders[self.rng.below(holders.len())]);
        if resize.merges(to.node, source.node) && self.try_copy(source, to, entry.version) {
            self.partition.proofs.push(Proof::Merged { to, source, fenced: entry.version });
        }
        let holders = Vec::from_iter(holders.into_iter().map(|holder| ((), holder)));
        if resize.is_proven(entry.version, &holders, &self.partition.proofs) {
            self.partition.change(|entry, _| {
                if let Some(Resize::Removing(node)) = entry.resize.take() {
                    entry.slots.retain(|(_, stage)| stage.tenure(node).is_none());
                }
            });
        }
    }
}
