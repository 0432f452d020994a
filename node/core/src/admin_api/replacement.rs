//! Recognizes an empty node that was started in place of a member whose volume is lost.
//!
//! Such a node has a new id, so the cluster sees one member down and one stranger. The right
//! operation is `replace`; a `join` would leave the lost member in the ring.

use super::{NodeStatus, Status};
use crate::id::NodeId;

/// A member that is down, and the empty node that runs in its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replacement {
    pub lost: NodeId,
    pub by: NodeId,
}

impl Replacement {
    /// The command that carries it out.
    pub fn command(self) -> String {
        let Self { lost, by } = self;
        format!("kvasir ring apply replace {:.8} --by {:.8}", lost.to_string(), by.to_string())
    }
}

impl Status {
    /// Every empty node at the peer address of a member that is down, or else on its machine.
    pub fn replacements(&self) -> Vec<Replacement> {
        // An empty node has no cluster document, and knows members only by their gossip.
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
        let places: [fn(&NodeStatus) -> &str; 2] = [|node| &node.peer, |node| &node.machine];
        for place in places {
            lost.retain(|old| {
                let is_there =
                    |new: &&NodeStatus| !place(old).is_empty() && place(new) == place(old);
                let Some(at) = empty.iter().position(is_there) else { return true };
                found.push(Replacement { lost: old.id, by: empty.remove(at).id });
                false
            });
        }
        found
    }

    /// Whether `replace` could not bring everything back if the members that are down were lost. It
    /// rebuilds a replica from at least half of those in the same data center.
    pub fn is_beyond_replacement(&self) -> bool {
        let up = |datacenter: &String| {
            let members = self.nodes.iter().filter(|node| node.member.is_some());
            members.filter(|node| node.datacenter == *datacenter && node.liveness.is_up()).count()
                as u32
        };
        let Some(cluster) = self.cluster.as_ref().filter(|it| it.members_up < it.members) else {
            return false;
        };
        let is_short = |up: u32, replicas: u32| up < replicas.div_ceil(2);
        let replicas = cluster.replication.values().sum();
        self.lacks_majority()
            || self.partitions.by_copies.keys().any(|up| is_short(*up, replicas))
            || cluster
                .replication
                .iter()
                .any(|(name, factor)| *factor > 1 && is_short(up(name), *factor))
    }

    /// Whether too few members are up to change the cluster document.
    pub fn lacks_majority(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.members_up * 2 <= cluster.members)
    }
}
