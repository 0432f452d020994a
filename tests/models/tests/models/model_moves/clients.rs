//! The steps of one write, of the fallback node that may have acknowledged it, and of one read that
//! begins afterwards.
//!
//! The writer, the fallback node and the reader each start with some version of the partition's
//! owners, learn newer ones at any time, and contact that version's nodes in any order. A lost
//! request is a step that is never taken.

use super::model::{Moves, Step, Successors};
use super::rules::Mutation;
use super::world::*;
use kvasir_core::ring::moves::{Holder, SlotStage};

impl Moves {
    pub fn write(&self, world: &World, out: &mut Successors) {
        let version = world.write.version;
        match world.write.phase {
            IDLE => {
                for version in world.chosen_after(None) {
                    let write = ClientState { phase: RUNNING, version };
                    self.push(out, Step::WriteStarts { version }, World { write, ..*world });
                }
                return;
            }
            RUNNING => {}
            _ => return,
        }
        for node in 0..self.scenario.nodes {
            self.deliver_write(world, node, out);
        }
        let stored = |holder: Holder<u8>| {
            let acked = world.nodes[usize::from(holder.node)].acked_tenure;
            u64::from(acked) == holder.since
                || self.has_mutation(Mutation::AcksAcrossTenures) && acked != NONE
        };
        if self.majority(version, |slot_state| self.slot_counts(slot_state, stored)) {
            self.push(out, Step::WriteAcknowledged, acknowledged(world));
        }
        for version in world.chosen_after(Some(version)) {
            let write = ClientState { phase: RUNNING, version };
            self.push(out, Step::WriterLearns { version }, World { write, ..*world });
        }
    }

    fn deliver_write(&self, world: &World, node: usize, out: &mut Successors) {
        let version = world.write.version;
        let Some(slot_state) = self.scenario.versions[usize::from(version)].slot_state(node) else {
            return;
        };
        let Some(mut next) = self.admitted(world, node, version) else { return };
        let Some(holder) = self.acknowledges(&next, node, slot_state) else { return };
        if u64::from(next.nodes[node].acked_tenure) == holder.since {
            return;
        }
        self.store(&mut next.nodes[node], false);
        if next != *world {
            self.push(out, Step::WriteReachesUnacknowledged { node }, next);
        }
        self.store(&mut next.nodes[node], !self.has_mutation(Mutation::AckNotSynced));
        next.nodes[node].acked_tenure = holder.since as u8;
        self.push(out, Step::WriteStoredAndAcknowledged { node }, next);
    }

    pub fn fallback(&self, world: &World, out: &mut Successors) {
        if world.write.phase == RUNNING && world.fallback.phase == IDLE {
            let mut next = acknowledged(world);
            next.fallback.phase = RUNNING;
            self.push(out, Step::CountedOnFallback, next);
        }
        if world.fallback.phase != RUNNING {
            return;
        }
        let version = world.fallback.version;
        for version in world.chosen_after(Some(version)) {
            let mut next = *world;
            next.fallback.version = version;
            if !self.has_mutation(Mutation::HandoffAcrossVersions) {
                next.nodes.iter_mut().for_each(|node| node.clear(HANDED_OFF));
            }
            self.push(out, Step::FallbackLearns { version }, next);
        }
        for node in (0..self.scenario.nodes).filter(|node| !world.nodes[*node].has(HANDED_OFF)) {
            let slot_state = self.scenario.versions[usize::from(version)].slot_state(node);
            let (Some(slot_state), Some(mut next)) =
                (slot_state, self.admitted(world, node, version))
            else {
                continue;
            };
            if self.acknowledges(&next, node, slot_state).is_some() {
                self.store(&mut next.nodes[node], !self.has_mutation(Mutation::HandoffNotSynced));
                next.nodes[node].set(HANDED_OFF);
                self.push(out, Step::HandoffDelivered { node }, next);
            }
        }
        if self.is_handoff_complete(world) {
            let mut next = *world;
            next.nodes.iter_mut().for_each(|node| node.clear(HANDED_OFF));
            next.fallback = ClientState { phase: DONE, version: 0 };
            self.push(out, Step::FallbackDeletes, next);
        }
    }

    fn is_handoff_complete(&self, world: &World) -> bool {
        let has_handoff =
            |holder: Holder<u8>| world.nodes[usize::from(holder.node)].has(HANDED_OFF);
        let version = &self.scenario.versions[usize::from(world.fallback.version)];
        let last = version.slots.last().map(|(_, slot_state)| slot_state);
        match self.bounds.mutation {
            Mutation::HandoffToNewHolderOnly => {
                last.and_then(SlotStage::incoming).is_some_and(has_handoff)
            }
            Mutation::HandoffToOldHolderOnly => {
                last.is_some_and(|p| p.writers().take(1).any(has_handoff))
            }
            _ => version
                .slots
                .iter()
                .all(|(_, slot_state)| slot_state.is_handoff_complete(has_handoff)),
        }
    }

    pub fn read(&self, world: &World, out: &mut Successors) {
        if world.write.phase != DONE || world.fallback.phase == RUNNING {
            return;
        }
        if world.read.phase == IDLE {
            for version in world.chosen_after(None) {
                let read = ClientState { phase: RUNNING, version };
                self.push(out, Step::ReadStarts { version }, World { read, ..*world });
            }
            return;
        }
        let version = world.read.version;
        for node in (0..self.scenario.nodes).filter(|node| !world.nodes[*node].has(REPLIED)) {
            let slot_state = self.scenario.versions[usize::from(version)].slot_state(node);
            let (Some(slot_state), Some(mut next)) =
                (slot_state, self.admitted(world, node, version))
            else {
                continue;
            };
            if self.serves_reads(&next, node, slot_state) && !next.nodes[node].has(HAS_WRITE) {
                next.nodes[node].set(REPLIED);
                self.push(out, Step::ReadMissesAt { node }, next);
            }
        }
        for version in world.chosen_after(Some(version)) {
            let mut next = *world;
            next.read.version = version;
            if !self.has_mutation(Mutation::KeepsReplies) {
                next.nodes.iter_mut().for_each(|node| node.clear(REPLIED));
            }
            self.push(out, Step::ReaderLearns { version }, next);
        }
    }
}

/// Marks the write as acknowledged, and clears the per-node acknowledgements.
fn acknowledged(world: &World) -> World {
    let mut next = *world;
    next.write = ClientState { phase: DONE, version: 0 };
    next.nodes.iter_mut().for_each(|node| node.acked_tenure = NONE);
    next
}
