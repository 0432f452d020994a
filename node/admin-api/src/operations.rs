//! Topology operations: requests, plans and status.
//!
//! Operations are idempotent by ID. Posting the same request again returns its state, and posting a
//! different one under the same ID fails with 409 `operation_conflict`. With `?dryRun=true`,
//! nothing changes and the response is the [`OperationPlan`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::health::member_health;
use crate::problem::{Problem, code};
use crate::{DatacenterStatus, Loss, MachineRisk, SharedMachine, text};
use kvasir_core::gossip::{Labels, MemberView};
use kvasir_core::id::NodeId;
use kvasir_core::ring::IllegalChange;
use kvasir_core::ring::document::record::{Operation, OperationRecord};
use kvasir_core::ring::operation::ending;
use kvasir_core::ring::operation::reports::{MoveReport, ReplicaHealth};
use kvasir_core::ring::operation::room::Shortfall;
use kvasir_core::ring::operation::waiting::{self, Blocked, MemberAvailability, Observations};
use kvasir_core::ring::operation::{self, OperationRefused};
use kvasir_core::ring::planner::layout::PlanError;
use kvasir_core::ring::{Document, Member, Partition};

pub use kvasir_core::ring::operation::OperationKind;

/// `POST /v1/operations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OperationRequest {
    /// Chosen by the caller: 1 to 64 of `a-z`, `0-9`, `.`, `_`, `-`.
    pub id: String,
    pub kind: OperationKind,
    /// The target node. Not allowed for `rebalance`, `double` and `replicas`. A `repair` or an
    /// `update` without one covers all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// `replace` only: the dead node that `node` replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<NodeId>,
    /// `relocate` only: the machine that the node runs on now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// `join` and `leave` only: whether data moves; `true` when left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<bool>,
    /// For a `leave` that moves data: other nodes that will leave next and must receive no data.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub also: BTreeSet<NodeId>,
    /// For a `replace`, `rebuild` or `leave`: nodes whose down or damaged replicas are given up
    /// where too few others are left. If the same change is already running, this applies to it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub accept_loss: BTreeSet<NodeId>,
    /// `replicas` only: the new factors. Every data center with replicas must be named, if only
    /// with 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replication: BTreeMap<String, u32>,
}

impl OperationRequest {
    /// Returns the factors of the data centers that keep replicas.
    pub fn target_replication(&self) -> BTreeMap<String, u32> {
        self.replication.clone().into_iter().filter(|(_, factor)| *factor > 0).collect()
    }

    pub fn moves_data(&self) -> bool {
        let membership = matches!(self.kind, OperationKind::Join | OperationKind::Leave);
        let never_moves = matches!(self.kind, OperationKind::Relocate | OperationKind::Repair);
        !(never_moves || membership && self.rebalance == Some(false))
    }

    /// Returns the node whose replicas may have to be recreated from the other owners.
    pub fn departing(&self) -> Option<NodeId> {
        match self.kind {
            OperationKind::Rebuild | OperationKind::Leave if self.moves_data() => self.node,
            _ => self.replaces,
        }
    }

    /// Checks that the fields match the kind. Fails with a 400 `bad_request` that names the field.
    pub fn validate(&self) -> Result<(), Problem> {
        let reject = |detail: String| Err(Problem::new(code::BAD_REQUEST, detail));
        let is_valid_byte =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-".contains(&byte);
        if !(1..=64).contains(&self.id.len()) || !self.id.bytes().all(is_valid_byte) {
            return reject(
                "`id` must be 1 to 64 characters from a-z, 0-9, `.`, `_` and `-`".to_owned(),
            );
        }
        let kind = self.kind;
        if kind == OperationKind::Recover {
            return reject("a recovery is requested with POST /v1/cluster/recover".to_owned());
        }
        let is_cluster_wide = matches!(
            kind,
            OperationKind::Rebalance | OperationKind::Double | OperationKind::Replicas
        );
        for (field, given, allowed, required) in [
            (
                "node",
                self.node.is_some(),
                !is_cluster_wide,
                !is_cluster_wide && !matches!(kind, OperationKind::Repair | OperationKind::Update),
            ),
            ("replaces", self.replaces.is_some(), kind == OperationKind::Replace, true),
            ("machine", self.machine.is_some(), kind == OperationKind::Relocate, true),
            (
                "rebalance",
                self.rebalance.is_some(),
                matches!(kind, OperationKind::Join | OperationKind::Leave),
                false,
            ),
            (
                "also",
                !self.also.is_empty(),
                kind == OperationKind::Leave && self.moves_data(),
                false,
            ),
            ("replication", !self.replication.is_empty(), kind == OperationKind::Replicas, true),
            ("acceptLoss", !self.accept_loss.is_empty(), self.departing().is_some(), false),
        ] {
            if given && !allowed {
                return reject(format!("`{field}` is not valid for this kind of operation"));
            }
            if !given && allowed && required {
                return reject(format!("`{field}` is missing"));
            }
        }
        Ok(())
    }
}

impl OperationRequest {
    /// Whether this request repeats one that was posted under the same ID. `also` may differ.
    pub fn is_same(&self, posted: &Self) -> bool {
        (posted.kind, posted.node, &posted.machine, posted.replaces)
            == (self.kind, self.node, &self.machine, self.replaces)
            && posted.target_replication() == self.target_replication()
    }

    /// Returns the member's entry after this relocate. The location that the node gossips is
    /// authoritative. Fails with 409 `place_differs` if its machine is not the requested one, or if
    /// its rack, zone or data center has changed. The weight is not compared.
    pub fn relocated(&self, current: &Member, reported: &Labels) -> Result<Member, Problem> {
        let machine = self.machine.clone().unwrap_or_default();
        let location = (&reported.machine, &reported.rack, &reported.zone, &reported.datacenter);
        if location == (&machine, &current.rack, &current.zone, &current.datacenter) {
            return Ok(Member { machine, ..current.clone() });
        }
        let detail =
            "the node reports a different location; a relocate can change only a member's machine";
        let problem = Problem::new(code::PLACE_DIFFERS, detail)
            .hint("if the node has just started there, retry in a few seconds; see GET /v1/status")
            .fact(
                "says",
                json!({
                    "machine": reported.machine, "rack": reported.rack, "zone": reported.zone,
                    "datacenter": reported.datacenter
                }),
            );
        Err(problem)
    }

    /// Converts the request to the form stored in the cluster document. `member` is the resulting
    /// entry of a joining or relocated node.
    pub fn operation(&self, member: Option<Member>) -> Operation {
        let rebalance = self.moves_data();
        let (also, replication) = (self.also.clone(), self.target_replication());
        Operation {
            node: self.node,
            member,
            rebalance,
            also,
            replication,
            ..Operation::new(self.kind)
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OperationState {
    /// Recorded in the cluster document, but not started.
    Planned,
    Running,
    /// Finished; final.
    Done,
    /// Ended without reaching its goal; final. `message` has the reason.
    Failed,
    /// Cancelled before data depended on it; final.
    Cancelled,
}

/// Response of `POST /v1/operations` and `GET /v1/operations/{id}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OperationStatus {
    pub request: OperationRequest,
    pub state: OperationState,
    /// Epoch of the document that added the operation.
    pub posted_epoch: u64,
    /// Epoch of the document that ended it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_epoch: Option<u64>,
    /// The number of partition replicas that the operation moves.
    pub moves_total: u32,
    pub moves_done: u32,
    /// Bytes moved so far.
    pub moved_bytes: u64,
    /// Whether the operation is being cancelled. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelling: bool,
    /// Whether this is the leave of a member that was down, whose replicas come from the others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
    /// A human-readable reason why the operation is waiting or has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The nodes for which the operation waits because their volumes have no room.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub no_room: BTreeSet<NodeId>,
}

impl OperationStatus {
    pub fn from_record(id: &str, record: &OperationRecord) -> Self {
        let operation = &record.operation;
        let membership = matches!(operation.kind, OperationKind::Join | OperationKind::Leave);
        let cancelling = matches!(
            &record.state,
            operation::OperationState::Running(progress) if progress.cancelling
        );
        let (state, summary) = match &record.state {
            operation::OperationState::Done => (OperationState::Done, None),
            operation::OperationState::Running(progress) => {
                (OperationState::Running, Some(progress.summary()))
            }
            operation::OperationState::Finished(summary) => {
                (OperationState::Done, Some(summary.clone()))
            }
            operation::OperationState::Cancelled(summary) => {
                (OperationState::Cancelled, Some(summary.clone()))
            }
            operation::OperationState::Failed(summary) => {
                (OperationState::Failed, Some(summary.clone()))
            }
        };
        Self {
            request: OperationRequest {
                id: id.to_owned(),
                kind: operation.kind,
                node: operation.node,
                replaces: record.replaces().filter(|_| operation.kind == OperationKind::Replace),
                machine: (operation.kind == OperationKind::Relocate)
                    .then(|| operation.member.as_ref().map(|m| m.machine.clone()))
                    .flatten(),
                rebalance: membership.then_some(operation.rebalance),
                also: operation.also.clone(),
                accept_loss: BTreeSet::new(),
                replication: operation.replication.clone(),
            },
            state,
            posted_epoch: record.started,
            ended_epoch: (state != OperationState::Running).then_some(record.finished),
            moves_total: summary.as_ref().map_or(0, |summary| summary.moves),
            moves_done: summary.as_ref().map_or(0, |summary| summary.moved),
            moved_bytes: summary.as_ref().map_or(0, |summary| summary.bytes),
            cancelling,
            forced: operation.kind == OperationKind::Leave && record.replaces().is_some(),
            message: ending::failure_reason(record),
            no_room: BTreeSet::new(),
        }
    }
}

impl OperationStatus {
    /// Sets `message` to the reason why the operation is waiting, if it is.
    #[must_use]
    pub fn with_wait_reason(
        self,
        document: &Document,
        members: &[MemberView],
        reports: &BTreeMap<NodeId, MoveReport>,
    ) -> Self {
        let node_state = |node: NodeId| match members.iter().find(|member| member.id == node) {
            Some(member) if member.is_serving() => {
                // A report is more recent than gossip.
                let reported = reports.get(&node).map_or(0, |report| report.fenced);
                MemberAvailability::Up(member.document.map_or(0, |own| own.epoch).max(reported))
            }
            Some(member) if member.status.is_up() => MemberAvailability::NotServing,
            _ => MemberAvailability::Unreachable,
        };
        let those = |has: fn(&MemberView) -> bool| {
            members.iter().filter(|member| has(member)).map(|member| member.id).collect()
        };
        let observed = Observations {
            availability: &node_state,
            reports,
            replicas: &ReplicaHealth::new(document, reports, member_health(members)),
            full: those(|member| member.disk_full),
            with_fallbacks: those(|member| member.has_fallback_replicas),
        };
        match waiting::blocked(document, &self.request.id, &observed) {
            Some(Blocked { reason, no_room }) => Self { message: Some(reason), no_room, ..self },
            None => self,
        }
    }
}

pub const SUPPORTED_OPERATIONS_HINT: &str = "this version plans `join`, `leave`, `replace`, `rebuild`, `rebalance`, `drain`, `double`, `replicas` and `update`";

impl From<OperationRefused> for Problem {
    fn from(refused: OperationRefused) -> Self {
        let detail = refused.to_string();
        match refused {
            OperationRefused::Unsupported { .. } => {
                Problem::new(code::UNSUPPORTED_OPERATION, detail).hint(SUPPORTED_OPERATIONS_HINT)
            }
            OperationRefused::IdReused(_) => {
                Problem::new(code::OPERATION_CONFLICT, detail).hint("use a new operation id")
            }
            OperationRefused::Busy(_) => Problem::new(code::OPERATION_CONFLICT, detail)
                .hint("wait for the running operation to finish, or cancel it"),
            OperationRefused::NothingToRebuild(_) => Problem::new(code::NOTHING_TO_REBUILD, detail)
                .hint("check `GET /v1/status` on that node for lost data"),
            OperationRefused::NoSurvivor(_) => {
                Problem::new(code::BAD_REQUEST, detail).fact("rule", "no_survivor")
            }
            OperationRefused::TooFewReplicas(_) => Problem::new(code::BAD_REQUEST, detail)
                .fact("rule", "too_few_copies")
                .hint("start one of the lost nodes if its disk is intact; otherwise run `kvasir backup \
                       create DIRECTORY -r one`, and restore that into a new cluster"),
            OperationRefused::NotRunning(_) | OperationRefused::NotCancellable(_) => {
                Problem::new(code::NOT_CANCELLABLE, detail)
            }
            OperationRefused::LevelUnreachable { .. } | OperationRefused::LevelsApart { .. } => {
                Problem::new(code::BAD_REQUEST, detail)
                    .fact("rule", "bucket_levels")
                    .hint("first set the levels to quorum: `bucket set` or `bucket defaults`")
            }
            OperationRefused::NeedsRecovery(node) => Problem::new(code::OPERATION_CONFLICT, detail)
                .fact("rule", "needs_recovery")
                .hint(format!("start it again, or run `kvasir ring recover --lost {node}`")),
            OperationRefused::NoPlan(refused) => {
                Problem::new(code::BAD_REQUEST, detail).fact("rule", refused.code())
            }
            OperationRefused::MemberExists(_) => Problem::new(code::OPERATION_CONFLICT, detail),
            OperationRefused::NotAMember(_) => Problem::new(code::UNKNOWN_NODE, detail),
            OperationRefused::LocationDiffers(_) => Problem::new(code::PLACE_DIFFERS, detail),
            OperationRefused::Malformed(_) => Problem::new(code::BAD_REQUEST, detail),
            OperationRefused::Illegal(change) => change.into(),
        }
    }
}

impl From<Shortfall> for Problem {
    fn from(Shortfall { node, needed, room }: Shortfall) -> Self {
        let name = text::short_id(node);
        let detail = format!(
            "node {name} would receive about {}, but its volume has room for {}",
            text::bytes(needed),
            text::bytes(room)
        );
        Problem::new(code::OPERATION_CONFLICT, detail)
            .fact("rule", "no_room")
            .hint(format!("expand the volume of node {name}, and try again"))
    }
}

impl From<IllegalChange> for Problem {
    fn from(change: IllegalChange) -> Self {
        Problem::new(code::ILLEGAL_CHANGE, change.to_string()).fact("rule", change.code())
    }
}

impl From<PlanError> for Problem {
    fn from(error: PlanError) -> Self {
        Problem::new(code::BAD_REQUEST, error.to_string())
    }
}

/// Identifies a partition. The index alone is ambiguous, because doubling renumbers partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PartitionName {
    /// log2 of the number of partitions.
    pub bits: u8,
    pub index: u32,
}

impl From<Partition> for PartitionName {
    fn from(partition: Partition) -> Self {
        Self { bits: partition.k, index: partition.index }
    }
}

/// Response of `POST /v1/operations?dryRun=true`: the moves that the operation would make.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OperationPlan {
    pub request: OperationRequest,
    /// Epoch of the document on which the plan is based.
    pub base_epoch: u64,
    /// Every move, in the order of their partitions.
    pub moves: Vec<PlannedMove>,
    /// The replicas that are removed, once the other owners have merged them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removals: Vec<PlannedRemoval>,
    /// Total bytes that would be transferred.
    pub total_bytes: u64,
    /// Totals for each node that sends or receives data.
    pub nodes: Vec<NodePlan>,
    pub risk: Risk,
    /// The partitions that wait until other owners return, or until their loss is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<Loss>,
    /// The data centers after the operation, if there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<DatacenterStatus>,
}

impl OperationPlan {
    /// Builds the plan of an operation that moves no data. `child` is the resulting document, or
    /// `None` if the operation has already finished.
    pub fn without_moves(
        request: OperationRequest,
        base_epoch: u64,
        child: Option<&Document>,
    ) -> Self {
        let (node, groups) = (request.node, child.map(SharedMachine::all).unwrap_or_default());
        let affected = groups.iter().filter(|group| node.is_none_or(|n| group.nodes.contains(&n)));
        let reasons: Vec<String> = affected
            .map(|group| {
                let (count, machine) = (group.partitions.len(), &group.machine);
                format!("{count} partitions have two replicas on machine {machine}")
            })
            .collect();
        let level = if reasons.is_empty() { RiskLevel::None } else { RiskLevel::Reduced };
        Self {
            request,
            base_epoch,
            moves: Vec::new(),
            removals: Vec::new(),
            total_bytes: 0,
            nodes: Vec::new(),
            risk: Risk { level, reasons, machines: None },
            loss: None,
            datacenters: Vec::new(),
        }
    }
}

/// The move of one partition replica.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedMove {
    pub partition: PartitionName,
    /// The data center in which the replica moves.
    pub datacenter: String,
    /// The old owner. `None` when a replica is added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<NodeId>,
    pub to: NodeId,
    /// Estimated size.
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PlannedRemoval {
    pub partition: PartitionName,
    pub datacenter: String,
    pub from: NodeId,
}

/// The effect of a plan on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodePlan {
    pub node: NodeId,
    /// Partition replicas it owns now.
    pub partitions_before: u32,
    /// Partition replicas it owns afterwards.
    pub partitions_after: u32,
    pub in_bytes: u64,
    pub out_bytes: u64,
}

/// The risk to the data while a plan runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Risk {
    /// The worst case.
    pub level: RiskLevel,
    /// Human-readable reasons. Empty if there is no risk.
    pub reasons: Vec<String>,
    /// The fewest machine failures that would break a quorum. Set for operations that move data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machines: Option<MachineRisk>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RiskLevel {
    /// Nothing moves.
    None,
    /// The numbers of replicas and failure domains never drop.
    Low,
    /// Some partition has fewer replicas or failure domains than intended.
    Reduced,
    /// Some partition would lose its quorum if one more node failed.
    High,
}
