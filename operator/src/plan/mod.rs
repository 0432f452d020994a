//! The planner: a pure function from observed state to the next steps, with a reason for each
//! blocked change.
//!
//! Each reconcile pass combines the nodes' responses ([`view`]) and checks whether changes are
//! allowed. It then advances the current operation or starts the next ([`journal`]), and brings the
//! Kubernetes objects to their desired state ([`desired`]). The operation is recorded in the status
//! (the *journal*), which is written before any step runs.
//!
//! Invariants:
//! - At most one operation is in progress.
//! - Nothing is concluded from a missing response or object.
//! - Every step that removes something identifies it by UID.
//! - A pod is deleted only while all replicas are up, or if it is not running.

pub mod access;
pub mod backup;
pub mod blocker;
pub mod bootstrap;
pub mod bucket;
pub mod certificates;
mod conditions;
pub mod desired;
mod endpoints;
pub mod hibernate;
pub mod journal;
pub mod leave;
pub mod lost_kube_nodes;
pub mod membership;
pub mod moves;
pub mod racks;
pub mod rebalance;
pub mod repair;
pub mod replace;
pub mod restore;
pub mod rollout;
pub mod shrink;
pub mod status;
pub mod step;
mod tokens;
pub mod unschedulable;
pub mod user;
pub mod view;
pub mod volumes;

use std::collections::BTreeMap;
use std::time::Duration;

use kvasir_admin_api::{OperationState, OperationStatus};
use kvasir_core::id::NodeId;

pub use blocker::Blocker;
pub use step::{Plan, PodTarget, Step};

use crate::crd::{Operation, OperationStep, OperationType};
use crate::render::{check, names};
use crate::snapshot::{ObservedNode, Snapshot};
use journal::JournalPlan;
use racks::RackPlan;
use status::StatusInputs;
use view::ClusterView;

/// Requeue interval while a change is in progress.
const BUSY_REQUEUE: Duration = Duration::from_secs(2);
/// Requeue interval of an idle cluster. Nodes can change state without any Kubernetes event.
const IDLE_REQUEUE: Duration = Duration::from_secs(30);

pub fn plan(snapshot: &Snapshot) -> Plan {
    let (view, conflict) = ClusterView::from_snapshot(snapshot);
    let mut blockers: Vec<Blocker> = conflict.into_iter().collect();
    blockers.extend(validate_spec(snapshot, &view));
    blockers.extend(access::blocker(snapshot));
    let hibernating = hibernate::should_hibernate(snapshot);
    if !hibernating {
        blockers.extend(find_problems(snapshot, &view));
    }
    let restore_status = restore::restore_status(snapshot, &view);
    blockers.extend(restore::failure_blocker(snapshot, restore_status.as_ref()));
    let current_racks = racks::current_racks(snapshot, &view);
    let stopped = snapshot.cluster.spec.paused
        || snapshot.cluster.metadata.deletion_timestamp.is_some()
        || blockers.iter().any(Blocker::blocks_all_changes);
    let (mut steps, operation) = if stopped {
        let journal = snapshot.cluster.status.as_ref().and_then(|status| status.operation.clone());
        (Vec::new(), journal)
    } else if hibernating {
        let (steps, name_conflicts) = hibernate::steps(snapshot, &current_racks);
        blockers.extend(name_conflicts);
        (steps, snapshot.cluster.status.as_ref().and_then(|status| status.operation.clone()))
    } else {
        let journal_plan = journal::plan_operation(snapshot, &view, &current_racks);
        collect_steps(snapshot, &view, &current_racks, journal_plan, &mut blockers)
    };
    steps.extend(
        restore::step(snapshot, &view, restore_status.as_ref(), hibernating).filter(|_| !stopped),
    );
    blockers.extend(unschedulable::blocker(snapshot).filter(|_| !hibernating));
    blockers.extend(
        snapshot.pod_blocked_reason.clone().filter(|_| !hibernating).map(Blocker::PodBlocked),
    );
    blockers.extend(volumes::expansion_blocker(snapshot));
    let changing = steps.iter().any(|step| !step.is_repair_request());
    steps.splice(..0, endpoints::steps(snapshot));
    let inputs = StatusInputs {
        view: &view,
        operation,
        blockers: &blockers,
        restore: restore_status,
        changing,
    };
    let status = status::status(snapshot, &inputs);
    let is_idle = ["Running", "Hibernated"].contains(&status.phase.as_str());
    let is_propagating = certificates::plan(snapshot).is_busy() || access::is_propagating(snapshot);
    let has_steps = !steps.is_empty();
    let busy =
        is_propagating || has_steps || (status.operation.is_some() && !hibernating) || !is_idle;
    Plan { steps, status, requeue: if busy { BUSY_REQUEUE } else { IDLE_REQUEUE } }
}

/// Returns the steps that update Kubernetes objects, followed by the operation's steps.
fn collect_steps(
    snapshot: &Snapshot,
    view: &ClusterView,
    current_racks: &[RackPlan],
    journal_plan: JournalPlan,
    blockers: &mut Vec<Blocker>,
) -> (Vec<Step>, Option<Operation>) {
    blockers.extend(journal_plan.blockers);
    let racks = desired_racks(snapshot, view, current_racks, journal_plan.operation.as_ref());
    let (mut steps, name_conflicts) = desired::sync_objects(snapshot, &racks);
    blockers.extend(name_conflicts);
    steps.extend(volumes::sync_pvcs(snapshot));
    let is_shrinking = journal_plan.steps.iter().any(|step| matches!(step, Step::Shrink { .. }));
    if is_shrinking {
        // Another write to the StatefulSet would invalidate the shrink's resourceVersion.
        steps
            .retain(|step| !matches!(step, Step::Apply(object) if object["kind"] == "StatefulSet"));
    }
    steps.extend(journal_plan.steps);
    steps.extend(lost_kube_nodes::step(snapshot, view, journal_plan.operation.as_ref()));
    (steps, journal_plan.operation)
}

/// Returns the number of pods per rack. Unless a node is leaving, the numbers grow to cover
/// `spec.nodes` and any members without a pod.
fn desired_racks(
    snapshot: &Snapshot,
    view: &ClusterView,
    current_racks: &[RackPlan],
    operation: Option<&Operation>,
) -> Vec<RackPlan> {
    let mut racks = current_racks.to_vec();
    if operation.is_some_and(|operation| operation.kind == OperationType::Leave) {
        return racks;
    }
    for plan in &mut racks {
        plan.nodes = plan.nodes.max(members_needing_pods(snapshot, view, &plan.rack.name));
    }
    racks::scaled_up(&racks, snapshot.cluster.spec.nodes)
}

/// Counts the ring members in a rack that need a pod. The spec and the StatefulSets are ignored,
/// because they may be older than the ring, for example after a rollback of the API server. A
/// member that is being replaced shares its successor's pod.
fn members_needing_pods(snapshot: &Snapshot, view: &ClusterView, rack: &str) -> i32 {
    let running = view.newest().map_or(&[][..], |status| &status.operations);
    let lost = replace::lost_members(snapshot, view);
    let replaced = |id: NodeId| {
        let replaces = |status: &OperationStatus| status.request.replaces == Some(id);
        running.iter().any(|status| moves::is_running(status) && replaces(status))
            || lost.iter().any(|lost| lost.member.id == id)
    };
    let in_rack = view.members().filter(|row| row.rack == rack);
    let count = in_rack.filter(|row| !replaced(row.id)).count();
    let count = i32::try_from(count).unwrap_or(i32::MAX);
    if view.check_majority().is_ok() {
        return count;
    }
    // Without a majority, the member list may include nodes that have left, so create pods only for
    // volumes that still exist. These may hold the missing majority, and an extra pod is harmless.
    let volumes =
        snapshot.volumes.values().filter(|volume| volume.rack == rack && !volume.deleting);
    count.min(volumes.map(|volume| volume.ordinal + 1).max().unwrap_or(0))
}

/// Whether the operation is a leave that has started to remove its pod and cannot be cancelled.
pub fn is_shrinking(operation: &Operation) -> bool {
    operation.kind == OperationType::Leave
        && matches!(operation.step, OperationStep::Shrinking | OperationStep::Volume)
}

fn validate_spec(snapshot: &Snapshot, view: &ClusterView) -> Vec<Blocker> {
    let spec = &snapshot.cluster.spec;
    let mut blockers: Vec<Blocker> = check::check(spec)
        .iter()
        .map(|invalid| Blocker::InvalidSpec(invalid.to_string()))
        .collect();
    // Ignore rejections of an earlier `metadata.generation`, since the spec has changed.
    let generation = snapshot.cluster.metadata.generation;
    let refused = snapshot
        .failures
        .iter()
        .filter(|failure| failure.invalid_spec && failure.generation == generation);
    blockers.extend(refused.map(|failure| Blocker::ObjectRejected(failure.message.clone())));
    blockers.extend(racks::location_conflicts(snapshot, view));
    blockers.extend(racks::unreachable_volumes(snapshot));
    if let Some(cluster) = view.cluster() {
        if cluster.cluster_name != spec.cluster_name {
            blockers.push(Blocker::ClusterNameMismatch {
                found: cluster.cluster_name.clone(),
                wanted: spec.cluster_name.clone(),
            });
        }
        let wanted = bootstrap::replication_factors(spec);
        if cluster.replication != wanted {
            let format_factors = |factors: &BTreeMap<String, u32>| {
                let all: Vec<String> = factors
                    .iter()
                    .map(|(datacenter, factor)| format!("{datacenter}={factor}"))
                    .collect();
                all.join(",")
            };
            blockers.push(Blocker::ReplicationMismatch {
                found: format_factors(&cluster.replication),
                wanted: format_factors(&wanted),
            });
        }
    }
    blockers
}

fn find_problems(snapshot: &Snapshot, view: &ClusterView) -> Vec<Blocker> {
    let mut blockers = Vec::new();
    for pod in snapshot.pods.values() {
        if let ObservedNode::Denied(reason) = &pod.node {
            let secret = names::token_secret(&snapshot.cluster);
            blockers.push(Blocker::Unauthorized {
                pod: pod.name.clone(),
                secret,
                why: reason.clone(),
            });
        }
    }
    for (pod, found) in &view.foreign {
        blockers.push(Blocker::ForeignVolume {
            pod: pod.name.clone(),
            claim: pod.volume.clone(),
            found: found.clone(),
        });
    }
    let lost = replace::lost_members(snapshot, view);
    for lost in &lost {
        blockers.push(Blocker::LostVolume {
            pod: lost.pod.name.clone(),
            node: lost.member.id.to_string(),
            claim: lost.pod.volume.clone(),
        });
    }
    blockers.extend(lost_kube_nodes::blockers(snapshot, view));
    let status = snapshot.cluster.status.as_ref();
    let rows = status.map_or(&[][..], |status| &status.node_statuses);
    let mut down = Vec::new();
    for row in view.members().filter(|row| !row.liveness.is_up()) {
        let id = row.id.to_string();
        let known = rows.iter().find(|known| known.node_id == id && !known.pod.is_empty());
        if lost.iter().all(|lost| lost.member.id != row.id)
            && !lost_kube_nodes::is_stranded(snapshot, &id)
        {
            down.push(known.map_or(format!("node {id}"), |known| known.pod.clone()));
        }
    }
    if !down.is_empty() {
        let message = format!("{} down: check the pod and its Kubernetes node", down.join(", "));
        blockers.push(Blocker::MembersDown(message));
    }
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

#[cfg(test)]
mod tests;
