//! Simulated network faults in a local cluster. Translates console commands into each node's fault
//! injection rules, without I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvasir_core::id::NodeId;

use kvasir_config::fault_injection::FaultRules;

/// The network faults between nodes. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Links {
    /// Nodes on different sides cannot reach each other. Empty if there is no partition.
    sides: Vec<BTreeSet<usize>>,
    /// The delay of each node's outgoing peer messages.
    delay: BTreeMap<usize, Duration>,
}

impl Links {
    /// Partitions the network into `sides`, replacing any earlier partition.
    pub fn partition(&mut self, sides: Vec<BTreeSet<usize>>) {
        self.sides = sides;
    }

    /// Delays everything that a node sends. A zero delay removes the fault.
    pub fn delay(&mut self, number: usize, delay: Duration) {
        match delay.is_zero() {
            true => _ = self.delay.remove(&number),
            false => _ = self.delay.insert(number, delay),
        }
    }

    pub fn is_connected(&self, from: usize, to: usize) -> bool {
        let side = |number| self.sides.iter().position(|side| side.contains(&number));
        side(from) == side(to)
    }

    pub fn is_healthy(&self) -> bool {
        self.sides.is_empty() && self.delay.is_empty()
    }

    /// Returns the fault injection rules for one node. `ids` holds all node IDs, indexed by number.
    pub fn fault_rules(&self, number: usize, ids: &[NodeId]) -> FaultRules {
        let cut = ids.iter().enumerate().filter(|(other, _)| !self.is_connected(number, *other));
        let delay = self.delay.get(&number).copied().unwrap_or_default();
        FaultRules {
            cut: cut.map(|(_, id)| *id).collect(),
            delay_ms: u64::try_from(delay.as_millis()).unwrap_or(u64::MAX),
        }
    }

    pub fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.sides.is_empty() {
            lines.push(format!("partition: {}", format_sides(&self.sides)));
        }
        for (number, delay) in &self.delay {
            lines.push(format!(
                "slow: messages from node {number} are delayed by {} ms",
                delay.as_millis()
            ));
        }
        lines
    }
}

/// Formats sides as in `0,1 | 2`.
pub fn format_sides(sides: &[BTreeSet<usize>]) -> String {
    let side =
        |side: &BTreeSet<usize>| side.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
    sides.iter().map(side).collect::<Vec<_>>().join(" | ")
}

/// Returns a hint such as `the nodes are 0 to 4` or `the nodes are 0, 2, 3`.
pub fn describe_nodes(nodes: &BTreeSet<usize>) -> String {
    match (nodes.first(), nodes.last()) {
        (Some(first), Some(last)) if last - first + 1 == nodes.len() && last > first => {
            format!("the nodes are {first} to {last}")
        }
        _ => {
            let all: Vec<String> = nodes.iter().map(usize::to_string).collect();
            format!("the nodes are {}", all.join(", "))
        }
    }
}

/// Parses sides such as `0,1 | 2,3,4`. Unlisted nodes form one more side, so `0` alone isolates
/// node 0.
pub fn sides(text: &str, nodes: &BTreeSet<usize>) -> Result<Vec<BTreeSet<usize>>, String> {
    let example = "write the sides as in `partition 0 | 1,2`";
    let mut unlisted = nodes.clone();
    let mut sides = Vec::new();
    for part in text.split('|') {
        let words: Vec<&str> =
            part.split([',', ' ', '\t']).filter(|word| !word.is_empty()).collect();
        if words.is_empty() {
            return Err(format!("one side is empty: {example}"));
        }
        let mut side = BTreeSet::new();
        for word in words {
            let number = word.parse::<usize>().ok().filter(|number| nodes.contains(number));
            let number = number
                .ok_or_else(|| format!("there is no node `{word}`: {}", describe_nodes(nodes)))?;
            if !unlisted.remove(&number) {
                return Err(format!("node {number} is listed twice: {example}"));
            }
            side.insert(number);
        }
        sides.push(side);
    }
    if !unlisted.is_empty() {
        sides.push(unlisted);
    }
    if sides.len() < 2 {
        return Err(format!("all nodes are on one side: {example}"));
    }
    Ok(sides)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_sides_are_parsed_and_validated() {
        let nodes = |count| (0..count).collect::<BTreeSet<usize>>();
        let parse = |text: &str| sides(text, &nodes(5)).map(|sides| format_sides(&sides));
        assert_eq!(parse("0,1 | 2,3,4").unwrap(), "0,1 | 2,3,4");
        assert_eq!(parse("3").unwrap(), "3 | 0,1,2,4");
        assert_eq!(parse(" 4 0|1 ,2").unwrap(), "0,4 | 1,2 | 3");
        for invalid in ["", "|", "0|", "0 | 5", "0,0 | 1", "0 | 0", "a | b", "0,1,2,3,4", "-1"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
        assert!(sides("0", &nodes(1)).is_err());
        let holes = BTreeSet::from([0, 2, 3]);
        assert_eq!(sides("0", &holes).map(|sides| format_sides(&sides)), Ok("0 | 2,3".to_owned()));
        assert!(sides("1", &holes).unwrap_err().contains("the nodes are 0, 2, 3"));
        assert_eq!(describe_nodes(&nodes(3)), "the nodes are 0 to 2");
    }

    #[test]
    fn fault_rules_cover_only_the_nodes_own_frames() {
        let ids: Vec<NodeId> = (1..=3).map(|byte| NodeId::from_bytes([byte; 16])).collect();
        let mut links = Links::default();
        assert!(links.is_healthy() && links.fault_rules(0, &ids) == FaultRules::default());
        links.partition(sides("0 | 1,2", &(0..3).collect()).unwrap());
        links.delay(2, Duration::from_millis(200));
        assert!(links.is_connected(1, 2) && !links.is_connected(0, 1) && links.is_connected(0, 0));
        let cut = |rules: FaultRules| rules.cut.into_iter().collect::<Vec<_>>();
        assert_eq!(cut(links.fault_rules(0, &ids)), ids[1..]);
        assert_eq!(cut(links.fault_rules(2, &ids)), ids[..1]);
        assert_eq!(
            (links.fault_rules(1, &ids).delay_ms, links.fault_rules(2, &ids).delay_ms),
            (0, 200)
        );
        assert_eq!(links.describe().len(), 2);
        links.delay(2, Duration::ZERO);
        links.partition(Vec::new());
        assert!(links.is_healthy() && links.describe().is_empty());
    }
}
