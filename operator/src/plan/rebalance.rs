//! Rebalancing gives every member its share of partitions, and keeps replicas on separate machines.
//!
//! Joins, leaves and replacements already do so. A separate rebalance is needed after a cancelled
//! change, after a member moved to the Kubernetes node of another, or after a node joined without
//! data. Even the best assignment may be uneven, so a rebalance is not repeated until the members,
//! their machines or their partition counts change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvasir_admin_api::NodeStatus;

use super::blocker::Blocker;
use super::journal::{Progress, new_operation};
use super::membership::has_excess_members;
use super::repair::fnv1a_hex;
use super::view::ClusterView;
use super::{moves, replace};
use crate::crd::{Operation, OperationStep, OperationType};
use crate::snapshot::Snapshot;

/// How long a rebalance waits for a new pod to become a member.
const NEW_POD_GRACE: Duration = Duration::from_secs(120);

/// Returns the rebalance that is due, or the reason why it is blocked.
pub fn due(snapshot: &Snapshot, view: &ClusterView) -> Result<Option<Operation>, Blocker> {
    let layout = layout_hash(view);
    let old = snapshot.cluster.status.as_ref().and_then(|status| status.ring.as_ref());
    let tried = old.is_some_and(|ring| ring.balanced == layout);
    if tried || !needs_rebalance(view) || awaits_new_pod(snapshot, view) {
        return Ok(None);
    }
    let operation = Operation {
        id: format!("rebalance-{}-{layout}", view.epoch()),
        base_epoch: view.epoch(),
        ..new_operation(snapshot, OperationType::Rebalance)
    };
    let operation = moves::adopt_or_start(view, operation)?;
    if operation.step == OperationStep::Requested {
        view.check_healthy().map_err(Blocker::ChangeWaiting)?;
    }
    Ok(Some(operation))
}

pub fn awaits_new_pod(snapshot: &Snapshot, view: &ClusterView) -> bool {
    let mut outside = snapshot.pods.values().filter(|pod| !view.has_member(pod));
    outside.any(|pod| pod.failure_reason.is_none() && pod.age < NEW_POD_GRACE)
}

/// Whether partitions are badly placed, and there are enough machines to fix that.
fn needs_rebalance(view: &ClusterView) -> bool {
    let has_enough_machines = |replication: u32, datacenter: &str| {
        let in_datacenter = eligible_members(view).filter(|row| row.datacenter == datacenter);
        let machines: BTreeSet<&str> = in_datacenter.map(|row| row.machine.as_str()).collect();
        machines.len() >= usize::try_from(replication).unwrap_or(usize::MAX)
    };
    let shared = view.newest().is_some_and(|status| !status.shared_machines.is_empty());
    let replication = view.cluster().map(|cluster| &cluster.replication);
    let enough = replication
        .is_some_and(|all| all.iter().all(|(datacenter, n)| has_enough_machines(*n, datacenter)));
    enough && (shared || idle_member_count(view) > 0 || is_uneven(view))
}

/// Returns the members that may own partitions.
fn eligible_members<'a>(view: &ClusterView<'a>) -> impl Iterator<Item = &'a NodeStatus> + use<'a> {
    view.members().filter(|row| row.weight > 0)
}

/// Counts the members that may own partitions but own none.
pub fn idle_member_count(view: &ClusterView) -> usize {
    let replication = view.cluster().map(|cluster| &cluster.replication);
    let is_replicated = |row: &&NodeStatus| {
        replication.is_some_and(|replication| replication.contains_key(&row.datacenter))
    };
    eligible_members(view).filter(is_replicated).filter(|row| row.partitions == 0).count()
}

/// Whether members of equal weight in a data center differ by more than one partition.
fn is_uneven(view: &ClusterView) -> bool {
    let mut min_and_max: BTreeMap<(&str, u32), (u32, u32)> = BTreeMap::new();
    for row in eligible_members(view) {
        let entry = min_and_max.entry((row.datacenter.as_str(), row.weight));
        let (min, max) = entry.or_insert((row.partitions, row.partitions));
        (*min, *max) = ((*min).min(row.partitions), (*max).max(row.partitions));
    }
    min_and_max.into_values().any(|(min, max)| max > min + 1)
}

/// Hashes the members, their machines and their partition counts.
pub fn layout_hash(view: &ClusterView) -> String {
    let row = |row: &NodeStatus| format!("{}@{}={};", row.id, row.machine, row.partitions);
    let mut rows: Vec<String> = view.members().map(row).collect();
    rows.sort();
    fnv1a_hex(&rows.concat())
}

/// Advances a rebalance. Cancels it if members are about to leave, or data would move twice.
pub fn advance(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> Progress {
    let should_cancel =
        has_excess_members(snapshot, view) || replace::due(snapshot, view).is_some();
    match moves::reported_status(view, operation) {
        Some(status) if moves::is_running(status) => {
            moves::advance(view, operation, status, should_cancel)
        }
        Some(status) => moves::finish(view, operation, status),
        None if should_cancel
            || operation.step == OperationStep::Cancelling
            || !needs_rebalance(view) =>
        {
            Progress::Finished
        }
        None => moves::post(view, operation),
    }
}
