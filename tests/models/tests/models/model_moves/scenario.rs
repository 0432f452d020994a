//! A graph of the versions of one partition's entry (its replica slots and their owners). It limits
//! the transitions that the driver of a move may take in one search.
//!
//! Versions are numbered in the order in which they are added, and a transition always leads to a
//! higher number, so the number serves as the epoch. If a version has several transitions, the
//! driver may take any of them.

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, QuorumProgress, QuorumTally};
use kvasir_core::ring::moves::{Holder, PartitionSlots, SlotStage};

pub const NODES_MAX: usize = 7;

#[derive(Clone, Debug)]
pub struct Version {
    /// Each slot with its data center.
    pub slots: Vec<(u8, SlotStage<u8>)>,
    pub next: Vec<Transition>,
    /// The index of the slot that lists each node.
    slot_of_node: [Option<usize>; NODES_MAX],
    /// For each bit set of slots, whether it is a quorum. Index 0 is for all data centers together,
    /// and index `dc + 1` for one.
    quorums: Vec<Vec<bool>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Transition {
    /// The target version.
    pub to: usize,
    /// The slot that changes.
    pub slot: usize,
    /// False for a transition that the rules forbid, which only the mutation tests use.
    pub legal: bool,
}

#[derive(Clone, Debug)]
pub struct Scenario {
    pub versions: Vec<Version>,
    /// Ranges of nodes that have the same role in every version.
    pub symmetric: Vec<std::ops::Range<usize>>,
    /// The number of nodes.
    pub nodes: usize,
}

impl Version {
    fn new(slots: Vec<(u8, SlotStage<u8>)>) -> Self {
        let slot_of = |node| {
            slots.iter().position(|(_, slot_state)| {
                slot_state.holders().any(|h| usize::from(h.node) == node)
            })
        };
        let slot_of_node = std::array::from_fn(slot_of);
        let replicas = slots
            .iter()
            .zip(1..)
            .map(|((dc, _), id)| (NodeId::from_bytes([id; 16]), dc.to_string()));
        let replicas: Vec<_> = replicas.collect();
        let accepts = |level, local: u8, slot_mask: usize| {
            let mut tally = QuorumTally::new(level, &replicas, &local.to_string())
                .expect("a level that can be met");
            let mut acks =
                replicas.iter().enumerate().filter(|(slot, _)| slot_mask >> slot & 1 == 1);
            acks.any(|(_, (node, _))| tally.ack(*node) == Ok(QuorumProgress::Done))
        };
        let local = (0..=slots.iter().map(|(dc, _)| *dc).max().unwrap_or(0))
            .map(|dc| (ConsistencyLevel::LocalQuorum, dc));
        let levels = [(ConsistencyLevel::Quorum, 0)].into_iter().chain(local);
        let quorums = levels
            .map(|(level, dc)| {
                (0..1 << slots.len()).map(|slot_mask| accepts(level, dc, slot_mask)).collect()
            })
            .collect();
        Self { slots, next: Vec::new(), slot_of_node, quorums }
    }

    /// Returns the state of the slot that lists the node.
    pub fn slot_state(&self, node: usize) -> Option<&SlotStage<u8>> {
        self.slot_of_node[node].map(|slot| &self.slots[slot].1)
    }

    /// Returns the state of the slot that is moving.
    pub fn moving_state(&self) -> Option<&SlotStage<u8>> {
        self.slots
            .iter()
            .map(|(_, slot_state)| slot_state)
            .find(|slot_state| slot_state.is_moving())
    }

    /// Whether the slots for which `counts` holds are a quorum of `datacenter`, or of all for
    /// `None`.
    pub fn is_quorum(
        &self,
        datacenter: Option<u8>,
        counts: impl Fn(&SlotStage<u8>) -> bool,
    ) -> bool {
        let slot_mask =
            self.slots.iter().rev().fold(0, |slot_mask, (_, slot_state)| {
                slot_mask << 1 | usize::from(counts(slot_state))
            });
        self.quorums[datacenter.map_or(0, |dc| usize::from(dc) + 1)][slot_mask]
    }
}

impl Scenario {
    /// Creates the given number of stable slots in each data center. Node `i` holds slot `i`.
    pub fn new(datacenters: &[u8]) -> Self {
        let sizes = datacenters.iter().enumerate();
        let dcs = sizes.flat_map(|(dc, size)| std::iter::repeat_n(dc as u8, usize::from(*size)));
        let stable = |node| SlotStage::Stable(Holder { node, since: 0 });
        let slots: Vec<_> = dcs.zip(0..).map(|(dc, node)| (dc, stable(node))).collect();
        let nodes = slots.len();
        Self { versions: vec![Version::new(slots)], symmetric: Vec::new(), nodes }.with_symmetry()
    }

    /// Adds a legal transition from version `at`, and returns the new version.
    fn add_transition(
        &mut self,
        at: usize,
        slot: usize,
        next_state: impl FnOnce(&SlotStage<u8>, u64) -> SlotStage<u8>,
    ) -> usize {
        let to = self.versions.len();
        let before = self.versions[at].slots[slot].1;
        let after = next_state(&before, to as u64);
        assert!(before.transition_to(&after, to as u64).is_some(), "{before:?} to {after:?}");
        self.push(at, slot, after, true)
    }

    fn push(&mut self, at: usize, slot: usize, after: SlotStage<u8>, legal: bool) -> usize {
        let to = self.versions.len();
        let mut slots = self.versions[at].slots.clone();
        slots[slot].1 = after;
        self.versions.push(Version::new(slots));
        self.versions[at].next.push(Transition { to, slot, legal });
        let highest = after.holders().map(|holder| usize::from(holder.node)).max();
        self.nodes = self.nodes.max(highest.map_or(0, |node| node + 1));
        assert!(self.nodes <= NODES_MAX && to < 16, "too many nodes or versions");
        *self = self.clone().with_symmetry();
        to
    }

    /// Begins a move of a stable slot.
    pub fn begin(&mut self, at: usize, slot: usize, to: u8) -> usize {
        self.add_transition(at, slot, |slot_state, epoch| {
            slot_state.begin(to, epoch).expect("a stable slot")
        })
    }

    /// Adds the next step of the moving slot.
    pub fn forward(&mut self, at: usize) -> usize {
        let slot = self.moving_slot(at);
        self.add_transition(at, slot, |slot_state, _| {
            slot_state.forward().expect("a moving slot").1
        })
    }

    /// Cancels the operation on the moving slot.
    pub fn cancel(&mut self, at: usize) -> usize {
        let slot = self.moving_slot(at);
        self.add_transition(at, slot, |slot_state, _| {
            slot_state.cancel().expect("a cancellable step 1")
        })
    }

    /// Begins a replace, which gives a slot in any state to node `to` with an empty replica.
    pub fn replace(&mut self, at: usize, slot: usize, to: u8) -> usize {
        self.add_transition(at, slot, |slot_state, epoch| slot_state.replace(to, epoch))
    }

    /// Adds all steps of a move, and returns the last version.
    pub fn full_move(&mut self, at: usize, slot: usize, to: u8) -> usize {
        let copying = self.begin(at, slot, to);
        let switched = self.forward(copying);
        self.forward(switched)
    }

    /// Adds all steps of a replace or rebuild, and returns the last version.
    pub fn full_replace(&mut self, at: usize, slot: usize, to: u8) -> usize {
        let fencing = self.replace(at, slot, to);
        let merging = self.forward(fencing);
        self.forward(merging)
    }

    /// Adds a transition that the rules forbid. The driver takes it without proof.
    pub fn illegal_transition(
        &mut self,
        at: usize,
        slot: usize,
        slot_state: SlotStage<u8>,
    ) -> usize {
        self.push(at, slot, slot_state, false)
    }

    fn moving_slot(&self, at: usize) -> usize {
        let slots = &self.versions[at].slots;
        slots.iter().position(|(_, slot_state)| slot_state.is_moving()).expect("something moves")
    }

    /// Returns the entry in the form that the rules take, for a transition of the slot `moving`.
    pub fn slots(&self, version: usize, moving: usize) -> PartitionSlots<'_, u8, u8> {
        PartitionSlots {
            version: version as u64,
            slots: &self.versions[version].slots,
            moving,
            abandoned: &[],
        }
    }

    /// Fills in `symmetric` with the ranges of adjacent nodes that are interchangeable, because
    /// each owns a stable slot in the same data center in every version.
    fn with_symmetry(mut self) -> Self {
        let slot_of = |version: &Version, node: usize| {
            let (dc, slot_state) = &version.slots[version.slot_of_node[node]?];
            (!slot_state.is_moving()).then_some((*dc, slot_state.reader()?.since))
        };
        let role = |node| {
            let first = slot_of(&self.versions[0], node)?;
            self.versions.iter().all(|v| slot_of(v, node) == Some(first)).then_some(first)
        };
        let roles: Vec<_> = (0..self.nodes).map(role).collect();
        let mut symmetric = Vec::new();
        let mut from = 0;
        while from < roles.len() {
            let same =
                roles[from..].iter().take_while(|role| role.is_some() && **role == roles[from]);
            let to = from + same.count().max(1);
            if to - from > 1 {
                symmetric.push(from..to);
            }
            from = to;
        }
        self.symmetric = symmetric;
        self
    }
}
