//! Diagnoses unschedulable pods and suggests a remedy. The scheduler's message is included, because it
//! distinguishes more causes than this module.

use std::time::Duration;

use super::refusal::Refusal;
use crate::crd::UpdateType;
use crate::render::names;
use crate::snapshot::{PodSeen, Snapshot};

/// A younger pod may have a worker in a moment.
const PATIENCE: Duration = Duration::from_secs(10);
/// The field by which nodes share workers.
const SHARING: &str = "spec.topology.allowMultipleNodesPerWorker";
/// In the scheduler's messages: a volume is where the pod may not run.
const VOLUME_ELSEWHERE: [&str; 2] =
    ["volume node affinity conflict", "match PersistentVolume's node affinity"];

/// The pods that find no worker, with what helps the first of them.
pub fn waiting(seen: &Snapshot) -> Option<Refusal> {
    let waits = |pod: &&PodSeen| {
        let unplaced = pod.worker.is_empty() && !pod.unplaced.is_empty();
        unplaced && !pod.deleting && pod.age >= PATIENCE
    };
    let pods: Vec<&PodSeen> = seen.pods.values().filter(waits).collect();
    let first = pods.first()?;
    let names: Vec<&str> = pods.iter().map(|pod| pod.name.as_str()).collect();
    Some(Refusal::Unplaced {
        pods: names.join(", "),
        help: help(seen, first),
        said: first.unplaced.clone(),
    })
}

/// What helps a pod. Rules about other pods are looked at last, so where they are named nothing else keeps it
/// out of at least one worker.
fn help(seen: &Snapshot, pod: &PodSeen) -> String {
    if pod.unplaced.contains("anti-affinity") {
        return apart(seen);
    }
    if VOLUME_ELSEWHERE.iter().any(|words| pod.unplaced.contains(words)) {
        return volume(seen, pod);
    }
    if pod.unplaced.contains("ersistent") {
        let claim = &pod.volume;
        return format!("its volume is not available: see kubectl describe pvc {claim}");
    }
    "no Kubernetes node satisfies its requests, nodeSelector and tolerations".to_owned()
}

/// What helps where pods keep others off their workers.
fn apart(seen: &Snapshot) -> String {
    if !seen.cluster.spec.topology.allow_multiple_nodes_per_worker {
        return format!(
            "each pod needs its own Kubernetes node: add Kubernetes nodes, lower spec.nodes, or \
             set {SHARING}"
        );
    }
    let placed = seen.pods.values().filter(|pod| pod.alone && !pod.worker.is_empty());
    let alone: Vec<&str> = placed.map(|pod| pod.name.as_str()).collect();
    if alone.is_empty() {
        return "anti-affinity rules of other pods, or spec.podTemplate.spec.affinity, exclude it"
            .to_owned();
    }
    let until = match seen.cluster.spec.update_strategy.kind {
        UpdateType::RollingUpdate => "the rollout replaces them",
        UpdateType::OnDelete => "you delete them, since spec.updateStrategy.type is OnDelete",
    };
    format!(
        "{} started before {SHARING} was set and cannot share a Kubernetes node until {until}",
        alone.join(", ")
    )
}

/// The volume of a member holds its copies, so it waits for its worker. A volume that was never used is in
/// the wrong place.
fn volume(seen: &Snapshot, pod: &PodSeen) -> String {
    let status = seen.cluster.status.as_ref();
    let mut rows = status.into_iter().flat_map(|status| &status.node_statuses);
    let member = rows.find(|row| row.pod == pod.name && !row.machine.is_empty());
    let Some(member) = member else {
        return format!(
            "its volume was provisioned where the pod cannot run: use a StorageClass with \
             volumeBindingMode WaitForFirstConsumer, then delete PVC {} and the pod",
            pod.volume
        );
    };
    let worker = &member.machine;
    if seen.gone_workers.as_ref().is_ok_and(|gone| gone.contains_key(&pod.name)) {
        return format!(
            "its volume was lost with Kubernetes node {worker}: see the Degraded condition"
        );
    }
    let mut back = format!(
        "its volume holds replicas and cannot move: bring Kubernetes node {worker} back, or \
         uncordon it"
    );
    if let Err(why) = &seen.gone_workers {
        let cannot = "spec.repair.replaceAfterSeconds has no effect until the operator's chart has rbac.workers=true";
        back = format!("{back}; {cannot}: {why}");
    }
    let shares = seen.pods.values().any(|other| other.worker == *worker);
    if !shares {
        return back;
    }
    // No two copies of a key are on one worker, so all its nodes may go at once; a budget cannot say that.
    format!(
        "{back}; to drain the cluster's other pods from it too: kubectl drain {worker} \
         --disable-eviction --ignore-daemonsets --delete-emptydir-data --pod-selector={}={}",
        names::CLUSTER,
        names::cluster(&seen.cluster)
    )
}
