//! A replica *slot*, one of a partition's N positions, as the cluster document stores it.
//!
//! The rules for moving a slot to another node (its *successor*) are in `crate::ring::moves`, and
//! work on a [`SlotStage`]. This module converts between that type and the stored form. A node's
//! *tenure* is the epoch in which it gained the slot, and a [`Holder`] is a node in one tenure.
//!
//! Old documents use only `stable`. A member rejects a document with a state that it does not
//! support, so every member must run a version with moves before the first move is planned.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::ring::moves::{Holder, SlotStage};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Slot {
    /// During a move, this is the member that gives up the replica or has lost it.
    pub owner: NodeId,
    /// The owner's tenure: the epoch in which it gained the partition.
    pub since: u64,
    pub state: SlotState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SlotState {
    Stable,
    /// Move, step 1: both nodes store writes. The owner serves reads and streams to the successor.
    Copying(Successor),
    /// Move, step 2: both nodes store writes, and the successor serves reads.
    Switched(Successor),
    /// Replace, step 1: the slot counts toward no quorum while the other owners are being fenced
    /// (made to reject older requests). A cancel returns it to its owner.
    Fencing(Successor),
    /// Like `Fencing`, but cannot be cancelled: this is a rebuild, or the slot had reached step 2.
    FencingOnly(Successor),
    /// Replace, step 2: the successor stores writes and merges from the other owners.
    Merging(Successor),
}

/// The new owner of a moving slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Successor {
    pub node: NodeId,
    /// The tenure: the epoch of the first document that named the node in this slot.
    pub since: u64,
}

impl Successor {
    fn from_holder(holder: Holder<NodeId>) -> Self {
        Self { node: holder.node, since: holder.since }
    }

    fn holder(self) -> Holder<NodeId> {
        Holder { node: self.node, since: self.since }
    }
}

impl SlotState {
    pub fn successor(&self) -> Option<Successor> {
        match *self {
            Self::Stable => None,
            Self::Copying(successor) | Self::Switched(successor) | Self::Fencing(successor) => {
                Some(successor)
            }
            Self::FencingOnly(successor) | Self::Merging(successor) => Some(successor),
        }
    }

    pub fn is_moving(&self) -> bool {
        *self != Self::Stable
    }
}

impl Slot {
    pub fn stable(owner: NodeId, since: u64) -> Self {
        Self { owner, since, state: SlotState::Stable }
    }

    pub fn stage(&self) -> SlotStage<NodeId> {
        let from = Holder { node: self.owner, since: self.since };
        match self.state {
            SlotState::Stable => SlotStage::Stable(from),
            SlotState::Copying(to) => SlotStage::Copying { from, to: to.holder() },
            SlotState::Switched(to) => SlotStage::Switched { from, to: to.holder() },
            SlotState::Fencing(to) => SlotStage::Fencing { back: Some(from), to: to.holder() },
            SlotState::FencingOnly(to) => SlotStage::Fencing { back: None, to: to.holder() },
            SlotState::Merging(to) => SlotStage::Merging { to: to.holder() },
        }
    }

    /// Returns the slot after a transition to `stage`. If `stage` names no old holder, the last
    /// holder is recorded as the owner.
    pub fn with_stage(&self, stage: SlotStage<NodeId>) -> Self {
        let to_successor = Successor::from_holder;
        let (owner, state) = match stage {
            SlotStage::Stable(holder) => (holder, SlotState::Stable),
            SlotStage::Copying { from, to } => (from, SlotState::Copying(to_successor(to))),
            SlotStage::Switched { from, to } => (from, SlotState::Switched(to_successor(to))),
            SlotStage::Fencing { back: Some(from), to } => {
                (from, SlotState::Fencing(to_successor(to)))
            }
            SlotStage::Fencing { back: None, to } => {
                (self.last_holder(), SlotState::FencingOnly(to_successor(to)))
            }
            SlotStage::Merging { to } => (
                Holder { node: self.owner, since: self.since },
                SlotState::Merging(to_successor(to)),
            ),
        };
        Self { owner: owner.node, since: owner.since, state }
    }

    /// Returns the most recent holder of the replica, which a replace starting now would discard.
    pub fn last_holder(&self) -> Holder<NodeId> {
        match self.state {
            SlotState::Switched(to) | SlotState::Merging(to) => to.holder(),
            _ => Holder { node: self.owner, since: self.since },
        }
    }

    /// Returns the nodes that must all store a write for the slot to count once, with the reader
    /// first. If there are none, the slot cannot count.
    pub fn writers(&self) -> impl Iterator<Item = NodeId> + use<> {
        let reader = self.reader();
        let rest = self.stage().writers().map(|holder| holder.node);
        reader.into_iter().chain(rest.filter(move |node| Some(*node) != reader))
    }

    /// Returns the node that serves reads, or `None` if the slot cannot count for reads.
    pub fn reader(&self) -> Option<NodeId> {
        self.stage().reader().map(|holder| holder.node)
    }

    /// Returns the owner and the successor. In a rebuild, they are the same node.
    pub fn named_nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        std::iter::once(self.owner).chain(self.state.successor().map(|successor| successor.node))
    }

    /// Returns the tenure in which `node` holds or is receiving the slot's data.
    pub fn tenure(&self, node: NodeId) -> Option<u64> {
        self.stage().tenure(node)
    }
}
