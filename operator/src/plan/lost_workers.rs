//! Automatic replacement of members whose Kubernetes node and volume are lost. After the delay in the spec, the PVC
//! is deleted. The pod starts elsewhere on an empty volume, and [`super::replace`] rebuilds the member.
//!
//! A PVC is deleted only while all other members are up and every partition has a majority of its replicas.
//! Otherwise the decision is left to an administrator, who may be able to recover a volume.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::refusal::Refusal;
use super::step::Step;
use super::view::View;
use crate::crd::{NodeStatus, Operation};
use crate::snapshot::{PodSeen, Snapshot};

/// A member that went with its worker.
struct Stranded<'a> {
    row: &'a NodeStatus,
    pod: &'a PodSeen,
    worker: &'a str,
}

/// The members that went with their workers, by their ids.
fn stranded(seen: &Snapshot) -> Vec<Stranded<'_>> {
    let Ok(gone) = &seen.gone_workers else { return Vec::new() };
    let rows = seen.cluster.status.as_ref().map_or(&[][..], |status| &status.node_statuses);
    let found = rows.iter().filter(|row| !row.machine.is_empty()).filter_map(|row| {
        let (pod, worker) = (seen.pods.get(&row.pod)?, gone.get(&row.pod)?);
        Some(Stranded { row, pod, worker })
    });
    found.collect()
}

/// Since when the worker of a member is gone for good, for its row in the status. What cannot be looked up stays.
pub fn since(seen: &Snapshot, pod: &str, old: Option<&NodeStatus>) -> Option<Time> {
    let known = old.and_then(|old| old.worker_gone_since.clone());
    match &seen.gone_workers {
        Err(_) => known,
        Ok(gone) if gone.contains_key(pod) => known.or(Some(Time(seen.now))),
        Ok(_) => None,
    }
}

/// When the volume of a member is given up.
fn due_at(seen: &Snapshot, row: &NodeStatus) -> Timestamp {
    let since = row.worker_gone_since.as_ref().map_or(seen.now, |since| since.0);
    since + SignedDuration::from_secs(seen.cluster.spec.repair.replace_after_seconds)
}

/// What stands against giving up a volume now.
fn held(seen: &Snapshot, view: &View) -> Option<String> {
    let gone = stranded(seen);
    let is_gone = |id: &str| gone.iter().any(|other| other.row.node_id == id);
    if let Err(why) = view.majority() {
        return Some(why);
    }
    let mut others = view.members().filter(|row| !is_gone(&row.id.to_string()));
    if let Some(other) = others.find(|row| !row.liveness.is_up()) {
        return Some(format!("node {} is also down", other.id));
    }
    let short = view.newest().map_or(0, |status| status.partitions.no_quorum);
    (short > 0).then(|| format!("{short} partitions have lost the majority of their replicas"))
}

/// Gives up the volume of a member whose time has come, one at a time. Its StatefulSet makes another one for the pod
/// that waits.
pub fn step(seen: &Snapshot, view: &View, operation: Option<&Operation>) -> Option<Step> {
    let leaves = |pod: &PodSeen| operation.is_some_and(|operation| operation.pod == pod.name);
    let is_due = |it: &Stranded| {
        it.row.worker_gone_since.is_some() && due_at(seen, it.row) <= seen.now && !leaves(it.pod)
    };
    let due = stranded(seen).into_iter().find(is_due)?;
    let volume = seen.volumes.get(&due.pod.volume)?;
    let step = Step::DeleteVolume { name: volume.name.clone(), uid: volume.uid.clone() };
    held(seen, view).is_none().then_some(step)
}

/// What is said of the members that went with their workers.
pub fn told(seen: &Snapshot, view: &View) -> Vec<Refusal> {
    let tell = |it: &Stranded| Refusal::WorkerGone {
        pod: it.pod.name.clone(),
        worker: it.worker.to_owned(),
        then: outlook(seen, view, it),
    };
    stranded(seen).iter().map(tell).collect()
}

/// Is it a member that is told of here, by its id?
pub fn tells_of(seen: &Snapshot, id: &str) -> bool {
    stranded(seen).iter().any(|it| it.row.node_id == id)
}

fn outlook(seen: &Snapshot, view: &View, it: &Stranded) -> String {
    match held(seen, view) {
        Some(why) => format!(
            "delete PVC {} and the pod to proceed; automatic replacement is blocked because {why}",
            it.pod.volume
        ),
        None => format!("the operator will delete it at {:.0}", due_at(seen, it.row)),
    }
}
