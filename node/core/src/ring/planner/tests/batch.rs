//! A move scheduler, with which tests check that a plan can be executed step by step.
//!
//! Only one replica of a partition moves at a time, across all data centers. Different partitions
//! move concurrently, within per-node limits. A move may start if its source still owns the replica
//! and its target shares no machine with another owner.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, Move, SlotAssignment};
use crate::id::NodeId;
use crate::ring::document::member::Member;

/// How many moves may run at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub incoming: u32,
    pub outgoing: u32,
    pub total: u32,
}

struct RunningMoves {
    incoming: BTreeMap<NodeId, u32>,
    outgoing: BTreeMap<NodeId, u32>,
    total: u32,
}

impl RunningMoves {
    fn from_cluster(cluster: &Cluster) -> Self {
        let mut running = Self { incoming: BTreeMap::new(), outgoing: BTreeMap::new(), total: 0 };
        for slot in cluster.table.iter().flat_map(|row| row.values().flatten()) {
            if let Some(to) = slot.moving_to {
                running.start(slot.owner, to);
            }
        }
        running
    }

    fn start(&mut self, from: NodeId, to: NodeId) {
        *self.outgoing.entry(from).or_default() += 1;
        *self.incoming.entry(to).or_default() += 1;
        self.total += 1;
    }

    fn has_capacity(&self, from: NodeId, to: NodeId, limits: &Limits) -> bool {
        let count = |map: &BTreeMap<NodeId, u32>, node| map.get(&node).copied().unwrap_or(0);
        count(&self.outgoing, from) < limits.outgoing
            && count(&self.incoming, to) < limits.incoming
            && self.total < limits.total
    }
}

/// Returns the moves of `planned` that may start now, in order. Running moves count toward the
/// limits. `cluster` must contain every member that the moves name.
pub fn next_batch(cluster: &Cluster, planned: &[Move], limits: &Limits) -> Vec<Move> {
    let mut running = RunningMoves::from_cluster(cluster);
    let mut busy: BTreeSet<u32> = BTreeSet::new();
    let mut batch = Vec::new();
    for planned in planned {
        let Some(row) = cluster.table.get(planned.partition as usize) else { continue };
        let Some(slots) = row.get(&planned.datacenter) else { continue };
        let unmoved = SlotAssignment { owner: planned.from, moving_to: None };
        let is_moving = row.values().flatten().any(|slot| slot.moving_to.is_some());
        if is_moving
            || busy.contains(&planned.partition)
            || slots.get(planned.slot) != Some(&unmoved)
            || !running.has_capacity(planned.from, planned.to, limits)
            || !keeps_machines_distinct(&cluster.members, slots, planned)
        {
            continue;
        }
        busy.insert(planned.partition);
        running.start(planned.from, planned.to);
        batch.push(planned.clone());
    }
    batch
}

/// Whether the move's target shares no machine with another owner.
fn keeps_machines_distinct(
    members: &BTreeMap<NodeId, Member>,
    slots: &[SlotAssignment],
    planned: &Move,
) -> bool {
    let Some(to) = members.get(&planned.to) else { return false };
    let others = slots.iter().enumerate().filter(|(slot, _)| *slot != planned.slot);
    let mut machines = others.filter_map(|(_, slot)| members.get(&slot.owner));
    machines.all(|other| other.machine != to.machine)
}
