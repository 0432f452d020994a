//! Translates a batch for a peer that speaks protocol 1. `peer_service/v1.rs` does the reverse.

use std::time::Duration;

use bytes::Bytes;

use super::batch::{Delta, Item, Many, Operation};
use super::message::{Refusal, Relay, Reply, Request};

/// One request for all items, if they are all plain writes or all digest reads, in one bucket.
pub(super) fn combined(items: &[Item], document: [u8; 32]) -> Option<Request> {
    if let Operation::Write(Delta { durability, .. }) = items.first()?.operation {
        let sets = many(items, document, |operation| match operation {
            Operation::Write(delta) if delta.durability == durability => Some(delta.set.clone()),
            _ => None,
        })?;
        return Some(Request::ApplyAll { sets, durability });
    }
    let offers = many(items, document, |operation| match operation {
        Operation::ReadDigest(offer) => Some(*offer),
        _ => None,
    });
    offers.map(Request::ReadByLeaves)
}

fn many<T>(
    items: &[Item],
    document: [u8; 32],
    payload: impl Fn(&Operation) -> Option<T>,
) -> Option<Many<T>> {
    let bucket = items.first()?.key.bucket();
    let keys = items.iter().map(|Item { key, operation, .. }| {
        let payload = payload(operation).filter(|_| key.bucket() == bucket)?;
        Some((Bytes::copy_from_slice(key.key()), payload))
    });
    Some(Many {
        document,
        bucket: Bytes::copy_from_slice(bucket),
        keys: keys.collect::<Option<_>>()?,
    })
}

/// The reply to each item of a [`combined`] request. None if they must be sent singly, because the peer has another cluster
/// document or a partition is moving.
pub(super) fn split(reply: Reply, items: usize) -> Option<Vec<Reply>> {
    Some(match reply {
        Reply::AppliedAll(all) if all.len() == items => all.into_iter().map(Reply::from).collect(),
        Reply::Digests(all) if all.len() == items => all.into_iter().map(Reply::Digest).collect(),
        Reply::Refused(Refusal::StaleEntry { .. } | Refusal::NotOwner { .. }) => return None,
        Reply::Refused(_) => vec![reply; items],
        other => vec![Reply::Refused(other.unexpected()); items],
    })
}

/// The request for one item.
pub(super) fn single(Item { key, operation, .. }: Item) -> Request {
    let (bucket, key) = (Bytes::copy_from_slice(key.bucket()), Bytes::copy_from_slice(key.key()));
    match operation {
        // A single digest would be of another hash function, so the coordinator gets the record.
        Operation::Read | Operation::ReadDigest(_) => Request::Read { bucket, key },
        Operation::ReadFallback => Request::ReadStandIn { bucket, key },
        Operation::Write(Delta { set: delta, durability }) => {
            Request::Apply { bucket, key, delta, durability }
        }
        Operation::WriteFallback(Delta { set: delta, durability }) => {
            Request::StandIn { bucket, key, delta, durability }
        }
        Operation::Relay { delta: Delta { set: delta, durability }, others, soon } => {
            Request::Relay(Relay { bucket, key, delta, durability, others, soon })
        }
        Operation::Handoff(set) => Request::Handoff { bucket, key, set },
        Operation::Coordinate { request, as_fallback: false, .. } => Request::Coordinate(request),
        Operation::Coordinate { request, .. } => Request::CoordinateAsStandIn(request),
        // The peer refuses it.
        Operation::Prepare(_)
        | Operation::Accept(_)
        | Operation::Lease(_)
        | Operation::Watch { .. } => Request::Retired,
    }
}

/// How long before the deadline of its batch an item's own is.
pub(super) fn early(item: &Item) -> Duration {
    match item.operation {
        Operation::Coordinate { early_ms, .. } => Duration::from_millis(early_ms.into()),
        _ => Duration::ZERO,
    }
}
