//! Writes a plain value over a key that may hold a number, a hash or a set.
//!
//! A plain value normally covers the local record, without a read. But other owners may hold
//! further increments, fields and members, regardless of their timestamps, and a concurrent update
//! may already have seen the new value. So if the key has such elements, the write first reads a
//! quorum and replaces exactly the result of that read.

use std::rc::Rc;

use super::CompletedWrite;
use crate::coordinator::read::read;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::coordinator::write;
use crate::replica::WriteIntent;

pub(crate) async fn write(
    worker: &Worker,
    plan: &Rc<Plan>,
    intent: &mut WriteIntent,
    options: &QuorumOptions,
) -> Result<CompletedWrite, RequestError> {
    let stored = match write::write(worker, plan, intent, options).await {
        Err(RequestError::HoldsElements { may_be_stored }) => may_be_stored,
        done => return done,
    };
    let written = Box::pin(read_and_overwrite(worker, plan, intent.clone(), options)).await;
    written.map_err(|error| if stored { error.after_stored_round(1) } else { error })
}

async fn read_and_overwrite(
    worker: &Worker,
    plan: &Rc<Plan>,
    mut intent: WriteIntent,
    options: &QuorumOptions,
) -> Result<CompletedWrite, RequestError> {
    let read = read(worker, plan, &options.quorum()).await?.state.set;
    intent.context.join(read.context());
    let writes = intent.writes.replacing(&read, worker.replica.key_now_ms());
    write::write(
        worker,
        plan,
        &mut WriteIntent { writes, overwrite_above: None, ..intent },
        options,
    )
    .await
}
