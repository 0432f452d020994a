//! Metrics of one data center's partition table: its balance, each node's *partners* (the nodes
//! that it shares a partition with), and the probability that two or three simultaneous machine
//! failures lose a quorum.
//!
//! The probabilities are exact. The code collects the *fatal* sets of up to three machines, whose
//! failure loses a partition's quorum, and counts the pairs and triples that contain such a set
//! without enumerating them. With n machines as vertices and E fatal pairs as edges, the number of
//! triples that contain an edge is E(n - 2) - (paths of two edges) + triangles.

use std::collections::{BTreeMap, BTreeSet};

use super::Cluster;
use super::partners::Partners;
use crate::id::NodeId;

/// Metrics of a table. A moving replica counts for its current owner.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TableMetrics {
    /// Nodes of weight above 0.
    pub nodes: usize,
    /// Machines that host these nodes.
    pub machines: usize,
    /// The maximum number of replicas on a node.
    pub most: u64,
    /// The mean number of replicas per node.
    pub mean: f64,
    pub partners_most: usize,
    pub partners_mean: f64,
    /// Failures of two machines.
    pub pairs: FailureCount,
    /// Failures of three machines.
    pub triples: FailureCount,
}

/// How many of all pairs, or all triples, of machines are fatal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailureCount {
    pub fatal: u64,
    pub all: u64,
}

impl FailureCount {
    /// Returns the probability that a uniformly chosen set is fatal, or 0 if there are no sets.
    pub fn chance(&self) -> f64 {
        if self.all == 0 { 0.0 } else { self.fatal as f64 / self.all as f64 }
    }
}

/// Returns `None` if the data center has no replicas or no node with a weight.
pub fn measure(cluster: &Cluster, datacenter: &str) -> Option<TableMetrics> {
    cluster.replication.get(datacenter)?;
    let mut numbers: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut machines: BTreeMap<&str, usize> = BTreeMap::new();
    let weighted =
        cluster.members.iter().filter(|(_, m)| m.datacenter == datacenter && m.weight > 0);
    let mut machine_of = Vec::new();
    for (id, member) in weighted {
        numbers.insert(*id, numbers.len());
        let next = machines.len();
        machine_of.push(*machines.entry(&member.machine).or_insert(next));
    }
    let row = |row: &BTreeMap<String, Vec<super::SlotAssignment>>| -> Vec<usize> {
        let slots = row.get(datacenter).into_iter().flatten();
        slots.filter_map(|slot| numbers.get(&slot.owner).copied()).collect()
    };
    let rows: Vec<Vec<usize>> = cluster.table.iter().map(row).collect();
    let nodes = (!numbers.is_empty()).then_some(numbers.len())?;
    let mut slot_counts = vec![0u64; nodes];
    rows.iter().flatten().for_each(|&node| slot_counts[node] += 1);
    let partners = Partners::from_rows(nodes, rows.iter().map(|row| &row[..]));
    let counts: Vec<usize> = (0..nodes).map(|node| partners.count(node)).collect();
    let on_machines = rows.iter().map(|row| row.iter().map(|&node| machine_of[node]).collect());
    let (pairs, triples) = fatal_sets(machines.len(), on_machines);
    Some(TableMetrics {
        nodes,
        machines: machines.len(),
        most: slot_counts.iter().copied().max().unwrap_or(0),
        mean: slot_counts.iter().sum::<u64>() as f64 / nodes as f64,
        partners_most: counts.iter().copied().max().unwrap_or(0),
        partners_mean: counts.iter().sum::<usize>() as f64 / nodes as f64,
        pairs,
        triples,
    })
}

/// The minimal sets of one, two and three machines whose failure loses a partition's quorum.
#[derive(Default)]
struct FatalSets {
    singles: BTreeSet<usize>,
    pairs: BTreeSet<(usize, usize)>,
    triples: BTreeSet<(usize, usize, usize)>,
}

impl FatalSets {
    /// Adds the sets of one partition, given the machine of each replica.
    fn add(&mut self, row: &[usize]) {
        let fatal_count = row.len().div_ceil(2);
        let mut replicas: BTreeMap<usize, usize> = BTreeMap::new();
        row.iter().for_each(|&machine| *replicas.entry(machine).or_default() += 1);
        let replicas: Vec<(usize, usize)> = replicas.into_iter().collect();
        for (i, &(a, on_a)) in replicas.iter().enumerate() {
            if on_a >= fatal_count {
                self.singles.insert(a);
            }
            for (j, &(b, on_b)) in replicas.iter().enumerate().skip(i + 1) {
                if on_a.max(on_b) < fatal_count && on_a + on_b >= fatal_count {
                    self.pairs.insert((a, b));
                }
                for &(c, on_c) in &replicas[j + 1..] {
                    let largest_pair = (on_a + on_b).max(on_a + on_c).max(on_b + on_c);
                    if largest_pair < fatal_count && on_a + on_b + on_c >= fatal_count {
                        self.triples.insert((a, b, c));
                    }
                }
            }
        }
    }
}

/// Counts the pairs and triples of machines whose failure loses the quorum of some row.
fn fatal_sets(
    machines: usize,
    rows: impl Iterator<Item = Vec<usize>>,
) -> (FailureCount, FailureCount) {
    let mut fatal = FatalSets::default();
    rows.for_each(|row| fatal.add(&row));
    let single = |machine: &usize| fatal.singles.contains(machine);
    let others = (machines - fatal.singles.len()) as u64;
    let mut neighbors: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    let mut edges = 0;
    for (a, b) in fatal.pairs.iter().filter(|(a, b)| !single(a) && !single(b)) {
        neighbors.entry(*a).or_default().insert(*b);
        neighbors.entry(*b).or_default().insert(*a);
        edges += 1;
    }
    let paths: u64 = neighbors.values().map(|neighbors| choose(neighbors.len() as u64, 2)).sum();
    let triangles: usize = neighbors
        .iter()
        .flat_map(|(a, next)| next.iter().filter(move |b| *b > a).map(move |b| (b, next)))
        .map(|(b, next)| neighbors[b].intersection(next).filter(|c| *c > b).count())
        .sum();
    let linked =
        |a: &usize, b: &usize| neighbors.get(a).is_some_and(|neighbors| neighbors.contains(b));
    let is_minimal = |(a, b, c): &&(usize, usize, usize)| {
        ![a, b, c].into_iter().any(single) && !linked(a, b) && !linked(a, c) && !linked(b, c)
    };
    let unlinked = fatal.triples.iter().filter(is_minimal).count() as u64;
    let all = machines as u64;
    let pairs =
        FailureCount { fatal: choose(all, 2) - choose(others, 2) + edges, all: choose(all, 2) };
    let with_pair = (edges * others.saturating_sub(2)).saturating_sub(paths) + triangles as u64;
    let with_single = choose(all, 3) - choose(others, 3);
    let fatal = with_single + with_pair + unlinked;
    (pairs, FailureCount { fatal, all: choose(all, 3) })
}

/// Returns the binomial coefficient, for `k` = 2 or 3 only.
fn choose(n: u64, k: u64) -> u64 {
    match k {
        2 => n * n.saturating_sub(1) / 2,
        _ => n * n.saturating_sub(1) / 2 * n.saturating_sub(2) / 3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn fatal_set_counts_match_brute_force(
            machines in 2usize..9,
            rows in prop::collection::vec(prop::collection::vec(0usize..64, 1..7), 1..12),
        ) {
            let rows: Vec<Vec<usize>> = rows
                .into_iter()
                .map(|row| row.into_iter().map(|machine| machine % machines).collect())
                .collect();
            let loses_quorum = |down: &[usize]| {
                let up = |row: &&Vec<usize>| row.iter().filter(|m| !down.contains(m)).count();
                rows.iter().any(|row| up(&row) < row.len() / 2 + 1)
            };
            let (mut pairs, mut triples) = (0, 0);
            for a in 0..machines {
                for b in a + 1..machines {
                    pairs += u64::from(loses_quorum(&[a, b]));
                    triples += (b + 1..machines).filter(|&c| loses_quorum(&[a, b, c])).count() as u64;
                }
            }
            let (two, three) = fatal_sets(machines, rows.iter().cloned());
            prop_assert_eq!((two.fatal, three.fatal), (pairs, triples));
            let n = machines as u64;
            prop_assert_eq!(two.all, n * (n - 1) / 2);
            prop_assert_eq!(three.all, n * (n - 1) * n.saturating_sub(2) / 6);
        }
    }
}
