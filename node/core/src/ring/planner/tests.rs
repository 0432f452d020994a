//! Planner tests. They check the placement rules in every intermediate table, each node's share to
//! within one replica, and the number of moves against an independently computed optimum.

mod batch;
mod examples;
mod large;
mod optimum;
mod random;

use super::layout::plan_first;
use super::*;
use crate::ring::MemberState;
use batch::{Limits, next_batch};

fn id(number: usize) -> NodeId {
    let mut bytes = [0; 16];
    bytes[8..].copy_from_slice(&(number as u64 + 1).to_be_bytes());
    NodeId::from_bytes(bytes)
}

fn member(machine: usize, rack: usize, zone: usize, weight: u32) -> Member {
    Member {
        machine: format!("m{machine}"),
        rack: format!("r{rack}"),
        zone: format!("z{zone}"),
        datacenter: "dc1".into(),
        weight,
        state: MemberState::Active,
    }
}

/// A node on its own machine, in one of three racks, each in its own zone.
fn plain_member(number: usize) -> Member {
    member(number, number % 3, number % 3, 1)
}

/// Builds a cluster as it is after `init`.
fn initial_cluster(
    members: BTreeMap<NodeId, Member>,
    replication: &[(&str, u32)],
    k: u8,
) -> Cluster {
    let replication = replication.iter().map(|(dc, n)| ((*dc).to_owned(), *n)).collect();
    let first = plan_first(&members, &replication, k).expect("enough machines");
    let assignments = |entry: &crate::ring::PartitionEntry| {
        let assignment =
            |slot: &crate::ring::Slot| SlotAssignment { owner: slot.owner, moving_to: None };
        let convert =
            |(dc, slots): (&String, &Vec<_>)| (dc.clone(), slots.iter().map(assignment).collect());
        entry.slots.iter().map(convert).collect()
    };
    Cluster { members, replication, table: first.table.iter().map(assignments).collect() }
}

/// Builds a cluster of `nodes` plain members with three replicas.
fn uniform_cluster(nodes: usize, k: u8) -> Cluster {
    initial_cluster(
        (0..nodes).map(|number| (id(number), plain_member(number))).collect(),
        &[("dc1", 3)],
        k,
    )
}

fn apply_plan(cluster: &Cluster, plan: &Plan) -> Cluster {
    let assignment = |&owner: &NodeId| SlotAssignment { owner, moving_to: None };
    let assignments = |row: &BTreeMap<String, Vec<NodeId>>| {
        row.iter()
            .map(|(dc, owners)| (dc.clone(), owners.iter().map(assignment).collect()))
            .collect()
    };
    Cluster {
        members: plan.members.clone(),
        replication: cluster.replication.clone(),
        table: plan.target.iter().map(assignments).collect(),
    }
}

fn slot_counts(target: &[BTreeMap<String, Vec<NodeId>>]) -> BTreeMap<NodeId, u64> {
    let mut slot_counts = BTreeMap::new();
    for &owner in target.iter().flat_map(|row| row.values().flatten()) {
        *slot_counts.entry(owner).or_default() += 1;
    }
    slot_counts
}

fn owners(cluster: &Cluster) -> Vec<BTreeMap<String, Vec<NodeId>>> {
    let row = |row: &BTreeMap<String, Vec<SlotAssignment>>| {
        let convert = |(dc, assignments): (&String, &Vec<SlotAssignment>)| {
            (dc.clone(), assignments.iter().map(SlotAssignment::final_owner).collect())
        };
        row.iter().map(convert).collect()
    };
    cluster.table.iter().map(row).collect()
}

fn weigh(cluster: &Cluster, node: NodeId, weight: u32) -> Goal {
    Goal::Update([(node, Member { weight, ..cluster.members[&node].clone() })].into())
}
