//! Runs a simulated cluster through a sequence of sizes, with one plan for each step.

use std::collections::BTreeMap;

use kvasir_core::id::NodeId;
use kvasir_core::ring::planner::layout::plan_first;
use kvasir_core::ring::planner::{
    Cluster, FailureCount, Goal, SlotAssignment, TableMetrics, measure, plan,
};
use kvasir_core::ring::{Member, MemberState, partition};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterShape {
    /// The initial number of nodes per data center.
    pub initial_nodes: usize,
    /// The maximum number of nodes per data center.
    pub max_nodes: usize,
    pub datacenters: usize,
    /// The approximate initial number of partition replicas per node.
    pub partitions_per_node: u32,
    /// Racks per data center.
    pub racks: usize,
    /// The replication factor per data center.
    pub replication: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Formed,
    Grown,
    Shrunk,
}

/// The cluster after one step.
#[derive(Debug, Clone, PartialEq)]
pub struct SimulationStep {
    pub phase: Phase,
    pub partitions: usize,
    /// Partition replicas that moved.
    pub moved: u64,
    /// The theoretical minimum of moves, for any assignment.
    pub min_moves: u64,
    /// Metrics of the partition table, combined over all data centers.
    pub measures: TableMetrics,
}

impl SimulationStep {
    /// Returns the load of the fullest node, relative to the mean.
    pub fn max_load(&self) -> f64 {
        self.measures.most as f64 / self.measures.mean.max(f64::MIN_POSITIVE)
    }

    /// Returns the moves relative to the theoretical minimum, or `None` if the minimum is 0.
    pub fn movement_ratio(&self) -> Option<f64> {
        (self.min_moves > 0).then(|| self.moved as f64 / self.min_moves as f64)
    }
}

/// Forms the cluster, grows it and shrinks it again. Fails if the planner rejects a step.
pub fn run(shape: &ClusterShape) -> Result<Vec<SimulationStep>, String> {
    let sizes = sizes(shape.initial_nodes, shape.max_nodes);
    let mut cluster = initial_cluster(shape)?;
    let mut steps = Vec::with_capacity(sizes.len() * 2);
    steps.extend(step(&cluster, Phase::Formed, 0, 0));
    let shrinking = sizes.iter().rev().skip(1).map(|&size| (size, Phase::Shrunk));
    let schedule = sizes.iter().skip(1).map(|&size| (size, Phase::Grown)).chain(shrinking);
    for (size, phase) in schedule {
        let (current_count, target_count) = (cluster.members.len(), size * shape.datacenters);
        let joins = (current_count..target_count).map(|node| (id(node), member(node, shape)));
        let goal = match phase {
            Phase::Shrunk => Goal::Leave((target_count..current_count).map(id).collect()),
            _ => Goal::Join(joins.collect()),
        };
        while needs_doubling(&cluster, size, shape) {
            cluster.table = cluster.table.into_iter().flat_map(|row| [row.clone(), row]).collect();
        }
        let plan = plan(&cluster, &goal).map_err(|error| error.to_string())?;
        let replica_slots = |row: &BTreeMap<String, Vec<NodeId>>| {
            let replica_slot = |&owner: &NodeId| SlotAssignment { owner, moving_to: None };
            row.iter()
                .map(|(dc, row)| (dc.clone(), row.iter().map(replica_slot).collect()))
                .collect()
        };
        cluster.table = plan.target.iter().map(replica_slots).collect();
        cluster.members = plan.members;
        steps.extend(step(&cluster, phase, plan.moves.len() as u64, plan.min_moves));
    }
    Ok(steps)
}

/// Returns the cluster sizes from `first` to `max`, in steps of about 25%.
fn sizes(first: usize, max: usize) -> Vec<usize> {
    let next = |size: &usize| (*size < max).then(|| (size + (size / 4).max(1)).min(max));
    std::iter::successors(Some(first), next).collect()
}

fn id(number: usize) -> NodeId {
    let mut bytes = [0; 16];
    bytes[8..].copy_from_slice(&(number as u64 + 1).to_be_bytes());
    NodeId::from_bytes(bytes)
}

/// Assigns nodes round-robin to data centers, and within each to racks.
fn member(number: usize, shape: &ClusterShape) -> Member {
    Member {
        machine: format!("machine{number}"),
        rack: format!("rack{}", number / shape.datacenters % shape.racks),
        zone: String::new(),
        datacenter: format!("dc{}", number % shape.datacenters + 1),
        weight: 1,
        state: MemberState::Active,
    }
}

/// Forms the initial cluster, with 0.7 to 1.4 times `partitions_per_node` replicas per node.
fn initial_cluster(shape: &ClusterShape) -> Result<Cluster, String> {
    let replicas = u64::from(shape.replication);
    let min_replicas = shape.initial_nodes as f64
        * f64::from(shape.partitions_per_node)
        * std::f64::consts::FRAC_1_SQRT_2;
    let bits = (0..partition::MAX_PARTITION_BITS)
        .find(|&bits| (u64::from(partition::count(bits)) * replicas) as f64 >= min_replicas)
        .unwrap_or(partition::MAX_PARTITION_BITS);
    let members: BTreeMap<_, _> = (0..shape.initial_nodes * shape.datacenters)
        .map(|node| (id(node), member(node, shape)))
        .collect();
    let replication: BTreeMap<String, u32> =
        (1..=shape.datacenters).map(|number| (format!("dc{number}"), shape.replication)).collect();
    let first = plan_first(&members, &replication, bits).map_err(|error| error.to_string())?;
    let replica_slot =
        |slot: &kvasir_core::ring::Slot| SlotAssignment { owner: slot.owner, moving_to: None };
    let row = |entry: &kvasir_core::ring::PartitionEntry| {
        let replica_slots = |slots: &Vec<_>| slots.iter().map(replica_slot).collect();
        entry.slots.iter().map(|(dc, slots)| (dc.clone(), replica_slots(slots))).collect()
    };
    let table = first.table.iter().map(row).collect();
    Ok(Cluster { members, replication, table })
}

/// Whether each of `size` nodes would own less than a quarter of `partitions_per_node` replicas,
/// and the partition count can still double.
fn needs_doubling(cluster: &Cluster, size: usize, shape: &ClusterShape) -> bool {
    let replicas = cluster.table.len() * shape.replication as usize;
    let max_partitions = partition::count(partition::MAX_PARTITION_BITS) as usize;
    replicas * 4 < size * shape.partitions_per_node as usize && cluster.table.len() < max_partitions
}

fn step(cluster: &Cluster, phase: Phase, moved: u64, min_moves: u64) -> Option<SimulationStep> {
    let measures = cluster.replication.keys().map(|datacenter| measure(cluster, datacenter));
    let measures = measures.reduce(|total, other| Some(combine_measures(total?, other?)))??;
    Some(SimulationStep { phase, partitions: cluster.table.len(), moved, min_moves, measures })
}

/// Combines the metrics of two data centers: maxima and means over all nodes, and sums of the
/// machine pairs and triples within each data center.
fn combine_measures(total: TableMetrics, other: TableMetrics) -> TableMetrics {
    let (a, b) = (total.nodes as f64, other.nodes as f64);
    let mean = |total: f64, other: f64| (total * a + other * b) / (a + b);
    let add_counts = |total: FailureCount, other: FailureCount| FailureCount {
        fatal: total.fatal + other.fatal,
        all: total.all + other.all,
    };
    TableMetrics {
        nodes: total.nodes + other.nodes,
        machines: total.machines + other.machines,
        most: total.most.max(other.most),
        mean: mean(total.mean, other.mean),
        partners_most: total.partners_most.max(other.partners_most),
        partners_mean: mean(total.partners_mean, other.partners_mean),
        pairs: add_counts(total.pairs, other.pairs),
        triples: add_counts(total.triples, other.triples),
    }
}
