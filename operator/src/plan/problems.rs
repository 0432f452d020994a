//! Finds the faults that the `Degraded` condition reports, most urgent first.

use kvasir_admin_api::OperationState;
use kvasir_core::id::NodeId;

use super::blocker::Blocker;
use super::pod_health::is_isolated;
use super::replace::{self, LostMember};
use super::view::ClusterView;
use super::{lost_kube_nodes, untried};
use crate::render::names;
use crate::snapshot::{ObservedNode, Snapshot};

pub fn find(snapshot: &Snapshot, view: &ClusterView) -> Vec<Blocker> {
    let mut blockers = pod_problems(snapshot, view);
    let lost = replace::lost_members(snapshot, view);
    blockers.extend(untried::restore_advice(snapshot, view).map(Blocker::VolumeNotStarted));
    let then = match view.newest().is_some_and(|status| status.lacks_majority()) {
        true => "they cannot be rebuilt while no majority of the members is up",
        false => "a new node replaces it and rebuilds its data from the other replicas",
    };
    blockers.extend(lost.iter().map(|lost| Blocker::LostVolume {
        pod: lost.pod.name.clone(),
        node: lost.member.id.to_string(),
        claim: lost.pod.volume.clone(),
        then,
    }));
    blockers.extend(replace::unmounted_volume_blocker(snapshot, view));
    blockers.extend(lost_kube_nodes::blockers(snapshot, view));
    blockers.extend(down_members(snapshot, view, &lost));
    let operations = view.newest().map_or(&[][..], |status| &status.operations);
    let failed = operations.iter().filter(|status| status.state == OperationState::Failed);
    blockers.extend(failed.map(|status| Blocker::OperationFailed {
        id: status.request.id.clone(),
        why: status.message.clone().unwrap_or_default(),
    }));
    let shared = view.newest().map_or(&[][..], |status| &status.shared_machines);
    blockers.extend(shared.iter().map(|group| {
        let name = |id: &NodeId| view.pod_of(*id).map_or(id.to_string(), |pod| pod.name.clone());
        let names: Vec<String> = group.nodes.iter().map(name).collect();
        let (count, machine) = (group.partitions.len(), &group.machine);
        let names = names.join(" and ");
        Blocker::SharedMachine(format!(
            "{names} run on Kubernetes node {machine} and hold replicas of the same {count} \
             partitions"
        ))
    }));
    blockers
}

fn pod_problems(snapshot: &Snapshot, view: &ClusterView) -> Vec<Blocker> {
    let mut blockers = Vec::new();
    for pod in snapshot.pods.values() {
        let name = pod.name.clone();
        match (&pod.node, &pod.sidecar_failure) {
            (ObservedNode::Denied(why), _) => {
                let secret = names::token_secret(&snapshot.cluster);
                blockers.push(Blocker::Unauthorized { pod: name, secret, why: why.clone() });
            }
            (ObservedNode::Stopped, _) => {
                let exec = names::kubectl(&snapshot.cluster, "exec");
                blockers.push(Blocker::PodStopped { pod: name, exec });
            }
            (_, Some(why)) if pod.running && !pod.deleting => {
                blockers.push(Blocker::SidecarFailing { pod: name, why: why.clone() });
            }
            _ => {}
        }
    }
    let given_up =
        view.own.iter().filter(|(id, _)| view.is_given_up(**id)).map(|(_, node)| node.pod);
    blockers.extend(given_up.map(|pod| Blocker::GivenUp {
        pod: pod.name.clone(),
        command: names::delete_volume_command(&snapshot.cluster, &pod.name),
    }));
    // After a restore, these volumes are the data to keep.
    if let Some((_, found)) = view.foreign.first().filter(|_| view.own.is_empty()) {
        blockers.push(Blocker::OtherCluster(found.clone()));
        return blockers;
    }
    blockers.extend(view.foreign.iter().map(|(pod, found)| Blocker::ForeignVolume {
        pod: pod.name.clone(),
        claim: pod.volume.clone(),
        found: found.clone(),
    }));
    blockers
}

/// Reports the members that are down, unless another blocker explains why.
fn down_members(snapshot: &Snapshot, view: &ClusterView, lost: &[LostMember]) -> Option<Blocker> {
    let down = view.members().filter(|row| !row.liveness.is_up());
    let down = down.filter(|row| lost.iter().all(|lost| lost.member.id != row.id));
    let ids = down.map(|row| row.id.to_string());
    let ids = ids.filter(|id| !lost_kube_nodes::is_stranded(snapshot, id));
    let names = Vec::from_iter(
        ids.map(|id| snapshot.last_pod_of(&id).map_or(format!("node {id}"), str::to_owned)),
    );
    let advice = match snapshot
        .pods
        .values()
        .find(|pod| names.contains(&pod.name) && is_isolated(snapshot, view, pod))
    {
        Some(pod) => format!("{} runs but reaches no peer, so check its DNS and network", pod.name),
        None => "check the pod and its Kubernetes node".to_owned(),
    };
    let message = format!("{} down: {advice}", names.join(", "));
    (!names.is_empty()).then_some(Blocker::MembersDown(message))
}
