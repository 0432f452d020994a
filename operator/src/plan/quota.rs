//! Keeps pods that hold no member from using up a ResourceQuota.
//!
//! A pod that the quota refuses is created as soon as another is deleted, and may take a member's
//! place. Its StatefulSet cannot correct that: while it fails to create a pod, it deletes none.

use super::bootstrap::pod_target;
use super::displacement::{self, is_spare};
use super::racks::{RackPlan, total_nodes};
use super::step::Step;
use super::view::ClusterView;
use crate::planted::{Bug, is_planted};
use crate::render::names;
use crate::snapshot::Snapshot;

/// Returns the name of a pod that a StatefulSet has yet to create.
pub fn missing_pod(snapshot: &Snapshot) -> Option<String> {
    let sets = snapshot.stateful_sets.iter().filter(|_| !is_planted(Bug::IgnoreQuotas));
    let mut wanted = sets.flat_map(|(rack, set)| {
        (0..set.replicas).map(|ordinal| names::pod(&snapshot.cluster, rack, ordinal))
    });
    wanted.find(|name| !snapshot.pods.contains_key(name))
}

/// Returns the step that removes a spare pod, or the wish for one, while a pod is missing.
pub fn step(snapshot: &Snapshot, view: &ClusterView, racks: &[RackPlan]) -> Option<Step> {
    missing_pod(snapshot)?;
    let mut spare =
        snapshot.pods.values().filter(|pod| !pod.deleting && is_spare(snapshot, view, pod));
    let left_over = spare.clone().find(|pod| {
        snapshot.stateful_sets.get(&pod.rack).is_some_and(|set| pod.ordinal >= set.replicas)
    });
    if let Some(pod) = left_over {
        return Some(Step::DiscardPod(pod_target(pod)));
    }
    snapshot.pod_refusal.as_ref()?;
    let mut unplaced = displacement::unplaced_members(snapshot, view);
    if unplaced.any(|row| !snapshot.pods.contains_key(&row.pod))
        && let Some(step) =
            spare.find_map(|pod| displacement::shrink(snapshot, view, &pod.rack, pod.ordinal))
    {
        return Some(step);
    }
    // The spec no longer wants a pod that was never created.
    let has_surplus = total_nodes(racks) > snapshot.cluster.spec.nodes;
    racks.iter().filter(|plan| has_surplus && plan.nodes > plan.wanted).find_map(|plan| {
        let (rack, last) = (&plan.rack.name, plan.nodes - 1);
        let is_missing = !snapshot.pods.contains_key(&names::pod(&snapshot.cluster, rack, last));
        displacement::shrink(snapshot, view, rack, last).filter(|_| is_missing)
    })
}
