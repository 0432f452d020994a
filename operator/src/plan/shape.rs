//! Brings the replication factors and the members' weights in line with the spec.
//!
//! New nodes join without data, one `replicas` operation changes all factors, and only then do
//! nodes leave. The journal records both changes as a `Rebalance`, whose ID begins with the kind of
//! the nodes' operation. A lost member is replaced in between, without cancelling the change.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_admin_api::text::factors;
use kvasir_admin_api::{OperationKind, OperationRequest, OperationStatus};

use super::blocker::Blocker;
use super::bootstrap::replication_factors;
use super::desired::is_up_to_date;
use super::journal::{Progress, new_operation};
use super::racks::RackPlan;
use super::repair::fnv1a_hex;
use super::step::Step;
use super::view::ClusterView;
use super::{doomed, levels, moves, rebalance, replace};
use crate::crd::{Operation, OperationStep, OperationType};
use crate::snapshot::Snapshot;

/// Returns the factors of the spec, if the ring has others.
pub fn pending(snapshot: &Snapshot, view: &ClusterView) -> Option<BTreeMap<String, u32>> {
    let wanted = replication_factors(&snapshot.cluster.spec);
    (view.cluster()?.replication != wanted).then_some(wanted)
}

/// Gives each data center whose factor rises all its nodes, before any other node has left.
pub fn grow_racks(snapshot: &Snapshot, view: &ClusterView, racks: &mut [RackPlan]) {
    let Some((wanted, cluster)) = pending(snapshot, view).zip(view.cluster()) else { return };
    for plan in racks {
        if wanted.get(&plan.rack.datacenter) > cluster.replication.get(&plan.rack.datacenter) {
            plan.nodes = plan.nodes.max(plan.wanted);
        }
    }
}

fn operation(snapshot: &Snapshot, view: &ClusterView, id: String) -> Operation {
    Operation { id, base_epoch: view.epoch(), ..new_operation(snapshot, OperationType::Rebalance) }
}

/// Returns a change of the factors that the nodes are running, although the journal lacks it.
pub fn running(snapshot: &Snapshot, view: &ClusterView) -> Result<Option<Operation>, Blocker> {
    let mut requests = moves::running_moves(view).map(|status| &status.request);
    let Some(request) = requests.find(|request| !request.replication.is_empty()) else {
        return Ok(None);
    };
    let found = operation(snapshot, view, request.id.clone());
    match moves::operation_kind(&found) == Some(request.kind) {
        true => moves::adopt_or_start(view, found).map(Some),
        false => {
            Err(Blocker::ChangeWaiting(format!("operation {} is still moving data", found.id)))
        }
    }
}

/// Returns the change that is due, or the reason why it is blocked.
pub fn due(snapshot: &Snapshot, view: &ClusterView) -> Result<Option<Operation>, Blocker> {
    let id = match pending(snapshot, view) {
        Some(wanted) => {
            check_prepared(snapshot, view, &wanted).map_err(Blocker::ChangeWaiting)?;
            format!("replicas-{}-{}", view.epoch(), fnv1a_hex(&factors(&wanted)))
        }
        None if has_new_weights(snapshot, view) => format!("update-{}", view.epoch()),
        None => return Ok(None),
    };
    let operation = moves::adopt_or_start(view, operation(snapshot, view, id))?;
    view.check_healthy().map_err(Blocker::ChangeWaiting)?;
    Ok(Some(operation))
}

fn check_prepared(
    snapshot: &Snapshot,
    view: &ClusterView,
    wanted: &BTreeMap<String, u32>,
) -> Result<(), String> {
    for (datacenter, factor) in wanted {
        let members = view.members().filter(|row| row.datacenter == *datacenter && row.weight > 0);
        let machines = BTreeSet::from_iter(members.map(|row| &row.machine)).len();
        if machines < *factor as usize {
            return Err(format!(
                "replication factor {factor} needs members on {factor} Kubernetes nodes, and data \
                 center {datacenter} has {machines} so far"
            ));
        }
    }
    check_keeps_data(snapshot, view, wanted)?;
    if rebalance::awaits_new_pod(snapshot, view) {
        return Err("a new node has yet to join".to_owned());
    }
    match levels::step(snapshot, view) {
        Ok(Some(_)) => Err("the default levels change first".to_owned()),
        _ => Ok(()),
    }
}

/// Copies are removed only while every volume that could keep the last one is there to stay.
fn check_keeps_data(
    snapshot: &Snapshot,
    view: &ClusterView,
    wanted: &BTreeMap<String, u32>,
) -> Result<(), String> {
    let mut current = view.cluster().into_iter().flat_map(|cluster| &cluster.replication);
    if current.all(|(name, factor)| wanted.get(name) >= Some(factor)) {
        return Ok(());
    }
    // A data center that is removed keeps no copy, and hands over its writes in this change.
    match doomed::members(snapshot, view).find(|pod| wanted.contains_key(&pod.datacenter)) {
        Some(pod) => Err(format!("PVC {} is being deleted, and is replaced first", pod.volume)),
        None => view.check_healthy(),
    }
}

/// Waits for the end of the rollout that gives pods their weights, so that data moves once.
fn has_new_weights(snapshot: &Snapshot, view: &ClusterView) -> bool {
    view.members().any(|row| row.liveness.is_up() && row.configured.contains_key("weight"))
        && snapshot.pods.values().all(|pod| is_up_to_date(snapshot, pod))
}

/// Whether a change that has not started is still the one that the spec asks for.
pub fn is_wanted(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> bool {
    match pending(snapshot, view) {
        Some(wanted) => operation.id.ends_with(&fnv1a_hex(&factors(&wanted))),
        None => !moves::changes_factors(operation) && has_new_weights(snapshot, view),
    }
}

/// Advances a change. One toward factors that the spec no longer has is cancelled.
pub fn advance(snapshot: &Snapshot, view: &ClusterView, operation: &Operation) -> Progress {
    let Some(cluster) = view.cluster() else { return Progress::Wait };
    let wanted = replication_factors(&snapshot.cluster.spec);
    let should_cancel = |status: &OperationStatus| match status.request.kind {
        OperationKind::Replicas => status.request.target_replication() != wanted,
        _ => replace::due(snapshot, view).is_some(),
    };
    match moves::reported_status(view, operation) {
        Some(status) if moves::is_running(status) => {
            moves::advance(view, operation, status, should_cancel(status))
        }
        Some(status) => moves::finish(view, operation, status),
        None if operation.step == OperationStep::Cancelling
            || check_keeps_data(snapshot, view, &wanted).is_err()
            || !is_wanted(snapshot, view, operation) =>
        {
            Progress::Finished
        }
        None => match moves::post(view, operation) {
            Progress::Step(Step::Post { pod, request }) if moves::changes_factors(operation) => {
                let removed = cluster.replication.keys().map(|name| (name.clone(), 0));
                let replication = removed.chain(wanted).collect();
                Progress::Step(Step::Post {
                    pod,
                    request: OperationRequest { replication, ..request },
                })
            }
            progress => progress,
        },
    }
}
