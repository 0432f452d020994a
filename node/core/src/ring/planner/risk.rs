//! Finds the fewest failures that lose the quorum of some partition before, during and after a
//! plan's moves.
//!
//! Two kinds of quorum are checked: a majority of the replicas in each data center, and a majority
//! of all replicas. The result is for whichever is lost first. A write to a moving replica needs
//! both its old and its new owner, so throughout the move the replica counts as lost if either
//! fails.
//!
//! The search is greedy: it repeatedly fails the failure domain (machine, rack or zone) that holds
//! the most remaining replicas. This finds the true minimum, because in each partition at most one
//! replica, the moving one, depends on two domains.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, DomainKind, Move, Plan, SlotAssignment};
use crate::id::NodeId;
use crate::ring::document::member::Member;

/// The fewest failure domains of one kind whose loss costs a partition its quorum, with an example.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WeakestPoint {
    /// How many domains must fail. 0 if the nodes that are already down have cost the quorum.
    pub failures: u32,
    pub kind: DomainKind,
    /// The first such partition.
    pub partition: u32,
    /// The data center that loses its majority, or `None` if the majority of all replicas is lost.
    pub datacenter: Option<String>,
    /// Names of the failed domains.
    pub names: Vec<String>,
}

/// The weakest points of a plan. `before` and `after` are `None` only for an empty table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Risk {
    pub before: Option<WeakestPoint>,
    /// The worst case while each partition's moves run in order. `None` if nothing moves.
    pub during: Option<WeakestPoint>,
    pub after: Option<WeakestPoint>,
}

type Row = BTreeMap<String, Vec<SlotAssignment>>;

/// Evaluates a plan's risk for one kind of failure domain. The nodes in `down` have already failed.
pub fn risk(cluster: &Cluster, plan: &Plan, down: &BTreeSet<NodeId>, kind: DomainKind) -> Risk {
    let mut members = plan.members.clone();
    members.extend(cluster.members.clone());
    let has_all = |name: &&String| plan.target.first().is_some_and(|row| row.contains_key(*name));
    let staying = cluster.replication.keys().filter(has_all).collect();
    let evaluator = RiskEvaluator { members: &members, down, kind, staying };
    let mut moves: BTreeMap<u32, Vec<&Move>> = BTreeMap::new();
    for planned in &plan.moves {
        moves.entry(planned.partition).or_default().push(planned);
    }
    let (mut before, mut during, mut after) = (None, None, None);
    for (index, row) in cluster.table.iter().enumerate() {
        let index = index as u32;
        keep_weaker(&mut before, evaluator.weakest_point(index, row));
        let mut current_row = row.clone();
        for planned in moves.get(&index).into_iter().flatten() {
            let slot =
                current_row.get_mut(&planned.datacenter).and_then(|row| row.get_mut(planned.slot));
            let Some(slot) = slot else { continue };
            *slot = SlotAssignment { owner: planned.from, moving_to: Some(planned.to) };
            keep_weaker(&mut during, evaluator.weakest_point(index, &current_row));
            let slot =
                current_row.get_mut(&planned.datacenter).and_then(|row| row.get_mut(planned.slot));
            slot.into_iter()
                .for_each(|slot| *slot = SlotAssignment { owner: planned.to, moving_to: None });
        }
        let first = plan.resizes.partition_point(|change| change.partition < index);
        for change in plan.resizes[first..].iter().take_while(|change| change.partition == index) {
            keep_weaker(&mut during, evaluator.weakest_point(index, &current_row));
            let slots = current_row.entry(change.datacenter.clone()).or_default();
            match change.removes {
                true => slots.retain(|slot| slot.final_owner() != change.node),
                false => slots.push(SlotAssignment { owner: change.node, moving_to: None }),
            }
            current_row.retain(|_, slots| !slots.is_empty());
            keep_weaker(&mut during, evaluator.weakest_point(index, &current_row));
        }
        let arrived =
            |slot: &SlotAssignment| SlotAssignment { owner: slot.final_owner(), moving_to: None };
        current_row.values_mut().flatten().for_each(|slot| *slot = arrived(slot));
        keep_weaker(&mut after, evaluator.weakest_point(index, &current_row));
    }
    Risk { before, during, after }
}

fn keep_weaker(so_far: &mut Option<WeakestPoint>, next: Option<WeakestPoint>) {
    let worse = match (&*so_far, &next) {
        (Some(so_far), Some(next)) => next.failures < so_far.failures,
        (None, _) => true,
        (_, None) => false,
    };
    if worse {
        *so_far = next;
    }
}

struct RiskEvaluator<'a> {
    members: &'a BTreeMap<NodeId, Member>,
    down: &'a BTreeSet<NodeId>,
    kind: DomainKind,
    /// The data centers whose local quorums matter: not those that are being added or removed.
    staying: BTreeSet<&'a String>,
}

impl RiskEvaluator<'_> {
    fn weakest_point(&self, partition: u32, row: &Row) -> Option<WeakestPoint> {
        let all: Vec<&SlotAssignment> = row.values().flatten().collect();
        let mut weakest = None;
        let mut evaluate_scope = |datacenter: Option<&String>, slots: &[&SlotAssignment]| {
            let (failures, names) = self.min_failures(slots)?;
            let (kind, datacenter) = (self.kind, datacenter.cloned());
            keep_weaker(
                &mut weakest,
                Some(WeakestPoint { failures, kind, partition, datacenter, names }),
            );
            Some(())
        };
        evaluate_scope(None, &all);
        if row.len() > 1 {
            for (datacenter, slots) in row.iter().filter(|(name, _)| self.staying.contains(name)) {
                evaluate_scope(Some(datacenter), &slots.iter().collect::<Vec<_>>());
            }
        }
        weakest
    }

    /// Returns the unique path of the node's failure domain.
    fn domain_of(&self, node: NodeId) -> Option<Vec<&str>> {
        let member = self.members.get(&node)?;
        let (datacenter, zone, rack) = (&*member.datacenter, &*member.zone, &*member.rack);
        Some(match self.kind {
            // Nodes have no names, so their machines identify them.
            DomainKind::Node | DomainKind::Machine => vec![&member.machine],
            DomainKind::Rack => vec![datacenter, zone, rack],
            DomainKind::Zone => vec![datacenter, zone],
        })
    }

    /// Returns the number and names of the fewest domains whose failure leaves no majority.
    fn min_failures(&self, slots: &[&SlotAssignment]) -> Option<(u32, Vec<String>)> {
        let fatal_count = slots.len().div_ceil(2);
        let (mut lost, mut domains) = (BTreeSet::new(), BTreeMap::<_, BTreeSet<usize>>::new());
        for (number, slot) in slots.iter().enumerate() {
            for node in [Some(slot.owner), slot.moving_to].into_iter().flatten() {
                if self.down.contains(&node) {
                    lost.insert(number);
                }
                domains.entry(self.domain_of(node)?).or_default().insert(number);
            }
        }
        let mut names = Vec::new();
        while lost.len() < fatal_count {
            let newly_lost = |replicas: &BTreeSet<usize>| replicas.difference(&lost).count();
            // Break ties by name, so that the example is deterministic.
            let most = domains.iter().rev().max_by_key(|(_, replicas)| newly_lost(replicas))?;
            let (name, replicas) = (most.0.clone(), most.1.clone());
            if replicas.is_subset(&lost) {
                return None;
            }
            lost.extend(replicas);
            names.push(name.last().copied().unwrap_or_default().to_owned());
        }
        Some((names.len() as u32, names))
    }
}
