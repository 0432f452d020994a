//! The peer protocol: framed requests multiplexed over one connection per peer and traffic class.
//!
//! [`frame`] defines the byte layout, [`handshake`] validates peers, and [`message`] defines
//! requests and replies. [`pool`] is the client side and [`listener`] the server side. Both work on
//! any byte stream that [`crate::world::Net`] provides. Every outgoing frame passes
//! [`crate::world::Net::frame_action`], where the simulation drops, delays and duplicates frames.
//!
//! Invariants:
//! - No allocation is sized by a length that a peer merely claims.
//! - Every wait has a deadline, and every queue is bounded in bytes and in count.
//! - An invalid frame closes the connection.
//! - This module never resends a request that may have reached the wire.
//! - A request that arrives twice is processed once.

pub mod batch;
mod batch_call;
mod body;
mod dedup;
pub mod frame;
mod handler;
pub mod handshake;
pub mod inspection;
mod link;
pub mod listener;
#[cfg(any(test, feature = "memory-net"))]
pub mod memory_net;
pub mod message;
mod outbox;
mod parts;
pub mod pool;
pub mod pubsub;
mod reader;
mod refusal;
pub mod shared;
mod stats;

pub use batch::{
    BATCH_BYTES, BATCH_KEYS_MAX, BatchItem, Delta, DigestOffer, LeaseHolder, LeaseOperation,
    OFFER_MAX, Operation,
};
pub use batch_call::BatchCall;
pub use body::{BodyError, encode};
pub use frame::{Class, HEADER_BYTES, Route};
pub use handler::{PeerHandler, RequestHead};
pub use handshake::{CloseReason, Hello, LocalHello};
pub use inspection::Inspection;
pub use link::PeerReply;
pub use listener::{ListenerLimits, PeerListener};
pub use message::{
    LoadFrame, PopReport, Refusal, Reply, Request, Retired, Scan, ScanPage, ScriptRequest,
    StoreFrame, WriteAck,
};
pub use parts::Replies;
pub use pool::Peers;
pub use shared::{CallError, PoolLimits};
pub use stats::PeerStats;

#[cfg(test)]
mod tests;
