//! Keeps the schedule of anti-entropy in step with the cluster: which nodes share partitions with
//! this one, and what may have made one of them miss writes.

use std::collections::BTreeMap;

use kvasir_core::id::NodeId;
use kvasir_core::merkle::{ExchangeSchedule, Neighbours};
use kvasir_core::ring::Partition;

use crate::replica::{ClusterView, FormedCluster};

/// Caches what follows from the cluster document.
#[derive(Debug, Default)]
pub(super) struct NeighbourTracker {
    epoch: u64,
    neighbours: Neighbours,
    /// Whether an operation is recreating replicas on this node.
    is_recreating: bool,
}

impl NeighbourTracker {
    pub fn update(&mut self, schedule: &mut ExchangeSchedule, view: &ClusterView, now_ms: u64) {
        let Some(formed) = view.formed.as_ref().filter(|_| view.not_serving_reason.is_none())
        else {
            *self = Self::default();
            return schedule.update(now_ms, &self.neighbours);
        };
        let (document, was_recreating) = (formed.ring.document(), self.is_recreating);
        let neighbours = &mut self.neighbours;
        if self.epoch != formed.ring.epoch() {
            self.is_recreating = is_recreating(formed, view.me);
            self.epoch = formed.ring.epoch();
            neighbours.k = document.partition_bits;
            neighbours.shared = shared_partitions(formed, view.me);
        }
        neighbours.up = neighbours.shared.keys().copied().filter(|n| view.rank(*n) < 2).collect();
        let process = |node: &NodeId| Some((*node, view.members.get(node)?.process.1));
        neighbours.processes = document.members.keys().filter_map(process).collect();
        schedule.update(now_ms, neighbours);
        // While a slot is being fenced, writes neither reach it nor leave a hint.
        if was_recreating && !self.is_recreating {
            schedule.prioritize_all();
        }
    }
}

/// Returns, for each other owner, the partitions that it shares with this node.
fn shared_partitions(formed: &FormedCluster, me: NodeId) -> BTreeMap<NodeId, Vec<u32>> {
    let mut by_peer: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
    for partition in Partition::all(formed.ring.document().partition_bits) {
        if !formed.ring.is_owner(partition, me) {
            continue;
        }
        // Skip a moving partition. Its new owner copies all of it, so data would be sent twice.
        let entry = formed.ring.document().entry(partition);
        if entry.is_none_or(|entry| entry.is_changing()) {
            continue;
        }
        for owner in formed.ring.owners(partition).iter().filter(|owner| owner.node != me) {
            by_peer.entry(owner.node).or_default().push(partition.index);
        }
    }
    by_peer
}

fn is_recreating(formed: &FormedCluster, me: NodeId) -> bool {
    let operations = formed.ring.document().operations.values();
    let recreating = operations.filter(|record| record.recreates().is_some());
    recreating.flat_map(|record| record.moves()).any(|planned| planned.to == me)
}
