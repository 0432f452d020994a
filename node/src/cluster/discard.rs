//! Discards this volume's stale data ([`super::stale_data`]) and determines the epoch above which
//! data is usable again.

use kvasir_core::consensus::Readiness;

use super::control::Control;
use super::publish::publish;
use super::stale_data::{FILE, Finding};
use crate::planted::Bug;

/// Sets the data of this node aside, durably. False: that could not be stored, so the node must stop before
/// it goes on, or a later start would not know.
pub(super) async fn set_aside(control: &Control, reason: &'static str) -> bool {
    let found = |finding: &Finding| finding.floor.is_none();
    if control.set_aside.finding.borrow().as_ref().is_some_and(found) {
        return true;
    }
    tracing::error!(reason, "discarding this node's data");
    let finding = Finding::new(reason, true);
    let content = finding.encode();
    control.set_aside.finding.replace(Some(finding));
    publish(control);
    control.replace(FILE, content).await
}

/// Once this node may vote: the floor is what it heard of until now, and what it kept for others goes.
/// False: the node must stop.
pub(super) async fn settle(control: &Control) -> bool {
    let open = control.set_aside.finding.borrow().clone().filter(|found| found.floor.is_none());
    let Some(finding) = open else { return true };
    if finding.with_standins && !drop_standins(control).await {
        return true;
    }
    // No document comes into force while this is held.
    let acceptor = control.acceptor.lock().await;
    let Some(newest) = acceptor.newest().filter(|_| acceptor.readiness() == Readiness::Ready)
    else {
        return true;
    };
    let mut floor = newest.epoch + u64::from(acceptor.state().accepted.is_some());
    if control.replica.planted().is(Bug::FloorUnseen) {
        floor = 0;
    }
    let finding = Finding { floor: Some(floor), with_standins: false, ..finding };
    if !control.replace(FILE, finding.encode()).await {
        return false;
    }
    tracing::warn!(floor, "replicas acquired at or before the floor epoch must be rebuilt");
    control.set_aside.finding.replace(Some(finding));
    publish(control);
    true
}

/// False: not yet, it is tried again.
async fn drop_standins(control: &Control) -> bool {
    let counted = control.standins.shelves();
    if !counted.is_counted() && counted.uncountable().is_none() {
        return false;
    }
    let dropped = control.standins.drop_all().await;
    if let Err(error) = &dropped {
        tracing::warn!(%error, "cannot clear the hint store yet");
    }
    dropped.is_ok()
}
