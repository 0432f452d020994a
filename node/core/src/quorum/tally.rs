//! Counts the acknowledgements of one request.
//!
//! A key has N replica *slots*. A slot has one owner, or two while it moves between nodes.
//!
//! Invariants, checked against a brute-force oracle in `tests.rs`:
//! - A replica counts at most once, however often it replies.
//! - A moving slot counts once, when all of its owners have acknowledged (`crate::ring::moves`). A
//!   slot without an eligible node remains part of N but never counts.
//! - An owner and its fallback node share one slot, so together they count at most once.
//! - `Done` is final.
//! - `Failed` is reported exactly when the outstanding replies can no longer reach the level. A
//!   late acknowledgement from a node that was given up on still counts, because the data is
//!   stored. This includes a fallback node that has since been replaced.
//!
//! Source: Dynamo (DeCandia et al. 2007) section 4.5 for the N/R/W counts and 4.6 for sloppy
//! quorums. `each_quorum` and the local levels have their usual meaning for multiple data centers.

use std::ops::Range;
use std::rc::Rc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::id::NodeId;
use crate::invariants;
use crate::quorum::{ConsistencyLevel, LevelError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumProgress {
    /// The level is not reached yet, but the outstanding replies can still reach it.
    NeedMore,
    Done,
    Failed,
}

/// How a quorum is counted while the number of slots changes (`crate::ring::moves::resize`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Joint {
    /// The level must be reached both with and without the slot at this index.
    WithAndWithout(usize),
    /// A level that needs a majority of some slots needs all of them.
    Unanimous,
}

/// The state of one node's reply, ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReplyState {
    Failed,
    Outstanding,
    Acknowledged,
}

#[derive(Debug)]
struct Slot {
    datacenter: usize,
    /// The slot is being added or removed.
    is_changing: bool,
    /// Indexes into [`Layout::owners`].
    owners: Range<usize>,
}

/// The immutable part of a tally. Up to three replicas fit one allocation, which saves cache
/// misses.
#[derive(Debug)]
struct Layout {
    /// Owner nodes, each with the index of its slot.
    owners: SmallVec<(NodeId, usize), 3>,
    slots: SmallVec<Slot, 3>,
    requirements: SmallVec<Requirement, 1>,
    quorum: bool,
}

/// The acknowledgements required within a *scope*: one data center or all of them.
#[derive(Debug, Clone)]
struct Requirement {
    /// The index and name of the data center counted, or `None` for all.
    datacenter: Option<(usize, String)>,
    required: u32,
    skips_changing: bool,
}

impl Requirement {
    fn counts(&self, slot: &Slot) -> bool {
        self.datacenter.as_ref().is_none_or(|(datacenter, _)| *datacenter == slot.datacenter)
            && !(self.skips_changing && slot.is_changing)
    }

    fn size(&self, sizes: &[u32]) -> u32 {
        self.datacenter.as_ref().map_or_else(|| sizes.iter().sum(), |dc| sizes[dc.0])
    }

    /// Tightens the requirement for a scope of `size` slots.
    fn make_joint(&mut self, joint: Joint, level: ConsistencyLevel, size: u32) {
        match joint {
            // Of two majorities whose sets differ by one slot, that of the even set implies the other.
            Joint::WithAndWithout(_) => {
                let is_implied = level == level.quorum() && size.is_multiple_of(2);
                self.skips_changing = self.required < size && !is_implied;
            }
            Joint::Unanimous if self.required * 2 > size => self.required = size,
            Joint::Unanimous => {}
        }
    }
}

/// A data center that fell short of a per-data-center consistency level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatacenterShortfall {
    pub datacenter: String,
    pub acks: u32,
    pub required: u32,
}

/// The acknowledgements of one request from the replicas of one key. Cloning an empty tally and
/// counting owners do not allocate, so all keys of a partition can start from one template.
#[derive(Debug)]
pub struct QuorumTally {
    layout: Rc<Layout>,
    /// Fallback nodes, each with the index of its slot.
    fallbacks: Vec<(NodeId, usize)>,
    /// The owners' replies, followed by the fallback nodes'.
    replies: SmallVec<ReplyState, 16>,
    /// The combined state of each slot's replies.
    slot_states: SmallVec<ReplyState, 16>,
    /// Indexes of the counted replies, in order of arrival.
    acks: SmallVec<u16, 8>,
    progress: QuorumProgress,
}

/// Hand-written because the derived `Clone` would copy each `SmallVec` element by element.
impl Clone for QuorumTally {
    fn clone(&self) -> Self {
        Self {
            layout: self.layout.clone(),
            fallbacks: self.fallbacks.clone(),
            replies: SmallVec::from(&self.replies[..]),
            slot_states: SmallVec::from(&self.slot_states[..]),
            acks: SmallVec::from(&self.acks[..]),
            progress: self.progress,
        }
    }
}

impl QuorumTally {
    /// Creates a tally over a key's owners and their data centers. `local` is the coordinator's
    /// data center. Fails if the level is unreachable or a node is listed twice.
    pub fn new<D: AsRef<str>>(
        level: ConsistencyLevel,
        replicas: &[(NodeId, D)],
        local: &str,
    ) -> Result<Self, LevelError> {
        let slots = replicas.iter().map(|(node, name)| (vec![*node], name.as_ref()));
        Self::from_slots(level, &slots.collect::<Vec<_>>(), local)
    }

    /// Like [`QuorumTally::new`], but each slot may have several nodes or none.
    pub fn from_slots<D: AsRef<str>>(
        level: ConsistencyLevel,
        replicas: &[(Vec<NodeId>, D)],
        local: &str,
    ) -> Result<Self, LevelError> {
        Self::joint(level, replicas, local, None)
    }

    /// Like [`QuorumTally::from_slots`], for a key whose number of slots may be changing.
    pub fn joint<D: AsRef<str>>(
        level: ConsistencyLevel,
        replicas: &[(Vec<NodeId>, D)],
        local: &str,
        joint: Option<Joint>,
    ) -> Result<Self, LevelError> {
        if replicas.is_empty() {
            return Err(LevelError::NoReplicas);
        }
        let mut names: Vec<&str> = replicas.iter().map(|(_, name)| name.as_ref()).collect();
        names.sort_unstable();
        names.dedup();
        let mut slots = SmallVec::<Slot, 3>::with_capacity(replicas.len());
        let mut owners = SmallVec::<(NodeId, usize), 3>::new();
        let mut sizes = vec![0_u32; names.len()];
        for (nodes, name) in replicas {
            let datacenter = names.partition_point(|other| *other < name.as_ref());
            sizes[datacenter] += 1;
            for node in nodes {
                if owners.iter().any(|(other, _)| other == node) {
                    return Err(LevelError::DuplicateReplica(*node));
                }
                owners.push((*node, slots.len()));
            }
            let is_changing = joint == Some(Joint::WithAndWithout(slots.len()));
            slots.push(Slot {
                datacenter,
                is_changing,
                owners: owners.len() - nodes.len()..owners.len(),
            });
        }
        let mut required = requirements(level, (&names, &sizes), local)?;
        if let Some(joint) = joint {
            let stays = |slot: &Slot| names[slot.datacenter] == local && !slot.is_changing;
            if level.is_local() && !slots.iter().any(stays) {
                return Err(LevelError::NoLocalReplica { level, datacenter: local.to_owned() });
            }
            for requirement in &mut required {
                requirement.make_joint(joint, level, requirement.size(&sizes));
            }
        }
        let quorum = is_quorum(&required, &sizes);
        let mut tally = Self {
            replies: smallvec::from_elem(ReplyState::Outstanding, owners.len()),
            slot_states: smallvec::from_elem(ReplyState::Outstanding, slots.len()),
            layout: Rc::new(Layout {
                owners,
                slots,
                requirements: required.into_iter().collect(),
                quorum,
            }),
            fallbacks: Vec::new(),
            acks: SmallVec::new(),
            progress: QuorumProgress::NeedMore,
        };
        for slot in 0..replicas.len() {
            tally.recount(slot);
        }
        Ok(tally)
    }

    /// Counts an acknowledgement. Duplicates are ignored.
    pub fn ack(&mut self, node: NodeId) -> Result<QuorumProgress, LevelError> {
        let (index, slot) = self.find(node)?;
        if self.replies[index] == ReplyState::Acknowledged {
            return Ok(self.progress);
        }
        let before = self.slot_states[slot];
        self.replies[index] = ReplyState::Acknowledged;
        self.recount(slot);
        if before != ReplyState::Acknowledged && self.slot_states[slot] == ReplyState::Acknowledged
        {
            let owners = self.layout.slots[slot].owners.clone();
            for counted in if owners.contains(&index) { owners } else { index..index + 1 } {
                self.acks.push(counted as u16);
            }
        }
        if invariants::are_checked() {
            self.assert_acks();
        }
        Ok(self.progress)
    }

    /// Records that a node refused, disconnected or timed out. An earlier acknowledgement stays.
    pub fn fail(&mut self, node: NodeId) -> Result<QuorumProgress, LevelError> {
        let (index, slot) = self.find(node)?;
        if self.replies[index] == ReplyState::Outstanding {
            self.replies[index] = ReplyState::Failed;
        }
        Ok(self.recount(slot))
    }

    /// Lets `fallback` acknowledge in place of `owner`. Fails if `owner` is not an owner,
    /// `fallback` is already in the tally, or the slot has a fallback node that has not failed.
    pub fn add_fallback(
        &mut self,
        owner: NodeId,
        fallback: NodeId,
    ) -> Result<QuorumProgress, LevelError> {
        let (index, slot) = self.find(owner)?;
        if index >= self.layout.owners.len() {
            return Err(LevelError::NotCounted(owner));
        }
        if self.find(fallback).is_ok()
            || self.fallback_replies(slot).any(|reply| reply != ReplyState::Failed)
        {
            return Err(LevelError::DuplicateReplica(fallback));
        }
        self.fallbacks.push((fallback, slot));
        self.replies.push(ReplyState::Outstanding);
        Ok(self.recount(slot))
    }

    pub fn progress(&self) -> QuorumProgress {
        self.progress
    }

    pub fn counted(&self) -> u32 {
        self.count_slots(&Requirement { datacenter: None, required: 0, skips_changing: false }).0
    }

    /// The owners and fallback nodes whose acknowledgement counted, in order of arrival.
    pub fn acks(&self) -> Vec<NodeId> {
        self.acks
            .iter()
            .filter_map(|index| Some(self.nodes().nth(usize::from(*index))?.0))
            .collect()
    }

    pub fn owner_acks(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.acks.iter().filter_map(|index| Some(self.layout.owners.get(usize::from(*index))?.0))
    }

    pub fn fallback_acks(&self) -> impl Iterator<Item = NodeId> + '_ {
        let indexes = self
            .acks
            .iter()
            .filter_map(|index| usize::from(*index).checked_sub(self.layout.owners.len()));
        indexes.map(|index| self.fallbacks[index].0)
    }

    /// Whether a node has acknowledged, even if its slot does not count yet.
    pub fn has_acked(&self, node: NodeId) -> bool {
        self.find(node).is_ok_and(|(index, _)| self.replies[index] == ReplyState::Acknowledged)
    }

    /// Whether the slot of a node can no longer count without a new fallback node.
    pub fn is_vacant(&self, node: NodeId) -> bool {
        self.find(node).is_ok_and(|(_, slot)| self.slot_states[slot] == ReplyState::Failed)
    }

    /// The first owner of the slot in which a node counts.
    pub fn slot_owner(&self, node: NodeId) -> Option<NodeId> {
        let (_, slot) = self.find(node).ok()?;
        Some(self.layout.owners[self.layout.slots[slot].owners.start].0)
    }

    /// Returns the required acknowledgements, summed over data centers for `each_quorum`.
    pub fn required(&self) -> u32 {
        self.layout.requirements.iter().map(|requirement| requirement.required).sum()
    }

    /// Returns the acknowledgements that count towards the level, at most `required` per scope.
    pub fn effective_acks(&self) -> u32 {
        self.layout
            .requirements
            .iter()
            .map(|requirement| self.count_slots(requirement).0.min(requirement.required))
            .sum()
    }

    /// Returns the data centers that fall short, sorted by name. If the request has failed, these
    /// are the ones that cannot reach the level; otherwise, those that have not reached it yet.
    /// Empty for levels that count over all data centers.
    pub fn shortfalls(&self) -> Vec<DatacenterShortfall> {
        let failed = self.progress() == QuorumProgress::Failed;
        let short = |requirement: &Requirement| {
            let (_, datacenter) = requirement.datacenter.clone()?;
            let (acks, outstanding) = self.count_slots(requirement);
            let (required, possible) = (requirement.required, if failed { outstanding } else { 0 });
            (acks + possible < required).then_some(DatacenterShortfall {
                datacenter,
                acks,
                required,
            })
        };
        self.layout.requirements.iter().filter_map(short).collect()
    }

    /// Returns whether the scope in which `node` counts still needs acknowledgements.
    pub fn needs_ack_from(&self, node: NodeId) -> bool {
        self.any_requirement_of(node, |requirement| {
            self.count_slots(requirement).0 < requirement.required
        })
    }

    /// Returns whether the scope in which `node` counts can no longer reach the level.
    pub fn is_short_at(&self, node: NodeId) -> bool {
        self.any_requirement_of(node, |requirement| {
            let (counted, outstanding) = self.count_slots(requirement);
            counted + outstanding < requirement.required
        })
    }

    /// Returns the first of `candidates` that helps to reach the level, if the `queried` nodes that
    /// have not failed are too few.
    pub fn next_to_query(&self, queried: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
        let Layout { owners, slots, requirements, .. } = &*self.layout;
        let (owners, slots, mut first) = (&owners[..], &slots[..], candidates.len());
        let can_count = |slot: &Slot, state| match state {
            ReplyState::Outstanding => {
                owners[slot.owners.clone()].iter().all(|(node, _)| queried.contains(node))
            }
            state => state == ReplyState::Acknowledged,
        };
        for requirement in requirements {
            let required = requirement.required as usize;
            let counting = slots
                .iter()
                .zip(&self.slot_states)
                .filter(|(slot, state)| requirement.counts(slot) && can_count(slot, **state));
            if queried.len() + self.acks.len() < required || counting.count() < required {
                let helps = |node: &NodeId| {
                    self.find(*node).is_ok_and(|(_, slot)| requirement.counts(&slots[slot]))
                };
                first = candidates[..first].iter().position(helps).unwrap_or(first);
            }
        }
        candidates.get(first).copied()
    }

    /// Returns the nodes that have not replied yet, owners before fallback nodes.
    pub fn outstanding(&self) -> Vec<NodeId> {
        let pending =
            self.nodes().zip(&self.replies).filter(|(_, reply)| **reply == ReplyState::Outstanding);
        pending.map(|((node, _), _)| *node).collect()
    }

    /// Returns whether any two requests at this level share a replica, overall or within one data
    /// center. If so, a read writes back its merged result before responding, so that a later read
    /// at this level cannot see older data.
    pub fn is_quorum(&self) -> bool {
        self.layout.quorum
    }

    /// Updates a slot and the progress after a reply changed. A slot needs all of its owners, or
    /// any of its fallback nodes.
    fn recount(&mut self, slot: usize) -> QuorumProgress {
        let owners = self.replies[self.layout.slots[slot].owners.clone()].iter().copied();
        self.slot_states[slot] = self
            .fallback_replies(slot)
            .fold(owners.min().unwrap_or(ReplyState::Failed), ReplyState::max);
        let before = std::mem::replace(&mut self.progress, QuorumProgress::Done);
        for requirement in &self.layout.requirements {
            let (counted, outstanding) = self.count_slots(requirement);
            if counted + outstanding < requirement.required {
                self.progress = QuorumProgress::Failed;
                break;
            }
            if counted < requirement.required {
                self.progress = QuorumProgress::NeedMore;
            }
        }
        if invariants::are_checked() && before == QuorumProgress::Done {
            assert_eq!(self.progress, before, "a level that was reached is lost: {self:?}");
        }
        self.progress
    }

    /// Recounts from the list of acknowledgements, independently of the slots' states.
    fn assert_acks(&self) {
        let acks = self.acks();
        let is_valid =
            |(at, node): (usize, &NodeId)| self.has_acked(*node) && !acks[..at].contains(node);
        assert!(acks.iter().enumerate().all(is_valid), "a node counts twice or unasked: {self:?}");
        let is_stored = |index: usize, slot: &Slot| {
            let owners = &self.layout.owners[slot.owners.clone()];
            (!owners.is_empty() && owners.iter().all(|(node, _)| acks.contains(node)))
                || self.fallbacks.iter().any(|(node, at)| *at == index && acks.contains(node))
        };
        let is_reached = self.layout.requirements.iter().all(|requirement| {
            let slots = self.layout.slots.iter().enumerate();
            slots
                .filter(|(index, slot)| requirement.counts(slot) && is_stored(*index, slot))
                .count()
                >= requirement.required as usize
        });
        assert_eq!(self.progress == QuorumProgress::Done, is_reached, "{self:?}");
    }

    fn fallback_replies(&self, slot: usize) -> impl Iterator<Item = ReplyState> {
        let indexes = self
            .fallbacks
            .iter()
            .enumerate()
            .filter(move |(_, (_, fallback_slot))| *fallback_slot == slot);
        indexes.map(|(index, _)| self.replies[self.layout.owners.len() + index])
    }

    /// Returns the numbers of acknowledged and outstanding slots in a requirement's scope.
    fn count_slots(&self, requirement: &Requirement) -> (u32, u32) {
        let (mut counted, mut outstanding) = (0, 0);
        for (&state, _) in self
            .slot_states
            .iter()
            .zip(&self.layout.slots)
            .filter(|(_, slot)| requirement.counts(slot))
        {
            counted += u32::from(state == ReplyState::Acknowledged);
            outstanding += u32::from(state == ReplyState::Outstanding);
        }
        (counted, outstanding)
    }

    fn any_requirement_of(&self, node: NodeId, predicate: impl Fn(&Requirement) -> bool) -> bool {
        let Ok((_, slot)) = self.find(node) else { return false };
        self.layout.requirements.iter().any(|requirement| {
            requirement.counts(&self.layout.slots[slot]) && predicate(requirement)
        })
    }

    fn nodes(&self) -> impl Iterator<Item = &(NodeId, usize)> {
        self.layout.owners.iter().chain(&self.fallbacks)
    }

    /// Returns the indexes of a node's reply and of its slot.
    #[inline(always)]
    fn find(&self, node: NodeId) -> Result<(usize, usize), LevelError> {
        let (owners, is_node) =
            (&self.layout.owners[..], |(other, _): &(NodeId, usize)| *other == node);
        if let Some(index) = owners.iter().position(is_node) {
            return Ok((index, owners[index].1));
        }
        match self.fallbacks.iter().position(is_node) {
            Some(index) => Ok((owners.len() + index, self.fallbacks[index].1)),
            None => Err(LevelError::NotCounted(node)),
        }
    }
}

/// Returns a level's requirements for data centers with these names and replica counts.
fn requirements(
    level: ConsistencyLevel,
    (names, sizes): (&[&str], &[u32]),
    local: &str,
) -> Result<Vec<Requirement>, LevelError> {
    let all: u32 = sizes.iter().sum();
    let over_all =
        |required| Ok(vec![Requirement { datacenter: None, required, skips_changing: false }]);
    let over_one = |dc: usize, required: fn(u32) -> u32| Requirement {
        datacenter: Some((dc, names[dc].to_owned())),
        required: required(sizes[dc]),
        skips_changing: false,
    };
    let over_local = |required: fn(u32) -> u32| match names.binary_search(&local) {
        Ok(dc) => Ok(vec![over_one(dc, required)]),
        Err(_) => Err(LevelError::NoLocalReplica { level, datacenter: local.to_owned() }),
    };
    match level {
        ConsistencyLevel::Exactly(0) => Err(LevelError::Zero),
        ConsistencyLevel::Exactly(requested) if requested > all => {
            Err(LevelError::MoreThanReplicas { requested, replicas: all })
        }
        ConsistencyLevel::Exactly(requested) => over_all(requested),
        ConsistencyLevel::One => over_all(1),
        ConsistencyLevel::Quorum => over_all(ConsistencyLevel::majority(all)),
        ConsistencyLevel::All => over_all(all),
        ConsistencyLevel::LocalOne => over_local(|_| 1),
        ConsistencyLevel::LocalQuorum => over_local(ConsistencyLevel::majority),
        ConsistencyLevel::EachQuorum => {
            Ok((0..sizes.len()).map(|dc| over_one(dc, ConsistencyLevel::majority)).collect())
        }
    }
}

fn is_quorum(requirements: &[Requirement], sizes: &[u32]) -> bool {
    requirements.iter().any(|requirement| {
        requirement.required >= ConsistencyLevel::majority(requirement.size(sizes))
    })
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
