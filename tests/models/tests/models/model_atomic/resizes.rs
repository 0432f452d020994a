//! Models slots that are added, removed and given up, by the rules of `ring::moves::resize`.
//! A recovery gives up at most half of the owners, which keep running.

use kvasir_core::ring::moves::{Holder, Proof, Resize, SlotStage};

use super::moves::Entry;
use super::rules::Mutation;
use super::world::World;

impl World<'_> {
    /// Takes one step of a resize. Returns false to leave the step to a move.
    pub fn advance_resize(&mut self) -> bool {
        let entry = self.ring.newest();
        let holders = Vec::from_iter(entry.slots.iter().filter_map(|((), stage)| stage.reader()));
        let can_move = (3..self.nodes.len()).contains(&holders.len());
        let (resize, is_moving) = (entry.resize, entry.is_changing());
        match resize {
            Some(resize) => self.continue_resize(holders, resize),
            None if is_moving || (can_move && self.one_in(6)) => return false,
            None => self.begin_resize(holders),
        }
        true
    }

    fn begin_resize(&mut self, mut holders: Vec<Holder<usize>>) {
        let spares = Vec::from_iter(
            (0..self.nodes.len()).filter(|node| holders.iter().all(|holder| holder.node != *node)),
        );
        let resize = if holders.len() == 1 || (!spares.is_empty() && self.one_in(2)) {
            let node = self.pick(&spares);
            holders.push(Holder { node, since: self.ring.version() + 1 });
            Resize::Adding(node)
        } else if self.one_in(3) {
            holders.drain(..holders.len() / 2);
            Resize::Recovering
        } else {
            Resize::Removing(self.pick(&holders).node)
        };
        self.set_holders(&holders, Some(resize));
    }

    fn continue_resize(&mut self, mut holders: Vec<Holder<usize>>, resize: Resize<usize>) {
        let version = self.ring.version();
        let fences = self
            .nodes
            .iter()
            .enumerate()
            .map(|(node, replica)| Proof::Fenced { node, version: replica.version });
        let proofs = Vec::from_iter(fences.chain(self.ring.copy_proofs.iter().copied()));
        let slots = Vec::from_iter(holders.iter().map(|holder| ((), *holder)));
        let (event, leaves) = match resize {
            _ if resize.node().is_some() && self.one_in(10) => {
                ("resize reverted", matches!(resize, Resize::Adding(_)))
            }
            _ if !resize.is_proven(version, &slots, &proofs) => {
                return self.merge_pair(&holders, resize);
            }
            Resize::Adding(_) => ("slot added", false),
            Resize::Removing(_) => ("slot removed", true),
            Resize::Recovering => ("recovered", false),
        };
        self.record_event(0, event);
        holders.retain(|holder| !leaves || Some(holder.node) != resize.node());
        self.set_holders(&holders, None);
    }

    fn merge_pair(&mut self, holders: &[Holder<usize>], resize: Resize<usize>) {
        let pairs = holders.iter().flat_map(|to| holders.iter().map(move |source| (*to, *source)));
        let pairs =
            pairs.filter(|(to, source)| holders.len() == 1 || resize.merges(to.node, source.node));
        let ((to, source), fenced) = (self.pick(&Vec::from_iter(pairs)), self.ring.version());
        self.learn(source.node, fenced);
        self.learn(to.node, fenced);
        self.copy(source, to, Proof::Merged { to, source, fenced });
    }

    fn set_holders(&mut self, holders: &[Holder<usize>], resize: Option<Resize<usize>>) {
        let slots = holders.iter().map(|holder| ((), SlotStage::Stable(*holder))).collect();
        let counted = resize.filter(|_| !self.has_mutation(Mutation::ResizeWithoutJointQuorum));
        self.ring.entries.push(Entry { resize, ..Entry::new(slots, counted) });
        self.trace(&format_args!("version {}: {resize:?} of {holders:?}", self.ring.version()));
    }
}
