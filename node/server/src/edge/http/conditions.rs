//! Conditional writes in buckets without atomic operations.
//!
//! There the port evaluates a condition with a read, and writes with that read's causal context.
//! Two concurrent writes can both pass.

use super::problem::Problem;
use super::write;
use crate::coordinator::{Conditions, Coordinator, GetRequest, RequestError};

/// Evaluates `conditions` against the key that `read` names. Returns the read's causal context.
pub async fn check_by_read(
    coordinator: &dyn Coordinator,
    read: GetRequest,
    conditions: &Conditions,
) -> Result<Option<String>, Problem> {
    // Whatever happens to the read, nothing has been written.
    let failed = |error| write::problem(&error, true).with("may_be_stored", false);
    let outcome = coordinator.get(read).await.map_err(failed)?;
    let etag = outcome.view().etag().map(|etag| etag.to_string());
    let Some(reason) = conditions.failure(etag.as_deref()) else { return Ok(outcome.token) };
    if etag.is_none() {
        // Even for a sloppy request, a 412 would claim that the key has changed.
        outcome
            .responders
            .confirm_absence(None, outcome.replicas)
            .map_err(|error| failed(error).hint("Try again when the key's owners are back."))?;
    }
    let (reason, token) = (reason.to_string(), outcome.token);
    Err(failed(RequestError::ConditionFailed { reason, token, etag }))
}
