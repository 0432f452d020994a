//! Finds replicas of a partition that share a machine.
//!
//! This can happen when a `relocate` operation records that a node has moved to another machine,
//! and a `rebalance` fixes it. Until then, one machine failure takes down several replicas. The
//! node, the operator and the CLI share this code.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use kvasir_core::id::NodeId;
use kvasir_core::ring::Document;

/// Replicas of the same partitions on one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SharedMachine {
    pub machine: String,
    pub datacenter: String,
    /// The owners on this machine; at least two.
    pub nodes: Vec<NodeId>,
    /// log2 of the number of partitions of the ring.
    pub bits: u8,
    /// Indexes of the partitions that exactly these nodes own together, in order.
    pub partitions: Vec<u32>,
}

impl SharedMachine {
    /// Returns every group of two or more owners of a partition on one machine, ordered by data
    /// center, machine and owners.
    pub fn all(document: &Document) -> Vec<Self> {
        let mut groups: BTreeMap<(&str, &str, Vec<NodeId>), Vec<u32>> = BTreeMap::new();
        for (index, entry) in (0..).zip(&document.table) {
            for (datacenter, slots) in &entry.slots {
                let mut machines: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
                // Count a moving replica only once, on the node that currently serves its reads.
                for owner in slots.iter().filter_map(|slot| slot.writers().next()) {
                    if let Some(member) = document.members.get(&owner) {
                        machines.entry(&member.machine).or_default().insert(owner);
                    }
                }
                for (machine, owners) in machines.into_iter().filter(|(_, o)| o.len() > 1) {
                    let owners = owners.into_iter().collect();
                    groups.entry((datacenter, machine, owners)).or_default().push(index);
                }
            }
        }
        let bits = document.partition_bits;
        groups
            .into_iter()
            .map(|((datacenter, machine, nodes), partitions)| Self {
                machine: machine.to_owned(),
                datacenter: datacenter.to_owned(),
                nodes,
                bits,
                partitions,
            })
            .collect()
    }

    /// Returns the number of distinct partitions in `groups`.
    pub fn partitions_in(groups: &[Self]) -> u32 {
        let all: BTreeSet<u32> =
            groups.iter().flat_map(|group| &group.partitions).copied().collect();
        all.len() as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::ring::fixtures::{cluster, node};

    fn on_one_machine(document: &mut Document, numbers: &[u8]) {
        for number in numbers {
            document.members.get_mut(&node(*number)).unwrap().machine = "w1".into();
        }
    }

    #[test]
    fn initial_layout_shares_no_machine() {
        assert_eq!(SharedMachine::all(&cluster(5, 3)), vec![]);
    }

    #[test]
    fn shared_machine_lists_its_owners_and_partitions() {
        let mut document = cluster(3, 3);
        on_one_machine(&mut document, &[0, 2]);
        let partitions = 0..document.table.len() as u32;
        let found = SharedMachine::all(&document);
        assert_eq!(
            found,
            vec![SharedMachine {
                machine: "w1".into(),
                datacenter: "dc1".into(),
                nodes: vec![node(0), node(2)],
                bits: document.partition_bits,
                partitions: partitions.collect(),
            }]
        );
        assert_eq!(SharedMachine::partitions_in(&found), document.table.len() as u32);
    }

    #[test]
    fn shared_partitions_are_counted_exactly_once() {
        let mut document = cluster(5, 3);
        on_one_machine(&mut document, &[0, 1, 2]);
        let found = SharedMachine::all(&document);
        let shares = |entry: &kvasir_core::ring::PartitionEntry| {
            (0..3).filter(|number| entry.contains_node(node(*number))).count() > 1
        };
        let expected: Vec<u32> = (0..)
            .zip(&document.table)
            .filter(|(_, entry)| shares(entry))
            .map(|(index, _)| index)
            .collect();
        let mut listed: Vec<u32> = found.iter().flat_map(|g| g.partitions.clone()).collect();
        listed.sort_unstable();
        assert_eq!(listed, expected, "each partition must be in exactly one group");
        assert_eq!(SharedMachine::partitions_in(&found), expected.len() as u32);
        assert!(found.len() > 1, "several groups of owners: {found:?}");
    }
}
