//! Computes `status.nodeStatuses`.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;
use kvasir_admin_api::{Liveness, NodeStatus as ReportedNode};

use super::view::ClusterView;
use super::{access, hibernate, lost_kube_nodes, repair, replace};
use crate::crd::{NodeState, NodeStatus, Operation};
use crate::snapshot::{ObservedPod, Snapshot};

/// Returns one row for each member and each running node, in order of node ID. A member that does
/// not respond keeps the pod that it last ran in, until it is lost and has a successor.
pub fn node_rows(
    snapshot: &Snapshot,
    view: &ClusterView,
    next: Option<&Operation>,
) -> Vec<NodeStatus> {
    let before = snapshot.cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let mut rows: BTreeMap<String, NodeStatus> = BTreeMap::new();
    if view.cluster().is_none() {
        // No node reports the members, so keep the previous rows.
        rows.extend(before.iter().map(|row| (row.node_id.clone(), row.clone())));
    }
    if hibernate::should_hibernate(snapshot) && !before.is_empty() {
        return before.to_vec();
    }
    let lost = replace::lost_members(snapshot, view);
    for row in view.members() {
        let id = row.id.to_string();
        let old = before.iter().find(|old| old.node_id == id);
        let mut new_row = member_row(snapshot, view, row, old);
        if let Some(lost) = lost.iter().find(|lost| lost.member.id == row.id)
            && !new_row.pod.is_empty()
        {
            new_row.pod.clone_from(&lost.pod.name);
        }
        let away_since = away_since(snapshot, &new_row, old)
            .filter(|_| !repair::just_repaired(snapshot, view, next, &id));
        let kube_node_gone_since = lost_kube_nodes::lost_since(snapshot, &new_row.pod, old);
        rows.insert(
            id,
            NodeStatus { away_since, worker_gone_since: kube_node_gone_since, ..new_row },
        );
    }
    for (id, response) in view.blank.iter().chain(&view.own) {
        if view.member(*id).is_none() {
            rows.insert(
                id.to_string(),
                pod_row(snapshot, response.pod, id.to_string(), response.status),
            );
        }
    }
    rows.into_values().collect()
}

/// Returns since when a member has been down. After a long outage, the time is kept once the member
/// returns, to mark it as needing a repair.
fn away_since(snapshot: &Snapshot, current: &NodeStatus, old: Option<&NodeStatus>) -> Option<Time> {
    let known = old.and_then(|old| old.away_since.clone());
    if current.state == NodeState::Down {
        return known.or(Some(Time(snapshot.now)));
    }
    let just_returned = old.is_some_and(|old| old.state == NodeState::Down);
    let threshold = SignedDuration::from_secs(snapshot.cluster.spec.repair.after_away_seconds);
    known.filter(|since| !just_returned || snapshot.now.duration_since(since.0) >= threshold)
}

fn member_row(
    snapshot: &Snapshot,
    view: &ClusterView,
    row: &ReportedNode,
    old: Option<&NodeStatus>,
) -> NodeStatus {
    let id = row.id.to_string();
    let mut new_row = match view.own.get(&row.id) {
        Some(response) => pod_row(snapshot, response.pod, id, response.status),
        None => NodeStatus {
            node_id: id,
            pod: old
                .map(|old| old.pod.clone())
                .filter(|pod| !replace::has_other_volume(snapshot, view, pod))
                .unwrap_or_default(),
            pod_uid: String::new(),
            volume_uid: String::new(),
            rack: row.rack.clone(),
            worker: String::new(),
            machine: String::new(),
            state: NodeState::Down,
            away_since: None,
            worker_gone_since: None,
            partitions: 0,
            version: row.version.clone(),
            access_file: old.map(|old| old.access_file.clone()).unwrap_or_default(),
        },
    };
    // A node may outlive its PVC for a moment. The UID later tells its volume from a new one.
    if let Some(old) = old.filter(|_| new_row.volume_uid.is_empty()) {
        new_row.volume_uid.clone_from(&old.volume_uid);
    }
    new_row.machine = row.machine.clone();
    new_row.partitions = i32::try_from(row.partitions).unwrap_or(i32::MAX);
    new_row.state = match row.liveness {
        Liveness::Alive => NodeState::Up,
        Liveness::Suspect => NodeState::Suspect,
        Liveness::Down | Liveness::Unheard => NodeState::Down,
    };
    new_row
}

fn pod_row(
    snapshot: &Snapshot,
    pod: &ObservedPod,
    node_id: String,
    status: &kvasir_admin_api::Status,
) -> NodeStatus {
    let volume = snapshot.volumes.get(&pod.volume);
    NodeStatus {
        node_id,
        pod: pod.name.clone(),
        pod_uid: pod.uid.clone(),
        volume_uid: volume.map(|volume| volume.uid.clone()).unwrap_or_default(),
        rack: pod.rack.clone(),
        worker: pod.kube_node.clone(),
        machine: String::new(),
        state: NodeState::Outside,
        away_since: None,
        worker_gone_since: None,
        partitions: 0,
        version: status.server_version.clone(),
        access_file: access::loaded_by(pod).unwrap_or_default().to_owned(),
    }
}
