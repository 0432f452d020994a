//! What nodes report about their replicas, and which replicas can therefore be copied from.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::ring::document::Document;
use crate::ring::document::progress::MoveStage;
use crate::ring::document::slot::Slot;
use crate::ring::moves::Holder;
use crate::ring::partition::Partition;

/// A node's report of its own progress on moves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MoveReport {
    /// The epoch of the node's persisted cluster document. The node rejects requests that were
    /// routed by partition entries older than this document's, and has none still in flight. A new
    /// member reports 0 until it serves.
    pub fenced: u64,
    /// Replicas that the node has completely merged and synced.
    pub copied: Vec<CopiedReplica>,
    /// The node's own replicas that are incomplete and must be rebuilt.
    pub lost: Vec<LostReplica>,
    /// This and `sums` follow the others on the wire. Version 0.9 neither sends nor reads them.
    #[serde(skip)]
    pub intake: Intake,
    /// The Merkle sums of the replicas that a recovery is merging. That of a corrupted replica still
    /// covers what it has lost.
    #[serde(skip)]
    pub sums: BTreeMap<Partition, u64>,
}

/// How well a node can receive replicas. No proof depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intake {
    /// The bytes that new replicas may take on the node's volume, once known.
    pub room: Option<u64>,
    /// The mean size on disk of the node's replicas, if it has some and all are intact.
    pub replica_bytes: Option<u64>,
    /// Why the node's incoming transfers have failed for some time, with one of their partitions.
    pub failure: Option<(Partition, String)>,
}

/// A replica that must be rebuilt, because it lost data or its volume was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LostReplica {
    pub partition: Partition,
    /// The epoch in which the reporting node gained its slot in the partition.
    pub since: u64,
}

/// A source replica that a node has completely merged and synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CopiedReplica {
    pub partition: Partition,
    /// The epoch in which the receiving node gained its slot, or in which the resize began.
    pub since: u64,
    pub source: Holder<NodeId>,
    /// The version at which the source was fenced before it was read.
    pub fenced: u64,
    /// Bytes of keys and records received.
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberHealth {
    Up,
    /// Up, but its volume was rolled back or emptied. Only the replicas rebuilt since are intact.
    NotServing,
    /// Suspected, down or unknown.
    Unavailable,
}

/// Returns the nodes whose reports the driver needs: the targets of unfinished moves, and the
/// holders of their partitions.
pub fn nodes_to_poll(document: &Document) -> BTreeSet<NodeId> {
    let moves = document.operations.values().flat_map(|record| record.moves());
    let unfinished = moves.filter(|planned| !planned.is_over());
    let entries = unfinished.clone().filter_map(|planned| document.entry(planned.partition));
    let slots = entries.flat_map(|entry| entry.slots.values().flatten());
    slots.flat_map(Slot::named_nodes).chain(unfinished.map(|planned| planned.to)).collect()
}

/// The replicas that are known not to be intact, and the nodes that can take no more.
#[derive(Clone, Debug, Default)]
pub struct ReplicaHealth {
    /// Nodes without any usable replica.
    unusable: BTreeSet<NodeId>,
    lost: BTreeSet<(NodeId, LostReplica)>,
    /// Nodes that serve, so that any loss of theirs is due to corruption.
    serving: BTreeSet<NodeId>,
    /// Damaged replicas that held exactly what an intact one holds.
    with_twin: BTreeSet<(NodeId, Partition)>,
    without_room: BTreeSet<NodeId>,
}

impl ReplicaHealth {
    /// For a node without a report, its rebuild in the document tells which replicas it has lost.
    pub fn new(
        document: &Document,
        reports: &BTreeMap<NodeId, MoveReport>,
        health: impl Fn(NodeId) -> MemberHealth,
    ) -> Self {
        let is_unusable = |node: &NodeId| match health(*node) {
            MemberHealth::Up => false,
            // It cannot name its lost replicas until it has recovered its votes.
            MemberHealth::NotServing => reports.get(node).is_none_or(|own| own.lost.is_empty()),
            MemberHealth::Unavailable => true,
        };
        let mut lost = BTreeSet::new();
        for (node, report) in reports {
            lost.extend(report.lost.iter().map(|replica| (*node, *replica)));
        }
        for planned in document.operations.values().flat_map(|record| record.moves()) {
            let (node, partition) = (planned.from, planned.partition);
            if planned.stage == MoveStage::Waiting
                && planned.is_rebuild()
                && !reports.contains_key(&node)
                && let Some(since) = document.entry(partition).and_then(|entry| entry.tenure(node))
            {
                lost.insert((node, LostReplica { partition, since }));
            }
        }
        let is_serving = |node: &NodeId| health(*node) == MemberHealth::Up;
        let full = reports.iter().filter(|(_, report)| report.intake.room == Some(0));
        Self {
            unusable: document.members.keys().copied().filter(is_unusable).collect(),
            lost,
            with_twin: with_twin(reports),
            serving: document.members.keys().copied().filter(is_serving).collect(),
            without_room: full.map(|(node, _)| *node).collect(),
        }
    }

    /// Whether the node can take another replica, as far as is known.
    pub fn has_room(&self, node: NodeId) -> bool {
        !self.without_room.contains(&node)
    }

    pub fn is_intact(&self, partition: Partition, holder: Holder<NodeId>) -> bool {
        let replica = LostReplica { partition, since: holder.since };
        !self.unusable.contains(&holder.node) && !self.lost.contains(&(holder.node, replica))
    }

    /// Whether the holder has lost part of the partition, on a volume that is otherwise current.
    pub fn is_corrupted(&self, partition: Partition, holder: Holder<NodeId>) -> bool {
        self.serving.contains(&holder.node) && !self.is_intact(partition, holder)
    }

    /// Whether the node's damaged replica held nothing that an intact one lacks, during a recovery.
    pub fn has_twin(&self, partition: Partition, node: NodeId) -> bool {
        self.with_twin.contains(&(node, partition))
    }

    /// Whether the node has lost data of the partition, in any tenure.
    pub fn is_damaged(&self, partition: Partition, node: NodeId) -> bool {
        let tenure = |since| (node, LostReplica { partition, since });
        self.lost.range(tenure(0)..=tenure(u64::MAX)).next().is_some()
    }
}

fn with_twin(reports: &BTreeMap<NodeId, MoveReport>) -> BTreeSet<(NodeId, Partition)> {
    let (mut intact, mut damaged) = (BTreeSet::new(), Vec::new());
    for (node, report) in reports {
        let lost = BTreeSet::from_iter(report.lost.iter().map(|replica| replica.partition));
        for (partition, sum) in &report.sums {
            match lost.contains(partition) {
                true => damaged.push((*node, *partition, *sum)),
                false => _ = intact.insert((*partition, *sum)),
            }
        }
    }
    damaged.retain(|(_, partition, sum)| intact.contains(&(*partition, *sum)));
    damaged.into_iter().map(|(node, partition, _)| (node, partition)).collect()
}
