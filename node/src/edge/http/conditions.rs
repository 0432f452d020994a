//! Conditional writes in buckets without atomic operations.
//!
//! There the port evaluates a condition with a read, and writes with that read's causal context.
//! Two concurrent writes can both pass.

use super::problem::{Code, Problem};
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
    if outcome.responders.owners == 0 && etag.is_none() {
        let detail = "no owner of the key responded, so If-Match cannot be checked";
        let problem = Problem::new(Code::QuorumNotReached, detail).with("may_be_stored", false);
        return Err(problem.hint("Try again when an owner is back."));
    }
    let (reason, token) = (reason.to_string(), outcome.token);
    Err(failed(RequestError::ConditionFailed { reason, token, etag }))
}
