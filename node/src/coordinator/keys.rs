//! Steps on several keys of one bucket: what clients sent in one piece, or at the same moment.
//!
//! Keys that nothing disturbs are read and written together ([`super::calm`]). Every other key goes the way of a request of
//! its own, side by side with the others, and so does one that was not done together for whatever reason. Each is told of as
//! soon as it is done: no key waits for one that has trouble.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use kvasir_core::version::{SiblingSet, Step, Told};

use super::calm::{Begun, Calm, Place, VALUE_MAX};
use super::error::RequestError;
use super::request::{Few, GetRequest, KeyOutcome, KeyRequest, KeysRequest, Tell, UpdateRequest};
use super::worker::Coordinate;
use super::{route, update};
use crate::peer::MANY_MAX;

/// Keys that are under way on their own at once.
const ALONE_MAX: usize = 64;

/// A key that was not done together, and the write that was begun there if any was.
struct Left {
    at: usize,
    begun: Option<(Few<Told>, Box<Begun>)>,
}

/// Runs the steps on each key, as many together as a frame takes.
pub(super) async fn run(this: &Coordinate, request: KeysRequest, tell: Tell<'_>) {
    for (number, keys) in request.keys.chunks(MANY_MAX).enumerate() {
        let tell = |at: usize, outcome| tell(number * MANY_MAX + at, outcome);
        piece(this, &request, keys, &tell).await;
    }
}

async fn piece(
    this: &Coordinate,
    request: &KeysRequest,
    keys: &[(Bytes, Few<Step>)],
    tell: Tell<'_>,
) {
    let calm = Calm::of(this, &request.bucket, request.deadline);
    let place = |(key, _): &(Bytes, _)| calm.as_ref()?.place(key);
    let places: Vec<Option<Place>> = keys.iter().map(place).collect();
    let left = match &calm {
        Some(calm) => together(calm, keys, &places, tell).await,
        None => (0..keys.len()).map(|at| Left { at, begun: None }).collect(),
    };
    let each = stream::iter(left).for_each_concurrent(ALONE_MAX, |Left { at, begun }| {
        let (place, calm) = (&places[at], &calm);
        async move {
            let outcome = match (begun, calm, place) {
                (Some((told, begun)), Some(calm), Some(place)) => {
                    match calm.finish(place, begun, calm.asked()).await {
                        // Its steps begin with a value, so they may be taken again.
                        Err(RequestError::HoldsParts { .. }) => one(this, request, &keys[at]).await,
                        done => done.map(|_| told),
                    }
                }
                _ => one(this, request, &keys[at]).await,
            };
            tell(at, outcome);
        }
    });
    each.await;
}

fn only_looks(steps: &[Step]) -> bool {
    steps.iter().all(|step| step.what.looks())
}

/// Reads what has to be read, then writes what that leaves to be written.
async fn together(
    calm: &Calm<'_>,
    keys: &[(Bytes, Few<Step>)],
    places: &[Option<Place>],
    tell: Tell<'_>,
) -> Vec<Left> {
    let mut sets = read(calm, keys, places).await;
    let (now_ms, ttl) = (calm.now_ms(), calm.settings().ttl);
    let writes = keys.iter().filter(|(_, steps)| !only_looks(steps)).count();
    let (mut which, mut orders) = (Vec::with_capacity(writes), Vec::with_capacity(writes));
    let mut left = Vec::new();
    for (at, (place, (_, steps))) in places.iter().zip(keys).enumerate() {
        let set = sets[at].take();
        let Some(place) = place.as_ref().filter(|_| set.is_some() || update::are_blind(steps))
        else {
            left.push(Left { at, begun: None });
            continue;
        };
        let (told, order) = update::run(steps, set.as_ref(), now_ms, ttl);
        match order {
            None => tell(at, Ok(told)),
            Some(order) if order.writes.bytes() <= VALUE_MAX => {
                which.push((at, told));
                orders.push((place, order));
            }
            Some(_) => left.push(Left { at, begun: None }),
        }
    }
    if !orders.is_empty() {
        let unfinished = calm.write(orders, calm.asked(), |number, outcome| {
            let (at, told) = &mut which[number];
            tell(*at, outcome.map(|_| std::mem::take(told)));
        });
        for (number, begun) in unfinished.await {
            let (at, told) = &mut which[number];
            left.push(Left { at: *at, begun: begun.map(|begun| (std::mem::take(told), begun)) });
        }
    }
    left
}

/// What is held under each key that has to be read for its steps, where enough replicas hold the same.
async fn read(
    calm: &Calm<'_>,
    keys: &[(Bytes, Few<Step>)],
    places: &[Option<Place>],
) -> Vec<Option<SiblingSet>> {
    let mut sets = vec![None; places.len()];
    let (mut which, mut reads, mut levels) = (Vec::new(), Vec::new(), Vec::new());
    for (at, (place, (_, steps))) in places.iter().zip(keys).enumerate() {
        let Some(place) = place.as_ref().filter(|_| !update::are_blind(steps)) else { continue };
        let settings = calm.settings();
        let level = if only_looks(steps) { settings.r } else { settings.w.quorum() };
        if !levels.contains(&level) {
            levels.push(level);
        }
        which.push(at);
        reads.push(place);
    }
    if !reads.is_empty() {
        calm.read(&reads, &levels, |number, set| sets[which[number]] = set).await;
    }
    sets
}

/// Runs the steps on one key as a request of its own.
async fn one(
    this: &Coordinate,
    request: &KeysRequest,
    (key, steps): &(Bytes, Few<Step>),
) -> Result<Few<Told>, RequestError> {
    let KeysRequest { caller, bucket, deadline, .. } = request;
    let (caller, bucket, key, deadline) = (*caller, bucket.clone(), key.clone(), *deadline);
    if only_looks(steps) {
        let get = GetRequest { caller, bucket, key, r: None, sloppy: None, deadline };
        let found = route::get(this, get).await?;
        return Ok(update::run(steps, Some(&found.set), found.now_ms, None).0);
    }
    let request = UpdateRequest { caller, bucket, key, steps: steps.to_vec(), deadline };
    match route::run(this, KeyRequest::Update(request)).await? {
        KeyOutcome::Update(told) => Ok(told.into()),
        _ => Err(RequestError::mismatch(true)),
    }
}
