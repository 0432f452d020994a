//! Gives a member its Kubernetes node back.
//!
//! If there are more pods than Kubernetes nodes, a pending pod takes the place of a member's pod
//! that is deleted, and anti-affinity then keeps the member from its volume. Such a pod never
//! joins. It is scaled away, and no pod is added until every member's pod is scheduled.

use super::blocker::Blocker;
use super::bootstrap::pod_target;
use super::step::{PodTarget, Step};
use super::view::ClusterView;
use crate::crd::NodeStatus;
use crate::planted::{Bug, is_planted};
use crate::render::{self, names};
use crate::snapshot::{ObservedPod, Snapshot};

/// Returns the members whose pods are pending, or are about to be recreated.
pub fn unplaced_members<'a>(
    snapshot: &'a Snapshot,
    view: &'a ClusterView,
) -> impl Iterator<Item = &'a NodeStatus> {
    let is_member = |row: &&NodeStatus| {
        view.cluster().is_none() || view.member_by_id_str(&row.node_id).is_some()
    };
    let is_unplaced = |row: &&NodeStatus| match snapshot.pods.get(&row.pod) {
        Some(pod) => pod.kube_node.is_empty(),
        None => {
            let set = snapshot.stateful_sets.get(&row.rack);
            set.zip(super::racks::ordinal(&row.pod)).is_some_and(|(set, at)| at < set.replicas)
        }
    };
    snapshot
        .member_rows()
        .filter(is_unplaced)
        .filter(is_member)
        .filter(|_| !is_planted(Bug::AllowDisplacement))
}

/// Whether the pod is certain not to hold a member: its node says so, or every member is known to
/// be on another volume.
pub fn holds_no_member(snapshot: &Snapshot, view: &ClusterView, pod: &ObservedPod) -> bool {
    let volume = snapshot.volumes.get(&pod.volume).map_or("", |volume| &volume.uid);
    let is_elsewhere = |id: &str| {
        let row = snapshot.member_rows().find(|row| row.node_id == id && !row.pod.is_empty());
        let is_other = |row: &NodeStatus| !row.volume_uid.is_empty() && row.volume_uid != volume;
        view.has_running_node(id) || row.is_some_and(|row| row.pod != pod.name || is_other(row))
    };
    match (view.cluster(), view.node_id_of(pod)) {
        (Some(_), Some(id)) => view.member(id).is_none(),
        (Some(_), None) => view.members().all(|row| is_elsewhere(&row.id.to_string())),
        (None, _) => snapshot.member_rows().all(|row| is_elsewhere(&row.node_id)),
    }
}

/// Returns the member whose Kubernetes node this pod has taken.
pub fn displaced_by<'a>(
    snapshot: &'a Snapshot,
    view: &'a ClusterView,
    pod: &ObservedPod,
) -> Option<&'a NodeStatus> {
    let has_volume = |row: &NodeStatus| {
        snapshot.volumes.values().any(|volume| volume.uid == row.volume_uid && !volume.deleting)
    };
    let mut unplaced = unplaced_members(snapshot, view);
    // The successors of lost members may swap their Kubernetes nodes.
    let is_successor = || snapshot.member_rows().any(|row| row.pod == pod.name);
    let row = unplaced
        .find(|row| row.machine == pod.kube_node && (has_volume(row) || !is_successor()))?;
    holds_no_member(snapshot, view, pod).then_some(row)
}

/// Returns the step that removes a displacing pod, or a spare one above it, and what to report.
pub fn plan(snapshot: &Snapshot, view: &ClusterView) -> Option<(Option<Step>, Blocker)> {
    let pods = snapshot.pods.values().filter(|pod| !pod.deleting);
    let mut found = pods.filter_map(|pod| Some((pod, displaced_by(snapshot, view, pod)?)));
    let is_refused = |row: &NodeStatus| {
        snapshot.pods.get(&row.pod).is_some_and(|pod| !pod.scheduler_message.is_empty())
    };
    let (pod, member) = found.find(|(_, member)| is_refused(member))?;
    let step = shrink(snapshot, view, &pod.rack, pod.ordinal);
    let remedy = match step {
        Some(_) => "the operator removes it".to_owned(),
        None => format!(
            "it holds no data, so add a Kubernetes node and run {}",
            names::delete_volume_command(&snapshot.cluster, &pod.name)
        ),
    };
    let (pod, member, worker) = (pod.name.clone(), member.pod.clone(), pod.kube_node.clone());
    Some((step, Blocker::Displaced { pod, member, worker, remedy }))
}

/// Returns the step that removes a spare pod, if a pending one of its rack must join before it.
/// That happens when `spec.nodes` is lowered during a move between racks, which needs only one extra
/// pod.
pub fn make_room(snapshot: &Snapshot, view: &ClusterView) -> Option<Step> {
    let pods = || snapshot.pods.values().filter(|pod| !pod.deleting);
    let has_surplus = pods().count() > snapshot.cluster.spec.nodes.unsigned_abs() as usize + 1;
    let is_in_the_way = |pod: &&ObservedPod| {
        let mut lower =
            pods().filter(|lower| lower.rack == pod.rack && lower.ordinal < pod.ordinal);
        !pod.kube_node.is_empty()
            && lower.any(|lower| lower.kube_node.is_empty() && !lower.scheduler_message.is_empty())
    };
    pods()
        .filter(|_| has_surplus)
        .filter(is_in_the_way)
        .find_map(|pod| shrink(snapshot, view, &pod.rack, pod.ordinal))
}

/// Whether no member is in the pod, or needs it.
pub fn is_spare(snapshot: &Snapshot, view: &ClusterView, pod: &ObservedPod) -> bool {
    holds_no_member(snapshot, view, pod) && snapshot.member_rows().all(|row| row.pod != pod.name)
}

/// Removes the last pod of the rack, if neither it nor any down to `ordinal` is needed by a member.
pub fn shrink(snapshot: &Snapshot, view: &ClusterView, rack: &str, ordinal: i32) -> Option<Step> {
    let set = snapshot.stateful_sets.get(rack).filter(|set| set.replicas > ordinal)?;
    let name = |at: i32| names::pod(&snapshot.cluster, rack, at);
    let is_unneeded = |name: String| match snapshot.pods.get(&name) {
        Some(pod) => is_spare(snapshot, view, pod),
        None => {
            let is_elsewhere =
                |id: String| snapshot.last_pod_of(&id).is_some_and(|pod| pod != name);
            view.cluster().is_some() && view.members().all(|row| is_elsewhere(row.id.to_string()))
        }
    };
    let live = snapshot.live_stateful_set(rack);
    let live = live.filter(|_| (ordinal..set.replicas).map(name).all(is_unneeded))?;
    let (last, pod) = (set.replicas - 1, name(set.replicas - 1));
    Some(Step::Shrink {
        object: Box::new(render::unchanged_but_for(live, last, render::live_template(live))),
        uid: set.uid.clone(),
        resource_version: set.resource_version.clone(),
        pod: snapshot.pods.get(&pod).map_or_else(|| PodTarget::absent(&pod, ""), pod_target),
    })
}
