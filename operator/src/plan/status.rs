//! Computes the cluster's status: counts, one row per node, and conditions.
//!
//! No field changes merely because time passes, so an idle cluster causes no writes.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::SignedDuration;
use kvasir_admin_api::{Verdict, text};

use super::blocker::Blocker;
use super::bootstrap::recorded_factors;
use super::desired::is_up_to_date;
use super::node_rows::node_rows;
use super::settings::version_numbers;
use super::step::Step;
use super::stopping::{self, Obstacle};
use super::view::{ClusterView, is_initialized};
use super::{
    access, certificates, conditions, endpoints, hibernate, moves, protection, rebalance, removal,
    repair, retention, volumes,
};
use crate::crd::{
    KVClusterStatus, LossStatus, Operation, OperationStep, OperationType, RemovalStatus,
    RestoreStatus, RingStatus, RolloutStatus, RunPhase, condition,
};
use crate::render::{names, racks};
use crate::snapshot::{ObservedNode, ObservedPod, Snapshot, StepFailure};

#[derive(Debug)]
pub struct StatusInputs<'a> {
    pub view: &'a ClusterView<'a>,
    /// The new `status.operation`.
    pub operation: Option<Operation>,
    /// Why no node may stop now.
    pub obstacle: Option<Obstacle>,
    pub blockers: &'a [Blocker],
    pub restore: Option<RestoreStatus>,
    pub rollout: Option<RolloutStatus>,
    pub loss: Option<LossStatus>,
    pub removal: Option<RemovalStatus>,
    /// The way out of a lost majority.
    pub recovery: Option<String>,
    /// The result of [`is_changing`].
    pub changing: bool,
}

/// Whether the cluster has yet to match its spec. It becomes ready once its budget is open, but the
/// budget's later closing and opening is routine, and so are repairs.
pub fn is_changing(snapshot: &Snapshot, steps: &[Step]) -> bool {
    let is_routine =
        |step: &Step| step.is_repair_request() || (step.is_budget() && was_ready(snapshot));
    // Only the pass after the end of an operation decides whether another follows.
    let last = snapshot.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    last.is_some_and(|last| last.kind != OperationType::Repair) || !steps.iter().all(is_routine)
}

/// Whether the last status was `Ready` for the current spec.
fn was_ready(snapshot: &Snapshot) -> bool {
    let cluster = &snapshot.cluster;
    cluster.status.iter().flat_map(|status| &status.conditions).any(|entry| {
        (&*entry.type_, &*entry.status) == (condition::READY, "True")
            && entry.observed_generation == cluster.metadata.generation
    })
}

pub fn status(snapshot: &Snapshot, inputs: &StatusInputs) -> KVClusterStatus {
    let view = inputs.view;
    let count = |n: usize| i32::try_from(n).unwrap_or(i32::MAX);
    let pods = || snapshot.pods.values();
    let racks = racks::from_spec(&snapshot.cluster.spec);
    let is_in_spec = |pod: &&ObservedPod| racks.iter().any(|rack| rack.name == pod.rack);
    let mut status = KVClusterStatus {
        observed_generation: snapshot.cluster.metadata.generation,
        nodes: count(pods().count()),
        ready_nodes: count(pods().filter(|pod| is_serving(view, pod)).count()),
        updated_nodes: count(
            pods().filter(is_in_spec).filter(|pod| is_up_to_date(snapshot, pod)).count(),
        ),
        selector: names::selector_text(&snapshot.cluster),
        version: version(view),
        feature_level: view.feature_level(snapshot),
        cluster_id: view.cluster_id.clone(),
        ring: ring_status(snapshot, view, inputs.operation.as_ref()),
        volume_size: volumes::smallest_request(snapshot),
        node_statuses: node_rows(snapshot, view, inputs.operation.as_ref()),
        operation: inputs.operation.clone(),
        repair: repair::next_record(snapshot, view, inputs.operation.as_ref()),
        rollout: inputs.rollout.clone(),
        loss: inputs.loss.clone(),
        removal: inputs.removal.clone(),
        protection: Some(protection::record(snapshot)),
        first_user: protection::first_user(snapshot),
        restore: inputs.restore.clone(),
        tls: certificates::tls_status(snapshot),
        access: Some(access::state(snapshot)),
        operator_namespace: snapshot.env.operator_namespace.clone(),
        ..KVClusterStatus::default()
    };
    let planned = ClusterConditions::new(snapshot, inputs, &status);
    status.phase = planned.phase(snapshot, inputs, &status).to_owned();
    status.conditions = planned.conditions(snapshot, status.nodes);
    status
}

fn is_serving(view: &ClusterView, pod: &ObservedPod) -> bool {
    pod.ready_for.is_some() && view.has_member(pod) && !pod.deleting
}

fn version(view: &ClusterView) -> String {
    let versions = view.own.values().map(|response| response.status.server_version.clone());
    versions.min_by_key(|version| version_numbers(version)).unwrap_or_default()
}

/// Computes `status.ring`, unless the previous value is newer. `next` is the new
/// `status.operation`.
fn ring_status(
    snapshot: &Snapshot,
    view: &ClusterView,
    next: Option<&Operation>,
) -> Option<RingStatus> {
    let journal = snapshot.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    let ended = journal.filter(|previous| next.is_none_or(|next| next.id != previous.id));
    // After forming, a join or a leave, the ring counts as balanced unless a member has no data.
    let leaves_balanced = |previous: &Operation| {
        (previous.kind == OperationType::Form || moves::completed_all_moves(previous))
            && (previous.kind == OperationType::Rebalance
                || rebalance::idle_member_count(view) == 0)
    };
    let old = snapshot.cluster.status.as_ref().and_then(|status| status.ring.clone());
    let (Some(cluster), Some(newest)) = (view.cluster(), view.newest()) else { return old };
    let count = |n: u32| i32::try_from(n).unwrap_or(i32::MAX);
    let current = RingStatus {
        epoch: view.epoch(),
        hash: cluster.document_hash.clone(),
        members: count(cluster.members),
        cluster_name: cluster.cluster_name.clone(),
        factors: text::factors(&cluster.replication),
        adopted: retention::is_adopted(snapshot, view),
        multi_site: cluster.replication.len() > 1 || old.as_ref().is_some_and(|old| old.multi_site),
        witnesses: removal::witnesses(snapshot, view),
        partitions: count(newest.partitions.total),
        balanced: match ended.is_some_and(leaves_balanced) {
            true => rebalance::layout_hash(view),
            false => old.as_ref().map(|old| old.balanced.clone()).unwrap_or_default(),
        },
    };
    match old {
        Some(old) if old.epoch > current.epoch => Some(old),
        _ => Some(current),
    }
}

/// The condition reason, and the phase, while a backup is being restored.
const RESTORING: &str = "Restoring";

/// A condition's status (`True`, `False` or `Unknown`), reason and message.
type ConditionValue = (&'static str, String, String);

fn yes(reason: &str, message: impl Into<String>) -> ConditionValue {
    ("True", reason.to_owned(), message.into())
}

fn no(reason: &str, message: impl Into<String>) -> ConditionValue {
    ("False", reason.to_owned(), message.into())
}

struct ClusterConditions {
    valid: ConditionValue,
    available: ConditionValue,
    degraded: ConditionValue,
    progressing: ConditionValue,
    initialized: ConditionValue,
    paused: ConditionValue,
    rebalance_pending: ConditionValue,
    repair_overdue: ConditionValue,
    revocation_pending: ConditionValue,
    stalled: ConditionValue,
    disruption_allowed: ConditionValue,
    open: ConditionValue,
    single_copy: ConditionValue,
    ready: ConditionValue,
}

impl ClusterConditions {
    fn new(snapshot: &Snapshot, inputs: &StatusInputs, status: &KVClusterStatus) -> Self {
        let valid = match find_blocker(inputs, condition::VALID) {
            Some(blocker) => no(blocker.reason(), blocker.to_string()),
            None => yes("Accepted", "the spec is valid"),
        };
        let degraded =
            match rejected_operation(inputs).or(find_blocker(inputs, condition::DEGRADED)) {
                Some(blocker) => yes(blocker.reason(), describe_fault(snapshot, inputs, blocker)),
                None => no("AsExpected", "no problems detected"),
            };
        let mut planned = Self {
            valid,
            degraded,
            available: match hibernate::should_hibernate(snapshot) {
                true => no(condition::HIBERNATED, "spec.hibernated is true: the nodes are stopped"),
                false => available(snapshot, inputs),
            },
            progressing: progressing(snapshot, inputs, status),
            initialized: if is_initialized(snapshot) || inputs.view.cluster_id.is_some() {
                yes("Formed", "the cluster has been formed")
            } else {
                no("NotFormed", "the cluster is not formed yet")
            },
            paused: if snapshot.cluster.spec.paused {
                yes("Asked", "spec.paused is true: the operator changes nothing but users")
            } else {
                no("NotAsked", "spec.paused is false")
            },
            rebalance_pending: rebalance_pending(snapshot, inputs.view),
            repair_overdue: repair_overdue(snapshot, status),
            revocation_pending: match access::pending_revocation(snapshot) {
                Some(revocation) => yes(revocation.reason, revocation.message),
                None => no("Enforced", "no node grants access that was taken away"),
            },
            stalled: match inputs.blockers.iter().find(|blocker| blocker.is_stalled()) {
                Some(blocker) => yes(blocker.reason(), blocker.to_string()),
                None => no("AsExpected", "no change of the spec is required"),
            },
            disruption_allowed: match &inputs.obstacle {
                Some(obstacle) => no(obstacle.reason, &obstacle.message),
                None => yes("AllCaughtUp", stopping::describe_allowed(inputs.view)),
            },
            open: open(snapshot, status),
            single_copy: single_copy(snapshot, inputs.view),
            ready: no("Unknown", ""),
        };
        planned.ready = planned.ready_condition(snapshot, inputs, status);
        planned
    }

    fn ready_condition(
        &self,
        snapshot: &Snapshot,
        inputs: &StatusInputs,
        status: &KVClusterStatus,
    ) -> ConditionValue {
        if self.valid.0 == "True" && self.available.1 == condition::HIBERNATED {
            return self.available.clone();
        }
        if self.valid.0 == "True"
            && self.initialized.0 == "True"
            && let Some(value) = restoring(status)
        {
            return value;
        }
        let requirements = [
            (&self.valid, "True", "Invalid"),
            (&self.available, "True", "NotAvailable"),
            (&self.degraded, "False", "Degraded"),
            (&self.progressing, "False", "Progressing"),
        ];
        for (value, wanted, reason) in requirements {
            if value.0 != wanted {
                return no(reason, value.2.clone());
            }
        }
        let wanted = snapshot.cluster.spec.nodes;
        let counts = [status.nodes, status.ready_nodes, status.updated_nodes];
        if counts.iter().any(|count| *count != wanted) {
            let [pods, ready, updated] = counts;
            let message =
                format!("{wanted} nodes desired: {pods} pods, {ready} ready, {updated} up to date");
            return no("NodesMissing", message);
        }
        if inputs.obstacle.as_ref().is_some_and(|it| !(it.is_routine() && was_ready(snapshot))) {
            return self.disruption_allowed.clone();
        }
        yes("AllNodesServe", format!("all {wanted} nodes are ready"))
    }

    fn phase(
        &self,
        snapshot: &Snapshot,
        inputs: &StatusInputs,
        status: &KVClusterStatus,
    ) -> &'static str {
        let running = inputs.operation.as_ref().map(|operation| operation.kind);
        match running {
            _ if self.valid.0 == "False" => "Invalid",
            _ if snapshot.cluster.spec.paused => "Paused",
            _ if self.ready.1 == condition::HIBERNATED && status.nodes == 0 => "Hibernated",
            _ if self.ready.1 == condition::HIBERNATED => "Stopping",
            _ if self.degraded.0 == "True" => "Degraded",
            _ if self.ready.1 == RESTORING => RESTORING,
            Some(OperationType::Form) => "Forming",
            Some(OperationType::Join) => "ScalingUp",
            Some(OperationType::Leave) => "ScalingDown",
            Some(OperationType::Restart) => "Updating",
            Some(OperationType::Relocate) => "Relocating",
            Some(OperationType::Replace) => "Replacing",
            Some(OperationType::Rebalance) => "Rebalancing",
            Some(OperationType::Repair) if self.ready.0 == "True" => "Repairing",
            None if self.initialized.0 == "False" => "Pending",
            None if self.ready.0 == "True" => "Running",
            _ => "Waiting",
        }
    }

    fn conditions(&self, snapshot: &Snapshot, pods: i32) -> Vec<Condition> {
        let old = snapshot.cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
        let all = condition::ALL.map(|kind| match self.get(kind) {
            (_, reason, message)
                if kind == condition::READY && reason == condition::HIBERNATED && pods == 0 =>
            {
                conditions::hibernated(message)
            }
            (status, reason, message) => {
                conditions::PlannedCondition::new(kind, status, reason).with_message(message)
            }
        });
        conditions::conditions(all, old, snapshot.cluster.metadata.generation, snapshot.now)
    }

    fn get(&self, kind: &str) -> &ConditionValue {
        match kind {
            condition::READY => &self.ready,
            condition::AVAILABLE => &self.available,
            condition::PROGRESSING => &self.progressing,
            condition::DEGRADED => &self.degraded,
            condition::INITIALIZED => &self.initialized,
            condition::VALID => &self.valid,
            condition::PAUSED => &self.paused,
            condition::REPAIR_OVERDUE => &self.repair_overdue,
            condition::REVOCATION_PENDING => &self.revocation_pending,
            condition::STALLED => &self.stalled,
            condition::DISRUPTION_ALLOWED => &self.disruption_allowed,
            condition::OPEN => &self.open,
            condition::SINGLE_COPY => &self.single_copy,
            _ => &self.rebalance_pending,
        }
    }
}

fn find_blocker<'a>(inputs: &'a StatusInputs, kind: &str) -> Option<&'a Blocker> {
    inputs.blockers.iter().find(|blocker| blocker.condition() == kind)
}

/// Finds a rejected operation. It takes precedence over other faults in `Degraded`, because nothing
/// progresses until an administrator acts on it.
fn rejected_operation<'a>(inputs: &'a StatusInputs) -> Option<&'a Blocker> {
    inputs.blockers.iter().find(|blocker| matches!(blocker, Blocker::OperationRejected { .. }))
}

/// Describes the most urgent fault. A full disk is named too, since its member cannot vote on the
/// change that would end that fault.
fn describe_fault(snapshot: &Snapshot, inputs: &StatusInputs, blocker: &Blocker) -> String {
    let disk = stopping::full_disk(snapshot, inputs.view);
    with_recovery(
        inputs,
        match disk.filter(|_| !matches!(blocker, Blocker::DiskFull(_))) {
            Some(disk) => format!("{disk}. Besides, {blocker}"),
            None => blocker.to_string(),
        },
    )
}

fn open(snapshot: &Snapshot, status: &KVClusterStatus) -> ConditionValue {
    let mode = status.access.as_ref().map(|access| access.mode).unwrap_or_default();
    match protection::why_open(snapshot, mode) {
        Some((reason, message)) => yes(reason, message),
        None => no("Locked", "all data requires credentials"),
    }
}

fn single_copy(snapshot: &Snapshot, view: &ClusterView) -> ConditionValue {
    let reported = view.cluster().map(|cluster| cluster.replication.clone());
    match reported.unwrap_or_else(|| recorded_factors(&snapshot.cluster)).values().sum::<u32>() {
        1 => yes(
            "OneCopy",
            "each key has one copy: it is unavailable while its node restarts, and lost with its \
             volume; raise spec.replication.factors, and spec.nodes with it",
        ),
        copies => no("Replicated", format!("each key has {copies} copies")),
    }
}

fn with_recovery(inputs: &StatusInputs, message: String) -> String {
    match &inputs.recovery {
        // The command comes last, and must fit into the condition.
        Some(advice) if !message.ends_with(advice) => format!("{message:.300}. {advice}"),
        _ => message,
    }
}

fn available(snapshot: &Snapshot, inputs: &StatusInputs) -> ConditionValue {
    let Some(newest) = inputs.view.newest() else {
        if let Some(denied) =
            inputs.blockers.iter().find(|blocker| matches!(blocker, Blocker::Unauthorized { .. }))
        {
            return ("Unknown", denied.reason().to_owned(), denied.to_string());
        }
        let reason = snapshot.pods.values().find_map(|pod| match &pod.node {
            ObservedNode::Unreachable(reason) => Some(format!(": {reason}")),
            _ => None,
        });
        return no(
            "NoAnswer",
            format!("no node of the cluster responds{}", reason.unwrap_or_default()),
        );
    };
    let mut sentence = with_recovery(inputs, newest.safety.sentence.clone());
    let can_rebuild = !newest.lacks_majority() && newest.partitions.no_owner == 0;
    if newest.is_beyond_replacement() && !can_rebuild && newest.recovery.is_none() {
        sentence += ". If the volumes of the nodes that are down are lost, save what is left with a \
                     KVBackup that has allowWithoutQuorum: true, and restore it into a new cluster";
    }
    let has_ready_pod = endpoints::client_pods(snapshot).any(|pod| pod.ready_for.is_some());
    match newest.safety.verdict {
        Verdict::Safe | Verdict::Degraded if !has_ready_pod => {
            no("NoPodReady", "no pod is ready, so the client Service has no endpoint")
        }
        Verdict::Safe | Verdict::Degraded => yes("Serving", sentence),
        Verdict::Unavailable => no("QuorumMissing", sentence),
        Verdict::Missing => no("DataMissing", sentence),
        Verdict::Unformed => no("NotFormed", sentence),
    }
}

fn progressing(
    snapshot: &Snapshot,
    inputs: &StatusInputs,
    status: &KVClusterStatus,
) -> ConditionValue {
    // Append any pod that cannot start to the message, since that is often the real cause.
    let is_of_pod =
        |it: &Blocker| matches!(it, Blocker::Unschedulable { .. } | Blocker::PodBlocked(_));
    let pod_blocker = inputs.blockers.iter().find(|blocker| is_of_pod(blocker));
    let with_pod_blocker = |message: String| match pod_blocker {
        Some(pod_blocker) => format!("{message}; {pod_blocker}"),
        None => message,
    };
    let failed = |failure: &StepFailure| {
        yes(&failure.reason, with_pod_blocker(format!("{}: {}", failure.step, failure.message)))
    };
    if let Some(failure) = snapshot.failures.iter().find(|failure| !failure.non_blocking) {
        return failed(failure);
    }
    if hibernate::should_hibernate(snapshot) {
        return match status.nodes {
            0 => no(condition::HIBERNATED, "every node is stopped"),
            nodes => yes("Stopping", format!("{nodes} nodes are stopping")),
        };
    }
    // A repair does not count as progress, because the cluster already matches its spec.
    let in_progress = inputs.operation.as_ref().filter(|o| o.kind != OperationType::Repair);
    if let Some(operation) = in_progress {
        let rejected = rejected_operation(inputs).filter(|_| !operation.refusal.is_empty());
        if let Some(blocked) = rejected {
            return no(blocked.reason(), blocked.to_string());
        }
        let ((reason, message), moved) = (describe_operation(operation), operation.moved());
        let message = if moved.is_empty() { message } else { format!("{message}: {moved}") };
        return yes(reason, with_pod_blocker(message));
    }
    let blocked = find_blocker(inputs, condition::PROGRESSING);
    let (stuck, waiting) = match blocked {
        Some(blocker) if blocker.needs_spec_change() => (blocked, None),
        _ => (None, blocked),
    };
    // A failure, such as with the ServiceAccount, is why no pod has come.
    if let Some(blocker) = waiting.filter(|_| status.nodes > 0 || snapshot.failures.is_empty()) {
        return match is_of_pod(blocker) {
            true => yes(blocker.reason(), blocker.to_string()),
            false => yes(blocker.reason(), with_pod_blocker(blocker.to_string())),
        };
    }
    if let Some((_, reason, message)) = restoring(status).filter(|value| value.1 == RESTORING) {
        return yes(&reason, message);
    }
    // Non-blocking failures are reported only if nothing else is in progress.
    if let Some(failure) = snapshot.failures.first() {
        return failed(failure);
    }
    if inputs.changing {
        return yes("Applying", "updating objects to match the spec");
    }
    if let Some(blocker) = stuck {
        return no(blocker.reason(), blocker.to_string());
    }
    let wanted = snapshot.cluster.spec.nodes;
    if status.nodes == wanted && status.ready_nodes < wanted {
        let message = format!("{} of {wanted} nodes are ready", status.ready_nodes);
        return yes("WaitingForNodes", message);
    }
    no("AsWanted", "no change is in progress")
}

/// Returns the `Ready` condition of a cluster whose initial restore has not succeeded yet.
fn restoring(status: &KVClusterStatus) -> Option<ConditionValue> {
    let restore = status.restore.as_ref()?;
    let message = match restore.message.as_str() {
        "" => "the backup is being restored".to_owned(),
        message => format!("restore from backup: {message}"),
    };
    match restore.phase {
        RunPhase::Succeeded => None,
        RunPhase::Failed => Some(no("RestoreFailed", message)),
        RunPhase::Pending | RunPhase::Running => Some(no(RESTORING, message)),
    }
}

fn describe_operation(operation: &Operation) -> (&'static str, String) {
    let pod = &operation.pod;
    if operation.step == OperationStep::Cancelling {
        let kind = format!("{:?}", operation.kind).to_lowercase();
        return ("Cancelling", format!("cancelling the {kind} as far as possible"));
    }
    match operation.kind {
        OperationType::Form => ("Forming", "the cluster is being formed".to_owned()),
        OperationType::Join => ("Joining", format!("{pod} is joining")),
        OperationType::Leave => ("Leaving", format!("{pod} is leaving")),
        OperationType::Replace => {
            let lost = &operation.replaces;
            ("Replacing", format!("rebuilding the replicas of node {lost} on {pod}"))
        }
        OperationType::Rebalance if moves::changes_factors(operation) => {
            ("ChangingReplicas", "changing the replication factors".to_owned())
        }
        OperationType::Rebalance => {
            ("Rebalancing", "rebalancing partitions across the members".to_owned())
        }
        OperationType::Relocate => ("Relocating", format!("{pod} moved to {}", operation.machine)),
        OperationType::Restart => ("Restarting", format!("{pod} is restarting")),
        OperationType::Repair => ("Repairing", "repairing all replicas".to_owned()),
    }
}

/// Computes `RebalancePending`. Members that are about to leave do not count as idle, because the
/// first of several leaves moves the data off all of them.
fn rebalance_pending(snapshot: &Snapshot, view: &ClusterView) -> ConditionValue {
    let moving = view.newest().map_or(0, |status| status.partitions.moving);
    if moving > 0 {
        return yes("Moving", format!("{moving} partitions are moving"));
    }
    let wanted = usize::try_from(snapshot.cluster.spec.nodes).unwrap_or(0);
    let leaving = view.members().count().saturating_sub(wanted);
    match rebalance::idle_member_count(view).saturating_sub(leaving) {
        0 => no("Balanced", "every remaining member owns data"),
        idle => yes("MembersIdle", format!("{idle} members own no partitions yet")),
    }
}

/// Computes `RepairOverdue`. Before the first repair, time counts from the cluster's formation.
fn repair_overdue(snapshot: &Snapshot, status: &KVClusterStatus) -> ConditionValue {
    let spec = &snapshot.cluster.spec.repair;
    if spec.interval_seconds == 0 {
        return no(
            "NotScheduled",
            "repair.intervalSeconds is 0: full repairs run only after topology changes",
        );
    }
    let completed = status.repair.as_ref().and_then(|record| record.completed_at.as_ref());
    let before = snapshot.cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let formed = before
        .iter()
        .find(|entry| entry.type_ == condition::INITIALIZED && entry.status == "True")
        .map(|entry| &entry.last_transition_time);
    let Some(since) = completed.or(formed) else {
        return no("NotFormed", "the cluster is not formed yet");
    };
    let message = match completed {
        Some(at) => format!("the last full repair completed at {}", at.0),
        None => "no full repair has completed yet".to_owned(),
    };
    let limit = SignedDuration::from_secs(spec.overdue_after_seconds);
    if snapshot.now.duration_since(since.0) <= limit {
        return no("InTime", message);
    }
    yes("Overdue", format!("{message}; a repair needs every member up and healthy: see Degraded"))
}
