//! The peer protocol: framed requests multiplexed over one connection per peer and traffic class.
//!
//! [`frame`] lays out bytes, [`handshake`] decides who may talk to whom, [`message`] says what is asked
//! and answered, [`pool`] dials and calls, [`listener`] accepts and dispatches. Both sides take any
//! byte stream from the seam, and every frame that is sent passes [`crate::world::Net::fate`], where
//! the simulation loses, delays and doubles it.
//!
//! Invariants: nothing is allocated by a length that a peer merely claims; every wait has a
//! deadline; every queue is bounded in bytes and in count; bytes that are no frame close the
//! connection; a request whose bytes may have left is never sent again by this room, and one that arrives
//! twice is worked on once.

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
mod v1;

pub use batch::{
    BATCH_BYTES, BATCH_KEYS_MAX, Delta, Item, LeaseHolder, LeaseOperation, Many, Offer, Operation,
};
pub use batch_call::BatchCall;
pub use body::{BodyError, encode};
pub use frame::{Class, HEADER_BYTES, Route};
pub use handler::{Incoming, PeerHandler};
pub use handshake::{Goodbye, Hello, Me};
pub use inspection::Inspection;
pub use link::Answer;
pub use listener::{ListenerLimits, PeerListener};
pub use message::{Refusal, Relay, Reply, Request, Scan, Scanned, ScriptRequest, Told};
pub use parts::Replies;
pub use pool::Peers;
pub use shared::{CallError, PoolLimits};
pub use stats::PeerStats;

#[cfg(test)]
mod tests;
