//! Gathers the atomic requests for a busy key at one owner per data center, its *delegate*.
//!
//! Each turn at the lease takes four round trips between data centers, so there is no time for a
//! turn per owner. The delegate runs the requests of all its neighbours in one batch. No request
//! leaves its data center for this, so losing another one leaves no outcome unknown.

use std::rc::Rc;

use kvasir_core::id::NodeId;

use super::forward::forward_to;
use crate::coordinator::atomic::{lease, serial};
use crate::coordinator::request::KeyRequest;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::worker::queue::{BatchKind, Outcome};

/// Up to this many owners can each take a turn in time.
const TURNS_MAX: usize = 3;

/// Returns the key's delegate, if that is another node. It precedes this node in an order that all
/// share, so requests do not go in circles.
pub(super) fn find(worker: &Worker, plan: &Plan) -> Option<NodeId> {
    let is_slow = plan.owners.len() > TURNS_MAX && plan.has_remote_owners();
    if !is_slow || !plan.owns() {
        return None;
    }
    lease::grantors(plan, BatchKind::Atomic)
        .into_iter()
        .take_while(|node| *node != plan.view.me)
        .find(|node| !plan.is_remote(*node) && !worker.latencies.silent.contains(*node))
}

/// Runs an atomic request here if its key is quiet, or if the delegate certainly did not run it.
pub(super) async fn run(worker: &Worker, plan: &Rc<Plan>, request: &KeyRequest) -> Outcome {
    let contended = &worker.serial.contended;
    if !contended.contains(plan.key.hash())
        && let Some(outcome) = serial::run_unless_busy(worker, plan, request).await?
    {
        return Ok(outcome);
    }
    if let Some(delegate) = find(worker, plan)
        && let Some(outcome) = forward_to(worker, plan, delegate, request).await?
    {
        // This node no longer asks for the lease, and would forget that the key is busy.
        contended.insert(plan.key.hash());
        return Ok(outcome);
    }
    serial::run(worker, plan, request, BatchKind::Atomic).await
}
