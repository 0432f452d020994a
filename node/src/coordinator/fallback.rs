//! Sloppy quorum: which fallback nodes replace the owners that failed in one operation.
//!
//! None is used while the remaining owners can reach the consistency level. An owner that refused because it is full or
//! overloaded is not replaced: overload must not spread.

use kvasir_core::hinted_handoff::Fallbacks;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::Tally;

use super::placement::Placement;
use crate::peer::Refusal;

/// The failures of one operation.
#[derive(Default)]
pub(super) struct Failures {
    /// The first failure of each node.
    pub nodes: Vec<(NodeId, Refusal)>,
    /// Those whose slot got a fallback node.
    replaced: Vec<NodeId>,
    /// Computed when first needed, since it walks the ring.
    candidates: Option<Box<Fallbacks>>,
}

impl Failures {
    pub fn add(&mut self, node: NodeId, why: Refusal) {
        if self.nodes.iter().all(|(other, _)| *other != node) {
            self.nodes.push((node, why));
        }
    }

    /// Whether a fallback node is left for the slot in which `node` counts.
    pub fn can_replace(&mut self, node: NodeId, placement: &Placement, tally: &Tally) -> bool {
        let candidates = self.candidates.get_or_insert_with(|| Box::new(placement.fallbacks()));
        let owner = tally.slot_owner(node).and_then(|owner| placement.owner(owner));
        owner.is_some_and(|owner| candidates.offers(&owner.datacenter))
    }

    /// Adds a fallback node to the tally, in a data center that is short of acknowledgements.
    pub fn replace(
        &mut self,
        placement: &Placement,
        tally: &mut Tally,
        may_be_local: bool,
    ) -> Option<NodeId> {
        let candidates = self.candidates.get_or_insert_with(|| Box::new(placement.fallbacks()));
        if !may_be_local {
            candidates.remove(placement.view.me);
        }
        self.nodes.iter().find_map(|(node, why)| {
            let replaceable = !why.is_considered() || *why == Refusal::StandInsFull;
            if !replaceable
                || self.replaced.contains(node)
                || !tally.lacks(*node)
                || !tally.is_vacant(*node)
            {
                return None;
            }
            let owner = placement.owner(tally.slot_owner(*node)?)?;
            let fallback = candidates.take(&owner.datacenter)?;
            self.replaced.push(*node);
            tally.stand_in(owner.node, fallback).ok().map(|_| fallback)
        })
    }
}
