//! Stops the node of `spec.stoppedPod` while its volume stays mounted, and starts it again.
//!
//! A ConfigMap names the pod, and a container that starts with that name answers only probes. So
//! both directions are a restart of the pod, and it stays stopped even while the operator is down.

use super::blocker::Blocker;
use super::bootstrap::pod_target;
use super::desired;
use super::step::Step;
use super::stopping::Obstacle;
use crate::render::names;
use crate::snapshot::{ObjectName, ObservedPod, Snapshot};

/// Returns the next step, and what to report.
pub fn plan(snapshot: &Snapshot, obstacle: Option<&Obstacle>) -> (Option<Step>, Option<Blocker>) {
    let wanted = snapshot.cluster.spec.stopped_pod.as_ref();
    let mut stopped = snapshot.pods.values().filter(|pod| pod.is_stopped() && !pod.deleting);
    if let Some(pod) = stopped.find(|pod| Some(&pod.name) != wanted) {
        return ((!is_named(snapshot, pod)).then(|| Step::DeleteUnreadyPod(pod_target(pod))), None);
    }
    let Some(name) = wanted else { return (None, None) };
    let waiting = |why: String| (None, Some(Blocker::StopWaiting { pod: name.clone(), why }));
    let Some(pod) = snapshot.pods.get(name).filter(|pod| !pod.deleting) else {
        return waiting("the cluster has no such pod at the moment".to_owned());
    };
    if pod.is_stopped() {
        return (None, None);
    }
    let template =
        snapshot.live_stateful_set(&pod.rack).map(|set| set["spec"]["template"].to_string());
    // Without the variable, the pod would start its node again and be evicted over and over.
    if !template.is_some_and(|text| text.contains(kvasir_config::STOPPED_HOST_VARIABLE)) {
        return waiting("its StatefulSet does not have the current pod template yet".to_owned());
    }
    if !pod.running {
        // Otherwise a crashing container would wait out its back-off first.
        let is_due = !is_named(snapshot, pod) || !pod.can_stay_stopped;
        return (is_due.then(|| Step::DeletePod(pod_target(pod))), None);
    }
    match obstacle {
        Some(Obstacle { message, .. }) => waiting(format!(
            "{message}; to stop it anyway, which can cost a quorum, run {} pod {name}",
            names::kubectl(&snapshot.cluster, "delete")
        )),
        None => (is_named(snapshot, pod).then(|| Step::Evict(pod_target(pod))), None),
    }
}

/// Returns the step that deletes the ConfigMap, for a cluster whose objects are not rendered.
pub fn forget_name(snapshot: &Snapshot) -> Option<Step> {
    desired::delete_step(snapshot, &map_name(snapshot))
}

fn map_name(snapshot: &Snapshot) -> ObjectName {
    ObjectName::new("ConfigMap", names::stopped(&snapshot.cluster))
}

/// Whether the live ConfigMap names the pod.
fn is_named(snapshot: &Snapshot, pod: &ObservedPod) -> bool {
    let cluster = &snapshot.cluster;
    let map = snapshot.objects.get(&map_name(snapshot));
    map.is_some_and(|map| map["data"][names::STOPPED_HOST] == names::pod_host(cluster, &pod.name))
}
