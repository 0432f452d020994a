//! Marks this volume's data as stale ([`super::stale_data`]), and determines the *floor*: the epoch
//! after which a replica must have been acquired to be usable.

use kvasir_core::consensus::Readiness;

use super::control::Control;
use super::publish::publish;
use super::stale_data::{FILE, StaleMarker};
use crate::planted::{Bug, is_planted};

/// Durably marks this node's data as unusable. Returns false if that could not be stored. The node
/// must then stop, because a later boot would use the data.
pub(super) async fn mark_stale(control: &Control, reason: &'static str) -> bool {
    let is_pending = |finding: &StaleMarker| finding.floor.is_none();
    if control.stale_data.marker.borrow().as_ref().is_some_and(is_pending) {
        return true;
    }
    tracing::error!(reason, "this node's data is not served until it is rebuilt or trusted");
    let held = control.stale_data.held_at_start.borrow().clone();
    let finding = StaleMarker { held, ..StaleMarker::new(reason, true) };
    let content = finding.encode();
    control.stale_data.marker.replace(Some(finding));
    publish(control);
    control.replace_file(FILE, content).await
}

/// Clears the hint store if it is stale too, and sets the floor to the newest epoch seen once this
/// node may vote. Returns false if the node must stop.
pub(super) async fn determine_floor(control: &Control) -> bool {
    let pending = control.stale_data.marker.borrow().clone().filter(|found| found.floor.is_none());
    let Some(finding) = pending else { return true };
    if finding.includes_fallbacks && !clear_hint_store(control).await {
        return true;
    }
    // No document is applied while this lock is held.
    let acceptor = control.acceptor.lock().await;
    if control.stale_data.floor().is_some() {
        // A recovery has trusted the volume meanwhile.
        return true;
    }
    let Some(newest) = acceptor.newest().filter(|_| acceptor.readiness() == Readiness::Ready)
    else {
        return true;
    };
    let mut floor = newest.epoch + u64::from(acceptor.state().accepted.is_some());
    if is_planted(Bug::FloorUnseen) {
        floor = 0;
    }
    let finding = StaleMarker { floor: Some(floor), includes_fallbacks: false, ..finding };
    if !control.replace_file(FILE, finding.encode()).await {
        return false;
    }
    tracing::warn!(floor, "replicas acquired at or before the floor epoch must be rebuilt");
    control.stale_data.marker.replace(Some(finding));
    publish(control);
    true
}

/// Returns false if the hint store cannot be cleared yet. The caller retries.
async fn clear_hint_store(control: &Control) -> bool {
    let usage = control.hint_store.usage();
    if !usage.is_loaded() && usage.load_error().is_none() {
        return false;
    }
    let dropped = control.hint_store.drop_all().await;
    if let Err(error) = &dropped {
        tracing::warn!(%error, "cannot clear the hint store yet");
    }
    dropped.is_ok()
}
