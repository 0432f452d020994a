//! A member's entry in the cluster document.

use serde::{Deserialize, Serialize};

/// A cluster node and its failure domains. Its addresses come from gossip.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Member {
    /// The physical machine. Two replicas of a partition are never placed on the same one.
    pub machine: String,
    /// Failure domain above the machine; empty when not known.
    pub rack: String,
    /// Failure domain above the rack; empty when not known.
    pub zone: String,
    /// The member can own replicas only if the document's `replication` lists this data center.
    pub datacenter: String,
    /// Share of the data center's replicas, relative to the other members' weights. 0 owns nothing.
    pub weight: u32,
    pub state: MemberState,
}

impl Member {
    /// Whether this entry equals `existing`, or only gives a drained member (weight 0) a weight.
    pub fn can_replace(&self, existing: &Self) -> bool {
        let weight = if existing.weight == 0 { self.weight } else { existing.weight };
        *self == Self { weight, ..existing.clone() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MemberState {
    /// A full member. It votes, can own replicas, and stores fallback replicas.
    Active,
}
