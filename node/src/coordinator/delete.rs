//! A delete: a write of a tombstone that covers the client's token, or what a quorum read saw. Where the
//! last write wins there is no need to read first: it covers what stands above it anyway.

use std::rc::Rc;

use kvasir_core::version::{Context, Payload, Stamp};

use super::error::RequestError;
use super::overwrite;
use super::plan::Plan;
use super::read::read;
use super::request::{DeleteOutcome, DeleteRequest};
use super::worker::Worker;
use crate::replica::{Order, Writes};

/// Deletes one key with this node as the coordinator.
pub(super) async fn delete(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &DeleteRequest,
) -> Result<DeleteOutcome, RequestError> {
    let options =
        &plan.write_options(request.w, request.sloppy, request.durability, request.deadline);
    plan.write_tally(options.level)?;
    let over = plan.last_write_wins().then_some(Stamp::default());
    let mut context = match &request.token {
        Some(token) => plan.context(Some(token))?,
        None if over.is_some() => Context::new(),
        None => read(worker, plan, &options.quorum()).await?.set.whole()?.context().clone(),
    };
    let writes = Writes::One(Payload::Tombstone, None);
    let mut order = Order {
        context: context.clone(),
        writes,
        over,
        incarnation: plan.incarnation(),
        timed: plan.is_timed(),
    };
    let written = overwrite::write(worker, plan, &mut order, options).await?;
    context.insert(written.minted.dot);
    let token = plan.token(&context, [written.minted.dot]);
    Ok(DeleteOutcome { token, acks: written.acks(options.durability) })
}
