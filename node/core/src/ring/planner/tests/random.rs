//! Applies random changes to random clusters.

use super::optimum::{PlacementRules, optimal_moves};
use super::*;
use proptest::prelude::*;

/// A change to the cluster. Numbers select existing nodes or the machines of new ones.
#[derive(Clone, Debug)]
enum Change {
    Join(Vec<(usize, u32)>),
    Leave(Vec<usize>),
    Drain(usize),
    Replace(usize, usize),
    Weigh(usize, u32),
    Relocate(usize, usize),
    Rebalance,
}

/// A generated test case.
#[derive(Clone, Debug)]
struct Case {
    /// Machine and weight of each initial node.
    first: Vec<(usize, u32)>,
    /// Racks per data center, zones per data center, data centers.
    domain_counts: (usize, usize, usize),
    replicas: u32,
    bits: u8,
    changes: Vec<Change>,
    limits: (u32, u32, u32),
}

const MACHINES: usize = 12;

impl Case {
    /// Builds a member whose data center, rack and zone follow from the machine number.
    fn member(&self, machine: usize, weight: u32) -> Member {
        let (racks, zones, datacenters) = self.domain_counts;
        let rack = machine / datacenters % racks;
        let datacenter = format!("dc{}", machine % datacenters + 1);
        Member { datacenter, ..member(machine, rack, rack % zones, weight) }
    }

    fn goal(&self, cluster: &mut Cluster, change: &Change, next: &mut usize) -> Goal {
        let current: Vec<NodeId> = cluster.members.keys().copied().collect();
        let pick = |number: &usize| current[number % current.len()];
        match change {
            Change::Join(nodes) => {
                let nodes = nodes.iter().map(|&(machine, weight)| {
                    *next += 1;
                    (id(*next - 1), self.member(machine, weight))
                });
                Goal::Join(nodes.collect())
            }
            Change::Leave(nodes) => Goal::Leave(nodes.iter().map(pick).collect()),
            Change::Drain(node) => Goal::Drain([pick(node)].into()),
            Change::Weigh(node, weight) => weigh(cluster, pick(node), *weight),
            Change::Replace(node, shift) => {
                let dead = pick(node);
                let dead_member = &cluster.members[&dead];
                let machine = dead_member.machine[1..].parse::<usize>().unwrap();
                let machine =
                    (machine + shift * self.domain_counts.2) % (MACHINES * self.domain_counts.2);
                *next += 1;
                let member = self.member(machine, dead_member.weight.max(1));
                Goal::Replace { dead, by: id(*next - 1), member }
            }
            Change::Relocate(node, other) => {
                let (node, other) = (pick(node), pick(other));
                let location = cluster.members[&other].clone();
                let moved = cluster.members.get_mut(&node).unwrap();
                if moved.datacenter == location.datacenter {
                    *moved = Member { weight: moved.weight, ..location };
                }
                Goal::Rebalance
            }
            Change::Rebalance => Goal::Rebalance,
        }
    }
}

prop_compose! {
    fn cases()(
        racks in 1usize..6,
        zones in 1usize..4,
        datacenters in 1usize..3,
        replicas in 1u32..5,
        bits in 2u8..5,
        first in prop::collection::vec((0usize..MACHINES, 1u32..4), 1..12),
        changes in prop::collection::vec(prop_oneof![
            3 => prop::collection::vec((0usize..MACHINES, 1u32..4), 1..4).prop_map(Change::Join),
            3 => prop::collection::vec(0usize..99, 1..3).prop_map(Change::Leave),
            1 => (0usize..99).prop_map(Change::Drain),
            2 => (0usize..99, 0usize..4).prop_map(|(n, shift)| Change::Replace(n, shift)),
            1 => (0usize..99, 0u32..6).prop_map(|(n, weight)| Change::Weigh(n, weight)),
            1 => (0usize..99, 0usize..99).prop_map(|(n, other)| Change::Relocate(n, other)),
            1 => Just(Change::Rebalance),
        ], 1..7),
        limits in (1u32..4, 1u32..4, 1u32..20),
    ) -> Case {
        Case { first, domain_counts: (racks, zones, datacenters), replicas, bits, changes, limits }
    }
}

fn machines<'a>(members: &'a BTreeMap<NodeId, Member>, datacenter: &str) -> BTreeSet<&'a str> {
    let weighted = members.values().filter(|m| m.datacenter == datacenter && m.weight > 0);
    weighted.map(|member| &*member.machine).collect()
}

/// Returns the most owners of `row` in any failure domain that has gained owners since `before`.
fn max_grown_domain<'a>(
    members: &'a BTreeMap<NodeId, Member>,
    row: &[NodeId],
    before: &[NodeId],
    domain: impl Fn(&'a Member) -> (&'a str, &'a str),
) -> usize {
    let count = |row: &[NodeId]| {
        let mut counts: BTreeMap<_, usize> = BTreeMap::new();
        for owner in row {
            *counts.entry(domain(&members[owner])).or_default() += 1;
        }
        counts
    };
    let before = count(before);
    let grown =
        count(row).into_iter().filter(|(at, count)| before.get(at).is_none_or(|b| count > b));
    grown.map(|(_, count)| count).max().unwrap_or(0)
}

/// Returns the zone and rack caps that the plan promises for a data center.
fn caps(plan: &Plan, datacenter: &str) -> (usize, usize) {
    let (mut zone, mut rack) = (1, 1);
    for warning in &plan.warnings {
        match warning {
            PlanWarning::SharedZone { datacenter: dc, replicas } if dc == datacenter => {
                zone = *replicas as usize;
            }
            PlanWarning::SharedRack { datacenter: dc, replicas } if dc == datacenter => {
                rack = *replicas as usize;
            }
            _ => {}
        }
    }
    (zone, rack)
}

/// Checks the placement rules for a partition whose owners changed from `before` to `row`.
fn check_rules(
    members: &BTreeMap<NodeId, Member>,
    row: &[NodeId],
    before: &[NodeId],
    (zone_cap, rack_cap): (usize, usize),
) -> Result<(), TestCaseError> {
    let machine = max_grown_domain(members, row, before, |member| (&member.machine, ""));
    prop_assert!(machine <= 1, "{} copies on a machine: {:?} -> {:?}", machine, before, row);
    let rack = max_grown_domain(members, row, before, |member| (&member.zone, &member.rack));
    prop_assert!(rack <= rack_cap, "{} copies in a rack: {:?} -> {:?}", rack, before, row);
    let zone = max_grown_domain(members, row, before, |member| (&member.zone, ""));
    prop_assert!(zone <= zone_cap, "{} copies in a zone: {:?} -> {:?}", zone, before, row);
    Ok(())
}

/// Checks the target table: rules, shares, correct warnings and the minimum number of moves.
fn check_plan(cluster: &Cluster, goal: &Goal, plan: &Plan) -> Result<(), TestCaseError> {
    let counts = slot_counts(&plan.target);
    let mut optimal_total = 0;
    for (datacenter, &replicas) in &cluster.replication {
        let caps = caps(plan, datacenter);
        for row in &plan.target {
            prop_assert_eq!(row[datacenter].len(), replicas as usize);
            check_rules(&plan.members, &row[datacenter], &[], caps)?;
        }
        let local_members = plan.members.iter().filter(|(_, m)| m.datacenter == *datacenter);
        let owning: BTreeMap<_, _> =
            local_members.filter(|(_, member)| member.weight > 0).collect();
        let zones = owning.values().map(|member| &member.zone).collect::<BTreeSet<_>>().len();
        prop_assert!(
            caps.0 == 1 || zones < replicas as usize,
            "zones shared, though there are enough"
        );
        let slots = cluster.table.len() as u64 * u64::from(replicas);
        let weight: u64 = owning.values().map(|member| u64::from(member.weight)).sum();
        let full = plan
            .warnings
            .iter()
            .any(|w| matches!(w, PlanWarning::Full { datacenter: dc, .. } if dc == datacenter));
        let mut bounds = BTreeMap::new();
        let membership = goal.target_membership(cluster).unwrap();
        let partitions = cluster.table.len();
        let domains = FailureDomains::new(
            &membership.members,
            &membership.leaving,
            datacenter,
            replicas,
            partitions,
        );
        let Ok(domains) = domains else { panic!("a plan exists, so there are enough machines") };
        for (node, share) in domains.nodes.iter().zip(domains.shares().0) {
            let (low, high) = flow::bounds(share);
            bounds.insert(node.id, (low as u64, high as u64));
        }
        for (id, member) in &owning {
            let count = counts.get(id).copied().unwrap_or(0);
            let share = slots * u64::from(member.weight);
            let even = share / weight <= count && count <= share.div_ceil(weight);
            prop_assert!(even || full, "{} of {}/{}", count, share, weight);
            let (low, high) = bounds[id];
            prop_assert!(low <= count && count <= high, "{} outside {} to {}", count, low, high);
        }
        let (zone_cap, rack_cap) = (domains.zone_cap, domains.rack_cap);
        let rules = PlacementRules { replicas, zone_cap, rack_cap, bounds };
        let final_owners = |row: &BTreeMap<String, Vec<SlotAssignment>>| {
            row[datacenter].iter().map(SlotAssignment::final_owner).collect()
        };
        let current: Vec<Vec<NodeId>> = cluster.table.iter().map(final_owners).collect();
        let moved = plan.moves.iter().filter(|planned| planned.datacenter == *datacenter).count();
        let optimum = optimal_moves(&plan.members, &current, &rules);
        optimal_total += optimum.unwrap_or(0) as u64;
        let within = optimum.is_some_and(|optimum| moved as i64 * 100 <= optimum * 105);
        prop_assert!(within, "moved {}, optimum {:?}", moved, optimum);
    }
    prop_assert!(
        plan.min_moves <= optimal_total,
        "{} is no lower bound of {}",
        plan.min_moves,
        optimal_total
    );
    Ok(())
}

/// Executes the plan in batches, and checks every intermediate table.
fn execute_plan(
    cluster: &Cluster,
    plan: &Plan,
    (incoming, outgoing, total): (u32, u32, u32),
) -> Result<Cluster, TestCaseError> {
    let limits = Limits { incoming, outgoing, total };
    let before = owners(cluster);
    let mut current = cluster.clone();
    current.members.extend(plan.members.clone());
    let mut done = 0;
    for round in 0.. {
        let batch = next_batch(&current, &plan.moves, &limits);
        for started in &batch {
            let row =
                current.table[started.partition as usize].get_mut(&started.datacenter).unwrap();
            prop_assert_eq!(row[started.slot].owner, started.from);
            row[started.slot].moving_to = Some(started.to);
        }
        let mut load: BTreeMap<(bool, NodeId), u32> = BTreeMap::new();
        for (row, before) in current.table.iter().zip(&before) {
            let moving =
                row.values().flatten().filter_map(|slot| Some((slot.owner, slot.moving_to?)));
            let moving: Vec<_> = moving.collect();
            prop_assert!(moving.len() <= 1, "two slots of a partition move");
            for (from, to) in moving {
                *load.entry((true, to)).or_default() += 1;
                *load.entry((false, from)).or_default() += 1;
            }
            for (datacenter, slots) in row {
                let sources: Vec<_> = slots.iter().map(|slot| slot.owner).collect();
                let targets: Vec<_> = slots.iter().map(SlotAssignment::final_owner).collect();
                let caps = caps(plan, datacenter);
                check_rules(&current.members, &sources, &before[datacenter], caps)?;
                check_rules(&current.members, &targets, &before[datacenter], caps)?;
            }
        }
        for ((is_incoming, _), count) in load {
            let limit = if is_incoming { incoming } else { outgoing };
            prop_assert!(count <= limit);
        }
        // Finish about half of the running moves, at least one, alternating between iterations.
        let mut ended = 0;
        for (index, row) in current.table.iter_mut().enumerate() {
            for slot in row.values_mut().flatten().filter(|slot| slot.moving_to.is_some()) {
                if (index + round) % 2 == 0 || ended == 0 {
                    *slot = SlotAssignment { owner: slot.final_owner(), moving_to: None };
                    ended += 1;
                }
            }
        }
        done += ended;
        if ended == 0 {
            break;
        }
    }
    prop_assert_eq!(done, plan.moves.len(), "the moves came to a standstill");
    prop_assert_eq!(&owners(&current), &plan.target);
    Ok(apply_plan(cluster, plan))
}

fn run(case: &Case) -> Result<(), TestCaseError> {
    let members: BTreeMap<_, _> = case
        .first
        .iter()
        .enumerate()
        .map(|(number, &(machine, weight))| (id(number), case.member(machine, weight)))
        .collect();
    let datacenters: BTreeSet<_> = members.values().map(|m| m.datacenter.clone()).collect();
    let enough = |dc: &&String| machines(&members, dc).len() >= case.replicas as usize;
    let replication: Vec<_> =
        datacenters.iter().filter(enough).map(|dc| (&**dc, case.replicas)).collect();
    if replication.is_empty() {
        return Ok(());
    }
    let mut cluster = initial_cluster(members.clone(), &replication, case.bits);
    let mut next = case.first.len();
    for change in &case.changes {
        let goal = case.goal(&mut cluster, change, &mut next);
        match plan(&cluster, &goal) {
            Ok(plan) => {
                check_plan(&cluster, &goal, &plan)?;
                cluster = execute_plan(&cluster, &plan, case.limits)?;
            }
            Err(PlanRefused::TooFewMachines {
                datacenter,
                machines: remaining,
                before,
                replicas,
            }) => {
                prop_assert!(remaining < replicas as usize);
                prop_assert_eq!(machines(&cluster.members, &datacenter).len(), before);
                prop_assert!(!matches!(goal, Goal::Join(_)) || before < replicas as usize);
            }
            Err(refused) => prop_assert!(false, "{}", refused),
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn intermediate_tables_meet_every_rule(case in cases()) {
        run(&case)?;
    }
}
