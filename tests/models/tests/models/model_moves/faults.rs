//! Faults: restarts that lose unsynced data, lost SSTables, rolled-back volumes, and missed
//! erasures.

use super::model::{Moves, Step, Successors};
use super::rules::Mutation;
use super::world::*;
use kvasir_core::ring::moves::SlotStage;

impl Moves {
    pub fn faults(&self, world: &World, out: &mut Successors) {
        for node in 0..self.scenario.nodes {
            if world.restarts < self.bounds.restarts {
                self.restart(world, node, out);
            }
            let is_allowed =
                |mask: u8, fault: u8| mask >> node & 1 == 1 && world.past_faults & fault == 0;
            if is_allowed(self.bounds.quarantined, QUARANTINED) && world.nodes[node].tenure != NONE
            {
                let mut next = *world;
                next.past_faults |= QUARANTINED;
                next.nodes[node].clear(HAS_WRITE | SYNCED);
                next.nodes[node].set(INCOMPLETE);
                self.push(out, Step::LosesTable { node }, next);
            }
            if is_allowed(self.bounds.rolled_back, ROLLED_BACK) {
                self.roll_back(world, node, out);
            }
            let erasure_mask = self.bounds.misses_erasure.map_or(0, |node| 1 << node);
            if is_allowed(erasure_mask, MISSED_ERASURE) {
                self.miss_erasure(world, node, out);
            }
        }
    }

    fn restart(&self, world: &World, node: usize, out: &mut Successors) {
        let mut next = *world;
        let lost = &mut next.nodes[node];
        if !lost.has(SYNCED) {
            lost.clear(HAS_WRITE);
        }
        if self.has_mutation(Mutation::FenceNotSynced) {
            lost.version = 0;
        }
        let current = &self.scenario.versions[usize::from(world.current)];
        let incoming = current.moving_state().and_then(SlotStage::incoming);
        if incoming.is_some_and(|holder| usize::from(holder.node) == node) {
            next.snapshot &= !INSTALLED;
        }
        if next != *world {
            next.restarts += 1;
            self.push(out, Step::Restarts { node }, next);
        }
    }

    /// Resets the volume to its initial state. The node detects the rollback immediately.
    fn roll_back(&self, world: &World, number: usize, out: &mut Successors) {
        let mut next = *world;
        next.past_faults |= ROLLED_BACK;
        let before = world.nodes[number];
        let new = Node::new(self.scenario.versions[0].slot_state(number).is_some());
        let observed_flags = before.flags & (REPLIED | MERGED | HANDED_OFF);
        let flags = observed_flags | VOLUME_ROLLED_BACK;
        let (reported, acked) = (before.reported, before.acked_tenure);
        next.nodes[number] =
            Node { reported, acked_tenure: acked, tenure_floor: world.current, flags, ..new };
        let current = &self.scenario.versions[usize::from(world.current)];
        let incoming = current.moving_state().and_then(SlotStage::incoming);
        if incoming.is_some_and(|holder| usize::from(holder.node) == number) {
            next.snapshot &= !INSTALLED;
        }
        self.push(out, Step::RolledBack { node: number }, next);
    }

    /// Lets reclaim on the other nodes erase data that this node still has. If the node is still an
    /// owner, it was unreachable, and detects from the reclaim generations that its replica is
    /// stale.
    fn miss_erasure(&self, world: &World, node: usize, out: &mut Successors) {
        let mut next = *world;
        next.past_faults |= MISSED_ERASURE;
        if world.nodes[node].tenure == NONE {
            return;
        }
        next.nodes[node].set(HAS_ERASED_DATA);
        if self.scenario.versions[usize::from(world.current)].slot_state(node).is_some() {
            next.nodes[node].set(INCOMPLETE);
        }
        self.push(out, Step::MissesErasure { node }, next);
    }
}
