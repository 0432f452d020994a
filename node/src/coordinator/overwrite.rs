//! Writes of whole values over keys that may hold a number, a hash or a set.
//!
//! A value covers what this node holds, and asks nobody first. Of increments, fields and members other owners may hold
//! more, whatever their stamps, and whoever adds to the key meanwhile may have seen the new value already. So where any are
//! there, the write reads a quorum, and takes the place of exactly that.

use std::rc::Rc;

use super::error::RequestError;
use super::plan::{Options, Plan};
use super::read::read;
use super::worker::Worker;
use super::write::{self, Written};
use crate::replica::Order;

/// Writes one key.
pub(super) async fn write(
    worker: &Worker,
    plan: &Rc<Plan>,
    order: &mut Order,
    options: &Options,
) -> Result<Written, RequestError> {
    let stored = match write::write(worker, plan, order, options).await {
        Err(RequestError::HoldsParts { may_be_stored }) => may_be_stored,
        done => return done,
    };
    let written = Box::pin(exactly(worker, plan, order.clone(), options)).await;
    written.map_err(|error| if stored { error.after(1) } else { error })
}

async fn exactly(
    worker: &Worker,
    plan: &Rc<Plan>,
    mut order: Order,
    options: &Options,
) -> Result<Written, RequestError> {
    let read = read(worker, plan, &options.quorum()).await?.set.whole()?;
    order.context.join(read.context());
    let writes = order.writes.over(&read, worker.replica.key_now_ms());
    write::write(worker, plan, &mut Order { writes, over: None, ..order }, options).await
}
