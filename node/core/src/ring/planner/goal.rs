//! Planner goals, and the reasons for rejecting one.

use std::collections::{BTreeMap, BTreeSet};

use super::Cluster;
use crate::id::NodeId;
use crate::ring::document::member::Member;

/// The cluster change to plan for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal {
    /// These nodes take their share. A node that is already a member must have the same location.
    Join(BTreeMap<NodeId, Member>),
    /// These members give up all their replicas and leave the cluster.
    Leave(BTreeSet<NodeId>),
    /// These members give up all their replicas and stay, with weight 0.
    Drain(BTreeSet<NodeId>),
    /// `by` replaces `dead`, which leaves the cluster.
    Replace {
        dead: NodeId,
        /// The replacement, which may already be a member.
        by: NodeId,
        member: Member,
    },
    /// Every member gets the share that matches its current weight.
    Rebalance,
    /// These members get new locations or weights, and all shares are adjusted to match.
    Update(BTreeMap<NodeId, Member>),
    /// Every partition gets these numbers of slots.
    Replicas(BTreeMap<String, u32>),
}

/// Why a goal cannot be planned. A retry fails the same way until the cluster changes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanRefused {
    #[error(
        "data center {datacenter} would have {machines} machines with non-zero weight, but \
         {replicas} replicas need {replicas} distinct machines (it has {before} now)"
    )]
    TooFewMachines {
        datacenter: String,
        /// Machines that could own replicas after the change.
        machines: usize,
        /// Machines that can own replicas before the change.
        before: usize,
        /// The replication factor.
        replicas: u32,
    },
    #[error("node {0} is not a member")]
    NotAMember(NodeId),
    #[error("node {0} is already a member, with a different location or weight")]
    MemberExists(NodeId),
    #[error(
        "node {by} cannot replace node {dead}: the replacement must be a different node in the \
         same data center"
    )]
    NoSubstitute { dead: NodeId, by: NodeId },
    /// A partition has an owner that is repeated or not in its data center.
    #[error("partition {partition} has an invalid entry in the current partition table")]
    BrokenTable {
        /// The first such partition.
        partition: u32,
    },
    /// No table meets the rules. This is a planner bug, since shares are chosen so that one exists.
    #[error("no layout of data center {datacenter} satisfies the placement rules")]
    NoTable { datacenter: String },
}

impl PlanRefused {
    /// Returns a stable, machine-readable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::TooFewMachines { .. } => "too_few_machines",
            Self::NotAMember(_) => "not_a_member",
            Self::MemberExists(_) => "member_exists",
            Self::NoSubstitute { .. } => "no_substitute",
            Self::BrokenTable { .. } => "broken_table",
            Self::NoTable { .. } => "no_table",
        }
    }
}

/// The membership that a goal leads to.
pub(super) struct TargetMembership {
    /// All current and joining members, with their new weights.
    pub members: BTreeMap<NodeId, Member>,
    /// The members that will own nothing.
    pub leaving: BTreeSet<NodeId>,
    /// A replaced member, and the node that should preferably take all of its replicas.
    pub substitute: Option<(NodeId, NodeId)>,
    /// Whether the `leaving` nodes remain members.
    keep_as_members: bool,
}

impl TargetMembership {
    pub fn remaining(&self) -> BTreeMap<NodeId, Member> {
        let mut members = self.members.clone();
        for node in &self.leaving {
            match members.get_mut(node) {
                Some(member) if self.keep_as_members => member.weight = 0,
                _ => drop(members.remove(node)),
            }
        }
        members
    }

    pub fn too_few_machines(
        &self,
        cluster: &Cluster,
        datacenter: &str,
        replicas: u32,
        machines: usize,
    ) -> PlanRefused {
        let weighted =
            cluster.members.values().filter(|m| m.datacenter == datacenter && m.weight > 0);
        let before = weighted.map(|member| &member.machine).collect::<BTreeSet<_>>().len();
        PlanRefused::TooFewMachines {
            datacenter: datacenter.to_owned(),
            machines,
            before,
            replicas,
        }
    }
}

impl Goal {
    pub(super) fn target_membership(
        &self,
        cluster: &Cluster,
    ) -> Result<TargetMembership, PlanRefused> {
        let mut members = cluster.members.clone();
        let (mut leaving, mut keep_as_members, mut substitute) = (BTreeSet::new(), false, None);
        let is_member = |node: &NodeId| cluster.members.contains_key(node);
        let find_non_member =
            |nodes: &mut dyn Iterator<Item = &NodeId>| nodes.copied().find(|n| !is_member(n));
        match self {
            Self::Join(joining) => {
                for (node, member) in joining {
                    join(&mut members, *node, member)?;
                }
            }
            Self::Leave(nodes) | Self::Drain(nodes) => {
                if let Some(node) = find_non_member(&mut nodes.iter()) {
                    return Err(PlanRefused::NotAMember(node));
                }
                leaving.clone_from(nodes);
                keep_as_members = matches!(self, Self::Drain(_));
            }
            Self::Replace { dead, by, member } => {
                let Some(replaced) = members.get(dead) else {
                    return Err(PlanRefused::NotAMember(*dead));
                };
                if dead == by || replaced.datacenter != member.datacenter {
                    return Err(PlanRefused::NoSubstitute { dead: *dead, by: *by });
                }
                join(&mut members, *by, member)?;
                leaving.insert(*dead);
                substitute = Some((*dead, *by));
            }
            Self::Rebalance | Self::Replicas(_) => {}
            Self::Update(updated) => {
                for (node, member) in updated {
                    members.get_mut(node).ok_or(PlanRefused::NotAMember(*node))?.clone_from(member);
                }
            }
        }
        Ok(TargetMembership { members, leaving, substitute, keep_as_members })
    }
}

fn join(
    members: &mut BTreeMap<NodeId, Member>,
    node: NodeId,
    member: &Member,
) -> Result<(), PlanRefused> {
    match members.insert(node, member.clone()) {
        Some(existing) if !member.can_replace(&existing) => Err(PlanRefused::MemberExists(node)),
        _ => Ok(()),
    }
}
