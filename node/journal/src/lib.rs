//! The replicated journal of a shard. It does no I/O, reads no clock, and knows no command.
//!
//! A [`Journal`] is a sequence of batches, whose [`effects`] are changed records and the receipts of
//! requests. Each batch names the oldest one that is still needed. The owners of the journal's
//! partition are its [`Acceptors`]. A [`Candidate`] collects their promises and the highest journal,
//! and then extends that under its own ballot through a [`Replication`].
//!
//! The invariant is that of Paxos: every journal under a ballot continues all batches that were
//! committed under a lower one. `docs/internals/journal.md` has the rules.

mod acceptor;
mod candidate;
pub mod effects;
mod journal;
mod message;
pub mod planted;
mod quorum;
mod replication;

pub use acceptor::{Acceptor, Standing, Write};
pub use candidate::Candidate;
pub use journal::Journal;
pub use message::{Ack, Append, Message, Outbox};
pub use quorum::Acceptors;
pub use replication::Replication;
