//! Records a new address or machine once the cluster has accepted the node there.
//!
//! Copies of several volumes accept each other. So one of the members that accept the node must be
//! at home: where it ran before, or where it has been accepted or declared to be.

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use tokio::time::sleep;

use super::control::Control;
use super::identity::LOCATION_FILE;
use super::survivor::{self, SurvivorRequest};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(control: Rc<Control>) {
    let Some(here) = control.relocation.borrow().as_ref().map(|to| to.here.encode()) else {
        return;
    };
    for turn in 0..=usize::MAX {
        if control.confirmed.get() && is_accepted(&control, turn).await {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    control.relocation.take();
    if let Err(error) = control.files.replace(LOCATION_FILE, here).await {
        tracing::warn!(%error, "cannot record where this volume runs");
    }
}

/// Asks the member whose turn it is.
async fn is_accepted(control: &Control, turn: usize) -> bool {
    let Some(document) = control.newest() else { return false };
    let others: Vec<NodeId> =
        document.members.keys().copied().filter(|node| *node != control.identity.node).collect();
    let Some(at) = turn.checked_rem(others.len()) else { return true };
    survivor::call(control, others[at], SurvivorRequest::IsAtHome).await == Some(true)
}
