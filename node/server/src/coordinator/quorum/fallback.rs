//! Sloppy quorum: which fallback nodes replace the owners that failed in one operation.
//!
//! None is used while the remaining owners can reach the consistency level. An owner that refused
//! because it is full or overloaded is not replaced: overload must not spread.

use kvasir_core::hinted_handoff::FallbackCandidates;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::QuorumTally;

use crate::coordinator::worker::placement::Placement;
use crate::peer::Refusal;

#[derive(Default)]
pub(crate) struct Failures {
    /// The first failure of each node.
    pub nodes: Vec<(NodeId, Refusal)>,
    /// The failed nodes that a fallback node has replaced.
    replaced: Vec<NodeId>,
    /// Computed when first needed, since it walks the ring.
    candidates: Option<Box<FallbackCandidates>>,
}

impl Failures {
    pub fn add(&mut self, node: NodeId, reason: Refusal) {
        if self.nodes.iter().all(|(other, _)| *other != node) {
            self.nodes.push((node, reason));
        }
    }

    /// Whether an unused fallback node is left in the data center of the replica that `node`
    /// serves.
    pub fn can_replace(
        &mut self,
        node: NodeId,
        placement: &Placement,
        tally: &QuorumTally,
    ) -> bool {
        let candidates = self.candidates.get_or_insert_with(|| Box::new(placement.fallbacks()));
        let owner = tally.slot_owner(node).and_then(|owner| placement.owner(owner));
        owner.is_some_and(|owner| candidates.has_candidate(&owner.datacenter))
    }

    /// Adds a fallback node to the tally, in a data center that is short of acknowledgements.
    pub fn replace(
        &mut self,
        placement: &Placement,
        tally: &mut QuorumTally,
        may_be_local: bool,
    ) -> Option<NodeId> {
        let candidates = self.candidates.get_or_insert_with(|| Box::new(placement.fallbacks()));
        if !may_be_local {
            candidates.remove(placement.view.me);
        }
        self.nodes.iter().find_map(|(node, reason)| {
            let replaceable = !reason.is_deliberate() || *reason == Refusal::HintStoreFull;
            if !replaceable
                || self.replaced.contains(node)
                || !tally.is_short_at(*node)
                || !tally.is_vacant(*node)
            {
                return None;
            }
            let owner = placement.owner(tally.slot_owner(*node)?)?;
            let fallback = candidates.take(&owner.datacenter)?;
            self.replaced.push(*node);
            tally.add_fallback(owner.node, fallback).ok().map(|_| fallback)
        })
    }
}
