//! Runs a full repair after every topology change, and on a schedule.
//!
//! Anti-entropy runs continuously anyway; a repair is one comparison of all replicas with a known
//! end. The status records a hash of the members and their partition counts at the last repair, so
//! that changes made outside the operator are detected too. Any other operation displaces a repair
//! from the journal (`status.operation`), and it is requested again afterwards. No work is lost,
//! because the nodes continue a repair that they have started.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;
use kvasir_admin_api::{OperationKind, OperationRequest, RepairStatus};
use kvasir_core::id::NodeId;

use super::bootstrap::pod_target;
use super::journal::{Progress, new_operation};
use super::membership::with_pod;
use super::step::Step;
use super::view::ClusterView;
use crate::crd::{NodeState, NodeStatus, Operation, OperationStep, OperationType, RepairRecord};
use crate::snapshot::{ObservedNode, ObservedOperation, Snapshot};

const RETRY_DELAY: SignedDuration = SignedDuration::from_mins(5);
/// How long a member may take to start the repair. If it is idle after this time and does not
/// report this repair, it has restarted and lost the request.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

/// The combined progress of a repair on all members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairState {
    /// Some members are still comparing.
    Running {
        /// 0 to 100.
        percent: i32,
    },
    /// Every member compared all its replicas with all others.
    Complete,
    /// The repair cannot complete: a member is down, has restarted, or skipped a comparison.
    Failed,
}

/// Returns the repair that is due. An unhealthy ring gets none, because it could not complete.
pub fn due(snapshot: &Snapshot, view: &ClusterView) -> Option<Operation> {
    view.check_healthy().ok()?;
    let layout = layout_hash(view);
    let record = snapshot.cluster.status.as_ref().and_then(|status| status.repair.clone());
    let record = record.unwrap_or_default();
    let since = |then: &Time| snapshot.now.duration_since(then.0);
    if record.attempted_at.as_ref().is_some_and(|then| since(then) < RETRY_DELAY) {
        return None;
    }
    if let Some(operation) = returned_member_repair(snapshot, view) {
        return Some(operation);
    }
    let interval = SignedDuration::from_secs(snapshot.cluster.spec.repair.interval_seconds);
    let is_expired = |then: &Time| !interval.is_zero() && since(then) >= interval;
    let in_time = record.completed_at.as_ref().is_some_and(|then| !is_expired(then));
    if in_time && record.layout == layout {
        return None;
    }
    Some(Operation { layout, ..new_repair(snapshot, view) })
}

fn new_repair(snapshot: &Snapshot, view: &ClusterView) -> Operation {
    Operation {
        id: format!("repair-{}-{}", view.epoch(), snapshot.now.as_second()),
        base_epoch: view.epoch(),
        ..new_operation(snapshot, OperationType::Repair)
    }
}

/// Returns a repair of all replicas of a member that has returned after a long absence.
fn returned_member_repair(snapshot: &Snapshot, view: &ClusterView) -> Option<Operation> {
    let rows = &snapshot.cluster.status.as_ref()?.node_statuses;
    let has_returned = |row: &&NodeStatus| row.state == NodeState::Up && row.away_since.is_some();
    let id = rows.iter().find(has_returned)?.node_id.parse().ok()?;
    view.member(id)?;
    Some(with_pod(
        snapshot,
        view.pod_of(id)?,
        Operation { node_id: id.to_string(), ..new_repair(snapshot, view) },
    ))
}

/// Whether a repair that covers member `id` has just completed. `next` is the journal's new entry.
pub fn just_repaired(
    snapshot: &Snapshot,
    view: &ClusterView,
    next: Option<&Operation>,
    id: &str,
) -> bool {
    ended_repair(snapshot, next).is_some_and(|previous| {
        (previous.node_id.is_empty() || previous.node_id == id)
            && repair_state(snapshot, view, previous) == RepairState::Complete
    })
}

/// Returns the journal's repair, if `next` replaces it.
fn ended_repair<'a>(snapshot: &'a Snapshot, next: Option<&Operation>) -> Option<&'a Operation> {
    let previous = snapshot.cluster.status.as_ref()?.operation.as_ref()?;
    let has_ended =
        previous.kind == OperationType::Repair && next.is_none_or(|next| next.id != previous.id);
    has_ended.then_some(previous)
}

pub fn advance(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> Progress {
    if operation.step == OperationStep::Requested {
        if is_recorded(view) {
            let step = OperationStep::Posted;
            return Progress::Advance(Operation { step, ..operation.clone() });
        }
        let Some(contact) = view.contact_pod() else { return Progress::Finished };
        let request = OperationRequest {
            id: operation.id.clone(),
            kind: OperationKind::Repair,
            node: operation.node_id.parse().ok(),
            replaces: None,
            machine: None,
            rebalance: None,
            also: BTreeSet::new(),
            accept_loss: Default::default(),
            replication: Default::default(),
        };
        return Progress::Step(Step::Post { pod: pod_target(contact), request });
    }
    match repair_state(snapshot, view, operation) {
        RepairState::Complete | RepairState::Failed => Progress::Finished,
        RepairState::Running { percent } if operation.progress_percent == Some(percent) => {
            Progress::Wait
        }
        RepairState::Running { percent } => {
            Progress::Advance(Operation { progress_percent: Some(percent), ..operation.clone() })
        }
    }
}

/// Whether any node reports that the cluster document contains the journal's operation.
fn is_recorded(view: &ClusterView) -> bool {
    view.own.values().any(|response| match &response.pod.node {
        ObservedNode::Responded(node) => matches!(node.operation, ObservedOperation::Known(_)),
        _ => false,
    })
}

/// Combines the progress that each member reports for itself.
pub fn repair_state(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> RepairState {
    let mut total = 0_u64;
    let mut done = 0_u64;
    let mut running = false;
    let start_timed_out = snapshot.now.duration_since(operation.started_at.0) >= START_TIMEOUT;
    let is_target =
        |id: NodeId| operation.node_id.is_empty() || id.to_string() == operation.node_id;
    for row in view.members().filter(|row| is_target(row.id)) {
        if !row.liveness.is_up() {
            return RepairState::Failed;
        }
        let reported =
            view.own.get(&row.id).and_then(|response| repair_status(response.pod.node_response()?));
        match reported
            .filter(|reported| reported.operation.as_deref() == Some(operation.id.as_str()))
        {
            Some(reported) if !reported.running && reported.comparisons_skipped > 0 => {
                return RepairState::Failed;
            }
            Some(reported) => {
                running |= reported.running;
                total += u64::from(reported.comparisons_total);
                done += u64::from(reported.comparisons_done + reported.comparisons_skipped);
            }
            None if start_timed_out && reported.is_some_and(|reported| !reported.running) => {
                return RepairState::Failed;
            }
            None => running = true,
        }
    }
    match running {
        true => {
            let percent = (done * 100).checked_div(total).unwrap_or(0).min(100);
            RepairState::Running { percent: percent as i32 }
        }
        false => RepairState::Complete,
    }
}

fn repair_status(response: &crate::snapshot::NodeResponse) -> Option<&RepairStatus> {
    response.repair.as_deref()
}

/// Computes `status.repair`. When a member returns, the retry delay of a failed repair is dropped,
/// because the cause may be gone and the member needs the writes that it missed.
pub fn next_record(
    snapshot: &Snapshot,
    view: &ClusterView,
    next: Option<&Operation>,
) -> Option<RepairRecord> {
    let mut record = record_after_pass(snapshot, view, next)?;
    if has_member_returned(snapshot, view) {
        record.attempted_at = None;
    }
    Some(record)
}

/// Whether a member that was down in the last status is up.
fn has_member_returned(snapshot: &Snapshot, view: &ClusterView) -> bool {
    let rows = snapshot.cluster.status.iter().flat_map(|status| &status.node_statuses);
    rows.filter(|row| row.state == NodeState::Down)
        .filter_map(|row| view.member(row.node_id.parse().ok()?))
        .any(|member| member.liveness.is_up())
}

fn record_after_pass(
    snapshot: &Snapshot,
    view: &ClusterView,
    next: Option<&Operation>,
) -> Option<RepairRecord> {
    let status = snapshot.cluster.status.as_ref();
    let before = status.and_then(|status| status.repair.clone());
    let Some(previous) = ended_repair(snapshot, next) else { return before };
    let before = before.unwrap_or_default();
    Some(match repair_state(snapshot, view, previous) {
        RepairState::Complete if !previous.node_id.is_empty() => {
            RepairRecord { attempted_at: None, ..before }
        }
        RepairState::Complete => RepairRecord {
            layout: previous.layout.clone(),
            completed_at: Some(Time(snapshot.now)),
            attempted_at: None,
        },
        RepairState::Running { .. } | RepairState::Failed => {
            RepairRecord { attempted_at: Some(Time(snapshot.now)), ..before }
        }
    })
}

/// Hashes the members and their partition counts, to detect topology changes. It misses a change in
/// which a member gains as many partitions as it loses; scheduled repairs and anti-entropy cover
/// that case.
pub fn layout_hash(view: &ClusterView) -> String {
    let mut rows: Vec<String> =
        view.members().map(|row| format!("{}={};", row.id, row.partitions)).collect();
    rows.sort();
    fnv1a_hex(&rows.concat())
}

pub fn fnv1a_hex(text: &str) -> String {
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}
