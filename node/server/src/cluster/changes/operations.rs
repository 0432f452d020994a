//! Submits, cancels and dry-runs operations. An operation that the cluster document already records
//! is reported from that record; a new one is proposed as the next document. Requests are
//! idempotent by id, on any node.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_admin_api::health::member_health;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::{
    ApiResult, DatacenterStatus, OperationKind, OperationPlan, OperationRequest, OperationStatus,
    Problem, location,
};
use kvasir_core::gossip::MemberView;
use kvasir_core::id::NodeId;
use kvasir_core::ring::operation::reports::{MoveReport, ReplicaHealth};
use kvasir_core::ring::operation::{
    PlannedOperation, cancel, loss, plan_for, plan_rebuild, plan_removal, room,
};
use kvasir_core::ring::{Document, Member, Operation, OperationRecord, Partition, SealedDocument};

use super::{Changes, member, problem};
use crate::cluster::driver::{REPORT_TIMEOUT, fetch_reports};
use crate::cluster::errors::ProposeError;
use crate::cluster::{feature_level, older_members};

const CONFLICTS_MAX: u32 = 5;

type Reports = BTreeMap<NodeId, MoveReport>;

impl Changes {
    pub async fn submit_operation(&self, request: OperationRequest) -> ApiResult<OperationStatus> {
        request.validate().map_err(Box::new)?;
        // Asked first, since a running operation changes the document faster than members respond.
        let asked = self.newest()?;
        let reports = self.reports_for(&asked, &request).await;
        let replicas =
            (!request.accept_loss.is_empty()).then(|| self.replica_health(&asked, &reports));
        // If a concurrent change wins, plan again on the newest document.
        for _ in 0..CONFLICTS_MAX {
            let newest = self.newest()?;
            let known = known_operation(&newest, &request, replicas.is_some())?;
            let child = match known {
                Some(_) => Some(newest.child()),
                None => self.plan_child(&newest, &request).await?,
            };
            let Some(mut child) = child else { continue };
            if known.is_none() {
                check_room(&child, &request, &reports)?;
            }
            let id = known.map_or(&*request.id, |(id, _)| id);
            if let Some((node, replicas)) = recreated_node(&child, id).zip(replicas.as_ref()) {
                loss::accept(&mut child, node, &request.accept_loss, replicas)
                    .map_err(Problem::from)?;
            }
            if let Some((id, record)) = known.filter(|_| child.abandoned == newest.abandoned) {
                return Ok(OperationStatus::from_record(id, record));
            }
            match self.run_proposal(SealedDocument::new(child)).await {
                Ok(chosen) => {
                    if chosen.abandoned != newest.abandoned {
                        tracing::warn!(id, nodes = ?request.accept_loss, "the loss of replicas was accepted");
                    }
                    return match chosen.operations.get(id) {
                        Some(record) => Ok(OperationStatus::from_record(id, record)),
                        None => problem(
                            code::INTERNAL,
                            "the operation is missing from the committed cluster document",
                        ),
                    };
                }
                Err(ProposeError::Stale(_)) => {}
                Err(error) => return Err(self.proposal_problem(error)),
            }
        }
        problem(
            code::NO_MAJORITY,
            "conflicted with concurrent cluster changes five times in a row; try again",
        )
    }

    /// Cancels an operation. Fails if it is unknown, or if it is too late to cancel it.
    pub async fn cancel_operation(&self, id: &str) -> ApiResult<OperationStatus> {
        for _ in 0..CONFLICTS_MAX {
            let newest = self.newest()?;
            let Some(record) = newest.operations.get(id) else {
                let detail = format!("no operation has the id `{id}`");
                return problem(code::UNKNOWN_OPERATION, detail);
            };
            let child = match cancel(&newest, id).map_err(|e| Box::new(Problem::from(e)))? {
                Some(child) => child,
                None => return Ok(OperationStatus::from_record(id, record)),
            };
            match self.run_proposal(SealedDocument::new(child)).await {
                Ok(_) | Err(ProposeError::Stale(_)) => {}
                Err(error) => return Err(self.proposal_problem(error)),
            }
        }
        problem(
            code::NO_MAJORITY,
            "conflicted with concurrent cluster changes five times in a row; try again",
        )
    }

    /// Plans an operation without submitting it. Fails like [`Self::submit_operation`].
    pub async fn dry_run(&self, request: OperationRequest) -> ApiResult<OperationPlan> {
        request.validate().map_err(Box::new)?;
        let newest = self.newest()?;
        let known = known_operation(&newest, &request, true)?;
        let child = match known {
            Some(_) => Ok(None),
            None => self.plan_child(&newest, &request).await,
        };
        let reports = self.reports_for(&newest, &request).await;
        if let Ok(Some(child)) = &child {
            check_room(child, &request, &reports)?;
        }
        let id = known.map_or(&*request.id, |(id, _)| id);
        let after = child.as_ref().ok().and_then(Option::as_ref).unwrap_or(&newest);
        let (request, mut members) = (request.clone(), after.members.clone());
        let is_planned = request.kind != OperationKind::Rebuild
            && self.removed_member(&newest, &request).is_none();
        let operation = request.operation(None);
        if operation.reshapes()
            || operation.kind == OperationKind::Update
            || newest.reshaping().is_some()
        {
            child.as_ref().map_err(Clone::clone)?;
        }
        let mut plan = if request.moves_data() && known.is_none() && is_planned {
            // This can be planned even while another operation keeps it from starting.
            self.check_majority(&newest, &request)?;
            self.check_new_member(&newest, &request).await?;
            let entry = self.member_entry(&newest, &request)?;
            members.extend(request.node.zip(entry.clone()));
            self.plan_moves(request, &newest, entry)?
        } else if recreated_node(after, id).is_some() {
            OperationPlan::for_record(
                request,
                &newest,
                &after.operations[id],
                self.replica_bytes(&newest),
            )
        } else {
            OperationPlan::without_moves(request, newest.epoch, child.clone()?.as_ref())
        };
        if let Some(node) = recreated_node(after, id) {
            plan.loss = loss::losses(after, &self.replica_health(&newest, &reports)).remove(&node);
        }
        let leaver =
            plan.request.departing().filter(|_| plan.request.kind != OperationKind::Rebuild);
        members.retain(|node, _| Some(*node) != leaver);
        let down = self.down_nodes(&newest);
        let reshaped = Document {
            replication: after.target_replication().clone(),
            ..Document::clone(&newest)
        };
        plan.datacenters = DatacenterStatus::all(&reshaped, &members, |node| !down.contains(&node));
        Ok(plan)
    }

    /// Asks the members and a new node for their lost replicas and their room, if that matters.
    async fn reports_for(&self, newest: &Document, request: &OperationRequest) -> Reports {
        let mut nodes = BTreeSet::from_iter(newest.members.keys().copied().chain(request.node));
        nodes.retain(|_| request.moves_data());
        fetch_reports(&self.0, nodes, REPORT_TIMEOUT).await
    }

    fn replica_health(&self, newest: &Document, reports: &Reports) -> ReplicaHealth {
        let members = self.0.gossip.borrow().members(self.0.now_ms());
        ReplicaHealth::new(newest, reports, member_health(&members))
    }

    /// Returns the member to remove without rebalancing: a leaver that is down and whose data
    /// others have too, or a replaced one with a neighbour that is down or during a change of factors.
    fn removed_member(&self, newest: &Document, request: &OperationRequest) -> Option<NodeId> {
        let (node, down) = (request.departing()?, self.down_nodes(newest));
        let datacenter = |node| newest.members.get(node).map(|member| &member.datacenter);
        let applies = match request.kind {
            OperationKind::Leave => down.contains(&node) && *newest.replica_range().end() > 1,
            OperationKind::Replace => {
                newest.reshaping().is_some()
                    || down
                        .iter()
                        .any(|other| *other != node && datacenter(other) == datacenter(&node))
            }
            _ => false,
        };
        applies.then_some(node)
    }

    /// Rejects a change after which too few members would be up to undo it.
    fn check_majority(&self, newest: &Document, request: &OperationRequest) -> ApiResult<()> {
        let down = self.down_nodes(newest);
        let has_majority = |members: &BTreeSet<NodeId>| (members - &down).len() * 2 > members.len();
        let before = BTreeSet::from_iter(newest.members.keys().copied());
        let after = match request.kind {
            OperationKind::Leave => &before - &BTreeSet::from_iter(request.node),
            _ => &before | &BTreeSet::from_iter(request.node),
        };
        if after.is_empty() || has_majority(&after) || !has_majority(&before) {
            return Ok(());
        }
        let detail = "afterwards no majority of the members would be up, and the cluster could not \
                      be changed any more";
        let problem = Problem::new(code::OPERATION_CONFLICT, detail);
        Err(Box::new(problem.hint("first start or replace the nodes that are down")))
    }

    /// Returns the document that starts the operation, or `None` if it is already recorded.
    async fn plan_child(
        &self,
        newest: &SealedDocument,
        request: &OperationRequest,
    ) -> ApiResult<Option<Document>> {
        if request.kind == OperationKind::Replicas
            && let Some(name) =
                newest.replication.keys().find(|name| !request.replication.contains_key(*name))
        {
            let detail =
                format!("`replication` omits data center {name}; to remove it, set it to 0");
            return problem(code::BAD_REQUEST, detail);
        }
        self.check_not_refused(newest, |node| request.departing() == Some(node))?;
        self.check_can_leave(request)?;
        self.check_majority(newest, request)?;
        self.check_new_member(newest, request).await?;
        let planned = match (request.kind, request.node) {
            (OperationKind::Rebuild, Some(node)) => {
                let lost = self.lost_partitions(newest, request).await?;
                plan_rebuild(newest, &request.id, node, &lost)
            }
            _ => {
                let updated = self.updated_members(newest, request)?;
                let operation =
                    Operation { updated, ..request.operation(self.member_entry(newest, request)?) };
                match self.removed_member(newest, request) {
                    Some(dead) => plan_removal(
                        newest,
                        &request.id,
                        &operation,
                        (dead, &self.down_nodes(newest)),
                    ),
                    None => plan_for(newest, &request.id, &operation, request.replaces),
                }
            }
        };
        match planned.map_err(|e| Box::new(Problem::from(e)))? {
            PlannedOperation::Child(child) => Ok(Some(*child)),
            PlannedOperation::AlreadyRecorded(_) => Ok(None),
        }
    }

    /// Asks the node to be rebuilt which replicas it has lost. No other node has this information.
    async fn lost_partitions(
        &self,
        newest: &Document,
        request: &OperationRequest,
    ) -> ApiResult<BTreeSet<Partition>> {
        let member = request.node.filter(|node| newest.members.contains_key(node));
        let Some(node) = member else {
            return problem(code::UNKNOWN_NODE, "the node is not a member of this cluster");
        };
        match fetch_reports(&self.0, [node], REPORT_TIMEOUT).await.remove(&node) {
            Some(report) => Ok(report.lost.into_iter().map(|lost| lost.partition).collect()),
            None => {
                let detail =
                    "the node to rebuild did not respond, so its lost replicas are unknown";
                let hint = "start it, or submit a `replace` if it is permanently lost";
                Err(Box::new(Problem::new(code::UNAVAILABLE, detail).hint(hint)))
            }
        }
    }

    /// Returns the member entry that the operation leads to, based on the node's gossiped labels.
    fn member_entry(
        &self,
        newest: &Document,
        request: &OperationRequest,
    ) -> ApiResult<Option<Member>> {
        match request.kind {
            OperationKind::Join => Ok(Some(member(&self.discovered_node(request)?))),
            OperationKind::Replace => {
                let listed = request.node.and_then(|node| newest.members.get(&node));
                Ok(Some(match listed {
                    Some(current) => current.clone(),
                    None => member(&self.discovered_node(request)?),
                }))
            }
            OperationKind::Relocate => {
                let listed = request.node.and_then(|node| newest.members.get(&node));
                let Some(current) = listed else {
                    return problem(code::UNKNOWN_NODE, "the node is not a member of this cluster");
                };
                let labels = self.discovered_node(request)?.labels;
                request.relocated(current, &labels).map(Some).map_err(Box::new)
            }
            _ => Ok(None),
        }
    }

    /// Returns the entries of the members that an update changes: one, or all that are up.
    pub(super) fn updated_members(
        &self,
        newest: &Document,
        request: &OperationRequest,
    ) -> ApiResult<BTreeMap<NodeId, Member>> {
        let mut updated = BTreeMap::new();
        let views = match (request.kind, request.node) {
            (OperationKind::Update, Some(node)) if !newest.members.contains_key(&node) => {
                return problem(code::UNKNOWN_NODE, "the node is not a member of this cluster");
            }
            (OperationKind::Update, Some(_)) => vec![self.discovered_node(request)?],
            (OperationKind::Update, None) => self.0.gossip.borrow().members(self.0.now_ms()),
            _ => Vec::new(),
        };
        for view in views.iter().filter(|view| view.status.is_up() || request.node.is_some()) {
            let Some(listed) = newest.members.get(&view.id) else { continue };
            match location::advice(view.id, &location::changes(listed, &view.labels)) {
                Some(advice) if listed.datacenter != view.labels.datacenter => {
                    return problem(code::PLACE_DIFFERS, advice.text);
                }
                Some(_) => _ = updated.insert(view.id, location::configured(listed, &view.labels)),
                None => {}
            }
        }
        Ok(updated)
    }

    /// Rejects a new member that the others would refuse. Gossip may know it from before a raise.
    async fn check_new_member(
        &self,
        newest: &Document,
        request: &OperationRequest,
    ) -> ApiResult<()> {
        let level = newest.feature_level;
        if let Some(node) = request.node.filter(|node| !newest.members.contains_key(node))
            && feature_level::is_too_old(&self.0, node, level).await
        {
            let detail = format!("node {node} is too old for the cluster's feature level, {level}");
            let problem = Problem::new(code::ILLEGAL_CHANGE, detail).fact("rule", "member_too_old");
            return Err(Box::new(problem.hint(format!("upgrade it to version 0.{level}"))));
        }
        Ok(())
    }

    /// Rejects giving up a member that counts as down only because its version is too old.
    pub(super) fn check_not_refused(
        &self,
        newest: &Document,
        is_given_up: impl Fn(NodeId) -> bool,
    ) -> ApiResult<()> {
        let mut refused = older_members::refused(&self.0, newest).into_iter();
        let Some(node) = refused.find(|node| is_given_up(*node)) else { return Ok(()) };
        let detail = format!(
            "node {node} is refused as too old, and may hold writes that no other node has"
        );
        let hint = "start it on this version, with the same data directory; if that is lost, \
                    repeat this once the node has been stopped for 11 minutes";
        let problem = Problem::new(code::ILLEGAL_CHANGE, detail).fact("rule", "member_too_old");
        Err(Box::new(problem.hint(hint)))
    }

    /// Rejects a leave while the node is up and holds fallback replicas that have not reached all
    /// their owners. A node that is down cannot be checked, so writes that only it holds are lost.
    fn check_can_leave(&self, request: &OperationRequest) -> ApiResult<()> {
        if request.kind != OperationKind::Leave {
            return Ok(());
        }
        let members = self.0.gossip.borrow().members(self.0.now_ms());
        let holds_fallbacks = |m: &MemberView| m.status.is_up() && m.has_fallback_replicas;
        if !members.iter().any(|m| Some(m.id) == request.node && holds_fallbacks(m)) {
            return Ok(());
        }
        let detail = "the node holds fallback replicas: acknowledged writes that have not reached all \
             their owners";
        let hint = "start the owners that are down; hinted handoff then delivers the writes within \
             seconds";
        Err(Box::new(Problem::new(code::KEEPS_COPIES, detail).hint(hint)))
    }

    fn discovered_node(&self, request: &OperationRequest) -> ApiResult<MemberView> {
        let members = self.0.gossip.borrow().members(self.0.now_ms());
        members.into_iter().find(|m| Some(m.id) == request.node).ok_or_else(|| {
            let problem = Problem::new(code::UNKNOWN_NODE, "gossip has not discovered this node");
            Box::new(problem.hint("start the node with a seed of this cluster first"))
        })
    }
}

/// Returns the operation that has the request's id, and fails if it is a different one. With
/// `any_id`, also finds one that is already recreating the same replicas.
fn known_operation<'a>(
    newest: &'a Document,
    request: &OperationRequest,
    any_id: bool,
) -> ApiResult<Option<(&'a String, &'a OperationRecord)>> {
    let is_same = |(id, record): &(&String, &OperationRecord)| {
        request.is_same(&OperationStatus::from_record(id, record).request)
    };
    match newest.operations.get_key_value(&request.id) {
        Some(known) if is_same(&known) => Ok(Some(known)),
        Some(_) => problem(code::OPERATION_CONFLICT, "the id is taken by another operation"),
        None => {
            // A cancelled operation is started again, except that a node has only one rebuild.
            let continues = |(id, record): &(&String, &OperationRecord)| {
                request.kind == OperationKind::Rebuild
                    || !OperationStatus::from_record(id, record).cancelling
            };
            let mut same = newest.operations.iter().filter(is_same).filter(continues);
            Ok(same.find(|(id, _)| any_id && recreated_node(newest, id).is_some()))
        }
    }
}

/// Rejects the new operation in `child` if its data does not fit.
fn check_room(child: &Document, request: &OperationRequest, reports: &Reports) -> ApiResult<()> {
    let record = child.operations.get(&request.id);
    let shortfall = record.and_then(|record| room::shortfall(record, reports));
    shortfall.map_or(Ok(()), |shortfall| Err(Box::new(shortfall.into())))
}

/// Returns the node whose replicas a running operation recreates.
fn recreated_node(document: &Document, id: &str) -> Option<NodeId> {
    document.operations.get(id).filter(|record| record.is_running())?.recreates()
}
