//! The acceptor's promises. They are kept in memory, so a prepare needs no sync.
//!
//! Forgetting a promise is safe as long as nothing is served that it would have rejected. So a promise that is evicted leaves
//! its round behind as a *floor*, and a *ceiling* on disk, above every round ever promised, is the floor after a restart.

use crate::version::Ballot;

/// How far the ceiling is raised at a time: in practice, once after each restart of a node.
const CEILING_STEP: u64 = 1 << 32;

/// Why a ballot got no vote. Nothing was promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejected {
    /// A higher one may have been promised. The proposer must go on above this round.
    Preempted { round: u64 },
    /// The ceiling must be raised first ([`Promises::ceiling_for`]).
    AboveCeiling,
}

/// The last promise among the keys that share a slot.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    key: u64,
    promised: Ballot,
    floor: u64,
}

/// Of all keys of a node, with its Lamport counter.
#[derive(Clone, Debug)]
pub struct Promises {
    /// By the key's hash; empty until the first vote.
    slots: Vec<Slot>,
    capacity: usize,
    /// The ceiling at the start.
    floor: u64,
    ceiling: u64,
    /// The highest heard of.
    round: u64,
}

impl Promises {
    /// For a node that starts with this ceiling on disk. It keeps up to `capacity` promises.
    pub fn new(ceiling: u64, capacity: usize) -> Self {
        Self {
            slots: Vec::new(),
            capacity: capacity.max(1),
            floor: ceiling,
            ceiling,
            round: ceiling,
        }
    }

    /// A round for a new ballot, above all that were heard of.
    pub fn next_round(&mut self) -> u64 {
        self.round = self.round.saturating_add(1);
        self.round
    }

    /// Hears of a round.
    pub fn observe(&mut self, round: u64) {
        self.round = self.round.max(round);
    }

    /// The ceiling that must be on disk before a vote in this round; none if the current one suffices.
    pub fn ceiling_for(&self, round: u64) -> Option<u64> {
        (round > self.ceiling).then(|| round.saturating_add(CEILING_STEP))
    }

    /// This ceiling is durable.
    pub fn raised(&mut self, ceiling: u64) {
        self.ceiling = self.ceiling.max(ceiling);
    }

    /// Votes for a prepare or an accept, and promises its ballot. `key` is the key's hash, and `accepted` the ballot in its
    /// record. The caller holds the key's lock until it has read or changed that record.
    ///
    /// # Errors
    /// [`Rejected`].
    pub fn vote(
        &mut self,
        key: u64,
        ballot: Ballot,
        accepted: Option<Ballot>,
    ) -> Result<(), Rejected> {
        let accepted = accepted.unwrap_or_default();
        self.observe(ballot.round.max(accepted.round));
        if ballot.round > self.ceiling {
            return Err(Rejected::AboveCeiling);
        }
        self.slots.resize(self.capacity, Slot::default());
        let slot = &mut self.slots[(key % self.capacity as u64) as usize];
        let (promised, floor) = match slot.key == key {
            true => (slot.promised, slot.floor),
            false => (Ballot::default(), slot.floor.max(slot.promised.round)),
        };
        if ballot.round <= floor.max(self.floor) || ballot < promised.max(accepted) {
            return Err(Rejected::Preempted { round: self.round });
        }
        *slot = Slot { key, promised: ballot, floor };
        Ok(())
    }
}
