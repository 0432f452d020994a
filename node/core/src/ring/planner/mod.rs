//! The placement planner: computes the target partition table and the moves from the current table
//! and a goal.
//!
//! A partition has N replica *slots* per data center. A node's *share* is the number of slots that
//! its weight calls for, and its *partners* are the nodes with which it shares a partition. The
//! planner is pure and deterministic. In each data center it ensures that:
//! - Every partition has N replicas on N distinct machines. They are in distinct racks and zones if
//!   there are enough; otherwise they are spread as evenly as possible, with a [`PlanWarning`].
//! - Every node has the floor or the ceiling of its share, unless a failure domain is full
//!   ([`PlanWarning::Full`]).
//! - No table that meets these rules needs fewer moves (`flow`).
//! - No node has more than 16 partners, or 2(N - 1) if that is larger (`scatter`). If this would
//!   take extra moves, the plan reports [`PlanWarning::Scattered`] instead. A node can never have
//!   more partners than N - 1 times its share.
//!
//! A move transfers one slot to another node. A new owner preferably takes the slot of an old owner
//! in its own machine, rack or zone (`slots`), so a partition's moves can run one at a time in any
//! order, and every intermediate table meets the rules. During a move, the new owner must share no
//! machine with another owner, and counts towards rack and zone limits instead of the old owner.
//! The driver decides which moves may start, within per-node limits.
//!
//! A partition with too few or too many slots gains or loses some ([`Plan::resizes`]).
//!
//! The input consists of the members, the replication factors, and each partition's ordered owners
//! with their move targets. A moving slot is planned as if its move had finished, and so are the
//! pending moves of running operations ([`Cluster::projected`]). An unreachable goal yields a
//! [`PlanRefused`].
//!
//! `risk` finds the fewest failures that lose a quorum before, during and after the moves.
//! `measure` computes the fraction of machine pairs and triples whose failure loses one.
//!
//! The tests apply random operations to random clusters, check every rule on every intermediate
//! table, and compare the number of moves with an explicit flow network solved from scratch. The
//! allowed ratio is 1.05; the flow algorithm achieves 1.
//!
//! A single node that joins a large cluster can take slots only from nodes that have one more than
//! the rest, so it gets more than 16 partners. Forty nodes that join one by one still bring the
//! mean down to 12.8, because they take the slots whose removal ends other nodes' partnerships.

pub(super) mod failure_domains;
pub mod first;
mod flow;
mod goal;
pub mod layout;
mod measure;
pub(super) mod partners;
pub(super) mod random;
mod risk;
mod scatter;
mod slots;

use std::collections::{BTreeMap, BTreeSet};

use super::document::Document;
use super::document::member::Member;
use super::document::outgoing;
use super::document::progress::{MoveRecord, MoveStage};
use super::moves::Resize;
use super::partition::Partition;
use crate::id::NodeId;
use failure_domains::FailureDomains;

pub use failure_domains::{DomainKind, PlanWarning};
pub use goal::{Goal, PlanRefused};
pub use measure::{FailureCount, TableMetrics, measure};
pub use risk::{Risk, WeakestPoint, risk};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    pub members: BTreeMap<NodeId, Member>,
    /// The replication factor of each data center.
    pub replication: BTreeMap<String, u32>,
    /// Per partition and data center, the owners in order of preference.
    pub table: Vec<BTreeMap<String, Vec<SlotAssignment>>>,
}

/// The owner of one slot, and the target of its move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotAssignment {
    pub owner: NodeId,
    pub moving_to: Option<NodeId>,
}

impl SlotAssignment {
    pub fn final_owner(&self) -> NodeId {
        self.moving_to.unwrap_or(self.owner)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Move {
    pub partition: u32,
    pub datacenter: String,
    /// Index among the data center's slots.
    pub slot: usize,
    pub from: NodeId,
    pub to: NodeId,
}

/// A slot that a plan adds or removes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotChange {
    pub partition: u32,
    pub removes: bool,
    pub datacenter: String,
    pub node: NodeId,
}

/// The target table for a goal, and the moves that reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The members after the change. A drained member stays with weight 0.
    pub members: BTreeMap<NodeId, Member>,
    /// The ordered owners after all moves, per partition and data center.
    pub target: Vec<BTreeMap<String, Vec<NodeId>>>,
    /// The moves, sorted by partition.
    pub moves: Vec<Move>,
    /// Sorted by partition, with additions first.
    pub resizes: Vec<SlotChange>,
    /// A lower bound on the number of moves, derived from the shares alone.
    pub min_moves: u64,
    /// Placement preferences that cannot be met. The plan is still usable.
    pub warnings: Vec<PlanWarning>,
}

impl Plan {
    /// Returns the moves and resizes as an operation records them, for a ring of 2^`k` partitions.
    pub fn records(&self, k: u8) -> Vec<MoveRecord> {
        let waiting = |index, datacenter: &str, from, to| {
            MoveRecord::waiting(Partition { k, index }, datacenter, from, to)
        };
        let moves = self.moves.iter().map(|m| waiting(m.partition, &m.datacenter, m.from, m.to));
        let resizes =
            self.resizes.iter().map(|SlotChange { partition, removes, datacenter, node }| {
                let resize = if *removes { Resize::Removing(*node) } else { Resize::Adding(*node) };
                MoveRecord { resize: Some(resize), ..waiting(*partition, datacenter, *node, *node) }
            });
        let mut records = Vec::from_iter(moves.chain(resizes));
        records.sort_by_key(|record| record.partition);
        records
    }
}

impl Cluster {
    pub fn from_document(document: &Document) -> Self {
        let assignment = |slot: &super::Slot| {
            let moving_to = slot.state.successor().map(|next| next.node);
            SlotAssignment { owner: slot.owner, moving_to }
        };
        let assignments = |entry: &super::PartitionEntry| {
            let convert = |(name, slots): (&String, &Vec<super::Slot>)| {
                (name.clone(), slots.iter().map(assignment).collect())
            };
            entry.slots.iter().map(convert).collect()
        };
        Self {
            members: document.members.clone(),
            replication: document.target_replication().clone(),
            table: document.table.iter().map(assignments).collect(),
        }
    }

    /// Returns the cluster as it will be once all running operations finish. Departing members get
    /// weight 0, so that they receive no more slots.
    pub fn projected(document: &Document) -> Self {
        let mut projected = Self::from_document(document);
        for node in outgoing::departing_members(document) {
            projected.members.entry(node).and_modify(|member| member.weight = 0);
        }
        for assignment in projected.table.iter_mut().flat_map(BTreeMap::values_mut).flatten() {
            *assignment = SlotAssignment { owner: assignment.final_owner(), moving_to: None };
        }
        let mut pending = pending_moves(document);
        // A node can take a slot only after giving up its other slot of that partition, so repeat
        // until no further move applies.
        loop {
            let before = pending.len();
            pending.retain(|(record, (from, to))| !projected.try_apply_move(record, *from, *to));
            if pending.len() == before {
                return projected;
            }
        }
    }

    /// Applies a move, unless `from` has no slot of the partition or `to` already has one.
    fn try_apply_move(&mut self, record: &MoveRecord, from: NodeId, to: NodeId) -> bool {
        let row = self.table.get_mut(record.partition.index as usize);
        let Some(assignments) = row.and_then(|row| row.get_mut(&record.datacenter)) else {
            return false;
        };
        if assignments.iter().any(|assignment| assignment.owner == to) {
            return false;
        }
        let assignment = assignments.iter_mut().find(|assignment| assignment.owner == from);
        assignment.map(|assignment| assignment.owner = to).is_some()
    }

    /// Checks that every partition's slots are all held by distinct members of their data center.
    fn check(&self) -> Result<(), PlanRefused> {
        for (index, row) in self.table.iter().enumerate() {
            for (datacenter, assignments) in row {
                let mut final_owners = BTreeSet::new();
                let in_datacenter =
                    |node| self.members.get(&node).is_some_and(|m| m.datacenter == *datacenter);
                let valid = assignments.iter().all(|s| {
                    in_datacenter(s.owner)
                        && in_datacenter(s.final_owner())
                        && final_owners.insert(s.final_owner())
                });
                if !valid {
                    return Err(PlanRefused::BrokenTable { partition: index as u32 });
                }
            }
        }
        Ok(())
    }
}

/// Returns the waiting moves and, reversed, those being reverted, each with (source, target).
fn pending_moves(document: &Document) -> Vec<(&MoveRecord, (NodeId, NodeId))> {
    let active = outgoing::active_operations(document).flat_map(|(_, progress)| &progress.moves);
    let is_waiting =
        |record: &&MoveRecord| record.stage == MoveStage::Waiting && record.from != record.to;
    let forward = active.filter(is_waiting).map(|record| (record, (record.from, record.to)));
    let reverting = outgoing::reverting_moves(document).filter(|record| record.from != record.to);
    forward.chain(reverting.map(|record| (record, (record.to, record.from)))).collect()
}

pub fn plan(cluster: &Cluster, goal: &Goal) -> Result<Plan, PlanRefused> {
    cluster.check()?;
    let membership = goal.target_membership(cluster)?;
    let mut plan = Plan {
        members: membership.remaining(),
        target: vec![BTreeMap::new(); cluster.table.len()],
        moves: Vec::new(),
        resizes: Vec::new(),
        min_moves: 0,
        warnings: Vec::new(),
    };
    let replication = match goal {
        Goal::Replicas(replication) => replication,
        _ => &cluster.replication,
    };
    for (datacenter, &replicas) in replication {
        let partitions = cluster.table.len();
        let domains = FailureDomains::new(
            &membership.members,
            &membership.leaving,
            datacenter,
            replicas,
            partitions,
        )
        .map_err(|error| {
            membership.too_few_machines(cluster, datacenter, replicas, error.machines)
        })?;
        plan_datacenter(cluster, &membership, &domains, &mut plan)?;
    }
    for (partition, row) in (0..).zip(&cluster.table) {
        for (datacenter, slots) in row.iter().filter(|(name, _)| !replication.contains_key(*name)) {
            plan.resizes.extend(slots.iter().map(|slot| SlotChange {
                partition,
                removes: true,
                datacenter: datacenter.clone(),
                node: slot.final_owner(),
            }));
        }
    }
    plan.moves.sort_unstable();
    plan.resizes.sort_unstable();
    Ok(plan)
}

fn plan_datacenter(
    cluster: &Cluster,
    membership: &goal::TargetMembership,
    domains: &FailureDomains,
    plan: &mut Plan,
) -> Result<(), PlanRefused> {
    let numbers: BTreeMap<NodeId, usize> =
        domains.nodes.iter().enumerate().map(|(number, node)| (node.id, number)).collect();
    let (shares, full) = domains.shares();
    plan.warnings.extend(domains.warnings());
    plan.warnings.extend(full);
    let bounds: Vec<_> = shares.into_iter().map(flow::bounds).collect();
    let current: Vec<flow::Row> = cluster
        .table
        .iter()
        .map(|row| {
            row.get(domains.datacenter)
                .into_iter()
                .flatten()
                .map(|assignment| numbers[&assignment.final_owner()])
                .collect()
        })
        .collect();
    plan.min_moves += min_moves(domains, &current, &bounds);
    let number = |node| numbers.get(&node).copied();
    let exchange = membership.substitute.and_then(|(dead, by)| Some((number(dead)?, number(by)?)));
    let substituted =
        exchange.and_then(|(dead, by)| substitute(domains, &current, &bounds, dead, by));
    let nearest = match substituted {
        Some(rows) => rows,
        None => flow::MinCostFlow::new(domains, &current, &bounds).solve().map_err(
            |flow::NoTable| PlanRefused::NoTable { datacenter: domains.datacenter.to_owned() },
        )?,
    };
    let (nearest, scattered) =
        scatter::ScatterOptimizer::new(domains, &current, &bounds, nearest).optimize();
    plan.warnings.extend(scattered);
    for (index, (before, after)) in current.iter().zip(nearest).enumerate() {
        let mut ordered = slots::assign_slots(domains, before, &after);
        for (slot, (&from, &to)) in before.iter().zip(&ordered).enumerate() {
            if from != to {
                plan.moves.push(Move {
                    partition: index as u32,
                    datacenter: domains.datacenter.to_owned(),
                    slot,
                    from: domains.nodes[from].id,
                    to: domains.nodes[to].id,
                });
            }
        }
        for (slot, node) in ordered.iter().enumerate() {
            let removes = !after.contains(node);
            if removes || slot >= before.len() {
                let (datacenter, node) = (domains.datacenter.to_owned(), domains.nodes[*node].id);
                plan.resizes.push(SlotChange {
                    partition: index as u32,
                    removes,
                    datacenter,
                    node,
                });
            }
        }
        ordered.retain(|node| after.contains(node));
        let owners = ordered.into_iter().map(|node| domains.nodes[node].id).collect();
        plan.target[index].insert(domains.datacenter.to_owned(), owners);
    }
    Ok(())
}

/// Returns a lower bound on the number of moves: the total deficit of nodes below their share, or
/// the total surplus of nodes above it, whichever is larger.
fn min_moves(domains: &FailureDomains, current: &[flow::Row], bounds: &[(usize, usize)]) -> u64 {
    let mut counts = vec![0usize; domains.nodes.len()];
    current.iter().flatten().for_each(|&node| counts[node] += 1);
    let bound = |node: usize| bounds.get(node).copied().unwrap_or((0, 0));
    let deficit =
        counts.iter().enumerate().map(|(node, counts)| bound(node).0.saturating_sub(*counts));
    let surplus =
        counts.iter().enumerate().map(|(node, counts)| counts.saturating_sub(bound(node).1));
    deficit.sum::<usize>().max(surplus.sum()) as u64
}

/// Returns the current table with `by` substituted for `dead`, if that meets every rule and share.
/// This is optimal, and affects no other node.
fn substitute(
    domains: &FailureDomains,
    current: &[flow::Row],
    bounds: &[(usize, usize)],
    dead: usize,
    by: usize,
) -> Option<Vec<flow::Row>> {
    let mut counts = vec![0; domains.nodes.len()];
    let mut rows = current.to_vec();
    for row in &mut rows {
        if row.len() != domains.replicas as usize {
            return None;
        }
        for at in 0..row.len() {
            row[at] = if row[at] == dead { by } else { row[at] };
            counts[row[at]] += 1;
            if !domains.can_place(row[..at].iter().copied(), row[at]) {
                return None;
            }
        }
    }
    let shares = bounds.iter().zip(&counts);
    let balanced =
        shares.into_iter().all(|(&(low, high), &counts)| low <= counts && counts <= high);
    (balanced && counts[domains.owners..].iter().all(|&counts| counts == 0)).then_some(rows)
}

#[cfg(test)]
mod tests;
