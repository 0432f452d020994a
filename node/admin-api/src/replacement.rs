//! Recognizes an empty node that was started in place of a member whose volume is lost.
//!
//! Such a node has a new ID, so the cluster sees one member down and one non-member. The right
//! operation is `replace`, because a `join` would leave the lost member in the ring.

use super::{NodeStatus, Status};
use kvasir_core::id::NodeId;

/// A member that is down, and the empty node that runs in its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replacement {
    pub lost: NodeId,
    pub by: NodeId,
}

impl Replacement {
    /// Returns the CLI command that performs the replacement.
    pub fn command(self) -> String {
        let Self { lost, by } = self;
        format!("kvasir ring apply replace {:.8} --by {:.8}", lost.to_string(), by.to_string())
    }
}

impl Status {
    /// Pairs each down member with an empty node at its peer address or else on its machine.
    pub fn replacements(&self) -> Vec<Replacement> {
        // If the responding node has no cluster document, any node that gossips an epoch is taken
        // to be a member.
        let is_member = |node: &NodeStatus| match self.cluster {
            Some(_) => node.member.is_some(),
            None => node.epoch.is_some(),
        };
        let (mut lost, mut empty) = (Vec::new(), Vec::new());
        for node in &self.nodes {
            match (is_member(node), node.liveness.is_up()) {
                (true, false) => lost.push(node),
                (false, true) if node.epoch.is_none() => empty.push(node),
                _ => {}
            }
        }
        let mut found = Vec::new();
        let matchers: [fn(&NodeStatus) -> &str; 2] = [|node| &node.peer, |node| &node.machine];
        for location in matchers {
            lost.retain(|old| {
                let is_same_location =
                    |new: &&NodeStatus| !location(old).is_empty() && location(new) == location(old);
                let Some(index) = empty.iter().position(is_same_location) else { return true };
                found.push(Replacement { lost: old.id, by: empty.remove(index).id });
                false
            });
        }
        // A replace that was cancelled leaves its new node a member.
        for old in lost.into_iter().filter(|old| old.partitions > 0) {
            let mut up = self.nodes.iter().filter(|new| is_member(new) && new.liveness.is_up());
            let new = up.find(|new| {
                new.machine == old.machine && (new.peer == old.peer || new.partitions == 0)
            });
            found.extend(new.map(|new| Replacement { lost: old.id, by: new.id }));
        }
        found
    }

    /// Whether `replace` could not restore all data if the members that are down were lost.
    /// Without accepting a loss, it needs at least half of the replicas in its data center.
    pub fn is_beyond_replacement(&self) -> bool {
        let up = |datacenter: &String| {
            let members = self.nodes.iter().filter(|node| node.member.is_some());
            members.filter(|node| node.datacenter == *datacenter && node.liveness.is_up()).count()
                as u32
        };
        let Some(cluster) =
            self.cluster.as_ref().filter(|cluster| cluster.members_up < cluster.members)
        else {
            return false;
        };
        let has_too_few = |up: u32, replicas: u32| up < replicas.div_ceil(2);
        let replicas = cluster.replication.values().sum();
        self.lacks_majority()
            || self.partitions.by_copies.keys().any(|up| has_too_few(*up, replicas))
            || cluster
                .replication
                .iter()
                .any(|(name, factor)| *factor > 1 && has_too_few(up(name), *factor))
    }

    /// Whether too few members are up to change the cluster document.
    pub fn lacks_majority(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.members_up * 2 <= cluster.members)
    }
}
