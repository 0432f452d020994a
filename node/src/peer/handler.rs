//! What the listener needs of the node that it serves.

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use tokio::time::Instant;

use super::batch::Item;
use super::frame::{Class, Route};
use super::handshake::Hello;
use super::message::{Reply, Request};
use super::parts::Replies;

/// What the frame said about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Incoming {
    /// When the answer is of no use any more.
    pub deadline: Instant,
    /// What the connection is for.
    pub class: Class,
    /// The entry by which the sender routed it.
    pub route: Option<Route>,
    /// Generation of the sender from before the payload was read or minted.
    pub generation: u64,
}

/// The node, as its peers see it.
pub trait PeerHandler {
    /// Answers a request. What goes wrong is a [`Reply::Refused`]. The answer to a notice is
    /// dropped. The future is dropped at the deadline: a write must then be whole or absent.
    fn handle(&self, from: NodeId, request: Request, head: Incoming) -> LocalBoxFuture<'_, Reply>;

    /// Answers each item of a batch, under the same rules.
    fn handle_batch(&self, from: NodeId, items: Vec<Item>, head: Incoming) -> Replies<'_>;

    /// Whether an answer only tells what was read, where the request does not show that nothing was changed
    /// ([`Request::only_reads`]).
    fn only_tells(&self, _reply: &Reply) -> bool {
        false
    }

    /// The generation of this node now, with which an answer is stamped whose work begins after this
    /// call.
    fn generation(&self) -> u64 {
        0
    }

    /// Whether data may come from the process that said this hello: false while a later start of the
    /// same node id is alive.
    fn carries_its_id(&self, _hello: &Hello) -> bool {
        true
    }

    /// Whether a request that arrives a second time is worked on again; true only where a test plants it.
    fn takes_repeats(&self) -> bool {
        false
    }
}
