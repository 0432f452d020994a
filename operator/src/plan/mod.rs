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
//! - A pod is deleted only while a node may stop ([`stopping`]), or if its node serves nothing.
//!   If its volume is being deleted, only `doomed` deletes it.
//! - What protects data is planned in every state: paused, hibernated or invalid.

pub mod access;
pub mod backup;
pub mod blocker;
pub mod bootstrap;
pub mod bucket;
pub mod certificates;
mod conditions;
mod confirmation;
pub mod desired;
mod displacement;
mod doomed;
mod endpoints;
pub mod hibernate;
pub mod journal;
pub mod leave;
mod levels;
mod loss;
pub mod lost_kube_nodes;
pub mod membership;
pub mod moves;
mod node_rows;
mod pod_health;
mod problems;
mod protection;
mod quota;
pub mod racks;
pub mod rebalance;
mod recovery;
mod removal;
pub mod repair;
pub mod replace;
pub mod restore;
mod retention;
pub mod rollout;
mod settings;
mod shape;
pub mod shrink;
pub mod status;
pub mod step;
mod stopped_pod;
pub mod stopping;
mod templates;
mod tokens;
pub mod unschedulable;
mod untried;
pub mod user;
pub mod view;
pub mod volumes;

use std::time::Duration;

use kvasir_admin_api::OperationStatus;
use kvasir_core::id::NodeId;

pub use blocker::Blocker;
pub use step::{Plan, PodTarget, Step};

use crate::crd::{KVClusterStatus, Operation, OperationStep, OperationType, RolloutStatus};
use crate::planted::{Bug, is_planted};
use crate::render::{Budget, check};
use crate::snapshot::Snapshot;
use desired::WantedObjects;
use journal::JournalPlan;
use racks::RackPlan;
use status::StatusInputs;
use stopping::Obstacle;
use templates::Templates;
use view::ClusterView;

/// Requeue interval while a change is in progress.
const BUSY_REQUEUE: Duration = Duration::from_secs(2);
/// Requeue interval of an idle cluster. Nodes can change state without any Kubernetes event.
const IDLE_REQUEUE: Duration = Duration::from_secs(30);

pub fn plan(snapshot: &Snapshot) -> Plan {
    let (view, conflict) = ClusterView::from_snapshot(snapshot);
    let mut blockers: Vec<Blocker> = conflict.into_iter().collect();
    blockers.extend(view.is_too_old(snapshot).then_some(Blocker::FeatureLevelTooLow));
    blockers.extend(validate_spec(snapshot, &view));
    let (removal, refusal) = removal::plan(snapshot, &view);
    blockers.extend(refusal);
    let mode = Mode::of(snapshot, &blockers);
    let hibernating = hibernate::should_hibernate(snapshot);
    let mut steps = retention::retain_steps(snapshot, &view);
    steps.retain(|_| mode == Mode::Running || !is_planted(Bug::RetainOnlyWhileRunning));
    blockers.extend(retention::blocker(snapshot, &steps));
    let loss = match mode {
        // A command that is printed now would take effect only later, in another state.
        Mode::Frozen if !is_planted(Bug::KeepConfirmations) => loss::LossPlan::default(),
        _ => recovery::plan(snapshot, &view).unwrap_or_else(|| loss::plan(snapshot, &view)),
    };
    blockers.extend(loss.blocker.filter(|_| !hibernating));
    blockers.extend(doomed::blocker(snapshot, &view));
    blockers.extend(access::blocker(snapshot));
    let mut pass = Pass::new(snapshot, &view, mode);
    let (changes, rollout) = pass.changes();
    if !hibernating {
        blockers.extend(pass.displaced.take());
        blockers.extend(problems::find(snapshot, &view));
        blockers.extend(pass.obstacle.as_ref().and_then(Obstacle::fault));
    }
    let restore_status = restore::restore_status(snapshot, &view);
    blockers.extend(restore::failure_blocker(snapshot, restore_status.as_ref()));
    blockers.append(&mut pass.blockers);
    steps.extend(changes);
    steps.extend(loss.step.filter(|_| matches!(mode, Mode::Running | Mode::Invalid)));
    let restore_step = restore::step(snapshot, &view, restore_status.as_ref(), hibernating);
    steps.extend(restore_step.filter(|_| matches!(mode, Mode::Running | Mode::Hibernating)));
    if !hibernating {
        blockers.extend(unschedulable::blocker(snapshot));
        blockers.extend(blocked_pod(snapshot));
    }
    blockers.extend(volumes::expansion_blocker(snapshot));
    let changing = status::is_changing(snapshot, &steps);
    steps.extend(endpoints::steps(snapshot));
    // A failure ends the pass, and must neither keep the budget open nor prevent a recovery.
    steps.sort_by_key(|step| (!step.protects(), !matches!(step, Step::Recover { .. })));
    let inputs = StatusInputs {
        view: &view,
        operation: pass.journal.operation,
        obstacle: pass.obstacle,
        blockers: &blockers,
        restore: restore_status,
        rollout,
        loss: loss.record,
        removal,
        recovery: loss.advice,
        changing,
    };
    let status = status::status(snapshot, &inputs);
    let requeue = requeue(snapshot, &inputs, &status, &steps);
    Plan { steps, status, requeue }
}

fn requeue(
    snapshot: &Snapshot,
    inputs: &StatusInputs,
    status: &KVClusterStatus,
    steps: &[Step],
) -> Duration {
    let is_idle = ["Running", "Hibernated"].contains(&status.phase.as_str());
    // A routine obstacle leaves the cluster ready, but blocks drains until a pass sees it gone.
    let is_propagating = inputs.obstacle.as_ref().is_some_and(Obstacle::is_routine)
        || certificates::plan(snapshot).is_busy()
        || access::is_propagating(snapshot);
    let has_operation = status.operation.is_some() && !hibernate::should_hibernate(snapshot);
    let busy = is_propagating || !steps.is_empty() || has_operation || !is_idle;
    if busy { BUSY_REQUEUE } else { IDLE_REQUEUE }
}

/// How much the operator may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Running,
    Hibernating,
    /// The spec cannot be rendered. Lost members, and failed or stopped pods, are still brought back.
    Invalid,
    /// The cluster is paused, too old, or not the one that the spec describes. It is only protected.
    Frozen,
}

impl Mode {
    fn of(snapshot: &Snapshot, blockers: &[Blocker]) -> Self {
        let cluster = &snapshot.cluster;
        let is_left_alone = cluster.spec.paused || cluster.metadata.deletion_timestamp.is_some();
        let hibernating = hibernate::should_hibernate(snapshot);
        match blockers.iter().any(Blocker::blocks_all_changes) {
            _ if is_left_alone || blockers.iter().any(Blocker::freezes_cluster) => Self::Frozen,
            true if hibernating => Self::Frozen,
            true => Self::Invalid,
            false if hibernating => Self::Hibernating,
            false => Self::Running,
        }
    }
}

/// The decisions of one pass that later ones depend on.
struct Pass<'a> {
    snapshot: &'a Snapshot,
    view: &'a ClusterView<'a>,
    mode: Mode,
    racks: Vec<RackPlan>,
    journal: JournalPlan,
    obstacle: Option<Obstacle>,
    budget: Budget,
    displaced: Option<Blocker>,
    blockers: Vec<Blocker>,
}

impl<'a> Pass<'a> {
    fn new(snapshot: &'a Snapshot, view: &'a ClusterView<'a>, mode: Mode) -> Self {
        let racks = racks::current_racks(snapshot, view);
        let mut journal = match mode {
            Mode::Running => journal::plan_operation(snapshot, view, &racks),
            Mode::Invalid => journal::plan_replacement(snapshot, view, &racks),
            Mode::Hibernating | Mode::Frozen => JournalPlan::unchanged(snapshot),
        };
        // An operation that the operator does not advance starts nothing.
        let active = journal.operation.as_ref();
        let active = active.filter(|_| mode == Mode::Running || !journal.steps.is_empty());
        let obstacle =
            stopping::obstacle(snapshot, view, None).or(stopping::operation_obstacle(active));
        let budget = stopping::budget(snapshot, view, obstacle.as_ref(), active);
        let blockers = std::mem::take(&mut journal.blockers);
        Self { snapshot, view, mode, racks, journal, obstacle, budget, displaced: None, blockers }
    }

    /// Returns the steps, those for Kubernetes objects first, and the new `status.rollout`.
    fn changes(&mut self) -> (Vec<Step>, Option<RolloutStatus>) {
        let (snapshot, view, operation) =
            (self.snapshot, self.view, self.journal.operation.clone());
        let all = Templates::new(snapshot, view);
        let next = rollout::pod_to_try(snapshot, view, operation.as_ref());
        let trial = next.filter(|_| self.mode == Mode::Running).and_then(|pod| all.trial_on(pod));
        let (templates, rollout) = all.choose(trial);
        let actions = self.actions(&all);
        self.blockers.extend(rollout::manual_blocker(snapshot, view, &all));
        let racks = desired_racks(snapshot, view, &self.racks, operation.as_ref());
        let wanted = WantedObjects {
            racks: &racks,
            templates: &templates,
            budget: self.budget,
            client_datacenter: endpoints::only_datacenter(snapshot, view),
        };
        let (mut steps, conflicts) = match self.mode {
            Mode::Running => desired::sync_objects(snapshot, view, wanted),
            Mode::Hibernating => hibernate::steps(snapshot, view, wanted),
            Mode::Invalid | Mode::Frozen => {
                let budget = desired::budget_step(snapshot, self.budget);
                let sets = all.revert_steps().into_iter().chain(all.recreate_steps(&self.racks));
                (budget.into_iter().chain(sets).collect(), Vec::new())
            }
        };
        self.blockers.extend(conflicts);
        if actions.iter().any(|step| matches!(step, Step::Shrink { .. })) {
            // Another write to the StatefulSet would invalidate the shrink's resourceVersion.
            steps.retain(|step| !step.writes_stateful_set());
        }
        if self.mode == Mode::Running {
            steps.extend(volumes::sync_pvcs(snapshot, view));
        }
        if matches!(self.mode, Mode::Running | Mode::Hibernating) {
            steps.extend(retention::own_steps(snapshot, view));
        }
        steps.extend(actions);
        (steps, rollout)
    }

    /// Returns the requests to nodes and the removals of pods and volumes.
    fn actions(&mut self, templates: &Templates) -> Vec<Step> {
        let (snapshot, view) = (self.snapshot, self.view);
        let (shrink, displaced) = displacement::plan(snapshot, view).unzip();
        self.displaced = displaced;
        let mut steps = std::mem::take(&mut self.journal.steps);
        let mut removal = match self.mode {
            Mode::Hibernating | Mode::Frozen => return steps,
            _ => shrink
                .flatten()
                .or_else(|| quota::step(snapshot, view, &self.racks))
                .or(templates.pod_to_restore().map(|pod| rollout::removal(snapshot, view, pod))),
        };
        if self.mode == Mode::Running {
            let (step, blocker) = stopped_pod::plan(snapshot, self.obstacle.as_ref());
            let is_idle = self.journal.operation.is_none();
            let room = displacement::make_room(snapshot, view).filter(|_| is_idle);
            removal = removal.or(step).or(room);
            self.blockers.splice(..0, blocker);
            match levels::step(snapshot, view) {
                Ok(step) => steps.extend(step),
                Err(blocker) => self.blockers.push(blocker),
            }
        }
        if self.mode == Mode::Invalid && snapshot.cluster.spec.stopped_pod.is_none() {
            steps.extend(stopped_pod::forget_name(snapshot));
            removal = removal.or(stopped_pod::plan(snapshot, None).0);
        }
        let is_harmless = |step: &Step| !doomed::is_destroyed_by(snapshot, view, step);
        steps.retain(is_harmless);
        let operation = self.journal.operation.as_ref();
        let removal =
            removal.filter(is_harmless).or_else(|| doomed::step(snapshot, view, operation));
        // One pod at a time. What brings a member back comes before the operation's own step.
        if let Some(removal) = removal {
            steps.retain(|step| step.removed_pod().is_none());
            steps.insert(0, removal);
        }
        steps.extend(lost_kube_nodes::step(snapshot, view, operation));
        steps
    }
}

/// Reports a pod that cannot start, with the setting that is the likely cause.
fn blocked_pod(snapshot: &Snapshot) -> Option<Blocker> {
    let reason = snapshot.pod_refusal.as_ref().or(snapshot.pod_blocked_reason.as_ref())?;
    Some(Blocker::PodBlocked(match settings::doubt(snapshot) {
        Some(doubt) => {
            format!("{reason}; unless the image is newer than the operator, fix {doubt}")
        }
        None => reason.clone(),
    }))
}

/// Returns the number of pods per rack. Unless a node is leaving, the numbers grow to cover any
/// members without a pod, and then `spec.nodes`, once new pods cannot take a member's place.
fn desired_racks(
    snapshot: &Snapshot,
    view: &ClusterView,
    current_racks: &[RackPlan],
    operation: Option<&Operation>,
) -> Vec<RackPlan> {
    let mut racks = current_racks.to_vec();
    if let Some(leave) = operation.filter(|operation| operation.kind == OperationType::Leave) {
        // After hibernation, a member that has yet to hand over its data needs its pod again.
        let leaver = view.member_by_id_str(&leave.node_id).filter(|_| !is_shrinking(leave));
        for plan in
            racks.iter_mut().filter(|plan| leaver.is_some_and(|row| row.rack == plan.rack.name))
        {
            plan.nodes = plan.nodes.max(members_needing_pods(snapshot, view, &plan.rack.name));
        }
        return racks;
    }
    for plan in &mut racks {
        plan.nodes = plan.nodes.max(members_needing_pods(snapshot, view, &plan.rack.name));
    }
    match displacement::unplaced_members(snapshot, view).next() {
        Some(_) => racks,
        None => {
            shape::grow_racks(snapshot, view, &mut racks);
            doomed::grow_rack(snapshot, &mut racks);
            racks::scaled_up(&racks, snapshot.cluster.spec.nodes)
        }
    }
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
    blockers.extend(retention::mismatches(snapshot, view));
    blockers.extend(protection::blocker(snapshot));
    blockers.extend(settings::blocker(snapshot));
    blockers
}

#[cfg(test)]
mod tests;
