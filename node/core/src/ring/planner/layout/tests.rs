//! Tests that initial layouts are balanced, use distinct machines, and spread over racks and zones.

use super::*;
use crate::ring::fixtures::in_control_rounds;
use proptest::prelude::*;
use std::collections::BTreeSet;

fn id(number: usize) -> NodeId {
    let mut bytes = [0; 16];
    bytes[8..].copy_from_slice(&(number as u64 + 1).to_be_bytes());
    NodeId::from_bytes(bytes)
}

/// Builds the members of one data center from (machine, rack, zone, weight) tuples.
fn members(specs: &[(usize, usize, usize, u32)]) -> BTreeMap<NodeId, Member> {
    let label = |prefix: &str, number| format!("{prefix}{number}");
    let member = |&(machine, rack, zone, weight): &(usize, usize, usize, u32)| Member {
        machine: label("m", machine),
        rack: label("r", rack),
        zone: label("z", zone),
        datacenter: "dc1".into(),
        weight,
        state: crate::ring::MemberState::Active,
    };
    specs.iter().enumerate().map(|(number, spec)| (id(number), member(spec))).collect()
}

fn replication(replicas: u32) -> BTreeMap<String, u32> {
    BTreeMap::from([("dc1".into(), replicas)])
}

fn replica_counts(plan: &InitialPlan) -> BTreeMap<NodeId, usize> {
    let mut replica_counts = BTreeMap::new();
    for slot in plan.table.iter().flat_map(|entry| entry.slots.values().flatten()) {
        *replica_counts.entry(slot.owner).or_default() += 1;
    }
    replica_counts
}

/// Returns the largest number of other nodes with which one node shares partitions.
fn max_partners(plan: &InitialPlan) -> usize {
    let mut partners: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    for entry in &plan.table {
        let owners: Vec<_> = entry.owners().map(|owner| owner.node).collect();
        for owner in &owners {
            partners.entry(*owner).or_default().extend(owners.iter().filter(|o| *o != owner));
        }
    }
    partners.values().map(BTreeSet::len).max().unwrap_or(0)
}

fn max_replicas_per_domain<'a>(
    plan: &InitialPlan,
    members: &'a BTreeMap<NodeId, Member>,
    domain: impl Fn(&'a Member) -> (&'a str, &'a str),
) -> usize {
    let most = |entry: &PartitionEntry| {
        let mut counts: BTreeMap<_, usize> = BTreeMap::new();
        for owner in entry.owners() {
            *counts.entry(domain(&members[&owner.node])).or_default() += 1;
        }
        counts.into_values().max().unwrap_or(0)
    };
    plan.table.iter().map(most).max().unwrap_or(0)
}

#[test]
fn layout_gives_three_equal_nodes_every_partition() {
    let members = members(&[(0, 0, 0, 1), (1, 1, 1, 1), (2, 2, 2, 1)]);
    let plan = plan_first(&members, &replication(3), 6).unwrap();
    assert_eq!(plan.warnings, []);
    assert!(replica_counts(&plan).values().all(|&quota| quota == 64));
    let leaders: BTreeSet<_> = plan.table.iter().map(|entry| entry.slots["dc1"][0].owner).collect();
    assert_eq!(leaders.len(), 3, "the first slot rotates among the nodes");
}

#[test]
fn layout_rejects_fewer_machines_than_replicas() {
    let members = members(&[(0, 0, 0, 1), (0, 0, 0, 1), (1, 1, 0, 1), (2, 1, 0, 0)]);
    let error = plan_first(&members, &replication(3), 6).unwrap_err();
    let expected = PlanError::TooFewMachines { datacenter: "dc1".into(), machines: 2, replicas: 3 };
    assert_eq!(error, expected);
    assert_eq!(plan_first(&members, &replication(2), 17), Err(PlanError::TooManyBits(17)));
}

#[test]
fn layout_warns_of_too_few_zones_and_spreads_evenly() {
    let members = members(&[(0, 0, 0, 1), (1, 1, 0, 1), (2, 2, 1, 1), (3, 3, 1, 1)]);
    let plan = plan_first(&members, &replication(3), 6).unwrap();
    let shared = PlanWarning::SharedZone { datacenter: "dc1".into(), replicas: 2 };
    assert_eq!(plan.warnings, [shared]);
    assert_eq!(max_replicas_per_domain(&plan, &members, |member| (&member.zone, "")), 2);
}

#[test]
fn layout_does_not_warn_of_unset_labels() {
    let mut members = members(&[(0, 0, 0, 1), (1, 0, 0, 1), (2, 0, 0, 1)]);
    for member in members.values_mut() {
        (member.rack, member.zone) = (String::new(), String::new());
    }
    assert_eq!(plan_first(&members, &replication(3), 4).unwrap().warnings, []);
}

#[test]
fn layout_replicates_per_data_center() {
    let mut members =
        members(&[(0, 0, 0, 1), (1, 1, 1, 1), (2, 2, 2, 1), (3, 0, 0, 1), (4, 1, 1, 1)]);
    members.get_mut(&id(3)).unwrap().datacenter = "dc2".into();
    members.get_mut(&id(4)).unwrap().datacenter = "dc2".into();
    let replication = BTreeMap::from([("dc1".into(), 2), ("dc2".into(), 1)]);
    let plan = plan_first(&members, &replication, 5).unwrap();
    for entry in &plan.table {
        assert_eq!(entry.slots["dc1"].len(), 2);
        assert_eq!(entry.slots["dc2"].len(), 1);
        assert!(members[&entry.slots["dc2"][0].owner].datacenter == "dc2");
    }
}

#[test]
fn suggested_bits_give_about_64_slots_per_node() {
    assert_eq!(suggest_bits(3, 3), 6);
    assert_eq!(suggest_bits(1, 1), 6);
    assert_eq!(suggest_bits(1000, 3), 14);
    assert_eq!(suggest_bits(1_000_000, 1), 16);
    for nodes in 3..500 {
        let per_node = (1u64 << suggest_bits(nodes, 3)) * 3 / nodes as u64;
        assert!((45..=90).contains(&per_node), "{nodes} nodes: {per_node}");
    }
}

#[test]
fn layout_of_a_thousand_nodes_is_fast() {
    let specs: Vec<_> = (0..1_000).map(|n| (n, n / 20, n / 334, 1)).collect();
    let members = members(&specs);
    let (plan, rounds) = in_control_rounds(|| plan_first(&members, &replication(3), 14).unwrap());
    println!("1,000 nodes, 16,384 partitions: {rounds} rounds");
    assert!(rounds < 10_000, "quadratic planning");
    assert_eq!(plan.warnings, []);
    assert!(replica_counts(&plan).values().all(|quota| (49..=50).contains(quota)));
    assert!(max_partners(&plan) <= partners::target_count(3), "{}", max_partners(&plan));
    assert_eq!(max_replicas_per_domain(&plan, &members, |member| (&member.zone, "")), 1);
}

prop_compose! {
    /// Clusters of up to 24 nodes. Each machine is in one rack, and each rack in one zone.
    fn clusters()(
        racks in 1usize..8,
        zones in 1usize..5,
        nodes in prop::collection::vec((0usize..16, 1u32..6), 1..24),
    ) -> Vec<(usize, usize, usize, u32)> {
        nodes
            .into_iter()
            .map(|(machine, weight)| (machine, machine % racks, machine % racks % zones, weight))
            .collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn plans_keep_every_rule(specs in clusters(), replicas in 1u32..5, k in 3u8..8) {
        let members = members(&specs);
        let machines: BTreeSet<_> = specs.iter().map(|spec| spec.0).collect();
        let plan = match plan_first(&members, &replication(replicas), k) {
            Ok(plan) => plan,
            Err(error) => {
                let few = machines.len() < replicas as usize;
                prop_assert!(few, "{}", error);
                return Ok(());
            }
        };
        prop_assert_eq!(&plan, &plan_first(&members, &replication(replicas), k).unwrap());
        prop_assert!(plan.table.iter().all(|entry| entry.owners().count() == replicas as usize));
        prop_assert_eq!(max_replicas_per_domain(&plan, &members, |member| (&member.machine, "")), 1);
        let zones = max_replicas_per_domain(&plan, &members, |member| (&member.zone, ""));
        let racks = max_replicas_per_domain(&plan, &members, |member| (&member.zone, &member.rack));
        let (mut zone_cap, mut rack_cap) = (1, 1);
        for warning in &plan.warnings {
            match warning {
                PlanWarning::SharedZone { replicas, .. } => zone_cap = *replicas as usize,
                PlanWarning::SharedRack { replicas, .. } => rack_cap = *replicas as usize,
                other => prop_assert!(false, "no warning of a first layout: {other}"),
            }
        }
        prop_assert!(zones <= zone_cap && racks <= rack_cap, "a zone or rack holds more replicas than the warnings report");
        check_balance(&specs, &plan, replicas, k)?;
    }

    /// With one node per machine, rack and zone, shares follow from plain water-filling. The oracle
    /// finds the level by bisection.
    #[test]
    fn shares_match_an_oracle(weights in prop::collection::vec(1u32..50, 3..20), replicas in 1u32..4) {
        let specs: Vec<_> = weights.iter().enumerate().map(|(n, &w)| (n, n, n, w)).collect();
        let k = 7;
        let partitions = f64::from(partition::count(k));
        let plan = plan_first(&members(&specs), &replication(replicas), k).unwrap();
        let (mut low, mut high) = (0.0, partitions);
        let filled = |level: f64| {
            weights.iter().map(|&w| (f64::from(w) * level).min(partitions)).sum::<f64>()
        };
        for _ in 0..200 {
            let middle = (low + high) / 2.0;
            if filled(middle) < partitions * f64::from(replicas) { low = middle } else { high = middle }
        }
        let replica_counts = replica_counts(&plan);
        for (number, &weight) in weights.iter().enumerate() {
            let share = (f64::from(weight) * high).min(partitions);
            let quota = *replica_counts.get(&id(number)).unwrap_or(&0) as f64;
            let fair = (share - 1e-6).floor() <= quota && quota <= (share + 1e-6).ceil();
            prop_assert!(fair, "share {share}, quota {quota}");
        }
    }
}

/// Checks that all replicas are assigned, and that equal nodes on a machine differ by at most one.
fn check_balance(
    specs: &[(usize, usize, usize, u32)],
    plan: &InitialPlan,
    replicas: u32,
    k: u8,
) -> Result<(), TestCaseError> {
    let replica_counts = replica_counts(plan);
    let partitions = partition::count(k) as usize;
    prop_assert_eq!(replica_counts.values().sum::<usize>(), partitions * replicas as usize);
    for (a, one) in specs.iter().enumerate() {
        for (b, other) in specs.iter().enumerate().skip(a + 1) {
            if one.0 == other.0 && one.3 == other.3 {
                let (x, y) = (replica_counts.get(&id(a)), replica_counts.get(&id(b)));
                let (x, y) = (*x.unwrap_or(&0), *y.unwrap_or(&0));
                prop_assert!(x.abs_diff(y) <= 1, "one machine, one weight: {x} and {y}");
            }
        }
    }
    Ok(())
}
