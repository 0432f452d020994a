//! Liveness: once all faults are healed and the cluster has had time to recover, every operation
//! succeeds.

use super::history::{History, Outcome};
use super::rules::Violation;

/// Returns the operations from `fault_free_from_ms` on that did not succeed.
pub fn violations(history: &History, fault_free_from_ms: u64) -> Vec<Violation> {
    let fault_free = history.operations.iter().filter(|o| o.start_ms >= fault_free_from_ms);
    fault_free
        .filter(|o| o.outcome != Outcome::Ok)
        .map(|o| Violation::Refused { id: o.id, server: o.server.clone() })
        .collect()
}
