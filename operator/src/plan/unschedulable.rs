//! Diagnoses unschedulable pods and suggests a remedy. The scheduler's message is included, because
//! it distinguishes more causes than this module.

use std::time::Duration;

use super::blocker::Blocker;
use super::bootstrap::recorded_factors;
use super::{untried, volumes};
use crate::crd::{NodeState, NodeStatus, UpdateType};
use crate::render::compare::parse_quantity;
use crate::render::names;
use crate::snapshot::{ObservedPod, Snapshot};

/// A pod younger than this may be about to be scheduled.
const SCHEDULING_GRACE: Duration = Duration::from_secs(10);
const SHARING_FIELD: &str = "spec.topology.allowMultipleNodesPerWorker";
/// Fragments of scheduler messages which mean that the pod cannot run where its volume is.
const VOLUME_AFFINITY_MESSAGES: [&str; 2] =
    ["volume node affinity conflict", "match PersistentVolume's node affinity"];

/// Reports the unschedulable pods, with a remedy for the first of them.
pub fn blocker(snapshot: &Snapshot) -> Option<Blocker> {
    let is_pending = |pod: &&ObservedPod| {
        let is_unschedulable = pod.kube_node.is_empty() && !pod.scheduler_message.is_empty();
        is_unschedulable && !pod.deleting && pod.age >= SCHEDULING_GRACE
    };
    let pods: Vec<&ObservedPod> = snapshot.pods.values().filter(is_pending).collect();
    let first = pods.first()?;
    let names: Vec<&str> = pods.iter().map(|pod| pod.name.as_str()).collect();
    Some(Blocker::Unschedulable {
        pods: names.join(", "),
        help: remedy(snapshot, first),
        said: first.scheduler_message.clone(),
    })
}

/// Returns the remedy for an unschedulable pod. Anti-affinity is tested first: the scheduler checks
/// it last, so if it is mentioned, it is the only obstacle on at least one Kubernetes node.
fn remedy(snapshot: &Snapshot, pod: &ObservedPod) -> String {
    let delete = names::delete_volume_command(&snapshot.cluster, &pod.name);
    if pod.scheduler_message.contains("anti-affinity") {
        let remedy = anti_affinity_remedy(snapshot);
        return match has_spare_volume(snapshot, pod) {
            true => format!(
                "{remedy}; no current member has run on its volume, so if that is tied to an \
                 occupied one, run {delete}"
            ),
            false => remedy,
        };
    }
    if is_held_by_volume(pod) {
        return volume_remedy(snapshot, pod);
    }
    if pod.scheduler_message.contains("ersistent") {
        let (claim, describe) = (&pod.volume, names::kubectl(&snapshot.cluster, "describe"));
        return match is_oversized(snapshot, pod) {
            true => format!(
                "its PVC is unbound and larger than the spec: to request the current size, run \
                 {delete}"
            ),
            false => format!("its volume is not available: see {describe} pvc {claim}"),
        };
    }
    "no Kubernetes node satisfies its requests, nodeSelector and tolerations".to_owned()
}

pub fn is_held_by_volume(pod: &ObservedPod) -> bool {
    VOLUME_AFFINITY_MESSAGES.iter().any(|fragment| pod.scheduler_message.contains(fragment))
}

/// Whether the pod ran until it got the new template, and the other members can rebuild its data.
fn may_move_with_template(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    let trial = snapshot.cluster.status.as_ref().and_then(|it| it.rollout.as_ref()?.trial.as_ref());
    trial.is_some_and(|it| it.was_ready && (&it.pod, &it.inputs) == (&pod.name, &pod.inputs_hash))
        && snapshot.member_rows().all(|row| row.pod == pod.name || row.state == NodeState::Up)
        && recorded_factors(&snapshot.cluster).values().sum::<u32>() >= 3
}

/// Whether the pod's PVC is unbound, and asks for more than its StatefulSet now would.
fn is_oversized(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    let volume = snapshot.volumes.get(&pod.volume).filter(|volume| volume.bound_to.is_empty());
    let requested = volume.and_then(|volume| parse_quantity(&volume.requested.0));
    requested.zip(volumes::claim_size(snapshot, &pod.rack)).is_some_and(|(old, new)| old > new)
}

/// Whether the pod's volume is bound, and every member is known to have another.
fn has_spare_volume(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    let mut members = snapshot.member_rows().peekable();
    let volume = snapshot.volumes.get(&pod.volume).filter(|volume| !volume.bound_to.is_empty());
    volume.filter(|_| members.peek().is_some()).is_some_and(|volume| {
        members.all(|row| !row.volume_uid.is_empty() && row.volume_uid != volume.uid)
            && !untried::may_hold_member(snapshot, volume)
    })
}

fn anti_affinity_remedy(snapshot: &Snapshot) -> String {
    if !snapshot.cluster.spec.topology.allow_multiple_nodes_per_worker {
        return format!(
            "each pod needs its own Kubernetes node: add Kubernetes nodes, lower spec.nodes, or \
             set {SHARING_FIELD}"
        );
    }
    let scheduled = snapshot.pods.values().filter(|pod| pod.exclusive && !pod.kube_node.is_empty());
    // The remedy deletes one of them.
    let deletable = scheduled.filter(|pod| !snapshot.holds_doomed_volume(pod));
    let exclusive: Vec<&str> = deletable.map(|pod| pod.name.as_str()).collect();
    if exclusive.is_empty() {
        return "anti-affinity rules of other pods, or spec.podTemplate.spec.affinity, exclude it"
            .to_owned();
    }
    let until = match snapshot.cluster.spec.update_strategy.kind {
        UpdateType::RollingUpdate => {
            "the rollout replaces them; if that waits for this pod, delete the one on the \
             Kubernetes node of its volume"
        }
        UpdateType::OnDelete => "you delete them, since spec.updateStrategy.type is OnDelete",
    };
    format!(
        "{} started before {SHARING_FIELD} was set and cannot share a Kubernetes node until {until}",
        exclusive.join(", ")
    )
}

/// Returns the remedy for a volume affinity conflict. A member's volume holds data, so its pod must
/// wait for the Kubernetes node. Any other volume is misplaced and can be deleted.
fn volume_remedy(snapshot: &Snapshot, pod: &ObservedPod) -> String {
    let status = snapshot.cluster.status.as_ref();
    let mut rows = status.into_iter().flat_map(|status| &status.node_statuses);
    let volume = snapshot.volumes.get(&pod.volume);
    let is_on_volume = |row: &NodeStatus| volume.is_none_or(|volume| volume.uid == row.volume_uid);
    let member =
        rows.find(|row| row.pod == pod.name && !row.machine.is_empty() && is_on_volume(row));
    let Some(member) = member else {
        let misplaced = format!(
            "use a StorageClass with volumeBindingMode WaitForFirstConsumer, then delete PVC {} and \
             the pod",
            pod.volume
        );
        return match volume.is_some_and(|volume| untried::may_hold_member(snapshot, volume)) {
            true => format!(
                "its volume may hold a member, and cannot move: bring its Kubernetes node back, or \
                 uncordon it; only if the volume is new and empty, {misplaced}"
            ),
            false => format!("its volume was provisioned where the pod cannot run: {misplaced}"),
        };
    };
    let kube_node = &member.machine;
    if snapshot.lost_kube_nodes.as_ref().is_ok_and(|gone| gone.contains_key(&pod.name)) {
        return format!(
            "its volume was lost with Kubernetes node {kube_node}: see the Degraded condition"
        );
    }
    if may_move_with_template(snapshot, pod) {
        return format!(
            "its volume is on Kubernetes node {kube_node}, which is unavailable or which the new \
             template excludes: bring that back or revert the spec; or, to rebuild the node \
             elsewhere, keep the pod and run {} pvc {}",
            names::kubectl(&snapshot.cluster, "delete"),
            pod.volume
        );
    }
    let mut advice = format!(
        "its volume holds replicas and cannot move: bring Kubernetes node {kube_node} back, or \
         uncordon it"
    );
    if let Err(reason) = &snapshot.lost_kube_nodes {
        let rbac_hint = "spec.repair.replaceAfterSeconds has no effect until the operator's chart has rbac.workers=true";
        advice = format!("{advice}; {rbac_hint}: {reason}");
    }
    let shares = snapshot.pods.values().any(|other| other.kube_node == *kube_node);
    if !shares {
        return advice;
    }
    // Replicas of a key never share a Kubernetes node, so all its pods may stop at once. The
    // disruption budget would forbid that, hence `--disable-eviction`.
    format!(
        "{advice}; to drain the cluster's other pods from it too: kubectl drain {kube_node} \
         --disable-eviction --ignore-daemonsets --delete-emptydir-data --pod-selector={}={}",
        names::CLUSTER,
        names::cluster(&snapshot.cluster)
    )
}
