//! What the fake nodes do about lost replicas, and whether they still have their quorums.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_admin_api::health::member_health;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::{
    DocumentPut, DocumentResponse, OperationRequest, OperationStatus, Problem, RecoverRequest,
    RecoveryPlan,
};
use kvasir_core::id::NodeId;
use kvasir_core::ring::document::recoveries::next_era;
use kvasir_core::ring::operation::recover::Casualties;
use kvasir_core::ring::operation::reports::ReplicaHealth;
use kvasir_core::ring::operation::{self, OperationRefused, PlannedOperation, loss};
use kvasir_core::ring::{Operation, SealedDocument, check_child};
use serde_json::{Value, json};

use super::{FakeNodes, RunningNode, problem};

/// Plans an operation. A member is replaced without rebalancing if a neighbour is down too.
pub fn plan(
    parent: &SealedDocument,
    request: &OperationRequest,
    wanted: &Operation,
    up: &[NodeId],
) -> Result<PlannedOperation, OperationRefused> {
    let down = BTreeSet::from_iter(parent.members.keys().copied().filter(|id| !up.contains(id)));
    let datacenter = |id: &NodeId| parent.members.get(id).map(|member| &member.datacenter);
    let has_down_neighbour =
        |dead: &NodeId| down.iter().any(|id| id != dead && datacenter(id) == datacenter(dead));
    match request.replaces.filter(has_down_neighbour) {
        Some(dead) => operation::plan_removal(parent, &request.id, wanted, (dead, &down)),
        None => operation::plan_for(parent, &request.id, wanted, request.replaces),
    }
}

impl FakeNodes {
    pub fn keep_stopped(&mut self, uid: &str) {
        self.stopped.insert(uid.to_owned());
    }

    pub fn stays_stopped(&self, uid: &str) -> bool {
        self.stopped.contains(uid)
    }

    /// Whether the nodes in `up` are a majority of the members, and every partition has a majority
    /// of complete replicas on them that take writes.
    pub fn has_quorums(&self, up: &[NodeId]) -> bool {
        let Some(document) = self.document() else { return false };
        let voters = document.members.keys().filter(|id| up.contains(id)).count();
        let counts = |id: NodeId| up.contains(&id) && !self.full_disks.contains(&id);
        voters * 2 > document.members.len()
            && document.table.iter().all(|entry| {
                let slots = || entry.slots.values().flatten();
                let serving = slots().filter(|slot| slot.reader().is_some_and(counts));
                serving.count() * 2 > slots().count()
            })
    }

    /// Whether every partition has a majority of complete replicas on the volumes of these claims.
    pub fn has_all_data(&self, claims: &[&str]) -> bool {
        let stored = Vec::from_iter(claims.iter().filter_map(|claim| Some(self.volume(claim)?.id)));
        self.document().into_iter().flat_map(|document| &document.table).all(|entry| {
            let slots = || entry.slots.values().flatten();
            let kept = slots().filter(|slot| slot.reader().is_some_and(|id| stored.contains(&id)));
            kept.count() * 2 > slots().count()
        })
    }

    /// Whether a running node has no access file.
    pub fn has_open_node(&self) -> bool {
        self.running.values().any(|node| node.access.is_none())
    }

    fn commit(&mut self, node: &RunningNode, child: SealedDocument) {
        let volume = self.volumes.get_mut(&node.volume).expect("it runs");
        check_child(volume.document.as_ref().expect("formed"), &child).expect("a legal change");
        volume.document = Some(child);
        self.gossip();
    }

    pub(super) fn accept_loss(
        &mut self,
        node: &RunningNode,
        parent: &SealedDocument,
        request: &OperationRequest,
    ) -> Result<Value, Box<Problem>> {
        let record = &parent.operations[&request.id];
        let replicas =
            ReplicaHealth::new(parent, &BTreeMap::new(), member_health(&self.views(node)));
        let (mut child, lost) = (parent.child(), record.recreates().expect("it rebuilds"));
        loss::accept(&mut child, lost, &request.accept_loss, &replicas).map_err(Problem::from)?;
        if child.abandoned != parent.abandoned {
            self.commit(node, SealedDocument::new(child));
        }
        Ok(json!(OperationStatus::from_record(&request.id, record)))
    }

    pub(super) fn recover(
        &mut self,
        node: &RunningNode,
        request: RecoverRequest,
    ) -> Result<Value, Box<Problem>> {
        let (base, up) = (self.document().cloned().expect("formed"), self.running_ids());
        let casualties = Casualties { lost: request.lost, ..Casualties::default() };
        assert!(base.members.keys().all(|id| up.contains(id) != casualties.lost.contains(id)));
        assert!(request.accept_loss || !casualties.loses_writes(&base));
        let next = casualties
            .recover(&base, next_era(base.epoch), &[base.epoch as u32])
            .map_err(Problem::from)?;
        let plan = RecoveryPlan::new(&base, &next, &casualties);
        self.volumes.get_mut(&node.volume).expect("it runs").document =
            Some(SealedDocument::new(next));
        self.gossip();
        Ok(json!(plan))
    }

    pub(super) fn put_document(
        &mut self,
        node: &RunningNode,
        put: DocumentPut,
    ) -> Result<Value, Box<Problem>> {
        let (parent, child) = put.parse()?;
        if self.document().map(SealedDocument::hash) != Some(parent) {
            return problem(code::STALE_PARENT, "the document has changed", None);
        }
        let child = SealedDocument::new(child);
        self.commit(node, child.clone());
        Ok(json!(DocumentResponse::new(&child, true)))
    }
}
