//! Writes of whole values over keys that may hold a number, a hash or a set.
//!
//! A value covers what this node holds, and asks nobody first. Of increments, fields and members other owners may hold
//! more, whatever their stamps, and whoever adds to the key meanwhile may have seen the new value already. So where any are
//! there, the write reads a quorum, and takes the place of exactly that.

use std::rc::Rc;

use kvasir_core::version::Stamp;

use super::error::RequestError;
use super::plan::Plan;
use super::worker::Coordinate;
use super::write::{Asked, Written};
use super::{calm, get};
use crate::replica::Order;

/// Writes one key.
pub(super) async fn write(
    this: &Coordinate,
    plan: &Rc<Plan>,
    order: Order,
    asked: Asked,
) -> Result<Written, RequestError> {
    if order.over.is_none() {
        return calm::write(this, plan, order, asked).await;
    }
    let stored = match calm::write(this, plan, order.clone(), asked).await {
        Err(RequestError::HoldsParts { may_be_stored }) => may_be_stored,
        done => return done,
    };
    let written = Box::pin(exactly(this, plan, order, asked)).await;
    written.map_err(|error| if stored { error.after(1) } else { error })
}

async fn exactly(
    this: &Coordinate,
    plan: &Rc<Plan>,
    Order { mut context, writes, .. }: Order,
    asked: Asked,
) -> Result<Written, RequestError> {
    let Asked { level, sloppy, deadline, .. } = asked;
    let read = get::merged(this, plan, level.quorum(), sloppy, deadline).await?.set;
    context.join(read.context());
    let above = read.top().map_or(Stamp::default(), |(_, newest)| newest.stamp);
    let writes = writes.above(above, this.replica.key_now_ms());
    calm::write(this, plan, Order { context, writes, over: None }, asked).await
}
