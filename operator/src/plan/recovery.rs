//! Recovers from a lost majority or rolled-back volumes, once an administrator asks for it. New
//! pods then join, and `plan::shape` restores the factors.
//!
//! The annotation `kvasir.dev/recover` counts for one outage, like that of [`loss`]. Besides the
//! members to give up, it repeats the flags that `kvasir ring recover` would need.

use std::collections::BTreeSet;

use kvasir_admin_api::text::short_id;
use kvasir_admin_api::{RecoverRequest, Status};

use super::bootstrap::pod_target;
use super::loss::{self, LossPlan};
use super::step::Step;
use super::untried::{self, Untried};
use super::view::ClusterView;
use super::{confirmation, doomed, shape};
use crate::crd::LossStatus;
use crate::render::names;
use crate::snapshot::Snapshot;

/// Returns `None` if the cluster needs no recovery.
pub fn plan(snapshot: &Snapshot, view: &ClusterView) -> Option<LossPlan> {
    // Hibernation waits for volumes that are being deleted, and those may wait for a recovery.
    let is_stopping =
        snapshot.cluster.spec.hibernated && doomed::recorded(snapshot).next().is_none();
    let status = view.newest().filter(|_| !is_stopping)?;
    let request = &status.recovery.clone().or_else(|| without_removed_site(snapshot, view))?;
    // The operator may reach members that the survivors do not. They could not be fenced.
    if request.lost.iter().any(|id| view.own.contains_key(id)) {
        return Some(LossPlan::default());
    }
    let down = BTreeSet::from_iter(request.lost.iter().map(ToString::to_string));
    let old = loss::outage(snapshot).filter(|old| old.down.iter().all(|id| down.contains(id)));
    if let Some(Untried { advice, has_data }) = untried::claim(snapshot, view, &down) {
        let record = old.cloned().filter(|_| !has_data);
        return Some(LossPlan { record, advice: Some(advice), ..LossPlan::default() });
    }
    let outage = old.cloned().unwrap_or_else(|| loss::new_outage(snapshot));
    let record = LossStatus { down: down.into_iter().collect(), ..outage };

    let mut items = Vec::from_iter(request.lost.iter().copied().map(short_id));
    items.extend(request.accept_loss.then(|| "accept-loss".to_owned()));
    items.extend(request.trust_volumes.then(|| "trust-volumes".to_owned()));
    let accepted = confirmation::confirmed(snapshot, names::RECOVER, record.since);
    let is_accepted = !accepted.is_empty() && items.iter().all(|item| accepted.contains(&**item));
    let pod = view.pod_of(status.answered_by).filter(|_| is_accepted);
    let step = pod.map(|pod| Step::Recover { pod: pod_target(pod), request: request.clone() });
    let command = confirmation::request(snapshot, names::RECOVER, record.since, &items);
    let advice = Some(format!("{}{command}", explain(snapshot, status, request)));
    Some(LossPlan { record: Some(record), step, blocker: None, advice })
}

/// A data center that is down cannot hand over its writes, so removing it takes a recovery even if
/// a majority is left.
fn without_removed_site(snapshot: &Snapshot, view: &ClusterView) -> Option<RecoverRequest> {
    let (wanted, status) = (shape::pending(snapshot, view)?, view.newest()?);
    let sites = status.datacenters.iter().filter(|site| site.replicas > 0 && site.members_up == 0);
    let removed =
        Vec::from_iter(sites.map(|site| &site.name).filter(|name| !wanted.contains_key(*name)));
    let lost = BTreeSet::from_iter(
        view.members().filter(|row| removed.contains(&&row.datacenter)).map(|row| row.id),
    );
    (!lost.is_empty()).then_some(RecoverRequest { lost, accept_loss: true, trust_volumes: false })
}

fn explain(snapshot: &Snapshot, status: &Status, request: &RecoverRequest) -> String {
    let cost = status.recovery_cost(request);
    match request.lost.is_empty() {
        true => format!("To go on with what is left, which {cost}"),
        false => format!(
            "If the volumes of {} are lost for good, make sure that their old nodes stay off, and \
             go on with what is left, which {cost}",
            loss::describe(snapshot, &request.lost)
        ),
    }
}
