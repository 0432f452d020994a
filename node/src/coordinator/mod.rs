//! The life of one client request: who coordinates it, what it asks of the owners, when it is answered.
//!
//! A request goes down through these files, each of which knows only those below it:
//!
//! | file | question |
//! | --- | --- |
//! | `route` | who coordinates: this node, if it owns the key and has room, or another (`forward`) |
//! | `put`, `delete`, `get`, `update` | what the request means for the key, and what is answered |
//! | `over` | what a value takes the place of, where the key holds a number, a hash or a set |
//! | `write` | mint here, have the others store it, count who did |
//! | `seats` | who answers in the place of owners that are down |
//! | `centers` | how a write reaches another data center: once |
//! | `fanout` | ask several nodes, take what they say as it comes |
//! | `worker` | one call, by one version of the partition's entry |
//! | `turn` | what several requests bring at the same moment, worked on as one |
//! | `plan` | who owns the key and what its bucket says |
//!
//! That is the long way, for keys whose owners are down, far or changing. Most keys have all their owners: those take the
//! short way (`calm`), which ends in the long one where something goes wrong. `keys` takes several keys at a time.
//!
//! `list` goes along the ring, partition by partition (`sweep`), `state` says whether a part of it has changed, and `batch`
//! does several requests side by side.
//!
//! Invariants: a write that was refused before it was minted is `not applied`; from the mint on, anything but
//! success is `unknown`. A read at a quorum level answers only when as many replicas as it asked for hold what it
//! returns.

pub mod batch;
mod calm;
pub mod centers;
mod delete;
pub mod error;
pub mod fanout;
mod forward;
mod get;
pub mod hedge;
mod keys;
mod list;
mod over;
pub mod plan;
mod put;
mod repeated;
pub mod request;
mod route;
mod seats;
mod state;
mod sweep;
pub mod turn;
mod unstored;
mod update;
pub mod wire;
mod witnesses;
pub mod worker;
mod write;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::Node;
use kvasir_core::version::{Step, Told};
use tokio::time::Instant;

pub use error::{RequestError, needs_0_3, needs_0_4};
pub use hedge::{Learned, Metrics};
pub use request::*;
pub use worker::Coordinate;

impl Coordinator for Coordinate {
    fn get(&self, request: GetRequest) -> LocalBoxFuture<'_, Result<GetOutcome, RequestError>> {
        Box::pin(route::get(self, request))
    }

    fn put(&self, request: PutRequest) -> LocalBoxFuture<'_, Result<PutOutcome, RequestError>> {
        Box::pin(async move {
            let request = match request.repeats {
                true => Box::pin(repeated::covering(self, request)).await?,
                false => request,
            };
            match route::run(self, KeyRequest::Put(request)).await? {
                KeyOutcome::Put(outcome) => Ok(outcome),
                _ => Err(RequestError::mismatch(true)),
            }
        })
    }

    fn delete(
        &self,
        request: DeleteRequest,
    ) -> LocalBoxFuture<'_, Result<DeleteOutcome, RequestError>> {
        Box::pin(async move {
            match route::run(self, KeyRequest::Delete(request)).await? {
                KeyOutcome::Delete(outcome) => Ok(outcome),
                _ => Err(RequestError::mismatch(true)),
            }
        })
    }

    fn look_at_once(
        &self,
        bucket: &Bytes,
        steps: &mut dyn Iterator<Item = &(Bytes, Step)>,
        deadline: Instant,
        tell: &mut dyn FnMut(Told) -> bool,
    ) {
        if let Some(calm) = calm::Calm::of(self, bucket, deadline) {
            calm.look_at_once(steps, tell);
        }
    }

    fn keys<'a>(&'a self, request: KeysRequest, tell: Tell<'a>) -> LocalBoxFuture<'a, ()> {
        Box::pin(keys::run(self, request, tell))
    }

    fn older(&self) -> Option<NodeId> {
        self.views.load().older()
    }

    fn list(&self, request: ListRequest) -> LocalBoxFuture<'_, Result<ListPage, RequestError>> {
        Box::pin(async move { list::list(self, &request).await })
    }

    fn state(&self, part: Node, deadline: Instant) -> LocalBoxFuture<'_, Option<String>> {
        Box::pin(state::state(self, part, deadline))
    }
}
