//! Replaces members whose Kubernetes node and volume are lost. After
//! `spec.repair.replaceAfterSeconds`, the PVC is deleted. The pod starts elsewhere on an empty
//! volume, and [`super::replace`] rebuilds the member.
//!
//! A PVC is deleted only while all other members are up and every partition has a majority of its
//! replicas. Otherwise an administrator must decide, since a volume may still be recoverable.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::blocker::Blocker;
use super::step::Step;
use super::view::ClusterView;
use crate::crd::{NodeStatus, Operation};
use crate::snapshot::{ObservedPod, Snapshot};

/// A member whose volume was lost with its Kubernetes node.
struct StrandedMember<'a> {
    row: &'a NodeStatus,
    pod: &'a ObservedPod,
    kube_node: &'a str,
}

/// Returns the stranded members in order of node ID.
fn stranded_members(snapshot: &Snapshot) -> Vec<StrandedMember<'_>> {
    let Ok(gone) = &snapshot.lost_kube_nodes else { return Vec::new() };
    let rows = snapshot.cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let found = rows.iter().filter(|row| !row.machine.is_empty()).filter_map(|row| {
        let (pod, kube_node) = (snapshot.pods.get(&row.pod)?, gone.get(&row.pod)?);
        Some(StrandedMember { row, pod, kube_node })
    });
    found.collect()
}

/// Returns since when a pod's Kubernetes node has been gone, or the old value if the lookup failed.
pub fn lost_since(snapshot: &Snapshot, pod: &str, old: Option<&NodeStatus>) -> Option<Time> {
    let known = old.and_then(|old| old.worker_gone_since.clone());
    match &snapshot.lost_kube_nodes {
        Err(_) => known,
        Ok(gone) if gone.contains_key(pod) => known.or(Some(Time(snapshot.now))),
        Ok(_) => None,
    }
}

/// Returns the time at which the member's PVC is deleted.
fn replace_at(snapshot: &Snapshot, row: &NodeStatus) -> Timestamp {
    let since = row.worker_gone_since.as_ref().map_or(snapshot.now, |since| since.0);
    since + SignedDuration::from_secs(snapshot.cluster.spec.repair.replace_after_seconds)
}

/// Returns why no PVC may be deleted now.
fn blocked_reason(snapshot: &Snapshot, view: &ClusterView) -> Option<String> {
    let stranded = stranded_members(snapshot);
    let is_stranded_id = |id: &str| stranded.iter().any(|other| other.row.node_id == id);
    if let Err(reason) = view.check_majority() {
        return Some(reason);
    }
    let mut others = view.members().filter(|row| !is_stranded_id(&row.id.to_string()));
    if let Some(other) = others.find(|row| !row.liveness.is_up()) {
        return Some(format!("node {} is also down", other.id));
    }
    let without_quorum = view.newest().map_or(0, |status| status.partitions.no_quorum);
    (without_quorum > 0)
        .then(|| format!("{without_quorum} partitions have lost the majority of their replicas"))
}

/// Deletes the PVC of one stranded member whose delay has elapsed. The StatefulSet recreates it.
pub fn step(
    snapshot: &Snapshot,
    view: &ClusterView,
    operation: Option<&Operation>,
) -> Option<Step> {
    let is_in_operation =
        |pod: &ObservedPod| operation.is_some_and(|operation| operation.pod == pod.name);
    let is_due = |member: &StrandedMember| {
        member.row.worker_gone_since.is_some()
            && replace_at(snapshot, member.row) <= snapshot.now
            && !is_in_operation(member.pod)
    };
    let due = stranded_members(snapshot).into_iter().find(is_due)?;
    let volume = snapshot.volumes.get(&due.pod.volume)?;
    let step = Step::DeleteVolume { name: volume.name.clone(), uid: volume.uid.clone() };
    blocked_reason(snapshot, view).is_none().then_some(step)
}

pub fn blockers(snapshot: &Snapshot, view: &ClusterView) -> Vec<Blocker> {
    let to_blocker = |member: &StrandedMember| Blocker::KubeNodeLost {
        pod: member.pod.name.clone(),
        worker: member.kube_node.to_owned(),
        then: describe_next_action(snapshot, view, member),
    };
    stranded_members(snapshot).iter().map(to_blocker).collect()
}

pub fn is_stranded(snapshot: &Snapshot, id: &str) -> bool {
    stranded_members(snapshot).iter().any(|member| member.row.node_id == id)
}

fn describe_next_action(
    snapshot: &Snapshot,
    view: &ClusterView,
    member: &StrandedMember,
) -> String {
    match blocked_reason(snapshot, view) {
        Some(reason) => format!(
            "delete PVC {} and the pod to proceed; automatic replacement is blocked because {reason}",
            member.pod.volume
        ),
        None => format!("the operator will delete it at {:.0}", replace_at(snapshot, member.row)),
    }
}
