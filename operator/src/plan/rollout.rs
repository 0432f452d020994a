//! Replacing pods by pods of the newest template: one at a time, and only while every partition has
//! all its copies up, so that a bad template or a failure costs one pod.
//!
//! A pod whose container does not run costs nothing: it is replaced whatever the ring is like, so
//! that a repaired spec gets through without anyone deleting a pod by hand. So is one that runs, but is not
//! ready and whose peers do not hear it: the ring is not healthy for as long as it stays.

use std::time::Duration;

use kvasir_core::admin_api::Liveness;

use super::bootstrap::target;
use super::desired::{updated, would_update};
use super::journal::Doing;
use super::refusal::Refusal;
use super::step::Step;
use super::view::View;
use crate::crd::{Operation, OperationType, UpdateType};
use crate::render::racks;
use crate::snapshot::{PodSeen, Snapshot};

/// Does its container not run, so that deleting it takes nothing away?
fn broken(pod: &PodSeen) -> bool {
    pod.ready_for.is_none() && (!pod.running || pod.trouble.is_some())
}

/// Pods that are to be replaced, since they are not made from what the spec says now, and would be then.
fn old(seen: &Snapshot) -> impl Iterator<Item = &PodSeen> {
    let by_hand = seen.cluster.spec.update_strategy.kind == UpdateType::OnDelete;
    let is_old = move |pod: &&PodSeen| {
        !by_hand && !updated(seen, pod) && would_update(seen, pod) && !pod.deleting
    };
    seen.pods.values().filter(is_old)
}

/// One of them that does not run, unless what the spec says now does not run either: then it is better off
/// as it is, and may come back by itself.
pub fn old_and_broken(seen: &Snapshot) -> Option<&PodSeen> {
    old(seen).find(|pod| broken(pod)).filter(|_| !is_bad(seen))
}

/// Is there a pod of what the spec says now that has a worker and does not run?
fn is_bad(seen: &Snapshot) -> bool {
    // The pods of racks that go count as made from it.
    let racks = racks::of(&seen.cluster.spec);
    let mut placed = seen.pods.values().filter(|pod| !pod.deleting && !pod.worker.is_empty());
    placed.any(|pod| {
        broken(pod) && updated(seen, pod) && racks.iter().any(|rack| rack.name == pod.rack)
    })
}

/// Does it run for nobody: not ready, and its member down to all others that answer?
fn unheard(view: &View, pod: &PodSeen) -> bool {
    let Some(id) = view.id_in(pod) else { return false };
    let others = view.ours.iter().filter(|(other, _)| **other != id);
    let rows = others.flat_map(|(_, answer)| &answer.status.nodes).filter(|row| row.id == id);
    let mut told = rows.filter(|row| row.member.is_some()).peekable();
    pod.ready_for.is_none()
        && told.peek().is_some()
        && told.all(|row| row.liveness == Liveness::Down)
}

/// The pod that is replaced next; what stands against it.
pub fn due(seen: &Snapshot, view: &View) -> Result<Option<Operation>, Refusal> {
    if let Some(pod) = old_and_broken(seen) {
        return Ok(Some(restart(seen, view, pod)));
    }
    let is_bad = is_bad(seen);
    if let Some(pod) = old(seen).find(|pod| !is_bad && unheard(view, pod)) {
        return Ok(Some(restart(seen, view, pod)));
    }
    let order = |pod: &&PodSeen| (pod.ready_for.is_some(), pod.rack.clone(), -pod.ordinal);
    let Some(next) = old(seen).min_by_key(order) else { return Ok(None) };
    quiet(seen, view, next).map_err(Refusal::RingNotHealthy)?;
    Ok(Some(restart(seen, view, next)))
}

fn restart(seen: &Snapshot, view: &View, pod: &PodSeen) -> Operation {
    let volume = seen.volumes.get(&pod.volume);
    let id: String = pod.uid.chars().filter(char::is_ascii_alphanumeric).take(40).collect();
    Operation {
        id: format!("restart-{}", id.to_ascii_lowercase()),
        node_id: view.id_in(pod).map(|id| id.to_string()).unwrap_or_default(),
        pod: pod.name.clone(),
        pod_uid: pod.uid.clone(),
        volume: pod.volume.clone(),
        volume_uid: volume.map(|volume| volume.uid.clone()).unwrap_or_default(),
        base_epoch: view.epoch(),
        ..super::journal::blank(seen, OperationType::Restart)
    }
}

/// Do others get a worker by its replacement? It was made when a worker took one node only, and lets none
/// beside it; the one that takes its place shares.
fn makes_room(seen: &Snapshot, pod: &PodSeen) -> bool {
    seen.cluster.spec.topology.allow_multiple_nodes_per_worker && pod.alone
}

/// May `pod` go down now? The ring is healthy, every other pod has been ready long enough, and none is
/// without a worker: it would take the one that this pod needs when it comes back.
/// Before there is a ring nothing is lost by it.
fn quiet(seen: &Snapshot, view: &View, pod: &PodSeen) -> Result<(), String> {
    if view.cluster_id.is_none() {
        let blank = view.id_in(pod).is_some_and(|id| view.blank.contains_key(&id));
        return blank
            .then_some(())
            .ok_or_else(|| format!("the node in {} is not responding", pod.name));
    }
    if super::access::refusal(seen).is_some() {
        return Err("the access file cannot be used: see the Degraded condition".to_owned());
    }
    let has_unplaced = seen.pods.values().any(|other| other.worker.is_empty());
    view.healthy().map_err(|why| match has_unplaced && makes_room(seen, pod) {
        true => format!(
            "{why}. If its pod needs the Kubernetes node of an older pod that does not share it, \
             delete that older pod, which briefly stops a second node"
        ),
        false => why,
    })?;
    if view.newest().is_some_and(|status| status.partitions.moving > 0) {
        return Err("data is moving between nodes".to_owned());
    }
    if let Some(other) = seen.pods.values().find(|other| other.deleting) {
        return Err(format!("pod {} is terminating", other.name));
    }
    let wanted = usize::try_from(seen.cluster.spec.nodes).unwrap_or(0);
    let placed = seen.pods.values().filter(|pod| !pod.worker.is_empty()).count();
    if placed < wanted && !makes_room(seen, pod) {
        return Err(format!(
            "only {placed} of {wanted} pods are scheduled, and a pending pod would take the \
             Kubernetes node of {}",
            pod.name
        ));
    }
    let enough = Duration::from_secs(
        u64::try_from(seen.cluster.spec.update_strategy.min_ready_seconds).unwrap_or(0),
    );
    let unready = seen.pods.values().find(|other| {
        let long = other.ready_for.is_some_and(|since| since >= enough);
        other.uid != pod.uid && !long && (view.has_member(other) || other.ready_for.is_some())
    });
    if let Some(other) = unready {
        return Err(format!(
            "pod {} has not been ready for {} s yet",
            other.name,
            enough.as_secs()
        ));
    }
    match view.members().find(|row| view.pod_of(row.id).is_none()) {
        Some(row) => Err(format!("no pod responds as node {}", row.id)),
        None => Ok(()),
    }
}

/// Goes on with a restart.
pub fn go_on(seen: &Snapshot, view: &View, operation: &Operation) -> Doing {
    let Some(pod) = seen.pods.get(&operation.pod) else { return absent(seen, operation) };
    if pod.deleting {
        return Doing::Waits;
    }
    if pod.uid == operation.pod_uid {
        return if updated(seen, pod) || !would_update(seen, pod) {
            Doing::Over
        } else if broken(pod) {
            Doing::Step(Step::DeletePod(target(pod)))
        } else if unheard(view, pod) || quiet(seen, view, pod).is_ok() {
            Doing::Step(Step::Evict(target(pod)))
        } else {
            Doing::Over
        };
    }
    if !updated(seen, pod) {
        let again = broken(pod) && would_update(seen, pod);
        return if again { Doing::Next(restart(seen, view, pod)) } else { Doing::Over };
    }
    // Where it finds no worker, those that let none beside them come next.
    let has_room = !pod.worker.is_empty() || !old(seen).any(|other| makes_room(seen, other));
    if back(seen, view, pod) || !has_room { Doing::Over } else { Doing::Waits }
}

/// The pod is gone: its StatefulSet makes it anew, unless it keeps fewer now.
fn absent(seen: &Snapshot, operation: &Operation) -> Doing {
    let rack = super::racks::rack_of(seen, &operation.pod);
    let set = rack.and_then(|rack| seen.sets.get(&rack));
    match (set, super::racks::ordinal(&operation.pod)) {
        (Some(set), Some(ordinal)) if set.replicas <= ordinal => Doing::Over,
        _ => Doing::Waits,
    }
}

/// Does the new pod do what the old one did? A member is ready long enough and up; what is no
/// member only has to answer.
fn back(seen: &Snapshot, view: &View, pod: &PodSeen) -> bool {
    let Some(id) = view.id_in(pod) else { return false };
    let Some(row) = view.member(id) else { return true };
    let enough = u64::try_from(seen.cluster.spec.update_strategy.min_ready_seconds).unwrap_or(0);
    let long = pod.ready_for.is_some_and(|since| since.as_secs() >= enough);
    long && row.liveness.is_up()
}
