//! Turns a put request into a write, and builds its outcome.

use std::rc::Rc;

use kvasir_core::redis::{WriteTiming, json};
use kvasir_core::ring::Mode;
use kvasir_core::version::{Payload, Timestamp, Ttl};

use super::overwrite;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{GetOutcome, PutOutcome, PutRequest};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::Plan;
use crate::planted::{Bug, is_planted};
use crate::replica::{HeldMemory, WriteContent, WriteIntent};

/// Returns the request's TTL, or else the bucket's.
pub(crate) fn ttl(plan: &Plan, request: &PutRequest) -> Option<Ttl> {
    let ttl = request.ttl.or(plan.settings.ttl.map(|s| Ttl::Relative(s.saturating_mul(1_000))));
    ttl.filter(|ttl| *ttl != Ttl::UNLIMITED)
}

/// Returns the content to write: a plain value, or the elements of a JSON-encoded collection.
pub(crate) fn writes(
    worker: &Worker,
    plan: &Plan,
    request: &PutRequest,
) -> Result<WriteContent, RequestError> {
    let ttl = ttl(plan, request);
    let (bytes, content_type) = (request.value.clone(), request.content_type.clone());
    if content_type.as_deref() != Some(json::MEDIA_TYPE) {
        return Ok(WriteContent::Single(Payload::Value { bytes, content_type }, ttl));
    }
    let bad_value = |reason: String| RequestError::BadValue { reason };
    if plan.settings.mode != Mode::Redis {
        let bucket = String::from_utf8_lossy(&request.bucket);
        let (state, target) =
            match plan.formed.ring.document().buckets.contains_key(plan.key.bucket()) {
                true => ("has another mode", "NEW_BUCKET"),
                false => ("is not declared", &*bucket),
            };
        return Err(bad_value(format!(
            "a Redis collection requires a bucket in `redis` mode, and `{bucket}` {state}. try: \
             kvasir bucket set {target} --mode redis; for streams, give one of redis-0 to redis-15 \
             --mode serial"
        )));
    }
    let expires_ms =
        ttl.map(|ttl| ttl.expires_ms(Timestamp::from_millis(worker.replica.key_now_ms())));
    let decoded = json::decode(&bytes, expires_ms).map_err(|error| bad_value(error.to_string()))?;
    let json::Decoded::Elements(entries) = decoded else {
        let reason = "the mode redis has no streams. try: a database of mode serial";
        return Err(bad_value(reason.to_owned()));
    };
    Ok(WriteContent::Change {
        entries,
        counts: Vec::new(),
        above: Timestamp::default(),
        timing: WriteTiming::default(),
    })
}

/// Stores one value with this node as the coordinator, as an owner or a fallback node.
pub(crate) async fn put(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &PutRequest,
) -> Result<PutOutcome, RequestError> {
    let options =
        &plan.write_options(request.w, request.sloppy, request.durability, request.deadline);
    let mut memory = HeldMemory::default();
    if request.return_set {
        let bytes = request.value.len() + Box::pin(worker.replica.size_of(&plan.key)).await;
        Box::pin(worker.serial.memory.reads.wait_for(&mut memory, bytes, request.deadline)).await?;
    }
    let mut intent = WriteIntent {
        context: plan.context(request.token.as_deref())?,
        writes: writes(worker, plan, request)?,
        overwrite_above: plan.last_write_wins().then_some(Timestamp::default()),
        incarnation: plan.incarnation(),
        timed: plan.is_timed(),
        returns_record: request.return_set || is_planted(Bug::CoordinatorToken),
    };

    let mut context = intent.context.clone();
    let written = overwrite::write(worker, plan, &mut intent, options).await?;
    let (acks, local_write) = (written.acks(options.durability), written.local_write);
    context.insert(local_write.dot);
    local_write.duplicates.iter().for_each(|dot| context.insert(*dot));
    if is_planted(Bug::CoordinatorToken) {
        local_write.record.iter().for_each(|set| context.join(set.context()));
    }
    let returned = local_write.record.filter(|_| request.return_set).map(|set| GetOutcome {
        token: plan.read_token(&set),
        set: *set,
        conflict_mode: plan.conflict_mode(),
        agreed: acks.count(),
        responders: Default::default(),
        replicas: plan.replicas(),
        now_ms: worker.replica.now_ms(),
        memory,
    });
    Ok(PutOutcome {
        token: plan.token(&context, [local_write.dot]),
        acks,
        returned: returned.map(Box::new),
        etag: None,
        fence: None,
    })
}
