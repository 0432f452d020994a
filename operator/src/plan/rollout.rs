//! Rolling updates. Pods are replaced one at a time, and only while all replicas of every partition
//! are up, so that a bad template or a failure affects only one pod.
//!
//! A pod whose container is not running is replaced regardless of the ring's health, so that a
//! corrected spec takes effect without manual deletion. The same applies to a running pod that is
//! not ready and that its peers report as down, because the ring stays unhealthy until it is
//! replaced.

use std::time::Duration;

use kvasir_admin_api::Liveness;

use super::blocker::Blocker;
use super::bootstrap::pod_target;
use super::desired::{has_current_template, is_up_to_date};
use super::journal::Progress;
use super::step::Step;
use super::view::ClusterView;
use crate::crd::{Operation, OperationType, UpdateType};
use crate::render::racks;
use crate::snapshot::{ObservedPod, Snapshot};

/// Whether the pod's container is not running, so that deleting the pod is harmless.
fn is_broken(pod: &ObservedPod) -> bool {
    pod.ready_for.is_none() && (!pod.running || pod.failure_reason.is_some())
}

/// Returns the pods that have an older spec, and would be recreated with the current one.
fn outdated_pods(snapshot: &Snapshot) -> impl Iterator<Item = &ObservedPod> {
    let is_manual = snapshot.cluster.spec.update_strategy.kind == UpdateType::OnDelete;
    let is_outdated = move |pod: &&ObservedPod| {
        !is_manual
            && !is_up_to_date(snapshot, pod)
            && has_current_template(snapshot, pod)
            && !pod.deleting
    };
    snapshot.pods.values().filter(is_outdated)
}

/// Returns an outdated pod that is not running. Returns none if up-to-date pods fail too, because
/// the new template may be at fault, while the old pod may recover on its own.
pub fn broken_outdated_pod(snapshot: &Snapshot) -> Option<&ObservedPod> {
    outdated_pods(snapshot).find(|pod| is_broken(pod)).filter(|_| !is_new_template_broken(snapshot))
}

/// Whether a scheduled pod of the current spec is not running.
fn is_new_template_broken(snapshot: &Snapshot) -> bool {
    // Ignore racks that were removed from the spec, whose pods always count as up to date.
    let racks = racks::from_spec(&snapshot.cluster.spec);
    let mut scheduled =
        snapshot.pods.values().filter(|pod| !pod.deleting && !pod.kube_node.is_empty());
    scheduled.any(|pod| {
        is_broken(pod)
            && is_up_to_date(snapshot, pod)
            && racks.iter().any(|rack| rack.name == pod.rack)
    })
}

/// Whether the pod is not ready, and all other responding nodes report its member as down. A pod
/// that has merely lost its network does not count, since a restart would not bring it back.
fn is_isolated(view: &ClusterView, pod: &ObservedPod) -> bool {
    let Some(id) = view.node_id_of(pod) else { return false };
    let others = view.own.iter().filter(|(other, _)| **other != id);
    let rows = others.flat_map(|(_, response)| &response.status.nodes).filter(|row| row.id == id);
    let mut reports = rows.filter(|row| row.member.is_some()).peekable();
    pod.ready_for.is_none()
        && !pod.is_cut_off()
        && reports.peek().is_some()
        && reports.all(|row| row.liveness == Liveness::Down)
}

/// Returns the next pod restart, or the reason why it is blocked.
pub fn due(snapshot: &Snapshot, view: &ClusterView) -> Result<Option<Operation>, Blocker> {
    if let Some(pod) = broken_outdated_pod(snapshot) {
        return Ok(Some(new_restart(snapshot, view, pod)));
    }
    let template_broken = is_new_template_broken(snapshot);
    if let Some(pod) =
        outdated_pods(snapshot).find(|pod| !template_broken && is_isolated(view, pod))
    {
        return Ok(Some(new_restart(snapshot, view, pod)));
    }
    let order = |pod: &&ObservedPod| (pod.ready_for.is_some(), pod.rack.clone(), -pod.ordinal);
    let Some(next) = outdated_pods(snapshot).min_by_key(order) else { return Ok(None) };
    check_can_stop(snapshot, view, next).map_err(Blocker::RingNotHealthy)?;
    Ok(Some(new_restart(snapshot, view, next)))
}

fn new_restart(snapshot: &Snapshot, view: &ClusterView, pod: &ObservedPod) -> Operation {
    let volume = snapshot.volumes.get(&pod.volume);
    let id: String = pod.uid.chars().filter(char::is_ascii_alphanumeric).take(40).collect();
    Operation {
        id: format!("restart-{}", id.to_ascii_lowercase()),
        node_id: view.node_id_of(pod).map(|id| id.to_string()).unwrap_or_default(),
        pod: pod.name.clone(),
        pod_uid: pod.uid.clone(),
        volume: pod.volume.clone(),
        volume_uid: volume.map(|volume| volume.uid.clone()).unwrap_or_default(),
        base_epoch: view.epoch(),
        ..super::journal::new_operation(snapshot, OperationType::Restart)
    }
}

/// Whether replacing the pod lets other pods share its Kubernetes node. This holds if it was
/// created with required anti-affinity, and the spec has since allowed sharing.
fn frees_kube_node(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    snapshot.cluster.spec.topology.allow_multiple_nodes_per_worker && pod.exclusive
}

/// Checks that `pod` may stop now: the ring is healthy, and every other pod has been ready long
/// enough. No pod may be unscheduled, because it would take the Kubernetes node that this pod needs
/// to return to. Before the cluster is formed, stopping a pod loses nothing.
fn check_can_stop(
    snapshot: &Snapshot,
    view: &ClusterView,
    pod: &ObservedPod,
) -> Result<(), String> {
    if view.cluster_id.is_none() {
        let blank = view.node_id_of(pod).is_some_and(|id| view.blank.contains_key(&id));
        return blank
            .then_some(())
            .ok_or_else(|| format!("the node in {} is not responding", pod.name));
    }
    if super::access::blocker(snapshot).is_some() {
        return Err("the access file cannot be used: see the Degraded condition".to_owned());
    }
    let has_unscheduled = snapshot.pods.values().any(|other| other.kube_node.is_empty());
    view.check_healthy().map_err(|reason| match has_unscheduled && frees_kube_node(snapshot, pod) {
        true => format!(
            "{reason}. If its pod needs the Kubernetes node of an older pod that does not share it, \
             delete that older pod, which briefly stops a second node"
        ),
        false => reason,
    })?;
    if view.newest().is_some_and(|status| status.partitions.moving > 0) {
        return Err("data is moving between nodes".to_owned());
    }
    if let Some(other) = snapshot.pods.values().find(|other| other.deleting) {
        return Err(format!("pod {} is terminating", other.name));
    }
    let wanted = usize::try_from(snapshot.cluster.spec.nodes).unwrap_or(0);
    let scheduled = snapshot.pods.values().filter(|pod| !pod.kube_node.is_empty()).count();
    if scheduled < wanted && !frees_kube_node(snapshot, pod) {
        return Err(format!(
            "only {scheduled} of {wanted} pods are scheduled, and a pending pod would take the \
             Kubernetes node of {}",
            pod.name
        ));
    }
    let min_ready = Duration::from_secs(
        u64::try_from(snapshot.cluster.spec.update_strategy.min_ready_seconds).unwrap_or(0),
    );
    let unready = snapshot.pods.values().find(|other| {
        let ready_long_enough = other.ready_for.is_some_and(|since| since >= min_ready);
        other.uid != pod.uid
            && !ready_long_enough
            && (view.has_member(other) || other.ready_for.is_some())
    });
    if let Some(other) = unready {
        return Err(format!(
            "pod {} has not been ready for {} s yet",
            other.name,
            min_ready.as_secs()
        ));
    }
    match view.members().find(|row| view.pod_of(row.id).is_none()) {
        Some(row) => Err(format!("no pod responds as node {}", row.id)),
        None => Ok(()),
    }
}

pub fn advance(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> Progress {
    let Some(pod) = snapshot.pods.get(&operation.pod) else {
        return advance_without_pod(snapshot, operation);
    };
    if pod.deleting {
        return Progress::Wait;
    }
    if pod.uid == operation.pod_uid {
        return if is_up_to_date(snapshot, pod) || !has_current_template(snapshot, pod) {
            Progress::Finished
        } else if is_broken(pod) {
            Progress::Step(Step::DeletePod(pod_target(pod)))
        } else if is_isolated(view, pod) || check_can_stop(snapshot, view, pod).is_ok() {
            Progress::Step(Step::Evict(pod_target(pod)))
        } else {
            Progress::Finished
        };
    }
    if !is_up_to_date(snapshot, pod) {
        let retry = is_broken(pod) && has_current_template(snapshot, pod);
        return if retry {
            Progress::Advance(new_restart(snapshot, view, pod))
        } else {
            Progress::Finished
        };
    }
    // If the new pod is unscheduled, outdated pods may be excluding it by their anti-affinity. Do
    // not wait for it then, so that those pods are replaced next.
    let should_wait = !pod.kube_node.is_empty()
        || !outdated_pods(snapshot).any(|other| frees_kube_node(snapshot, other));
    if has_recovered(snapshot, view, pod) || !should_wait {
        Progress::Finished
    } else {
        Progress::Wait
    }
}

/// Waits for the StatefulSet to recreate the pod, unless it has been scaled down.
fn advance_without_pod(snapshot: &Snapshot, operation: &Operation) -> Progress {
    let rack = super::racks::rack_of(snapshot, &operation.pod);
    let set = rack.and_then(|rack| snapshot.stateful_sets.get(&rack));
    match (set, super::racks::ordinal(&operation.pod)) {
        (Some(set), Some(ordinal)) if set.replicas <= ordinal => Progress::Finished,
        _ => Progress::Wait,
    }
}

/// Whether a restarted pod is back. A member must be up and have been ready long enough; any other
/// node only has to respond.
fn has_recovered(snapshot: &Snapshot, view: &ClusterView, pod: &ObservedPod) -> bool {
    let Some(id) = view.node_id_of(pod) else { return false };
    let Some(row) = view.member(id) else { return true };
    let min_ready =
        u64::try_from(snapshot.cluster.spec.update_strategy.min_ready_seconds).unwrap_or(0);
    let ready_long_enough = pod.ready_for.is_some_and(|since| since.as_secs() >= min_ready);
    ready_long_enough && row.liveness.is_up()
}
