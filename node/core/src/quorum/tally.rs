//! Counting the acknowledgements of one request.
//!
//! Invariants, held against a brute-force oracle in `tests.rs`:
//! - a replica counts at most once, however often it answers;
//! - a slot that changes hands counts once, when all of its owners stored (`crate::ring::moves`); one
//!   that nobody can count for stays among the N and never counts;
//! - an owner and its stand-in together count at most once: they share one slot;
//! - `Done` never goes back;
//! - `Failed` is said as soon as the outstanding answers can no longer reach the level, and not
//!   before. It is taken back only by facts: an acknowledgement that arrives after its node was
//!   given up counts all the same, since the copy is there; also that of a stand-in in whose place
//!   another was called meanwhile.
//!
//! Source: Dynamo (DeCandia et al. 2007) section 4.5 for the N/R/W counts and 4.6 for sloppy
//! quorums; `each_quorum` and the local levels follow the usual reading for several data centers.

use std::ops::Range;
use std::rc::Rc;

use serde::{Deserialize, Serialize};
use smallvec::{SmallVec, smallvec};

use crate::id::NodeId;
use crate::quorum::{Level, LevelError};

/// Where a request stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The level is not reached, and the outstanding answers can still reach it.
    NeedMore,
    /// The level is reached. Final.
    Done,
    /// The outstanding answers can no longer reach the level.
    Failed,
}

/// What is known of one node's answer, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Failed,
    Outstanding,
    Acknowledged,
}

/// One replica: its owner, or both owners while it moves.
#[derive(Debug)]
struct Slot {
    datacenter: usize,
    /// Indexes into [`Layout::owners`].
    owners: Range<usize>,
}

/// The part of a tally that responses do not change. For three replicas it is one allocation, to save cache misses.
#[derive(Debug)]
struct Layout {
    /// Each with the index of its slot.
    owners: SmallVec<[(NodeId, usize); 3]>,
    slots: SmallVec<[Slot; 3]>,
    needs: SmallVec<[Need; 1]>,
    quorum: bool,
}

/// A number of acknowledgements wanted within a scope.
#[derive(Debug, Clone)]
struct Need {
    /// The data center counted, with its name; or all of them.
    datacenter: Option<(usize, String)>,
    required: u32,
}

impl Need {
    fn counts(&self, slot: &Slot) -> bool {
        self.datacenter.as_ref().is_none_or(|(datacenter, _)| *datacenter == slot.datacenter)
    }
}

/// A data center in which a level was not reached that counts it by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// Its name.
    pub datacenter: String,
    /// Acknowledgements counted there.
    pub acks: u32,
    /// Acknowledgements wanted there.
    pub required: u32,
}

/// The count of one request over the replicas of one key.
///
/// Cloning an empty tally and counting owners do not allocate, so the keys of a partition start from one template.
#[derive(Debug)]
pub struct Tally {
    layout: Rc<Layout>,
    /// Fallback nodes, each with the index of its slot.
    fallbacks: Vec<(NodeId, usize)>,
    /// Of the owners, then of the fallback nodes.
    answers: SmallVec<[Answer; 16]>,
    /// What they amount to for each slot.
    states: SmallVec<[Answer; 16]>,
    /// Indexes of the counted answers, in order of arrival.
    acks: SmallVec<[u16; 8]>,
    progress: Progress,
}

/// The derived one would clone element by element.
impl Clone for Tally {
    fn clone(&self) -> Self {
        Self {
            layout: self.layout.clone(),
            fallbacks: self.fallbacks.clone(),
            answers: SmallVec::from_slice(&self.answers),
            states: SmallVec::from_slice(&self.states),
            acks: SmallVec::from_slice(&self.acks),
            progress: self.progress,
        }
    }
}

impl Tally {
    /// A count for `level` over the owners of a key and their data centers; `local` is the data
    /// center of the coordinator.
    ///
    /// Fails when the level cannot be reached even if every replica answers, or when a node is
    /// named twice.
    pub fn new<D: AsRef<str>>(
        level: Level,
        replicas: &[(NodeId, D)],
        local: &str,
    ) -> Result<Self, LevelError> {
        let slots = replicas.iter().map(|(node, name)| (vec![*node], name.as_ref()));
        Self::over(level, &slots.collect::<Vec<_>>(), local)
    }

    /// As [`Tally::new`], over slots: each counts once, when all of its nodes acknowledged. A slot
    /// without nodes is one that cannot count now.
    pub fn over<D: AsRef<str>>(
        level: Level,
        replicas: &[(Vec<NodeId>, D)],
        local: &str,
    ) -> Result<Self, LevelError> {
        if replicas.is_empty() {
            return Err(LevelError::NoReplicas);
        }
        let mut names: Vec<&str> = replicas.iter().map(|(_, name)| name.as_ref()).collect();
        names.sort_unstable();
        names.dedup();
        let mut slots = SmallVec::with_capacity(replicas.len());
        let mut owners = SmallVec::<[(NodeId, usize); 3]>::new();
        let mut sizes = vec![0_u32; names.len()];
        for (nodes, name) in replicas {
            let datacenter = names.partition_point(|other| *other < name.as_ref());
            sizes[datacenter] += 1;
            for node in nodes {
                if owners.iter().any(|(other, _)| other == node) {
                    return Err(LevelError::ReplicaTwice(*node));
                }
                owners.push((*node, slots.len()));
            }
            slots.push(Slot { datacenter, owners: owners.len() - nodes.len()..owners.len() });
        }
        let needs = needs(level, (&names, &sizes), local)?;
        let quorum = is_quorum(&needs, &sizes);
        let mut tally = Self {
            answers: smallvec![Answer::Outstanding; owners.len()],
            states: smallvec![Answer::Outstanding; slots.len()],
            layout: Rc::new(Layout { owners, slots, needs: needs.into_iter().collect(), quorum }),
            fallbacks: Vec::new(),
            acks: SmallVec::new(),
            progress: Progress::NeedMore,
        };
        for slot in 0..replicas.len() {
            tally.recount(slot);
        }
        Ok(tally)
    }

    /// Counts an acknowledgement. A second one of the same node changes nothing.
    pub fn ack(&mut self, node: NodeId) -> Result<Progress, LevelError> {
        let (index, slot) = self.find(node)?;
        if self.answers[index] == Answer::Acknowledged {
            return Ok(self.progress);
        }
        let before = self.states[slot];
        self.answers[index] = Answer::Acknowledged;
        self.recount(slot);
        if before != Answer::Acknowledged && self.states[slot] == Answer::Acknowledged {
            let owners = self.layout.slots[slot].owners.clone();
            for counted in if owners.contains(&index) { owners } else { index..index + 1 } {
                self.acks.push(counted as u16);
            }
        }
        Ok(self.progress)
    }

    /// Notes that a node will not acknowledge: it refused, its link broke, or its time is up. An
    /// acknowledgement that was already counted stays.
    pub fn fail(&mut self, node: NodeId) -> Result<Progress, LevelError> {
        let (index, slot) = self.find(node)?;
        if self.answers[index] == Answer::Outstanding {
            self.answers[index] = Answer::Failed;
        }
        Ok(self.recount(slot))
    }

    /// Lets `stand_in` answer in the place of `owner`. The two share one slot, so that both
    /// acknowledging counts once, and the owner's late answer still counts if it comes first.
    /// A stand-in that failed may be followed by another; its late acknowledgement still counts.
    ///
    /// Refused when `owner` is no owner here, when `stand_in` already has a place in this count,
    /// or when the owner has a stand-in that has not failed.
    pub fn stand_in(&mut self, owner: NodeId, stand_in: NodeId) -> Result<Progress, LevelError> {
        let (index, slot) = self.find(owner)?;
        if index >= self.layout.owners.len() {
            return Err(LevelError::NotCounted(owner));
        }
        if self.find(stand_in).is_ok()
            || self.fallback_answers(slot).any(|answer| answer != Answer::Failed)
        {
            return Err(LevelError::ReplicaTwice(stand_in));
        }
        self.fallbacks.push((stand_in, slot));
        self.answers.push(Answer::Outstanding);
        Ok(self.recount(slot))
    }

    /// Where the request stands.
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// How many slots are counted.
    pub fn counted(&self) -> u32 {
        self.within(&Need { datacenter: None, required: 0 }).0
    }

    /// The nodes whose acknowledgement counted, in order of arrival: owners, both of a slot that moves, and fallback nodes.
    pub fn acks(&self) -> Vec<NodeId> {
        self.acks
            .iter()
            .filter_map(|index| Some(self.nodes().nth(usize::from(*index))?.0))
            .collect()
    }

    /// The owners among [`Tally::acks`], in order of arrival.
    pub fn owner_acks(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.acks.iter().filter_map(|index| Some(self.layout.owners.get(usize::from(*index))?.0))
    }

    /// The fallback nodes among [`Tally::acks`], in order of arrival.
    pub fn stand_in_acks(&self) -> impl Iterator<Item = NodeId> + '_ {
        let indexes = self
            .acks
            .iter()
            .filter_map(|index| usize::from(*index).checked_sub(self.layout.owners.len()));
        indexes.map(|index| self.fallbacks[index].0)
    }

    /// Whether a node has acknowledged, even if its slot does not count yet.
    pub fn has_acked(&self, node: NodeId) -> bool {
        self.find(node).is_ok_and(|(index, _)| self.answers[index] == Answer::Acknowledged)
    }

    /// Whether the slot of a node can no longer count without a new fallback node.
    pub fn is_vacant(&self, node: NodeId) -> bool {
        self.find(node).is_ok_and(|(_, slot)| self.states[slot] == Answer::Failed)
    }

    /// The first owner of the slot in which a node counts.
    pub fn slot_owner(&self, node: NodeId) -> Option<NodeId> {
        let (_, slot) = self.find(node).ok()?;
        Some(self.layout.owners[self.layout.slots[slot].owners.start].0)
    }

    /// How many acknowledgements the level wants in all: the sum over data centers for
    /// `each_quorum`.
    pub fn required(&self) -> u32 {
        self.layout.needs.iter().map(|need| need.required).sum()
    }

    /// How many acknowledgements count towards the level: of each data center that it counts by itself at
    /// most as many as it wants there.
    pub fn towards(&self) -> u32 {
        self.layout.needs.iter().map(|need| self.within(need).0.min(need.required)).sum()
    }

    /// The data centers that the level counts by themselves and in which it cannot be reached, by name; where
    /// it still can be, those in which it is not. None where it counts over all of them.
    pub fn shortages(&self) -> Vec<Shortage> {
        let failed = self.progress() == Progress::Failed;
        let short = |need: &Need| {
            let (_, datacenter) = need.datacenter.clone()?;
            let (acks, open) = self.within(need);
            let (required, hope) = (need.required, if failed { open } else { 0 });
            (acks + hope < required).then_some(Shortage { datacenter, acks, required })
        };
        self.layout.needs.iter().filter_map(short).collect()
    }

    /// Whether the level still wants an acknowledgement where this node would be counted.
    pub fn wants(&self, node: NodeId) -> bool {
        self.any_need_of(node, |need| self.within(need).0 < need.required)
    }

    /// Whether the level cannot be reached for want of acknowledgements where this node would be counted.
    pub fn lacks(&self, node: NodeId) -> bool {
        self.any_need_of(node, |need| {
            let (counted, open) = self.within(need);
            counted + open < need.required
        })
    }

    /// The first of `waiting` that has to be asked as well: with the answers of those in `asked` that have
    /// not failed the level would not be reached. None where it would, or where nobody waiting helps.
    pub fn next_to_ask(&self, asked: &[NodeId], waiting: &[NodeId]) -> Option<NodeId> {
        let hoped = |slot: &usize| match self.states[*slot] {
            Answer::Outstanding => {
                let owners = &self.layout.owners[self.layout.slots[*slot].owners.clone()];
                owners.iter().all(|(node, _)| asked.contains(node))
            }
            state => state == Answer::Acknowledged,
        };
        let short = self.layout.needs.iter().filter(|need| {
            let required = need.required as usize;
            asked.len() + self.acks.len() < required
                || self.scope(need).filter(hoped).count() < required
        });
        let helps = |need: &Need, node: &NodeId| {
            self.find(*node).is_ok_and(|(_, slot)| need.counts(&self.layout.slots[slot]))
        };
        short
            .filter_map(|need| waiting.iter().position(|node| helps(need, node)))
            .min()
            .map(|index| waiting[index])
    }

    /// The nodes that have not answered yet, owners before fallback nodes.
    pub fn outstanding(&self) -> Vec<NodeId> {
        let silent =
            self.nodes().zip(&self.answers).filter(|(_, answer)| **answer == Answer::Outstanding);
        silent.map(|((node, _), _)| *node).collect()
    }

    /// Whether any two requests at this level share a replica, in the whole or in one data center:
    /// then a read writes back what it merged before it answers, so that the next such read cannot
    /// see less.
    pub fn is_quorum(&self) -> bool {
        self.layout.quorum
    }

    /// An answer in this slot has changed. A slot needs all of its owners, or any of its fallback nodes.
    fn recount(&mut self, slot: usize) -> Progress {
        let owners = self.answers[self.layout.slots[slot].owners.clone()].iter().copied();
        self.states[slot] =
            self.fallback_answers(slot).fold(owners.min().unwrap_or(Answer::Failed), Answer::max);
        self.progress = Progress::Done;
        for need in &self.layout.needs {
            let (counted, open) = self.within(need);
            if counted + open < need.required {
                self.progress = Progress::Failed;
                break;
            }
            if counted < need.required {
                self.progress = Progress::NeedMore;
            }
        }
        self.progress
    }

    fn fallback_answers(&self, slot: usize) -> impl Iterator<Item = Answer> {
        let indexes = self.fallbacks.iter().enumerate().filter(move |(_, (_, of))| *of == slot);
        indexes.map(|(index, _)| self.answers[self.layout.owners.len() + index])
    }

    fn scope(&self, need: &Need) -> impl Iterator<Item = usize> {
        (0..self.layout.slots.len()).filter(|slot| need.counts(&self.layout.slots[*slot]))
    }

    /// Slots within the scope of a need that are acknowledged, and those that still may be.
    fn within(&self, need: &Need) -> (u32, u32) {
        let (mut counted, mut open) = (0, 0);
        for (&state, _) in
            self.states.iter().zip(&self.layout.slots).filter(|(_, slot)| need.counts(slot))
        {
            counted += u32::from(state == Answer::Acknowledged);
            open += u32::from(state == Answer::Outstanding);
        }
        (counted, open)
    }

    fn any_need_of(&self, node: NodeId, holds: impl Fn(&Need) -> bool) -> bool {
        let Ok((_, slot)) = self.find(node) else { return false };
        self.layout.needs.iter().any(|need| need.counts(&self.layout.slots[slot]) && holds(need))
    }

    fn nodes(&self) -> impl Iterator<Item = &(NodeId, usize)> {
        self.layout.owners.iter().chain(&self.fallbacks)
    }

    /// The indexes of a node's answer and of its slot.
    fn find(&self, node: NodeId) -> Result<(usize, usize), LevelError> {
        match self.nodes().enumerate().find(|(_, (other, _))| *other == node) {
            Some((index, (_, slot))) => Ok((index, *slot)),
            None => Err(LevelError::NotCounted(node)),
        }
    }
}

/// The counts that a level wants over data centers of the given names and sizes.
fn needs(
    level: Level,
    (names, sizes): (&[&str], &[u32]),
    local: &str,
) -> Result<Vec<Need>, LevelError> {
    let all: u32 = sizes.iter().sum();
    let over_all = |required| Ok(vec![Need { datacenter: None, required }]);
    let over_one = |dc: usize, required: fn(u32) -> u32| Need {
        datacenter: Some((dc, names[dc].to_owned())),
        required: required(sizes[dc]),
    };
    let over_local = |required: fn(u32) -> u32| match names.binary_search(&local) {
        Ok(dc) => Ok(vec![over_one(dc, required)]),
        Err(_) => Err(LevelError::NoLocalReplica { level, datacenter: local.to_owned() }),
    };
    match level {
        Level::Exactly(0) => Err(LevelError::Zero),
        Level::Exactly(asked) if asked > all => {
            Err(LevelError::MoreThanReplicas { asked, replicas: all })
        }
        Level::Exactly(asked) => over_all(asked),
        Level::One => over_all(1),
        Level::Quorum => over_all(Level::majority(all)),
        Level::All => over_all(all),
        Level::LocalOne => over_local(|_| 1),
        Level::LocalQuorum => over_local(Level::majority),
        Level::EachQuorum => Ok((0..sizes.len()).map(|dc| over_one(dc, Level::majority)).collect()),
    }
}

/// Whether one of the needs is a majority of what it counts over.
fn is_quorum(needs: &[Need], sizes: &[u32]) -> bool {
    needs.iter().any(|need| {
        let size = need.datacenter.as_ref().map_or_else(|| sizes.iter().sum(), |dc| sizes[dc.0]);
        need.required >= Level::majority(size)
    })
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
