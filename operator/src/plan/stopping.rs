//! The one answer to "may a node stop now?", which governs rollouts, the disruption budget and the
//! conditions. It applies the rules of `kvasir status --wait` to every member, and adds what only
//! Kubernetes knows: whether a stopped pod would get its Kubernetes node back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvasir_admin_api::{NodeStatus, PartitionHealth, StopObstacle};
use kvasir_core::id::NodeId;

use super::blocker::Blocker;
use super::view::ClusterView;
use super::{displacement, doomed, quota, volumes};
use crate::crd::{Operation, OperationStep, OperationType};
use crate::planted::{Bug, is_planted};
use crate::render::{Budget, check};
use crate::snapshot::{ObservedPod, Snapshot};

/// Why no node may stop now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// The reason of the `DisruptionAllowed` condition.
    pub reason: &'static str,
    pub message: String,
}

const MEMBER_DOWN: &str = "MemberDown";
const DISK_FULL: &str = "DiskFull";
const AT_RISK: &str = "ReplicasAtRisk";
const MOVING: &str = "Moving";
const CATCHING_UP: &str = "CatchingUp";
const SPREADING: &str = "Spreading";

/// A write that an owner has not answered for this long counts as missed.
const WRITE_IN_FLIGHT_MAX: Duration = Duration::from_secs(2);

fn because(reason: &'static str, message: String) -> Obstacle {
    Obstacle { reason, message }
}

/// Returns why no node may stop. The node in `target` need not be ready itself.
pub fn obstacle(
    snapshot: &Snapshot,
    view: &ClusterView,
    target: Option<&ObservedPod>,
) -> Option<Obstacle> {
    obstacle_among_members(snapshot, view, target).or_else(|| {
        let claim = &doomed::members(snapshot, view).next()?.volume;
        Some(because("VolumeDeleting", format!("PVC {claim} is being deleted")))
    })
}

/// Like [`obstacle`], but takes volumes that are being deleted for sound ones.
pub fn obstacle_among_members(
    snapshot: &Snapshot,
    view: &ClusterView,
    target: Option<&ObservedPod>,
) -> Option<Obstacle> {
    if view.cluster().is_none() {
        return Some(because(MEMBER_DOWN, "no node of the cluster responds".to_owned()));
    }
    if let Some(message) = view.members().find_map(|row| absence(snapshot, view, row)) {
        return Some(because(MEMBER_DOWN, message));
    }
    let members = || view.own.iter().filter(|(id, _)| view.member(**id).is_some());
    let repairs = BTreeMap::from_iter(members().filter_map(|(id, response)| {
        Some((*id, response.pod.node_response()?.repair.as_deref()?))
    }));
    let reported = members().filter_map(|(_, response)| response.status.stop_obstacle());
    let reported = reported.chain(StopObstacle::from_repairs(&repairs, WRITE_IN_FLIGHT_MAX));
    let reported = reported.chain((!view.is_settled()).then_some(StopObstacle::Spreading));
    if let Some(obstacle) = reported.min().map(|reported| explain(snapshot, view, &reported))
        && !(obstacle.reason == DISK_FULL && is_planted(Bug::IgnoreFullDisks))
    {
        return Some(obstacle);
    }
    let is_target = |pod: &ObservedPod| target.is_some_and(|target| target.uid == pod.uid);
    let unknown = members().find_map(|(_, response)| match response.pod {
        pod if !pod.node_ready && !is_target(pod) => Some((pod, "is not ready")),
        pod if pod.node_response()?.repair.is_none() => Some((pod, "did not report its repairs")),
        _ => None,
    });
    let unknown = unknown.map(|(pod, what)| because(CATCHING_UP, format!("{} {what}", pod.name)));
    let pending = || pending_pod(snapshot).filter(|_| !is_planted(Bug::AllowDisplacement));
    let missing = || {
        let pod = quota::missing_pod(snapshot)?;
        let message = format!("pod {pod} is missing, and could take the quota of one that stops");
        Some(because("PodMissing", message))
    };
    unknown.or_else(pending).or_else(|| miscount(snapshot, view)).or_else(missing)
}

/// Describes a member that does not respond, or is about to stop.
fn absence(snapshot: &Snapshot, view: &ClusterView, member: &NodeStatus) -> Option<String> {
    let id = member.id.to_string();
    match view.pod_of(member.id) {
        Some(pod) => pod.deleting.then(|| format!("pod {} is terminating", pod.name)),
        None => Some(match snapshot.last_pod_of(&id) {
            Some(pod) => format!("node {id} of pod {pod} is not up"),
            None => format!("node {id} is not up"),
        }),
    }
}

/// Describes a member's full disk.
pub fn full_disk(snapshot: &Snapshot, view: &ClusterView) -> Option<String> {
    let pod = view.members().filter(|row| row.disk_full).find_map(|row| view.pod_of(row.id))?;
    let mut failures = snapshot.failures.iter();
    let remedy = match failures.any(|failure| failure.reason == "VolumeNotGrown") {
        true => "the volumes cannot be expanded, so raise spec.nodes, or delete data",
        false => "raise spec.storage.size or spec.nodes, or delete data",
    };
    Some(format!(
        "the disk of {} is full, so new writes have one replica fewer: {remedy}",
        pod.name
    ))
}

fn explain(snapshot: &Snapshot, view: &ClusterView, reported: &StopObstacle) -> Obstacle {
    let reason = match (reported, full_disk(snapshot, view)) {
        (StopObstacle::NotUp(_), _) => MEMBER_DOWN,
        (StopObstacle::Unsafe { .. }, Some(message)) => return because(DISK_FULL, message),
        (StopObstacle::Unsafe { .. } | StopObstacle::HandoffFailed { .. }, _)
        | (StopObstacle::Unrepairable { .. }, _) => AT_RISK,
        (StopObstacle::Moving(_), _) => MOVING,
        (StopObstacle::Spreading, _) => SPREADING,
        _ => CATCHING_UP,
    };
    because(reason, reported.to_string())
}

/// A pending pod would take the Kubernetes node of an evicted one, whose volume may be bound to it.
fn pending_pod(snapshot: &Snapshot) -> Option<Obstacle> {
    let pod = unscheduled(snapshot).next().filter(|_| !is_starting_to_share(snapshot))?;
    let message = format!(
        "pod {} is pending, and would take the Kubernetes node of one that stops",
        pod.name
    );
    Some(because("PodPending", message))
}

/// Returns why Kubernetes may count more ready pods than it expects, and so allow extra evictions.
fn miscount(snapshot: &Snapshot, view: &ClusterView) -> Option<Obstacle> {
    let mut ready = snapshot.pods.values().filter(|pod| pod.ready_for.is_some() && !pod.deleting);
    let left = ready.find(|pod| displacement::holds_no_member(snapshot, view, pod));
    let left = left.map(|pod| format!("pod {} is no member, but still counts as ready", pod.name));
    missing_stateful_set(snapshot).or(left.map(|message| because(MOVING, message)))
}

/// Nothing recreates the pods of a StatefulSet that is gone, or about to be replaced.
fn missing_stateful_set(snapshot: &Snapshot) -> Option<Obstacle> {
    let racks = BTreeSet::from_iter(snapshot.pods.values().map(|pod| &pod.rack));
    let rack = racks.into_iter().find(|rack| {
        let is_due = matches!(volumes::renew_claim_template(snapshot, rack), Some((_, false)));
        let is_gone = snapshot.stateful_sets.get(*rack).is_none_or(|set| set.deleting);
        let spec = &snapshot.cluster.spec;
        is_gone || (is_due && !spec.paused && check::check(spec).is_empty())
    })?;
    Some(because("Recreating", format!("the StatefulSet of rack {rack} is to be recreated")))
}

fn unscheduled(snapshot: &Snapshot) -> impl Iterator<Item = &ObservedPod> {
    snapshot.pods.values().filter(|pod| pod.kube_node.is_empty() && !pod.deleting)
}

/// Whether pending pods are kept out only by older pods, which must restart to make room.
fn is_starting_to_share(snapshot: &Snapshot) -> bool {
    snapshot.cluster.spec.topology.allow_multiple_nodes_per_worker
        && snapshot.pods.values().any(|pod| pod.exclusive && !pod.kube_node.is_empty())
}

/// Returns the obstacle that an operation is, from before it is posted until it has ended. The
/// budget thus closes before a new member, which holds nothing yet, makes its pod ready.
pub fn operation_obstacle(operation: Option<&Operation>) -> Option<Obstacle> {
    use OperationStep::{Cancelling, Posted, Requested};
    use OperationType::{Join, Leave, Rebalance, Replace};
    let operation = operation.filter(|operation| {
        matches!(operation.kind, Join | Leave | Replace | Rebalance)
            && matches!(operation.step, Requested | Posted | Cancelling)
            && operation.refusal.is_empty()
    })?;
    Some(because(MOVING, format!("operation {} is changing the ring", operation.id)))
}

/// Describes the absence of an obstacle. Levels that need every replica are none, because waiting
/// would never end.
pub fn describe_allowed(view: &ClusterView) -> &'static str {
    let needs_all = view.cluster().is_some_and(|cluster| {
        let slots = cluster.replication.iter().flat_map(|(name, n)| (0..*n).map(move |_| name));
        let owners = Vec::from_iter((1..=u8::MAX).map(|n| NodeId::from_bytes([n; 16])).zip(slots));
        let levels = (cluster.defaults.r, cluster.defaults.w);
        owners.iter().any(|(down, local)| {
            let partition = [(&owners[..], false)];
            PartitionHealth::count(partition, |id| id != *down, levels, local).unavailable > 0
        })
    });
    match needs_all {
        true => "one node may be stopped, but requests at the default levels can fail meanwhile",
        false => "one node may be stopped",
    }
}

impl Obstacle {
    /// Whether every repair and every change of a bucket causes this obstacle for a moment.
    pub fn is_routine(&self) -> bool {
        self.reason == SPREADING
    }

    /// Returns the fault to report in `Degraded`, unless the obstacle passes by itself. Members
    /// that are down have their own blocker.
    pub fn fault(&self) -> Option<Blocker> {
        match self.reason {
            DISK_FULL => Some(Blocker::DiskFull(self.message.clone())),
            AT_RISK => Some(Blocker::ReplicasAtRisk(self.message.clone())),
            _ => None,
        }
    }
}

/// Returns the evictions to allow. Kubernetes itself subtracts the pods that are not ready, but a
/// node is ready long before another may stop.
pub fn budget(
    snapshot: &Snapshot,
    view: &ClusterView,
    obstacle: Option<&Obstacle>,
    operation: Option<&Operation>,
) -> Budget {
    let limit = snapshot.cluster.spec.disruption_budget.max_unavailable.unsigned_abs() as usize;
    if doomed::members(snapshot, view).next().is_some() {
        return Budget { protects_unready: true, guards_volumes: true, ..Budget::default() };
    }
    if obstacle.is_none_or(|it| it.reason == MEMBER_DOWN && is_planted(Bug::BudgetTrustsReadiness))
    {
        // Pending pods serve nothing, but Kubernetes counts them as unavailable.
        let max_unavailable = limit + obstacle.map_or(unscheduled(snapshot).count(), |_| 0);
        return Budget { max_unavailable, ..Budget::default() };
    }
    let mut unready = snapshot.pods.values().filter(|pod| pod.ready_for.is_none());
    let is_counted = limit > 1 && unready.clone().next().is_some();
    // A replacement counts for the majority from the request on, which is before its pod is ready.
    let replacing =
        operation.filter(|it| it.kind == OperationType::Replace && it.refusal.is_empty());
    let holds_quorum = |pod: &ObservedPod| {
        let Some(id) = view.node_id_of(pod) else { return false };
        replacing.is_some_and(|replace| replace.node_id == id.to_string())
            || (pod.node_ready && view.member(id).is_some_and(|row| row.liveness.is_up()))
    };
    Budget {
        max_unavailable: limit.saturating_sub(usize::from(!is_counted)),
        protects_unready: unready.any(holds_quorum),
        is_miscounted: miscount(snapshot, view).is_some(),
        guards_volumes: false,
    }
}
