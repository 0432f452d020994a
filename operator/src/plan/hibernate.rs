//! Hibernation stops all nodes at once and keeps everything else. That includes
//! `status.nodeStatuses`, which determines each rack's pod count on resume, even if the spec has
//! changed by then.

use super::blocker::Blocker;
use super::desired::WantedObjects;
use super::racks::RackPlan;
use super::step::Step;
use super::view::ClusterView;
use super::{desired, doomed, is_shrinking};
use crate::snapshot::{ObjectName, Snapshot};

/// Whether the cluster should hibernate in this pass. A leave that is already removing its pod
/// finishes first; other operations continue on resume. A paused cluster keeps its pods, and so
/// does one whose volumes are being deleted, until the last of those is given up.
pub fn should_hibernate(snapshot: &Snapshot) -> bool {
    let journal = snapshot.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    let runs = snapshot.stateful_sets.values().any(|set| set.replicas > 0);
    // A StatefulSet that is being recreated has no replicas, but its pods still run.
    let keeps_pods =
        (snapshot.cluster.spec.paused && runs) || doomed::recorded(snapshot).next().is_some();
    snapshot.cluster.spec.hibernated && !keeps_pods && !journal.is_some_and(is_shrinking)
}

/// Returns the steps that bring the objects to their desired state, with no pods.
pub fn steps(
    snapshot: &Snapshot,
    view: &ClusterView,
    wanted: WantedObjects,
) -> (Vec<Step>, Vec<Blocker>) {
    let stopped = |plan: &RackPlan| RackPlan { nodes: 0, retired: false, ..plan.clone() };
    let racks = &Vec::from_iter(wanted.racks.iter().map(stopped));
    let (steps, blockers) =
        desired::sync_objects(snapshot, view, WantedObjects { racks, ..wanted });
    let steps = steps.into_iter().map(|step| match step {
        Step::Apply(object) => stop_step(snapshot, object),
        other => other,
    });
    (steps.collect(), blockers)
}

/// Returns `Step::Stop` for a StatefulSet that still has pods, and `Step::Apply` otherwise.
fn stop_step(snapshot: &Snapshot, object: Box<serde_json::Value>) -> Step {
    let name = ObjectName::from_object(&object);
    let mut sets = snapshot.stateful_sets.values().filter(|_| name.kind == "StatefulSet");
    match sets.find(|set| set.name == name.name && set.replicas > 0) {
        Some(set) => Step::Stop {
            object,
            uid: set.uid.clone(),
            resource_version: set.resource_version.clone(),
        },
        None => Step::Apply(object),
    }
}
