//! Runs cluster operations (join, leave, restart, ...) one at a time.
//!
//! The *journal* is `status.operation`, which records the operation in progress. It is written
//! before any step runs, and every step can be repeated, so the operator can resume after a crash
//! at any point. An operation is *due* if the cluster's state calls for it. A *pass* is one
//! reconciliation.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kvasir_admin_api::problem::code;

use super::blocker::Blocker;
use super::racks::{self, RackPlan};
use super::step::Step;
use super::view::ClusterView;
use super::{
    bootstrap, leave, membership, moves, rebalance, repair, replace, rollout, shape, shrink,
};
use crate::crd::{Operation, OperationStep, OperationType};
use crate::render;
use crate::snapshot::{ObjectName, Snapshot};

/// Error codes with which the nodes keep rejecting a request until something changes.
const PERMANENT_ERRORS: [&str; 7] = [
    code::BAD_REQUEST,
    code::TOKEN_REQUIRED,
    code::TOKEN_REFUSED,
    code::OPERATION_CONFLICT,
    code::PLACE_DIFFERS,
    code::ILLEGAL_CHANGE,
    code::UNSUPPORTED_OPERATION,
];
/// How long nodes may reject a new admin token, because the kubelet updates Secrets late.
const TOKEN_PROPAGATION_TIME: SignedDuration = SignedDuration::from_mins(3);
/// Delay after which a permanently rejected operation is retried anyway.
const RETRY_REJECTED_AFTER: SignedDuration = SignedDuration::from_mins(5);

/// The result of advancing an operation once.
#[derive(Debug, Clone, PartialEq)]
pub enum Progress {
    /// The operation has completed, or has nothing left to do.
    Finished,
    /// The operation cannot advance yet.
    Wait,
    /// Run this step, and check again in the next pass.
    Step(Step),
    /// Continue from this new state in the same pass.
    Advance(Operation),
    /// Record this new state, and check again in the next pass.
    Record(Operation),
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct JournalPlan {
    /// The new contents of the journal.
    pub operation: Option<Operation>,
    pub steps: Vec<Step>,
    /// The reasons why a due operation is not started.
    pub blockers: Vec<Blocker>,
}

impl JournalPlan {
    pub fn unchanged(snapshot: &Snapshot) -> Self {
        let operation =
            snapshot.cluster.status.as_ref().and_then(|status| status.operation.clone());
        Self { operation, ..Self::default() }
    }
}

pub fn new_operation(snapshot: &Snapshot, kind: OperationType) -> Operation {
    Operation::new(kind, Time(snapshot.now))
}

/// Advances the operation in the journal, or starts the one that is due.
pub fn plan_operation(snapshot: &Snapshot, view: &ClusterView, racks: &[RackPlan]) -> JournalPlan {
    let journal = snapshot.cluster.status.as_ref().and_then(|status| status.operation.clone());
    let mut planned = JournalPlan::default();
    if let (Some(journal), Some(replace)) = (&journal, replace::due(snapshot, view))
        && replace::may_interrupt(view, journal, &replace)
    {
        advance(snapshot, view, racks, replace, &mut planned);
        return planned;
    }
    let rejected = |operation: &&Operation| is_still_rejected(snapshot, view, racks, operation);
    if let Some(rejected) = journal.as_ref().filter(rejected) {
        planned.blockers.push(rejection_blocker(snapshot, view, rejected, &rejected.refusal));
        // A spec change that is waiting to be rolled out may fix the rejection.
        match rollout::due(snapshot, view) {
            Ok(Some(restart)) => drop(advance(snapshot, view, racks, restart, &mut planned)),
            Ok(None) => planned.operation = journal,
            Err(blocker) => {
                planned.blockers.push(blocker);
                planned.operation = journal;
            }
        }
        return planned;
    }
    if let Some(step) =
        journal.as_ref().and_then(|operation| replace_broken_pod(snapshot, view, operation))
    {
        return JournalPlan { operation: journal, steps: vec![step], ..planned };
    }
    match journal {
        // Any other operation preempts a repair, which the nodes continue on their own.
        Some(repair) if repair.kind == OperationType::Repair => {
            let urgent = next_operation(snapshot, view, racks, &mut planned.blockers);
            advance(snapshot, view, racks, urgent.unwrap_or(repair), &mut planned);
        }
        // A pod that does not restart blocks the rollout, but not membership changes.
        Some(restart) if restart.kind == OperationType::Restart => {
            let urgent = next_membership_change(snapshot, view, racks, &mut planned.blockers);
            advance(snapshot, view, racks, urgent.unwrap_or(restart), &mut planned);
        }
        Some(operation) => {
            advance(snapshot, view, racks, operation, &mut planned);
        }
        None => {
            let due = next_operation(snapshot, view, racks, &mut planned.blockers);
            if let Some(operation) = due.or_else(|| repair::due(snapshot, view)) {
                advance(snapshot, view, racks, operation, &mut planned);
            }
        }
    }
    planned
}

/// Replaces lost members and does nothing else, for a cluster whose spec is invalid.
pub fn plan_replacement(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
) -> JournalPlan {
    let unchanged = JournalPlan::unchanged(snapshot);
    let is_rejected = |operation: &Operation| is_still_rejected(snapshot, view, racks, operation);
    let is_running =
        |operation| moves::reported_status(view, operation).is_some_and(moves::is_running);
    let operation = match (&unchanged.operation, replace::due(snapshot, view)) {
        (Some(journal), Some(due)) if replace::may_interrupt(view, journal, &due) => due,
        (Some(journal), _) if journal.kind == OperationType::Replace && is_rejected(journal) => {
            return unchanged;
        }
        (Some(journal), _) if journal.kind == OperationType::Replace => journal.clone(),
        // Advancing it cancels it, because a replace is due.
        (Some(journal), Some(_)) if is_running(journal) => journal.clone(),
        (_, Some(due)) => due,
        (_, None) => return unchanged,
    };
    let mut planned = JournalPlan::default();
    advance(snapshot, view, racks, operation, &mut planned);
    planned
}

/// Describes the nodes' rejection. Adds a remedy if the pod that is to replace a lost member shares
/// its Kubernetes node with another member.
fn rejection_blocker(
    snapshot: &Snapshot,
    view: &ClusterView,
    operation: &Operation,
    reason: &str,
) -> Blocker {
    let empty = snapshot
        .pods
        .get(&operation.pod)
        .filter(|pod| view.node_id_of(pod).is_some() && !view.has_member(pod));
    let colocated = empty.filter(|pod| {
        snapshot
            .pods
            .values()
            .any(|other| other.kube_node == pod.kube_node && view.has_member(other))
    });
    let reason = match colocated {
        Some(pod) if operation.kind == OperationType::Replace => format!(
            "{reason}; {0} has no data yet and shares Kubernetes node {1} with a member: make another one \
             schedulable, then run {2}",
            pod.name,
            pod.kube_node,
            render::names::delete_volume_command(&snapshot.cluster, &pod.name)
        ),
        _ => reason.to_owned(),
    };
    Blocker::OperationRejected { id: operation.id.clone(), why: reason }
}

/// Removes an outdated pod that fails, since `operation` may be waiting for it.
fn replace_broken_pod(
    snapshot: &Snapshot,
    view: &ClusterView,
    operation: &Operation,
) -> Option<Step> {
    let pod = rollout::broken_outdated_pod(snapshot, view)?;
    let is_restarting_pod = operation.kind == OperationType::Restart && operation.pod == pod.name;
    let must_wait = is_restarting_pod || super::is_shrinking(operation);
    (!must_wait).then(|| rollout::removal(snapshot, view, pod))
}

/// Whether the operation was permanently rejected and should not be retried yet. A change of its
/// pod, the cluster document or the spec allows a retry, as does `RETRY_REJECTED_AFTER`.
fn is_still_rejected(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    operation: &Operation,
) -> bool {
    let pod_wanted = racks::wants_pod(snapshot, racks, &operation.pod);
    let wanted = match operation.kind {
        OperationType::Join => pod_wanted,
        OperationType::Leave => !pod_wanted || super::doomed::is_handover(snapshot, operation),
        OperationType::Rebalance => shape::is_wanted(snapshot, view, operation),
        _ => true,
    };
    let same_pod = moves::changes_shape(operation)
        || snapshot.pods.get(&operation.pod).is_some_and(|pod| pod.uid == operation.pod_uid);
    let since = snapshot.now.duration_since(operation.started_at.0);
    !operation.refusal.is_empty()
        && wanted
        && same_pod
        && operation.base_epoch == view.epoch()
        && since < RETRY_REJECTED_AFTER
}

/// Returns the error message if the nodes permanently rejected this step in the last pass.
fn permanent_rejection(snapshot: &Snapshot, step: &Step) -> Option<String> {
    let failure = snapshot.failures.iter().find(|failure| failure.step == step.describe())?;
    let problem = failure.problem.as_ref()?;
    if problem.code == code::TOKEN_REFUSED && is_token_propagating(snapshot) {
        return None;
    }
    PERMANENT_ERRORS
        .contains(&problem.code.as_str())
        .then(|| failure.message.chars().take(1_000).collect())
}

/// Whether the admin token is so new that nodes may not have loaded it.
fn is_token_propagating(snapshot: &Snapshot) -> bool {
    let name = ObjectName::from_object(&render::token_secret(&snapshot.cluster));
    let created =
        snapshot.objects.get(&name).map(|secret| &secret["metadata"]["creationTimestamp"]);
    let created = created.and_then(|created| created.as_str()?.parse::<Timestamp>().ok());
    created.is_some_and(|created| snapshot.now.duration_since(created) < TOKEN_PROPAGATION_TIME)
}

/// Advances the operation until it needs a step, must wait or finishes. Returns whether it remains
/// in the journal. The next operation starts only in a later pass, from a fresh snapshot.
fn advance(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    mut operation: Operation,
    planned: &mut JournalPlan,
) -> bool {
    for _ in 0..8 {
        match advance_once(snapshot, view, racks, &operation) {
            Progress::Finished => return false,
            Progress::Advance(next) => operation = next,
            Progress::Record(next) => {
                operation = next;
                break;
            }
            Progress::Wait => break,
            Progress::Step(step) => {
                match permanent_rejection(snapshot, &step) {
                    // Drop the operation. A repair is retried after a delay, and a rebalance once
                    // the members or their partitions change.
                    Some(_) if ends_on_rejection(&operation) => return false,
                    Some(reason) => {
                        planned
                            .blockers
                            .push(rejection_blocker(snapshot, view, &operation, &reason));
                        (operation.refusal, operation.started_at) = (reason, Time(snapshot.now));
                        operation.base_epoch = view.epoch();
                    }
                    None => {
                        operation.refusal = String::new();
                        planned.steps.push(step);
                    }
                }
                break;
            }
        }
    }
    planned.operation = Some(operation);
    true
}

fn ends_on_rejection(operation: &Operation) -> bool {
    !moves::changes_shape(operation)
        && matches!(operation.kind, OperationType::Repair | OperationType::Rebalance)
}

fn advance_once(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    operation: &Operation,
) -> Progress {
    match operation.kind {
        OperationType::Form if view.cluster_id.is_some() => Progress::Finished,
        // Repeat the request until the nodes report a cluster ID. They never form a cluster twice.
        OperationType::Form => bootstrap::plan_formation(snapshot, view, racks)
            .map_or(Progress::Finished, Progress::Step),
        OperationType::Join => membership::advance_join(snapshot, view, racks, operation),
        OperationType::Replace => replace::advance(snapshot, view, operation),
        OperationType::Rebalance if moves::changes_shape(operation) => {
            shape::advance(snapshot, view, operation)
        }
        OperationType::Rebalance => rebalance::advance(snapshot, view, operation),
        OperationType::Relocate => membership::advance_relocate(snapshot, view, operation),
        OperationType::Restart => rollout::advance(snapshot, view, operation),
        OperationType::Repair => repair::advance(snapshot, view, operation),
        OperationType::Leave => match operation.step {
            OperationStep::Requested | OperationStep::Posted | OperationStep::Cancelling => {
                if operation.node_id.is_empty() {
                    shrink::advance_unformed(view, operation)
                } else {
                    leave::advance(snapshot, view, racks, operation)
                }
            }
            OperationStep::Verified | OperationStep::Shrinking => {
                shrink::advance_shrink(snapshot, view, operation)
            }
            OperationStep::Volume => shrink::advance_volume(snapshot, view, operation),
        },
    }
}

/// Returns the most urgent operation that is due.
fn next_operation(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    blockers: &mut Vec<Blocker>,
) -> Option<Operation> {
    let restart = rollout::due(snapshot, view).unwrap_or_else(|blocker| {
        blockers.push(blocker);
        None
    });
    let is_broken = restart.as_ref().is_some_and(|operation| {
        snapshot.pods.get(&operation.pod).is_some_and(|pod| pod.ready_for.is_none())
    });
    if is_broken {
        return restart;
    }
    next_membership_change(snapshot, view, racks, blockers).or(restart)
}

/// Returns the membership change that is due, which for a new cluster is to form it.
fn next_membership_change(
    snapshot: &Snapshot,
    view: &ClusterView,
    racks: &[RackPlan],
    blockers: &mut Vec<Blocker>,
) -> Option<Operation> {
    let mut unless_blocked = |due: Result<Option<Operation>, Blocker>| match due {
        Ok(operation) => operation,
        Err(blocker) => {
            blockers.push(blocker);
            None
        }
    };
    if view.cluster_id.is_none() {
        let shrink = unless_blocked(shrink::due_unformed(snapshot, view, racks));
        if shrink.is_some() {
            return shrink;
        }
        let formable = bootstrap::plan_formation(snapshot, view, racks);
        let form =
            Operation { id: "form".to_owned(), ..new_operation(snapshot, OperationType::Form) };
        return unless_blocked(formable.map(|_| Some(form)));
    }
    if view.cluster().is_none() {
        let recorded = view.cluster_id.clone().unwrap_or_default();
        let all_blank = !view.blank.is_empty() && view.blank.len() == snapshot.pods.len();
        blockers.push(if all_blank {
            Blocker::VolumesLost(recorded)
        } else {
            Blocker::NoMajority("no node of the cluster responds".to_owned())
        });
        return None;
    }
    unless_blocked(membership::due(snapshot, view, racks))
}
