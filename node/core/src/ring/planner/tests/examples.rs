//! Small, hand-computed examples, and goals that are rejected.

use super::*;

fn join(numbers: impl IntoIterator<Item = usize>) -> Goal {
    Goal::Join(numbers.into_iter().map(|number| (id(number), plain_member(number))).collect())
}

fn leave(numbers: impl IntoIterator<Item = usize>) -> Goal {
    Goal::Leave(numbers.into_iter().map(id).collect())
}

#[test]
fn rebalance_of_a_balanced_cluster_moves_nothing() {
    for nodes in 3..12 {
        let cluster = uniform_cluster(nodes, 6);
        let plan = plan(&cluster, &Goal::Rebalance).unwrap();
        assert_eq!(plan.moves, [], "{nodes} nodes");
        assert_eq!(plan.members, cluster.members);
        assert_eq!(plan.target, owners(&cluster));
    }
}

#[test]
fn plan_is_deterministic() {
    let cluster = uniform_cluster(7, 6);
    assert_eq!(plan(&cluster, &join([7, 8])), plan(&cluster, &join([7, 8])));
}

#[test]
fn join_moves_slots_only_to_the_new_node() {
    let cluster = uniform_cluster(3, 6);
    let plan = plan(&cluster, &Goal::Join([(id(3), member(3, 3, 3, 1))].into())).unwrap();
    assert_eq!(plan.moves.len(), 48);
    assert!(plan.moves.iter().all(|planned| planned.to == id(3)));
    assert!(slot_counts(&plan.target).values().all(|&count| count == 48));
}

#[test]
fn join_share_is_limited_by_the_rack() {
    // Each rack holds one replica of every partition, so rack 0's two nodes get half each.
    let cluster = uniform_cluster(3, 6);
    let plan = plan(&cluster, &join([3])).unwrap();
    assert_eq!(plan.moves.len(), 32);
    assert!(plan.moves.iter().all(|planned| planned.from == id(0) && planned.to == id(3)));
    let full = PlanWarning::Full {
        datacenter: "dc1".into(),
        kind: DomainKind::Zone,
        name: "z0".into(),
        wanted: 96,
        capacity: 64,
    };
    assert_eq!(plan.warnings, [full]);
}

#[test]
fn leave_moves_only_the_leaving_nodes_slots() {
    let cluster = uniform_cluster(6, 6);
    let slots_before = slot_counts(&owners(&cluster))[&id(5)];
    let plan = plan(&cluster, &leave([5])).unwrap();
    assert_eq!(plan.moves.len() as u64, slots_before);
    assert!(plan.moves.iter().all(|planned| planned.from == id(5)));
    assert!(!plan.members.contains_key(&id(5)));
}

#[test]
fn drain_keeps_the_member_with_zero_weight() {
    let cluster = uniform_cluster(6, 6);
    let drained = plan(&cluster, &Goal::Drain([id(5)].into())).unwrap();
    assert_eq!(drained.target, plan(&cluster, &leave([5])).unwrap().target);
    assert_eq!(drained.members[&id(5)].weight, 0);
    let after = apply_plan(&cluster, &drained);
    assert_eq!(plan(&after, &Goal::Rebalance).unwrap().moves, []);
}

#[test]
fn replace_moves_exactly_the_dead_nodes_slots() {
    let cluster = uniform_cluster(9, 6);
    let goal = Goal::Replace { dead: id(4), by: id(9), member: member(9, 1, 1, 1) };
    let plan = plan(&cluster, &goal).unwrap();
    assert!(plan.moves.iter().all(|planned| (planned.from, planned.to) == (id(4), id(9))));
    assert_eq!(plan.moves.len() as u64, slot_counts(&owners(&cluster))[&id(4)]);
    assert!(!plan.members.contains_key(&id(4)) && plan.members.contains_key(&id(9)));
}

#[test]
fn double_weight_gets_double_share() {
    let cluster =
        initial_cluster((0..8).map(|n| (id(n), member(n, n, n, 100))).collect(), &[("dc1", 2)], 6);
    let plan = plan(&cluster, &weigh(&cluster, id(0), 200)).unwrap();
    let counts = slot_counts(&plan.target);
    assert!((28..=29).contains(&counts[&id(0)]), "128 x 2/9 = 28.4, not {}", counts[&id(0)]);
    assert_eq!(plan.members[&id(0)].weight, 200);
}

#[test]
fn rebalance_separates_replicas_that_share_a_machine() {
    let mut cluster = uniform_cluster(6, 5);
    cluster.members.get_mut(&id(1)).unwrap().machine = "m0".into();
    let shared = cluster.table.iter().filter(|row| {
        let owns = |node| row["dc1"].iter().any(|slot| slot.owner == node);
        owns(id(0)) && owns(id(1))
    });
    assert!(shared.count() > 0);
    let plan = plan(&cluster, &Goal::Rebalance).unwrap();
    for row in &plan.target {
        let machines: BTreeSet<_> = row["dc1"].iter().map(|o| &plan.members[o].machine).collect();
        assert_eq!(machines.len(), 3);
    }
}

#[test]
fn plan_treats_a_moving_slot_as_moved() {
    let mut cluster = uniform_cluster(4, 4);
    let row = cluster.table[0].get_mut("dc1").unwrap();
    let absent = (0..4).map(id).find(|n| row.iter().all(|slot| slot.owner != *n)).unwrap();
    row[1].moving_to = Some(absent);
    let plan = plan(&cluster, &Goal::Rebalance).unwrap();
    assert!(plan.moves.len() <= 1 && plan.moves.iter().all(|planned| planned.from == absent));
}

#[test]
fn plan_rejects_impossible_goals_with_a_reason() {
    let cluster = uniform_cluster(3, 4);
    let too_few = |machines, before, replicas| {
        let datacenter = "dc1".to_owned();
        Err(PlanRefused::TooFewMachines { datacenter, machines, before, replicas })
    };
    assert_eq!(plan(&cluster, &leave([2])), too_few(2, 3, 3));
    assert_eq!(plan(&cluster, &weigh(&cluster, id(0), 0)), too_few(2, 3, 3));
    let refused = plan(&cluster, &leave([2])).unwrap_err();
    assert_eq!(refused.code(), "too_few_machines");
    assert!(refused.to_string().contains("2 machines") && refused.to_string().contains("3 now"));

    let not_a_member = Err(PlanRefused::NotAMember(id(8)));
    assert_eq!(plan(&cluster, &leave([1, 8])), not_a_member);
    assert_eq!(plan(&cluster, &Goal::Drain([id(8)].into())), not_a_member);
    assert_eq!(plan(&cluster, &Goal::Update([(id(8), plain_member(8))].into())), not_a_member);
    let replace = |dead, by, member| Goal::Replace { dead: id(dead), by: id(by), member };
    assert_eq!(plan(&cluster, &replace(8, 9, plain_member(9))), not_a_member);
    let same = Err(PlanRefused::NoSubstitute { dead: id(0), by: id(0) });
    assert_eq!(plan(&cluster, &replace(0, 0, plain_member(0))), same);

    let elsewhere = Member { datacenter: "dc9".into(), ..plain_member(3) };
    let voter = plan(&cluster, &Goal::Join([(id(3), elsewhere.clone())].into())).unwrap();
    assert_eq!(voter.records(0), []);
    let other = Err(PlanRefused::NoSubstitute { dead: id(0), by: id(3) });
    assert_eq!(plan(&cluster, &replace(0, 3, elsewhere)), other);
    let moved = Member { machine: "m9".into(), ..plain_member(1) };
    let exists = Err(PlanRefused::MemberExists(id(1)));
    assert_eq!(plan(&cluster, &Goal::Join([(id(1), moved)].into())), exists);
    let heavier = Member { weight: 7, ..plain_member(1) };
    assert_eq!(plan(&cluster, &Goal::Join([(id(1), heavier)].into())), exists);

    let mut broken = cluster.clone();
    broken.table[3].get_mut("dc1").unwrap()[0].owner = id(8);
    assert_eq!(plan(&broken, &Goal::Rebalance), Err(PlanRefused::BrokenTable { partition: 3 }));
}

#[test]
fn batch_respects_limits_and_one_move_per_partition() {
    let mut cluster = uniform_cluster(6, 6);
    let planned = plan(&cluster, &join([6, 7])).unwrap();
    cluster.members = planned.members.clone();
    let limits = Limits { incoming: 3, outgoing: 2, total: 5 };
    let first = next_batch(&cluster, &planned.moves, &limits);
    assert_eq!(first.len(), 5);
    for node in (0..8).map(id) {
        assert!(first.iter().filter(|planned| planned.to == node).count() <= 3);
        assert!(first.iter().filter(|planned| planned.from == node).count() <= 2);
    }
    let mut running = cluster;
    for started in &first {
        let slots = running.table[started.partition as usize].get_mut("dc1").unwrap();
        slots[started.slot].moving_to = Some(started.to);
    }
    assert_eq!(next_batch(&running, &planned.moves, &limits), [], "the limits are reached");
    let more = Limits { total: 6, incoming: 9, outgoing: 9 };
    let second = next_batch(&running, &planned.moves, &more);
    assert_eq!(second.len(), 1);
    assert!(first.iter().all(|started| started.partition != second[0].partition));
}

#[test]
fn risk_is_two_failures_or_one_during_replace() {
    let cluster = uniform_cluster(6, 5);
    let planned = plan(&cluster, &join([6, 7, 8])).unwrap();
    let failures = |plan: &Plan, down: &[usize], kind| {
        let down = down.iter().copied().map(id).collect();
        let risk = risk(&cluster, plan, &down, kind);
        [risk.before, risk.during, risk.after].map(|weakest| weakest.map_or(99, |w| w.failures))
    };
    assert_eq!(failures(&planned, &[], DomainKind::Machine), [2, 2, 2]);
    assert_eq!(failures(&planned, &[], DomainKind::Zone), [2, 2, 2]);
    let idle = plan(&cluster, &Goal::Rebalance).unwrap();
    assert_eq!(failures(&idle, &[], DomainKind::Machine), [2, 99, 2], "nothing moves");
    let goal = Goal::Replace { dead: id(0), by: id(6), member: plain_member(6) };
    let replaced = plan(&cluster, &goal).unwrap();
    assert_eq!(failures(&replaced, &[0], DomainKind::Machine), [1, 1, 2]);
    assert_eq!(failures(&replaced, &[0, 1], DomainKind::Machine), [0, 0, 1]);
}

#[test]
fn risk_example_names_an_affected_partition() {
    let mut cluster = uniform_cluster(6, 4);
    let row = &mut cluster.table[3].get_mut("dc1").unwrap();
    let (a, b) = (row[0].owner, row[2].owner);
    cluster.members.get_mut(&a).unwrap().machine = "both".into();
    cluster.members.get_mut(&b).unwrap().machine = "both".into();
    let idle = Plan {
        members: cluster.members.clone(),
        target: owners(&cluster),
        moves: Vec::new(),
        min_moves: 0,
        warnings: Vec::new(),
        resizes: Vec::new(),
    };
    let weakest = risk(&cluster, &idle, &BTreeSet::new(), DomainKind::Machine).before.unwrap();
    assert_eq!((weakest.failures, &weakest.names[..]), (1, &["both".to_owned()][..]));
    let row = &cluster.table[weakest.partition as usize]["dc1"];
    assert!([a, b].iter().all(|node| row.iter().any(|slot| slot.owner == *node)));
}

#[test]
fn risk_counts_both_nodes_of_a_move() {
    let mut cluster =
        initial_cluster((0..5).map(|n| (id(n), member(n, n, n, 1))).collect(), &[("dc1", 3)], 2);
    // While the first replica moves, its target is relocated to the second owner's machine.
    let target = (0..5).map(id).find(|n| cluster.table[0]["dc1"].iter().all(|s| s.owner != *n));
    let target = target.unwrap();
    let row = cluster.table[0].get_mut("dc1").unwrap();
    row[0].moving_to = Some(target);
    let co_owner = row[1].owner;
    let machine = cluster.members[&co_owner].machine.clone();
    cluster.members.get_mut(&target).unwrap().machine.clone_from(&machine);
    let idle = plan(&cluster, &Goal::Rebalance).unwrap();
    let weakest = risk(&cluster, &idle, &BTreeSet::new(), DomainKind::Machine).before.unwrap();
    assert_eq!((weakest.failures, weakest.partition, weakest.names), (1, 0, vec![machine]));
}

#[test]
fn new_factor_is_balanced_and_moves_no_existing_replica() {
    let cluster = uniform_cluster(9, 6);
    for factor in 1..=9 {
        let plan = plan(&cluster, &Goal::Replicas([("dc1".into(), factor)].into())).unwrap();
        assert_eq!((plan.moves.len(), plan.resizes.len() as u32), (0, 64 * factor.abs_diff(3)));
        assert!(
            slot_counts(&plan.target)
                .values()
                .all(|count| (*count as u32 * 9).abs_diff(64 * factor) < 9)
        );
    }
}
