//! A delete writes a tombstone that covers the client's token or, without one, the context from a
//! quorum read. Last-write-wins buckets skip the read, since the tombstone supersedes the stored
//! versions anyway.

use std::rc::Rc;

use kvasir_core::version::{Context, Payload, Timestamp};

use super::overwrite;
use crate::coordinator::read::read;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{DeleteOutcome, DeleteRequest};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::replica::{WriteContent, WriteIntent};

pub(crate) async fn delete(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &DeleteRequest,
) -> Result<DeleteOutcome, RequestError> {
    let options =
        &plan.write_options(request.w, request.sloppy, request.durability, request.deadline);
    plan.write_tally(options.level)?;
    let overwrite_above = plan.last_write_wins().then_some(Timestamp::default());
    let mut context = match &request.token {
        Some(token) => plan.context(Some(token))?,
        None if overwrite_above.is_some() => Context::new(),
        None => read_context(worker, plan, options, request.sloppy).await?,
    };
    let writes = WriteContent::Single(Payload::Tombstone, None);
    let mut intent = WriteIntent {
        context: context.clone(),
        writes,
        overwrite_above,
        incarnation: plan.incarnation(),
        timed: plan.is_timed(),
        returns_record: false,
    };
    let written = overwrite::write(worker, plan, &mut intent, options).await?;
    context.insert(written.local_write.dot);
    let token = plan.token(&context, [written.local_write.dot]);
    Ok(DeleteOutcome { token, acks: written.acks(options.durability) })
}

/// Reads what a delete without a token removes. Where a read could not report the key as missing,
/// this fails, because the delete would succeed and leave the key as it is.
async fn read_context(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &QuorumOptions,
    sloppy: Option<bool>,
) -> Result<Context, RequestError> {
    let found = read(worker, plan, &options.quorum()).await?;
    let is_absent = found.state.set.view(plan.now_ms(&worker.replica)).groups.is_empty();
    // A node of 0.9 that forwarded the request could not decode the error.
    if is_absent && plan.formed.ring.document().feature_level.has_10() {
        found.responders.confirm_absence(sloppy, plan.replicas())?;
    }
    Ok(found.state.set.context().clone())
}
