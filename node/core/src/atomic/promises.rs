//! A Paxos acceptor's promises for atomic operations, kept in memory so that a prepare needs no
//! sync.
//!
//! Forgetting a promise is safe as long as the acceptor still rejects every ballot that the promise
//! would have rejected. An evicted promise therefore leaves its round behind as a *floor*, up to
//! which ballots are rejected. A *ceiling* on disk, above every round ever promised, becomes the
//! floor after a restart.

use crate::version::Ballot;

/// How far the ceiling is raised at a time. Large enough that once per restart suffices in
/// practice.
const CEILING_STEP: u64 = 1 << 32;
/// The slots that a key may use. With only one, a busy key would evict the promise of a colliding
/// key in every round, and starve a proposer that is further away.
const WAYS: usize = 8;

/// The reason that a ballot was rejected. No promise was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteRejection {
    /// A higher ballot may have been promised. The proposer must retry above this round.
    Preempted { round: u64 },
    /// The ceiling must be raised first ([`Promises::ceiling_for`]).
    AboveCeiling,
}

/// The last promise for one key.
#[derive(Clone, Copy, Debug, Default)]
struct PromiseSlot {
    key: u64,
    promised: Ballot,
    /// Covers all promises that its set had evicted when the key took this slot.
    floor: u64,
}

/// A node's promises for all keys, and its Lamport counter for rounds.
#[derive(Clone, Debug)]
pub struct Promises {
    /// Sets of [`WAYS`] slots, indexed by key hash. Allocated on the first vote.
    slots: Vec<PromiseSlot>,
    capacity: usize,
    /// The ceiling that was on disk at startup.
    floor: u64,
    ceiling: u64,
    /// The highest round seen.
    round: u64,
}

impl Promises {
    /// Creates a table for up to `capacity` promises. `ceiling` is the value read from disk.
    pub fn new(ceiling: u64, capacity: usize) -> Self {
        Self {
            slots: Vec::new(),
            capacity: capacity.max(1),
            floor: ceiling,
            ceiling,
            round: ceiling,
        }
    }

    /// Returns a round for a new ballot, higher than any seen.
    pub fn next_round(&mut self) -> u64 {
        self.round = self.round.saturating_add(1);
        self.round
    }

    pub fn observe(&mut self, round: u64) {
        self.round = self.round.max(round);
    }

    /// Returns the higher ceiling, if any, that must be on disk before voting in this round.
    pub fn ceiling_for(&self, round: u64) -> Option<u64> {
        (round > self.ceiling).then(|| round.saturating_add(CEILING_STEP))
    }

    /// Raises the ceiling once the new value is on disk.
    pub fn set_durable_ceiling(&mut self, ceiling: u64) {
        self.ceiling = self.ceiling.max(ceiling);
    }

    /// Votes for a prepare or an accept, and promises its ballot. `key` is the key's hash, and
    /// `accepted` the ballot in its record. The caller must hold the key's lock until it has read
    /// or changed that record.
    pub fn vote(
        &mut self,
        key: u64,
        ballot: Ballot,
        accepted: Option<Ballot>,
    ) -> Result<(), VoteRejection> {
        let accepted = accepted.unwrap_or_default();
        self.observe(ballot.round.max(accepted.round));
        if ballot.round > self.ceiling {
            return Err(VoteRejection::AboveCeiling);
        }
        self.slots.resize(self.capacity, PromiseSlot::default());
        let ways = WAYS.min(self.capacity);
        let first = (key % (self.capacity / ways) as u64) as usize * ways;
        let set = &mut self.slots[first..first + ways];
        let (way, promised, floor) = match set.iter().position(|slot| slot.key == key) {
            Some(way) => (way, set[way].promised, set[way].floor),
            None => {
                let oldest = (0..ways).min_by_key(|way| set[*way].promised.round).unwrap_or(0);
                // Any slot may have held this key before.
                let floors = set.iter().map(|slot| slot.floor);
                (oldest, Ballot::default(), floors.fold(set[oldest].promised.round, u64::max))
            }
        };
        if ballot.round <= floor.max(self.floor) || ballot < promised.max(accepted) {
            return Err(VoteRejection::Preempted { round: self.round });
        }
        set[way] = PromiseSlot { key, promised: ballot, floor };
        Ok(())
    }
}
