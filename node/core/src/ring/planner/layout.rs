//! Plans the initial assignment of partitions to members.
//!
//! The planner is pure and deterministic, and handles one data center at a time. Every partition
//! gets N replicas on N distinct machines, and every node is within one partition of its share by
//! weight. Replicas use distinct racks and zones if there are enough. Otherwise they are spread as
//! evenly as possible, with a warning.
//!
//! Nodes are laid out on a line, ordered by (zone, rack, machine, ID), each taking a segment as
//! long as its number of replicas. The line has P x N positions and wraps around the P partitions N
//! times. A segment no longer than P passes each partition at most once. So capping a machine at P,
//! a zone at P times its replica limit, and so on, satisfies every rule by construction (systematic
//! sampling, Madow 1949). Segment ends are rounded prefix sums of the shares, which keeps every
//! node, machine, rack and zone at the floor or ceiling of its share.
//!
//! Legal swaps of owners then shuffle the table, because neighbours on the line would otherwise
//! share all their partitions. Each node keeps few *partners* (nodes that it shares a partition
//! with), since more make it likelier that N simultaneous failures take out all replicas of a
//! partition (Cidon et al., "Copysets", 2013).

use std::collections::{BTreeMap, BTreeSet};

use super::failure_domains::FailureDomains;
use super::partners::{self, Partners};
use super::random::SplitMix64;
use crate::id::NodeId;
use crate::ring::document::PartitionEntry;
use crate::ring::document::member::Member;
use crate::ring::document::slot::Slot;
use crate::ring::partition;

pub use super::failure_domains::PlanWarning;

/// The table of epoch 1, with the planner's warnings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialPlan {
    pub table: Vec<PartitionEntry>,
    /// Placement goals that the topology does not allow.
    pub warnings: Vec<PlanWarning>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error(
        "data center {datacenter} has {machines} machines with non-zero weight, but {replicas} \
         replicas need {replicas} distinct machines: add machines or lower the replication factor"
    )]
    TooFewMachines {
        datacenter: String,
        /// The number of machines that may own partitions.
        machines: usize,
        replicas: u32,
    },
    #[error("partition bits must be at most 16, not {0}")]
    TooManyBits(u8),
}

/// Suggests partition bits (0 to 16) that give each node about 64 replicas (45 to 90) at
/// replication factor `n`.
pub fn suggest_bits(nodes: usize, n: u32) -> u8 {
    let wanted = nodes.max(1) as u64 * 45;
    let replicas = u64::from(n.max(1));
    (0..partition::MAX_PARTITION_BITS)
        .find(|&k| u64::from(partition::count(k)) * replicas >= wanted)
        .unwrap_or(partition::MAX_PARTITION_BITS)
}

/// Plans the table of epoch 1. Members of a data center that `replication` does not name, and
/// members of weight 0, own nothing.
pub fn plan_first(
    members: &BTreeMap<NodeId, Member>,
    replication: &BTreeMap<String, u32>,
    k: u8,
) -> Result<InitialPlan, PlanError> {
    if k > partition::MAX_PARTITION_BITS {
        return Err(PlanError::TooManyBits(k));
    }
    let partitions = partition::count(k) as usize;
    let entry = PartitionEntry { version: 1, slots: BTreeMap::new(), resize: None };
    let mut plan = InitialPlan { table: vec![entry; partitions], warnings: Vec::new() };
    for (datacenter, &replicas) in replication {
        let domains =
            FailureDomains::new(members, &BTreeSet::new(), datacenter, replicas, partitions);
        let topology = domains.map_err(|shortage| PlanError::TooFewMachines {
            datacenter: datacenter.clone(),
            machines: shortage.machines,
            replicas,
        })?;
        plan.warnings.extend(topology.warnings());
        let mut rows = topology.rows();
        topology.shuffle(&mut rows);
        for (entry, mut row) in plan.table.iter_mut().zip(rows) {
            row.1.rotate_left(row.0 % replicas as usize);
            let owners = row.1.iter().map(|&node| topology.nodes[node].id);
            let slots = owners.map(|owner| Slot::stable(owner, 1));
            entry.slots.insert(datacenter.clone(), slots.collect());
        }
    }
    Ok(plan)
}

/// A partition's index, and its owners' positions on the line.
type Row = (usize, Vec<usize>);

impl FailureDomains<'_> {
    /// Builds the table from the line, before shuffling.
    fn rows(&self) -> Vec<Row> {
        let mut rows: Vec<Row> =
            (0..self.partitions).map(|index| (index, Vec::with_capacity(4))).collect();
        let round = |prefix: u64| ((prefix + (1 << 31)) >> 32) as usize;
        let mut prefix = 0;
        for (node, share) in self.shares().0.into_iter().enumerate() {
            let first = round(prefix);
            prefix += share;
            for slot in first..round(prefix) {
                rows[slot % self.partitions].1.push(node);
            }
        }
        rows
    }

    /// Returns whether `node` may take position `at` of this row.
    fn may_swap(&self, row: &[usize], at: usize, node: usize) -> bool {
        let others = row.iter().enumerate().filter(|(position, _)| *position != at);
        self.can_place(others.map(|(_, &other)| other), node)
    }

    /// Swaps owners between random pairs of partitions, unless a swap breaks a rule or gives a node
    /// more partners than the target.
    fn shuffle(&self, rows: &mut [Row]) {
        if self.partitions < 2 {
            return;
        }
        let target = partners::target_count(self.replicas);
        let mut partners = Partners::from_rows(self.nodes.len(), rows.iter().map(|row| &row.1[..]));
        let mut rng = SplitMix64::new(self.partitions as u64);
        let replicas = self.replicas as usize;
        for _ in 0..self.partitions * replicas * 4 {
            let (a, b) = (rng.below(self.partitions), rng.below(self.partitions));
            let (i, j) = (rng.below(replicas), rng.below(replicas));
            let (mine, theirs) = (rows[a].1[i], rows[b].1[j]);
            if a == b || mine == theirs {
                continue;
            }
            if !self.may_swap(&rows[a].1, i, theirs) || !self.may_swap(&rows[b].1, j, mine) {
                continue;
            }
            partners.replace(&mut rows[a].1, i, theirs);
            partners.replace(&mut rows[b].1, j, mine);
            let too_many_partners =
                rows[a].1.iter().chain(&rows[b].1).any(|&node| partners.count(node) > target);
            if too_many_partners {
                partners.replace(&mut rows[a].1, i, mine);
                partners.replace(&mut rows[b].1, j, theirs);
            }
        }
    }
}

#[cfg(test)]
mod tests;
