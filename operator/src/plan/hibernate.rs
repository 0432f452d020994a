//! A cluster that sleeps: its nodes stop, all at once, and everything else stays. The rows of the status stay as
//! they were too: they say how many pods each rack gets when it wakes, whatever the spec says by then.

use super::racks::RackPlan;
use super::refusal::Refusal;
use super::step::Step;
use super::{desired, shrinks};
use crate::snapshot::{ObjectName, Snapshot};

/// Does the spec want it to sleep? A node that has left, and whose pod is about to go, comes first: the other
/// changes go on where they were. A paused cluster keeps the pods that it has.
pub fn wanted_now(seen: &Snapshot) -> bool {
    let journal = seen.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    let keeps_pods = seen.cluster.spec.paused && seen.sets.values().any(|set| set.replicas > 0);
    seen.cluster.spec.hibernated && !keeps_pods && !journal.is_some_and(shrinks)
}

/// The objects as they should be, with no pods.
pub fn steps(seen: &Snapshot, racks: &[RackPlan]) -> (Vec<Step>, Vec<Refusal>) {
    let stopped = racks.iter().map(|plan| RackPlan { nodes: 0, retired: false, ..plan.clone() });
    let (steps, refusals) = desired::upkeep(seen, &stopped.collect::<Vec<_>>());
    let steps = steps.into_iter().map(|step| match step {
        Step::Apply(object) => stop(seen, object),
        other => other,
    });
    (steps.collect(), refusals)
}

/// The step that applies an object, by which a StatefulSet loses its pods if it has any.
fn stop(seen: &Snapshot, object: Box<serde_json::Value>) -> Step {
    let name = ObjectName::of(&object);
    let mut sets = seen.sets.values().filter(|_| name.kind == "StatefulSet");
    match sets.find(|set| set.name == name.name && set.replicas > 0) {
        Some(set) => Step::Stop {
            object,
            uid: set.uid.clone(),
            resource_version: set.resource_version.clone(),
        },
        None => Step::Apply(object),
    }
}
