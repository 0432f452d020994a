//! Retried puts. If a client got no response, its first attempt may already be stored.
//!
//! A write replaces the equal values that its coordinator holds (`core/src/version/equal.rs`). But
//! the first attempt may be on replicas that this coordinator has not read, and would reappear as a
//! sibling of later writes. So a put that is marked as a retry first reads a quorum, and adds the
//! dots of equal values to its context.
//!
//! If no quorum responds within half of the timeout, the put proceeds anyway. At worst it leaves an
//! equal sibling, which the next write after a read replaces.

use kvasir_core::version::{Payload, Sibling, Timestamp, Ttl};
use tokio::time::Instant;

use crate::coordinator::request::error::RequestError;

use crate::coordinator::request::{GetRequest, PutRequest};
use crate::coordinator::route;
use crate::coordinator::worker::Worker;

/// Returns the put with the dots of all equal values in a quorum added to its context. Fails, with
/// nothing applied, if this node cannot coordinate it or its token is invalid.
pub(crate) async fn cover_earlier_attempt(
    worker: &Worker,
    mut request: PutRequest,
) -> Result<PutRequest, RequestError> {
    let plan = worker.plan(&request.bucket, &request.key)?;
    if plan.last_write_wins() {
        return Ok(request);
    }
    let now = Instant::now();
    let read = GetRequest {
        bucket: request.bucket.clone(),
        key: request.key.clone(),
        r: Some(request.w.unwrap_or(plan.settings.w).quorum()),
        sloppy: request.sloppy,
        deadline: now + request.deadline.saturating_duration_since(now) / 2,
    };
    let found = match route::get(worker, read).await {
        Ok(found) => found.set,
        Err(error) => {
            tracing::debug!(%error, "cannot read the first attempt of a retried put; writing anyway");
            return Ok(request);
        }
    };
    let timestamp = Timestamp::from_millis(worker.replica.now_ms());
    let ttl = request.ttl.or(plan.settings.ttl.map(|s| Ttl::Relative(s.saturating_mul(1_000))));
    let payload =
        Payload::Value { bytes: request.value.clone(), content_type: request.content_type.clone() };
    let expires_ms = ttl.map(|ttl| ttl.expires_ms(timestamp));
    let mut context = plan.context(request.token.as_deref())?;
    let equals = found.equal_siblings(&Sibling { timestamp, expires_ms, payload }, &context);
    if equals.dots.is_empty() {
        return Ok(request);
    }
    match (equals.expires_ms, expires_ms) {
        (Some(end_ms), _) => request.ttl = Some(Ttl::Absolute(end_ms)),
        // An equal value never expires, but this put does. Leave that value alone, since
        // superseding it would shorten its TTL.
        (None, Some(_)) => return Ok(request),
        (None, None) => {}
    }
    equals.dots.into_iter().for_each(|dot| context.insert(dot));
    if let Some(token) = plan.exact_token(&context) {
        request.token = Some(token);
    }
    Ok(request)
}
