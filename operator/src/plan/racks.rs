//! Computes the current and desired number of nodes in each rack.
//!
//! The spec determines the desired distribution ([`render::racks::spread`]). The current one
//! differs while nodes join or leave, and after racks were added or removed. A *retired* rack,
//! which was removed from the spec, is reconstructed from its StatefulSet, members or pods until it
//! is empty. Only a rack's highest ordinal can be removed, because that is how a StatefulSet
//! shrinks.

use std::collections::{BTreeMap, BTreeSet};

use super::blocker::Blocker;
use super::bootstrap::recorded_factors;
use super::view::{ClusterView, is_initialized};
use crate::crd::{NodeStatus, OperationType, Rack, USUAL_WEIGHT};
use crate::render;
use crate::snapshot::{ObjectName, ObservedPod, Snapshot};

/// A rack and its node counts. In a list, the spec's racks come first and retired racks last.
#[derive(Debug, Clone, PartialEq)]
pub struct RackPlan {
    pub rack: Rack,
    /// The current number of nodes: the replica count of its StatefulSet.
    pub nodes: i32,
    pub wanted: i32,
    /// Whether the rack was removed from the spec.
    pub retired: bool,
}

/// Returns all racks with their node counts. If a StatefulSet is missing, the count comes from its
/// pods and the last status, so that recreating it removes no pod.
pub fn current_racks(snapshot: &Snapshot, view: &ClusterView) -> Vec<RackPlan> {
    let spec = &snapshot.cluster.spec;
    let spec_racks = render::racks::from_spec(spec);
    let retired = retired_racks(snapshot, view, &spec_racks);
    let nodes = |rack: &Rack| match snapshot.stateful_sets.get(&rack.name) {
        // If someone else scaled the StatefulSet down, its members still need their pods.
        Some(set) => set.replicas.max(known_pod_count(snapshot, &rack.name, true)),
        None => known_pod_count(snapshot, &rack.name, false),
    };
    let plan =
        |rack: Rack, retired: bool| RackPlan { nodes: nodes(&rack), wanted: 0, retired, rack };
    let spec_racks = spec_racks.into_iter().map(|rack| plan(rack, false));
    with_wanted_counts(
        snapshot,
        spec_racks.chain(retired.into_iter().map(|rack| plan(rack, true))).collect(),
    )
}

/// Sets the desired count of each rack, given the current counts. A rack whose extra pod is an
/// unschedulable spare gives it up first: a member of another rack would have to wait for it.
fn with_wanted_counts(snapshot: &Snapshot, mut racks: Vec<RackPlan>) -> Vec<RackPlan> {
    let spec_racks = racks.iter().filter(|plan| !plan.retired);
    let (even, _) = render::racks::even_share(&snapshot.cluster.spec);
    let rank = |plan: &RackPlan| match plan.nodes > even && is_spare(snapshot, plan, even) {
        true => 2 * even + 1,
        false => 2 * plan.nodes,
    };
    let ranks = spec_racks.map(|plan| (plan.rack.name.clone(), rank(plan))).collect();
    let wanted = render::racks::spread(&snapshot.cluster.spec, &ranks);
    for plan in racks.iter_mut().filter(|plan| !plan.retired) {
        plan.wanted = wanted.get(&plan.rack.name).copied().unwrap_or(0);
    }
    super::doomed::add_spare(snapshot, &mut racks);
    racks
}

/// Whether this pod of the rack cannot be scheduled, and belongs to no member.
fn is_spare(snapshot: &Snapshot, plan: &RackPlan, ordinal: i32) -> bool {
    snapshot.pods.values().any(|pod| {
        (&pod.rack, pod.ordinal) == (&plan.rack.name, ordinal)
            && pod.kube_node.is_empty()
            && !pod.scheduler_message.is_empty()
            && snapshot.member_rows().all(|row| row.pod != pod.name)
    })
}

/// Returns the racks as they will be after the last node of `rack` is removed.
pub fn without_one(snapshot: &Snapshot, mut racks: Vec<RackPlan>, rack: &str) -> Vec<RackPlan> {
    racks.iter_mut().filter(|plan| plan.rack.name == rack).for_each(|plan| plan.nodes -= 1);
    with_wanted_counts(snapshot, racks)
}

/// Returns the retired racks that still have a StatefulSet, members or pods, in order of name.
fn retired_racks(snapshot: &Snapshot, view: &ClusterView, spec_racks: &[Rack]) -> Vec<Rack> {
    let sets =
        snapshot.stateful_sets.iter().filter(|(_, set)| set.owned).map(|(name, _)| name.as_str());
    let members = view.members().map(|row| row.rack.as_str());
    let pods = snapshot.pods.values().map(|pod| pod.rack.as_str());
    let recorded = snapshot.member_rows().map(|row| row.rack.as_str());
    let names: BTreeSet<&str> = sets.chain(members).chain(recorded).chain(pods).collect();
    let is_removed =
        |name: &&str| !name.is_empty() && spec_racks.iter().all(|rack| rack.name != **name);
    let names = names.into_iter().filter(is_removed);
    let racks = names.filter_map(|name| {
        rack_from_stateful_set(snapshot, name)
            .or_else(|| rack_from_members(view, name))
            .or_else(|| rack_from_status(snapshot, view, name))
            .or_else(|| rack_from_pods(snapshot, view, name))
    });
    let factors = recorded_factors(&snapshot.cluster);
    let is_witness = |rack: &Rack| !factors.contains_key(&rack.datacenter);
    racks.map(|rack| Rack { witness: is_witness(&rack), ..rack }).collect()
}

fn rack_from_stateful_set(snapshot: &Snapshot, name: &str) -> Option<Rack> {
    let set = snapshot.stateful_sets.get(name).filter(|set| set.owned)?;
    let object = snapshot.objects.get(&ObjectName::new("StatefulSet", set.name.clone()))?;
    render::racks::from_stateful_set(object, &snapshot.cluster.spec.resources)
}

/// Reconstructs a rack whose StatefulSet is gone. It needs no node selector, because the volumes
/// determine where its pods can run.
fn rack_from_members(view: &ClusterView, name: &str) -> Option<Rack> {
    let row = view.members().find(|row| row.rack == name)?;
    Some(Rack {
        name: name.to_owned(),
        datacenter: row.datacenter.clone(),
        zone: row.zone.clone(),
        node_selector: BTreeMap::new(),
        weight: i32::try_from(row.weight).unwrap_or(USUAL_WEIGHT),
        ..Rack::default()
    })
}

/// Reconstructs a rack from its saved pod template while no node reports the members, as when its
/// StatefulSet is being recreated at the end of a hibernation.
fn rack_from_status(snapshot: &Snapshot, view: &ClusterView, name: &str) -> Option<Rack> {
    snapshot.member_rows().find(|row| row.rack == name && view.cluster().is_none())?;
    let rollout = snapshot.cluster.status.as_ref()?.rollout.as_ref()?;
    let saved = rollout.working.iter().find(|saved| saved.rack == name)?;
    let template = serde_json::from_str(&saved.template).ok()?;
    render::racks::from_template(name, &template, &snapshot.cluster.spec.resources)
}

/// Reconstructs a rack that has neither a StatefulSet nor members, so that its last pods are
/// adopted, and then removed with the usual checks.
fn rack_from_pods(snapshot: &Snapshot, view: &ClusterView, name: &str) -> Option<Rack> {
    // Only a responding node can tell that the rack has no members.
    view.cluster()?;
    let pod = snapshot.pods.values().find(|pod| {
        !pod.deleting && pod.name == render::names::pod(&snapshot.cluster, name, pod.ordinal)
    })?;
    Some(Rack { name: name.to_owned(), datacenter: pod.datacenter.clone(), ..Rack::default() })
}

/// Reports racks whose members are in a different data center or zone than the spec gives. This
/// happens if a rack's name is reused before all its old nodes have left.
pub fn location_conflicts(snapshot: &Snapshot, view: &ClusterView) -> Vec<Blocker> {
    let describe_location = |datacenter: &str, zone: &str| match zone {
        "" => format!("data center {datacenter}"),
        zone => format!("data center {datacenter}, zone {zone}"),
    };
    let racks = render::racks::from_spec(&snapshot.cluster.spec).into_iter();
    let found = racks.filter_map(|rack| {
        let other = view.members().find(|row| {
            row.rack == rack.name && (row.datacenter != rack.datacenter || row.zone != rack.zone)
        })?;
        Some(Blocker::RackLocationMismatch {
            found: describe_location(&other.datacenter, &other.zone),
            wanted: describe_location(&rack.datacenter, &rack.zone),
            rack: rack.name,
        })
    });
    found.collect()
}

/// Blocks a new cluster if retained volumes exist but the spec has a pod for none of them, because
/// the pods would ignore that data and form an empty cluster. One matching volume suffices, since it
/// holds the member list from which the other racks are reconstructed.
pub fn unreachable_volumes(snapshot: &Snapshot) -> Option<Blocker> {
    if !snapshot.stateful_sets.is_empty() || is_initialized(snapshot) {
        return None;
    }
    let counts = render::racks::spread(&snapshot.cluster.spec, &BTreeMap::new());
    let kept = snapshot.volumes.values().filter(|volume| !volume.deleting);
    let (used, others): (Vec<_>, Vec<_>) =
        kept.partition(|volume| volume.annotation(render::names::CLUSTER_ID).is_some());
    let retained = if used.is_empty() { others } else { used };
    if retained.iter().any(|volume| Some(&volume.ordinal) < counts.get(&volume.rack)) {
        return None;
    }
    let first = retained.iter().min_by_key(|it| (!counts.contains_key(&it.rack), it.ordinal))?;
    let (claim, rack) = (first.name.clone(), first.rack.clone());
    Some(match counts.contains_key(&rack) {
        true => Blocker::RetainedPod { claim, rack, nodes: first.ordinal + 1 },
        false => Blocker::RetainedRack { claim, rack },
    })
}

/// Whether the spec wants this pod, given its rack and ordinal.
pub fn wants_pod(snapshot: &Snapshot, racks: &[RackPlan], pod: &str) -> bool {
    let (Some(rack), Some(number)) = (rack_of(snapshot, pod), ordinal(pod)) else { return false };
    racks.iter().any(|plan| plan.rack.name == rack && number < plan.wanted)
}

/// Adds nodes until there are `wanted` in total. If the total is right but the distribution is not,
/// adds one more, so that the new node joins before an old one leaves. Never shrinks a rack.
pub fn scaled_up(racks: &[RackPlan], wanted: i32) -> Vec<RackPlan> {
    let mut racks = racks.to_vec();
    let uneven = racks.iter().any(|rack| rack.nodes < rack.wanted);
    let more = match wanted - total_nodes(&racks) {
        0 if uneven => 1,
        more => more,
    };
    for _ in 0..more {
        let lacking = racks.iter_mut().filter(|rack| rack.nodes < rack.wanted);
        // Ties go to the first rack.
        let Some(emptiest) = lacking.min_by_key(|rack| rack.nodes - rack.wanted) else { break };
        emptiest.nodes += 1;
    }
    racks
}

/// Returns the number of pods that a rack has according to the last status and the existing pods.
/// With `members_only`, counts only members that had a pod in the last status.
fn known_pod_count(snapshot: &Snapshot, rack: &str, members_only: bool) -> i32 {
    let status = snapshot.cluster.status.as_ref();
    let rows = status.into_iter().flat_map(|status| &status.node_statuses);
    let is_member_with_pod = |row: &&NodeStatus| !row.machine.is_empty() && !row.pod_uid.is_empty();
    let rows = rows
        .filter(|row| row.rack == rack && (!members_only || is_member_with_pod(row)))
        .filter_map(|row| ordinal(&row.pod));
    let pods = snapshot
        .pods
        .values()
        .filter(|pod| !members_only && pod.rack == rack)
        .map(|pod| pod.ordinal);
    let count = rows.chain(pods).max().map_or(0, |highest| highest + 1);
    match status.and_then(|status| status.operation.as_ref()) {
        Some(operation) if operation.kind == OperationType::Leave => {
            let is_shrinking = super::is_shrinking(operation);
            let in_rack =
                snapshot.pods.values().any(|pod| pod.name == operation.pod && pod.rack == rack)
                    || rack_of(snapshot, &operation.pod).as_deref() == Some(rack);
            match ordinal(&operation.pod) {
                Some(leaving_ordinal) if is_shrinking && in_rack => count.min(leaving_ordinal),
                _ => count,
            }
        }
        _ => count,
    }
}

/// Returns the rack of a pod, from the pod itself, its StatefulSet or the last status.
pub fn rack_of(snapshot: &Snapshot, pod: &str) -> Option<String> {
    if let Some(pod) = snapshot.pods.get(pod) {
        return Some(pod.rack.clone());
    }
    if let Some((rack, _)) = snapshot.stateful_sets.iter().find(|(_, set)| {
        pod.strip_prefix(&set.name).is_some_and(|rest| {
            rest.strip_prefix('-').is_some_and(|digits| digits.parse::<i32>().is_ok())
        })
    }) {
        return Some(rack.clone());
    }
    let status = snapshot.cluster.status.as_ref()?;
    let row = status.node_statuses.iter().find(|row| row.pod == pod)?;
    Some(row.rack.clone())
}

pub fn ordinal(pod: &str) -> Option<i32> {
    pod.rsplit_once('-')?.1.parse().ok()
}

pub fn total_nodes(racks: &[RackPlan]) -> i32 {
    racks.iter().map(|rack| rack.nodes).sum()
}

/// Returns the pods that could be removed next: the highest ordinal of each rack with excess nodes,
/// provided that its data center has more nodes than its replication factor. Racks with the largest
/// excess come first, and later racks win ties.
pub fn removal_candidates<'a>(
    snapshot: &'a Snapshot,
    racks: &[RackPlan],
) -> Vec<(RackPlan, Option<&'a ObservedPod>)> {
    let spec = &snapshot.cluster.spec;
    let nodes_in_datacenter = |datacenter: &str| -> i32 {
        racks.iter().filter(|plan| plan.rack.datacenter == datacenter).map(|plan| plan.nodes).sum()
    };
    let has_excess = |plan: &&RackPlan| {
        let datacenter = &plan.rack.datacenter;
        let mut factors = spec.replication.factors.iter();
        let factor = factors.find(|factor| factor.datacenter == *datacenter);
        let minimum = factor.map_or(0, |factor| factor.factor);
        plan.nodes > plan.wanted && nodes_in_datacenter(datacenter) > minimum
    };
    let mut racks: Vec<(usize, &RackPlan)> =
        racks.iter().enumerate().filter(|(_, plan)| has_excess(plan)).collect();
    racks.sort_by_key(|(index, plan)| {
        (std::cmp::Reverse(plan.nodes - plan.wanted), std::cmp::Reverse(*index))
    });
    let pod = |plan: &RackPlan| {
        let mut pods = snapshot.pods.values();
        pods.find(|pod| pod.rack == plan.rack.name && pod.ordinal == plan.nodes - 1)
    };
    racks.into_iter().map(|(_, plan)| (plan.clone(), pod(plan))).collect()
}
