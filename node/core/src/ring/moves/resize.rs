//! Changes the number of a partition's slots while reads and writes continue.
//!
//! A resize has one stage, in which no slot moves. Reads, writes and both phases of Paxos use
//! *joint* quorums, which contain a quorum of the slots before the change and one of those after
//! it, as in Raft. A request of that stage is thus safe whether the resize finishes or is reverted,
//! and needs no later fence. What is left is to bring earlier writes to a new majority, and to stop
//! earlier requests. Both follow from the merges, since a source is fenced before it is read.

use serde::{Deserialize, Serialize};

use super::proof::{Proof, barrier};
use super::stage::Holder;
use crate::quorum::{ConsistencyLevel, Joint};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Resize<N> {
    /// This node's slot is new. It merges from a barrier of the others in every data center.
    Adding(N),
    /// This node's slot ends. A majority of the others in every data center merges from it.
    Removing(N),
    /// A recovery has taken slots away, so a write may be on only one of those that are left. Each
    /// holder merges from all others. This cannot be reverted.
    Recovering,
}

impl<N: Copy + Eq> Resize<N> {
    /// Returns the node that gains or loses its slot.
    pub fn node(self) -> Option<N> {
        match self {
            Self::Adding(node) | Self::Removing(node) => Some(node),
            Self::Recovering => None,
        }
    }

    /// Returns how to count a quorum of these holders, given in the order of their slots.
    pub fn joint(self, holders: impl IntoIterator<Item = N>) -> Joint {
        let changing = holders.into_iter().position(|node| Some(node) == self.node());
        changing.map_or(Joint::Unanimous, Joint::WithAndWithout)
    }

    /// Whether the holder `to` merges the replica of the holder `source`.
    pub fn merges(self, to: N, source: N) -> bool {
        to != source
            && match self {
                Self::Adding(node) => to == node,
                Self::Removing(node) => source == node,
                Self::Recovering => true,
            }
    }

    /// Whether a resize that began at entry `version` may finish. `holders` are those of all slots,
    /// with their data centers.
    pub fn is_proven<D: Eq>(
        self,
        version: u64,
        holders: &[(D, Holder<N>)],
        proofs: &[Proof<N>],
    ) -> bool {
        let has_merged =
            |to, source| proofs.contains(&Proof::Merged { to, source, fenced: version });
        let all = || holders.iter().map(|(_, holder)| *holder);
        let Some(changing) = all().find(|holder| Some(holder.node) == self.node()) else {
            return all().all(|to| {
                proofs.contains(&Proof::Fenced { node: to.node, version })
                    && all().all(|source| source == to || has_merged(to, source))
            });
        };
        let others = || holders.iter().filter(|(_, holder)| *holder != changing);
        let is_covered = |(datacenter, _): &(D, _)| {
            let local = others().filter(|(dc, _)| dc == datacenter).map(|(_, holder)| *holder);
            let size = local.clone().count() as u32;
            match self {
                Self::Adding(_) => {
                    local.filter(|source| has_merged(changing, *source)).count() as u32
                        >= barrier(size)
                }
                _ => {
                    local.filter(|to| has_merged(*to, changing)).count() as u32
                        >= ConsistencyLevel::majority(size)
                }
            }
        };
        others().next().is_some() && others().all(is_covered)
    }
}
