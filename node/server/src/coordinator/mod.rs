//! Request coordination: from a client's request to its replicas and back.
//!
//! Every key takes the same path, whatever the protocol and the state of the cluster. Each layer
//! uses only those below it:
//!
//! | layer | module |
//! | --- | --- |
//! | choose the coordinator, and forward to it | `route` |
//! | one batch per key at a time; Paxos | `atomic` |
//! | operations on one key | `write`, `read` |
//! | count responses, hedge, fall back | `quorum` |
//! | one frame per peer | `messages` |
//! | find the replicas; state that requests share | `worker` |
//! | requests, outcomes and errors | `request` |
//!
//! An operation is written for one key, as a loop over the events of a `Quorum`. Its messages
//! implement `outbox::Message`, which batches them with those of all other keys.
//!
//! `list`, `clear`, `transfer` (rename and copy), `watch` and `blocking` (pops) build on these
//! layers. `survey` queries all members for their usage counts, or for a script.
//!
//! Invariants: a write that fails before it has a dot is *not applied*; after that, the outcome of
//! any failure is *unknown*. A quorum read returns only data that a quorum holds.

mod atomic;
mod blocking;
pub mod clear;
mod list;
mod messages;
mod quorum;
mod read;
pub mod request;
pub mod route;
mod survey;
mod transfer;
mod watch;
mod worker;
mod write;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use kvasir_core::id::NodeId;
use kvasir_core::merkle::Subtree;
use kvasir_core::redis::{KeyCommand, OpResult};
use kvasir_core::usage::{ClusterUsage, UsageQuery};
use tokio::time::Instant;

pub use list::mode_check::ModeEffect;
pub use request::conditions::{ConditionResult, Conditions, EntityTags};
pub use request::error::RequestError;
pub use request::pop::{PendingPop, PopRequest};
pub use request::transfer::{
    LinkedRequest, LinkedResult, LinkedStep, TransferError, TransferOutcome, TransferRequest,
};
pub use request::waiters::{PopOutcome, Popped, WaitEnd};
pub use request::*;
pub use survey::survey;
pub use worker::latency::Latencies;
pub use worker::memory::{MemoryPool, MemoryPools};
pub use worker::metrics::Metrics;
pub use worker::script_cache::ScriptCache;
pub use worker::{SerialState, Worker, WorkerState};
pub use write::commands::exceeds_frame_size;

pub use crate::peer::ScriptRequest;
pub use crate::replica::HeldMemory;

impl Coordinator for Worker {
    fn get(&self, request: GetRequest) -> LocalBoxFuture<'_, Result<GetOutcome, RequestError>> {
        self.sampler.count(&request.bucket, &request.key, 1);
        Box::pin(async move {
            let sloppy = request.sloppy;
            let outcome = route::get(self, request).await?;
            outcome.confirm_if_absent(sloppy)?;
            Ok(outcome)
        })
    }

    fn head(&self, request: GetRequest) -> LocalBoxFuture<'_, Result<HeadOutcome, RequestError>> {
        self.sampler.count(&request.bucket, &request.key, 1);
        Box::pin(async move {
            let sloppy = request.sloppy;
            let outcome = route::head::head(self, request).await?;
            outcome.read.confirm_if_absent(sloppy)?;
            Ok(outcome)
        })
    }

    fn watch(
        &self,
        request: WatchRequest,
    ) -> LocalBoxFuture<'_, Result<WatchOutcome, RequestError>> {
        Box::pin(watch::watch(self, request))
    }

    fn put(&self, request: PutRequest) -> LocalBoxFuture<'_, Result<PutOutcome, RequestError>> {
        self.sampler.count(&request.bucket, &request.key, 1);
        Box::pin(async move {
            let request = match request.is_retry && request.conditions.is_empty() {
                true => Box::pin(route::retried_put::cover_earlier_attempt(self, request)).await?,
                false => request,
            };
            match route::request(self, &KeyRequest::Put(request)).await? {
                KeyOutcome::Put(mut outcome) => {
                    if let Some(returned) = &mut outcome.returned {
                        returned.responders = outcome.acks.responders(returned.replicas);
                    }
                    Ok(outcome)
                }
                _ => Err(RequestError::unexpected_reply(true)),
            }
        })
    }

    fn delete(
        &self,
        request: DeleteRequest,
    ) -> LocalBoxFuture<'_, Result<DeleteOutcome, RequestError>> {
        self.sampler.count(&request.bucket, &request.key, 1);
        Box::pin(async move {
            match route::request(self, &KeyRequest::Delete(request)).await? {
                KeyOutcome::Delete(outcome) => Ok(outcome),
                _ => Err(RequestError::unexpected_reply(true)),
            }
        })
    }

    fn read_cached(
        &self,
        bucket: &Bytes,
        commands: &mut dyn Iterator<Item = &(Bytes, KeyCommand)>,
        on_result: &mut dyn FnMut(OpResult) -> bool,
    ) {
        route::keys::read_cached(self, bucket, commands, on_result);
    }

    fn keys<'a>(
        &'a self,
        request: KeysRequest,
        on_result: ResultCallback<'a>,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(route::keys::run(self, request, on_result))
    }

    fn blocking_pop(&self, request: PopRequest) -> Result<PendingPop, RequestError> {
        request.keys.iter().for_each(|(bucket, key)| self.sampler.count(bucket, key, 1));
        blocking::start(self, request)
    }

    fn transfer(
        &self,
        request: TransferRequest,
    ) -> LocalBoxFuture<'_, Result<TransferOutcome, TransferError>> {
        Box::pin(transfer::transfer(self, request))
    }

    fn run_linked(
        &self,
        request: LinkedRequest,
    ) -> LocalBoxFuture<'_, Result<Vec<LinkedResult>, TransferError>> {
        Box::pin(transfer::linked::run(self, request))
    }

    fn list(&self, request: ListRequest) -> LocalBoxFuture<'_, Result<ListPage, RequestError>> {
        Box::pin(async move { list::list(self, &request).await })
    }

    fn usage(
        &self,
        selection: UsageQuery,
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

    fn await_pops<'a>(
        &'a self,
        bucket: &'a Bytes,
        since: Instant,
        timeout: Duration,
    ) -> LocalBoxFuture<'a, bool> {
        Box::pin(survey::await_pops(self, bucket, since, timeout))
    }

    fn broadcast_script_request(
        &self,
        request: ScriptRequest,
        deadline: Instant,
    ) -> LocalBoxFuture<'_, Option<Bytes>> {
        Box::pin(survey::scripts(self, request, deadline))
    }

    fn order_clients(&self, order: Bytes) -> LocalBoxFuture<'_, Vec<Bytes>> {
        Box::pin(survey::clients(self, order))
    }

    fn subtree_state(
        &self,
        subtree: Subtree,
        deadline: Instant,
    ) -> LocalBoxFuture<'_, Option<SubtreeState>> {
        Box::pin(list::state::subtree_state(self, subtree, deadline))
    }
}

#[cfg(test)]
mod tests;
