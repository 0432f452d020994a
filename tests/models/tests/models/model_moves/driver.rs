//! The driver, which advances a moving replica slot once it has the required proofs, and the
//! transfer of data from the slot's old holder C to its new holder D. See the parent module for the
//! terms.

use super::model::{Moves, Step, Successors};
use super::rules::Mutation;
use super::scenario::Transition;
use super::world::*;
use kvasir_core::ring::moves::{
    Holder, LocalReplica, PartitionSlots, Proof, SlotStage, check_transition, proof,
};

impl Moves {
    pub fn transitions(&self, world: &World, out: &mut Successors) {
        let current = usize::from(world.current);
        let next = &self.scenario.versions[current].next;
        if next.is_empty() {
            return;
        }
        let fences: Vec<Proof<u8>> = (0..self.scenario.nodes)
            .map(|node| {
                let version = world.nodes[node].reported.into();
                Proof::Fenced { node: node as u8, version }
            })
            .collect();
        let is_abandoned = |node: &u8| {
            self.bounds.abandoned >> node & 1 == 1 || self.has_mutation(Mutation::AnySurvivor)
        };
        let abandoned = (0..self.scenario.nodes as u8).filter(is_abandoned);
        let abandoned = &Vec::from_iter(abandoned.map(|node| Holder { node, since: 0 }));
        for next in next {
            let slots = PartitionSlots { abandoned, ..self.scenario.slots(current, next.slot) };
            let after = &self.scenario.versions[next.to].slots[next.slot].1;
            if next.legal {
                let mut proofs = fences.clone();
                self.add_transfer_proofs(world, &slots, &mut proofs);
                self.add_forged_proofs(world, &slots, &mut proofs);
                if check_transition(&slots, after, next.to as u64, &proofs).is_err() {
                    continue;
                }
            }
            self.push(out, Step::Document { version: next.to }, self.chosen(world, *next, after));
        }
    }

    fn chosen(&self, world: &World, next: Transition, after: &SlotStage<u8>) -> World {
        let mut chosen = *world;
        chosen.current = next.to as u8;
        chosen.chosen |= 1 << next.to;
        chosen.snapshot = 0;
        let before =
            self.scenario.versions[usize::from(world.current)].slots[next.slot].1.incoming();
        if before != after.incoming() {
            chosen.nodes.iter_mut().for_each(|node| node.clear(MERGED));
        }
        chosen
    }

    /// Adds the proofs of the transfers that the new holder has confirmed.
    fn add_transfer_proofs(
        &self,
        world: &World,
        slots: &PartitionSlots<'_, u8, u8>,
        proofs: &mut Vec<Proof<u8>>,
    ) {
        match *slots.stage() {
            SlotStage::Copying { from, to } if world.streamed >> to.since & 1 == 1 => {
                proofs.push(Proof::Streamed { to, source: from, fenced: to.since });
            }
            SlotStage::Fencing { to, .. } | SlotStage::Merging { to } => {
                let merged = slots.others().map(|(_, source)| source);
                let merged = merged.filter(|h| world.nodes[usize::from(h.node)].has(MERGED));
                proofs.extend(merged.map(|source| Proof::Merged { to, source, fenced: to.since }));
            }
            _ => {}
        }
    }

    /// Adds the false proofs that a mutated driver accepts.
    fn add_forged_proofs(
        &self,
        world: &World,
        slots: &PartitionSlots<'_, u8, u8>,
        proofs: &mut Vec<Proof<u8>>,
    ) {
        let version = slots.version;
        match *slots.stage() {
            SlotStage::Copying { from, to } => {
                let reuses_old_proof =
                    self.has_mutation(Mutation::ProofOfAnyTenure) && world.streamed != 0;
                if reuses_old_proof || self.has_mutation(Mutation::NoSnapshot) {
                    proofs.push(Proof::Streamed { to, source: from, fenced: to.since });
                }
            }
            SlotStage::Switched { from, .. } if self.has_mutation(Mutation::FinishUnfenced) => {
                proofs.push(Proof::Fenced { node: from.node, version });
            }
            _ => {}
        }
        let min_version = match *slots.stage() {
            SlotStage::Fencing { to, .. } => to.since,
            _ => version,
        };
        let fenced =
            |h: Holder<u8>| u64::from(world.nodes[usize::from(h.node)].reported) >= min_version;
        let merged = |h: Holder<u8>| world.nodes[usize::from(h.node)].has(MERGED);
        let forges_fences = match self.bounds.mutation {
            Mutation::OneFenceLess => meets_barrier(slots, fenced, None, 1),
            Mutation::BarrierLocalOnly => meets_barrier(slots, fenced, Some(true), 0),
            Mutation::BarrierAllOnly => meets_barrier(slots, fenced, Some(false), 0),
            _ => false,
        };
        let forges_merges = match self.bounds.mutation {
            Mutation::OneMergeLess => meets_barrier(slots, merged, None, 1),
            Mutation::BarrierLocalOnly => meets_barrier(slots, merged, Some(true), 0),
            Mutation::BarrierAllOnly => meets_barrier(slots, merged, Some(false), 0),
            _ => false,
        };
        for (_, source) in slots.others() {
            if forges_fences {
                proofs.push(Proof::Fenced { node: source.node, version });
            }
            if let (true, Some(to)) = (forges_merges, slots.stage().incoming()) {
                proofs.push(Proof::Merged { to, source, fenced: to.since });
            }
        }
    }

    /// Lets a node learn a newer version by gossip, if that version or its current one lists the
    /// node.
    pub fn adoptions(&self, world: &World, out: &mut Successors) {
        for node in 0..self.scenario.nodes {
            let own = world.nodes[node].version;
            let is_listed = |version: u8| {
                self.scenario.versions[usize::from(version)].slot_state(node).is_some()
            };
            for version in world.chosen_after(Some(own)).filter(|v| is_listed(*v) || is_listed(own))
            {
                let mut next = *world;
                self.adopt(&mut next, node, version);
                self.push(out, Step::Persists { node, version }, next);
            }
        }
    }
}

/// Whether the `counted` holders of the other slots number at least ⌈N/2⌉ minus `shortfall`.
/// `local_only` selects where this must hold: in the moving slot's data center (`Some(true)`), over
/// all data centers together (`Some(false)`), or both (`None`).
fn meets_barrier(
    slots: &PartitionSlots<'_, u8, u8>,
    counted: impl Fn(Holder<u8>) -> bool,
    local_only: Option<bool>,
    shortfall: u32,
) -> bool {
    let local_dc = slots.slots[slots.moving].0;
    let tally = |local_only: bool| {
        let size =
            slots.slots.iter().filter(|(dc, _)| !local_only || *dc == local_dc).count() as u32;
        let others = slots
            .others()
            .filter(|(dc, holder)| (!local_only || **dc == local_dc) && counted(*holder));
        others.count() as u32 + shortfall >= proof::barrier(size)
    };
    match local_only {
        Some(local_only) => tally(local_only),
        None => tally(true) && tally(false),
    }
}

/// Data transfer to D.
impl Moves {
    pub fn stream(&self, world: &World, out: &mut Successors) {
        let slot_state = self.scenario.versions[usize::from(world.current)].moving_state();
        let Some(slot_state @ &SlotStage::Copying { from, to }) = slot_state else { return };
        let (c, d) = (&world.nodes[usize::from(from.node)], &world.nodes[usize::from(to.node)]);
        if world.snapshot == 0 {
            let may_stream = |replica: LocalReplica<u8>| {
                let version = if self.has_mutation(Mutation::SnapshotBeforeFence) {
                    to.since
                } else {
                    c.version.into()
                };
                replica.may_be_streamed(slot_state, version)
            };
            if self.replica(world, from.node.into()).is_some_and(may_stream) {
                let mut next = *world;
                next.snapshot = SNAPSHOT_TAKEN
                    | if c.has(HAS_WRITE) { WITH_WRITE } else { 0 }
                    | if c.has(HAS_ERASED_DATA) { WITH_ERASED } else { 0 };
                self.push(out, Step::Snapshot { source: from.node }, next);
            }
            return;
        }
        let can_confirm = self
            .replica(world, to.node.into())
            .is_some_and(|replica| replica.can_issue_proof(slot_state));
        if !can_confirm || world.streamed >> to.since & 1 == 1 {
            return;
        }
        let mut next = *world;
        let node = &mut next.nodes[usize::from(to.node)];
        if world.snapshot & INSTALLED == 0 {
            if world.snapshot & WITH_WRITE != 0 {
                self.store(node, false);
            }
            if world.snapshot & WITH_ERASED != 0 {
                node.set(HAS_ERASED_DATA);
            }
            next.snapshot |= INSTALLED;
            if self.has_mutation(Mutation::ProofNotSynced) {
                next.streamed |= 1 << to.since;
            }
            self.push(out, Step::Installs { node: to.node }, next);
        } else {
            if d.has(HAS_WRITE) {
                self.store(node, true);
            }
            next.streamed |= 1 << to.since;
            self.push(out, Step::ConfirmsStream { node: to.node }, next);
        }
    }

    pub fn merges(&self, world: &World, out: &mut Successors) {
        let slot_state = self.scenario.versions[usize::from(world.current)].moving_state();
        let Some(slot_state @ (&SlotStage::Fencing { to, .. } | &SlotStage::Merging { to })) =
            slot_state
        else {
            return;
        };
        if !self
            .replica(world, to.node.into())
            .is_some_and(|replica| replica.can_issue_proof(slot_state))
        {
            return;
        }
        for source in 0..self.scenario.nodes {
            let from = &world.nodes[source];
            let other = self.scenario.versions[usize::from(world.current)].slot_state(source);
            // With abandoned sources there could be a barrier, which may leave a survivor out.
            let is_dead = self.bounds.checks_survivors && self.bounds.abandoned >> source & 1 == 1;
            if is_dead || from.has(MERGED) || other.is_none() || other == Some(slot_state) {
                continue;
            }
            let version = if self.has_mutation(Mutation::MergesUnfenced) {
                to.since
            } else {
                from.version.into()
            };
            if !self
                .replica(world, source)
                .is_some_and(|replica| replica.may_be_merged(slot_state, version))
            {
                continue;
            }
            let mut next = *world;
            next.nodes[source].set(MERGED);
            let into = &mut next.nodes[usize::from(to.node)];
            if from.has(HAS_WRITE) {
                into.set(HAS_WRITE);
            }
            if into.has(HAS_WRITE) && !self.has_mutation(Mutation::ProofNotSynced) {
                self.store(into, true);
            }
            into.set(from.flags & HAS_ERASED_DATA);
            self.push(out, Step::MergesAndConfirms { node: to.node, from: source as u8 }, next);
        }
    }
}
