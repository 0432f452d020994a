//! Serves the key requests of protocol 1 by translating them into a batch. `peer/v1.rs` does the reverse.

use bytes::Bytes;
use futures_util::StreamExt;
use kvasir_core::id::NodeId;
use kvasir_core::ring::Ring;
use kvasir_core::version::{Digest, Record};
use kvasir_storage::TableKey;

use super::batch::order_of;
use super::{Handler, not_formed, unrouted};
use crate::peer::{Delta, Incoming, Item, Many, Operation, Refusal, Relay, Reply, Request, Route};

impl Handler {
    pub(super) async fn serve_v1(
        &self,
        from: NodeId,
        request: Request,
        head: Incoming,
    ) -> Result<Reply, Refusal> {
        let formed = self.worker.views.load().formed.clone().ok_or_else(not_formed)?;
        let ring = &formed.ring;
        let serve = async |items| {
            let mut replies: Vec<_> = self.serve(from, items, head).await.collect().await;
            replies.sort_by_key(|(index, _)| *index);
            replies.into_iter().map(|(_, reply)| reply)
        };
        match request {
            Request::ApplyAll { sets, durability } => {
                let replies =
                    serve(many(ring, sets, |set| Operation::Write(Delta { set, durability }))?)
                        .await;
                Ok(Reply::AppliedAll(replies.map(|reply| reply.stored().into()).collect()))
            }
            Request::ReadKeyedDigests(keys) => {
                digests(serve(many(ring, keys, |()| Operation::ReadDigest(None))?).await)
            }
            Request::ReadByLeaves(offers) => {
                digests(serve(many(ring, offers, Operation::ReadDigest)?).await)
            }
            request => {
                let wants_sha256 = matches!(request, Request::ReadDigest { .. });
                let (bucket, key, operation) = single(request)?;
                let key = TableKey::new(ring.locate(&bucket, &key).0, &bucket, &key);
                let item = Item { key, route: head.route.ok_or_else(unrouted)?, operation };
                Ok(match serve(vec![item]).await.next().expect("each item has a reply") {
                    Reply::Set(set) if wants_sha256 => {
                        Reply::Digest((!Record::is_empty_set(&set)).then(|| Digest::of(&set).0))
                    }
                    reply => reply,
                })
            }
        }
    }
}

fn single(request: Request) -> Result<(Bytes, Bytes, Operation), Refusal> {
    let as_fallback = matches!(request, Request::CoordinateAsStandIn(_));
    Ok(match request {
        Request::Read { bucket, key } | Request::ReadDigest { bucket, key } => {
            (bucket, key, Operation::Read)
        }
        Request::ReadStandIn { bucket, key } => (bucket, key, Operation::ReadFallback),
        Request::Apply { bucket, key, delta: set, durability } => {
            (bucket, key, Operation::Write(Delta { set, durability }))
        }
        Request::StandIn { bucket, key, delta: set, durability } => {
            (bucket, key, Operation::WriteFallback(Delta { set, durability }))
        }
        Request::Relay(Relay { bucket, key, delta: set, durability, others, soon }) => {
            (bucket, key, Operation::Relay { delta: Delta { set, durability }, others, soon })
        }
        Request::Handoff { bucket, key, set } => (bucket, key, Operation::Handoff(set)),
        Request::Coordinate(request) | Request::CoordinateAsStandIn(request) => {
            let order = order_of(&request)?;
            (order.bucket, order.key, Operation::Coordinate { request, as_fallback, early_ms: 0 })
        }
        other => {
            return Err(Refusal::Malformed(format!(
                "{} is not a request of protocol 1",
                other.name()
            )));
        }
    })
}

/// The keys name no partition entries, so both nodes must have the same cluster document.
fn many<T>(
    ring: &Ring,
    many: Many<T>,
    operation: impl Fn(T) -> Operation,
) -> Result<Vec<Item>, Refusal> {
    let same = ring.hash().0 == many.document;
    let items = many.keys.into_iter().map(|(key, payload)| {
        let (hash, partition) = ring.locate(&many.bucket, &key);
        let (version, entry_hash) = ring.version(partition).filter(|_| same)?;
        let route = Route { partition, version, entry_hash };
        Some(Item {
            key: TableKey::new(hash, &many.bucket, &key),
            route,
            operation: operation(payload),
        })
    });
    items.collect::<Option<_>>().ok_or_else(|| Refusal::stale(ring.epoch()))
}

fn digests(replies: impl Iterator<Item = Reply>) -> Result<Reply, Refusal> {
    let digests = replies.map(|reply| match reply {
        Reply::Digest(digest) => Ok(digest),
        Reply::Refused(why) => Err(why),
        other => Err(other.unexpected()),
    });
    digests.collect::<Result<_, _>>().map(Reply::Digests)
}
