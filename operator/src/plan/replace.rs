//! Replaces a lost member, whose pod restarted on an empty volume and so runs a node with a new ID.
//! The nodes rebuild the member's replicas on the new node from the remaining replicas.
//!
//! An unready pod, an unreachable Kubernetes node or a missing PVC does not prove that a volume is
//! lost. A member counts as lost only if its pod responds with a node ID that is not in the cluster
//! document, while the members report the old node as down. An administrator declares a volume lost
//! by deleting its PVC and pod.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kvasir_admin_api::{NodeStatus, OperationState, OperationStatus};
use kvasir_core::id::NodeId;

use super::blocker::Blocker;
use super::journal::Progress;
use super::membership::{node_operation, with_pod};
use super::view::ClusterView;
use super::{displacement, moves, untried};
use crate::crd::{Operation, OperationType};
use crate::render::names;
use crate::snapshot::{ObservedNode, ObservedPod, ObservedVolume, Snapshot};

/// A lost member, and the pod whose node replaces it: usually the one that it used to run in.
#[derive(Debug, Clone, Copy)]
pub struct LostMember<'a> {
    pub member: &'a NodeStatus,
    pub pod: &'a ObservedPod,
    /// The node that runs in the pod instead.
    pub successor: NodeId,
}

pub fn lost_members<'a>(snapshot: &'a Snapshot, view: &ClusterView<'a>) -> Vec<LostMember<'a>> {
    let mut non_members = non_members(view);
    let mut lost = being_replaced(view);
    let rows = snapshot.cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let mut unknown = Vec::new();
    let handled: BTreeSet<NodeId> =
        moves::running_moves(view).filter_map(|status| status.request.replaces).collect();
    let is_down = |row: &&NodeStatus| !row.liveness.is_up() && !handled.contains(&row.id);
    for member in view.members().filter(is_down) {
        let id = member.id.to_string();
        let row = rows.iter().find(|row| row.node_id == id && !row.pod.is_empty());
        match row.filter(|row| !has_other_volume(snapshot, view, &row.pod)) {
            Some(row) => {
                // After a failed replace, the successor is a member already.
                let mut own = view.own.iter().map(|(id, response)| (*id, response.pod));
                let joined =
                    own.find(|(id, pod)| pod.name == row.pod && *id != member.id && !pod.deleting);
                if let Some((successor, pod)) = non_members.remove(row.pod.as_str()).or(joined) {
                    lost.push(LostMember { member, pod, successor });
                }
            }
            None => unknown.push(member),
        }
    }
    if !unknown.is_empty() && all_volumes_accounted_for(snapshot, view) {
        for member in unknown {
            let name = non_members.iter().find(|(_, (_, pod))| pod.rack == member.rack);
            let Some(name) = name.map(|(name, _)| *name) else { continue };
            let Some((successor, pod)) = non_members.remove(name) else { continue };
            lost.push(LostMember { member, pod, successor });
        }
    }
    lost.sort_by_key(|lost| lost.member.id);
    pair_by_machine(snapshot, view, &mut lost);
    lost
}

/// Whether the pod runs a member that was last seen in another pod, as after snapshots were restored
/// under other ordinals. The pod then says nothing about the member that it used to run.
pub fn has_other_volume(snapshot: &Snapshot, view: &ClusterView, pod: &str) -> bool {
    let rows = snapshot.cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let mut members = view.own.iter().filter(|(id, _)| view.member(**id).is_some());
    members.any(|(id, response)| {
        response.pod.name == pod
            && rows.iter().any(|row| row.node_id == id.to_string() && row.pod != pod)
    })
}

/// Gives a lost member the successor that runs on its machine, if that has another pod of its rack.
/// Where new pods have swapped Kubernetes nodes, replacing either by its own would put two replicas
/// on one machine, which the nodes refuse. `status.nodeStatuses` remembers the new pairs.
fn pair_by_machine(snapshot: &Snapshot, view: &ClusterView, lost: &mut [LostMember]) {
    let journal = snapshot.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    // A request that was not refused may still arrive.
    let requested = journal.filter(|journal| journal.refusal.is_empty());
    let may_swap = |lost: &LostMember| {
        lost.pod.kube_node != lost.member.machine
            && view.member(lost.successor).is_none()
            && requested.is_none_or(|journal| journal.replaces != lost.member.id.to_string())
    };
    for at in 0..lost.len() {
        let own = lost[at];
        let found = lost.iter().position(|other| {
            (&other.pod.rack, &other.pod.kube_node) == (&own.pod.rack, &own.member.machine)
                && may_swap(other)
        });
        if let Some(other) = found.filter(|_| may_swap(&own)) {
            lost[at] = LostMember { member: own.member, ..lost[other] };
            lost[other] = LostMember { member: lost[other].member, ..own };
        }
    }
}

/// Returns the lost members whose replicas are already being rebuilt.
fn being_replaced<'a>(view: &ClusterView<'a>) -> Vec<LostMember<'a>> {
    let requests = moves::running_moves(view).map(|status| &status.request);
    let found = requests.filter_map(|request| {
        let (member, successor) = (view.member(request.replaces?)?, request.node?);
        Some(LostMember { member, pod: view.pod_of(successor)?, successor })
    });
    found.filter(|lost| !lost.member.liveness.is_up()).collect()
}

fn non_members<'a>(view: &ClusterView<'a>) -> BTreeMap<&'a str, (NodeId, &'a ObservedPod)> {
    let all = view.blank.iter().chain(&view.own);
    all.filter(|(id, response)| view.is_newcomer(**id) && !response.pod.deleting)
        .map(|(id, response)| (response.pod.name.as_str(), (*id, response.pod)))
        .collect()
}

/// Whether every pod responds, none belongs to another cluster, and no other volume may hold a
/// member. If the status records no pod for a down member, only this proves that its volume is lost.
fn all_volumes_accounted_for(snapshot: &Snapshot, view: &ClusterView) -> bool {
    let responds = |pod: &ObservedPod| matches!(pod.node, ObservedNode::Responded(_));
    snapshot.pods.values().all(responds)
        && view.foreign.is_empty()
        && unexplained_volume(snapshot, view).is_none()
}

/// Returns a PVC that no pod mounts, and that is not known to hold a former member.
fn unexplained_volume<'a>(
    snapshot: &'a Snapshot,
    view: &ClusterView,
) -> Option<&'a ObservedVolume> {
    snapshot.volumes.values().find(|volume| {
        let node = volume.annotation(names::NODE_ID);
        node.is_none_or(|id| view.member_by_id_str(id).is_some())
            && snapshot.pods.values().all(|pod| pod.volume != volume.name)
    })
}

/// Reports a PVC that keeps an empty node from replacing a member whose pod is not known.
pub fn unmounted_volume_blocker(snapshot: &Snapshot, view: &ClusterView) -> Option<Blocker> {
    let mut down = view.members().filter(|row| !row.liveness.is_up());
    let member = down.find(|row| snapshot.last_pod_of(&row.id.to_string()).is_none())?;
    let (_, pod) = non_members(view).into_values().find(|(_, pod)| pod.rack == member.rack)?;
    let claim = unexplained_volume(snapshot, view)?.name.clone();
    Some(Blocker::UnmountedVolume { node: member.id.to_string(), pod: pod.name.clone(), claim })
}

/// Returns a replace operation for the first lost member whose successor has been discovered.
pub fn due(snapshot: &Snapshot, view: &ClusterView) -> Option<Operation> {
    let is_discovered =
        |id: NodeId| view.newest().is_some_and(|s| s.nodes.iter().any(|row| row.id == id));
    let lost = lost_members(snapshot, view).into_iter().find(|lost| {
        is_discovered(lost.successor)
            && !awaits_relocation(view, lost)
            && displacement::displaced_by(snapshot, view, lost.pod).is_none()
            && untried::restore_advice(snapshot, view).is_none()
    })?;
    let replaces = lost.member.id.to_string();
    let base = node_operation(snapshot, view, OperationType::Replace, lost.successor);
    moves::adopt_or_start(view, with_pod(snapshot, lost.pod, Operation { replaces, ..base })).ok()
}

/// The nodes count machines by the ring. So a member is relocated first, if the ring has it on a
/// machine that it has left, and on which another member or the successor runs.
fn awaits_relocation(view: &ClusterView, lost: &LostMember) -> bool {
    let running = view.members().filter_map(|row| Some((row, view.pod_of(row.id)?)));
    let running = Vec::from_iter(running.filter(|(_, pod)| !pod.deleting));
    let pods = running.iter().map(|(_, pod)| *pod).chain([lost.pod]);
    let in_use = BTreeSet::from_iter(pods.map(|pod| &pod.kube_node));
    running.iter().any(|(row, pod)| pod.kube_node != row.machine && in_use.contains(&row.machine))
}

/// Whether `replacement` may immediately preempt `operation`. An operation that is moving data must
/// be cancelled first, because its transfers from or to the lost member cannot complete.
pub fn may_interrupt(view: &ClusterView, operation: &Operation, replacement: &Operation) -> bool {
    let running = moves::reported_status(view, operation).is_some_and(moves::is_running);
    match operation.kind {
        OperationType::Repair | OperationType::Restart => true,
        OperationType::Rebalance if moves::changes_factors(operation) => true,
        OperationType::Join | OperationType::Rebalance | OperationType::Relocate => !running,
        OperationType::Leave => !running && !super::is_shrinking(operation),
        OperationType::Replace
            if !operation.refusal.is_empty()
                && moves::reported_status(view, operation).is_none() =>
        {
            (&replacement.replaces, &replacement.node_id)
                != (&operation.replaces, &operation.node_id)
        }
        // Interrupt a running replace only if its own new node is gone too.
        OperationType::Replace => {
            replacement.replaces != operation.replaces && !view.has_running_node(&operation.node_id)
        }
        OperationType::Form => false,
    }
}

pub fn advance(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> Progress {
    match moves::reported_status(view, operation) {
        Some(status) if moves::is_running(status) => moves::advance(view, operation, status, false),
        // It would fail again at once, so it is retried like one that the nodes refused.
        Some(OperationStatus { state: OperationState::Failed, message, .. })
            if operation.refusal.is_empty() && view.has_running_node(&operation.node_id) =>
        {
            let refusal = message.as_deref().unwrap_or("it failed").chars().take(1_000).collect();
            let (started_at, base_epoch) = (Time(snapshot.now), view.epoch());
            Progress::Record(Operation { refusal, started_at, base_epoch, ..operation.clone() })
        }
        Some(status) => moves::finish(view, operation, status),
        None if view.check_majority().is_err() => Progress::Wait,
        None if view.member_by_id_str(&operation.replaces).is_none() => Progress::Finished,
        // The successor is gone too. Drop the operation, so that a new one can be planned.
        None if !view.has_running_node(&operation.node_id) => Progress::Finished,
        None => moves::post(view, operation),
    }
}
