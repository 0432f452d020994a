//! The subset of the cluster document that the tables need. It is parsed leniently, so that a
//! document from a later version, or one without its secret, can still be displayed.

use std::collections::BTreeMap;

use kvasir_admin_api::DocumentResponse;
use kvasir_core::id::NodeId;
use serde::Deserialize;

use crate::failure::Failure;

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RingView {
    pub cluster_name: String,
    /// log2 of the number of partitions.
    pub partition_bits: u8,
    pub replication: BTreeMap<String, u32>,
    pub members: BTreeMap<NodeId, MemberView>,
    table: Vec<EntryView>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct MemberView {
    pub machine: String,
    #[serde(default)]
    pub rack: String,
    #[serde(default)]
    pub zone: String,
    #[serde(default)]
    pub datacenter: String,
    /// The member's share of the data, relative to other members.
    pub weight: u32,
}

#[derive(Debug, Clone, Deserialize)]
struct EntryView {
    slots: BTreeMap<String, Vec<SlotView>>,
}

#[derive(Debug, Clone, Deserialize)]
struct SlotView {
    owner: NodeId,
}

impl RingView {
    pub fn from_response(response: &DocumentResponse) -> Result<Self, Failure> {
        serde_json::from_value(response.document.clone()).map_err(|error| {
            Failure::error(
                format!("the cluster document cannot be read: {error}"),
                "use `kvasir ring -o json`, and check that `kvasir version` matches the nodes",
            )
        })
    }

    /// Owners of a partition, in order of preference within each data center.
    pub fn owners(&self, index: u32) -> Vec<NodeId> {
        let entry = self.table.get(index as usize);
        entry.into_iter().flat_map(|e| e.slots.values().flatten().map(|slot| slot.owner)).collect()
    }

    pub fn partitions(&self) -> u32 {
        self.table.len() as u32
    }

    /// Returns the number of partition replicas that each node owns.
    pub fn counts(&self) -> BTreeMap<NodeId, u32> {
        let mut counts: BTreeMap<NodeId, u32> = self.members.keys().map(|id| (*id, 0)).collect();
        for index in 0..self.partitions() {
            for owner in self.owners(index) {
                *counts.entry(owner).or_default() += 1;
            }
        }
        counts
    }
}
