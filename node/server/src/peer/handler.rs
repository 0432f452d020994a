//! The interface through which the listener passes requests to the node.

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use tokio::time::Instant;

use super::batch::BatchItem;
use super::frame::{Class, Route};
use super::handshake::Hello;
use super::message::{Reply, Request};
use super::parts::Replies;

/// Request metadata from the frame header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestHead {
    /// The sender stops waiting for the reply at this time.
    pub deadline: Instant,
    /// The earliest time at which the request can have arrived.
    pub arrived: Instant,
    pub class: Class,
    /// The partition's entry in the cluster document by which the sender routed the request.
    pub route: Option<Route>,
    /// The sender's reclaim generation from before the payload was read or assigned a dot.
    pub generation: u64,
}

pub trait PeerHandler {
    /// Handles a request, reporting errors as [`Reply::Refused`]. The reply to a one-way notice is
    /// discarded. The future is dropped at the deadline, which must not leave a write half applied.
    fn handle(
        &self,
        from: NodeId,
        request: Request,
        head: RequestHead,
    ) -> LocalBoxFuture<'_, Reply>;

    /// Handles each item of a batch, under the rules of [`Self::handle`].
    fn handle_batch(&self, from: NodeId, items: Vec<BatchItem>, head: RequestHead) -> Replies<'_>;

    /// Whether the reply shows that nothing was changed, for requests where
    /// [`Request::is_read_only`] cannot determine that.
    fn is_read_only_reply(&self, _reply: &Reply) -> bool {
        false
    }

    /// Returns this node's reclaim generation. A reply carries the value from before its request.
    fn generation(&self) -> u64 {
        0
    }

    /// Whether data is accepted from the process that sent `hello`. False while a later boot of the
    /// same node id is alive.
    fn is_current_process(&self, _hello: &Hello) -> bool {
        true
    }

    /// Whether duplicate requests are processed. True only when a test injects this bug.
    fn accepts_duplicates(&self) -> bool {
        false
    }
}
