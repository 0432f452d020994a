//! A put that was sent before and whose answer did not come: it may be stored already, by another coordinator.
//!
//! A write takes the place of the equal values that its coordinator holds (`core/version/equal.rs`). The earlier try
//! may lie where this coordinator has not heard of it, and would come back beside whatever follows. So a put that
//! says that it repeats another one asks a quorum first, and takes the names of what equals it along with its
//! context.
//!
//! It is a put all the same: where no quorum answers in half of its time, it is stored without, and at worst shows
//! an equal value that the next write after a read replaces.

use kvasir_core::version::{Life, Payload, Sibling, Stamp};
use tokio::time::Instant;

use super::error::RequestError;

use super::request::{GetRequest, PutRequest};
use super::route;
use super::worker::Worker;

/// The same put, with the names of the equal values that a quorum knows of in its context.
///
/// # Errors
/// It could not be coordinated here, or its token cannot be read. Nothing was applied.
pub(super) async fn covering(
    worker: &Worker,
    mut request: PutRequest,
) -> Result<PutRequest, RequestError> {
    let plan = worker.plan(&request.bucket, &request.key)?;
    if plan.last_write_wins() {
        return Ok(request);
    }
    let now = Instant::now();
    let read = GetRequest {
        caller: request.caller,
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
    let stamp = Stamp::from_millis(worker.replica.now_ms());
    let life = request.life.or(plan.settings.ttl.map(|s| Life::Lasts(s.saturating_mul(1_000))));
    let payload =
        Payload::Value { bytes: request.value.clone(), content_type: request.content_type.clone() };
    let expires_ms = life.map(|life| life.end_ms(stamp));
    let mut context = plan.context(request.token.as_deref())?;
    let equals = found.equals(&Sibling { stamp, expires_ms, payload }, &context);
    if equals.dots.is_empty() {
        return Ok(request);
    }
    match (equals.expires_ms, expires_ms) {
        (Some(end_ms), _) => request.life = Some(Life::Ends(end_ms)),
        // Another write made the value for good; a put cannot ask for that where values end by themselves.
        (None, Some(_)) => return Ok(request),
        (None, None) => {}
    }
    equals.dots.into_iter().for_each(|dot| context.insert(dot));
    if let Some(token) = plan.exact_token(&context) {
        request.token = Some(token);
    }
    Ok(request)
}
