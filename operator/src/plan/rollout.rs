//! Rolling updates. Pods are replaced one at a time, and only while a node may stop
//! ([`super::stopping`]). `templates` keeps a bad template from reaching a second pod.
//!
//! A pod that fails is replaced regardless of the ring's health, so that a corrected spec takes
//! effect without manual deletion.

use super::blocker::Blocker;
use super::bootstrap::pod_target;
use super::desired::{has_current_template, is_up_to_date};
use super::journal::Progress;
use super::pod_health::{is_failing, is_isolated};
use super::step::Step;
use super::templates::Templates;
use super::view::ClusterView;
use super::{displacement, stopping};
use crate::crd::{Operation, OperationType, UpdateType};
use crate::snapshot::{ObservedPod, Snapshot};

/// Returns the pods that the operator is to replace.
fn outdated_pods(snapshot: &Snapshot) -> impl Iterator<Item = &ObservedPod> {
    let is_manual = snapshot.cluster.spec.update_strategy.kind == UpdateType::OnDelete;
    let is_outdated =
        move |pod: &&ObservedPod| !is_manual && !is_up_to_date(snapshot, pod) && !pod.deleting;
    snapshot.pods.values().filter(is_outdated)
}

/// Returns the pod to replace now, or the reason why the rollout waits.
fn next_pod<'a>(
    snapshot: &'a Snapshot,
    view: &ClusterView,
) -> Result<Option<&'a ObservedPod>, Blocker> {
    let order = |pod: &&ObservedPod| (pod.ready_for.is_some(), pod.rack.clone(), -pod.ordinal);
    let Some(next) = outdated_pods(snapshot).min_by_key(order) else { return Ok(None) };
    let templates = Templates::new(snapshot, view);
    let failing = outdated_pods(snapshot).filter(|pod| is_failing(snapshot, view, pod));
    let failing = failing.filter(|pod| templates.may_try_at_once(pod));
    if let Some(pod) = failing.min_by_key(|pod| pod.kube_node.is_empty()) {
        return Ok(Some(pod));
    }
    if let Some(failed) = templates.failed_pod() {
        let message = format!("pod {} fails with the new template", failed.name);
        return Err(Blocker::RingNotHealthy(message));
    }
    if let Some(reason) = templates.recent_refusal() {
        return Err(Blocker::PodBlocked(reason));
    }
    check_can_stop(snapshot, view, next).map_err(Blocker::RingNotHealthy)?;
    Ok(templates.may_try(&next.rack).then_some(next))
}

/// Returns the pod whose StatefulSet needs the new template now. `operation` is the new journal.
pub fn pod_to_try<'a>(
    snapshot: &'a Snapshot,
    view: &ClusterView,
    operation: Option<&Operation>,
) -> Option<&'a ObservedPod> {
    let gives_way = operation.is_none_or(|operation| {
        matches!(operation.kind, OperationType::Repair | OperationType::Restart)
            || !operation.refusal.is_empty()
    });
    next_pod(snapshot, view).ok()?.filter(|pod| gives_way || is_failing(snapshot, view, pod))
}

/// Returns an outdated pod that fails, and would be recreated from the current spec.
pub fn broken_outdated_pod<'a>(
    snapshot: &'a Snapshot,
    view: &ClusterView,
) -> Option<&'a ObservedPod> {
    let next = next_pod(snapshot, view).ok()?;
    next.filter(|pod| is_failing(snapshot, view, pod) && has_current_template(snapshot, pod))
}

/// Returns the next pod restart, or the reason why it is blocked. It is due only once the
/// StatefulSet has the new template, which the API server may reject.
pub fn due(snapshot: &Snapshot, view: &ClusterView) -> Result<Option<Operation>, Blocker> {
    let pod = next_pod(snapshot, view)?.filter(|pod| has_current_template(snapshot, pod));
    Ok(pod.map(|pod| new_restart(snapshot, view, pod)))
}

/// Says what a user who replaces pods must do after a template has failed.
pub(super) fn manual_blocker(
    snapshot: &Snapshot,
    view: &ClusterView,
    templates: &Templates,
) -> Option<Blocker> {
    let is_manual = snapshot.cluster.spec.update_strategy.kind == UpdateType::OnDelete;
    let mut outdated =
        snapshot.pods.values().filter(|pod| is_manual && !is_up_to_date(snapshot, pod));
    let pod = outdated.clone().find(|pod| is_failing(snapshot, view, pod)).or(outdated.next())?;
    Some(Blocker::RingNotHealthy(match templates.withdrawn_for() {
        Some(failed) => format!(
            "pod {failed} failed with the new template, so deleted pods return with the previous \
             one: correct the spec, or raise spec.restartRevision to try again"
        ),
        None if is_failing(snapshot, view, pod) => format!(
            "{} fails with an earlier spec; spec.updateStrategy.type is OnDelete, so delete the \
             pod to apply the current one",
            pod.name
        ),
        None => return None,
    }))
}

/// Returns the step that removes a pod. One that serves nothing bypasses the budget, which may be
/// closed because of it.
pub fn removal(snapshot: &Snapshot, view: &ClusterView, pod: &ObservedPod) -> Step {
    match pod.running {
        false => Step::DeletePod(pod_target(pod)),
        true if !pod.node_ready && is_failing(snapshot, view, pod) => {
            Step::DeleteUnreadyPod(pod_target(pod))
        }
        true if is_isolated(snapshot, view, pod) => Step::DeleteIsolatedPod(pod_target(pod)),
        true => Step::Evict(pod_target(pod)),
    }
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

/// Checks that `pod` may stop now, and that every other pod has been ready long enough. Before the
/// cluster is formed, stopping a pod loses nothing.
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
    if snapshot.cluster.spec.stopped_pod.is_some() {
        return Err("spec.stoppedPod is set".to_owned());
    }
    if let Some(obstacle) = stopping::obstacle(snapshot, view, Some(pod)) {
        let has_unscheduled = displacement::unplaced_members(snapshot, view).next().is_some();
        let would_share = frees_kube_node(snapshot, pod) && has_current_template(snapshot, pod);
        return Err(match has_unscheduled && would_share {
            true => format!(
                "{}. If its pod needs the Kubernetes node of an older pod that does not share it, \
                 delete that older pod, which briefly stops a second node",
                obstacle.message
            ),
            false => obstacle.message,
        });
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
    let min_ready = snapshot.min_ready();
    let unready = snapshot.pods.values().filter(|other| other.uid != pod.uid).find(|other| {
        match other.ready_for {
            Some(time) => time < min_ready,
            // If the old template keeps pods unready, as by a failing sidecar, none will be.
            None if pod.ready_for.is_none() && !is_up_to_date(snapshot, other) => false,
            None => view.has_member(other),
        }
    });
    unready.map_or(Ok(()), |other| {
        Err(format!("pod {} has not been ready for {} s yet", other.name, min_ready.as_secs()))
    })
}

pub fn advance(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> Progress {
    let Some(pod) = snapshot.pods.get(&operation.pod) else {
        return advance_without_pod(snapshot, operation);
    };
    if pod.deleting {
        return Progress::Wait;
    }
    if pod.uid == operation.pod_uid {
        let is_next = matches!(next_pod(snapshot, view), Ok(Some(next)) if next.uid == pod.uid);
        return match is_next && has_current_template(snapshot, pod) {
            true => Progress::Step(removal(snapshot, view, pod)),
            false => Progress::Finished,
        };
    }
    if !is_up_to_date(snapshot, pod) {
        return Progress::Finished;
    }
    // An unscheduled pod is not waited for if it holds no member, or if outdated pods may be
    // excluding it by their anti-affinity, so that those are replaced next.
    let should_wait = !pod.kube_node.is_empty()
        || (snapshot.member_rows().any(|row| row.pod == pod.name)
            && !outdated_pods(snapshot).any(|other| frees_kube_node(snapshot, other)));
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
    let ready_long_enough = pod.ready_for.is_some_and(|time| time >= snapshot.min_ready());
    ready_long_enough && row.liveness.is_up()
}
