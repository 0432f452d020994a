//! Converts the planner's output to admin API types: an operation's moves and their risk.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::levels::LevelGroup;
use crate::operations::{
    NodePlan, OperationKind, OperationPlan, OperationRequest, PartitionName, PlannedMove,
    PlannedRemoval, Risk, RiskLevel,
};
use crate::problem::{Problem, code};
use crate::text::short_id;
use kvasir_core::id::NodeId;
use kvasir_core::ring::moves::Resize;
use kvasir_core::ring::operation::OperationRecord;
use kvasir_core::ring::operation::takeover;
use kvasir_core::ring::planner::{
    Cluster, DomainKind, Goal, Plan, PlanRefused, PlanWarning, WeakestPoint, plan, risk,
};
use kvasir_core::ring::{Document, Member, MoveRecord};

/// The fewest machine failures that break some partition's quorum, before, during and after a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MachineRisk {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<FewestMachines>,
    /// The worst case while replicas move, when a write to a moving replica needs both its old and
    /// its new owner. Omitted if nothing moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub during: Option<FewestMachines>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<FewestMachines>,
}

/// The fewest machine failures that break a quorum, beyond those already down, with an example.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FewestMachines {
    /// 0 if the quorum is already lost.
    pub count: u32,
    /// One such set of machines.
    pub machines: Vec<String>,
    /// The partition that would lose its quorum.
    pub partition: PartitionName,
    /// The data center that loses its majority. Omitted if the cluster-wide majority is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<String>,
}

/// The planner's inputs other than the cluster document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlanInputs {
    /// The member entry that a joining or replacing node would get.
    pub member: Option<Member>,
    /// The member entries that an update changes.
    pub updated: BTreeMap<NodeId, Member>,
    pub down: BTreeSet<NodeId>,
    /// The mean size of this node's partition replicas.
    pub replica_bytes: u64,
}

impl OperationRequest {
    /// Returns the planner's goal, or `None` for kinds that the planner does not handle.
    fn goal(&self, inputs: &PlanInputs) -> Option<Goal> {
        let (node, member) = (self.node, inputs.member.clone());
        Some(match self.kind {
            OperationKind::Join => Goal::Join(BTreeMap::from([(node?, member?)])),
            OperationKind::Leave => Goal::Leave(self.also.iter().copied().chain([node?]).collect()),
            OperationKind::Drain => Goal::Drain(BTreeSet::from([node?])),
            OperationKind::Replace => {
                Goal::Replace { dead: self.replaces?, by: node?, member: member? }
            }
            OperationKind::Rebalance => Goal::Rebalance,
            OperationKind::Update => Goal::Update(inputs.updated.clone()),
            OperationKind::Replicas => Goal::Replicas(self.target_replication()),
            _ => return None,
        })
    }
}

impl OperationPlan {
    pub fn supports_dry_run(kind: OperationKind) -> bool {
        use OperationKind::{Drain, Join, Leave, Rebalance, Rebuild, Replace, Replicas, Update};
        matches!(kind, Join | Leave | Drain | Replace | Rebalance | Rebuild | Replicas | Update)
    }

    /// Plans an operation that moves data. Fails if its kind is unsupported or no plan exists.
    pub fn with_moves(
        request: OperationRequest,
        document: &Document,
        inputs: PlanInputs,
    ) -> Result<Self, Problem> {
        let Some(goal) = request.goal(&inputs) else {
            let detail = format!("a dry run of {:?} is not supported", request.kind);
            return Err(Problem::new(code::UNSUPPORTED_OPERATION, detail));
        };
        let projected = Cluster::projected(document);
        let plan = plan(&projected, &goal)?;
        let mut down = inputs.down;
        down.extend(request.replaces);
        let records = match request.replaces {
            Some(dead) => takeover::replace_moves(document, &plan.target, dead),
            None => plan.records(document.partition_bits),
        };
        let (mut moves, mut removals, bytes) = (Vec::new(), Vec::new(), inputs.replica_bytes);
        for MoveRecord { partition, datacenter, from, to, resize, .. } in records {
            let partition = partition.into();
            if let Some(Resize::Removing(from)) = resize {
                removals.push(PlannedRemoval { partition, datacenter, from });
            } else {
                let from = resize.is_none().then_some(from);
                moves.push(PlannedMove { partition, datacenter, from, to, bytes });
            }
        }
        let mut risk =
            assess_risk(document.partition_bits, &Cluster::from_document(document), &plan, &down);
        risk.reasons.extend(consequences(document, &goal));
        Ok(Self {
            base_epoch: document.epoch,
            total_bytes: moves.iter().map(|planned| planned.bytes).sum(),
            nodes: node_plans(&projected, &moves, &removals),
            risk,
            moves,
            removals,
            request,
            loss: None,
            datacenters: Vec::new(),
        })
    }
}

impl OperationPlan {
    /// Describes the unfinished moves of an operation that recreates replicas.
    pub fn for_record(
        request: OperationRequest,
        document: &Document,
        record: &OperationRecord,
        replica_bytes: u64,
    ) -> Self {
        let moves = record.moves().iter().filter(|entry| !entry.is_over());
        let moves = Vec::from_iter(moves.map(|entry| PlannedMove {
            partition: entry.partition.into(),
            datacenter: entry.datacenter.clone(),
            from: Some(entry.from),
            to: entry.to,
            bytes: replica_bytes,
        }));
        let empty = Self::without_moves(request, document.epoch, None);
        if moves.is_empty() {
            return empty;
        }
        let mut nodes = node_plans(&Cluster::from_document(document), &moves, &[]);
        nodes.iter_mut().for_each(|node| node.out_bytes = 0);
        let reason =
            format!("{} partitions have one replica fewer until they are rebuilt", moves.len());
        let mut reasons = vec![reason];
        reasons.extend(record.replaces().map(|dead| {
            format!("node {} is given up: its replicas come from the other owners", short_id(dead))
        }));
        Self {
            total_bytes: moves.iter().map(|entry| entry.bytes).sum(),
            nodes,
            risk: Risk { level: RiskLevel::Reduced, reasons, machines: None },
            moves,
            ..empty
        }
    }
}

/// Says what clients will notice of a data center that comes or goes.
fn consequences(document: &Document, goal: &Goal) -> Vec<String> {
    let (current, mut notes) = (&document.replication, Vec::new());
    if let Goal::Join(joining) = goal {
        let names = joining.values().map(|member| &member.datacenter);
        notes.extend(names.filter(|name| !current.contains_key(*name)).map(|name| {
        format!("the node only votes, until `ring apply replicas {name}=N` gives its data center replicas")
    }));
    }
    let Goal::Replicas(target) = goal else { return notes };
    for name in current.keys().filter(|name| !target.contains_key(*name)) {
        notes.push(format!("local levels will fail in data center {name}: move its clients first"));
    }
    for name in target.keys().filter(|name| !current.contains_key(*name)) {
        notes.push(format!("local levels fail in data center {name} until this is done"));
    }
    if current.len() == 1 && !target.keys().eq(current.keys()) {
        let mut crossing = LevelGroup::all(document);
        crossing.retain(|group| {
            group.levels.r.counts_across_datacenters() || group.levels.w.counts_across_datacenters()
        });
        let plain = match crossing.is_empty() {
            true => String::new(),
            false => format!(", and requests to {},", LevelGroup::describe(&crossing)),
        };
        notes.push(format!("atomic requests{plain} may wait for another data center from now on"));
    }
    notes
}

fn node_plans(
    cluster: &Cluster,
    moves: &[PlannedMove],
    removals: &[PlannedRemoval],
) -> Vec<NodePlan> {
    let mut owned: BTreeMap<NodeId, u32> = BTreeMap::new();
    let future_owners =
        cluster.table.iter().flat_map(|row| row.values().flatten()).map(|slot| slot.final_owner());
    future_owners.for_each(|node| *owned.entry(node).or_default() += 1);
    let mut plans: BTreeMap<NodeId, NodePlan> = BTreeMap::new();
    let mut update = |node: NodeId, change: &dyn Fn(&mut NodePlan)| {
        let before = owned.get(&node).copied().unwrap_or(0);
        change(plans.entry(node).or_insert(NodePlan {
            node,
            partitions_before: before,
            partitions_after: before,
            in_bytes: 0,
            out_bytes: 0,
        }));
    };
    for planned in moves {
        update(planned.to, &|node| {
            node.partitions_after += 1;
            node.in_bytes += planned.bytes;
        });
        if let Some(from) = planned.from {
            update(from, &|node| {
                node.partitions_after = node.partitions_after.saturating_sub(1);
                node.out_bytes += planned.bytes;
            });
        }
    }
    for removal in removals {
        update(removal.from, &|node| node.partitions_after -= 1);
    }
    plans.into_values().collect()
}

fn assess_risk(bits: u8, cluster: &Cluster, plan: &Plan, down: &BTreeSet<NodeId>) -> Risk {
    let timeline = risk(cluster, plan, down, DomainKind::Machine);
    let worst =
        [&timeline.before, &timeline.during].into_iter().flatten().min_by_key(|w| w.failures);
    let critical = worst.filter(|weakest| weakest.failures <= 1);
    let shares_domain = |warning: &PlanWarning| {
        matches!(warning, PlanWarning::SharedZone { .. } | PlanWarning::SharedRack { .. })
    };
    let mut reasons: Vec<String> = plan.warnings.iter().map(ToString::to_string).collect();
    let is_idle = plan.moves.is_empty() && plan.resizes.is_empty();
    if let (Some(weakest), false) = (critical, is_idle) {
        let names = weakest.names.join(", ");
        reasons.push(match weakest.failures {
            0 => format!("partition {bits}/{} already has no quorum", weakest.partition),
            _ => format!(
                "partition {bits}/{} loses its quorum on failure of {names}",
                weakest.partition
            ),
        });
    }
    let level = match () {
        () if is_idle => RiskLevel::None,
        () if critical.is_some() => RiskLevel::High,
        () if plan.warnings.iter().any(shares_domain) => RiskLevel::Reduced,
        () if plan.resizes.iter().any(|change| change.removes) => RiskLevel::Reduced,
        () => RiskLevel::Low,
    };
    let fewest = |weakest: Option<WeakestPoint>| {
        weakest.map(|weakest| FewestMachines {
            count: weakest.failures,
            machines: weakest.names,
            partition: PartitionName { bits, index: weakest.partition },
            datacenter: weakest.datacenter,
        })
    };
    let machines = MachineRisk {
        before: fewest(timeline.before),
        during: fewest(timeline.during),
        after: fewest(timeline.after),
    };
    Risk { level, reasons, machines: Some(machines) }
}

impl From<PlanRefused> for Problem {
    fn from(refused: PlanRefused) -> Self {
        let code = match refused {
            PlanRefused::NotAMember(_) => code::UNKNOWN_NODE,
            PlanRefused::MemberExists(_) => code::OPERATION_CONFLICT,
            PlanRefused::BrokenTable { .. } | PlanRefused::NoTable { .. } => code::INTERNAL,
            PlanRefused::TooFewMachines { .. } | PlanRefused::NoSubstitute { .. } => {
                code::BAD_REQUEST
            }
        };
        Self::new(code, refused.to_string()).fact("rule", refused.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::ring::fixtures::{cluster, member, node};
    use kvasir_core::ring::operation::{PlannedOperation, plan_rebuild};
    use kvasir_core::ring::{Partition, SealedDocument};

    fn new_request(kind: OperationKind, number: Option<u8>) -> OperationRequest {
        let (replaces, machine, rebalance, also) = (None, None, None, BTreeSet::new());
        let id = "op".to_owned();
        OperationRequest {
            id,
            kind,
            node: number.map(node),
            replaces,
            machine,
            rebalance,
            also,
            accept_loss: Default::default(),
            replication: Default::default(),
        }
    }

    fn inputs(number: u8) -> PlanInputs {
        PlanInputs { member: Some(member(number)), replica_bytes: 1_000, ..PlanInputs::default() }
    }

    #[test]
    fn join_plan_lists_moves_bytes_and_risk() {
        let document = cluster(4, 3);
        let plan = OperationPlan::with_moves(
            new_request(OperationKind::Join, Some(4)),
            &document,
            inputs(4),
        )
        .unwrap();
        let replicas = document.table.len() as u64 * 3;
        let moved = plan.moves.len() as u64;
        assert!((replicas / 5..=replicas.div_ceil(5)).contains(&moved), "{moved} of {replicas}");
        assert!(plan.moves.iter().all(|entry| entry.to == node(4) && entry.from.is_some()));
        assert_eq!(plan.total_bytes, moved * 1_000);
        let sums = plan.nodes.iter().fold((0, 0), |(i, o), n| (i + n.in_bytes, o + n.out_bytes));
        assert_eq!(sums, (plan.total_bytes, plan.total_bytes));
        let joined = plan.nodes.iter().find(|entry| entry.node == node(4)).unwrap();
        assert_eq!((joined.partitions_before, u64::from(joined.partitions_after)), (0, moved));
        assert_eq!((plan.risk.level, plan.risk.reasons.len()), (RiskLevel::Low, 0));
        let machines = plan.risk.machines.unwrap();
        let counts = [machines.before, machines.during, machines.after];
        assert!(
            counts.iter().flatten().all(|fewest| fewest.count == 2 && fewest.machines.len() == 2)
        );
        assert_eq!(counts.iter().flatten().count(), 3);
    }

    #[test]
    fn replace_plan_is_one_failure_from_losing_quorum() {
        let request = OperationRequest {
            replaces: Some(node(1)),
            ..new_request(OperationKind::Replace, Some(4))
        };
        let plan = OperationPlan::with_moves(request, &cluster(4, 3), inputs(4)).unwrap();
        assert_eq!(plan.risk.level, RiskLevel::High);
        let machines = plan.risk.machines.unwrap();
        assert_eq!((machines.before.unwrap().count, machines.after.unwrap().count), (1, 2));
        assert!(plan.moves.iter().all(|entry| entry.from == Some(node(1)) && entry.to == node(4)));
    }

    #[test]
    fn impossible_plans_return_the_reason() {
        let document = cluster(3, 3);
        let problem = OperationPlan::with_moves(
            new_request(OperationKind::Leave, Some(0)),
            &document,
            inputs(0),
        );
        let problem = problem.unwrap_err();
        assert_eq!((problem.status, &*problem.code), (400, "bad_request"));
        assert_eq!(problem.facts["rule"], "too_few_machines");
        let non_member = OperationPlan::with_moves(
            new_request(OperationKind::Drain, Some(9)),
            &document,
            inputs(9),
        );
        assert_eq!(non_member.unwrap_err().code, "unknown_node");
        let double = OperationPlan::with_moves(
            new_request(OperationKind::Double, None),
            &document,
            inputs(0),
        );
        assert_eq!(double.unwrap_err().status, 501);
    }

    #[test]
    fn rebuild_plan_lists_the_lost_replicas() {
        let document = SealedDocument::new(cluster(4, 3));
        let owned = Partition::all(document.partition_bits)
            .filter(|p| document.entry(*p).unwrap().contains_node(node(1)));
        let lost: BTreeSet<Partition> = owned.take(2).collect();
        let request = new_request(OperationKind::Rebuild, Some(1));
        let rebuild =
            |number, lost| plan_rebuild(&document, "op", node(number), lost).map_err(Problem::from);
        let Ok(PlannedOperation::Child(child)) = rebuild(1, &lost) else { panic!() };
        let plan = OperationPlan::for_record(request, &document, &child.operations["op"], 1_000);
        assert_eq!((plan.moves.len(), plan.total_bytes), (2, 2_000));
        assert!(plan.moves.iter().all(|entry| entry.to == node(1) && entry.from == Some(node(1))));
        assert_eq!((plan.risk.level, plan.nodes[0].in_bytes), (RiskLevel::Reduced, 2_000));
        let none = BTreeSet::new();
        let intact = rebuild(1, &none);
        assert_eq!(intact.unwrap_err().code, "nothing_to_rebuild");
        let non_member = rebuild(9, &lost);
        assert_eq!(non_member.unwrap_err().code, "unknown_node");
    }

    #[test]
    fn rebalance_of_balanced_cluster_has_no_risk() {
        let plan = OperationPlan::with_moves(
            new_request(OperationKind::Rebalance, None),
            &cluster(5, 3),
            inputs(0),
        );
        let plan = plan.unwrap();
        assert_eq!((plan.moves.len(), plan.risk.level), (0, RiskLevel::None));
    }
}
