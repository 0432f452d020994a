//! Single keys that several requests write or read in the same turn of a worker ([`Turn`]), done as one: a frame for each
//! replica and one wait for the log serve all of them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kvasir_core::quorum::Level;
use kvasir_core::version::SiblingSet;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Begun, Calm, Place};
use crate::coordinator::error::RequestError;
use crate::coordinator::turn::Batch;
use crate::coordinator::worker::Coordinate;
use crate::coordinator::write::Asked;
use crate::peer::MANY_MAX;
use crate::replica::{Formed, Order, View};

/// Longer values travel alone, so that nobody waits for them.
pub const VALUE_MAX: usize = 64 << 10;
/// Values of one batch.
const BYTES_MAX: usize = 1 << 20;

/// What became of a write.
pub(super) enum Outcome {
    /// Enough have stored it, or it failed.
    Done(Result<Box<Begun>, RequestError>),
    /// It goes on by itself: with its dot, or none where nothing was stored.
    Left(Option<Box<Begun>>),
}

/// By what all keys of a batch are found.
struct Ground {
    this: Coordinate,
    view: Arc<View>,
    formed: Arc<Formed>,
    bucket: Bytes,
    /// When the last of those who asked gives up.
    deadline: Instant,
}

impl Ground {
    fn of(calm: &Calm<'_>) -> Self {
        let (this, view, formed) = (calm.this.clone(), calm.view.clone(), calm.formed.clone());
        Self { this, view, formed, bucket: calm.bucket.clone(), deadline: calm.deadline }
    }

    fn is_that_of(&self, calm: &Calm<'_>) -> bool {
        Arc::ptr_eq(&self.formed, &calm.formed) && self.bucket == *calm.bucket
    }

    fn calm(&self) -> Calm<'_> {
        let (view, formed) = (self.view.clone(), self.formed.clone());
        Calm { this: &self.this, bucket: &self.bucket, deadline: self.deadline, view, formed }
    }
}

/// Writes that ask for the same.
struct Writes {
    ground: Ground,
    asked: Asked,
    /// Of their values.
    bytes: usize,
    places: Vec<Place>,
    orders: Vec<Order>,
    replies: Vec<Option<oneshot::Sender<Outcome>>>,
}

/// Reads at one level.
struct Reads {
    ground: Ground,
    level: Level,
    places: Vec<Place>,
    replies: Vec<Option<oneshot::Sender<Option<SiblingSet>>>>,
}

/// A list that most batches do not outgrow.
fn room<T>() -> Vec<T> {
    Vec::with_capacity(8)
}

/// Answers one of those who asked. It may have gone.
fn answer<T>(replies: &mut [Option<oneshot::Sender<T>>], number: usize, outcome: T) {
    let _ = replies[number].take().map(|reply| reply.send(outcome));
}

impl Batch for Writes {
    fn work(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        async move {
            let Self { ground, asked, places, orders, mut replies, .. } = *self;
            let asked = Asked { deadline: ground.deadline, ..asked };
            let done = |number, outcome| answer(&mut replies, number, Outcome::Done(outcome));
            let left = ground.calm().write(places.iter().zip(orders).collect(), asked, done).await;
            for (number, begun) in left {
                answer(&mut replies, number, Outcome::Left(begun));
            }
        }
        .boxed_local()
    }
}

impl Batch for Reads {
    fn work(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        async move {
            let Self { ground, level, places, mut replies } = *self;
            let places: Vec<&Place> = places.iter().collect();
            let tell = |number, set| answer(&mut replies, number, set);
            ground.calm().read(&places, &[level], tell).await;
        }
        .boxed_local()
    }
}

impl Calm<'_> {
    /// Whether a batch of so many keys takes this one.
    fn has_room(place: &Place, keys: usize) -> bool {
        keys < if place.several { MANY_MAX } else { 1 }
    }

    /// Has a write done with others.
    pub(super) fn write_together(
        &self,
        place: &Place,
        order: Order,
        asked: Asked,
    ) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        let same = |one: &Asked| (one.level, one.sloppy, one.durability);
        let bytes = order.writes.bytes();
        let bytes = if bytes > VALUE_MAX { BYTES_MAX } else { bytes };
        self.this.turn.join(
            |batch: &Writes| {
                batch.ground.is_that_of(self)
                    && same(&batch.asked) == same(&asked)
                    && batch.bytes + bytes < BYTES_MAX
                    && Self::has_room(place, batch.places.len())
            },
            || Writes {
                ground: Ground::of(self),
                asked,
                bytes: 0,
                places: room(),
                orders: room(),
                replies: room(),
            },
            |batch| {
                batch.ground.deadline = batch.ground.deadline.max(self.deadline);
                batch.bytes += bytes;
                batch.places.push(place.clone());
                batch.orders.push(order);
                batch.replies.push(Some(reply));
            },
        );
        outcome
    }

    /// Has a read done with others. It tells what is held where enough replicas hold the same.
    pub fn read_together(
        &self,
        place: &Place,
        level: Level,
    ) -> oneshot::Receiver<Option<SiblingSet>> {
        let (reply, found) = oneshot::channel();
        self.this.turn.join(
            |batch: &Reads| {
                batch.ground.is_that_of(self)
                    && batch.level == level
                    && Self::has_room(place, batch.places.len())
            },
            || Reads { ground: Ground::of(self), level, places: room(), replies: room() },
            |batch| {
                batch.ground.deadline = batch.ground.deadline.max(self.deadline);
                batch.places.push(place.clone());
                batch.replies.push(Some(reply));
            },
        );
        found
    }
}
