//! The proofs that a replica slot needs to advance in a move: reports that a node is *fenced*
//! (rejects requests under older versions of the partition's entry), or has copied data. The parent
//! module defines *holder*, *tenure* and *barrier*, and lists the proofs for each step.
//!
//! A node issues proofs only about itself, and only after the state they describe is fsynced.
//! Acceptors check that a proposed cluster document contains enough proofs ([`check_transition`]),
//! but cannot verify that they are true.

use serde::{Deserialize, Serialize};

use super::stage::{Holder, SlotStage, Transition};
use crate::quorum::ConsistencyLevel;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum Proof<N> {
    /// `node` persisted this version of the entry and refuses requests under older ones.
    Fenced { node: N, version: u64 },
    /// `to` has flushed and fsynced a complete copy of `source`, read after `source` was fenced at
    /// version `fenced`.
    Streamed { to: Holder<N>, source: Holder<N>, fenced: u64 },
    /// Like `Streamed`, but in a replace, where `source` holds another slot of the partition.
    Merged { to: Holder<N>, source: Holder<N>, fenced: u64 },
}

/// The set of replicas over which a quorum is counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope<D> {
    /// The slots of the moving slot's data center.
    Datacenter(D),
    All,
}

/// Why a transition is rejected. Except after `NoTransition`, a retry with more proofs may work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransitionError<N: std::fmt::Debug, D: std::fmt::Debug> {
    #[error("no such state transition")]
    NoTransition,
    #[error("another slot of the partition is moving")]
    OtherSlotMoves,
    #[error("the new owner {0:?} already holds another slot of the partition")]
    HoldsAnotherSlot(N),
    /// The new holder has not proven that it has a complete copy of the old one.
    #[error("{to:?} has not installed a snapshot of {from:?} fenced at {at}")]
    Stream {
        from: Holder<N>,
        to: Holder<N>,
        /// The minimum fence version.
        at: u64,
    },
    /// Neither the old holder, `node`, nor a barrier is fenced.
    #[error("neither {node:?} nor enough others are fenced at {at}")]
    Fence {
        node: N,
        /// The minimum fence version.
        at: u64,
    },
    /// Too few holders of other slots are fenced.
    #[error("{have} of {need} others are fenced at {at} ({scope:?})")]
    Fences {
        scope: Scope<D>,
        /// The minimum fence version.
        at: u64,
        have: u32,
        need: u32,
    },
    /// The new holder has merged from too few holders of other slots.
    #[error("{to:?} merged from {have} of {need} others fenced at its tenure ({scope:?})")]
    Merges { to: Holder<N>, scope: Scope<D>, have: u32, need: u32 },
}

/// Returns how many other replicas must be fenced, or merged from, to intersect every majority of
/// `replicas`. This is ⌈N/2⌉, so a barrier and a majority add up to N + 1.
pub const fn barrier(replicas: u32) -> u32 {
    replicas + 1 - ConsistencyLevel::majority(replicas)
}

/// The slots of a partition at one entry version, one of which is moving or about to move.
#[derive(Clone, Copy, Debug)]
pub struct PartitionSlots<'a, N, D> {
    /// Version of the entry: the epoch that last changed it.
    pub version: u64,
    /// Each slot with its data center.
    pub slots: &'a [(D, SlotStage<N>)],
    pub moving: usize,
    /// Holders that an administrator has given up, with the writes that only they have.
    pub abandoned: &'a [Holder<N>],
}

impl<N: Copy + Eq, D: Eq> PartitionSlots<'_, N, D> {
    pub fn stage(&self) -> &SlotStage<N> {
        &self.slots[self.moving].1
    }

    fn datacenter(&self) -> &D {
        &self.slots[self.moving].0
    }

    /// Returns the holders of the other slots with their data centers.
    pub fn others(&self) -> impl Iterator<Item = (&D, Holder<N>)> {
        let other = self.slots.iter().enumerate().filter(|(index, _)| *index != self.moving);
        other.filter_map(|(_, (dc, stage))| stage.reader().map(|holder| (dc, holder)))
    }

    /// Returns the first scope in which too few other holders satisfy `counted` to form a barrier,
    /// with the actual and the required number.
    ///
    /// A data center with a single replica needs no barrier of its own, since writes that only this
    /// replica acknowledged are lost with it in any case. A partition with a single replica in
    /// total has no source to copy from, and is never replaced or rebuilt.
    ///
    /// In place of a barrier, all holders that are not abandoned suffice, if at least one counts.
    pub fn barrier_shortfall(
        &self,
        counted: impl Fn(Holder<N>) -> bool,
    ) -> Option<(Scope<D>, u32, u32)>
    where
        D: Clone,
    {
        let datacenter = self.datacenter();
        let local_slots = self.slots.iter().filter(|(dc, _)| dc == datacenter).count() as u32;
        let (mut have, mut have_local) = (0, 0);
        for (dc, _) in self.others().filter(|(_, holder)| counted(*holder)) {
            have += 1;
            have_local += u32::from(dc == datacenter);
        }
        let is_settled = |(_, holder)| counted(holder) || self.abandoned.contains(&holder);
        if have > 0 && self.others().all(is_settled) {
            return None;
        }
        let need = barrier(self.slots.len() as u32);
        let need_local = if local_slots > 1 { barrier(local_slots) } else { 0 };
        if have_local < need_local {
            return Some((Scope::Datacenter(datacenter.clone()), have_local, need_local));
        }
        (have < need).then_some((Scope::All, have, need))
    }
}

/// Returns the slot's next forward transition if `proofs` justify it, or else what is missing.
pub fn check_forward<N, D>(
    slots: &PartitionSlots<'_, N, D>,
    proofs: &[Proof<N>],
) -> Result<Transition, TransitionError<N, D>>
where
    N: Copy + Eq + std::fmt::Debug,
    D: Clone + Eq + std::fmt::Debug,
{
    let (transition, _) = slots.stage().forward().ok_or(TransitionError::NoTransition)?;
    match *slots.stage() {
        SlotStage::Stable(_) => return Err(TransitionError::NoTransition),
        SlotStage::Copying { from, to } => check_streamed(proofs, from, to)?,
        SlotStage::Switched { from, .. } => {
            let version = slots.version;
            if !fenced(proofs, from.node, version)
                && slots.barrier_shortfall(|holder| fenced(proofs, holder.node, version)).is_some()
            {
                return Err(TransitionError::Fence { node: from.node, at: version });
            }
        }
        SlotStage::Fencing { to, .. } => check_barrier_fenced(slots, proofs, to.since)?,
        SlotStage::Merging { to } => {
            check_barrier_fenced(slots, proofs, slots.version)?;
            if let Some((scope, have, need)) =
                slots.barrier_shortfall(|holder| has_merged(proofs, holder, to))
            {
                return Err(TransitionError::Merges { to, scope, have, need });
            }
        }
    }
    Ok(transition)
}

fn fenced<N: Copy + Eq>(proofs: &[Proof<N>], expected_node: N, min_version: u64) -> bool {
    proofs.iter().any(
        |proof| matches!(*proof, Proof::Fenced { node, version } if node == expected_node && version >= min_version),
    )
}

fn has_merged<N: Copy + Eq>(proofs: &[Proof<N>], from: Holder<N>, into: Holder<N>) -> bool {
    proofs.iter().any(|proof| {
        matches!(*proof, Proof::Merged { to, source, fenced }
            if to == into && source == from && fenced >= into.since)
    })
}

fn check_streamed<N, D>(
    proofs: &[Proof<N>],
    from: Holder<N>,
    into: Holder<N>,
) -> Result<(), TransitionError<N, D>>
where
    N: Copy + Eq + std::fmt::Debug,
    D: std::fmt::Debug,
{
    let proven = proofs.iter().any(|proof| {
        matches!(*proof, Proof::Streamed { to, source, fenced }
            if to == into && source == from && fenced >= into.since)
    });
    if proven { Ok(()) } else { Err(TransitionError::Stream { from, to: into, at: into.since }) }
}

fn check_barrier_fenced<N, D>(
    slots: &PartitionSlots<'_, N, D>,
    proofs: &[Proof<N>],
    min_version: u64,
) -> Result<(), TransitionError<N, D>>
where
    N: Copy + Eq + std::fmt::Debug,
    D: Clone + Eq + std::fmt::Debug,
{
    match slots.barrier_shortfall(|holder| fenced(proofs, holder.node, min_version)) {
        Some((scope, have, need)) => {
            Err(TransitionError::Fences { scope, at: min_version, have, need })
        }
        None => Ok(()),
    }
}

/// Checks that the moving slot may change to `after` in the document of `epoch`, and returns the
/// transition. `slots` is the entry before the change.
pub fn check_transition<N, D>(
    slots: &PartitionSlots<'_, N, D>,
    after: &SlotStage<N>,
    epoch: u64,
    proofs: &[Proof<N>],
) -> Result<Transition, TransitionError<N, D>>
where
    N: Copy + Eq + std::fmt::Debug,
    D: Clone + Eq + std::fmt::Debug,
{
    let transition =
        slots.stage().transition_to(after, epoch).ok_or(TransitionError::NoTransition)?;
    let mut others = slots.slots.iter().enumerate().filter(|(index, _)| *index != slots.moving);
    if others.any(|(_, (_, stage))| stage.is_moving()) {
        return Err(TransitionError::OtherSlotMoves);
    }
    let incoming =
        after.incoming().filter(|_| matches!(transition, Transition::Begin | Transition::Replace));
    if let Some(to) = incoming.filter(|to| slots.others().any(|(_, other)| other.node == to.node)) {
        return Err(TransitionError::HoldsAnotherSlot(to.node));
    }
    match transition {
        Transition::Begin | Transition::Cancel | Transition::Replace => Ok(transition),
        Transition::Switch | Transition::Finish | Transition::Admit => check_forward(slots, proofs),
    }
}

/// Whether the driver should cancel a move because the holder of another slot is suspected. In step
/// 1 the moving slot needs both its old and its new holder, so with another slot down, writes would
/// wait for the new holder. A replace continues, since its slot has no holder to fall back on.
///
/// A holder in another data center matters only once the new holder is suspected too. Otherwise the
/// loss of one data center would keep all others from growing.
pub fn cancels_on_suspicion<N: Copy + Eq, D: Eq>(
    slots: &PartitionSlots<'_, N, D>,
    suspected: impl Fn(N) -> bool,
) -> bool {
    let SlotStage::Copying { to, .. } = slots.stage() else { return false };
    let matters = |datacenter| datacenter == slots.datacenter() || suspected(to.node);
    slots.others().any(|(datacenter, holder)| suspected(holder.node) && matters(datacenter))
}
