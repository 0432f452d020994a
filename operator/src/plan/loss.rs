//! Rebuilds from the survivors where too few replicas are left, once an administrator accepts that
//! writes may be lost. The operator never decides that.
//!
//! The annotation `kvasir.dev/accept-loss` names the members to give up, and the outage for which
//! it counts (`status.loss`). One that is left behind therefore covers no later writes, and no other
//! spec.

use std::collections::BTreeSet;

use kvasir_admin_api::text::{lost_writes, named, nodes, short_id};
use kvasir_admin_api::{Loss, OperationRequest, Status};
use kvasir_core::id::NodeId;

use super::blocker::Blocker;
use super::bootstrap::pod_target;
use super::step::Step;
use super::untried::{self, Untried};
use super::view::ClusterView;
use super::{confirmation, moves};
use crate::crd::LossStatus;
use crate::planted::{Bug, is_planted};
use crate::render::names;
use crate::snapshot::Snapshot;

#[derive(Debug, Default)]
pub struct LossPlan {
    pub record: Option<LossStatus>,
    pub step: Option<Step>,
    pub blocker: Option<Blocker>,
    /// How to recover from a lost majority, for the conditions.
    pub advice: Option<String>,
}

pub fn plan(snapshot: &Snapshot, view: &ClusterView) -> LossPlan {
    let old = outage(snapshot).cloned();
    let Some(status) = view.newest() else {
        return LossPlan { record: old, ..LossPlan::default() };
    };
    let record = old.filter(|old| goes_on(view, old));
    let mut waiting = moves::running_moves(view).filter_map(|operation| {
        let loss = status.losses.get(&operation.request.departing()?)?;
        loss.acceptable().next().map(|_| (&operation.request, loss))
    });
    let Some((request, loss)) = waiting.next() else {
        return LossPlan { record, ..LossPlan::default() };
    };
    let at_stake = all_losses(status);
    let down = view.members().filter(|row| at_stake.nodes.contains(&row.id));
    let down = down.filter(|row| !row.liveness.is_up()).map(|row| row.id.to_string());
    let mut down = BTreeSet::from_iter(down);
    if let Some(Untried { advice, has_data }) = untried::claim(snapshot, view, &down) {
        let blocker = Some(Blocker::VolumeNotStarted(advice));
        return LossPlan { record: record.filter(|_| !has_data), blocker, ..LossPlan::default() };
    }
    let mut record = record.unwrap_or_else(|| new_outage(snapshot));
    down.extend(record.down);
    record.down = down.into_iter().collect();
    let accepted = confirmation::confirmed(snapshot, names::ACCEPT_LOSS, record.since);
    if !loss.nodes.iter().all(|id| accepted.contains(&*short_id(*id))) {
        let blocker = Some(advise(snapshot, &at_stake, &record));
        return LossPlan { record: Some(record), blocker, ..LossPlan::default() };
    }
    let request = OperationRequest { accept_loss: loss.nodes.clone(), ..request.clone() };
    let step = view.contact_pod().map(|pod| Step::Post { pod: pod_target(pod), request });
    LossPlan { record: Some(record), step, ..LossPlan::default() }
}

/// Whether none of the outage's members has returned, and its replicas are not all rebuilt.
fn goes_on(view: &ClusterView, record: &LossStatus) -> bool {
    let members = Vec::from_iter(record.down.iter().filter_map(|id| view.member_by_id_str(id)));
    let is_rebuilding =
        moves::running_moves(view).any(|status| status.request.departing().is_some());
    members.iter().all(|row| !row.liveness.is_up()) && (is_rebuilding || !members.is_empty())
}

/// Combines the losses of all members, so that one command covers a whole data center.
fn all_losses(status: &Status) -> Loss {
    let mut all = Loss::default();
    for loss in status.losses.values() {
        all.nodes.extend(&loss.nodes);
        all.quorum_writes.extend(&loss.quorum_writes);
    }
    all
}

/// Returns the outage of the last status, unless the spec has changed since.
pub fn outage(snapshot: &Snapshot) -> Option<&LossStatus> {
    let record = snapshot.cluster.status.as_ref()?.loss.as_ref()?;
    let is_current = record.generation == snapshot.cluster.metadata.generation;
    (is_current || is_planted(Bug::KeepConfirmations)).then_some(record)
}

pub fn new_outage(snapshot: &Snapshot) -> LossStatus {
    let previous = snapshot.cluster.status.as_ref().and_then(|status| status.loss.as_ref());
    let since = confirmation::new_number(snapshot, previous.map(|previous| previous.since));
    LossStatus { since, down: Vec::new(), generation: snapshot.cluster.metadata.generation }
}

/// Names members by their pods, if all are known.
pub fn describe(snapshot: &Snapshot, members: &BTreeSet<NodeId>) -> String {
    let pods = members.iter().map(|id| snapshot.last_pod_of(&id.to_string()));
    match pods.collect::<Option<BTreeSet<_>>>() {
        Some(pods) => named("pod", pods),
        None => nodes(members),
    }
}

fn advise(snapshot: &Snapshot, loss: &Loss, record: &LossStatus) -> Blocker {
    let ids = Vec::from_iter(loss.nodes.iter().copied().map(short_id));
    Blocker::LossNotAccepted {
        pods: describe(snapshot, &loss.nodes),
        writes: lost_writes(loss),
        request: confirmation::request(snapshot, names::ACCEPT_LOSS, record.since, &ids),
    }
}
