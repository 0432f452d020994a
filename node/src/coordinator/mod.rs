//! Request coordination: from a client's request to its replicas and back.
//!
//! Every key takes the same path, whatever the protocol and the state of the cluster. Each layer uses only those below it:
//!
//! | layer | files |
//! | --- | --- |
//! | choose the coordinator | `route`, `keys` (several at once), `forward` |
//! | rename and copy | `transfer` with `exclusive` |
//! | one batch per key at a time | `serial` with `queue`, `lease` and `lease_table` |
//! | atomic operations | `paxos`, `vote`, `atomic` |
//! | turn a request into operations | `put`, `delete`, `update`, `overwrite`; `steps` and `memory` bound the work |
//! | operations | `read` with `quorum_read`, `fetch` and `read_repair`; `write` with `replicate` and `relay` |
//! | count responses, hedge, fall back | `quorum`, `fallback`, `latency` |
//! | one frame per peer | `outbox`, `inbox` |
//! | find the replicas | `plan`, `placement` |
//!
//! An operation is written for one key, as a loop over the events of a `Quorum`. Its messages implement `outbox::Message`, which
//! batches them with those of all other keys. Another kind of operation needs just these two things.
//!
//! `list` walks the ring partition by partition (`scan`), and `state` tells whether a part of it has changed. `survey`
//! asks all members for their counts, or for a script. `watch` reads a key again whenever an owner says that it has changed,
//! and `watch_news` decides whether to tell the client.
//!
//! Invariants: a write that fails before it has a dot is *not applied*; after that, any failure is *unknown*. A quorum read
//! returns only what a quorum holds.

mod atomic;
pub mod batch;
mod conditions;
mod delete;
pub mod error;
mod exclusive;
mod fallback;
mod fetch;
mod forward;
mod full_disks;
mod inbox;
mod keys;
mod latency;
mod lease;
mod lease_table;
mod list;
mod memory;
mod metrics;
mod mode_check;
mod outbox;
mod overwrite;
mod paxos;
mod placement;
mod plan;
mod put;
mod queue;
mod quorum;
mod quorum_read;
mod read;
mod read_repair;
mod relay;
mod replicate;
pub mod request;
mod retried_put;
mod route;
mod scan;
mod script_cache;
mod serial;
mod shared_reads;
mod state;
mod steps;
mod survey;
mod token;
mod transfer;
mod transfer_request;
mod update;
mod vote;
mod watch;
mod watch_news;
pub mod wire;
mod witnesses;
mod worker;
mod write;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use kvasir_core::id::NodeId;
use kvasir_core::merkle::Node;
use kvasir_core::usage::{ClusterUsage, Selection};
use kvasir_core::version::{Step, Told};
use tokio::time::Instant;

pub use conditions::{Conditions, Tags, Verdict};
pub use error::RequestError;
pub use metrics::Metrics;
pub use mode_check::ModeEffect;
pub use request::*;
pub use script_cache::ScriptCache;
pub use steps::exceed_a_frame;
pub use survey::survey;
pub use transfer_request::{TransferError, TransferOutcome, TransferRequest};
pub use worker::{Serial, Worker};

pub use crate::peer::ScriptRequest;

impl Coordinator for Worker {
    fn get(&self, request: GetRequest) -> LocalBoxFuture<'_, Result<GetOutcome, RequestError>> {
        Box::pin(route::get(self, request))
    }

    fn watch(
        &self,
        request: WatchRequest,
    ) -> LocalBoxFuture<'_, Result<WatchOutcome, RequestError>> {
        Box::pin(watch::watch(self, request))
    }

    fn put(&self, request: PutRequest) -> LocalBoxFuture<'_, Result<PutOutcome, RequestError>> {
        Box::pin(async move {
            let request = match request.repeats && request.conditions.is_empty() {
                true => Box::pin(retried_put::covering(self, request)).await?,
                false => request,
            };
            match route::request(self, &KeyRequest::Put(request)).await? {
                KeyOutcome::Put(mut outcome) => {
                    if let Some(returned) = &mut outcome.returned {
                        returned.responders = outcome.acks.responders(returned.replicas);
                    }
                    Ok(outcome)
                }
                _ => Err(RequestError::mismatch(true)),
            }
        })
    }

    fn delete(
        &self,
        request: DeleteRequest,
    ) -> LocalBoxFuture<'_, Result<DeleteOutcome, RequestError>> {
        Box::pin(async move {
            match route::request(self, &KeyRequest::Delete(request)).await? {
                KeyOutcome::Delete(outcome) => Ok(outcome),
                _ => Err(RequestError::mismatch(true)),
            }
        })
    }

    fn read_cached(
        &self,
        bucket: &Bytes,
        steps: &mut dyn Iterator<Item = &(Bytes, Step)>,
        tell: &mut dyn FnMut(Told) -> bool,
    ) {
        keys::read_cached(self, bucket, steps, tell);
    }

    fn keys<'a>(&'a self, request: KeysRequest, tell: Tell<'a>) -> LocalBoxFuture<'a, ()> {
        Box::pin(keys::run(self, request, tell))
    }

    fn transfer(
        &self,
        request: TransferRequest,
    ) -> LocalBoxFuture<'_, Result<TransferOutcome, TransferError>> {
        Box::pin(transfer::transfer(self, request))
    }

    fn list(&self, request: ListRequest) -> LocalBoxFuture<'_, Result<ListPage, RequestError>> {
        Box::pin(async move { list::list(self, &request).await })
    }

    fn usage(
        &self,
        selection: Selection,
        deadline: Instant,
    ) -> LocalBoxFuture<'_, Result<ClusterUsage, RequestError>> {
        Box::pin(survey::usage(self, selection, deadline))
    }

    fn fence<'a>(
        &'a self,
        bucket: &'a [u8],
        epoch: u64,
        deadline: Instant,
    ) -> LocalBoxFuture<'a, Option<Vec<NodeId>>> {
        Box::pin(survey::fence(self, bucket, epoch, deadline))
    }

    fn ask_peers(
        &self,
        request: ScriptRequest,
        deadline: Instant,
    ) -> LocalBoxFuture<'_, Option<Bytes>> {
        Box::pin(survey::scripts(self, request, deadline))
    }

    fn state(&self, part: Node, deadline: Instant) -> LocalBoxFuture<'_, Option<PartState>> {
        Box::pin(state::state(self, part, deadline))
    }
}

#[cfg(test)]
mod tests;
